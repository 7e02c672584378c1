//! Spreads the work on streams over several threads (`docs/design/scheduler.md#several-workers`).
//!
//! Each group belongs to one worker. The first worker is the thread that owns the WAL. It lends the replicas of another
//! worker to that worker's thread for one step, does its own share, and waits until it has them back.

use std::sync::mpsc::{self, Receiver};

use natsfleet_driver::steps::{self, Activity, SharedThread};
use natsfleet_streams::stream::Effects;

use crate::replicas::replica::Replica;
use crate::storage::directories::worker_of;
use crate::storage::task_pool::{wait_for_task, TaskPool};

/// Waking a thread and waiting for it costs about as much as handling this many bytes of small messages.
const SHARE_BYTES_MIN: usize = 32 << 10;

/// Work on one stream that needs nothing else.
pub(super) trait Task: Send + 'static {
    fn group(&self) -> u32;

    /// Estimates the size of the messages that `run` handles.
    fn bytes(&self) -> usize;

    /// Pauses after about `work`, which may be zero.
    fn run(&mut self, replica: &mut Replica, work: u64, effects: &mut Effects);
}

/// The work that one thread may still do in a phase, and the most that one task gets.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    pub left: u64,
    pub each: u64,
}

impl Budget {
    pub(super) fn run(&mut self, task: &mut impl Task, replica: &mut Replica, effects: &mut Effects) {
        let work_before = replica.stream().store().work();
        task.run(replica, self.each.min(self.left), effects);
        self.left = self.left.saturating_sub(replica.stream().store().work().saturating_sub(work_before));
    }
}

/// A task with the replica that it was lent, and its effects other than outgoing messages.
pub(super) struct Loan<T> {
    pub task: T,
    pub replica: Box<Replica>,
    pub effects: Effects,
}

/// The tasks of one worker in one step, and the messages that they send.
pub(super) struct Share<T> {
    pub loans: Vec<Loan<T>>,
    pub outgoing: Vec<u8>,
}

impl<T: Task> Share<T> {
    fn run(&mut self, mut budget: Budget) {
        for Loan { task, replica, effects } in &mut self.loans {
            std::mem::swap(&mut effects.outgoing, &mut self.outgoing);
            budget.run(task, replica, effects);
            std::mem::swap(&mut effects.outgoing, &mut self.outgoing);
        }
    }
}

/// A share that another thread is working on.
pub(super) struct Started<T>(Receiver<Share<T>>);

impl<T> Started<T> {
    pub(super) fn wait(self) -> Share<T> {
        // The thread always answers, because a panic on it aborts the process.
        wait_for_task(&self.0).unwrap_or_else(|| std::process::abort())
    }
}

/// The threads of all workers but the first. Each starts when it first gets a share.
pub(super) struct Workers {
    threads: Vec<TaskPool>,
}

impl Workers {
    pub(super) fn new(count: usize) -> Self {
        Self { threads: (1..count).map(|_| TaskPool::new("nf-streams-more", 1)).collect() }
    }

    /// Returns the number of threads, including the caller's.
    pub(super) fn count(&self) -> usize {
        self.threads.len() + 1
    }

    /// Removes the tasks that are worth another thread, and returns them with that thread's number. A single busy worker
    /// is not worth it, since the caller would only wait.
    pub(super) fn split_off<T: Task>(&self, tasks: &mut Vec<T>) -> Vec<(usize, Vec<T>)> {
        let (count, total) = (self.count(), tasks.iter().map(T::bytes).sum::<usize>());
        if count == 1 || total < 2 * SHARE_BYTES_MIN {
            return Vec::new();
        }
        let mut bytes = vec![0; count];
        tasks.iter().for_each(|task| bytes[worker_of(task.group(), count)] += task.bytes());
        let is_lent = |worker: usize| worker > 0 && bytes[worker].min(total - bytes[worker]) >= SHARE_BYTES_MIN;
        let mut shares: Vec<Vec<T>> = (0..count).map(|_| Vec::new()).collect();
        for task in std::mem::take(tasks) {
            let worker = worker_of(task.group(), count);
            (if is_lent(worker) { &mut shares[worker] } else { &mut *tasks }).push(task);
        }
        shares.into_iter().skip(1).enumerate().filter(|(_, share)| !share.is_empty()).collect()
    }

    pub(super) fn start<T: Task>(&self, thread: usize, mut share: Share<T>, budget: Budget) -> Started<T> {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.threads[thread].spawn(move || {
            steps::watch_this_thread(SharedThread::StreamWorker);
            let _step = Activity::Other.enter();
            share.run(budget);
            // The receiver waits for this.
            let _sent = sender.send(share);
        });
        Started(receiver)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Sized(u32, usize);

    impl Task for Sized {
        fn group(&self) -> u32 {
            self.0
        }

        fn bytes(&self) -> usize {
            self.1 * SHARE_BYTES_MIN / 2
        }

        fn run(&mut self, _: &mut Replica, _: u64, _: &mut Effects) {}
    }

    /// Returns the groups that each thread gets, for groups with the given number of half shares.
    fn lent(workers: usize, tasks: &[(u32, usize)]) -> Vec<(usize, Vec<u32>)> {
        let mut kept: Vec<Sized> = tasks.iter().map(|&(group, halves)| Sized(group, halves)).collect();
        let shares = Workers::new(workers).split_off(&mut kept);
        assert_eq!(kept.len() + shares.iter().map(|(_, share)| share.len()).sum::<usize>(), tasks.len());
        shares.into_iter().map(|(thread, share)| (thread, share.iter().map(Task::group).collect())).collect()
    }

    #[test]
    fn only_large_shares_beside_other_work_go_to_other_threads() {
        assert_eq!(lent(1, &[(1, 9), (2, 9)]), []);
        assert_eq!(lent(4, &[(1, 9), (5, 9), (2, 1)]), []);
        assert_eq!(lent(4, &[(1, 1), (2, 1), (3, 1), (4, 1)]), []);
        assert_eq!(lent(4, &[(1, 1), (2, 1), (3, 2), (4, 9), (5, 1)]), [(0, vec![1, 5]), (2, vec![3])]);
    }
}
