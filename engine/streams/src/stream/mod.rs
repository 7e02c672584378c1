//! The stream state machine: publishing, retention and queries.
//!
//! A stream and its consumers form one Raft group. [`Stream::apply`] applies committed entries identically on every
//! replica; only the leader responds and delivers ([`Stream::set_leader`]).
//!
//! The caller must:
//! - Put publishes into an entry unchanged ([`crate::entry::EntryBuilder::push_publishes`]), pass other input to
//!   [`Stream::handle_run`], and add [`Effects::propose`] to the next entry.
//! - Put the records of [`Stream::prepare_publishes`] before the publishes, and propose [`Stream::due_schedules`].
//! - Call `set_leader(true)` only after all entries of earlier terms are applied.
//! - Apply each committed entry exactly once, in index order.
//! - After [`Stream::apply_within`], call [`Stream::continue_applying`] and hold back reads while [`Stream::is_busy`].
//! - Also call it while [`Stream::is_reading`], and collect [`Stream::take_answer`].
//! - Call [`Stream::on_loaded`] when a background load ends.
//! - Call [`Stream::step_tier`] while [`Stream::has_tier_news`] holds, and when its last result says so.
//! - Pass each entry to [`Stream::record_outcome`], [`Stream::record_clock`] and [`Stream::record_epoch`] before proposing it.
//! - Call [`Stream::begin_replay`] after opening.
//! - Pass a monotonic time as `now_ns`, stamp entries with the wall clock, and relate the two with [`Stream::set_clock`].
//! - Run a [`crate::repair::Repair`] while [`Stream::needs_repair`] holds, and not let a stalled or busy stream
//!   start to lead.
//! - Replace the stream as [`crate::repair::Action::Reopen`] describes.
//! - Reject publishes while [`Stream::write_error`] is set: the WAL would accept them, but blocks cannot be written.
//!   [`Stream::tick`] retries the write.
//! - Pass an entry that Raft refuses to [`Stream::reject_entry`], and drop unproposed records on losing leadership.
//! - Stop the group at an entry that [`Stream::check_entry`] refuses.

mod api_reads;
mod apply;
mod backlog;
mod block_plans;
mod captures;
mod checkpoint;
mod clock;
mod command_records;
mod commands;
mod consumer_commands;
mod dispatch;
mod early_commands;
mod environment;
mod history;
mod info_template;
mod initial_config;
mod late_ttls;
mod leader;
mod log_progress;
mod loss;
mod numbering;
mod parked_reads;
mod publishing;
mod queries;
mod reads;
mod replay;
mod survey;
#[cfg(test)]
mod tests;
mod tiering;
mod tracing;
mod waiting;

pub use crate::api::{
    decode_messages, Address, ApiError, ClockCorrection, Discard, Effects, OutgoingMessage, RepublishConfig, Retention,
    Storage, StreamConfig, StreamSetup, TransformConfig, WallClock, CLOCK_STEP_NS,
};
pub use crate::api::{AuditEncoder, AuditedRequest, AUDIT_SUBJECT};
pub use crate::consumer::expanded_bytes;
pub use crate::dead_letters::{dead_letter_prefixes, has_dead_letters};
pub use crate::publish::{BatchLimits, OpenBatches};
pub use block_plans::PlanLimits;
pub use checkpoint::{OpenError, OpenReport, StatePart};
pub use dispatch::InboundKind;
pub use info_template::{InfoTemplate, NamedPeer, ReplicaList};
pub use log_progress::Digest;
pub use publishing::DueSchedules;
pub use survey::SurveyBudget;
pub use waiting::Dependency;

use crate::dead_letters::DeadLetters;
use crate::entry::{push_record, RecordKind};
use crate::formats::Format;
use crate::publish::{Ingest, Publisher};
use crate::retention::Contents;
use crate::sourcing::Sourcing;
use crate::store::{BlockStorage, RangeScan, SeqSet, Step, StorageError, Store};
use environment::Environment;
use leader::LeaderSchedule;
use log_progress::LogProgress;

/// A stream with its consumers. It passes each input to the part that owns the affected state.
#[derive(Debug)]
pub struct Stream<B: BlockStorage> {
    env: Environment,
    contents: Contents<B>,
    ingest: Ingest,
    publisher: Publisher,
    sourcing: Sourcing,
    dead_letters: DeadLetters,
    log: LogProgress,
    traces: tracing::PendingTraces,
    leader: LeaderSchedule,
    late_ttls: late_ttls::LateTtls,
    backlog: backlog::Backlog,
    reads: reads::Reads,
    captured_consumers: captures::CapturedConsumers,
    replay: replay::Replay,
    numbering: numbering::Numbering,
    tiering: tiering::Tiering,
    /// An entry has raised the format of earlier ones since the last `take_converted`.
    was_converted: bool,
    /// Expiry has not ended yet, and must do so before the next record is applied.
    must_expire: bool,
    /// The configuration before an update whose last steps follow that expiry.
    replaced_config: Option<Box<StreamConfig>>,
    running_purge: Option<commands::RunningPurge>,
    early_commands: early_commands::EarlyCommands,
    has_diverged: bool,
    unreported_losses: SeqSet,
    drafts: Option<Box<block_plans::Drafts>>,
}

impl<B: BlockStorage> Stream<B> {
    /// The last entry that was applied.
    pub fn applied(&self) -> u64 {
        self.log.applied()
    }

    /// The newest format among the applied entries.
    pub fn format(&self) -> Format {
        self.env.format()
    }

