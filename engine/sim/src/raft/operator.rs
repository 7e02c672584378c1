//! Simulates one group under load and random faults while an operator wipes disks, restores old copies, removes peers,
//! rescues the group and fills disks.
//!
//! With an odd seed, the abandoned nodes keep running behind a partition, where they may form a quorum of their own.
//!
//! Each action starts from a healthy group. Once it is healthy again, all replicas must have the same history, and:
//!
//! - acknowledged entries are missing only if the action affected a quorum and a recovery was reported;
//! - no entry that an unaffected replica had applied is missing;
//! - a returning replica with applied entries that the group has lost was quarantined, within seconds.

mod payloads;
mod sync_intervals;

use std::collections::BTreeSet;

use natsfleet_streams::raft::{GroupId, MultiRaft, Notice, RaftConfig, Ready, SnapshotChunk, SnapshotEvent, SyncRule};
use natsfleet_streams::wal::FileError;

use self::payloads::Planner;
pub use self::sync_intervals::simulate_sync_intervals;
use super::disk::Disk;
use super::network::{Network, NetworkFaults, Packet};
use super::world::{Failure, Outcome};
use crate::rng::SimRng;

const GROUP: GroupId = 1;
const STEP_NS: u64 = 20_000_000;
const ACTIONS: usize = 4;
/// Without further faults a group is healthy within 30 s.
const HEALING_STEPS: usize = 1500;
/// Without further faults a diverged copy is quarantined within 5 s.
const QUARANTINE_STEPS: usize = 250;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Wipe,
    OldCopy,
    RemovePeer,
    Rescue,
    FullDisk,
}

/// The state machine: the values of all applied entries.
#[derive(Debug, Clone, Default)]
struct History {
    index: u64,
    values: Vec<u64>,
}

#[derive(Debug, Clone, Default)]
struct Store {
    disk: Disk,
    checkpoint: History,
    is_copy: bool,
}

#[derive(Debug, Default)]
struct Node {
    id: u32,
    raft: Option<MultiRaft<Disk>>,
    store: Store,
    backup: Store,
    applied: History,
    /// The operator has given the node up, and the others cannot reach it.
    is_offline: bool,
    has_diverged: bool,
}

fn values_of(data: &[u8]) -> impl Iterator<Item = u64> + '_ {
    data.chunks_exact(8).filter_map(|bytes| bytes.try_into().ok()).map(u64::from_le_bytes)
}

fn is_always_synced(value: u64) -> bool {
    value.is_multiple_of(16)
}

impl Node {
    fn crash(&mut self, rng: &mut SimRng) {
        if let Some(mut raft) = self.raft.take() {
            self.store.disk = std::mem::take(raft.files());
            self.store.disk.lose_power(rng);
        }
    }

    fn check_invariants(&self) -> Result<(), String> {
        let checked = self.raft.as_ref().map_or(Ok(()), MultiRaft::check_invariants);
        checked.map_err(|broken| format!("node {}: {broken}", self.id))
    }

    fn checkpoint(&mut self, now_ns: u64) {
        if let Some(raft) = &mut self.raft {
            self.store.checkpoint = self.applied.clone();
            raft.set_checkpoint(GROUP, self.applied.index, now_ns);
        }
    }

