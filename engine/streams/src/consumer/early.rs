//! A watcher that the leader serves before its creation is committed (`docs/design/raft.md#consumers`).
//!
//! Until then it is *early*: checkpoints and digests leave it out. The command carries the position at which it has
//! started, so that all replicas create the same consumer whatever was stored in between.

use serde::{Deserialize, Serialize};

use super::key_rule::KeyRule;
use super::{Consumer, ConsumerConfig, DeliverPolicy, InitialSeqs};
use crate::api::AckPolicy;

/// A command lists no more. Delivering a longer list takes more time than waiting for the log.
const INITIAL_SEQS_MAX: usize = 1024;

/// Where an early consumer has started. Part of stored format 8.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EarlyStart {
    after: u64,
    initial_seqs: Vec<u64>,
    initial_until: u64,
    last_seq: u64,
}

impl ConsumerConfig {
    /// Returns whether this is what clients create for a watcher or an ordered consumer. They replace one that is lost.
    pub(crate) fn is_watcher(&self) -> bool {
        self.durable_name.is_empty()
            && self.ack_policy == AckPolicy::None
            && (self.mem_storage || self.flow_control)
            && !(self.direct || self.sourcing)
    }

    /// The search for a start time may have to read messages from the disk.
    pub(crate) fn can_start_early(&self) -> bool {
        self.is_watcher() && self.deliver_policy != DeliverPolicy::ByStartTime && KeyRule::of(self).is_none()
    }
}

impl Consumer {
    /// Describes the position of a new consumer, unless that is too large for a command.
    pub(crate) fn early_start(&self) -> Option<EarlyStart> {
        let initial_seqs: Vec<u64> = self.position.initial_seqs.iter_from(0).take(INITIAL_SEQS_MAX + 1).collect();
        let (after, initial_until) = (self.position.committed.stream, self.position.initial_until);
        let start = EarlyStart { after, initial_seqs, initial_until, last_seq: self.replay_to };
        (start.initial_seqs.len() <= INITIAL_SEQS_MAX).then_some(start)
    }

    /// Replaces the position of a new consumer.
    pub(crate) fn start_at(&mut self, start: &EarlyStart) {
        let mut seqs = InitialSeqs::default();
        start.initial_seqs.iter().for_each(|&seq| seqs.push(seq));
        seqs.forget_counts();
        (self.position.initial_seqs, self.position.initial_until) = (seqs, start.initial_until);
        self.position.move_to(start.after);
        self.replay_to = start.last_seq;
    }

    /// Continues the deliveries of the early consumer that this one replaces.
    pub(crate) fn continue_from(&mut self, early: Self) {
        (self.leader, self.position.delivered) = (early.leader, early.position.delivered);
        (self.leader.num_pending, self.leader.scheduled_ns) = (None, super::NEVER);
        self.paused_until_ns = early.paused_until_ns;
    }
}
