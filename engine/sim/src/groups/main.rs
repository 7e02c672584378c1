//! `natsfleet-sim-groups --runs N [--seed S]`: so many runs from a seed on, or that one run again.

use std::process::ExitCode;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use natsfleet_sim::groups::{simulate, simulate_operator, Outcome, Size};

const USAGE: &str =
    "usage: natsfleet-sim-groups [--runs N] [--seed S] [--nodes 3|5] [--steps N] [--whole 0|1] [--trace GROUP] [--operator 0|1]";

struct Wanted {
    runs: u64,
    seed: Option<u64>,
    /// 0: by turns.
    nodes: u32,
    steps: usize,
    whole: bool,
    operator: bool,
    traced: Option<u32>,
}

fn wanted(words: &[String]) -> Option<Wanted> {
    let mut wanted = Wanted { runs: 1, seed: None, nodes: 0, steps: 5000, whole: true, operator: false, traced: None };
    for pair in words.chunks(2) {
        let value: u64 = pair.get(1)?.parse().ok()?;
        match pair.first()?.as_str() {
            "--runs" => wanted.runs = value,
            "--seed" => wanted.seed = Some(value),
            "--nodes" if value == 3 || value == 5 => wanted.nodes = value as u32,
            "--steps" => wanted.steps = value as usize,
            "--whole" if value < 2 => wanted.whole = value == 1,
            "--operator" if value < 2 => wanted.operator = value == 1,
            "--trace" => wanted.traced = Some(value as u32),
            _ => return None,
        }
    }
    Some(wanted)
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let Some(wanted) = wanted(&words) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    let fresh = SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |since| since.as_nanos() as u64 >> 10);
    let first = wanted.seed.unwrap_or(fresh);
    let (begun, mut sum, mut failed) = (Instant::now(), Outcome::default(), 0);
    for seed in first..first + wanted.runs {
        let nodes = if wanted.nodes > 0 { wanted.nodes } else { 3 + 2 * (seed % 2) as u32 };
        let size = Size { nodes, steps: wanted.steps, whole: wanted.whole, traced: wanted.traced };
        let failure =
            match std::panic::catch_unwind(
                || if wanted.operator { simulate_operator(seed) } else { simulate(seed, size) },
            ) {
                Ok(Ok(outcome)) => {
                    sum.add(outcome);
                    continue;
                }
                Ok(Err(failure)) => failure.to_string(),
                Err(_) => format!("seed {seed}: panic"),
            };
        let (steps, whole) = (size.steps, u8::from(size.whole));
        let again = format!(
            "--seed {seed} --nodes {nodes} --steps {steps} --whole {whole} --operator {}",
            u8::from(wanted.operator)
        );
        eprintln!("{failure}\nagain with: natsfleet-sim-groups {again}");
        failed += 1;
        if failed >= 10 {
            break;
        }
    }
    println!(
        "{} runs from seed {first} in {:.1} s, {failed} failed: {sum:?}",
        wanted.runs,
        begun.elapsed().as_secs_f64()
    );
    if failed > 0 {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    }
}
