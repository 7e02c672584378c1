//! Stream snapshot transfer, from a leader to followers that are too far behind to catch up from the log.
//!
//! A follower writes each chunk and opens the complete snapshot on other threads, and acknowledges the chunk afterwards.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use natsfleet_driver::steps::Activity;
use natsfleet_streams::raft::{PeerId, SnapshotChunk};
use natsfleet_streams::store::{import, Export, StorageError};
use natsfleet_streams::stream::Stream;

use crate::clock::Clock;
use crate::exchange::events::EventQueue;
use crate::replicas::table::Replicas;
use crate::scheduler::{Event, Queue, Signals, Wait};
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
    /// Raft waits for the next chunk.
    is_requested: bool,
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
    /// The followers whose snapshot has not begun, and those of them that wait for their turn.
    wanted: BTreeSet<(u32, PeerId)>,
    queued: VecDeque<(u32, PeerId)>,
    /// After a failure, no snapshot starts before this time.
    retry_at_ns: u64,
    incoming: BTreeMap<u32, IncomingSnapshot>,
    storing: BTreeMap<u32, Storing>,
    dirs: StreamDirs,
    signals: Signals,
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
    pub(crate) fn new(dirs: StreamDirs, signals: Signals, clock: Clock, events: Arc<EventQueue>) -> Self {
        Self {
            outgoing: BTreeMap::new(),
            queued: VecDeque::new(),
            wanted: BTreeSet::new(),
            retry_at_ns: 0,
            incoming: BTreeMap::new(),
            storing: BTreeMap::new(),
            dirs,
            signals,
            clock,
            events,
        }
    }

    /// Queues a snapshot that starts from its first chunk.
    pub(crate) fn enqueue(&mut self, replicas: &mut Replicas, group: u32, to: PeerId) {
        self.end(replicas, group, to);
        self.wanted.insert((group, to));
        self.queued.push_back((group, to));
    }

    /// Lets `send_chunk` send the next chunk.
    pub(crate) fn request_chunk(&mut self, group: u32, to: PeerId) {
        self.outgoing.get_mut(&(group, to)).into_iter().for_each(|outgoing| outgoing.is_requested = true);
    }

    /// Starts to store a chunk. `finish_storing` must follow.
    pub(crate) fn receive_chunk(&mut self, raft: &mut Raft, replicas: &Replicas, group: u32, chunk: SnapshotChunk) {
        let _step = Activity::Snapshot.enter_for(group);
        if !replicas.contains(group) {
            // The stream is not open yet.
            raft.reject_snapshot(group, self.clock.elapsed_ns());
        } else if let Err(text) = self.store_chunk(raft, replicas, group, chunk) {
            self.reject(raft, group, &text);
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

    pub(crate) fn is_storing(&self, group: u32) -> bool {
        self.storing.contains_key(&group)
    }

    /// Acknowledges a stream's chunk if it has been stored. Returns true if the snapshot has replaced the stream.
    pub(crate) fn finish_storing(&mut self, raft: &mut Raft, replicas: &mut Replicas, group: u32) -> bool {
        let Some(stored) = self.storing.get_mut(&group).and_then(|storing| storing.result.take(false)) else {
            return false;
        };
        let Some(Storing { index, number, .. }) = self.storing.remove(&group) else { return false };
        let _step = Activity::Snapshot.enter_for(group);
        if !self.incoming.contains_key(&group) || !raft.needs_snapshot(group, index) {
            drop_later(stored);
            self.abandon(raft, group);
            return false;
        }
        let install = |stream: Box<_>| self.install(replicas, group, *stream).map(|()| true);
        let is_installed = stored.and_then(|opened| opened.map_or(Ok(false), install));
        match &is_installed {
            Ok(_) => raft.ack_snapshot_chunk(group, number, self.clock.elapsed_ns()),
            Err(text) => self.reject(raft, group, text),
        }
        is_installed == Ok(true)
    }

    /// Removes the files of the snapshots that Raft has given up between two chunks. Another leader may still have the
    /// entries in its log, so no further snapshot would replace those files.
    pub(crate) fn remove_abandoned(&mut self, raft: &Raft) {
        self.incoming.retain(|&group, incoming| {
            let is_needed = self.storing.contains_key(&group) || raft.needs_snapshot(group, incoming.index);
            if !is_needed {
                self.dirs.abort_snapshot(group);
            }
            is_needed
        });
    }

    /// Fails with what a further outgoing snapshot must wait for.
    fn check_capacity(&self) -> Result<(), Wait> {
        match self.clock.elapsed_ns() < self.retry_at_ns {
            true => Err(Wait::until(self.retry_at_ns)),
            false => (self.outgoing.len() < OUTGOING_MAX).then_some(()).ok_or(Event::Queued(Queue::Snapshots).into()),
        }
    }

    /// Takes the follower whose turn it is. `begin` must follow.
    pub(crate) fn take_next(&mut self) -> Result<(u32, PeerId), Wait> {
        self.check_capacity()?;
        std::iter::from_fn(|| self.queued.pop_front())
            .find(|next| self.wanted.contains(next))
            .ok_or(Event::Queued(Queue::Snapshots).into())
    }

    /// Begins a snapshot of a stream that is free, unless the follower no longer needs it. `is_permitted` says whether the
    /// follower's files may go.
    pub(crate) fn begin(
        &mut self,
        raft: &mut Raft,
        replicas: &mut Replicas,
        (group, to): (u32, PeerId),
        is_permitted: bool,
    ) {
        if !self.wanted.contains(&(group, to)) {
            return;
        }
        if self.check_capacity().is_err() {
            // Others have begun while this one waited for its stream.
            return self.queued.push_front((group, to));
        }
        self.wanted.remove(&(group, to));
        let Some(stream) = replicas.get_mut(group).map(|replica| replica.stream_mut()) else { return };
        let refusal = "that node has not yet said whether it holds the messages that are damaged here";
        let index = stream.applied();
        match if is_permitted { stream.export() } else { Err(StorageError::Failed(refusal.into())) } {
            Ok(export) => {
                raft.set_snapshot_bytes(group, to, export.remaining_bytes());
                let outgoing = OutgoingSnapshot { index, number: 0, export, lookahead: None, is_requested: true };
                self.outgoing.insert((group, to), outgoing);
            }
            Err(fault) => self.retry(raft, replicas, group, to, &fault),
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

    /// Sends the chunk that Raft has requested, or returns what that waits for.
    pub(crate) fn send_chunk(
        &mut self,
        raft: &mut Raft,
        replicas: &mut Replicas,
        group: u32,
        to: PeerId,
    ) -> Option<Wait> {
        let _step = Activity::Snapshot.enter_for(group);
        let outgoing = self.outgoing.get_mut(&(group, to)).filter(|outgoing| outgoing.is_requested)?;
        let replica = replicas.get_mut(group)?;
        if !replica.stream().store().prefetch_chunks(&mut outgoing.export) {
            return Some(Event::Io(group).into());
        }
        outgoing.is_requested = false;
        let chunk_bytes = raft.catch_up_share().clamp(CHUNK_BYTES_MIN, CHUNK_BYTES);
        let mut read = || replica.stream_mut().next_chunk(&mut outgoing.export, chunk_bytes);
        let bytes = match outgoing.lookahead.take() {
            Some(bytes) => Ok(Some(bytes)),
            None => read(),
        };
        let (bytes, lookahead) = match bytes.and_then(|bytes| Ok((bytes, read()?))) {
            Ok(pair) => pair,
            Err(fault) => {
                self.retry(raft, replicas, group, to, &fault);
                return None;
            }
        };
        let last = lookahead.is_none();
        let chunk =
            SnapshotChunk { number: outgoing.number, index: outgoing.index, last, data: bytes.unwrap_or_default() };
        (outgoing.lookahead, outgoing.number) = (lookahead, outgoing.number + 1);
        raft.send_snapshot_chunk(group, to, chunk, self.clock.elapsed_ns());
        if last {
            self.end(replicas, group, to);
        }
        None
    }

    /// Ends or cancels an outgoing snapshot.
    pub(crate) fn end(&mut self, replicas: &mut Replicas, group: u32, to: PeerId) {
        self.wanted.remove(&(group, to));
        self.signals.raise(Event::Queued(Queue::Snapshots));
        if let (Some(outgoing), Some(replica)) = (self.outgoing.remove(&(group, to)), replicas.get_mut(group)) {
            replica.stream_mut().end_export(outgoing.export);
        }
    }

    /// Drops all snapshot transfers of a stream.
    pub(crate) fn drop_group(&mut self, group: u32) {
        self.outgoing.retain(|(id, _), _| *id != group);
        self.wanted.retain(|(id, _)| *id != group);
        self.signals.raise(Event::Queued(Queue::Snapshots));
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
