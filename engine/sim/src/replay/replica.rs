//! One replica's process and its files. It calls the stream as the stream worker does.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use natsfleet_streams::api::{Command, Query};
use natsfleet_streams::entry::{EntryBuilder, InboundMessage};
use natsfleet_streams::formats::{Format, PayloadFileName};
use natsfleet_streams::raft::{PayloadPlan, UnappliedEntry};
use natsfleet_streams::repair::{self, Action, GroupView, Peer, Repair};
use natsfleet_streams::store::{BlockStorage, FileName, MemoryBlocks, StorageError, STEP_WORK};
use natsfleet_streams::stream::{
    BatchLimits, Effects, InboundKind, OpenBatches, PlanLimits, Stream, StreamConfig, StreamSetup, SurveyBudget,
};
use natsfleet_streams::wal::PayloadFile;

use super::outcome::ReplayOutcome;
use super::stream_configs::NAME;
use crate::raft::FaultyBlocks;
use crate::rng::SimRng;

pub const DEAD_LETTER_PREFIX: &str = "dead.";
const BLOCK_BYTES: [u32; 4] = [600, 1500, 3000, 6000];
/// The largest block that a replica has.
pub const BLOCK_BYTES_MAX: usize = BLOCK_BYTES[3] as usize;
const PLAN_LIMITS: PlanLimits = PlanLimits { file_bytes_min: 256, message_bytes_min: 64 };
/// How far a repair's clock moves with each poll.
const POLL_NS: u64 = 300_000_000;

/// A message for the stream.
pub struct Request {
    pub subject: String,
    pub reply: String,
    pub headers: String,
    pub payload: Vec<u8>,
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let payload = self.payload[..self.payload.len().min(60)].escape_ascii();
        write!(f, "{} {} {:?} {payload}", self.subject, self.reply, self.headers)
    }
}

impl Request {
    pub fn new(subject: String, reply: &str, payload: impl Into<Vec<u8>>) -> Self {
        Self { subject, reply: reply.into(), headers: String::new(), payload: payload.into() }
    }

    fn message(&self) -> InboundMessage<'_> {
        let [subject, reply, headers] = [&self.subject, &self.reply, &self.headers].map(|text| text.as_bytes());
        InboundMessage { tag: 0, subject, reply, headers, payload: &self.payload }
    }
}

/// What the leader receives from clients and from the control plane.
#[derive(Debug)]
pub enum Input {
    Message(InboundKind, Request),
    Command {
        command: Command,
        request_id: u64,
    },
    Query(Query),
    /// Entries of a backup archive.
    Restore(Vec<u8>),
}

/// What a repair needs from its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    Reopen,
    Rebuild,
}

/// A running replica.
#[derive(Debug)]
pub struct Replica {
    pub stream: Stream<FaultyBlocks>,
    pub blocks: FaultyBlocks,
    pub out: Effects,
    /// The log may have discarded the entries up to this index.
    pub released: u64,
    /// The last entry that any process has applied to these files.
    pub applied_max: u64,
    /// Whether a block or an index was damaged on purpose.
    pub has_damage: bool,
    /// The checkpoints that were written since the files were opened.
    pub checkpoints: usize,
    /// What the server would have logged last.
    pub last_finding: String,
    repair: Option<Repair>,
    repair_ns: u64,
}

pub fn draw_setup(rng: &mut SimRng) -> StreamSetup {
    StreamSetup {
        name: NAME.into(),
        account: 1,
        group: 1,
        process_id: rng.bits() >> 1,
        system_account: Some(2),
        dead_letter_prefix: DEAD_LETTER_PREFIX.into(),
        seed: rng.bits(),
        payload_bytes_max: 1 << 20,
        ..StreamSetup::default()
    }
}

/// Returns empty files with tiny blocks, and an index cache for none or a few of them.
pub fn draw_files(rng: &mut SimRng) -> FaultyBlocks {
    let blocks = FaultyBlocks::with_background_checkpoints(BLOCK_BYTES[rng.below(BLOCK_BYTES.len())]);
    blocks.index_cache().set_limit([0, 0, 300][rng.below(3)]);
    if rng.percent(50) {
        blocks.miss_page_cache(SimRng::new(rng.bits()));
    }
    blocks
}

