//! Leadership transfer. A stream is quiesced first, so that its deliveries reach the log and outstanding acks arrive.
//! The next leader then does not redeliver messages that clients are processing.

use std::collections::BTreeMap;

use natsfleet_streams::raft::{PeerId, RaftStatus, Role};

use crate::clock::Clock;
use crate::replicas::table::Replicas;
use crate::storage::wal::Raft;

/// How long a stream is quiesced before the transfer. Clients usually ack within this time.
const QUIESCE_NS: u64 = 100_000_000;
/// How long Raft attempts the transfer.
const TRANSFER_TIMEOUT_NS: u64 = 1_000_000_000;

/// A leadership transfer in progress.
#[derive(Debug, Clone, Copy)]
struct LeaderTransfer {
    node: u32,
    /// When the transfer starts or, once started, times out.
    due_ns: u64,
    is_started: bool,
}

/// The transfers in progress, at most one per group.
pub(crate) struct LeaderTransfers {
    transfers: BTreeMap<u32, LeaderTransfer>,
    clock: Clock,
}

fn pick_transferee(raft: &Raft, group: u32, node: u32, now_ns: u64) -> Option<PeerId> {
    let RaftStatus { me, voters, followers, .. } = raft.status(group, now_ns)?;
    let eligible = followers.iter().filter(|follower| follower.alive && voters.contains(&follower.peer));
    let candidates = eligible.filter(|follower| node == 0 || follower.peer.node == node);
    // Among equals the next node in a cycle wins, so that repeated step-downs reach every replica.
    let distance = |peer: PeerId| peer.node.wrapping_sub(me.node);
    candidates
        .min_by_key(|follower| (follower.is_full, follower.lag, distance(follower.peer)))
        .map(|follower| follower.peer)
}

impl LeaderTransfers {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { transfers: BTreeMap::new(), clock }
    }

    pub(crate) fn is_transferring(&self, group: u32) -> bool {
        self.transfers.contains_key(&group)
    }

    /// Transfers leadership to `node`, or to the most up-to-date follower if it is 0. A repeated call skips the quiesce
    /// delay.
    pub(crate) fn start(&mut self, raft: &Raft, replicas: &mut Replicas, group: u32, node: u32) {
        let now_ns = self.clock.elapsed_ns();
        if raft.role(group) != Some(Role::Leader) || pick_transferee(raft, group, node, now_ns).is_none() {
            return;
        }
        let is_stream = replicas.update(group, |stream, effects| stream.set_transferring(true, effects)).is_some();
        let due_ns = if is_stream && !self.is_transferring(group) { now_ns + QUIESCE_NS } else { now_ns };
        self.transfers.insert(group, LeaderTransfer { node, due_ns, is_started: false });
    }

    /// Returns when `advance` next has work.
    pub(crate) fn due_ns(&self) -> Option<u64> {
        self.transfers.values().map(|transfer| transfer.due_ns).min()
    }

    /// Starts the transfers of quiesced groups and resumes the groups whose transfer timed out.
    pub(crate) fn advance(&mut self, raft: &mut Raft, replicas: &mut Replicas, now_ns: u64) {
        let due: Vec<(u32, LeaderTransfer)> =
            self.transfers.iter().map(|(group, transfer)| (*group, *transfer)).collect();
        for (group, transfer) in due.into_iter().filter(|(_, transfer)| transfer.due_ns <= now_ns) {
            let transferee = pick_transferee(raft, group, transfer.node, now_ns).filter(|_| !transfer.is_started);
            // This fails if the node is no longer the leader.
            if transferee.is_some_and(|transferee| raft.transfer_leadership(group, transferee, now_ns).is_ok()) {
                let started = LeaderTransfer { due_ns: now_ns + TRANSFER_TIMEOUT_NS, is_started: true, ..transfer };
                self.transfers.insert(group, started);
                continue;
            }
            self.transfers.remove(&group);
            replicas.update(group, |stream, effects| stream.set_transferring(false, effects));
        }
    }
}
