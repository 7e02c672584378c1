//! Retention policies: when consumers cause a message to be removed. Limits and expiry apply in addition (`limits`).
//!
//! | Retention | Removed |
//! |---|---|
//! | limits | never |
//! | work queue | when a consumer has acknowledged or terminated it and, from format 2, no other one needs it |
//! | interest | when no consumer needs it |
//!
//! A consumer needs each matching message that it has yet to deliver, and each delivered but unacknowledged one, even
//! after `max_deliver` or a filter change. With `ack_policy: none`, delivery counts as the ack.

use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::Range;

use super::removals::{Release, Removal};
use super::{keeps_unsent, Contents};
use crate::api::{Retention, StreamContext};
use crate::consumer::{AckRecord, AckRuns, Consumer, RemovedSeqs};
use crate::encoding::binary::Reader;
use crate::formats::Rule;
use crate::store::{BlockStorage, Filter, Step, Unfinished};

/// Up to this many consumed messages are released at once, which needs no allocation.
const RELEASED_AT_ONCE_MAX: usize = if cfg!(test) { 2 } else { 256 };
/// Applying one ack of a run.
const ACK_WORK: u64 = 2;
/// Checking whether a consumer needs a message or a subject.
const CHECK_WORK: u64 = 8;
/// Listing more unacknowledged messages would take too long for one step, so the whole stream is checked instead. This
/// number decides what is removed, and is therefore part of stored format 10.
const LISTED_MAX: usize = 1 << 16;
/// A release checks one match for so many subjects of the stream before it looks at the subjects.
const SUBJECTS_PER_CHECK: u64 = 8;

/// The messages that a consumer needs, noted before it is changed or deleted.
#[derive(Debug)]
pub(crate) struct Needed {
    from: u64,
    filter: Filter,
    unacknowledged: Vec<u64>,
}

impl Needed {
    /// All messages starting at `from`.
    pub(crate) fn all(from: u64) -> Self {
        Self { from, filter: match_all(), unacknowledged: Vec::new() }
    }

    /// What `consumer` needs now. Before format 10, that counts as every message from its first needed one on.
    pub(crate) fn by(consumer: &Consumer, ctx: &StreamContext<'_>) -> Self {
        let (from, filter) = (consumer.first_needed(), consumer.filter());
        if ctx.config.retention != Retention::Interest || !ctx.format.has(Rule::RELEASES_BY_FILTER) || filter.is_all() {
            return Self::all(from);
        }
        let unacknowledged: Vec<u64> = consumer.unacknowledged().take(LISTED_MAX + 1).collect();
        match unacknowledged.len() <= LISTED_MAX {
            true => Self { from, filter: Filter::new(filter.subjects().iter().map(|one| &**one)), unacknowledged },
            false => Self::all(from),
        }
    }
}

/// A range in which an interest stream has found every message to be needed. It is dropped when that may have changed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Checked {
    from: u64,
    last_seq: u64,
}

fn match_all() -> Filter {
    Filter::new(std::iter::empty::<&[u8]>())
}

/// The number of holds on each message. The outbox of dead letters rebuilds it from a checkpoint.
///
/// Holds keep work queue and interest retention from removing a message. Limits, purges and deletes ignore them.
#[derive(Debug, Default)]
pub(crate) struct Holds(BTreeMap<u64, u32>);

impl Holds {
    pub(crate) fn add(&mut self, seq: u64) {
        *self.0.entry(seq).or_default() += 1;
    }

    pub(crate) fn remove(&mut self, seq: u64) {
        if let Entry::Occupied(mut count) = self.0.entry(seq) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub(super) fn contains(&self, seq: u64) -> bool {
        self.0.contains_key(&seq)
    }
}

/// Why a message is checked for removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReleaseCause {
    /// A consumer acknowledged or terminated it.
    Consumed,
    /// A consumer was deleted or updated, or the retention policy changed.
    ConsumersChanged,
}

impl<B: BlockStorage> Contents<B> {
    /// Returns whether interest retention would discard a new message on `subject` immediately.
    #[inline]
    pub(crate) fn lacks_interest(&mut self, subject: &[u8], ctx: &StreamContext<'_>) -> bool {
        ctx.config.retention == Retention::Interest
            && !keeps_unsent(ctx.config, ctx.format)
            && !self.consumers.any_needs(self.store.totals().last_seq + 1, subject)
    }