impl Replica {
    /// Starts a process on `blocks`. It also returns the warnings about those.
    pub fn open(blocks: FaultyBlocks, config: &StreamConfig, rng: &mut SimRng) -> Result<(Self, Vec<String>), String> {
        let opened = Stream::open(draw_setup(rng), config.clone(), blocks.clone());
        let (mut stream, report) = opened.map_err(|error| format!("its files do not open: {error}"))?;
        stream.set_step_work([50, 2000, STEP_WORK][rng.below(3)]);
        let replica = Self {
            stream,
            blocks,
            out: Effects::default(),
            released: 0,
            applied_max: report.applied,
            has_damage: false,
            checkpoints: 0,
            last_finding: String::new(),
            repair: None,
            repair_ns: 0,
        };
        Ok((replica, report.warnings))
    }

    /// Passes an input to the leader, and adds what follows from it to `entry`.
    pub fn receive(&mut self, input: Input, entry: &mut EntryBuilder, format: Format, now_ns: i64) {
        let (stream, out) = (&mut self.stream, &mut self.out);
        match input {
            Input::Message(InboundKind::Publish, request) => {
                let mut run = Vec::new();
                request.message().write(&mut run);
                if format >= Format::V2 {
                    let limits = BatchLimits { max_msgs: 4, timeout_ns: 4_000_000_000, ..BatchLimits::default() };
                    entry.push_records(&stream.prepare_publishes(&run, limits, OpenBatches::default()));
                }
                entry.push_publishes(&run);
            }
            Input::Message(kind, request) => stream.handle_inbound(kind, request.message(), now_ns, out),
            Input::Command { command, request_id } => stream.submit_command(command, request_id, now_ns, out),
            Input::Query(query @ Query::CapturedConsumers { capture, .. }) => {
                drop(stream.query(query, now_ns));
                stream.release_capture(capture);
            }
            // The message or the consumer may not exist.
            Input::Query(query) => drop(stream.query(query, now_ns)),
            Input::Restore(archive) => _ = stream.restore_messages(&archive, out),
        }
        entry.push_records(&std::mem::take(&mut out.propose));
    }

    /// Runs the leader's timers and deliveries, and adds what they propose to `entry`.
    pub fn serve(&mut self, entry: &mut EntryBuilder, now_ns: i64) {
        if self.stream.next_due_ns().is_some_and(|due_ns| due_ns <= now_ns) {
            self.stream.tick(now_ns, &mut self.out);
            self.out.propose.extend(self.stream.due_schedules(now_ns).into_iter().flat_map(|due| due.records));
        }
        self.stream.deliver(now_ns, &mut self.out);
        entry.push_records(&std::mem::take(&mut self.out.propose));
    }

    /// Applies the waiting entries in short steps, between which it does what a busy stream may. Returns their number.
    pub fn finish_applying(&mut self, now_ns: i64, rng: &mut SimRng) -> Result<usize, String> {
        let mut steps = 0;
        while self.stream.is_busy() {
            match rng.below(8) {
                0 if self.stream.checkpoint().is_ok() => return Err("it wrote a checkpoint within an entry".into()),
                1 => self.stream.store().evict_indexes(),
                2 => self.stream.tick(now_ns, &mut self.out),
                3 => self.stream.deliver(now_ns, &mut self.out),
                4 => drop(self.stream.survey(&mut String::new(), &mut SurveyBudget { visits: 99, views: 9 }, now_ns)),
                _ => {}
            }
            self.stream.continue_applying(self.stream.store().begin_step(1 + rng.below(100) as u64), &mut self.out);
            steps += 1;
        }
        Ok(steps)
    }

    /// Lets the store take its next blocks from payload files, if the entries after the applied one qualify.
    pub fn plan_blocks(&mut self, entries: &[Vec<u8>], rng: &mut SimRng) {
        let shared: Vec<_> = entries.iter().cloned().map(Arc::new).collect();
        let indexed = (self.stream.last_committed() + 1..).zip(&shared);
        let entries: Vec<_> = indexed.map(|(index, data)| UnappliedEntry { index, data, is_new: true }).collect();
        self.stream.draft_blocks(&entries[..entries.len() / 2], PLAN_LIMITS);
        for PayloadPlan { content, is_read_soon, .. } in self.stream.plan_blocks(&entries, PLAN_LIMITS) {
            let file = PayloadFile { name: PayloadFileName { segment: rng.bits(), number: 0 }, content, is_read_soon };
            self.blocks.offer(file.clone());
            self.stream.confirm_block(file);
        }
    }

