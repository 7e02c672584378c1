//! Removals that can take any number of messages, and therefore run in steps.
//!
//! A command or a rollup only queues one. Nothing else is applied until the queue is empty, so the result is the same
//! wherever a replica pauses.

use std::iter::{Chain, Peekable};
use std::ops::Range;

use super::{Cause, Contents, DELETED, NO_ADVISORY};
use crate::api::StreamContext;
use crate::consumer::RemovedSeqs;
use crate::formats::Rule;
use crate::store::{BlockStorage, Filter, Step, SubjectId, Tally, Unfinished};

/// A removal with its progress.
#[derive(Debug)]
pub(super) enum Removal {
    /// All messages before a sequence.
    Before(u64),
    Matching(Box<FilteredPurge>),
    /// All but the newest messages of a literal subject.
    RollUp {
        subject: Vec<u8>,
        keep: u64,
    },
    /// What exceeds `max_msgs_per_subject`, after an update.
    OverSubjectLimit(SubjectLimitScan),
    /// What exceeds `max_msgs` and `max_bytes`, after an update.
    OverTotals,
    /// What the retention policy lets go.
    Released(Release),
}

/// The messages that are still to be checked for removal.
#[derive(Debug)]
pub(super) enum Release {
    Consumed(Box<Peekable<Chain<RemovedSeqs, std::vec::IntoIter<u64>>>>),
    /// The deliveries that a consumer had not acknowledged, which its filter may no longer match.
    Listed(std::vec::IntoIter<u64>),
    /// The subjects from `next_id` on may extend `seqs`, the range in which a match may have lost its last consumer.
    Subjects {
        filter: Box<Filter>,
        from: u64,
        next_id: SubjectId,
        seqs: Range<u64>,
    },
    /// The matches among `seqs`. After `checks_left` of them, a look at every subject is the cheaper way to go on.
    Matches {
        filter: Box<Filter>,
        seqs: Range<u64>,
        checks_left: u64,
    },
}

/// A purge by subject. It counts the matches first, because it may have to keep the newest.
#[derive(Debug)]
pub(super) struct FilteredPurge {
    subject: Vec<u8>,
    filter: Filter,
    /// The matches from this sequence on stay, unless it is 0.
    end: u64,
    /// So many further matches stay.
    keep: u64,
    tally: Tally,
    /// How many messages go, once they are counted.
    total: Option<u64>,
    removed: u64,
    next: u64,
}

#[derive(Debug, Default)]
pub(super) struct SubjectLimitScan {
    next_id: SubjectId,
    /// The subjects that were found to exceed the limit and are not trimmed yet.
    exceeding: u64,
    /// None of them has a message before this sequence.
    next_seq: Option<u64>,
    /// The subject that is being trimmed, or nothing.
    trimming: Vec<u8>,
}

impl<B: BlockStorage> Contents<B> {
    /// Queues the removal of all messages before `seq`.
    pub(crate) fn remove_before(&mut self, seq: u64) {
        self.removals.push_back(Removal::Before(seq));
    }

    /// Queues a purge of the messages that match `filter`, optionally only those before `seq` or all but the newest
    /// `keep`.
    pub(crate) fn purge(&mut self, filter: &str, seq: u64, keep: u64, ctx: &StreamContext<'_>) {
        if !filter.is_empty() && filter != ">" {
            let (subject, filter, tally) =
                (filter.as_bytes().to_vec(), Filter::new([filter.as_bytes()]), Tally::default());
            let purge = FilteredPurge { subject, filter, end: seq, keep, tally, total: None, removed: 0, next: 0 };
            return self.removals.push_back(Removal::Matching(Box::new(purge)));
        }
        let totals = self.store.totals();
        self.was_purged |= (seq, keep) == (0, 0) && ctx.config.num_replicas <= 1;
        match (seq, keep) {
            (0, 0) => self.remove_before(totals.last_seq + 1),
            (0, keep) if keep < totals.messages => self.remove_before(self.store.nth_message(totals.messages - keep)),
            (0, _) if !ctx.format.has(Rule::PURGES_MOVE_CONSUMERS) => {}
            (0, _) => self.consumers.on_purged(totals.first_seq),
            (seq, _) => self.remove_before(seq),
        }
    }

    /// Queues the rollup of a literal subject. As after a purge, consumers move past the removed messages.
    pub(crate) fn roll_up_subject(&mut self, subject: &[u8], keep: u64) {
        self.removals.push_back(Removal::RollUp { subject: subject.to_vec(), keep });
    }

    pub(crate) fn has_removals(&self) -> bool {
        !self.removals.is_empty()
    }

    /// Does the queued removals for a caller that cannot pause.
    #[inline]
    pub(crate) fn finish_removals(&mut self, ctx: &mut StreamContext<'_>) {
        let finished = self.continue_removals(Step::UNLIMITED, ctx);
        debug_assert!(finished.is_ok());
    }

