//! Runs a real stream on faulty storage alongside the model state machine.

use std::collections::BTreeMap;

use natsfleet_streams::entry::{EntryBuilder, InboundMessage};
use natsfleet_streams::raft::{GroupId, PayloadPlan, PeerId, SnapshotChunk, UnappliedEntry};
use natsfleet_streams::store::{import, Export};
use natsfleet_streams::stream::{Effects, PlanLimits, Stream, StreamConfig, StreamSetup};
use natsfleet_streams::wal::PayloadFile;

use super::blocks::FaultyBlocks;
use super::node::ModelState;
use crate::rng::SimRng;

/// Snapshot chunk size.
const CHUNK_BYTES: usize = 32 << 10;
/// Range of message IDs, kept small to produce duplicates.
const IDS: usize = 40;
/// Low enough for some of the random entries to get payload files.
pub const PLAN_LIMITS: PlanLimits = PlanLimits { file_bytes_min: 400, message_bytes_min: 100 };

/// A snapshot being sent to a follower.
#[derive(Debug)]
struct OutgoingSnapshot {
    index: u64,
    number: u32,
    export: Export,
    next_chunk: Option<Vec<u8>>,
}

/// A real stream and its simulated files.
#[derive(Debug)]
pub struct SimStream {
    group: GroupId,
    files: FaultyBlocks,
    /// `None` while the node is down.
    stream: Option<Stream<FaultyBlocks>>,
    /// The model's state at each checkpoint index.
    checkpoints: BTreeMap<u64, ModelState>,
    outgoing: BTreeMap<PeerId, OutgoingSnapshot>,
}

