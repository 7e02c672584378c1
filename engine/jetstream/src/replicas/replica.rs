//! One open stream, with its pending entries, commands and checkpoint progress.

use std::collections::{BTreeSet, VecDeque};

use natsfleet_core::role_link::stream_input::{records, Record};
use natsfleet_streams::entry::EntryBuilder;
use natsfleet_streams::formats::Format;
use natsfleet_streams::store::StorageError;
use natsfleet_streams::stream::{expanded_bytes, Dependency, Effects, Stream};

use crate::clock::Now;
use crate::storage::background::drop_later;
use crate::storage::stream_files::StreamFiles;
use crate::storage::wal::Raft;
use natsfleet_streams::api::Command;

/// The tokens of `$JS.API.DIRECT.GET.STREAM`, which the wanted subject may follow.
const DIRECT_GET_TOKENS: usize = 5;
/// For more gets than this, one question to the leader costs less than searching the log for each.
const EXAMINED_GETS_MAX: usize = 16;
/// Target entry size. Further batches start a new entry, because growing a large one would copy it.
pub(crate) const ENTRY_BYTES_MAX: usize = 256 << 10;

/// An open stream and its pending log entries.
pub(crate) struct Replica {
    stream: Stream<StreamFiles>,
    entry: Option<EntryBuilder>,
    /// How much larger that entry would be with a record for each ack.
    run_savings_bytes: usize,
    /// Complete entries that wait until the group has committed earlier ones.
    queued: VecDeque<Vec<u8>>,
    queued_bytes: usize,
    /// Last entry index of an unreplicated memory stream, which bypasses the WAL. `None` for other streams.
    memory_index: Option<u64>,
    is_leader: bool,
    /// Request IDs of commands that await commit.
    pending_commands: BTreeSet<u64>,
    /// WAL bytes since the last checkpoint.
    logged_bytes: u64,
    /// The work of applying entries since the last checkpoint, which a replay would do again.
    pub(crate) replay_work: u64,
    /// The work of the last step that applied entries or continued reads.
    pub(super) step_work: u64,
    /// Why the last checkpoint failed. The failure has been logged.
    checkpoint_error: Option<StorageError>,
    /// The last write of messages failed, and the failure has been logged.
    has_write_error: bool,
    /// The stream could not apply a committed entry, and applies no later one.
    pub(crate) is_stopped: bool,
    /// Reserved space was released for its checkpoint, which has not succeeded since.
    has_used_reserve: bool,
    /// The WAL may discard entries up to this index.
    released_to: u64,
    /// The stream's next timer, as scheduled in `Replicas::timers`.
    due: Option<i64>,
    /// The size of the last delivery pass that sent anything.
    delivered_bytes: usize,
    /// The size of the previous entry.
    sealed_bytes: usize,
}

impl Replica {
    pub(crate) fn new(stream: Stream<StreamFiles>) -> Self {
        Self {
            released_to: stream.applied(),
            stream,
            entry: None,
            run_savings_bytes: 0,
            queued: VecDeque::new(),
            queued_bytes: 0,
            memory_index: None,
            is_leader: false,
            pending_commands: BTreeSet::new(),
            logged_bytes: 0,
            replay_work: 0,
            step_work: 0,
            checkpoint_error: None,
            has_write_error: false,
            is_stopped: false,
            has_used_reserve: false,
            due: None,
            delivered_bytes: 0,
            sealed_bytes: 0,
        }
    }

    /// Wraps an unreplicated memory stream.
    pub(crate) fn in_memory(stream: Stream<StreamFiles>) -> Self {
        Self { memory_index: Some(0), ..Self::new(stream) }
    }

    pub(crate) fn stream(&self) -> &Stream<StreamFiles> {
        &self.stream
    }

    pub(crate) fn stream_mut(&mut self) -> &mut Stream<StreamFiles> {
        &mut self.stream
    }

    pub(crate) fn into_stream(self) -> Stream<StreamFiles> {
        self.stream
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.is_leader
    }

