//! The thread that writes and fsyncs the WAL while the stream worker continues (ADR-0040).

use std::io;
use std::sync::mpsc::{channel, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::output::{perform, Operation, Performed};

/// A smaller write is cheaper on the stream worker than the two wake-ups that the thread costs.
const BACKGROUND_BYTES_MIN: usize = 64 << 10;
/// An fsync that takes this long shows that the disk is busy.
const SLOW_SYNC: Duration = Duration::from_millis(20);
/// After a large write or a slow fsync, small writes use the thread for this long too, because they may stall.
const BUSY_FOR: Duration = Duration::from_millis(250);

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
    busy_until: Instant,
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
        let busy_until = Instant::now();
        Ok(Self { jobs: Some(jobs), results, thread: Some(thread), submitted: None, done: None, busy_until })
    }

    /// Decides whether a write of `bytes` runs on the thread. Nobody waits for a write without records.
    pub(super) fn accepts(&mut self, bytes: usize) -> bool {
        let now = Instant::now();
        if bytes >= BACKGROUND_BYTES_MIN {
            self.busy_until = now + BUSY_FOR;
        }
        bytes == 0 || now < self.busy_until
    }

    pub(super) fn observe_sync(&mut self, latency: Duration) {
        if latency >= SLOW_SYNC {
            self.busy_until = Instant::now() + BUSY_FOR;
        }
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
