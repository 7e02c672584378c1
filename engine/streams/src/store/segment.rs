//! The in-memory index of one block, at twelve bytes per message.
//!
//! A dense index has one slot per consecutive sequence. Once most slots are empty it becomes sparse: only live slots
//! remain, each with its sequence delta and record length.

use super::record::BLOCK_HEADER_BYTES;
use super::subjects::{SubjectId, NONE};

/// Maximum slots per block.
pub(super) const SLOTS_MAX: usize = 1 << 16;
/// Marks a link whose distance does not fit in a `u32`.
const LINK_OVERFLOW: u32 = u32::MAX;

/// Extra per-slot data of a sparse index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SparseSlots {
    /// Distance from the first sequence.
    pub(super) seq_deltas: Vec<u32>,
    /// Length of the record.
    pub(super) lengths: Vec<u32>,
}

/// The index of one block.
#[derive(Debug, Clone, Default)]
pub(super) struct Segment {
    /// Block number.
    pub(super) block: u64,
    /// The sequence of the first slot.
    pub(super) first: u64,
    /// When its first message was published.
    pub(super) first_time_ns: i64,
    pub(super) sparse: Option<SparseSlots>,
    /// The subject of each message, [`NONE`] where it was removed.
    pub(super) subjects: Vec<SubjectId>,
    /// Offset of each record in the block.
    pub(super) offsets: Vec<u32>,
    /// Sequence distance to the subject's next message; 0 if unknown. Kept after the message is removed.
    pub(super) links: Vec<u32>,
    /// Number of live messages.
    pub(super) live: u32,
    /// Total record size of the live messages.
    pub(super) live_bytes: u64,
    /// Slots before this one are empty.
    pub(super) head: u32,
    /// Block size in bytes.
    pub(super) end: u32,
    /// Whether an index file with this slot layout exists.
    pub(super) indexed: bool,
}

impl Segment {
    pub(super) fn new(block: u64, first: u64, time_ns: i64) -> Self {
        Self { block, first, first_time_ns: time_ns, end: BLOCK_HEADER_BYTES as u32, ..Self::default() }
    }

    /// The sequence after the last slot.
    pub(super) fn end_seq(&self) -> u64 {
        match self.slots() {
            0 => self.first,
            slots => self.seq(slots - 1) + 1,
        }
    }

    #[inline]
    pub(super) fn slots(&self) -> usize {
        self.subjects.len()
    }

    #[inline]
    pub(super) fn seq(&self, slot: usize) -> u64 {
        let delta = match &self.sparse {
            None => slot as u64,
            Some(sparse) => sparse.seq_deltas.get(slot).map_or(0, |&delta| u64::from(delta)),
        };
        self.first + delta
    }

    /// The slot of a sequence.
    #[inline]
    pub(super) fn slot(&self, seq: u64) -> Option<usize> {
        let delta = seq.checked_sub(self.first)?;
        match &self.sparse {
            None => (delta < self.slots() as u64).then_some(delta as usize),
            Some(sparse) => sparse.seq_deltas.binary_search(&u32::try_from(delta).ok()?).ok(),
        }
    }

    /// The first slot at or after a sequence; `slots()` when there is none.
    #[inline]
    pub(super) fn slot_from(&self, seq: u64) -> usize {
        let delta = seq.saturating_sub(self.first);
        match &self.sparse {
            None => (delta.min(self.slots() as u64)) as usize,
            Some(sparse) => sparse.seq_deltas.partition_point(|&other| u64::from(other) < delta),
        }
    }

    #[inline]
    pub(super) fn subject(&self, slot: usize) -> SubjectId {
        self.subjects.get(slot).copied().unwrap_or(NONE)
    }

    /// Returns the offset and length of a slot's record.
    #[inline]
    pub(super) fn extent(&self, slot: usize) -> (u32, u32) {
        let offset = self.offsets.get(slot).copied().unwrap_or(0);
        let length = match &self.sparse {
            None => self.offsets.get(slot + 1).copied().unwrap_or(self.end).saturating_sub(offset),
            Some(sparse) => sparse.lengths.get(slot).copied().unwrap_or(0),
        };
        (offset, length)
    }

    /// Adds a slot for a record at the end of the block.
    #[inline]
    pub(super) fn push(&mut self, subject: SubjectId, length: u32) {
        self.subjects.push(subject);
        self.offsets.push(self.end);
        self.links.push(0);
        if subject != NONE {
            self.live += 1;
            self.live_bytes += u64::from(length);
        }
        self.end += length;
    }

    /// Clears a slot and returns its record length.
    pub(super) fn remove(&mut self, slot: usize) -> u32 {
        let (_, length) = self.extent(slot);
        if let Some(subject) = self.subjects.get_mut(slot).filter(|subject| **subject != NONE) {
            *subject = NONE;
            self.live -= 1;
            self.live_bytes = self.live_bytes.saturating_sub(u64::from(length));
        }
        if slot == self.head as usize {
            self.head = self.next_live(slot) as u32;
        }
        length
    }

    /// The first slot with a message, from `slot` on; `slots()` when there is none.
    #[inline]
    pub(super) fn next_live(&self, slot: usize) -> usize {
        let from = slot.max(self.head as usize);
        let rest = self.subjects.get(from..).unwrap_or(&[]);
        rest.iter().position(|&subject| subject != NONE).map_or(self.slots(), |at| from + at)
    }

    /// Returns the next sequence with this slot's subject, if known.
    #[inline]
    pub(super) fn next_in_subject(&self, slot: usize) -> Option<u64> {
        let link = self.links.get(slot).copied().filter(|&link| link != 0 && link != LINK_OVERFLOW)?;
        Some(self.seq(slot) + u64::from(link))
    }

