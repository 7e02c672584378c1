//! Notices that this node has not run for a while, as when its disk or its host has stalled (ADR-0048).
//!
//! Its peers may have stalled with it, so their silence meanwhile proves nothing. They get time to speak again.

use super::types::RaftConfig;

/// The peers get this many heartbeat intervals after a pause.
const GRACE_HEARTBEATS: u64 = 3;
/// Pauses postpone the timeouts at most once in this many election timeouts, so a dead leader is always replaced.
const GRACE_INTERVAL_TIMEOUTS: u64 = 3;

#[derive(Debug, Default)]
pub(super) struct Pauses {
    active_ns: Option<u64>,
    grace_until_ns: u64,
    next_grace_ns: u64,
}

impl Pauses {
    /// Records that the node runs now. Returns whether it has just resumed.
    #[inline]
    pub(super) fn observe(&mut self, now_ns: u64, settings: &RaftConfig) -> bool {
        let silent_ns = now_ns.saturating_sub(self.active_ns.replace(now_ns).unwrap_or(now_ns));
        if silent_ns >= settings.election_timeout_ns / 2 && now_ns >= self.next_grace_ns {
            self.grace_until_ns = now_ns + GRACE_HEARTBEATS * settings.heartbeat_ns;
            self.next_grace_ns = now_ns + GRACE_INTERVAL_TIMEOUTS * settings.election_timeout_ns;
        }
        now_ns < self.grace_until_ns
    }
}
