//! A group's Raft log in memory. Terms and WAL positions are always kept; payloads are cached while needed.

use std::collections::VecDeque;
use std::sync::Arc;

use natsfleet_core::invariants::{require, Checked};

use crate::wal::{encoded_size, LogPosition};

/// The type of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryType {
    /// A proposal for the stream to apply.
    Normal = 1,
    /// A new leader's first entry, which commits the entries of earlier terms.
    Noop = 2,
    /// A new configuration, effective from this index.
    ConfChange = 3,
    /// Placeholder for an entry of a single-replica group that was lost to corruption.
    Lost = 4,
}

impl EntryType {
    /// Decodes the type code used on the wire and in the WAL.
    pub fn from_code(code: u32) -> Option<Self> {
        [Self::Normal, Self::Noop, Self::ConfChange, Self::Lost]
            .into_iter()
            .find(|entry_type| *entry_type as u32 == code)
    }
}

/// A log entry with its payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub term: u64,
    pub entry_type: EntryType,
    pub data: Arc<Vec<u8>>,
}

/// An entry's metadata and, if cached, its payload.
#[derive(Debug, Clone)]
pub struct Slot {
    pub term: u64,
    pub entry_type: EntryType,
    /// Payload length.
    pub bytes: u32,
    /// WAL position; segment 0 until the entry is written.
    pub position: LogPosition,
    pub data: Option<Arc<Vec<u8>>>,
}

/// An entry's place in the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryId {
    pub index: u64,
    pub term: u64,
}

#[derive(Debug, PartialEq, Eq)]
struct SegmentUse {
    segment: u64,
    entries: u64,
}

/// The log remembers where this many of its compacted terms ended.
const TERM_ENDS_MAX: usize = 8;
/// A log that was long for a while keeps memory for this many entries.
const SPARE_SLOTS: usize = 16 << 10;

/// Contiguous entries after the compacted index, up to which the stream has a checkpoint. Terms never decrease
/// from one index to the next.
#[derive(Debug, Default)]
pub struct RaftLog {
    compacted: u64,
    compacted_term: u64,
    /// The last entry of each of the newest terms before `compacted_term`, the oldest first.
    term_ends: Vec<EntryId>,
    slots: VecDeque<Slot>,
    /// No entry before this index has a cached payload. `compacted < first_cached <= last_index() + 1`.
    first_cached: u64,
    /// The total size of the cached payloads.
    cached_bytes: usize,
    /// The WAL segments that have entries, the oldest first.
    segments: VecDeque<SegmentUse>,
    /// The size of their records.
    record_bytes: u64,
    /// The WAL segment of each dropped entry.
    released: Vec<u64>,
}

impl RaftLog {
    /// Creates an empty log that starts after `compacted`.
    pub fn new(compacted: u64, compacted_term: u64) -> Self {
        Self { compacted, compacted_term, first_cached: compacted + 1, ..Self::default() }
    }

    pub fn with_term_ends(self, term_ends: Vec<EntryId>) -> Self {
        Self { term_ends, ..self }
    }

    pub fn term_ends(&self) -> &[EntryId] {
        &self.term_ends
    }

    /// Returns the last compacted entry that can also be in a log which ends with `other`, if its term is still known.
    pub fn find_compacted_match(&self, other: EntryId) -> Option<EntryId> {
        let last = EntryId { index: self.compacted, term: self.compacted_term };
        let end = self.term_ends.iter().chain([&last]).rfind(|end| end.term <= other.term)?;
        Some(if end.term == other.term && other.index < end.index { other } else { *end })
    }

    /// Returns the last compacted index.
    pub fn compacted(&self) -> u64 {
        self.compacted
    }

    pub fn last_index(&self) -> u64 {
        self.compacted + self.slots.len() as u64
    }

    pub fn last_term(&self) -> u64 {
        self.slots.back().map_or(self.compacted_term, |slot| slot.term)
    }

    /// Returns the term of an entry at or after the compacted index.
    pub fn term(&self, index: u64) -> Option<u64> {
        match index.checked_sub(self.compacted)? {
            0 => Some(self.compacted_term),
            _ => self.slot(index).map(|slot| slot.term),
        }
    }

    /// Returns an entry after the compacted index.
    pub fn slot(&self, index: u64) -> Option<&Slot> {
        let at = index.checked_sub(self.compacted + 1)?;
        self.slots.get(usize::try_from(at).ok()?)
    }

    /// Iterates over the entries with their indexes.
    pub fn slots(&self) -> impl Iterator<Item = (u64, &Slot)> {
        (self.compacted + 1..).zip(&self.slots)
    }

    fn slot_mut(&mut self, index: u64) -> Option<&mut Slot> {
        let at = index.checked_sub(self.compacted + 1)?;
        self.slots.get_mut(usize::try_from(at).ok()?)
    }

