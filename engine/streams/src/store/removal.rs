//! Removes messages from the index, singly or by whole blocks. Their files go with later checkpoints.

use std::ops::Range;

use super::files::BlockStorage;
use super::subject_names::SubjectId;
use super::summary::{count_by_subject, SubjectCount, SubjectSummary};
use super::work::{Step, Unfinished, MESSAGE_WORK, SEEK_WORK, SLOTS_PER_UNIT, STEP_WORK};
use super::Store;

/// What is left of the block with the oldest messages.
#[derive(Debug)]
pub(crate) struct FirstBlock {
    pub(crate) seqs: Range<u64>,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// When the first message of the next block was published.
    pub(crate) next_time_ns: i64,
}

/// The subjects of a block that is about to be removed.
pub(crate) struct SubjectsOfBlock<'a, B: BlockStorage> {
    pub(crate) store: &'a Store<B>,
    counts: &'a [SubjectCount],
}

impl<B: BlockStorage> SubjectsOfBlock<'_, B> {
    pub(crate) fn len(&self) -> u64 {
        self.counts.len() as u64
    }

    /// Counts the block's messages on the subjects that `matches` accepts.
    pub(crate) fn count(&self, matches: impl Fn(&[u8]) -> bool) -> u64 {
        self.store.add_work(self.len());
        let is_match = |count: &&SubjectCount| self.store.subject(count.id).is_some_and(|found| matches(found.name()));
        self.counts.iter().filter(is_match).map(|count| count.messages).sum()
    }
}

impl<B: BlockStorage> Store<B> {
    /// Removes a message and returns its subject ID, which can still be looked up.
    pub fn remove(&mut self, seq: u64) -> Option<SubjectId> {
        self.add_work(MESSAGE_WORK);
        let (at, slot) = self.locate_live(seq)?;
        let (id, next) =
            self.index(&self.segments[at]).map(|index| (index.subject(slot), index.next_in_subject(slot)))?;
        let bytes = self.accounted_size(at, slot);
        self.totals.bytes = self.totals.bytes.saturating_sub(bytes);
        if self.segments[at].is_freed() {
            self.on_freed_message_removed(bytes);
        }
        self.totals.messages -= 1;
        self.freeze_for_removal(at, seq);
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
            let is_whole = self.first_block().is_some_and(|block| block.seqs.end <= seq);
            if is_whole && self.remove_first_block(step, |_| true)? {
                continue;
            }
            self.await_index_of(self.totals.first_seq, step)?;
            if self.remove(self.totals.first_seq).is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Describes the first block, unless its messages must be removed singly.
    #[inline]
    pub(crate) fn first_block(&self) -> Option<FirstBlock> {
        let (segment, next) = (self.segments.front()?, self.segments.get(1)?);
        // Only its record tells the size of a message in memory.
        (!self.options.in_memory && self.examined_until < segment.end_seq()).then(|| FirstBlock {
            seqs: self.totals.first_seq..segment.end_seq(),
            messages: segment.live.into(),
            bytes: segment.live_bytes,
            next_time_ns: next.first_time_ns,
        })
    }

    /// Returns whether no message of the first block is newer than `time_ns` or has a TTL. It reads each message at most
    /// once, and only in a block that was written before the store was opened or by a compaction.
    pub(crate) fn is_first_block_older(&mut self, time_ns: i64, step: Step) -> Result<bool, Unfinished> {
        loop {
            let Some(segment) = self.segments.front().filter(|segment| segment.newest.time_ns <= time_ns) else {
                return Ok(false);
            };
            let next = self.next_from(segment.newest.until).filter(|&seq| seq < segment.end_seq());
            let Some(seq) = next else { return Ok(true) };
            let newest = segment.newest;
            self.await_message(seq, step)?;
            let Ok(Some(message)) = self.outline(seq) else {
                self.examined_until = self.segments[0].end_seq();
                return Ok(false);
            };
            self.segments[0].newest = newest.including(message);
            self.add_work(MESSAGE_WORK / 4);
            self.check_step(step)?;
        }
    }

    /// Removes the block that `first_block` has described, if `confirm` returns true. After `Ok(false)`, its messages must
    /// be removed singly.
    pub(crate) fn remove_first_block(
        &mut self,
        step: Step,
        confirm: impl FnOnce(SubjectsOfBlock<'_, B>) -> bool,
    ) -> Result<bool, Unfinished> {
        let Some(segment) = self.segments.front() else { return Ok(false) };
        if !segment.summary.as_ref().is_some_and(SubjectSummary::is_exact) {
            self.await_index(segment, step)?;
        }
        self.examined_until = segment.end_seq();
        let counts = self.count_first_block().filter(|counts| confirm(SubjectsOfBlock { store: self, counts }));
        Ok(counts.and_then(|counts| self.drop_first_block(counts)).is_some())
    }

    /// Returns `None` if the messages must be removed singly.
    fn count_first_block(&self) -> Option<Vec<SubjectCount>> {
        if !self.unreadable().is_empty() || !self.damage.given_up.is_empty() || !self.copies.is_empty() {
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
        (counts.iter().filter(is_emptied).count() as u64 * SEEK_WORK <= STEP_WORK).then_some(counts)
    }

    fn drop_first_block(&mut self, counts: Vec<SubjectCount>) -> Option<()> {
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
