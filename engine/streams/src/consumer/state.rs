//! A consumer's position in the JSON form of nats-server's backups.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::pending::Open;
use super::position::Pair;
use super::{AckPolicy, Consumer};
use crate::store::{Blocks, Store};

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PendingMessage {
    sequence: u64,
    #[serde(default)]
    timestamp: i64,
}

/// What a consumer has delivered and what is not acknowledged. Maps are keyed by stream sequence.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConsumerState {
    delivered: Pair,
    ack_floor: Pair,
    pending: BTreeMap<u64, PendingMessage>,
    /// Deliveries after the first.
    redelivered: BTreeMap<u64, u32>,
}

impl Consumer {
    pub(crate) fn state(&self) -> ConsumerState {
        let position = &self.position;
        let pending = |open: &Open| (open.seq, PendingMessage { sequence: open.consumer_seq, timestamp: open.sent_ns });
        let repeated = position.pending.iter().filter(|open| open.attempts > 1);
        let exhausted = position.spent.iter().map(|seq| (*seq, u32::try_from(self.config.max_deliver).unwrap_or(1)));
        ConsumerState {
            delivered: position.delivered,
            ack_floor: position.floor,
            pending: position.pending.iter().map(pending).collect(),
            redelivered: repeated.map(|open| (open.seq, open.attempts - 1)).chain(exhausted).collect(),
        }
    }

    /// Replaces the position. Pending messages are due at once: their clients were connected to another server.
    pub(crate) fn set_state<B: Blocks>(&mut self, state: &ConsumerState, store: &Store<B>, now_ns: i64) {
        let delivered = Pair { stream: state.delivered.stream.min(store.totals().last_seq), ..state.delivered };
        self.reset(delivered.stream);
        let position = &mut self.position;
        (position.delivered, position.agreed, position.floor) = (delivered, delivered, delivered);
        if position.policy == AckPolicy::None {
            return;
        }
        let exists = |seq: u64| seq <= delivered.stream && store.subject_of(seq).is_some();
        for (&seq, message) in state.pending.iter().filter(|(seq, _)| exists(**seq)) {
            let attempts = state.redelivered.get(&seq).map_or(1, |count| count.saturating_add(1));
            position.pending.insert(Open { attempts, due_ns: now_ns, ..Open::new(seq, message.sequence) });
        }
        let exhausted = state.redelivered.keys().filter(|seq| exists(**seq) && !state.pending.contains_key(seq));
        position.spent.extend(exhausted);
        if let Some(first) = position.pending.first() {
            position.floor = Pair { stream: state.ack_floor.stream.min(first.seq - 1), ..state.ack_floor };
            self.work.ack_due_ns = now_ns;
        }
    }
}
