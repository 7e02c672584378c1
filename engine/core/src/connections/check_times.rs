//! Decides which of a client's messages without a receiver wait for a check of the interest of other servers.

/// For this long after a client has asked to create or update a stream, all its requests are checked.
const CHANGE_NS: u64 = 10_000_000_000;
/// A check also covers the client's messages within this time after its end, which have waited behind it.
const VALID_NS: u64 = 2_000_000;
/// A check that finds no receiver is followed by a time without optional ones, which is so many times as long.
const REST_FACTOR: u64 = 20;
/// A wait for a role that restarts can take much longer than a check.
const REST_NS_MAX: u64 = 30_000_000_000;

/// When a client's messages are checked.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct CheckTimes {
    changing_until_ns: u64,
    valid_until_ns: u64,
    resting_until_ns: u64,
}

impl CheckTimes {
    /// Returns the times of a client that has just asked to create or update a stream.
    pub(crate) fn after_change(now_ns: u64) -> Self {
        Self { changing_until_ns: now_ns + CHANGE_NS, ..Self::default() }
    }

    /// Notes the end of a check.
    pub(crate) fn on_checked(&mut self, now_ns: u64) {
        self.valid_until_ns = now_ns + VALID_NS;
    }

    /// Notes that a check has held the client up in vain.
    pub(crate) fn on_found_nobody(&mut self, started_ns: u64, now_ns: u64) {
        self.resting_until_ns = now_ns + (REST_FACTOR * now_ns.saturating_sub(started_ns)).min(REST_NS_MAX);
    }

    #[inline]
    pub(crate) fn is_changing(self, now_ns: u64) -> bool {
        now_ns < self.changing_until_ns
    }

    pub(crate) fn is_checked(self, now_ns: u64) -> bool {
        now_ns < self.valid_until_ns
    }

    pub(crate) fn is_resting(self, now_ns: u64) -> bool {
        now_ns < self.resting_until_ns
    }
}
