//! The watched thread's side of the stall detector.

use std::cell::OnceCell;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, AtomicU8, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};

use super::{alarm, Activity, SharedThread};
use crate::sys::{lock, ThreadClock};

const NO_GROUP: u64 = u64::MAX;

/// The probes that the watchdog reads. A probe ends with its thread.
static PROBES: Mutex<Vec<Weak<Probe>>> = Mutex::new(Vec::new());

thread_local! {
    static PROBE: OnceCell<Arc<Probe>> = const { OnceCell::new() };
}

/// What a thread was doing when it was sampled.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub activity: Activity,
    pub group: Option<u32>,
    pub task: String,
}

/// The state that one thread publishes. Only that thread writes it. A sample may mix two states, which misplaces at
/// most that sample.
pub(super) struct Probe {
    pub thread: SharedThread,
    pub clock: ThreadClock,
    /// Counts the starts and ends of steps, so it is odd during a step.
    step: AtomicU64,
    /// Only ever holds an `Activity`.
    activity: AtomicU8,
    group: AtomicU64,
    task: Mutex<String>,
}

impl Probe {
    pub(super) fn all() -> Vec<Arc<Self>> {
        lock(&PROBES).iter().filter_map(Weak::upgrade).collect()
    }

    /// Returns the number of the step in progress.
    pub(super) fn step(&self) -> Option<u64> {
        Some(self.step.load(Relaxed)).filter(|step| step % 2 == 1)
    }

    pub(super) fn place(&self) -> Place {
        // SAFETY: the field only holds values that were cast from `Activity`, which has the representation of `u8`.
        let activity = unsafe { std::mem::transmute::<u8, Activity>(self.activity.load(Relaxed)) };
        Place { activity, group: self.group.load(Relaxed).try_into().ok(), task: lock(&self.task).clone() }
    }

    /// Starts or ends a step. Returns false if the thread was in that state already.
    fn set_in_step(&self, is_in_step: bool) -> bool {
        let step = self.step.load(Relaxed);
        let is_change = (step % 2 == 1) != is_in_step;
        self.step.store(step + u64::from(is_change), Relaxed);
        if is_change && is_in_step {
            alarm::on_step_start();
        }
        is_change
    }
}

/// Does nothing on a thread that is not watched.
fn with_probe<T>(action: impl FnOnce(&Probe) -> T) -> Option<T> {
    PROBE.try_with(|probe| probe.get().map(|probe| action(probe))).ok().flatten()
}

/// Shows the calling thread's steps to the watchdog. Later calls on the same thread do nothing.
pub fn watch_this_thread(thread: SharedThread) {
    PROBE.with(|cell| {
        cell.get_or_init(|| {
            let probe = Arc::new(Probe {
                thread,
                clock: ThreadClock::current(),
                step: 0.into(),
                activity: (Activity::Other as u8).into(),
                group: NO_GROUP.into(),
                task: Mutex::default(),
            });
            let mut probes = lock(&PROBES);
            probes.retain(|probe| probe.strong_count() > 0);
            probes.push(Arc::downgrade(&probe));
            probe
        });
    });
}

/// Attributes the rest of the current activity to a Raft group.
pub fn note_group(group: u32) {
    with_probe(|probe| probe.group.store(group.into(), Relaxed));
}

/// Records that the control plane runs a task. The first task after `end_turn` starts a step.
pub fn begin_task(name: &str) {
    with_probe(|probe| {
        name.clone_into(&mut lock(&probe.task));
        probe.activity.store(Activity::Task as u8, Relaxed);
        probe.set_in_step(true);
    });
}

/// Ends the control plane's step.
pub fn end_turn() {
    with_probe(|probe| probe.set_in_step(false));
}

struct Outer {
    activity: u8,
    group: u64,
    is_outside_step: bool,
}

/// An activity in progress. Dropping it resumes the enclosing activity, or ends the step if there is none.
#[must_use]
pub struct Entered {
    outer: Option<Outer>,
    on_this_thread: PhantomData<*const ()>,
}

impl Activity {
    /// Starts this activity, and a step unless one is in progress.
    pub fn enter(self) -> Entered {
        self.enter_with(NO_GROUP)
    }

    /// Like `enter`, for work on one Raft group.
    pub fn enter_for(self, group: u32) -> Entered {
        self.enter_with(group.into())
    }

    fn enter_with(self, group: u64) -> Entered {
        let outer = with_probe(|probe| {
            let (outer_activity, outer_group) = (probe.activity.load(Relaxed), probe.group.load(Relaxed));
            probe.activity.store(self as u8, Relaxed);
            probe.group.store(group, Relaxed);
            Outer { activity: outer_activity, group: outer_group, is_outside_step: probe.set_in_step(true) }
        });
        Entered { outer, on_this_thread: PhantomData }
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        let Some(outer) = &self.outer else { return };
        with_probe(|probe| {
            probe.set_in_step(!outer.is_outside_step);
            probe.activity.store(outer.activity, Relaxed);
            probe.group.store(outer.group, Relaxed);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state() -> Option<(u64, Activity, Option<u32>)> {
        with_probe(|probe| probe.step().map(|step| (step, probe.place().activity, probe.place().group))).flatten()
    }

    #[test]
    fn nested_activities_belong_to_one_step() {
        drop(Activity::Apply.enter());
        watch_this_thread(SharedThread::Forwarding);
        let outer = Activity::Checkpoint.enter();
        note_group(7);
        let inner = Activity::Apply.enter_for(0);
        assert_eq!(state(), Some((1, Activity::Apply, Some(0))));
        drop(inner);
        assert_eq!(state(), Some((1, Activity::Checkpoint, Some(7))));
        drop(outer);
        assert_eq!(state(), None);
        let _next = Activity::Forward.enter();
        assert_eq!(state(), Some((3, Activity::Forward, None)));
    }
}
