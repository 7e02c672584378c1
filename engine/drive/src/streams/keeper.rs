//! The stream thread: it owns the log, all streams and their consumers.
//!
//! One loop takes everything that has arrived, puts it into one entry for each stream, writes and syncs the log once, applies
//! what is committed, and hands all answers and deliveries to the forwarding thread as one batch. While it syncs, the next
//! batch gathers.
//!
//! ```text
//! keeper ── the loop: what is heard and delivered     turns ── the log: what goes into a turn, what follows from it
//! hosted ── streams that come and go                  states ── states for members that are behind
//! orders ── what is asked of a stream or a group      meta ── the group of the control plane
//! transfers ── groups that others are to lead         operations ── health and recovery
//! checkpoints ── when streams write them              space, reserve ── WAL size and full disks
//! comparing ── whether all members have the same      folders, block_files, log_files ── the disk
//! ```

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use natsfleet_streams::error_codes::ErrorCode;
use natsfleet_core::intake;
use natsfleet_streams::entry::{Entry, Heard};
use natsfleet_streams::groups::{Groups, PeerId, Settings, Turn};
use natsfleet_streams::stream::{Effects, Refusal, What, CLOCK_STEP_NS};

use crate::forwarder::Shared;

use super::allowances::{Allowances, Share};
use super::checkpoints::Checkpoints;
use super::comparing::Comparing;
use super::events::Outbox;
use super::exchange::Exchange;
use super::folders::Folders;
use super::hosted::Hosted;
use super::log_files::LogFolder;
use super::meta::{Meta, META};
use super::reserve::Reserve;
use super::space::{LogSize, Space, DISK_FULL};
use super::stamp::Stamp;
use super::states::States;
use super::transfers::Transfer;
use super::{Event, Node};

/// The largest entry: a batch that is larger becomes several.
const ENTRY_BYTES_MAX: usize = 4 << 20;

/// Of entries that were carried out so many leave their room to others, if it is neither small nor huge.
const ROOMS_MAX: usize = 2;
const ROOM_BYTES: std::ops::RangeInclusive<usize> = (64 << 10)..=(4 << 20);

/// See the module documentation.
pub(crate) struct Keeper {
    pub(super) exchange: Arc<Exchange>,
    pub(super) forwarding: Arc<Shared>,
    pub(super) outbox: Arc<Outbox>,
    pub(super) groups: Groups<LogFolder>,
    pub(super) turn: Turn,
    /// Groups that the log has from before the start, as long as nobody has opened them.
    pub(super) found: BTreeSet<u32>,
    start: Instant,
    /// In which account nodes talk to each other.
    pub(super) system_account: u32,
    pub(super) raft_prefix: String,
    pub(super) folders: Folders,
    pub(super) streams: HashMap<u32, Hosted>,
    pub(super) meta: Meta,
    pub(super) states: States,
    pub(super) allowances: Allowances,
    pub(super) space: Space,
    /// Until it is renewed, after the first write to the WAL.
    pub(super) stamp: Option<Stamp>,
    pub(super) checkpoints: Checkpoints,
    /// Streams that are gone, whose files are not, and who waits for that.
    pub(super) removed: Vec<(u32, u64)>,
    /// Groups that are to have other members, until their log has it: the order and the nodes.
    pub(super) moving: BTreeMap<u32, (u64, Vec<u32>)>,
    /// Groups that another node is to lead.
    pub(super) transfers: BTreeMap<u32, Transfer>,
    /// Streams that have to come again from other nodes.
    pub(super) damaged: BTreeSet<u32>,
    /// Diverged streams whose files could not be set aside yet.
    pub(super) diverged: BTreeSet<u32>,
    pub(super) comparing: Comparing,
    /// When `keep_up` tries again what had to wait.
    pub(super) upkeep_ns: u64,
    /// Streams that something has happened to since they delivered last.
    pub(super) touched: BTreeSet<u32>,
    /// Streams that have an entry for the log.
    pub(super) waiting: BTreeSet<u32>,
    /// Streams with queued entries.
    pub(super) backlogged: BTreeSet<u32>,
    /// Entries of streams in memory: they need no log.
    pub(super) unlogged: Vec<(u32, u64, Vec<u8>)>,
    /// Memory of entries that were carried out: new memory costs more than what is written there.
    rooms: Vec<Vec<u8>>,
    /// When streams have something to do by themselves. What does not agree with the stream is outdated.
    due: BinaryHeap<Reverse<(i64, u32)>>,
    pub(super) effects: Effects,
    pub(super) now_ns: i64,
    /// The wall clock less the monotonic one.
    clock_offset_ns: i64,
    stopping: bool,
    /// An entry of an unknown format was met: the thread ends and writes nothing more.
    pub(super) is_halted: bool,
}

