//! `natsfleet-sim-raft --runs N [--seed S]`: runs N Raft simulations with consecutive seeds, or reproduces one.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::process::ExitCode;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use natsfleet_sim::raft::{
    simulate, simulate_consumers, simulate_operator, simulate_sync_intervals, ConsumerOutcome, ConsumerSimConfig,
    Failure, Outcome, SimConfig,
};
use natsfleet_sim::replay::{simulate_replay, ReplayOutcome};

const USAGE: &str =
    "usage: natsfleet-sim-raft [--runs N] [--seed S] [--nodes 1|3|5] [--steps N] [--whole 0|1] [--reads 0|1] [--background 0|1] [--trace GROUP] [--operator 0|1] [--intervals 0|1] [--consumers 0|1] [--damage 0|1] [--ordered 0|1] [--replay 0|1]";
/// The default number of steps before healing.
const RAFT_STEPS: usize = 5000;
const CONSUMER_STEPS: usize = 3000;
const REPLAY_STEPS: usize = 300;
/// The remaining seeds are skipped after this many failures.
const FAILURES_MAX: usize = 10;

struct Options {
    runs: u64,
    seed: Option<u64>,
    /// 0 alternates between 3 and 5. 1 is only for `consumers`.
    nodes: u32,
    steps: Option<usize>,
    real_streams: bool,
    replica_reads: bool,
    background_writes: bool,
    operator: bool,
    sync_intervals: bool,
    consumers: bool,
    replay: bool,
    /// Only for `consumers`.
    has_damage: bool,
    is_ordered: bool,
    traced: Option<u32>,
}

fn parse_args(args: &[String]) -> Option<Options> {
    let mut options = Options {
        runs: 1,
        seed: None,
        nodes: 0,
        steps: None,
        real_streams: true,
        replica_reads: true,
        background_writes: true,
        operator: false,
        sync_intervals: false,
        consumers: false,
        replay: false,
        has_damage: true,
        is_ordered: false,
        traced: None,
    };
    for pair in args.chunks(2) {
        let value: u64 = pair.get(1)?.parse().ok()?;
        match pair.first()?.as_str() {
            "--runs" => options.runs = value,
            "--seed" => options.seed = Some(value),
            "--nodes" if matches!(value, 1 | 3 | 5) => options.nodes = value as u32,
            "--steps" => options.steps = Some(value as usize),
            "--whole" if value < 2 => options.real_streams = value == 1,
            "--operator" if value < 2 => options.operator = value == 1,
            "--intervals" if value < 2 => options.sync_intervals = value == 1,
            "--consumers" if value < 2 => options.consumers = value == 1,
            "--replay" if value < 2 => options.replay = value == 1,
            "--damage" if value < 2 => options.has_damage = value == 1,
            "--ordered" if value < 2 => options.is_ordered = value == 1,
            "--reads" if value < 2 => options.replica_reads = value == 1,
            "--background" if value < 2 => options.background_writes = value == 1,
            "--trace" => options.traced = Some(value as u32),
            _ => return None,
        }
    }
    (options.nodes != 1 || options.consumers).then_some(options)
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let Some(options) = parse_args(&args) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    let Options { real_streams, replica_reads, background_writes, has_damage, is_ordered, traced, .. } = options;
    if options.consumers {
        let (steps, is_traced) = (options.steps.unwrap_or(CONSUMER_STEPS), traced.is_some());
        let run = |seed, nodes| {
            simulate_consumers(seed, ConsumerSimConfig { nodes, steps, has_damage, is_ordered, is_traced })
        };
        run_seeds(
            &options,
            &format!(
                "--steps {steps} --consumers 1 --damage {} --ordered {}",
                u8::from(has_damage),
                u8::from(is_ordered)
            ),
            run,
            ConsumerOutcome::add,
        )
    } else if options.replay {
        let steps = options.steps.unwrap_or(REPLAY_STEPS);
        let run = |seed, _| simulate_replay(seed, steps, traced.is_some());
        run_seeds(&options, &format!("--steps {steps} --replay 1"), run, ReplayOutcome::add)
    } else if options.sync_intervals {
        run_seeds(&options, "--intervals 1", |seed, _| simulate_sync_intervals(seed), Outcome::add)
    } else if options.operator {
        run_seeds(&options, "--operator 1", |seed, _| simulate_operator(seed), Outcome::add)
    } else {
        let steps = options.steps.unwrap_or(RAFT_STEPS);
        let config = SimConfig { nodes: 0, steps, real_streams, replica_reads, background_writes, traced };
        let [whole, reads, background] = [real_streams, replica_reads, background_writes].map(u8::from);
        let flags = format!("--steps {steps} --whole {whole} --reads {reads} --background {background}");
        run_seeds(&options, &flags, |seed, nodes| simulate(seed, SimConfig { nodes, ..config }), Outcome::add)
    }
}

/// Calls `run` with each seed and its cluster size, and prints the sum of the outcomes. `flags` reproduce a run.
fn run_seeds<T: Debug + Default>(
    options: &Options,
    flags: &str,
    run: impl Fn(u64, u32) -> Result<T, Failure> + RefUnwindSafe,
    add: fn(&mut T, T),
) -> ExitCode {
    let random_seed = SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |since| since.as_nanos() as u64 >> 10);
    let first = options.seed.unwrap_or(random_seed);
    let (started, mut sum, mut runs, mut failed) = (Instant::now(), T::default(), 0, 0);
    while runs < options.runs && failed < FAILURES_MAX {
        let seed = first + runs;
        runs += 1;
        let nodes = if options.nodes > 0 { options.nodes } else { 3 + 2 * (seed % 2) as u32 };
        let failure = match std::panic::catch_unwind(|| run(seed, nodes)) {
            Ok(Ok(outcome)) => {
                add(&mut sum, outcome);
                continue;
            }
            Ok(Err(failure)) => failure.to_string(),
            Err(_) => format!("seed {seed}: panic"),
        };
        eprintln!("{failure}\nreproduce with: natsfleet-sim-raft --seed {seed} --nodes {nodes} {flags}");
        failed += 1;
    }
    println!("{runs} runs from seed {first} in {:.1} s, {failed} failed: {sum:?}", started.elapsed().as_secs_f64());
    if failed > 0 {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    }
}
