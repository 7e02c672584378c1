//! Threads that take work from the stream worker.

use std::collections::VecDeque;
use std::fmt;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use natsfleet_driver::host;
use natsfleet_driver::sys::{lock, lower_thread_priority};

type Task = Box<dyn FnOnce() + Send>;

/// The reads, checkpoints and other background disk work that found all of its threads busy.
#[derive(Debug, Clone, Copy)]
pub struct DiskWaitTotals {
    /// Those that wait now.
    pub waiters: u64,
    pub waits: u64,
    pub wait_ns: u64,
    pub longest_ns: u64,
}

static DISK_WAITS: Mutex<DiskWaitTotals> =
    Mutex::new(DiskWaitTotals { waiters: 0, waits: 0, wait_ns: 0, longest_ns: 0 });

/// Returns the waits in all pools that use the disk.
pub(crate) fn disk_waits() -> DiskWaitTotals {
    *lock(&DISK_WAITS)
}

/// The warnings about pools that had no thread for a task.
static START_FAILURES: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Returns the messages for the log. Each pool reports once.
pub(crate) fn take_start_failures() -> Vec<String> {
    std::mem::take(&mut lock(&START_FAILURES))
}

/// Measures the time until a task starts.
fn count_wait(task: Task) -> Task {
    let queued = host::now();
    lock(&DISK_WAITS).waiters += 1;
    Box::new(move || {
        let (waited_ns, mut totals) = (host::since(queued).as_nanos() as u64, lock(&DISK_WAITS));
        (totals.waiters, totals.waits) = (totals.waiters - 1, totals.waits + 1);
        (totals.wait_ns, totals.longest_ns) = (totals.wait_ns + waited_ns, totals.longest_ns.max(waited_ns));
        drop(totals);
        task();
    })
}

/// Waits for the result that a task sends. Returns `None` if the task has ended without one.
pub(crate) fn wait_for_task<T>(results: &Receiver<T>) -> Option<T> {
    let mut result = None;
    host::before_blocking(|| {
        result = results.try_recv().ok();
        result.is_some()
    });
    result.or_else(|| results.recv().ok())
}

#[derive(Default)]
struct Queue {
    tasks: VecDeque<Task>,
    threads: usize,
    idle: usize,
    is_closed: bool,
    has_reported_failure: bool,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    arrived: Condvar,
}

/// Starts tasks in order. Threads are started on demand, and exit when the pool is dropped. Callers bound the queue.
pub(crate) struct TaskPool {
    name: &'static str,
    threads_max: usize,
    nice: i32,
    uses_disk: bool,
    shared: Arc<Shared>,
}

impl fmt::Debug for TaskPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl TaskPool {
    pub(crate) fn new(name: &'static str, threads_max: usize) -> Self {
        Self { name, threads_max, nice: 0, uses_disk: false, shared: Arc::default() }
    }

    /// Like `new`, for tasks whose waits count in `disk_waits`.
    pub(super) fn for_disk(name: &'static str, threads_max: usize) -> Self {
        let mut pool = Self::new(name, threads_max);
        pool.uses_disk = true;
        pool
    }

    /// Runs the threads this many nice levels below the thread that queues the tasks.
    pub(super) fn with_nice(mut self, nice: i32) -> Self {
        self.nice = nice;
        self
    }

    /// Queues a task. If the system allows no thread at all, the task runs on the caller's.
    pub(crate) fn spawn(&self, task: impl FnOnce() + Send + 'static) {
        if let Some(simulator) = host::simulator() {
            // The task keeps the queue alive, so that no other pool gets its address.
            let (queue, shared) = (Arc::as_ptr(&self.shared).addr(), Arc::clone(&self.shared));
            let task = Box::new(move || {
                task();
                drop(shared);
            });
            return simulator.queue_task((self.threads_max == 1).then_some(queue), task);
        }
        let mut queue = lock(&self.shared.queue);
        let (is_busy, may_grow) = (queue.idle <= queue.tasks.len(), queue.threads < self.threads_max);
        if is_busy && may_grow {
            let (shared, nice) = (Arc::clone(&self.shared), self.nice);
            let started = std::thread::Builder::new().name(self.name.into()).spawn(move || {
                lower_thread_priority(nice);
                shared.serve();
            });
            match started {
                Ok(_) => queue.threads += 1,
                Err(error) if queue.threads == 0 && !std::mem::replace(&mut queue.has_reported_failure, true) => {
                    let warning = format!("the thread {self:?} cannot start, so streams wait for its work: {error}");
                    lock(&START_FAILURES).push(warning);
                }
                Err(_) => {}
            }
        }
        if queue.threads == 0 {
            drop(queue);
            return task();
        }
        let has_to_wait = self.uses_disk && is_busy && !may_grow;
        queue.tasks.push_back(if has_to_wait { count_wait(Box::new(task)) } else { Box::new(task) });
        drop(queue);
        self.shared.arrived.notify_one();
    }
}

impl Drop for TaskPool {
    fn drop(&mut self) {
        lock(&self.shared.queue).is_closed = true;
        self.shared.arrived.notify_all();
    }
}

impl Shared {
    fn serve(&self) {
        while let Some(task) = self.next() {
            // As on the stream worker, which may be waiting for the task.
            if std::panic::catch_unwind(std::panic::AssertUnwindSafe(task)).is_err() {
                std::process::abort();
            }
        }
    }

    fn next(&self) -> Option<Task> {
        let mut queue = lock(&self.queue);
        queue.idle += 1;
        let has_to_wait = |queue: &mut Queue| queue.tasks.is_empty() && !queue.is_closed;
        let mut queue = self.arrived.wait_while(queue, has_to_wait).unwrap_or_else(PoisonError::into_inner);
        queue.idle -= 1;
        queue.tasks.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn current_nice() -> i32 {
        rustix::process::getpriority_process(None).unwrap()
    }

    #[test]
    fn task_behind_a_busy_thread_counts_as_a_wait() {
        let (pool, (release, released), (done, finished)) =
            (TaskPool::for_disk("test", 1), std::sync::mpsc::channel::<()>(), std::sync::mpsc::channel());
        let before = disk_waits();
        pool.spawn(move || released.recv().unwrap());
        pool.spawn(move || done.send(disk_waits()).unwrap());
        assert!(disk_waits().waiters > 0);
        release.send(()).unwrap();
        let after = finished.recv().unwrap();
        assert!(after.waits > before.waits && after.wait_ns > before.wait_ns && after.longest_ns > 0);
    }

    #[test]
    fn only_the_pool_threads_get_the_lower_priority() {
        let (before, (sender, receiver)) = (current_nice(), std::sync::mpsc::channel());
        let pool = TaskPool::new("test", 1).with_nice(3);
        pool.spawn(move || sender.send(current_nice()).unwrap());
        assert_eq!((receiver.recv().unwrap(), current_nice()), ((before + 3).min(19), before));
    }
}
