//! Runs a simulated cluster with load and faults derived from one seed.

use std::collections::BTreeMap;
use std::fmt;

use natsfleet_streams::raft::{GroupId, Membership, MultiRaft, Notice, PeerId, RaftConfig, RaftStatus};
use natsfleet_streams::wal::FileError;

use super::disk::Disk;
use super::invariants::InvariantChecker;
use super::network::{Network, NetworkFaults};
use super::node::Node;
use super::stream;
use crate::rng::SimRng;

const MS: u64 = 1_000_000;
/// Simulated time per step.
const STEP_NS: u64 = 2 * MS;
/// Deadline for every group to elect a leader after healing. Allows for two elections and leftover faults.
const LEADER_TIMEOUT_NS: u64 = 5_000 * MS;
/// Deadline for all replicas to converge after healing.
const CONVERGENCE_TIMEOUT_NS: u64 = 20_000 * MS;
/// Only data this old is corrupted, so that a sync marker already covers it.
const MIN_CORRUPTION_AGE_NS: u64 = 200 * MS;

const SEGMENT_BYTES: u64 = 32 << 10;
/// On average, one in this many polls checks that acknowledged entries are on disk.
const DURABILITY_CHECK_INTERVAL: usize = 50;

/// Parameters of a run.
#[derive(Debug, Clone, Copy)]
pub struct SimConfig {
    /// Cluster size: 3 or 5.
    pub nodes: u32,
    /// Number of 2 ms steps before healing.
    pub steps: usize,
    /// Runs real streams on simulated files, and queues packets for paused nodes instead of dropping them.
    pub real_streams: bool,
    /// Adds reads on all replicas, leadership transfers, catch-up limits and nodes that predate read probes. Older
    /// regression seeds need this off, because it changes the random sequence.
    pub replica_reads: bool,
    /// Runs most WAL writes in the background, where some of them stall. Older regression seeds need this off.
    pub background_writes: bool,
    /// A group whose state changes are printed to stderr.
    pub traced: Option<GroupId>,
}

/// Statistics of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Committed entries across all groups.
    pub committed: usize,
    /// Terms that had a leader.
    pub elections: usize,
    /// Reads that were confirmed.
    pub reads: usize,
    /// Reads served by any replica.
    pub replica_reads: usize,
    /// Process exits, most with a power failure.
    pub crashes: usize,
    /// Injected disk corruptions.
    pub corruptions: usize,
    /// Replicas fenced after losing data.
    pub fenced: usize,
    /// Snapshots installed.
    pub snapshots: usize,
    /// Followers that were given up during their catch-up.
    pub given_up: usize,
    /// Payload files that became durable.
    pub payload_files: usize,
    /// How often a stream was asked to draft blocks while a write was in flight.
    pub preparations: usize,
    /// Completed membership changes.
    pub membership_changes: usize,
    /// Longest time that a group took to get a leader after healing.
    pub leader_ms: u64,
    /// Entries verified to be durable on a quorum when acknowledged.
    pub durability_checks: usize,
    /// Groups that resumed after a lost quorum.
    pub recoveries: usize,
    /// Operator actions after which acknowledged entries were gone.
    pub lost_tails: usize,
    /// Replicas that were quarantined for a diverged history.
    pub diverged: usize,
}

impl Outcome {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: Self) {
        self.committed += other.committed;
        self.elections += other.elections;
        self.reads += other.reads;
        self.replica_reads += other.replica_reads;
        self.crashes += other.crashes;
        self.corruptions += other.corruptions;
        self.fenced += other.fenced;
        self.given_up += other.given_up;
        self.snapshots += other.snapshots;
        self.payload_files += other.payload_files;
        self.preparations += other.preparations;
        self.membership_changes += other.membership_changes;
        self.leader_ms = self.leader_ms.max(other.leader_ms);
        self.durability_checks += other.durability_checks;
        self.recoveries += other.recoveries;
        self.lost_tails += other.lost_tails;
        self.diverged += other.diverged;
    }
}

