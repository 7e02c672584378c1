//! What jobs wait for.

use std::sync::{Arc, Mutex};

use natsfleet_driver::sys::lock;

/// Something that a job can wait for. A `u32` is a Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    /// The worker has proposed the entries of its input so far, and applied the committed ones.
    Commit,
    /// Raft has advanced the group, so an index may be applied or a read confirmed.
    Advanced(u32),
    /// The stream has finished a long entry, a long read, a checkpoint or its opening.
    Free(u32),
    /// Another thread has read or written the stream's files, or another replica has sent damaged messages anew.
    Io(u32),
    /// The router has caught up with the worker's output.
    OutputRoom,
    /// The control plane has done its part of a leadership transfer.
    Prepared(u32),
    /// The control plane has finished the request to a tier that has this ID.
    Answered(u64),
    /// One of the node's queues has a new item, or can go on.
    Queued(Queue),
}

/// The queues of background work. A job of the node serves each of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Queue {
    Checkpoints,
    Reclamation,
    ChangedStreams,
    Rewrites,
    Snapshots,
    Digests,
    Verifications,
    Reencryption,
}

/// Ends at an event or at a deadline on the worker's clock, whichever comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(super) event: Option<Event>,
    pub(super) deadline_ns: Option<u64>,
}

impl Wait {
    /// The job only lets the others take their turns.
    pub(crate) const YIELD: Self = Self { event: None, deadline_ns: None };

    pub(crate) fn until(deadline_ns: u64) -> Self {
        Self { event: None, deadline_ns: Some(deadline_ns) }
    }
}

impl Event {
    pub(crate) fn or_until(self, deadline_ns: impl Into<Option<u64>>) -> Wait {
        Wait { event: Some(self), deadline_ns: deadline_ns.into() }
    }
}

impl From<Event> for Wait {
    fn from(event: Event) -> Self {
        event.or_until(None)
    }
}

/// Carries events to the scheduler from other threads, and from the parts of the worker.
#[derive(Clone, Default)]
pub(crate) struct Signals(Arc<Mutex<Vec<Event>>>);

impl Signals {
    /// Another thread must also wake the worker.
    pub(crate) fn raise(&self, event: Event) {
        let mut raised = lock(&self.0);
        if raised.last() != Some(&event) {
            raised.push(event);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }

    pub(crate) fn take(&self) -> Vec<Event> {
        std::mem::take(&mut lock(&self.0))
    }
}