/// The wall clock in nanoseconds.
fn wall_ns() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as i64)
}

fn heard_of<'a>(record: &intake::Record<'a>, tag: u32) -> Heard<'a> {
    Heard { tag, subject: record.subject, reply: record.reply, headers: record.headers, payload: record.payload }
}

impl Keeper {
    /// Opens the log of a node.
    pub(super) fn open(
        exchange: Arc<Exchange>,
        forwarding: Arc<Shared>,
        outbox: Arc<Outbox>,
        node: &Node,
    ) -> std::io::Result<Self> {
        let folders = Folders::new(&node.directory, node.keys.clone());
        folders.check_versions()?;
        let mut files = LogFolder::open(&node.directory.join("log"), node.keys.clone())?;
        let reserve = files.reserve.insert(Reserve::open(&node.directory)?);
        let log = LogSize::of(0, reserve.disk().map_or(u64::MAX, |disk| disk.total));
        let seed = natsfleet_core::hash::Rng::new(wall_ns() as u64).next_u64();
        let settings = Settings {
            late_ns: node.sync_interval.as_nanos() as u64,
            segment_bytes: log.segment_bytes,
            ..Settings::new(node.number, seed)
        };
        let opened = Groups::open(files, settings, 0);
        let (mut groups, found) = opened.map_err(|fault| std::io::Error::other(fault.to_string()))?;
        let stamp = Stamp::of(&node.directory);
        if stamp.is_copied() && groups.is_shared() {
            groups.renew_identity(0);
            outbox
                .put([Event::Found("the store is a copy; its replicas rejoin their groups under new peer ids".into())]);
        }
        Ok(Self {
            exchange,
            forwarding,
            outbox,
            groups,
            turn: Turn::default(),
            // Who belongs to the group of the control plane only the other nodes know, if the log does not. Who has asked to be
            // taken in, and stopped before it was, asks again.
            found: found
                .into_iter()
                .filter(|found| found.group != META || !found.members.is_empty())
                .map(|found| found.group)
                .collect(),
            start: Instant::now(),
            system_account: node.system_account,
            raft_prefix: node.raft_prefix.clone(),
            folders,
            streams: HashMap::new(),
            meta: Meta::default(),
            states: States::default(),
            allowances: Allowances::default(),
            space: Space::new(log),
            stamp: Some(stamp),
            checkpoints: Checkpoints::new(&node.directory),
            removed: Vec::new(),
            moving: BTreeMap::new(),
            transfers: BTreeMap::new(),
            damaged: BTreeSet::new(),
            diverged: BTreeSet::new(),
            comparing: Comparing::default(),
            upkeep_ns: 0,
            touched: BTreeSet::new(),
            waiting: BTreeSet::new(),
            backlogged: BTreeSet::new(),
            unlogged: Vec::new(),
            rooms: Vec::new(),
            due: BinaryHeap::new(),
            effects: Effects::default(),
            now_ns: wall_ns(),
            clock_offset_ns: wall_ns(),
            stopping: false,
            is_halted: false,
        })
    }

    /// What this node is called in groups that are made.
    pub(super) fn me(&self) -> PeerId {
        self.groups.me()
    }

    /// Whether the log has the group of the control plane.
    pub(super) fn knows_meta(&self) -> bool {
        self.found.contains(&META)
    }

    /// Streams of which this node has something, in the log or in files.
    pub(super) fn groups_found(&self) -> std::io::Result<BTreeSet<u32>> {
        let logged = self.found.iter().copied().filter(|group| *group != META);
        Ok(self.folders.groups()?.into_iter().chain(logged).collect())
    }

