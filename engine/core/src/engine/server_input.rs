//! Parses and dispatches frames from other servers and role links.

use crate::engine::client_input::FeedResult;
use crate::engine::rate_limits::is_exempt;
use crate::engine::remote_interest::RemoteInterest;
use crate::engine::returns::RoutedShare;
use crate::engine::role_restarts::STREAMS_CONTROL;
use crate::engine::stamps::has_unverified_stamp;
use crate::engine::tracing::may_be_traced;
use crate::engine::Engine;
use crate::monitoring::Event;
use crate::protocol::claim::may_have_marks;
use crate::protocol::client::{Limits, ParseError};
use crate::protocol::errors::CloseReason;
use crate::protocol::server::{next_frame, Dialect, Frame, Parsed, RoutedMessage};
use crate::protocol::share::Share;
use crate::protocol::{ConnKind, Message};
use crate::role_link::control::ClaimControl;
use crate::role_link::supercluster::is_served_at_origin;
use crate::role_link::targets::TARGET_CONTROL;
use crate::role_link::trace::CONTROL_PREFIX;
use crate::role_link::RaftConnections;
use crate::subjects::subject;

impl Engine {
    pub(super) fn feed_server(&mut self, slot: u32, buffer: &[u8], base: usize, now_ns: u64) -> FeedResult {
        let input_len = buffer.len() - base;
        self.conns.begin_input();
        let control_line_max = self.conns.settings().peer_control_line_max();
        let connect_line_max = control_line_max.max(self.conns.settings().connect_line_max);
        let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.closing.is_none()) else {
            return FeedResult { used: input_len, need: 1, stall: false };
        };
        conn.last_in_ns = now_ns;
        let limits = Limits {
            control_line_max: if conn.kind.is_role_link() { usize::MAX / 2 } else { control_line_max },
            connect_line_max,
            payload_max: conn.admission.payload_max,
            headers: true,
        };
        let (dialect, is_rate_limited) = (conn.dialect(), conn.is_rate_limited());
        let is_traceable = dialect != Dialect::RoleLink && conn.kind != ConnKind::Raft;
        let is_gateway = conn.kind.is_gateway();
        let is_from_router = conn.kind == ConnKind::Router;
        let is_traced = is_traceable && self.conns.settings().trace;
        if let Some(stopped) = self.require_connect(slot, buffer, base) {
            return stopped;
        }
        let mut at = base;
        let mut need = 1;
        while at < buffer.len() {
            if is_from_router {
                let taken = self.feed_targets(slot, buffer, at, &limits);
                at = taken.end;
                if let Some(bytes) = taken.need {
                    need = bytes;
                    break;
                }
            } else if !is_rate_limited {
                at = self.forward_run(slot, buffer, at, &limits, now_ns);
            }
            match next_frame(buffer.get(at..).unwrap_or(&[]), &limits, dialect) {
                Parsed::Frame(frame, used) => {
                    if is_gateway && self.awaits_account(slot, &frame) {
                        need = 0;
                        break;
                    }
                    if is_rate_limited
                        && matches!(&frame, Frame::Message(m) if !is_exempt(m.subject, m.body) && !self.admit_publish(slot, m.body.len(), now_ns))
                    {
                        break;
                    }
                    if is_traced {
                        self.conns.trace_peer(slot, &frame, buffer.get(at..at + used).unwrap_or(&[]));
                    }
                    at += used;
                    self.handle_server_frame(slot, frame, buffer, now_ns);
                    if let Some(candidate) = self.router.targets.take_candidate() {
                        self.announce_target(candidate);
                    }
                    self.run_deferred();
                    match self.conns.get(slot) {
                        Some(conn) if conn.closing.is_none() => {
                            if conn.paused() || self.conns.needs_flush() {
                                need = 0;
                                break;
                            }
                        }
                        _ => return FeedResult { used: input_len, need: 1, stall: false },
                    }
                }
                Parsed::Incomplete(bytes) => {
                    need = bytes;
                    break;
                }
                Parsed::Error(error) => {
                    self.handle_parse_error(slot, error, buffer.get(at..).unwrap_or(&[]));
                    self.run_deferred();
                    return FeedResult { used: input_len, need: 1, stall: false };
                }
            }
        }
        self.conns.count_watched_input(slot, at - base, need, now_ns);
        // Never stall a server connection: one slow subscriber would delay all of its publishers.
        FeedResult { used: at - base, need, stall: false }
    }

    fn handle_server_frame(&mut self, slot: u32, frame: Frame<'_>, buffer: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let (cid, kind, leaf) = (conn.admission.cid, conn.kind, conn.kind.is_leaf());
        match frame {
            _ if kind == ConnKind::Raft => self.handle_raft_frame(slot, frame, now_ns),
            Frame::Connect(json) if !conn.is_authenticated() => self.handle_connect(slot, json, now_ns),
            Frame::Message(_) if kind == ConnKind::GatewayOut => {
                let detail = "Gateway Error: received a message on an outbound connection";
                self.close_now(slot, CloseReason::ProtocolViolation, None, detail);
            }
            // A stream may have stored such a subject, and its consumers and mirrors could not get past a dropped message.
            Frame::Message(message) if message.has_carriage_return => message.with_escaped_subjects(|escaped| {
                self.handle_server_frame(slot, Frame::Message(escaped), buffer, now_ns)
            }),
            Frame::Message(message) if !leaf && has_unverified_stamp(conn, &message) => {
                self.with_restamped(slot, &message, |engine, message| {
                    engine.publish_from_server(slot, message, buffer, now_ns)
                })
            }
            Frame::Message(message) => self.publish_from_server(slot, &message, buffer, now_ns),
            Frame::Control(line) if ClaimControl::parse(line).is_some() && conn.follows_claims() => {
                ClaimControl::parse(line)
                    .into_iter()
                    .for_each(|control| self.handle_claim_control(slot, control, now_ns))
            }
            Frame::Control(line) if ClaimControl::parse(line).is_some() && conn.confirms_interest() => {
                if let Some(control) = ClaimControl::parse(line) {
                    self.handle_check_control(slot, control, now_ns);
                }
            }
            Frame::Control(line) if !kind.is_role_link() => {
                self.handle_parse_error(slot, ParseError::UnknownOperation, line)
            }
            Frame::Control(line) if line.starts_with(CONTROL_PREFIX) => self.handle_trace_control(slot, line, now_ns),
            Frame::Control(line) if line.starts_with(STREAMS_CONTROL) => self.handle_streams_control(slot, line),
            Frame::Control(line) if kind == ConnKind::JetStream && line.starts_with(TARGET_CONTROL) => {
                self.handle_target_control(slot, line, now_ns)
            }
            Frame::Control(line) if kind == ConnKind::JetStream => {
                if let Some(draining) = self.jetstream.handle_control(&mut self.conns, slot, line, now_ns) {
                    self.drain_interest(slot, draining.account, draining.subject);
                }
            }
            Frame::Control(line) => self.router.handle_control(&mut self.conns, slot, line, now_ns),
            Frame::Subscribe { account, subject, queue, .. }
                if kind.is_role_link()
                    && !(subject::is_valid_filter(subject)
                        && self.conns.fits_route_control_line([account, subject, queue.unwrap_or_default().0])) =>
            {
                let (account, start) = (String::from_utf8_lossy(account), subject.get(..64).unwrap_or(subject));
                let start = String::from_utf8_lossy(start);
                self.conns.report_drop(
                    slot,
                    &format!("an overlong subscription in account {account:?}: {start:?}..."),
                    now_ns,
                );
            }
            Frame::Subscribe { .. } | Frame::Unsubscribe { .. } | Frame::Account { .. }
                if kind == ConnKind::GatewayIn =>
            {
                let detail = "Gateway Error: received an interest update on an inbound connection";
                self.close_now(slot, CloseReason::ProtocolViolation, None, detail);
            }
            Frame::Account { account, interested } if kind == ConnKind::GatewayOut => {
                self.conns.handle_gateway_account_interest(&mut self.accounts, slot, account, !interested);
                self.charge_fanout(slot);
            }
            Frame::Subscribe { subject, queue, .. } if conn.is_enrolled_site() => {
                self.handle_site_sub(slot, subject, queue);
                self.charge_fanout(slot);
            }
            Frame::Unsubscribe { subject, queue, .. } if conn.is_enrolled_site() => {
                self.set_site_interest(slot, subject, queue, 0);
                self.charge_fanout(slot);
            }
            Frame::Subscribe { origin, account, subject, queue } => {
                let origin = self.leafnodes.intern_origin(origin);
                let (queue, weight) = queue.unzip();
                let interest = RemoteInterest { origin, account, subject, queue };
                if kind.is_gateway() {
                    self.handle_gateway_sub(slot, interest, weight.unwrap_or(1));
                } else {
                    self.handle_remote_sub(slot, interest, weight.unwrap_or(1));
                }
                self.charge_fanout(slot);
            }
            Frame::Unsubscribe { origin, account, subject, queue } => {
                let origin = self.leafnodes.intern_origin(origin);
                let interest = RemoteInterest { origin, account, subject, queue };
                if kind.is_gateway() {
                    self.handle_gateway_unsub(slot, interest);
                } else {
                    self.handle_remote_unsub(slot, interest);
                }
                self.charge_fanout(slot);
            }
            Frame::Ping => {
                self.conns.handle_ping(slot);
                self.switch_gateway_if_joining(slot);
            }
            Frame::Pong => self.conns.handle_pong(slot, now_ns),
            Frame::Info(json) => {
                if let Some(conn) = self.conns.get_mut(slot) {
                    conn.paused = !kind.is_role_link();
                    self.conns.emit(Event::PeerInfoReceived { cid, json: json.into() });
                }
            }
            Frame::Err(text) if leaf => {
                let text = text.get(..text.len().min(256)).unwrap_or(&[]);
                if let Some(conn) = self.conns.get_mut(slot) {
                    conn.paused = true;
                    self.conns.emit(Event::PeerErrorReceived { cid, text: text.into() });
                }
            }
            Frame::Err(text) => {
                let detail = String::from_utf8_lossy(text.get(..text.len().min(256)).unwrap_or(&[])).into_owned();
                self.close_now(
                    slot,
                    CloseReason::ParseError,
                    None,
                    &format!("{} Error {detail}", if kind.is_gateway() { "Gateway" } else { "Route" }),
                );
            }
            Frame::Connect(_) | Frame::Account { .. } | Frame::Ignored => {}
        }
    }

    #[inline(always)]
    fn publish_from_server(&mut self, slot: u32, message: &RoutedMessage<'_>, buffer: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let from = conn.kind;
        let marked = Share::take_from(message.queues);
        let unmarked = marked.as_ref().map(|(_, queues)| RoutedMessage { queues, ..*message });
        let message = unmarked.as_ref().unwrap_or(message);
        self.share = RoutedShare::arriving(conn, marked.as_ref().map(|(share, _)| *share));
        match from {
            _ if conn.is_enrolled_site() => self.publish_from_site(slot, message, buffer, now_ns),
            _ if may_be_traced(conn, message) => self.publish_traced_from_server(slot, message, buffer, now_ns),
            kind if kind.is_leaf() => self.publish_from_leafnode(slot, message, buffer, now_ns),
            ConnKind::JetStream => self.publish_stream_output(slot, message, buffer, now_ns),
            _ => drop(self.publish_routed(slot, message, buffer, now_ns)),
        }
        self.end_routing(from, message);
        if self.conns.has_blocked_deliveries() {
            self.hold_destination(slot, message, now_ns);
        }
    }

    fn handle_raft_frame(&mut self, slot: u32, frame: Frame<'_>, now_ns: u64) {
        match frame {
            Frame::Message(message) => {
                if let Some(conn) = self.conns.get_mut(slot) {
                    conn.traffic.in_msgs += 1;
                    conn.traffic.in_bytes += message.body.len() as u64;
                }
                RaftConnections::to_record(&message).inspect(|record| self.router.enqueue(0, record));
            }
            Frame::Subscribe { subject, .. } => self.router.raft_connections.add(slot, subject),
            Frame::Ping => self.conns.handle_ping(slot),
            Frame::Pong => self.conns.handle_pong(slot, now_ns),
            Frame::Err(_) => self.close_now(slot, CloseReason::ClientClosed, None, ""),
            _ => self.close_now(slot, CloseReason::ProtocolViolation, None, "an operation that is not for Raft"),
        }
    }

    #[inline]
    fn publish_stream_output(&mut self, slot: u32, message: &RoutedMessage<'_>, buffer: &[u8], now_ns: u64) {
        let mut receivers = 0;
        match self.conns.fits_route_control_line([message.account, message.subject, message.reply]) {
            true => receivers = self.publish_routed(slot, message, buffer, now_ns),
            false => self.conns.report_drop(slot, "a message whose subject is too long for a route", now_ns),
        }
        self.jetstream.record_delivery(&mut self.conns, message.reply, receivers);
        if receivers > 0 && self.conns.settings().trace_export > 0 {
            self.trace_delivery(slot, message, now_ns);
        }
    }

    /// Resumes input after the control plane has handled a peer's INFO or `-ERR`.
    pub fn resume_peer(&mut self, cid: u64) {
        if let Some(conn) = self.conns.by_cid_mut(cid) {
            conn.paused = false;
        }
    }

    /// Queues a protocol line for another server.
    pub fn send_to_peer(&mut self, cid: u64, line: &[u8]) {
        if let Some(slot) = self.conns.slot_of(cid) {
            self.conns.send(slot, line);
            self.run_deferred();
        }
    }

    /// Measures the round trip time to another server now, if it is still unknown. That server reads the PING only after
    /// it has sent all its interest, so a known time also shows that this interest has arrived.
    pub fn measure_rtt(&mut self, cid: u64, now_ns: u64) {
        if let Some(slot) = self.conns.slot_of(cid) {
            self.conns.measure_rtt(slot, now_ns);
            self.run_deferred();
        }
    }

    /// Starts to watch whether the input from another server lags. Call before that server gets its first PING.
    pub fn watch_input_lag(&mut self, cid: u64) {
        if let Some(conn) = self.conns.slot_of(cid).and_then(|slot| self.conns.get_mut(slot)) {
            conn.input_lag = Some(Box::default());
        }
    }

    /// Counts bytes that have arrived, but complete no record of the transport or no frame.
    pub fn count_partial_input(&mut self, slot: u32, bytes: usize, now_ns: u64) {
        self.conns.count_watched_input(slot, bytes, 0, now_ns);
    }

    /// Returns the watched connections among `cids` whose input lags.
    pub fn select_lagging(&self, cids: &[u64], now_ns: u64) -> Vec<u64> {
        let mut lagging = Vec::new();
        for &cid in cids {
            let Some(conn) = self.conns.slot_of(cid).and_then(|slot| self.conns.get(slot)) else { continue };
            if conn.input_lag.as_ref().is_some_and(|lag| lag.is_lagging(now_ns)) {
                lagging.push(cid);
            }
        }
        lagging
    }

    /// Publishes a message that came over a route, a gateway or a role link. Returns the number of receivers.
    pub(super) fn publish_routed(&mut self, slot: u32, p: &RoutedMessage<'_>, buffer: &[u8], now_ns: u64) -> u64 {
        let Some(conn) = self.conns.get_mut(slot) else { return 0 };
        let (bytes, from_cid, from_kind) = (p.body.len() as u64, conn.admission.cid, conn.kind);
        let has_permissions = conn.admission.permissions.is_some();
        let is_foreign_gateway = from_kind.is_gateway() && !conn.admission.natsfleet;
        conn.traffic.in_msgs += 1;
        conn.traffic.in_bytes += bytes;
        let counted = u64::from(!from_kind.is_role_link());
        let bytes = bytes * counted;
        self.conns.count_received_from_server(counted, bytes);
        let cached = self.conns.cached_routed_match(&self.accounts, slot, p);
        let account = match cached {
            Some((account, _)) => account,
            None => match self.conns.account_of(&self.accounts, slot, p.account) {
                Some(account) => account,
                None => {
                    self.conns.send_account_unsub(slot, p.account);
                    return 0;
                }
            },
        };
        let Some(entry) = self.accounts.get_mut(account) else { return 0 };
        entry.traffic.in_msgs += counted;
        entry.traffic.in_bytes += bytes;
        entry.server_traffic.count_received(from_kind, bytes);
        let names_subjects = !p.reply.is_empty() || p.header_bytes.is_some();
        let needs_check = counted == 1 && (has_permissions || (names_subjects && entry.importers.is_some()));
        if is_foreign_gateway && entry.subject_scope(p.subject).is_internal() {
            return 0;
        }
        if from_kind.is_gateway() && is_served_at_origin(&self.conns, self.gateways.outbound(), slot, p.subject) {
            return 0;
        }
        let cluster = self.leafnodes.intern_origin(p.origin).unwrap_or(0);
        if cached.is_none() && !subject::has_no_empty_token(p.subject) {
            return 0;
        }
        let mut scratch = Vec::new();
        let message = Message {
            from_cid,
            cluster,
            now_ns,
            ..Message::from_routed(slot, from_kind, account, p, buffer, &mut scratch)
        };
        if needs_check && !self.check_routed_rights(&message) {
            return 0;
        }
        if may_have_marks(message.queue_filter) && from_kind != ConnKind::Router && self.pass_to_leader(&message) {
            return 1;
        }
        if from_kind == ConnKind::JetStream {
            return self.publish_from_jetstream(&message, cached.map(|(_, matched)| matched));
        }
        let Some(message) = self.gateways.resolve_reply(&self.conns, &self.routes, message) else { return 0 };
        let matched = match cached {
            // The cached match does not apply if a gateway reply prefix was stripped.
            Some((_, matched)) if message.subject.len() == p.subject.len() => matched,
            _ => {
                let matched = self.match_subject(account, message.subject);
                if message.subject.len() == p.subject.len() {
                    self.conns.cache_routed_match(&self.accounts, slot, account, p.subject, matched);
                }
                matched
            }
        };
        let (mut delivered, _) = self.deliver(&message, matched);
        if message.subject.first() == Some(&b'_') && self.services.responses.is_reply(account, message.subject) {
            let requesters = self.forward_service_response(&message);
            if requesters == 0 {
                self.return_delivery(&message);
            }
            delivered += requesters;
        }
        delivered
    }
}
