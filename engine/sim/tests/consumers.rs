//! Simulation tests of a replicated stream with pull consumers.

mod all_cores;

use all_cores::sum_over;
use natsfleet_sim::raft::{simulate_consumers, ConsumerOutcome, ConsumerSimConfig};

const SEEDS: u64 = 24;
const STEPS: usize = 1500;
/// Regression seeds and cluster sizes, for 3,000 steps with damage. They cover: an index that is rebuilt from a repaired
/// block (1, 160); damage behind the write buffer (14); a node that crashes before it has stored its group (17); a
/// read error while the indexes are counted after a repair (1145), or while a subject's last message is removed.
const PINNED: [(u64, u32); 6] = [(1, 5), (160, 3), (14, 3), (17, 5), (1145, 5), (1_756_400_132_471_097, 5)];

fn run(seed: u64, nodes: u32, steps: usize, has_damage: bool) -> ConsumerOutcome {
    run_with(seed, ConsumerSimConfig { nodes, steps, has_damage, is_ordered: false, is_traced: false })
}

fn run_with(seed: u64, config: ConsumerSimConfig) -> ConsumerOutcome {
    let ConsumerSimConfig { nodes, steps, has_damage, is_ordered, .. } = config;
    let repro =
        format!("reproduce with: natsfleet-sim-raft --consumers 1 --seed {seed} --nodes {nodes} --steps {steps}");
    let repro = format!("{repro} --damage {} --ordered {}", u8::from(has_damage), u8::from(is_ordered));
    match std::panic::catch_unwind(|| simulate_consumers(seed, config)) {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(failure)) => panic!("{failure}\n{repro}"),
        Err(_) => panic!("panicked; {repro}"),
    }
}

#[test]
fn regression_seeds_with_damage_pass() {
    for (seed, nodes) in PINNED {
        run(seed, nodes, 3000, true);
    }
}

#[test]
fn consumers_get_every_message_and_no_confirmed_one_again() {
    // Fixed seeds keep this test stable; `make faults` explores new ones.
    let sum = sum_over(0..SEEDS, |seed| run(seed, [1, 3, 3, 5][seed as usize % 4], STEPS, false), ConsumerOutcome::add);
    // Guard against runs that exercise nothing.
    let runs = SEEDS as usize;
    assert!(sum.confirmed_acks > 50 * runs && sum.redeliveries > 20 * runs && sum.gets > 20 * runs, "{sum:?}");
    assert!(sum.elections > 2 * runs && sum.write_failures > 0 && sum.snapshots > 0 && sum.digests > runs, "{sum:?}");
}

#[test]
fn ordered_consumers_deliver_each_key_in_order() {
    let config = |seed: u64| ConsumerSimConfig {
        nodes: [1, 3, 3, 5][seed as usize % 4],
        steps: STEPS,
        has_damage: seed.is_multiple_of(3),
        is_ordered: true,
        is_traced: false,
    };
    let (sum, runs) = (sum_over(0..SEEDS, |seed| run_with(seed, config(seed)), ConsumerOutcome::add), SEEDS as usize);
    assert!(sum.confirmed_acks > 50 * runs && sum.redeliveries > 5 * runs && sum.elections > 2 * runs, "{sum:?}");
}

#[test]
fn damaged_messages_are_repaired_unless_no_copy_is_left() {
    let sum = sum_over(0..SEEDS, |seed| run(seed, [1, 3, 3, 5][seed as usize % 4], STEPS, true), ConsumerOutcome::add);
    let runs = SEEDS as usize;
    assert!(sum.damaged > 2 * runs && sum.repaired > runs && sum.lost > 0 && sum.failed_gets > 0, "{sum:?}");
}

#[test]
fn simulation_with_consumers_is_deterministic() {
    for seed in 0..3 {
        assert_eq!(run(seed, 3, 500, true), run(seed, 3, 500, true));
    }
}

/// The seeds cover: a filtered count that lacks repaired messages; a message that is intact only in the log of a
/// follower which needs a snapshot; a loss that is applied while its index cannot be read.
#[test]
fn repair_leaves_no_message_behind() {
    for seed in [1_756_367_642_572_548, 1_756_367_642_572_308, 1_756_367_642_572_456] {
        run_with(
            seed,
            ConsumerSimConfig { nodes: 3, steps: 3000, has_damage: true, is_ordered: true, is_traced: false },
        );
    }
}

/// With these seeds, a message loses its index entry and its record, and so its subject, until it is repaired.
#[test]
fn message_with_an_unknown_subject_is_not_overtaken() {
    let config = || ConsumerSimConfig { nodes: 5, steps: 3000, has_damage: true, is_ordered: true, is_traced: false };
    for seed in [1_756_367_198_827_303, 1_756_367_198_827_339] {
        let outcome = sum_over(seed..seed + 1, |seed| run_with(seed, config()), ConsumerOutcome::add);
        assert!(outcome.repaired > 0, "{outcome:?}");
    }
}
