//! What a store keeps in memory about one block, and the block's index while that is loaded.
//!
//! A dense index has one slot per consecutive sequence. Once it has a file it can be evicted, and then only the totals,
//! the [`LiveSlots`] and the [`SubjectSummary`] stay. An index with few messages for its slots becomes sparse: only
//! live slots remain, each with its sequence delta and record length. A sparse index has no file.

use std::cell::{Cell, Ref, RefCell};

use super::index_cache::{IndexCache, Reservation};
use super::live_slots::LiveSlots;
use super::record::{Message, BLOCK_HEADER_BYTES};
use super::subject_names::{SubjectId, NONE};
use super::summary::SubjectSummary;
use crate::encoding::headers::may_have_ttl;

/// Maximum slots per block.
pub(super) const SLOTS_MAX: usize = 1 << 16;
/// The memory that a loaded index takes per slot.
pub(super) const SLOT_BYTES: usize = 12;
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

/// The per-slot data of a loaded index.
#[derive(Debug, Default)]
pub(super) struct Columns {
    /// The subject of each message, [`NONE`] where it was removed.
    pub(super) subjects: Vec<SubjectId>,
    /// Offset of each record in the block.
    pub(super) offsets: Vec<u32>,
    /// Sequence distance to the subject's next message; 0 if unknown. Kept after the message is removed, but not stored.
    pub(super) links: Vec<u32>,
}

impl Columns {
    pub(super) fn new(subjects: Vec<SubjectId>, offsets: Vec<u32>) -> Self {
        Self { links: vec![0; subjects.len()], subjects, offsets }
    }
}

#[derive(Debug)]
enum Residence {
    /// An index with a reservation can be evicted.
    Loaded(Columns, Option<Reservation>),
    Evicted(LiveSlots),
}

/// No message of a block before the sequence `until` is newer than `time_ns`. No file has this value.
///
/// The last message need not be the newest, because a clock can be set back and a mirror keeps the origin's timestamps.
#[derive(Debug, Clone, Copy)]
pub(super) struct NewestTime {
    pub(super) time_ns: i64,
    pub(super) until: u64,
}

impl NewestTime {
    /// Includes the first message from `until` on. One with a TTL may never expire, so it counts as newer than any time.
    #[inline]
    pub(super) fn including(self, message: Message<'_>) -> Self {
        let time_ns = if may_have_ttl(message.headers) { i64::MAX } else { message.time_ns };
        Self { time_ns: self.time_ns.max(time_ns), until: message.seq + 1 }
    }
}

/// One block.
#[derive(Debug)]
pub(super) struct Segment {
    /// Block number.
    pub(super) block: u64,
    /// The sequence of the first slot.
    pub(super) first: u64,
    /// When its first message was published.
    pub(super) first_time_ns: i64,
    pub(super) newest: NewestTime,
    pub(super) sparse: Option<Box<SparseSlots>>,
    /// Number of live messages.
    pub(super) live: u32,
    /// Total record size of the live messages.
    pub(super) live_bytes: u64,
    /// Slots before this one are empty.
    pub(super) head: u32,
    /// Block size in bytes.
    pub(super) end: u32,
    /// The size of its outline if the block is [freed](super::tier), and otherwise 0.
    pub(super) outline_bytes: u32,
    /// Every index that can be evicted has one.
    pub(super) summary: Option<SubjectSummary>,
    slots: u32,
    has_file: Cell<bool>,
    /// The index was used since the last attempt to evict it.
    is_used: Cell<bool>,
    residence: RefCell<Residence>,
}

impl Segment {
    pub(super) fn new(block: u64, first: u64, time_ns: i64) -> Self {
        Self {
            block,
            first,
            first_time_ns: time_ns,
            newest: NewestTime { time_ns: i64::MIN, until: first },
            sparse: None,
            live: 0,
            live_bytes: 0,
            head: 0,
            end: BLOCK_HEADER_BYTES as u32,
            outline_bytes: 0,
            summary: None,
            slots: 0,
            has_file: false.into(),
            is_used: false.into(),
            residence: Residence::Loaded(Columns::default(), None).into(),
        }
    }

