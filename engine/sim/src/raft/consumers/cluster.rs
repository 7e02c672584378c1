//! Runs the clients against a cluster with random faults, then heals it and checks that all work gets done.

use natsfleet_streams::api::{Query, QueryReply};
use natsfleet_streams::raft::PeerId;
use natsfleet_streams::store::StorageError;
use natsfleet_streams::stream::InboundKind;
use natsfleet_streams::wal::FileError;

use super::clients::{Clients, Request};
use super::node::{Node, Storage, GROUP};
use super::scenario::{Scenario, MS};
use crate::raft::network::{Network, NetworkFaults, Packet};
use crate::raft::Failure;
use crate::rng::SimRng;

const STEP_NS: u64 = 5 * MS;
/// Without faults, each stage of the start and of the healing takes less than 30 s.
const WAIT_STEPS: usize = 6000;
/// Average number of steps between two injections of damage.
const DAMAGE_INTERVAL: usize = 60;
/// The first byte of a packet.
const RAFT: u8 = 0;
const REPAIR: u8 = 1;

/// Parameters of a run with consumers.
#[derive(Debug, Clone, Copy)]
pub struct ConsumerSimConfig {
    /// The number of replicas.
    pub nodes: u32,
    /// Number of 5 ms steps before healing.
    pub steps: usize,
    /// Also damages stored messages and makes reads fail.
    pub has_damage: bool,
    /// The consumers are ordered by key.
    pub is_ordered: bool,
    /// Prints each fault and what the nodes log to stderr.
    pub is_traced: bool,
}

/// Statistics of a run with consumers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ConsumerOutcome {
    /// Messages with a PubAck.
    pub published: usize,
    /// Deliveries to all consumers.
    pub deliveries: usize,
    /// Deliveries of a message that the consumer had delivered before.
    pub redeliveries: usize,
    /// Acks that a leader confirmed.
    pub confirmed_acks: usize,
    /// Gets that returned a message.
    pub gets: usize,
    /// Gets that returned an error.
    pub failed_gets: usize,
    /// Times that a node began to lead.
    pub elections: usize,
    /// Process exits.
    pub crashes: usize,
    /// Times that WAL writes began to fail.
    pub write_failures: usize,
    /// Snapshots installed.
    pub snapshots: usize,
    /// Digests that were compared with another replica's.
    pub digests: usize,
    /// Times that a replica's files were damaged.
    pub damaged: usize,
    /// Records that were replaced with a copy.
    pub repaired: usize,
    /// Replicas that could not be repaired by record.
    pub rebuilds: usize,
    /// Messages that were declared lost.
    pub lost: usize,
}

impl ConsumerOutcome {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: Self) {
        self.published += other.published;
        self.deliveries += other.deliveries;
        self.redeliveries += other.redeliveries;
        self.confirmed_acks += other.confirmed_acks;
        self.gets += other.gets;
        self.failed_gets += other.failed_gets;
        self.elections += other.elections;
        self.crashes += other.crashes;
        self.write_failures += other.write_failures;
        self.snapshots += other.snapshots;
        self.digests += other.digests;
        self.damaged += other.damaged;
        self.repaired += other.repaired;
        self.rebuilds += other.rebuilds;
        self.lost += other.lost;
    }
}

/// A node that runs, or the files of one that does not.
#[derive(Debug)]
pub(super) enum Host {
    Up(Box<Node>),
    Down(Box<Storage>),
}

impl Default for Host {
    fn default() -> Self {
        Self::Down(Box::default())
    }
}

