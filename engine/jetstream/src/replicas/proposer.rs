//! Proposes stream entries to Raft in order, and holds them back while their group is behind.

use std::collections::BTreeSet;
use std::sync::Arc;

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_streams::formats::Format;
use natsfleet_streams::raft::{RaftError, Role, SyncRule};
use natsfleet_streams::stream::ApiError;

use crate::clock::Clock;
use crate::exchange::events::{unavailable, EventQueue};
use crate::exchange::Exchange;
use crate::replicas::replica::Replica;
use crate::replicas::table::Replicas;
use crate::replicas::tasks::Entry;
use crate::storage::wal::Raft;

/// With more than this uncommitted, a stream's further entries are queued and its publishers throttled.
const UNCOMMITTED_BYTES_MAX: usize = 24 << 20;
/// The lowest threshold. The measure includes the committed entries that a leader keeps cached, so it must exceed those.
const UNCOMMITTED_BYTES_MIN: usize = 6 << 20;
/// The publishers of a paused stream are throttled once it has queued this much.
const PAUSED_BYTES_MAX: usize = 2 << 20;
/// The acks that nobody waits for join their stream's next entry. Without one, those of all streams share a write after this time.
pub(crate) const DELAY_NS: u64 = 100_000_000;

/// Tracks the entries that are complete but not yet in the log.
pub(crate) struct Proposer {
    /// Streams with queued entries.
    backlogged: BTreeSet<u32>,
    uncommitted_bytes_max: usize,
    /// The format at which the cluster was finalized.
    pub(crate) format: Format,
    exchange: Arc<Exchange>,
    clock: Clock,
    events: Arc<EventQueue>,
}

impl Proposer {
    pub(crate) fn new(exchange: Arc<Exchange>, clock: Clock, events: Arc<EventQueue>) -> Self {
        Self {
            backlogged: BTreeSet::new(),
            uncommitted_bytes_max: UNCOMMITTED_BYTES_MAX,
            format: Format::OLDEST_WRITTEN,
            exchange,
            clock,
            events,
        }
    }

    /// Lowers the threshold for queueing entries on a node with little memory.
    pub(crate) fn limit_uncommitted(&mut self, bytes: usize) {
        self.uncommitted_bytes_max = bytes.clamp(UNCOMMITTED_BYTES_MIN, UNCOMMITTED_BYTES_MAX);
    }

    fn can_propose(&self, raft: &Raft, group: u32) -> bool {
        raft.buffered_bytes(group) <= self.uncommitted_bytes_max || raft.role(group) != Some(Role::Leader)
    }

    /// Returns true if a queued entry can be proposed now.
    pub(crate) fn has_work(&self, raft: &Raft, replicas: &Replicas) -> bool {
        self.backlogged.iter().any(|&group| self.can_propose(raft, group) && !replicas.is_paused(group))
    }

    /// Proposes the pending entries of all streams and applies those that bypass the WAL.
    pub(crate) fn propose_all(&mut self, raft: &mut Raft, replicas: &mut Replicas) {
        for group in replicas.take_to_propose() {
            self.propose(raft, replicas, group);
        }
        self.drain_backlog(raft, replicas);
        self.apply_memory_entries(replicas);
    }

    /// Proposes a stream's pending entry.
    pub(crate) fn propose(&mut self, raft: &mut Raft, replicas: &mut Replicas, group: u32) {
        replicas.get_mut(group).into_iter().for_each(|replica| replica.seal_entry(self.format));
        self.propose_queued(raft, replicas, group);
    }

    /// Proposes a stream's queued entries in order while its group has capacity and the stream is not paused.
    fn propose_queued(&mut self, raft: &mut Raft, replicas: &mut Replicas, group: u32) {
        while replicas.get(group).is_some_and(Replica::has_queued) {
            if !self.can_propose(raft, group) || replicas.is_paused(group) {
                self.backlogged.insert(group);
                return;
            }
            let Some(replica) = replicas.get_mut(group) else { return };
            let Some(entry) = replica.pop_queued() else { return };
            match replica.next_memory_index() {
                Some(index) => replicas.queue_entry(group, Entry { index, data: Arc::new(entry) }),
                None => self.append(raft, replicas, group, entry),
            }
        }
    }

    /// Retries the streams with queued entries, and tells the forwarding thread which are left.
    fn drain_backlog(&mut self, raft: &mut Raft, replicas: &mut Replicas) {
        if self.backlogged.is_empty() {
            return;
        }
        for group in std::mem::take(&mut self.backlogged) {
            self.propose_queued(raft, replicas, group);
        }
        let queued_bytes = |&group: &u32| replicas.get(group).map_or(0, Replica::queued_bytes);
        let is_throttled = |group: &u32| !self.can_propose(raft, *group) || queued_bytes(group) > PAUSED_BYTES_MAX;
        let throttled = self.backlogged.iter().copied().filter(is_throttled).collect();
        if self.exchange.set_queued(&throttled, self.backlogged.iter().map(queued_bytes).sum()) {
            self.exchange.wake_forwarder();
        }
    }

    fn append(&mut self, raft: &mut Raft, replicas: &mut Replicas, group: u32, entry: Vec<u8>) {
        let (data, now_ns) = (Arc::new(entry), self.clock.elapsed_ns());
        let rule = replicas.get(group).map_or(SyncRule::ByNode, |replica| replica.stream().sync_rule(&data));
        let rejected = match raft.propose_with_rule(group, Arc::clone(&data), rule, now_ns) {
            Ok(_) => return,
            Err(rejected) => rejected,
        };
        let error = match rejected {
            // The actual leader responds to publishers.
            RaftError::NotLeader(_) | RaftError::Unknown => {
                let Some(replica) = replicas.get_mut(group) else { return };
                self.events.fail_requests(replica.take_pending_commands());
                return replicas.process_effects(group);
            }
            RaftError::Busy => unavailable(),
            RaftError::Wal(fault) => ApiError::new(ErrorCode::StoreFailed, fault.to_string()),
        };
        replicas.update(group, |stream, effects| stream.reject_entry(&data, &error, effects));
        // The queued entries are rejected next, so the records in the open entry keep their order.
        replicas.delay_rejected(group);
    }

    /// Applies the entries of unreplicated memory streams.
    pub(crate) fn apply_memory_entries(&self, replicas: &mut Replicas) {
        for applied in replicas.apply_queued(&[]) {
            replicas.recycle_buffers(applied.entries);
        }
    }
}
