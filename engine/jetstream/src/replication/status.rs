//! Raft status and health reports for the control plane.

use std::collections::BTreeMap;

use natsfleet_streams::raft::{Role, Unhealthy};
use natsfleet_streams::store::IndexCache;

use crate::interface::{DiskStatus, FollowerStatus, NodeStatus, RaftStatus, ReadCounters, ReplicaProblem};
use crate::replicas::table::Replicas;
use crate::replication::meta::MetaGroup;
use crate::storage::wal::{Raft, META};

/// Returns the leader's node ID according to `role`, or 0 if unknown.
pub(crate) fn leader(raft: &Raft, role: Option<Role>) -> u32 {
    match role {
        Some(Role::Leader) => raft.peer_id().node,
        Some(Role::Follower(Some(leader))) => leader.node,
        _ => 0,
    }
}

/// Presents an unreplicated memory stream as a single-voter group.
fn standalone_status(raft: &Raft, applied: u64) -> RaftStatus {
    let me = raft.peer_id().node;
    RaftStatus { leader: me, term: 1, commit: applied, applied, voters: vec![me], is_voter: true, ..Default::default() }
}

/// Returns the status of the local replica, including follower progress on a leader.
pub(crate) fn group(raft: &Raft, replicas: &Replicas, meta: &MetaGroup, group: u32, now_ns: u64) -> Option<RaftStatus> {
    let Some(view) = raft.status(group, now_ns) else {
        return replicas.get(group).map(|replica| standalone_status(raft, replica.stream().applied()));
    };
    let followers = view.followers.iter().map(|follower| FollowerStatus {
        node: follower.peer.node,
        lag: follower.lag,
        inactive_ns: follower.inactive_ns,
        alive: follower.alive,
        current: follower.current,
        catch_up: follower.catch_up,
    });
    Some(RaftStatus {
        leader: leader(raft, raft.role(group)),
        term: view.term,
        vote: view.vote,
        commit: view.commit,
        applied: replicas.get(group).map_or_else(|| meta.applied, |replica| replica.stream().applied()),
        compacted: view.compacted,
        last: view.last,
        last_term: view.last_term,
        voters: view.voters.iter().map(|peer| peer.node).collect(),
        followers: followers.collect(),
        is_changing: view.is_changing,
        is_assigned: view.is_assigned,
        is_voter: view.voters.contains(&view.me),
    })
}

/// Returns the status of all replicas and of the disk.
pub(crate) fn node(
    raft: &mut Raft,
    replicas: Option<&Replicas>,
    meta: &MetaGroup,
    reads: ReadCounters,
    indexes: &IndexCache,
    now_ns: u64,
) -> NodeStatus {
    let describe = |replicas: &Replicas| {
        let ids = replicas.iter().map(|(id, _)| id).chain([META]);
        ids.filter_map(|id| Some((id, group(raft, replicas, meta, id, now_ns)?))).collect()
    };
    let groups = replicas.map(describe).unwrap_or_default();
    let wal = raft.files();
    let (total_bytes, free_bytes) = wal.disk().map_or((0, 0), |disk| (disk.total, disk.free));
    let disk = DiskStatus {
        total_bytes,
        free_bytes,
        wal_bytes: wal.bytes(),
        fsync: wal.fsync_latency.clone(),
        index_cache_bytes: indexes.used_bytes() as u64,
        index_loads: indexes.loads(),
    };
    NodeStatus { groups, disk, reads }
}

/// Returns the unhealthy replicas, each with a reason.
pub(crate) fn unhealthy(
    raft: &Raft,
    replicas: &Replicas,
    is_opening: impl Fn(u32) -> bool,
    now_ns: u64,
) -> BTreeMap<u32, ReplicaProblem> {
    let unhealthy = raft.unhealthy(now_ns).map(|(group, cause)| match cause {
        Unhealthy::NoLeader if is_opening(group) => (group, ReplicaProblem::Behind),
        Unhealthy::NoLeader => (group, ReplicaProblem::NoLeader),
        Unhealthy::NotVoter => (group, ReplicaProblem::NotVoter),
        Unhealthy::Behind => (group, ReplicaProblem::Behind),
        Unhealthy::NoCommits => (group, ReplicaProblem::NoCommits),
        Unhealthy::NoEntries => (group, ReplicaProblem::NoEntries),
    });
    let damaged = replicas.damaged.iter().map(|group| (*group, ReplicaProblem::Damaged));
    let repairing = replicas.repairing().iter().filter_map(|&group| match replicas.get(group)?.stream() {
        stream if stream.is_corrupt() => Some((group, ReplicaProblem::Damaged)),
        stream => stream.store().read_error().map(|_| (group, ReplicaProblem::ReadErrors)),
    });
    let failed = replicas.iter().filter_map(|(group, replica)| match replica {
        _ if replica.is_stopped => Some((group, ReplicaProblem::Stopped)),
        _ => replica.is_unwritable().then_some((group, ReplicaProblem::Unwritable)),
    });
    // Raft counts the entries that a busy stream is still applying as applied.
    let waits_to_lead = |&group: &u32| {
        raft.role(group) == Some(Role::Leader) && replicas.get(group).is_some_and(|replica| !replica.is_leader())
    };
    let waiting = replicas.paused().into_iter().filter(waits_to_lead).map(|group| (group, ReplicaProblem::Behind));
    unhealthy.chain(waiting).chain(damaged).chain(repairing).chain(failed).collect()
}
