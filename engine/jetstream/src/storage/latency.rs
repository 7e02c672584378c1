//! A histogram of fsync latency.

use std::time::Duration;

/// Upper bounds of the buckets, in seconds.
const BOUNDS_S: [f64; 14] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0];

/// A Prometheus-style histogram with cumulative buckets.
#[derive(Debug, Default)]
pub(crate) struct Histogram {
    buckets: [u64; BOUNDS_S.len()],
    count: u64,
    sum_s: f64,
}

/// A histogram of latencies. Each bucket counts the observations up to its bound.
#[derive(Debug)]
pub struct LatencyReport {
    pub bounds_s: Vec<f64>,
    pub buckets: Vec<u64>,
    pub count: u64,
    pub sum_s: f64,
}

impl Histogram {
    pub(crate) fn observe(&mut self, latency: Duration) {
        let seconds = latency.as_secs_f64();
        self.buckets.iter_mut().zip(BOUNDS_S).for_each(|(count, bound)| *count += u64::from(seconds <= bound));
        self.count += 1;
        self.sum_s += seconds;
    }

    pub(crate) fn report(&self) -> LatencyReport {
        LatencyReport { bounds_s: BOUNDS_S.into(), buckets: self.buckets.into(), count: self.count, sum_s: self.sum_s }
    }
}
