//! Stream lifecycle: opening, joining the Raft group, rebuilding and removal.

use std::collections::{BTreeSet, VecDeque};

use natsfleet_streams::entry::EntryBuilder;
use natsfleet_streams::error_codes::ErrorCode;
use natsfleet_streams::raft::{PeerId, Role};
use natsfleet_streams::store::{MemoryBlocks, StorageError};
use natsfleet_streams::stream::{ApiError, Effects, OpenError, Storage, Stream, StreamConfig, StreamSetup};
use serde_json::json;

use super::block_files::StreamFiles;
use super::worker::StreamWorker;
use super::Event;

/// The nodes that host a stream.
#[derive(Debug, Clone, Default)]
pub struct Placement {
    /// The voters at group creation, as returned by `Streams::peer_id` on each node.
    pub initial_voters: Vec<PeerId>,
    /// Node IDs of the current members.
    pub nodes: Vec<u32>,
}

/// An open stream and its pending log entries.
pub(super) struct HostedStream {
    pub(super) stream: Stream<StreamFiles>,
    pub(super) entry: Option<EntryBuilder>,
    /// Complete entries that wait until the group has committed earlier ones.
    pub(super) queued: VecDeque<Vec<u8>>,
    /// Last entry index of an unreplicated memory stream, which bypasses the WAL. `None` for other streams.
    pub(super) memory_index: Option<u64>,
    pub(super) is_leader: bool,
    /// Unreadable messages have already been detected.
    pub(super) is_damaged: bool,
    /// Request IDs of commands that await commit.
    pub(super) pending_commands: BTreeSet<u64>,
    /// WAL bytes since the last checkpoint.
    pub(super) logged_bytes: u64,
    /// The last checkpoint failed, and the failure has been logged.
    pub(super) checkpoint_failed: bool,
    /// Reserved space was released for its checkpoint, which has not succeeded since.
    pub(super) has_used_reserve: bool,
    /// The WAL may discard entries up to this index.
    pub(super) released_to: u64,
    /// The stream's next timer, as scheduled in `StreamWorker::timers`.
    pub(super) due: Option<i64>,
}

impl HostedStream {
    fn new(stream: Stream<StreamFiles>) -> Self {
        Self {
            released_to: stream.applied(),
            stream,
            entry: None,
            queued: VecDeque::new(),
            memory_index: None,
            is_leader: false,
            is_damaged: false,
            pending_commands: BTreeSet::new(),
            logged_bytes: 0,
            checkpoint_failed: false,
            has_used_reserve: false,
            due: None,
        }
    }
}

fn unavailable(error: std::io::Error) -> OpenError {
    StorageError::Unavailable(error.to_string()).into()
}

