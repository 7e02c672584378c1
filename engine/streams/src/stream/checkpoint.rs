//! Opening, checkpointing and exporting a stream.

use std::collections::{BTreeMap, BTreeSet};

use natsfleet_core::hash::Rng;

use super::compiled_config::CompiledConfig;
use super::config::{Retention, StreamConfig};
use super::dedupe::Dedupe;
use super::sourcing::restore_source_progress;
use super::{OpenError, OpenReport, Stream, StreamSetup};
use crate::consumer::{Consumers, RecentDeliveries};
use crate::entry::{push_string, Reader};
use crate::store::{BlockStorage, Export, StorageError, Store, StoreOptions};

const BLOCK_BYTES_MAX: u32 = 8 << 20;
const BLOCK_BYTES_MIN: i64 = 64 << 10;

/// Sizes blocks at a quarter of `max_bytes`, so that removing old messages frees disk space.
fn store_options(config: &StreamConfig, setup: &StreamSetup) -> StoreOptions {
    let limit = match config.retention {
        Retention::Limits if config.max_msgs_per_subject <= 0 => BLOCK_BYTES_MAX,
        _ => BLOCK_BYTES_MAX / 2,
    };
    let quarter = if config.max_bytes > 0 { config.max_bytes / 4 } else { i64::from(limit) };
    let block_bytes = quarter.clamp(BLOCK_BYTES_MIN, i64::from(limit)) as u32;
    StoreOptions { in_memory: setup.in_memory, block_bytes, seed: setup.seed }
}

impl<B: BlockStorage> Stream<B> {
    /// Opens a stream, or creates it if the storage is empty. An existing stream uses its stored configuration instead
    /// of `config`.
    pub fn open(setup: StreamSetup, config: StreamConfig, blocks: B) -> Result<(Self, OpenReport), OpenError> {
        let seed = setup.seed;
        let (store, opened) = Store::open(blocks, store_options(&config, &setup)).map_err(|fault| match fault {
            StorageError::Failed(reason) => OpenError::Corrupt(reason),
            other => OpenError::Storage(other),
        })?;
        let mut stream = Self {
            compiled: CompiledConfig::new(&config, &setup.domain),
            consumers: Consumers::new(seed),
            dedupe: Dedupe::new(seed),
            rng: Rng::new(seed),
            store,
            setup,
            config,
            ttl_deadlines: BTreeSet::new(),
            age_exempt_until: 0,
            oldest: (0, 0),
            last_msg_id: Vec::new(),
            time_ns: i64::MIN,
            applied: 0,
            checkpoint_indexes: (0, 0),
            hash: 0,
            digest: None,
            after_step: (0, 0),
            has_erased: false,
            is_leader: false,
            transferring: false,
            paused: false,
            time_proposed_ns: 0,
            last_retry_ns: 0,
            recent_deliveries: RecentDeliveries::default(),
            scratch: (Vec::new(), Vec::new()),
            batches: BTreeMap::new(),
            fast_batches: BTreeMap::new(),
            source_progress: BTreeMap::new(),
            source_subscriptions: Vec::new(),
            released: Vec::new(),
        };
        match opened.extra {
            Some(extra) => {
                stream
                    .restore(&mut Reader(&extra))
                    .ok_or_else(|| OpenError::Corrupt("the stream checkpoint is malformed".into()))?;
                stream.checkpoint_indexes = (stream.applied, stream.applied);
                stream.consumers.find_refiltered(&stream.store);
            }
            None => {
                stream.store.skip_to(stream.config.first_seq.saturating_sub(1));
                stream.checkpoint()?;
            }
        }
        let mut warnings = opened.warnings;
        if !stream.store.lost().is_empty() {
            warnings.push(format!("{} messages cannot be read", stream.store.lost().len()));
        }
        let report = OpenReport { applied: stream.applied, warnings };
        Ok((stream, report))
    }

    /// Writes a durable checkpoint and returns the index up to which the Raft log can be compacted. That is the
    /// previous checkpoint's index, which remains the fallback for corruption. Call twice to release an idle stream's
    /// whole log.
    pub fn checkpoint(&mut self) -> Result<u64, StorageError> {
        let mut extra = Vec::new();
        self.save(&mut extra);
        self.store.set_compression(self.config.compression == "s2");
        self.store.checkpoint(&extra)?;
        self.checkpoint_indexes = (self.checkpoint_indexes.1, self.applied);
        self.store.drop_caches();
        Ok(self.checkpoint_indexes.0)
    }

    /// Estimates the bytes that a checkpoint writes, for weighing it against log growth.
    pub fn checkpoint_bytes(&self) -> u64 {
        self.store.checkpoint_bytes()
    }

    fn save(&self, out: &mut Vec<u8>) {
        for number in [self.applied, self.hash, self.time_ns as u64, self.age_exempt_until] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        push_string(out, &serde_json::to_vec(&self.config).unwrap_or_default());
        push_string(out, &self.last_msg_id);
        out.extend_from_slice(&(self.ttl_deadlines.len() as u64).to_le_bytes());
        for (time_ns, seq) in &self.ttl_deadlines {
            out.extend_from_slice(&time_ns.to_le_bytes());
            out.extend_from_slice(&seq.to_le_bytes());
        }
        self.save_source_progress(out);
        self.save_batches(out);
        self.save_fast_batches(out);
        self.dedupe.save(out);
        self.consumers.save(out);
    }

    fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        (self.applied, self.hash) = (rest.u64()?, rest.u64()?);
        (self.time_ns, self.age_exempt_until) = (rest.i64()?, rest.u64()?);
        self.config = serde_json::from_slice(rest.string()?).ok()?;
        self.compiled = CompiledConfig::new(&self.config, &self.setup.domain);
        self.last_msg_id = rest.string()?.to_vec();
        for _ in 0..rest.u64()? {
            self.ttl_deadlines.insert((rest.i64()?, rest.u64()?));
        }
        self.source_progress = restore_source_progress(rest)?;
        self.restore_batches(rest)?;
        self.restore_fast_batches(rest)?;
        self.dedupe.restore(rest)?;
        self.consumers.restore(rest, &self.setup)
    }

    /// Starts a snapshot of the state at [`Stream::applied`] for another replica.
    pub fn export(&mut self) -> Result<Export, StorageError> {
        let mut extra = Vec::new();
        self.save(&mut extra);
        self.store.export(&extra)
    }

    /// Returns the next chunk of an export, or `None` at the end. The receiver passes the chunks in order to
    /// [`crate::store::import`] on empty storage, then opens it.
    pub fn next_chunk(&mut self, export: &mut Export, bytes_max: usize) -> Result<Option<Vec<u8>>, StorageError> {
        self.store.next_chunk(export, bytes_max)
    }

    /// Ends an export, complete or not.
    pub fn end_export(&mut self, export: Export) {
        self.store.end_export(export);
    }
}
