//! Connection timers: pings, authentication timeouts and write deadlines.

use std::cmp::Reverse;

use crate::conn::ConnKind;
use crate::engine::Engine;
use crate::errors::{self, CloseReason};

/// Delay of the first ping after CONNECT, capped by the ping interval, plus up to 20% jitter.
const FIRST_PING_NS: u64 = 2_000_000_000;
/// Servers are pinged sooner because compression and gateway selection depend on the RTT.
const FIRST_SERVER_PING_NS: u64 = 1_000_000_000;
/// Recheck interval for a connection that is past its authentication timeout but is waiting for the control plane.
const AUTH_RECHECK_NS: u64 = 100_000_000;
/// An RTT older than this is measured again even if the client is active.
const RTT_AGE_MAX_NS: u64 = 3_600_000_000_000;

impl Engine {
    /// Starts a connection's timers. Called on open and after each accepted CONNECT.
    ///
    /// Before CONNECT, the first ping waits a full interval, because a client in its handshake expects PONG as the next
    /// line. After CONNECT it is sent early.
    pub(crate) fn start_timers(&mut self, slot: u32, now_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let opening = !std::mem::replace(&mut conn.timers_started, true);
        let auth_timeout = conn.admission.auth_timeout_ns.unwrap_or(0);
        let interval = conn.admission.ping_interval_ns;
        let peer = conn.kind.is_server();
        let first = interval.min(if peer { FIRST_SERVER_PING_NS } else { FIRST_PING_NS });
        let soon = !opening || (peer && auth_timeout == 0);
        let jitter = if !soon { 0 } else { u64::from(self.rng.below((first / 5_000_000).max(1) as u32)) * 1_000_000 };
        let wait = if soon { first + jitter } else { interval };
        conn.pings_out = 0;
        conn.connect_due_ns = if auth_timeout == 0 { 0 } else { now_ns + auth_timeout };
        conn.ping_due_ns = if interval == 0 { 0 } else { now_ns.saturating_add(wait) };
        if let Some(due) = earliest([conn.connect_due_ns, conn.ping_due_ns, 0]) {
            self.set_timer(slot, due);
        }
    }

    /// Schedules the connection's timer for `due_ns`, unless it is already due earlier.
    pub(crate) fn set_timer(&mut self, slot: u32, due_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if conn.timer_ns == 0 || due_ns < conn.timer_ns {
            conn.timer_ns = due_ns;
            self.timers.push(Reverse((due_ns, slot, conn.admission.cid)));
        }
    }

    /// Returns the time at which `tick` should next be called.
    pub fn next_due_ns(&self) -> Option<u64> {
        let conn_due = self.timers.peek().map(|Reverse((due, _, _))| *due);
        [conn_due, self.imports.responses.next_due_ns(), self.buffer_pool.next_due_ns(), self.jetstream.next_due_ns()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Runs all timers that are due at `now_ns`.
    pub fn tick(&mut self, now_ns: u64) {
        self.report_expired_requests(now_ns);
        self.buffer_pool.tick(now_ns);
        while let Some(&Reverse((due, slot, cid))) = self.timers.peek() {
            if due > now_ns {
                break;
            }
            self.timers.pop();
            let current = self
                .conns
                .get_mut(slot)
                .filter(|conn| conn.admission.cid == cid && conn.timer_ns == due && conn.closing.is_none());
            if let Some(conn) = current {
                conn.timer_ns = 0;
                self.run_conn_timers(slot, now_ns);
                self.run_deferred();
            }
        }
        self.tick_role_links(now_ns);
    }

    fn run_conn_timers(&mut self, slot: u32, now_ns: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let deadline = conn.write_deadline_ns(&self.settings);
        if conn.batch.due_ns(deadline).is_some_and(|due| due <= now_ns) && !self.retry_after_deadline(slot, now_ns) {
            self.pending_closes.push((slot, CloseReason::SlowConsumerWriteDeadline));
            return;
        }
        let Some(conn) = self.conns.get(slot) else { return };
        if conn.connect_due_ns != 0 && conn.connect_due_ns <= now_ns && !conn.paused {
            let text = errors::AUTHENTICATION_TIMEOUT;
            self.close_now(slot, CloseReason::AuthenticationTimeout, Some(text), "authentication timeout");
            return;
        }
        if conn.ping_due_ns != 0 && conn.ping_due_ns <= now_ns {
            self.handle_ping_timer(slot, now_ns);
        }
        let Some(conn) = self.conns.get(slot).filter(|conn| conn.closing.is_none()) else { return };
        let connect = if conn.connect_due_ns == 0 { 0 } else { conn.connect_due_ns.max(now_ns + AUTH_RECHECK_NS) };
        let write = conn.batch.due_ns(deadline).map_or(0, |due| due.max(now_ns + 1));
        if let Some(due) = earliest([connect, conn.ping_due_ns, write]) {
            self.set_timer(slot, due);
        }
    }

    fn handle_ping_timer(&mut self, slot: u32, now_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let ping_max = conn.ping_max(&self.settings);
        let interval = conn.admission.ping_interval_ns;
        conn.ping_due_ns = now_ns + interval;
        let active = conn.last_in_ns != conn.opened_ns && now_ns.saturating_sub(conn.last_in_ns) < interval;
        let rtt_known = conn.rtt_at_ns != 0 && now_ns.saturating_sub(conn.rtt_at_ns) < RTT_AGE_MAX_NS;
        // Ping servers even when they are active, to detect one-way failures. A hub leaves that to its leafnodes.
        let may_skip = active && (!conn.kind.is_server() || conn.kind == ConnKind::LeafSpoke);
        if may_skip && rtt_known && conn.pings_out == 0 {
            return;
        }
        if conn.pings_out + 1 > ping_max {
            let detail = "Stale Client Connection - Closing";
            self.close_now(slot, CloseReason::StaleConnection, Some(errors::STALE_CONNECTION), detail);
            return;
        }
        conn.pings_out += 1;
        conn.ping_sent_ns = now_ns;
        self.send(slot, b"PING\r\n");
    }

    pub(crate) fn handle_ping(&mut self, slot: u32, _now_ns: u64) {
        self.send(slot, b"PONG\r\n");
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if conn.first_ping_seen {
            return;
        }
        conn.first_ping_seen = true;
        let info = std::mem::take(&mut conn.admission.first_pong_info);
        if !info.is_empty() {
            self.send(slot, &info);
        }
    }

    pub(crate) fn handle_pong(&mut self, slot: u32, now_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if conn.ping_sent_ns != 0 {
            conn.rtt_ns = now_ns.saturating_sub(conn.ping_sent_ns).max(1);
            conn.rtt_at_ns = now_ns;
            conn.ping_sent_ns = 0;
        }
        conn.pings_out = 0;
    }

    /// Sends an asynchronous INFO to a client. Before the first PONG, replaces the INFO queued to follow it instead.
    pub fn send_async_info(&mut self, cid: u64, info: &[u8]) {
        let Some(slot) = self.slot_of(cid) else { return };
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if conn.first_ping_seen {
            self.send(slot, info);
            self.run_deferred();
        } else if !conn.admission.first_pong_info.is_empty() {
            conn.admission.first_pong_info = info.into();
        }
    }
}

/// Returns the earliest time, ignoring zeros.
fn earliest(times: [u64; 3]) -> Option<u64> {
    times.into_iter().filter(|time| *time != 0).min()
}
