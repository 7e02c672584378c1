//! Connection timers: pings, authentication timeouts and write deadlines.

use std::cmp::Reverse;

use crate::accounts::Accounts;
use crate::collections::hash::Rng;
use crate::connections::admission::TimeoutOverrides;
use crate::connections::conn::Conn;
use crate::connections::Connections;
use crate::mqtt::endpoint::Phase;
use crate::protocol::errors::CloseReason;
use crate::protocol::ConnKind;
use crate::settings::Settings;

/// Delay of the first ping after CONNECT, capped by the ping interval, plus up to 20% jitter.
const FIRST_PING_NS: u64 = 2_000_000_000;
/// Servers are pinged sooner because compression and gateway selection depend on the RTT.
const FIRST_SERVER_PING_NS: u64 = 1_000_000_000;
/// Recheck interval for a connection that is past its authentication timeout but is waiting for the control plane.
const AUTH_RECHECK_NS: u64 = 100_000_000;
/// A Raft connection without output is pinged only this often, which keeps it open in a firewall's tables.
const IDLE_RAFT_PING_NS: u64 = 30_000_000_000;
/// An RTT older than this is measured again even if the client is active.
const RTT_AGE_MAX_NS: u64 = 3_600_000_000_000;

impl Conn {
    pub(crate) fn ping_max(&self, settings: &Settings) -> u32 {
        self.admission.timeouts.ping_max.unwrap_or(settings.ping_max)
    }

    pub(crate) fn write_deadline_ns(&self, settings: &Settings) -> u64 {
        self.admission.timeouts.write_deadline.as_ref().map_or(settings.write_deadline_ns, |(ns, _)| *ns)
    }

    pub(crate) fn missed_deadline_log_line(&self, settings: &Settings) -> String {
        let overridden = self.admission.timeouts.write_deadline.as_ref().map(|(_, text)| text);
        self.batch.missed_deadline_log_line(overridden.unwrap_or(&settings.write_deadline))
    }

    /// Returns true if the connection may stay open after a missed write deadline.
    pub(crate) fn retries_writes(&self, settings: &Settings) -> bool {
        self.is_paced
            || self.admission.timeouts.write_retry.unwrap_or(settings.write_retry || self.kind != ConnKind::Client)
    }
}

/// A timeout that requires closing the connection.
pub(crate) enum Timeout {
    Authentication,
    StaleConnection,
}

/// When bytes last moved on the socket of a connection to another server.
///
/// On a slow link, PING and PONG wait behind the backlog, and one message can take longer than the ping interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkActivity {
    /// Time since any byte arrived, even a part of a message or of a TLS record.
    pub since_input_ns: u64,
    /// Time since the peer took a part of the socket's backlog, or `None` without a backlog. Other output proves nothing,
    /// because the kernel of a hung peer takes it too.
    pub since_backlog_moved_ns: Option<u64>,
}

impl LinkActivity {
    fn backlog_moved_within(self, period_ns: u64) -> bool {
        self.since_backlog_moved_ns.is_some_and(|since_ns| since_ns < period_ns)
    }

    fn moved_within(self, period_ns: u64) -> bool {
        self.since_input_ns < period_ns || self.backlog_moved_within(period_ns)
    }
}

impl Connections {
    pub(crate) fn next_timer_ns(&self) -> Option<u64> {
        self.timers.peek().map(|Reverse((due, _, _))| *due)
    }

    /// Starts a connection's timers. Called on open and after each accepted CONNECT.
    ///
    /// Before CONNECT, the first ping waits a full interval, because a client in its handshake expects PONG as the next
    /// line. After CONNECT it is sent early.
    pub(crate) fn start_timers(&mut self, rng: &mut Rng, slot: u32, now_ns: u64) {
        let Some(conn) = self.slots.get_mut(slot) else { return };
        let opening = !std::mem::replace(&mut conn.timers_started, true);
        let auth_timeout = conn.admission.auth_timeout_ns.unwrap_or(0);
        let interval = conn.admission.ping_interval_ns;
        let peer = conn.kind.is_server();
        let first = interval.min(if peer { FIRST_SERVER_PING_NS } else { FIRST_PING_NS });
        let soon = !opening || (peer && auth_timeout == 0);
        let jitter = if !soon { 0 } else { u64::from(rng.below((first / 5_000_000).max(1) as u32)) * 1_000_000 };
        let wait = if soon { first + jitter } else { interval };
        conn.pings_out = 0;
        conn.connect_due_ns = if auth_timeout == 0 { 0 } else { now_ns + auth_timeout };
        conn.ping_due_ns = if interval == 0 { 0 } else { now_ns.saturating_add(wait) };
        if let Some(due) = earliest([conn.connect_due_ns, conn.ping_due_ns, 0]) {
            self.set_timer(slot, due);
        }
    }

