//! Stream snapshot transfer, from a leader to followers that are too far behind to catch up from the log.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use natsfleet_driver::steps::Activity;
use natsfleet_streams::raft::{PeerId, SnapshotChunk, SnapshotEvent};
use natsfleet_streams::store::{import, Export, StorageError};
use natsfleet_streams::stream::Stream;

use crate::clock::Clock;
use crate::exchange::events::EventQueue;
use crate::replicas::table::Replicas;
use crate::storage::block_files::{BlockFiles, StreamFiles};
use crate::storage::directories::StreamDirs;
use crate::storage::reserve::{DiskSize, DISK_FULL};
use crate::storage::wal::Raft;

/// Size of a snapshot chunk.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;
/// Size of a chunk under the lowest catch-up limit.
const CHUNK_BYTES_MIN: usize = 4 << 10;
/// Maximum number of concurrent outgoing snapshots. Each holds two chunks in memory.
const OUTGOING_MAX: usize = 8;
/// Delay before a failed snapshot is retried.
const RETRY_NS: u64 = 1_000_000_000;

/// A snapshot being sent to a follower.
struct OutgoingSnapshot {
    index: u64,
    number: u32,
    export: Export,
    /// The next chunk, read ahead to find out whether the current one is the last.
    lookahead: Option<Vec<u8>>,
}

/// Incoming and outgoing snapshots of all streams.
pub(crate) struct SnapshotTransfers {
    outgoing: BTreeMap<(u32, PeerId), OutgoingSnapshot>,
    /// Followers waiting for a snapshot.
    queued: VecDeque<(u32, PeerId)>,
    retry_at_ns: u64,
    /// Staging files of incoming snapshots.
    incoming: BTreeMap<u32, BlockFiles>,
    dirs: StreamDirs,
    clock: Clock,
    events: Arc<EventQueue>,
}

/// Copies a stream's current state into empty files.
pub(crate) fn copy(from: &mut Stream<StreamFiles>, to: &mut BlockFiles) -> Result<(), StorageError> {
    let mut export = from.export()?;
    let copied = loop {
        match from.next_chunk(&mut export, CHUNK_BYTES) {
            Ok(Some(bytes)) => {
                if let Err(fault) = import(to, &bytes) {
                    break Err(fault);
                }
            }
            Ok(None) => break Ok(()),
            Err(fault) => break Err(fault),
        }
    };
    from.end_export(export);
    copied
}

impl SnapshotTransfers {
    pub(crate) fn new(dirs: StreamDirs, clock: Clock, events: Arc<EventQueue>) -> Self {
        Self {
            outgoing: BTreeMap::new(),
            queued: VecDeque::new(),
            retry_at_ns: 0,
            incoming: BTreeMap::new(),
            dirs,
            clock,
            events,
        }
    }

    /// Handles a stream's snapshot event from Raft.
    pub(crate) fn handle_event(&mut self, raft: &mut Raft, replicas: &mut Replicas, snapshot: SnapshotEvent) {
        let _step = Activity::Snapshot.enter();
        match snapshot {
            SnapshotEvent::ChunkRequested { group, to, number: 0 } => {
                self.end(replicas, group, to);
                self.queued.push_back((group, to));
            }
            SnapshotEvent::ChunkRequested { group, to, .. } => self.send_chunk(raft, replicas, group, to),
            SnapshotEvent::Aborted { group, to } => self.end(replicas, group, to),
            // The stream is not open yet.
            SnapshotEvent::ChunkReceived { group, .. } if !replicas.contains(group) => {
                raft.reject_snapshot(group, self.clock.elapsed_ns());
            }
            SnapshotEvent::ChunkReceived { group, index, number, last, data } => {
                let stored = self.store_chunk(raft, group, number, &data);
                let stored = stored.and_then(|()| if last { self.install(replicas, group, index) } else { Ok(()) });
                let now_ns = self.clock.elapsed_ns();
                match stored {
                    Ok(()) => raft.ack_snapshot_chunk(group, number, now_ns),
                    Err(text) => {
                        self.incoming.remove(&group);
                        self.dirs.abort_snapshot(group);
                        let text = format!("failed to install snapshot for group {group}: {text}");
                        self.events.warn(text);
                        raft.reject_snapshot(group, now_ns);
                    }
                }
            }
        }
    }

    /// Returns when the next queued snapshot can start.
    pub(crate) fn due_ns(&self) -> Option<u64> {
        let can_start = !self.queued.is_empty() && self.outgoing.len() < OUTGOING_MAX;
        can_start.then_some(self.retry_at_ns)
    }

