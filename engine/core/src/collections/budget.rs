//! The work that one step of a long job may do.

/// An item that is only looked at costs this many times less than one that is processed.
const SKIPS_PER_ITEM: usize = 32;

/// Counts work in items, such as subscriptions. An item takes about a microsecond.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget {
    skips: usize,
    skips_max: usize,
}

impl Budget {
    pub(crate) fn new(items: usize) -> Self {
        Self { skips: 0, skips_max: items.saturating_mul(SKIPS_PER_ITEM) }
    }

    pub(crate) fn unlimited() -> Self {
        Self::new(usize::MAX)
    }

    pub(crate) fn spend(&mut self, items: usize) {
        self.skips += items * SKIPS_PER_ITEM;
    }

    pub(crate) fn skip(&mut self) {
        self.skips += 1;
    }

    /// Queueing a line for a further leafnode costs about as much as a skip.
    pub(crate) fn skip_many(&mut self, count: usize) {
        self.skips += count;
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.skips >= self.skips_max
    }

    /// Spends the work for `items` that each go to `fanout` leafnodes, if the budget or `items_min` allows all of it.
    pub(crate) fn try_spend(&mut self, items: usize, fanout: usize, items_min: usize) -> bool {
        let skips = items.saturating_mul(SKIPS_PER_ITEM + fanout);
        let is_allowed = skips <= self.skips_max.saturating_sub(self.skips).max(items_min * SKIPS_PER_ITEM);
        self.skips += if is_allowed { skips } else { 0 };
        is_allowed
    }
}
