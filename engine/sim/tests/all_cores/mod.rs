//! Runs seeds in parallel on all cores.

use std::ops::Range;
use std::panic::resume_unwind;
use std::thread::{available_parallelism, scope};

/// Sums the results of `run` over all seeds, with one thread per core. Panics are propagated.
pub fn sum_over<T: Default + Send>(seeds: Range<u64>, run: impl Fn(u64) -> T + Sync, add: fn(&mut T, T)) -> T {
    let cores = available_parallelism().map_or(1, |cores| cores.get() as u64);
    let length = (seeds.end - seeds.start).div_ceil(cores);
    let run_shard = |number| {
        let first = seeds.start + number * length;
        let mut sum = T::default();
        for seed in first..seeds.end.min(first + length) {
            add(&mut sum, run(seed));
        }
        sum
    };
    scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|number| scope.spawn(move || run_shard(number))).collect();
        let mut sum = T::default();
        for thread in threads {
            add(&mut sum, thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
        sum
    })
}
