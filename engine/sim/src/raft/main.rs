//! `natsfleet-sim-raft --runs N [--seed S]`: runs N Raft simulations with consecutive seeds, or reproduces one.

use std::process::ExitCode;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use natsfleet_sim::raft::{simulate, simulate_operator, Outcome, SimConfig};

const USAGE: &str =
    "usage: natsfleet-sim-raft [--runs N] [--seed S] [--nodes 3|5] [--steps N] [--whole 0|1] [--reads 0|1] [--background 0|1] [--trace GROUP] [--operator 0|1]";

struct Options {
    runs: u64,
    seed: Option<u64>,
    /// 0 alternates between 3 and 5.
    nodes: u32,
    steps: usize,
    real_streams: bool,
    replica_reads: bool,
    background_writes: bool,
    operator: bool,
    traced: Option<u32>,
}

fn parse_args(args: &[String]) -> Option<Options> {
    let mut options = Options {
        runs: 1,
        seed: None,
        nodes: 0,
        steps: 5000,
        real_streams: true,
        replica_reads: true,
        background_writes: true,
        operator: false,
        traced: None,
    };
    for pair in args.chunks(2) {
        let value: u64 = pair.get(1)?.parse().ok()?;
        match pair.first()?.as_str() {
            "--runs" => options.runs = value,
            "--seed" => options.seed = Some(value),
            "--nodes" if value == 3 || value == 5 => options.nodes = value as u32,
            "--steps" => options.steps = value as usize,
            "--whole" if value < 2 => options.real_streams = value == 1,
            "--operator" if value < 2 => options.operator = value == 1,
            "--reads" if value < 2 => options.replica_reads = value == 1,
            "--background" if value < 2 => options.background_writes = value == 1,
            "--trace" => options.traced = Some(value as u32),
            _ => return None,
        }
    }
    Some(options)
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let Some(options) = parse_args(&args) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    let random_seed = SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |since| since.as_nanos() as u64 >> 10);
    let first = options.seed.unwrap_or(random_seed);
    let (started, mut sum, mut failed) = (Instant::now(), Outcome::default(), 0);
    for seed in first..first + options.runs {
        let nodes = if options.nodes > 0 { options.nodes } else { 3 + 2 * (seed % 2) as u32 };
        let config = SimConfig {
            nodes,
            steps: options.steps,
            real_streams: options.real_streams,
            replica_reads: options.replica_reads,
            background_writes: options.background_writes,
            traced: options.traced,
        };
        let failure = match std::panic::catch_unwind(|| {
            if options.operator {
                simulate_operator(seed)
            } else {
                simulate(seed, config)
            }
        }) {
            Ok(Ok(outcome)) => {
                sum.add(outcome);
                continue;
            }
            Ok(Err(failure)) => failure.to_string(),
            Err(_) => format!("seed {seed}: panic"),
        };
        let (steps, real_streams) = (config.steps, u8::from(config.real_streams));
        let flags = format!(
            "--seed {seed} --nodes {nodes} --steps {steps} --whole {real_streams} --reads {} --background {} --operator {}",
            u8::from(config.replica_reads),
            u8::from(config.background_writes),
            u8::from(options.operator)
        );
        eprintln!("{failure}\nreproduce with: natsfleet-sim-raft {flags}");
        failed += 1;
        if failed >= 10 {
            break;
        }
    }
    println!(
        "{} runs from seed {first} in {:.1} s, {failed} failed: {sum:?}",
        options.runs,
        started.elapsed().as_secs_f64()
    );
    if failed > 0 {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    }
}