    /// Marks an MQTT connection as connected, and starts its keep-alive timer.
    pub(crate) fn start_keep_alive(&mut self, slot: u32, now_ns: u64) {
        let Some(conn) = self.slots.get_mut(slot) else { return };
        let Some(endpoint) = &mut conn.mqtt else { return };
        endpoint.phase = Phase::Connected;
        if endpoint.silence_max_ns > 0 {
            let due_ns = now_ns + endpoint.silence_max_ns;
            conn.ping_due_ns = due_ns;
            self.set_timer(slot, due_ns);
        }
    }

    /// Schedules the connection's timer for `due_ns`, unless it is already due earlier.
    pub(super) fn set_timer(&mut self, slot: u32, due_ns: u64) {
        let Some(conn) = self.slots.get_mut(slot) else { return };
        if conn.timer_ns == 0 || due_ns < conn.timer_ns {
            conn.timer_ns = due_ns;
            self.timers.push(Reverse((due_ns, slot, conn.admission.cid)));
        }
    }

    pub(crate) fn run_conn_timers(
        &mut self,
        accounts: &mut Accounts,
        slot: u32,
        activity: Option<LinkActivity>,
        now_ns: u64,
    ) -> Option<Timeout> {
        let conn = self.slots.get(slot)?;
        let deadline = conn.write_deadline_ns(&self.settings);
        // The start of the period does not count, because the peer's kernel was still filling its buffer then.
        let is_moving = activity.is_some_and(|activity| activity.backlog_moved_within(deadline / 2));
        if conn.batch.due_ns(deadline).is_some_and(|due| due <= now_ns)
            && !self.retry_after_deadline(accounts, slot, is_moving, now_ns)
        {
            self.output.close_later(slot, CloseReason::SlowConsumerWriteDeadline);
            return None;
        }
        let conn = self.slots.get(slot)?;
        if conn.connect_due_ns != 0 && conn.connect_due_ns <= now_ns && !conn.paused {
            return Some(Timeout::Authentication);
        }
        if conn.ping_due_ns != 0 && conn.ping_due_ns <= now_ns {
            if let Some(timeout) = self.handle_ping_timer(slot, activity, now_ns) {
                return Some(timeout);
            }
        }
        let conn = self.slots.get(slot).filter(|conn| conn.closing.is_none())?;
        let connect = if conn.connect_due_ns == 0 { 0 } else { conn.connect_due_ns.max(now_ns + AUTH_RECHECK_NS) };
        let write = conn.batch.due_ns(deadline).map_or(0, |due| due.max(now_ns + 1));
        if let Some(due) = earliest([connect, conn.ping_due_ns, write]) {
            self.set_timer(slot, due);
        }
        None
    }

    fn handle_ping_timer(&mut self, slot: u32, activity: Option<LinkActivity>, now_ns: u64) -> Option<Timeout> {
        let conn = self.slots.get_mut(slot)?;
        if let Some(endpoint) = &conn.mqtt {
            // An MQTT client does the pinging. Its packets are not read while its input is paused.
            let heard_ns = if conn.paused || conn.awaits_turn() { now_ns } else { conn.last_in_ns };
            conn.ping_due_ns = if endpoint.silence_max_ns == 0 { 0 } else { heard_ns + endpoint.silence_max_ns };
            return (1..=now_ns).contains(&conn.ping_due_ns).then_some(Timeout::StaleConnection);
        }
        let ping_max = conn.ping_max(&self.settings);
        let interval = conn.admission.ping_interval_ns;
        conn.ping_due_ns = now_ns + interval;
        // A client whose login waits expects PONG as the next line, and its own PONG would not be read.
        if conn.is_advertising || conn.paused && !(conn.kind.is_server() && conn.is_authenticated()) {
            return None;
        }
        let active = conn.last_in_ns != conn.opened_ns && now_ns.saturating_sub(conn.last_in_ns) < interval;
        let rtt_known = conn.rtt_at_ns != 0 && now_ns.saturating_sub(conn.rtt_at_ns) < RTT_AGE_MAX_NS;
        // A server is pinged even when it is active: while it sends a backlog, it may hear nothing else from this one.
        if active && !conn.kind.is_server() && rtt_known && conn.pings_out == 0 {
            return None;
        }
        // The PONG of a publisher that is over its rate waits behind its messages. A client is not even pinged: if it has
        // closed its socket, its kernel would answer with a reset and discard the messages that it still holds.
        let is_delayed = conn.pace.as_ref().is_some_and(|pace| pace.has_waited_within(interval, now_ns));
        if is_delayed && !conn.kind.is_server() {
            conn.pings_out = 0;
            return None;
        }
        if is_delayed || activity.is_some_and(|activity| activity.moved_within(interval)) {
            conn.pings_out = 0;
        }
        if conn.pings_out + 1 > ping_max {
            return Some(Timeout::StaleConnection);
        }
        conn.pings_out += 1;
        conn.ping_sent_ns = now_ns;
        self.send_ping(slot, now_ns);
        None
    }

