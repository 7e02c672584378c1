//! Leadership transfer. A stream is quiesced first, so that its deliveries reach the log and outstanding acks arrive.
//! The next leader then does not redeliver messages that clients are processing.

use natsfleet_streams::raft::{PeerId, RaftStatus, Role};

use super::worker::StreamWorker;

/// How long a stream is quiesced before the transfer. Clients usually ack within this time.
const QUIESCE_NS: u64 = 100_000_000;
/// How long Raft attempts the transfer.
const TRANSFER_TIMEOUT_NS: u64 = 1_000_000_000;

/// A leadership transfer in progress.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaderTransfer {
    node: u32,
    /// When the transfer starts or, once started, times out.
    due_ns: u64,
    is_started: bool,
}

impl StreamWorker {
    /// Transfers leadership to `node`, or to the most up-to-date follower if it is 0. A repeated call skips the quiesce
    /// delay.
    pub(super) fn transfer_leadership(&mut self, group: u32, node: u32) {
        let now_ns = self.elapsed_ns();
        if self.raft.role(group) != Some(Role::Leader) || self.pick_transferee(group, node, now_ns).is_none() {
            return;
        }
        let mut due_ns = now_ns;
        if let Some(hosted) = self.streams.get_mut(&group) {
            hosted.stream.set_transferring(true, &mut self.effects);
            self.process_effects(group);
            if !self.transfers.contains_key(&group) {
                due_ns += QUIESCE_NS;
            }
        }
        self.transfers.insert(group, LeaderTransfer { node, due_ns, is_started: false });
    }

    fn pick_transferee(&self, group: u32, node: u32, now_ns: u64) -> Option<PeerId> {
        let RaftStatus { voters, followers: others, .. } = self.raft.status(group, now_ns)?;
        let eligible = others.iter().filter(|other| other.alive && voters.contains(&other.peer));
        let candidates = eligible.filter(|other| node == 0 || other.peer.node == node);
        candidates.min_by_key(|other| (other.is_full, other.lag)).map(|other| other.peer)
    }

    /// Returns when `advance_transfers` next has work.
    pub(super) fn transfer_due_ns(&self) -> Option<u64> {
        self.transfers.values().map(|transfer| transfer.due_ns).min()
    }

    /// Starts the transfers of quiesced groups and resumes the groups whose transfer timed out.
    pub(super) fn advance_transfers(&mut self, now_ns: u64) {
        let due: Vec<(u32, LeaderTransfer)> =
            self.transfers.iter().map(|(group, transfer)| (*group, *transfer)).collect();
        for (group, transfer) in due.into_iter().filter(|(_, transfer)| transfer.due_ns <= now_ns) {
            let transferee = self.pick_transferee(group, transfer.node, now_ns).filter(|_| !transfer.is_started);
            // This fails if the node is no longer the leader.
            if transferee.is_some_and(|transferee| self.raft.transfer_leadership(group, transferee, now_ns).is_ok()) {
                let started = LeaderTransfer { due_ns: now_ns + TRANSFER_TIMEOUT_NS, is_started: true, ..transfer };
                self.transfers.insert(group, started);
                continue;
            }
            self.transfers.remove(&group);
            if let Some(hosted) = self.streams.get_mut(&group) {
                hosted.stream.set_transferring(false, &mut self.effects);
                self.process_effects(group);
            }
        }
    }
}
