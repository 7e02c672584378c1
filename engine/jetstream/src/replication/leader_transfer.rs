//! Leadership transfer (`docs/design/raft.md#handover`). A leader stops delivering, lets the control plane stop its
//! input, and answers what it has accepted. If it republishes, the control plane flushes that output. Only then does
//! Raft hand the group over.

use std::collections::BTreeMap;
use std::sync::Arc;

use natsfleet_streams::raft::{PeerId, RaftStatus, Role};

use crate::exchange::events::EventQueue;
use crate::exchange::Exchange;
use crate::interface::StreamEvent;
use crate::replicas::jobs::HasPart;
use crate::replicas::table::Replicas;
use crate::scheduler::{Event, Job, JobId, Owner};
use crate::storage::wal::Raft;

/// How long a transfer waits for the control plane, whose own waits are shorter.
const PREPARE_TIMEOUT_NS: u64 = 2_000_000_000;
/// How long it waits for the accepted entries to be applied, then for the flush, and how long Raft attempts the transfer.
const STEP_TIMEOUT_NS: u64 = 1_000_000_000;
/// A node that has been silent for this long has missed a heartbeat.
const SILENT_NS: u64 = 300_000_000;

/// The control plane has stopped a group's input, or flushed its output.
#[derive(Debug)]
pub(crate) struct Prepared {
    pub forwards_pulls: bool,
    pub offline: Vec<u32>,
}

/// A leadership transfer in progress.
struct LeaderTransfer {
    job: JobId,
    node: u32,
    prepared: Option<Prepared>,
}

/// The transfers in progress, at most one per group.
pub(crate) struct LeaderTransfers {
    transfers: BTreeMap<u32, LeaderTransfer>,
    exchange: Arc<Exchange>,
    events: Arc<EventQueue>,
}

fn pick_transferee(raft: &Raft, group: u32, node: u32, offline: &[u32], now_ns: u64) -> Option<PeerId> {
    let RaftStatus { me, voters, followers, .. } = raft.status(group, now_ns)?;
    let eligible = followers.iter().filter(|follower| follower.alive && voters.contains(&follower.peer));
    let candidates = eligible.filter(|follower| node == 0 || follower.peer.node == node);
    // Among equals the next node in a cycle wins, so that repeated step-downs reach every replica.
    let distance = |peer: PeerId| peer.node.wrapping_sub(me.node);
    let may_be_down = |node| offline.contains(&node) || now_ns > raft.last_contact_ns(node) + SILENT_NS;
    candidates
        .min_by_key(|follower| {
            (may_be_down(follower.peer.node), follower.is_full, follower.lag, distance(follower.peer))
        })
        .map(|follower| follower.peer)
}

impl LeaderTransfers {
    pub(crate) fn new(exchange: Arc<Exchange>, events: Arc<EventQueue>) -> Self {
        Self { transfers: BTreeMap::new(), exchange, events }
    }

    pub(crate) fn is_transferring(&self, group: u32) -> bool {
        self.transfers.contains_key(&group)
    }

    /// Returns false if no new transfer begins. One that is in progress then goes to `node`, unless that is 0.
    fn begin(&mut self, raft: &Raft, group: u32, transfer: LeaderTransfer, now_ns: u64) -> bool {
        if let Some(running) = self.transfers.get_mut(&group) {
            running.node = if transfer.node == 0 { running.node } else { transfer.node };
            return false;
        }
        if raft.role(group) != Some(Role::Leader) || pick_transferee(raft, group, transfer.node, &[], now_ns).is_none()
        {
            return false;
        }
        self.transfers.insert(group, transfer);
        true
    }

    fn set_active(&self, replicas: &mut Replicas, group: u32, is_active: bool) {
        replicas.update(group, |stream, effects| stream.set_transferring(is_active, effects));
        self.events.push([StreamEvent::TransferChanged { group, is_active }]);
    }
}

/// Starts to transfer leadership to `node`, or to the most up-to-date follower if it is 0.
pub(crate) fn start(worker: &mut impl HasPart<LeaderTransfers>, group: u32, node: u32) {
    worker.spawn(Owner::NODE, |job| transfer(job, group, node));
}

/// Continues a transfer that waits for the control plane.
pub(crate) fn proceed(worker: &mut impl HasPart<LeaderTransfers>, group: u32, prepared: Prepared) {
    if let Some(transfer) = worker.part().0.transfers.get_mut(&group) {
        transfer.prepared = Some(prepared);
        worker.run_waiters(Event::Prepared(group));
    }
}

