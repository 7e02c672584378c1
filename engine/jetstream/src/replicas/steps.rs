//! Runs the streams' entries, timers and deliveries within a budget (`docs/design/scheduler.md`).
//!
//! Each of these phases handles all its streams as one batch, so that several workers can share it. A stream that does not
//! finish, or that finds the budget spent, gets a job, and goes on when that has its turn.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use natsfleet_streams::raft::Role;
use natsfleet_streams::store::STEP_WORK;
use natsfleet_streams::stream::{DueSchedules, Effects};

use crate::replicas::table::{Replicas, WantedJob};
use crate::replicas::tasks::{Apply, ConsumerInput, Deliver, Entry};
use crate::replicas::workers::{Budget, Loan, Share, Task};
use crate::scheduler::{Event, Wait, JOBS_WORK};
use crate::storage::wal::Raft;

/// The work that a phase may do on one thread.
pub(crate) const PHASE_WORK: u64 = STEP_WORK;
/// While a phase has work left, each stream gets at least this much of it.
const SHARE_WORK_MIN: u64 = PHASE_WORK / 16;

/// Divides `work` among streams.
fn share(work: u64, streams: usize) -> Budget {
    Budget { left: PHASE_WORK, each: (work / streams.max(1) as u64).max(SHARE_WORK_MIN) }
}

/// Input, entries and long reads.
impl Replicas {
    /// Returns how many threads share the phases.
    pub(crate) fn threads(&self) -> usize {
        self.workers.count()
    }

    /// Passes their input to the consumers of several streams.
    pub(crate) fn handle_consumer_input(&mut self, tasks: Vec<ConsumerInput>) {
        let budget = share(PHASE_WORK, tasks.len());
        self.run(tasks, budget);
    }

    /// Adds a stream's next entry to those that `apply_queued` applies.
    pub(crate) fn queue_entry(&mut self, group: u32, entry: Entry) {
        self.unapplied.entry(group).or_default().push(entry);
    }

    /// Returns a stream's entries that wait for `apply_queued`.
    pub(crate) fn queued_entries(&self, group: u32) -> impl Iterator<Item = &[u8]> {
        self.unapplied.get(&group).into_iter().flatten().map(|entry| entry.data.as_slice())
    }

    /// Does a step of each stream in `first`, and applies the queued entries. Returns what it has passed to each stream.
    pub(crate) fn apply_queued(&mut self, first: &[u32]) -> Vec<Apply> {
        let mut queued = std::mem::take(&mut self.unapplied);
        let first: Vec<_> = first.iter().map(|&group| (group, queued.remove(&group).unwrap_or_default())).collect();
        let task = |(group, entries)| {
            let backlog_bytes = self.get(group).map_or(0, |replica| replica.stream().backlog_bytes());
            Apply { group, now: self.now, entries, backlog_bytes, digests: Vec::new() }
        };
        let tasks: Vec<Apply> = first.into_iter().chain(queued).map(task).collect();
        let budget = share(JOBS_WORK, tasks.len());
        self.run(tasks, budget)
    }

    /// Notes that a stream is in the middle of a long entry or read. Its first further step needs no job.
    pub(super) fn on_unfinished(&mut self, group: u32) {
        if self.unfinished.insert(group) {
            self.granted.push(group);
        }
    }

    /// Lets an unfinished stream do a step in the next commit. Returns the work of its last step, as an estimate.
    pub(crate) fn grant_step(&mut self, group: u32) -> u64 {
        self.granted.push(group);
        self.get(group).map_or(0, |replica| replica.step_work)
    }

    /// Takes the streams whose turn has come. Each must be passed to `apply_queued` and then to `end_step`.
    pub(crate) fn take_granted(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.granted)
    }

    /// Returns what a stream's next step waits for, or `None` if it has finished.
    pub(crate) fn end_step(&mut self, group: u32) -> Option<Wait> {
        if self.get(group).is_some_and(|replica| replica.stream().is_busy() || replica.stream().is_reading()) {
            return Some(self.wait_for_step(group));
        }
        self.unfinished.remove(&group);
        None
    }

    /// Returns what the step that a stream has just done leaves the next one to wait for.
    pub(super) fn wait_for_step(&self, group: u32) -> Wait {
        match self.get(group).is_some_and(|replica| replica.stream().store().awaits_disk()) {
            true => Event::Io(group).into(),
            false => Wait::YIELD,
        }
    }

    pub(crate) fn has_unfinished(&self) -> bool {
        !self.unfinished.is_empty()
    }

    /// Returns whether a stream has committed entries that it is still applying.
    pub(crate) fn is_busy(&self, group: u32) -> bool {
        self.has_unfinished() && self.get(group).is_some_and(|replica| replica.stream().is_busy())
    }

    /// Starts or ends a time in which a stream takes no entries.
    pub(crate) fn set_held(&mut self, group: u32, is_held: bool) {
        self.held.remove(&group);
        self.held.extend(is_held.then_some(group));
    }

    /// Returns whether a stream's further entries must wait, in the leader's queue or in the log.
    pub(crate) fn is_paused(&self, group: u32) -> bool {
        self.is_busy(group) || self.held.contains(&group)
    }

    /// Returns the streams that are paused.
    pub(crate) fn paused(&self) -> BTreeSet<u32> {
        self.unfinished.iter().filter(|&&group| self.is_busy(group)).chain(&self.held).copied().collect()
    }
}

