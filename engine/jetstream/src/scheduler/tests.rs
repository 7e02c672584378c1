//! Tests the order and the budget of turns, on a worker that only records them.

use std::sync::atomic::{AtomicU64, Ordering};

use super::*;

struct Worker {
    scheduler: Scheduler<Self>,
    now_ns: &'static AtomicU64,
    work: u64,
    steps: Vec<&'static str>,
}

impl Host for Worker {
    fn scheduler(&mut self) -> &mut Scheduler<Self> {
        &mut self.scheduler
    }

    fn work_of(&self, _: u32) -> u64 {
        self.work
    }
}

impl Worker {
    fn new() -> Self {
        let now_ns = Box::leak(Box::new(AtomicU64::new(0)));
        let clock = Clock::Manual { start_ns: 0, wall_ns: now_ns, faults: Box::leak(Box::default()) };
        Self { scheduler: Scheduler::new(clock), now_ns, work: 0, steps: Vec::new() }
    }

    /// Starts a job that waits for `first`, and then does `count` steps of `work`.
    fn add(&mut self, (account, name): (u32, &'static str), first: Wait, mut count: u32, work: u64) {
        self.scheduler.spawn_after(Owner { account, group: Some(1) }, first, move |worker| {
            worker.steps.push(name);
            (worker.work, count) = (worker.work + work, count - 1);
            (count > 0).then_some(Wait::YIELD)
        });
    }

    /// Returns the steps of one iteration.
    fn iterate(&mut self) -> Vec<&'static str> {
        self.run_jobs();
        self.scheduler.wake(Event::Commit);
        self.run_jobs();
        std::mem::take(&mut self.steps)
    }
}

#[test]
fn account_with_one_job_does_not_wait_for_the_many_of_another() {
    let mut worker = Worker::new();
    (0..1000).for_each(|_| worker.add((1, "many"), Wait::YIELD, 1, JOBS_WORK / 2));
    worker.add((2, "one"), Wait::YIELD, 1, JOBS_WORK / 2);
    assert_eq!(worker.iterate(), ["many", "one", "many", "many"]);
}

#[test]
fn long_job_gets_one_step_in_each_iteration_and_short_ones_more() {
    let mut worker = Worker::new();
    worker.add((1, "long"), Event::Commit.into(), 2, STEP_WORK);
    assert_eq!([worker.iterate(), worker.iterate(), worker.iterate()], [vec!["long"], vec!["long"], vec![]]);
    worker.add((1, "short"), Wait::YIELD, 3, 1);
    assert_eq!((worker.iterate().len(), worker.scheduler.due_ns()), (3, None));
}

#[test]
fn wait_ends_once_at_its_event_or_its_deadline() {
    let mut worker = Worker::new();
    worker.add((1, "woken"), Event::Io(1).or_until(10), 1, 1);
    worker.add((1, "timed out"), Event::Io(2).or_until(20), 1, 1);
    assert_eq!((worker.iterate(), worker.scheduler.due_ns()), (vec![], Some(10)));
    worker.scheduler.wake(Event::Io(1));
    assert_eq!((worker.iterate(), worker.scheduler.due_ns()), (vec!["woken"], Some(20)));
    worker.now_ns.store(20, Ordering::Relaxed);
    assert_eq!((worker.iterate(), worker.scheduler.is_awaited(Event::Io(2))), (vec!["timed out"], false));
}

#[test]
fn job_starts_at_once_and_can_start_run_and_cancel_others() {
    let (mut worker, (sender, ids)) = (Worker::new(), std::sync::mpsc::channel());
    worker.spawn(Owner::NODE, |job| async move {
        for (name, event) in [("second", Event::Free(1)), ("cancelled", Event::Free(1)), ("third", Event::Free(1))] {
            let sender = sender.clone();
            job.with(|worker| {
                worker.spawn(Owner::NODE, |inner| async move {
                    sender.send(inner.id()).unwrap();
                    inner.wait(event).await;
                    inner.with(|worker| worker.steps.push(name));
                })
            });
        }
        job.with(|worker| {
            worker.steps.push("first");
            worker.scheduler.cancel(ids.iter().nth(1).unwrap());
            worker.run_waiters(Event::Free(1));
        });
    });
    assert_eq!((worker.steps, worker.scheduler.jobs.len()), (vec!["first", "second", "third"], 0));
}

/// The cluster simulator cuts a node's power by unwinding its thread.
#[test]
fn step_can_unwind() {
    let mut worker = Worker::new();
    worker.scheduler.spawn_after(Owner::NODE, Wait::YIELD, |_| std::panic::resume_unwind(Box::new(())));
    assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| worker.iterate())).is_err());
}