    /// Gives a new segment the index that a state file holds.
    pub(super) fn restore_inline(&mut self, columns: Columns, sparse: Option<SparseSlots>) {
        (self.slots, self.sparse) = (columns.subjects.len() as u32, sparse.map(Box::new));
        self.set_columns(columns);
        self.count_totals();
    }

    /// Gives a new segment an index that is only in its file. `live_bytes` stays unknown.
    pub(super) fn restore_evicted(&mut self, slots: usize, live: LiveSlots) {
        (self.slots, self.live, self.has_file) = (slots as u32, live.count(0, slots) as u32, true.into());
        self.residence = Residence::Evicted(live).into();
        self.head = self.next_live(0) as u32;
    }

    /// Copies what is needed to find the present messages. The copy of an index that has a durable file is evicted.
    pub(super) fn copy_for_reading(&self) -> Self {
        let residence = match &*self.residence.borrow() {
            Residence::Evicted(live) => Residence::Evicted(live.clone()),
            Residence::Loaded(columns, Some(_)) => Residence::Evicted(LiveSlots::from_subjects(&columns.subjects)),
            Residence::Loaded(Columns { subjects, offsets, .. }, None) => {
                let columns = Columns { subjects: subjects.clone(), offsets: offsets.clone(), links: Vec::new() };
                Residence::Loaded(columns, None)
            }
        };
        Self {
            sparse: self.sparse.clone(),
            summary: None,
            has_file: self.has_file.clone(),
            is_used: false.into(),
            residence: residence.into(),
            ..*self
        }
    }

    /// Computes the totals from the loaded index.
    pub(super) fn count_totals(&mut self) {
        let add = |(live, bytes), length| (live + 1, bytes + u64::from(length));
        let totals = self.index().map(|index| index.live_slots().map(|slot| index.extent(slot).1).fold((0, 0), add));
        (self.live, self.live_bytes) = totals.unwrap_or((self.live, self.live_bytes));
        self.head = self.next_live(0) as u32;
    }

    /// Returns whether its records are only in the tier.
    #[inline]
    pub(super) fn is_freed(&self) -> bool {
        self.outline_bytes > 0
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
        self.slots as usize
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

    /// Returns whether a slot has a message.
    #[inline]
    pub(super) fn is_live(&self, slot: usize) -> bool {
        match &*self.residence.borrow() {
            Residence::Loaded(columns, _) => columns.subjects.get(slot).is_some_and(|&id| id != NONE),
            Residence::Evicted(live) => slot < self.slots() && live.contains(slot),
        }
    }

    /// The first slot with a message, from `slot` on; `slots()` when there is none.
    #[inline]
    pub(super) fn next_live(&self, slot: usize) -> usize {
        let mut rest = slot.max(self.head as usize)..self.slots();
        let found = match &*self.residence.borrow() {
            Residence::Loaded(columns, _) => rest.find(|&slot| columns.subjects[slot] != NONE),
            Residence::Evicted(live) => rest.find(|&slot| live.contains(slot)),
        };
        found.unwrap_or(self.slots())
    }

    /// The slot after a run of messages with consecutive sequences that starts with the message in `slot`. In a sparse
    /// index, each message is a run.
    pub(super) fn run_end(&self, slot: usize) -> usize {
        match &*self.residence.borrow() {
            _ if self.sparse.is_some() => slot + 1,
            Residence::Loaded(columns, _) => {
                slot + columns.subjects[slot..].iter().take_while(|&&id| id != NONE).count()
            }
            Residence::Evicted(live) => live.next_empty(slot).min(self.slots()),
        }
    }

    /// The sequence of the first message, or of the first slot if there is none.
    pub(super) fn first_live_seq(&self) -> u64 {
        if self.live == 0 {
            return self.first;
        }
        self.seq(self.next_live(0))
    }

    /// Counts the messages from `slot` on.
    pub(super) fn count_live(&self, slot: usize) -> usize {
        match &*self.residence.borrow() {
            _ if slot <= self.head as usize => self.live as usize,
            Residence::Loaded(columns, _) => columns.subjects.iter().skip(slot).filter(|&&id| id != NONE).count(),
            Residence::Evicted(live) => live.count(slot, self.slots()),
        }
    }

    /// Appends one bit per slot, which is set if the slot has a message.
    pub(super) fn push_bitmap(&self, out: &mut Vec<u8>) {
        let mut push = |live: &LiveSlots| out.extend_from_slice(live.bitmap().unwrap_or_default());
        match &*self.residence.borrow() {
            Residence::Loaded(columns, _) => push(&LiveSlots::from_subjects(&columns.subjects)),
            Residence::Evicted(live) => push(live),
        }
    }

    /// Returns the index if it is loaded.
    #[inline]
    pub(super) fn index(&self) -> Option<Index<'_>> {
        let columns = Ref::filter_map(self.residence.borrow(), |residence| match residence {
            Residence::Loaded(columns, _) => Some(columns),
            Residence::Evicted(_) => None,
        });
        columns.ok().map(|columns| Index { segment: self, columns })
    }

