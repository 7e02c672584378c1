//! The work that one step of a long job may do.

/// An item that is only looked at costs this many times less than one that is processed.
const SKIPS_PER_ITEM: usize = 32;

/// Counts work in items, such as subscriptions. An item takes about a microsecond.
#[derive(Debug)]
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

    pub(crate) fn is_exhausted(&self) -> bool {
        self.skips >= self.skips_max
    }

    pub(crate) fn spent(&self) -> usize {
        self.skips / SKIPS_PER_ITEM
    }
}