/// An invariant violation.
#[derive(Debug)]
pub struct Failure {
    /// Seed of the run.
    pub seed: u64,
    /// Step at which it was detected.
    pub step: usize,
    /// Description of the violation.
    pub message: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}, step {}: {}", self.seed, self.step, self.message)
    }
}

/// A group's placement, as the meta group would store it.
#[derive(Debug)]
struct Assignment {
    initial_voters: Vec<PeerId>,
    nodes: Vec<u32>,
    /// ID of the latest membership change.
    change_id: u64,
    /// Whether any membership change has completed.
    moved: bool,
}

struct World {
    rng: SimRng,
    /// Separate generator for `real_streams`, so that the option does not affect the main random sequence.
    stream_rng: SimRng,
    real_streams: bool,
    replica_reads: bool,
    background_writes: bool,
    now_ns: u64,
    nodes: Vec<Node>,
    network: Network,
    checker: InvariantChecker,
    assignments: BTreeMap<GroupId, Assignment>,
    /// Average number of steps between faults.
    fault_interval: usize,
    proposed: u64,
    /// Clients send no more requests.
    load_stopped: bool,
    /// No more faults are injected.
    healed: bool,
    outcome: Outcome,
    traced: Option<GroupId>,
    /// Last trace line of each node.
    last_trace: Vec<String>,
}

/// Formats a status as one line, with storage epochs shortened to four digits.
fn format_status(status: &RaftStatus) -> String {
    let peer = |peer: &PeerId| format!("{}-{:04}", peer.node, peer.storage_epoch % 10_000);
    let voters: Vec<String> = status.voters.iter().map(peer).collect();
    let role = if status.is_leader { "leader" } else { "follower" };
    let RaftStatus { term, compacted, commit, last, last_term, vote, .. } = status;
    let log = format!("compacted {compacted}, last {last} (term {last_term}), commit {commit}");
    format!("{} {role} in term {term}, vote {vote}, {log}, voters {}", peer(&status.me), voters.join(" "))
}

/// Runs the simulation for one seed.
pub fn simulate(seed: u64, config: SimConfig) -> Result<Outcome, Failure> {
    let mut world = World::new(seed, config);
    let fail = |step: usize| move |message: String| Failure { seed, step, message };
    world.bootstrap().map_err(fail(0))?;
    for step in 0..config.steps {
        world.inject_fault().and_then(|()| world.step()).map_err(fail(step))?;
        if step % 100 == 0 {
            world.compare_logs().map_err(fail(step))?;
        }
    }
    world.heal().map_err(fail(config.steps))?;
    let checker = &world.checker;
    world.outcome.committed = checker.committed;
    world.outcome.elections = checker.elections;
    world.outcome.reads = checker.reads_done;
    world.outcome.snapshots = checker.snapshots;
    world.outcome.payload_files = checker.payload_files;
    world.outcome.preparations = checker.preparations;
    world.outcome.fenced = world.nodes.iter().map(|node| node.fenced).sum();
    world.outcome.given_up = world.nodes.iter().map(|node| node.given_up).sum();
    Ok(world.outcome)
}

impl World {
    fn new(seed: u64, config: SimConfig) -> Self {
        let mut rng = SimRng::new(seed);
        let faults = NetworkFaults {
            lost: rng.below(3) * rng.below(10),
            duplicated: rng.below(10),
            delayed: rng.below(3) * rng.below(10),
        };
        let fault_interval = [40, 150, 600][rng.below(3)];
        Self {
            rng,
            stream_rng: SimRng::new(!seed),
            real_streams: config.real_streams,
            replica_reads: config.replica_reads,
            background_writes: config.background_writes,
            now_ns: 1000 * MS,
            nodes: (1..=config.nodes).map(|id| Node::new(id, config.real_streams)).collect(),
            network: Network::new(faults),
            checker: InvariantChecker::default(),
            assignments: BTreeMap::new(),
            fault_interval,
            proposed: 0,
            load_stopped: false,
            healed: false,
            outcome: Outcome::default(),
            traced: config.traced,
            last_trace: vec![String::new(); config.nodes as usize],
        }
    }

