//! Schedules compaction and compression, which run in the background until a stream has nothing left (ADR-0062).

use std::collections::{BTreeMap, BTreeSet};

use crate::replicas::replica::Replica;
use crate::replicas::table::Replicas;
use crate::storage::background::REWRITE_THREADS;

/// A stream that has applied no entry for this long is idle.
const IDLE_NS: u64 = 3_000_000_000;
/// Interval at which the other streams are searched for work.
const REVIEW_NS: u64 = 1_000_000_000;
/// Streams that are searched for work per iteration.
const SEARCHES_MAX: usize = 64;

/// The streams that may have blocks to rewrite.
#[derive(Default)]
pub(super) struct Rewrites {
    /// The streams that are not idle, with the time of their last change.
    changing: BTreeMap<u32, u64>,
    review_due_ns: u64,
    /// Streams to search for work. They take turns, from `next_group` on.
    queued: BTreeSet<u32>,
    next_group: u32,
    running: BTreeSet<u32>,
    /// Streams whose entries or files have changed since `run` last returned them.
    unsettled: BTreeSet<u32>,
}

impl Rewrites {
    pub(super) fn on_changed(&mut self, group: u32, now_ns: u64) {
        self.changing.insert(group, now_ns);
    }

    /// A block is compressed only once a checkpoint has it.
    pub(super) fn on_checkpoint_written(&mut self, group: u32) {
        self.queued.insert(group);
    }

    /// Returns when `run` next has work, apart from the rewrites that are running.
    pub(super) fn due_ns(&self) -> Option<u64> {
        self.can_start().then_some(0).or((!self.changing.is_empty()).then_some(self.review_due_ns))
    }

    fn can_start(&self) -> bool {
        !self.queued.is_empty() && self.running.len() < REWRITE_THREADS
    }

    /// Takes the results of the rewrites that have ended. With `wait`, that is all that were running.
    pub(super) fn finish_running(&mut self, replicas: &mut Replicas, wait: bool, now_ns: u64) {
        for group in std::mem::take(&mut self.running) {
            let Some(stream) = replicas.get_mut(group).map(Replica::stream_mut) else { continue };
            match stream.finish_rewrite(wait) {
                None if stream.store().is_rewriting() => _ = self.running.insert(group),
                // The next review repeats it.
                Some(Err(_)) => self.on_changed(group, now_ns),
                // A checkpoint that the worker waited for may have taken the result.
                None | Some(Ok(())) => {
                    self.queued.insert(group);
                    self.unsettled.insert(group);
                }
            }
            report_damage(replicas, group);
        }
    }

    /// Starts rewrites. Returns the idle streams that have none left, each once after it has changed.
    pub(super) fn run(&mut self, replicas: &mut Replicas, now_ns: u64) -> Vec<u32> {
        if now_ns >= self.review_due_ns {
            self.review_due_ns = now_ns + REVIEW_NS;
            self.queued.extend(self.changing.keys());
            self.unsettled.extend(self.changing.keys());
            self.changing.retain(|_, changed_ns| now_ns < *changed_ns + IDLE_NS);
        }
        let mut settled = Vec::new();
        for _ in 0..SEARCHES_MAX {
            let next = self.queued.range(self.next_group..).next().or(self.queued.first());
            let Some(&group) = next.filter(|_| self.can_start()) else { break };
            self.queued.remove(&group);
            self.next_group = group.wrapping_add(1);
            let Some(replica) = replicas.get_mut(group).filter(|replica| !replica.is_in_memory()) else {
                self.unsettled.remove(&group);
                continue;
            };
            let (stream, is_changing) = (replica.stream_mut(), self.changing.contains_key(&group));
            if stream.start_rewrite(is_changing) || stream.store().is_rewriting() {
                self.running.insert(group);
            } else if !is_changing && !stream.is_checkpointing() && self.unsettled.remove(&group) {
                settled.push(group);
            }
            report_damage(replicas, group);
        }
        settled
    }
}

/// Starts the repair of what a rewrite could not read.
fn report_damage(replicas: &mut Replicas, group: u32) {
    if !replicas.repairing().contains(&group) {
        replicas.notice_damage(group);
    }
}
