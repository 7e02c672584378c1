//! Runs the timers of all parts.

use crate::connections::{LinkActivity, Timeout, TimeoutOverrides};
use crate::engine::Engine;
use crate::protocol::errors::{self, CloseReason};

impl Engine {
    /// Returns the time at which `tick` should next be called.
    pub fn next_due_ns(&self) -> Option<u64> {
        [
            self.conns.next_timer_ns(),
            self.services.responses.next_due_ns(),
            self.conns.next_trim_ns(),
            self.conns.next_violation_report_ns(),
            self.interest_jobs.next_due_ns(),
            self.conns.has_postponed_flushes().then_some(0),
            self.jetstream.watches.next_due_ns(),
            self.router.next_due_ns(),
            self.claims.next_due_ns(),
            self.stream_subjects.withdrawn.next_due_ns(),
            self.evictions.next_due_ns(),
            self.awaited_streams.next_due_ns(),
            self.interest_checks.next_due_ns(),
            self.holds.next_due_ns(),
            self.rates.table.next_due_ns(),
            self.next_mqtt_due_ns(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Returns the IDs of the connections whose paused input may continue.
    pub fn take_resumed(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.resumed)
    }

    /// Runs all timers that are due at `now_ns`.
    pub fn tick(&mut self, now_ns: u64) {
        self.tick_with_sockets(now_ns, |_| None)
    }

    /// Like `tick`, but keeps slow links open. `activity_of` describes the socket in a slot.
    pub fn tick_with_sockets(&mut self, now_ns: u64, activity_of: impl Fn(u32) -> Option<LinkActivity>) {
        self.services.report_expired_requests(&mut self.conns, now_ns);
        self.conns.trim_buffer_pool(now_ns);
        self.conns.report_due_violations(now_ns);
        self.tick_interest_jobs();
        self.conns.schedule_postponed_flushes();
        while let Some(slot) = self.conns.pop_due_timer(now_ns) {
            let activity = self.conns.get(slot).filter(|conn| conn.kind.is_server()).and_then(|_| activity_of(slot));
            match self.conns.run_conn_timers(&mut self.accounts, slot, activity, now_ns) {
                Some(Timeout::Authentication) => {
                    let text = errors::AUTHENTICATION_TIMEOUT;
                    self.close_now(slot, CloseReason::AuthenticationTimeout, Some(text), "authentication timeout");
                }
                Some(Timeout::StaleConnection) => {
                    let detail = "Stale Client Connection - Closing";
                    self.close_now(slot, CloseReason::StaleConnection, Some(errors::STALE_CONNECTION), detail);
                }
                None => {}
            }
            self.run_deferred();
        }
        self.run_mqtt(now_ns);
        self.jetstream.watches.expire(now_ns);
        self.check_watches();
        self.jetstream.release_backlogs(&mut self.conns);
        self.tick_claims(now_ns);
        self.stream_subjects.withdrawn.tick(now_ns);
        self.tick_evictions(now_ns);
        self.tick_awaited_streams(now_ns);
        self.tick_interest_checks(now_ns);
        self.tick_holds(now_ns);
        self.tick_rate_limits(now_ns);
    }

    /// Replaces a connection's ping interval and overrides, and reschedules its timer.
    pub fn set_timeouts(&mut self, cid: u64, ping_interval_ns: u64, timeouts: TimeoutOverrides, now_ns: u64) {
        self.conns.set_timeouts(cid, ping_interval_ns, timeouts, now_ns)
    }
}
