//! Finds the messages of one subject.
//!
//! Each slot of a loaded index may link to the subject's next message. Where a link is missing, the indexes are scanned,
//! and an evicted one is loaded only if the block's summary may have the subject.

use super::files::BlockStorage;
use super::lookup::first_live;
use super::search::Searched;
use super::segment::Segment;
use super::subject_names::SubjectId;
use super::work::{Step, Unfinished, SLOTS_PER_UNIT};
use super::Store;

/// Comparing slots with a single ID is this much faster than with a set.
const SCAN_SPEEDUP: usize = 8;

impl<B: BlockStorage> Store<B> {
    /// Returns the oldest message of a subject.
    #[inline]
    pub fn first_of(&self, id: SubjectId) -> Option<u64> {
        let entry = self.subjects.entry(id).filter(|entry| entry.count > 0)?;
        if entry.count == 1 || self.contains(entry.first.get()) {
            return Some(entry.first.get());
        }
        let first = self.follow_links(id, entry.first.get())?;
        // After a miss this may be the message of another subject.
        if self.loaded_subject_of(first) == Some(id) {
            entry.first.set(first);
        }
        Some(first)
    }

    /// Fails while an index is being loaded that it takes to find and remove the oldest message of a subject.
    #[inline]
    pub(crate) fn await_first_of(&self, id: SubjectId, step: Step) -> Result<(), Unfinished> {
        let may_wait = self.has_evicted_indexes() && step != Step::UNLIMITED;
        let Some(entry) = self.subjects.entry(id).filter(|entry| may_wait && entry.count > 0) else { return Ok(()) };
        if self.contains(entry.first.get()) {
            return self.await_index_of(entry.first.get(), step);
        }
        // The search keeps no progress, so only a load may end it early.
        match self.search_after(id, entry.first.get(), self.begin_step(u64::MAX / 2)) {
            Searched::Match(first) if self.loaded_subject_of(first) == Some(id) => entry.first.set(first),
            Searched::Match(_) | Searched::TO_END => {}
            Searched::Until(_) => return Err(Unfinished),
        }
        Ok(())
    }

    /// Searches for the first message of a subject at or after `seq`.
    pub(super) fn seek(&self, id: SubjectId, seq: u64, step: Step) -> Searched {
        let Some(entry) = self.subjects.entry(id).filter(|entry| entry.count > 0 && seq <= entry.last) else {
            return Searched::TO_END;
        };
        let seq = seq.max(entry.first.get());
        if (seq == entry.first.get() && self.contains(seq)) || seq == entry.last {
            return Searched::Match(seq);
        }
        if self.loaded_subject_of(seq) == Some(id) {
            return Searched::Match(seq);
        }
        if self.loaded_subject_of(seq - 1) == Some(id) {
            return self.search_after(id, seq - 1, step);
        }
        if self.is_scan_shorter(id) {
            return self.find_from(id, seq, step);
        }
        let mut messages = std::iter::successors(self.first_of(id), |&at| self.follow_links(id, at));
        messages.find(|&at| at >= seq).map_or(Searched::TO_END, Searched::Match)
    }

    /// Like `subject_of`, but `None` if the index is evicted.
    #[inline]
    fn loaded_subject_of(&self, seq: u64) -> Option<SubjectId> {
        let (at, slot) = self.locate(seq)?;
        self.segments[at].index().map(|index| index.subject(slot))
    }

    /// Returns whether scanning for one message of a subject costs less than following all of its links.
    fn is_scan_shorter(&self, id: SubjectId) -> bool {
        let count = self.subjects.entry(id).map_or(1, |entry| entry.count.max(1));
        self.loading.has_evicted.get() || count > self.totals.messages / count
    }

    /// Scans from `seq` for a message with this subject.
    fn find_from(&self, id: SubjectId, seq: u64, step: Step) -> Searched {
        let last = self.subjects.entry(id).map_or(0, |entry| entry.last);
        let segments = self.segments_from(seq).take_while(|segment| segment.first <= last);
        for (read, segment) in segments.filter(|segment| may_have(segment, id)).enumerate() {
            let Some(start) = first_live(segment, seq) else { continue };
            if read > 0 && self.has_done(step) || self.await_index(segment, step).is_err() {
                return Searched::Until(start);
            }
            let Some(index) = self.index(segment) else { return Searched::Match(start) };
            let from = segment.slot_from(start);
            let found = index.find(from, id);
            self.add_work(((found.unwrap_or(segment.slots()) - from) / (SLOTS_PER_UNIT * SCAN_SPEEDUP)) as u64);
            if let Some(slot) = found {
                return Searched::Match(segment.seq(slot));
            }
        }
        Searched::TO_END
    }

    /// Returns the subject's next message after `seq`, which may itself be deleted.
    pub(super) fn follow_links(&self, id: SubjectId, seq: u64) -> Option<u64> {
        self.search_after(id, seq, Step::UNLIMITED).found()
    }

    fn search_after(&self, id: SubjectId, seq: u64, step: Step) -> Searched {
        let mut at = seq;
        while let Some((index, slot)) = self.locate(at).and_then(|(at, slot)| Some((self.segments[at].index()?, slot)))
        {
            self.add_work(1);
            if at != seq && index.subject(slot) == id {
                return Searched::Match(at);
            }
            let Some(next) = index.next_in_subject(slot) else { break };
            at = next;
        }
        self.find_from(id, at.max(seq + 1), step)
    }

    /// The last message of the subject before `seq`, if it has any.
    pub(super) fn previous_of(&self, id: SubjectId, seq: u64) -> Option<u64> {
        let first = self.subjects.entry(id)?.first.get();
        if !self.is_scan_shorter(id) {
            let messages = std::iter::successors(self.first_of(id), |&at| self.follow_links(id, at));
            return messages.take_while(|&at| at < seq).last();
        }
        let end = self.segments.partition_point(|segment| segment.first < seq);
        let before = self.segments.range(..end).rev().take_while(|segment| segment.end_seq() > first);
        before.filter(|segment| may_have(segment, id)).find_map(|segment| {
            let Some(index) = self.index(segment) else { return first_live(segment, 0).filter(|&first| first < seq) };
            let to = segment.slot_from(seq);
            let found = index.find_back(to, id);
            self.add_work(((to - found.unwrap_or(0)) / (SLOTS_PER_UNIT * SCAN_SPEEDUP)) as u64);
            found.map(|slot| segment.seq(slot))
        })
    }
}

fn may_have(segment: &Segment, id: SubjectId) -> bool {
    segment.summary.as_ref().is_none_or(|summary| summary.count(&[id]) != Some(0))
}
