//! The publish path: validation, mapping, matching and delivery.
//!
//! The common case costs one comparison with the connection's previous subject and two copies per receiver: the
//! precomputed frame prefix and the tail from the input.

use crate::connections::is_reserved_reply;
use crate::engine::rights::{needs_rights_check, to_parts, Headers, Verdict};
use crate::engine::Engine;
use crate::monitoring::{RefusalCause, Violation};
use crate::mqtt::headers::{push_number, requested_qos, PLAIN};
use crate::mqtt::session::Parts;
use crate::protocol::claim::may_have_marks;
use crate::protocol::client::Publish;
use crate::protocol::forged_request_info::without_forged_info;
use crate::protocol::publisher_header::may_have_stamp;
use crate::protocol::trace_headers::TraceHeaders;
use crate::protocol::{errors, push_tail, ConnKind, Message};
use crate::routing::{Dispatcher, Division, FanOut};
use crate::subjects::mapping::Mapped;
use crate::subjects::subject;
use crate::subjects::sublist::MatchResult;
use crate::transport::outbuf::BORROW_MIN;

/// The frame buffer is shrunk to this capacity after a large message.
const FRAME_RETAINED_BYTES: usize = 256 << 10;

/// Returns the header block, unless it is that of a plain MQTT message, which has no QoS request, stamp or trace header.
#[inline]
fn headers_to_search<'a>(p: &Publish<'a>) -> Option<&'a [u8]> {
    p.header_bytes.and_then(|bytes| p.body.get(..bytes)).filter(|&block| block != PLAIN)
}

impl Engine {
    pub(super) fn publish(&mut self, slot: u32, p: &Publish<'_>, buffer: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let bytes = p.body.len() as u64;
        let counted = u64::from(conn.kind != ConnKind::Link);
        let bytes = bytes * counted;
        conn.traffic.in_msgs += 1;
        conn.traffic.in_bytes += bytes;
        self.conns.count_received(counted, bytes);
        let Some(conn) = self.conns.get(slot) else { return };
        let account_id = conn.admission.account;
        let Some(account) = self.accounts.get_mut(account_id) else { return };
        account.traffic.in_msgs += counted;
        account.traffic.in_bytes += bytes;
        if !p.reply.is_empty() && is_reserved_reply(p.reply) {
            self.conns.reject_publish(slot, Violation::Reply, p.reply);
            return;
        }
        let headers = headers_to_search(p);
        if needs_rights_check(conn, account, !p.reply.is_empty() || headers.is_some()) && conn.is_client() {
            return self.publish_checked(slot, account_id, p, buffer, now_ns);
        }
        self.publish_admitted(slot, p, buffer, now_ns)
    }

    #[inline(never)]
    fn publish_checked(&mut self, slot: u32, account: u32, p: &Publish<'_>, buffer: &[u8], now_ns: u64) {
        let message = to_parts(p.subject, p.header_bytes, p.body);
        match self.judge_rights(slot, account, message, p.reply, Headers::MayChange, now_ns) {
            Verdict::Allowed => self.publish_admitted(slot, p, buffer, now_ns),
            Verdict::Confined(headers) => {
                self.publish_rewritten(slot, Parts { headers: &headers, ..message }, p.reply, now_ns)
            }
            Verdict::Refused => {}
        }
    }

    #[cold]
    fn publish_rewritten(&mut self, slot: u32, message: Parts<'_>, reply: &[u8], now_ns: u64) {
        self.with_frame(message, reply, |engine, p| engine.publish_admitted(slot, p, &[], now_ns));
    }

    #[inline(always)]
    fn publish_admitted(&mut self, slot: u32, p: &Publish<'_>, buffer: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let Some(account) = self.accounts.get(conn.admission.account) else { return };
        let headers = headers_to_search(p);
        if let Some(cleaned) = headers.filter(|_| conn.is_client()).and_then(without_forged_info) {
            let message = to_parts(p.subject, p.header_bytes, p.body);
            return self.publish_rewritten(slot, Parts { headers: &cleaned, ..message }, p.reply, now_ns);
        }
        if let Some(qos) = headers.and_then(requested_qos).filter(|_| conn.kind == ConnKind::Client) {
            return self.publish_with_qos(slot, p, qos, now_ns);
        }
        if conn.stamp(account).is_some() || headers.is_some_and(may_have_stamp) {
            return self.publish_restamped(slot, p, now_ns);
        }
        self.route_publish(slot, p, buffer, now_ns)
    }

