//! The publish path: validation, mapping, matching and delivery.
//!
//! The common case costs one comparison with the connection's previous subject and two copies per receiver: the
//! precomputed frame prefix and the tail from the input.

use crate::conn::ConnKind;
use crate::delivery::{Dispatcher, QueueChoice};
use crate::engine::{Engine, YIELD_TOTAL_BYTES};
use crate::errors;
use crate::event::{Event, Violation};
use crate::forwarding_rules::is_hop_allowed;
use crate::mapping::Mapped;
use crate::message::{lists_queue, push_tail, Message};
use crate::message_trace::parse_trace_request;
use crate::outbuf::BORROW_MIN;
use crate::protocol::client::Publish;
use crate::reserved::CLUSTER_PREFIX;
use crate::subject;
use crate::sublist::MatchResult;

impl Engine {
    pub(crate) fn publish(&mut self, slot: u32, p: &Publish<'_>, buffer: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let options = conn.admission.options;
        let bytes = p.body.len() as u64;
        let counted = u64::from(conn.kind != ConnKind::Link);
        let bytes = bytes * counted;
        conn.traffic.in_msgs += 1;
        conn.traffic.in_bytes += bytes;
        self.totals.traffic.in_msgs += counted;
        self.totals.traffic.in_bytes += bytes;
        let account_id = conn.admission.account;
        let Some(account) = self.accounts.get_mut(account_id as usize) else { return };
        account.traffic.in_msgs += counted;
        account.traffic.in_bytes += bytes;
        if !p.reply.is_empty() && is_reserved_reply(p.reply) {
            self.reject_publish(slot, Violation::Reply, p.reply);
            return;
        }
        let request = p.header_bytes.and_then(|bytes| parse_trace_request(p.body.get(..bytes).unwrap_or(&[])));
        if let Some(request) = request {
            self.publish_traced(slot, p, request, buffer, now_ns);
            return;
        }
        if conn.gateway_replies.is_some() {
            if !self.publish_gateway_reply(slot, p, buffer, now_ns) {
                self.map_and_publish(slot, p, buffer, now_ns);
            }
            return;
        }
        let is_cached =
            conn.last_match.generation == account.match_cache.generation() && conn.last_match.subject() == p.subject;
        if is_cached {
            let matched = conn.last_match.match_id;
            if conn.last_match.no_interest && p.reply.is_empty() && !options.verbose {
                return;
            }
            if options.verbose {
                self.send(slot, b"+OK\r\n");
            }
            self.deliver_to(slot, p, p.subject, matched, buffer, now_ns);
            return;
        }
        self.map_and_publish(slot, p, buffer, now_ns);
    }

