//! Decides whether a thread that has run out of work busy-polls or sleeps.
//!
//! What a wake-up costs differs widely between machines, and polling can also take the core from the process that has
//! the next request. So the policy measures: it alternates trials with and without polling, and compares their message
//! rates. Polling stays on only while it raises the rate. It therefore helps clients that wait for each response, and
//! costs almost nothing for traffic that arrives at its own pace.

/// How long the thread polls after work.
const SPIN_NS: u64 = 200_000;
/// Arrivals that are further apart than this end a series.
const GAP_MAX_NS: u64 = 2_000_000;
/// The arrivals of a series that precede any polling. The heartbeats of an idle cluster are fewer.
const SERIES_MIN: u32 = 32;
const TRIAL_ARRIVALS: u32 = 128;
/// Polling must raise the rate by this share.
const GAIN_MIN: f64 = 0.08;
/// It must also save this share of the time that the thread spends on it.
const SAVING_MIN: f64 = 0.2;
/// The policy changes after this many comparisons in a row have contradicted it.
const CONTRADICTIONS_MAX: u32 = 3;
/// The bounds of the number of trials between two probes of the other way. Each probe that confirms the policy doubles it.
const PROBE_INTERVAL_MIN: u32 = 8;
const PROBE_INTERVAL_MAX: u32 = 128;
/// An empty poll that took this long has waited for another thread's whole time slice.
const PREEMPTED_NS: u64 = 1_000_000;
/// Bounds of the exponential backoff. It resets after `BACKOFF_MAX_NS` without preemption.
const BACKOFF_MIN_NS: u64 = 5_000_000;
const BACKOFF_MAX_NS: u64 = 1_000_000_000;

#[derive(Debug, Default)]
struct Trial {
    polls: bool,
    arrivals: u32,
    messages: u64,
    duration_ns: u64,
    polled_ns: u64,
}

impl Trial {
    /// Returns whether this trial with polling was enough faster than one without.
    fn beats(&self, sleeping: &Self) -> bool {
        let needed_without_ns = sleeping.duration_ns as f64 * self.messages as f64 / sleeping.messages.max(1) as f64;
        let saved_ns = needed_without_ns - self.duration_ns as f64;
        saved_ns > f64::max(GAIN_MIN * self.duration_ns as f64, SAVING_MIN * self.polled_ns as f64)
    }
}

/// Times are nanoseconds on the thread's clock.
#[derive(Debug, Default)]
pub(super) struct SpinPolicy {
    is_allowed: bool,
    prefers_polling: bool,
    trial: Trial,
    /// The last trial of the preferred way.
    reference: Trial,
    contradictions: u32,
    probe_interval: u32,
    trials_until_probe: u32,
    series: u32,
    last_ns: u64,
    last_messages: u64,
    /// The thread polls once it has finished its work.
    polls_next: bool,
    until_ns: u64,
    backoff_until_ns: u64,
    backoff_ns: u64,
}

impl SpinPolicy {
    /// Without `is_allowed`, the thread never polls.
    pub(super) fn new(is_allowed: bool) -> Self {
        Self { is_allowed, probe_interval: PROBE_INTERVAL_MIN, ..Self::default() }
    }

    /// Records that work arrived. `messages` counts all that the thread has received so far.
    pub(super) fn on_work(&mut self, now_ns: u64, messages: u64) {
        let gap_ns = now_ns.saturating_sub(std::mem::replace(&mut self.last_ns, now_ns));
        let received = messages - std::mem::replace(&mut self.last_messages, messages);
        self.series = if gap_ns > GAP_MAX_NS { 0 } else { self.series.saturating_add(1) };
        (self.until_ns, self.polls_next) = (0, false);
        if !self.is_allowed || self.series < SERIES_MIN {
            return;
        }
        self.trial.arrivals += 1;
        self.trial.messages += received;
        self.trial.duration_ns += gap_ns;
        if self.trial.arrivals == TRIAL_ARRIVALS {
            self.end_trial();
        }
        self.polls_next = self.trial.polls;
    }

    fn end_trial(&mut self) {
        let trial = std::mem::take(&mut self.trial);
        if trial.polls == self.prefers_polling {
            self.reference = trial;
            self.trial.polls = self.prefers_polling != (self.trials_until_probe == 0);
            self.trials_until_probe = self.trials_until_probe.saturating_sub(1);
            return;
        }
        let is_polling_better = if trial.polls { trial.beats(&self.reference) } else { self.reference.beats(&trial) };
        if is_polling_better == self.prefers_polling {
            (self.contradictions, self.trials_until_probe) = (0, self.probe_interval);
            self.probe_interval = (self.probe_interval * 2).min(PROBE_INTERVAL_MAX);
        } else if self.contradictions + 1 < CONTRADICTIONS_MAX {
            self.contradictions += 1;
        } else {
            (self.prefers_polling, self.contradictions) = (!self.prefers_polling, 0);
            (self.probe_interval, self.trials_until_probe) = (PROBE_INTERVAL_MIN, PROBE_INTERVAL_MIN);
        }
        self.trial.polls = self.prefers_polling;
    }

