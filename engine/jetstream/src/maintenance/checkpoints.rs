//! Checkpoint scheduling. Checkpoints bound the WAL, free the space of removed messages and purge erased messages from
//! the WAL.
//!
//! A checkpoint is written in the background, and releases WAL entries only once it is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use natsfleet_driver::steps::Activity;
use natsfleet_streams::store::{StorageError, STEP_WORK};

use super::rewrites::Rewrites;
use crate::clock::Clock;
use crate::exchange::events::EventQueue;
use crate::interface::IncidentKind;
use crate::replicas::jobs::HasPart;
use crate::replicas::replica::{CheckpointOutcome, Replica};
use crate::replicas::table::Replicas;
use crate::scheduler::{Event, Job, Queue, Signals, Wait};
use crate::storage::wal::{Raft, WalSize, META};

/// WAL bytes between a stream's checkpoints. The interval is extended to at least `COST_MULTIPLE` times the checkpoint
/// size.
const INTERVAL_BYTES_MAX: u64 = 32 << 20;
const COST_MULTIPLE: u64 = 4;
/// A small entry can take long to apply, so a stream also checkpoints after this much work, which is about two seconds.
const REPLAY_WORK_MAX: u64 = 256 * STEP_WORK;
/// A large checkpoint raises that limit to one unit of work for this many of its bytes, so that it costs less than the
/// replay that it saves.
const BYTES_PER_WORK: u64 = 2;
/// A smaller checkpoint is worth writing for any space that it frees.
const CHEAP_BYTES: u64 = 1 << 20;
/// A stream waits for its checkpoint once this many intervals were logged since that started.
const OVERDUE_INTERVALS: u64 = 4;
/// If it has waited this long, the disk may hang. The worker then waits too, so that other nodes take over its groups.
const OVERDUE_NS_MAX: u64 = 10_000_000_000;
/// Queued checkpoints wait while this many are being written.
const RUNNING_MAX: usize = 16;
/// Interval between space reclamation passes.
const RECLAIM_NS: u64 = 1_000_000_000;
/// A client waits for its secure delete, so the passes after one start at this interval. They slow down with its age,
/// because a catch-up or a full disk can delay it for long.
const ERASING_NS_MIN: u64 = 20_000_000;
const ERASING_AGE_DIVISOR: u64 = 8;
/// Bytes released from the reserve for a checkpoint that will free space or advance a secure delete.
const RELEASED_BYTES: u64 = 2 << 20;
/// The WAL has released the entries up to this index only when their group is gone.
const ALL_ENTRIES: u64 = u64::MAX;

/// How many checkpoints a stream writes in a row. It takes two to release all of its WAL entries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rounds {
    One = 1,
    Two = 2,
}

/// Returns the space that checkpoints of a stream must free to be worth their own writes.
fn cost_bytes(replica: &Replica) -> u64 {
    replica.stream().checkpoint_bytes().saturating_sub(CHEAP_BYTES)
}

fn can_start(replica: &Replica) -> bool {
    replica.needs_checkpoint() && !replica.stream().is_checkpointing()
}

/// Pending checkpoint and space reclamation work.
pub(crate) struct Checkpoints {
    /// Groups that must checkpoint to release their WAL entries.
    queued: BTreeSet<u32>,
    /// The streams that have a job which writes their checkpoints.
    running: BTreeSet<u32>,
    /// Streams that wait for their checkpoint, and since when.
    overdue: BTreeMap<u32, u64>,
    /// Streams whose checkpoint failed and is tried again.
    failed: BTreeSet<u32>,
    /// The entry that has changed a stream's format, by group, until both checkpoints have it.
    converted: BTreeMap<u32, u64>,
    /// Streams whose files still hold removed messages.
    with_garbage: BTreeSet<u32>,
    /// The last entry that erased a message, by group, while the WAL still needs it or a block still has the message.
    erased: BTreeMap<u32, u64>,
    /// The groups whose erased messages are left only in the WAL: until the next flush, and until the running one ends.
    awaiting_flush: BTreeSet<u32>,
    in_flush: BTreeSet<u32>,
    last_erased_ns: Option<u64>,
    /// A file that exists from an erasure until the WAL is replaced, so that the work resumes after a restart.
    marker: PathBuf,
    is_marked: bool,
    must_flush: bool,
    /// A flush has been asked for that removes what earlier runs have left of streams that have moved away.
    forgets_earlier_runs: bool,
    is_flushing: bool,
    pub(super) rewrites: Rewrites,
    /// Another pass of `reclaim` is needed.
    must_reclaim: bool,
    reclaim_due_ns: u64,
    /// The results of the latest disk measurement.
    wal_size: WalSize,
    is_disk_full: bool,
    signals: Signals,
    clock: Clock,
    events: Arc<EventQueue>,
}