    /// Starts queued snapshots, up to the concurrency limit. `may_replace` says whether a group's files on a node may go.
    pub(crate) fn start_queued(
        &mut self,
        raft: &mut Raft,
        replicas: &mut Replicas,
        may_replace: impl Fn(&Raft, &Replicas, u32, u32) -> bool,
    ) {
        while self.due_ns().is_some_and(|due_ns| due_ns <= self.clock.elapsed_ns()) {
            let Some((group, to)) = self.queued.pop_front() else { return };
            if replicas.is_busy(group) {
                return self.queued.push_back((group, to));
            }
            let is_permitted = may_replace(raft, replicas, group, to.node);
            let Some(replica) = replicas.get_mut(group) else { continue };
            if !is_permitted {
                let reason = "that node has not yet said whether it holds the messages that are damaged here";
                self.retry(raft, replicas, group, to, &StorageError::Failed(reason.into()));
                continue;
            }
            let index = replica.stream().applied();
            match replica.stream_mut().export() {
                Ok(export) => {
                    raft.set_snapshot_bytes(group, to, export.remaining_bytes());
                    self.outgoing.insert((group, to), OutgoingSnapshot { index, number: 0, export, lookahead: None });
                    self.send_chunk(raft, replicas, group, to);
                }
                Err(fault) => self.retry(raft, replicas, group, to, &fault),
            }
        }
    }

    fn retry(&mut self, raft: &mut Raft, replicas: &mut Replicas, group: u32, to: PeerId, fault: &StorageError) {
        self.end(replicas, group, to);
        let now_ns = self.clock.elapsed_ns();
        self.retry_at_ns = now_ns + RETRY_NS;
        raft.restart_snapshot(group, to, now_ns);
        let text = format!("failed to send snapshot of group {group} to node {}: {fault}", to.node);
        self.events.warn(text);
        // The export may have found unreadable messages.
        replicas.process_effects(group);
    }

    /// Sends the next chunk of an outgoing snapshot.
    fn send_chunk(&mut self, raft: &mut Raft, replicas: &mut Replicas, group: u32, to: PeerId) {
        let Some(outgoing) = self.outgoing.get_mut(&(group, to)) else { return };
        let Some(replica) = replicas.get_mut(group) else { return };
        let chunk_bytes = raft.catch_up_share().clamp(CHUNK_BYTES_MIN, CHUNK_BYTES);
        let mut read = || replica.stream_mut().next_chunk(&mut outgoing.export, chunk_bytes);
        let bytes = match outgoing.lookahead.take() {
            Some(bytes) => Ok(Some(bytes)),
            None => read(),
        };
        let (bytes, lookahead) = match bytes.and_then(|bytes| Ok((bytes, read()?))) {
            Ok(pair) => pair,
            Err(fault) => return self.retry(raft, replicas, group, to, &fault),
        };
        let last = lookahead.is_none();
        let chunk =
            SnapshotChunk { number: outgoing.number, index: outgoing.index, last, data: bytes.unwrap_or_default() };
        (outgoing.lookahead, outgoing.number) = (lookahead, outgoing.number + 1);
        raft.send_snapshot_chunk(group, to, chunk, self.clock.elapsed_ns());
        if last {
            self.end(replicas, group, to);
        }
    }

    /// Ends or cancels an outgoing snapshot.
    fn end(&mut self, replicas: &mut Replicas, group: u32, to: PeerId) {
        self.queued.retain(|queued| *queued != (group, to));
        if let (Some(outgoing), Some(replica)) = (self.outgoing.remove(&(group, to)), replicas.get_mut(group)) {
            replica.stream_mut().end_export(outgoing.export);
        }
    }

    /// Drops all snapshot transfers of a stream.
    pub(crate) fn drop_group(&mut self, group: u32) {
        self.outgoing.retain(|(id, _), _| *id != group);
        self.queued.retain(|(id, _)| *id != group);
        self.incoming.remove(&group);
    }

    fn store_chunk(&mut self, raft: &mut Raft, group: u32, number: u32, bytes: &[u8]) -> Result<(), String> {
        if !raft.files().disk().is_none_or(DiskSize::has_space_for_snapshot) {
            return Err(DISK_FULL.into());
        }
        if number == 0 {
            let files = self.dirs.begin_snapshot(group).map_err(|error| error.to_string())?;
            self.incoming.insert(group, files);
        }
        let files = self.incoming.get_mut(&group).ok_or("first chunk is missing")?;
        match import(files, bytes) {
            Ok(true) => Ok(()),
            Ok(false) => Err("malformed chunk".into()),
            Err(fault) => Err(fault.to_string()),
        }
    }

    /// Replaces the stream's files with a fully received snapshot.
    fn install(&mut self, replicas: &mut Replicas, group: u32, index: u64) -> Result<(), String> {
        self.incoming.remove(&group);
        let Some(replica) = replicas.get_mut(group) else { return Err("stream was removed".into()) };
        let (setup, config) = (replica.stream().setup().clone(), replica.stream().config().clone());
        // The old stream must not write into the new directory.
        replica.stream_mut().finish_checkpoint(true).transpose().map_err(|fault| fault.to_string())?;
        let files = self.dirs.replace(group).map_err(|error| error.to_string())?;
        let opened = Stream::open(setup, config, StreamFiles::Disk(files)).map_err(|damage| damage.to_string());
        let opened = opened.and_then(|(stream, _)| match stream.applied() == index {
            true => Ok(stream),
            false => Err(format!("snapshot ends at index {}, expected {index}", stream.applied())),
        });
        match opened {
            Ok(stream) => {
                replica.install_snapshot(stream);
                replicas.process_effects(group);
                self.dirs.commit_replace(group).map_err(|error| error.to_string())
            }
            Err(damage) => {
                self.dirs.rollback_replace(group).map_err(|error| error.to_string())?;
                Err(damage)
            }
        }
    }
}
