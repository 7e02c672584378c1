//! One group under load and ordinary faults, while an operator wipes disks, restores old copies, removes peers, rescues, and fills disks.
//!
//! Each action begins when all replicas report health. When they do so again, all must hold the same history, and:
//!
//! - acknowledged entries are missing only if the action took a quorum of copies, and then a recovery was reported;
//! - nothing is missing that an untouched replica had applied;
//! - a replica that returns with applied entries that the group has lost was quarantined.

use std::collections::BTreeSet;

use natsfleet_streams::groups::{GroupId, Groups, Notice, Settings, Snapshot, StateChunk, Turn};
use natsfleet_streams::wal::FileFault;

use super::disk::Disk;
use super::network::{Network, Packet, Weather};
use super::world::{Failure, Outcome};
use crate::chance::Chance;

const GROUP: GroupId = 1;
const STEP_NS: u64 = 20_000_000;
const ACTIONS: usize = 4;
/// Without further faults a group is healthy within 30 s.
const HEALING_STEPS: usize = 1500;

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
    groups: Option<Groups<Disk>>,
    store: Store,
    backup: Store,
    applied: History,
    is_away: bool,
    has_diverged: bool,
}

fn values_of(data: &[u8]) -> impl Iterator<Item = u64> + '_ {
    data.chunks_exact(8).filter_map(|bytes| bytes.try_into().ok()).map(u64::from_le_bytes)
}

impl Node {
    fn crash(&mut self, chance: &mut Chance) {
        if let Some(mut groups) = self.groups.take() {
            self.store.disk = std::mem::take(groups.files());
            self.store.disk.lose_power(chance);
        }
    }

    fn checkpoint(&mut self, now_ns: u64) {
        if let Some(groups) = &mut self.groups {
            self.store.checkpoint = self.applied.clone();
            groups.applied(GROUP, self.applied.index, now_ns);
        }
    }

    fn turn(&mut self, now_ns: u64, acknowledged: &mut BTreeSet<u64>, outcome: &mut Outcome) -> Vec<(u32, Vec<u8>)> {
        let (Some(groups), mut turn) = (&mut self.groups, Turn::default()) else { return Vec::new() };
        groups.tick(now_ns);
        groups.turn(now_ns, &mut turn);
        self.store.is_copy &= groups.fault().is_some();
        for snapshot in turn.snapshots {
            match snapshot {
                Snapshot::Wanted { to, number, .. } => {
                    let data = self.applied.values.iter().flat_map(|value| value.to_le_bytes()).collect();
                    groups.send_chunk(
                        GROUP,
                        to,
                        StateChunk { number, index: self.applied.index, last: true, data },
                        now_ns,
                    );
                }
                Snapshot::Arrived { index, number, data, .. } => {
                    self.applied = History { index, values: values_of(&data).collect() };
                    self.store.checkpoint = self.applied.clone();
                    groups.took_chunk(GROUP, number, now_ns);
                    outcome.snapshots += 1;
                }
                Snapshot::Dropped { .. } => {}
            }
        }
        for entry in turn.committed {
            if entry.index > self.applied.index {
                self.applied.index = entry.index;
                self.applied.values.extend(values_of(&entry.data));
                acknowledged.extend(values_of(&entry.data));
            }
        }
        outcome.recoveries += turn.notices.iter().filter(|notice| matches!(notice, Notice::Recovered { .. })).count();
        if turn.notices.contains(&Notice::Diverged { group: GROUP }) {
            (self.applied, self.store.checkpoint, self.has_diverged) = (History::default(), History::default(), true);
            groups.start_over(GROUP, now_ns);
            outcome.diverged += 1;
        }
        if !turn.behind.is_empty() {
            self.checkpoint(now_ns);
        }
        turn.packets
    }
}

struct Cluster {
    chance: Chance,
    now_ns: u64,
    nodes: Vec<Node>,
    network: Network,
    action: Action,
    order: u64,
    acknowledged: BTreeSet<u64>,
    outcome: Outcome,
}