    /// Returns the last index up to `index` whose term is at most `term`: the latest point where two logs can match.
    pub fn find_conflict_by_term(&self, index: u64, term: u64) -> u64 {
        let mut at = index.min(self.last_index());
        while at > self.compacted && self.term(at).is_some_and(|local_term| local_term > term) {
            at -= 1;
        }
        at
    }

    /// Appends an entry and returns its index.
    pub fn push(&mut self, entry: Entry) -> u64 {
        debug_assert!(entry.term >= self.last_term(), "term {} follows {}", entry.term, self.last_term());
        self.cached_bytes += entry.data.len();
        self.slots.push_back(Slot {
            term: entry.term,
            entry_type: entry.entry_type,
            bytes: entry.data.len() as u32,
            position: LogPosition::default(),
            data: Some(entry.data),
        });
        self.last_index()
    }

    /// Appends an entry recovered from the WAL.
    pub fn push_recovered(&mut self, slot: Slot) {
        self.add_record(slot.position, slot.bytes);
        self.slots.push_back(slot);
        self.first_cached = self.last_index() + 1;
    }

    /// Drops everything from `index` on.
    pub fn truncate(&mut self, index: u64) {
        while self.last_index() >= index && !self.slots.is_empty() {
            if let Some(slot) = self.slots.pop_back() {
                self.drop_slot(slot);
            }
        }
        self.first_cached = self.first_cached.min(self.last_index() + 1);
    }

    fn drop_slot(&mut self, slot: Slot) {
        self.cached_bytes -= slot.data.map_or(0, |data| data.len());
        self.release_record(slot.position, slot.bytes);
    }

    fn add_record(&mut self, position: LogPosition, bytes: u32) {
        if position.segment > 0 {
            match self.find_segment(position) {
                Ok(at) => self.segments[at].entries += 1,
                Err(at) => self.segments.insert(at, SegmentUse { segment: position.segment, entries: 1 }),
            }
            self.record_bytes += encoded_size(bytes as usize) as u64;
        }
    }

    fn find_segment(&self, position: LogPosition) -> Result<usize, usize> {
        self.segments.binary_search_by_key(&position.segment, |used| used.segment)
    }

    fn release_record(&mut self, position: LogPosition, bytes: u32) {
        let Ok(at) = self.find_segment(position) else { return };
        self.segments[at].entries -= 1;
        if self.segments[at].entries == 0 {
            self.segments.remove(at);
        }
        self.record_bytes -= encoded_size(bytes as usize) as u64;
        self.released.push(position.segment);
    }

    /// Drops entries up to `index`, which the stream has checkpointed.
    pub fn compact(&mut self, index: u64) {
        debug_assert!(index <= self.last_index(), "compaction to {index} passes {}", self.last_index());
        while self.compacted < index {
            let Some(slot) = self.slots.pop_front() else { return };
            if slot.term > self.compacted_term && self.compacted_term > 0 {
                self.term_ends.drain(..self.term_ends.len().saturating_sub(TERM_ENDS_MAX - 1));
                self.term_ends.push(EntryId { index: self.compacted, term: self.compacted_term });
            }
            (self.compacted, self.compacted_term) = (self.compacted + 1, slot.term);
            self.drop_slot(slot);
        }
        self.first_cached = self.first_cached.max(self.compacted + 1);
        if self.slots.capacity() > 4 * self.slots.len().max(SPARE_SLOTS) {
            self.slots.shrink_to(SPARE_SLOTS);
        }
    }

    /// Drops all entries and continues after `index`.
    pub fn reset(&mut self, index: u64, term: u64) {
        self.truncate(self.compacted + 1);
        self.term_ends.clear();
        (self.compacted, self.compacted_term, self.first_cached) = (index, term, index + 1);
    }

    /// Records where an entry was written or moved to in the WAL. Returns false if the entry is gone.
    pub fn set_position(&mut self, index: u64, term: u64, position: LogPosition) -> bool {
        let Some(slot) = self.slot_mut(index).filter(|slot| slot.term == term) else { return false };
        let (before, bytes) = (std::mem::replace(&mut slot.position, position), slot.bytes);
        self.release_record(before, bytes);
        self.add_record(position, bytes);
        true
    }

    /// Drops cached payloads up to `index`, oldest first, until at most `bytes_max` remain.
    pub fn evict_cached(&mut self, index: u64, bytes_max: usize) {
        while self.first_cached <= index && self.cached_bytes > bytes_max {
            let data = self.slot_mut(self.first_cached).and_then(|slot| slot.data.take());
            self.cached_bytes -= data.map_or(0, |data| data.len());
            self.first_cached += 1;
        }
    }

    pub fn cached_bytes(&self) -> usize {
        self.cached_bytes
    }

