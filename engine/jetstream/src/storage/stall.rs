//! Measures how long the stream worker has been waiting for a slow or hung disk.
//!
//! The worker can block in any file operation, so the control plane reads the measurement without its help. Time
//! that the stall detector has seen a worker compute is left out. It delays the iteration, and also the moment at which
//! the worker notices the end of a write.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use natsfleet_driver::steps::STREAMS_COMPUTING_NS;

use crate::clock::Clock;

/// A WAL write is slow if it takes this long, plus `NS_PER_BYTE` for its size. A busy disk is thus not a slow one.
const SLOW_WRITE_NS: u64 = 250_000_000;
const NS_PER_BYTE: u64 = 25;
/// Slow writes belong to one stall until a write is this fast, or until no slow one has ended for `STALL_MEMORY_NS`.
const FAST_WRITE_NS: u64 = 100_000_000;
const STALL_MEMORY_NS: u64 = 5_000_000_000;
const NEVER: u64 = u64::MAX;

#[derive(Debug)]
struct Times {
    /// When the current iteration began, or `NEVER`. Unlike the other times, it is on the plain clock.
    iteration_since_ns: AtomicU64,
    /// When the current iteration or the write in flight began, whichever is earlier. `NEVER` if there is neither.
    busy_since_ns: AtomicU64,
    /// The total duration of the latest slow writes, and when the last one ended.
    slow_ns: AtomicU64,
    slow_end_ns: AtomicU64,
}

/// The control plane's view of the measurement.
#[derive(Debug, Clone)]
pub(crate) struct StallGauge {
    times: Arc<Times>,
    clock: Clock,
    computing_ns: &'static AtomicU64,
}

impl StallGauge {
    /// Returns the length of the current stall: the wait in progress, and the slow writes just before it.
    pub(crate) fn stalled_ns(&self) -> u64 {
        let now_ns = self.now_ns();
        self.slow_ns(now_ns) + now_ns.saturating_sub(self.times.busy_since_ns.load(Ordering::Relaxed))
    }

    /// Returns the age of the current iteration, whether the worker computes or waits.
    pub(crate) fn busy_ns(&self) -> u64 {
        self.clock.elapsed_ns().saturating_sub(self.times.iteration_since_ns.load(Ordering::Relaxed))
    }

    /// Returns the time on a clock that stands still while a worker computes.
    fn now_ns(&self) -> u64 {
        self.without_computing(self.clock.elapsed_ns())
    }

    fn without_computing(&self, elapsed_ns: u64) -> u64 {
        elapsed_ns.saturating_sub(self.computing_ns.load(Ordering::Relaxed))
    }

    fn slow_ns(&self, now_ns: u64) -> u64 {
        let busy_since_ns = self.times.busy_since_ns.load(Ordering::Relaxed).min(now_ns);
        let is_recent = busy_since_ns < self.times.slow_end_ns.load(Ordering::Relaxed) + STALL_MEMORY_NS;
        if is_recent {
            self.times.slow_ns.load(Ordering::Relaxed)
        } else {
            0
        }
    }
}

/// The worker's side of the measurement.
pub(crate) struct StallTimer {
    gauge: StallGauge,
    iteration_start_ns: u64,
    /// When the background write began, plus the allowance for its size.
    write_start_ns: Option<u64>,
}

impl StallTimer {
    pub(crate) fn new(clock: Clock) -> Self {
        Self::with_computing(clock, &STREAMS_COMPUTING_NS)
    }

    fn with_computing(clock: Clock, computing_ns: &'static AtomicU64) -> Self {
        let times = Times {
            iteration_since_ns: NEVER.into(),
            busy_since_ns: NEVER.into(),
            slow_ns: 0.into(),
            slow_end_ns: 0.into(),
        };
        let gauge = StallGauge { times: Arc::new(times), clock, computing_ns };
        Self { gauge, iteration_start_ns: NEVER, write_start_ns: None }
    }

    pub(crate) fn gauge(&self) -> StallGauge {
        self.gauge.clone()
    }

    pub(crate) fn on_iteration_start(&mut self) {
        let elapsed_ns = self.gauge.clock.elapsed_ns();
        self.gauge.times.iteration_since_ns.store(elapsed_ns, Ordering::Relaxed);
        self.iteration_start_ns = self.gauge.without_computing(elapsed_ns);
        self.publish();
    }

    pub(crate) fn on_iteration_end(&mut self) {
        self.gauge.times.iteration_since_ns.store(NEVER, Ordering::Relaxed);
        self.iteration_start_ns = NEVER;
        self.publish();
    }

