//! Threads that take work from the stream worker.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use natsfleet_driver::sys::{lock, lower_thread_priority};

type Task = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Queue {
    tasks: VecDeque<Task>,
    threads: usize,
    idle: usize,
    is_closed: bool,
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
    shared: Arc<Shared>,
}

impl fmt::Debug for TaskPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl TaskPool {
    pub(crate) fn new(name: &'static str, threads_max: usize) -> Self {
        Self { name, threads_max, nice: 0, shared: Arc::default() }
    }

    /// Runs the threads this many nice levels below the thread that queues the tasks.
    pub(super) fn with_nice(mut self, nice: i32) -> Self {
        self.nice = nice;
        self
    }

    /// Queues a task. If the system allows no thread at all, the task runs on the caller's.
    pub(crate) fn spawn(&self, task: impl FnOnce() + Send + 'static) {
        let mut queue = lock(&self.shared.queue);
        if queue.idle <= queue.tasks.len() && queue.threads < self.threads_max {
            let (shared, nice) = (Arc::clone(&self.shared), self.nice);
            let started = std::thread::Builder::new().name(self.name.into()).spawn(move || {
                lower_thread_priority(nice);
                shared.serve();
            });
            queue.threads += usize::from(started.is_ok());
        }
        if queue.threads == 0 {
            drop(queue);
            return task();
        }
        queue.tasks.push_back(Box::new(task));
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
        // SAFETY: the call takes no pointers.
        unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) }
    }

    #[test]
    fn only_the_pool_threads_get_the_lower_priority() {
        let (before, (sender, receiver)) = (current_nice(), std::sync::mpsc::channel());
        let pool = TaskPool::new("test", 1).with_nice(3);
        pool.spawn(move || sender.send(current_nice()).unwrap());
        assert_eq!((receiver.recv().unwrap(), current_nice()), ((before + 3).min(19), before));
    }
}