/// Returns a configuration whose limits and compression vary by group.
fn config(group: GroupId) -> Result<StreamConfig, String> {
    let limits = ["", r#","max_msgs":150"#, r#","max_msgs_per_subject":20,"compression":"s2""#][group as usize % 3];
    StreamConfig::parse(&format!(r#"{{"name":"S","subjects":["s.>"],"duplicate_window":1000000000{limits}}}"#))
}

/// Builds an entry with a few random publishes.
pub fn random_entry(number: u64, now_ns: u64, rng: &mut SimRng) -> Vec<u8> {
    let mut run = Vec::new();
    for _ in 0..=rng.below(3) {
        let subject = format!("s.{}", rng.below(12));
        let headers = match rng.below(3) {
            0 => format!("NATS/1.0\r\nNats-Msg-Id: {}\r\n\r\n", number as usize / 4 + rng.below(IDS)),
            _ => String::new(),
        };
        let mut payload = number.to_le_bytes().to_vec();
        payload.resize(8 + rng.below(300), 7);
        InboundMessage {
            subject: subject.as_bytes(),
            headers: headers.as_bytes(),
            payload: &payload,
            ..InboundMessage::default()
        }
        .write(&mut run);
    }
    let mut entry = EntryBuilder::new(now_ns as i64);
    entry.push_publishes(&run);
    entry.into_bytes()
}

impl SimStream {
    /// Creates an empty stream.
    pub fn new(group: GroupId) -> Result<Self, String> {
        let checkpoints = BTreeMap::from([(0, ModelState::default())]);
        let mut sim_stream =
            Self { group, files: FaultyBlocks::default(), stream: None, checkpoints, outgoing: BTreeMap::new() };
        sim_stream.open()?;
        Ok(sim_stream)
    }

    /// Opens the stream at startup and returns the model state of its checkpoint.
    pub fn open(&mut self) -> Result<ModelState, String> {
        self.files.clear_faults();
        let setup = StreamSetup {
            name: "S".into(),
            account: 1,
            group: self.group,
            process_id: 1,
            seed: 1,
            ..StreamSetup::default()
        };
        let (stream, report) =
            Stream::open(setup, config(self.group)?, self.files.clone()).map_err(|error| error.to_string())?;
        let model = self.checkpoints.get(&report.applied).copied();
        let model = model.ok_or_else(|| format!("opened at index {}, which has no checkpoint", report.applied))?;
        if stream.running_hash() != model.stream {
            return Err(format!("hash mismatch after opening at index {}", report.applied));
        }
        if stream.is_corrupt() {
            return Err(format!("messages are lost: {:?}", report.warnings));
        }
        self.stream = Some(stream);
        Ok(model)
    }

    /// Drops the volatile state, as on process exit.
    pub fn close(&mut self) {
        self.stream = None;
        self.outgoing.clear();
    }

    pub fn files(&self) -> &FaultyBlocks {
        &self.files
    }

    /// Begins the payload files for the entries that wait for a write in flight.
    pub fn draft_blocks(&mut self, entries: &[UnappliedEntry<'_>]) {
        if let Some(stream) = &mut self.stream {
            stream.draft_blocks(entries, PLAN_LIMITS);
        }
    }

    /// Returns the payload files for new entries.
    pub fn plan_blocks(&mut self, entries: &[UnappliedEntry<'_>]) -> Vec<PayloadPlan> {
        self.stream.as_mut().map_or_else(Vec::new, |stream| stream.plan_blocks(entries, PLAN_LIMITS))
    }

    /// Records that the WAL has written a payload file.
    pub fn confirm_block(&mut self, file: PayloadFile) {
        if let Some(stream) = &mut self.stream {
            self.files.offer(file.clone());
            stream.confirm_block(file);
        }
    }

    /// Applies an entry and returns the running hash.
    pub fn apply(&mut self, index: u64, data: &[u8]) -> u64 {
        let Some(stream) = &mut self.stream else { return 0 };
        let mut effects = Effects::default();
        stream.apply(index, data, &mut effects);
        stream.running_hash()
    }

    /// Writes a checkpoint. Returns the index up to which the log can be compacted, or `None` on a crash.
    pub fn checkpoint(&mut self, model: ModelState) -> Option<u64> {
        self.checkpoints.insert(model.index, model);
        let needed = self.stream.as_mut()?.checkpoint().ok()?;
        self.stream.as_mut()?.rewrite_all();
        self.checkpoints = self.checkpoints.split_off(&needed);
        Some(needed)
    }

    /// Returns all messages as an archive, or `None` if any is unreadable.
    pub fn content(&mut self) -> Option<Vec<u8>> {
        let (stream, mut content) = (self.stream.as_mut()?, Vec::new());
        stream.archive(0, u64::MAX, usize::MAX, &mut content).ok()?;
        (!stream.is_corrupt()).then_some(content)
    }

    /// Returns the next snapshot chunk; chunk 0 holds the model state. Returns `None` if messages are unreadable.
    pub fn snapshot_chunk(
        &mut self,
        to: PeerId,
        number: u32,
        model: ModelState,
    ) -> Result<Option<SnapshotChunk>, String> {
        if number == 0 {
            self.end_snapshot(to);
            self.checkpoints.insert(model.index, model);
            let stream = self.stream.as_mut().ok_or("snapshot requested from a closed stream")?;
            if stream.is_corrupt() {
                return Ok(None);
            }
            let export = stream.export().map_err(|fault| fault.to_string())?;
            self.outgoing.insert(to, OutgoingSnapshot { index: model.index, number: 1, export, next_chunk: None });
            return Ok(Some(SnapshotChunk { number, index: model.index, last: false, data: model.encode() }));
        }
        let (Some(outgoing), Some(stream)) = (self.outgoing.get_mut(&to), &mut self.stream) else {
            return Err(format!("chunk {number} requested with no snapshot in progress"));
        };
        if outgoing.number != number {
            return Err(format!("chunk {number} requested, expected {}", outgoing.number));
        }
        let mut next = || stream.next_chunk(&mut outgoing.export, CHUNK_BYTES);
        let chunk = match outgoing.next_chunk.take() {
            Some(chunk) => Ok(Some(chunk)),
            None => next(),
        };
        let chunks = chunk.and_then(|chunk| Ok((chunk, next()?)));
        // The caller resets the replica, which is an error on a node whose disk is reliable.
        let Ok((chunk, next_chunk)) = chunks else { return Ok(None) };
        outgoing.next_chunk = next_chunk;
        outgoing.number += 1;
        let (index, last) = (outgoing.index, outgoing.next_chunk.is_none());
        if last {
            self.end_snapshot(to);
        }
        Ok(Some(SnapshotChunk { number, index, last, data: chunk.unwrap_or_default() }))
    }

    /// Ends the snapshot for a follower.
    pub fn end_snapshot(&mut self, to: PeerId) {
        if let (Some(outgoing), Some(stream)) = (self.outgoing.remove(&to), &mut self.stream) {
            stream.end_export(outgoing.export);
        }
    }
}

/// A snapshot being received. It replaces the stream once complete.
#[derive(Debug, Default)]
pub struct IncomingSnapshot {
    model: ModelState,
    files: FaultyBlocks,
}

impl IncomingSnapshot {
    /// Stores the next chunk.
    pub fn receive_chunk(&mut self, number: u32, data: &[u8]) -> Result<(), String> {
        if number == 0 {
            let model = ModelState::decode(data).ok_or("received a malformed snapshot")?;
            *self = Self { model, files: FaultyBlocks::default() };
            return Ok(());
        }
        match import(&mut self.files, data) {
            Ok(true) => Ok(()),
            other => Err(format!("failed to import a snapshot chunk: {other:?}")),
        }
    }

    /// Opens the completed snapshot.
    pub fn finish(self, group: GroupId) -> Result<(ModelState, SimStream), String> {
        let checkpoints = BTreeMap::from([(self.model.index, self.model)]);
        let mut sim_stream =
            SimStream { group, files: self.files, stream: None, checkpoints, outgoing: BTreeMap::new() };
        Ok((sim_stream.open()?, sim_stream))
    }
}