    /// Records `next` as the next sequence with this slot's subject.
    #[inline]
    pub(super) fn link(&mut self, slot: usize, next: u64) {
        let delta = next - self.seq(slot);
        if let Some(link) = self.links.get_mut(slot) {
            *link = u32::try_from(delta).unwrap_or(LINK_OVERFLOW);
        }
    }

    /// Drops the empty slots if most are empty. Links through them are rebuilt on demand. Returns true if this
    /// invalidates the index file.
    #[inline]
    pub(super) fn make_sparse(&mut self) -> bool {
        self.slots() >= 64 && self.live as usize * 4 <= self.slots() && self.keep_live()
    }

    /// Drops the empty slots. Returns true if this invalidates the index file.
    #[cold]
    pub(super) fn keep_live(&mut self) -> bool {
        let mut compacted =
            Self { sparse: Some(SparseSlots::default()), ..Self::new(self.block, self.first, self.first_time_ns) };
        for slot in (0..self.slots()).filter(|&slot| self.subject(slot) != NONE) {
            let (offset, length) = self.extent(slot);
            compacted.push_sparse(self.seq(slot), self.subject(slot), offset, length);
            if let (Some(link), Some(&old)) = (compacted.links.last_mut(), self.links.get(slot)) {
                *link = old;
            }
        }
        compacted.end = self.end;
        std::mem::replace(self, compacted).indexed
    }

    /// Adds a slot to a sparse index.
    pub(super) fn push_sparse(&mut self, seq: u64, subject: SubjectId, offset: u32, length: u32) {
        let sparse = self.sparse.get_or_insert_with(SparseSlots::default);
        sparse.seq_deltas.push((seq - self.first) as u32);
        sparse.lengths.push(length);
        self.subjects.push(subject);
        self.offsets.push(offset);
        self.links.push(0);
        self.live += 1;
        self.live_bytes += u64::from(length);
        self.end = self.end.max(offset + length);
    }

    /// Gives a sparse slot of unknown content the first free place after the records before it. Returns false if a
    /// record of `length` does not fit there.
    pub(super) fn fill_slot(&mut self, slot: usize, subject: SubjectId, length: u32) -> bool {
        let is_placed = |&(_, length): &(u32, u32)| length > 0;
        let before = (0..slot).rev().map(|slot| self.extent(slot)).find(is_placed);
        let offset = before.map_or(BLOCK_HEADER_BYTES as u32, |(offset, length)| offset + length);
        let limit = self.next_placed_offset(slot);
        let Some(sparse) = self.sparse.as_mut().filter(|_| u64::from(offset) + u64::from(length) <= limit.into())
        else {
            return false;
        };
        (sparse.lengths[slot], self.offsets[slot], self.subjects[slot]) = (length, offset, subject);
        self.live_bytes += u64::from(length);
        true
    }

    fn next_placed_offset(&self, slot: usize) -> u32 {
        let mut later = (slot + 1..self.slots()).map(|slot| self.extent(slot));
        later.find(|&(_, length)| length > 0).map_or(self.end, |(offset, _)| offset)
    }

    /// Converts to a dense index if the sequences are consecutive.
    pub(super) fn make_dense(&mut self) {
        if self.end_seq() - self.first == self.slots() as u64 {
            self.sparse = None;
        }
    }

    /// The first slot from `from` on with a message of this subject.
    pub(super) fn find(&self, from: usize, subject: SubjectId) -> Option<usize> {
        let rest = self.subjects.get(from..)?;
        let mut at = from;
        for chunk in rest.chunks(64) {
            // Branch-free, so that the compiler can vectorize it.
            if chunk.iter().fold(false, |found, &other| found | (other == subject)) {
                return chunk.iter().position(|&other| other == subject).map(|inside| at + inside);
            }
            at += chunk.len();
        }
        None
    }

    /// The last slot before `to` with a message of this subject.
    pub(super) fn find_back(&self, to: usize, subject: SubjectId) -> Option<usize> {
        let rest = self.subjects.get(..to)?;
        let mut end = to;
        for chunk in rest.rchunks(64) {
            end -= chunk.len();
            if chunk.iter().fold(false, |found, &other| found | (other == subject)) {
                return chunk.iter().rposition(|&other| other == subject).map(|inside| end + inside);
            }
        }
        None
    }

    /// Frees unused capacity.
    pub(super) fn shrink(&mut self) {
        self.subjects.shrink_to_fit();
        self.offsets.shrink_to_fit();
        self.links.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparse_index_keeps_live_slots() {
        let mut segment = Segment::new(1, 100, 0);
        for n in 0..200 {
            segment.push(n % 7, 40 + n);
        }
        segment.link(3, 150);
        let before: Vec<_> = [3, 77, 150].iter().map(|&slot| (segment.seq(slot), segment.extent(slot))).collect();
        for slot in (0..200).filter(|slot| ![3, 77, 150].contains(slot)) {
            segment.remove(slot);
        }
        assert_eq!((segment.head, segment.live), (3, 3));
        segment.make_sparse();
        assert_eq!(segment.slots(), 3);
        for (slot, &(seq, extent)) in before.iter().enumerate() {
            assert_eq!((segment.slot(seq), segment.seq(slot), segment.extent(slot)), (Some(slot), seq, extent));
        }
        assert_eq!((segment.next_in_subject(0), segment.slot(104), segment.slot_from(104)), (Some(150), None, 1));
        assert_eq!((segment.find(0, 150 % 7), segment.find_back(3, 3), segment.end_seq()), (Some(0), Some(2), 251));
    }
}
