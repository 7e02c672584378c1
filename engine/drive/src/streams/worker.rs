//! The stream worker: the thread that owns the WAL, all streams and their consumers.
//!
//! Each iteration takes all pending input, builds one log entry per stream, writes and fsyncs the WAL once, applies
//! committed entries, and passes the responses and deliveries to the forwarding thread as a batch. The next batch
//! accumulates during the fsync.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use natsfleet_core::stream_input;
use natsfleet_streams::entry::{EntryBuilder, InboundMessage};
use natsfleet_streams::error_codes::ErrorCode;
use natsfleet_streams::raft::{MultiRaft, PeerId, RaftConfig, Ready};
use natsfleet_streams::stream::{ApiError, Effects, InboundKind, CLOCK_STEP_NS};

use crate::forwarder::Shared;

use super::checkpoints::Checkpoints;
use super::directories::StreamDirs;
use super::disk_space::{DiskSpace, WalSize, DISK_FULL};
use super::events::EventQueue;
use super::exchange::Exchange;
use super::leader_transfer::LeaderTransfer;
use super::lifecycle::HostedStream;
use super::meta::{MetaGroup, META};
use super::quotas::{Quotas, StreamUsage};
use super::reserve::Reserve;
use super::scrub::Scrubber;
use super::snapshot_transfer::SnapshotTransfers;
use super::stamp::Stamp;
use super::wal_files::WalDir;
use super::{Event, NodeConfig};

/// Target entry size. Larger batches are split into several entries.
const ENTRY_BYTES_MAX: usize = 4 << 20;

/// Keep up to two buffers of applied entries (64 KiB to 4 MiB) for reuse.
const POOLED_BUFFERS_MAX: usize = 2;
const POOLED_BUFFER_BYTES: std::ops::RangeInclusive<usize> = (64 << 10)..=(4 << 20);

/// The state of the stream worker thread.
pub(crate) struct StreamWorker {
    pub(super) exchange: Arc<Exchange>,
    pub(super) forwarding: Arc<Shared>,
    pub(super) outbox: Arc<EventQueue>,
    pub(super) raft: MultiRaft<WalDir>,
    pub(super) ready: Ready,
    /// Groups recovered from the WAL that have not been opened yet.
    pub(super) recovered: BTreeSet<u32>,
    start: Instant,
    /// The account that carries traffic between nodes.
    pub(super) system_account: u32,
    pub(super) raft_prefix: String,
    pub(super) dirs: StreamDirs,
    pub(super) streams: HashMap<u32, HostedStream>,
    pub(super) meta: MetaGroup,
    pub(super) snapshots: SnapshotTransfers,
    pub(super) quotas: Quotas,
    pub(super) space: DiskSpace,
    /// Held until it is renewed after the first WAL write.
    pub(super) stamp: Option<Stamp>,
    pub(super) checkpoints: Checkpoints,
    /// Group and request IDs of removed streams whose files are not yet deleted.
    pub(super) removed: Vec<(u32, u64)>,
    /// Membership changes not yet accepted by Raft: change ID and nodes, by group.
    pub(super) membership_changes: BTreeMap<u32, (u64, Vec<u32>)>,
    /// Leadership transfers in progress.
    pub(super) transfers: BTreeMap<u32, LeaderTransfer>,
    /// Streams that must be rebuilt from other replicas.
    pub(super) damaged: BTreeSet<u32>,
    /// Diverged streams that could not be quarantined yet.
    pub(super) diverged: BTreeSet<u32>,
    pub(super) scrubber: Scrubber,
    /// When `run_maintenance` next retries deferred work.
    pub(super) retry_due_ns: u64,
    /// Streams that changed since their last delivery pass.
    pub(super) touched: BTreeSet<u32>,
    /// Streams with an entry to propose.
    pub(super) to_propose: BTreeSet<u32>,
    /// Streams with queued entries.
    pub(super) backlogged: BTreeSet<u32>,
    /// Entries of unreplicated memory streams, which bypass the WAL.
    pub(super) memory_entries: Vec<(u32, u64, Vec<u8>)>,
    /// Buffers of applied entries. Allocating fresh memory costs more than filling it.
    buffer_pool: Vec<Vec<u8>>,
    /// Stream timers. An item that differs from its stream's `due` is stale.
    timers: BinaryHeap<Reverse<(i64, u32)>>,
    pub(super) effects: Effects,
    pub(super) now_ns: i64,
    /// Wall clock minus monotonic clock.
    clock_offset_ns: i64,
    stopping: bool,
    /// Set on an entry of unknown format. The thread exits without further writes.
    pub(super) is_halted: bool,
}

