//! Consumer state that is replicated from format 2 on: redelivery timers, and messages that a filter has passed over.
//!
//! Timers only tell a new leader when to redeliver. They may differ slightly between replicas, so no other replicated
//! state may depend on them.

use super::handlers::confirm_ack;
use super::pending::Section;
use super::{Consumer, ConsumerConfig, ConsumerContext, Consumers};
use crate::api::{Effects, StreamContext, WallClock};
use crate::encoding::binary::Reader;
use crate::encoding::pieces::Pieces;
use crate::entry::{push_record, RecordKind};
use crate::formats::Rule;
use crate::store::BlockStorage;

/// A message's timer was restarted. Followed by the start time, the NAK delay and the ack's reply subject.
const TIMER: u8 = 0;
/// No undelivered message up to this sequence matched the filter.
const SKIP: u8 = 1;

/// How long a new leader waits before it redelivers an overdue message, so that clients can reconnect and ack.
pub(super) const TAKEOVER_GRACE_NS: i64 = 2_000_000_000;

impl Consumer {
    /// Restarts a pending message's timer with a NAK delay, or with the ack wait if `delay_ns` is 0.
    pub(super) fn restart_timer<B: BlockStorage>(
        &mut self,
        seq: u64,
        delay_ns: i64,
        reply: &[u8],
        ctx: &mut ConsumerContext<'_, B>,
    ) {
        if self.position.pending.get(seq).is_none_or(|entry| entry.ack_proposed) {
            return confirm_ack(reply, ctx);
        }
        self.position.pending.update(seq, |entry| {
            (entry.sent_ns, entry.delay_ns) = (ctx.now_ns, delay_ns);
            entry.queued &= delay_ns == 0;
            if !entry.queued {
                entry.due_ns = ctx.now_ns.saturating_add(entry.wait_ns(&self.config));
                self.leader.ack_due_ns = self.leader.ack_due_ns.min(entry.due_ns);
            }
        });
        self.leader.delivered_ns = ctx.now_ns;
        if self.position.pending.first().is_some_and(|oldest| oldest.seq == seq) {
            self.leader.activity.postponed_ns = ctx.now_ns.saturating_add(delay_ns);
        }
        if !ctx.format.has(Rule::LOGGED_TIMERS) {
            return confirm_ack(reply, ctx);
        }
        let sent_ns = ctx.clock.to_wall(ctx.now_ns);
        self.propose_progress(TIMER, seq, &[&sent_ns.to_le_bytes(), &delay_ns.to_le_bytes(), reply], ctx.out);
    }

    /// Call before proposing `config`. A new filter does not return to messages that the old one has passed over.
    pub(crate) fn prepare_update(&mut self, config: &ConsumerConfig, ctx: &mut StreamContext<'_>) {
        self.record_deliveries(ctx.out);
        let has_skipped = self.leader.scanned_to > self.position.delivered.stream && !self.is_ordered();
        if ctx.format.has(Rule::LOGGED_SKIPS) && has_skipped && config.filters() != self.config.filters() {
            self.propose_progress(SKIP, self.leader.scanned_to, &[], ctx.out);
        }
    }

    fn propose_progress(&mut self, kind: u8, seq: u64, fields: &[&[u8]], out: &mut Effects) {
        self.record_deliveries(out);
        push_record(&mut out.propose, RecordKind::ConsumerProgress, |body| {
            body.extend_from_slice(&self.number.to_le_bytes());
            body.extend_from_slice(&self.position.generation.to_le_bytes());
            body.push(kind);
            body.extend_from_slice(&seq.to_le_bytes());
            fields.iter().for_each(|field| body.extend_from_slice(field));
        });
    }

    fn apply_progress(&mut self, mut rest: Reader<'_>, ctx: &mut StreamContext<'_>) {
        let (Some(generation), Some(kind), Some(seq)) = (rest.u32(), rest.u8(), rest.u64()) else { return };
        let is_current = generation == self.position.generation;
        if kind == SKIP && is_current {
            self.position.initial_until = self.position.initial_until.max(seq);
            self.leader.num_pending = None;
        }
        let (TIMER, Some(sent_ns), Some(delay_ns)) = (kind, rest.i64(), rest.i64()) else { return };
        self.position.has_timers = true;
        if is_current {
            self.leader.delivered_ns = ctx.entry_timer_ns();
        }
        if ctx.is_leader {
            if !rest.0.is_empty() {
                ctx.out.send(ctx.address(), rest.0, b"", b"", b"");
            }
        } else if is_current {
            let timer = (ctx.clock.to_timer(sent_ns), delay_ns);
            self.position.pending.update(seq, |entry| (entry.sent_ns, entry.delay_ns) = timer);
        }
    }

    /// Moves each timer to a clock that is `step_ns` ahead.
    pub(crate) fn shift_timers(&mut self, step_ns: i64) {
        self.position.pending.update_all(|entry| {
            if entry.sent_ns != 0 {
                entry.sent_ns = entry.sent_ns.saturating_add(step_ns);
            }
        });
    }

    /// Writes the timers of the pending messages that `save` writes, in the same order.
    pub(super) fn save_timers(&self, out: &mut Pieces) {
        self.position.pending.save(Section::Timers, out);
    }

    pub(super) fn restore_timers(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        self.position.has_timers = true;
        let mut is_complete = true;
        self.position.pending.update_all(|entry| match rest.i64().zip(rest.i64()) {
            Some(timer) => (entry.sent_ns, entry.delay_ns) = timer,
            None => is_complete = false,
        });
        self.position.pending.encode_completed(0..=u64::MAX);
        is_complete.then_some(())
    }
}

/// Converts the result of `save_timers` to the wall clock, which is the only one that another process shares.
#[cold]
pub(super) fn convert_saved_timers(timers: &mut [u8], clock: WallClock) {
    for sent in timers.chunks_exact_mut(16).filter_map(<[u8]>::first_chunk_mut) {
        *sent = clock.to_wall_if_set(i64::from_le_bytes(*sent)).to_le_bytes();
    }
}

impl Consumers {
    /// Applies a committed [`RecordKind::ConsumerProgress`].
    pub(crate) fn apply_progress(&mut self, mut rest: Reader<'_>, ctx: &mut StreamContext<'_>) {
        if let Some(consumer) = rest.u32().and_then(|number| self.get_mut(number)) {
            consumer.apply_progress(rest, ctx);
        }
    }
}
