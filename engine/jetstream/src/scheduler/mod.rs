//! The stream worker's scheduler (`docs/design/scheduler.md`).
//!
//! Work that cannot finish at once is a job. A job does one step, and then finishes, yields, or waits for an [`Event`]
//! with a deadline. The jobs that are ready take turns by account, within a budget.

mod job;
mod ready;
#[cfg(test)]
mod tests;
mod wait;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;

use natsfleet_streams::store::STEP_WORK;

pub(crate) use self::job::Job;
use self::job::Loan;
use self::ready::ReadyQueue;
pub(crate) use self::wait::{Event, Queue, Signals, Wait};
use crate::clock::Clock;

/// [`Host::run_jobs`] starts no further step after this much work. It is less than a step, because a replicated publish to
/// another stream needs about six iterations.
pub(crate) const JOBS_WORK: u64 = STEP_WORK / 4;
/// What a step costs at least.
const STEP_WORK_MIN: u64 = 64;
/// A step that no store counts, such as the encoding of a checkpoint, costs one unit of work for this much time.
const NS_PER_WORK: u64 = 150;

/// Identifies a job. Later jobs have higher IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JobId(u64);

/// The account whose turns a job takes, and the stream whose work it is charged.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Owner {
    pub account: u32,
    pub group: Option<u32>,
}

impl Owner {
    /// The node's own jobs take turns like those of one more account.
    pub(crate) const NODE: Self = Self { account: u32::MAX, group: None };
}

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A job between two of its steps.
pub(crate) struct Suspended {
    task: Task,
    owner: Owner,
    /// `None` while the job is in the ready queue.
    wait: Option<Wait>,
}

/// The suspended jobs of a worker of type `W`.
pub(crate) struct Scheduler<W> {
    jobs: BTreeMap<JobId, Suspended>,
    waiters: BTreeSet<(Event, JobId)>,
    timers: BTreeSet<(u64, JobId)>,
    ready: ReadyQueue,
    next_id: u64,
    /// What the job that has just run waits for.
    requested_wait: Option<Wait>,
    /// The work of the steps since `run_jobs` began.
    spent: u64,
    loan: Loan<W>,
    clock: Clock,
}

impl<W: Host> Scheduler<W> {
    pub(crate) fn new(clock: Clock) -> Self {
        let (jobs, waiters, timers, ready, loan) = Default::default();
        Self { jobs, waiters, timers, ready, next_id: 0, requested_wait: None, spent: 0, loan, clock }
    }

    fn new_job(&mut self) -> Job<W> {
        self.next_id += 1;
        Job::new(JobId(self.next_id), self.loan.clone(), self.clock)
    }

    /// Starts a job that waits for `first`, and then repeats `step` for as long as that returns something to wait for.
    pub(crate) fn spawn_after(
        &mut self,
        owner: Owner,
        first: Wait,
        mut step: impl FnMut(&mut W) -> Option<Wait> + Send + 'static,
    ) {
        let job = self.new_job();
        let id = job.id();
        let task = async move {
            while let Some(wait) = job.with(&mut step) {
                job.wait(wait).await;
            }
        };
        self.suspend(id, Box::pin(task), owner, first);
    }

    /// Ends a job that is not running, and returns it to be dropped.
    pub(crate) fn cancel(&mut self, id: JobId) -> Option<Suspended> {
        self.end_wait(id);
        self.jobs.remove(&id)
    }

    /// Counts work that the current step has left to another part of the iteration.
    pub(crate) fn charge(&mut self, work: u64) {
        self.spent += work;
    }

    /// Makes the jobs that wait for an event ready.
    pub(crate) fn wake(&mut self, event: Event) {
        Vec::from_iter(self.waiters_of(event)).into_iter().for_each(|id| self.make_ready(id));
    }

    pub(crate) fn is_awaited(&self, event: Event) -> bool {
        self.waiters_of(event).next().is_some()
    }

    /// Returns when a job is next ready if no input arrives.
    pub(crate) fn due_ns(&self) -> Option<u64> {
        match self.ready.is_empty() && !self.is_awaited(Event::Commit) {
            true => self.timers.first().map(|(deadline_ns, _)| *deadline_ns),
            false => Some(0),
        }
    }

