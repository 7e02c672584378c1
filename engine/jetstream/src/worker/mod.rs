//! The stream worker: the thread that owns the WAL, all streams and their consumers.
//!
//! Each iteration takes all pending input, builds one log entry per stream, writes and fsyncs the WAL once, applies
//! committed entries, and passes the responses and deliveries to the event loop as a batch. The next batch
//! accumulates during the fsync. A large write runs on the WAL thread, and iterations continue meanwhile.
//! Without input, the worker runs the event loop itself (`docs/design/scheduler.md#the-event-loop`).
//! Further workers help with acks, applying and delivering (`replicas::workers`).
//!
//! The worker decides only the order of these steps. Each part owns its state and borrows the parts that it acts on.
//! Whatever does not fit into a step is a job (`jobs`, `docs/design/scheduler.md`).

mod admission;
mod captures;
mod commit;
mod conversion;
mod damage;
mod file_checks;
mod input;
mod jobs;
mod lifecycle;
mod new_subjects;
mod notes;
mod opening;
mod requests;
mod snapshots;
mod sourced;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::os::fd::RawFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use natsfleet_core::role_link::stream_input::{self, TRACED_PUBLISH};
use natsfleet_driver::host::{NextTurn, Turns};
use natsfleet_driver::steps::Activity;
use natsfleet_streams::raft::{MultiRaft, Path, PeerId, RaftConfig, Ready};
use natsfleet_streams::store::IndexCache;
use natsfleet_streams::stream::InboundKind;

use crate::api_reads::{AnsweredCounts, ApiReads, ReadContext};
use crate::clock::{Clock, NodeClock};
use crate::exchange::events::EventQueue;
use crate::exchange::Exchange;
use crate::interface::NodeConfig;
use crate::maintenance::checkpoints::Checkpoints;
use crate::maintenance::disk_space::DiskSpace;
use crate::maintenance::reencryption::Reencryption;
use crate::maintenance::repairs::Repairs;
use crate::maintenance::scrub::Scrubber;
use crate::maintenance::tiers::Tiers;
use crate::replicas::direct_gets::DirectGets;
use crate::replicas::led_usage::LedUsage;
use crate::replicas::proposer::Proposer;
use crate::replicas::steps::PHASE_WORK;
use crate::replicas::table::Replicas;
use crate::replication::leader_transfer::LeaderTransfers;
use crate::replication::membership::MembershipChanges;
use crate::replication::meta::MetaGroup;
use crate::replication::peers::Peers;
use crate::replication::snapshot_transfer::SnapshotTransfers;
use crate::scheduler::{Event, Scheduler, Signals, JOBS_WORK};
use crate::storage::directories::StreamDirs;
use crate::storage::manifest::{self, Manifest};
use crate::storage::reserve::Reserve;
use crate::storage::stall::{StallGauge, StallTimer};
use crate::storage::stamp::Stamp;
use crate::storage::wal::{Raft, WalSize, META};
use crate::storage::wal_files::{WalDir, WAL_DIRECTORY};
use crate::worker::conversion::Conversions;
use crate::worker::file_checks::{FileChecks, RepairContext};
use crate::worker::lifecycle::{final_checkpoints, Lifecycle};
use crate::worker::sourced::SourcedInput;
use natsfleet_driver::sys::lock;

/// The sum of the budgets of an iteration's phases.
const ITERATION_WORK: u64 = 4 * PHASE_WORK + 2 * JOBS_WORK;

/// The coordinator of the stream worker thread.
pub(crate) struct StreamWorker {
    exchange: Arc<Exchange>,
    clock: Clock,
    node_clock: NodeClock,
    events: Arc<EventQueue>,
    scheduler: Scheduler<Self>,
    signals: Signals,
    raft: Raft,
    /// Kept between iterations to reuse its buffers.
    ready: Ready,
    peers: Peers,
    replicas: Replicas,
    index_cache: IndexCache,
    proposer: Proposer,
    sourced: SourcedInput,
    direct_gets: DirectGets,
    api_reads: ApiReads,
    lifecycle: Lifecycle,
    /// The streams that jobs are opening.
    opening: BTreeSet<u32>,
    conversions: Conversions,
    meta: MetaGroup,
    snapshots: SnapshotTransfers,
    membership: MembershipChanges,
    transfers: LeaderTransfers,
    space: DiskSpace,
    stall_timer: StallTimer,
    checkpoints: Checkpoints,
    scrubber: Scrubber,
    repairs: Repairs,
    reencryption: Reencryption,
    tiers: Tiers,
    file_checks: FileChecks,
    dirs: StreamDirs,
    /// Held until it is renewed after the first WAL write.
    stamp: Option<Stamp>,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Running,
    /// The thread checkpoints all streams and exits.
    Stopping,
    /// An entry has an unknown format. The thread exits without further writes.
    Halted,
}

