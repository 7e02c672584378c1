//! The deadlines of the messages that have a TTL.

use std::collections::BTreeMap;

use crate::encoding::pieces::Pieces;
use crate::encoding::sorted_pages::{Row, SortedPages};

const DEADLINE_BYTES: usize = 16;

/// When a message expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Deadline {
    pub(super) time_ns: i64,
    pub(super) seq: u64,
}

impl Row<DEADLINE_BYTES> for Deadline {
    fn encode(self) -> [u8; DEADLINE_BYTES] {
        (u128::from(self.seq) << 64 | u128::from(self.time_ns as u64)).to_le_bytes()
    }

    fn decode(bytes: &[u8; DEADLINE_BYTES]) -> Self {
        let both = u128::from_le_bytes(*bytes);
        Self { time_ns: both as i64, seq: (both >> 64) as u64 }
    }
}

#[derive(Debug, Default)]
pub(super) struct Deadlines {
    by_time: SortedPages<Deadline, DEADLINE_BYTES>,
    /// The same by sequence, so that a deadline goes with its message.
    by_seq: BTreeMap<u64, i64>,
}

impl Deadlines {
    pub(super) fn insert(&mut self, deadline: Deadline) {
        self.remove(deadline.seq);
        self.by_seq.insert(deadline.seq, deadline.time_ns);
        self.by_time.insert(deadline);
    }

    #[inline]
    pub(super) fn remove(&mut self, seq: u64) {
        if let Some(time_ns) = self.by_seq.remove(&seq) {
            self.by_time.remove(Deadline { time_ns, seq });
        }
    }

    pub(super) fn time_of(&self, seq: u64) -> Option<i64> {
        self.by_seq.get(&seq).copied()
    }

    #[inline]
    pub(super) fn earliest(&self) -> Option<Deadline> {
        self.by_time.first()
    }

    pub(super) fn lowest_seq(&self) -> Option<u64> {
        self.by_seq.keys().next().copied()
    }

    pub(super) fn save(&self, out: &mut Pieces) {
        self.by_time.save(out);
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
