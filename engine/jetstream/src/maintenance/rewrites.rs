//! Schedules compaction and compression, which run in the background until a stream has nothing left.

use std::collections::{BTreeMap, BTreeSet};

use natsfleet_driver::steps::Activity;

use super::checkpoints::Checkpoints;
use crate::replicas::jobs::HasPart;
use crate::replicas::replica::Replica;
use crate::replicas::table::Replicas;
use crate::scheduler::{Event, Job, Queue, Signals, Wait};

/// A stream that has applied no entry for this long is idle.
const IDLE_NS: u64 = 3_000_000_000;
/// Interval at which the other streams are searched for work.
const REVIEW_NS: u64 = 1_000_000_000;

/// The streams that may have blocks to rewrite.
#[derive(Default)]
pub(super) struct Rewrites {
    /// The streams that are not idle, with the time of their last change.
    changing: BTreeMap<u32, u64>,
    /// Streams to search for work. They take turns, from `next_group` on.
    queued: BTreeSet<u32>,
    next_group: u32,
    running: BTreeSet<u32>,
    /// Streams whose entries or files have changed since they were last idle with nothing to rewrite.
    unsettled: BTreeSet<u32>,
    signals: Signals,
}

impl Rewrites {
    pub(super) fn new(signals: Signals) -> Self {
        Self { signals, ..Self::default() }
    }

    pub(super) fn on_changed(&mut self, group: u32, now_ns: u64) {
        if self.changing.is_empty() {
            self.signals.raise(Event::Queued(Queue::ChangedStreams));
        }
        self.changing.insert(group, now_ns);
    }

    /// Has a stream searched for work without waiting for the next review.
    pub(super) fn enqueue(&mut self, group: u32) {
        self.queued.insert(group);
        self.signals.raise(Event::Queued(Queue::Rewrites));
    }

    fn take_next(&mut self) -> Option<u32> {
        let group = *self.queued.range(self.next_group..).next().or(self.queued.first())?;
        self.next_group = group.wrapping_add(1);
        self.queued.take(&group)
    }

    /// Takes the result of a stream's rewrite. Returns false if that has not ended.
    fn finish(&mut self, replicas: &mut Replicas, group: u32, now_ns: u64) -> bool {
        if let Some(stream) = replicas.get_mut(group).map(Replica::stream_mut) {
            let tiered_bytes = stream.store().tiered_bytes();
            match stream.finish_rewrite(false) {
                None if stream.store().is_rewriting() => return false,
                // The next review repeats it.
                Some(Err(_)) => self.on_changed(group, now_ns),
                // A checkpoint that the worker waited for may have taken the result.
                None | Some(Ok(())) => {
                    self.queued.insert(group);
                    self.unsettled.insert(group);
                }
            }
            if stream.store().tiered_bytes() != tiered_bytes {
                // The storage limits count only the messages on the disk.
                replicas.process_effects(group);
            }
            report_damage(replicas, group);
        }
        self.running.remove(&group);
        true
    }
}

/// Queues the streams that have changed lately. Returns what the next review waits for.
pub(crate) fn review(Checkpoints { rewrites, .. }: &mut Checkpoints, now_ns: u64) -> Wait {
    if rewrites.changing.is_empty() {
        return Event::Queued(Queue::ChangedStreams).into();
    }
    rewrites.queued.extend(rewrites.changing.keys());
    rewrites.unsettled.extend(rewrites.changing.keys());
    rewrites.changing.retain(|_, changed_ns| now_ns < *changed_ns + IDLE_NS);
    rewrites.signals.raise(Event::Queued(Queue::Rewrites));
    Wait::until(now_ns + REVIEW_NS)
}

/// Rewrites the blocks of the queued streams, one at a time. Each thread for rewrites has such a job.
pub(crate) async fn rewrite_queued(job: Job<impl HasPart<Checkpoints>>) {
    loop {
        let Some(group) = job.with_part(|checkpoints, _, _| checkpoints.rewrites.take_next()) else {
            job.wait(Event::Queued(Queue::Rewrites)).await;
            continue;
        };
        if job.with_part(|checkpoints, _, replicas| start(checkpoints, replicas, group)) {
            while !job.with_part(|checkpoints, _, replicas| checkpoints.rewrites.finish(replicas, group, job.now_ns()))
            {
                job.wait(Event::Io(group)).await;
            }
        }
        job.wait(Wait::YIELD).await;
    }
}

/// Returns false if the stream has nothing to rewrite, or another job waits for its rewrite.
fn start(checkpoints: &mut Checkpoints, replicas: &mut Replicas, group: u32) -> bool {
    let (_step, rewrites) = (Activity::Checkpoint.enter_for(group), &mut checkpoints.rewrites);
    let Some(stream) = replicas.get_mut(group).filter(|replica| !replica.is_in_memory()).map(Replica::stream_mut)
    else {
        rewrites.unsettled.remove(&group);
        return false;
    };
    let is_changing = rewrites.changing.contains_key(&group);
    let is_rewriting =
        rewrites.running.contains(&group) || stream.start_rewrite(is_changing) || stream.store().is_rewriting();
    let is_started = is_rewriting && rewrites.running.insert(group);
    if !is_rewriting && !is_changing && !stream.is_checkpointing() && rewrites.unsettled.remove(&group) {
        checkpoints.on_settled(replicas, group);
    }
    report_damage(replicas, group);
    is_started
}

/// Starts the repair of what a rewrite could not read.
fn report_damage(replicas: &mut Replicas, group: u32) {
    if !replicas.repairing().contains(&group) {
        replicas.notice_damage(group);
    }
}
