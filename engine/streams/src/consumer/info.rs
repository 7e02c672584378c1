//! Describes a consumer to the control plane and in consumer info.

use super::position::SequencePair;
use super::{Consumer, ConsumerContext};
use crate::api::{ConsumerDefinition, ConsumerView, PriorityGroupState, SequenceInfo, StreamSetup};
use crate::encoding::times::format_time;
use crate::store::BlockStorage;

impl Consumer {
    fn watch(&self, setup: &StreamSetup) -> u64 {
        u64::from(setup.group) << 32 | u64::from(self.number)
    }

    /// Returns what the control plane needs to serve the consumer. Unlike `view`, it reads nothing from the store.
    pub(crate) fn definition(&self, setup: &StreamSetup) -> ConsumerDefinition {
        let (name, created, config) = (self.name.clone(), self.created.clone(), self.config.clone());
        ConsumerDefinition { name, created, config, watch: self.watch(setup) }
    }

    /// Returns the consumer's state, without its dead letters.
    pub(crate) fn view<B: BlockStorage>(&mut self, ctx: &ConsumerContext<'_, B>) -> ConsumerView {
        let is_counting = self.is_counting(ctx.store, ctx.step);
        let num_pending = if is_counting { 0 } else { self.num_pending(ctx.store) };
        let (position, leader, paused) = (&self.position, &self.leader, self.is_paused(ctx.now_ns));
        let format_timer = |timer_ns| format_time(ctx.clock.to_wall(timer_ns));
        let sequence_info = |pair: SequencePair, last_ns: i64| SequenceInfo {
            consumer_seq: pair.consumer,
            stream_seq: pair.stream,
            last_active: if last_ns == 0 { String::new() } else { format_timer(last_ns) },
        };
        let ack_floor = position.reported_ack_floor();
        let group_state = |group: &String| PriorityGroupState {
            group: group.clone(),
            pinned_client_id: leader.pin.as_ref().map(|pin| pin.id.to_string()).unwrap_or_default(),
            pinned_ts: format_time(leader.pin.as_ref().map_or(i64::MIN, |pin| ctx.clock.to_wall(pin.since_ns))),
        };
        let has_work = num_pending > 0 || !leader.redeliveries.is_empty();
        ConsumerView {
            name: self.name.clone(),
            watch: self.watch(ctx.setup),
            delivered: sequence_info(position.delivered, leader.delivered_ns),
            ack_floor: sequence_info(ack_floor, leader.acked_ns),
            num_ack_pending: position.pending.num_ack_pending(),
            num_redelivered: if self.config.max_deliver == 1 { 0 } else { position.redelivered() },
            num_given_up: position.exhausted.len(),
            num_waiting: leader.waiting.list.len(),
            num_pending,
            is_counting,
            push_bound: self.config.is_push() && leader.push.bound,
            paused,
            pause_remaining: if paused { self.paused_until_ns - ctx.now_ns } else { 0 },
            priority_groups: self.config.priority_groups.first().map(group_state).into_iter().collect(),
            held_back: self.blocked_reason(ctx.now_ns).filter(|_| has_work).unwrap_or_default(),
            stuck_since: self.stuck_since_ns().map(format_timer).unwrap_or_default(),
            ..ConsumerView::default()
        }
    }
}
