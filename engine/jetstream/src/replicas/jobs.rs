//! What the jobs of streams borrow from the worker, and the waits that they have in common.

use crate::replicas::table::Replicas;
use crate::scheduler::{Event, Host, Job};
use crate::storage::background::Pending;
use crate::storage::wal::Raft;

/// A worker that lends its Raft groups and streams.
pub(crate) trait HasStreams: Host {
    fn streams(&mut self) -> (&mut Raft, &mut Replicas);
}

/// A worker that lends one of its parts together with them.
pub(crate) trait HasPart<P>: HasStreams {
    fn part(&mut self) -> (&mut P, &mut Raft, &mut Replicas);
}

impl<W: HasStreams> Job<W> {
    pub(crate) fn with_streams<T>(&self, action: impl FnOnce(&mut Raft, &mut Replicas) -> T) -> T {
        self.with(|worker| {
            let (raft, replicas) = worker.streams();
            action(raft, replicas)
        })
    }

    pub(crate) fn with_part<P, T>(&self, action: impl FnOnce(&mut P, &mut Raft, &mut Replicas) -> T) -> T
    where
        W: HasPart<P>,
    {
        self.with(|worker| {
            let (part, raft, replicas) = worker.part();
            action(part, raft, replicas)
        })
    }

    /// Waits until a stream has applied its committed entries.
    pub(crate) async fn await_free(&self, group: u32) {
        while self.with_streams(|_, replicas| replicas.is_busy(group)) {
            self.wait(Event::Free(group)).await;
        }
    }

    /// Waits for a task that another thread runs on a stream's files.
    pub(crate) async fn await_task<T: Send + 'static>(&self, group: u32, mut task: Pending<T>) -> T {
        loop {
            if let Some(result) = task.take(false) {
                return result;
            }
            self.wait(Event::Io(group)).await;
        }
    }
}