    fn poll(&mut self, now_ns: u64, acknowledged: &mut BTreeSet<u64>, outcome: &mut Outcome) -> Vec<(u32, Vec<u8>)> {
        let (Some(raft), mut ready) = (&mut self.raft, Ready::default()) else { return Vec::new() };
        raft.files().now_ns = now_ns;
        raft.tick(now_ns);
        raft.ready_with(now_ns, &mut ready, &mut Planner);
        outcome.payload_files += ready.payload_files.len();
        self.store.is_copy &= raft.fault().is_some();
        for snapshot in ready.snapshots {
            match snapshot {
                SnapshotEvent::ChunkRequested { to, number, .. } => {
                    let data = self.applied.values.iter().flat_map(|value| value.to_le_bytes()).collect();
                    raft.send_snapshot_chunk(
                        GROUP,
                        to,
                        SnapshotChunk { number, index: self.applied.index, last: true, data },
                        now_ns,
                    );
                }
                SnapshotEvent::ChunkReceived { index, number, data, .. } => {
                    self.applied = History { index, values: values_of(&data).collect() };
                    self.store.checkpoint = self.applied.clone();
                    raft.ack_snapshot_chunk(GROUP, number, now_ns);
                    outcome.snapshots += 1;
                }
                SnapshotEvent::Aborted { .. } => {}
            }
        }
        for entry in ready.committed {
            if entry.index > self.applied.index {
                self.applied.index = entry.index;
                self.applied.values.extend(values_of(&entry.data).take(1));
                acknowledged.extend(values_of(&entry.data).take(1).filter(|_| !self.is_offline));
            }
        }
        outcome.recoveries += ready.notices.iter().filter(|notice| matches!(notice, Notice::Recovered { .. })).count();
        if ready.notices.contains(&Notice::Diverged { group: GROUP }) {
            (self.applied, self.store.checkpoint, self.has_diverged) = (History::default(), History::default(), true);
            raft.reset_replica(GROUP, now_ns);
            outcome.diverged += 1;
        }
        if !ready.needs_checkpoint.is_empty() {
            self.checkpoint(now_ns);
        }
        ready.packets
    }
}

struct Cluster {
    rng: SimRng,
    now_ns: u64,
    nodes: Vec<Node>,
    network: Network,
    action: Action,
    /// Abandoned nodes are partitioned instead of stopped.
    keeps_abandoned_running: bool,
    change_id: u64,
    /// How often an entry repeats its value. Large entries get payload files.
    value_copies: usize,
    /// The sync interval of most entries, and that of the nodes.
    entry_interval_ns: u64,
    node_interval_ns: u64,
    acknowledged: BTreeSet<u64>,
    outcome: Outcome,
}

