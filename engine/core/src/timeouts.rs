//! Per-connection overrides of the ping and write deadline settings.

use crate::conn::{Conn, ConnKind};
use crate::engine::{Engine, Settings};

/// Overrides for one connection. `None` uses the engine-wide setting.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TimeoutOverrides {
    /// Maximum number of outstanding pings.
    pub ping_max: Option<u32>,
    /// The write deadline, in nanoseconds and formatted for log lines.
    pub write_deadline: Option<(u64, Box<str>)>,
    /// Keep the connection after a missed deadline if the write made progress. Defaults to the engine-wide setting for
    /// clients and to true for other kinds.
    pub write_retry: Option<bool>,
}

impl Conn {
    pub(crate) fn ping_max(&self, settings: &Settings) -> u32 {
        self.admission.timeouts.ping_max.unwrap_or(settings.ping_max)
    }

    pub(crate) fn write_deadline_ns(&self, settings: &Settings) -> u64 {
        self.admission.timeouts.write_deadline.as_ref().map_or(settings.write_deadline_ns, |(ns, _)| *ns)
    }

    pub(crate) fn missed_deadline_log_line(&self, settings: &Settings) -> String {
        let overridden = self.admission.timeouts.write_deadline.as_ref().map(|(_, text)| text);
        self.batch.missed_deadline().log_line(overridden.unwrap_or(&settings.write_deadline))
    }

    /// Returns true if the connection may stay open after a missed write deadline.
    pub(crate) fn retries_writes(&self, settings: &Settings) -> bool {
        self.admission.timeouts.write_retry.unwrap_or(settings.write_retry || self.kind != ConnKind::Client)
    }
}

impl Engine {
    /// Replaces a connection's ping interval and overrides, and reschedules its timer.
    pub fn set_timeouts(&mut self, cid: u64, ping_interval_ns: u64, timeouts: TimeoutOverrides, now_ns: u64) {
        let Some(slot) = self.slot_of(cid) else { return };
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.admission.timeouts = timeouts;
        let before = std::mem::replace(&mut conn.admission.ping_interval_ns, ping_interval_ns);
        if before != ping_interval_ns {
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
}
