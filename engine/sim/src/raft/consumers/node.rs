//! A node with one real stream. It calls the stream and Raft in the order of the stream worker's loop.

use std::collections::{BTreeMap, VecDeque};

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_streams::entry::EntryBuilder;
use natsfleet_streams::formats::Format;
use natsfleet_streams::raft::{
    CommittedEntry, GroupId, MultiRaft, Notice, PeerId, RaftConfig, RaftError, ReadTicket, Ready, Role, SnapshotChunk,
    SnapshotEvent,
};
use natsfleet_streams::repair::Repair;
use natsfleet_streams::store::{import, Export};
use natsfleet_streams::stream::{
    decode_messages, ApiError, BatchLimits, Effects, InboundKind, OpenBatches, Stream, StreamSetup,
};
use natsfleet_streams::Freshness;

use super::clients::{Clients, Request};
use super::scenario::{Scenario, MS};
use crate::raft::blocks::FaultyBlocks;
use crate::raft::disk::Disk;
use crate::rng::SimRng;

pub const GROUP: GroupId = 1;
const CHUNK_BYTES: usize = 32 << 10;
/// A get that Raft has not confirmed after this long is dropped.
const GET_TIMEOUT_NS: u64 = 3000 * MS;
/// The pause after a snapshot could not be read.
const SNAPSHOT_RETRY_NS: u64 = 500 * MS;
/// The wall clock at the start of a run.
const WALL_CLOCK_NS: i64 = 1_700_000_000_000_000_000;

/// A get that waits until Raft confirms that the replica is current.
#[derive(Debug)]
struct WaitingGet {
    request: Request,
    ticket: ReadTicket,
    deadline_ns: u64,
}

/// A snapshot being sent to a follower.
#[derive(Debug)]
struct OutgoingSnapshot {
    index: u64,
    export: Export,
}

/// The files of a node, which outlive its process.
#[derive(Debug, Default)]
pub struct Storage {
    pub wal: Disk,
    pub blocks: FaultyBlocks,
}

/// A running node.
#[derive(Debug)]
pub struct Node {
    pub raft: MultiRaft<Disk>,
    pub stream: Stream<FaultyBlocks>,
    pub blocks: FaultyBlocks,
    /// Requests that arrived since the last iteration.
    pub inbox: Vec<Request>,
    /// The process is suspended until this time.
    pub paused_until_ns: u64,
    pub repair: Option<Repair>,
    /// Requests and responses of the repair that wait to be sent, with their destination node.
    pub repair_messages: Vec<(u32, Vec<u8>)>,
    /// What the server would log.
    pub log: Vec<String>,
    pub rng: SimRng,
    scenario: Scenario,
    /// The wall clock minus the monotonic clock. It differs a little between nodes.
    clock_offset_ns: i64,
    is_leader: bool,
    /// The replica was rebuilt, and Raft has yet to report that.
    is_reset: bool,
    /// The term in which the stream last began to lead. Raft's term can be ahead of it within an iteration.
    led_term: u64,
    effects: Effects,
    entry: Option<EntryBuilder>,
    gets: VecDeque<WaitingGet>,
    outgoing: BTreeMap<PeerId, OutgoingSnapshot>,
    /// The followers whose snapshot has not begun, and when the next one may.
    queued: Vec<PeerId>,
    snapshot_due_ns: u64,
    incoming: FaultyBlocks,
}

/// Half of all starts run with an index cache that has no room.
fn evicts_indexes(setup: &StreamSetup) -> bool {
    setup.seed.is_multiple_of(2)
}

