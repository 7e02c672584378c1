//! Adds up the samples of one step, and decides whether and when to report it.

use std::collections::BTreeMap;

use super::probe::Place;
use super::{Activity, LongStep, SharedThread};

/// A long step is first reported while it runs at this age, and again whenever its age has doubled.
const RUNNING_NS: u64 = 2_000_000_000;
/// A step that blocks is long after this time. Shorter waits for another thread are normal on a busy machine.
const BLOCKED_NS: u64 = 2_000_000_000;

/// One observation of a thread in a step.
pub(super) struct Sample {
    pub now_ns: u64,
    /// The thread's total CPU time.
    pub cpu_ns: u64,
    /// The thread is running or waits for a CPU.
    pub is_runnable: bool,
    pub place: Place,
}

/// The limits that apply to all steps.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// A step is long once it has used this much CPU time.
    pub long_ns: u64,
    /// The time between samples.
    pub interval_ns: u64,
}

/// A step since its first sample.
pub(super) struct Tally {
    thread: SharedThread,
    limits: Limits,
    start_ns: u64,
    last: Sample,
    cpu_ns: u64,
    blocked_ns: u64,
    by_place: BTreeMap<Place, u64>,
    reported_ns: u64,
    report_at_age_ns: u64,
}

impl Tally {
    pub(super) fn new(thread: SharedThread, limits: Limits, first: Sample) -> Self {
        Self {
            thread,
            limits,
            start_ns: first.now_ns,
            last: first,
            cpu_ns: 0,
            blocked_ns: 0,
            by_place: BTreeMap::new(),
            reported_ns: 0,
            report_at_age_ns: RUNNING_NS,
        }
    }

    /// Adds a sample. Returns for how long the thread has computed, or waited for a CPU, since the previous one.
    pub(super) fn add(&mut self, sample: Sample) -> u64 {
        let elapsed_ns = sample.now_ns.saturating_sub(self.last.now_ns);
        let cpu_ns = sample.cpu_ns.saturating_sub(self.last.cpu_ns).min(elapsed_ns);
        let computing_ns = if sample.is_runnable { elapsed_ns } else { cpu_ns };
        // A late sample means that the process or the machine was paused. A hypervisor may count that as CPU time.
        let credit_max_ns = 2 * self.limits.interval_ns;
        let cpu_ns = cpu_ns.min(credit_max_ns);
        // A stream worker waits for its disk, which has its own report, or for other workers, which have theirs.
        let is_counted = self.thread != SharedThread::StreamWorker;
        let blocked_ns = if is_counted { (elapsed_ns - computing_ns).min(credit_max_ns - cpu_ns) } else { 0 };
        self.cpu_ns += cpu_ns;
        self.blocked_ns += blocked_ns;
        *self.by_place.entry(sample.place.clone()).or_default() += cpu_ns + blocked_ns;
        self.last = sample;
        computing_ns
    }

    /// Returns a report of the running step if one is due.
    pub(super) fn poll(&mut self) -> Option<LongStep> {
        let step = (self.age_ns() >= self.report_at_age_ns).then(|| self.report(true))??;
        self.report_at_age_ns = 2 * self.age_ns();
        self.reported_ns = self.cpu_ns + self.blocked_ns;
        Some(step)
    }

    /// Returns the report of a step that has ended, if it was long.
    pub(super) fn finish(self) -> Option<LongStep> {
        self.report(false)
    }

    fn age_ns(&self) -> u64 {
        self.last.now_ns - self.start_ns
    }

    pub(super) fn is_long(&self) -> bool {
        self.cpu_ns >= self.limits.long_ns || self.blocked_ns >= BLOCKED_NS.max(self.limits.long_ns)
    }