/// One run.
pub fn simulate_operator(seed: u64) -> Result<Outcome, Failure> {
    let mut chance = Chance::new(seed);
    let weather = Weather { lost: chance.below(6), twice: chance.below(10), late: chance.below(10) };
    let mut cluster = Cluster {
        nodes: (1..=[2, 3, 3, 5][chance.below(4)]).map(|id| Node { id, ..Node::default() }).collect(),
        chance,
        now_ns: STEP_NS,
        network: Network::new(weather),
        action: Action::Wipe,
        order: 0,
        acknowledged: BTreeSet::new(),
        outcome: Outcome::default(),
    };
    cluster.begin().map_err(|what| Failure { seed, step: 0, what })?;
    for step in 1..=ACTIONS {
        cluster.act().map_err(|what| Failure { seed, step, what: format!("{:?}: {what}", cluster.action) })?;
    }
    Ok(Outcome { committed: cluster.acknowledged.len(), ..cluster.outcome })
}

impl Cluster {
    fn ids(&self, wanted: impl Fn(&Node) -> bool) -> Vec<u32> {
        self.nodes.iter().filter(|node| wanted(node)).map(|node| node.id).collect()
    }

    fn running(&mut self) -> impl Iterator<Item = &mut Groups<Disk>> {
        self.nodes.iter_mut().filter_map(|node| node.groups.as_mut())
    }

    fn begin(&mut self) -> Result<(), String> {
        self.start_all()?;
        let (birth, now_ns) = (Vec::from_iter(self.running().map(|groups| groups.me())), self.now_ns);
        self.running().for_each(|groups| groups.create(GROUP, &birth, now_ns));
        self.order = 1;
        self.heal()
    }

    fn start_all(&mut self) -> Result<(), String> {
        let (all, now_ns) = (self.ids(|_| true), self.now_ns);
        for node in self.nodes.iter_mut().filter(|node| node.groups.is_none() && !node.is_away) {
            let settings =
                Settings { segment_bytes: 32 << 10, segments_kept: 3, ..Settings::new(node.id, self.chance.bits()) };
            let opened = Groups::open(std::mem::take(&mut node.store.disk), settings, now_ns);
            let groups = node.groups.insert(opened.map_err(|fault| fault.to_string())?.0);
            if node.store.is_copy {
                groups.renew_identity(now_ns);
            }
            node.applied = node.store.checkpoint.clone();
            if self.order > 0 {
                groups.join(GROUP, &all, now_ns);
                groups.start(GROUP, node.applied.index, now_ns);
            }
        }
        self.instruct();
        Ok(())
    }

    /// What the control plane tells the replicas, again and again.
    fn instruct(&mut self) {
        let (all, present, away) = (self.ids(|_| true), self.ids(|node| !node.is_away), self.ids(|node| node.is_away));
        let (action, order, now_ns) = (self.action, self.order, self.now_ns);
        for groups in self.running() {
            groups.assign(GROUP, &all);
            groups.set_removed(if action == Action::RemovePeer { &away } else { &[] });
            groups.rescue(GROUP, if action == Action::Rescue { present.len() } else { all.len() }, u64::MAX);
            if groups.view(GROUP, now_ns).is_some_and(|view| view.leads) {
                let _later = groups.change_members(GROUP, order, &present, now_ns);
            }
        }
    }

    fn step(&mut self, has_load: bool) {
        self.now_ns += STEP_NS;
        while let Some(packet) = self.network.arrived(self.now_ns) {
            if let Some(groups) = &mut self.nodes[packet.to as usize - 1].groups {
                groups.step(&packet.bytes, self.now_ns);
            }
        }
        for node in &mut self.nodes {
            if let Some(groups) = node.groups.as_mut().filter(|_| has_load && self.chance.percent(20)) {
                let _refused = groups.propose(GROUP, self.chance.bits().to_le_bytes().to_vec(), self.now_ns);
            }
            for (to, bytes) in node.turn(self.now_ns, &mut self.acknowledged, &mut self.outcome) {
                self.network.send(Packet { from: node.id, to, bytes }, self.now_ns, &mut self.chance);
            }
        }
        if self.now_ns / STEP_NS % 16 == 0 {
            self.instruct();
        }
    }

