//! Simulates one group whose entries or nodes have a sync interval, while its nodes lose power.
//!
//! Once the group is healthy again, all replicas must have the same history, and:
//!
//! - acknowledged entries are missing only if a recovery was reported;
//! - a power cut of a minority loses nothing, and a clean stop of all nodes needs no recovery;
//! - no entry that is always synced is missing, even if the nodes have an interval.

use super::{is_always_synced, Cluster, Failure, Outcome, ACTIONS, STEP_NS};

/// Makes an entry large enough for a payload file.
const LARGE_VALUE_COPIES: usize = 40;

/// Runs the simulation for one seed.
pub fn simulate_sync_intervals(seed: u64) -> Result<Outcome, Failure> {
    let mut cluster = Cluster::new(seed);
    let interval_ns = [2, 10, 6000][cluster.rng.below(3)] * STEP_NS;
    match seed % 4 {
        0 => cluster.node_interval_ns = interval_ns,
        _ => cluster.entry_interval_ns = interval_ns,
    }
    if seed % 5 == 1 {
        cluster.value_copies = LARGE_VALUE_COPIES;
    }
    cluster.bootstrap().map_err(|message| Failure { seed, step: 0, message })?;
    for step in 1..=2 * ACTIONS {
        cluster.run_outage().map_err(|message| Failure { seed, step, message })?;
    }
    Ok(Outcome { committed: cluster.acknowledged.len(), ..cluster.outcome })
}

impl Cluster {
    fn run_outage(&mut self) -> Result<(), String> {
        let (count, recoveries, kind) = (self.nodes.len(), self.outcome.recoveries, self.rng.below(5));
        (0..self.rng.between(50, 150)).try_for_each(|_| self.step(true))?;
        let (first, mut affected) = (self.rng.below(count), self.rng.between(1, count));
        match kind {
            0 => self.close_all()?,
            1 => self.run_with_faults(400)?,
            2 => self.begin_stopping()?,
            _ => {}
        }
        affected = if kind == 0 { count } else { affected };
        (first..first + affected).for_each(|at| self.nodes[at % count].crash(&mut self.rng));
        (0..self.rng.below(150)).try_for_each(|_| self.step(true))?;
        self.heal()?;

        let (history, has_recovered) = (&self.nodes[0].applied.values, self.outcome.recoveries > recoveries);
        if let Some(node) = self.nodes.iter().find(|node| node.applied.values != *history) {
            return Err(format!("nodes 1 and {} have different histories", node.id));
        }
        let kept = history.iter().copied().collect();
        let lost = &self.acknowledged - &kept;
        if !lost.is_empty() && (!has_recovered || kind == 0 || kind > 1 && 2 * affected < count) {
            return Err(format!(
                "entries are lost in outage {kind} of {affected} of {count} nodes; reported: {has_recovered}"
            ));
        }
        if has_recovered && kind == 0 {
            return Err("the group needed a recovery after a clean stop".into());
        }
        if lost.iter().copied().any(is_always_synced) {
            return Err("an entry that is always synced is lost".into());
        }
        self.outcome.lost_tails += usize::from(!lost.is_empty());
        self.acknowledged = kept;
        Ok(())
    }

    /// Lets some nodes end their sync intervals under load. A crash may interrupt that at any point.
    fn begin_stopping(&mut self) -> Result<(), String> {
        for node in self.nodes.iter_mut().filter(|_| self.rng.percent(70)) {
            node.raft.iter_mut().for_each(|raft| raft.end_sync_intervals(self.now_ns));
        }
        (0..self.rng.below(20)).try_for_each(|_| self.step(true))
    }

    /// Stops the nodes as the stream worker does.
    fn close_all(&mut self) -> Result<(), String> {
        for node in &mut self.nodes {
            node.raft.iter_mut().for_each(|raft| raft.end_sync_intervals(self.now_ns));
            node.poll(self.now_ns, &mut self.acknowledged, &mut self.outcome);
            while node.raft.as_ref().is_some_and(|raft| raft.is_writing()) {
                node.poll(self.now_ns, &mut self.acknowledged, &mut self.outcome);
            }
            node.check_invariants()?;
            node.raft.iter_mut().for_each(|raft| raft.close(self.now_ns));
        }
        Ok(())
    }
}
