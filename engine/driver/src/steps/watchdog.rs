//! Samples the watched threads of this process.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use super::alarm::Alarm;
use super::probe::Probe;
use super::tally::{Limits, Sample, Tally};
use super::{LongStep, SharedThread};
use crate::sys::lock;

/// The longest interval is short enough that computing which goes unnoticed is never taken for a slow write.
const INTERVAL_MAX_NS: u64 = 50_000_000;
const INTERVAL_MIN_NS: u64 = 200_000;
/// A step of the limit's length gets at least this many samples.
const SAMPLES_MIN: u64 = 5;

/// The total time for which the watchdog has seen a stream worker compute, or wait for a CPU, within a step. The disk
/// is not to blame for that time.
pub static STREAMS_COMPUTING_NS: AtomicU64 = AtomicU64::new(0);

/// A step that was running at the last sample.
struct Running {
    probe: Arc<Probe>,
    step: u64,
    tally: Tally,
}

/// Finds long steps. A process needs one, and one thread that keeps calling `wait`.
pub struct Watchdog {
    limits: Limits,
    start: Instant,
    running: Mutex<Vec<Running>>,
    is_stopped: AtomicBool,
    alarm: Arc<Alarm>,
}

impl Watchdog {
    /// A step is long once it has used `long_ns` of CPU time.
    pub fn new(long_ns: u64) -> io::Result<Self> {
        let limits = Limits { long_ns, interval_ns: (long_ns / SAMPLES_MIN).clamp(INTERVAL_MIN_NS, INTERVAL_MAX_NS) };
        Ok(Self {
            limits,
            start: Instant::now(),
            running: Mutex::default(),
            is_stopped: false.into(),
            alarm: Alarm::new(limits.interval_ns)?,
        })
    }

    /// Samples until there are steps to report. Returns none after `stop`.
    pub fn wait(&self) -> Vec<LongStep> {
        let mut found = Vec::new();
        while found.is_empty() && self.wait_interval() {
            self.sample_all(&mut found);
        }
        found
    }

    /// Makes `wait` return within the interval between samples.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.alarm.start();
    }

    /// Waits until the next sample is due. Returns false after `stop`.
    fn wait_interval(&self) -> bool {
        if self.is_stopped.load(Ordering::Relaxed) {
            return false;
        }
        if lock(&self.running).is_empty() {
            self.alarm.start_with_step(|| Probe::all().iter().any(|probe| probe.step().is_some()));
        } else {
            self.alarm.start();
        }
        self.alarm.wait();
        !self.is_stopped.load(Ordering::Relaxed)
    }

    fn sample_all(&self, found: &mut Vec<LongStep>) {
        let mut running = lock(&self.running);
        let mut computing_ns = 0;
        for Running { probe, step, mut tally } in std::mem::take(&mut *running) {
            // The step is checked last, so that the sample cannot include work of the next one.
            let Some(sample) = self.sample(&probe, true).filter(|_| probe.step() == Some(step)) else {
                found.extend(tally.finish());
                continue;
            };
            let added_ns = tally.add(sample);
            if probe.thread == SharedThread::StreamWorker {
                // The workers run at the same time.
                computing_ns = computing_ns.max(added_ns);
            }
            found.extend(tally.poll());
            running.push(Running { probe, step, tally });
        }
        STREAMS_COMPUTING_NS.fetch_add(computing_ns, Ordering::Relaxed);
        for probe in Probe::all() {
            let is_new = !running.iter().any(|known| Arc::ptr_eq(&known.probe, &probe));
            let Some(step) = probe.step().filter(|_| is_new) else { continue };
            if let Some(first) = self.sample(&probe, false) {
                running.push(Running { tally: Tally::new(probe.thread, self.limits, first), probe, step });
            }
        }
    }

    /// Returns `None` if the thread has exited.
    fn sample(&self, probe: &Probe, with_state: bool) -> Option<Sample> {
        Some(Sample {
            place: probe.place(),
            is_runnable: with_state && probe.clock.is_runnable(),
            cpu_ns: probe.clock.cpu_ns()?,
            now_ns: self.start.elapsed().as_nanos() as u64,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use super::*;
    use crate::steps::{watch_this_thread, Activity};

    #[test]
    fn step_of_a_thread_that_was_idle_is_reported_and_stop_ends_the_wait() {
        let watchdog = Watchdog::new(1_000_000).unwrap();
        let (sender, reports) = mpsc::channel();
        thread::scope(|scope| {
            scope.spawn(|| {
                while let found @ [_, ..] = &watchdog.wait()[..] {
                    found
                        .iter()
                        .filter(|step| step.activity == Activity::Backup)
                        .for_each(|step| _ = sender.send(step.group));
                }
            });
            watch_this_thread(SharedThread::StreamWorker);
            for group in 0..3 {
                let step = Activity::Backup.enter_for(group);
                // The previous step is still listed if it was reported while it ran.
                let is_long = |Running { probe, step, tally }: &Running| {
                    probe.step() == Some(*step) && probe.place().group == Some(group) && tally.is_long()
                };
                while !lock(&watchdog.running).iter().any(is_long) {
                    (0..100_000).for_each(|_| std::hint::spin_loop());
                }
                drop(step);
                while reports.recv().unwrap() != Some(group) {}
            }
            watchdog.stop();
        });
    }
}
