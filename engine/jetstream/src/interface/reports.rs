//! The results of the operations that read the stream worker's state.

use std::collections::BTreeMap;

use natsfleet_streams::api::{LimitUse, StreamSurvey};
use natsfleet_streams::raft::CatchUpStatus;

use super::LatencyReport;

/// Messages in backup format.
#[derive(Debug)]
pub struct ArchiveChunk {
    /// The sequence to continue from, or 0 at the end.
    pub next_seq: u64,
    /// Complete archive entries.
    pub data: Vec<u8>,
}

/// This node's view of a Raft group.
#[derive(Debug, Default)]
pub struct RaftStatus {
    // The remaining fields are optional in Python.
    /// The leader's node ID, or 0 if it is unknown.
    pub leader: u32,
    pub term: u64,
    pub vote: u32,
    pub commit: u64,
    pub applied: u64,
    /// The entries up to this index are no longer in the log.
    pub compacted: u64,
    pub last: u64,
    pub last_term: u64,
    pub voters: Vec<u32>,
    /// Only the leader knows its followers.
    pub followers: Vec<FollowerStatus>,
    pub is_changing: bool,
    pub is_assigned: bool,
    /// Whether this replica votes under its present peer ID. One that has lost entries does not, until it has caught up.
    pub is_voter: bool,
}

/// The leader's view of a follower.
#[derive(Debug)]
pub struct FollowerStatus {
    pub node: u32,
    /// The number of log entries that it lacks.
    pub lag: u64,
    pub inactive_ns: u64,
    pub alive: bool,
    pub current: bool,
    // The remaining fields are optional in Python.
    pub catch_up: Option<CatchUpStatus>,
}

/// The state of all replicas, by group, and of the disk.
#[derive(Debug)]
pub struct NodeStatus {
    pub groups: BTreeMap<u32, RaftStatus>,
    pub disk: DiskStatus,
    pub reads: ReadCounters,
}

/// The size of the file system and of the WAL, the latency of its fsyncs, and the use of the index cache.
#[derive(Debug)]
pub struct DiskStatus {
    pub total_bytes: u64,
    pub free_bytes: u64,
    pub wal_bytes: u64,
    pub fsync: LatencyReport,
    pub index_cache_bytes: u64,
    pub index_loads: u64,
}

/// The findings by group. Unless `group` is 0, the survey continues there, after the consumer `after`.
#[derive(Debug, Default)]
pub struct SurveyStep {
    pub streams: BTreeMap<u32, StreamSurvey>,
    pub group: u32,
    pub after: String,
}

/// The use of an account's storage limit, or of the node's.
#[derive(Debug)]
pub struct QuotaUse {
    pub account: Option<u32>,
    pub usage: LimitUse,
}

/// The direct gets that got no linearizable answer, by cause.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReadCounters {
    pub no_leader: u64,
    pub mirror: u64,
    pub refused: u64,
}

/// Why a replica is unhealthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaProblem {
    NoLeader,
    NotVoter,
    Behind,
    NoCommits,
    NoEntries,
    Damaged,
    ReadErrors,
    Stopped,
    Unwritable,
}

/// How far the files are rewritten with the newest key, and how many have failed authentication.
#[derive(Debug)]
pub struct EncryptionProgress {
    pub is_pending: bool,
    pub streams_pending: usize,
    pub authentication_failures: u64,
}

/// The figures that totals need from each of many streams. No file is read for them.
#[derive(Debug)]
pub struct StreamCounts {
    pub messages: u64,
    pub bytes: u64,
    pub consumer_count: usize,
}

/// Stored message bytes by storage type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoredBytes {
    pub memory: u64,
    pub file: u64,
}

/// The totals of an account's streams with one replica count that this node leads. Bytes are those of one replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TierUsage {
    pub replicas: i64,
    pub memory: u64,
    pub file: u64,
    pub consumers: u64,
    /// The wrapping sum of `group_hash` over the streams. It shows whether the nodes have counted each stream once.
    pub checksum: u64,
}
