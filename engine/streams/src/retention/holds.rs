//! Holds keep work queue and interest retention from removing a message. Limits, purges and deletes ignore them.

use std::collections::btree_map::{BTreeMap, Entry};

/// The number of holds on each message. The outbox of dead letters rebuilds it from a checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Holds(BTreeMap<u64, u32>);

impl Holds {
    pub(crate) fn add(&mut self, seq: u64) {
        *self.0.entry(seq).or_default() += 1;
    }

    pub(crate) fn remove(&mut self, seq: u64) {
        if let Entry::Occupied(mut count) = self.0.entry(seq) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub(super) fn contains(&self, seq: u64) -> bool {
        self.0.contains_key(&seq)
    }
}
