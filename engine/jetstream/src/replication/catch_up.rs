//! The disk space that a leader spends on followers that catch up, and the log line for one that it gives up.

use natsfleet_streams::raft::GiveUpCause;

use crate::replicas::table::Replicas;
use crate::storage::wal::Raft;

const MIB: u64 = 1 << 20;
const SECOND_NS: u64 = 1_000_000_000;
/// The retained log may take this many times `max_file_store`. A follower that can catch up needs less log than its
/// stream's size, and the same segments may hold as much again of other streams.
const STORE_MULTIPLE: u64 = 2;

/// Lets the retained log take half of the space that publishes could use without it. They have `spare_bytes` now.
pub(crate) fn limit_retention(raft: &mut Raft, replicas: &Replicas, spare_bytes: u64) {
    let half = spare_bytes.saturating_add(raft.excess_wal_bytes()) / 2;
    raft.set_retention_limit(half.min(replicas.quotas().file_bytes_max().saturating_mul(STORE_MULTIPLE)));
}

pub(crate) fn describe_give_up(replicas: &Replicas, group: u32, node: u32, cause: GiveUpCause) -> String {
    let name = replicas.get(group).map(|replica| format!("stream {:?}", replica.stream().setup().name));
    let reason = match cause {
        GiveUpCause::Stalled { after_ns } => format!("it has stored nothing for {} s", after_ns / SECOND_NS),
        GiveUpCause::DiskLimit { bytes_max } => format!(
            "the WAL has reached its limit of {} MiB of extra disk space; free space, raise max_file_store or slow the \
             publishers",
            bytes_max.div_ceil(MIB)
        ),
        GiveUpCause::EntryLimit { entries_max } => {
            format!("this node has reached its limit of {entries_max} retained log entries; slow the publishers")
        }
        GiveUpCause::Unreadable => "a part of that log is unreadable".into(),
    };
    let name = name.unwrap_or_else(|| format!("group {group}"));
    format!("{name} no longer keeps its log for the replica on node {node}, which may need another copy: {reason}")
}
