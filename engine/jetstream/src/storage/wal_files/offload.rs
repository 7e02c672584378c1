//! Decides which WAL writes run on the WAL thread (ADR-0040).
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

#[derive(Debug, Default)]
pub(super) struct OffloadPolicy {
    until: Option<Instant>,
    average_sync: Duration,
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
        self.average_sync = (self.average_sync * (AVERAGE_SYNCS - 1) + latency) / AVERAGE_SYNCS;
        if latency >= STALL {
            self.until = Some(now + AFTER_STALL);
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
    fn stall_is_remembered_despite_fast_syncs_and_large_writes() {
        let (mut policy, now) = (OffloadPolicy::default(), Instant::now());
        policy.observe_sync(STALL, now);
        observe(&mut policy, 100, now);
        assert!(policy.offloads(LARGE_WRITE_BYTES, now));
        assert!(policy.offloads(100, now + AFTER_STALL / 2));
        assert!(!policy.offloads(100, now + AFTER_STALL));
    }
}