impl Node {
    /// Starts a process on the given files.
    pub fn start(
        id: u32,
        storage: Storage,
        scenario: &Scenario,
        now_ns: u64,
        rng: &mut SimRng,
    ) -> Result<Self, String> {
        let Storage { mut wal, blocks } = storage;
        (wal.now_ns, wal.fault) = (now_ns, None);
        wal.restart(rng.percent(70).then(|| SimRng::new(rng.bits())));
        blocks.clear_faults();
        let settings = RaftConfig { segment_bytes: 64 << 10, segments_kept: 3, ..RaftConfig::new(id, rng.bits()) };
        let (mut raft, _) = MultiRaft::open(wal, settings, now_ns).map_err(|error| error.to_string())?;
        let setup = StreamSetup {
            name: "S".into(),
            account: 1,
            group: GROUP,
            process_id: rng.bits(),
            seed: rng.bits(),
            payload_bytes_max: 1 << 20,
            ..StreamSetup::default()
        };
        blocks.set_evicting(evicts_indexes(&setup));
        let (stream, report) =
            Stream::open(setup, scenario.config.clone(), blocks.clone()).map_err(|error| error.to_string())?;
        raft.start(GROUP, report.applied, now_ns);
        Ok(Self {
            raft,
            stream,
            blocks,
            inbox: Vec::new(),
            paused_until_ns: 0,
            log: report.warnings,
            repair: None,
            repair_messages: Vec::new(),
            rng: SimRng::new(rng.bits()),
            scenario: scenario.clone(),
            clock_offset_ns: WALL_CLOCK_NS + (rng.below(100) as u64 * MS) as i64,
            is_leader: false,
            is_reset: false,
            led_term: 0,
            effects: Effects::default(),
            entry: None,
            gets: VecDeque::new(),
            outgoing: BTreeMap::new(),
            queued: Vec::new(),
            snapshot_due_ns: 0,
            incoming: FaultyBlocks::default(),
        })
    }

    /// Ends the process without any further write.
    pub fn kill(mut self) -> Storage {
        Storage { wal: std::mem::take(self.raft.files()), blocks: self.blocks }
    }

    /// Returns whether the node serves the stream's subjects.
    pub fn is_leader(&self) -> bool {
        self.is_leader
    }

    pub fn wall_ns(&self, now_ns: u64) -> i64 {
        self.clock_offset_ns + now_ns as i64
    }

    /// Calls the stream and adds what it proposes to the next entry.
    pub fn update<T>(&mut self, now_ns: u64, action: impl FnOnce(&mut Stream<FaultyBlocks>, &mut Effects) -> T) -> T {
        let result = action(&mut self.stream, &mut self.effects);
        let records = std::mem::take(&mut self.effects.propose);
        if !records.is_empty() {
            self.open_entry(now_ns).push_records(&records);
        }
        result
    }

    fn open_entry(&mut self, now_ns: u64) -> &mut EntryBuilder {
        let wall_ns = self.wall_ns(now_ns);
        self.entry.get_or_insert_with(|| EntryBuilder::new(wall_ns))
    }

    /// Runs one iteration and returns the Raft packets to send.
    pub fn run_once(&mut self, now_ns: u64, clients: &mut Clients) -> Result<Vec<(u32, Vec<u8>)>, String> {
        let wall_ns = self.wall_ns(now_ns);
        self.raft.files().now_ns = now_ns;
        for request in std::mem::take(&mut self.inbox) {
            self.dispatch(request, now_ns);
        }
        if self.stream.next_due_ns().is_some_and(|due_ns| due_ns <= wall_ns) {
            self.update(now_ns, |stream, effects| stream.tick(wall_ns, effects));
        }
        self.deliver(now_ns, clients)?;
        self.propose(now_ns);
        self.run_repair(now_ns, clients)?;
        if let Some(to) = self.queued.pop_if(|_| now_ns >= self.snapshot_due_ns) {
            self.send_chunk(to, 0, now_ns);
        }
        let mut ready = Ready::default();
        self.raft.tick(now_ns);
        self.raft.take_early_packets(now_ns, &mut ready.packets);
        self.raft.ready(now_ns, &mut ready);
        let packets = std::mem::take(&mut ready.packets);
        self.handle_ready(ready, now_ns, clients)?;
        self.answer_gets(now_ns, clients);
        self.deliver(now_ns, clients)?;
        self.stream.store().evict_indexes();
        self.check_invariants().map(|()| packets)
    }

