//! Builds consumer info responses.

use serde_json::{json, Map, Value};

use super::position::SequencePair;
use super::{AckPolicy, Consumer, ConsumerContext};
use crate::encoding::times::format_time;
use crate::store::BlockStorage;

impl Consumer {
    /// Returns the consumer info, without the stream name and response timestamp.
    pub(crate) fn info<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) -> Value {
        let position = &self.position;
        let sequence_info = |pair: SequencePair, last_ns: i64| match last_ns {
            0 => json!({"consumer_seq": pair.consumer, "stream_seq": pair.stream}),
            _ => json!({
                "consumer_seq": pair.consumer, "stream_seq": pair.stream, "last_active": format_time(last_ns),
            }),
        };
        let ack_floor = if position.policy == AckPolicy::None { position.delivered } else { position.ack_floor };
        let redelivered = if self.config.max_deliver == 1 { 0 } else { position.redelivered() };
        let mut info = Map::new();
        let fields = [
            ("name", json!(self.name)),
            ("created", json!(self.created)),
            ("config", serde_json::to_value(&self.config).unwrap_or_default()),
            ("delivered", sequence_info(position.delivered, self.leader.delivered_ns)),
            ("ack_floor", sequence_info(ack_floor, self.leader.acked_ns)),
            ("num_ack_pending", json!(position.pending.num_ack_pending())),
            ("num_redelivered", json!(redelivered)),
            ("num_waiting", json!(self.leader.waiting.list.len())),
            ("watch", json!(u64::from(ctx.setup.group) << 32 | u64::from(self.number))),
        ];
        info.extend(fields.map(|(name, value)| (name.to_string(), value)));
        info.insert("num_pending".to_string(), self.num_pending(ctx.store).into());
        let mut add = |name: &str, value: Value| info.insert(name.to_string(), value);
        if self.config.is_push() && self.leader.push.bound {
            add("push_bound", true.into());
        }
        if self.is_paused(ctx.now_ns) {
            add("paused", true.into());
            add("pause_remaining", (self.paused_until_ns - ctx.now_ns).into());
        }
        if let Some(group) = self.config.priority_groups.first() {
            let state = match &self.leader.pin {
                Some(pin) => {
                    json!({"group": group, "pinned_client_id": pin.id, "pinned_ts": format_time(pin.since_ns)})
                }
                None => json!({"group": group, "pinned_ts": format_time(i64::MIN)}),
            };
            add("priority_groups", json!([state]));
        }
        if self.num_pending(ctx.store) > 0 || !self.leader.redeliveries.is_empty() {
            if let Some(reason) = self.blocked_reason(ctx.now_ns) {
                info.insert("held_back".to_string(), reason.into());
            }
        }
        if let Some(since_ns) = self.stuck_since_ns() {
            info.insert("stuck_since".to_string(), format_time(since_ns).into());
        }
        info.into()
    }
}