    /// Removes a message if the retention policy allows it.
    fn release(&mut self, seq: u64, cause: ReleaseCause, ctx: &mut StreamContext<'_>) {
        let Some(subject) = self.store.subject_of(seq).and_then(|id| self.store.subject(id)) else { return };
        let removable = match ctx.config.retention {
            Retention::Limits => false,
            Retention::WorkQueue => {
                cause == ReleaseCause::Consumed
                    && (!ctx.format.has(Rule::WORK_QUEUES_KEEP_NEEDED)
                        || !self.consumers.any_needs(seq, subject.name()))
            }
            Retention::Interest => !self.consumers.any_needs(seq, subject.name()),
        };
        if removable && !self.holds.contains(seq) && seq <= self.removable_until(ctx.config, ctx.format) {
            self.delete(seq, ctx);
        }
    }

    /// Rechecks an acknowledged message after a hold on it has ended.
    pub(crate) fn release_consumed(&mut self, seq: u64, ctx: &mut StreamContext<'_>) {
        self.release(seq, ReleaseCause::Consumed, ctx);
    }

    /// Queues a check of the messages that were needed before the consumers or the retention policy changed.
    pub(crate) fn release_needed(&mut self, needed: Needed, ctx: &StreamContext<'_>) {
        let (Needed { from, mut filter, unacknowledged }, totals) = (needed, self.store.totals());
        self.forget_checked();
        if ctx.config.retention != Retention::Interest {
            return;
        }
        let start = from.max(totals.first_seq);
        let last_seq = totals.last_seq.min(self.removable_until(ctx.config, ctx.format));
        let seqs = start..self.consumers.all_stored_needed_from(start, &self.store).min(last_seq + 1);
        if seqs.is_empty() {
            return;
        }
        if self.consumers.len() == 0 {
            // Nothing can keep a message. A purge would also drop the list of lost ones, which a release keeps.
            if self.holds.is_empty() && self.store.lost().seqs.is_empty() && from <= totals.first_seq {
                return self.remove_before(seqs.end);
            }
            filter = match_all();
        } else if !unacknowledged.is_empty() {
            self.store.add_work(unacknowledged.len() as u64);
            self.removals.push_back(Removal::Released(Release::Listed(unacknowledged.into_iter())));
        }
        let subjects = self.store.subjects_len() as u64;
        let checks_left = match subjects < (seqs.end - seqs.start).min(totals.messages) / 2 {
            true if filter.is_all() => 0,
            true => subjects / SUBJECTS_PER_CHECK,
            false => u64::MAX,
        };
        self.removals.push_back(Removal::Released(Release::Matches { filter: Box::new(filter), seqs, checks_left }));
    }

    /// Like `release_needed` for all messages starting at `from`, after a consumer's position was set. `needed` is what
    /// that consumer needed before.
    ///
    /// A restore does that for each consumer. After the first check, it is enough to look at the messages of that one.
    pub(crate) fn release_after_positioning(&mut self, from: u64, needed: Needed, ctx: &StreamContext<'_>) {
        let last_seq = self.store.totals().last_seq;
        // Unacknowledged messages would be removed in another order than by a replica that checks all.
        let covers = |checked: &Checked| {
            checked.from <= from
                && checked.last_seq == last_seq
                && from == needed.from
                && needed.unacknowledged.is_empty()
        };
        let checked = self.checked.filter(covers);
        self.release_needed(if checked.is_some() { needed } else { Needed::all(from) }, ctx);
        if ctx.format.has(Rule::RELEASES_BY_FILTER) {
            self.checked = checked.or(Some(Checked { from, last_seq }));
        }
    }

    /// Call before anything that may leave a message without a consumer that needs it.
    pub(crate) fn forget_checked(&mut self) {
        self.checked = None;
    }

    pub(super) fn continue_release(
        &mut self,
        release: &mut Release,
        step: Step,
        ctx: &mut StreamContext<'_>,
    ) -> Result<(), Unfinished> {
        loop {
            self.store.check_step(step)?;
            self.store.add_work(CHECK_WORK);
            match release {
                Release::Consumed(seqs) => {
                    let Some(&seq) = seqs.peek() else { return Ok(()) };
                    self.store.await_index_of(seq, step)?;
                    self.release(seq, ReleaseCause::Consumed, ctx);
                    seqs.next();
                }
                Release::Listed(seqs) => {
                    let Some(&seq) = seqs.as_slice().first() else { return Ok(()) };
                    self.store.await_index_of(seq, step)?;
                    self.release(seq, ReleaseCause::ConsumersChanged, ctx);
                    seqs.next();
                }
                Release::Subjects { filter, from, next_id, seqs } => {
                    let Some(subject) = self.store.subjects_from(*next_id).next() else {
                        let filter = std::mem::replace(filter, Box::new(match_all()));
                        *release = Release::Matches { filter, seqs: seqs.clone(), checks_left: u64::MAX };
                        continue;
                    };
                    *next_id += 1;
                    let start = subject.from.max(*from);
                    if subject.count > 0 && start <= subject.last && filter.matches(subject.name()) {
                        let end =
                            self.consumers.all_needed_from(subject.name(), start, &self.store).min(subject.last + 1);
                        *seqs = cover(seqs.clone(), start..end);
                    }
                }
                Release::Matches { seqs, .. } if seqs.is_empty() => return Ok(()),
                Release::Matches { filter, seqs, checks_left: 0 } => {
                    let filter = std::mem::replace(filter, Box::new(match_all()));
                    *release = Release::Subjects { filter, from: seqs.start, next_id: 0, seqs: 0..0 };
                }
                Release::Matches { filter, seqs, checks_left } => {
                    let next = self.store.next_in_steps(filter, seqs.start, step)?;
                    let Some(seq) = next.filter(|&seq| seq < seqs.end) else { return Ok(()) };
                    self.store.await_index_of(seq, step)?;
                    self.release(seq, ReleaseCause::ConsumersChanged, ctx);
                    (seqs.start, *checks_left) = (seq + 1, *checks_left - 1);
                }
            }
        }
    }

