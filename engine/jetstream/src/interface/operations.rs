//! The requests to the stream worker that concern its Raft groups, its files and its limits.

use std::collections::BTreeMap;

use natsfleet_streams::api::{Storage, StoredObject, StreamConfig, StreamSetup, StreamState, TierView};
use natsfleet_streams::raft::{PeerId, Seat};
use natsfleet_streams::stream::{BatchLimits, InfoTemplate, NamedPeer};

use super::{
    ArchiveChunk, DiskWaitTotals, EncryptionProgress, NodeStatus, ObjectRequest, QuotaUse, RaftStatus, ReplicaProblem,
    StoredBytes, StreamCounts, SurveyStep,
};
use crate::storage::encryption::DataKey;

/// A request to the stream worker. Accounts, groups and nodes are named by their IDs.
#[derive(Debug)]
pub enum Operation {
    /// Opens a stream, or creates it with `config`. A `RoleChanged` event follows the reply.
    OpenStream {
        setup: Box<StreamSetup>,
        config: Box<StreamConfig>,
        placement: Placement,
    },
    /// Removes a stream and all its local data.
    RemoveStream {
        group: u32,
    },
    /// Quarantines the local replica of a stream if it holds messages. The caller must then remove the stream.
    Quarantine {
        group: u32,
        reason: String,
    },
    /// Gets the timestamp of the last message that the local replica has stored, also if that is not open. The reply is 0 if
    /// the replica is empty or unreadable, or if the timestamp is in the future.
    LastMessageTime {
        group: u32,
    },
    /// Reads about `bytes` of the messages from `first` to `last`, in backup format.
    Archive {
        group: u32,
        first: u64,
        last: u64,
        bytes: usize,
        /// The capture to read in place of the present messages.
        capture: Option<u64>,
        /// The capture may give up its messages before this sequence.
        passed_seq: u64,
    },
    /// Frees what a capture holds, if the stream has it.
    ReleaseCapture {
        group: u32,
        id: u64,
    },
    /// Stores messages from a backup. The reply is the number of bytes that were consumed as complete entries.
    Restore {
        group: u32,
        entries: Vec<u8>,
        /// The system account has asked, so the account's storage limit does not apply.
        is_granted: bool,
    },

    /// Sets the nodes that are assigned to a stream. Recovery waits for all of them.
    Assign {
        group: u32,
        nodes: Vec<u32>,
    },
    /// Sets the nodes that the operator has removed. Recovery does not wait for them.
    SetRemoved {
        nodes: Vec<u32>,
    },
    /// Lets a later `ChangeMembers` with this `change_id` make the holders of `seats` voters, although they are down.
    Excuse {
        group: u32,
        change_id: u64,
        seats: Vec<Seat>,
    },
    /// Changes the members of a group that this node leads. Change IDs start at 1 in each group, and repeating a change is
    /// harmless. `MembershipChanged` reports its completion.
    ChangeMembers {
        group: u32,
        change_id: u64,
        nodes: Vec<u32>,
    },
    /// Starts to transfer leadership to `node`, or to the most up-to-date follower if it is 0. `TransferChanged` follows if
    /// there is such a follower.
    TransferLeadership {
        group: u32,
        node: u32,
    },
    /// Continues a transfer after the group's input has stopped, or its output was flushed. With `forwards_pulls`, the
    /// group's claims are suspended, and its open pull requests go to the next leader. The routes or the processes of the
    /// `offline` nodes have ended, which Raft notices only after an election timeout.
    CompleteTransfer {
        group: u32,
        forwards_pulls: bool,
        offline: Vec<u32>,
    },
    /// With an `account`, has the direct gets that this node can no longer answer forwarded to the group's leader, even after
    /// the replica's removal. Without one, ends that.
    ForwardGets {
        group: u32,
        account: Option<u32>,
    },
    /// Confirms with a quorum that this node still leads the group. A partitioned node can consider itself the leader after
    /// the others have elected a new one.
    ConfirmLeadership {
        group: u32,
    },
    /// Like `ConfirmLeadership`, but succeeds at once while this node holds the leader's lease.
    CheckLease {
        group: u32,
    },
    /// For `for_ns`, allows the group to recover as soon as `quorum` of its nodes respond.
    Rescue {
        group: u32,
        quorum: usize,
        for_ns: u64,
    },

    /// Bootstraps the meta group with this node as its only voter. Send `MetaStored` first if a meta state exists.
    CreateMeta {},
    /// Asks to join the meta group, which some of `nodes` host, and to receive its state.
    JoinMeta {
        nodes: Vec<u32>,
    },
    /// Drops this node's replica of the meta group.
    LeaveMeta {},
    /// Proposes a meta entry, which `MetaEntryCommitted` reports. The request gets no reply, but it fails if the entry may
    /// never commit because this node is not the leader any more.
    ProposeMeta {
        data: Vec<u8>,
    },
    /// Reports that the control plane has persisted `state`, which covers the entries up to `index`. The first one starts
    /// the replay of the entries in the WAL.
    MetaStored {
        index: u64,
        state: Vec<u8>,
    },
    /// Sets the ID of the meta group. Raft packets with another ID are ignored.
    SetMetaId {
        meta_id: u64,
    },

