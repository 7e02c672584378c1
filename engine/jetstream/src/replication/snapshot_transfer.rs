//! Stream snapshot transfer, from a leader to followers that are too far behind to catch up from the log.
//!
//! A follower writes each chunk and opens the complete snapshot on other threads, and acknowledges the chunk afterwards.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use natsfleet_driver::steps::Activity;
use natsfleet_streams::raft::{PeerId, SnapshotChunk, SnapshotEvent};
use natsfleet_streams::store::{import, Export, StorageError};
use natsfleet_streams::stream::Stream;

use crate::clock::Clock;
use crate::exchange::events::EventQueue;
use crate::replicas::replica::Replica;
use crate::replicas::table::Replicas;
use crate::storage::background::{drop_later, Pending};
use crate::storage::block_files::BlockFiles;
use crate::storage::directories::StreamDirs;
use crate::storage::reserve::{has_space_for_snapshot, DISK_FULL};
use crate::storage::stream_files::StreamFiles;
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

/// What another thread makes of a chunk. After the last one, that is the opened stream.
pub(crate) type Stored = Result<Option<Box<Stream<StreamFiles>>>, String>;

struct IncomingSnapshot {
    index: u64,
    /// The staging directory.
    files: BlockFiles,
}

/// A received chunk that is being stored.
struct Storing {
    index: u64,
    number: u32,
    result: Pending<Stored>,
}

/// Incoming and outgoing snapshots of all streams.
pub(crate) struct SnapshotTransfers {
    outgoing: BTreeMap<(u32, PeerId), OutgoingSnapshot>,
    /// Followers waiting for a snapshot.
    queued: VecDeque<(u32, PeerId)>,
    /// After a failure, no snapshot starts before this time.
    retry_at_ns: Option<u64>,
    /// Streams that have begun a checkpoint for a queued snapshot. One is enough, even if it fails.
    checkpointed: BTreeSet<u32>,
    /// Outgoing snapshots whose next chunk is being loaded from the disk.
    loading: BTreeSet<(u32, PeerId)>,
    incoming: BTreeMap<u32, IncomingSnapshot>,
    storing: BTreeMap<u32, Storing>,
    dirs: StreamDirs,
    clock: Clock,
    events: Arc<EventQueue>,
}

/// Copies a stream's current state into empty files.
pub(crate) fn copy(from: &mut Stream<StreamFiles>, to: &mut BlockFiles) -> Result<(), StorageError> {
    let mut export = from.export()?;
    let mut chunks = std::iter::from_fn(|| from.next_chunk(&mut export, CHUNK_BYTES).transpose());
    let copied = chunks.try_for_each(|chunk| import(to, &chunk?).map(drop));
    from.end_export(export);
    copied
}

