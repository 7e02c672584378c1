//! The deadlines of the messages that have a TTL.
//!
//! They are kept in sorted pages that have the encoding of a checkpoint, which shares the pages instead of copying them.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::encoding::pieces::Pieces;

const PAGE_DEADLINES_MAX: usize = if cfg!(test) { 4 } else { 256 };
const DEADLINE_BYTES: usize = 16;

/// When a message expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Deadline {
    pub(super) time_ns: i64,
    pub(super) seq: u64,
}

impl Deadline {
    const LOWEST: Self = Self { time_ns: i64::MIN, seq: 0 };

    fn encode(self) -> [u8; DEADLINE_BYTES] {
        (u128::from(self.seq) << 64 | u128::from(self.time_ns as u64)).to_le_bytes()
    }

    fn decode(bytes: &[u8; DEADLINE_BYTES]) -> Self {
        let both = u128::from_le_bytes(*bytes);
        Self { time_ns: both as i64, seq: (both >> 64) as u64 }
    }

    /// Returns the offset at which it is or belongs in a page.
    fn offset_in(self, page: &[u8]) -> usize {
        page.as_chunks().0.partition_point(|other| Self::decode(other) < self) * DEADLINE_BYTES
    }
}

#[derive(Debug, Default)]
pub(super) struct Deadlines {
    /// No page is empty. Each has the deadlines from its key up to the next key.
    pages: BTreeMap<Deadline, Arc<Vec<u8>>>,
    /// The same by sequence, so that a deadline goes with its message.
    by_seq: BTreeMap<u64, i64>,
}

impl Deadlines {
    pub(super) fn insert(&mut self, deadline: Deadline) {
        self.remove(deadline.seq);
        self.by_seq.insert(deadline.seq, deadline.time_ns);
        let Some((_, page)) = self.pages.range_mut(..=deadline).next_back() else {
            self.pages.insert(Deadline::LOWEST, Arc::new(deadline.encode().into()));
            return;
        };
        let (at, page) = (deadline.offset_in(page), Arc::make_mut(page));
        page.splice(at..at, deadline.encode());
        if page.len() == PAGE_DEADLINES_MAX * DEADLINE_BYTES {
            let later = page.split_off(page.len() / 2);
            page.shrink_to_fit();
            self.pages.extend(later.first_chunk().map(Deadline::decode).map(|first| (first, Arc::new(later))));
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, seq: u64) {
        let Some(deadline) = self.by_seq.remove(&seq).map(|time_ns| Deadline { time_ns, seq }) else { return };
        let Some((&key, page)) = self.pages.range_mut(..=deadline).next_back() else { return };
        let (at, page) = (deadline.offset_in(page), Arc::make_mut(page));
        page.drain(at..at + DEADLINE_BYTES);
        if page.is_empty() {
            self.pages.remove(&key);
        } else if page.len() * 4 < page.capacity() {
            page.shrink_to_fit();
        }
    }

    pub(super) fn time_of(&self, seq: u64) -> Option<i64> {
        self.by_seq.get(&seq).copied()
    }

    #[inline]
    pub(super) fn earliest(&self) -> Option<Deadline> {
        self.pages.first_key_value()?.1.first_chunk().map(Deadline::decode)
    }

    pub(super) fn lowest_seq(&self) -> Option<u64> {
        self.by_seq.keys().next().copied()
    }

    pub(super) fn save(&self, out: &mut Pieces) {
        out.open().extend_from_slice(&(self.by_seq.len() as u64).to_le_bytes());
        self.pages.values().for_each(|page| out.share(page));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn checkpoints_list_the_deadlines_of_their_time_in_order(
            changes in prop::collection::vec((0..40_u64, prop::option::weighted(0.6, -20..20_i64)), 0..200),
        ) {
            let (mut deadlines, mut model, mut saved) = (Deadlines::default(), BTreeMap::new(), Vec::new());
            for (seq, time_ns) in changes {
                if let Some(time_ns) = time_ns {
                    deadlines.insert(Deadline { time_ns, seq });
                    model.insert(seq, time_ns);
                } else {
                    deadlines.remove(seq);
                    model.remove(&seq);
                }
                let mut sorted: Vec<_> = model.iter().map(|(&seq, &time_ns)| Deadline { time_ns, seq }).collect();
                sorted.sort();
                prop_assert_eq!(deadlines.earliest(), sorted.first().copied());
                let mut pieces = Pieces::default();
                deadlines.save(&mut pieces);
                saved.push((pieces, sorted));
            }
            for (pieces, sorted) in saved {
                let numbers = sorted.iter().flat_map(|each| [each.time_ns as u64, each.seq]);
                let expected = [sorted.len() as u64].into_iter().chain(numbers).flat_map(u64::to_le_bytes);
                prop_assert_eq!(pieces.join(0), expected.collect::<Vec<_>>());
            }
        }
    }
}