    /// Traces, maps and delivers a client's message whose headers are final.
    #[inline(always)]
    pub(super) fn route_publish(&mut self, slot: u32, p: &Publish<'_>, buffer: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let Some(account) = self.accounts.get(conn.admission.account) else { return };
        let options = conn.admission.options;
        let trace = headers_to_search(p).and_then(TraceHeaders::scan);
        let samples = || account.trace.is_some() || self.conns.settings().trace_export > 0;
        if let Some(headers) = trace.filter(|headers| headers.destination.is_some() || headers.ambiguous || samples()) {
            return self.publish_traced(slot, p, headers, buffer, now_ns);
        }
        if conn.gateway_replies.is_some() {
            return self.publish_uncached(slot, p, buffer, now_ns);
        }
        if conn.last_match.is_for(p.subject, account.match_cache.generation()) {
            let matched = conn.last_match.match_id;
            if conn.last_match.no_interest && p.reply.is_empty() && !options.verbose {
                return;
            }
            if options.verbose {
                self.conns.send(slot, b"+OK\r\n");
            }
            self.deliver_to(slot, p, p.subject, matched, buffer, now_ns);
            return;
        }
        self.map_and_publish(slot, p, buffer, now_ns);
    }

    /// Publishes without consulting the connection's last match.
    pub(super) fn publish_uncached(&mut self, slot: u32, p: &Publish<'_>, buffer: &[u8], now_ns: u64) {
        if !self.publish_gateway_reply(slot, p, buffer, now_ns) {
            self.map_and_publish(slot, p, buffer, now_ns);
        }
    }

    /// Applies the account's mappings and publishes the message.
    fn map_and_publish(&mut self, slot: u32, p: &Publish<'_>, buffer: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let Some(account) = self.accounts.get(conn.admission.account) else { return };
        let mappings = account.mappings.clone().filter(|mappings| mappings.matches(p.subject));
        match mappings {
            Some(mappings) => {
                let mut mapped = Vec::new();
                let roll = self.rng.below(100);
                let rng = &mut self.rng;
                match mappings.apply(p.subject, roll, &mut |bound| rng.below(bound), &mut mapped) {
                    Mapped::Unchanged => self.publish_as(slot, p, p.subject, false, buffer, now_ns),
                    Mapped::Rewritten => {
                        if let Some(tracing) = &mut self.tracing {
                            tracing.record_mapping(&mapped);
                        }
                        self.publish_as(slot, p, &mapped, false, buffer, now_ns)
                    }
                    // Like nats-server, continue with an empty subject, which shows up in permission checks and
                    // no-responders replies.
                    Mapped::Dropped => self.publish_as(slot, p, b"", false, buffer, now_ns),
                }
            }
            None => self.publish_as(slot, p, p.subject, true, buffer, now_ns),
        }
    }

    /// Publishes on the mapped subject: checks permissions, sends verbose and pedantic replies, and delivers.
    fn publish_as(&mut self, slot: u32, p: &Publish<'_>, subject: &[u8], cacheable: bool, buffer: &[u8], now_ns: u64) {
        if !self.conns.check_publish(slot, subject, now_ns) {
            if let Some(tracing) = &mut self.tracing {
                tracing.record_denial(subject);
            }
            return;
        }
        let Some(conn) = self.conns.get(slot) else { return };
        let options = conn.admission.options;
        let account_id = conn.admission.account;
        let is_changing = conn.check_times.is_changing(now_ns);
        if !self.publishers.is_empty() {
            self.publishers.note(account_id, conn.admission.cid, p.subject, now_ns);
            self.publishers.note(account_id, conn.admission.cid, subject, now_ns);
        }
        let invalid = options.pedantic && !subject::is_valid_literal(p.subject);
        if invalid {
            self.conns.send_err(slot, errors::INVALID_PUBLISH_SUBJECT.as_bytes());
        }
        if options.verbose {
            self.conns.send(slot, b"+OK\r\n");
        }
        if !subject::has_no_empty_token(subject) {
            self.send_no_responders(slot, p, subject, now_ns);
            return;
        }
        if subject.first() == Some(&b'_') && self.services.responses.is_reply(account_id, subject) {
            self.publish_service_response(slot, p, subject, now_ns);
            return;
        }
        let matched = self.match_subject(account_id, subject);
        // The last-match fast path skips mappings and checks, so cache only unmapped, statically allowed subjects.
        // It also skips the check for new interest.
        if cacheable && !invalid && !(is_changing && self.has_no_receiver(account_id, matched)) {
            self.conns.cache_last_match(&self.accounts, slot, account_id, subject, matched);
        }
        self.deliver_to(slot, p, subject, matched, buffer, now_ns);
    }