    fn waiters_of(&self, event: Event) -> impl Iterator<Item = JobId> + '_ {
        self.waiters.range((event, JobId(0))..=(event, JobId(u64::MAX))).map(|(_, id)| *id)
    }

    fn suspend(&mut self, id: JobId, task: Task, owner: Owner, wait: Wait) {
        self.jobs.insert(id, Suspended { task, owner, wait: Some(wait) });
        if wait == Wait::YIELD {
            return self.make_ready(id);
        }
        self.waiters.extend(wait.event.map(|event| (event, id)));
        self.timers.extend(wait.deadline_ns.map(|deadline_ns| (deadline_ns, id)));
    }

    /// Returns the job's owner if it was waiting.
    fn end_wait(&mut self, id: JobId) -> Option<Owner> {
        let job = self.jobs.get_mut(&id)?;
        let wait = job.wait.take()?;
        wait.event.into_iter().for_each(|event| _ = self.waiters.remove(&(event, id)));
        wait.deadline_ns.into_iter().for_each(|deadline_ns| _ = self.timers.remove(&(deadline_ns, id)));
        Some(job.owner)
    }

    fn make_ready(&mut self, id: JobId) {
        self.end_wait(id).into_iter().for_each(|owner| self.ready.push(owner.account, id));
    }

    fn wake_due(&mut self, now_ns: u64) {
        while let Some(&(_, id)) = self.timers.first().filter(|(deadline_ns, _)| *deadline_ns <= now_ns) {
            self.make_ready(id);
        }
    }
}

/// The state that jobs borrow for each step, which includes their scheduler.
pub(crate) trait Host: Sized + Send + 'static {
    fn scheduler(&mut self) -> &mut Scheduler<Self>;

    /// Returns all work that a stream's store has counted.
    fn work_of(&self, group: u32) -> u64;

    /// Starts a job and does its first step at once, so that a short request never enters a queue.
    fn spawn<F: Future<Output = ()> + Send + 'static>(&mut self, owner: Owner, start: impl FnOnce(Job<Self>) -> F) {
        let job = self.scheduler().new_job();
        let (id, mut task) = (job.id(), Box::pin(start(job)) as Task);
        if let Some(wait) = do_step(self, &mut task) {
            self.scheduler().suspend(id, task, owner, wait);
        }
    }

    /// Does a step of each job that waits for an event, oldest first. This is for a state that may not last until their turn.
    fn run_waiters(&mut self, event: Event) {
        for id in Vec::from_iter(self.scheduler().waiters_of(event)) {
            let Some(Suspended { mut task, owner, .. }) = self.scheduler().cancel(id) else { continue };
            if let Some(wait) = do_step(self, &mut task) {
                self.scheduler().suspend(id, task, owner, wait);
            }
        }
    }

    /// Lets the ready jobs take turns until they have done `JOBS_WORK`.
    fn run_jobs(&mut self) {
        let scheduler = self.scheduler();
        let (clock, mut now_ns) = (scheduler.clock, scheduler.clock.elapsed_ns());
        scheduler.wake_due(now_ns);
        scheduler.spent = 0;
        while self.scheduler().spent < JOBS_WORK {
            let Some(id) = self.scheduler().ready.pop() else { return };
            let Some(Suspended { mut task, owner, .. }) = self.scheduler().jobs.remove(&id) else { continue };
            let count_work = |host: &Self| owner.group.map_or(0, |group| host.work_of(group));
            let work_before = count_work(self);
            let wait = do_step(self, &mut task);
            let start_ns = std::mem::replace(&mut now_ns, clock.elapsed_ns());
            let work = count_work(self).saturating_sub(work_before).max((now_ns - start_ns) / NS_PER_WORK);
            let scheduler = self.scheduler();
            scheduler.charge(work.max(STEP_WORK_MIN));
            // A job that has spent the budget goes on after the next commit, so it gets one step in each iteration.
            let is_long = wait == Some(Wait::YIELD) && scheduler.spent >= JOBS_WORK;
            if let Some(wait) = if is_long { Some(Event::Commit.into()) } else { wait } {
                scheduler.suspend(id, task, owner, wait);
            }
        }
    }
}

/// Returns what the job waits for, or `None` if it has finished.
fn do_step<W: Host>(host: &mut W, task: &mut Task) -> Option<Wait> {
    let loan = host.scheduler().loan.clone();
    let is_pending = loan.poll(host, task.as_mut()).is_pending();
    is_pending.then(|| host.scheduler().requested_wait.take().unwrap_or(Wait::YIELD))
}
