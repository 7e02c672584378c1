//! Stream lifecycle: opening, joining the Raft group, rebuilding and removal.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use natsfleet_streams::store::{MemoryBlocks, StorageError};
use natsfleet_streams::stream::{Effects, OpenError, OpenReport, Storage, Stream, StreamConfig, StreamSetup};

use crate::clock::Clock;
use crate::exchange::events::EventQueue;
use crate::interface::Placement;
use crate::interface::StreamEvent;
use crate::interface::{Incident, IncidentKind, OperationReply};
use crate::maintenance::checkpoints::Checkpoints;
use crate::replicas::replica::Replica;
use crate::replicas::table::Replicas;
use crate::replication::snapshot_transfer;
use crate::replication::snapshot_transfer::SnapshotTransfers;
use crate::storage::background::drop_later;
use crate::storage::block_files::BlockFiles;
use crate::storage::directories::StreamDirs;
use crate::storage::stream_files::StreamFiles;
use crate::storage::wal::{is_sole_copy, Raft};

const FINAL_CHECKPOINTS_MAX: usize = 64;

/// What the control plane says about a stream that is to be opened or created.
pub(super) struct OpenRequest {
    pub setup: StreamSetup,
    pub config: StreamConfig,
    pub placement: Placement,
}

impl OpenRequest {
    fn has_peers(&self, raft: &Raft) -> bool {
        self.placement.nodes.iter().any(|node| *node != raft.peer_id().node)
    }
}

/// The files of a stream that is not open yet.
pub(super) struct FoundFiles {
    pub files: BlockFiles,
    /// They differ from the manifest.
    pub is_damaged: bool,
}

/// The result of [`Stream::open`].
pub(super) type Opened = Result<(Stream<StreamFiles>, OpenReport), OpenError>;

/// Keeps each stream's files, Raft group and table entry consistent while the stream is created, replaced or removed.
pub(super) struct Lifecycle {
    dirs: StreamDirs,
    /// Stream groups recovered from the WAL that have not been opened yet.
    recovered: BTreeSet<u32>,
    /// Those of them that may have lost acknowledged entries, because they had a sync interval.
    pub(super) unsynced: BTreeSet<u32>,
    /// Diverged streams that could not be quarantined yet.
    pub(super) diverged: BTreeSet<u32>,
    /// Group and request IDs of removed streams whose files are not yet deleted.
    removed: Vec<(u32, u64)>,
    /// The directories that an earlier process left are known to be durable.
    are_dirs_synced: bool,
    clock: Clock,
    events: Arc<EventQueue>,
}

fn unavailable(error: std::io::Error) -> OpenError {
    StorageError::Unavailable(error.to_string()).into()
}

/// Logs an error about the files of a stream.
pub(super) fn report_damage(events: &EventQueue, group: u32, reason: &str) {
    events.report_incident(group, Incident { reason: reason.into(), ..IncidentKind::DamageFound.bare() });
}

/// Writes all of a replica's WAL entries into its files, committed or not, so that the files alone hold all it had.
fn consolidate(raft: &mut Raft, stream: &mut Stream<StreamFiles>) -> Result<(), StorageError> {
    replay(raft, stream);
    stream.checkpoint().map(drop)
}

/// Applies the rest of the log to a stream that is not in use.
fn replay(raft: &mut Raft, stream: &mut Stream<StreamFiles>) {
    stream.pass_unreadable();
    let (group, applied) = (stream.setup().group, stream.applied());
    // What comes before a damaged entry is still worth keeping.
    let _damaged = raft.replay(group, applied, |index, data| stream.apply(index, data, &mut Effects::default()));
}

/// Returns the streams to checkpoint at shutdown, which are the largest. Replaying the WAL for the others is faster than
/// several fsyncs for each of thousands.
pub(super) fn final_checkpoints(replicas: &Replicas) -> Vec<u32> {
    let mut changed: Vec<_> = replicas.iter().filter(|(_, replica)| replica.needs_checkpoint()).collect();
    changed.sort_unstable_by_key(|(group, replica)| (Reverse(replica.stream().bytes()), *group));
    changed.into_iter().take(FINAL_CHECKPOINTS_MAX).map(|(group, _)| group).collect()
}