    fn has_no_receiver(&self, account: u32, matched: u32) -> bool {
        self.accounts
            .get(account)
            .and_then(|account| account.match_cache.get(matched))
            .is_none_or(MatchResult::is_empty)
    }

    /// Delivers a publish and returns the number of receivers. `buffer` is empty unless `p` points into it.
    pub(super) fn deliver_to(
        &mut self,
        slot: u32,
        p: &Publish<'_>,
        subject: &[u8],
        matched: u32,
        buffer: &[u8],
        now_ns: u64,
    ) -> u64 {
        let Some(conn) = self.conns.get(slot) else { return 0 };
        let may_be_checked = !p.reply.is_empty() || conn.check_times.is_changing(now_ns);
        let mut scratch = std::mem::take(&mut self.scratch);
        let tail = match p.tail {
            Some(tail) => tail,
            None => {
                scratch.clear();
                push_tail(&mut scratch, p.reply, p.sizes, p.body);
                &scratch
            }
        };
        let borrowed = p.tail.filter(|tail| tail.len() >= BORROW_MIN && !buffer.is_empty());
        let message = Message {
            sizes: p.sizes,
            tail,
            borrow_at: borrowed.map(|tail| tail.as_ptr() as usize - buffer.as_ptr() as usize),
            ..Message::from_publish(slot, conn, p, subject, now_ns)
        };
        let (mut delivered, has_services) = self.deliver(&message, matched);
        if has_services {
            delivered += self.apply_service_imports(&message, matched);
        }
        if delivered == 0 && may_be_checked && !self.hold_for_interest(slot, p, subject, has_services, now_ns) {
            self.send_no_responders(slot, p, subject, now_ns);
        }
        scratch.clear();
        self.scratch = scratch;
        delivered
    }

    /// Delivers a message from a leafnode or role and applies imports to it. Returns the number of receivers.
    #[inline]
    pub(super) fn deliver_with_imports(&mut self, message: &Message<'_>, matched: u32) -> u64 {
        let (mut delivered, has_services) = self.deliver(message, matched);
        if has_services {
            delivered += self.apply_service_imports(message, matched);
        }
        if self.services.responses.is_reply(message.account, message.subject) {
            delivered += self.forward_service_response(message);
        }
        delivered
    }

    /// Delivers a message. Returns the number of receivers and whether any service import matches.
    pub(super) fn deliver(&mut self, message: &Message<'_>, matched: u32) -> (u64, bool) {
        if !self.services.remote.is_empty() && message.subject.ends_with(b".T") {
            self.report_remote_response(message);
        }
        // A server without gateways can still receive `_GR_.` reply subjects from one that has them.
        let routed = self.expects_gateway_replies() || message.from_kind.is_server();
        if !routed || message.reply.is_empty() {
            return self.dispatch(message, message, matched, None);
        }
        let local = message.strip_gateway_reply();
        if message.from_kind.is_server() {
            self.services.remote.record(message.account, local.as_ref().unwrap_or(message).reply, message.now_ns);
        }
        let reply_prefix = self.gateways.reply_prefix_for(&self.accounts, &self.subs, message).to_vec();
        let outbound = Message { reply_prefix: &reply_prefix, ..*message };
        self.dispatch(local.as_ref().unwrap_or(&outbound), &outbound, matched, None)
    }

