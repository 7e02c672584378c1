//! A stream's time: that of its entries, monotonic except when the leader's clock was set back.

use super::Stream;
use crate::store::Blocks;

/// A clock that changes by more than this was stepped. Smaller differences, as between leaders, are waited out.
pub const CLOCK_STEP_NS: i64 = 5_000_000_000;

impl<B: Blocks> Stream<B> {
    pub(super) fn follow_clock(&mut self, time_ns: i64) {
        if time_ns < self.time_ns.saturating_sub(CLOCK_STEP_NS) {
            self.dedupe.set_back(self.time_ns.saturating_sub(time_ns));
            self.batches.values_mut().for_each(|batch| batch.heard_ns = time_ns);
            self.flows.values_mut().for_each(|flow| flow.heard_ns = time_ns);
            self.time_ns = time_ns;
        }
        self.time_ns = self.time_ns.max(time_ns);
    }

    /// The time from which a message's age counts. One that was stamped by a clock that ran ahead counts from the first message after
    /// the correction; otherwise it would keep all later messages from expiring.
    pub(super) fn aged_from(&mut self, seq: u64, time_ns: i64) -> i64 {
        let earlier_ns = time_ns.saturating_sub(CLOCK_STEP_NS);
        if self.store.totals().last_time_ns >= earlier_ns {
            return time_ns;
        }
        if self.after_step.0 <= seq || self.store.subject_of(self.after_step.0).is_none() {
            let mut next = self.store.next_from(seq + 1);
            self.after_step = loop {
                let Some(later) = next else { return self.store.totals().last_time_ns };
                if let Some(later_ns) = self.store.time_of(later).filter(|later_ns| *later_ns < earlier_ns) {
                    break (later, later_ns);
                }
                next = self.store.next_from(later + 1);
            };
        }
        self.after_step.1
    }
}