    /// Applies the account's mappings and publishes the message.
    pub(crate) fn map_and_publish(&mut self, slot: u32, p: &Publish<'_>, buffer: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let Some(account) = self.accounts.get(conn.admission.account as usize) else { return };
        let mappings = account.mappings.clone().filter(|mappings| mappings.matches(p.subject));
        match mappings {
            Some(mappings) => {
                let mut mapped = Vec::new();
                let roll = self.rng.below(100);
                let rng = &mut self.rng;
                match mappings.apply(p.subject, roll, &mut |bound| rng.below(bound), &mut mapped) {
                    Mapped::Unchanged => self.publish_as(slot, p, p.subject, false, buffer, now_ns),
                    Mapped::Rewritten => self.publish_as(slot, p, &mapped, false, buffer, now_ns),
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
        if !self.check_publish(slot, subject, now_ns) {
            return;
        }
        let Some(conn) = self.conns.get(slot) else { return };
        let options = conn.admission.options;
        let account_id = conn.admission.account;
        let invalid = options.pedantic && !subject::is_valid_literal(p.subject);
        if invalid {
            self.send_err(slot, errors::INVALID_PUBLISH_SUBJECT.as_bytes());
        }
        if options.verbose {
            self.send(slot, b"+OK\r\n");
        }
        if !subject::has_no_empty_token(subject) {
            self.send_no_responders(slot, p, subject, 0);
            return;
        }
        if subject.first() == Some(&b'_') && self.imports.responses.is_reply(account_id, subject) {
            self.publish_service_response(slot, p, subject, now_ns);
            return;
        }
        let matched = self.match_subject(account_id, subject);
        // The last-match fast path skips mappings and checks, so cache only unmapped, statically allowed subjects.
        if cacheable && !invalid {
            self.cache_last_match(slot, account_id, subject, matched);
        }
        self.deliver_to(slot, p, subject, matched, buffer, now_ns);
    }

    fn cache_last_match(&mut self, slot: u32, account_id: u32, subject: &[u8], matched: u32) {
        let cache = self.accounts.get(account_id as usize).map(|account| &account.match_cache);
        let Some(cache) = cache.filter(|cache| !cache.is_transient(matched)) else { return };
        let no_interest = cache.get(matched).is_none_or(MatchResult::is_empty);
        let generation = cache.generation();
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if conn.admission.permissions.as_ref().is_none_or(|permissions| permissions.can_publish(subject)) {
            conn.last_match.set_subject(subject);
            conn.last_match.match_id = matched;
            conn.last_match.generation = generation;
            conn.last_match.no_interest = no_interest;
        }
    }

    /// Checks publish permissions and reserved subjects. On failure, sends `-ERR` and returns false.
    pub(crate) fn check_publish(&mut self, slot: u32, subject: &[u8], now_ns: u64) -> bool {
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        let reserved = conn.kind != ConnKind::Link && is_reserved_subject(subject, conn.admission.system);
        let permitted = conn.admission.permissions.as_ref().is_none_or(|permissions| permissions.can_publish(subject));
        if !reserved && permitted {
            return true;
        }
        if !reserved && conn.reply_grants.as_mut().is_some_and(|replies| replies.consume(subject, now_ns as i64)) {
            return true;
        }
        self.reject_publish(slot, Violation::Publish, subject);
        false
    }

    fn reject_publish(&mut self, slot: u32, kind: Violation, subject: &[u8]) {
        let mut text = Vec::new();
        match kind {
            Violation::Reply => errors::push_permissions_violation_for_reply(&mut text, subject),
            _ => errors::push_permissions_violation_for_publish(&mut text, subject),
        }
        self.send_err(slot, &text);
        if let Some(conn) = self.conns.get(slot) {
            let cid = conn.admission.cid;
            self.events.push(Event::Violation {
                cid,
                kind,
                subject: subject.into(),
                queue: Box::default(),
                sid: Box::default(),
            });
        }
    }

    pub(crate) fn deliver_to(
        &mut self,
        slot: u32,
        p: &Publish<'_>,
        subject: &[u8],
        matched: u32,
        buffer: &[u8],
        now_ns: u64,
    ) {
        let Some(conn) = self.conns.get(slot) else { return };
        let mut scratch = std::mem::take(&mut self.scratch);
        let tail = match p.tail {
            Some(tail) => tail,
            None => {
                scratch.clear();
                push_tail(&mut scratch, p.reply, p.sizes, p.body);
                &scratch
            }
        };
        let message = Message {
            sizes: p.sizes,
            tail,
            borrow_at: p.tail.filter(|t| t.len() >= BORROW_MIN).map(|t| t.as_ptr() as usize - buffer.as_ptr() as usize),
            ..Message::from_publish(slot, conn, p, subject, now_ns)
        };
        let (mut delivered, has_services) = self.deliver(&message, matched);
        if has_services {
            delivered += self.apply_service_imports(&message, matched);
        }
        if delivered == 0 {
            self.send_no_responders(slot, p, subject, delivered);
        }
        scratch.clear();
        self.scratch = scratch;
    }

    /// Delivers a message from a leafnode or role and applies imports to it. Returns the number of receivers.
    #[inline]
    pub(crate) fn deliver_with_imports(&mut self, message: &Message<'_>, matched: u32) -> u64 {
        let (mut delivered, has_services) = self.deliver(message, matched);
        if has_services {
            delivered += self.apply_service_imports(message, matched);
        }
        if self.imports.responses.is_reply(message.account, message.subject) {
            delivered += self.forward_service_response(message);
        }
        delivered
    }

    /// Delivers a message. Returns the number of receivers and whether any service import matches.
    pub(crate) fn deliver(&mut self, message: &Message<'_>, matched: u32) -> (u64, bool) {
        // A server without gateways can still receive `_GR_.` reply subjects from one that has them.
        let routed = self.expects_gateway_replies() || message.from_kind.is_server();
        if !routed || message.reply.is_empty() {
            return self.fan_out(message, message, matched);
        }
        let local = message.strip_gateway_reply();
        let reply_prefix = self.gateway_reply_prefix(message).to_vec();
        let outbound = Message { reply_prefix: &reply_prefix, ..*message };
        self.fan_out(local.as_ref().unwrap_or(&outbound), &outbound, matched)
    }

    /// Delivers `local` to local subscribers and `message` to other servers.
    fn fan_out(&mut self, local: &Message<'_>, message: &Message<'_>, matched: u32) -> (u64, bool) {
        let Self {
            accounts,
            conns,
            subs,
            dirty,
            pending_closes,
            exhausted_subs,
            events,
            buffer_pool,
            intake,
            jetstream,
            line,
            settings,
            rng,
            totals,
            tracing,
            cluster_names,
            ..
        } = self;
        let Some(account) = accounts.get_mut(message.account as usize) else { return (0, false) };
        let Some(matched) = account.match_cache.get(matched).filter(|matched| matched.scope.admits(local)) else {
            return (0, false);
        };
        let mut dispatcher = Dispatcher {
            conns,
            subs,
            dirty,
            pending_closes,
            exhausted_subs,
            events,
            buffer_pool,
            intake,
            jetstream,
            line,
            settings,
            clusters: cluster_names,
            stall: self.stall,
            throttled: matched.throttled,
            needs_flush: self.needs_flush,
            unflushed_bytes: self.unflushed_bytes,
            tracing,
            out_msgs: 0,
            out_bytes: 0,
            routed_msgs: 0,
            routed_bytes: 0,
        };
        if let Some(tracing) = dispatcher.tracing {
            tracing.enter(message.account, message.subject);
        }
        let mut delivered = 0;
        for target in &matched.plain {
            delivered += u64::from(dispatcher.deliver(local, matched, target));
        }
        let mut remote_queues = Vec::new();
        for queue in &matched.queues {
            if message.queue_filter.is_some_and(|queues| !lists_queue(queues, &queue.name)) {
                continue;
            }
            match dispatcher.deliver_to_queue(local, matched, queue, rng) {
                QueueChoice::Local => delivered += 1,
                QueueChoice::Peer(peer) => remote_queues.push((peer, &*queue.name)),
                QueueChoice::NoMember => {}
            }
        }
        for (peer, at) in matched.peers.iter().zip(0..) {
            let interested = peer.plain || (peer.draining && message.from_kind != ConnKind::Client);
            let plain = interested && is_hop_allowed(message.from_kind, peer.kind, message.is_service_reply());
            if plain || remote_queues.iter().any(|(peer_index, _)| *peer_index == at) {
                let queues = remote_queues.iter().filter(|(peer_index, _)| *peer_index == at).map(|(_, queue)| *queue);
                delivered += u64::from(dispatcher.forward(message, matched.peer_prefix(peer), peer, queues));
            }
        }
        account.traffic.out_msgs += dispatcher.out_msgs;
        account.traffic.out_bytes += dispatcher.out_bytes;
        totals.traffic.out_msgs += dispatcher.out_msgs;
        totals.traffic.out_bytes += dispatcher.out_bytes;
        totals.routed.out_msgs += dispatcher.routed_msgs;
        totals.routed.out_bytes += dispatcher.routed_bytes;
        self.stall = dispatcher.stall;
        self.unflushed_bytes = dispatcher.unflushed_bytes;
        self.needs_flush = dispatcher.needs_flush || dispatcher.unflushed_bytes > YIELD_TOTAL_BYTES;
        let has_services = !matched.services.is_empty();
        if dispatcher.throttled {
            self.throttle(message);
        }
        (delivered, has_services)
    }

    /// Sends a 503 for an undelivered request if the client enabled `no_responders` and subscribes to the reply
    /// subject.
    fn send_no_responders(&mut self, slot: u32, p: &Publish<'_>, subject: &[u8], delivered: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        if delivered > 0 || p.reply.is_empty() || !conn.admission.options.no_responders {
            return;
        }
        let Some(account) = self.accounts.get(conn.admission.account as usize) else { return };
        let mut reply_sub = None;
        account.sublist.for_each_match(p.reply, |found| {
            reply_sub = reply_sub.or_else(|| {
                found.iter().copied().find(|&n| self.subs.get(n).is_some_and(|s| s.conn == slot && s.queue.is_none()))
            });
        });
        // The 503 does not count towards the auto-unsubscribe limit.
        let Some(sub) = reply_sub.and_then(|sub_id| self.subs.get_mut(sub_id)) else { return };
        let header_len = 32 + subject.len();
        let mut line = Vec::with_capacity(p.reply.len() + sub.sid.len() + header_len + 24);
        line.extend_from_slice(b"HMSG ");
        line.extend_from_slice(p.reply);
        line.push(b' ');
        line.extend_from_slice(&sub.sid);
        line.extend_from_slice(format!(" {header_len} {header_len}\r\n").as_bytes());
        line.extend_from_slice(b"NATS/1.0 503\r\nNats-Subject: ");
        line.extend_from_slice(subject);
        line.extend_from_slice(b"\r\n\r\n\r\n");
        self.send(slot, &line);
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
        if self.router.is_jetstream_node() {
            let (headers, payload) = body.split_at(header_bytes.min(body.len()));
            return self.publish_to_router(account, [subject, reply, headers, payload], now_ns).into();
        }
        let from = self.internal_slot();
        let sizes = if header_bytes > 0 { format!("{header_bytes} {}", body.len()) } else { body.len().to_string() };
        let mut tail = Vec::with_capacity(reply.len() + sizes.len() + body.len() + 5);
        push_tail(&mut tail, reply, sizes.as_bytes(), body);
        if account as usize >= self.accounts.len() || !subject::has_no_empty_token(subject) {
            return 0;
        }
        let matched = self.match_subject(account, subject);
        let message = Message {
            from,
            from_cid: 0,
            from_kind: ConnKind::Internal,
            cluster: 0,
            queue_filter: None,
            // Like a stream, the control plane publishes to subjects that clients choose.
            is_stream_output: true,
            echo: false,
            account,
            subject,
            reply,
            gateway_reply: &[],
            reply_prefix: &[],
            header_bytes: (header_bytes > 0).then_some(header_bytes),
            sizes: sizes.as_bytes(),
            body,
            tail: &tail,
            borrow_at: None,
            now_ns,
        };
        let (mut delivered, _) = self.deliver(&message, matched);
        if self.imports.responses.is_reply(account, subject) {
            delivered += self.forward_service_response(&message);
        }
        self.run_deferred();
        delivered
    }
}

/// Returns true for subjects that clients may not publish to.
pub(crate) fn is_reserved_subject(subject: &[u8], system: bool) -> bool {
    match subject.first() {
        Some(b'_') => subject.len() > 5 && subject.starts_with(b"_GR_."),
        Some(b'$') => subject.starts_with(if system { CLUSTER_PREFIX } else { b"$NRG." }),
        _ => false,
    }
}

/// Returns true for reply subjects that clients may not use.
fn is_reserved_reply(reply: &[u8]) -> bool {
    match reply.first() {
        Some(b'_') => reply.starts_with(b"_R_.") || reply.starts_with(b"_GR_."),
        Some(b'$') => reply.starts_with(b"$JS.ACK."),
        _ => false,
    }
}
