//! Parses and dispatches client frames.

use crate::engine::outcomes::ASK_FOR_OUTCOMES;
use crate::engine::rate_limits::Verdict;
use crate::engine::stamps::parse_oversized;
use crate::engine::Engine;
use crate::monitoring::Event;
use crate::protocol::client::{next_frame, Frame, Limits, ParseError, Parsed};
use crate::protocol::errors::{self, CloseReason};
use crate::settings::Settings;

/// The result of `Engine::feed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeedResult {
    /// Input bytes consumed.
    pub used: usize,
    /// Bytes required after `used` before the next call; 0 means call again after flushing.
    pub need: usize,
    /// A receiver is near its pending limit, so the publisher should be stalled briefly.
    pub stall: bool,
}

impl Engine {
    /// Processes a connection's input from `buffer[base..]`, which must start at a frame boundary.
    ///
    /// Output may borrow large payloads from `buffer`, so the caller must flush with the same buffer. A
    /// connection that `awaits_turn` afterwards has stopped before a publish.
    pub fn feed(&mut self, slot: u32, buffer: &[u8], base: usize, now_ns: u64) -> FeedResult {
        if let Some(conn) = self.conns.get_mut(slot) {
            self.claims.on_input(slot, conn, now_ns);
        }
        match self.conns.get(slot) {
            Some(conn) if conn.kind.is_server() => return self.feed_server(slot, buffer, base, now_ns),
            Some(conn) if conn.mqtt.is_some() => return self.feed_mqtt(slot, buffer, base, now_ns),
            _ => {}
        }
        let mut at = base;
        let mut need = 1;
        self.conns.begin_input();
        let Settings { control_line_max, connect_line_max, .. } = *self.conns.settings();
        let mut limits = match self.conns.get_mut(slot) {
            Some(conn) if conn.closing.is_none() => {
                conn.last_in_ns = now_ns;
                Limits {
                    // A role answers on reply subjects that clients and peers choose, and those must not close its link.
                    control_line_max: if conn.kind.is_in_node() { usize::MAX / 2 } else { control_line_max },
                    connect_line_max: if conn.kind.is_in_node() { 0 } else { connect_line_max },
                    payload_max: conn.admission.payload_max,
                    headers: conn.admission.options.headers,
                }
            }
            _ => return FeedResult { used: buffer.len() - base, need: 1, stall: false },
        };
        if let Some(stopped) = self.require_connect(slot, buffer, base) {
            return stopped;
        }
        let is_watched = self.conns.get(slot).is_some_and(|conn| conn.is_rate_limited() || conn.unanswered.is_some());
        let wants_outcomes = self.conns.get(slot).is_some_and(|conn| conn.wants_outcomes);
        while at < buffer.len() {
            let Self { batch, conns, accounts, subs, .. } = self;
            // A batch is cheaper than a run, so the messages after a full one are left for the next.
            if let Some(end) = batch.publish(conns, accounts, subs, slot, (buffer, at), &limits) {
                at = end;
            } else if !is_watched && !wants_outcomes {
                at = self.forward_run(slot, buffer, at, &limits, now_ns);
            }
            let rest = buffer.get(at..).unwrap_or(&[]);
            let parsed = match next_frame(rest, &limits) {
                Parsed::Error(ParseError::Payload(bytes)) => {
                    parse_oversized(rest, &limits, bytes, self.stamp_of(slot).is_some())
                }
                parsed => parsed,
            };
            match parsed {
                Parsed::Frame(frame, used) => {
                    if matches!(&frame, Frame::Publish(p) if !p.reply.is_empty() && self.awaits_new_stream(slot, p, now_ns))
                    {
                        need = 0;
                        break;
                    }
                    let verdict =
                        if is_watched { self.screen_frame(slot, &frame, used, now_ns) } else { Verdict::Process };
                    if verdict == Verdict::Wait {
                        break;
                    }
                    at += used;
                    if wants_outcomes {
                        self.handle_reported_frame(slot, frame, verdict, buffer, now_ns);
                    } else if verdict == Verdict::Process {
                        self.handle_client_frame(slot, frame, buffer, now_ns);
                    }
                    self.run_deferred();
                    match self.conns.get(slot) {
                        Some(conn) if conn.closing.is_none() => {
                            if conn.paused() {
                                need = 0;
                                break;
                            }
                            // A fast-path CONNECT may have changed the limits.
                            limits.headers = conn.admission.options.headers;
                            limits.payload_max = conn.admission.payload_max;
                        }
                        _ => {
                            at = buffer.len();
                            break;
                        }
                    }
                    if self.conns.needs_flush() {
                        need = 0;
                        break;
                    }
                }
                Parsed::Incomplete(bytes) => {
                    need = bytes;
                    break;
                }
                Parsed::Error(error) => {
                    self.handle_parse_error(slot, error, buffer.get(at..).unwrap_or(&[]));
                    self.run_deferred();
                    at = buffer.len();
                    break;
                }
            }
        }
        FeedResult { used: at - base, need, stall: self.conns.should_stall() }
    }

    /// Applies rate limits to a frame of `bytes`, and notes a request in lame duck mode.
    #[inline(never)]
    fn screen_frame(&mut self, slot: u32, frame: &Frame<'_>, bytes: usize, now_ns: u64) -> Verdict {
        let verdict = match frame {
            Frame::Publish(p) => self.judge_publish(slot, p, now_ns),
            _ => Verdict::Process,
        };
        if verdict == Verdict::Wait {
            return verdict;
        }
        match frame {
            _ if self.was_answered_early(slot, bytes, matches!(frame, Frame::Ping)) => return Verdict::Skip,
            Frame::Publish(p) if verdict == Verdict::Process && !p.reply.is_empty() => {
                self.note_request(slot, p, now_ns)
            }
            _ => {}
        }
        verdict
    }