impl Lifecycle {
    pub(super) fn new(dirs: StreamDirs, recovered: BTreeSet<u32>, clock: Clock, events: Arc<EventQueue>) -> Self {
        let (unsynced, diverged, removed) = Default::default();
        Self { dirs, recovered, unsynced, diverged, removed, are_dirs_synced: false, clock, events }
    }

    /// Returns true once every stream in the WAL has been opened or removed.
    pub(super) fn all_open(&self) -> bool {
        self.recovered.is_empty()
    }

    /// Returns the stream groups that have WAL entries or files on this node.
    pub(super) fn local_groups(&self) -> std::io::Result<BTreeSet<u32>> {
        let logged = self.recovered.iter().copied();
        Ok(self.dirs.groups()?.into_iter().chain(logged).collect())
    }

    /// Returns the files of a stream that is not open, and the damage that they are known to have. A stream that bypasses
    /// the WAL has none, and is created right away.
    pub(super) fn find_files(
        &mut self,
        raft: &Raft,
        replicas: &mut Replicas,
        request: &mut OpenRequest,
    ) -> Result<Option<FoundFiles>, OpenError> {
        let (has_peers, OpenRequest { setup, config, .. }) = (request.has_peers(raft), request);
        let group = setup.group;
        setup.in_memory = config.storage == Storage::Memory && !has_peers && !self.recovered.contains(&group);
        if setup.in_memory {
            let files = StreamFiles::Memory(MemoryBlocks::default());
            let (stream, _) = Stream::open(setup.clone(), config.clone(), files)?;
            replicas.insert(group, Replica::in_memory(stream));
            return Ok(None);
        }
        if !self.are_dirs_synced {
            self.dirs.sync().map_err(unavailable)?;
            self.are_dirs_synced = true;
        }
        let files = self.dirs.open_lazily(group).map_err(unavailable)?;
        let damage = self.dirs.check(group).map_err(unavailable)?.damage();
        damage.iter().for_each(|damage| report_damage(&self.events, group, damage));
        Ok(Some(FoundFiles { files, is_damaged: damage.is_some() }))
    }

    /// Adds a stream that was opened on those files, and creates or joins its Raft group.
    pub(super) fn add(
        &mut self,
        raft: &mut Raft,
        replicas: &mut Replicas,
        checkpoints: &mut Checkpoints,
        request: OpenRequest,
        (opened, is_damaged): (Opened, bool),
    ) -> Result<(), OpenError> {
        let (has_peers, OpenRequest { setup, config, placement }) = (request.has_peers(raft), request);
        let (group, me) = (setup.group, raft.peer_id());
        let is_known = self.recovered.contains(&group);
        let (mut stream, applied) = match self.report_warnings(opened) {
            Err(OpenError::Corrupt(damage)) => {
                if !has_peers {
                    // A read error may pass, so the only copy stays in place.
                    self.dirs.read_checkpoints(group).map_err(unavailable)?;
                }
                self.quarantine_files(group, &damage)?;
                self.open_files(setup, config)?
            }
            opened => opened?,
        };
        let now_ns = self.clock.elapsed_ns();
        let logged = raft.status(group, now_ns);
        let compacted = logged.as_ref().map_or(0, |view| view.compacted);
        if applied < compacted {
            self.set_aside_outdated(&stream, compacted)?;
            if !has_peers {
                // No other replica can supply the compacted entries, so the stream goes on with the later ones.
                stream.apply(compacted, &[], &mut Effects::default());
            }
        }
        let (stored, applied) = (applied, if has_peers { applied } else { applied.max(compacted) });
        stream.begin_replay(logged.as_ref().map_or(0, |view| view.last));
        let first_missing = if has_peers { None } else { raft.first_missing_entry(group, stored) };
        if let Some(index) = first_missing {
            stream.expect_gap(index);
            // The replay reports an entry that cannot be read.
            let _complete = raft.replay(group, applied, |_, data| stream.read_ahead(data));
        }
        if checkpoints.is_marked() {
            stream.erase_removed_mqtt_copies();
        }
        let is_erasing = stream.store().is_erasing();
        replicas.insert(group, Replica::new(stream));
        self.recovered.remove(&group);
        // A group with peers reports a recovery if no quorum of them has kept its entries.
        if self.unsynced.remove(&group) && !has_peers {
            self.events.report_incident(group, IncidentKind::UnsyncedTail.bare());
        }
        if !has_peers {
            let lacks_entries = match logged {
                // The only replica has lost its WAL, or its whole disk.
                None => !placement.initial_voters.contains(&me),
                // It has lost its hard state.
                Some(view) if view.voters.is_empty() && !view.is_assigned => true,
                // One with a new peer ID reports its recovery through Raft.
                Some(view) => view.voters == [view.me] && first_missing.is_some(),
            };
            if lacks_entries {
                self.events.report_incident(group, Incident { last: stored, ..IncidentKind::Recovered.bare() });
            }
            raft.create(group, &[me], now_ns);
        } else if placement.initial_voters.contains(&me) && !is_known && applied == 0 {
            match placement.has_first_leader {
                true => raft.create_with_leader(group, &placement.initial_voters, now_ns),
                false => raft.create(group, &placement.initial_voters, now_ns),
            }
        } else {
            // A replica with files but no WAL entries has lost its log and must rejoin.
            raft.join_seated(group, &placement.nodes, &placement.seats, !is_known && applied == 0, now_ns);
        }
        if is_known || applied > 0 {
            raft.start(group, applied, now_ns);
        }
        raft.assign(group, &placement.nodes);
        checkpoints.on_stream_opened(group, applied, is_erasing);
        replicas.process_effects(group);
        if applied > stored || is_damaged && applied >= compacted {
            // This overwrites the checkpoint that was not used.
            checkpoints.checkpoint(raft, replicas, group);
        }
        Ok(())
    }

