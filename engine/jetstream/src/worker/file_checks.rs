//! Checks that the files of a running node are still there, and has them written again if not.
//! See `docs/design/storage.md#required-files`.

use std::collections::BTreeMap;
use std::sync::Arc;

use natsfleet_streams::store::StorageError;
use natsfleet_streams::wal::ReadMode;

use super::lifecycle::{report_damage, Lifecycle};
use crate::clock::Clock;
use crate::exchange::events::EventQueue;
use crate::maintenance::checkpoints::Checkpoints;
use crate::replicas::table::Replicas;
use crate::replication::snapshot_transfer::SnapshotTransfers;
use crate::storage::checkpoint_files::Finding;
use crate::storage::directories::StreamDirs;
use crate::storage::encryption::FileId;
use crate::storage::manifest::SharedManifest;
use crate::storage::task_pool::take_start_failures;
use crate::storage::wal::Raft;
use natsfleet_driver::sys::lock;

/// Streams that are checked in one run, in turn.
const STREAMS_MAX: usize = 64;

/// The parts of the worker that a repair acts on.
pub(super) struct RepairContext<'a> {
    pub raft: &'a mut Raft,
    pub replicas: &'a mut Replicas,
    pub lifecycle: &'a mut Lifecycle,
    pub snapshots: &'a mut SnapshotTransfers,
    pub checkpoints: &'a mut Checkpoints,
}

/// The periodic check of the manifest, the WAL, and the directories and checkpoints of the streams.
pub(super) struct FileChecks {
    manifest: SharedManifest,
    dirs: StreamDirs,
    /// The streams that remain in this round.
    unchecked: Vec<u32>,
    /// Streams that still need a new directory, with the reason.
    lost: BTreeMap<u32, String>,
    /// The manifest cannot be written, and that has been logged.
    is_failing: bool,
    /// The WAL still depends on a damaged segment.
    is_rewriting_wal: bool,
    clock: Clock,
    events: Arc<EventQueue>,
}

impl FileChecks {
    /// Writes the manifest of a store whose WAL has just been opened.
    pub(super) fn start(
        raft: &Raft,
        manifest: SharedManifest,
        dirs: StreamDirs,
        clock: Clock,
        events: Arc<EventQueue>,
    ) -> Self {
        lock(&manifest).forget_streams_if_behind(raft.newest_segment());
        let (unchecked, lost) = Default::default();
        let mut checks =
            Self { manifest, dirs, unchecked, lost, is_failing: false, is_rewriting_wal: false, clock, events };
        checks.maintain_manifest();
        checks.log_failures();
        checks
    }

    /// Checks the WAL and the next streams.
    pub(super) fn run(&mut self, mut ctx: RepairContext<'_>) {
        self.check_wal(ctx.raft, ReadMode::Background);
        self.check_streams(&mut ctx, STREAMS_MAX);
    }

    /// Checks everything. Call before the final checkpoints.
    pub(super) fn check_all(&mut self, mut ctx: RepairContext<'_>) {
        self.unchecked.clear();
        self.check_wal(ctx.raft, ReadMode::Blocking);
        self.check_streams(&mut ctx, usize::MAX);
        if self.is_rewriting_wal {
            // No stream may rely on the WAL at the next start.
            for group in ctx.replicas.iter().map(|(group, _)| group).collect::<Vec<_>>() {
                ctx.checkpoints.checkpoint_fully(ctx.raft, ctx.replicas, group);
            }
        }
    }

    /// Records the final checkpoints, and makes the manifest durable.
    pub(super) fn finish(&mut self, ctx: RepairContext<'_>) {
        for (group, _) in ctx.replicas.iter().filter(|(_, replica)| !replica.stream().is_checkpointing()) {
            if let Ok(Some(damage)) = self.dirs.check(group).map(Finding::damage) {
                report_damage(&self.events, group, &damage);
            }
        }
        // The manifest may lag, and `maintain_manifest` has reported a failing disk.
        let _synced = lock(&self.manifest).sync();
        self.log_failures();
    }

    /// Logs the removals, renames and starts of threads that have failed since the last call.
    fn log_failures(&self) {
        let failures = lock(&self.manifest).failures();
        failures.take().into_iter().chain(take_start_failures()).for_each(|text| self.events.warn(text));
    }

    /// Checks the next streams and the manifest.
    fn check_streams(&mut self, ctx: &mut RepairContext<'_>, streams_max: usize) {
        if self.unchecked.is_empty() {
            self.unchecked = ctx.replicas.iter().map(|(group, _)| group).collect();
        }
        for group in self.unchecked.split_off(self.unchecked.len().saturating_sub(streams_max)) {
            self.check_stream(ctx, group);
        }
        let RepairContext { raft, replicas, lifecycle, snapshots, .. } = ctx;
        self.lost.retain(|&group, reason| !lifecycle.replace_lost_directory(raft, replicas, snapshots, group, reason));
        self.maintain_manifest();
        self.log_failures();
    }

    fn check_wal(&mut self, raft: &mut Raft, mode: ReadMode) {
        let damaged = raft.find_damaged_segments(mode);
        for &segment in &damaged {
            let file = FileId::Segment(segment);
            self.events.warn(format!("WAL segment {segment} is missing or damaged ({file}); writing the WAL again"));
        }
        if !damaged.is_empty() {
            raft.flush_wal(self.clock.elapsed_ns());
            self.is_rewriting_wal = true;
        } else if self.is_rewriting_wal && !raft.is_flushing() {
            self.is_rewriting_wal = false;
            self.events.warn("the damaged WAL segments have been replaced".into());
        }
    }

    fn check_stream(&mut self, ctx: &mut RepairContext<'_>, group: u32) {
        let Some(replica) = ctx.replicas.get(group).filter(|replica| !replica.is_in_memory()) else { return };
        let stream = replica.stream();
        if stream.is_checkpointing() || self.lost.contains_key(&group) {
            return;
        }
        let has_had_files = || {
            stream.write_error() == Some(&StorageError::Missing)
                || ctx.raft.status(group, 0).is_some_and(|view| view.compacted > 0)
        };
        let finding = match self.dirs.check(group) {
            // The directory may have come and gone between two checks.
            Ok(Finding::NoFiles) if has_had_files() => Finding::Directory(format!("streams/{group} is missing")),
            Ok(finding) => finding,
            Err(_) => return,
        };
        match finding {
            Finding::NoFiles | Finding::Intact => {}
            Finding::Checkpoints(damage) => {
                report_damage(&self.events, group, &format!("{damage}; writing its checkpoints again"));
                ctx.replicas.get_mut(group).into_iter().for_each(|replica| replica.stream_mut().suspect_page_files());
                (0..2).for_each(|_| ctx.checkpoints.checkpoint(ctx.raft, ctx.replicas, group));
            }
            Finding::Directory(damage) => {
                report_damage(&self.events, group, &damage);
                self.lost.insert(group, damage);
            }
        }
    }

    fn maintain_manifest(&mut self) {
        let mut manifest = lock(&self.manifest);
        let result = manifest.maintain();
        manifest.take_damage().into_iter().for_each(|damage| self.events.warn(format!("{damage}; writing it again")));
        if let (Err(error), false) = (&result, self.is_failing) {
            self.events.warn(format!("the manifest cannot be written, so lost files may go unnoticed: {error}"));
        }
        self.is_failing = result.is_err();
    }
}