    #[inline]
    pub(super) fn is_evicted(&self) -> bool {
        matches!(*self.residence.borrow(), Residence::Evicted(_))
    }

    #[inline]
    pub(super) fn mark_used(&self) {
        self.is_used.set(true);
    }

    #[inline]
    fn columns_mut(&mut self) -> Option<&mut Columns> {
        match self.residence.get_mut() {
            Residence::Loaded(columns, _) => Some(columns),
            Residence::Evicted(_) => None,
        }
    }

    /// Returns whether an index file with this slot layout exists, or is being written.
    pub(super) fn has_file(&self) -> bool {
        self.has_file.get()
    }

    /// Records whether the index has a file. One without must be loaded, and stays so.
    pub(super) fn set_has_file(&self, has_file: bool) {
        self.has_file.set(has_file);
        if !has_file {
            self.forbid_eviction();
        }
    }

    /// Takes a loaded index, in which every removed message has the subject [`NONE`].
    pub(super) fn set_columns(&self, columns: Columns) {
        self.residence.replace(Residence::Loaded(columns, None));
    }

    /// Clears the slots of an evicted index's file whose messages have been removed, and returns the slots that have a
    /// message but no subject.
    pub(super) fn mask_removed(&self, subjects: &mut [SubjectId]) -> Vec<usize> {
        let Residence::Evicted(live) = &*self.residence.borrow() else { return Vec::new() };
        if live.bitmap().is_some() {
            subjects.iter_mut().enumerate().filter(|(slot, _)| !live.contains(*slot)).for_each(|(_, id)| *id = NONE);
        }
        if subjects.iter().filter(|&&id| id != NONE).count() == self.live as usize {
            return Vec::new();
        }
        (0..subjects.len()).filter(|&slot| subjects[slot] == NONE && live.contains(slot)).collect()
    }

    /// Describes the subjects of a loaded index, unless that has been done.
    pub(super) fn summarize(&mut self) {
        if self.summary.is_none() {
            self.summary = self.index().map(|index| SubjectSummary::new(index.subjects()));
        }
    }

    /// Counts a loaded index against the cache, if it has a summary and a file, which must be durable.
    pub(super) fn allow_eviction(&self, cache: &IndexCache) {
        if let Residence::Loaded(_, reservation @ None) = &mut *self.residence.borrow_mut() {
            *reservation =
                (self.has_file() && self.summary.is_some()).then(|| cache.reserve(self.slots() * SLOT_BYTES));
        }
    }

    pub(super) fn forbid_eviction(&self) {
        if let Residence::Loaded(_, reservation) = &mut *self.residence.borrow_mut() {
            *reservation = None;
        }
    }

    /// Frees the index if that is allowed, unless it was used since the last call or is in use now.
    pub(super) fn evict_if_unused(&self) {
        let Ok(mut residence) = self.residence.try_borrow_mut() else { return };
        if let (Residence::Loaded(columns, Some(_)), false) = (&*residence, self.is_used.take()) {
            let is_full = self.live == self.slots;
            let live = if is_full { LiveSlots::default() } else { LiveSlots::from_subjects(&columns.subjects) };
            *residence = Residence::Evicted(live);
        }
    }

    /// Adds a slot for a record at the end of the active block.
    #[inline]
    pub(super) fn push(&mut self, subject: SubjectId, length: u32) {
        self.push_slot(subject, self.end, length);
        self.end += length;
    }