    /// Reports a stream whose files lack entries that the WAL has released. Its blocks may still hold their messages,
    /// and later checkpoints would delete them.
    fn set_aside_outdated(&mut self, stream: &Stream<StreamFiles>, compacted: u64) -> Result<(), OpenError> {
        let (group, applied) = (stream.setup().group, stream.applied());
        let reason =
            format!("streams/{group} is missing or outdated: it ends at entry {applied}, but had entry {compacted}");
        report_damage(&self.events, group, &reason);
        if self.dirs.has_blocks(group).map_err(unavailable)? {
            let path = self.dirs.quarantine_copy(group, &reason).map_err(unavailable)?;
            self.report_quarantine(group, &reason, &path);
        }
        Ok(())
    }

    /// Gives new files to an open stream whose directory was deleted or replaced. Returns false if it must be retried.
    pub(super) fn replace_lost_directory(
        &mut self,
        raft: &mut Raft,
        replicas: &mut Replicas,
        snapshots: &mut SnapshotTransfers,
        group: u32,
        reason: &str,
    ) -> bool {
        let now_ns = self.clock.elapsed_ns();
        let Some(view) = raft.status(group, now_ns) else { return true };
        if !is_sole_copy(&view) {
            replicas.set_leader(group, false);
            let is_rebuilt = self.rebuild(raft, replicas, snapshots, group, reason);
            raft.step_down(group, now_ns);
            return is_rebuilt;
        }
        snapshots.drop_group(group);
        if self.dirs.open(group).is_err() {
            return false;
        }
        replicas.set_leader(group, false);
        raft.step_down(group, now_ns);
        let Some(replica) = replicas.get_mut(group) else { return true };
        // The only copy is saved from memory and from the files that are still open.
        match self.copy_to_disk(group, replica) {
            Ok((stream, _)) => {
                replica.install_snapshot(stream);
                // Leftovers are removed by the next snapshot or restart.
                if let Err(error) = self.dirs.commit_replace(group) {
                    self.events.warn(format!("the former files of group {group} cannot be removed: {error}"));
                }
            }
            Err(error) => {
                self.dirs.abort_snapshot(group);
                self.events.warn(format!("the messages of group {group} cannot all be written again: {error}"));
                self.events.report_incident(
                    group,
                    Incident { last: replica.stream().applied(), ..IncidentKind::Recovered.bare() },
                );
            }
        }
        replicas.process_effects(group);
        true
    }

