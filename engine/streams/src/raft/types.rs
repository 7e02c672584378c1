//! Input and output types of `MultiRaft`.

use std::sync::Arc;

use crate::wal::{FileError, PayloadFile};

/// Identifies a Raft group: one stream with its consumers, or the meta group (0). IDs are never reused.
pub type GroupId = u32;

/// Identifies a group member by node and storage epoch.
///
/// A node that loses log data takes a new storage epoch. The new ID is in no configuration, so the node cannot vote
/// based on state it has lost. The leader adds it back in place of the old ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct PeerId {
    /// Node ID, used to address packets. Must be unique in the cluster.
    pub node: u32,
    /// Changes whenever the node loses log data.
    pub storage_epoch: u32,
}

impl From<u64> for PeerId {
    fn from(number: u64) -> Self {
        Self { node: (number >> 32) as u32, storage_epoch: number as u32 }
    }
}

impl From<PeerId> for u64 {
    fn from(peer: PeerId) -> Self {
        u64::from(peer.node) << 32 | u64::from(peer.storage_epoch)
    }
}

/// Configuration for all groups of a process. The defaults suit a LAN.
#[derive(Debug, Clone)]
pub struct RaftConfig {
    /// This node's ID.
    pub node: u32,
    /// Seed for storage epochs and election timeouts. Must differ on each start.
    pub seed: u64,
    /// WAL segment size.
    pub segment_bytes: u64,
    /// Number of WAL segments to keep; older ones are evicted.
    pub segments_kept: usize,
    /// Maximum fsync delay. With 0, data is synced before it is acknowledged. Otherwise a power failure can lose writes
    /// acknowledged within this interval.
    pub sync_interval_ns: u64,
    /// Interval of leader and node heartbeats.
    pub heartbeat_ns: u64,
    /// A follower campaigns after one to two times this long without a leader.
    pub election_timeout_ns: u64,
    /// A leader stops retaining its log for a follower that has stored nothing for this long.
    pub catch_up_stall_ns: u64,
    /// The limit on the entries of all logs that are retained for followers. Each takes 40 bytes of memory.
    pub retained_entries_max: u64,
    /// Whether a replica with a corrupt log drops its entries at startup. False only for inspecting a stopped node.
    pub fence_on_corruption: bool,
    /// A leader that a membership change removes stays in the joint configuration until `release_leaving_leader`.
    pub holds_leaving_leaders: bool,
}

impl RaftConfig {
    /// Returns the default configuration for a node.
    pub fn new(node: u32, seed: u64) -> Self {
        Self {
            node,
            seed,
            segment_bytes: 64 << 20,
            segments_kept: 8,
            sync_interval_ns: 0,
            heartbeat_ns: 150_000_000,
            election_timeout_ns: 1_000_000_000,
            catch_up_stall_ns: 60_000_000_000,
            retained_entries_max: 4_000_000,
            fence_on_corruption: true,
            holds_leaving_leaders: false,
        }
    }
}

/// Why a command was rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RaftError {
    /// The group does not exist on this node, or the transferee is not a voter.
    Unknown,
    /// This node is not the leader. Holds the leader, if known.
    NotLeader(Option<PeerId>),
    /// The WAL is currently not writable.
    Wal(FileError),
    /// Too much is uncommitted, or a transfer or membership change is in progress. Retry later.
    Busy,
}

/// A replica's role as reported to the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Leader that has delivered all entries of earlier terms and may serve requests.
    Leader,
    /// Follower of the given leader, or without a leader.
    Follower(Option<PeerId>),
    /// Not in the group's configuration; serves no requests.
    NonMember,
}

/// An entry that is durable on a quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedEntry {
    /// Raft group.
    pub group: GroupId,
    /// Log index. Raft's internal entries are not delivered, so there are gaps.
    pub index: u64,
    /// Term in which it was proposed.
    pub term: u64,
    /// The proposed payload.
    pub data: Arc<Vec<u8>>,
}