    /// Records an empty poll and backs off if it was preempted.
    pub(super) fn on_empty_poll(&mut self, duration_ns: u64, now_ns: u64) {
        self.trial.polled_ns += duration_ns;
        if duration_ns < PREEMPTED_NS {
            return;
        }
        if now_ns.saturating_sub(self.backoff_until_ns) > BACKOFF_MAX_NS {
            self.backoff_ns = 0;
        }
        self.backoff_ns = (self.backoff_ns * 2).clamp(BACKOFF_MIN_NS, BACKOFF_MAX_NS);
        self.backoff_until_ns = now_ns + self.backoff_ns;
    }

    /// Returns whether a thread without work should poll once more.
    pub(super) fn should_spin(&mut self, now_ns: u64) -> bool {
        if std::mem::take(&mut self.polls_next) {
            self.until_ns = now_ns + SPIN_NS;
        }
        now_ns < self.until_ns && now_ns >= self.backoff_until_ns
    }
}

#[cfg(test)]
mod tests {
    use natsfleet_core::collections::hash::Rng;

    use super::*;

    const ARRIVALS: u64 = 200_000;

    struct Load {
        policy: SpinPolicy,
        now_ns: u64,
        messages: u64,
    }

    impl Load {
        fn new(is_allowed: bool) -> Self {
            Self { policy: SpinPolicy::new(is_allowed), now_ns: 0, messages: 0 }
        }

        /// Returns the percentage of arrivals after which the thread has polled. `next_gap_ns` is told whether it has.
        fn run(&mut self, mut next_gap_ns: impl FnMut(bool) -> u64) -> u64 {
            let polled = (0..ARRIVALS).filter(|_| {
                let polls = self.policy.should_spin(self.now_ns);
                let gap_ns = next_gap_ns(polls);
                (self.now_ns, self.messages) = (self.now_ns + gap_ns, self.messages + 1);
                if polls {
                    self.policy.on_empty_poll(gap_ns.min(SPIN_NS), self.now_ns);
                }
                self.policy.on_work(self.now_ns, self.messages);
                polls
            });
            polled.count() as u64 * 100 / ARRIVALS
        }
    }

    fn with_wake_up(polls: bool) -> u64 {
        50_000 + 60_000 * u64::from(!polls)
    }

    #[test]
    fn polls_only_while_that_raises_the_rate() {
        let mut load = Load::new(true);
        assert!(load.run(with_wake_up) >= 97);
        assert!(load.run(|_| 100_000) <= 10);
        assert!(load.run(with_wake_up) >= 90);
        assert!(load.run(|polls| 100_000 + 15_000 * u64::from(!polls)) <= 10);
        assert!(load.run(|polls| 100_000 + 20_000 * u64::from(polls)) <= 10);
    }

    #[test]
    fn random_arrivals_are_rarely_polled_for() {
        let (mut load, mut rng) = (Load::new(true), Rng::new(1));
        let mut exponential = |_| (-f64::ln(f64::from(1 + rng.below(10_000)) / 10_000.0) * 200_000.0) as u64;
        assert!((0..10).map(|_| load.run(&mut exponential)).sum::<u64>() <= 10 * 5);
    }

    #[test]
    fn bursts_of_heartbeats_are_not_polled_for() {
        let (mut load, mut count) = (Load::new(true), 0u32);
        load.run(with_wake_up);
        let next_gap_ns = |_| {
            count += 1;
            if count % 20 == 1 {
                150_000_000
            } else {
                50_000
            }
        };
        assert_eq!(load.run(next_gap_ns), 0);
    }

    #[test]
    fn never_polls_without_a_spare_cpu() {
        assert_eq!(Load::new(false).run(with_wake_up), 0);
    }

    #[test]
    fn a_spin_ends_and_backs_off_after_preemption() {
        let mut load = Load::new(true);
        load.run(with_wake_up);
        let Load { mut policy, now_ns, .. } = load;
        assert!(policy.should_spin(now_ns) && !policy.should_spin(now_ns + SPIN_NS));
        policy.on_empty_poll(PREEMPTED_NS - 1, now_ns);
        assert!(policy.should_spin(now_ns));
        policy.on_empty_poll(PREEMPTED_NS, now_ns);
        assert!(!policy.should_spin(now_ns));
    }

    #[test]
    fn backoff_grows_and_resets() {
        let mut policy = SpinPolicy::new(true);
        let mut now = BACKOFF_MAX_NS;
        let backoff = |now: u64, policy: &mut SpinPolicy| {
            policy.on_empty_poll(PREEMPTED_NS, now);
            policy.backoff_until_ns - now
        };
        assert_eq!(backoff(now, &mut policy), BACKOFF_MIN_NS);
        assert_eq!(backoff(now + BACKOFF_MIN_NS, &mut policy), BACKOFF_MIN_NS * 2);
        for _ in 0..20 {
            now = policy.backoff_until_ns;
            backoff(now, &mut policy);
        }
        assert_eq!(policy.backoff_ns, BACKOFF_MAX_NS);
        now = policy.backoff_until_ns + BACKOFF_MAX_NS + 1;
        assert_eq!(backoff(now, &mut policy), BACKOFF_MIN_NS);
    }
}