impl SnapshotTransfers {
    pub(crate) fn new(dirs: StreamDirs, clock: Clock, events: Arc<EventQueue>) -> Self {
        Self {
            outgoing: BTreeMap::new(),
            queued: VecDeque::new(),
            retry_at_ns: None,
            checkpointed: BTreeSet::new(),
            loading: BTreeSet::new(),
            incoming: BTreeMap::new(),
            storing: BTreeMap::new(),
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
                if let Err(text) = self.store_chunk(raft, replicas, group, SnapshotChunk { index, number, last, data })
                {
                    self.reject(raft, group, &text);
                }
            }
        }
    }

    fn reject(&mut self, raft: &mut Raft, group: u32, reason: &str) {
        self.events.warn(format!("failed to install snapshot for group {group}: {reason}"));
        self.abandon(raft, group);
    }

    fn abandon(&mut self, raft: &mut Raft, group: u32) {
        self.incoming.remove(&group);
        self.dirs.abort_snapshot(group);
        raft.reject_snapshot(group, self.clock.elapsed_ns());
    }

    /// Acknowledges the chunks that have been stored, and returns the streams that a snapshot has replaced.
    pub(crate) fn finish_stored(&mut self, raft: &mut Raft, replicas: &mut Replicas) -> Vec<u32> {
        let mut installed = Vec::new();
        for (group, mut storing) in std::mem::take(&mut self.storing) {
            let Some(stored) = storing.result.take(false) else {
                self.storing.insert(group, storing);
                continue;
            };
            let _step = Activity::Snapshot.enter_for(group);
            if !self.incoming.contains_key(&group) || !raft.needs_snapshot(group, storing.index) {
                drop_later(stored);
                self.abandon(raft, group);
                continue;
            }
            let install = |stream| self.install(replicas, group, stream).map(|()| installed.push(group));
            match stored.and_then(|opened| opened.map(|stream| *stream).map_or(Ok(()), install)) {
                Ok(()) => raft.ack_snapshot_chunk(group, storing.number, self.clock.elapsed_ns()),
                Err(text) => self.reject(raft, group, &text),
            }
        }
        self.remove_abandoned(raft);
        installed
    }

    /// Removes the files of the snapshots that Raft has given up between two chunks. Another leader may still have the
    /// entries in its log, so no further snapshot would replace those files.
    fn remove_abandoned(&mut self, raft: &Raft) {
        self.incoming.retain(|&group, incoming| {
            let is_needed = self.storing.contains_key(&group) || raft.needs_snapshot(group, incoming.index);
            if !is_needed {
                self.dirs.abort_snapshot(group);
            }
            is_needed
        });
    }

    /// Returns when `advance` next has work, unless a load, a checkpoint or a long entry ends before.
    pub(crate) fn due_ns(&self) -> Option<u64> {
        self.retry_at_ns
    }

    /// Sends the chunks that have been loaded, and starts queued snapshots up to the concurrency limit. `may_replace` says
    /// whether a group's files on a node may go.
    pub(crate) fn advance(
        &mut self,
        raft: &mut Raft,
        replicas: &mut Replicas,
        mut start_checkpoint: impl FnMut(&mut Raft, &mut Replicas, u32),
        may_replace: impl Fn(&Raft, &Replicas, u32, u32) -> bool,
    ) {
        for (group, to) in std::mem::take(&mut self.loading) {
            self.send_chunk(raft, replicas, group, to);
        }
        self.retry_at_ns.take_if(|at_ns| *at_ns <= self.clock.elapsed_ns());
        for _ in 0..self.queued.len() {
            if self.outgoing.len() >= OUTGOING_MAX || self.retry_at_ns.is_some() {
                return;
            }
            let Some((group, to)) = self.queued.pop_front() else { return };
            let is_outdated = |replica: &Replica| replica.stream().store().has_many_unsaved_indexes();
            if !replicas.is_busy(group)
                && replicas.get(group).is_some_and(is_outdated)
                && self.checkpointed.insert(group)
            {
                start_checkpoint(raft, replicas, group);
            }
            if replicas.is_busy(group) || replicas.get(group).is_some_and(|replica| replica.stream().is_checkpointing())
            {
                self.queued.push_back((group, to));
                continue;
            }
            self.checkpointed.remove(&group);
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
        self.retry_at_ns = Some(now_ns + RETRY_NS);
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
        if !replica.stream().store().prefetch_chunks(&mut outgoing.export) {
            self.loading.insert((group, to));
            return;
        }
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
        self.loading.remove(&(group, to));
        if let (Some(outgoing), Some(replica)) = (self.outgoing.remove(&(group, to)), replicas.get_mut(group)) {
            replica.stream_mut().end_export(outgoing.export);
        }
    }

    /// Drops all snapshot transfers of a stream.
    pub(crate) fn drop_group(&mut self, group: u32) {
        self.outgoing.retain(|(id, _), _| *id != group);
        self.queued.retain(|(id, _)| *id != group);
        self.checkpointed.remove(&group);
        self.incoming.remove(&group);
    }

    fn store_chunk(
        &mut self,
        raft: &mut Raft,
        replicas: &Replicas,
        group: u32,
        chunk: SnapshotChunk,
    ) -> Result<(), String> {
        // Raft has given up the transfer of a chunk that is still being stored.
        self.storing.remove(&group).into_iter().for_each(drop_later);
        if !raft.files().disk().is_none_or(has_space_for_snapshot) {
            return Err(DISK_FULL.into());
        }
        let SnapshotChunk { index, number, last, data } = chunk;
        if number == 0 {
            let files = self.dirs.begin_snapshot(group).map_err(|error| error.to_string())?;
            self.incoming.insert(group, IncomingSnapshot { index, files });
        }
        let files = &self.incoming.get(&group).ok_or("first chunk is missing")?.files;
        let result = if last {
            let old = replicas.get(group).ok_or("stream was removed")?.stream();
            let (setup, config) = (old.setup().clone(), old.config().clone());
            let open = move |mut files| {
                import_chunk(&mut files, &data)?;
                let (stream, _) =
                    Stream::open(setup, config, StreamFiles::Disk(files)).map_err(|damage| damage.to_string())?;
                match stream.applied() == index {
                    true => Ok(Some(Box::new(stream))),
                    false => Err(format!("snapshot ends at index {}, expected {index}", stream.applied())),
                }
            };
            files.open_later(open)
        } else {
            files.write_later(move |mut files| import_chunk(&mut files, &data).map(|()| None))
        };
        self.storing.insert(group, Storing { index, number, result });
        Ok(())
    }

    /// Replaces a stream and its files with one that was opened from a complete snapshot.
    fn install(&mut self, replicas: &mut Replicas, group: u32, mut stream: Stream<StreamFiles>) -> Result<(), String> {
        self.incoming.remove(&group);
        let Some(replica) = replicas.get_mut(group) else { return Err("stream was removed".into()) };
        // The old stream must not write into the new directory.
        replica.stream_mut().finish_checkpoint(true).transpose().map_err(|fault| fault.to_string())?;
        stream.replace_blocks(StreamFiles::Disk(self.dirs.replace(group).map_err(|error| error.to_string())?));
        replica.install_snapshot(stream);
        replicas.process_effects(group);
        // Leftovers are removed by the next snapshot or restart.
        if let Err(error) = self.dirs.commit_replace(group) {
            self.events.warn(format!("the former files of group {group} cannot be removed: {error}"));
        }
        Ok(())
    }
}

pub(crate) fn import_chunk(files: &mut BlockFiles, bytes: &[u8]) -> Result<(), String> {
    match import(files, bytes) {
        Ok(true) => Ok(()),
        Ok(false) => Err("malformed chunk".into()),
        Err(fault) => Err(fault.to_string()),
    }
}