    /// Prints changes in the traced group's status on each node.
    fn trace(&mut self) {
        let Some(group) = self.traced else { return };
        for (node, last_trace) in self.nodes.iter().zip(&mut self.last_trace) {
            let now = match &node.raft {
                Some(raft) => {
                    raft.status(group, self.now_ns).map_or("no replica".into(), |status| format_status(&status))
                }
                None => "down".into(),
            };
            if *last_trace != now {
                eprintln!("{} ms, node {}: {now}", self.now_ns / MS, node.id);
                *last_trace = now;
            }
        }
    }

    /// Returns whether every group keeps a durable quorum without this node. Even a reliable node may have failed all
    /// its writes so far.
    fn can_lose_data(&mut self, at: usize) -> bool {
        let now_ns = self.now_ns;
        let on_disk = |node: &mut Node| {
            let settings = RaftConfig { segment_bytes: SEGMENT_BYTES, ..RaftConfig::new(node.id, 1) };
            node.durable_groups(settings, now_ns)
        };
        let all: Vec<BTreeMap<GroupId, RaftStatus>> = self.nodes.iter_mut().map(on_disk).collect();
        let has = |group: &GroupId, peer: &PeerId| {
            all[peer.node as usize - 1].get(group).is_some_and(|status| status.me == *peer)
        };
        self.assignments.keys().all(|group| {
            let latest =
                all.iter().filter_map(|node| node.get(group)).max_by_key(|status| (status.last_term, status.last));
            let voters = latest.map_or(&[][..], |status| &status.voters);
            let others = voters.iter().filter(|peer| peer.node != at as u32 + 1);
            let is_needed = others.clone().count() < voters.len();
            !is_needed || others.filter(|peer| has(group, peer)).count() > voters.len() / 2
        })
    }

    /// Returns whether a node may lose durable data. Such nodes are a minority in every group.
    fn is_unreliable(&self, node: u32) -> bool {
        node as usize > self.nodes.len().div_ceil(2)
    }

    fn bootstrap(&mut self) -> Result<(), String> {
        for at in 0..self.nodes.len() {
            self.start(at)?;
        }
        let all: Vec<u32> = self.nodes.iter().map(|node| node.id).collect();
        self.assign(0, all.clone());
        self.assign(1, vec![1]);
        if all.len() > 3 {
            self.assign(2, vec![1, 2, 4]);
            self.assign(3, vec![5, 3, 2]);
        } else {
            self.assign(2, vec![2, 3, 1]);
        }
        (0..self.nodes.len()).for_each(|at| self.reconcile(at));
        Ok(())
    }

    fn assign(&mut self, group: GroupId, nodes: Vec<u32>) {
        let me = |id: &u32| self.nodes[*id as usize - 1].raft.as_ref().map(|raft| raft.peer_id());
        let initial_voters = nodes.iter().filter_map(me).collect();
        self.assignments.insert(group, Assignment { initial_voters, nodes, change_id: 0, moved: false });
    }

    fn settings(&mut self, node: u32) -> RaftConfig {
        let mut settings = RaftConfig::new(node, self.rng.bits());
        settings.segment_bytes = SEGMENT_BYTES;
        settings.segments_kept = 3;
        // The seed selects the limits of retention, which are otherwise too large for a run to reach.
        settings.catch_up_stall_ns = [1500 * MS, settings.catch_up_stall_ns][settings.seed as usize % 2];
        settings.retained_entries_max = [40, settings.retained_entries_max][settings.seed as usize / 2 % 2];
        settings
    }

