//! Runs the engine simulation and compares the engine with the model after every step.

use std::collections::BTreeMap;
use std::fmt;

use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::monitoring::{Traffic, Violation};
use natsfleet_core::protocol::errors::CloseReason;

use crate::model::Model;
use crate::operations::Workload;
use crate::output::Frame;
use crate::rng::SimRng;
use crate::socket::SimSocket;

/// The kind, subject and queue group.
type ReportedViolation = (Violation, Vec<u8>, Vec<u8>);

mod clients;
mod comparison;
mod control_plane;

/// Parameters of a run.
#[derive(Debug, Clone, Copy)]
pub struct SimConfig {
    /// Maximum concurrent clients.
    pub clients: usize,
    /// Number of steps.
    pub steps: usize,
}

/// Statistics of a run.
#[derive(Debug, Clone, Copy, Default)]
pub struct Outcome {
    /// Operations of clients that the engine processed.
    pub operations: u64,
    /// Messages that were delivered.
    pub deliveries: u64,
    /// Connections closed as slow consumers.
    pub slow_consumers: u64,
    /// Total connections opened.
    pub connections: u64,
}

/// A mismatch between engine and model.
#[derive(Debug)]
pub struct Failure {
    /// Seed of the run.
    pub seed: u64,
    /// Step at which it was detected.
    pub step: usize,
    /// Description of the mismatch.
    pub message: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {} step {}: {}", self.seed, self.step, self.message)
    }
}

const ACCOUNTS: u32 = 2;
const PING_INTERVAL_NS: u64 = 1_000_000_000;
const INTERNAL: u64 = 0;

type CheckResult = Result<(), String>;

/// The engine's report of a closed connection.
#[derive(Debug, Clone, Copy)]
struct ClosedConnection {
    reason: CloseReason,
    traffic: Traffic,
    subs: u32,
}

struct World {
    rng: SimRng,
    engine: Engine,
    model: Model,
    sockets: BTreeMap<u64, SimSocket>,
    settings: Settings,
    workload: Workload,
    /// Messages to the control plane not yet compared with the model.
    internal_frames: Vec<Frame>,
    violations: Vec<ReportedViolation>,
    /// Those that have been compared, by client ID.
    reported_violations: BTreeMap<u64, Vec<ReportedViolation>>,
    closed: BTreeMap<u64, ClosedConnection>,
    pending_connects: Vec<u64>,
    now_ns: u64,
    next_cid: u64,
    next_number: u64,
    next_tag: u64,
    closed_traffic: Traffic,
    closed_slow: u64,
    closed_stale: u64,
    outcome: Outcome,
}

/// Runs one seed to its end.
pub fn simulate(seed: u64, config: SimConfig) -> Result<Outcome, Failure> {
    let mut world = World::new(seed);
    for step in 0..config.steps {
        world.step(config).map_err(|message| Failure { seed, step, message })?;
    }
    world.finish().map_err(|message| Failure { seed, step: config.steps, message })?;
    Ok(world.outcome)
}

fn ensure(condition: bool, message: impl FnOnce() -> String) -> CheckResult {
    if condition {
        Ok(())
    } else {
        Err(message())
    }
}

fn add(sum: &mut Traffic, part: Traffic) {
    sum.in_msgs += part.in_msgs;
    sum.in_bytes += part.in_bytes;
    sum.out_msgs += part.out_msgs;
    sum.out_bytes += part.out_bytes;
}

impl World {
    /// Half of the runs test slow consumers, with small limits and one operation per feed so that the moment of closing
    /// is known. The others feed many operations at once.
    fn new(seed: u64) -> Self {
        let mut rng = SimRng::new(seed);
        let tight_limits = rng.percent(50);
        let settings = Settings {
            control_line_max: 512,
            pending_max: if tight_limits { rng.between(2_000, 20_000) } else { 64 << 20 },
            pending_total_max: if rng.percent(50) { rng.between(10_000, 100_000) } else { 1 << 30 },
            write_deadline_ns: 5_000_000_000,
            ping_max: 2,
            ..Settings::default()
        };
        let mut engine = Engine::new(settings.clone(), rng.bits());
        for account in 0..ACCOUNTS {
            engine.install_account(account, None);
        }
        let invalid_permille = if rng.percent(50) { 0 } else { 10 };
        let payload_max = if tight_limits { 3_000 } else { rng.between(100, 20_000) };
        Self {
            workload: Workload { numbered: !tight_limits, payload_max, invalid_permille },
            rng,
            engine,
            model: Model::default(),
            sockets: BTreeMap::new(),
            settings,
            internal_frames: Vec::new(),
            violations: Vec::new(),
            reported_violations: BTreeMap::new(),
            closed: BTreeMap::new(),
            pending_connects: Vec::new(),
            now_ns: 1_000,
            next_cid: 1,
            next_number: 0,
            next_tag: 1,
            closed_traffic: Traffic::default(),
            closed_slow: 0,
            closed_stale: 0,
            outcome: Outcome::default(),
        }
    }

    fn has_tight_limits(&self) -> bool {
        !self.workload.numbered
    }

    fn step(&mut self, config: SimConfig) -> CheckResult {
        self.now_ns += self.rng.below(1_000_000) as u64;
        match self.rng.below(100) {
            0..3 if self.sockets.len() < config.clients => self.open(),
            0..70 => self.send_operations()?,
            70..85 => self.read()?,
            85..88 => self.handle_connect()?,
            88..91 => self.advance_time()?,
            91..93 => self.disconnect_random()?,
            93..95 if self.rng.percent(40) => self.change_imports(),
            93..95 => self.command()?,
            95..97 => self.subscribe_internal(),
            _ => self.publish_internal()?,
        }
        if self.sockets.len() < 2 {
            self.open();
        }
        self.compare_stats()
    }

    fn random_cid(&mut self, predicate: impl Fn(&SimSocket) -> bool) -> Option<u64> {
        let cids: Vec<u64> = self.sockets.iter().filter(|(_, socket)| predicate(socket)).map(|(&cid, _)| cid).collect();
        (!cids.is_empty()).then(|| cids[self.rng.below(cids.len())])
    }

    /// Disconnects all clients and checks that nothing leaked.
    fn finish(&mut self) -> CheckResult {
        while let Some(&cid) = self.sockets.keys().next() {
            self.disconnect(cid)?;
        }
        while let Some((_, sub)) = self.model.internal.pop() {
            self.engine.unsubscribe_internal(String::from_utf8_lossy(&sub.sid).parse().unwrap_or(0));
        }
        self.compare_stats()?;
        let totals = self.engine.totals();
        ensure((totals.conns, totals.subs, totals.backlog_bytes) == (0, 0, 0), || format!("leaked: {totals:?}"))?;
        ensure(
            self.engine.account_views().iter().all(|view| view.connections == 0 && view.sublist.subscriptions == 0),
            || format!("leaked: {:?}", self.engine.account_views()),
        )
    }
}

fn is_slow(reason: CloseReason) -> bool {
    matches!(reason, CloseReason::SlowConsumerPendingBytes | CloseReason::SlowConsumerWriteDeadline)
}