/// A step in a snapshot transfer to a follower that needs compacted entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotEvent {
    /// On the leader: supply the next chunk with `MultiRaft::send_snapshot_chunk`. Chunk 0 starts a snapshot of the
    /// current state; later chunks continue that snapshot.
    ChunkRequested {
        /// The stream's group.
        group: GroupId,
        /// Receiving follower.
        to: PeerId,
        /// Chunk number.
        number: u32,
    },
    /// On the leader: the snapshot is no longer needed.
    Aborted {
        /// The stream's group.
        group: GroupId,
        /// Receiving follower.
        to: PeerId,
    },
    /// On the follower: the next chunk, in order. Call `MultiRaft::ack_snapshot_chunk` when ready for more; for the
    /// last chunk, once the snapshot is installed and durable. Keep the old state until then, because the leader may
    /// abort.
    ChunkReceived {
        /// The stream's group.
        group: GroupId,
        /// Last log index that the snapshot includes.
        index: u64,
        /// Chunk number; 0 starts a new snapshot.
        number: u32,
        /// Whether this is the final chunk.
        last: bool,
        /// Chunk payload.
        data: Vec<u8>,
    },
}

/// Status of a group as seen by the local replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftStatus {
    /// This replica's peer ID.
    pub me: PeerId,
    /// Current term.
    pub term: u64,
    /// Whether this replica is the leader, even if not serving yet.
    pub is_leader: bool,
    /// Last compacted index; the stream's checkpoint covers it.
    pub compacted: u64,
    /// Highest index known to be committed.
    pub commit: u64,
    /// The last entry that was passed on to be applied.
    pub applied: u64,
    /// Index of the last log entry.
    pub last: u64,
    /// Term of the last log entry.
    pub last_term: u64,
    /// The node that it voted for in this term; 0 for none.
    pub vote: u32,
    /// Whether the latest configuration assigns the group to this node.
    pub is_assigned: bool,
    /// A membership change is not committed yet.
    pub is_changing: bool,
    /// Current voters.
    pub voters: Vec<PeerId>,
    /// The other members. Empty except on the leader.
    pub followers: Vec<FollowerStatus>,
}

/// Status of a follower as seen by the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowerStatus {
    /// The follower's peer ID.
    pub peer: PeerId,
    /// Number of entries it is behind.
    pub lag: u64,
    /// Time since its last message, or since its node's last heartbeat if it is caught up.
    pub inactive_ns: u64,
    /// Whether its node is reachable.
    pub alive: bool,
    /// Whether it is a voter, has responded since its node last reconnected, and lacks only in-flight entries.
    pub current: bool,
    /// Whether its node's disk is full.
    pub is_full: bool,
    /// Its progress, from when it needs a snapshot until it has been sent all committed entries.
    pub catch_up: Option<CatchUpStatus>,
}

/// What a follower that needed a snapshot is receiving.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CatchUpPhase {
    /// Its snapshot has not begun.
    Waiting,
    /// The snapshot.
    Copy,
    /// The entries after the snapshot.
    Log,
}

/// The progress of a follower that needed a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CatchUpStatus {
    /// What it is receiving.
    pub phase: CatchUpPhase,
    /// The number of snapshots that this leader has begun for it.
    pub copies: u32,
    /// How much of the latest snapshot it has stored.
    pub copied_bytes: u64,
    /// The size of that snapshot.
    pub total_bytes: u64,
}

/// Why a leader no longer retains its log for a follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GiveUpCause {
    /// The follower has stored nothing for a while.
    Stalled {
        /// See `RaftConfig::catch_up_stall_ns`.
        after_ns: u64,
    },
    /// The WAL has grown too much.
    DiskLimit {
        /// See `MultiRaft::set_retention_limit`.
        bytes_max: u64,
    },
    /// The retained logs have too many entries.
    EntryLimit {
        /// See `RaftConfig::retained_entries_max`.
        entries_max: u64,
    },
    /// A retained entry cannot be read.
    Unreadable,
}

/// One chunk of a stream snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// Chunk number, starting at 0.
    pub number: u32,
    /// Last log index that the snapshot includes.
    pub index: u64,
    /// Whether this is the final chunk.
    pub last: bool,
    /// Chunk payload.
    pub data: Vec<u8>,
}