    fn send_ping(&mut self, slot: u32, now_ns: u64) {
        if let Some(lag) = self.slots.get_mut(slot).and_then(|conn| conn.input_lag.as_mut()) {
            lag.on_ping_sent(now_ns);
        }
        self.send(slot, b"PING\r\n");
    }

    /// Counts the input of a server whose lag is watched, and pings it if it is busy.
    pub(crate) fn count_watched_input(&mut self, slot: u32, bytes: usize, awaited_bytes: usize, now_ns: u64) {
        let Some(conn) = self.slots.get_mut(slot) else { return };
        let Some(lag) = &mut conn.input_lag else { return };
        if lag.on_input(bytes, awaited_bytes, now_ns) && !conn.is_advertising {
            self.send_ping(slot, now_ns);
        }
    }

    pub(crate) fn handle_ping(&mut self, slot: u32) {
        self.send(slot, b"PONG\r\n");
        let Some(conn) = self.slots.get_mut(slot) else { return };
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
        let Some(conn) = self.slots.get_mut(slot) else { return };
        if conn.ping_sent_ns != 0 {
            conn.rtt_ns = now_ns.saturating_sub(conn.ping_sent_ns).max(1);
            conn.rtt_at_ns = now_ns;
            conn.ping_sent_ns = 0;
        }
        conn.pings_out = 0;
        conn.delay.on_pong();
        if let Some(lag) = &mut conn.input_lag {
            lag.on_pong(now_ns);
        }
        if conn.kind == ConnKind::Raft {
            conn.ping_due_ns = now_ns + IDLE_RAFT_PING_NS;
        }
    }

    /// Makes the next ping of a Raft connection due within one interval, because it has output.
    #[inline]
    pub(crate) fn resume_pings(&mut self, slot: u32, now_ns: u64) {
        let Some(conn) = self.slots.get_mut(slot) else { return };
        let due_ns = now_ns + conn.admission.ping_interval_ns;
        if due_ns < conn.ping_due_ns {
            conn.ping_due_ns = due_ns;
            self.set_timer(slot, due_ns);
        }
    }

    /// Pings a server, unless it has yet to answer the last such PING. This one does not count towards `ping_max`.
    pub(crate) fn probe(&mut self, slot: u32, now_ns: u64) {
        let established = self.slots.get_mut(slot).filter(|conn| conn.is_authenticated() && !conn.is_advertising);
        if established.is_some_and(|conn| conn.delay.begin_probe(now_ns)) {
            self.send_ping(slot, now_ns);
        }
    }

    /// Pings a server whose round trip time is unknown, unless a PING that measures it is under way.
    pub(crate) fn measure_rtt(&mut self, slot: u32, now_ns: u64) {
        let is_due = |conn: &&mut Conn| conn.rtt_ns == 0 && conn.ping_sent_ns == 0 && !conn.is_advertising;
        if let Some(conn) = self.slots.get_mut(slot).filter(is_due) {
            conn.ping_sent_ns = now_ns;
            self.send_ping(slot, now_ns);
        }
    }

    /// Replaces a connection's ping interval and overrides, and reschedules its timer.
    pub(crate) fn set_timeouts(&mut self, cid: u64, ping_interval_ns: u64, timeouts: TimeoutOverrides, now_ns: u64) {
        let Some(slot) = self.slot_of(cid) else { return };
        let Some(conn) = self.slots.get_mut(slot) else { return };
        conn.admission.timeouts = timeouts;
        let before = std::mem::replace(&mut conn.admission.ping_interval_ns, ping_interval_ns);
        if before != ping_interval_ns && conn.mqtt.is_none() {
            let due = now_ns.saturating_add(ping_interval_ns);
            conn.ping_due_ns = match (ping_interval_ns, conn.ping_due_ns) {
                (0, _) => 0,
                (_, 0) => due,
                (_, earlier) => earlier.min(due),
            };
        }
        let pings = Some(conn.ping_due_ns).filter(|&due| due != 0);
        let writes = conn.batch.due_ns(conn.write_deadline_ns(&self.settings)).map(|due| due.max(now_ns + 1));
        if let Some(due) = pings.into_iter().chain(writes).min() {
            self.set_timer(slot, due);
        }
    }

    /// Returns the next open connection whose timer is due.
    pub(crate) fn pop_due_timer(&mut self, now_ns: u64) -> Option<u32> {
        while let Some(&Reverse((due, slot, cid))) = self.timers.peek() {
            if due > now_ns {
                break;
            }
            self.timers.pop();
            let current = self
                .slots
                .get_mut(slot)
                .filter(|conn| conn.admission.cid == cid && conn.timer_ns == due && conn.closing.is_none());
            if let Some(conn) = current {
                conn.timer_ns = 0;
                return Some(slot);
            }
        }
        None
    }
}

/// Returns the earliest time, ignoring zeros.
fn earliest(times: [u64; 3]) -> Option<u64> {
    times.into_iter().filter(|time| *time != 0).min()
}
