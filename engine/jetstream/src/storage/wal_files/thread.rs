//! The thread that writes and fsyncs the WAL while the stream worker continues (ADR-0040).

use std::io;
use std::sync::mpsc::{channel, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::output::{perform, Operation, Performed};

/// Runs one sequence of operations at a time.
#[derive(Debug)]
pub(super) struct WalThread {
    jobs: Option<Sender<Vec<Operation>>>,
    results: Receiver<Performed>,
    thread: Option<JoinHandle<()>>,
    /// When the job in flight was submitted.
    submitted: Option<Instant>,
    /// A result that `take_result` has not returned yet.
    done: Option<Performed>,
}

impl WalThread {
    /// Starts the thread, which calls `on_done` after each job.
    pub(super) fn start(on_done: impl Fn() + Send + 'static) -> io::Result<Self> {
        let ((jobs, queue), (completed, results)) = (channel(), channel());
        let thread = std::thread::Builder::new().name("nf-wal".into()).spawn(move || {
            while queue.recv().is_ok_and(|operations| completed.send(perform(operations)).is_ok()) {
                on_done();
            }
        })?;
        Ok(Self { jobs: Some(jobs), results, thread: Some(thread), submitted: None, done: None })
    }

    pub(super) fn submit(&mut self, operations: Vec<Operation>) {
        self.submitted = Some(Instant::now());
        // If the thread is gone, `wait` reports it.
        let _sent = self.jobs.as_ref().map(|jobs| jobs.send(operations));
    }

    /// Returns for how long the job in flight has been running.
    pub(super) fn running_for(&self) -> Option<Duration> {
        self.submitted.map(|submitted| submitted.elapsed())
    }

    /// Waits up to `timeout` for the job in flight. Returns false if it is still running.
    pub(super) fn wait(&mut self, timeout: Duration) -> bool {
        if self.submitted.is_some() {
            self.done = Some(match self.results.recv_timeout(timeout) {
                Ok(performed) => performed,
                Err(RecvTimeoutError::Timeout) => return false,
                Err(RecvTimeoutError::Disconnected) => {
                    Performed { result: Err(io::Error::other("the WAL thread has exited")), sync_latencies: Vec::new() }
                }
            });
            self.submitted = None;
        }
        true
    }

    pub(super) fn take_result(&mut self) -> Option<Performed> {
        self.wait(Duration::ZERO);
        self.done.take()
    }
}

impl Drop for WalThread {
    /// No write may outlive the WAL, because the next owner of the files would not expect it.
    fn drop(&mut self) {
        self.jobs = None;
        let _joined = self.thread.take().map(JoinHandle::join);
    }
}
