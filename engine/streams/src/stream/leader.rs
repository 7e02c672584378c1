//! Decides when the leader delivers, proposes time records and retries failed writes.

use crate::api::{Effects, StreamConfig};
use crate::entry::{push_record, RecordKind};
use crate::store::LoadWait;

/// Delay between retries of failed block writes.
const RETRY_NS: i64 = 500_000_000;

/// Minimum interval between proposed time records.
const TIME_RECORD_INTERVAL_NS: i64 = 250_000_000;

/// Delay before scheduled messages that were not applied are proposed again.
const FIRING_RETRY_NS: i64 = 1_000_000_000;

/// The leader's pauses and rate limits. Not replicated.
#[derive(Debug, Default)]
pub(super) struct LeaderSchedule {
    /// Delivery is suspended for a leadership transfer.
    pub(super) transferring: bool,
    /// The routers take the open pull requests to the next leader.
    pub(super) forwards_pulls: bool,
    /// The router has paused its deliveries because they were about to overflow a route.
    pub(super) paused: bool,
    /// The leader has not heard from a quorum, so another one may be serving the consumers.
    pub(super) isolated: bool,
    /// So many consumer records wait for a log that refuses entries that no more may be made.
    has_record_backlog: bool,
    /// When a time record was last proposed.
    time_proposed_ns: i64,
    /// When failed block writes were last retried.
    last_retry_ns: i64,
    /// When the scheduled messages that are not applied yet were proposed.
    firing_since_ns: Option<i64>,
    /// The sum of the wall clock's steps since the last entry.
    stepped_ns: i64,
    /// The waits for the oldest message, whose time decides the next expiry, and for the message of a schedule.
    pub(super) expiry_load: LoadWait,
    pub(super) firing_load: LoadWait,
}

impl LeaderSchedule {
    /// Starts over after a leadership change. The router's pause stays in effect.
    pub(super) fn reset(&mut self) {
        *self = Self { paused: self.paused, ..Self::default() };
    }

    pub(super) fn set_transferring(&mut self, transferring: bool) {
        self.transferring = transferring;
        self.forwards_pulls &= transferring;
    }

    /// Returns whether sources and schedules must leave their messages to the next leader. This leader could not
    /// republish them before the flush of its output.
    #[inline]
    pub(super) fn has_ended_output(&self, config: &StreamConfig) -> bool {
        self.transferring && config.republish.is_some()
    }

    pub(super) fn set_record_backlog(&mut self, has_record_backlog: bool) {
        self.has_record_backlog = has_record_backlog;
    }

    #[inline]
    pub(super) fn has_record_backlog(&self) -> bool {
        self.has_record_backlog
    }

    #[inline]
    pub(super) fn may_deliver(&self) -> bool {
        !self.transferring && !self.paused && !self.isolated && !self.has_record_backlog
    }

    pub(super) fn add_clock_step(&mut self, step_ns: i64) {
        self.stepped_ns += step_ns;
    }

    pub(super) fn take_clock_steps(&mut self) -> i64 {
        std::mem::take(&mut self.stepped_ns)
    }

    pub(super) fn retry_due_ns(&self) -> i64 {
        self.last_retry_ns + RETRY_NS
    }

    /// Returns whether failed writes are due for a retry, and if so records the attempt.
    pub(super) fn begin_retry(&mut self, now_ns: i64) -> bool {
        let is_due = now_ns >= self.retry_due_ns();
        if is_due {
            self.last_retry_ns = now_ns;
        }
        is_due
    }

    /// Returns when to propose the message of a schedule that is due at `due_ns`.
    pub(super) fn firing_due_ns(&self, due_ns: i64) -> i64 {
        due_ns.max(self.firing_since_ns.map_or(0, |since_ns| since_ns + FIRING_RETRY_NS)).max(self.firing_load.due_ns())
    }

    /// Returns whether the previous attempt is still outstanding.
    pub(super) fn is_firing(&self) -> bool {
        self.firing_since_ns.is_some()
    }

    pub(super) fn begin_firing(&mut self, now_ns: i64) {
        self.firing_since_ns = Some(now_ns);
    }

    pub(super) fn end_firing(&mut self) {
        self.firing_since_ns = None;
    }

    /// Returns when to propose the time record for an expiry at `expiry_ns`.
    pub(super) fn time_record_due_ns(&self, expiry_ns: i64) -> i64 {
        expiry_ns.max(self.time_proposed_ns + TIME_RECORD_INTERVAL_NS)
    }

    pub(super) fn propose_time(&mut self, now_ns: i64, out: &mut Effects) {
        self.time_proposed_ns = now_ns;
        push_record(&mut out.propose, RecordKind::Time, |_| {});
    }
}
