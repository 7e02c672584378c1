//! Checkpoint scheduling. Checkpoints bound the WAL, free the space of removed messages and purge erased messages from
//! the WAL.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use natsfleet_streams::store::StorageError;
use serde_json::json;

use super::meta::META;
use super::worker::StreamWorker;
use super::Event;

/// WAL bytes between a stream's checkpoints. The interval is extended to at least `COST_MULTIPLE` times the checkpoint
/// size.
const INTERVAL_BYTES_MAX: u64 = 32 << 20;
const COST_MULTIPLE: u64 = 4;
/// Time budget for queued checkpoints per iteration.
const TIME_BUDGET_NS: u64 = 10_000_000;
/// Interval between space reclamation passes.
const RECLAIM_NS: u64 = 1_000_000_000;
/// Bytes released from the reserve for a checkpoint that will free space.
const RELEASED_BYTES: u64 = 2 << 20;

/// Pending checkpoint and space reclamation work.
#[derive(Debug)]
pub(super) struct Checkpoints {
    /// Groups that must checkpoint to release their WAL entries.
    pub(super) queued: BTreeSet<u32>,
    /// Streams whose files still hold removed messages.
    with_garbage: BTreeSet<u32>,
    /// The last entry that erased a message, by group, while the WAL still needs it.
    erased: BTreeMap<u32, u64>,
    /// A file that exists from an erasure until the WAL is replaced, so that the work resumes after a restart.
    marker: PathBuf,
    is_marked: bool,
    must_flush: bool,
    is_flushing: bool,
    has_work: bool,
    due_ns: u64,
}

impl Checkpoints {
    pub(super) fn new(directory: &Path) -> Self {
        let marker = directory.join("erasing");
        let is_marked = marker.exists();
        Self {
            queued: BTreeSet::new(),
            with_garbage: BTreeSet::new(),
            erased: BTreeMap::new(),
            marker,
            is_marked,
            must_flush: is_marked,
            is_flushing: false,
            has_work: true,
            due_ns: 0,
        }
    }

    pub(super) fn reclaim_soon(&mut self) {
        self.has_work = true;
    }

    /// Assumes that an erasure interrupted by a restart belongs to the newly opened stream.
    pub(super) fn on_stream_opened(&mut self, group: u32, applied: u64) {
        if self.is_marked && applied > 0 {
            self.erased.insert(group, applied);
            self.has_work = true;
        }
    }

    pub(super) fn due_ns(&self) -> Option<u64> {
        if self.queued.is_empty() {
            self.has_work.then_some(self.due_ns)
        } else {
            Some(0)
        }
    }
}

impl StreamWorker {
    /// Accounts for an applied entry of `bytes` bytes and checkpoints the stream if due.
    pub(super) fn checkpoint_if_due(&mut self, group: u32, bytes: usize) {
        let Some(hosted) = self.streams.get_mut(&group) else { return };
        let checkpoints = &mut self.checkpoints;
        hosted.logged_bytes += bytes as u64;
        if hosted.stream.take_erased() {
            checkpoints.erased.insert(group, hosted.stream.applied());
            checkpoints.is_marked = checkpoints.is_marked || File::create(&checkpoints.marker).is_ok();
            checkpoints.has_work = true;
        }
        if hosted.stream.garbage_bytes() > 0 {
            checkpoints.with_garbage.insert(group);
            checkpoints.has_work = true;
        }
        let interval = INTERVAL_BYTES_MAX.min(self.space.log.segment_bytes * 3 / 2);
        if hosted.logged_bytes >= interval.max(hosted.stream.checkpoint_bytes() * COST_MULTIPLE) {
            self.checkpoint(group);
        }
    }