    /// The time of the log, which never goes back.
    pub(super) fn elapsed_ns(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    /// Serves until told to stop.
    pub(super) fn run(&mut self) {
        while !self.stopping {
            let timeout = self.timeout();
            self.work(timeout);
            if self.is_halted {
                return;
            }
        }
        self.close();
    }

    /// One round of the loop, which waits at most so long for something to do.
    pub(super) fn work(&mut self, timeout: Option<Duration>) {
        let inbox = self.exchange.take(timeout);
        self.read_clock();
        self.stopping = inbox.stop;
        if inbox.was_overloaded() {
            // Publishers can fill the next batch while this one is written.
            self.forwarding.wake_thread.raise();
        }
        for messages in inbox.intake {
            self.hear(&messages);
            self.exchange.give_back(messages);
        }
        for command in inbox.commands {
            command(self);
        }
        self.tick();
        // What is on disk already need not wait for what comes there now.
        self.deliver();
        self.commit();
        self.deliver();
        self.hand_out();
    }

    /// Consumers' timers run on the wall clock. When that is stepped they start again, as under a new leader.
    fn read_clock(&mut self) {
        self.now_ns = wall_ns();
        let offset_ns = self.now_ns - self.elapsed_ns() as i64;
        let step_ns = offset_ns - std::mem::replace(&mut self.clock_offset_ns, offset_ns);
        if step_ns.abs() <= CLOCK_STEP_NS {
            return;
        }
        self.outbox.put([Event::Found(format!("the system clock was stepped by {} s", step_ns / 1_000_000_000))]);
        let led: Vec<u32> = self.streams.iter().filter(|(_, hosted)| hosted.leads).map(|(group, _)| *group).collect();
        for group in led {
            if let Some(hosted) = self.streams.get_mut(&group) {
                hosted.stream.lead(false, self.now_ns, &mut self.effects);
                hosted.stream.lead(true, self.now_ns, &mut self.effects);
            }
            self.settle(group);
        }
    }

    /// How long there is nothing to do unless something arrives.
    fn timeout(&mut self) -> Option<Duration> {
        if !self.touched.is_empty()
            || !self.waiting.is_empty()
            || self.backlogged.iter().any(|&group| self.has_room(group))
        {
            return Some(Duration::ZERO);
        }
        let due = self.next_due().map(|(due, _)| Duration::from_nanos(due.saturating_sub(wall_ns()).max(0) as u64));
        let groups = self.groups.next_due_ns().into_iter().chain(self.upkeep_due_ns());
        let groups = groups.map(|due| Duration::from_nanos(due).saturating_sub(self.start.elapsed()));
        due.into_iter().chain(groups).min()
    }

    /// The stream that has something to do first, and when.
    fn next_due(&mut self) -> Option<(i64, u32)> {
        while let Some(&Reverse((due, group))) = self.due.peek() {
            if self.streams.get(&group).is_some_and(|hosted| hosted.due == Some(due)) {
                return Some((due, group));
            }
            self.due.pop();
        }
        None
    }

    fn hear(&mut self, messages: &[u8]) {
        for (tag, run) in intake::runs(messages) {
            let group = tag >> intake::WHAT_BITS;
            match What::of(tag) {
                Some(What::Publish) => self.publish(group, run),
                Some(What::Packet) => {
                    let now_ns = self.elapsed_ns();
                    for record in intake::records(run) {
                        match record.reply {
                            [] => self.groups.step(record.payload, now_ns),
                            sender => self.compare(sender, record.payload),
                        }
                    }
                }
                // The source sees the gap and asks for these messages again.
                Some(What::Copy) if self.refusal(group, run.len() as u64).is_some_and(|no| no.is(ErrorCode::StoreFailed)) => {}
                Some(what) => {
                    let Some(hosted) = self.streams.get_mut(&group) else { continue };
                    for record in intake::records(run) {
                        hosted.stream.heard(what, heard_of(&record, tag), self.now_ns, &mut self.effects);
                    }
                    self.settle(group);
                }
                None => {}
            }
        }
    }

    /// Messages for a stream: they go into its next entry as they are.
    fn publish(&mut self, group: u32, run: &[u8]) {
        if let Some(refusal) = self.refusal(group, run.len() as u64) {
            return self.refuse(group, run, &refusal);
        }
        // Where another node leads, that one answers.
        let Some(hosted) = self.streams.get_mut(&group).filter(|hosted| hosted.leads) else { return };
        self.waiting.insert(group);
        let (rooms, now_ns) = (&mut self.rooms, self.now_ns);
        let entry = hosted.entry.get_or_insert_with(|| {
            // An entry may stay in memory for a while: one that is small must not keep a large room.
            let fitting = rooms.iter().position(|room| room.capacity() / 4 <= run.len());
            fitting.map_or_else(|| Entry::new(now_ns), |at| Entry::within(rooms.swap_remove(at), now_ns))
        });
        entry.publishes(run);
        if entry.len() > ENTRY_BYTES_MAX {
            self.propose(group);
        }
    }

    /// An entry was carried out, and nobody else needs it.
    pub(super) fn leave_room(&mut self, entry: Vec<u8>) {
        if self.rooms.len() < ROOMS_MAX && ROOM_BYTES.contains(&entry.capacity()) {
            self.rooms.push(entry);
        }
    }

    /// Why a stream takes no messages at the moment.
    pub(super) fn refusal(&mut self, group: u32, bytes: u64) -> Option<Refusal> {
        let hosted = self.streams.get(&group).filter(|hosted| hosted.leads)?;
        // What is left of the log is for what makes room, and for acknowledgements.
        let scarce = self.groups.scarce().filter(|_| hosted.unlogged.is_none()).map(ToString::to_string);
        let fault = hosted.stream.trouble().map(ToString::to_string).or(scarce);
        let refusal = self.allowances.refuse(hosted.stream.setup().account, hosted.stream.config().storage, bytes);
        if refusal.is_some() || hosted.unlogged.is_some() {
            return refusal;
        }
        let (has_room, lacks_quorum) = (self.admit(bytes), self.groups.lacks_room(group, self.elapsed_ns()));
        if !has_room && !lacks_quorum && !self.transfers.contains_key(&group) {
            self.transfer(group, 0);
        }
        fault
            .or_else(|| (!has_room || lacks_quorum).then(|| DISK_FULL.into()))
            .map(|why| Refusal::new(ErrorCode::StoreFailed, why))
    }

    fn refuse(&mut self, group: u32, run: &[u8], refusal: &Refusal) {
        let Some(hosted) = self.streams.get_mut(&group) else { return };
        for record in intake::records(run) {
            hosted.stream.refuse(&heard_of(&record, 0), refusal, &mut self.effects);
        }
    }

    /// Takes from the effects of a stream what does not go out as a message.
    pub(super) fn settle(&mut self, group: u32) {
        self.touched.insert(group);
        if let Some(hosted) = self.streams.get_mut(&group) {
            if !self.effects.propose.is_empty() {
                hosted.entry.get_or_insert_with(|| Entry::new(self.now_ns)).records(&self.effects.propose);
                self.waiting.insert(group);
            }
            let (account, storage) = (hosted.stream.setup().account, hosted.stream.config().storage);
            self.allowances.count(group, Some(Share { account, storage, bytes: hosted.stream.bytes() }));
            let due = hosted.stream.next_due_ns();
            if due != hosted.due {
                hosted.due = due;
                self.due.extend(due.map(|due| Reverse((due, group))));
            }
            if hosted.stream.is_damaged() && !hosted.is_damaged {
                hosted.is_damaged = true;
                self.damaged.insert(group);
            }
            for (ticket, _) in &self.effects.answers {
                hosted.orders.remove(ticket);
            }
        }
        self.effects.propose.clear();
        let answers = self.effects.answers.drain(..).map(|(ticket, result)| Event::Answer { ticket, result });
        self.outbox.put(answers);
        self.outbox.put(self.effects.notes.drain(..).map(|text| Event::Note { group, text }));
    }

    fn tick(&mut self) {
        let mut due = Vec::new();
        while let Some((_, group)) = self.next_due().filter(|&(at, _)| at <= self.now_ns) {
            self.due.pop();
            if let Some(hosted) = self.streams.get_mut(&group) {
                hosted.due = None;
            }
            due.push(group);
        }
        for group in due {
            if let Some(hosted) = self.streams.get_mut(&group) {
                hosted.stream.tick(self.now_ns, &mut self.effects);
            }
            self.settle(group);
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
            self.settle(group);
            self.touched.remove(&group);
        }
    }

    /// What was held back may go on.
    pub(super) fn deliver_all(&mut self) {
        self.touched.extend(self.streams.keys());
    }

    /// Gives the forwarding thread what has gathered, and the control plane its events.
    pub(super) fn hand_out(&mut self) {
        if !self.effects.outgoing.is_empty() {
            let messages = std::mem::replace(&mut self.effects.outgoing, self.exchange.spare());
            if self.exchange.hand_out(messages) {
                self.forwarding.wake_thread.raise();
            }
        }
        self.outbox.wake();
    }

    fn close(&mut self) {
        for hosted in self.streams.values_mut().filter(|hosted| hosted.leads) {
            hosted.stream.dismiss("409 Server Shutdown", &mut self.effects);
        }
        self.hand_out();
        let logged = self.streams.iter().filter(|(_, hosted)| hosted.unlogged.is_none());
        let groups: Vec<u32> = logged.map(|(group, _)| *group).collect();
        for group in groups {
            self.write_down_fully(group);
        }
        self.commit();
        self.groups.close(self.elapsed_ns());
    }
}
