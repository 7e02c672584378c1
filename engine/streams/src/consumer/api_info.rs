//! Writes the changing fields of a consumer info response. They must match those of `Consumer::info`.

use super::{AckPolicy, Consumer, ConsumerContext};
use crate::encoding::json::Fields;
use crate::store::BlockStorage;

impl Consumer {
    /// Writes the fields between `config` and `cluster`.
    pub(crate) fn push_progress<B: BlockStorage>(&mut self, fields: &mut Fields<'_>, ctx: &ConsumerContext<'_, B>) {
        let position = &self.position;
        let ack_floor = if position.policy == AckPolicy::None { position.delivered } else { position.ack_floor };
        for (key, pair, last_ns) in [
            (r#","delivered":{"consumer_seq":"#, position.delivered, self.leader.delivered_ns),
            (r#","ack_floor":{"consumer_seq":"#, ack_floor, self.leader.acked_ns),
        ] {
            fields.number(key, pair.consumer).number(r#","stream_seq":"#, pair.stream);
            if last_ns != 0 {
                fields.time(r#","last_active":"#, last_ns);
            }
            fields.raw("}");
        }
        fields.number(r#","num_ack_pending":"#, position.pending.num_ack_pending());
        fields.number(r#","num_redelivered":"#, if self.config.max_deliver == 1 { 0 } else { position.redelivered() });
        fields.number(r#","num_waiting":"#, self.leader.waiting.list.len());
        fields.number(r#","num_pending":"#, self.num_pending(ctx.store));
    }

    /// Writes the fields after `cluster`.
    pub(crate) fn push_status(&self, fields: &mut Fields<'_>, now_ns: i64) {
        if self.config.is_push() && self.leader.push.bound {
            fields.raw(r#","push_bound":true"#);
        }
        if self.is_paused(now_ns) {
            fields.number(r#","paused":true,"pause_remaining":"#, self.paused_until_ns - now_ns);
        }
        fields.time(r#","ts":"#, now_ns);
        if let Some(group) = self.config.priority_groups.first() {
            fields.string(r#","priority_groups":[{"group":"#, group.as_bytes());
            if let Some(pin) = &self.leader.pin {
                fields.string(r#","pinned_client_id":"#, pin.id.as_bytes());
            }
            fields.time(r#","pinned_ts":"#, self.leader.pin.as_ref().map_or(i64::MIN, |pin| pin.since_ns)).raw("}]");
        }
    }
}