impl StreamWorker {
    /// Opens and recovers the node's WAL.
    pub(crate) fn open(
        exchange: Arc<Exchange>,
        clock: Clock,
        events: Arc<EventQueue>,
        node: &NodeConfig,
    ) -> std::io::Result<Self> {
        let last_write_ns = clock.modified_ns(&node.directory.join(manifest::FILE));
        let manifest = Arc::new(Mutex::new(Manifest::read(&node.directory)?));
        let dirs = StreamDirs::new(&node.directory, node.keys.clone(), Arc::clone(&manifest), node.workers.get());
        let signals = Signals::default();
        let (raised, woken) = (signals.clone(), Arc::clone(&exchange));
        dirs.wake_after_tasks(move |group| {
            raised.raise(Event::Io(group));
            woken.wake_worker();
        });
        dirs.check_versions()?;
        let mut files = WalDir::open(&node.directory.join(WAL_DIRECTORY), node.keys.clone())?;
        files.manifest = Some(Arc::clone(&manifest));
        let failures = lock(&manifest).failures();
        files.failures = failures.clone();
        files.writes_through = node.sync_interval.is_zero();
        let reserve = files.reserve.insert(Reserve::open(&node.directory, failures)?);
        let wal_size = WalSize::for_usage(0, reserve.disk().map_or(u64::MAX, |disk| disk.total));
        let seed = natsfleet_core::collections::hash::Rng::new(clock.seed()).next_u64();
        let settings = RaftConfig {
            sync_interval_ns: node.sync_interval.as_nanos() as u64,
            segment_bytes: wal_size.segment_bytes,
            holds_leaving_leaders: true,
            ..RaftConfig::new(node.number, seed)
        };
        let opened = MultiRaft::open(files, settings, 0);
        let (mut raft, recovered) = opened.map_err(|fault| std::io::Error::other(fault.to_string()))?;
        dirs.remove_leftovers()?;
        let stamp = Stamp::new(&node.directory);
        if stamp.is_copied() && raft.is_shared() {
            raft.renew_identity(0);
            events.warn("the store is a copy; its replicas rejoin their groups under new peer ids".into());
        }
        let is_wal_damaged = raft.distrust_damaged_sole_voters(0);
        let recovered: BTreeSet<u32> =
            recovered.iter().map(|recovered| recovered.group).filter(|group| *group != META).collect();
        let last_write_ns = last_write_ns.filter(|_| !recovered.is_empty());
        // Raft was opened at time zero, so the time spent on recovery must not count towards its timeouts.
        let clock = clock.restarted();
        let node_clock = NodeClock::new(clock, node.number, &node.directory, last_write_ns);
        let peers = Peers::new(node.system_account, node.raft_prefix.clone(), raft.peer_id().node);
        let meta = MetaGroup::recover(&mut raft, is_wal_damaged, clock, Arc::clone(&events));
        let mut worker = Self {
            scheduler: Scheduler::new(clock),
            file_checks: FileChecks::start(&raft, manifest, dirs.clone(), clock, Arc::clone(&events)),
            raft,
            ready: Ready::default(),
            index_cache: dirs.index_cache(),
            replicas: Replicas::new(node.workers.get(), clock, node_clock.now(), Arc::clone(&events)),
            proposer: Proposer::new(Arc::clone(&exchange), clock, Arc::clone(&events)),
            sourced: SourcedInput::default(),
            direct_gets: DirectGets::new(clock, Arc::clone(&events)),
            api_reads: ApiReads::new(clock),
            lifecycle: Lifecycle::new(dirs.clone(), recovered, clock, Arc::clone(&events)),
            opening: BTreeSet::new(),
            conversions: Conversions::default(),
            meta,
            reencryption: Reencryption::new(dirs.clone(), node.keys.clone(), clock, Arc::clone(&events)),
            tiers: Tiers::new(dirs.clone(), node.keys.clone(), signals.clone(), clock, Arc::clone(&events)),
            repairs: Repairs::new(dirs.clone(), peers.clone(), signals.clone(), clock, Arc::clone(&events)),
            snapshots: SnapshotTransfers::new(dirs.clone(), signals.clone(), clock, Arc::clone(&events)),
            membership: MembershipChanges::default(),
            transfers: LeaderTransfers::new(Arc::clone(&exchange), Arc::clone(&events)),
            space: DiskSpace::new(clock, Arc::clone(&events)),
            stall_timer: StallTimer::new(clock),
            checkpoints: Checkpoints::new(&node.directory, wal_size, signals.clone(), clock, Arc::clone(&events)),
            scrubber: Scrubber::new(peers.clone(), signals.clone(), clock, Arc::clone(&events)),
            dirs,
            stamp: Some(stamp),
            state: State::Running,
            peers,
            exchange,
            clock,
            node_clock,
            signals,
            events,
        };
        worker.start_node_jobs();
        Ok(worker)
    }