    /// Has a leader propose an entry if the stream is older than `format`. An idle stream would otherwise never change
    /// its format. A stream without entries needs none, because it proposes its configuration.
    pub fn propose_conversion(&self, format: Format, out: &mut Effects) {
        if self.env.is_leader() && self.env.time_ns() != i64::MIN && self.format() < format {
            push_record(&mut out.propose, RecordKind::Time, |_| {});
        }
    }

    /// Returns whether the stream has changed its format since the last call. Its checkpoints then have the earlier one.
    pub fn take_converted(&mut self) -> bool {
        std::mem::take(&mut self.was_converted)
    }

    /// Returns a hash of the totals after each entry. It is equal on replicas that applied the same entries.
    pub fn running_hash(&self) -> u64 {
        self.log.hash
    }

    /// Asks every replica to hash its state and the messages starting at `from`.
    pub fn request_digest(&self, from: u64, out: &mut Effects) {
        push_record(&mut out.propose, RecordKind::Time, |body| body.extend_from_slice(&from.to_le_bytes()));
    }

    /// The result of the last request; None if there was none, or a message could not be read.
    pub fn digest(&self) -> Option<Digest> {
        self.last_scan().filter(|digest| digest.is_complete)
    }

    /// Like `digest`, but also if it is not complete.
    pub fn last_scan(&self) -> Option<Digest> {
        self.log.digest
    }

    /// Returns whether a message was erased since the last call. Its payload stays in the WAL until the caller flushes
    /// it, and in its block while [`Store::is_erasing`] holds.
    pub fn take_erased(&mut self) -> bool {
        self.contents.take_erased()
    }

    /// Estimates the bytes that two checkpoints would free.
    pub fn garbage_bytes(&self) -> u64 {
        self.contents.store().garbage_bytes()
    }

    /// Returns whether a [`crate::repair::Repair`] has something to do or to report.
    #[inline]
    pub fn needs_repair(&self) -> bool {
        self.store().needs_repair()
            || self.backlog.is_stalled()
            || self.has_diverged
            || !self.unreported_losses.is_empty()
    }

    /// Returns whether the replica has damage that is not repaired yet. A read error is not damage.
    pub fn is_corrupt(&self) -> bool {
        self.store().is_damaged() || self.store().has_damaged_next_copy() || self.has_diverged
    }

    /// Returns whether an entry was applied without a message that it needed.
    pub(crate) fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    /// Returns the store, for its totals and its damage.
    pub fn store(&self) -> &Store<B> {
        self.contents.store()
    }

    /// For reads and repairs. Do not append or remove.
    pub(crate) fn store_mut(&mut self) -> &mut Store<B> {
        self.contents.store_mut()
    }

    /// Tries again to load the indexes that were unavailable.
    pub(crate) fn retry_indexes(&mut self) {
        self.contents.retry_indexes();
    }

    pub(crate) fn recount_pending(&mut self) {
        self.contents.recount_pending();
    }

    /// Verifies a range of the messages from `from` on, and returns where the next one starts if there is any. What
    /// it finds shows in [`Stream::needs_repair`]. This waits for the disk, so it is for tests and simulations.
    pub fn verify(&mut self, from: u64) -> Option<u64> {
        self.store_mut().scan(&mut RangeScan::new(from), Step::UNLIMITED, |_| {}).ok().flatten()
    }

    /// Like `verify`, but ends the range where it would wait for the disk. That may be at `from`.
    pub fn verify_loaded(&mut self, from: u64) -> Option<u64> {
        let mut scan = RangeScan::new(from);
        self.store_mut().run_aside(|store, step| store.scan(&mut scan, step, |_| {})).unwrap_or(Some(scan.next))
    }

    /// Returns the storage error for which publishes must currently be rejected, if any.
    pub fn write_error(&self) -> Option<&StorageError> {
        self.contents.store().write_error()
    }

    /// Returns the size that the API reports for the messages that are not only in a tier, and that of a mirror's next copy.
    pub fn bytes(&self) -> u64 {
        self.store().totals().bytes.saturating_sub(self.store().tiered_bytes()) + self.store().next_copy_bytes()
    }

    /// Estimates the memory that a stream takes. A file stream's indexes belong to the node's cache, and do not count.
    pub fn footprint_bytes(&self) -> u64 {
        let bytes = || self.contents.store().footprint_bytes() + self.ingest.dedupe.footprint_bytes() as u64;
        match self.config().storage {
            Storage::Memory if self.setup().in_memory => bytes(),
            // A replicated one has its blocks on disk, and each checkpoint takes a copy of the rest.
            Storage::Memory => 2 * bytes(),
            Storage::File => self.store().subject_bytes() + self.ingest.dedupe.footprint_bytes() as u64,
        }
    }

    /// Returns the current configuration.
    pub fn config(&self) -> &StreamConfig {
        self.env.config()
    }

    /// Returns the stream's identity and settings.
    pub fn setup(&self) -> &StreamSetup {
        self.env.setup()
    }

    /// Consumes the stream and returns its storage, so that the files can be deleted.
    pub fn into_blocks(self) -> B {
        self.contents.into_blocks()
    }

    /// Passes the current configuration to the parts that precompute values from it.
    fn configure_parts(&mut self) {
        let config = self.env.config();
        self.ingest.configure(config);
        self.publisher.configure(config, &self.env.setup().domain);
        self.sourcing.configure(config);
        self.contents.store_mut().keep_indexes(checkpoint::keeps_indexes(config));
        self.sourcing.update_withholding(&mut self.contents);
        self.configure_tier();
    }
}