impl Checkpoints {
    pub(crate) fn new(
        directory: &Path,
        wal_size: WalSize,
        signals: Signals,
        clock: Clock,
        events: Arc<EventQueue>,
    ) -> Self {
        let marker = directory.join("erasing");
        let is_marked = marker.exists();
        Self {
            queued: BTreeSet::new(),
            running: BTreeSet::new(),
            overdue: BTreeMap::new(),
            failed: BTreeSet::new(),
            converted: BTreeMap::new(),
            with_garbage: BTreeSet::new(),
            erased: BTreeMap::new(),
            awaiting_flush: BTreeSet::new(),
            in_flush: BTreeSet::new(),
            last_erased_ns: None,
            marker,
            is_marked,
            must_flush: is_marked,
            forgets_earlier_runs: false,
            is_flushing: false,
            rewrites: Rewrites::new(signals.clone()),
            must_reclaim: true,
            reclaim_due_ns: 0,
            wal_size,
            is_disk_full: false,
            signals,
            clock,
            events,
        }
    }

    pub(crate) fn reclaim_soon(&mut self) {
        if !std::mem::replace(&mut self.must_reclaim, true) {
            self.signals.raise(Event::Queued(Queue::Reclamation));
        }
    }

    /// Brings the next pass forward for a new secure delete.
    fn hasten_reclaim(&mut self) {
        let now_ns = self.clock.elapsed_ns();
        self.last_erased_ns = Some(now_ns);
        self.reclaim_due_ns = self.reclaim_due_ns.min(now_ns + ERASING_NS_MIN);
        self.must_reclaim = true;
        self.signals.raise(Event::Queued(Queue::Reclamation));
    }

    /// Resumes the rewrites and secure deletes of a newly opened stream. A secure delete that has only the WAL left is
    /// assumed to belong to it.
    pub(crate) fn on_stream_opened(&mut self, group: u32, applied: u64, is_erasing: bool) {
        // The stream has returned before a pass has seen that its forgotten replica was gone.
        if self.erased.get(&group) == Some(&ALL_ENTRIES) {
            self.erased.insert(group, applied);
        }
        if is_erasing || (self.is_marked && applied > 0) {
            self.erased.insert(group, applied);
            self.reclaim_soon();
        }
        self.on_changed(group);
    }

    /// Purges a stream's earlier entries from the WAL after a snapshot has replaced it. The entries that it has skipped
    /// may have erased their messages.
    pub(crate) fn on_entries_skipped(&mut self, replicas: &Replicas, group: u32) {
        let Some(replica) = replicas.get(group) else { return };
        self.erased.insert(group, replica.stream().applied());
        self.mark();
        self.reclaim_soon();
    }

    /// Returns whether a replica has applied `index`, and no file or object has a message that it has securely deleted.
    pub(crate) fn is_erased(&self, replicas: &Replicas, group: u32, index: u64) -> bool {
        let Some(stream) = replicas.get(group).map(Replica::stream) else { return false };
        let is_erasing = stream.store().is_erasing() || stream.store().is_erasing_objects();
        stream.applied() >= index && !is_erasing && !self.is_in_wal(group)
    }

    fn is_in_wal(&self, group: u32) -> bool {
        self.erased.contains_key(&group) || self.awaiting_flush.contains(&group) || self.in_flush.contains(&group)
    }

    /// Returns whether an erasure is unfinished, which may be one of an earlier run.
    pub(crate) fn is_marked(&self) -> bool {
        self.is_marked
    }

    /// Purges all entries of a stream from the WAL once its replica has been removed. Its later secure deletes will not
    /// reach this node.
    pub(crate) fn forget(&mut self, group: u32) {
        self.erased.insert(group, ALL_ENTRIES);
        self.mark();
        self.reclaim_soon();
    }

    /// Returns whether the WAL has no entry of a stream that is on other nodes. Release 1.2.0 purges none, and nothing
    /// records which it has left. The first call therefore starts a flush, which is listed under the meta group.
    pub(crate) fn poll_forgotten(&mut self, raft: &Raft, group: u32) -> bool {
        if !self.forgets_earlier_runs {
            self.forgets_earlier_runs = true;
            self.awaiting_flush.insert(META);
            self.hasten_reclaim();
        }
        raft.status(group, self.clock.elapsed_ns()).is_none() && !self.is_in_wal(group) && !self.is_in_wal(META)
    }

