//! Stream snapshot transfer, from a leader to followers that are too far behind to catch up from the log.

use std::collections::{BTreeMap, VecDeque};

use natsfleet_streams::raft::{PeerId, SnapshotChunk, SnapshotEvent};
use natsfleet_streams::store::{import, Export, StorageError};
use natsfleet_streams::stream::Stream;

use super::block_files::{BlockFiles, StreamFiles};
use super::meta::META;
use super::worker::StreamWorker;
use super::Event;

/// Size of a snapshot chunk.
pub(super) const CHUNK_BYTES: usize = 1 << 20;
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
#[derive(Default)]
pub(super) struct SnapshotTransfers {
    outgoing: BTreeMap<(u32, PeerId), OutgoingSnapshot>,
    /// Followers waiting for a snapshot.
    queued: VecDeque<(u32, PeerId)>,
    retry_at_ns: u64,
    /// Staging files of incoming snapshots.
    incoming: BTreeMap<u32, BlockFiles>,
}

/// Copies a stream's current state into empty files.
pub(super) fn copy(from: &mut Stream<StreamFiles>, to: &mut BlockFiles) -> Result<(), StorageError> {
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

impl StreamWorker {
    /// Handles a snapshot event from Raft.
    pub(super) fn handle_snapshot_event(&mut self, snapshot: SnapshotEvent) {
        match snapshot {
            SnapshotEvent::ChunkRequested { group: META, to, number } => self.send_meta_chunk(to, number),
            SnapshotEvent::ChunkRequested { group, to, number: 0 } => {
                self.end_snapshot(group, to);
                self.snapshots.queued.push_back((group, to));
            }
            SnapshotEvent::ChunkRequested { group, to, .. } => self.send_snapshot_chunk(group, to),
            SnapshotEvent::Aborted { group: META, to } => self.meta.drop_snapshot(to),
            SnapshotEvent::Aborted { group, to } => self.end_snapshot(group, to),
            SnapshotEvent::ChunkReceived { group: META, index, number, last, data } => {
                self.receive_meta_chunk((index, number), last, &data);
            }
            // The stream is not open yet.
            SnapshotEvent::ChunkReceived { group, .. } if !self.streams.contains_key(&group) => {
                self.raft.reject_snapshot(group, self.elapsed_ns());
            }
            SnapshotEvent::ChunkReceived { group, index, number, last, data } => {
                let stored = self.store_snapshot_chunk(group, number, &data);
                let stored = stored.and_then(|()| if last { self.install_snapshot(group, index) } else { Ok(()) });
                let now_ns = self.elapsed_ns();
                match stored {
                    Ok(()) => self.raft.ack_snapshot_chunk(group, number, now_ns),
                    Err(text) => {
                        self.snapshots.incoming.remove(&group);
                        self.dirs.abort_snapshot(group);
                        let text = format!("failed to install snapshot for group {group}: {text}");
                        self.outbox.push([Event::StorageWarning(text)]);
                        self.raft.reject_snapshot(group, now_ns);
                    }
                }
            }
        }
    }

    /// Returns when the next queued snapshot can start.
    pub(super) fn snapshots_due_ns(&self) -> Option<u64> {
        let can_start = !self.snapshots.queued.is_empty() && self.snapshots.outgoing.len() < OUTGOING_MAX;
        can_start.then_some(self.snapshots.retry_at_ns)
    }

    /// Starts queued snapshots, up to the concurrency limit.
    pub(super) fn start_snapshots(&mut self) {
        while self.snapshots_due_ns().is_some_and(|due_ns| due_ns <= self.elapsed_ns()) {
            let (Some((group, to)), now_ns) = (self.snapshots.queued.pop_front(), self.elapsed_ns()) else { return };
            let Some(hosted) = self.streams.get_mut(&group) else { continue };
            let voters = self.raft.status(group, now_ns).map_or(0, |view| view.voters.len());
            if hosted.stream.is_corrupt() && voters > 1 {
                // Leadership is about to move to a replica that can read the messages.
                self.retry_snapshot(group, to, &StorageError::Failed("local replica has unreadable messages".into()));
                continue;
            }
            let index = hosted.stream.applied();
            match hosted.stream.export() {
                Ok(export) => {
                    self.snapshots
                        .outgoing
                        .insert((group, to), OutgoingSnapshot { index, number: 0, export, lookahead: None });
                    self.send_snapshot_chunk(group, to);
                }
                Err(fault) => self.retry_snapshot(group, to, &fault),
            }
        }
    }

    fn retry_snapshot(&mut self, group: u32, to: PeerId, fault: &StorageError) {
        self.end_snapshot(group, to);
        let now_ns = self.elapsed_ns();
        self.snapshots.retry_at_ns = now_ns + RETRY_NS;
        self.raft.restart_snapshot(group, to, now_ns);
        let text = format!("failed to send snapshot of group {group} to node {}: {fault}", to.node);
        self.outbox.push([Event::StorageWarning(text)]);
        // The export may have found unreadable messages.
        self.process_effects(group);
    }

    /// Sends the next chunk of an outgoing snapshot.
    fn send_snapshot_chunk(&mut self, group: u32, to: PeerId) {
        let Some(outgoing) = self.snapshots.outgoing.get_mut(&(group, to)) else { return };
        let Some(hosted) = self.streams.get_mut(&group) else { return };
        let mut read = || hosted.stream.next_chunk(&mut outgoing.export, CHUNK_BYTES);
        let bytes = match outgoing.lookahead.take() {
            Some(bytes) => Ok(Some(bytes)),
            None => read(),
        };
        let (bytes, lookahead) = match bytes.and_then(|bytes| Ok((bytes, read()?))) {
            Ok(pair) => pair,
            Err(fault) => return self.retry_snapshot(group, to, &fault),
        };
        let last = lookahead.is_none();
        let chunk =
            SnapshotChunk { number: outgoing.number, index: outgoing.index, last, data: bytes.unwrap_or_default() };
        (outgoing.lookahead, outgoing.number) = (lookahead, outgoing.number + 1);
        self.raft.send_snapshot_chunk(group, to, chunk, self.elapsed_ns());
        if last {
            self.end_snapshot(group, to);
        }
    }

    /// Ends or cancels an outgoing snapshot.
    fn end_snapshot(&mut self, group: u32, to: PeerId) {
        self.snapshots.queued.retain(|queued| *queued != (group, to));
        if let (Some(outgoing), Some(hosted)) =
            (self.snapshots.outgoing.remove(&(group, to)), self.streams.get_mut(&group))
        {
            hosted.stream.end_export(outgoing.export);
        }
    }

    /// Drops all snapshot transfers of a stream.
    pub(super) fn drop_snapshots(&mut self, group: u32) {
        self.snapshots.outgoing.retain(|(id, _), _| *id != group);
        self.snapshots.queued.retain(|(id, _)| *id != group);
        self.snapshots.incoming.remove(&group);
    }

    fn store_snapshot_chunk(&mut self, group: u32, number: u32, bytes: &[u8]) -> Result<(), String> {
        if !self.has_space_for_snapshot() {
            return Err(super::disk_space::DISK_FULL.into());
        }
        if number == 0 {
            let files = self.dirs.begin_snapshot(group).map_err(|error| error.to_string())?;
            self.snapshots.incoming.insert(group, files);
        }
        let files = self.snapshots.incoming.get_mut(&group).ok_or("first chunk is missing")?;
        match import(files, bytes) {
            Ok(true) => Ok(()),
            Ok(false) => Err("malformed chunk".into()),
            Err(fault) => Err(fault.to_string()),
        }
    }

    /// Replaces the stream's files with a fully received snapshot.
    fn install_snapshot(&mut self, group: u32, index: u64) -> Result<(), String> {
        self.snapshots.incoming.remove(&group);
        let Some(hosted) = self.streams.get_mut(&group) else { return Err("stream was removed".into()) };
        let (setup, config) = (hosted.stream.setup().clone(), hosted.stream.config().clone());
        let files = self.dirs.replace(group).map_err(|error| error.to_string())?;
        let opened = Stream::open(setup, config, StreamFiles::Disk(files)).map_err(|damage| damage.to_string());
        let opened = opened.and_then(|(stream, _)| match stream.applied() == index {
            true => Ok(stream),
            false => Err(format!("snapshot ends at index {}, expected {index}", stream.applied())),
        });
        match opened {
            Ok(stream) => {
                (hosted.stream, hosted.entry, hosted.logged_bytes) = (stream, None, 0);
                hosted.is_damaged = false;
                self.process_effects(group);
                self.dirs.commit_replace(group).map_err(|error| error.to_string())
            }
            Err(damage) => {
                self.dirs.rollback_replace(group).map_err(|error| error.to_string())?;
                Err(damage)
            }
        }
    }
}
