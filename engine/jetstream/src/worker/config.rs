//! Stream worker configuration.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use crate::storage::encryption::Keys;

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