    #[inline(always)]
    pub(super) fn handle_client_frame(&mut self, slot: u32, frame: Frame<'_>, buffer: &[u8], now_ns: u64) {
        if self.conns.settings().trace {
            self.conns.trace_in(slot, &frame);
        }
        match frame {
            Frame::Publish(publish) => self.publish(slot, &publish, buffer, now_ns),
            Frame::Subscribe { subject, queue, sid } => self.subscribe(slot, subject, queue, sid),
            Frame::Unsubscribe { sid, max } => self.unsubscribe(slot, sid, max),
            Frame::Ping => self.handle_client_ping(slot, now_ns),
            Frame::Pong => self.conns.handle_pong(slot, now_ns),
            Frame::Connect(json) => self.handle_connect(slot, json, now_ns),
            Frame::Info(json) if json.trim_ascii() == ASK_FOR_OUTCOMES => {
                if let Some(conn) = self.conns.get_mut(slot) {
                    conn.wants_outcomes = true;
                }
            }
            Frame::Info(json) => {
                if let Some(conn) = self.conns.get(slot) {
                    self.conns.emit(Event::ClientInfoReceived { cid: conn.admission.cid, json: json.into() });
                }
            }
            Frame::Ok => {}
            Frame::Err(text) => {
                let detail = String::from_utf8_lossy(text.get(..text.len().min(256)).unwrap_or(&[])).into_owned();
                self.close_now(slot, CloseReason::ParseError, None, &format!("Client Error {detail}"));
            }
        }
    }

    pub(super) fn handle_parse_error(&mut self, slot: u32, error: ParseError, rest: &[u8]) {
        let excerpt = String::from_utf8_lossy(rest.get(..rest.len().min(32)).unwrap_or(&[])).into_owned();
        match error {
            ParseError::UnknownOperation => {
                let detail = format!("Client parser ERROR, state=0, i=0: proto='{excerpt:?}...'");
                self.close_now(slot, CloseReason::ProtocolViolation, Some(errors::UNKNOWN_PROTOCOL_OPERATION), &detail);
            }
            ParseError::ControlLine => {
                let Settings { control_line_max, connect_line_max, .. } = *self.conns.settings();
                let mut detail = format!("maximum control line exceeded: limit {control_line_max}");
                if connect_line_max > 0 {
                    detail += &format!(", or {connect_line_max} for CONNECT");
                }
                let text = errors::MAXIMUM_CONTROL_LINE_EXCEEDED;
                self.close_now(slot, CloseReason::MaximumControlLineExceeded, Some(text), &detail);
            }
            ParseError::Payload(size) => {
                let max = self.conns.get(slot).map_or(0, |conn| conn.admission.payload_max);
                let detail = format!("maximum payload exceeded: {size} vs {max}");
                let text = errors::MAXIMUM_PAYLOAD_VIOLATION;
                self.close_now(slot, CloseReason::MaximumMessagePayloadExceeded, Some(text), &detail);
            }
            ParseError::Headers => {
                let detail = "message headers not supported";
                self.close_now(slot, CloseReason::MessageHeaderViolation, None, detail);
            }
            ParseError::Arguments => {
                let detail = format!("Client parser ERROR, bad arguments: proto='{excerpt:?}...'");
                self.close_now(slot, CloseReason::ProtocolViolation, None, &detail);
            }
        }
    }

    /// Checks the first byte from an unauthenticated connection. If it cannot start a CONNECT, closes the connection
    /// or, where CONNECT is optional, passes an empty one to the control plane. Both end the `feed` with this result.
    pub(super) fn require_connect(&mut self, slot: u32, buffer: &[u8], base: usize) -> Option<FeedResult> {
        let (first, rejected) = (buffer.get(base), FeedResult { used: buffer.len() - base, need: 1, stall: false });
        let Some(conn) = self.conns.get(slot) else { return Some(rejected) };
        if conn.admission.auth_timeout_ns.is_none() || first.is_none_or(|b| b.eq_ignore_ascii_case(&b'C')) {
            return None;
        }
        if conn.admission.connect_optional {
            self.handle_connect(slot, b"", 0);
            return Some(FeedResult { used: 0, need: 0, stall: false });
        }
        let text = errors::AUTHORIZATION_VIOLATION;
        self.close_now(slot, CloseReason::AuthenticationFailure, Some(text), "authentication error");
        Some(rejected)
    }

    pub(super) fn handle_connect(&mut self, slot: u32, json: &[u8], now_ns: u64) {
        if let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.rtt_ns == 0) {
            // Use the time from INFO to the first CONNECT as the initial RTT.
            conn.rtt_ns = conn.last_in_ns.saturating_sub(conn.opened_ns).max(1);
        }
        if !self.conns.settings().trace && self.try_anonymous_connect(slot, json, now_ns) {
            return;
        }
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.paused = true;
            let (cid, accept_info) = (conn.admission.cid, conn.accept_info.clone());
            self.conns.emit(Event::ConnectReceived { cid, json: json.into(), accept_info });
        }
    }

    /// Returns true if the CONNECT was accepted, or false if the control plane must handle it.
    fn try_anonymous_connect(&mut self, slot: u32, json: &[u8], now_ns: u64) -> bool {
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        if !conn.admit_anonymous(json) {
            return false;
        }
        let (cid, account, verbose) = (conn.admission.cid, conn.admission.account, conn.admission.options.verbose);
        self.drop_subs(slot);
        self.conns.emit(Event::ClientAdmitted { cid, account });
        if verbose {
            self.conns.send(slot, b"+OK\r\n");
        }
        self.conns.start_timers(&mut self.rng, slot, now_ns);
        true
    }
}