    /// Sets the stored format, which decides how leaders propose entries and whether WAL writes may overlap.
    SetFormat {
        version: u8,
    },
    /// Sets whether streams may have a sync interval, and whether gets are answered locally unless a stream chooses.
    SetGuarantees {
        allows_sync_intervals: bool,
        reads_locally: bool,
    },
    /// Syncs every entry before it is acknowledged from now on, because the node is about to stop.
    EndSyncIntervals {},
    /// Replaces the data keys. Files are rewritten with the last one, and the incident `reencrypted` reports the end.
    SetKeys {
        keys: Vec<DataKey>,
    },
    /// Sets an account's storage limits, or the server's if there is no `account`.
    SetLimits {
        account: Option<u32>,
        limits: StorageLimits,
    },
    /// Sets the batch limits of the streams that this node leads.
    SetBatchLimits {
        limits: BatchLimits,
    },
    /// Limits the bytes in flight to all followers that are catching up. 0 means no limit.
    SetCatchUpLimit {
        max_bytes: usize,
    },
    /// Applies a memory budget. Without `streams_bytes`, only the reported size of memory streams is limited.
    SetMemoryLimits {
        streams_bytes: Option<u64>,
        cache_bytes: usize,
        uncommitted_bytes: usize,
        index_bytes: usize,
    },
    /// Sets the streams that have a replica on a node which is low on memory. They refuse new subjects.
    SetLowMemory {
        groups: Vec<u32>,
    },
    /// Sets the sizes of streams by group, as their leaders have reported them. A stream without a size is removed.
    SetRemoteUsage {
        streams: BTreeMap<u32, Option<StreamUsage>>,
    },
    /// Waits until a stream that this node leads in an account with storage limits has changed size. The reply has the
    /// sizes by group, and none for a stream that this node no longer reports.
    AwaitUsage {},

    /// Sets how all tiers are used. Until then, the worker makes no requests to them. See `docs/design/tiers.md`.
    SetTiers {
        /// Names the cluster's folder in each tier. While it is 0, nothing is uploaded or deleted.
        owner: u64,
        /// The accounts that have reached their limit for tiered bytes. Their objects are still rewritten and deleted.
        full_accounts: Vec<u32>,
        /// The size of the messages in one object, or 0 for 16 MiB.
        object_bytes: u64,
        /// How long the messages that are past `keep_local` wait for their object to fill.
        upload_delay_ns: i64,
        /// How long a retired object stays for the readers of replicas that lag. A secure delete does not wait.
        delete_delay_ns: i64,
    },
    /// Waits until there are requests to the tiers.
    AwaitObjectRequests {},
    /// Reports the end of a request to a tier. It has succeeded if `error` is empty.
    FinishObjectRequest {
        id: u64,
        /// The result of a get.
        data: Vec<u8>,
        error: String,
        /// The tier has answered a get that the object does not exist.
        is_missing: bool,
    },
    /// Has a stream that this node leads retire its objects. All its nodes must have reported this number as `recalled`.
    DetachTier {
        group: u32,
        recalled: u64,
    },
    /// Gets those of the `names` in a stream's folder that may be deleted. Any replica's answer is right, and stays so.
    FindOrphans {
        group: u32,
        names: Vec<String>,
    },
    /// Gets the objects that a stream reads from.
    ListObjects {
        group: u32,
    },
    /// Gets the state of each open stream that names a tier or still has objects, by group.
    TierStatuses {},

    /// Revokes all grants, and sets the fields of audit advisories and the limits on each account's waiting reads.
    ConfigureReads {
        server: String,
        domain: String,
        seed: u64,
        info_limit: usize,
        request_limit: usize,
    },
    GrantReads(Box<GrantReads>),
    /// Revokes the grant for a consumer, or for the stream and all its consumers if `consumer` is empty.
    RevokeReads {
        account: u32,
        stream: String,
        consumer: String,
    },