    /// Records that a write of `bytes` is in flight, unless that is known.
    pub(crate) fn on_writing(&mut self, bytes: usize) {
        self.write_start_ns.get_or_insert_with(|| self.gauge.now_ns() + bytes as u64 * NS_PER_BYTE);
    }

    /// Records that no write is in flight.
    pub(crate) fn on_write_end(&mut self) {
        let Some(start_ns) = self.write_start_ns.take() else { return };
        let (now_ns, times) = (self.gauge.now_ns(), &self.gauge.times);
        let duration_ns = now_ns.saturating_sub(start_ns);
        let slow_ns = match duration_ns {
            ..FAST_WRITE_NS => 0,
            FAST_WRITE_NS..SLOW_WRITE_NS => self.gauge.slow_ns(now_ns),
            SLOW_WRITE_NS.. => self.gauge.slow_ns(now_ns) + duration_ns,
        };
        if duration_ns >= SLOW_WRITE_NS {
            times.slow_end_ns.store(now_ns, Ordering::Relaxed);
        }
        // The worker may have blocked on the write, which must not count twice.
        self.iteration_start_ns = self.iteration_start_ns.max(now_ns);
        self.publish();
        self.gauge.times.slow_ns.store(slow_ns, Ordering::Relaxed);
    }

    fn publish(&self) {
        let since_ns = self.iteration_start_ns.min(self.write_start_ns.unwrap_or(NEVER));
        self.gauge.times.busy_since_ns.store(since_ns, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    struct Worker {
        timer: StallTimer,
        now_ns: &'static AtomicU64,
    }

    impl Worker {
        fn new() -> Self {
            let now_ns = Box::leak(Box::new(AtomicU64::new(0)));
            let clock = Clock::Manual { start_ns: 0, wall_ns: now_ns, faults: Box::leak(Box::default()) };
            Self { timer: StallTimer::with_computing(clock, Box::leak(Box::default())), now_ns }
        }

        /// Like `after`, but the worker computes.
        fn after_computing(&self, ms: u64) -> u64 {
            self.timer.gauge.computing_ns.fetch_add(ms * MS, Ordering::Relaxed);
            self.after(ms)
        }

        /// Lets time pass and returns the stall in milliseconds.
        fn after(&self, ms: u64) -> u64 {
            self.now_ns.fetch_add(ms * MS, Ordering::Relaxed);
            self.timer.gauge().stalled_ns() / MS
        }

        fn start_write(&mut self, bytes: usize) {
            self.timer.on_iteration_start();
            self.timer.on_writing(bytes);
            self.timer.on_iteration_end();
        }

        fn write(&mut self, bytes: usize, ms: u64) -> u64 {
            self.start_write(bytes);
            self.after(ms);
            self.timer.on_write_end();
            self.after(0)
        }
    }

    #[test]
    fn blocked_iteration_and_hung_write_are_stalls() {
        let mut worker = Worker::new();
        assert_eq!(worker.after(9000), 0);
        worker.timer.on_iteration_start();
        assert_eq!(worker.after(1500), 1500);
        worker.timer.on_iteration_end();
        assert_eq!(worker.after(0), 0);
        worker.start_write(0);
        worker.after(700);
        worker.start_write(0);
        assert_eq!(worker.after(700), 1400);
    }

    #[test]
    fn slow_writes_add_up_until_one_is_fast_or_they_are_old() {
        let mut worker = Worker::new();
        assert_eq!([300, 300, 200, 10, 3000].map(|ms| worker.write(0, ms)), [300, 600, 600, 0, 3000]);
        assert_eq!([worker.after(4999), worker.after(1)], [3000, 0]);
        assert_eq!(worker.write(0, 300), 300);
    }

    #[test]
    fn computing_is_no_stall_even_with_a_write_in_flight() {
        let mut worker = Worker::new();
        worker.start_write(0);
        worker.timer.on_iteration_start();
        assert_eq!([worker.after_computing(9000), worker.after(20)], [0, 20]);
        worker.timer.on_write_end();
        assert_eq!([worker.after(0), worker.after(1500)], [0, 1500]);
        assert_eq!(worker.timer.gauge().busy_ns(), 10_520 * MS);
        worker.timer.on_iteration_end();
        assert_eq!(worker.timer.gauge().busy_ns(), 0);
    }

    #[test]
    fn large_writes_may_take_longer() {
        let mut worker = Worker::new();
        assert_eq!([400, 400, 400].map(|ms| worker.write(32 << 20, ms)), [0; 3]);
    }
}