    /// Replaces a stream whose state is invalid with its last checkpoint and the entries since then, as a restart does.
    pub(super) fn reopen(
        &mut self,
        raft: &mut Raft,
        replicas: &mut Replicas,
        snapshots: &mut SnapshotTransfers,
        group: u32,
    ) {
        let Some(old) = replicas.get(group).map(Replica::stream) else { return };
        let (setup, config, last) = (old.setup().clone(), old.config().clone(), old.last_committed());
        let name = setup.name.clone();
        snapshots.drop_group(group);
        let reopened = self.open_files(setup, config).and_then(|(mut stream, applied)| {
            stream.examine_indexes()?;
            stream.begin_replay(last);
            // A damaged entry matters only if it is one of those that are needed.
            let _complete = raft.replay(group, applied, |index, data| {
                if index <= last {
                    stream.apply(index, data, &mut Effects::default());
                }
            });
            let is_complete = stream.last_committed() >= last;
            is_complete.then_some(stream).ok_or_else(|| OpenError::Corrupt("its log cannot be read".into()))
        });
        match reopened {
            Ok(stream) => {
                replicas.set_leader(group, false);
                raft.step_down(group, self.clock.elapsed_ns());
                if let Some(replica) = replicas.get_mut(group) {
                    replica.install_snapshot(stream);
                }
                replicas.process_effects(group);
                self.events.warn(format!("stream {name:?} was opened anew, because an entry could not read an index"));
            }
            Err(error) => self.events.warn(format!("stream {name:?} cannot be opened anew, which is retried: {error}")),
        }
    }

    /// Opens a stream's files and returns the stream with its applied index.
    fn open_files(
        &mut self,
        setup: StreamSetup,
        config: StreamConfig,
    ) -> Result<(Stream<StreamFiles>, u64), OpenError> {
        let files = self.dirs.open(setup.group).map_err(unavailable)?;
        self.report_warnings(Stream::open(setup, config, StreamFiles::Disk(files)))
    }

    fn report_warnings(&self, opened: Opened) -> Result<(Stream<StreamFiles>, u64), OpenError> {
        let (stream, report) = opened?;
        let name = &stream.setup().name;
        self.events.push(
            report
                .warnings
                .into_iter()
                .map(|text| StreamEvent::StorageWarning { text: format!("stream {name:?}: {text}") }),
        );
        Ok((stream, report.applied))
    }

    /// Moves a stream's files to quarantine.
    fn quarantine_files(&mut self, group: u32, reason: &str) -> Result<(), OpenError> {
        let path = self.dirs.quarantine(group, reason).map_err(unavailable)?;
        self.report_quarantine(group, reason, &path);
        Ok(())
    }

    fn report_quarantine(&self, group: u32, reason: &str, path: &Path) {
        self.events.report_incident(
            group,
            Incident { reason: reason.into(), path: path.to_string_lossy().into(), ..IncidentKind::Quarantined.bare() },
        );
    }

    /// Quarantines a replica and resyncs it from its peers. Returns false if it must be retried later.
    pub(super) fn rebuild(
        &mut self,
        raft: &mut Raft,
        replicas: &mut Replicas,
        snapshots: &mut SnapshotTransfers,
        group: u32,
        reason: &str,
    ) -> bool {
        let Some(replica) = replicas.get(group) else { return true };
        let (setup, config) = (replica.stream().setup().clone(), replica.stream().config().clone());
        snapshots.drop_group(group);
        // The empty replacement is made first: on a full disk the old files stay in place.
        let prepared = self.dirs.begin_snapshot(group).map_err(unavailable);
        let prepared = prepared.and_then(|files| Stream::open(setup.clone(), config.clone(), StreamFiles::Disk(files)));
        let replaced = prepared
            .and_then(|_| self.quarantine_files(group, reason))
            .and_then(|()| self.dirs.replace(group).map_err(unavailable));
        match replaced.and_then(|_| self.open_files(setup, config)) {
            Ok((stream, _)) => {
                replicas.insert(group, Replica::new(stream));
                raft.reset_replica(group, self.clock.elapsed_ns());
                true
            }
            Err(error) => {
                self.events.warn(format!("group {group} cannot be rebuilt: {error}"));
                false
            }
        }
    }

    /// Rebuilds the replicas whose log has diverged from the group's.
    pub(super) fn rebuild_diverged(
        &mut self,
        raft: &mut Raft,
        replicas: &mut Replicas,
        snapshots: &mut SnapshotTransfers,
    ) {
        for group in std::mem::take(&mut self.diverged) {
            let Some(replica) = replicas.get_mut(group) else { continue };
            let is_full = consolidate(raft, replica.stream_mut()) == Err(StorageError::Full);
            if is_full
                || !self.rebuild(
                    raft,
                    replicas,
                    snapshots,
                    group,
                    "the group resumed without entries that this replica may hold",
                )
            {
                self.diverged.insert(group);
            }
        }
    }