    fn start(&mut self, at: usize) -> Result<(), String> {
        let settings = self.settings(self.nodes[at].id);
        let (now_ns, retention_limit) = (self.now_ns, [0, u64::MAX][settings.seed as usize / 4 % 2]);
        self.nodes[at]
            .start(settings, self.background_writes, now_ns)
            .map_err(|fault| format!("node {} failed to start: {fault}", at + 1))?;
        self.nodes[at].raft.iter_mut().for_each(|raft| raft.set_retention_limit(retention_limit));
        if let Some(raft) = self.nodes[at].raft.as_mut().filter(|_| self.replica_reads) {
            raft.set_catch_up_limit([0, 1, 2000][self.rng.below(3)]);
        }
        self.reconcile(at);
        Ok(())
    }

    /// Creates or joins the groups assigned to a node.
    fn reconcile(&mut self, at: usize) {
        let all: Vec<u32> = self.nodes.iter().map(|node| node.id).collect();
        let (node, now_ns) = (&mut self.nodes[at], self.now_ns);
        let Some(raft) = &mut node.raft else { return };
        for (&group, assignment) in &self.assignments {
            let known = raft.status(group, now_ns).is_some_and(|status| status.voters.contains(&status.me));
            match assignment.nodes.contains(&node.id) {
                true if !known && assignment.moved => raft.join(group, &all, now_ns),
                true if !known && self.background_writes && group % 2 == 1 => {
                    raft.create_with_leader(group, &assignment.initial_voters, now_ns)
                }
                true if !known => raft.create(group, &assignment.initial_voters, now_ns),
                _ => {}
            }
        }
    }

    /// Runs one step: delivers packets, generates load and polls the nodes.
    fn step(&mut self) -> Result<(), String> {
        self.now_ns += STEP_NS;
        let now_ns = self.now_ns;
        while let Some(packet) = self.network.receive(now_ns) {
            let node = &mut self.nodes[packet.to as usize - 1];
            let Some(raft) = &mut node.raft else { continue };
            if node.paused_until_ns <= now_ns {
                raft.step(&packet.bytes, now_ns);
            } else if self.real_streams {
                self.network.hold(packet, node.paused_until_ns);
            }
        }
        for at in 0..self.nodes.len() {
            if self.nodes[at].paused_until_ns > now_ns || self.nodes[at].raft.is_none() {
                continue;
            }
            if !self.load_stopped {
                self.generate_load(at);
                self.generate_replica_read(at);
            }
            let node = &mut self.nodes[at];
            self.outcome.replica_reads += node.serve_reads(now_ns)?;
            let Some(raft) = &mut node.raft else { continue };
            raft.tick(now_ns);
            if !raft.is_writing() && raft.next_due_ns().is_none_or(|due_ns| due_ns > now_ns) {
                continue;
            }
            node.check_invariants()?;
            let checks_durability = self.real_streams && self.stream_rng.below(DURABILITY_CHECK_INTERVAL) == 0;
            let before = if checks_durability { node.voters(now_ns) } else { BTreeMap::new() };
            let packets = node.poll(now_ns, &mut self.checker)?;
            node.check_invariants()?;
            self.check_durability(&before)?;
            if !self.is_unreliable(at as u32 + 1) {
                // A reliable disk loses only unsynced data.
                let is_data_loss = |notice: &&Notice| {
                    matches!(notice, Notice::Corrupt { .. } | Notice::EntriesLost { .. } | Notice::Fenced { .. })
                };
                if let Some(notice) = self.nodes[at].notices.iter().find(is_data_loss) {
                    return Err(format!("node {}: {notice:?}", at + 1));
                }
            }
            let is_recovery = |notice: &&Notice| matches!(notice, Notice::Recovered { .. } | Notice::Diverged { .. });
            if let Some(notice) = self.nodes[at].notices.iter().find(is_recovery) {
                return Err(format!("node {}: {notice:?}, though no quorum was lost", at + 1));
            }
            self.nodes[at].notices.clear();
            packets.into_iter().for_each(|packet| self.network.send(packet, now_ns, &mut self.rng));
            self.check_leaders(at)?;
            if self.nodes[at].crash_pending {
                self.crash(at, true);
            }
        }
        if (self.now_ns / STEP_NS).is_multiple_of(64) {
            self.retry_membership_changes();
        }
        for change in std::mem::take(&mut self.checker.membership_changes) {
            self.finish_membership_change(&change);
        }
        self.trace();
        Ok(())
    }