/// Ends the transfer of a group that this node no longer leads.
pub(crate) fn on_stepped_down(worker: &mut impl HasPart<LeaderTransfers>, group: u32) {
    if let Some(transfer) = worker.part().0.transfers.remove(&group) {
        worker.scheduler().cancel(transfer.job);
    }
}

/// Hands a group over, and resumes it if that fails. After a timeout, the remaining preparations are left out.
async fn transfer(job: Job<impl HasPart<LeaderTransfers>>, group: u32, node: u32) {
    let new = LeaderTransfer { job: job.id(), node, prepared: None };
    if !job.with_part(|transfers, raft, _| transfers.begin(raft, group, new, job.now_ns())) {
        return;
    }
    job.with_part(|transfers, _, replicas| transfers.set_active(replicas, group, true));
    let prepared = await_control_plane(&job, group, PREPARE_TIMEOUT_NS).await;
    if let Some(Prepared { forwards_pulls, .. }) = prepared {
        job.with_streams(|_, replicas| replicas.update(group, |stream, _| stream.set_forwarding_pulls(forwards_pulls)));
        if settle(&job, group).await && job.with_streams(|_, replicas| republishes(replicas, group)) {
            job.with_part(|transfers, _, replicas| {
                replicas.flush_outgoing(&transfers.exchange);
                transfers.events.push([StreamEvent::TransferSettled { group }]);
            });
            await_control_plane(&job, group, STEP_TIMEOUT_NS).await;
        }
    }
    // Raft accepts no proposal after this.
    job.wait(Event::Commit).await;
    let is_started = job.with_part(|transfers, raft, _| {
        let offline = prepared.as_ref().map_or(&[][..], |prepared| &prepared.offline);
        transfers
            .transfers
            .get(&group)
            .is_some_and(|transfer| hand_over(raft, group, transfer.node, offline, job.now_ns()))
    });
    if is_started {
        job.sleep(STEP_TIMEOUT_NS).await;
    }
    job.with_part(|transfers, _, replicas| {
        transfers.transfers.remove(&group);
        transfers.set_active(replicas, group, false);
    });
}

/// Returns `None` after a timeout.
async fn await_control_plane(
    job: &Job<impl HasPart<LeaderTransfers>>,
    group: u32,
    timeout_ns: u64,
) -> Option<Prepared> {
    let take = || job.with_part(|transfers, _, _| transfers.transfers.get_mut(&group)?.prepared.take());
    take();
    job.wait(Event::Prepared(group).or_until(job.now_ns() + timeout_ns)).await;
    take()
}

/// Waits until the leader has answered all that it accepted before its input stopped. Returns false after a timeout.
async fn settle(job: &Job<impl HasPart<LeaderTransfers>>, group: u32) -> bool {
    let (mut deadline_ns, mut last, mut busy_at_work) = (job.now_ns() + STEP_TIMEOUT_NS, None, None);
    job.wait(Event::Commit).await;
    loop {
        let now_ns = job.now_ns();
        let awaited = job.with_streams(|raft, replicas| {
            // Only this leader can respond to a long entry, and the next one could not lead before its end either.
            if busy_at_work.is_some_and(|work| work != replicas.work_of(group)) {
                deadline_ns = now_ns + STEP_TIMEOUT_NS;
            }
            busy_at_work = replicas.is_busy(group).then(|| replicas.work_of(group));
            let status = raft.status(group, now_ns)?;
            let has_queued = replicas.get(group).is_some_and(|replica| replica.has_queued());
            last = last.or((!has_queued).then_some(status.last));
            let is_behind = last.is_none_or(|last| status.applied < last);
            busy_at_work.map(|_| Event::Free(group)).or(is_behind.then_some(Event::Advanced(group)))
        });
        match awaited {
            Some(event) if now_ns < deadline_ns => job.wait(event.or_until(deadline_ns)).await,
            _ => return awaited.is_none(),
        }
    }
}

fn republishes(replicas: &Replicas, group: u32) -> bool {
    replicas.get(group).is_some_and(|replica| replica.stream().config().republish.is_some())
}

/// Returns false if Raft cannot transfer the leadership.
fn hand_over(raft: &mut Raft, group: u32, node: u32, offline: &[u32], now_ns: u64) -> bool {
    raft.release_leaving_leader(group, now_ns)
        || pick_transferee(raft, group, node, offline, now_ns)
            .is_some_and(|to| raft.transfer_leadership(group, to, now_ns).is_ok())
}
