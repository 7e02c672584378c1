//! Applies rate limits to connections, and publishes this router's demand for them.

use crate::engine::Engine;
use crate::protocol::ConnKind;
use crate::rates::{RateLimit, Rates};

/// Where a router publishes its demand for rate limits.
#[derive(Debug, Clone)]
pub struct RateReports {
    pub account: u32,
    pub subject: Vec<u8>,
    /// Distinguishes this router from all others.
    pub router: u64,
}

#[derive(Debug, Default)]
pub(super) struct RateLimits {
    pub table: Rates,
    reports: Option<RateReports>,
    /// Connections that were waiting when their limits changed.
    released: Vec<u32>,
}

impl Engine {
    /// Replaces a connection's rate limits after a reload.
    pub fn set_rate_limits(&mut self, cid: u64, limits: Vec<RateLimit>, now_ns: u64) {
        let Some(slot) = self.conns.slot_of(cid) else { return };
        if let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.admission.rate_limits != limits) {
            conn.admission.rate_limits = limits;
            self.apply_rate_limits(slot, now_ns);
        }
    }

    /// Puts a connection under the limits of its admission.
    pub(super) fn apply_rate_limits(&mut self, slot: u32, now_ns: u64) {
        if self.end_rate_wait(slot, now_ns) {
            self.rates.released.push(slot);
        }
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let limits = &conn.admission.rate_limits;
        if conn.pace.is_some() || !limits.is_empty() {
            self.rates.table.assign(conn.pace.get_or_insert_default(), limits, now_ns);
            conn.pace.take_if(|_| limits.is_empty());
        }
    }

    /// Takes a closing connection out of its limits.
    pub(super) fn leave_rate_limits(&mut self, slot: u32) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if let Some(mut pace) = conn.pace.take() {
            self.rates.table.assign(&mut pace, &[], conn.last_in_ns);
        }
    }

    /// Returns false if the connection has to wait before it publishes a message of this size.
    #[inline(never)]
    pub(super) fn admit_publish(&mut self, slot: u32, bytes: usize, now_ns: u64) -> bool {
        let pace = self.conns.get_mut(slot).and_then(|conn| conn.pace.as_mut());
        pace.is_none_or(|pace| self.rates.table.admit(pace, slot, bytes, now_ns))
    }

    /// Returns true if the connection was waiting.
    fn end_rate_wait(&mut self, slot: u32, now_ns: u64) -> bool {
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        let Some(pace) = conn.pace.as_mut().filter(|pace| pace.is_waiting()) else { return false };
        let waited_ns = pace.end_wait(now_ns);
        if let Some(account) = self.accounts.get_mut(conn.admission.account) {
            account.rate_wait_ns += waited_ns;
        }
        true
    }

    /// Returns a connection whose wait for a rate limit is over. Feed its unprocessed input before the next call.
    pub fn next_rate_turn(&mut self, now_ns: u64) -> Option<u32> {
        if let Some(slot) = self.rates.released.pop() {
            return Some(slot);
        }
        loop {
            let turn = self.rates.table.next_turn(now_ns)?;
            let slot = turn.waiter.slot;
            if self.conns.get_mut(slot).and_then(|conn| conn.pace.as_mut()).is_some_and(|pace| turn.grant(pace)) {
                self.end_rate_wait(slot, now_ns);
                return Some(slot);
            }
        }
    }

    /// Handles a write to a peer that has gone. Returns true if the connection stays open until its input is processed,
    /// which a rate limit may have delayed. It then receives nothing more.
    pub fn keep_for_delayed_input(&mut self, slot: u32) -> bool {
        let limited = self.conns.get_mut(slot).filter(|conn| conn.pace.is_some());
        let Some(conn) = limited.filter(|conn| conn.kind == ConnKind::Client) else { return false };
        conn.out = Default::default();
        if conn.mqtt.is_none() {
            self.drop_subs(slot);
        }
        self.conns.record_transport_written(slot, 0, 0);
        self.conns.clear_backlog(slot);
        true
    }

    /// Starts to publish this router's demand. Without this, it has every limit to itself.
    pub fn share_rate_limits(&mut self, reports: RateReports) {
        self.rates.reports = Some(reports);
    }

    /// Applies the demand that another router has published.
    pub fn apply_rate_report(&mut self, report: &[u8], now_ns: u64) {
        self.rates.table.apply_report(report, now_ns)
    }

    #[inline]
    pub(super) fn tick_rate_limits(&mut self, now_ns: u64) {
        if self.rates.table.report_due_ns().is_some_and(|due_ns| due_ns <= now_ns) {
            self.report_rate_demand(now_ns);
        }
    }

    fn report_rate_demand(&mut self, now_ns: u64) {
        let reports = self.rates.reports.clone();
        let report = self.rates.table.take_report(reports.as_ref().map_or(0, |reports| reports.router), now_ns);
        if let Some((to, report)) = reports.zip(report) {
            self.publish_internal(to.account, &to.subject, b"", 0, &report, now_ns);
        }
    }
}
