//! Finds the timestamps that a node has given out before its clock was corrected.
//!
//! A clock can be behind at a start although nothing shows that, as when it continues from the last shutdown. If the time then
//! steps forward, the messages since the start are not as old as their timestamps say.

use natsfleet_streams::stream::{ClockCorrection, CLOCK_STEP_NS};

use super::agreement::{Decision, POSTPONEMENT_NS};

/// The streams follow only changes of the time that exceed a millisecond, so a timestamp can be a little earlier.
const ROUNDING_NS: i64 = 2_000_000;

/// The time after a start in which a step forward counts as a correction. Offsets are times minus the uptime.
#[derive(Debug, Clone, Copy)]
struct Window {
    since_ns: i64,
    offset_ns: i64,
    lowest_offset_ns: i64,
    /// The time to which the clock has stepped, while that step is in doubt.
    stepped_to_ns: Option<i64>,
}

impl Window {
    fn new(since_ns: i64, offset_ns: i64) -> Self {
        Self { since_ns, offset_ns, lowest_offset_ns: offset_ns, stepped_to_ns: None }
    }

    fn follow(&mut self, time_ns: i64, uptime_ns: i64) {
        let previous_ns = std::mem::replace(&mut self.offset_ns, time_ns - uptime_ns);
        if (self.offset_ns - previous_ns).abs() > CLOCK_STEP_NS {
            self.since_ns = self.since_ns.min(time_ns);
            self.lowest_offset_ns = self.lowest_offset_ns.min(self.offset_ns);
            self.stepped_to_ns = (self.offset_ns - self.lowest_offset_ns > CLOCK_STEP_NS).then_some(time_ns);
        }
    }
}

#[derive(Debug, Default, Clone, Copy)]
enum Phase {
    /// No stream has used the time yet.
    #[default]
    Unused,
    Open(Window),
    Settled,
}

#[derive(Debug, Default)]
pub(super) struct ProvisionalTimes {
    phase: Phase,
    /// The last correction, and the uptime until which the streams are told of it.
    correction: Option<(ClockCorrection, i64)>,
}

impl ProvisionalTimes {
    /// For a node that continues a time which has lasted beyond the window.
    pub(super) fn settled() -> Self {
        Self { phase: Phase::Settled, correction: None }
    }

    /// For a node that has stopped within the window, and has accepted `time_ns` at its start.
    pub(super) fn resumed(since_ns: i64, time_ns: i64) -> Self {
        Self { phase: Phase::Open(Window::new(since_ns, time_ns)), correction: None }
    }

    /// Returns the first timestamp that a step may still correct.
    pub(super) fn since_ns(&self) -> Option<i64> {
        match self.phase {
            Phase::Open(window) => Some(window.since_ns),
            Phase::Unused | Phase::Settled => None,
        }
    }

    /// Takes each decision that streams may use, and returns the correction that they must record.
    pub(super) fn follow(&mut self, decision: Decision, uptime_ns: i64) -> Option<ClockCorrection> {
        if let Phase::Unused = self.phase {
            self.phase = Phase::Open(Window::new(decision.time_ns - ROUNDING_NS, decision.time_ns - uptime_ns));
        }
        if let Phase::Open(window) = &mut self.phase {
            window.follow(decision.time_ns, uptime_ns);
            if decision.lag_ns == 0 {
                if let Some(to_ns) = window.stepped_to_ns.take() {
                    let correction = ClockCorrection { from_ns: window.since_ns, to_ns };
                    self.correction = Some((correction, uptime_ns + POSTPONEMENT_NS));
                }
                if uptime_ns >= POSTPONEMENT_NS {
                    self.phase = Phase::Settled;
                }
            }
        }
        self.correction.filter(|&(_, until_ns)| uptime_ns < until_ns).map(|(correction, _)| correction)
    }
}
