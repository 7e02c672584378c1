//! The wall clock for message expiry. It follows the rules of `services/shared/process/wall_clock.py`.

/// How far another router's clock may be ahead of this one's.
const SKEW_MS: u64 = 5_000;
const MILLISECOND_NS: u64 = 1_000_000;

/// The wall clock, and what it would show without each recent step.
#[derive(Default)]
pub(super) struct WallClock {
    /// Each reading at engine time 0.
    epochs_ms: Vec<u64>,
    /// Earlier stamps do not age, because the time since then is in doubt.
    held_before_ms: u64,
}

impl WallClock {
    pub(super) fn set(&mut self, readings_ms: &[u64], held_before_ms: u64, now_ns: u64) {
        self.held_before_ms = held_before_ms;
        self.epochs_ms = readings_ms.iter().map(|reading| reading.saturating_sub(now_ns / MILLISECOND_NS)).collect();
    }

    /// Returns the time for a new stamp, which is the latest reading.
    pub(super) fn now_ms(&self, now_ns: u64) -> u64 {
        self.epochs_ms.iter().max().unwrap_or(&0) + now_ns / MILLISECOND_NS
    }

    /// Returns the earliest reading of a clock that can have made the stamp, so that a step adds nothing to its age.
    pub(super) fn now_for(&self, stamp_ms: u64, now_ns: u64) -> u64 {
        if (1..self.held_before_ms).contains(&stamp_ms) {
            return stamp_ms;
        }
        let readings = self.epochs_ms.iter().map(|epoch_ms| epoch_ms + now_ns / MILLISECOND_NS);
        let earliest = readings.filter(|&reading| reading >= stamp_ms.saturating_sub(SKEW_MS)).min();
        earliest.unwrap_or_else(|| self.now_ms(now_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_adds_nothing_to_the_age_of_a_message() {
        let (before_ms, after_ms, later_ns) = (1_000_000, 9_000_000, 70 * MILLISECOND_NS);
        let mut clock = WallClock::default();
        clock.set(&[after_ms, before_ms], 0, 20 * MILLISECOND_NS);
        assert_eq!(clock.now_ms(later_ns), after_ms + 50);
        assert_eq!(clock.now_for(before_ms, later_ns), before_ms + 50);
        assert_eq!(clock.now_for(after_ms, later_ns), after_ms + 50);
        assert_eq!(clock.now_for(u64::MAX, later_ns), after_ms + 50);
    }
}