    fn files(&self) -> BTreeSet<FileName> {
        self.blocks.list().into_iter().flatten().map(|(name, _)| name).collect()
    }

    /// Writes a checkpoint, compacts and compresses blocks, and waits for all that.
    pub fn checkpoint(&mut self, outcome: &mut ReplayOutcome) {
        let before = self.files();
        let written = self.stream.checkpoint();
        self.on_written(written);
        let checkpointed = self.files();
        self.stream.rewrite_all();
        let rewritten = self.files();
        let is_new = |name: FileName| !checkpointed.contains(&name);
        outcome.seals += usize::from(checkpointed.difference(&before).any(|name| matches!(name, FileName::Index(_))));
        let new = || rewritten.difference(&checkpointed).copied();
        outcome.compressions += usize::from(new().any(|name| matches!(name, FileName::Compressed(_))));
        // Only compaction writes a block with a new number.
        outcome.compactions += usize::from(new().any(
            |name| matches!(name, FileName::Block(block) | FileName::Compressed(block) if is_new(FileName::Block(block))),
        ));
    }

    /// Takes a background rewrite one step further: starts it, writes its file, or takes its result.
    pub fn advance_rewrite(&mut self, spares_oldest: bool) {
        if !self.stream.start_rewrite(spares_oldest) && !self.blocks.perform_waiting_rewrite() {
            self.stream.finish_rewrite(false);
        }
    }

    /// Takes a background checkpoint one step further: starts it, writes its files, or takes its result.
    pub fn advance_checkpoint(&mut self) {
        let written = match self.stream.is_checkpointing() {
            false => self.stream.start_checkpoint(),
            true if self.blocks.perform_waiting_writes() => None,
            true => self.stream.finish_checkpoint(false),
        };
        written.into_iter().for_each(|written| self.on_written(written));
    }

    fn on_written(&mut self, written: Result<u64, StorageError>) {
        if let Ok(index) = written {
            (self.released, self.checkpoints) = (self.released.max(index), self.checkpoints + 1);
        }
    }

    /// Advances the repair, if one is needed. `reference` is the only peer.
    pub fn poll_repair(&mut self, reference: &mut Stream<MemoryBlocks>, outcome: &mut ReplayOutcome) -> Option<Remedy> {
        let (repair, now_ns) = (self.repair.take(), self.repair_ns);
        self.stream.needs_repair().then_some(())?;
        let repair = self.repair.insert(repair.unwrap_or_else(|| Repair::new(now_ns, now_ns)));
        let peers = vec![Peer { node: 1, is_voter: true, is_reachable: true }];
        self.repair_ns += POLL_NS;
        let mut remedy = None;
        for action in
            repair.poll(&mut self.stream, &GroupView { term: 1, is_leader: false, peers }, now_ns, &mut self.out)
        {
            match action {
                Action::Send { node, request } => {
                    let response = repair::answer(Some(&mut *reference), 1, &request).unwrap_or_default();
                    repair.on_response(&mut self.stream, node, &response);
                }
                Action::Reopen => remedy = Some(Remedy::Reopen),
                Action::Repaired(_) => outcome.repairs += 1,
                Action::Found(finding) => self.last_finding = finding,
                _ => {}
            }
        }
        remedy.or(repair.wants_rebuild().then_some(Remedy::Rebuild))
    }

    pub fn describe_damage(&self) -> String {
        let (unreadable, stall) = (self.stream.store().unreadable(), self.stream.stall());
        format!("{unreadable:?} is unreadable, the stall is {stall:?}, and the last finding {:?}", self.last_finding)
    }

    /// Returns the first broken rule of the store or the consumers.
    pub fn check_invariants(&self) -> Result<(), String> {
        if self.stream.must_reopen() {
            return Ok(());
        }
        if self.stream.is_corrupt() && !self.has_damage {
            return Err(format!("it finds damage although no block was damaged: {}", self.describe_damage()));
        }
        self.stream.store().check_invariants().map_err(|rule| format!("its store breaks the rule {rule:?}"))?;
        self.stream.check_consumer_invariants()
    }
}
