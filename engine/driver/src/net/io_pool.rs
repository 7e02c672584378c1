//! I/O pool: threads that read and write sockets while the forwarding thread parses and matches.
//!
//! A write job takes one connection's output buffer and a reference to the input block that it may borrow from. A read
//! job takes an empty block. Each connection has at most one read and one write in flight, so its bytes stay in order
//! across threads. Jobs never block: a full or empty socket ends the job. The forwarding thread steals jobs that have
//! not started, so the pool does not slow down a machine without an idle CPU.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use natsfleet_core::transport::buffer_pool::BufferPool;
use natsfleet_core::transport::outbuf::OutBuf;

use crate::net::input_blocks::Block;
use crate::sys::{lock, receive, IoVecs, Waker};

/// How long an idle thread spins before it sleeps.
const SPIN: Duration = Duration::from_micros(20);

/// A read or write on one connection's socket.
pub(crate) enum Job {
    /// Writes `out`, which may borrow from `block`.
    Write { slot: u32, fd: RawFd, out: OutBuf, block: Option<Block> },
    /// Reads into a range of an unshared block.
    Read { slot: u32, fd: RawFd, block: Block, part: Range<usize> },
}

/// The result of a job.
pub(crate) enum Completion {
    /// A finished write. The unwritten remainder of `out` may still borrow from `block`.
    Written {
        slot: u32,
        out: OutBuf,
        block: Option<Block>,
        written: usize,
        error: Option<io::Error>,
        spent: BufferPool,
    },
    /// A finished read. A count of zero means EOF.
    Read { slot: u32, block: Block, part: Range<usize>, count: io::Result<usize> },
}

impl Job {
    pub(crate) fn is_read_of(&self, wanted: u32) -> bool {
        matches!(self, Self::Read { slot, .. } if *slot == wanted)
    }

    pub(crate) fn is_write_of(&self, wanted: u32) -> bool {
        matches!(self, Self::Write { slot, .. } if *slot == wanted)
    }

    /// Performs the read or write without blocking.
    pub(crate) fn perform(self, iovecs: &mut IoVecs) -> Completion {
        match self {
            Self::Write { slot, fd, out, block } => Self::write(slot, fd, out, block, iovecs),
            Self::Read { slot, fd, mut block, part } => {
                let buffer = Arc::get_mut(&mut block).and_then(|block| block.get_mut(part.clone()));
                let count = buffer.map_or(Ok(0), |buffer| receive(fd, buffer));
                Completion::Read { slot, block, part, count }
            }
        }
    }

    fn write(slot: u32, fd: RawFd, mut out: OutBuf, block: Option<Block>, iovecs: &mut IoVecs) -> Completion {
        let input = block.as_ref().map_or(&[][..], |block| block.as_slice());
        let (mut total, mut error, mut spent) = (0, None, BufferPool::default());
        while !out.is_empty() {
            iovecs.clear();
            out.chunks(input, |part| iovecs.push(part));
            // SAFETY: the chunks borrow from `out` and `input`; neither changes before this returns.
            match unsafe { iovecs.send(fd) } {
                Ok(written) => {
                    out.consume(written, &mut spent);
                    total += written;
                    if written < iovecs.bytes() {
                        break;
                    }
                }
                Err(failed) if failed.kind() == io::ErrorKind::Interrupted => {}
                Err(failed) => {
                    error = Some(failed).filter(|failed| failed.kind() != io::ErrorKind::WouldBlock);
                    break;
                }
            }
        }
        Completion::Written { slot, out, block, written: total, error, spent }
    }
}

/// State shared between the pool and the forwarding thread.
struct JobQueue {
    waiting: Mutex<VecDeque<Job>>,
    count: AtomicUsize,
    /// Number of sleeping threads. Modified only while `waiting` is locked.
    asleep: AtomicUsize,
    job_ready: Condvar,
    done: Mutex<Vec<Completion>>,
    has_done: AtomicBool,
    /// The forwarding thread is asleep and must be woken by the next completion.
    wake_requested: AtomicBool,
    stop: AtomicBool,
    forwarder: Arc<Waker>,
}

/// The forwarding thread's handle to the I/O threads.
pub(crate) struct IoPool {
    queue: Arc<JobQueue>,
    threads: Vec<JoinHandle<()>>,
}

