//! Opening, checkpointing and exporting a stream.

use std::fmt;

use super::environment::Environment;
use super::leader::LeaderSchedule;
use super::log_progress::LogProgress;
use super::Stream;
use crate::api::{Retention, StreamConfig, StreamSetup};
use crate::dead_letters::DeadLetters;
use crate::encoding::binary::{push_string, Reader, Writer};
use crate::encoding::pieces::Pieces;
use crate::formats::{Format, Rule};
use crate::publish::{Ingest, Publisher};
use crate::retention::Contents;
use crate::sourcing::Sourcing;
use crate::store::{BlockStorage, Export, StorageError, Store, StoreOptions};

const BLOCK_BYTES_MAX: u32 = 8 << 20;
const BLOCK_BYTES_MIN: i64 = 64 << 10;
const BUCKET_HISTORY_MAX: i64 = 64;
/// Precedes the version from format 2 on. Format 1 starts with a log index, which never has this value.
const VERSION_MARKER: [u8; 8] = [0xff; 8];

/// The result of opening a stream.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OpenReport {
    /// Log index of the checkpoint. Later entries must be applied again.
    pub applied: u64,
    /// Problems found while opening.
    pub warnings: Vec<String>,
}

/// One part of what all replicas must agree on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatePart {
    /// What it describes.
    pub name: &'static str,
    /// Its encoding.
    pub bytes: Vec<u8>,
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
            Self::Storage(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for OpenError {}

impl From<StorageError> for OpenError {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}

/// Sizes blocks at a quarter of `max_bytes`, so that removing old messages frees disk space.
fn store_options(config: &StreamConfig, setup: &StreamSetup) -> StoreOptions {
    let limit = match config.retention {
        Retention::Limits if config.max_msgs_per_subject <= 0 => BLOCK_BYTES_MAX,
        _ => BLOCK_BYTES_MAX / 2,
    };
    let quarter = if config.max_bytes > 0 { config.max_bytes / 4 } else { i64::from(limit) };
    let block_bytes = quarter.clamp(BLOCK_BYTES_MIN, i64::from(limit)) as u32;
    StoreOptions { in_memory: setup.in_memory, block_bytes, seed: setup.seed, keeps_indexes: keeps_indexes(config) }
}

/// Each update of a bucket removes a message from an arbitrary block, and its subjects bound the size of its indexes.
pub(super) fn keeps_indexes(config: &StreamConfig) -> bool {
    (1..=BUCKET_HISTORY_MAX).contains(&config.max_msgs_per_subject)
}

impl<B: BlockStorage> Stream<B> {
    /// Opens a stream, or creates it if the storage is empty. An existing stream uses its stored configuration instead
    /// of `config`.
    pub fn open(setup: StreamSetup, config: StreamConfig, blocks: B) -> Result<(Self, OpenReport), OpenError> {
        let seed = setup.seed;
        let (store, opened) = Store::open(blocks, store_options(&config, &setup)).map_err(|error| match error {
            StorageError::Failed(reason) => OpenError::Corrupt(reason),
            other => OpenError::Storage(other),
        })?;
        let mut stream = Self {
            env: Environment::new(setup, config),
            contents: Contents::new(store, seed),
            ingest: Ingest::new(seed),
            publisher: Publisher::default(),
            sourcing: Sourcing::default(),
            dead_letters: DeadLetters::default(),
            log: LogProgress::default(),
            traces: Default::default(),
            leader: LeaderSchedule::default(),
            late_ttls: Default::default(),
            backlog: Default::default(),
            reads: Default::default(),
            captured_consumers: Default::default(),
            replay: Default::default(),
            numbering: Default::default(),
            tiering: Default::default(),
            was_converted: false,
            must_expire: false,
            running_purge: None,
            early_commands: Default::default(),
            replaced_config: None,
            has_diverged: false,
            unreported_losses: Default::default(),
            drafts: None,
        };
        match opened.extra {
            Some(extra) => {
                stream
                    .restore(&mut Reader(&extra))
                    .ok_or_else(|| OpenError::Corrupt("the stream checkpoint is malformed".into()))?;
                stream.contents.finish_restore()?;
                stream.late_ttls.start(stream.env.config(), &stream.contents, super::late_ttls::AFTER_OPEN_NS);
            }
            None => {
                stream.contents.store_mut().skip_to(stream.env.config().first_seq.saturating_sub(1));
                stream.checkpoint()?;
            }
        }
        stream.configure_parts();
        let report = OpenReport { applied: stream.applied(), warnings: opened.warnings };
        Ok((stream, report))
    }

    /// Has a stream that was just opened continue on `blocks`, which must hold the same files.
    pub fn replace_blocks(&mut self, blocks: B) {
        self.contents.store_mut().replace_blocks(blocks);
    }

    /// Writes a durable checkpoint and returns the index up to which the Raft log can be compacted. That is the
    /// previous checkpoint's index, which remains the fallback for corruption. Call twice to release an idle stream's
    /// whole log.
    pub fn checkpoint(&mut self) -> Result<u64, StorageError> {
        let extra = self.begin_checkpoint()?;
        self.contents.store_mut().checkpoint(extra)?;
        Ok(self.log.record_checkpoint())
    }

    /// Like [`Stream::checkpoint`], but returns `None` if the storage continues in the background. The stream stays in
    /// use, and the result comes from [`Stream::finish_checkpoint`].
    pub fn start_checkpoint(&mut self) -> Option<Result<u64, StorageError>> {
        let written = match self.begin_checkpoint() {
            Ok(extra) => self.contents.store_mut().start_checkpoint(extra)?,
            Err(error) => Err(error),
        };
        Some(written.map(|()| self.log.record_checkpoint()))
    }

    /// Returns whether a checkpoint can start without waiting for the disk. If not, the storage prepares for it.
    pub fn prepare_writes(&mut self) -> bool {
        self.contents.store_mut().prepare_writes()
    }

    /// Returns whether a checkpoint was started and not finished. Another checkpoint or an export finishes it.
    pub fn is_checkpointing(&self) -> bool {
        self.contents.store().is_checkpointing()
    }

    /// Returns the result of the started checkpoint. Returns `None` if there is none, or if it is still being written
    /// and `wait` is not set.
    pub fn finish_checkpoint(&mut self, wait: bool) -> Option<Result<u64, StorageError>> {
        let written = self.contents.store_mut().finish_checkpoint(wait)?;
        Some(written.map(|()| self.log.record_checkpoint()))
    }

    /// A stalled or busy stream may be in the middle of an entry.
    fn check_not_stalled(&self) -> Result<(), StorageError> {
        if self.is_busy() {
            return Err(StorageError::Unavailable("the stream is in the middle of a long operation".into()));
        }
        self.stall().map_or(Ok(()), |cause| Err(cause.into()))
    }

    /// Returns the part of a checkpoint that is not the store's.
    fn begin_checkpoint(&mut self) -> Result<Pieces, StorageError> {
        self.finish_checkpoint(true).transpose()?;
        self.check_not_stalled()?;
        self.log.begin_checkpoint();
        self.contents.store_mut().drop_caches();
        Ok(self.save())
    }

    /// See [`Store::start_rewrite`].
    pub fn start_rewrite(&mut self, spares_oldest: bool) -> bool {
        self.contents.store_mut().set_compression(self.env.config().compression == "s2");
        self.stall().is_none() && self.contents.store_mut().start_rewrite(spares_oldest)
    }

    /// See [`Store::finish_rewrite`].
    pub fn finish_rewrite(&mut self, wait: bool) -> Option<Result<(), StorageError>> {
        self.contents.store_mut().finish_rewrite(wait)
    }

    /// Compacts and compresses blocks and waits for that, until nothing is left or a write fails.
    pub fn rewrite_all(&mut self) {
        self.finish_rewrite(true);
        while self.start_rewrite(false) && self.finish_rewrite(true) == Some(Ok(())) {}
    }

    /// Estimates the bytes that a checkpoint writes, for weighing it against log growth.
    pub fn checkpoint_bytes(&self) -> u64 {
        self.contents.store().checkpoint_bytes()
            + self.contents.consumers().checkpoint_bytes()
            + self.dead_letters.outbox().copied_bytes()
            + self.message_id_bytes()
    }

    /// Returns the bytes of message IDs that each checkpoint may write again. The others are in page files.
    pub fn message_id_bytes(&self) -> u64 {
        let inline_bytes_max = self.contents.store().page_file_bytes_min().map_or(u64::MAX, |bytes| bytes as u64);
        (self.ingest.dedupe.checkpoint_bytes() as u64).min(inline_bytes_max)
    }

    /// See [`Store::suspect_page_files`].
    pub fn suspect_page_files(&mut self) {
        self.contents.store_mut().suspect_page_files();
    }

    /// The order of the sections is part of the checkpoint format.
    fn save(&mut self) -> Pieces {
        let (format, mut pieces) = (self.env.format(), Pieces::default());
        let out = pieces.open();
        if format.has(Rule::VERSIONED_CHECKPOINTS) {
            out.extend_from_slice(&VERSION_MARKER);
            out.push(format as u8);
        }
        self.log.save(out);
        out.extend_from_slice(&self.env.time_ns().to_le_bytes());
        self.contents.expiry().save_age_scan(format, out);
        push_string(out, &serde_json::to_vec(self.env.config()).unwrap_or_default());
        self.ingest.save_last_id(out);
        self.contents.expiry().save_deadlines(&mut pieces);
        let out = pieces.open();
        self.sourcing.save(out);
        self.publisher.save(&self.ingest, format, out);
        if format.has(Rule::VERSIONED_CHECKPOINTS) {
            self.contents.save_format2(&mut pieces);
        }
        self.contents.confirmed.save(self.env.config(), format, pieces.open());
        self.save_histories(pieces.open());
        self.contents.site_usage.save(format, &mut pieces);
        self.ingest.mqtt_ids.save(format, &mut pieces);
        self.ingest.dedupe.save(&mut pieces);
        self.contents.consumers_mut().save(format, self.env.clock(), &mut pieces);
        self.contents.consumers().save_passed_over(pieces.open());
        self.contents.consumers().save_listings(format, pieces.open());
        self.dead_letters.save(format, pieces.open());
        pieces
    }

    /// Returns all that is equal on replicas that have applied the same entries, apart from the messages: the store's
    /// totals, and the sections of `save` without the redelivery timers and listings. Simulations compare it.
    pub fn replicated_state(&mut self) -> Vec<StatePart> {
        let (format, mut consumers) = (self.env.format(), Pieces::default());
        self.contents.consumers_mut().save(Format::V1, self.env.clock(), &mut consumers);
        self.contents.consumers().save_passed_over(consumers.open());
        let [mut window, mut deadlines, mut schedules, mut sites] = <[Pieces; 4]>::default();
        if format.has(Rule::VERSIONED_CHECKPOINTS) {
            self.contents.save_format2(&mut schedules);
        }
        self.contents.expiry().save_deadlines(&mut deadlines);
        self.ingest.dedupe.save(&mut window);
        self.ingest.mqtt_ids.save(format, &mut window);
        self.contents.site_usage.save(format, &mut sites);
        let part = |name, save: &dyn Fn(&mut Vec<u8>)| {
            let mut bytes = Vec::new();
            save(&mut bytes);
            StatePart { name, bytes }
        };
        let (store, expiry) = (self.contents.store(), self.contents.expiry());
        let totals = format!("{:?} {:?} {} {}", store.totals(), store.lost(), store.subjects_len(), self.env.time_ns());
        vec![
            StatePart { name: "totals", bytes: totals.into_bytes() },
            part("running hashes", &|out| self.log.save(out)),
            part("configurations", &|out| out.extend(serde_json::to_vec(self.env.config()).unwrap_or_default())),
            part("positions of expiry", &|out| expiry.save_age_scan(format, out)),
            StatePart { name: "TTL deadlines", bytes: deadlines.join(0) },
            part("confirmations", &|out| self.contents.confirmed.save(self.env.config(), format, out)),
            part("histories", &|out| self.save_histories(out)),
            part("next copies", &|out| {
                if let Some(copy) = store.next_copy() {
                    copy.save_replicated(out);
                }
            }),
            part("objects", &|out| store.save_catalog(&mut Writer(out))),
            part("last message IDs", &|out| self.ingest.save_last_id(out)),
            StatePart { name: "duplicate windows", bytes: window.join(0) },
            part("sources", &|out| self.sourcing.save(out)),
            part("batches", &|out| self.publisher.save(&self.ingest, format, out)),
            StatePart { name: "schedules", bytes: schedules.join(0) },
            StatePart { name: "usage of sites", bytes: sites.join(0) },
            part("dead letters", &|out| self.dead_letters.save(format, out)),
            StatePart { name: "consumers", bytes: consumers.join(0) },
        ]
    }

    fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        if let Some(versioned) = rest.0.strip_prefix(&VERSION_MARKER) {
            *rest = Reader(versioned);
            self.env.raise_format(Format::from_version(rest.u8()?)?);
        }
        self.log = LogProgress::restore(rest)?;
        self.env.advance_clock(rest.i64()?);
        self.contents.expiry_mut().restore_age_scan(self.env.format(), rest)?;
        self.env.replace_config(serde_json::from_slice(rest.string()?).ok()?);
        self.ingest.restore_last_id(rest)?;
        self.contents.restore_deadlines(rest)?;
        self.sourcing.restore(rest)?;
        self.publisher.restore(&mut self.ingest, self.env.format(), rest)?;
        if self.env.format().has(Rule::VERSIONED_CHECKPOINTS) {
            self.contents.restore_format2(rest)?;
        }
        self.contents.confirmed.restore(self.env.config(), self.env.format(), rest)?;
        self.restore_histories(rest)?;
        self.contents.site_usage.restore(self.env.format(), rest)?;
        self.ingest.mqtt_ids.restore(self.env.format(), rest)?;
        self.ingest.dedupe.restore(rest)?;
        self.contents.restore_consumers(rest, self.env.setup())?;
        self.contents.consumers_mut().last_deletion_ns = self.env.time_ns();
        self.contents.consumers_mut().restore_timers(self.env.format(), rest)?;
        self.contents.consumers_mut().restore_passed_over(self.env.format(), rest)?;
        self.contents.consumers_mut().restore_listings(self.env.format(), rest)?;
        self.dead_letters.restore(self.env.format(), rest, &mut self.contents)
    }

    /// Starts a snapshot of the state at [`Stream::applied`] for another replica.
    pub fn export(&mut self) -> Result<Export, StorageError> {
        self.check_not_stalled()?;
        let extra = self.save();
        self.contents.store_mut().export(extra)
    }

    /// Returns the next chunk of an export, or `None` at the end. The receiver passes the chunks in order to
    /// [`crate::store::import`] on empty storage, then opens it.
    pub fn next_chunk(&mut self, export: &mut Export, bytes_max: usize) -> Result<Option<Vec<u8>>, StorageError> {
        self.contents.store_mut().next_chunk(export, bytes_max)
    }

    /// Ends an export, complete or not.
    pub fn end_export(&mut self, export: Export) {
        self.contents.store_mut().end_export(export);
    }
}