    /// Returns the peer ID that this node uses in new groups.
    pub(crate) fn peer_id(&self) -> PeerId {
        self.raft.peer_id()
    }

    /// Returns true if the meta group was recovered from the WAL.
    pub(crate) fn has_meta_group(&self) -> bool {
        self.meta.awaits_state
    }

    /// Returns the stream groups that have WAL entries or files on this node.
    pub(crate) fn local_groups(&self) -> std::io::Result<BTreeSet<u32>> {
        self.lifecycle.local_groups()
    }

    pub(crate) fn api_counts(&self) -> AnsweredCounts {
        self.api_reads.counts.clone()
    }

    pub(crate) fn led_usage(&self) -> LedUsage {
        self.replicas.quotas().led_usage.clone()
    }

    pub(crate) fn stall_gauge(&self) -> StallGauge {
        self.stall_timer.gauge()
    }

    /// Runs until stopped.
    pub(crate) fn run(&mut self) {
        while self.state == State::Running {
            let timeout = self.timeout().into_iter().chain(natsfleet_driver::allocator::release_unused()).min();
            self.run_once(timeout);
            if self.replicas.has_unfinished() {
                // Without a free core, the threads that carry other streams' messages would wait for this one's time slice.
                std::thread::yield_now();
            }
            if self.replicas.memory.take_shrunk() {
                crate::storage::background::trim_later();
            }
        }
        if self.state == State::Stopping {
            self.close();
        }
    }

    /// Runs one iteration, waiting up to `timeout` for input.
    fn run_once(&mut self, timeout: Option<Duration>) {
        let inbox = self.exchange.take(timeout);
        let _step = Activity::Other.enter();
        self.stall_timer.on_iteration_start();
        if self.node_clock.read() {
            self.decide_time();
        }
        self.replicas.set_time(self.node_clock.now());
        self.replicas.measure_output(&self.exchange);
        if inbox.stop {
            self.state = State::Stopping;
        }
        self.receive_signals();
        self.renew_output();
        self.take_input(inbox.intake);
        for request in inbox.requests {
            self.execute(request);
        }
        self.tick_streams();
        // Deliver committed messages without waiting for the next fsync.
        self.replicas.deliver(&self.raft, self.exchange.is_congested());
        self.run_jobs_before_commit();
        self.commit();
        self.replicas.deliver(&self.raft, self.exchange.is_congested());
        self.run_jobs_after_commit();
        self.send_notes();
        self.reencryption.log_failures();
        self.tiers.hand_out_requests();
        self.replicas.flush_outgoing(&self.exchange);
        if self.index_cache.is_nearly_full() {
            self.trim_index_cache();
        }
        if std::mem::take(&mut self.replicas.has_changed) {
            self.exchange.changes.fetch_add(1, Ordering::Release);
        }
        self.stall_timer.on_iteration_end();
    }

    /// Runs one iteration without waiting, and panics if its streams exceed the budget. Only tests and the simulator call this.
    fn run_checked(&mut self) {
        let before: Vec<_> = self.replicas.iter().map(|(group, _)| (group, self.replicas.work_of(group))).collect();
        self.run_once(Some(Duration::ZERO));
        let work: u64 = before.iter().map(|&(group, work)| self.replicas.work_of(group).saturating_sub(work)).sum();
        let budget = ITERATION_WORK * self.replicas.threads() as u64;
        assert!(work <= budget, "an iteration has done {work} units of work, and its budget is {budget}");
    }

    /// Compares the system clock with those of the other nodes, and passes the result to the streams.
    fn decide_time(&mut self) {
        let members = self.raft.status(META, self.clock.elapsed_ns()).map_or(0, |meta| meta.voters.len());
        if let Some(text) = self.node_clock.decide(members) {
            self.events.warn(text);
        }
        self.replicas.set_time(self.node_clock.now());
        self.save_time();
    }

    fn save_time(&mut self) {
        if let Err(error) = self.node_clock.save(self.state == State::Stopping) {
            self.events
                .warn(format!("the file `clock` cannot be written, so the next start may postpone expiry: {error}"));
        }
    }

    /// An index that was used survives the first round, so it is evicted only if the unused ones are not enough.
    #[cold]
    fn trim_index_cache(&self) {
        let rounds = self.replicas.iter().chain(self.replicas.iter());
        for (_, replica) in rounds.take_while(|_| !self.index_cache.is_trimmed()) {
            replica.stream().store().evict_indexes();
        }
    }