    /// Checks that newly acknowledged entries are durable on a quorum of the voters in `before`. Other groups are
    /// skipped.
    fn check_durability(&mut self, before: &BTreeMap<GroupId, Vec<PeerId>>) -> Result<(), String> {
        for (group, entry) in std::mem::take(&mut self.checker.newly_committed) {
            let Some(voters) = before.get(&group) else { continue };
            let (now_ns, mut durable) = (self.now_ns, 0);
            for peer in voters {
                let node = &mut self.nodes[peer.node as usize - 1];
                let settings = RaftConfig { segment_bytes: SEGMENT_BYTES, ..RaftConfig::new(peer.node, 1) };
                // Assume that a corrupted node had the entry.
                durable += usize::from(node.corrupted || node.has_on_disk(group, entry, settings, now_ns));
            }
            if durable <= voters.len() / 2 {
                let all = self.describe(group);
                return Err(format!(
                    "group {group}: entry {entry:?} was acknowledged but is on only {durable} disks: {all}"
                ));
            }
            self.outcome.durability_checks += 1;
        }
        Ok(())
    }

    /// Repeats membership changes, which a failed leader may have lost.
    fn retry_membership_changes(&mut self) {
        for node in &mut self.nodes {
            let Some(raft) = &mut node.raft else { continue };
            for (&group, assignment) in self.assignments.iter().filter(|(_, assignment)| assignment.change_id > 0) {
                let _result = raft.change_members(group, assignment.change_id, &assignment.nodes, self.now_ns);
            }
        }
    }

    /// Randomly proposes, reads or checkpoints on a node.
    fn generate_load(&mut self, at: usize) {
        let now_ns = self.now_ns;
        let picked = self.rng.below(self.assignments.len() * 4);
        let Some(&group) = self.assignments.keys().nth(picked) else { return };
        let Some(raft) = &mut self.nodes[at].raft else { return };
        match self.rng.below(12) {
            0 => {
                let real = self.nodes[at].streams.get(&group).and_then(|stream| stream.real.as_ref());
                let crashes = real.filter(|_| !self.healed && self.stream_rng.percent(5));
                if let Some(real) = crashes {
                    real.files().crash_after(self.stream_rng.below(8));
                }
                let crashes = crashes.is_some();
                self.nodes[at].checkpoint(group, now_ns);
                if crashes {
                    self.crash(at, true);
                }
            }
            1 => {
                self.proposed += 1;
                if raft.read_index(group, self.proposed, now_ns).is_ok() {
                    self.checker.start_read(group, self.proposed);
                }
            }
            _ => {
                self.proposed += 1;
                let mut data = self.proposed.to_le_bytes().to_vec();
                data.resize(8 + self.rng.below(300), 7);
                if self.real_streams && group > 0 {
                    data = stream::random_entry(self.proposed, now_ns, &mut self.stream_rng);
                }
                let _result = raft.propose(group, data, now_ns);
            }
        }
    }

    /// Randomly starts a read on a node, or rarely a leadership transfer.
    fn generate_replica_read(&mut self, at: usize) {
        if !self.replica_reads || !self.rng.percent(10) {
            return;
        }
        let (group, node) = (self.rng.below(self.assignments.len()) as GroupId, &mut self.nodes[at]);
        node.start_read(group, self.now_ns, &self.checker);
        let Some(raft) = node.raft.as_mut().filter(|_| !self.healed && self.rng.percent(1)) else { return };
        let voters = raft.status(group, self.now_ns).map_or_else(Vec::new, |status| status.voters);
        if !voters.is_empty() {
            let _result = raft.transfer_leadership(group, voters[self.rng.below(voters.len())], self.now_ns);
        }
    }

