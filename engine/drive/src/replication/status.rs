//! Raft status and health reports for the control plane, as JSON.

use natsfleet_streams::raft::{Role, Unhealthy};
use serde_json::{json, Value};

use crate::replicas::direct_gets::ReadCounters;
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
fn standalone_status(raft: &Raft, applied: u64) -> Value {
    let me = raft.peer_id().node;
    let none: [u32; 0] = [];
    json!({"leader": me, "term": 1, "commit": applied, "applied": applied, "voters": [me], "others": none})
}

/// Returns the status of the local replica, including follower progress on a leader.
pub(crate) fn group(raft: &Raft, replicas: &Replicas, meta: &MetaGroup, group: u32, now_ns: u64) -> Option<Value> {
    let Some(view) = raft.status(group, now_ns) else {
        return replicas.get(group).map(|replica| standalone_status(raft, replica.stream().applied()));
    };
    let applied = replicas.get(group).map_or_else(|| meta.applied(), |replica| replica.stream().applied());
    let others = view.followers.iter().map(|other| {
        json!({
            "node": other.peer.node, "lag": other.lag, "silent_ns": other.inactive_ns, "alive": other.alive,
            "current": other.current,
        })
    });
    Some(json!({
        "leader": leader(raft, raft.role(group)),
        "term": view.term,
        "commit": view.commit,
        "applied": applied,
        "floor": view.compacted,
        "last": view.last,
        "last_term": view.last_term,
        "vote": view.vote,
        "is_wanted": view.is_assigned,
        "is_changing": view.is_changing,
        "voters": view.voters.iter().map(|peer| peer.node).collect::<Vec<_>>(),
        "others": others.collect::<Vec<_>>(),
    }))
}

/// Returns the status of all replicas and of the disk.
pub(crate) fn node(raft: &mut Raft, replicas: &Replicas, meta: &MetaGroup, reads: &ReadCounters, now_ns: u64) -> Value {
    let groups = replicas.iter().map(|(id, _)| id).chain([META]);
    let groups: Value =
        groups.filter_map(|id| Some((id.to_string(), group(raft, replicas, meta, id, now_ns)?))).collect();
    let (total, free) = raft.files().disk().map_or((0, 0), |disk| (disk.total, disk.free));
    let wal = raft.files();
    let disk = json!({
        "total_bytes": total, "free_bytes": free, "wal_bytes": wal.bytes(), "fsync": wal.fsync_latency.to_json(),
    });
    json!({"groups": groups, "disk": disk, "reads": reads})
}

/// Returns the unhealthy replicas, each with a reason.
pub(crate) fn unhealthy(raft: &Raft, replicas: &Replicas, now_ns: u64) -> Value {
    let unhealthy = raft.unhealthy(now_ns).map(|(group, cause)| match cause {
        Unhealthy::NoLeader => (group, "no_leader"),
        Unhealthy::NotVoter => (group, "not_voter"),
        Unhealthy::Behind => (group, "behind"),
    });
    let damaged = replicas.damaged().iter().map(|group| (*group, "damaged"));
    let repairing = replicas.repairing().iter().filter_map(|&group| match replicas.get(group)?.stream() {
        stream if stream.is_corrupt() => Some((group, "damaged")),
        stream => stream.store().read_error().map(|_| (group, "read_errors")),
    });
    let failed = replicas.iter().filter_map(|(group, replica)| match replica {
        _ if replica.is_stopped() => Some((group, "stopped")),
        _ => replica.is_unwritable().then_some((group, "unwritable")),
    });
    unhealthy.chain(damaged).chain(repairing).chain(failed).map(|(group, cause)| (group.to_string(), cause)).collect()
}
