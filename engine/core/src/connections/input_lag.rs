//! Tells whether what a server sends waits in a queue on its way here (`docs/design/operations.md#site-status`).
//!
//! A PONG waits behind everything that the server has sent before it. A connection that carries little has no queue, so
//! only a busy one gets more than its regular PINGs.

use std::collections::VecDeque;

/// The input lags if a PONG takes longer.
const LAG_NS: u64 = 2_000_000_000;
/// A late PONG counts for this long, which is enough for the next one to become late too.
const LATE_PONG_NS: u64 = 2 * LAG_NS;
/// A connection is busy if it carries `BUSY_BYTES` within `BUSY_PERIOD_NS`.
const BUSY_BYTES: usize = 2 << 10;
const BUSY_PERIOD_NS: u64 = 4_000_000_000;
/// The least time between two PINGs for a busy connection.
const PING_GAP_NS: u64 = 2_000_000_000;
/// A server that sends input and no PONG stays connected, so its PINGs must not be listed without end.
const UNANSWERED_MAX: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct InputLag {
    /// When each PING without a PONG was sent, starting with the oldest.
    unanswered_ns: VecDeque<u64>,
    last_ping_ns: u64,
    /// Until this time, the last PONG shows a lag.
    late_until_ns: u64,
    period_start_ns: u64,
    period_bytes: usize,
    /// The connection has been busy since the last PING.
    is_busy: bool,
}

impl InputLag {
    pub fn is_lagging(&self, now_ns: u64) -> bool {
        let is_overdue = self.unanswered_ns.front().is_some_and(|&sent_ns| now_ns > sent_ns + LAG_NS);
        is_overdue || now_ns < self.late_until_ns
    }

    pub fn on_ping_sent(&mut self, now_ns: u64) {
        if self.unanswered_ns.len() < UNANSWERED_MAX {
            self.unanswered_ns.push_back(now_ns);
        }
        self.last_ping_ns = now_ns;
        self.is_busy = false;
    }

    pub fn on_pong(&mut self, now_ns: u64) {
        let Some(sent_ns) = self.unanswered_ns.pop_front() else { return };
        self.late_until_ns = if now_ns > sent_ns + LAG_NS { now_ns + LATE_PONG_NS } else { 0 };
    }

    /// Counts input, and returns whether a PING is due. `awaited_bytes` is the size of a message that has only begun.
    pub fn on_input(&mut self, bytes: usize, awaited_bytes: usize, now_ns: u64) -> bool {
        if now_ns > self.period_start_ns + BUSY_PERIOD_NS {
            self.period_start_ns = now_ns;
            self.period_bytes = 0;
        }
        self.period_bytes += bytes;
        if self.period_bytes >= BUSY_BYTES {
            self.period_bytes = 0;
            self.is_busy = true;
        }
        // The engine gets no further input until that message is complete, so its PING cannot wait for the gap.
        let is_due = awaited_bytes >= BUSY_BYTES || (self.is_busy && now_ns >= self.last_ping_ns + PING_GAP_NS);
        is_due && self.unanswered_ns.is_empty()
    }
}
