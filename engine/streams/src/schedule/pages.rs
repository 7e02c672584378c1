//! Keeps the schedules encoded for checkpoints, so that one neither encodes nor writes those that have not changed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::encoding::pieces::Pieces;

/// A page has the schedules of so many consecutive sequences.
const PAGE_SEQS: u64 = if cfg!(test) { 4 } else { 64 };
/// A checkpoint encodes so many pages in about a millisecond. With more, each change encodes one.
const CHANGED_MAX: usize = if cfg!(test) { 2 } else { 256 };

/// `encode` in its methods returns the encoding of the schedules with these sequences.
#[derive(Debug, Default)]
pub(super) struct Pages {
    encoded: BTreeMap<u64, Arc<Vec<u8>>>,
    changed: BTreeSet<u64>,
}

impl Pages {
    /// Call after the schedule at `seq` was added or removed.
    pub(super) fn on_changed(&mut self, seq: u64, encode: impl Fn(RangeInclusive<u64>) -> Vec<u8>) {
        // The page that has just changed is likely to change again.
        if !self.changed.contains(&(seq / PAGE_SEQS)) {
            self.encode_down_to(CHANGED_MAX, encode);
            self.changed.insert(seq / PAGE_SEQS);
        }
    }

    pub(super) fn save(&mut self, out: &mut Pieces, encode: impl Fn(RangeInclusive<u64>) -> Vec<u8>) {
        self.encode_down_to(0, encode);
        self.encoded.values().for_each(|page| out.share(page));
    }

    fn encode_down_to(&mut self, changed_max: usize, encode: impl Fn(RangeInclusive<u64>) -> Vec<u8>) {
        while let Some(page) = (self.changed.len() > changed_max).then(|| self.changed.pop_first()).flatten() {
            let mut bytes = encode(page * PAGE_SEQS..=page * PAGE_SEQS + (PAGE_SEQS - 1));
            bytes.shrink_to_fit();
            self.encoded.remove(&page);
            self.encoded.extend((!bytes.is_empty()).then(|| (page, Arc::new(bytes))));
        }
    }
}
