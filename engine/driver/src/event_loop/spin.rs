//! Decides whether an idle forwarding thread busy-polls or sleeps.
//!
//! Spinning saves a sleep and a wake-up per request, but only on an uncontended CPU. Under contention it uses up the
//! thread's time slice, and the thread then waits longer than a sleep would take. Spinning therefore backs off whenever
//! the thread detects that it was preempted. It also stops while it finds no work, as when each request waits for a disk.

/// Minimum and maximum spin time after work.
const SPIN_NS: u64 = 20_000;
const SPIN_MAX_NS: u64 = 80_000;
/// Longest arrival interval worth spinning through: about the cost of a sleep and a wake-up.
const SPIN_INTERVAL_NS: u64 = 60_000;
/// After this many spins in a row have ended without work, only one in `RETRY_INTERVAL` is tried. The interval is
/// odd, so that the tries fall on requests and responses in turn.
const MISSES_MAX: u32 = 4;
const RETRY_INTERVAL: u32 = 33;
/// An empty poll that took this long was preempted.
const PREEMPTED_NS: u64 = 150_000;
/// Bounds of the exponential backoff. It resets after `BACKOFF_MAX_NS` without preemption.
const BACKOFF_MIN_NS: u64 = 20_000_000;
const BACKOFF_MAX_NS: u64 = 1_000_000_000;

/// Adapts the spin time to recent arrivals. Times are nanoseconds on the thread's clock.
#[derive(Debug, Default)]
pub(super) struct SpinPolicy {
    until_ns: u64,
    last_ns: u64,
    interval_ns: u64,
    backoff_until_ns: u64,
    backoff_ns: u64,
    /// The thread has found nothing to do since the last work.
    has_polled: bool,
    /// Arrivals since a spin last ended with work.
    misses: u32,
}

impl SpinPolicy {
    /// Records that work arrived.
    pub(super) fn on_work(&mut self, now_ns: u64) {
        if !self.should_spin(now_ns) {
            self.misses = self.misses.wrapping_add(1);
        } else if self.has_polled {
            self.misses = 0;
        }
        self.has_polled = false;
        let interval = now_ns.saturating_sub(self.last_ns).min(SPIN_INTERVAL_NS * 8);
        self.interval_ns = (self.interval_ns * 7 + interval) / 8;
        self.last_ns = now_ns;
        let spin = if self.interval_ns <= SPIN_INTERVAL_NS {
            (self.interval_ns * 2).clamp(SPIN_NS, SPIN_MAX_NS)
        } else {
            SPIN_NS
        };
        let is_promising = self.misses < MISSES_MAX || self.misses.is_multiple_of(RETRY_INTERVAL);
        self.until_ns = now_ns + if is_promising { spin } else { 0 };
    }

    /// Records an empty poll and backs off if it was preempted.
    pub(super) fn on_empty_poll(&mut self, duration_ns: u64, now_ns: u64) {
        self.has_polled = true;
        if duration_ns < PREEMPTED_NS {
            return;
        }
        if now_ns.saturating_sub(self.backoff_until_ns) > BACKOFF_MAX_NS {
            self.backoff_ns = 0;
        }
        self.backoff_ns = (self.backoff_ns * 2).clamp(BACKOFF_MIN_NS, BACKOFF_MAX_NS);
        self.backoff_until_ns = now_ns + self.backoff_ns;
    }

    pub(super) fn should_spin(&self, now_ns: u64) -> bool {
        now_ns < self.until_ns && now_ns >= self.backoff_until_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn spins_briefly_after_work() {
        let mut policy = SpinPolicy::default();
        policy.on_work(SECOND);
        policy.on_work(SECOND * 2);
        assert!(policy.should_spin(SECOND * 2 + SPIN_NS - 1) && !policy.should_spin(SECOND * 2 + SPIN_NS));
    }

    #[test]
    fn steady_work_extends_spin() {
        let mut policy = SpinPolicy::default();
        let now = (1..200).map(|at| SECOND + at * 50_000).inspect(|&now| poll_until(&mut policy, now)).last();
        assert!(policy.should_spin(now.unwrap() + SPIN_MAX_NS - 1));
    }

    /// Polls if the policy says so, until work arrives at `now_ns`.
    fn poll_until(policy: &mut SpinPolicy, now_ns: u64) {
        if policy.should_spin(policy.last_ns) {
            policy.on_empty_poll(1, policy.last_ns);
        }
        policy.on_work(now_ns);
    }

    #[test]
    fn spins_rarely_while_work_comes_too_late() {
        let mut policy = SpinPolicy::default();
        let mut now = SECOND;
        let mut count_spins = |interval_ns: u64| {
            let spins = (0..100).filter(|_| {
                now += interval_ns;
                poll_until(&mut policy, now);
                policy.should_spin(now)
            });
            spins.count()
        };
        assert_eq!(count_spins(SPIN_NS * 10), 6);
        count_spins(SPIN_NS / 2);
        assert_eq!(count_spins(SPIN_NS / 2), 100);
    }

    #[test]
    fn backs_off_after_preemption() {
        let mut policy = SpinPolicy::default();
        policy.on_empty_poll(PREEMPTED_NS - 1, SECOND);
        policy.on_work(SECOND);
        assert!(policy.should_spin(SECOND));
        policy.on_empty_poll(PREEMPTED_NS, SECOND);
        for (at, expected) in [(0, false), (BACKOFF_MIN_NS - 1, false), (BACKOFF_MIN_NS, true)] {
            policy.on_work(SECOND + at);
            assert_eq!(policy.should_spin(SECOND + at), expected, "after {at}");
        }
    }

    #[test]
    fn backoff_grows_and_resets() {
        let mut policy = SpinPolicy::default();
        let mut now = SECOND;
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