    /// Delivers `local` to local subscribers and `message` to other servers. `requester` is set once the client of an API
    /// request has been identified.
    pub(super) fn dispatch(
        &mut self,
        local: &Message<'_>,
        message: &Message<'_>,
        match_id: u32,
        requester: Option<&[u8]>,
    ) -> (u64, bool) {
        let Self { conns, accounts, subs, leafnodes, jetstream, router, rng, tracing, line, reads, claims, .. } = self;
        if let Some(tracing) = tracing {
            tracing.enter(accounts, message.account, message.subject);
        }
        let Some(account) = accounts.get_mut(message.account) else { return (0, false) };
        let Some(matched) = account.match_cache.get(match_id).filter(|matched| matched.scope.admits(local)) else {
            return (0, false);
        };
        let may_be_forged = matched.may_read && message.header_bytes.is_some();
        if (account.restricts_reads || may_be_forged || reads.origin.is_some()) && reads.check.is_none() {
            return self.dispatch_restricted(local, message, match_id, requester);
        }
        if matched.audited && requester.is_none() && !router.is_jetstream_node() {
            return self.dispatch_api_request(local, message, match_id);
        }
        let is_claimed = requester.is_some()
            || !matched.awaited.is_empty()
            || may_have_marks(message.queue_filter)
            || claims.may_be_out_of_turn(message);
        if is_claimed && claims.marks.is_none() && !router.is_jetstream_node() {
            return self.dispatch_claimed(local, message, match_id, requester);
        }
        let division = self.share.left_for(local).map(|share| {
            let is_response = self.services.responses.is_reply(message.account, message.subject);
            Division { share, is_imported: is_response || !matched.services.is_empty() }
        });
        let sent =
            Dispatcher::new(conns, subs, leafnodes, jetstream, router, tracing, line, &mut account.server_traffic)
                .on_behalf_of(requester, reads.check.as_deref_mut(), claims.marks.as_ref())
                .dividing(division)
                .fan_out(local, message, matched, rng);
        let has_services = !matched.services.is_empty();
        self.count_fan_out(message, &sent);
        self.share.on_sent(message.account, &sent);
        (sent.receivers, has_services)
    }

    /// Counts the copies of a message, and throttles its publisher if one of them went to a backlog.
    #[inline]
    pub(super) fn count_fan_out(&mut self, message: &Message<'_>, sent: &FanOut) {
        if let Some(account) = self.accounts.get_mut(message.account) {
            account.traffic.out_msgs += sent.out_msgs;
            account.traffic.out_bytes += sent.out_bytes;
        }
        self.conns.count_sent(sent.out_msgs, sent.out_bytes);
        self.conns.count_forwarded(sent.routed_msgs, sent.routed_bytes);
        if sent.throttled {
            self.jetstream.throttle(&mut self.conns, message);
        }
    }