    fn check_invariants(&self) -> Result<(), String> {
        self.raft.check_invariants().map_err(|broken| broken.to_string())?;
        if self.stream.must_reopen() {
            // The stream has declared its state invalid. The one that replaces it is checked.
            return Ok(());
        }
        self.stream.store().check_invariants().map_err(|rule| format!("the store breaks the rule {rule:?}"))?;
        self.stream.check_consumer_invariants()
    }

    fn dispatch(&mut self, request: Request, now_ns: u64) {
        let wall_ns = self.wall_ns(now_ns);
        match request.kind {
            InboundKind::Publish if self.is_leader => self.publish(&request, now_ns),
            InboundKind::DirectGet => {
                let ticket = self.raft.request_read(GROUP).unwrap_or_default();
                self.gets.push_back(WaitingGet { request, ticket, deadline_ns: now_ns + GET_TIMEOUT_NS });
            }
            kind => self.update(now_ns, |stream, out| stream.handle_inbound(kind, request.message(), wall_ns, out)),
        }
    }

    fn publish(&mut self, request: &Request, now_ns: u64) {
        if let Some(error) = self.stream.write_error() {
            let error = ApiError::new(ErrorCode::StoreFailed, error.to_string());
            return self.stream.reject_publish(&request.message(), &error, &mut self.effects);
        }
        let mut batch = Vec::new();
        request.message().write(&mut batch);
        if self.scenario.format >= Format::V2 {
            let prepared = self.stream.prepare_publishes(&batch, BatchLimits::default(), OpenBatches::default());
            self.open_entry(now_ns).push_records(&prepared);
        }
        self.open_entry(now_ns).push_publishes(&batch);
    }

    /// Delivers to the consumers, and passes all output so far to the clients.
    fn deliver(&mut self, now_ns: u64, clients: &mut Clients) -> Result<(), String> {
        let wall_ns = self.wall_ns(now_ns);
        if self.is_leader {
            self.stream.set_isolated(self.raft.is_isolated(GROUP, now_ns));
            self.update(now_ns, |stream, effects| stream.deliver(wall_ns, effects));
        }
        self.flush(now_ns, clients)
    }

    fn flush(&mut self, now_ns: u64, clients: &mut Clients) -> Result<(), String> {
        self.stream.store().lost().seqs.iter().try_for_each(|seq| clients.history.on_lost(seq))?;
        let term = self.led_term;
        decode_messages(&self.effects.outgoing).try_for_each(|message| clients.receive(&message, term, now_ns))?;
        if let Some((_, Err(error))) = self.effects.responses.iter().find(|(_, response)| response.is_err()) {
            return Err(format!("a command failed: {error:?}"));
        }
        self.effects.clear();
        Ok(())
    }

    fn propose(&mut self, now_ns: u64) {
        let Some(entry) = self.entry.take().filter(|entry| !entry.is_empty()) else { return };
        let data = entry.with_format(self.scenario.format).into_bytes();
        match self.raft.propose(GROUP, data.clone(), now_ns) {
            Ok(_) | Err(RaftError::NotLeader(_) | RaftError::Unknown) => {}
            Err(refusal @ (RaftError::Busy | RaftError::Wal(_))) => {
                let error = ApiError::new(ErrorCode::StoreFailed, format!("{refusal:?}"));
                self.update(now_ns, |stream, effects| stream.reject_entry(&data, &error, effects));
            }
        }
    }

    fn answer_gets(&mut self, now_ns: u64, clients: &mut Clients) {
        if self.gets.is_empty() {
            return;
        }
        let confirmed = self.raft.poll_reads(GROUP, now_ns);
        for get in std::mem::take(&mut self.gets) {
            if get.ticket <= confirmed {
                let message = get.request.message();
                let answered = self.update(now_ns, |stream, out| stream.direct_get(&message, Freshness::Current, out));
                if let Err(unreadable) = answered {
                    clients.outcome.failed_gets += 1;
                    self.log.push(format!("a get fails: {unreadable}"));
                }
            } else if now_ns < get.deadline_ns {
                self.gets.push_back(get);
            }
        }
    }

