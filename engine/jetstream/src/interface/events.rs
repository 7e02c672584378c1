//! What the stream worker reports to the control plane.

use natsfleet_streams::api::{ApiError, CommandReply, Notification, QueryReply, SequenceRange};

use super::OperationReply;

/// An event of the stream worker. Events are delivered in order.
#[derive(Debug)]
pub enum StreamEvent {
    /// An operation, a command or a query has succeeded.
    RequestCompleted { request_id: u64, reply: Reply },
    /// An operation, a command or a query has failed.
    RequestFailed { request_id: u64, error: ApiError },
    /// The meta group has committed an entry.
    MetaEntryCommitted { index: u64, data: Vec<u8> },
    /// A snapshot from the meta leader replaces this node's meta state up to `index`. The control plane confirms it with
    /// `MetaStored` once it is on disk.
    MetaSnapshotReceived { index: u64, state: Vec<u8> },
    /// This node's role in a group, the leader or the term has changed. `leader` is 0 if it is unknown. A new leader
    /// reports its role only after it has applied all earlier committed entries.
    RoleChanged { group: u32, role: RoleName, leader: u32, term: u64 },
    /// This node has begun to transfer its leadership, and awaits `CompleteTransfer`; or it has given up and leads on.
    TransferChanged { group: u32, is_active: bool },
    /// A stream that republishes has sent its last output. Its transfer awaits a flush and a second `CompleteTransfer`.
    TransferSettled { group: u32 },
    /// A membership change has completed. Only the leader reports it.
    MembershipChanged { group: u32, change_id: u64, nodes: Vec<u32> },
    /// Something has happened in a stream or one of its consumers.
    StreamNotified { group: u32, notification: Notification },
    /// Something has happened to this node's replica of a group.
    IncidentReported { group: u32, incident: Incident },
    /// The log should carry a warning.
    StorageWarning { text: String },
    /// The WAL cannot be written, or is writable again if `error` is empty.
    WalStatusChanged { error: String },
}

/// The result of a request.
#[derive(Debug)]
pub enum Reply {
    Operation(OperationReply),
    Command(CommandReply),
    Query(QueryReply),
}

/// This node's role in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoleName {
    Leader,
    Follower,
    NonMember,
}

/// The type of an incident. Each names the fields that it sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IncidentKind {
    /// The group has resumed from this replica, whose log ends at `last`. Entries from `index` on are lost.
    Recovered,
    /// The only replica had a sync interval when the node stopped uncleanly.
    UnsyncedTail,
    /// This replica of the meta group has another history than the leader.
    Diverged,
    /// Files were set aside in `path`, for this `reason`.
    Quarantined,
    /// The replicas have different content at `index`.
    ReplicasDiffer,
    /// Some files or messages are unreadable, for this `reason`.
    DamageFound,
    /// Another replica has supplied the `messages` of the block at `path`.
    Repaired,
    /// No replica could supply these `messages`, whose sequences are in `ranges`.
    Lost,
    /// The entry at `index` has a format that this release does not know.
    UnknownFormat,
    /// The replica has stopped before the entry at `index`, for this `reason`.
    Stopped,
    /// The WAL can shrink once the control plane has stored the meta state.
    CheckpointWanted,
    /// All files are encrypted with the newest key.
    Reencrypted,
    /// The replica answers direct gets again.
    Readable,
    /// The replica cannot answer direct gets.
    Unreadable,
}

/// A health or recovery event in a local replica. `last` and `index` are Raft indexes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Incident {
    pub kind: IncidentKind,
    // The remaining fields are optional in Python.
    pub last: u64,
    pub index: u64,
    pub reason: String,
    pub path: String,
    pub messages: u64,
    pub ranges: Vec<SequenceRange>,
    pub is_leader: bool,
}

impl IncidentKind {
    /// Returns an incident of this kind that has no other field set.
    pub(crate) fn bare(self) -> Incident {
        let (reason, path, ranges) = Default::default();
        Incident { kind: self, last: 0, index: 0, reason, path, messages: 0, ranges, is_leader: false }
    }
}