    /// Returns how long the worker may sleep if no input arrives, and no background task ends.
    fn timeout(&mut self) -> Option<Duration> {
        let has_resumed = self.raft.paused().iter().any(|&group| !self.replicas.is_paused(group));
        let has_room = self.scheduler.is_awaited(Event::OutputRoom) && !self.exchange.expect_room();
        let has_work = self.replicas.has_work() || self.proposer.has_work(&self.raft, &self.replicas);
        if has_resumed || has_room || has_work || !self.signals.is_empty() {
            return Some(Duration::ZERO);
        }
        let streams_ns =
            self.replicas.next_due().map(|(due_ns, _)| due_ns.saturating_sub(self.node_clock.timer_ns()).max(0) as u64);
        let due_ns = self.raft.next_due_ns().into_iter().chain(self.scheduler.due_ns()).min();
        let others_ns = due_ns.map(|due_ns| due_ns.saturating_sub(self.clock.elapsed_ns()));
        streams_ns.into_iter().chain(others_ns).min().map(Duration::from_nanos)
    }

    fn dispatch(&mut self, messages: &[u8]) {
        for (tag, batch) in stream_input::runs(messages) {
            if !self.conversions.defer(tag, batch) {
                self.dispatch_run(tag, batch);
            }
        }
    }

    fn dispatch_run(&mut self, tag: u32, batch: &[u8]) {
        let group = tag >> stream_input::KIND_BITS;
        match InboundKind::from_tag(tag) {
            _ if tag & TRACED_PUBLISH == TRACED_PUBLISH => self.publish_traced(group, batch),
            _ if matches!(
                tag ^ group << stream_input::KIND_BITS,
                stream_input::API_READ | stream_input::SOLE_API_READ
            ) =>
            {
                let ctx =
                    ReadContext { raft: &mut self.raft, replicas: &mut self.replicas, transfers: &self.transfers };
                self.api_reads.receive(ctx, group, batch)
            }
            Some(InboundKind::Publish) => self.publish(group, batch),
            Some(InboundKind::DeadLetter) => self.receive_dead_letters(group, batch),
            Some(InboundKind::DirectGet) => self.receive_direct_gets(group, batch),
            Some(InboundKind::Packet) => {
                let _step = Activity::Raft.enter();
                let now_ns = self.clock.elapsed_ns();
                let path = if tag == stream_input::DIRECT_PACKET { Path::Direct } else { Path::Route };
                for record in stream_input::records(batch) {
                    self.node_clock.receive(record.headers);
                    match (record.reply, record.payload) {
                        ([], packet) => self.raft.step_from(path, packet, now_ns),
                        (_, [notes::NOTES, notes @ ..]) => self.receive_notes(notes),
                        (sender, message) => self.handle_scrub_message(sender, message),
                    }
                }
            }
            Some(InboundKind::Sourced) => self.receive_sourced(group, batch),
            Some(kind) => self.replicas.handle_inbound(kind, tag, batch),
            None => {}
        }
    }

    fn tick_streams(&mut self) {
        let _step = Activity::Timers.enter();
        self.replicas.tick().into_iter().for_each(|(group, due)| self.propose_schedules(group, due));
    }

    fn check_files(&mut self, check: fn(&mut FileChecks, RepairContext<'_>)) {
        let Self { raft, replicas, lifecycle, snapshots, checkpoints, .. } = self;
        check(&mut self.file_checks, RepairContext { raft, replicas, lifecycle, snapshots, checkpoints });
    }

    fn close(&mut self) {
        self.raft.end_sync_intervals(self.clock.elapsed_ns());
        self.direct_gets.close(&mut self.replicas);
        self.replicas.announce_shutdown();
        self.replicas.flush_outgoing(&self.exchange);
        let logged = self.replicas.iter().filter(|(_, replica)| !replica.is_in_memory());
        let group_ids: Vec<u32> = logged.map(|(group, _)| group).collect();
        // Record the latest deliveries, so that they are not repeated after the restart.
        for &group in &group_ids {
            self.replicas.update(group, |stream, effects| stream.set_transferring(true, effects));
        }
        self.commit_and_wait();
        self.check_files(FileChecks::check_all);
        for group in final_checkpoints(&self.replicas) {
            self.checkpoints.checkpoint_fully(&mut self.raft, &mut self.replicas, group);
        }
        self.commit_and_wait();
        self.raft.close(self.clock.elapsed_ns());
        self.save_time();
        self.check_files(FileChecks::finish);
    }
}

impl Turns for StreamWorker {
    fn input_fd(&self) -> RawFd {
        self.exchange.input_fd()
    }

    fn take_turn(&mut self) -> NextTurn {
        self.run_checked();
        match self.state {
            State::Running if self.exchange.expect_input() => return self.timeout().into(),
            State::Running => return NextTurn::After(Duration::ZERO),
            State::Stopping => self.close(),
            State::Halted => {}
        }
        NextTurn::Never
    }
}