/// The wall clock in nanoseconds.
fn wall_ns() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as i64)
}

fn to_message<'a>(record: &stream_input::Record<'a>, tag: u32) -> InboundMessage<'a> {
    InboundMessage {
        tag,
        subject: record.subject,
        reply: record.reply,
        headers: record.headers,
        payload: record.payload,
    }
}

impl StreamWorker {
    /// Opens and recovers the node's WAL.
    pub(super) fn open(
        exchange: Arc<Exchange>,
        forwarding: Arc<Shared>,
        outbox: Arc<EventQueue>,
        node: &NodeConfig,
    ) -> std::io::Result<Self> {
        let dirs = StreamDirs::new(&node.directory, node.keys.clone());
        dirs.check_versions()?;
        let mut files = WalDir::open(&node.directory.join("log"), node.keys.clone())?;
        let reserve = files.reserve.insert(Reserve::open(&node.directory)?);
        let log = WalSize::for_usage(0, reserve.disk().map_or(u64::MAX, |disk| disk.total));
        let seed = natsfleet_core::hash::Rng::new(wall_ns() as u64).next_u64();
        let settings = RaftConfig {
            sync_interval_ns: node.sync_interval.as_nanos() as u64,
            segment_bytes: log.segment_bytes,
            ..RaftConfig::new(node.number, seed)
        };
        let opened = MultiRaft::open(files, settings, 0);
        let (mut raft, recovered) = opened.map_err(|fault| std::io::Error::other(fault.to_string()))?;
        let stamp = Stamp::new(&node.directory);
        if stamp.is_copied() && raft.is_shared() {
            raft.renew_identity(0);
            outbox.push([Event::StorageWarning(
                "the store is a copy; its replicas rejoin their groups under new peer ids".into(),
            )]);
        }
        Ok(Self {
            exchange,
            forwarding,
            outbox,
            raft,
            ready: Ready::default(),
            // If the WAL has no meta group membership, only the other nodes know it. A node that stopped while joining
            // must join again.
            recovered: recovered
                .into_iter()
                .filter(|recovered| recovered.group != META || !recovered.members.is_empty())
                .map(|recovered| recovered.group)
                .collect(),
            start: Instant::now(),
            system_account: node.system_account,
            raft_prefix: node.raft_prefix.clone(),
            dirs,
            streams: HashMap::new(),
            meta: MetaGroup::default(),
            snapshots: SnapshotTransfers::default(),
            quotas: Quotas::default(),
            space: DiskSpace::new(log),
            stamp: Some(stamp),
            checkpoints: Checkpoints::new(&node.directory),
            removed: Vec::new(),
            membership_changes: BTreeMap::new(),
            transfers: BTreeMap::new(),
            damaged: BTreeSet::new(),
            diverged: BTreeSet::new(),
            scrubber: Scrubber::default(),
            retry_due_ns: 0,
            touched: BTreeSet::new(),
            to_propose: BTreeSet::new(),
            backlogged: BTreeSet::new(),
            memory_entries: Vec::new(),
            buffer_pool: Vec::new(),
            timers: BinaryHeap::new(),
            effects: Effects::default(),
            now_ns: wall_ns(),
            clock_offset_ns: wall_ns(),
            stopping: false,
            is_halted: false,
        })
    }