    /// Adds empty slots to a dense index, so that the next one has `seq`.
    #[inline]
    pub(super) fn pad_to(&mut self, seq: u64) {
        for empty in self.end_seq()..seq {
            self.newest.until += u64::from(self.newest.until == empty);
            self.push(NONE, 0);
        }
    }

    /// Adds a slot to a sparse index.
    pub(super) fn push_sparse(&mut self, seq: u64, subject: SubjectId, offset: u32, length: u32) {
        let sparse = self.sparse.get_or_insert_default();
        sparse.seq_deltas.push((seq - self.first) as u32);
        sparse.lengths.push(length);
        self.push_slot(subject, offset, length);
        self.end = self.end.max(offset + length);
    }

    #[inline]
    fn push_slot(&mut self, subject: SubjectId, offset: u32, length: u32) {
        let Some(columns) = self.columns_mut() else { return };
        columns.subjects.push(subject);
        columns.offsets.push(offset);
        columns.links.push(0);
        self.slots += 1;
        if subject != NONE {
            self.live += 1;
            self.live_bytes += u64::from(length);
        }
    }

    /// Clears a slot of a loaded index.
    pub(super) fn remove(&mut self, slot: usize) {
        let Some((_, length)) = self.index().map(|index| index.extent(slot)) else { return };
        let Some(subject) = self.columns_mut().and_then(|columns| columns.subjects.get_mut(slot)) else { return };
        let id = std::mem::replace(subject, NONE);
        if id != NONE {
            self.live -= 1;
            self.live_bytes = self.live_bytes.saturating_sub(u64::from(length));
            self.summary.iter_mut().for_each(|summary| summary.remove(id));
        }
        if slot == self.head as usize {
            self.head = self.next_live(slot) as u32;
        }
    }

    /// Records `next` as the next sequence with this slot's subject, if the index is loaded.
    #[inline]
    pub(super) fn link(&mut self, slot: usize, next: u64) {
        let delta = next - self.seq(slot);
        if let Some(link) = self.columns_mut().and_then(|columns| columns.links.get_mut(slot)) {
            *link = u32::try_from(delta).unwrap_or(LINK_OVERFLOW);
        }
    }

    /// Passes the subject and sequence of each message in a loaded index to `visit`, from the last one back. The result
    /// is the subject's next sequence, if there is any.
    pub(super) fn relink(&mut self, mut visit: impl FnMut(SubjectId, u64) -> Option<u64>) {
        for slot in (0..self.slots()).rev() {
            let Some(id) = self.columns_mut().map(|columns| columns.subjects[slot]) else { return };
            if let Some(next) = (id != NONE).then(|| visit(id, self.seq(slot))).flatten() {
                self.link(slot, next);
            }
        }
    }

    /// Drops the empty slots if most are empty. Links through them are rebuilt on demand. Returns true if this
    /// invalidates the index file.
    #[inline]
    pub(super) fn make_sparse(&mut self) -> bool {
        self.slots() >= 64 && self.live as usize * 4 <= self.slots() && self.keep_live()
    }

    /// Drops the empty slots of a loaded index. Returns true if this invalidates the index file.
    #[cold]
    pub(super) fn keep_live(&mut self) -> bool {
        let mut compacted = Self::new(self.block, self.first, self.first_time_ns);
        compacted.sparse = Some(Box::default());
        let Some(index) = self.index() else { return false };
        for slot in index.live_slots() {
            let (offset, length) = index.extent(slot);
            compacted.push_sparse(self.seq(slot), index.subject(slot), offset, length);
            if let Some(next) = index.next_in_subject(slot) {
                compacted.link(compacted.slots() - 1, next);
            }
        }
        drop(index);
        (compacted.end, compacted.newest) = (self.end, self.newest);
        compacted.outline_bytes = self.outline_bytes;
        std::mem::replace(self, compacted).has_file()
    }

