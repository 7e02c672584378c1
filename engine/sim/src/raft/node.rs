//! A simulated node: Raft, its disk, and a model state machine per group, optionally with a real stream.

use std::collections::BTreeMap;

use natsfleet_core::collections::hash::siphash;
use natsfleet_streams::raft::{
    CommittedEntry, GroupId, MultiRaft, Notice, PayloadPlan, PayloadPlanner, PeerId, RaftConfig, RaftStatus, Ready,
    SnapshotChunk, SnapshotEvent, UnappliedEntry,
};

use super::disk::Disk;
use super::invariants::InvariantChecker;
use super::network::Packet;
use super::reads::PendingRead;
use super::stream::{IncomingSnapshot, SimStream, PLAN_LIMITS};
use crate::rng::SimRng;

/// A model snapshot is sent as two chunks of this size.
const MODEL_CHUNK_BYTES: usize = 12;

/// How long a node takes to store a snapshot chunk. The longest outlasts an election.
const STORING_NS: [u64; 6] = [0, 0, 0, 0, 30_000_000, 1_200_000_000];

/// A received snapshot chunk that is being stored.
#[derive(Debug)]
struct Storing {
    chunk: SnapshotChunk,
    done_ns: u64,
}

/// The model state machine: a hash of all applied entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ModelState {
    pub index: u64,
    pub hash: u64,
    /// The running hash of the real stream, if there is one.
    pub stream: u64,
}

impl ModelState {
    /// The state after one more entry.
    pub fn apply(self, index: u64, data: &[u8]) -> Self {
        Self { index, hash: siphash((self.hash, index), data), ..self }
    }

    pub fn encode(self) -> Vec<u8> {
        [self.index, self.hash, self.stream].iter().flat_map(|number| number.to_le_bytes()).collect()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let number = |at: usize| bytes.get(at..at + 8)?.try_into().ok().map(u64::from_le_bytes);
        Some(Self { index: number(0)?, hash: number(8)?, stream: number(16)? })
    }
}

/// A group's current and checkpointed state.
#[derive(Debug, Default)]
pub struct Stream {
    pub current: ModelState,
    pub saved: ModelState,
    /// Chunks received of a model snapshot.
    incoming: Vec<u8>,
    /// The real stream, if enabled.
    pub real: Option<SimStream>,
    incoming_files: IncomingSnapshot,
}

impl Stream {
    /// Stores a snapshot chunk. Returns the new state once the snapshot is complete.
    fn receive_chunk(
        &mut self,
        group: GroupId,
        number: u32,
        last: bool,
        data: &[u8],
    ) -> Result<Option<ModelState>, String> {
        if self.real.is_some() {
            self.incoming_files.receive_chunk(number, data)?;
            if !last {
                return Ok(None);
            }
            let (state, real) = std::mem::take(&mut self.incoming_files).finish(group)?;
            self.real = Some(real);
            return Ok(Some(state));
        }
        if number == 0 {
            self.incoming.clear();
        }
        self.incoming.extend(data);
        match last {
            true => ModelState::decode(&self.incoming).map(Some).ok_or_else(|| "received a malformed snapshot".into()),
            false => Ok(None),
        }
    }
}

/// Asks the real streams for payload files.
struct Planner<'a> {
    streams: &'a mut BTreeMap<GroupId, Stream>,
    preparations: &'a mut usize,
}