    /// Returns the timestamp of a replica's last message, unless it is empty or cannot be opened.
    pub(super) fn find_last_message_time(&mut self, raft: &mut Raft, replicas: &Replicas, group: u32) -> Option<i64> {
        let totals = match replicas.get(group) {
            Some(replica) => replica.stream().store().totals(),
            None => {
                let setup = StreamSetup { group, ..StreamSetup::default() };
                let (mut stream, _) = self.open_files(setup, StreamConfig::default()).ok()?;
                replay(raft, &mut stream);
                let totals = stream.store().totals();
                drop_later(stream);
                totals
            }
        };
        (totals.messages > 0).then_some(totals.last_time_ns)
    }

    /// Quarantines a replica that is not assigned to this node. Must be followed by `remove`.
    pub(super) fn retire(
        &mut self,
        raft: &mut Raft,
        replicas: &mut Replicas,
        snapshots: &mut SnapshotTransfers,
        group: u32,
        reason: &str,
    ) -> Result<(), String> {
        snapshots.drop_group(group);
        // Blocks that no checkpoint refers to may hold messages too.
        let has_blocks = self.dirs.has_blocks(group).map_err(|error| error.to_string())?;
        let stream = match replicas.take(group) {
            Some(replica) => Ok(replica.into_stream()),
            None => self
                .open_files(StreamSetup { group, ..StreamSetup::default() }, StreamConfig::default())
                .map(|(stream, _)| stream),
        };
        match stream {
            Ok(mut stream) => {
                consolidate(raft, &mut stream).map_err(|fault| fault.to_string())?;
                let is_empty = stream.bytes() == 0 && !has_blocks;
                drop_later(stream);
                if is_empty {
                    return Ok(());
                }
            }
            Err(OpenError::Storage(fault)) => return Err(fault.to_string()),
            Err(OpenError::Corrupt(_)) => {}
        }
        self.quarantine_files(group, reason).map_err(|damage| damage.to_string())
    }

    /// Removes a stream and schedules its local files for deletion.
    pub(super) fn remove(
        &mut self,
        raft: &mut Raft,
        replicas: &mut Replicas,
        snapshots: &mut SnapshotTransfers,
        group: u32,
        request_id: u64,
    ) {
        raft.remove(group);
        self.recovered.remove(&group);
        snapshots.drop_group(group);
        replicas.remove(group);
        self.removed.push((group, request_id));
    }

    /// Deletes the files of removed streams once the WAL has recorded the removal. The requests are answered when the
    /// files are gone.
    pub(super) fn delete_removed_files(&mut self, raft: &Raft) {
        if self.removed.is_empty() || raft.fault().is_some() {
            return;
        }
        let mut with_files = Vec::new();
        for (group, request_id) in self.removed.extract_if(.., |(group, _)| !self.dirs.is_writing(*group)) {
            let had_files = self.dirs.discard(group).unwrap_or_else(|error| {
                self.events.warn(format!("files of a deleted stream could not be removed: {error}"));
                true
            });
            match had_files {
                true => with_files.push(request_id),
                false => self.events.reply(request_id, OperationReply::Done(())),
            }
        }
        if !with_files.is_empty() {
            let events = Arc::clone(&self.events);
            self.dirs.finish_discards(move || {
                with_files.into_iter().for_each(|request_id| events.reply(request_id, OperationReply::Done(())));
                events.wake();
            });
        }
    }

    /// Copies a stream to new files, and returns the copy with its applied index.
    fn copy_to_disk(&mut self, group: u32, replica: &mut Replica) -> Result<(Stream<StreamFiles>, u64), String> {
        let mut files = self.dirs.begin_snapshot(group).map_err(|error| error.to_string())?;
        snapshot_transfer::copy(replica.stream_mut(), &mut files).map_err(|fault| fault.to_string())?;
        drop(files);
        let setup = StreamSetup { in_memory: false, ..replica.stream().setup().clone() };
        let config = replica.stream().config().clone();
        self.dirs.replace(group).map_err(|error| error.to_string())?;
        self.open_files(setup, config).map_err(|damage| damage.to_string())
    }
}