    /// Sends a 503 for an undelivered request if the client enabled `no_responders` and subscribes to the reply
    /// subject.
    fn send_no_responders(&mut self, slot: u32, p: &Publish<'_>, subject: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        if p.reply.is_empty() || !conn.admission.options.no_responders {
            return;
        }
        if conn.kind == ConnKind::Client && self.evictions.closes_unserved {
            return self.close_unserved(slot, p.reply, now_ns);
        }
        if conn.kind == ConnKind::Client && !subject.starts_with(b"$SYS.") {
            self.conns.count_refusal(slot, RefusalCause::NoResponders, subject);
        }
        self.send_status(slot, p.reply, &[b"NATS/1.0 503\r\nNats-Subject: ", subject, b"\r\n\r\n"].concat(), b"");
    }

    /// Answers a client's request on its own connection. Returns false if it does not subscribe to the reply subject.
    pub(super) fn send_status(&mut self, slot: u32, reply: &[u8], headers: &[u8], payload: &[u8]) -> bool {
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        conn.unanswered.iter_mut().for_each(|unanswered| unanswered.on_delivery(reply));
        let Some(account) = self.accounts.get(conn.admission.account) else { return false };
        let mut reply_sub = None;
        account.sublist.for_each_match(reply, |found| {
            reply_sub = reply_sub.or_else(|| {
                found.iter().copied().find(|&n| self.subs.get(n).is_some_and(|s| s.conn == slot && s.queue.is_none()))
            });
        });
        // The status does not count towards the auto-unsubscribe limit.
        let Some(sub) = reply_sub.and_then(|sub_id| self.subs.get(sub_id)) else { return false };
        let sizes = format!(" {} {}\r\n", headers.len(), headers.len() + payload.len());
        let frame = [b"HMSG ", reply, b" ", &sub.sid, sizes.as_bytes(), headers, payload, b"\r\n"].concat();
        self.conns.send(slot, &frame);
        true
    }

    /// Calls `publish` with a message in the form that the NATS parser produces.
    #[inline]
    pub(super) fn with_frame<T>(
        &mut self,
        message: Parts<'_>,
        reply: &[u8],
        publish: impl FnOnce(&mut Self, &Publish<'_>) -> T,
    ) -> T {
        let mut frame = std::mem::take(&mut self.frame);
        frame.clear();
        if !reply.is_empty() {
            frame.extend_from_slice(reply);
            frame.push(b' ');
        }
        let (sizes_at, header_bytes) = (frame.len(), Some(message.headers.len()).filter(|&bytes| bytes > 0));
        if let Some(bytes) = header_bytes {
            push_number(&mut frame, bytes as u64);
            frame.push(b' ');
        }
        push_number(&mut frame, (message.headers.len() + message.payload.len()) as u64);
        let sizes_end = frame.len();
        for part in [b"\r\n", message.headers, message.payload, b"\r\n"] {
            frame.extend_from_slice(part);
        }
        let sizes = frame.get(sizes_at..sizes_end).unwrap_or(&[]);
        let body = frame.get(sizes_end + 2..frame.len() - 2).unwrap_or(&[]);
        let result =
            publish(self, &Publish { subject: message.subject, reply, header_bytes, sizes, body, tail: Some(&frame) });
        frame.shrink_to(FRAME_RETAINED_BYTES);
        self.frame = frame;
        result
    }

    /// Publishes a message from the control plane. The first `header_bytes` of `body` are the header block.
    pub fn publish_internal(
        &mut self,
        account: u32,
        subject: &[u8],
        reply: &[u8],
        header_bytes: usize,
        body: &[u8],
        now_ns: u64,
    ) -> u64 {
        self.publish_own(account, [subject, reply], (header_bytes, body), false, now_ns)
    }

    /// Publishes a report of the control plane on a subject that the account has configured. Unlike a response, whose
    /// subject a client chooses, it follows the account's service imports.
    pub fn publish_report(&mut self, account: u32, subject: &[u8], body: &[u8], now_ns: u64) {
        self.publish_own(account, [subject, b""], (0, body), true, now_ns);
    }

    fn publish_own(
        &mut self,
        account: u32,
        [subject, reply]: [&[u8]; 2],
        (header_bytes, body): (usize, &[u8]),
        follows_imports: bool,
        now_ns: u64,
    ) -> u64 {
        if self.router.is_jetstream_node() {
            let (headers, payload) = body.split_at(header_bytes.min(body.len()));
            return self
                .router
                .publish(&mut self.conns, &self.accounts, account, [subject, reply, headers, payload], now_ns)
                .into();
        }
        let from = self.conns.internal_slot();
        let subject = self.gateways.resolve_own_reply(&self.conns, &self.routes, subject);
        if account as usize >= self.accounts.len() || !subject::has_no_empty_token(subject) {
            return 0;
        }
        let matched = self.match_subject(account, subject);
        let mut tail = Vec::new();
        // Like a stream, the control plane publishes to subjects that clients choose.
        let message = Message {
            is_stream_output: true,
            echo: false,
            reply,
            now_ns,
            ..Message::empty(from, account, subject, ConnKind::Internal)
        }
        .with_body((header_bytes > 0).then_some(header_bytes), body, &mut tail);
        let (mut delivered, has_services) = self.deliver(&message, matched);
        if has_services && follows_imports {
            delivered += self.apply_service_imports(&message, matched);
        }
        if self.services.responses.is_reply(account, subject) {
            delivered += self.forward_service_response(&message);
        }
        self.run_deferred();
        delivered
    }
}