impl IoPool {
    /// Starts `count` threads. If `count` is zero, no job may be submitted.
    pub(crate) fn start(count: usize, forwarder: &Arc<Waker>) -> io::Result<Self> {
        let queue = Arc::new(JobQueue {
            waiting: Mutex::default(),
            count: AtomicUsize::new(0),
            asleep: AtomicUsize::new(0),
            job_ready: Condvar::new(),
            done: Mutex::default(),
            has_done: AtomicBool::new(false),
            wake_requested: AtomicBool::new(false),
            stop: AtomicBool::new(false),
            forwarder: Arc::clone(forwarder),
        });
        let mut pool = Self { queue, threads: Vec::new() };
        for _ in 0..count {
            let queue = Arc::clone(&pool.queue);
            let thread = std::thread::Builder::new().name("nf-io".into()).spawn(move || {
                crate::sys::request_short_time_slice();
                // Abort on panic, so that clients do not hang on a partly dead process.
                if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| queue.work())).is_err() {
                    std::process::abort();
                }
            })?;
            pool.threads.push(thread);
        }
        Ok(pool)
    }

    pub(crate) fn has_threads(&self) -> bool {
        !self.threads.is_empty()
    }

    /// Queues a job and wakes a thread if one is asleep.
    pub(crate) fn submit(&self, job: Job) {
        let mut waiting = lock(&self.queue.waiting);
        waiting.push_back(job);
        self.queue.count.store(waiting.len(), Ordering::Release);
        let wake = self.queue.asleep.load(Ordering::Relaxed) > 0;
        drop(waiting);
        if wake {
            self.queue.job_ready.notify_one();
        }
    }

    /// Returns the number of jobs that have not started.
    pub(crate) fn waiting(&self) -> usize {
        self.queue.count.load(Ordering::Acquire)
    }

    /// Removes the newest job that has not started.
    pub(crate) fn steal(&self) -> Option<Job> {
        if self.waiting() == 0 {
            return None;
        }
        let mut waiting = lock(&self.queue.waiting);
        let job = waiting.pop_back();
        self.queue.count.store(waiting.len(), Ordering::Release);
        job
    }

    /// Removes the oldest such job that has not started.
    pub(crate) fn steal_first(&self, is_wanted: impl Fn(&Job) -> bool) -> Option<Job> {
        if self.waiting() == 0 {
            return None;
        }
        let mut waiting = lock(&self.queue.waiting);
        let at = waiting.iter().position(is_wanted)?;
        let job = waiting.remove(at);
        self.queue.count.store(waiting.len(), Ordering::Release);
        job
    }

    /// Appends the completions since the last call to `into`.
    pub(crate) fn take_completions(&self, into: &mut Vec<Completion>) {
        if self.queue.has_done.swap(false, Ordering::AcqRel) {
            into.append(&mut lock(&self.queue.done));
        }
    }

    /// Requests a wake-up on the next completion. Returns false if one is already available.
    pub(crate) fn request_wake(&self) -> bool {
        self.queue.wake_requested.store(true, Ordering::SeqCst);
        !self.queue.has_done.load(Ordering::SeqCst)
    }
}

impl Drop for IoPool {
    fn drop(&mut self) {
        {
            let _waiting = lock(&self.queue.waiting);
            self.queue.stop.store(true, Ordering::Release);
        }
        self.queue.job_ready.notify_all();
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

impl JobQueue {
    fn work(&self) {
        let mut iovecs = IoVecs::default();
        while let Some(job) = self.next() {
            let done = job.perform(&mut iovecs);
            lock(&self.done).push(done);
            self.has_done.store(true, Ordering::SeqCst);
            if self.wake_requested.swap(false, Ordering::SeqCst) {
                self.forwarder.wake();
            }
        }
    }

    /// Blocks until a job is available and returns the oldest, or `None` on shutdown.
    fn next(&self) -> Option<Job> {
        let begin = Instant::now();
        while self.count.load(Ordering::Acquire) == 0 && begin.elapsed() < SPIN {
            std::hint::spin_loop();
        }
        let mut waiting = lock(&self.waiting);
        loop {
            if self.stop.load(Ordering::Acquire) {
                return None;
            }
            if let Some(job) = waiting.pop_front() {
                self.count.store(waiting.len(), Ordering::Release);
                return Some(job);
            }
            self.asleep.fetch_add(1, Ordering::Relaxed);
            waiting = self.job_ready.wait(waiting).unwrap_or_else(PoisonError::into_inner);
            self.asleep.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