    /// Load with crashes, partitions, checkpoints and backups.
    fn run_with_faults(&mut self, steps_max: usize) -> Result<(), String> {
        for _ in 0..self.chance.below(steps_max) {
            let (at, count) = (self.chance.below(self.nodes.len()), self.nodes.len() as u32);
            let node = &mut self.nodes[at];
            match self.chance.below(150) {
                0 => node.crash(&mut self.chance),
                1..=3 => self.start_all()?,
                4 => self.network.cut = (1..=count).flat_map(|other| [(node.id, other), (other, node.id)]).collect(),
                5 | 6 => self.network.cut.clear(),
                7..=10 => node.checkpoint(self.now_ns),
                11 => {
                    node.crash(&mut self.chance);
                    node.backup = Store { is_copy: true, ..node.store.clone() };
                }
                _ => {}
            }
            self.step(true);
        }
        Ok(())
    }

    fn heal(&mut self) -> Result<(), String> {
        self.network.cut.clear();
        self.start_all()?;
        for groups in self.running() {
            groups.set_full(false);
            groups.files().fault = None;
        }
        for _ in 0..HEALING_STEPS {
            self.step(false);
            let now_ns = self.now_ns;
            let views: Vec<_> = self.running().filter_map(|groups| groups.view(GROUP, now_ns)).collect();
            let is_idle = views
                .iter()
                .all(|view| (view.commit, view.last, view.term) == (view.last, views[0].last, views[0].term));
            let is_led = views.iter().any(|view| view.leads && view.voters.len() == views.len());
            if is_idle && is_led && self.running().all(|groups| groups.unhealthy(now_ns).next().is_none()) {
                return Ok(());
            }
        }
        let now_ns = self.now_ns;
        let views: Vec<String> = self.running().map(|groups| format!("{:?}", groups.view(GROUP, now_ns))).collect();
        Err(format!("not healthy:\n{}", views.join("\n")))
    }

    fn act(&mut self) -> Result<(), String> {
        self.run_with_faults(150)?;
        self.action =
            [Action::Wipe, Action::OldCopy, Action::RemovePeer, Action::Rescue, Action::FullDisk][self.chance.below(5)];
        let count = self.nodes.len();
        let (first, struck) = (self.chance.below(count), self.chance.between(1, count - 1));
        let is_struck = |at: usize| (at + first) % count < struck;
        let before: Vec<History> = self.nodes.iter().map(|node| node.applied.clone()).collect();
        let recoveries = self.outcome.recoveries;
        (0..count).filter(|at| is_struck(*at)).for_each(|at| self.strike(at));
        // Second round: the nodes that were given up come back after all.
        for _ in 0..2 {
            self.order += 1;
            self.run_with_faults(250)?;
            self.heal()?;
            self.nodes.iter_mut().for_each(|node| node.is_away = false);
        }

        let history = &self.nodes[0].applied.values;
        if let Some(node) = self.nodes.iter().find(|node| node.applied.values != *history) {
            return Err(format!("nodes 1 and {} have different histories", node.id));
        }
        let has_returned = matches!(self.action, Action::RemovePeer | Action::Rescue);
        for at in (0..count).filter(|at| !history.starts_with(&before[*at].values)) {
            if !is_struck(at) || (has_returned && !self.nodes[at].has_diverged) {
                return Err(format!("entries that node {} had applied are gone", at + 1));
            }
        }
        if self.acknowledged.len() > history.len() {
            if struck <= count / 2 || self.action == Action::FullDisk || self.outcome.recoveries == recoveries {
                return Err(format!("a tail is lost with {struck} of {count} copies, or was not reported"));
            }
            self.outcome.lost_tails += 1;
            self.acknowledged = history.iter().copied().collect();
        }
        Ok(())
    }

    fn strike(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.has_diverged = false;
        if self.action != Action::FullDisk {
            node.crash(&mut self.chance);
        }
        match self.action {
            Action::Wipe => node.store = Store::default(),
            Action::OldCopy => node.store = node.backup.clone(),
            Action::RemovePeer | Action::Rescue => node.is_away = true,
            Action::FullDisk => {
                if let Some(groups) = &mut node.groups {
                    groups.set_full(true);
                    groups.files().fault = self.chance.percent(50).then_some(FileFault::Full);
                }
            }
        }
    }
}