    fn check_leaders(&mut self, at: usize) -> Result<(), String> {
        let Some(raft) = &self.nodes[at].raft else { return Ok(()) };
        for &group in self.assignments.keys() {
            if let Some(status) = raft.status(group, self.now_ns).filter(|status| status.is_leader) {
                self.checker.check_leader(group, &status, |index| raft.term_of(group, index))?;
            }
        }
        Ok(())
    }

    /// Removes a group from the nodes that a completed change has dropped.
    fn finish_membership_change(&mut self, change: &Membership) {
        self.outcome.membership_changes += 1;
        let group = change.group;
        if let Some(assignment) = self.assignments.get_mut(&group) {
            assignment.moved |= change.change_id > 0;
        }
        let Some(assignment) =
            self.assignments.get(&group).filter(|assignment| assignment.change_id == change.change_id)
        else {
            return;
        };
        for node in self.nodes.iter_mut().filter(|node| !assignment.nodes.contains(&node.id)) {
            if let Some(raft) = &mut node.raft {
                raft.remove(group);
                node.reads.retain(|read| read.group != group);
                node.pending_removals.push(group);
            }
        }
    }

    fn crash(&mut self, at: usize, power_loss: bool) {
        self.outcome.crashes += 1;
        let (now_ns, graceful) = (self.now_ns, !power_loss && self.rng.percent(50));
        if let Some(raft) = self.nodes[at].raft.as_mut().filter(|_| graceful) {
            raft.close(now_ns);
        }
        self.nodes[at].stop();
        if power_loss {
            self.nodes[at].lose_power(&mut self.rng);
        }
    }

    /// Injects a random fault, on average once per `fault_interval` steps.
    fn inject_fault(&mut self) -> Result<(), String> {
        if self.rng.below(self.fault_interval) > 0 {
            return Ok(());
        }
        let (at, now_ns) = (self.rng.below(self.nodes.len()), self.now_ns);
        let id = self.nodes[at].id;
        match self.rng.below(16) {
            0..=2 => {
                let power_loss = self.rng.percent(60);
                self.crash(at, power_loss);
            }
            3..=5 => {
                let down = (0..self.nodes.len()).find(|at| self.nodes[*at].raft.is_none());
                return down.map_or(Ok(()), |at| self.start(at));
            }
            6 => self.nodes[at].paused_until_ns = now_ns + self.rng.below(4000) as u64 * MS,
            7 => {
                let other = self.rng.below(self.nodes.len()) as u32 + 1;
                self.network.partitions.push((id, other));
                if self.rng.percent(70) {
                    self.network.partitions.push((other, id));
                }
            }
            8 => {
                let others = 1..=self.nodes.len() as u32;
                self.network.partitions = others.flat_map(|other| [(id, other), (other, id)]).collect();
            }
            9 | 10 => self.network.partitions.clear(),
            11 => {
                let calls = self.rng.below(8);
                self.nodes[at].disk().calls_until_crash = Some(calls);
                self.nodes[at].crash_pending = self.nodes[at].raft.is_some();
            }
            12 => {
                let fault = if self.rng.percent(50) { FileError::Full } else { FileError::Other("io".into()) };
                let repaired = self.nodes[at].disk().fault.is_some();
                self.nodes[at].disk().fault = (!repaired).then_some(fault);
            }
            13 if self.is_unreliable(id) && self.nodes[at].raft.is_some() => {
                // Sync markers are up to date only on a running node with a working disk.
                if self.nodes[at].crash_pending
                    || self.nodes[at].disk().fault.is_some()
                    || self.nodes[at].disk().has_stalled_within(MIN_CORRUPTION_AGE_NS)
                    || self.nodes[at].paused_until_ns > now_ns
                {
                    return Ok(());
                }
                self.nodes[at].disk().now_ns = now_ns;
                let can_corrupt = self.nodes[at].disk().clone().corrupt(&mut self.rng.clone(), MIN_CORRUPTION_AGE_NS);
                if can_corrupt && self.can_lose_data(at) {
                    self.nodes[at].disk().corrupt(&mut self.rng, MIN_CORRUPTION_AGE_NS);
                    self.outcome.corruptions += 1;
                    (self.nodes[at].corrupted, self.checker.corrupted) = (true, true);
                    self.crash(at, true);
                    if self.real_streams && self.stream_rng.percent(50) {
                        self.nodes[at].corrupt_stream(&mut self.stream_rng);
                    }
                }
            }
            14 if self.is_unreliable(id) && self.rng.percent(30) && self.can_lose_data(at) => {
                self.outcome.crashes += 1;
                self.nodes[at].wipe();
            }
            15 => self.move_group(),
            _ => {
                // Cluster-wide power failure.
                if self.rng.percent(20) {
                    (0..self.nodes.len()).for_each(|at| self.crash(at, true));
                    return (0..self.nodes.len()).try_for_each(|at| self.start(at));
                }
            }
        }
        Ok(())
    }