/// Timers and deliveries.
impl Replicas {
    /// Returns the deadline and group of the earliest stream timer.
    pub(crate) fn next_due(&mut self) -> Option<(i64, u32)> {
        while let Some(&Reverse((deadline, group))) = self.timers.peek() {
            if self.by_group.get(&group).is_some_and(|replica| replica.is_scheduled_at(deadline)) {
                return Some((deadline, group));
            }
            self.timers.pop();
        }
        None
    }

    /// Fires the stream timers that are due, and returns the scheduled messages to propose.
    pub(crate) fn tick(&mut self) -> Vec<(u32, DueSchedules)> {
        let (mut expired, mut scheduled, mut spent) = (Vec::new(), Vec::new(), 0);
        while let Some((_, group)) = self.next_due().filter(|&(at, _)| at <= self.now.timer_ns) {
            self.timers.pop();
            self.by_group.get_mut(&group).into_iter().for_each(|replica| replica.on_timer_fired());
            expired.push(group);
        }
        for group in expired {
            if spent >= PHASE_WORK || self.skipped.contains(&group) {
                self.skip(group);
                continue;
            }
            let work_before = self.work_of(group);
            scheduled.extend(self.tick_stream(group).map(|due| (group, due)));
            spent += self.work_of(group).saturating_sub(work_before);
        }
        scheduled
    }

    pub(crate) fn tick_stream(&mut self, group: u32) -> Option<DueSchedules> {
        let now_ns = self.now.timer_ns;
        self.update(group, |stream, effects| {
            stream.tick(now_ns, effects);
            stream.due_schedules(now_ns)
        })?
    }

    /// Leaves a stream's timers and deliveries to a job.
    fn skip(&mut self, group: u32) {
        if self.skipped.insert(group) {
            self.wanted_jobs.push(WantedJob::Skipped(group));
        }
    }

    /// Delivers messages to the consumers of changed streams. After congestion, `deliver_all` catches up.
    pub(crate) fn deliver(&mut self, raft: &Raft, is_congested: bool) {
        if is_congested {
            self.touched.clear();
            return;
        }
        let now_ns = self.clock.elapsed_ns();
        self.isolated.retain(|&group| {
            let is_unchanged = raft.is_isolated(group, now_ns) && raft.role(group) == Some(Role::Leader);
            self.touched.extend((!is_unchanged).then_some(group));
            is_unchanged
        });
        let mut groups = std::mem::take(&mut self.touched);
        if !self.skipped.is_empty() {
            groups.retain(|group| !self.skipped.contains(group));
        }
        self.deliver_to(raft, groups, PHASE_WORK, now_ns);
        self.touched.clear();
    }

    /// Delivers for a stream that was skipped, and returns it to the phases.
    pub(crate) fn deliver_skipped(&mut self, raft: &Raft, group: u32, is_congested: bool) {
        self.skipped.remove(&group);
        if !is_congested {
            self.deliver_to(raft, [group], JOBS_WORK, self.clock.elapsed_ns());
        }
    }

    fn deliver_to(&mut self, raft: &Raft, groups: impl IntoIterator<Item = u32>, work: u64, now_ns: u64) {
        let (mut tasks, mut ready) = (Vec::new(), 0);
        for group in groups {
            let Some(replica) = self.by_group.get_mut(&group) else { continue };
            if replica.is_leader() {
                let is_isolated = replica.stream().visible_consumers() > 0 && raft.is_isolated(group, now_ns);
                self.isolated.extend(is_isolated.then_some(group));
                replica.stream_mut().set_isolated(is_isolated);
            }
            let is_ready = replica.stream().has_ready_consumers();
            let expected_bytes = if is_ready { replica.delivered_bytes() } else { 0 };
            tasks.push(Deliver { group, now_ns: self.now.timer_ns, expected_bytes, is_skipped: false });
            ready += usize::from(is_ready);
        }
        for task in self.run(tasks, share(work, ready)).into_iter().filter(|task| task.is_skipped) {
            self.skip(task.group);
        }
    }

    /// Schedules delivery for all streams after congestion ends.
    pub(crate) fn deliver_all(&mut self) {
        self.touched.extend(self.by_group.keys());
    }

    /// Runs tasks on different streams, in parallel if that is faster, and processes their effects. Returns the tasks of
    /// the streams that are open.
    fn run<T: Task>(&mut self, mut tasks: Vec<T>, mut budget: Budget) -> Vec<T> {
        let mut started = Vec::new();
        for (thread, tasks) in self.workers.split_off(&mut tasks) {
            let loans = tasks.into_iter().filter_map(|task| {
                let effects = Effects { queued_bytes: self.effects.queued_bytes, ..Effects::default() };
                Some(Loan { replica: self.by_group.remove(&task.group())?, task, effects })
            });
            started.push(self.workers.start(thread, Share { loans: loans.collect(), outgoing: Vec::new() }, budget));
        }
        tasks.retain_mut(|task| {
            let Some(replica) = self.by_group.get_mut(&task.group()) else { return false };
            budget.run(task, replica, &mut self.effects);
            self.process_effects(task.group());
            true
        });
        for Share { loans, outgoing } in started.into_iter().map(|share| share.wait()) {
            if !outgoing.is_empty() {
                self.earlier_output.push(std::mem::replace(&mut self.effects.outgoing, outgoing));
            }
            for Loan { task, replica, effects } in loans {
                self.by_group.insert(task.group(), replica);
                self.effects.add_all_but_outgoing(effects);
                self.process_effects(task.group());
                tasks.push(task);
            }
        }
        tasks
    }
}