    /// Gives a sparse slot of unknown content the first free place after the records before it. Returns false if a
    /// record of `length` does not fit there.
    pub(super) fn fill_slot(&mut self, slot: usize, subject: SubjectId, length: u32) -> bool {
        let Some(index) = self.index() else { return false };
        let is_placed = |&(_, length): &(u32, u32)| length > 0;
        let before = (0..slot).rev().map(|slot| index.extent(slot)).find(is_placed);
        let offset = before.map_or(BLOCK_HEADER_BYTES as u32, |(offset, length)| offset + length);
        let after = (slot + 1..self.slots()).map(|slot| index.extent(slot)).find(is_placed);
        let fits = u64::from(offset) + u64::from(length) <= after.map_or(self.end, |(offset, _)| offset).into();
        drop(index);
        let (Some(sparse), Residence::Loaded(columns, _), true) = (&mut self.sparse, self.residence.get_mut(), fits)
        else {
            return false;
        };
        (sparse.lengths[slot], columns.offsets[slot], columns.subjects[slot]) = (length, offset, subject);
        self.live_bytes += u64::from(length);
        true
    }

    /// Converts to a dense index if the sequences are consecutive.
    pub(super) fn make_dense(&mut self) {
        if self.end_seq() - self.first == self.slots() as u64 {
            self.sparse = None;
        }
    }

    /// Frees unused capacity.
    pub(super) fn shrink(&mut self) {
        if let Some(Columns { subjects, offsets, links }) = self.columns_mut() {
            [subjects, offsets, links].into_iter().for_each(Vec::shrink_to_fit);
        }
    }
}

/// A loaded index. It is not evicted while this exists.
pub(super) struct Index<'a> {
    segment: &'a Segment,
    pub(super) columns: Ref<'a, Columns>,
}

impl Index<'_> {
    #[inline]
    pub(super) fn subjects(&self) -> &[SubjectId] {
        &self.columns.subjects
    }

    #[inline]
    pub(super) fn subject(&self, slot: usize) -> SubjectId {
        self.subjects().get(slot).copied().unwrap_or(NONE)
    }

    pub(super) fn live_slots(&self) -> impl Iterator<Item = usize> + '_ {
        self.subjects().iter().enumerate().filter(|(_, &id)| id != NONE).map(|(slot, _)| slot)
    }

    /// Returns the offset and length of a slot's record.
    #[inline]
    pub(super) fn extent(&self, slot: usize) -> (u32, u32) {
        let offsets = &self.columns.offsets;
        let offset = offsets.get(slot).copied().unwrap_or(0);
        let length = match &self.segment.sparse {
            None => offsets.get(slot + 1).copied().unwrap_or(self.segment.end).saturating_sub(offset),
            Some(sparse) => sparse.lengths.get(slot).copied().unwrap_or(0),
        };
        (offset, length)
    }

    /// Returns the next sequence with this slot's subject, if known.
    #[inline]
    pub(super) fn next_in_subject(&self, slot: usize) -> Option<u64> {
        let link = self.columns.links.get(slot).copied().filter(|&link| link != 0 && link != LINK_OVERFLOW)?;
        Some(self.segment.seq(slot) + u64::from(link))
    }

    /// The first slot from `from` on with a message of this subject.
    pub(super) fn find(&self, from: usize, subject: SubjectId) -> Option<usize> {
        let rest = self.subjects().get(from..)?;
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
        let rest = self.subjects().get(..to)?;
        let mut end = to;
        for chunk in rest.rchunks(64) {
            end -= chunk.len();
            if chunk.iter().fold(false, |found, &other| found | (other == subject)) {
                return chunk.iter().rposition(|&other| other == subject).map(|inside| end + inside);
            }
        }
        None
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
        let before = [3, 77, 150].map(|slot| (segment.seq(slot), segment.index().unwrap().extent(slot)));
        for slot in (0..200).filter(|slot| ![3, 77, 150].contains(slot)) {
            segment.remove(slot);
        }
        assert_eq!((segment.head, segment.live), (3, 3));
        segment.make_sparse();
        assert_eq!(segment.slots(), 3);
        let index = segment.index().unwrap();
        for (slot, &(seq, extent)) in before.iter().enumerate() {
            assert_eq!((segment.slot(seq), segment.seq(slot), index.extent(slot)), (Some(slot), seq, extent));
        }
        assert_eq!((index.next_in_subject(0), segment.slot(104), segment.slot_from(104)), (Some(150), None, 1));
        assert_eq!((index.find(0, 150 % 7), index.find_back(3, 3), segment.end_seq()), (Some(0), Some(2), 251));
    }
}