    /// Returns true if the stream bypasses Raft and the WAL.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.memory_index.is_some()
    }

    /// Tells the stream the time. An open entry is stamped anew if the wall clock has changed, so that the two match.
    #[inline]
    pub(super) fn set_time(&mut self, now: Now, effects: &mut Effects) {
        if self.stream.set_clock(now.clock, now.timer_ns, effects) {
            self.entry.iter_mut().for_each(|entry| entry.set_time(now.wall_ns()));
        }
    }

    /// Records the Raft role. A follower drops its unproposed entries and returns the commands that must fail.
    pub(super) fn set_leader(&mut self, is_leader: bool, now: Now, effects: &mut Effects) -> BTreeSet<u64> {
        self.set_time(now, effects);
        if self.is_leader != is_leader {
            self.is_leader = is_leader;
            self.stream.set_leader(is_leader, now.timer_ns, effects);
        }
        if is_leader {
            return BTreeSet::new();
        }
        self.entry = None;
        self.stream.forget_early();
        self.take_unproposed().commands
    }

    pub(super) fn deliver(&mut self, work: u64, now_ns: i64, effects: &mut Effects) {
        let start = effects.outgoing.len();
        self.stream.deliver_within(work, now_ns, effects);
        if effects.outgoing.len() > start {
            self.delivered_bytes = effects.outgoing.len() - start;
        }
    }

    pub(super) fn delivered_bytes(&self) -> usize {
        self.delivered_bytes
    }

    pub(super) fn submit_command(
        &mut self,
        raft: &Raft,
        command: Command,
        request_id: u64,
        holds_lease: bool,
        now_ns: i64,
        effects: &mut Effects,
    ) {
        // Followers note what a listing loses only from its command on, so nothing may be overwritten before that.
        let dependency = if command.starts_listing() { Dependency::Overwrites } else { Dependency::Unconfirmed };
        // The first response tells a watcher how many keys there are, which a deposed leader does not know.
        let may_be_early = holds_lease
            && self.pending_commands.is_empty()
            && !self.is_in_memory()
            && raft.fault().is_none()
            && self.awaited_index(raft, &dependency).is_none();
        if may_be_early && self.stream.submit_early(&command, request_id, now_ns, effects) {
            return;
        }
        self.stream.submit_command(command, request_id, now_ns, effects);
        self.pending_commands.insert(request_id);
    }

    /// Returns the last entry that a read must wait for. One that is not in the log yet counts as `u64::MAX`.
    pub(crate) fn awaited_index(&self, raft: &Raft, dependency: &Dependency) -> Option<u64> {
        let unproposed = self.entry.iter().map(EntryBuilder::as_bytes).chain(self.queued.iter().map(Vec::as_slice));
        let logged = raft.unapplied(self.stream.setup().group).map(|entry| (entry.index, entry.data.as_slice()));
        self.stream.find_awaited(dependency, unproposed.map(|data| (u64::MAX, data)).chain(logged))
    }

    /// Returns whether this is a follower whose log may hold a newer answer to one of these direct gets. It learns of a
    /// commit later than the publisher does, which would otherwise seldom read its own write.
    pub(super) fn has_newer_answer(&self, raft: &Raft, direct_gets: &[u8]) -> bool {
        let is_affected = |get: Record<'_>| {
            let dependency =
                match get.subject.splitn(DIRECT_GET_TOKENS + 1, |&byte| byte == b'.').nth(DIRECT_GET_TOKENS) {
                    Some(subject) => self.stream.dependency_of_lookup(0, String::from_utf8_lossy(subject).into()),
                    None => self.stream.dependency_of_get(get.payload),
                };
            self.awaited_index(raft, &dependency).is_some()
        };
        let is_behind = !self.is_leader && raft.unapplied(self.stream.setup().group).next().is_some();
        is_behind && records(direct_gets).enumerate().any(|(at, get)| at >= EXAMINED_GETS_MAX || is_affected(get))
    }

    pub(super) fn on_responded(&mut self, request_id: u64) {
        self.pending_commands.remove(&request_id);
    }

    pub(super) fn take_pending_commands(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.pending_commands)
    }

    /// Returns the entry under construction, calling `start` if there is none.
    pub(super) fn open_entry(&mut self, time_ns: i64, start: impl FnOnce(i64) -> EntryBuilder) -> &mut EntryBuilder {
        // An entry that goes on is likely to grow as the previous one did, and would be copied at each doubling.
        if let Some(entry) = &mut self.entry {
            entry.reserve(self.sealed_bytes);
            entry.set_time(time_ns);
        } else {
            self.run_savings_bytes = 0;
        }
        self.entry.get_or_insert_with(|| start(time_ns))
    }

    /// Adds the stream's proposals to the entry under construction. Returns its size with the runs of acks expanded.
    pub(super) fn push_proposed(&mut self, records: &[u8], time_ns: i64) -> usize {
        let entry = self.open_entry(time_ns, EntryBuilder::new);
        entry.push_records(records);
        let entry_bytes = entry.len();
        self.run_savings_bytes += expanded_bytes(records) - records.len();
        entry_bytes + self.run_savings_bytes
    }

    /// Returns the entry under construction, as far as it is encoded.
    pub(crate) fn open_bytes(&self) -> Option<&[u8]> {
        self.entry.as_ref().map(EntryBuilder::as_bytes)
    }

    pub(crate) fn is_entry_full(&self) -> bool {
        self.entry.as_ref().is_some_and(|entry| entry.len() > ENTRY_BYTES_MAX)
    }

    /// Completes and queues the entry under construction, unless it is empty.
    pub(super) fn seal_entry(&mut self, finalized: Format) {
        let format = finalized.max(self.stream.format());
        let Some(mut entry) = self.entry.take().filter(|entry| !entry.is_empty()) else { return };
        if !self.is_in_memory() {
            self.stream.record_outcome(&mut entry);
        }
        self.stream.record_clock(&mut entry);
        self.stream.record_epoch(&mut entry, format);
        let mut data = entry.with_format(format).into_bytes();
        if std::mem::replace(&mut self.sealed_bytes, data.len()) / 4 > data.len() {
            data.shrink_to_fit();
        }
        self.queued_bytes += data.len();
        self.queued.push_back(data);
    }

    /// Returns the index for the next entry of a stream that bypasses the WAL.
    pub(super) fn next_memory_index(&mut self) -> Option<u64> {
        self.memory_index = self.memory_index.map(|index| index + 1);
        self.memory_index
    }

    /// Takes the queued entries and the pending commands.
    pub(crate) fn take_unproposed(&mut self) -> Unproposed {
        self.queued_bytes = 0;
        Unproposed { entries: std::mem::take(&mut self.queued), commands: self.take_pending_commands() }
    }

    /// Queues the entries of the replica that this one has replaced.
    pub(crate) fn adopt_unproposed(&mut self, Unproposed { entries, commands }: Unproposed) {
        self.queued_bytes += entries.iter().map(Vec::len).sum::<usize>();
        self.queued.extend(entries);
        self.pending_commands.extend(commands);
    }

    pub(crate) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub(super) fn pop_queued(&mut self) -> Option<Vec<u8>> {
        self.queued.pop_front().inspect(|entry| self.queued_bytes -= entry.len())
    }

    /// Returns the stream's next deadline if it differs from the scheduled one.
    pub(super) fn reschedule(&mut self) -> Option<i64> {
        let deadline = self.stream.next_due_ns();
        let scheduled = std::mem::replace(&mut self.due, deadline);
        deadline.filter(|_| scheduled != deadline)
    }

    pub(super) fn is_scheduled_at(&self, deadline: i64) -> bool {
        self.due == Some(deadline)
    }

    pub(super) fn on_timer_fired(&mut self) {
        self.due = None;
    }

    /// Returns the error if writes of messages have begun to fail. A full disk is reported for the whole node instead.
    pub(super) fn detect_write_error(&mut self) -> Option<StorageError> {
        let error = self.stream.write_error().filter(|error| **error != StorageError::Full);
        let is_known = std::mem::replace(&mut self.has_write_error, error.is_some());
        error.filter(|_| !is_known).cloned()
    }

    /// Returns true if the last checkpoint failed for another reason than a full disk, and is still needed.
    pub(crate) fn must_retry_checkpoint(&self) -> bool {
        self.checkpoint_error.as_ref().is_some_and(|error| *error != StorageError::Full) && self.needs_checkpoint()
    }

    /// Returns true if messages or checkpoints cannot be written although the disk has space.
    pub(crate) fn is_unwritable(&self) -> bool {
        self.has_write_error || self.must_retry_checkpoint()
    }

    /// Replaces the stream with one opened from a snapshot.
    pub(crate) fn install_snapshot(&mut self, stream: Stream<StreamFiles>) {
        stream.store().continue_work_of(self.stream.store());
        drop_later(std::mem::replace(&mut self.stream, stream));
        (self.entry, self.logged_bytes, self.replay_work) = (None, 0, 0);
    }

    /// Counts an applied entry and returns the WAL bytes since the last checkpoint.
    pub(crate) fn record_logged(&mut self, bytes: usize) -> u64 {
        self.logged_bytes += bytes as u64;
        self.logged_bytes
    }

    /// Returns true if a checkpoint would release WAL entries or disk space, or advance a secure delete or a repair.
    pub(crate) fn needs_checkpoint(&self) -> bool {
        !self.is_in_memory()
            && (self.released_to < self.stream.applied()
                || self.stream.garbage_bytes() > 0
                || self.stream.store().awaits_checkpoints())
            && !self.stream.is_busy()
            && self.stream.stall().is_none()
    }

    /// Returns whether one of the stream's two checkpoints is older than an entry.
    pub(crate) fn needs_entry(&self, index: u64) -> bool {
        !self.is_in_memory() && self.released_to < index
    }

    /// Writes a checkpoint. If the disk is full, and the checkpoint would free space or advance a secure delete, calls
    /// `release_reserve` and retries.
    pub(crate) fn checkpoint(&mut self, release_reserve: impl FnOnce()) -> CheckpointOutcome {
        (self.logged_bytes, self.replay_work) = (0, 0);
        let mut written = self.stream.checkpoint();
        let is_urgent = self.stream.garbage_bytes() > 0 || self.stream.store().is_erasing();
        if written == Err(StorageError::Full) && is_urgent && !self.has_used_reserve {
            release_reserve();
            (written, self.has_used_reserve) = (self.stream.checkpoint(), true);
        }
        self.on_checkpoint_written(written)
    }

    /// Starts a checkpoint. Returns `None` if it is being written in the background.
    pub(crate) fn start_checkpoint(&mut self) -> Option<Result<u64, StorageError>> {
        (self.logged_bytes, self.replay_work) = (0, 0);
        self.stream.start_checkpoint()
    }

    /// Records the result of a checkpoint.
    pub(crate) fn on_checkpoint_written(&mut self, written: Result<u64, StorageError>) -> CheckpointOutcome {
        match written {
            Ok(index) => {
                (self.checkpoint_error, self.has_used_reserve, self.released_to) = (None, false, index);
                CheckpointOutcome::Written { released_to: index }
            }
            Err(fault) => match self.checkpoint_error.replace(fault.clone()) {
                Some(_) => CheckpointOutcome::StillFailing,
                None => CheckpointOutcome::Failed(fault),
            },
        }
    }
}

/// Complete entries that are not in a log, and the request IDs of their commands.
pub(crate) struct Unproposed {
    entries: VecDeque<Vec<u8>>,
    pub commands: BTreeSet<u64>,
}

pub(crate) enum CheckpointOutcome {
    /// The WAL may discard entries up to `released_to`.
    Written { released_to: u64 },
    /// The first failure since the last success.
    Failed(StorageError),
    /// A further failure, which needs no log line.
    StillFailing,
}
