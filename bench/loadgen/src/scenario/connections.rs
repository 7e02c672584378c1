//! Connection cost: memory per idle connection, and connect rate.

use std::thread;
use std::time::{Duration, Instant};

use super::CpuMeter;
use crate::connection::{Connection, Target};
use crate::failure::Result;
use crate::process;
use crate::report::Report;

/// Time for the server to finish setting up accepted connections.
const SETTLE: Duration = Duration::from_millis(500);

/// Opens many idle connections and reports the server's RSS before and after.
pub fn idle(target: &Target, connections: usize, pids: &[u32]) -> Result<Report> {
    process::raise_file_limit();
    // Connect once first, to exclude one-time initialization.
    drop(Connection::connect(target, "idle")?);
    thread::sleep(SETTLE);
    let before = process::resident_bytes(pids)?;
    let meter = CpuMeter::start(pids)?;
    let begin = Instant::now();
    let mut conns = Vec::with_capacity(connections);
    for _ in 0..connections {
        conns.push(Connection::connect(target, "idle")?);
    }
    let elapsed = begin.elapsed();
    let mut report = Report::new();
    meter.finish(&mut report)?;
    thread::sleep(SETTLE);
    let after = process::resident_bytes(pids)?;
    report
        .number("seconds", elapsed.as_secs_f64())
        .count("messages", connections as u64)
        .count("rss_before", before)
        .count("rss_after", after)
        .number("bytes_per_connection", (after as f64 - before as f64) / connections as f64);
    Ok(report)
}

/// Repeatedly connects, completes the handshake and disconnects.
pub fn storm(target: &Target, duration: Duration, pids: &[u32]) -> Result<Report> {
    drop(Connection::connect(target, "storm")?);
    let meter = CpuMeter::start(pids)?;
    let begin = Instant::now();
    let mut count = 0;
    while begin.elapsed() < duration {
        drop(Connection::connect(target, "storm")?);
        count += 1;
    }
    let elapsed = begin.elapsed();
    let mut report = Report::new();
    meter.finish(&mut report)?;
    report
        .number("seconds", elapsed.as_secs_f64())
        .count("messages", count)
        .number("per_second", count as f64 / elapsed.as_secs_f64());
    Ok(report)
}
