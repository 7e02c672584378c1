//! Load scenarios. Each returns the report to print.

pub mod api;
pub mod connections;
pub mod deliver;
pub mod flood;
pub mod flow;
pub mod ingest;
pub mod interest;
pub mod mqtt;
pub mod probe;
pub mod publisher;
pub mod reconnect;
pub mod request;
pub mod sink;
pub mod store;
pub mod streams;
pub mod subscriber;
pub mod topology;
pub mod update;
pub mod watch;

use std::time::Duration;

use crate::failure::Result;
use crate::histogram::Histogram;
use crate::process::{self, ThreadTimes};
use crate::report::Report;

/// A run fails if it makes no progress for this long.
pub const STALL_LIMIT: Duration = Duration::from_secs(10);

/// Reports the count, rate and latency of the operations that completed in `elapsed`.
pub fn add_latencies(report: &mut Report, elapsed: Duration, latencies: &Histogram) {
    let microseconds = |fraction| latencies.quantile(fraction) as f64 / 1e3;
    report
        .number("seconds", elapsed.as_secs_f64())
        .count("messages", latencies.len())
        .number("per_second", latencies.len() as f64 / elapsed.as_secs_f64())
        .number("p50_us", microseconds(0.5))
        .number("p99_us", microseconds(0.99))
        .count("lost", 0);
}

/// Measures the CPU time of the server, its busiest thread, the generator and all other processes, and the server's wake-ups.
pub struct CpuMeter<'a> {
    pids: &'a [u32],
    wake_ups: u64,
    threads: ThreadTimes,
    server: f64,
    generator: f64,
    machine: f64,
}

impl<'a> CpuMeter<'a> {
    /// Starts measuring.
    pub fn start(pids: &'a [u32]) -> Result<Self> {
        Ok(CpuMeter {
            pids,
            wake_ups: process::wake_ups(pids)?,
            threads: ThreadTimes::read(pids)?,
            server: process::cpu_seconds(pids)?,
            generator: process::own_cpu_seconds(),
            machine: process::machine_cpu_seconds()?,
        })
    }

    /// Adds the CPU time used since `start` to the report.
    pub fn finish(self, report: &mut Report) -> Result<()> {
        let server = process::cpu_seconds(self.pids)? - self.server;
        let generator = process::own_cpu_seconds() - self.generator;
        let machine = process::machine_cpu_seconds()? - self.machine;
        let busiest_thread = ThreadTimes::read(self.pids)?.busiest_seconds_since(&self.threads);
        report
            .number("server_cpu_s", server)
            .number("busiest_thread_cpu_s", busiest_thread)
            .count("server_wake_ups", process::wake_ups(self.pids)?.saturating_sub(self.wake_ups))
            .number("generator_cpu_s", generator)
            .number("others_cpu_s", (machine - server - generator).max(0.0));
        Ok(())
    }
}
