//! Applies rate limits to connections, and publishes this router's demand for them.

use std::sync::LazyLock;

use crate::engine::Engine;
use crate::monitoring::RefusalCause;
use crate::mqtt::codec::encode::PING_RESPONSE;
use crate::mqtt::codec::{next_packet, Decoded, Packet};
use crate::protocol::client::{next_frame, Frame, Limits, Parsed, Publish};
use crate::protocol::error_codes::ErrorCode;
use crate::protocol::{errors, ConnKind};
use crate::rates::{RateLimit, Rates};
use crate::subjects::reserved::{is_consumer_feedback, is_direct_get, is_pull};

/// A larger message counts against the limits even on an ack subject.
const ACK_BYTES_MAX: usize = 256;
const REFUSED_STATUS: &[u8] = b"NATS/1.0 429 Too Many Requests\r\nNats-Service-Error: rate limit exceeded\r\nNats-Service-Error-Code: 429\r\n\r\n";
/// JetStream clients read the body of a response, and not its status.
static REFUSED_BODY: LazyLock<String> =
    LazyLock::new(|| format!(r#"{{"error":{},"stream":"","seq":0}}"#, ErrorCode::TooManyRequests.to_json()));
const REFUSED_REASON: &[u8] = b" (rate limit exceeded)";

/// What to do with a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Process,
    /// It has been answered already.
    Skip,
    /// It and all later input wait for the connection's turn.
    Wait,
}

/// Whether a publish is free. Delaying an ack would only cause redeliveries.
pub(super) fn is_exempt(subject: &[u8], body: &[u8]) -> bool {
    body.len() <= ACK_BYTES_MAX && is_consumer_feedback(subject)
}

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
            // The pings that were answered early must not be answered again.
            conn.pace.take_if(|pace| limits.is_empty() && !pace.pings.has_answered());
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

    /// Like `admit_publish`, for a NATS client, whose limits may refuse the message instead.
    pub(super) fn judge_publish(&mut self, slot: u32, p: &Publish<'_>, now_ns: u64) -> Verdict {
        if is_exempt(p.subject, p.body) || self.admit_publish(slot, p.body.len(), now_ns) {
            return Verdict::Process;
        }
        let Some(conn) = self.conns.get(slot).filter(|conn| conn.refuses_excess()) else { return Verdict::Wait };
        // A client would wait for the messages of a refused pull, or repeat it at once.
        if is_pull(p.subject) {
            return Verdict::Process;
        }
        let options = conn.admission.options;
        self.conns.count_refusal(slot, RefusalCause::RateLimit, p.subject);
        let body = if is_direct_get(p.subject) { "" } else { &REFUSED_BODY };
        let is_answered =
            options.headers && !p.reply.is_empty() && self.send_status(slot, p.reply, REFUSED_STATUS, body.as_bytes());
        let pace = self.conns.get_mut(slot).and_then(|conn| conn.pace.as_mut());
        let is_due = pace.is_some_and(|pace| pace.count_refusal(is_answered, now_ns));
        if is_due || options.verbose {
            // Clients report this error to their application, and close their connection on any other.
            let mut text = Vec::new();
            errors::push_permissions_violation_for_publish(&mut text, p.subject);
            self.conns.send_err(slot, &[&text, REFUSED_REASON].concat());
        }
        Verdict::Skip
    }

    /// Notes that a frame of `bytes` has been consumed. Returns true for a ping that `answer_delayed_pings` has answered.
    pub(super) fn was_answered_early(&mut self, slot: u32, bytes: usize, is_ping: bool) -> bool {
        let pace = self.conns.get_mut(slot).and_then(|conn| conn.pace.as_mut());
        pace.is_some_and(|pace| pace.pings.consume(bytes, is_ping))
    }

    /// Answers pings in `input`, which is all that a delayed client has sent and `feed` has not consumed. The client would
    /// otherwise take its connection for dead, and publish on a new one.
    ///
    /// A NATS client also takes a PONG as proof that its messages have been processed, so its last PING keeps waiting.
    pub fn answer_delayed_pings(&mut self, slot: u32, input: &[u8]) {
        let control_line_max = self.conns.settings().control_line_max;
        let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.kind == ConnKind::Client) else { return };
        let (version, payload_max) = (conn.mqtt_version(), conn.admission.payload_max);
        let limits =
            Limits { control_line_max, connect_line_max: 0, payload_max, headers: conn.admission.options.headers };
        let next = |rest: &[u8]| match version {
            Some(_) => match next_packet(rest, version, usize::MAX) {
                Decoded::Packet(packet, used) => Some((used, matches!(packet, Packet::Ping))),
                Decoded::Incomplete(_) | Decoded::Error(_) => None,
            },
            None => match next_frame(rest, &limits) {
                Parsed::Frame(frame, used) => Some((used, matches!(frame, Frame::Ping))),
                Parsed::Incomplete(_) | Parsed::Error(_) => None,
            },
        };
        let count = conn.pace.as_mut().map_or(0, |pace| pace.pings.scan(input, next, usize::from(version.is_none())));
        for _ in 0..count {
            match version {
                Some(_) => self.conns.send_packet(slot, PING_RESPONSE),
                None => self.conns.send(slot, b"PONG\r\n"),
            }
        }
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
