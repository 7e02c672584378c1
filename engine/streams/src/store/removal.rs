//! Removes messages from the index, singly or by whole blocks. Their files go with later checkpoints.

use super::files::BlockStorage;
use super::segment::Segment;
use super::subject_names::SubjectId;
use super::summary::{count_by_subject, SubjectCount, SubjectSummary};
use super::work::{Step, Unfinished, MESSAGE_WORK, SEEK_WORK, SLOTS_PER_UNIT, STEP_WORK};
use super::Store;

impl<B: BlockStorage> Store<B> {
    /// Removes a message and returns its subject ID, which can still be looked up.
    pub fn remove(&mut self, seq: u64) -> Option<SubjectId> {
        self.add_work(MESSAGE_WORK);
        let (at, slot) = self.locate_live(seq)?;
        let (id, next) =
            self.index(&self.segments[at]).map(|index| (index.subject(slot), index.next_in_subject(slot)))?;
        self.totals.bytes = self.totals.bytes.saturating_sub(self.accounted_size(at, slot));
        self.totals.messages -= 1;
        self.segments[at].remove(slot);
        if self.totals.first_seq == seq {
            self.totals.first_seq = self.next_from(seq + 1).unwrap_or(self.totals.last_seq + 1);
        }
        // This may load other indexes, and evict this one.
        self.unlink_from_subject(id, seq, next);
        self.damage.forget(seq);
        if !self.copies.is_empty() {
            self.copies.remove(&seq);
        }
        self.trim_segment(at);
        Some(id)
    }

    /// Updates a subject's totals after a message's slot was cleared. `next` is the link of that slot.
    fn unlink_from_subject(&mut self, id: SubjectId, seq: u64, next: Option<u64>) {
        let Some(entry) = self.subjects.entry(id) else { return };
        let (mut first, mut last, count) = (entry.first.get(), entry.last, entry.count - 1);
        if count > 0 && last == seq {
            let is_first_left = count == 1 && self.contains(first);
            last = if is_first_left { first } else { self.previous_of(id, seq).unwrap_or(last) };
        } else if first == seq {
            first = next.unwrap_or(seq);
        }
        self.set_subject_totals(id, first, last, count);
    }

    fn set_subject_totals(&mut self, id: SubjectId, first: u64, last: u64, count: u64) {
        self.add_work(if count == 0 { SEEK_WORK } else { 0 });
        self.subjects.set_totals(id, if count == 1 { last } else { first }, last, count);
    }

    /// Removes the messages before `seq`. A block that goes as a whole costs its subjects, and not its messages.
    pub fn remove_before(&mut self, seq: u64, step: Step) -> Result<(), Unfinished> {
        if seq > self.totals.last_seq {
            self.clear();
            self.skip_to(seq - 1);
        }
        while self.totals.messages > 0 && self.totals.first_seq < seq {
            self.check_step(step)?;
            let end = self.segments.front().map_or(seq, |segment| segment.end_seq());
            let is_summarized = |segment: &Segment| segment.summary.as_ref().is_some_and(SubjectSummary::is_exact);
            if end > seq || !self.segments.front().is_some_and(is_summarized) {
                self.await_index_of(self.totals.first_seq, step)?;
            }
            if end <= seq
                && std::mem::replace(&mut self.examined_until, end) < end
                && self.remove_first_block().is_some()
            {
                continue;
            }
            if self.remove(self.totals.first_seq).is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Returns `None` if the messages must be removed singly.
    fn remove_first_block(&mut self) -> Option<()> {
        // Only its record tells the size of a message in memory.
        if self.options.in_memory
            || self.segments.len() == 1
            || !self.unreadable().is_empty()
            || !self.copies.is_empty()
        {
            return None;
        }
        let segment = self.segments.front()?;
        let summarized = segment.summary.as_ref().filter(|_| segment.is_evicted()).and_then(|all| all.exact_counts());
        let counts = summarized.or_else(|| {
            self.add_work((4 * segment.slots() / SLOTS_PER_UNIT) as u64);
            self.index(segment).map(|index| count_by_subject(index.subjects()))
        })?;
        let is_emptied =
            |count: &&SubjectCount| self.subjects.entry(count.id).is_some_and(|all| all.count == count.messages);
        self.add_work(counts.len() as u64);
        if counts.iter().filter(is_emptied).count() as u64 * SEEK_WORK > STEP_WORK {
            return None;
        }
        let segment = self.segments.pop_front()?;
        if let Some(index) = segment.index() {
            for slot in index.live_slots() {
                let leaving = index.next_in_subject(slot).filter(|&next| next >= segment.end_seq());
                leaving
                    .zip(self.subjects.entry(index.subject(slot)))
                    .into_iter()
                    .for_each(|(next, entry)| entry.first.set(next));
            }
        }
        for SubjectCount { id, messages } in counts {
            let Some(entry) = self.subjects.entry(id) else { continue };
            self.set_subject_totals(id, entry.first.get(), entry.last, entry.count.saturating_sub(messages));
        }
        self.totals.messages -= u64::from(segment.live);
        self.totals.bytes = self.totals.bytes.saturating_sub(segment.live_bytes);
        self.totals.first_seq = self.next_from(0).unwrap_or(self.totals.last_seq + 1);
        self.retire_segment(&segment);
        Some(())
    }
}
