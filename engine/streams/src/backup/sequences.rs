//! The sequences that a stream holds, from which an incremental backup learns of deletions.
//!
//! Each run of consecutive sequences is encoded as two varints: the distance from the end of the previous run, or from
//! 0, and the length. Backups store this encoding.

use super::{next_message, push_varint, read_varint, Malformed, SEQUENCE_MAX};
use crate::store::{BlockStorage, Moment, Store};

/// Sequences from `start` up to, but without, `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    start: u64,
    end: u64,
}

/// A set of sequences that grows at its end.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Sequences {
    /// In ascending order, and neither empty nor adjacent.
    runs: Vec<Run>,
}

impl Sequences {
    /// Collects up to `limit` of a store's sequences in `first..=last`. It reads no message.
    pub(crate) fn of_store(
        store: &Store<impl BlockStorage>,
        moment: Moment,
        (first, last): (u64, u64),
        limit: usize,
    ) -> Self {
        let mut set = Self::default();
        let stored = std::iter::successors(store.next_at(moment, first), |seq| store.next_at(moment, seq + 1));
        stored.take_while(|&seq| seq <= last).take(limit).for_each(|seq| set.push(seq, seq + 1));
        set
    }

    fn push(&mut self, start: u64, end: u64) {
        match self.runs.last_mut() {
            _ if start >= end => {}
            Some(run) if run.end == start => run.end = end,
            _ => self.runs.push(Run { start, end }),
        }
    }

    /// Adds `first..=last`, which must follow the sequences of the set.
    pub fn add_range(&mut self, first: u64, last: u64) -> Result<(), Malformed> {
        if first <= self.last() || last > SEQUENCE_MAX {
            return Err(Malformed("a sequence is out of order or range"));
        }
        self.push(first, last + 1);
        Ok(())
    }

    /// Adds an encoded set, which must follow the sequences of this one.
    pub fn add_encoded(&mut self, mut rest: &[u8]) -> Result<(), Malformed> {
        let mut end = 0u64;
        while !rest.is_empty() {
            let (Some(gap), Some(length @ 1..)) = (read_varint(&mut rest), read_varint(&mut rest)) else {
                return Err(Malformed("a list of sequences is corrupt"));
            };
            let start = end.saturating_add(gap);
            end = start.saturating_add(length);
            self.add_range(start, end - 1)?;
        }
        Ok(())
    }

    /// Adds the sequences of archive entries, which must be complete and follow the sequences of the set.
    pub fn add_entries(&mut self, mut rest: &[u8]) -> Result<(), Malformed> {
        while !rest.is_empty() {
            let (message, following) = next_message(rest).ok_or(Malformed("a message is incomplete"))?;
            self.add_range(message.seq, message.seq)?;
            rest = following;
        }
        Ok(())
    }

    /// Encodes the set.
    pub fn encode(&self) -> Vec<u8> {
        let (mut out, mut end) = (Vec::new(), 0);
        for run in &self.runs {
            push_varint(&mut out, run.start - end);
            push_varint(&mut out, run.end - run.start);
            end = run.end;
        }
        out
    }

    /// Returns the highest sequence, or 0.
    pub fn last(&self) -> u64 {
        self.runs.last().map_or(0, |run| run.end - 1)
    }

    /// Iterates over the runs that end after `seq`.
    fn runs_from(&self, seq: u64) -> impl Iterator<Item = &Run> {
        self.runs.iter().skip(self.runs.partition_point(|run| run.end <= seq))
    }

    /// Counts the sequences in `first..=last`.
    pub fn count(&self, first: u64, last: u64) -> u64 {
        let overlapping = self.runs_from(first).take_while(|run| run.start <= last);
        overlapping.map(|run| run.end.min(last.saturating_add(1)).saturating_sub(run.start.max(first))).sum()
    }

    /// Returns the sequences that both sets have.
    pub fn intersect(&self, other: &Self) -> Self {
        let mut both = Self::default();
        for ours in &self.runs {
            let overlapping = other.runs_from(ours.start).take_while(|theirs| theirs.start < ours.end);
            overlapping.for_each(|theirs| both.push(ours.start.max(theirs.start), ours.end.min(theirs.end)));
        }
        both
    }

    /// Copies the complete entries at the front of a buffer whose sequences are in the set.
    pub fn select(&self, mut rest: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(rest.len());
        while let Some((message, following)) = next_message(rest) {
            if self.runs_from(message.seq).next().is_some_and(|run| run.start <= message.seq) {
                out.extend_from_slice(&rest[..rest.len() - following.len()]);
            }
            rest = following;
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::push_entry;
    use crate::store::Message;

    fn members(mask: u64) -> impl Iterator<Item = u64> {
        (1..=6).filter(move |seq| mask >> (seq - 1) & 1 == 1)
    }

    fn entries(mask: u64) -> Vec<u8> {
        let mut out = Vec::new();
        for seq in members(mask) {
            push_entry(&mut out, &Message { seq, time_ns: 1, subject: b"a", headers: b"", payload: b"x" });
        }
        out
    }

    fn set(mask: u64) -> Sequences {
        let mut set = Sequences::default();
        set.add_entries(&entries(mask)).unwrap();
        set
    }

    #[test]
    fn every_small_set_behaves_like_its_bit_mask() {
        for mask in 0..64 {
            let mut decoded = Sequences::default();
            decoded.add_encoded(&set(mask).encode()).unwrap();
            assert_eq!(decoded, set(mask));
            assert_eq!(decoded.last(), members(mask).last().unwrap_or(0));
            for other in 0..64 {
                assert_eq!(decoded.intersect(&set(other)), set(mask & other));
                assert_eq!(decoded.select(&entries(other)), entries(mask & other));
                let (first, last) = (other / 8, other % 8);
                let expected = members(mask).filter(|seq| (first..=last).contains(seq)).count();
                assert_eq!(decoded.count(first, last), expected as u64);
            }
        }
    }

    #[test]
    fn encoding_is_that_of_stored_backups() {
        assert_eq!(set(0b110110).encode(), [2, 2, 1, 2]);
    }

    #[test]
    fn malformed_input_is_refused() {
        let huge = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1, 2];
        for encoded in [&[1][..], &[1, 0], &[0, 1], &[1, 0x80], &huge] {
            assert!(Sequences::default().add_encoded(encoded).is_err(), "{encoded:?}");
        }
        assert!(set(0b100).add_entries(&entries(0b100)).is_err());
        assert!(Sequences::default().add_entries(&entries(1)[..4]).is_err());
    }
}
