//! Engine simulation tests with regression seeds and random seeds.

mod all_cores;

use std::time::{SystemTime, UNIX_EPOCH};

use all_cores::sum_over;
use natsfleet_sim::{simulate, SimConfig};

const RANDOM_SEEDS: u64 = 2000;
const SMALL: SimConfig = SimConfig { clients: 6, steps: 60 };

#[test]
fn regression_seeds_pass() {
    let mut pinned = 0;
    for line in include_str!("../seeds.txt").lines().filter(|line| !line.starts_with('#')) {
        let mut numbers = line.split_whitespace().map_while(|token| token.parse::<u64>().ok());
        let (seed, clients, steps) = (numbers.next(), numbers.next(), numbers.next());
        let (Some(seed), Some(clients), Some(steps)) = (seed, clients, steps) else {
            panic!("expected seed, clients and steps, found {line:?}");
        };
        let config = SimConfig { clients: clients as usize, steps: steps as usize };
        if let Err(failure) = simulate(seed, config) {
            panic!("{failure}\nin the pinned run {line:?}");
        }
        pinned += 1;
    }
    assert!(pinned > 0);
}

#[test]
fn random_seeds_pass() {
    let first = SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |since| since.as_nanos() as u64 >> 10);
    let run = |seed| {
        let SimConfig { clients, steps } = SMALL;
        match std::panic::catch_unwind(|| simulate(seed, SMALL)) {
            Ok(Ok(outcome)) => outcome.deliveries,
            Ok(Err(failure)) => panic!("{failure}\npin it in seeds.txt as: {seed} {clients} {steps}"),
            Err(_) => panic!("panicked; pin it in seeds.txt as: {seed} {clients} {steps}"),
        }
    };
    let deliveries = sum_over(first..first + RANDOM_SEEDS, run, |sum, more| *sum += more);
    assert!(deliveries > 10 * RANDOM_SEEDS, "only {deliveries} messages were delivered");
}

#[test]
fn simulation_is_deterministic() {
    let stats =
        |seed| simulate(seed, SMALL).map(|o| (o.operations, o.deliveries, o.slow_consumers, o.connections)).ok();
    for seed in 0..20 {
        assert_eq!(stats(seed), stats(seed));
    }
}
