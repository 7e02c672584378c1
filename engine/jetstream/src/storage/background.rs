//! A node's background work on stream files: checkpoints, rewrites, opening, removals, writeback and loading.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Condvar, LazyLock, Mutex, OnceLock, PoisonError};

use super::task_pool::{wait_for_task, TaskPool};
use natsfleet_driver::host::{self, HostFile};
use natsfleet_driver::sys::files::{start_writeback, write_back};
use natsfleet_driver::sys::lock;
use natsfleet_streams::store::LoadPriority;

/// Concurrent fsyncs share the file system's journal commits.
const CHECKPOINT_THREADS: usize = 4;
/// No more rewrites than this are started, so none waits in a queue.
pub(crate) const REWRITE_THREADS: usize = 2;
/// Opening a stream mostly needs a core.
const OPEN_THREADS: usize = 2;
const LOAD_THREADS: usize = 4;
/// They compress and encrypt the objects for a tier.
const ENCODE_THREADS: usize = 2;
/// On a busy CPU, replaying a backlog yields to live traffic.
const LOAD_NICE: i32 = 15;
/// So do checkpoints, rewrites and the freeing of memory, but less, because a stream waits for an overdue checkpoint.
const HOUSEKEEPING_NICE: i32 = 5;
/// Files are written back in pieces of this size.
pub(super) const WRITEBACK_BYTES: u64 = 1 << 20;
/// Further writeback requests are dropped. The checkpoint's fsync covers them.
const WRITEBACKS_MAX: usize = 64;

/// The threads that all streams of a node share. Each kind of work has its own, so that none waits for another.
#[derive(Debug)]
pub(crate) struct Background {
    creations: TaskPool,
    checkpoints: TaskPool,
    rewrites: TaskPool,
    opens: TaskPool,
    removals: TaskPool,
    writeback: TaskPool,
    loads: TaskPool,
    urgent_loads: TaskPool,
    encodings: TaskPool,
    writebacks: Arc<AtomicUsize>,
    writing: Arc<Writing>,
    on_end: Arc<OnEnd>,
}

/// Tells the stream worker the group of each task that has ended. A store that no worker runs has nobody to wake.
#[derive(Default)]
struct OnEnd(OnceLock<Box<dyn Fn(u32) + Send + Sync>>);

impl OnEnd {
    fn call(&self, group: u32) {
        self.0.get().into_iter().for_each(|wake| wake(group));
    }
}

impl fmt::Debug for OnEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OnEnd")
    }
}

/// How many queued or running tasks change the directory of each group.
#[derive(Debug, Default)]
struct Writing {
    groups: Mutex<BTreeMap<u32, usize>>,
    ended: Condvar,
}

/// The result of a task that runs on another thread, if there is one.
#[derive(Debug)]
pub(crate) struct Pending<T>(Option<Receiver<T>>);

