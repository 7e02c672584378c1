//! `natsfleet-sim --seconds N [--seed S]`: runs new seeds for N seconds, or reproduces one seed.

use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use natsfleet_sim::{simulate, Outcome, SimConfig};

const USAGE: &str = "usage: natsfleet-sim [--seconds N] [--seed S] [--clients N] [--steps N]";

struct Options {
    seconds: u64,
    seed: Option<u64>,
    config: SimConfig,
}

fn parse_args(args: &[String]) -> Option<Options> {
    let mut options = Options { seconds: 10, seed: None, config: SimConfig { clients: 12, steps: 400 } };
    for pair in args.chunks(2) {
        let value: u64 = pair.get(1)?.parse().ok()?;
        match pair.first()?.as_str() {
            "--seconds" => options.seconds = value,
            "--seed" => options.seed = Some(value),
            "--clients" => options.config.clients = value as usize,
            "--steps" => options.config.steps = value as usize,
            _ => return None,
        }
    }
    Some(options)
}

/// Runs one seed. An engine panic is reported as an error with the seed.
fn run(seed: u64, config: SimConfig) -> Result<Outcome, String> {
    let outcome = std::panic::catch_unwind(|| simulate(seed, config));
    match outcome {
        Ok(Ok(outcome)) => Ok(outcome),
        Ok(Err(failure)) => Err(failure.to_string()),
        Err(_) => Err(format!("seed {seed}: panic")),
    }
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let Some(options) = parse_args(&args) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    let first = SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |since| since.as_nanos() as u64 >> 10);
    let end = Instant::now() + Duration::from_secs(options.seconds);
    let (mut runs, mut sum) = (0u64, Outcome::default());
    loop {
        let seed = options.seed.unwrap_or(first.wrapping_add(runs));
        match run(seed, options.config) {
            Ok(outcome) => {
                sum.operations += outcome.operations;
                sum.deliveries += outcome.deliveries;
                sum.slow_consumers += outcome.slow_consumers;
                sum.connections += outcome.connections;
            }
            Err(text) => {
                let SimConfig { clients, steps } = options.config;
                eprintln!("{text}\nreproduce with: natsfleet-sim --seed {seed} --clients {clients} --steps {steps}");
                return ExitCode::FAILURE;
            }
        }
        runs += 1;
        if options.seed.is_some() || Instant::now() >= end {
            println!("{runs} runs from seed {}: {sum:?}", options.seed.unwrap_or(first));
            return ExitCode::SUCCESS;
        }
    }
}
