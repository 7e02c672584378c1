//! Clusters that once went wrong, and a few hundred others.

mod all_cores;

use all_cores::sum_over;
use natsfleet_sim::groups::{simulate, simulate_operator, Outcome, Size};

/// Seeds that showed something, of clusters with 5,000 steps and without real streams, and their nodes.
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
/// The same, with real streams: a damaged leader gave its state to others; an index went that was needed; messages that neither
/// index nor block could tell were taken for removed; who had lost all of a group came back under its old name; a group was
/// left to a node that had never had anything of it.
const PINNED_WHOLE: [(u64, u32); 9] =
    [(3138, 3), (10_058, 3), (10_405, 5), (10_431, 5), (1732, 3), (1103, 5), (2757, 5), (2577, 3), (5849, 3)];
/// The same with 1,000 steps: who had led began again, and nobody looked for another leader.
const PINNED_SHORT: [(u64, u32); 2] = [(501_513, 5), (606_098, 3)];
const OTHERS: u64 = 300;

fn run(seed: u64, nodes: u32, steps: usize, whole: bool) -> Outcome {
    let again = format!("--seed {seed} --nodes {nodes} --steps {steps} --whole {}", u8::from(whole));
    let again = format!("again with: natsfleet-sim-groups {again}");
    match std::panic::catch_unwind(|| simulate(seed, Size { nodes, steps, whole, traced: None })) {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(failure)) => panic!("{failure}\n{again}"),
        Err(_) => panic!("a panic; {again}"),
    }
}

#[test]
fn pinned_clusters_hold() {
    for (seed, nodes) in PINNED {
        run(seed, nodes, 5000, false);
    }
    for (seed, nodes) in PINNED_WHOLE {
        run(seed, nodes, 5000, true);
    }
    for (seed, nodes) in PINNED_SHORT {
        run(seed, nodes, 1000, true);
    }
}

#[test]
fn other_clusters_hold() {
    // New ones are tried at length, where a failure stops nobody: `make faults`.
    let first = 1_000_000;
    let sum = sum_over(first..first + OTHERS, |seed| run(seed, 3 + 2 * (seed % 2) as u32, 1000, true), Outcome::add);
    // A world in which nothing happens proves nothing.
    assert!(sum.committed as u64 > 50 * OTHERS && sum.crashes as u64 > OTHERS && sum.snapshots > 0, "{sum:?}");
    assert!(sum.proven as u64 > OTHERS, "{sum:?}");
}

#[test]
fn a_cluster_repeats_itself() {
    for seed in 0..10 {
        assert_eq!(run(seed, 3, 1000, true), run(seed, 3, 1000, true));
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