    /// Reassigns a group, keeping unreliable nodes in the minority.
    fn move_group(&mut self) {
        let group = 2;
        let reliable: Vec<u32> = self.nodes.iter().map(|node| node.id).filter(|id| !self.is_unreliable(*id)).collect();
        let unreliable: Vec<u32> = self.nodes.iter().map(|node| node.id).filter(|id| self.is_unreliable(*id)).collect();
        let mut targets = reliable;
        targets.remove(self.rng.below(targets.len()));
        targets.truncate(2);
        if targets.len() == 2 {
            targets.push(unreliable[self.rng.below(unreliable.len())]);
        }
        if let Some(assignment) = self.assignments.get_mut(&group) {
            (assignment.nodes, assignment.change_id) = (targets, assignment.change_id + 1);
            if self.traced == Some(group) {
                eprintln!(
                    "{} ms, membership change {}: {:?}",
                    self.now_ns / MS,
                    assignment.change_id,
                    assignment.nodes
                );
            }
        }
        self.retry_membership_changes();
        (0..self.nodes.len()).for_each(|at| self.reconcile(at));
    }

    /// Checks the Log Matching property for every pair of nodes.
    fn compare_logs(&self) -> Result<(), String> {
        let running: Vec<_> = self.nodes.iter().filter_map(|node| Some((node.id, node.raft.as_ref()?))).collect();
        for &group in self.assignments.keys() {
            for (at, (one, a)) in running.iter().enumerate() {
                for (other, b) in &running[at + 1..] {
                    let (Some(status), Some(theirs)) = (a.status(group, self.now_ns), b.status(group, self.now_ns))
                    else {
                        continue;
                    };
                    let (from, to) = (status.compacted.max(theirs.compacted), status.last.min(theirs.last));
                    let same = |index: &u64| a.term_of(group, *index) == b.term_of(group, *index);
                    let common = (from..=to).rev().find(same).unwrap_or(0);
                    if let Some(index) = (from..common).find(|index| !same(index)) {
                        let terms =
                            |raft: &MultiRaft<Disk>| [index, index + 1, common].map(|at| raft.term_of(group, at));
                        return Err(format!(
                            "group {group}: nodes {one} and {other} agree at {common} and not at {index}: terms {:?} and {:?}{}",
                            terms(a),
                            terms(b),
                            self.describe(group)
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    /// Clears all faults and checks that every group elects a leader, accepts proposals and converges.
    fn heal(&mut self) -> Result<(), String> {
        self.healed = true;
        self.network.partitions.clear();
        self.network.faults = NetworkFaults { lost: 0, duplicated: 0, delayed: 0 };
        for at in 0..self.nodes.len() {
            self.nodes[at].disk().fault = None;
            if !self.nodes[at].crash_pending {
                self.nodes[at].disk().calls_until_crash = None;
            } else {
                self.crash(at, true);
            }
            self.nodes[at].paused_until_ns = 0;
            if self.nodes[at].raft.is_none() {
                self.start(at)?;
            }
            self.nodes[at].disk().end_stalls();
        }
        let healed_ns = self.now_ns;
        let mut led: BTreeMap<GroupId, u64> = BTreeMap::new();
        while self.now_ns < healed_ns + CONVERGENCE_TIMEOUT_NS {
            self.step()?;
            let (now_ns, step) = (self.now_ns, (self.now_ns - healed_ns) / STEP_NS);
            for &group in self.assignments.keys().filter(|group| !led.contains_key(group)).collect::<Vec<_>>() {
                let try_propose = |node: &mut Node| {
                    let raft = node.raft.as_mut()?;
                    raft.propose(group, b"after healing".to_vec(), now_ns).ok()
                };
                if self.nodes.iter_mut().any(|node| try_propose(node).is_some()) {
                    led.insert(group, (now_ns - healed_ns) / MS);
                }
            }
            self.load_stopped = led.len() == self.assignments.len();
            if let Some(group) = self.assignments.keys().find(|group| !led.contains_key(group)) {
                if now_ns > healed_ns + LEADER_TIMEOUT_NS {
                    return Err(format!("group {group} has no leader: {}", self.describe(*group)));
                }
            } else if step % 50 == 0 && self.check_converged().is_ok() {
                if !self.compare_content()? {
                    continue;
                }
                self.outcome.leader_ms = led.values().copied().max().unwrap_or(0);
                return self.compare_logs();
            }
        }
        self.check_converged()
    }

    /// Checks that all replicas hold the same messages. Returns false if a corrupt one must be rebuilt first.
    fn compare_content(&mut self) -> Result<bool, String> {
        let (now_ns, mut same) = (self.now_ns, true);
        for (&group, assignment) in &self.assignments {
            let mut first: Option<Vec<u8>> = None;
            for node in self.nodes.iter_mut().filter(|node| assignment.nodes.contains(&node.id)) {
                let Some(real) = node.streams.get_mut(&group).and_then(|stream| stream.real.as_mut()) else { continue };
                match (real.content(), &first) {
                    (None, _) if node.corrupted => {
                        node.reset_replica(group, now_ns)?;
                        same = false;
                    }
                    (None, _) => {
                        let after = if self.checker.corrupted { " after corruption of another disk" } else { "" };
                        return Err(format!("group {group}: node {} cannot read its messages{after}", node.id));
                    }
                    (Some(content), Some(first)) if *first != content => {
                        let same = first.iter().zip(&content).take_while(|(one, other)| one == other).count();
                        let lengths =
                            format!("{} bytes, expected {}, first difference at {same}", content.len(), first.len());
                        return Err(format!("group {group}: node {} has different messages: {lengths}", node.id));
                    }
                    (content, _) => first = content,
                }
            }
        }
        Ok(same)
    }

    fn check_converged(&self) -> Result<(), String> {
        for (group, assignment) in &self.assignments {
            let expected = self.checker.last(*group);
            for node in self.nodes.iter().filter(|node| assignment.nodes.contains(&node.id)) {
                let state = node.streams.get(group).map(|stream| stream.current).unwrap_or_default();
                if state != expected {
                    let all = self.describe(*group);
                    return Err(format!("group {group}: node {} has {state:?}, not {expected:?}: {all}", node.id));
                }
                if self.replica_reads && !node.has_served_reads(*group) {
                    return Err(format!("group {group}: node {} serves no reads: {}", node.id, self.describe(*group)));
                }
            }
        }
        Ok(())
    }

    fn describe(&self, group: GroupId) -> String {
        let status = |node: &Node| {
            let status = node.raft.as_ref().and_then(|raft| raft.status(group, self.now_ns));
            format!("\n  node {}: {status:?}", node.id)
        };
        self.nodes.iter().map(status).collect()
    }
}
