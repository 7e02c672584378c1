//! Opening a stream, and writing down what it needs to be opened again.

use std::collections::{BTreeMap, BTreeSet};

use natsfleet_core::hash::Rng;

use super::config::{Retention, StreamConfig};
use super::copies::restore_taken;
use super::dedupe::Dedupe;
use super::rules::Rules;
use super::{Damage, Report, Setup, Stream};
use crate::consumer::{Consumers, Sent};
use crate::entry::{push_string, Reader};
use crate::store::{Blocks, Export, Layout, StorageFault, Store};

const BLOCK_BYTES_MAX: u32 = 8 << 20;
const BLOCK_BYTES_MIN: i64 = 64 << 10;

/// Blocks of a quarter of what the stream may have, so that old messages give their room back.
fn layout_of(config: &StreamConfig, setup: &Setup) -> Layout {
    let most = match config.retention {
        Retention::Limits if config.max_msgs_per_subject <= 0 => BLOCK_BYTES_MAX,
        _ => BLOCK_BYTES_MAX / 2,
    };
    let quarter = if config.max_bytes > 0 { config.max_bytes / 4 } else { i64::from(most) };
    let block_bytes = quarter.clamp(BLOCK_BYTES_MIN, i64::from(most)) as u32;
    Layout { in_memory: setup.in_memory, block_bytes, seed: setup.seed }
}

impl<B: Blocks> Stream<B> {
    /// Opens a stream, or makes it when there is nothing yet: then `config` counts, later the one that was stored.
    pub fn open(setup: Setup, config: StreamConfig, blocks: B) -> Result<(Self, Report), Damage> {
        let seed = setup.seed;
        let (store, opened) = Store::open(blocks, layout_of(&config, &setup)).map_err(|fault| match fault {
            StorageFault::Failed(why) => Damage::File(why),
            other => Damage::Storage(other),
        })?;
        let mut stream = Self {
            rules: Rules::of(&config, &setup.domain),
            consumers: Consumers::new(seed),
            dedupe: Dedupe::new(seed),
            rng: Rng::new(seed),
            store,
            setup,
            config,
            ends: BTreeSet::new(),
            spared_to: 0,
            oldest: (0, 0),
            last_msg_id: Vec::new(),
            time_ns: i64::MIN,
            applied: 0,
            saved: (0, 0),
            hash: 0,
            digest: None,
            after_step: (0, 0),
            has_erased: false,
            leads: false,
            rests: false,
            paused: false,
            time_proposed_ns: 0,
            tried_ns: 0,
            sent: Sent::default(),
            scratch: (Vec::new(), Vec::new()),
            batches: BTreeMap::new(),
            flows: BTreeMap::new(),
            taken: BTreeMap::new(),
            following: Vec::new(),
            released: Vec::new(),
        };
        match opened.extra {
            Some(extra) => {
                stream
                    .restore(&mut Reader(&extra))
                    .ok_or_else(|| Damage::File("the state does not make sense".into()))?;
                stream.saved = (stream.applied, stream.applied);
                stream.consumers.find_refiltered(&stream.store);
            }
            None => {
                stream.store.skip_to(stream.config.first_seq.saturating_sub(1));
                stream.checkpoint()?;
            }
        }
        let mut findings = opened.findings;
        if !stream.store.lost().is_empty() {
            findings.push(format!("{} messages can not be read", stream.store.lost().len()));
        }
        let report = Report { applied: stream.applied, findings };
        Ok((stream, report))
    }

    /// Writes down everything, so that it is on disk. Returns the entry up to which the log is not needed any more: the
    /// one of the checkpoint before, which stays in case this one is damaged. A caller who wants to empty the log of an
    /// idle stream calls twice.
    pub fn checkpoint(&mut self) -> Result<u64, StorageFault> {
        let mut extra = Vec::new();
        self.save(&mut extra);
        self.store.pack(self.config.compression == "s2");
        self.store.checkpoint(&extra)?;
        self.saved = (self.saved.1, self.applied);
        self.store.rest();
        Ok(self.saved.0)
    }

    /// About how many bytes a checkpoint writes: worth it when the log has grown by some multiple.
    pub fn checkpoint_bytes(&self) -> u64 {
        self.store.checkpoint_bytes()
    }

    fn save(&self, out: &mut Vec<u8>) {
        for number in [self.applied, self.hash, self.time_ns as u64, self.spared_to] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        push_string(out, &serde_json::to_vec(&self.config).unwrap_or_default());
        push_string(out, &self.last_msg_id);
        out.extend_from_slice(&(self.ends.len() as u64).to_le_bytes());
        for (time_ns, seq) in &self.ends {
            out.extend_from_slice(&time_ns.to_le_bytes());
            out.extend_from_slice(&seq.to_le_bytes());
        }
        self.save_taken(out);
        self.save_batches(out);
        self.save_flows(out);
        self.dedupe.save(out);
        self.consumers.save(out);
    }

    fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        (self.applied, self.hash) = (rest.u64()?, rest.u64()?);
        (self.time_ns, self.spared_to) = (rest.i64()?, rest.u64()?);
        self.config = serde_json::from_slice(rest.string()?).ok()?;
        self.rules = Rules::of(&self.config, &self.setup.domain);
        self.last_msg_id = rest.string()?.to_vec();
        for _ in 0..rest.u64()? {
            self.ends.insert((rest.i64()?, rest.u64()?));
        }
        self.taken = restore_taken(rest)?;
        self.restore_batches(rest)?;
        self.restore_flows(rest)?;
        self.dedupe.restore(rest)?;
        self.consumers.restore(rest, &self.setup)
    }

    /// Begins to copy the stream for another replica: everything up to [`Stream::applied`], as it is now.
    pub fn export(&mut self) -> Result<Export, StorageFault> {
        let mut extra = Vec::new();
        self.save(&mut extra);
        self.store.export(&extra)
    }

    /// The next piece of an export; None after the last. The other side gives them to [`crate::store::import`] in this
    /// order, into empty files, and opens those.
    pub fn next_piece(&mut self, export: &mut Export, bytes_max: usize) -> Result<Option<Vec<u8>>, StorageFault> {
        self.store.next_piece(export, bytes_max)
    }

    /// Ends an export, whether it came to its end or not.
    pub fn end_export(&mut self, export: Export) {
        self.store.end_export(export);
    }
}
