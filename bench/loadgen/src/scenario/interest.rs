//! Interest propagation: how fast one server learns that many subscriptions were added to, then removed from, another.
//!
//! Interest is probed with requests, which get "no responders" if there is none. A sample of subjects, including the
//! last one subscribed, is probed twice, so that no propagation order is assumed.

use std::thread;
use std::time::{Duration, Instant};

use super::probe::{self, Prober};
use super::{CpuMeter, STALL_LIMIT};
use crate::burst::{number_width, numbered};
use crate::connection::{Connection, Endpoints};
use crate::failure::{Failure, Result};
use crate::report::Report;
use crate::wire;

const PREFIX: &str = "bench.interest.";
const SAMPLES: usize = 64;
/// Delay between probes.
const PAUSE: Duration = Duration::from_millis(1);

/// Adds `count` subscriptions on the far server, then disconnects, and times both changes at the near server.
pub fn run(endpoints: &Endpoints, count: usize, pids: &[u32]) -> Result<Report> {
    probe::wait_for_interest(&endpoints.near, &endpoints.far)?;
    let mut prober = Prober::open(&endpoints.near)?;
    let mut owner = Connection::connect(&endpoints.far, "subscriber")?;
    let width = number_width(count);
    let subject = |number: usize| numbered(PREFIX, number, width);
    let lines: String = (0..count).map(|number| wire::subscribe(&subject(number), None, number + 1)).collect();
    let samples: Vec<String> =
        (0..SAMPLES.min(count)).map(|at| subject(count - 1 - at * count / SAMPLES.min(count))).collect();

    let meter = CpuMeter::start(pids)?;
    let begin = Instant::now();
    owner.send_all(lines.as_bytes())?;
    let probes = wait_until(&mut prober, &samples, true)?;
    let appeared = begin.elapsed();
    let begin = Instant::now();
    drop(owner);
    let probes = probes + wait_until(&mut prober, &samples, false)?;
    let removed = begin.elapsed();

    let mut report = Report::new();
    meter.finish(&mut report)?;
    let seconds = (appeared + removed).as_secs_f64();
    report
        .number("seconds", seconds)
        .count("messages", 2 * count as u64)
        .number("per_second", 2.0 * count as f64 / seconds)
        .number("appear_ms", appeared.as_secs_f64() * 1e3)
        .number("vanish_ms", removed.as_secs_f64() * 1e3)
        .number("settle_ms", seconds * 1e3)
        .count("questions", probes)
        .count("lost", 0);
    Ok(report)
}

/// Probes until the interest in all samples equals `expected`. Returns the number of probes.
fn wait_until(prober: &mut Prober, samples: &[String], expected: bool) -> Result<u64> {
    let begin = Instant::now();
    let mut probes = 0;
    for subject in samples.iter().chain(samples) {
        loop {
            probes += 1;
            if prober.has_responders(subject)? == expected {
                break;
            }
            if begin.elapsed() > STALL_LIMIT * 3 {
                let state = if expected { "unknown" } else { "still subscribed" };
                return Err(Failure::Protocol(format!("{subject} is {state} after {:?}", begin.elapsed())));
            }
            thread::sleep(PAUSE);
        }
    }
    Ok(probes)
}