    /// Gets this node's view of a group.
    GroupStatus {
        group: u32,
    },
    /// Gets this node's view of those `groups` that it is a member of.
    GroupStatuses {
        groups: Vec<u32>,
    },
    /// Gets disk statistics and, `with_groups`, the Raft state of every replica.
    Status {
        with_groups: bool,
    },
    /// Lists the unhealthy replicas by group.
    Inspect {},
    /// Gets the progress of the rewrite after `SetKeys`.
    EncryptionStatus {},
    /// Gets the message, byte and consumer counts of each open stream, by group.
    Counters {},
    /// Does one step of the survey of all streams, from `group` and after its consumer `after`. It describes up to `views`
    /// troubled consumers.
    Survey {
        group: u32,
        after: String,
        views: usize,
    },
    /// Gets the storage limits of the node and of accounts that are nearly reached.
    NearQuotas {},
    /// Gets what is wrong with the node's system clock, or an empty string.
    ClockProblem {},
    /// Gets the time with which the node stamps messages, in nanoseconds.
    NodeTime {},
    /// Gets the time of the majority in nanoseconds if that is beyond doubt and the system clock differs, and otherwise 0.
    OverrulingTime {},
    /// Tells a leafnode the present time of its hub, which it uses while it is unsure of its own clock.
    HearHub {
        time_ns: i64,
    },
    /// Gets whether a majority has confirmed a time, or the node has heard the clocks of this many other nodes.
    IsClockChecked {
        peers: u32,
    },
    /// Gets whether a replica has applied `index`, and no file or object has a message that it has securely deleted.
    IsErased {
        group: u32,
        index: u64,
    },
    /// Has the WAL purged of a stream that goes on at other nodes. The caller must then remove the stream.
    ForgetStream {
        group: u32,
    },
    /// Gets whether the WAL has no entry of a stream that is on other nodes, and starts to purge it if it may.
    IsForgotten {
        group: u32,
    },
    /// Gets how long background reads and writes have waited for a thread.
    DiskWaits {},
    /// Gets the bytes in this node's replicas, by each account that has any.
    LocalUsage {},
    /// Gets the stored bytes of those `groups` that are open.
    StreamSizes {
        groups: Vec<u32>,
    },
    /// Gets the states of those `groups` that are open, and for which this node holds the leader's lease.
    StreamStates {
        groups: Vec<u32>,
    },
}

/// The result of the operation with the same name. The others have none.
#[derive(Debug)]
pub enum OperationReply {
    Done(()),
    Archive(ArchiveChunk),
    Restore(usize),
    AwaitUsage(BTreeMap<u32, Option<u64>>),
    AwaitObjectRequests(Vec<ObjectRequest>),
    FindOrphans(Vec<String>),
    ListObjects(Vec<StoredObject>),
    TierStatuses(BTreeMap<u32, TierView>),
    GroupStatus(RaftStatus),
    GroupStatuses(BTreeMap<u32, RaftStatus>),
    Status(Box<NodeStatus>),
    Inspect(BTreeMap<u32, ReplicaProblem>),
    EncryptionStatus(EncryptionProgress),
    Counters(BTreeMap<u32, StreamCounts>),
    Survey(SurveyStep),
    NearQuotas(Vec<QuotaUse>),
    ClockProblem(String),
    NodeTime(i64),
    OverrulingTime(i64),
    LastMessageTime(i64),
    IsClockChecked(bool),
    IsErased(bool),
    IsForgotten(bool),
    DiskWaits(DiskWaitTotals),
    LocalUsage(BTreeMap<u32, StoredBytes>),
    StreamSizes(BTreeMap<u32, u64>),
    StreamStates(BTreeMap<u32, StreamState>),
}

/// Lets the engine answer a stream's message gets while this node leads it in `term`.
/// See `docs/design/messages.md#the-jetstream-api`.
///
/// With a `template`, it also answers the info of `consumer`, or of the stream if that is empty.
#[derive(Debug)]
pub struct GrantReads {
    pub account: u32,
    pub account_name: String,
    pub stream: String,
    pub group: u32,
    pub term: u64,
    pub peers: Vec<NamedPeer>,
    pub consumer: String,
    pub template: Option<InfoTemplate>,
}

/// The nodes that host a stream.
#[derive(Debug, Clone, Default)]
pub struct Placement {
    /// The voters at group creation, as `peer_id` returned them on each node.
    pub initial_voters: Vec<PeerId>,
    /// Node IDs of the current members.
    pub nodes: Vec<u32>,
    /// The initial voters start with a leader, without an election.
    pub has_first_leader: bool,
    // The remaining fields are optional in Python.
    /// The peer IDs that are reserved for nodes which may not have opened the stream yet.
    pub seats: Vec<Seat>,
}

/// Byte limits by storage type. A limit that is absent means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StorageLimits {
    pub memory: Option<u64>,
    pub file: Option<u64>,
    // The remaining fields are optional in Python.
    /// The replica count of the account's streams that are limited, or 0 for all of them.
    pub tier: usize,
}

impl StorageLimits {
    pub(crate) fn limit_for(&self, storage: Storage) -> u64 {
        let limit = match storage {
            Storage::Memory => self.memory,
            Storage::File => self.file,
        };
        limit.unwrap_or(u64::MAX)
    }
}

/// The size of one replica of a stream, and the quota that it counts against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamUsage {
    pub account: u32,
    pub replicas: i64,
    pub storage: Storage,
    pub bytes: u64,
    // The remaining fields are optional in Python.
    pub consumers: u64,
}