impl PayloadPlanner for Planner<'_> {
    fn bytes_min(&self) -> usize {
        PLAN_LIMITS.file_bytes_min
    }

    fn prepare(&mut self, group: GroupId, entries: &[UnappliedEntry<'_>]) {
        if let Some(real) = self.streams.get_mut(&group).and_then(|stream| stream.real.as_mut()) {
            real.draft_blocks(entries);
            *self.preparations += 1;
        }
    }

    fn plan(&mut self, group: GroupId, entries: &[UnappliedEntry<'_>]) -> Vec<PayloadPlan> {
        let real = self.streams.get_mut(&group).and_then(|stream| stream.real.as_mut());
        real.map_or_else(Vec::new, |real| real.plan_blocks(entries))
    }
}

/// A simulated JetStream node.
#[derive(Debug)]
pub struct Node {
    pub id: u32,
    /// Holds the disk while the node is down.
    disk: Disk,
    pub raft: Option<MultiRaft<Disk>>,
    pub streams: BTreeMap<GroupId, Stream>,
    /// Whether groups other than the meta group run real streams.
    real_streams: bool,
    /// Model snapshots being sent.
    outgoing_snapshots: BTreeMap<(GroupId, PeerId), ModelState>,
    storing: BTreeMap<GroupId, Storing>,
    /// The process is suspended until this time.
    pub paused_until_ns: u64,
    /// The node loses power during its next poll.
    pub crash_pending: bool,
    /// The node has lost durable data.
    pub corrupted: bool,
    pub notices: Vec<Notice>,
    pub fenced: usize,
    /// Followers for which the log was retained in vain.
    pub given_up: usize,
    pub reads: Vec<PendingRead>,
    /// Groups whose removal may not be on disk yet.
    pub pending_removals: Vec<GroupId>,
}

/// Returns a group's stream, creating it if needed.
fn stream_of(
    streams: &mut BTreeMap<GroupId, Stream>,
    group: GroupId,
    real_streams: bool,
) -> Result<&mut Stream, String> {
    let stream = streams.entry(group).or_default();
    if real_streams && group > 0 && stream.real.is_none() {
        stream.real = Some(SimStream::new(group)?);
    }
    Ok(stream)
}

impl Node {
    /// Creates a stopped node.
    pub fn new(id: u32, real_streams: bool) -> Self {
        Self {
            id,
            real_streams,
            corrupted: false,
            disk: Disk::default(),
            raft: None,
            streams: BTreeMap::new(),
            outgoing_snapshots: BTreeMap::new(),
            storing: BTreeMap::new(),
            paused_until_ns: 0,
            crash_pending: false,
            notices: Vec::new(),
            fenced: 0,
            given_up: 0,
            reads: Vec::new(),
            pending_removals: Vec::new(),
        }
    }

    /// Returns the disk, whether or not the node is running.
    pub fn disk(&mut self) -> &mut Disk {
        match &mut self.raft {
            Some(raft) => raft.files(),
            None => &mut self.disk,
        }
    }

    /// Starts the process. `settings` must be the same on each start, except for the seed.
    pub fn start(&mut self, settings: RaftConfig, background_writes: bool, now_ns: u64) -> Result<(), String> {
        let mut disk = std::mem::take(&mut self.disk);
        disk.now_ns = now_ns;
        disk.calls_until_crash = None;
        disk.restart(background_writes.then(|| SimRng::new(!settings.seed)));
        let opened = MultiRaft::open(disk.clone(), settings.clone(), now_ns).or_else(|_| {
            // Startup needs a working disk.
            disk.fault = None;
            MultiRaft::open(disk, settings, now_ns)
        });
        let (mut raft, recovered) = opened.map_err(|fault| fault.to_string())?;
        raft.allow_overlapping_writes(true);
        for (group, stream) in &mut self.streams {
            let Some(real) = &mut stream.real else { continue };
            stream.current = match real.open() {
                Err(_) if self.corrupted => {
                    // Discard the corrupt stream.
                    *real = SimStream::new(*group)?;
                    ModelState::default()
                }
                opened => opened.map_err(|error| format!("group {group}: {error}"))?,
            };
            stream.saved = stream.current;
        }
        for recovered in recovered {
            let saved = stream_of(&mut self.streams, recovered.group, self.real_streams)?.saved;
            raft.start(recovered.group, saved.index, now_ns);
        }
        self.raft = Some(raft);
        Ok(())
    }

    /// Stops the process and drops state since the last checkpoint. Unsynced disk data stays until `Disk::lose_power`.
    pub fn stop(&mut self) {
        if let Some(mut raft) = self.raft.take() {
            self.disk = std::mem::take(raft.files());
        }
        self.outgoing_snapshots.clear();
        self.storing.clear();
        self.reads.clear();
        self.pending_removals.clear();
        self.crash_pending = false;
        for stream in self.streams.values_mut() {
            stream.current = stream.saved;
            stream.incoming.clear();
            if let Some(real) = &mut stream.real {
                real.close();
            }
        }
    }

    /// Simulates a power failure on a stopped node.
    pub fn lose_power(&mut self, rng: &mut SimRng) {
        self.disk().lose_power(rng);
        for real in self.streams.values().filter_map(|stream| stream.real.as_ref()) {
            real.files().lose_power(rng);
        }
    }

    /// Corrupts the files of a random stream on a stopped node.
    pub fn corrupt_stream(&mut self, rng: &mut SimRng) {
        let real: Vec<&SimStream> = self.streams.values().filter_map(|stream| stream.real.as_ref()).collect();
        if !real.is_empty() {
            real[rng.below(real.len())].files().corrupt(rng);
        }
    }

    /// Stops the node and erases its disks.
    pub fn wipe(&mut self) {
        self.stop();
        self.corrupted = true;
        self.disk = Disk::default();
        self.streams.clear();
    }

    /// Checks the invariants of a running node's replicas.
    pub fn check_invariants(&self) -> Result<(), String> {
        let checked = self.raft.as_ref().map_or(Ok(()), MultiRaft::check_invariants);
        checked.map_err(|broken| format!("node {}: {broken}", self.id))
    }

    /// Produces and handles one `Ready`. Returns the outgoing packets.
    pub fn poll(&mut self, now_ns: u64, checker: &mut InvariantChecker) -> Result<Vec<Packet>, String> {
        let Some(raft) = &mut self.raft else { return Ok(Vec::new()) };
        raft.files().now_ns = now_ns;
        raft.files().continue_reads();
        let (mut ready, mut packets) = (Ready::default(), Vec::new());
        raft.take_early_packets(now_ns, &mut packets);
        raft.ready_with(
            now_ns,
            &mut ready,
            &mut Planner { streams: &mut self.streams, preparations: &mut checker.preparations },
        );
        if !self.crash_pending {
            packets.append(&mut ready.packets);
            self.handle_ready(ready, now_ns, checker)?;
        }
        Ok(packets.into_iter().map(|(to, bytes)| Packet { from: self.id, to, bytes }).collect())
    }

    fn handle_ready(&mut self, ready: Ready, now_ns: u64, checker: &mut InvariantChecker) -> Result<(), String> {
        let Some(raft) = &mut self.raft else { return Ok(()) };
        if raft.space_error().is_none() && !raft.has_unsynced_removals() {
            for group in self.pending_removals.drain(..).filter(|group| raft.status(*group, now_ns).is_none()) {
                self.streams.remove(&group);
            }
        }
        let mut reset_groups = Vec::new();
        for snapshot in ready.snapshots {
            match snapshot {
                SnapshotEvent::ChunkRequested { group, to, number } => {
                    let stream = stream_of(&mut self.streams, group, self.real_streams)?;
                    let chunk = match &mut stream.real {
                        Some(real) => {
                            let result = real.snapshot_chunk(to, number, stream.current);
                            let Some(chunk) = result.map_err(|error| format!("group {group}: {error}"))? else {
                                // The stream is unreadable, so another member must lead and rebuild it.
                                *stream = Stream { real: Some(SimStream::new(group)?), ..Stream::default() };
                                raft.reset_replica(group, now_ns);
                                reset_groups.push(group);
                                continue;
                            };
                            chunk
                        }
                        None => {
                            let state = self.outgoing_snapshots.entry((group, to)).or_insert(stream.current);
                            if number == 0 {
                                *state = stream.current;
                            }
                            let data =
                                state.encode()[number as usize * MODEL_CHUNK_BYTES..][..MODEL_CHUNK_BYTES].to_vec();
                            SnapshotChunk { number, index: state.index, last: number == 1, data }
                        }
                    };
                    raft.send_snapshot_chunk(group, to, chunk, now_ns);
                }
                SnapshotEvent::Aborted { group, to } => {
                    self.outgoing_snapshots.remove(&(group, to));
                    if let Some(real) = self.streams.get_mut(&group).and_then(|stream| stream.real.as_mut()) {
                        real.end_snapshot(to);
                    }
                }
                SnapshotEvent::ChunkReceived { group, index, number, last, data } => {
                    let choice = siphash((index, now_ns), &number.to_le_bytes()) as usize % STORING_NS.len();
                    let chunk = SnapshotChunk { number, index, last, data };
                    self.storing.insert(group, Storing { chunk, done_ns: now_ns + STORING_NS[choice] });
                }
            }
        }
        let stored: BTreeMap<GroupId, Storing>;
        (stored, self.storing) =
            std::mem::take(&mut self.storing).into_iter().partition(|(_, one)| one.done_ns <= now_ns);
        for (group, Storing { chunk, .. }) in stored {
            let SnapshotChunk { number, index, last, data } = chunk;
            if !raft.needs_snapshot(group, index) {
                continue;
            }
            let stream = stream_of(&mut self.streams, group, self.real_streams)?;
            let state = match stream.receive_chunk(group, number, last, &data) {
                Err(_) if checker.corrupted => {
                    raft.reject_snapshot(group, now_ns);
                    continue;
                }
                state => state.map_err(|error| format!("node {}, group {group}: {error}", self.id))?,
            };
            if let Some(state) = state {
                let checked =
                    if state.index == index { checker.check(group, state) } else { Err("index mismatch".into()) };
                checked.map_err(|error| format!("node {}, snapshot: {error}", self.id))?;
                (stream.current, stream.saved) = (state, state);
                checker.snapshots += 1;
            }
            raft.ack_snapshot_chunk(group, number, now_ns);
        }
        for (group, file) in ready.payload_files {
            if let Some(real) = self.streams.get_mut(&group).and_then(|stream| stream.real.as_mut()) {
                real.confirm_block(file);
                checker.payload_files += 1;
            }
        }
        for CommittedEntry { group, index, term, data } in
            ready.committed.into_iter().filter(|entry| !reset_groups.contains(&entry.group))
        {
            let stream = stream_of(&mut self.streams, group, self.real_streams)?;
            if index > stream.current.index {
                stream.current = stream.current.apply(index, &data);
                if let Some(real) = &mut stream.real {
                    stream.current.stream = real.apply(index, &data);
                }
                let applied = checker.apply(group, term, stream.current);
                applied.map_err(|error| format!("node {}: {error}", self.id))?;
            }
        }
        for (group, read_id, index) in ready.reads {
            checker.check_read(group, read_id, index).map_err(|error| format!("node {}: {error}", self.id))?;
        }
        checker.membership_changes.extend(ready.members);
        for group in ready.needs_checkpoint {
            self.checkpoint(group, now_ns);
        }
        self.fenced += ready.notices.iter().filter(|notice| matches!(notice, Notice::Fenced { .. })).count();
        self.given_up += ready.notices.iter().filter(|notice| matches!(notice, Notice::CatchUpGivenUp { .. })).count();
        self.notices.extend(ready.notices);
        Ok(())
    }

    /// Checkpoints a group's stream.
    pub fn checkpoint(&mut self, group: GroupId, now_ns: u64) {
        if let (Some(stream), Some(raft)) = (self.streams.get_mut(&group), &mut self.raft) {
            let needed = match &mut stream.real {
                Some(real) => real.checkpoint(stream.current),
                None => Some(stream.current.index),
            };
            if let Some(index) = needed {
                stream.saved = stream.current;
                raft.set_checkpoint(group, index, now_ns);
            }
        }
    }

    /// Discards an unreadable stream, so that it is rebuilt from the other members.
    pub fn reset_replica(&mut self, group: GroupId, now_ns: u64) -> Result<(), String> {
        self.streams.insert(group, Stream { real: Some(SimStream::new(group)?), ..Stream::default() });
        if let Some(raft) = &mut self.raft {
            raft.reset_replica(group, now_ns);
        }
        Ok(())
    }

    /// Returns the voters of each group that this node leads.
    pub fn voters(&self, now_ns: u64) -> BTreeMap<GroupId, Vec<PeerId>> {
        let statuses =
            self.streams.keys().filter_map(|group| Some((*group, self.raft.as_ref()?.status(*group, now_ns)?)));
        statuses.filter(|(_, status)| status.is_leader).map(|(group, status)| (group, status.voters)).collect()
    }

    /// Returns the groups that would survive a power failure now.
    pub fn durable_groups(&mut self, settings: RaftConfig, now_ns: u64) -> BTreeMap<GroupId, RaftStatus> {
        let disk = self.disk().after_power_failure();
        let Ok((raft, recovered)) = MultiRaft::open(disk, settings, now_ns) else { return BTreeMap::new() };
        recovered
            .iter()
            .filter_map(|recovered| Some((recovered.group, raft.status(recovered.group, now_ns)?)))
            .collect()
    }

    /// Returns whether an entry would survive a power failure now, in the WAL or a checkpoint.
    pub fn has_on_disk(
        &mut self,
        group: GroupId,
        (index, term): (u64, u64),
        settings: RaftConfig,
        now_ns: u64,
    ) -> bool {
        let disk = self.disk().after_power_failure();
        let Ok((raft, _)) = MultiRaft::open(disk, settings, now_ns) else { return false };
        let compacted = raft.status(group, now_ns).map_or(0, |status| status.compacted);
        compacted >= index || raft.term_of(group, index) == Some(term)
    }
}
