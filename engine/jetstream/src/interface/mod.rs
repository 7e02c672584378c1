//! What the control plane asks of the stream worker, and what the worker reports.
//!
//! `spec/generate.py` derives the Python classes from these types.

mod events;
mod objects;
mod operations;
mod reports;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

pub use events::{Incident, IncidentKind, Reply, RoleName, StreamEvent};
pub use objects::{ObjectAction, ObjectRequest};
pub use operations::{GrantReads, Operation, OperationReply, Placement, StorageLimits, StreamUsage};
pub use reports::{
    ArchiveChunk, DiskStatus, EncryptionProgress, FollowerStatus, NodeStatus, QuotaUse, RaftStatus, ReadCounters,
    ReplicaProblem, StoredBytes, StreamCounts, SurveyStep, TierUsage,
};

use crate::storage::encryption::Keys;
pub use crate::storage::latency::LatencyReport;
pub use crate::storage::task_pool::DiskWaitTotals;
pub use crate::storage::wal::META;

/// Configuration of a stream worker.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// The store directory, which holds the WAL and the stream files.
    pub directory: PathBuf,
    /// How long acknowledged data may go without an fsync. Zero means fsync before every ack.
    pub sync_interval: Duration,
    /// Node ID. Must be non-zero and unique in the cluster.
    pub number: u32,
    /// The account that carries Raft packets.
    pub system_account: u32,
    /// Subject prefix of Raft packets. The receiver's node ID is appended.
    pub raft_prefix: String,
    /// Limits on the size and number of messages waiting to be stored. Further publishes are rejected.
    pub pending_max: (Option<usize>, Option<usize>),
    /// The number of stream workers.
    pub workers: NonZeroUsize,
    /// Keys for encryption at rest.
    pub keys: Keys,
}