impl<T> Default for Pending<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: Send + 'static> Pending<T> {
    /// Returns a task that runs `work` and passes its result to `take`.
    pub(super) fn start(&mut self, work: impl FnOnce() -> T + Send + 'static) -> impl FnOnce() + Send + 'static {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.0 = Some(receiver);
        // The receiver is kept until it has the result.
        move || drop(sender.send(work()))
    }

    /// Returns whether a task was started and its result has not been taken.
    pub(super) fn is_started(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the result once the task has ended, and waits for that if `wait` is set.
    pub(crate) fn take(&mut self, wait: bool) -> Option<T> {
        let receiver = self.0.as_ref()?;
        let result = if wait { wait_for_task(receiver) } else { receiver.try_recv().ok() }?;
        self.0 = None;
        Some(result)
    }
}

/// Fsyncs a new file of `bytes`, one piece after the other. A write of the WAL then waits behind one piece instead of the
/// whole file.
pub(super) fn sync_in_pieces(file: &File, bytes: u64) -> io::Result<()> {
    for end in (WRITEBACK_BYTES..bytes).step_by(WRITEBACK_BYTES as usize) {
        // The fsync would not report a failed write again.
        if !write_back(file, end - WRITEBACK_BYTES..end)? {
            break;
        }
    }
    file.fdatasync()
}

impl Default for Background {
    fn default() -> Self {
        Self {
            creations: TaskPool::for_disk("nf-create", CHECKPOINT_THREADS),
            checkpoints: TaskPool::for_disk("nf-checkpoint", CHECKPOINT_THREADS).with_nice(HOUSEKEEPING_NICE),
            rewrites: TaskPool::for_disk("nf-rewrite", REWRITE_THREADS).with_nice(HOUSEKEEPING_NICE),
            opens: TaskPool::for_disk("nf-open", OPEN_THREADS),
            removals: TaskPool::for_disk("nf-remove", 1),
            writeback: TaskPool::for_disk("nf-writeback", 1),
            loads: TaskPool::for_disk("nf-load", LOAD_THREADS).with_nice(LOAD_NICE),
            urgent_loads: TaskPool::for_disk("nf-read", LOAD_THREADS),
            encodings: TaskPool::new("nf-encode", ENCODE_THREADS).with_nice(HOUSEKEEPING_NICE),
            writebacks: Arc::default(),
            writing: Arc::default(),
            on_end: Arc::default(),
        }
    }
}

impl Background {
    /// Calls `wake` after each load, and after each task that changes a directory. Only the first call has an effect.
    pub(super) fn wake_after_tasks(&self, wake: impl Fn(u32) + Send + Sync + 'static) {
        self.on_end.0.get_or_init(|| Box::new(wake));
    }

    /// Runs `write`, which changes the directory of `group`.
    pub(super) fn write_checkpoint(&self, group: u32, write: impl FnOnce() + Send + 'static) {
        self.write(&self.checkpoints, group, write);
    }

    /// Like `write_checkpoint`, for the creation of the directory.
    pub(super) fn create(&self, group: u32, create: impl FnOnce() + Send + 'static) {
        self.write(&self.creations, group, create);
    }

    /// Like `write_checkpoint`, for the compaction or compression of blocks.
    pub(super) fn rewrite(&self, group: u32, write: impl FnOnce() + Send + 'static) {
        self.write(&self.rewrites, group, write);
    }

    /// Runs `open`, during which the directory of `group` must not change.
    pub(super) fn open(&self, group: u32, open: impl FnOnce() + Send + 'static) {
        self.write(&self.opens, group, open);
    }

    fn write(&self, pool: &TaskPool, group: u32, write: impl FnOnce() + Send + 'static) {
        *lock(&self.writing.groups).entry(group).or_default() += 1;
        let (writing, on_end) = (Arc::clone(&self.writing), Arc::clone(&self.on_end));
        pool.spawn(move || {
            write();
            let mut groups = lock(&writing.groups);
            let others = groups.remove(&group).map(|count| count - 1).filter(|&count| count > 0);
            groups.extend(others.map(|count| (group, count)));
            drop(groups);
            writing.ended.notify_all();
            on_end.call(group);
        });
    }

    /// Returns whether a thread changes the directory of `group`.
    pub(super) fn is_writing(&self, group: u32) -> bool {
        lock(&self.writing.groups).contains_key(&group)
    }

    /// Returns once no thread changes the directory of `group`.
    pub(super) fn wait_for_writes(&self, group: u32) {
        host::before_blocking(|| !self.is_writing(group));
        let waited = self.writing.ended.wait_while(lock(&self.writing.groups), |groups| groups.contains_key(&group));
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }

    /// Runs `remove` after the removals that were queued before.
    pub(super) fn remove(&self, remove: impl FnOnce() + Send + 'static) {
        self.removals.spawn(remove);
    }

    /// Starts writing a range to the disk, so that a later fsync does not occupy it with many megabytes at once.
    pub(super) fn start_writeback(&self, path: PathBuf, range: Range<u64>) {
        if self.writebacks.load(Ordering::Relaxed) >= WRITEBACKS_MAX {
            return;
        }
        let writebacks = Arc::clone(&self.writebacks);
        writebacks.fetch_add(1, Ordering::Relaxed);
        self.writeback.spawn(move || {
            if let Ok(file) = File::open(path) {
                start_writeback(&file, range);
            }
            writebacks.fetch_sub(1, Ordering::Relaxed);
        });
    }

    /// Runs `read`, which may wait for the disk.
    pub(super) fn load(&self, group: u32, priority: LoadPriority, read: impl FnOnce() + Send + 'static) {
        let pool = match priority {
            LoadPriority::Low => &self.loads,
            LoadPriority::High => &self.urgent_loads,
        };
        self.run(pool, group, read);
    }

    /// Runs `encode`, which needs a core for long.
    pub(super) fn encode(&self, group: u32, encode: impl FnOnce() + Send + 'static) {
        self.run(&self.encodings, group, encode);
    }

    /// Returns whether a task that reports its end is queued or running.
    #[cfg(test)]
    pub(super) fn has_tasks(&self) -> bool {
        Arc::strong_count(&self.on_end) > 1
    }

    fn run(&self, pool: &TaskPool, group: u32, task: impl FnOnce() + Send + 'static) {
        let on_end = Arc::clone(&self.on_end);
        pool.spawn(move || {
            task();
            on_end.call(group);
        });
    }
}

/// Frees memory, because dropping a large stream takes millions of calls to the allocator. It belongs to the process, as
/// the allocator does.
static FREEING_THREAD: LazyLock<TaskPool> = LazyLock::new(|| TaskPool::new("nf-free", 1).with_nice(HOUSEKEEPING_NICE));

/// Drops `value` on a thread of its own.
pub(crate) fn drop_later(value: impl Send + 'static) {
    FREEING_THREAD.spawn(move || drop(value));
}

/// Returns free memory to the kernel, once the values passed to `drop_later` so far are dropped.
pub(crate) fn trim_later() {
    FREEING_THREAD.spawn(natsfleet_driver::allocator::trim);
}
