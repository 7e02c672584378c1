//! Leadership transfer (ADR-0059). A leader stops delivering, lets the control plane stop its input, and answers what it
//! has accepted. If it republishes, the control plane flushes that output. Only then does Raft hand the group over.

use std::collections::BTreeMap;
use std::sync::Arc;

use natsfleet_streams::raft::{PeerId, RaftStatus, Role};

use crate::clock::Clock;
use crate::exchange::events::EventQueue;
use crate::exchange::Exchange;
use crate::interface::StreamEvent;
use crate::replicas::replica::Replica;
use crate::replicas::table::Replicas;
use crate::storage::wal::Raft;

/// How long a transfer waits for the control plane, whose own waits are shorter.
const PREPARE_TIMEOUT_NS: u64 = 2_000_000_000;
/// How long it waits for the accepted entries to be applied, then for the flush, and how long Raft attempts the transfer.
const STEP_TIMEOUT_NS: u64 = 1_000_000_000;
const POLL_NS: u64 = 1_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The control plane stops the group's input.
    Preparing,
    /// The leader applies its log up to this index, which is known once no entry is queued.
    Settling(Option<u64>),
    /// The control plane waits until the republished messages have reached their routers.
    Flushing,
    Started,
}

/// A leadership transfer in progress.
#[derive(Debug, Clone, Copy)]
struct LeaderTransfer {
    node: u32,
    phase: Phase,
    /// When the phase ends at the latest.
    until_ns: u64,
}

/// The transfers in progress, at most one per group.
pub(crate) struct LeaderTransfers {
    transfers: BTreeMap<u32, LeaderTransfer>,
    clock: Clock,
    events: Arc<EventQueue>,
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
    pub(crate) fn new(clock: Clock, events: Arc<EventQueue>) -> Self {
        Self { transfers: BTreeMap::new(), clock, events }
    }

    pub(crate) fn is_transferring(&self, group: u32) -> bool {
        self.transfers.contains_key(&group)
    }

    /// Starts to transfer leadership to `node`, or to the most up-to-date follower if it is 0.
    pub(crate) fn start(&mut self, raft: &Raft, replicas: &mut Replicas, group: u32, node: u32) {
        let now_ns = self.clock.elapsed_ns();
        if let Some(transfer) = self.transfers.get_mut(&group) {
            transfer.node = if node == 0 { transfer.node } else { node };
            return;
        }
        if raft.role(group) != Some(Role::Leader) || pick_transferee(raft, group, node, now_ns).is_none() {
            return;
        }
        replicas.update(group, |stream, effects| stream.set_transferring(true, effects));
        self.transfers
            .insert(group, LeaderTransfer { node, phase: Phase::Preparing, until_ns: now_ns + PREPARE_TIMEOUT_NS });
        self.events.push([StreamEvent::TransferChanged { group, is_active: true }]);
    }

    /// Continues a transfer whose input the control plane has stopped, or whose output it has flushed.
    pub(crate) fn proceed(&mut self, replicas: &mut Replicas, group: u32, forwards_pulls: bool) {
        let Some(transfer) = self.transfers.get_mut(&group) else { return };
        let now_ns = self.clock.elapsed_ns();
        match transfer.phase {
            Phase::Preparing => {
                (transfer.phase, transfer.until_ns) = (Phase::Settling(None), now_ns + STEP_TIMEOUT_NS);
                replicas.update(group, |stream, _| stream.set_forwarding_pulls(forwards_pulls));
            }
            Phase::Flushing => transfer.until_ns = now_ns,
            Phase::Settling(_) | Phase::Started => {}
        }
    }

    /// Forgets the transfer of a group that this node no longer leads.
    pub(crate) fn on_stepped_down(&mut self, group: u32) {
        self.transfers.remove(&group);
    }

    /// Returns when `advance` next has work.
    pub(crate) fn due_ns(&self) -> Option<u64> {
        let due_ns = |transfer: &LeaderTransfer| match transfer.phase {
            Phase::Settling(_) => self.clock.elapsed_ns() + POLL_NS,
            Phase::Preparing | Phase::Flushing | Phase::Started => transfer.until_ns,
        };
        self.transfers.values().map(due_ns).min()
    }

    /// Hands over the groups that have settled, and resumes those whose transfer has failed.
    pub(crate) fn advance(&mut self, raft: &mut Raft, replicas: &mut Replicas, exchange: &Exchange, now_ns: u64) {
        self.transfers.retain(|&group, transfer| {
            // Only this leader can respond to a long entry, and the next one could not lead before its end either.
            let is_working = |replica: &Replica| replica.stream().is_busy() && !replica.stream().store().awaits_disk();
            if matches!(transfer.phase, Phase::Settling(_)) && replicas.get(group).is_some_and(is_working) {
                transfer.until_ns = now_ns + STEP_TIMEOUT_NS;
            }
            if now_ns < transfer.until_ns && !transfer.has_settled(raft, replicas, group, now_ns) {
                return true;
            }
            let republishes = |replica: &Replica| replica.stream().config().republish.is_some();
            if now_ns < transfer.until_ns && replicas.get(group).is_some_and(republishes) {
                (transfer.phase, transfer.until_ns) = (Phase::Flushing, now_ns + STEP_TIMEOUT_NS);
                replicas.flush_outgoing(exchange);
                self.events.push([StreamEvent::TransferSettled { group }]);
                return true;
            }
            if transfer.phase != Phase::Started && hand_over(raft, group, transfer.node, now_ns) {
                (transfer.phase, transfer.until_ns) = (Phase::Started, now_ns + STEP_TIMEOUT_NS);
                return true;
            }
            replicas.update(group, |stream, effects| stream.set_transferring(false, effects));
            self.events.push([StreamEvent::TransferChanged { group, is_active: false }]);
            false
        });
    }
}

impl LeaderTransfer {
    /// Returns whether the leader has answered all that it accepted before its input stopped.
    fn has_settled(&mut self, raft: &Raft, replicas: &Replicas, group: u32, now_ns: u64) -> bool {
        let Phase::Settling(last) = &mut self.phase else { return false };
        let Some(status) = raft.status(group, now_ns) else { return true };
        let has_queued = replicas.get(group).is_some_and(|replica| replica.has_queued());
        *last = last.or((!has_queued).then_some(status.last));
        last.is_some_and(|last| status.applied >= last) && !replicas.is_busy(group)
    }
}

/// Returns false if Raft cannot transfer the leadership.
fn hand_over(raft: &mut Raft, group: u32, node: u32, now_ns: u64) -> bool {
    raft.release_leaving_leader(group, now_ns)
        || pick_transferee(raft, group, node, now_ns)
            .is_some_and(|to| raft.transfer_leadership(group, to, now_ns).is_ok())
}
