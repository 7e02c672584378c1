//! The threads that write and fsync the WAL while the stream worker continues (`docs/design/storage.md#wal-writes`).

use std::collections::VecDeque;
use std::sync::mpsc::{channel, Receiver, Sender};
use std::sync::Arc;
use std::time::{Duration, Instant};

use natsfleet_driver::host;

use super::output::{perform, Operation, Performed};
use crate::storage::task_pool::{wait_for_task, TaskPool};

pub(super) type OnDone = Arc<dyn Fn() + Send + Sync>;

struct WalThread {
    pool: TaskPool,
    completed: Sender<Performed>,
    results: Receiver<Performed>,
}

impl WalThread {
    fn new() -> Self {
        let (completed, results) = channel();
        Self { pool: TaskPool::new("nf-wal", 1), completed, results }
    }
}

struct Job {
    /// An index into `WalThreads::threads`.
    thread: usize,
    submitted: Instant,
    has_overlapped: bool,
    done: Option<Performed>,
}

/// The result of a job.
pub(super) struct Ended {
    pub performed: Performed,
    /// It was submitted while another one was running.
    pub has_overlapped: bool,
}

/// Runs each job on a thread of its own, and returns their results in order.
pub(super) struct WalThreads {
    /// Each is started when it is first needed.
    threads: Vec<WalThread>,
    jobs: VecDeque<Job>,
    on_done: OnDone,
}

impl std::fmt::Debug for WalThreads {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} jobs on {} threads", self.jobs.len(), self.threads.len())
    }
}

impl Drop for WalThreads {
    /// No write may outlive the WAL, because the next owner of the files would not expect it.
    fn drop(&mut self) {
        while self.is_busy() && self.has_ended(true) {
            self.jobs.pop_front();
        }
    }
}

impl WalThreads {
    /// Each thread calls `on_done` after each job.
    pub(super) fn new(on_done: impl Fn() + Send + Sync + 'static) -> Self {
        Self { threads: Vec::new(), jobs: VecDeque::new(), on_done: Arc::new(on_done) }
    }

    pub(super) fn on_done(&self) -> OnDone {
        Arc::clone(&self.on_done)
    }

    pub(super) fn submit(&mut self, operations: Vec<Operation>) {
        let idle = (0..self.threads.len()).find(|&thread| self.jobs.iter().all(|job| job.thread != thread));
        let thread = idle.unwrap_or_else(|| {
            self.threads.push(WalThread::new());
            self.threads.len() - 1
        });
        self.jobs.push_back(Job { thread, submitted: host::now(), has_overlapped: self.is_busy(), done: None });
        let (completed, on_done) = (self.threads[thread].completed.clone(), Arc::clone(&self.on_done));
        self.threads[thread].pool.spawn(move || {
            // The receiver is kept until it has the result.
            let _sent = completed.send(perform(operations));
            on_done();
        });
    }

    /// Returns whether the result of a job has not been taken yet.
    pub(super) fn is_busy(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Returns for how long the oldest unfinished job has been running.
    pub(super) fn running_for(&self) -> Option<Duration> {
        self.jobs.iter().find(|job| job.done.is_none()).map(|job| host::since(job.submitted))
    }

    /// Returns whether the oldest job has ended, and waits for that if `wait` is set.
    pub(super) fn has_ended(&mut self, wait: bool) -> bool {
        let Some(job) = self.jobs.front_mut().filter(|job| job.done.is_none()) else { return true };
        let results = &self.threads[job.thread].results;
        job.done = if wait { wait_for_task(results) } else { results.try_recv().ok() };
        job.done.is_some()
    }

    /// Returns the result of the oldest job if it has ended.
    pub(super) fn take_result(&mut self) -> Option<Ended> {
        let job = self.has_ended(false).then(|| self.jobs.pop_front())??;
        Some(Ended { performed: job.done?, has_overlapped: job.has_overlapped })
    }
}