    /// Has a stream searched for blocks to compact or compress.
    pub(crate) fn on_changed(&mut self, group: u32) {
        self.rewrites.on_changed(group, self.clock.elapsed_ns());
    }

    pub(super) fn on_wal_resized(&mut self, wal_size: WalSize) {
        self.wal_size = wal_size;
    }

    pub(super) fn on_disk_full_changed(&mut self, is_full: bool) {
        self.is_disk_full = is_full;
        self.reclaim_soon();
    }

    /// Queues checkpoints for groups whose entries the WAL wants to discard.
    pub(crate) fn enqueue(&mut self, groups: impl IntoIterator<Item = u32>) {
        for group in groups {
            self.queued.insert(group);
            self.signals.raise(Event::Queued(Queue::Checkpoints));
        }
    }

    /// Accounts for `bytes` of applied entries, and returns whether the stream is due for a checkpoint.
    fn record_applied(&mut self, replicas: &mut Replicas, group: u32, bytes: usize) -> bool {
        let Some(replica) = replicas.get_mut(group) else { return false };
        let logged_bytes = replica.record_logged(bytes);
        if replica.stream_mut().take_erased() {
            self.erased.insert(group, replica.stream().applied());
            self.mark();
            self.hasten_reclaim();
        }
        if replica.stream_mut().take_converted() {
            // A busy stream may be in the middle of that entry.
            let index = replica.stream().applied() + u64::from(replica.stream().is_busy());
            self.converted.insert(group, index);
            self.enqueue([group]);
            self.reclaim_soon();
        }
        if replica.stream().garbage_bytes() > 0 {
            self.with_garbage.insert(group);
            self.reclaim_soon();
        }
        self.on_changed(group);
        let interval = INTERVAL_BYTES_MAX.min(self.wal_size.segment_bytes * 3 / 2);
        let checkpoint_bytes = replica.stream().checkpoint_bytes();
        let interval = interval.max(checkpoint_bytes * COST_MULTIPLE);
        let has_long_replay = replica.replay_work >= REPLAY_WORK_MAX.max(checkpoint_bytes / BYTES_PER_WORK);
        if !replica.stream().is_checkpointing() {
            return logged_bytes >= interval || has_long_replay;
        }
        if logged_bytes >= interval * OVERDUE_INTERVALS {
            self.overdue.entry(group).or_insert(self.clock.elapsed_ns());
            replicas.set_held(group, true);
        }
        false
    }

    /// Starts a checkpoint in the background, unless the stream needs none. Fails while its directory is being created.
    fn begin(&mut self, raft: &mut Raft, replicas: &mut Replicas, group: u32) -> Result<(), Event> {
        let _step = Activity::Checkpoint.enter_for(group);
        let Some(replica) = replicas.get_mut(group).filter(|replica| can_start(replica)) else { return Ok(()) };
        replica.stream_mut().prepare_writes().then_some(()).ok_or(Event::Io(group))?;
        replica.start_checkpoint().into_iter().for_each(|written| self.on_written(raft, replicas, group, written));
        Ok(())
    }

    /// Handles the result of a stream's background checkpoint, if it has ended or `wait` is set. Returns false if it goes on.
    fn finish(&mut self, raft: &mut Raft, replicas: &mut Replicas, group: u32, wait: bool) -> bool {
        let _step = Activity::Checkpoint.enter_for(group);
        // The stream may have been removed or replaced, or an export may have finished the checkpoint.
        let Some(replica) = replicas.get_mut(group).filter(|replica| replica.stream().is_checkpointing()) else {
            return true;
        };
        let written = replica.stream_mut().finish_checkpoint(wait);
        written.map(|written| self.on_written(raft, replicas, group, written)).is_some()
    }

    /// Returns what a background checkpoint waits for. After its end, the stream takes entries again.
    fn await_end(&mut self, raft: &mut Raft, replicas: &mut Replicas, group: u32) -> Option<Wait> {
        let now_ns = self.clock.elapsed_ns();
        let hung_ns = self.overdue.get(&group).unwrap_or(&now_ns) + OVERDUE_NS_MAX;
        if !self.finish(raft, replicas, group, now_ns >= hung_ns) {
            return Some(Event::Io(group).or_until(hung_ns));
        }
        self.overdue.remove(&group).into_iter().for_each(|_| replicas.set_held(group, false));
        None
    }

    fn on_written(&mut self, raft: &mut Raft, replicas: &mut Replicas, group: u32, written: Result<u64, StorageError>) {
        let Some(replica) = replicas.get_mut(group) else { return };
        if written == Err(StorageError::Full) {
            // Nothing else may take the space that is released from the reserve.
            self.checkpoint(raft, replicas, group);
        } else {
            let outcome = replica.on_checkpoint_written(written);
            self.handle_outcome(raft, replica, outcome);
        }
        // The checkpoint may have found a block missing, or failed to delete or overwrite something.
        replicas.notice_damage(group);
    }