    fn report(&self, is_running: bool) -> Option<LongStep> {
        if !self.is_long() {
            return None;
        }
        let mut by_activity = BTreeMap::<Activity, u64>::new();
        self.by_place.iter().for_each(|(place, ns)| *by_activity.entry(place.activity).or_default() += ns);
        let (activity, total_ns) = by_activity.into_iter().max_by_key(|&(_, ns)| ns)?;
        // If many streams or tasks share the time, naming one of them would mislead.
        let main = self.by_place.iter().find(|&(place, ns)| place.activity == activity && 2 * ns > total_ns);
        Some(LongStep {
            thread: self.thread,
            activity,
            group: main.and_then(|(place, _)| place.group),
            task: main.map(|(place, _)| place.task.clone()).unwrap_or_default(),
            elapsed_ns: self.age_ns(),
            cpu_ns: self.cpu_ns,
            blocked_ns: self.blocked_ns,
            reported_ns: self.reported_ns,
            is_running,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn start(thread: SharedThread) -> Tally {
        let place = Place { activity: Activity::Other, group: None, task: String::new() };
        let first = Sample { now_ns: 0, cpu_ns: 0, is_runnable: true, place };
        Tally::new(thread, Limits { long_ns: 250 * MS, interval_ns: 50 * MS }, first)
    }

    /// Adds a sample after `ms`, of which the thread ran for `cpu_ms`.
    fn add(tally: &mut Tally, (ms, cpu_ms): (u64, u64), is_runnable: bool, activity: Activity, group: u32) -> u64 {
        let place = Place { activity, group: Some(group), task: String::new() };
        let (now_ns, cpu_ns) = (tally.last.now_ns + ms * MS, tally.last.cpu_ns + cpu_ms * MS);
        tally.add(Sample { now_ns, cpu_ns, is_runnable, place }) / MS
    }

    fn blamed(places: &[(Activity, u32)]) -> Option<(Activity, Option<u32>)> {
        let mut tally = start(SharedThread::StreamWorker);
        places.iter().for_each(|&(activity, group)| _ = add(&mut tally, (50, 50), true, activity, group));
        tally.finish().map(|step| (step.activity, step.group))
    }

    #[test]
    fn long_step_names_its_main_activity_and_a_group_that_took_most_of_it() {
        use Activity::{Apply, Deliver};
        assert_eq!(blamed(&[(Apply, 1); 4]), None);
        assert_eq!(blamed(&[(Deliver, 2), (Apply, 1), (Apply, 1), (Apply, 3), (Deliver, 2)]), Some((Apply, Some(1))));
        assert_eq!(blamed(&[1, 2, 3, 4, 5].map(|group| (Apply, group))), Some((Apply, None)));
    }

    #[test]
    fn busy_or_paused_machine_makes_no_step_long() {
        let mut tally = start(SharedThread::Forwarding);
        for _ in 0..100 {
            assert_eq!(add(&mut tally, (50, 1), true, Activity::Forward, 0), 50);
        }
        add(&mut tally, (60_000, 60_000), true, Activity::Forward, 0);
        add(&mut tally, (60_000, 0), false, Activity::Forward, 0);
        assert_eq!((tally.poll(), tally.finish()), (None, None));
    }

    #[test]
    fn blocked_step_is_long_except_on_a_stream_worker() {
        for (thread, is_long) in [(SharedThread::ControlPlane, true), (SharedThread::StreamWorker, false)] {
            let mut tally = start(thread);
            (0..40).for_each(|_| assert_eq!(add(&mut tally, (50, 0), false, Activity::Other, 0), 0));
            assert_eq!(tally.finish().is_some(), is_long);
        }
    }

    #[test]
    fn running_step_is_reported_whenever_its_age_has_doubled() {
        let mut tally = start(SharedThread::StreamWorker);
        let reports = (0..180).filter_map(|_| {
            add(&mut tally, (50, 50), true, Activity::Apply, 1);
            tally.poll().map(|step| (step.elapsed_ns / MS, step.reported_ns / MS))
        });
        assert_eq!(reports.collect::<Vec<_>>(), [(2000, 0), (4000, 2000), (8000, 4000)]);
        assert_eq!(tally.finish().map(|step| (step.cpu_ns / MS, step.is_running)), Some((9000, false)));
    }
}
