//! Decides which WAL writes run on a WAL thread, and whether they overlap (`docs/design/storage.md#wal-writes`).
//!
//! The thread costs a write two wake-ups. Without it, the whole node waits for the disk.

use std::time::{Duration, Instant};

/// A write of this size uses the thread. So do the smaller ones for `AFTER_LARGE_WRITE`, which may queue behind it.
const LARGE_WRITE_BYTES: usize = 64 << 10;
const AFTER_LARGE_WRITE: Duration = Duration::from_millis(250);
/// An fsync that takes this long is a stall. Stalls tend to recur, so all writes use the thread for `AFTER_STALL`.
const STALL: Duration = Duration::from_millis(20);
const AFTER_STALL: Duration = Duration::from_secs(10);
/// While fsyncs average this long, the wake-ups are negligible.
const SLOW_AVERAGE: Duration = Duration::from_micros(500);
/// The weight of the latest fsync in that average is one over this.
const AVERAGE_SYNCS: u32 = 16;
/// So many writes begin within the time of one. More would shorten the wait by little, and volumes limit their I/Os.
const OVERLAPPING_WRITES: u32 = 5;
/// Writes do not overlap for this long after a stall, or after overlapping has doubled their time.
const OVERLAP_PAUSE: Duration = Duration::from_secs(2);

fn add_to_average(average: &mut Duration, latency: Duration) {
    *average = (*average * (AVERAGE_SYNCS - 1) + latency) / AVERAGE_SYNCS;
}

#[derive(Debug, Default)]
pub(super) struct OffloadPolicy {
    until: Option<Instant>,
    average_sync: Duration,
    /// The averages of the background writes that began alone, and of those that began beside another.
    average_alone: Option<Duration>,
    average_overlapped: Duration,
    overlap_paused_until: Option<Instant>,
}

impl OffloadPolicy {
    /// Decides whether a write of `bytes` runs on the thread. No client waits for a write without records.
    pub(super) fn offloads(&mut self, bytes: usize, now: Instant) -> bool {
        if bytes >= LARGE_WRITE_BYTES {
            self.until = self.until.max(Some(now + AFTER_LARGE_WRITE));
        }
        bytes == 0 || self.average_sync >= SLOW_AVERAGE || self.until.is_some_and(|until| now < until)
    }

    pub(super) fn observe_sync(&mut self, latency: Duration, now: Instant) {
        add_to_average(&mut self.average_sync, latency);
        if latency >= STALL {
            (self.until, self.overlap_paused_until) = (Some(now + AFTER_STALL), Some(now + OVERLAP_PAUSE));
        }
    }

    /// Returns the time between the starts of overlapping writes, or `None` if they should not overlap.
    pub(super) fn overlap_spacing(&self, now: Instant) -> Option<Duration> {
        let is_useful = (SLOW_AVERAGE..STALL).contains(&self.average_sync);
        (is_useful && self.overlap_paused_until <= Some(now)).then_some(self.average_sync / OVERLAPPING_WRITES)
    }

    /// A disk that does one write at a time, or a volume at its limit of I/Os, is faster with fewer and larger writes.
    pub(super) fn observe_overlap(&mut self, latency: Duration, has_overlapped: bool, now: Instant) {
        let alone = self.average_alone.get_or_insert(latency);
        if !has_overlapped {
            return add_to_average(alone, latency);
        }
        // One delay is seen by all writes in flight, and must not decide this.
        add_to_average(&mut self.average_overlapped, latency.min(3 * *alone));
        if self.average_overlapped > 2 * *alone {
            (self.average_overlapped, self.overlap_paused_until) = (Duration::ZERO, Some(now + OVERLAP_PAUSE));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observe(policy: &mut OffloadPolicy, micros: u64, now: Instant) {
        (0..100).for_each(|_| policy.observe_sync(Duration::from_micros(micros), now));
    }

    #[test]
    fn small_writes_use_the_thread_while_the_disk_is_slow() {
        let (mut policy, now) = (OffloadPolicy::default(), Instant::now());
        for (micros, expected) in [(100, false), (1000, true), (100, false)] {
            observe(&mut policy, micros, now);
            assert_eq!(policy.offloads(100, now), expected, "{micros}");
        }
    }

    #[test]
    fn writes_overlap_only_on_a_slow_disk_that_does_them_in_parallel() {
        for (alone, overlapped, expected) in [(100, 100, false), (1000, 1200, true), (1000, 5000, false)] {
            let (mut policy, now) = (OffloadPolicy::default(), Instant::now());
            observe(&mut policy, alone, now);
            policy.observe_overlap(Duration::from_micros(alone), false, now);
            (0..30).for_each(|_| policy.observe_overlap(Duration::from_micros(overlapped), true, now));
            assert_eq!(policy.overlap_spacing(now).is_some(), expected, "{alone} {overlapped}");
        }
    }

    #[test]
    fn stall_is_remembered_despite_fast_syncs_and_large_writes() {
        let (mut policy, now) = (OffloadPolicy::default(), Instant::now());
        policy.observe_sync(STALL, now);
        observe(&mut policy, 100, now);
        assert!(policy.offloads(LARGE_WRITE_BYTES, now));
        assert!(policy.offloads(100, now + AFTER_STALL / 2));
        assert!(!policy.offloads(100, now + AFTER_STALL));
    }
}
