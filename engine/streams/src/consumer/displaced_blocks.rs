//! Adjusts the consumers when a limit of their stream removes a whole block.
//!
//! Replicas have different blocks, so the result must equal that of removing the messages singly. That is the case if
//! each consumer only has counters to adjust.

use std::ops::Range;

use super::{Consumer, Consumers};
use crate::api::StreamContext;
use crate::store::{BlockStorage, FirstBlock, SubjectsOfBlock, STEP_WORK, UNKNOWN_SUBJECT};

impl Consumer {
    /// Returns whether the consumer has no state for any message in `seqs`, and treats all of them alike.
    fn is_uniform_in(&self, seqs: &Range<u64>) -> bool {
        let position = &self.position;
        let listed = [
            position.pending.first().map(|entry| entry.seq),
            position.exhausted.first().copied(),
            position.initial_seqs.iter_from(seqs.start).next(),
        ];
        let borders =
            [position.delivered.stream, position.initial_until, self.replay_to, self.tally.from().saturating_sub(1)];
        position.passed_over.is_none()
            && listed.into_iter().flatten().all(|seq| seq >= seqs.end)
            && borders.into_iter().all(|last| last < seqs.start || last >= seqs.end - 1)
    }

    fn counts(&self, seq: u64) -> bool {
        seq >= self.tally.from() || self.position.is_undelivered(seq)
    }
}

impl Consumers {
    /// Handles the removal of a block by a limit. Returns false, and changes nothing, if that takes single removals.
    pub(crate) fn on_block_displaced(
        &mut self,
        FirstBlock { seqs, messages, .. }: &FirstBlock,
        subjects: &SubjectsOfBlock<'_, impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) -> bool {
        if self.len() == 0 {
            return true;
        }
        subjects.store.add_work(2 * self.len() as u64);
        let counting = self.list.iter().filter(|consumer| consumer.counts(seqs.start) && !consumer.filter.is_all());
        let filters: usize = counting.map(|consumer| consumer.filter.subjects().len()).sum();
        if filters as u64 * subjects.len() > STEP_WORK
            || !self.list.iter().all(|consumer| consumer.is_uniform_in(seqs))
            || subjects.count(|name| name == UNKNOWN_SUBJECT) > 0
        {
            return false;
        }
        for consumer in self.list.iter_unsaved_mut().filter(|consumer| consumer.counts(seqs.start)) {
            let filter = &consumer.filter;
            let count = if filter.is_all() { *messages } else { subjects.count(|name| filter.matches(name)) };
            if ctx.is_leader {
                consumer.on_displaced(seqs.start, count, ctx.now_ns);
            }
            consumer.uncount(seqs.start, count);
        }
        true
    }
}
