//! The stream clock. It follows entry timestamps and is monotonic unless the leader's clock is stepped back.

use super::Stream;
use crate::store::BlockStorage;

/// A larger clock change counts as a step. For smaller skew, as between leaders, the stream clock pauses instead.
pub const CLOCK_STEP_NS: i64 = 5_000_000_000;

impl<B: BlockStorage> Stream<B> {
    pub(super) fn advance_clock(&mut self, time_ns: i64) {
        if time_ns < self.time_ns.saturating_sub(CLOCK_STEP_NS) {
            self.dedupe.shift_back(self.time_ns.saturating_sub(time_ns));
            self.batches.values_mut().for_each(|batch| batch.last_active_ns = time_ns);
            self.fast_batches.values_mut().for_each(|batch| batch.last_active_ns = time_ns);
            self.time_ns = time_ns;
        }
        self.time_ns = self.time_ns.max(time_ns);
    }

    /// Returns the time from which a message ages. A message stamped by a clock that ran ahead ages from the first
    /// message after the correction; otherwise it would keep all later messages from expiring.
    pub(super) fn age_start_ns(&mut self, seq: u64, time_ns: i64) -> i64 {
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
