//! Raft simulation tests: regression seeds and a few hundred others.

mod all_cores;

use all_cores::sum_over;
use natsfleet_sim::raft::{simulate, simulate_operator, simulate_sync_intervals, Outcome, SimConfig};

/// Regression seeds and cluster sizes, for 5,000 steps without real streams.
const PINNED: [(u64, u32); 17] = [
    (61, 5),
    (200, 3),
    (230, 3),
    (283, 5),
    (287, 5),
    (296, 3),
    (358, 3),
    (374, 3),
    (404, 3),
    (484, 3),
    (594, 3),
    (621, 5),
    (721, 5),
    (933, 5),
    (2289, 5),
    (2579, 5),
    (1_007_019, 5),
];
/// Regression seeds with real streams. They cover: a corrupt leader sending a snapshot; deletion of a needed index;
/// unrecoverable messages treated as deleted; a replica rejoining under its old peer ID after losing a whole group; a
/// group moved to a node with none of its data.
const PINNED_REAL_STREAMS: [(u64, u32); 9] =
    [(3138, 3), (10_058, 3), (10_405, 5), (10_431, 5), (1732, 3), (1103, 5), (2757, 5), (2577, 3), (5849, 3)];
/// Regression seeds for 1,000 steps: a former leader rejoins under a new peer ID, which must trigger an election.
const PINNED_SHORT: [(u64, u32); 2] = [(501_513, 5), (606_098, 3)];
/// Regression seeds with operator actions: every attempt to recover loses a survey or a vote; a node returns to a group
/// that has one voter left, and two of its surveys fail; a node that missed a recovery votes before it gets a snapshot.
const PINNED_OPERATOR: [u64; 3] = [1_756_130_198_910_296, 1_756_398_975_424_579, 1_756_399_798_781_069];
const EXTRA_SEEDS: u64 = 300;
const CONFIG: SimConfig = SimConfig {
    nodes: 5,
    steps: 5000,
    real_streams: true,
    replica_reads: true,
    background_writes: false,
    traced: None,
};

fn run(seed: u64, nodes: u32, steps: usize, real_streams: bool) -> Outcome {
    run_config(seed, SimConfig { nodes, steps, real_streams, replica_reads: false, ..CONFIG })
}

fn run_with_reads(seed: u64, nodes: u32) -> Outcome {
    run_config(seed, SimConfig { nodes, steps: 1000, background_writes: !seed.is_multiple_of(3), ..CONFIG })
}

fn run_config(seed: u64, config: SimConfig) -> Outcome {
    let (whole, reads) = (u8::from(config.real_streams), u8::from(config.replica_reads));
    let repro =
        format!("--seed {seed} --nodes {} --steps {} --whole {whole} --reads {reads}", config.nodes, config.steps);
    let repro =
        format!("reproduce with: natsfleet-sim-raft {repro} --background {}", u8::from(config.background_writes));
    match std::panic::catch_unwind(|| simulate(seed, config)) {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(failure)) => panic!("{failure}\n{repro}"),
        Err(_) => panic!("panicked; {repro}"),
    }
}

#[test]
fn regression_seeds_pass() {
    for (seed, nodes) in PINNED {
        run(seed, nodes, 5000, false);
    }
    for (seed, nodes) in PINNED_REAL_STREAMS {
        run(seed, nodes, 5000, true);
    }
    for (seed, nodes) in PINNED_SHORT {
        run(seed, nodes, 1000, true);
    }
}

#[test]
fn read_on_a_follower_outlasts_the_members_that_it_waited_for() {
    run_config(1_000_227, SimConfig { steps: 1000, ..CONFIG });
}

#[test]
fn snapshot_survives_a_late_duplicate_of_its_first_chunk() {
    run_config(251, CONFIG);
}

#[test]
fn checkpoint_of_a_stream_that_outlived_its_log_keeps_the_indexes_in_order() {
    run_config(173, SimConfig { background_writes: true, ..CONFIG });
}

#[test]
fn fixed_seed_range_passes() {
    // Fixed seeds keep this test stable; `make faults` explores new ones.
    let first = 1_000_000;
    let sum =
        sum_over(first..first + EXTRA_SEEDS, |seed| run_with_reads(seed, 3 + 2 * (seed % 2) as u32), Outcome::add);
    // Guard against runs that exercise nothing.
    assert!(
        sum.committed as u64 > 50 * EXTRA_SEEDS && sum.crashes as u64 > EXTRA_SEEDS && sum.snapshots > 0,
        "{sum:?}"
    );
    assert!(sum.replica_reads as u64 > 50 * EXTRA_SEEDS, "{sum:?}");
    assert!(sum.durability_checks as u64 > EXTRA_SEEDS && sum.payload_files as u64 > EXTRA_SEEDS, "{sum:?}");
    assert!(sum.preparations > 0, "{sum:?}");
}

#[test]
fn simulation_is_deterministic() {
    for seed in 0..10 {
        assert_eq!(run_with_reads(seed, 3), run_with_reads(seed, 3));
    }
}

#[test]
fn recovery_completes_although_packets_are_lost() {
    for seed in PINNED_OPERATOR {
        simulate_operator(seed).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn operator_actions_lose_only_reported_tails() {
    let mut sum = Outcome::default();
    for seed in 0..200 {
        sum.add(simulate_operator(seed).unwrap_or_else(|failure| panic!("{failure}")));
    }
    assert!(sum.recoveries > 0 && sum.lost_tails > 0 && sum.diverged > 0, "{sum:?}");
}

#[test]
fn sync_intervals_lose_only_reported_tails() {
    let mut sum = Outcome::default();
    for seed in 0..60 {
        sum.add(simulate_sync_intervals(seed).unwrap_or_else(|failure| panic!("{failure}")));
    }
    assert!(sum.recoveries > 0 && sum.lost_tails > 0 && sum.payload_files > 0, "{sum:?}");
}
