//! A histogram of fsync latency.

use std::time::Duration;

/// Upper bounds of the buckets, in seconds.
const BOUNDS_S: [f64; 14] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0];

/// A histogram of latencies. Each bucket counts the observations up to its bound.
#[derive(Debug, Clone)]
pub struct LatencyReport {
    pub bounds_s: Vec<f64>,
    pub buckets: Vec<u64>,
    pub count: u64,
    pub sum_s: f64,
}

impl LatencyReport {
    pub(crate) fn new() -> Self {
        Self { bounds_s: BOUNDS_S.into(), buckets: vec![0; BOUNDS_S.len()], count: 0, sum_s: 0.0 }
    }

    pub(crate) fn observe(&mut self, latency: Duration) {
        let seconds = latency.as_secs_f64();
        self.buckets.iter_mut().zip(BOUNDS_S).for_each(|(count, bound)| *count += u64::from(seconds <= bound));
        self.count += 1;
        self.sum_s += seconds;
    }
}
