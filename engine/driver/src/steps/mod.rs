//! The stall detector: finds the steps that keep a shared thread from its other work.
//!
//! A step is one iteration of a thread's loop, without the wait for input. A watched thread only stores which step it is
//! in and what it is doing, so it reads no clock. The [`Watchdog`] samples that from another thread, together with the
//! thread's CPU time and its scheduler state. After a sample without any step it sleeps, and the next step starts its timer.

mod alarm;
mod probe;
mod tally;
mod watchdog;

pub use probe::{begin_task, end_turn, note_group, watch_this_thread, Entered};
pub use watchdog::{Watchdog, STREAMS_COMPUTING_NS};

/// The kinds of threads that many clients or streams share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SharedThread {
    ControlPlane,
    Forwarding,
    StreamWorker,
}

/// What a thread is doing within a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Activity {
    Other,
    /// A task of the control plane.
    Task,
    Forward,
    Command,
    Timers,
    Publish,
    ConsumerInput,
    Raft,
    Apply,
    Deliver,
    Query,
    DirectGet,
    Checkpoint,
    Open,
    Remove,
    RoleChange,
    Repair,
    Scrub,
    Snapshot,
    Backup,
    Maintenance,
}

/// A step that has computed or waited for too long. One that goes on is reported several times.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LongStep {
    pub thread: SharedThread,
    /// The activity that took the largest part of the step.
    pub activity: Activity,
    /// The Raft group that took most of that activity's time, if one did.
    pub group: Option<u32>,
    /// The name of the control plane's task that took most of that time, or an empty string.
    pub task: String,
    pub elapsed_ns: u64,
    pub cpu_ns: u64,
    /// The time for which the thread slept in a system call or on a lock.
    pub blocked_ns: u64,
    /// The part of `cpu_ns` and `blocked_ns` that earlier reports of this step have covered.
    pub reported_ns: u64,
    pub is_running: bool,
}