impl StreamWorker {
    /// Opens or creates a stream. The response lists its checkpointed consumers, and a role event follows.
    pub(super) fn open_stream(&mut self, setup: StreamSetup, config: &str, placement: &Placement, request_id: u64) {
        let group = setup.group;
        if !self.streams.contains_key(&group) {
            if let Err(damage) = self.load_stream(setup, config, placement) {
                let code = if matches!(damage, OpenError::Storage(_)) { 503 } else { 500 };
                return self.respond(
                    request_id,
                    Err(ApiError { code, ..ApiError::new(ErrorCode::StreamCreateFailed, damage.to_string()) }),
                );
            }
        }
        self.query(group, r#"{"consumers":{}}"#, request_id);
        match self.streams.get(&group).is_some_and(|hosted| hosted.memory_index.is_some()) {
            true => self.handle_role_change(group, Role::Leader),
            false => self.raft.role(group).into_iter().for_each(|role| self.handle_role_change(group, role)),
        }
    }

    fn load_stream(&mut self, mut setup: StreamSetup, config: &str, placement: &Placement) -> Result<(), OpenError> {
        let (group, me) = (setup.group, self.raft.peer_id());
        let config = StreamConfig::parse(config).map_err(OpenError::Corrupt)?;
        let is_known = self.recovered.contains(&group);
        let has_peers = placement.nodes.iter().any(|node| *node != me.node);
        setup.in_memory = config.storage == Storage::Memory && !has_peers && !is_known;
        if setup.in_memory {
            let files = StreamFiles::Memory(MemoryBlocks::default());
            let (stream, _) = Stream::open(setup, config, files)?;
            self.streams.insert(group, HostedStream { memory_index: Some(0), ..HostedStream::new(stream) });
            return Ok(());
        }
        let (stream, applied) = match self.open_files(setup.clone(), config.clone()) {
            Err(OpenError::Corrupt(damage)) if has_peers => {
                self.quarantine_files(group, &damage)?;
                self.open_files(setup, config)?
            }
            opened => opened?,
        };
        self.streams.insert(group, HostedStream::new(stream));
        self.recovered.remove(&group);
        let now_ns = self.elapsed_ns();
        if !has_peers {
            if !is_known && !placement.initial_voters.contains(&me) {
                // The only replica has lost its WAL, or its whole disk.
                self.report_incident(group, &json!({"what": "recovered", "last": applied}));
            }
            self.raft.create(group, &[me], now_ns);
        } else if placement.initial_voters.contains(&me) && !is_known && applied == 0 {
            self.raft.create(group, &placement.initial_voters, now_ns);
        } else {
            // A replica with files but no WAL entries has lost its log and must rejoin.
            self.raft.join(group, &placement.nodes, now_ns);
        }
        if is_known || applied > 0 {
            self.raft.start(group, applied, now_ns);
        }
        self.raft.assign(group, &placement.nodes);
        self.checkpoints.on_stream_opened(group, applied);
        self.process_effects(group);
        Ok(())
    }

    /// Opens a stream's files and returns the stream with its applied index.
    pub(super) fn open_files(
        &mut self,
        setup: StreamSetup,
        config: StreamConfig,
    ) -> Result<(Stream<StreamFiles>, u64), OpenError> {
        let files = self.dirs.open(setup.group).map_err(unavailable)?;
        let name = setup.name.clone();
        let (stream, report) = Stream::open(setup, config, StreamFiles::Disk(files))?;
        self.outbox
            .push(report.warnings.into_iter().map(|text| Event::StorageWarning(format!("stream {name:?}: {text}"))));
        Ok((stream, report.applied))
    }

    /// Moves a stream's files to quarantine.
    fn quarantine_files(&mut self, group: u32, reason: &str) -> Result<(), OpenError> {
        let path = self.dirs.quarantine(group, reason).map_err(unavailable)?;
        self.report_incident(group, &json!({"what": "quarantined", "reason": reason, "path": path.to_string_lossy()}));
        Ok(())
    }

    /// Writes all of a replica's WAL entries into its files, committed or not, so that the files alone hold all it had.
    fn consolidate(&mut self, stream: &mut Stream<StreamFiles>) -> Result<(), StorageError> {
        let (group, applied) = (stream.setup().group, stream.applied());
        // What comes before a damaged entry is still worth keeping.
        let _damaged =
            self.raft.replay(group, applied, |index, data| stream.apply(index, data, &mut Effects::default()));
        stream.checkpoint().map(drop)
    }

    /// Quarantines a replica and resyncs it from its peers. Returns false if it must be retried later.
    pub(super) fn rebuild(&mut self, group: u32, reason: &str) -> bool {
        let Some(hosted) = self.streams.get(&group) else { return true };
        let (setup, config) = (hosted.stream.setup().clone(), hosted.stream.config().clone());
        self.drop_snapshots(group);
        // The empty replacement is made first: on a full disk the old files stay in place.
        let prepared = self.dirs.begin_snapshot(group).map_err(unavailable);
        let prepared = prepared.and_then(|files| Stream::open(setup.clone(), config.clone(), StreamFiles::Disk(files)));
        let replaced = prepared
            .and_then(|_| self.quarantine_files(group, reason))
            .and_then(|()| self.dirs.replace(group).map_err(unavailable));
        match replaced.and_then(|_| self.open_files(setup, config)) {
            Ok((stream, _)) => {
                self.streams.insert(group, HostedStream::new(stream));
                self.raft.reset_replica(group, self.elapsed_ns());
                true
            }
            Err(error) => {
                self.outbox.push([Event::StorageWarning(format!("group {group} cannot be rebuilt: {error}"))]);
                false
            }
        }
    }

    /// Rebuilds the replicas whose log has diverged from the group's.
    pub(super) fn rebuild_diverged(&mut self) {
        for group in std::mem::take(&mut self.diverged) {
            let Some(mut hosted) = self.streams.remove(&group) else { continue };
            let is_full = self.consolidate(&mut hosted.stream) == Err(StorageError::Full);
            self.streams.insert(group, hosted);
            if is_full || !self.rebuild(group, "the group resumed without entries that this replica may hold") {
                self.diverged.insert(group);
            }
        }
    }

    /// Quarantines a replica that is not assigned to this node. Must be followed by `remove_stream`.
    pub(super) fn retire(&mut self, group: u32, reason: &str) -> Result<(), String> {
        self.drop_snapshots(group);
        let stream = match self.streams.remove(&group) {
            Some(hosted) => Ok(hosted.stream),
            None => self
                .open_files(StreamSetup { group, ..StreamSetup::default() }, StreamConfig::default())
                .map(|(stream, _)| stream),
        };
        match stream {
            Ok(mut stream) => {
                self.consolidate(&mut stream).map_err(|fault| fault.to_string())?;
                if stream.bytes() == 0 {
                    return Ok(());
                }
            }
            Err(OpenError::Storage(fault)) => return Err(fault.to_string()),
            Err(OpenError::Corrupt(_)) => {}
        }
        self.quarantine_files(group, reason).map_err(|damage| damage.to_string())
    }

    /// Removes a stream and schedules its local files for deletion.
    pub(super) fn remove_stream(&mut self, group: u32, request_id: u64) {
        self.raft.remove(group);
        self.recovered.remove(&group);
        self.touched.remove(&group);
        self.quotas.record_usage(group, None);
        self.checkpoints.reclaim_soon();
        self.drop_snapshots(group);
        if let Some(hosted) = self.streams.remove(&group) {
            self.fail_requests(hosted.pending_commands);
        }
        self.restart_scrub(group);
        self.removed.push((group, request_id));
    }

    /// Deletes the files of removed streams once the WAL has recorded the removal.
    pub(super) fn delete_removed_files(&mut self) {
        if self.removed.is_empty() || self.raft.fault().is_some() {
            return;
        }
        for (group, request_id) in std::mem::take(&mut self.removed) {
            if let Err(error) = self.dirs.discard(group) {
                self.outbox
                    .push([Event::StorageWarning(format!("files of a deleted stream could not be removed: {error}"))]);
            }
            self.respond(request_id, Ok("{}".into()));
        }
    }

    /// Prepares a memory stream for replication by moving it to files and creating its Raft group.
    pub(super) fn make_replicated(&mut self, group: u32) -> Result<(), String> {
        self.propose(group);
        self.apply_memory_entries();
        let Some(hosted) = self.streams.get_mut(&group).filter(|hosted| hosted.memory_index.is_some()) else {
            return Ok(());
        };
        let mut files = self.dirs.begin_snapshot(group).map_err(|error| error.to_string())?;
        super::snapshot_transfer::copy(&mut hosted.stream, &mut files).map_err(|fault| fault.to_string())?;
        drop(files);
        let setup = StreamSetup { in_memory: false, ..hosted.stream.setup().clone() };
        let config = hosted.stream.config().clone();
        self.dirs.replace(group).map_err(|error| error.to_string())?;
        let (stream, applied) = self.open_files(setup, config).map_err(|damage| damage.to_string())?;
        self.handle_role_change(group, Role::Follower(None));
        self.streams.insert(group, HostedStream::new(stream));
        let (me, now_ns) = (self.raft.peer_id(), self.elapsed_ns());
        self.raft.create(group, &[me], now_ns);
        self.raft.start(group, applied, now_ns);
        Ok(())
    }
}