/// Runs the operator simulation for one seed.
pub fn simulate_operator(seed: u64) -> Result<Outcome, Failure> {
    let mut cluster = Cluster::new(seed);
    cluster.bootstrap().map_err(|message| Failure { seed, step: 0, message })?;
    for step in 1..=ACTIONS {
        cluster.run_action().map_err(|message| Failure {
            seed,
            step,
            message: format!("{:?}: {message}", cluster.action),
        })?;
    }
    Ok(Outcome { committed: cluster.acknowledged.len(), ..cluster.outcome })
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let mut rng = SimRng::new(seed);
        let faults = NetworkFaults { lost: rng.below(6), duplicated: rng.below(10), delayed: rng.below(10) };
        Self {
            nodes: (1..=[2, 3, 3, 5][rng.below(4)]).map(|id| Node { id, ..Node::default() }).collect(),
            rng,
            now_ns: STEP_NS,
            network: Network::new(faults),
            action: Action::Wipe,
            keeps_abandoned_running: seed % 2 == 1,
            change_id: 0,
            value_copies: 1,
            entry_interval_ns: 0,
            node_interval_ns: 0,
            acknowledged: BTreeSet::new(),
            outcome: Outcome::default(),
        }
    }

    fn ids(&self, predicate: impl Fn(&Node) -> bool) -> Vec<u32> {
        self.nodes.iter().filter(|node| predicate(node)).map(|node| node.id).collect()
    }

    /// Iterates over the running nodes that the operator has not given up.
    fn running(&mut self) -> impl Iterator<Item = &mut MultiRaft<Disk>> {
        self.nodes.iter_mut().filter(|node| !node.is_offline).filter_map(|node| node.raft.as_mut())
    }

    fn bootstrap(&mut self) -> Result<(), String> {
        self.start_all()?;
        let (initial_voters, now_ns) = (Vec::from_iter(self.running().map(|raft| raft.peer_id())), self.now_ns);
        self.running().for_each(|raft| raft.create(GROUP, &initial_voters, now_ns));
        self.change_id = 1;
        self.heal()
    }

    fn start_all(&mut self) -> Result<(), String> {
        let (all, now_ns) = (self.ids(|_| true), self.now_ns);
        for node in self.nodes.iter_mut().filter(|node| node.raft.is_none() && !node.is_offline) {
            let settings = RaftConfig {
                segment_bytes: 32 << 10,
                segments_kept: 3,
                sync_interval_ns: self.node_interval_ns,
                ..RaftConfig::new(node.id, self.rng.bits())
            };
            node.store.disk.restart((self.entry_interval_ns > 0).then(|| SimRng::new(!settings.seed)));
            let opened = MultiRaft::open(std::mem::take(&mut node.store.disk), settings, now_ns);
            let raft = node.raft.insert(opened.map_err(|fault| fault.to_string())?.0);
            raft.allow_overlapping_writes(true);
            if node.store.is_copy {
                raft.renew_identity(now_ns);
            }
            node.applied = node.store.checkpoint.clone();
            if self.change_id > 0 {
                raft.join(GROUP, &all, now_ns);
                raft.start(GROUP, node.applied.index, now_ns);
            }
        }
        self.reconcile();
        Ok(())
    }

    /// Repeats the control plane's assignments and membership change.
    fn reconcile(&mut self) {
        let (all, present, offline) =
            (self.ids(|_| true), self.ids(|node| !node.is_offline), self.ids(|node| node.is_offline));
        let (action, change_id, now_ns) = (self.action, self.change_id, self.now_ns);
        for raft in self.running() {
            raft.assign(GROUP, &all);
            raft.set_removed(if action == Action::RemovePeer { &offline } else { &[] });
            raft.rescue(GROUP, if action == Action::Rescue { present.len() } else { all.len() }, u64::MAX);
            if raft.status(GROUP, now_ns).is_some_and(|status| status.is_leader) {
                let _result = raft.change_members(GROUP, change_id, &present, now_ns);
            }
        }
    }

    fn step(&mut self, has_load: bool) -> Result<(), String> {
        self.now_ns += STEP_NS;
        while let Some(packet) = self.network.receive(self.now_ns) {
            let is_from_offline = self.nodes[packet.from as usize - 1].is_offline;
            let receiver = &mut self.nodes[packet.to as usize - 1];
            if let Some(raft) = receiver.raft.as_mut().filter(|_| receiver.is_offline == is_from_offline) {
                raft.step(&packet.bytes, self.now_ns);
            }
        }
        for node in &mut self.nodes {
            if let Some(raft) = node.raft.as_mut().filter(|_| has_load && self.rng.percent(20)) {
                let value = self.rng.bits();
                let rule = match self.entry_interval_ns {
                    _ if is_always_synced(value) => SyncRule::Always,
                    0 => SyncRule::ByNode,
                    interval_ns => SyncRule::Within { interval_ns },
                };
                let entry = value.to_le_bytes().repeat(self.value_copies);
                let _result = raft.propose_with_rule(GROUP, entry, rule, self.now_ns);
            }
            node.check_invariants()?;
            for (to, bytes) in node.poll(self.now_ns, &mut self.acknowledged, &mut self.outcome) {
                self.network.send(Packet { from: node.id, to, bytes }, self.now_ns, &mut self.rng);
            }
            node.check_invariants()?;
        }
        if (self.now_ns / STEP_NS).is_multiple_of(16) {
            self.reconcile();
        }
        Ok(())
    }

    /// Load with crashes, partitions, checkpoints and backups.
    fn run_with_faults(&mut self, steps_max: usize) -> Result<(), String> {
        for _ in 0..self.rng.below(steps_max) {
            let (at, count) = (self.rng.below(self.nodes.len()), self.nodes.len() as u32);
            let node = &mut self.nodes[at];
            match self.rng.below(150) {
                0 => node.crash(&mut self.rng),
                1..=3 => self.start_all()?,
                4 => {
                    self.network.partitions =
                        (1..=count).flat_map(|other| [(node.id, other), (other, node.id)]).collect()
                }
                5 | 6 => self.network.partitions.clear(),
                7..=10 => node.checkpoint(self.now_ns),
                11 => {
                    node.crash(&mut self.rng);
                    node.backup = Store { is_copy: true, ..node.store.clone() };
                }
                _ => {}
            }
            self.step(true)?;
        }
        Ok(())
    }

    fn heal(&mut self) -> Result<(), String> {
        self.network.partitions.clear();
        self.start_all()?;
        for raft in self.running() {
            raft.set_full(false);
            raft.files().fault = None;
            raft.files().end_stalls();
        }
        for _ in 0..HEALING_STEPS {
            self.step(false)?;
            let now_ns = self.now_ns;
            let statuses: Vec<_> = self.running().filter_map(|raft| raft.status(GROUP, now_ns)).collect();
            let is_idle = statuses.iter().all(|status| {
                (status.commit.min(status.applied), status.last, status.term)
                    == (status.last, statuses[0].last, statuses[0].term)
            });
            let has_leader = statuses.iter().any(|status| status.is_leader && status.voters.len() == statuses.len());
            if is_idle && has_leader && self.running().all(|raft| raft.unhealthy(now_ns).next().is_none()) {
                return Ok(());
            }
        }
        let now_ns = self.now_ns;
        let statuses: Vec<String> = self.running().map(|raft| format!("{:?}", raft.status(GROUP, now_ns))).collect();
        Err(format!("not healthy:\n{}", statuses.join("\n")))
    }

    fn run_action(&mut self) -> Result<(), String> {
        self.run_with_faults(150)?;
        self.action =
            [Action::Wipe, Action::OldCopy, Action::RemovePeer, Action::Rescue, Action::FullDisk][self.rng.below(5)];
        let count = self.nodes.len();
        let (first, affected) = (self.rng.below(count), self.rng.between(1, count - 1));
        let is_affected = |at: usize| (at + first) % count < affected;
        let before: Vec<History> = self.nodes.iter().map(|node| node.applied.clone()).collect();
        let recoveries = self.outcome.recoveries;
        (0..count).filter(|at| is_affected(*at)).for_each(|at| self.inject_fault(at));
        self.change_id += 1;
        self.run_with_faults(250)?;
        self.heal()?;
        self.return_abandoned()?;
        self.run_with_faults(250)?;
        self.heal()?;

        let history = &self.nodes[0].applied.values;
        if let Some(node) = self.nodes.iter().find(|node| node.applied.values != *history) {
            return Err(format!("nodes 1 and {} have different histories", node.id));
        }
        let has_returned = matches!(self.action, Action::RemovePeer | Action::Rescue);
        for at in (0..count).filter(|at| !history.starts_with(&before[*at].values)) {
            if !is_affected(at) || (has_returned && !self.nodes[at].has_diverged) {
                return Err(format!("entries that node {} had applied are gone", at + 1));
            }
        }
        if self.acknowledged.len() > history.len() {
            if affected <= count / 2 || self.action == Action::FullDisk || self.outcome.recoveries == recoveries {
                return Err(format!(
                    "unexpected or unreported loss of acked entries ({affected} of {count} replicas affected)"
                ));
            }
            self.outcome.lost_tails += 1;
            self.acknowledged = history.iter().copied().collect();
        }
        Ok(())
    }

    /// Reconnects the abandoned nodes. Those that kept running with another history must notice it soon.
    fn return_abandoned(&mut self) -> Result<(), String> {
        let survivor = self.nodes.iter().find(|node| !node.is_offline);
        let history = survivor.map_or(&[][..], |node| &node.applied.values);
        let diverged = self.ids(|node| node.raft.is_some() && !history.starts_with(&node.applied.values));
        self.nodes.iter_mut().for_each(|node| node.is_offline = false);
        self.change_id += 1;
        for _ in 0..QUARANTINE_STEPS {
            if self.ids(|node| diverged.contains(&node.id) && !node.has_diverged).is_empty() {
                return Ok(());
            }
            self.step(false)?;
        }
        Err(format!("nodes {diverged:?} have returned with another history, and not all are quarantined"))
    }

    fn inject_fault(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.has_diverged = false;
        let is_abandoned = matches!(self.action, Action::RemovePeer | Action::Rescue);
        if self.action != Action::FullDisk && !(is_abandoned && self.keeps_abandoned_running) {
            node.crash(&mut self.rng);
        }
        match self.action {
            Action::Wipe => node.store = Store::default(),
            Action::OldCopy => node.store = node.backup.clone(),
            Action::RemovePeer | Action::Rescue => node.is_offline = true,
            Action::FullDisk => {
                if let Some(raft) = &mut node.raft {
                    raft.set_full(true);
                    raft.files().fault = self.rng.percent(50).then_some(FileError::Full);
                }
            }
        }
    }
}
