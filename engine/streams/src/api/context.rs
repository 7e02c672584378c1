//! The inputs and the output of one call into a part of a stream.

use natsfleet_core::collections::hash::Rng;

use super::{Address, Effects, RefusedPublishes, StreamConfig, StreamSetup};
use crate::formats::{Format, Rule};

/// A larger clock change counts as a step. For smaller skew, as between leaders, the stream clock pauses instead.
pub const CLOCK_STEP_NS: i64 = 5_000_000_000;

/// Relates the node's wall clock to the monotonic `now_ns` that a stream's timers run on.
///
/// Both start from about the same value, so they differ only once the wall clock has been stepped or corrected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WallClock {
    /// The time that stamps messages, minus `now_ns`.
    pub offset_ns: i64,
    /// While the clock is in doubt, messages age and schedules run by a time that is this much earlier.
    pub lag_ns: i64,
    /// Set for a while after the clock has turned out to be behind. A leader records it in its stream's log.
    pub correction: Option<ClockCorrection>,
}

/// Says that a clock was behind from `from_ns` on, until it was set to `to_ns`. Messages with a timestamp between the two
/// age from `to_ns`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockCorrection {
    /// The earliest timestamp of the wrong clock.
    pub from_ns: i64,
    /// The first time of the corrected clock.
    pub to_ns: i64,
}

impl WallClock {
    /// Converts a time of the timers to the wall clock.
    #[inline]
    pub fn to_wall(self, timer_ns: i64) -> i64 {
        timer_ns.saturating_add(self.offset_ns)
    }

    /// Like `to_wall`, but keeps the 0 that stands for no time.
    pub(crate) fn to_wall_if_set(self, timer_ns: i64) -> i64 {
        if timer_ns == 0 {
            0
        } else {
            self.to_wall(timer_ns)
        }
    }

    #[inline]
    pub(crate) fn to_timer(self, wall_ns: i64) -> i64 {
        wall_ns.saturating_sub(self.offset_ns)
    }

    /// Returns the time by which messages age and schedules run.
    pub(crate) fn to_ageing(self, timer_ns: i64) -> i64 {
        self.to_wall(timer_ns).saturating_sub(self.lag_ns)
    }

    /// Returns the time of the timers at which messages have aged to `ageing_ns`.
    #[inline]
    pub(crate) fn ageing_due_ns(self, ageing_ns: i64) -> i64 {
        self.to_timer(ageing_ns).saturating_add(self.lag_ns)
    }

    /// Returns whether the two clocks differ so much that stored timers must be converted.
    pub(crate) fn is_stepped(self) -> bool {
        self.offset_ns.abs() > 1_000_000_000
    }
}

/// A step of the stream clock. `by_ns` is positive for a backward one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClockStep {
    pub(crate) by_ns: i64,
    pub(crate) to_ns: i64,
}

/// Returns the timestamp of a message that is stored at `time_ns`, after one with `previous_ns`.
#[inline]
pub(crate) fn next_timestamp(time_ns: i64, previous_ns: i64, format: Format) -> i64 {
    let is_taken = (time_ns..time_ns.saturating_add(CLOCK_STEP_NS)).contains(&previous_ns);
    if is_taken && format.has(Rule::DISTINCT_TIMESTAMPS) {
        previous_ns + 1
    } else {
        time_ns
    }
}

/// A stream's settings, clock, role and output, borrowed for one call.
pub(crate) struct StreamContext<'a> {
    pub(crate) setup: &'a StreamSetup,
    pub(crate) config: &'a StreamConfig,
    /// The replicated clock, taken from entry timestamps.
    pub(crate) time_ns: i64,
    /// The time by which the current entry ages messages. It is earlier than `time_ns` if the leader's clock is in doubt.
    pub(crate) ageing_ns: i64,
    /// The time of this node's timers. Like `clock`, it differs between replicas.
    pub(crate) now_ns: i64,
    pub(crate) clock: WallClock,
    /// The newest format among the applied entries, including the one being applied.
    pub(crate) format: Format,
    pub(crate) is_leader: bool,
    /// Differs between replicas, so applying an entry must not derive replicated state from it.
    pub(crate) rng: &'a mut Rng,
    /// The rejections since the last survey.
    pub(crate) refused: &'a mut Vec<RefusedPublishes>,
    pub(crate) out: &'a mut Effects,
}

impl StreamContext<'_> {
    /// Returns the entry's time on the clock of this node's timers.
    #[inline]
    pub(crate) fn entry_timer_ns(&self) -> i64 {
        self.clock.to_timer(self.time_ns)
    }

    /// Returns the timestamp of the message that follows one with `previous_ns`.
    #[inline]
    pub(crate) fn next_timestamp(&self, previous_ns: i64) -> i64 {
        match self.config.mirror.is_null() {
            true => next_timestamp(self.time_ns, previous_ns, self.format),
            // The caller has set the origin's timestamp.
            false => self.time_ns,
        }
    }

    /// Returns the TTL of subject delete markers, in whole seconds from format 2 on; 0 if they are disabled.
    #[inline]
    pub(crate) fn marker_ttl_ns(&self) -> i64 {
        match self.config.subject_delete_marker_ttl {
            ns @ 1.. if self.format.has(Rule::WHOLE_SECOND_TTLS) => ns - ns % 1_000_000_000,
            ns => ns,
        }
    }

    /// Returns the address for messages whose delivery is not watched.
    #[inline]
    pub(crate) fn address(&self) -> Address {
        Address { account: self.setup.account, watch: 0 }
    }
}
