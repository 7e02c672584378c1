//! Sets the deadlines of all pending messages, and finds those that have passed. Both happen in steps.

use super::pending::{PendingEntry, PARKED};
use super::progress::TAKEOVER_GRACE_NS;
use super::{Consumer, ConsumerConfig, ConsumerContext};
use crate::store::{BlockStorage, Unfinished, MESSAGE_WORK};

/// The start of a leadership, from which messages without a timer get one.
#[derive(Debug, Clone, Copy)]
struct Takeover {
    time_ns: i64,
    /// The entries say when the previous leader started their timers.
    has_timers: bool,
    /// The consumer is ordered by key. Its workers got their messages some time after the log did.
    restarts_ack_waits: bool,
}

/// A change to the timers of all pending messages. Applying it to a message twice has no further effect.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TimerSweep {
    next_seq: u64,
    takeover: Option<Takeover>,
    has_new_wait: bool,
}

impl TimerSweep {
    fn apply(&self, entry: &mut PendingEntry, config: &ConsumerConfig) {
        if let Some(Takeover { time_ns, has_timers, restarts_ack_waits }) =
            self.takeover.filter(|_| entry.is_forgotten())
        {
            if !has_timers || entry.sent_ns == 0 || (restarts_ack_waits && entry.delay_ns == 0) {
                (entry.sent_ns, entry.delay_ns) = (time_ns, 0);
            }
            entry.sent_ns = entry.sent_ns.min(time_ns);
            let wait_ns = entry.wait_ns(config);
            entry.due_ns = entry.sent_ns.saturating_add(wait_ns).max(time_ns + wait_ns.min(TAKEOVER_GRACE_NS));
        }
        if self.has_new_wait && entry.due_ns != PARKED {
            entry.due_ns = entry.sent_ns.saturating_add(entry.wait_ns(config));
        }
    }
}

impl Consumer {
    /// Continues the previous leader's timers. Unknown timers, and those from a clock that is ahead, start over.
    pub(super) fn resume_timers(&mut self, now_ns: i64) {
        let takeover = Some(Takeover {
            time_ns: now_ns,
            has_timers: self.position.has_timers,
            restarts_ack_waits: self.is_ordered(),
        });
        self.begin_sweep(TimerSweep { takeover, ..self.leader.sweep.unwrap_or_default() }, now_ns);
    }

    /// Moves the running timers after a change of `ack_wait` or `backoff`.
    pub(super) fn adapt_timers(&mut self, now_ns: i64) {
        self.begin_sweep(TimerSweep { has_new_wait: true, ..self.leader.sweep.unwrap_or_default() }, now_ns);
    }

    fn begin_sweep(&mut self, sweep: TimerSweep, now_ns: i64) {
        if self.position.pending.first().is_some() {
            self.leader.sweep = Some(TimerSweep { next_seq: 0, ..sweep });
            self.leader.ack_due_ns = self.leader.ack_due_ns.min(now_ns);
        }
    }

    /// Queues messages whose ack wait has expired for redelivery. The timer stays due until all are queued.
    pub(super) fn redeliver<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) {
        self.leader.is_expiring = self.continue_sweep(ctx).and_then(|()| self.queue_expired(ctx)).is_err();
        self.leader.ack_due_ns = if self.leader.is_expiring { ctx.now_ns } else { self.position.pending.due_ns() };
    }

    fn continue_sweep<B: BlockStorage>(&mut self, ctx: &ConsumerContext<'_, B>) -> Result<(), Unfinished> {
        while let Some(sweep) = self.leader.sweep {
            ctx.store.check_step(ctx.step)?;
            let visit = self.position.pending.update_chunk(sweep.next_seq, |entry| sweep.apply(entry, &self.config));
            ctx.store.add_work(visit.entries);
            self.leader.sweep = visit.next_seq.map(|next_seq| TimerSweep { next_seq, ..sweep });
        }
        Ok(())
    }

    fn queue_expired<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) -> Result<(), Unfinished> {
        let mut from = 0;
        while let Some((expired, visit)) = self.position.pending.take_expired(from, ctx.now_ns) {
            ctx.store.add_work(visit.entries + MESSAGE_WORK * expired.len() as u64);
            if !expired.is_empty() && !self.config.is_push() {
                self.leader.active_ns = ctx.now_ns;
            }
            for seq in expired {
                if self.postpone_unsent(seq, ctx.now_ns) {
                    continue;
                }
                let is_delayed = self.position.pending.get(seq).is_some_and(|entry| entry.delay_ns > 0);
                self.leader.activity.retried += u64::from(!is_delayed && self.config.backoff.is_empty());
                self.note_timeout(seq, ctx.now_ns);
                self.requeue(seq, ctx.out);
            }
            let Some(next_seq) = visit.next_seq else { break };
            ctx.store.check_step(ctx.step)?;
            from = next_seq;
        }
        Ok(())
    }
}
