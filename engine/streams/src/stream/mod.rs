//! The stream state machine: publishing, retention and queries.
//!
//! A stream and its consumers form one Raft group. [`Stream::apply`] applies committed entries identically on every
//! replica; only the leader responds and delivers ([`Stream::set_leader`]).
//!
//! The caller must:
//! - Put publishes into an entry unchanged ([`crate::entry::EntryBuilder::push_publishes`]), pass other input to
//!   [`Stream::handle_inbound`], and add [`Effects::propose`] to the next entry.
//! - Call `set_leader(true)` only after all entries of earlier terms are applied.
//! - Apply each committed entry exactly once, in index order.
//! - Reject publishes while [`Stream::write_error`] is set: the WAL would accept them, but blocks cannot be written.
//!   The leader's [`Stream::tick`] retries the write.

mod apply;
mod archive;
mod atomic_batch;
mod checkpoint;
mod clock;
mod commands;
mod compiled_config;
mod config;
mod counters;
mod dedupe;
mod digest;
mod direct_get;
mod dispatch;
mod effects;
mod fast_batch;
pub(crate) mod headers;
mod publish;
mod queries;
mod removal;
mod retention;
mod sourcing;
#[cfg(test)]
pub(crate) mod tests;

pub use clock::CLOCK_STEP_NS;
pub use config::{Discard, RepublishConfig, Retention, Storage, StreamConfig, TransformConfig};
pub use digest::Digest;
pub use effects::{decode_messages, Address, ApiError, Effects, OutgoingMessage};

pub use dispatch::InboundKind;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use natsfleet_core::hash::Rng;

use crate::consumer::{Consumers, RecentDeliveries};
use crate::store::{BlockStorage, StorageError, Store};
use atomic_batch::AtomicBatch;
use compiled_config::CompiledConfig;
use dedupe::Dedupe;
use fast_batch::FastBatch;
use sourcing::{SourceProgress, SourceSubscription};

/// A stream's identity and settings, fixed for the lifetime of the process.
#[derive(Debug, Clone, Default)]
pub struct StreamSetup {
    /// Stream name.
    pub name: String,
    /// The engine's ID of the account in which messages are sent.
    pub account: u32,
    /// Raft group ID; the upper half of every `watch`.
    pub group: u32,
    /// Unique to this run of this process, so that it responds only to its own commands.
    pub process_id: u64,
    /// JetStream domain; empty if none.
    pub domain: String,
    /// Account hash for `$JS.ACK.` subjects with domain and account; empty for the short format.
    pub ack_account: String,
    /// Seed for hashing and non-cryptographic randomness.
    pub seed: u64,
    /// The server's `max_payload`, used as the burst size of rate-limited consumers.
    pub payload_bytes_max: u64,
    /// Whether messages are kept only in memory and lost on exit. `storage: memory` alone does not imply this.
    pub in_memory: bool,
}

/// The result of opening a stream.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OpenReport {
    /// Log index of the checkpoint. Later entries must be applied again.
    pub applied: u64,
    /// Problems found while opening.
    pub warnings: Vec<String>,
}

/// Why a stream cannot be opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpenError {
    /// A required file is corrupt or missing. The replica must be rebuilt from its peers.
    Corrupt(String),
    /// A storage error; a later attempt may succeed.
    Storage(StorageError),
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Corrupt(reason) => f.write_str(reason),
            Self::Storage(fault) => fault.fmt(f),
        }
    }
}

impl std::error::Error for OpenError {}

impl From<StorageError> for OpenError {
    fn from(fault: StorageError) -> Self {
        Self::Storage(fault)
    }
}

/// A stream with its consumers.
#[derive(Debug)]
pub struct Stream<B: BlockStorage> {
    setup: StreamSetup,
    config: StreamConfig,
    compiled: CompiledConfig,
    store: Store<B>,
    consumers: Consumers,
    dedupe: Dedupe,
    /// Expiry time and sequence of each message with a TTL.
    ttl_deadlines: BTreeSet<(i64, u64)>,
    /// Messages up to this sequence never expire, so the `max_age` scan skips them.
    age_exempt_until: u64,
    /// Cached sequence and timestamp of the oldest message.
    oldest: (u64, i64),
    last_msg_id: Vec<u8>,
    /// The replicated clock, taken from entry timestamps.
    time_ns: i64,
    applied: u64,
    /// Log indexes of the last two checkpoints.
    checkpoint_indexes: (u64, u64),
    hash: u64,
    digest: Option<Digest>,
    /// Sequence and timestamp of the first message after the clock was stepped back.
    after_step: (u64, i64),
    /// A message was erased since the last `take_erased`.
    has_erased: bool,
    is_leader: bool,
    /// Delivery is suspended for a leadership transfer.
    transferring: bool,
    /// The router has paused its deliveries until a route catches up.
    paused: bool,
    /// When a time record was last proposed.
    time_proposed_ns: i64,
    /// When failed block writes were last retried.
    last_retry_ns: i64,
    recent_deliveries: RecentDeliveries,
    rng: Rng,
    /// Reusable buffers for rewritten subjects and headers.
    scratch: (Vec<u8>, Vec<u8>),
    /// Open atomic batches, by ID.
    batches: BTreeMap<Vec<u8>, AtomicBatch>,
    /// Open fast batches, by ID.
    fast_batches: BTreeMap<Vec<u8>, FastBatch>,
    /// Progress of the mirror or sources, by source key.
    source_progress: BTreeMap<u64, SourceProgress>,
    source_subscriptions: Vec<SourceSubscription>,
    /// Reusable buffer for sequences that a consumer has released.
    released: Vec<u64>,
}

impl<B: BlockStorage> Stream<B> {
    /// The last entry that was applied.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns a hash of the totals after each entry. It is equal on replicas that applied the same entries.
    pub fn running_hash(&self) -> u64 {
        self.hash
    }

    /// Returns whether a message was erased since the last call. Its payload stays in the WAL until the caller flushes
    /// it.
    pub fn take_erased(&mut self) -> bool {
        std::mem::take(&mut self.has_erased)
    }

    /// Estimates the bytes that two checkpoints would free.
    pub fn garbage_bytes(&self) -> u64 {
        self.store.garbage_bytes()
    }

    /// Returns whether corrupt messages were found.
    pub fn is_corrupt(&self) -> bool {
        !self.store.lost().is_empty()
    }

    /// Returns the storage error for which publishes must currently be rejected, if any.
    pub fn write_error(&self) -> Option<&StorageError> {
        self.store.write_error()
    }

    /// Returns the total message size as reported by the API.
    pub fn bytes(&self) -> u64 {
        self.store.totals().bytes
    }

    /// Returns the current configuration.
    pub fn config(&self) -> &StreamConfig {
        &self.config
    }

    /// Returns the stream's identity and settings.
    pub fn setup(&self) -> &StreamSetup {
        &self.setup
    }

    /// Consumes the stream and returns its storage, so that the files can be deleted.
    pub fn into_blocks(self) -> B {
        self.store.into_blocks()
    }

    #[cfg(test)]
    pub(crate) fn save_consumers(&self, out: &mut Vec<u8>) {
        self.consumers.save(out);
    }
}