impl Host {
    pub(super) fn node(&mut self) -> Option<&mut Node> {
        match self {
            Self::Up(node) => Some(node),
            Self::Down(_) => None,
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Crash,
    PowerFailure,
    PowerFailureInCheckpoint,
    PowerFailureEverywhere,
    Restart,
    Pause,
    Isolate,
    CutOneLink,
    Reconnect,
    FailWalWrites,
    FailBlockWrites,
    RepairDisks,
    TransferLeadership,
}

/// A fault is drawn from here, so the repeated ones are more likely.
const FAULTS: [Fault; 19] = [
    Fault::Crash,
    Fault::PowerFailure,
    Fault::PowerFailureInCheckpoint,
    Fault::PowerFailureEverywhere,
    Fault::Restart,
    Fault::Restart,
    Fault::Restart,
    Fault::Pause,
    Fault::Isolate,
    Fault::CutOneLink,
    Fault::Reconnect,
    Fault::Reconnect,
    Fault::FailWalWrites,
    Fault::FailWalWrites,
    Fault::FailBlockWrites,
    Fault::RepairDisks,
    Fault::RepairDisks,
    Fault::RepairDisks,
    Fault::TransferLeadership,
];

pub(super) struct Cluster {
    pub(super) rng: SimRng,
    pub(super) now_ns: u64,
    pub(super) scenario: Scenario,
    pub(super) hosts: Vec<Host>,
    /// Empty until the group is created.
    initial_voters: Vec<PeerId>,
    /// Carries Raft's packets and the messages of repairs, each after a byte that says which it is.
    network: Network,
    pub(super) clients: Clients,
    is_traced: bool,
}

/// Runs the simulation with consumers for one seed.
pub fn simulate_consumers(seed: u64, config: ConsumerSimConfig) -> Result<ConsumerOutcome, Failure> {
    let fail = |step: usize| move |message: String| Failure { seed, step, message };
    let mut cluster = Cluster::new(seed, config).map_err(fail(0))?;
    cluster.bootstrap().map_err(fail(0))?;
    let rng = &mut cluster.rng;
    let fault_interval = [30, 100, 300][rng.below(3)];
    cluster.network.faults =
        NetworkFaults { lost: rng.below(3) * 2, duplicated: rng.below(10), delayed: rng.below(10) };
    for step in 1..=config.steps {
        if cluster.rng.below(fault_interval) == 0 {
            cluster.inject_fault().map_err(fail(step))?;
        }
        if cluster.rng.below(DAMAGE_INTERVAL) == 0 {
            cluster.inject_damage();
        }
        cluster.run_maintenance();
        cluster.step_with_load().map_err(fail(step))?;
    }
    cluster.heal().map_err(fail(config.steps))?;
    let Clients { history, outcome, .. } = cluster.clients;
    Ok(ConsumerOutcome { digests: history.digests_compared, lost: history.lost_count(), ..outcome })
}

impl Cluster {
    fn new(seed: u64, config: ConsumerSimConfig) -> Result<Self, String> {
        let mut rng = SimRng::new(seed);
        let mut scenario = Scenario::random(config.has_damage, &mut rng)?;
        if config.is_ordered {
            scenario.order_by_key();
        }
        Ok(Self {
            clients: Clients::new(&scenario, SimRng::new(rng.bits())),
            rng,
            now_ns: 1000 * MS,
            scenario,
            initial_voters: Vec::new(),
            hosts: (0..config.nodes).map(|_| Host::default()).collect(),
            network: Network::new(NetworkFaults { lost: 0, duplicated: 0, delayed: 0 }),
            is_traced: config.is_traced,
        })
    }

    pub(super) fn trace(&self, event: std::fmt::Arguments<'_>) {
        if self.is_traced {
            eprintln!("{} ms: {event}", self.now_ns / MS);
        }
    }

    fn nodes(&mut self) -> impl Iterator<Item = &mut Node> {
        self.hosts.iter_mut().filter_map(Host::node)
    }

    pub(super) fn leader(&mut self) -> Result<&mut Node, String> {
        self.nodes().find(|node| node.is_leader()).ok_or_else(|| "there is no leader".into())
    }

    /// Creates the stream and its consumers, before any fault or message.
    fn bootstrap(&mut self) -> Result<(), String> {
        self.trace(format_args!("{:?}", self.scenario));
        self.start_all()?;
        self.initial_voters = self.nodes().map(|node| node.raft.peer_id()).collect();
        self.start_all()?;
        let consumers = self.scenario.consumers.clone();
        self.run_until(Self::step, |cluster| {
            let now_ns = cluster.now_ns;
            let leader = cluster.leader()?;
            let Some(spec) = consumers.get(leader.stream.total_consumers()) else { return Ok(()) };
            let wall_ns = leader.wall_ns(now_ns);
            leader.update(now_ns, |stream, out| stream.submit_command(spec.create_command(), 1, wall_ns, out));
            Err(format!("consumer {} does not exist", spec.name))
        })
    }

    /// Steps until `check` passes, and returns its last error if it never does.
    fn run_until(
        &mut self,
        step: fn(&mut Self) -> Result<(), String>,
        mut check: impl FnMut(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        const STEPS_PER_CHECK: usize = 20;
        for _ in 0..WAIT_STEPS / STEPS_PER_CHECK {
            (0..STEPS_PER_CHECK).try_for_each(|_| step(self))?;
            if check(self).is_ok() {
                return Ok(());
            }
        }
        check(self)
    }

    fn start(&mut self, at: usize) -> Result<(), String> {
        self.hosts[at] = match std::mem::take(&mut self.hosts[at]) {
            Host::Down(storage) => {
                let started = Node::start(at as u32 + 1, *storage, &self.scenario, self.now_ns, &mut self.rng);
                Host::Up(Box::new(started.map_err(|error| format!("node {} does not start: {error}", at + 1))?))
            }
            running => running,
        };
        // A node that crashed before its first WAL write does not know the group.
        let node = self.hosts[at].node().filter(|node| node.raft.status(GROUP, self.now_ns).is_none());
        if let Some(node) = node.filter(|_| !self.initial_voters.is_empty()) {
            node.raft.create(GROUP, &self.initial_voters, self.now_ns);
        }
        Ok(())
    }

    fn start_all(&mut self) -> Result<(), String> {
        (0..self.hosts.len()).try_for_each(|at| self.start(at))
    }

    fn crash(&mut self, at: usize, loses_power: bool) {
        let mut storage = match std::mem::take(&mut self.hosts[at]) {
            Host::Up(node) => Box::new(node.kill()),
            Host::Down(storage) => storage,
        };
        if loses_power {
            storage.wal.lose_power(&mut self.rng);
            storage.blocks.lose_power(&mut self.rng);
        }
        self.hosts[at] = Host::Down(storage);
        self.clients.outcome.crashes += 1;
    }

    fn step_with_load(&mut self) -> Result<(), String> {
        self.clients.generate_load(self.now_ns);
        while let Some(request) = self.clients.take_arrived(self.now_ns) {
            self.route(request);
        }
        self.step()
    }

    /// Passes a get to one readable replica, and another request to the nodes that believe they lead.
    fn route(&mut self, request: Request) {
        let is_get = request.kind == InboundKind::DirectGet;
        let is_subscribed = |node: &&mut Node| if is_get { node.raft.is_readable(GROUP) } else { node.is_leader() };
        let mut subscribers: Vec<&mut Node> =
            self.hosts.iter_mut().filter_map(Host::node).filter(is_subscribed).collect();
        // A client of a partitioned node reaches only that one.
        if !subscribers.is_empty() && (is_get || self.rng.percent(50)) {
            subscribers = vec![subscribers.swap_remove(self.rng.below(subscribers.len()))];
        }
        subscribers.into_iter().for_each(|node| node.inbox.push(request.clone()));
    }

    /// Delivers packets and runs one iteration on each node.
    fn step(&mut self) -> Result<(), String> {
        self.now_ns += STEP_NS;
        let now_ns = self.now_ns;
        while let Some(packet) = self.network.receive(now_ns) {
            match self.hosts[packet.to as usize - 1].node() {
                Some(node) if node.paused_until_ns > now_ns => self.network.hold(packet, node.paused_until_ns),
                Some(node) if packet.bytes[0] == RAFT => node.raft.step(&packet.bytes[1..], now_ns),
                Some(node) => node.receive_repair_message(packet.from, &packet.bytes[1..]),
                None => {}
            }
        }
        for at in 0..self.hosts.len() {
            let Some(node) = self.hosts[at].node().filter(|node| node.paused_until_ns <= now_ns) else { continue };
            let (from, packets) = (at as u32 + 1, node.run_once(now_ns, &mut self.clients));
            let (repair_messages, log) = (std::mem::take(&mut node.repair_messages), std::mem::take(&mut node.log));
            log.iter().for_each(|line| self.trace(format_args!("node {from}: {line}")));
            let packets = packets.map_err(|error| format!("node {from} at {} ms: {error}", now_ns / MS))?;
            for (kind, messages) in [(RAFT, packets), (REPAIR, repair_messages)] {
                for (to, body) in messages {
                    self.network.send(Packet { from, to, bytes: [&[kind], &body[..]].concat() }, now_ns, &mut self.rng);
                }
            }
        }
        self.grant_rebuild()
    }

    /// Randomly checkpoints a replica, or has the leader compare a range of messages and the consumers.
    fn run_maintenance(&mut self) {
        let (at, action, now_ns) = (self.rng.below(self.hosts.len()), self.rng.below(100), self.now_ns);
        let from = self.rng.below(self.clients.history.last_published() as usize + 1) as u64;
        match self.hosts[at].node().filter(|node| node.paused_until_ns <= now_ns) {
            Some(node) if action < 3 => node.checkpoint(now_ns),
            Some(node) if action == 3 && node.is_leader() => {
                node.update(now_ns, |stream, effects| stream.request_digest(from, effects))
            }
            _ => {}
        }
    }

    fn inject_fault(&mut self) -> Result<(), String> {
        let (count, now_ns) = (self.hosts.len(), self.now_ns);
        let leader = self.hosts.iter_mut().position(|host| host.node().is_some_and(|node| node.is_leader()));
        let at = leader.filter(|_| self.rng.percent(50)).unwrap_or_else(|| self.rng.below(count));
        let (id, other) = (at as u32 + 1, self.rng.below(count) as u32 + 1);
        let fault = FAULTS[self.rng.below(FAULTS.len())];
        self.trace(format_args!("{fault:?}, node {id}"));
        match (fault, self.hosts[at].node()) {
            (Fault::Crash, _) => self.crash(at, false),
            (Fault::PowerFailure, _) => self.crash(at, true),
            (Fault::PowerFailureInCheckpoint, Some(node)) => {
                node.blocks.crash_after(self.rng.below(8));
                node.checkpoint(now_ns);
                self.crash(at, true);
            }
            (Fault::PowerFailureEverywhere, _) => {
                (0..count).for_each(|at| self.crash(at, true));
                self.start_all()?;
            }
            (Fault::Restart, _) => self.start_all()?,
            (Fault::Pause, Some(node)) => node.paused_until_ns = now_ns + self.rng.below(4000) as u64 * MS,
            (Fault::Isolate, _) => {
                self.network.partitions = (1..=count as u32).flat_map(|other| [(id, other), (other, id)]).collect()
            }
            (Fault::CutOneLink, _) => self.network.partitions.push((other, id)),
            (Fault::Reconnect, _) => self.network.partitions.clear(),
            (Fault::FailWalWrites, Some(node)) => {
                let errors = [FileError::Full, FileError::Other("input/output error".into())];
                node.raft.files().fault = errors.into_iter().nth(self.rng.below(2));
            }
            (Fault::FailBlockWrites, Some(node)) => node.blocks.fail_writes(StorageError::Full),
            (Fault::RepairDisks, _) => self.repair_disks(),
            (Fault::TransferLeadership, Some(node)) => node.transfer_leadership(other, now_ns),
            (_, None) => {}
        }
        Ok(())
    }

    fn repair_disks(&mut self) {
        for node in self.nodes() {
            node.raft.files().fault = None;
            node.blocks.clear_faults();
        }
    }

    /// Ends all faults, and checks that the consumers finish their work and that the replicas are equal.
    fn heal(&mut self) -> Result<(), String> {
        self.trace(format_args!("healing"));
        self.network.partitions.clear();
        self.network.faults = NetworkFaults { lost: 0, duplicated: 0, delayed: 0 };
        self.start_all()?;
        self.repair_disks();
        self.nodes().for_each(|node| node.raft.files().end_stalls());
        self.clients.drain();
        self.run_until(Self::step_with_load, Self::check_drained)?;
        let healed_at = self.leader()?.stream.applied();
        self.run_until(Self::step, |cluster| cluster.check_equal_since(healed_at))?;
        // A repair must be durable, and no cache may hide damage.
        let now_ns = self.now_ns;
        self.nodes().for_each(|node| node.checkpoint(now_ns));
        (0..self.hosts.len()).for_each(|at| self.crash(at, true));
        self.start_all()?;
        self.run_until(Self::step, |cluster| match cluster.nodes().all(|node| node.raft.is_readable(GROUP)) {
            true => Ok(()),
            false => Err("a replica is not readable after a restart".into()),
        })?;
        self.read_everything()
    }

    fn check_drained(&mut self) -> Result<(), String> {
        self.clients.history.check_all_consumed()?;
        let (now_ns, removes_acked) = (self.now_ns, self.scenario.removes_acked());
        let leader = self.leader()?;
        let views = match leader.stream.query(Query::Consumers { names: None, at_once: false }, leader.wall_ns(now_ns))
        {
            Ok(QueryReply::Consumers(views)) => views,
            other => return Err(format!("the consumers cannot be listed: {other:?}")),
        };
        if let Some(view) = views.iter().find(|view| view.num_pending != 0 || view.num_ack_pending != 0) {
            return Err(format!("a consumer does not finish: {view:?}"));
        }
        match leader.stream.messages() {
            left if left > 0 && removes_acked => Err(format!("{left} messages remain after all acks")),
            _ => Ok(()),
        }
    }

    /// Checks that every replica has hashed all its messages after entry `index`. `History` compares the hashes.
    fn check_equal_since(&mut self, index: u64) -> Result<(), String> {
        let now_ns = self.now_ns;
        let digests: Vec<_> = self.nodes().map(|node| node.stream.digest()).collect();
        let is_complete = digests[0]
            .is_some_and(|digest| digest.entry > index && digest.from == 0 && digest.is_last && digest.is_complete);
        let needs_repair = self.nodes().any(|node| node.stream.needs_repair());
        if is_complete && !needs_repair && digests.iter().all(|digest| *digest == digests[0]) {
            return Ok(());
        }
        self.leader()?.update(now_ns, |stream, effects| stream.request_digest(0, effects));
        let describe = |node: &mut Node| {
            let (digest, needs_repair) = (node.stream.digest(), node.stream.needs_repair());
            format!("\n  {digest:?}, needs repair: {needs_repair}, {:?}", node.raft.status(GROUP, now_ns))
        };
        Err(format!("the replicas do not reach the same digest:{}", self.nodes().map(describe).collect::<String>()))
    }

    /// Gets every message that has a PubAck from every replica.
    fn read_everything(&mut self) -> Result<(), String> {
        let history = &self.clients.history;
        let published = (1..=history.last_published()).filter(|seq| history.is_published(*seq));
        let gets: Vec<Request> = published.map(Request::get).collect();
        let expected = self.clients.answered_gets + gets.len() * self.hosts.len();
        self.nodes().for_each(|node| node.inbox.extend(gets.iter().cloned()));
        self.run_until(Self::step, |cluster| match expected.saturating_sub(cluster.clients.answered_gets) {
            0 => Ok(()),
            missing => Err(format!("{missing} gets fail on healthy replicas")),
        })
    }
}