    /// Rechecks the messages that a deleted consumer needed. Deleting an interest stream's last one counts as a purge.
    pub(crate) fn on_consumer_deleted(&mut self, consumer: &Consumer, ctx: &StreamContext<'_>) {
        self.release_needed(Needed::by(consumer, ctx), ctx);
        self.was_purged |= ctx.config.retention == Retention::Interest && self.consumers.len() == 0;
    }

    pub(crate) fn apply_deliveries(
        &mut self,
        mut rest: Reader<'_>,
        step: Step,
        ctx: &mut StreamContext<'_>,
    ) -> Result<(), Unfinished> {
        let (store, keeps_all) = (&mut self.store, ctx.config.retention == Retention::Limits);
        let Some(consumer) = rest.u32().and_then(|number| self.consumers.get_mut(number)) else { return Ok(()) };
        consumer.search_gap(rest, store, step)?;
        let (number, mut released) = (consumer.number, std::mem::take(&mut self.released));
        let is_outside_filter = consumer.apply_deliveries(&mut rest, ctx, store, |seq| {
            if !keeps_all {
                released.push(seq);
            }
        });
        if consumer.send_committed(ctx.now_ns, ctx.out) {
            self.consumers.wake(number);
        }
        if is_outside_filter {
            self.consumers.mark_refiltered(number);
        }
        self.release_all(RemovedSeqs::default(), released, ctx);
        Ok(())
    }

    pub(crate) fn apply_ack(&mut self, mut rest: Reader<'_>, ctx: &mut StreamContext<'_>) {
        let Some(number) = rest.u32() else { return };
        let Some(consumer) = self.consumers.get_mut(number) else { return };
        let keeps_all = ctx.config.retention == Retention::Limits;
        let release = |seq| {
            if !keeps_all {
                self.released.push(seq);
            }
        };
        let mut removed = RemovedSeqs::default();
        let mut reply: &[u8] = &[];
        if let Some(runs) = AckRuns::read(rest).filter(|_| ctx.format.has(Rule::ACK_RUNS)) {
            consumer.apply_ack_runs(&runs, ctx.entry_timer_ns(), release);
            self.store.add_work(ACK_WORK * runs.count() as u64);
        } else {
            let Some(record) = AckRecord::read(&mut rest) else { return };
            removed = consumer.apply_ack(&record, ctx.entry_timer_ns(), release);
            reply = record.reply;
        }
        let released = std::mem::take(&mut self.released);
        self.release_all(if keeps_all { RemovedSeqs::default() } else { removed }, released, ctx);
        if ctx.is_leader {
            if !reply.is_empty() {
                ctx.out.send(ctx.address(), reply, b"", b"", b"");
            }
            self.consumers.wake(number);
        }
    }

    fn release_all(&mut self, first: RemovedSeqs, mut released: Vec<u64>, ctx: &mut StreamContext<'_>) {
        if !first.is_empty()
            || released.len() > RELEASED_AT_ONCE_MAX
            || released.iter().any(|&seq| self.store.is_index_evicted(seq))
        {
            return self
                .removals
                .push_back(Removal::Released(Release::Consumed(Box::new(first.chain(released).peekable()))));
        }
        released.drain(..).for_each(|seq| self.release(seq, ReleaseCause::Consumed, ctx));
        self.released = released;
    }
}

/// Returns the shortest range that includes both.
fn cover(one: Range<u64>, other: Range<u64>) -> Range<u64> {
    match (one.is_empty(), other.is_empty()) {
        (true, _) => other,
        (_, true) => one,
        _ => one.start.min(other.start)..one.end.max(other.end),
    }
}