    fn handle_ready(&mut self, ready: Ready, now_ns: u64, clients: &mut Clients) -> Result<(), String> {
        for event in ready.snapshots {
            self.handle_snapshot(event, now_ns, clients)?;
        }
        for CommittedEntry { index, data, .. } in ready.committed {
            if index > self.stream.applied() {
                self.stream.check_entry(&data)?;
                self.update(now_ns, |stream, effects| stream.apply(index, &data, effects));
                clients.history.on_applied(&self.stream)?;
            }
        }
        self.flush(now_ns, clients)?;
        for (_, role) in ready.roles {
            self.set_role(role, now_ns);
            clients.outcome.elections += usize::from(self.is_leader);
        }
        if !ready.needs_checkpoint.is_empty() {
            self.checkpoint(now_ns);
        }
        ready.notices.into_iter().try_for_each(|notice| match notice {
            Notice::WriteFailed(_) => {
                clients.outcome.write_failures += 1;
                Ok(())
            }
            Notice::Resumed | Notice::CatchUpGivenUp { .. } | Notice::TornWrite { .. } | Notice::Restarted { .. } => {
                Ok(())
            }
            Notice::Fenced { .. } if std::mem::take(&mut self.is_reset) => Ok(()),
            _ => Err(format!("{notice:?}, though no log was damaged")),
        })
    }

    /// Follows Raft's role, except that a stream which cannot apply the entries of earlier terms waits to lead.
    pub(super) fn set_role(&mut self, role: Role, now_ns: u64) {
        let is_leader = role == Role::Leader && (self.is_leader || self.stream.stall().is_none());
        let wall_ns = self.wall_ns(now_ns);
        if std::mem::replace(&mut self.is_leader, is_leader) != is_leader {
            self.log.push(if is_leader { "leads" } else { "steps down" }.into());
            self.update(now_ns, |stream, effects| stream.set_leader(is_leader, wall_ns, effects));
        }
        match is_leader {
            true => self.led_term = self.raft.term(GROUP),
            false => self.entry = None,
        }
        self.update(now_ns, |stream, effects| stream.propose_initial_config(effects));
    }

    /// Hands leadership to the voter on `node`. Only the leader does so.
    pub fn transfer_leadership(&mut self, node: u32, now_ns: u64) {
        let voters = self.raft.status(GROUP, now_ns).map_or_else(Vec::new, |status| status.voters);
        if let Some(to) = voters.into_iter().find(|peer| peer.node == node) {
            let _result = self.raft.transfer_leadership(GROUP, to, now_ns);
        }
    }

    /// Discards the stream, so that the other replicas rebuild it.
    pub fn rebuild(&mut self, now_ns: u64) -> Result<(), String> {
        self.replace_files(FaultyBlocks::default())?;
        self.raft.reset_replica(GROUP, now_ns);
        self.is_reset = true;
        Ok(())
    }

    /// Opens the stream anew and replays its log. After a read error, the old stream stays.
    pub(super) fn reopen(&mut self, now_ns: u64) {
        let opened = Stream::open(self.stream.setup().clone(), self.scenario.config.clone(), self.blocks.clone());
        let Ok((mut stream, report)) = opened else { return };
        if stream.examine_indexes().is_err() {
            return;
        }
        let last = self.stream.last_committed();
        let _complete = self.raft.replay(GROUP, report.applied, |index, data| {
            if index <= last {
                stream.apply(index, data, &mut Effects::default());
            }
        });
        if stream.last_committed() >= last {
            (self.stream, self.entry, self.is_leader) = (stream, None, false);
            self.outgoing.clear();
            self.raft.step_down(GROUP, now_ns);
        }
    }

