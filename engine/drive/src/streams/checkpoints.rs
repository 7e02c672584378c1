//! When streams write checkpoints: to bound the WAL, to free the space of removed messages, and to get erased ones out of the WAL.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use natsfleet_streams::store::StorageFault;
use serde_json::json;

use super::keeper::Keeper;
use super::meta::META;
use super::Event;

/// A stream adds at most this much to the WAL between two checkpoints, unless a checkpoint costs more than a fraction of that.
const INTERVAL_BYTES_MAX: u64 = 32 << 20;
const COST_MULTIPLE: u64 = 4;
/// How long queued checkpoints may hold up one turn.
const TURN_NS: u64 = 10_000_000;
/// Between two rounds of reclaiming space.
const RECLAIM_NS: u64 = 1_000_000_000;
/// What is released from the reserve for a checkpoint that will free space.
const RELEASED_BYTES: u64 = 2 << 20;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Checkpoints {
    /// Groups that are to need nothing of the present WAL.
    pub(super) queued: BTreeSet<u32>,
    /// Streams with files of removed messages.
    wasteful: BTreeSet<u32>,
    /// The last entry that erased a message, by group, while the WAL still needs it.
    erased: BTreeMap<u32, u64>,
    /// Exists from an erasure until the WAL has been replaced, so that a restart carries on.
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
            wasteful: BTreeSet::new(),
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

    /// A stream was opened. An erasure that a restart has interrupted may have been its own.
    pub(super) fn opened(&mut self, group: u32, applied: u64) {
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

impl Keeper {
    /// A stream has applied an entry of so many bytes.
    pub(super) fn write_down_if_due(&mut self, group: u32, bytes: usize) {
        let Some(hosted) = self.streams.get_mut(&group) else { return };
        let checkpoints = &mut self.checkpoints;
        hosted.logged_bytes += bytes as u64;
        if hosted.stream.take_erased() {
            checkpoints.erased.insert(group, hosted.stream.applied());
            checkpoints.is_marked = checkpoints.is_marked || File::create(&checkpoints.marker).is_ok();
            checkpoints.has_work = true;
        }
        if hosted.stream.garbage_bytes() > 0 {
            checkpoints.wasteful.insert(group);
            checkpoints.has_work = true;
        }
        let interval = INTERVAL_BYTES_MAX.min(self.space.log.segment_bytes * 3 / 2);
        if hosted.logged_bytes >= interval.max(hosted.stream.checkpoint_bytes() * COST_MULTIPLE) {
            self.write_down(group);
        }
    }

    /// Writes a checkpoint. The WAL then needs only the entries after the one before it.
    pub(super) fn write_down(&mut self, group: u32) {
        let Some(hosted) = self.streams.get_mut(&group) else { return };
        hosted.logged_bytes = 0;
        let mut written = hosted.stream.checkpoint();
        if written == Err(StorageFault::Full) && hosted.stream.garbage_bytes() > 0 && !hosted.has_used_reserve {
            self.groups.files().reserve.iter_mut().for_each(|reserve| reserve.release(RELEASED_BYTES));
            (written, hosted.has_used_reserve) = (hosted.stream.checkpoint(), true);
        }
        match written {
            Ok(index) => {
                (hosted.unwritten, hosted.has_used_reserve, hosted.released_to) = (false, false, index);
                self.groups.applied(group, index, self.elapsed_ns());
            }
            Err(_) if hosted.unwritten => {}
            Err(fault) => {
                hosted.unwritten = true;
                let name = &hosted.stream.setup().name;
                self.outbox.put([Event::Found(format!("stream {name:?} could not write a checkpoint: {fault}"))]);
            }
        }
    }

    /// Brings both checkpoints of a stream up to date, unless they are.
    pub(super) fn write_down_fully(&mut self, group: u32) {
        for _ in 0..2 {
            let Some(hosted) = self.streams.get(&group).filter(|hosted| hosted.unlogged.is_none()) else { return };
            if hosted.released_to < hosted.stream.applied() || hosted.stream.garbage_bytes() > 0 {
                self.write_down(group);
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
                META => self.report(META, &json!({"what": "checkpoint_wanted"})),
                _ => self.write_down_fully(group),
            }
            if self.elapsed_ns() > now_ns + TURN_NS {
                break;
            }
        }
    }

    fn reclaim(&mut self, now_ns: u64) {
        let Self { checkpoints, streams, groups, space, .. } = self;
        checkpoints.wasteful.retain(|group| streams.get(group).is_some_and(|hosted| hosted.stream.garbage_bytes() > 0));
        let is_worth_it = |group: &&u32| {
            space.is_full
                || streams.get(group).is_some_and(|hosted| hosted.stream.garbage_bytes() * 4 > hosted.stream.bytes())
        };
        checkpoints.queued.extend(checkpoints.wasteful.iter().filter(is_worth_it));

        let erasing = checkpoints.erased.len();
        checkpoints.erased.retain(|&group, index| groups.view(group, now_ns).is_some_and(|view| view.floor < *index));
        checkpoints.must_flush |= checkpoints.erased.len() < erasing;
        checkpoints.queued.extend(checkpoints.erased.keys());

        let was_flushing = std::mem::replace(&mut checkpoints.is_flushing, groups.is_flushing());
        let is_oversized = !was_flushing && groups.files().bytes() > 2 * space.log.bytes();
        if !checkpoints.is_flushing && (std::mem::take(&mut checkpoints.must_flush) || is_oversized) {
            groups.files().recycle(false);
            groups.flush_log(now_ns);
            checkpoints.is_flushing = true;
        }
        groups.files().recycle(!checkpoints.is_flushing && !space.is_full);
        checkpoints.has_work = checkpoints.is_flushing || !checkpoints.queued.is_empty();
        if checkpoints.is_marked && !checkpoints.is_flushing && checkpoints.erased.is_empty() && self.found.is_empty() {
            checkpoints.is_marked = fs::remove_file(&checkpoints.marker).is_err();
        }
    }
}