    /// Does the queued removals until the step ends.
    #[inline]
    pub(crate) fn continue_removals(&mut self, step: Step, ctx: &mut StreamContext<'_>) -> Result<(), Unfinished> {
        while let Some(mut removal) = self.removals.pop_front() {
            self.continue_removal(&mut removal, step, ctx).inspect_err(|_| self.removals.push_front(removal))?;
        }
        Ok(())
    }

    fn continue_removal(
        &mut self,
        removal: &mut Removal,
        step: Step,
        ctx: &mut StreamContext<'_>,
    ) -> Result<(), Unfinished> {
        match removal {
            Removal::Before(seq) => {
                self.store.remove_before(*seq, step)?;
                let first = self.store.totals().first_seq;
                self.schedules.on_purged(first, &self.store, step)?;
                self.expiry.on_purged(first, &self.store, step)?;
                self.site_usage.on_purged(first, &self.store, step)?;
                self.consumers.on_purged(first);
                self.notify_oldest_removed();
            }
            Removal::Matching(purge) => self.continue_purge(purge, step, ctx)?,
            Removal::RollUp { subject, keep } => {
                self.trim_subject_in_steps(subject, *keep, step, ctx)?;
                if ctx.format.has(Rule::PURGES_MOVE_CONSUMERS) {
                    self.consumers.on_rolled_up(subject, &self.store);
                }
            }
            Removal::OverSubjectLimit(scan) => self.enforce_per_subject(scan, step, ctx)?,
            Removal::OverTotals => self.enforce_totals(step, ctx)?,
            Removal::Released(release) => self.continue_release(release, step, ctx)?,
        }
        Ok(())
    }

    fn continue_purge(
        &mut self,
        purge: &mut FilteredPurge,
        step: Step,
        ctx: &mut StreamContext<'_>,
    ) -> Result<(), Unfinished> {
        let FilteredPurge { subject, filter, end, keep, tally, total, removed, next } = purge;
        if *end > 0 {
            *keep += self.store.count_in_steps(filter, tally, *end, step)?;
            *end = 0;
        }
        let total = match total {
            Some(total) => *total,
            None => *total.insert(self.store.count_in_steps(filter, tally, 0, step)?.saturating_sub(*keep)),
        };
        while *removed < total {
            self.store.check_step(step)?;
            let Some(seq) = self.store.next_in_steps(filter, *next, step)? else { break };
            self.store.await_index_of(seq, step)?;
            self.remove(seq, if total == 1 { DELETED } else { NO_ADVISORY }, ctx);
            (*next, *removed) = (seq + 1, *removed + 1);
        }
        if ctx.format.has(Rule::PURGES_MOVE_CONSUMERS) {
            let first_match = if *keep == 0 { None } else { self.store.next_in_steps(filter, *next, step)? };
            let totals = self.store.totals();
            self.consumers.on_subject_purged(subject, first_match.unwrap_or(totals.last_seq + 1), totals.first_seq);
        }
        Ok(())
    }

    /// The order of removals can move an ack floor, and that of the subjects differs between replicas. The messages
    /// therefore go in the order of their sequences, which also loads each index once. Before format 8, whole subjects
    /// are trimmed in the order of their first messages.
    fn enforce_per_subject(
        &mut self,
        scan: &mut SubjectLimitScan,
        step: Step,
        ctx: &mut StreamContext<'_>,
    ) -> Result<(), Unfinished> {
        let limit = ctx.config.max_msgs_per_subject as u64;
        for subject in self.store.subjects_from(scan.next_id) {
            scan.next_id += 1;
            if subject.count > limit {
                scan.exceeding += 1;
                scan.next_seq = Some(scan.next_seq.map_or(subject.from, |seq| seq.min(subject.from)));
            }
            self.store.check_step(step)?;
        }
        loop {
            if !scan.trimming.is_empty() {
                self.trim_subject_in_steps(&scan.trimming, limit, step, ctx)?;
                scan.trimming.clear();
            }
            let next = scan.next_seq.filter(|_| scan.exceeding > 0).and_then(|seq| self.store.next_from(seq));
            let Some(seq) = next else { return Ok(()) };
            self.store.check_step(step)?;
            self.store.await_index_of(seq, step)?;
            self.store.add_work(2);
            scan.next_seq = Some(seq + 1);
            let subject = self.store.subject_of(seq).and_then(|id| self.store.subject(id));
            let Some(subject) = subject.filter(|subject| subject.count > limit) else { continue };
            if ctx.format.has(Rule::SUBJECT_LIMIT_IN_SEQUENCE) || self.consumers.len() == 0 {
                scan.exceeding -= u64::from(subject.count == limit + 1);
                self.remove_for(seq, Cause::Replaced, ctx);
            } else {
                scan.trimming.extend_from_slice(subject.name());
                scan.exceeding -= 1;
            }
        }
    }
}
