//! The threads that write and fsync the WAL while the stream worker continues (ADR-0040).

use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{channel, Receiver, RecvTimeoutError, Sender};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::output::{perform, Operation, Performed};

type OnDone = Arc<dyn Fn() + Send + Sync>;

struct WalThread {
    jobs: Option<Sender<Vec<Operation>>>,
    results: Receiver<Performed>,
    thread: Option<JoinHandle<()>>,
}

impl WalThread {
    fn start(on_done: OnDone) -> io::Result<Self> {
        let ((jobs, queue), (completed, results)) = (channel(), channel());
        let thread = std::thread::Builder::new().name("nf-wal".into()).spawn(move || {
            while queue.recv().is_ok_and(|operations| completed.send(perform(operations)).is_ok()) {
                on_done();
            }
        })?;
        Ok(Self { jobs: Some(jobs), results, thread: Some(thread) })
    }
}

impl Drop for WalThread {
    /// No write may outlive the WAL, because the next owner of the files would not expect it.
    fn drop(&mut self) {
        self.jobs = None;
        let _joined = self.thread.take().map(JoinHandle::join);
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
    /// All but the first are started when they are first needed.
    threads: Vec<WalThread>,
    jobs: VecDeque<Job>,
    on_done: OnDone,
}

impl std::fmt::Debug for WalThreads {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} jobs on {} threads", self.jobs.len(), self.threads.len())
    }
}

impl WalThreads {
    /// Starts the first thread. Each thread calls `on_done` after each job.
    pub(super) fn start(on_done: impl Fn() + Send + Sync + 'static) -> io::Result<Self> {
        let on_done: OnDone = Arc::new(on_done);
        Ok(Self { threads: vec![WalThread::start(Arc::clone(&on_done))?], jobs: VecDeque::new(), on_done })
    }

    pub(super) fn submit(&mut self, operations: Vec<Operation>) {
        let idle = (0..self.threads.len()).find(|&thread| self.jobs.iter().all(|job| job.thread != thread));
        let thread = idle.unwrap_or_else(|| {
            // If no further thread can be started, the job waits for the last one.
            self.threads.extend(WalThread::start(Arc::clone(&self.on_done)));
            self.threads.len() - 1
        });
        self.jobs.push_back(Job { thread, submitted: Instant::now(), has_overlapped: self.is_busy(), done: None });
        // If the thread is gone, `wait` reports it.
        let _sent = self.threads[thread].jobs.as_ref().map(|jobs| jobs.send(operations));
    }

    /// Returns whether the result of a job has not been taken yet.
    pub(super) fn is_busy(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Returns for how long the oldest unfinished job has been running.
    pub(super) fn running_for(&self) -> Option<Duration> {
        self.jobs.iter().find(|job| job.done.is_none()).map(|job| job.submitted.elapsed())
    }

    /// Waits up to `timeout` for the oldest job. Returns false if it is still running.
    pub(super) fn wait(&mut self, timeout: Duration) -> bool {
        if let Some(job) = self.jobs.front_mut().filter(|job| job.done.is_none()) {
            job.done = Some(match self.threads[job.thread].results.recv_timeout(timeout) {
                Ok(performed) => performed,
                Err(RecvTimeoutError::Timeout) => return false,
                Err(RecvTimeoutError::Disconnected) => {
                    Performed { result: Err(io::Error::other("the WAL thread has exited")), sync_latencies: Vec::new() }
                }
            });
        }
        true
    }

    /// Returns the result of the oldest job if it has ended.
    pub(super) fn take_result(&mut self) -> Option<Ended> {
        let job = self.wait(Duration::ZERO).then(|| self.jobs.pop_front())??;
        Some(Ended { performed: job.done?, has_overlapped: job.has_overlapped })
    }
}