    fn replace_files(&mut self, blocks: FaultyBlocks) -> Result<(), String> {
        blocks.set_evicting(evicts_indexes(self.stream.setup()));
        let opened = Stream::open(self.stream.setup().clone(), self.scenario.config.clone(), blocks.clone());
        (self.stream, _) = opened.map_err(|error| format!("the new files do not open: {error}"))?;
        (self.blocks, self.entry, self.repair, self.is_leader) = (blocks, None, None, false);
        self.outgoing.clear();
        Ok(())
    }

    /// Writes a checkpoint. After a failure, the log keeps the entries.
    pub fn checkpoint(&mut self, now_ns: u64) {
        if let Ok(index) = self.stream.checkpoint() {
            self.raft.set_checkpoint(GROUP, index, now_ns);
            self.stream.rewrite_all();
        }
    }

    fn handle_snapshot(&mut self, event: SnapshotEvent, now_ns: u64, clients: &mut Clients) -> Result<(), String> {
        match event {
            SnapshotEvent::ChunkRequested { to, number: 0, .. } => {
                self.end_snapshot(to);
                self.queued.insert(0, to);
            }
            SnapshotEvent::ChunkRequested { to, number, .. } => self.send_chunk(to, number, now_ns),
            SnapshotEvent::Aborted { to, .. } => self.end_snapshot(to),
            SnapshotEvent::ChunkReceived { index, number, last, data, .. } => {
                if number == 0 {
                    self.incoming = FaultyBlocks::default();
                }
                match last {
                    true => self.install_snapshot(index, clients)?,
                    false if import(&mut self.incoming, &data) == Ok(true) => {}
                    false => return Err(format!("chunk {number} of a snapshot cannot be imported")),
                }
                self.raft.ack_snapshot_chunk(GROUP, number, now_ns);
            }
        }
        Ok(())
    }

    fn send_chunk(&mut self, to: PeerId, number: u32, now_ns: u64) {
        let is_permitted = number > 0 || self.permits_snapshot(to, now_ns);
        match is_permitted.then(|| self.next_chunk(to, number)).flatten() {
            Some(chunk) => self.raft.send_snapshot_chunk(GROUP, to, chunk, now_ns),
            None => {
                self.end_snapshot(to);
                self.raft.restart_snapshot(GROUP, to, now_ns);
                self.snapshot_due_ns = now_ns + SNAPSHOT_RETRY_NS;
            }
        }
    }

    /// Returns `None` if the files cannot be read. The last chunk is empty.
    fn next_chunk(&mut self, to: PeerId, number: u32) -> Option<SnapshotChunk> {
        if number == 0 {
            let snapshot = OutgoingSnapshot { index: self.stream.applied(), export: self.stream.export().ok()? };
            self.outgoing.insert(to, snapshot);
        }
        let OutgoingSnapshot { index, export } = self.outgoing.get_mut(&to)?;
        let (index, data) = (*index, self.stream.next_chunk(export, CHUNK_BYTES).ok()?);
        if data.is_none() {
            self.end_snapshot(to);
        }
        Some(SnapshotChunk { number, index, last: data.is_none(), data: data.unwrap_or_default() })
    }

    fn end_snapshot(&mut self, to: PeerId) {
        self.queued.retain(|queued| *queued != to);
        if let Some(snapshot) = self.outgoing.remove(&to) {
            self.stream.end_export(snapshot.export);
        }
    }

    fn install_snapshot(&mut self, index: u64, clients: &mut Clients) -> Result<(), String> {
        let received = std::mem::take(&mut self.incoming);
        self.replace_files(received)?;
        if self.stream.applied() != index {
            return Err(format!("the snapshot of entry {index} opens at {}", self.stream.applied()));
        }
        clients.outcome.snapshots += 1;
        self.log.push(format!("installs the snapshot of entry {index}"));
        clients.history.on_applied(&self.stream)
    }
}