    /// Writes a checkpoint and waits for it.
    pub(crate) fn checkpoint(&mut self, raft: &mut Raft, replicas: &mut Replicas, group: u32) {
        let _step = Activity::Checkpoint.enter_for(group);
        self.finish(raft, replicas, group, true);
        let Some(replica) = replicas.get_mut(group) else { return };
        let outcome =
            replica.checkpoint(|| raft.files().reserve.iter_mut().for_each(|reserve| reserve.release(RELEASED_BYTES)));
        self.handle_outcome(raft, replica, outcome);
    }

    /// After a checkpoint, the WAL needs only the entries after the previous one.
    fn handle_outcome(&mut self, raft: &mut Raft, replica: &Replica, outcome: CheckpointOutcome) {
        let setup = replica.stream().setup();
        if replica.must_retry_checkpoint() {
            self.failed.insert(setup.group);
            self.reclaim_soon();
        }
        match outcome {
            CheckpointOutcome::Written { released_to } => {
                raft.set_checkpoint(setup.group, released_to, self.clock.elapsed_ns());
                // A block is compressed only once a checkpoint has it.
                self.rewrites.enqueue(setup.group);
            }
            CheckpointOutcome::StillFailing => {}
            CheckpointOutcome::Failed(fault) => {
                self.events.warn(format!("stream {:?} could not write a checkpoint: {fault}", setup.name));
            }
        }
    }

    /// Brings both of a stream's checkpoints up to date. A third one overwrites what was securely deleted.
    pub(crate) fn checkpoint_fully(&mut self, raft: &mut Raft, replicas: &mut Replicas, group: u32) {
        let is_erasing = replicas.get(group).is_some_and(|replica| replica.stream().store().is_erasing());
        for _ in 0..2 + usize::from(is_erasing) {
            if replicas.get(group).is_some_and(Replica::needs_checkpoint) {
                self.checkpoint(raft, replicas, group);
            }
        }
    }

    /// Queues the checkpoints of an idle stream if they free or compress more bytes than they write.
    pub(super) fn on_settled(&mut self, replicas: &Replicas, group: u32) {
        let is_worthwhile = |replica: &Replica| {
            replica.stream().store().reclaimable_bytes() > if self.is_disk_full { 0 } else { cost_bytes(replica) }
        };
        self.enqueue(replicas.get(group).is_some_and(is_worthwhile).then_some(group));
    }

    /// Queues the checkpoints that free space, and advances secure deletes. `all_open` says that every group in the WAL has
    /// been opened. Returns what the next pass waits for.
    pub(crate) fn reclaim(&mut self, raft: &mut Raft, replicas: &Replicas, all_open: bool) -> Wait {
        if !self.must_reclaim {
            return Event::Queued(Queue::Reclamation).into();
        }
        let (_step, now_ns) = (Activity::Checkpoint.enter(), self.clock.elapsed_ns());
        if now_ns < self.reclaim_due_ns {
            return Event::Queued(Queue::Reclamation).or_until(self.reclaim_due_ns);
        }
        self.with_garbage
            .retain(|&group| replicas.get(group).is_some_and(|replica| replica.stream().garbage_bytes() > 0));
        let is_worthwhile = |replica: &Replica| {
            let garbage = replica.stream().garbage_bytes();
            garbage * 4 > replica.stream().bytes() && garbage > cost_bytes(replica) * COST_MULTIPLE
        };
        let should_reclaim = |group: &&u32| self.is_disk_full || replicas.get(**group).is_some_and(is_worthwhile);
        self.queued.extend(self.with_garbage.iter().filter(should_reclaim));
        self.queued.append(&mut self.failed);
        self.converted.retain(|&group, index| replicas.get(group).is_some_and(|replica| replica.needs_entry(*index)));
        self.queued.extend(self.converted.keys());

        self.erased.retain(|&group, index| {
            let needs_checkpoint = raft.status(group, now_ns).is_some_and(|view| view.compacted < *index)
                || replicas.get(group).is_some_and(|replica| replica.stream().store().is_erasing());
            if !needs_checkpoint {
                self.awaiting_flush.insert(group);
            }
            needs_checkpoint
        });
        self.must_flush |= !self.awaiting_flush.is_empty();
        self.queued.extend(self.erased.keys());

        raft.files().needs_space = self.is_disk_full;
        let was_flushing = std::mem::replace(&mut self.is_flushing, raft.is_flushing());
        let is_oversized = !was_flushing && raft.files().bytes() > 2 * self.wal_size.bytes() && !raft.is_retaining();
        if !self.is_flushing && !raft.files().is_removing() {
            self.in_flush.clear();
        }
        if !self.is_flushing && (self.must_flush || is_oversized) {
            raft.files().set_recycling(false);
            if raft.flush_wal_if_possible(now_ns) {
                self.must_flush = false;
                self.is_flushing = true;
                self.in_flush.append(&mut self.awaiting_flush);
            }
        }
        raft.files().set_recycling(!self.is_flushing && !self.is_disk_full);
        let is_wal_erasing = self.must_flush
            || self.is_flushing
            || !self.in_flush.is_empty()
            || self.is_marked && raft.files().is_removing();
        self.must_reclaim = is_wal_erasing || !self.queued.is_empty();
        self.signals.raise(Event::Queued(Queue::Checkpoints));
        if self.is_marked && !is_wal_erasing && self.erased.is_empty() && all_open {
            // A marker that stays only makes the next start replace the WAL once more.
            self.is_marked = false;
            if let Err(error) = fs::remove_file(&self.marker) {
                self.events.warn(format!("{} cannot be removed: {error}", self.marker.display()));
            }
        }
        let erasing_since_ns = self.last_erased_ns.filter(|_| is_wal_erasing || !self.erased.is_empty());
        let interval_ns = erasing_since_ns.map_or(RECLAIM_NS, |since_ns| (now_ns - since_ns) / ERASING_AGE_DIVISOR);
        self.reclaim_due_ns = now_ns + interval_ns.clamp(ERASING_NS_MIN, RECLAIM_NS);
        Event::Queued(Queue::Reclamation).or_until(self.reclaim_due_ns)
    }