    /// Writes a checkpoint. The WAL then needs only the entries after the previous checkpoint.
    pub(super) fn checkpoint(&mut self, group: u32) {
        let Some(hosted) = self.streams.get_mut(&group) else { return };
        hosted.logged_bytes = 0;
        let mut written = hosted.stream.checkpoint();
        if written == Err(StorageError::Full) && hosted.stream.garbage_bytes() > 0 && !hosted.has_used_reserve {
            self.raft.files().reserve.iter_mut().for_each(|reserve| reserve.release(RELEASED_BYTES));
            (written, hosted.has_used_reserve) = (hosted.stream.checkpoint(), true);
        }
        match written {
            Ok(index) => {
                (hosted.checkpoint_failed, hosted.has_used_reserve, hosted.released_to) = (false, false, index);
                self.raft.set_checkpoint(group, index, self.elapsed_ns());
            }
            Err(_) if hosted.checkpoint_failed => {}
            Err(fault) => {
                hosted.checkpoint_failed = true;
                let name = &hosted.stream.setup().name;
                self.outbox
                    .push([Event::StorageWarning(format!("stream {name:?} could not write a checkpoint: {fault}"))]);
            }
        }
    }

    /// Brings both of a stream's checkpoints up to date.
    pub(super) fn checkpoint_fully(&mut self, group: u32) {
        for _ in 0..2 {
            let Some(hosted) = self.streams.get(&group).filter(|hosted| hosted.memory_index.is_none()) else { return };
            if hosted.released_to < hosted.stream.applied() || hosted.stream.garbage_bytes() > 0 {
                self.checkpoint(group);
            }
        }
    }

    /// Writes queued checkpoints for a bounded time.
    pub(super) fn run_checkpoints(&mut self) {
        let now_ns = self.elapsed_ns();
        if self.checkpoints.has_work && now_ns >= self.checkpoints.due_ns {
            self.checkpoints.due_ns = now_ns + RECLAIM_NS;
            self.reclaim(now_ns);
        }
        while let Some(group) = self.checkpoints.queued.pop_first() {
            match group {
                META => self.report_incident(META, &json!({"what": "checkpoint_wanted"})),
                _ => self.checkpoint_fully(group),
            }
            if self.elapsed_ns() > now_ns + TIME_BUDGET_NS {
                break;
            }
        }
    }

    fn reclaim(&mut self, now_ns: u64) {
        let Self { checkpoints, streams, raft: groups, space, .. } = self;
        checkpoints
            .with_garbage
            .retain(|group| streams.get(group).is_some_and(|hosted| hosted.stream.garbage_bytes() > 0));
        let should_reclaim = |group: &&u32| {
            space.is_full
                || streams.get(group).is_some_and(|hosted| hosted.stream.garbage_bytes() * 4 > hosted.stream.bytes())
        };
        checkpoints.queued.extend(checkpoints.with_garbage.iter().filter(should_reclaim));

        let erasing = checkpoints.erased.len();
        checkpoints
            .erased
            .retain(|&group, index| groups.status(group, now_ns).is_some_and(|view| view.compacted < *index));
        checkpoints.must_flush |= checkpoints.erased.len() < erasing;
        checkpoints.queued.extend(checkpoints.erased.keys());

        let was_flushing = std::mem::replace(&mut checkpoints.is_flushing, groups.is_flushing());
        let is_oversized = !was_flushing && groups.files().bytes() > 2 * space.log.bytes();
        if !checkpoints.is_flushing && (std::mem::take(&mut checkpoints.must_flush) || is_oversized) {
            groups.files().set_recycling(false);
            groups.flush_wal(now_ns);
            checkpoints.is_flushing = true;
        }
        groups.files().set_recycling(!checkpoints.is_flushing && !space.is_full);
        checkpoints.has_work = checkpoints.is_flushing || !checkpoints.queued.is_empty();
        if checkpoints.is_marked
            && !checkpoints.is_flushing
            && checkpoints.erased.is_empty()
            && self.recovered.is_empty()
        {
            checkpoints.is_marked = fs::remove_file(&checkpoints.marker).is_err();
        }
    }
}