/// An event to report to the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// The node stopped uncleanly while a replica acknowledged entries before it synced them.
    UnsyncedTail {
        /// The replica's group.
        group: GroupId,
    },
    /// The WAL is not writable. Proposals are rejected; everything else continues.
    WriteFailed(FileError),
    /// The WAL is writable again.
    Resumed,
    /// Previously synced WAL data is unreadable.
    Corrupt {
        /// Segment number.
        segment: u64,
        /// Start offset.
        from: u64,
        /// End offset, exclusive.
        to: u64,
    },
    /// A torn, unacknowledged write from a power failure was discarded.
    TornWrite {
        /// Segment number.
        segment: u64,
        /// Start offset.
        from: u64,
    },
    /// Entries of a single-replica group are permanently lost.
    EntriesLost {
        /// Affected group.
        group: GroupId,
        /// First lost index.
        first: u64,
        /// Last lost index.
        last: u64,
    },
    /// An unreadable segment was quarantined.
    Quarantined {
        /// Segment number.
        segment: u64,
    },
    /// The group had lost its quorum and resumes from this replica. Entries after `last` may have been lost.
    Recovered {
        /// Affected group.
        group: GroupId,
        /// The last entry that survived.
        last: u64,
    },
    /// This replica may hold entries that its leader lacks. Quarantine its data, then call `MultiRaft::reset_replica`.
    Diverged {
        /// Affected group.
        group: GroupId,
    },
    /// The log is no longer retained for a follower that has not caught up. It may need another snapshot.
    CatchUpGivenUp {
        /// Affected group.
        group: GroupId,
        /// The follower's node.
        node: u32,
        /// Why.
        cause: GiveUpCause,
    },
    /// The process of another node has restarted.
    Restarted {
        /// Node ID.
        node: u32,
    },
    /// The local replica lost data and is waiting to be rebuilt from the other members.
    Fenced {
        /// Affected group.
        group: GroupId,
    },
}

/// A group's committed membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// Raft group.
    pub group: GroupId,
    /// ID of the completed change (see `MultiRaft::change_members`); 0 for the initial configuration. Nodes not named
    /// by this or a later change may remove the group. The leader reports it again when a node rejoins after losing its
    /// log.
    pub change_id: u64,
    /// Current voters.
    pub voters: Vec<PeerId>,
}

/// Output of `MultiRaft::ready`. Process it in this order: snapshots, payload files, committed entries, roles, then
/// the rest.
#[derive(Debug, Default)]
pub struct Ready {
    /// Snapshot transfer events.
    pub snapshots: Vec<SnapshotEvent>,
    /// The payload files that have become durable.
    pub payload_files: Vec<(GroupId, PayloadFile)>,
    /// Entries to apply, in log order per group. A stream ignores indexes that it has already applied.
    pub committed: Vec<CommittedEntry>,
    /// The groups whose state may have changed. Unlike the other lists, each `ready` replaces this one.
    pub advanced: Vec<GroupId>,
    /// Role changes.
    pub roles: Vec<(GroupId, Role)>,
    /// Completed membership changes, reported on the leader.
    pub members: Vec<Membership>,
    /// Groups whose membership change is about to remove this node, their leader. It is first reported with the joint
    /// configuration, so entries that are proposed at once commit before the node steps down.
    pub leaving: Vec<GroupId>,
    /// Results of `MultiRaft::read_index`: group, read ID and the index to apply before the read is linearizable.
    /// `None` if leadership was lost.
    pub reads: Vec<(GroupId, u64, Option<u64>)>,
    /// Groups for which `MultiRaft::is_readable` has changed.
    pub readable_changed: Vec<GroupId>,
    /// Groups that pin old segments. Checkpoint them and call `MultiRaft::set_checkpoint`.
    pub needs_checkpoint: Vec<GroupId>,
    /// Outgoing packets with their destination node.
    pub packets: Vec<(u32, Vec<u8>)>,
    /// Events for the server log and advisories.
    pub notices: Vec<Notice>,
}

/// A group recovered from the WAL at startup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// Raft group.
    pub group: GroupId,
    /// Index of the last log entry.
    pub last: u64,
    /// The voters. Empty if the configuration was lost to corruption or this node was not yet added; the group then
    /// stays idle until `create` or `join` is called again.
    pub members: Vec<PeerId>,
}