    fn mark(&mut self) {
        if self.is_marked {
            return;
        }
        match File::create(&self.marker) {
            Ok(_) => self.is_marked = true,
            Err(error) => self.events.warn(format!(
                "{} cannot be created: {error}; a restart now could leave a securely deleted message in the WAL",
                self.marker.display()
            )),
        }
    }
}

/// Accounts for `bytes` of applied entries, and checkpoints the stream if due.
pub(crate) fn on_applied(worker: &mut impl HasPart<Checkpoints>, group: u32, bytes: usize) {
    let (checkpoints, _, replicas) = worker.part();
    if checkpoints.record_applied(replicas, group, bytes) {
        start(worker, group, Rounds::One);
    }
}

/// Starts checkpoints in the background, unless the stream is writing one or needs none.
pub(crate) fn start(worker: &mut impl HasPart<Checkpoints>, group: u32, rounds: Rounds) {
    let (checkpoints, _, replicas) = worker.part();
    if replicas.get(group).is_some_and(can_start) && checkpoints.running.insert(group) {
        let owner = replicas.owner(group);
        worker.spawn(owner, |job| write(job, group, rounds));
    }
}

async fn write(job: Job<impl HasPart<Checkpoints>>, group: u32, rounds: Rounds) {
    for _ in 0..rounds as u8 {
        while let Err(event) = job.with_part(|checkpoints, raft, replicas| checkpoints.begin(raft, replicas, group)) {
            job.wait(event).await;
        }
        while let Some(wait) = job.with_part(|checkpoints, raft, replicas| checkpoints.await_end(raft, replicas, group))
        {
            job.wait(wait).await;
        }
        // A snapshot can begin only between two checkpoints.
        job.with(|worker| worker.run_waiters(Event::Free(group)));
    }
    job.with_part(|checkpoints, _, _| {
        checkpoints.running.remove(&group);
        checkpoints.signals.raise(Event::Queued(Queue::Checkpoints));
    });
}

/// Starts the first of the queued checkpoints. Returns what the next one waits for.
pub(crate) fn start_next(worker: &mut impl HasPart<Checkpoints>) -> Wait {
    let (checkpoints, raft, replicas) = worker.part();
    match (checkpoints.running.len() < RUNNING_MAX).then(|| checkpoints.queued.pop_first()).flatten() {
        None => return Event::Queued(Queue::Checkpoints).into(),
        Some(META) => checkpoints.events.report_incident(META, IncidentKind::CheckpointWanted.bare()),
        Some(group) if checkpoints.is_disk_full => checkpoints.checkpoint_fully(raft, replicas, group),
        // If the stream is writing a checkpoint, the request is repeated while it still applies.
        Some(group) => start(worker, group, Rounds::Two),
    }
    Wait::YIELD
}
