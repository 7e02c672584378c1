//! The rules of a stream: what may be published, what is kept, what is answered.
//!
//! A stream and its consumers are one group of the log. [`Stream::apply`] carries out committed entries, the same way on
//! every replica; only the leader answers and delivers ([`Stream::lead`]).
//!
//! What is asked of the caller:
//! - Publishes go into an entry as they are ([`crate::entry::Entry::publishes`]); everything else that is heard goes to
//!   [`Stream::heard`]. What [`Effects::propose`] holds goes into the next entry.
//! - `lead(true)` comes after every entry of earlier leaders was applied.
//! - An entry is applied once it is committed, in order of its index, each index once.
//! - While [`Stream::trouble`] says something, publishes are refused: the log takes them, but the blocks do not. The leader's
//!   [`Stream::tick`] tries again.

mod apply;
mod archive;
mod batches;
mod clock;
mod config;
mod copies;
mod counters;
mod dedupe;
mod digest;
mod direct;
mod effects;
mod flows;
pub(crate) mod headers;
mod hear;
mod open;
mod orders;
mod publish;
mod removal;
mod retention;
mod rules;
#[cfg(test)]
pub(crate) mod tests;
mod view;

pub use clock::CLOCK_STEP_NS;
pub use config::{Discard, RepublishConfig, Retention, Storage, StreamConfig, TransformConfig};
pub use digest::Digest;
pub use effects::{outgoing, Address, Effects, Outgoing, Refusal};

pub use hear::What;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use natsfleet_core::hash::Rng;

use crate::consumer::{Consumers, Sent};
use crate::store::{Blocks, StorageFault, Store};
use batches::Batch;
use copies::{Following, Taken};
use dedupe::Dedupe;
use flows::Flow;
use rules::Rules;

/// Who a stream is, as long as this process runs.
#[derive(Debug, Clone, Default)]
pub struct Setup {
    /// Its name.
    pub name: String,
    /// The engine's number of its account: where messages are sent.
    pub account: u32,
    /// Its group in the log; the upper half of every `watch`.
    pub group: u32,
    /// Differs from every other process and from earlier starts of this one: tickets of theirs are not answered here.
    pub origin: u64,
    /// JetStream's domain, or nothing.
    pub domain: String,
    /// `$JS.ACK.` subjects with domain and account; the account's hash then, else nothing.
    pub ack_account: String,
    /// For hashing, and for choices that need no secrecy.
    pub seed: u64,
    /// The largest payload of the server: bursts of rate-limited consumers.
    pub payload_bytes_max: u64,
    /// Its messages are in memory and end with the process: only there `storage: memory` is taken at its word.
    pub in_memory: bool,
}

/// What was found when a stream was opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The entry up to which everything is there; the log's later ones are to be applied again.
    pub applied: u64,
    /// What is not as it should be, one sentence each.
    pub findings: Vec<String>,
}

/// Why a stream cannot be opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Damage {
    /// A file that is needed is damaged or missing: the replica is to be rebuilt from its peers.
    File(String),
    /// The system refused; a later attempt may succeed.
    Storage(StorageFault),
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(what) => f.write_str(what),
            Self::Storage(fault) => fault.fmt(f),
        }
    }
}

impl std::error::Error for Damage {}

impl From<StorageFault> for Damage {
    fn from(fault: StorageFault) -> Self {
        Self::Storage(fault)
    }
}

/// A stream with its consumers.
#[derive(Debug)]
pub struct Stream<B: Blocks> {
    setup: Setup,
    config: StreamConfig,
    rules: Rules,
    store: Store<B>,
    consumers: Consumers,
    dedupe: Dedupe,
    /// When messages with a life of their own end.
    ends: BTreeSet<(i64, u64)>,
    /// Messages up to here are not looked at for their age: they may stay for ever.
    spared_to: u64,
    /// The oldest message and its time, once it was looked at.
    oldest: (u64, i64),
    last_msg_id: Vec<u8>,
    /// The time of the last entry: what replicas take for now.
    time_ns: i64,
    applied: u64,
    /// The entries of the last two checkpoints.
    saved: (u64, u64),
    hash: u64,
    digest: Option<Digest>,
    /// The first message after the clock was set back, with its time.
    after_step: (u64, i64),
    /// A message was erased since the owner last asked.
    has_erased: bool,
    leads: bool,
    /// Another member is about to lead: nothing is delivered.
    rests: bool,
    /// The router has paused its deliveries until a route catches up.
    paused: bool,
    /// When time itself was last put into the log.
    time_proposed_ns: i64,
    /// When blocks that the disk refuses were last tried again.
    tried_ns: i64,
    sent: Sent,
    rng: Rng,
    /// For subjects and headers that are not stored as they came.
    scratch: (Vec<u8>, Vec<u8>),
    /// Batches that are not complete.
    batches: BTreeMap<Vec<u8>, Batch>,
    /// Fast batches that are not complete.
    flows: BTreeMap<Vec<u8>, Flow>,
    /// How far other streams were copied, by source, and what comes from them now.
    taken: BTreeMap<u64, Taken>,
    following: Vec<Following>,
    /// Messages that somebody does not need any more.
    released: Vec<u64>,
}

impl<B: Blocks> Stream<B> {
    /// The last entry that was applied.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Over the counters after each entry: equal on replicas that have applied the same entries.
    pub fn running_hash(&self) -> u64 {
        self.hash
    }

    /// Whether a message was erased since the last call. Its payload is in the WAL until the owner removes it there.
    pub fn take_erased(&mut self) -> bool {
        std::mem::take(&mut self.has_erased)
    }

    /// About how many bytes two checkpoints would free.
    pub fn garbage_bytes(&self) -> u64 {
        self.store.garbage_bytes()
    }

    /// Whether messages were found that cannot be read.
    pub fn is_damaged(&self) -> bool {
        !self.store.lost().is_empty()
    }

    /// Why publishes must be refused at the moment.
    pub fn trouble(&self) -> Option<&StorageFault> {
        self.store.trouble()
    }

    /// How many bytes its messages are counted for.
    pub fn bytes(&self) -> u64 {
        self.store.totals().bytes
    }

    /// The configuration that counts.
    pub fn config(&self) -> &StreamConfig {
        &self.config
    }

    /// Who it is.
    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    /// Its files, to remove them after the stream was deleted.
    pub fn into_blocks(self) -> B {
        self.store.into_blocks()
    }

    #[cfg(test)]
    pub(crate) fn save_consumers(&self, out: &mut Vec<u8>) {
        self.consumers.save(out);
    }
}