    /// Returns the peer ID that this node uses in new groups.
    pub(super) fn peer_id(&self) -> PeerId {
        self.raft.peer_id()
    }

    /// Returns true if the meta group was recovered from the WAL.
    pub(super) fn has_meta_group(&self) -> bool {
        self.recovered.contains(&META)
    }

    /// Returns the stream groups that have WAL entries or files on this node.
    pub(super) fn local_groups(&self) -> std::io::Result<BTreeSet<u32>> {
        let logged = self.recovered.iter().copied().filter(|group| *group != META);
        Ok(self.dirs.groups()?.into_iter().chain(logged).collect())
    }

    /// Returns the monotonic time used by Raft.
    pub(super) fn elapsed_ns(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    /// Runs until stopped.
    pub(super) fn run(&mut self) {
        while !self.stopping {
            let timeout = self.timeout();
            self.run_once(timeout);
            if self.is_halted {
                return;
            }
        }
        self.close();
    }

    /// Runs one iteration, waiting up to `timeout` for input.
    pub(super) fn run_once(&mut self, timeout: Option<Duration>) {
        let inbox = self.exchange.take(timeout);
        self.read_clock();
        self.stopping = inbox.stop;
        if inbox.was_overloaded() {
            // Publishers can fill the next batch while this one is written.
            self.forwarding.wake_thread.wake();
        }
        for messages in inbox.intake {
            self.dispatch(&messages);
            self.exchange.recycle(messages);
        }
        for command in inbox.commands {
            command(self);
        }
        self.tick();
        // Deliver committed messages without waiting for the next fsync.
        self.deliver();
        self.commit();
        self.deliver();
        self.flush_outgoing();
    }

    /// Reads the wall clock. Consumer timers use it, so a clock step restarts them as after a leader change.
    fn read_clock(&mut self) {
        self.now_ns = wall_ns();
        let offset_ns = self.now_ns - self.elapsed_ns() as i64;
        let step_ns = offset_ns - std::mem::replace(&mut self.clock_offset_ns, offset_ns);
        if step_ns.abs() <= CLOCK_STEP_NS {
            return;
        }
        self.outbox
            .push([Event::StorageWarning(format!("the system clock was stepped by {} s", step_ns / 1_000_000_000))]);
        let led: Vec<u32> =
            self.streams.iter().filter(|(_, hosted)| hosted.is_leader).map(|(group, _)| *group).collect();
        for group in led {
            if let Some(hosted) = self.streams.get_mut(&group) {
                hosted.stream.set_leader(false, self.now_ns, &mut self.effects);
                hosted.stream.set_leader(true, self.now_ns, &mut self.effects);
            }
            self.process_effects(group);
        }
    }

    /// Returns how long the worker may sleep if no input arrives.
    fn timeout(&mut self) -> Option<Duration> {
        if !self.touched.is_empty()
            || !self.to_propose.is_empty()
            || self.backlogged.iter().any(|&group| self.can_propose(group))
        {
            return Some(Duration::ZERO);
        }
        let deadline =
            self.next_due().map(|(deadline, _)| Duration::from_nanos(deadline.saturating_sub(wall_ns()).max(0) as u64));
        let deadlines = self.raft.next_due_ns().into_iter().chain(self.maintenance_due_ns());
        let deadlines = deadlines.map(|deadline| Duration::from_nanos(deadline).saturating_sub(self.start.elapsed()));
        deadline.into_iter().chain(deadlines).min()
    }

    /// Returns the deadline and group of the earliest stream timer.
    fn next_due(&mut self) -> Option<(i64, u32)> {
        while let Some(&Reverse((deadline, group))) = self.timers.peek() {
            if self.streams.get(&group).is_some_and(|hosted| hosted.due == Some(deadline)) {
                return Some((deadline, group));
            }
            self.timers.pop();
        }
        None
    }

    fn dispatch(&mut self, messages: &[u8]) {
        for (tag, batch) in stream_input::runs(messages) {
            let group = tag >> stream_input::KIND_BITS;
            match InboundKind::from_tag(tag) {
                Some(InboundKind::Publish) => self.publish(group, batch),
                Some(InboundKind::Packet) => {
                    let now_ns = self.elapsed_ns();
                    for record in stream_input::records(batch) {
                        match record.reply {
                            [] => self.raft.step(record.payload, now_ns),
                            sender => self.handle_scrub_message(sender, record.payload),
                        }
                    }
                }
                // The source sees the gap and asks for these messages again.
                Some(InboundKind::Sourced)
                    if self
                        .check_publish(group, batch.len() as u64)
                        .is_some_and(|error| error.is(ErrorCode::StoreFailed)) => {}
                Some(kind) => {
                    let Some(hosted) = self.streams.get_mut(&group) else { continue };
                    for record in stream_input::records(batch) {
                        hosted.stream.handle_inbound(kind, to_message(&record, tag), self.now_ns, &mut self.effects);
                    }
                    self.process_effects(group);
                }
                None => {}
            }
        }
    }

    /// Appends published messages to the stream's next entry without re-encoding them.
    fn publish(&mut self, group: u32, batch: &[u8]) {
        if let Some(rejection) = self.check_publish(group, batch.len() as u64) {
            return self.reject_publishes(group, batch, &rejection);
        }
        // Only the leader responds.
        let Some(hosted) = self.streams.get_mut(&group).filter(|hosted| hosted.is_leader) else { return };
        self.to_propose.insert(group);
        let (buffer_pool, now_ns) = (&mut self.buffer_pool, self.now_ns);
        let entry = hosted.entry.get_or_insert_with(|| {
            // An entry may stay in memory for a while, so a small one must not hold a large buffer.
            let fitting = buffer_pool.iter().position(|buffer| buffer.capacity() / 4 <= batch.len());
            fitting.map_or_else(
                || EntryBuilder::new(now_ns),
                |at| EntryBuilder::with_buffer(buffer_pool.swap_remove(at), now_ns),
            )
        });
        entry.push_publishes(batch);
        if entry.len() > ENTRY_BYTES_MAX {
            self.propose(group);
        }
    }

    /// Returns the buffer of an applied entry to the pool.
    pub(super) fn recycle_buffer(&mut self, entry: Vec<u8>) {
        if self.buffer_pool.len() < POOLED_BUFFERS_MAX && POOLED_BUFFER_BYTES.contains(&entry.capacity()) {
            self.buffer_pool.push(entry);
        }
    }

    /// Returns an error if the stream cannot accept `bytes` of messages now.
    pub(super) fn check_publish(&mut self, group: u32, bytes: u64) -> Option<ApiError> {
        let hosted = self.streams.get(&group).filter(|hosted| hosted.is_leader)?;
        // The remaining WAL space is reserved for acks and for operations that free space.
        let space_error = self.raft.space_error().filter(|_| hosted.memory_index.is_none()).map(ToString::to_string);
        let fault = hosted.stream.write_error().map(ToString::to_string).or(space_error);
        let rejection = self.quotas.check(hosted.stream.setup().account, hosted.stream.config().storage, bytes);
        if rejection.is_some() || hosted.memory_index.is_some() {
            return rejection;
        }
        let (has_space, lacks_quorum) = (self.admit(bytes), self.raft.lacks_disk_space(group, self.elapsed_ns()));
        if !has_space && !lacks_quorum && !self.transfers.contains_key(&group) {
            self.transfer_leadership(group, 0);
        }
        fault
            .or_else(|| (!has_space || lacks_quorum).then(|| DISK_FULL.into()))
            .map(|reason| ApiError::new(ErrorCode::StoreFailed, reason))
    }

    fn reject_publishes(&mut self, group: u32, batch: &[u8], rejection: &ApiError) {
        let Some(hosted) = self.streams.get_mut(&group) else { return };
        for record in stream_input::records(batch) {
            hosted.stream.reject_publish(&to_message(&record, 0), rejection, &mut self.effects);
        }
    }

    /// Processes a stream's effects other than outgoing messages: proposals, usage, timers and events.
    pub(super) fn process_effects(&mut self, group: u32) {
        self.touched.insert(group);
        if let Some(hosted) = self.streams.get_mut(&group) {
            if !self.effects.propose.is_empty() {
                hosted.entry.get_or_insert_with(|| EntryBuilder::new(self.now_ns)).push_records(&self.effects.propose);
                self.to_propose.insert(group);
            }
            let (account, storage) = (hosted.stream.setup().account, hosted.stream.config().storage);
            self.quotas.record_usage(group, Some(StreamUsage { account, storage, bytes: hosted.stream.bytes() }));
            let deadline = hosted.stream.next_due_ns();
            if deadline != hosted.due {
                hosted.due = deadline;
                self.timers.extend(deadline.map(|deadline| Reverse((deadline, group))));
            }
            if hosted.stream.is_corrupt() && !hosted.is_damaged {
                hosted.is_damaged = true;
                self.damaged.insert(group);
            }
            for (request_id, _) in &self.effects.responses {
                hosted.pending_commands.remove(request_id);
            }
        }
        self.effects.propose.clear();
        let responses =
            self.effects.responses.drain(..).map(|(request_id, result)| Event::Response { request_id, result });
        self.outbox.push(responses);
        self.outbox.push(self.effects.events.drain(..).map(|text| Event::Notification { group, text }));
    }

    fn tick(&mut self) {
        let mut expired = Vec::new();
        while let Some((_, group)) = self.next_due().filter(|&(at, _)| at <= self.now_ns) {
            self.timers.pop();
            if let Some(hosted) = self.streams.get_mut(&group) {
                hosted.due = None;
            }
            expired.push(group);
        }
        for group in expired {
            if let Some(hosted) = self.streams.get_mut(&group) {
                hosted.stream.tick(self.now_ns, &mut self.effects);
            }
            self.process_effects(group);
        }
    }

    fn deliver(&mut self) {
        if self.exchange.is_congested() {
            self.touched.clear();
            return;
        }
        for group in std::mem::take(&mut self.touched) {
            if let Some(hosted) = self.streams.get_mut(&group) {
                hosted.stream.deliver(self.now_ns, &mut self.effects);
            }
            self.process_effects(group);
            self.touched.remove(&group);
        }
    }

    /// Schedules delivery for all streams after congestion ends.
    pub(super) fn deliver_all(&mut self) {
        self.touched.extend(self.streams.keys());
    }

    /// Passes outgoing messages to the forwarding thread and wakes the control plane for its events.
    pub(super) fn flush_outgoing(&mut self) {
        if !self.effects.outgoing.is_empty() {
            let messages = std::mem::replace(&mut self.effects.outgoing, self.exchange.take_buffer());
            if self.exchange.push_outgoing(messages) {
                self.forwarding.wake_thread.wake();
            }
        }
        self.outbox.wake();
    }

    fn close(&mut self) {
        for hosted in self.streams.values_mut().filter(|hosted| hosted.is_leader) {
            hosted.stream.cancel_pull_requests("409 Server Shutdown", &mut self.effects);
        }
        self.flush_outgoing();
        let logged = self.streams.iter().filter(|(_, hosted)| hosted.memory_index.is_none());
        let group_ids: Vec<u32> = logged.map(|(group, _)| *group).collect();
        for group in group_ids {
            self.checkpoint_fully(group);
        }
        self.commit();
        self.raft.close(self.elapsed_ns());
    }
}