    /// Drains the segment references of dropped or moved entries.
    pub fn drain_released(&mut self) -> std::vec::Drain<'_, u64> {
        self.released.shrink_to(SPARE_SLOTS);
        self.released.drain(..)
    }

    /// Returns the indexes up to `last` of the entries that are stored in `segment` or an older one.
    pub fn indexes_in(&self, segment: u64, last: u64) -> impl Iterator<Item = u64> + '_ {
        let count: u64 = self.segments.iter().take_while(|used| used.segment <= segment).map(|used| used.entries).sum();
        let slots = self.slots().take_while(move |(index, _)| *index <= last);
        let stored = slots.filter(move |(_, slot)| (1..=segment).contains(&slot.position.segment));
        stored.map(|(index, _)| index).take(count as usize)
    }

    /// Returns the oldest WAL segment that holds an entry.
    pub fn oldest_segment(&self) -> Option<u64> {
        self.segments.front().map(|used| used.segment)
    }

    /// Returns the space that the entries take in the WAL.
    pub fn record_bytes(&self) -> u64 {
        self.record_bytes
    }

    /// Checks the order of the terms and the accounting of cached payloads.
    pub fn check_invariants(&self) -> Checked {
        require(
            self.compacted < self.first_cached && self.first_cached <= self.last_index() + 1,
            "compacted < first_cached <= last + 1",
        )?;
        let (mut term, mut cached_bytes) = (self.compacted_term, 0);
        let mut recounted = Self::default();
        for (index, slot) in self.slots() {
            recounted.add_record(slot.position, slot.bytes);
            require(std::mem::replace(&mut term, slot.term) <= slot.term, "terms never decrease along the log")?;
            if let Some(data) = &slot.data {
                require(index >= self.first_cached, "no entry before first_cached is cached")?;
                require(data.len() == slot.bytes as usize, "a cached payload has its recorded length")?;
                cached_bytes += data.len();
            }
        }
        require(
            (&recounted.segments, recounted.record_bytes) == (&self.segments, self.record_bytes),
            "the records are counted correctly",
        )?;
        require(cached_bytes == self.cached_bytes, "cached_bytes is the size of the cached payloads")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(term: u64) -> Entry {
        Entry { term, entry_type: EntryType::Normal, data: Arc::new(vec![0; 10]) }
    }

    #[test]
    fn terms_are_known_from_compacted_index() {
        let mut entries = RaftLog::new(5, 2);
        for term in [2, 2, 3, 4] {
            entries.push(entry(term));
        }
        assert_eq!(
            (entries.last_index(), entries.last_term(), entries.term(5), entries.term(4)),
            (9, 4, Some(2), None)
        );
        assert_eq!(
            (
                entries.find_conflict_by_term(20, 3),
                entries.find_conflict_by_term(9, 1),
                entries.find_conflict_by_term(7, 9)
            ),
            (8, 5, 7)
        );
        entries.compact(8);
        assert_eq!(
            (entries.compacted(), entries.term(8), entries.term(7), entries.last_index()),
            (8, Some(3), None, 9)
        );
        entries.truncate(9);
        assert_eq!((entries.last_index(), entries.last_term()), (8, 3));
    }

    #[test]
    fn ends_of_the_newest_compacted_terms_are_known() {
        let mut entries = RaftLog::new(0, 0);
        (1..=10).flat_map(|number| [2 * number; 3]).for_each(|term| _ = entries.push(entry(term)));
        entries.compact(29);
        let find = |index, term| entries.find_compacted_match(EntryId { index, term }).map(|id| (id.index, id.term));
        assert_eq!([find(28, 20), find(26, 18), find(28, 18)], [Some((28, 20)), Some((26, 18)), Some((27, 18))]);
        assert_eq!([find(28, 19), find(6, 4), find(3, 2)], [Some((27, 18)), Some((6, 4)), None]);
    }

    #[test]
    fn cached_bytes_are_tracked() {
        let mut entries = RaftLog::new(0, 0);
        (0..10).for_each(|_| {
            entries.push(entry(1));
        });
        entries.evict_cached(8, 50);
        assert_eq!((entries.cached_bytes, entries.slot(5).unwrap().data.is_none()), (50, true));
        entries.evict_cached(8, 0);
        assert_eq!(entries.cached_bytes, 20);
        entries.compact(9);
        entries.truncate(10);
        assert_eq!(entries.cached_bytes, 0);
        entries.push(entry(2));
        entries.evict_cached(10, 0);
        assert_eq!(entries.cached_bytes, 0);
    }

    #[test]
    fn each_position_is_released_once() {
        let mut entries = RaftLog::new(0, 0);
        (0..4).for_each(|_| {
            entries.push(entry(1));
        });
        for index in 1..=3 {
            assert!(entries.set_position(index, 1, LogPosition { segment: index, offset: 0 }));
        }
        assert!(!entries.set_position(4, 2, LogPosition { segment: 9, offset: 0 }));
        entries.set_position(1, 1, LogPosition { segment: 7, offset: 0 });
        entries.compact(2);
        entries.truncate(3);
        assert_eq!(entries.drain_released().collect::<Vec<_>>(), [1, 7, 2, 3]);
    }
}
