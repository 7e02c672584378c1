//! Handles interest updates and messages from other servers.
//!
//! Remote interest is stored in the account sublists as subscriptions owned by the connection, so it is removed when
//! the connection closes.

use crate::conn::{ConnKind, Sub};
use crate::engine::{ConnectCheck, Engine, FeedResult};
use crate::errors::{self, CloseReason};
use crate::event::Event;
use crate::message::{push_tail, Message};
use crate::outbuf::BORROW_MIN;
use crate::protocol::client::Limits;
use crate::protocol::server::{next_frame, Dialect, Frame, Parsed, RoutedMessage};
use crate::reserved::{SubjectScope, THROTTLE_QUEUE};
use crate::subject;

/// The control line limit for servers, as a multiple of the client limit.
const CONTROL_LINE_FACTOR: usize = 16;

impl Engine {
    pub(crate) fn peer_control_line_max(&self) -> usize {
        self.settings.control_line_max.saturating_mul(CONTROL_LINE_FACTOR)
    }

    pub(crate) fn feed_server(&mut self, slot: u32, buffer: &[u8], base: usize, now_ns: u64) -> FeedResult {
        let input_len = buffer.len() - base;
        self.stall = false;
        self.needs_flush = false;
        let control_line_max = self.peer_control_line_max();
        let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.closing.is_none()) else {
            return FeedResult { used: input_len, need: 1, stall: false };
        };
        conn.last_in_ns = now_ns;
        let limits = Limits {
            control_line_max: if conn.kind.is_role_link() { usize::MAX / 2 } else { control_line_max },
            payload_max: conn.admission.payload_max,
            headers: true,
        };
        let dialect = conn.dialect();
        match self.require_connect(slot, buffer.get(base)) {
            ConnectCheck::Proceed => {}
            ConnectCheck::Deferred => return FeedResult { used: 0, need: 0, stall: false },
            ConnectCheck::Rejected => return FeedResult { used: input_len, need: 1, stall: false },
        }
        let mut at = base;
        let mut need = 1;
        while at < buffer.len() {
            match next_frame(buffer.get(at..).unwrap_or(&[]), &limits, dialect) {
                Parsed::Frame(frame, used) => {
                    if self.settings.trace && dialect != Dialect::RoleLink {
                        self.trace_peer(slot, &frame, buffer.get(at..at + used).unwrap_or(&[]));
                    }
                    at += used;
                    self.handle_server_frame(slot, frame, buffer, now_ns);
                    self.run_deferred();
                    match self.conns.get(slot) {
                        Some(conn) if conn.closing.is_none() => {
                            if conn.paused || self.needs_flush {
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
        // Never stall a server connection: one slow subscriber would delay all of its publishers.
        FeedResult { used: at - base, need, stall: false }
    }

    fn handle_server_frame(&mut self, slot: u32, frame: Frame<'_>, buffer: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let (kind, leaf) = (conn.kind, conn.kind.is_leaf());
        match frame {
            Frame::Connect(json) if !conn.is_authenticated() => self.handle_connect(slot, json, now_ns),
            Frame::Message(message) if leaf => self.publish_from_leafnode(slot, &message, buffer, now_ns),
            Frame::Message(message) if kind == ConnKind::JetStream => {
                let mut receivers = 0;
                match self.fits_route_control_line([message.account, message.subject, message.reply]) {
                    true => receivers = self.publish_routed(slot, &message, buffer, now_ns),
                    false => self.report_drop(slot, "a message whose subject is too long for a route", now_ns),
                }
                self.record_delivery(message.reply, receivers);
            }
            Frame::Message(message) => drop(self.publish_routed(slot, &message, buffer, now_ns)),
            Frame::Control(line) if kind == ConnKind::JetStream => self.handle_jetstream_control(slot, line, now_ns),
            Frame::Control(line) => self.handle_router_control(slot, line, now_ns),
            Frame::Subscribe { account, subject, queue, .. }
                if kind.is_role_link()
                    && !(is_valid_interest(subject)
                        && self.fits_route_control_line([account, subject, queue.unwrap_or_default().0])) =>
            {
                let (account, start) = (String::from_utf8_lossy(account), subject.get(..64).unwrap_or(subject));
                let start = String::from_utf8_lossy(start);
                self.report_drop(
                    slot,
                    &format!("an overlong subscription in account {account:?}: {start:?}..."),
                    now_ns,
                );
            }
            frame @ (Frame::Subscribe { .. } | Frame::Unsubscribe { .. } | Frame::Account { .. })
                if kind.is_gateway() =>
            {
                self.handle_gateway_interest(slot, kind, frame);
            }
            Frame::Subscribe { origin, account, subject, queue } => {
                let origin = self.intern_origin(origin);
                self.handle_remote_sub(slot, origin, account, subject, queue);
            }
            Frame::Unsubscribe { origin, account, subject, queue } => {
                let origin = self.intern_origin(origin);
                self.handle_remote_unsub(slot, origin, account, subject, queue);
            }
            Frame::Ping => self.handle_ping(slot, now_ns),
            Frame::Pong => self.handle_pong(slot, now_ns),
            Frame::Info(json) => {
                if let Some(conn) = self.conns.get_mut(slot) {
                    conn.paused = !kind.is_role_link();
                    self.events.push(Event::PeerInfo { cid: conn.admission.cid, json: json.into() });
                }
            }
            Frame::Err(text) if leaf => {
                let text = text.get(..text.len().min(256)).unwrap_or(&[]);
                if let Some(conn) = self.conns.get_mut(slot) {
                    conn.paused = true;
                    self.events.push(Event::PeerError { cid: conn.admission.cid, text: text.into() });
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

    /// Resumes input after the control plane has handled a peer's INFO or `-ERR`.
    pub fn resume_peer(&mut self, cid: u64) {
        if let Some(conn) = self.slot_of(cid).and_then(|slot| self.conns.get_mut(slot)) {
            conn.paused = false;
        }
    }

    /// Queues a protocol line for another server.
    pub fn send_to_peer(&mut self, cid: u64, line: &[u8]) {
        if let Some(slot) = self.slot_of(cid) {
            self.send(slot, line);
            self.run_deferred();
        }
    }

    /// Publishes a message that came over a route, a gateway or a role link. Returns the number of receivers.
    pub(crate) fn publish_routed(&mut self, slot: u32, p: &RoutedMessage<'_>, buffer: &[u8], now_ns: u64) -> u64 {
        let Some(conn) = self.conns.get_mut(slot) else { return 0 };
        let (bytes, from_cid, from_kind) = (p.body.len() as u64, conn.admission.cid, conn.kind);
        conn.traffic.in_msgs += 1;
        conn.traffic.in_bytes += bytes;
        let counted = u64::from(!from_kind.is_role_link());
        let bytes = bytes * counted;
        for traffic in [&mut self.totals.traffic, &mut self.totals.routed] {
            traffic.in_msgs += counted;
            traffic.in_bytes += bytes;
        }
        let cached = self.cached_routed_match(slot, p);
        let account = match cached {
            Some((account, _)) => account,
            None => match self.account_of(slot, p.account) {
                Some(account) => account,
                None => {
                    self.send_account_unsub(slot, p.account);
                    return 0;
                }
            },
        };
        let Some(entry) = self.accounts.get_mut(account as usize) else { return 0 };
        entry.traffic.in_msgs += counted;
        entry.traffic.in_bytes += bytes;
        let cluster = self.intern_origin(p.origin).unwrap_or(0);
        if cached.is_none() && !subject::has_no_empty_token(p.subject) {
            return 0;
        }
        let mut scratch = Vec::new();
        let tail = p.tail.unwrap_or_else(|| {
            push_tail(&mut scratch, p.reply, p.sizes, p.body);
            &scratch
        });
        let message = Message {
            from: slot,
            from_cid,
            from_kind,
            cluster,
            queue_filter: Some(p.queues),
            is_stream_output: false,
            echo: false,
            account,
            subject: p.subject,
            reply: p.reply,
            gateway_reply: &[],
            reply_prefix: &[],
            header_bytes: p.header_bytes,
            sizes: p.sizes,
            body: p.body,
            tail,
            borrow_at: p.tail.filter(|t| t.len() >= BORROW_MIN).map(|t| t.as_ptr() as usize - buffer.as_ptr() as usize),
            now_ns,
        };
        if from_kind == ConnKind::JetStream {
            return self.publish_from_jetstream(&message, cached.map(|(_, matched)| matched));
        }
        let Some(message) = self.resolve_gateway_reply(message) else { return 0 };
        let matched = match cached {
            // The cached match does not apply if a gateway reply prefix was stripped.
            Some((_, matched)) if message.subject.len() == p.subject.len() => matched,
            _ => {
                let matched = self.match_subject(account, message.subject);
                if message.subject.len() == p.subject.len() {
                    self.cache_routed_match(slot, account, p.subject, matched);
                }
                matched
            }
        };
        let (mut delivered, _) = self.deliver(&message, matched);
        if message.subject.first() == Some(&b'_') && self.imports.responses.is_reply(account, message.subject) {
            delivered += self.forward_service_response(&message);
        }
        delivered
    }

    /// Returns the account and match ID of the connection's previous message, if the subject is the same and the match
    /// is still valid.
    #[inline]
    fn cached_routed_match(&self, slot: u32, p: &RoutedMessage<'_>) -> Option<(u32, u32)> {
        let last = &self.conns.get(slot)?.last_match;
        let account = self.accounts.get(last.account as usize)?;
        // A pinned route sends no account name.
        let same = last.generation == account.match_cache.generation()
            && last.subject() == p.subject
            && (p.account.is_empty() || *account.name == *p.account);
        same.then_some((last.account, last.match_id))
    }

    pub(crate) fn cache_routed_match(&mut self, slot: u32, account: u32, subject: &[u8], matched: u32) {
        let cache = self.accounts.get(account as usize).map(|account| &account.match_cache);
        let Some(generation) = cache.filter(|cache| !cache.is_transient(matched)).map(|cache| cache.generation())
        else {
            return;
        };
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let last = &mut conn.last_match;
        last.set_subject(subject);
        (last.account, last.match_id, last.generation) = (account, matched, generation);
    }

    /// Resolves the account ID for a protocol line from a server.
    fn account_of(&self, slot: u32, name: &[u8]) -> Option<u32> {
        let conn = self.conns.get(slot)?;
        match conn.dialect() {
            Dialect::Route | Dialect::Gateway | Dialect::RoleLink => self.account_names.get(name).copied(),
            Dialect::PinnedRoute | Dialect::Leaf => Some(conn.admission.account),
        }
    }

    pub(crate) fn handle_remote_sub(
        &mut self,
        slot: u32,
        origin: Option<u32>,
        account: &[u8],
        subject: &[u8],
        queue: Option<(&[u8], u32)>,
    ) {
        if !is_valid_interest(subject) {
            self.send_err(slot, errors::INVALID_SUBSCRIPTION.as_bytes());
            return;
        }
        let account_id = self.account_of(slot, account);
        let Some(kind) = self.conns.get(slot).map(|conn| conn.kind) else { return };
        if kind.is_leaf() && !account_id.is_some_and(|account_id| self.check_leafnode_sub(slot, account_id, subject)) {
            return;
        }
        let scope = account_id
            .and_then(|n| self.accounts.get(n as usize))
            .map_or(SubjectScope::Open, |a| a.subject_scope(subject));
        let may_throttle = kind.is_role_link() || self.conns.get(slot).is_some_and(|conn| conn.admission.natsfleet);
        if !scope.includes(kind) || (!may_throttle && queue.is_some_and(|(name, _)| name == THROTTLE_QUEUE)) {
            return;
        }
        let Self { conns, accounts, subs, .. } = self;
        let Some(conn) = conns.get_mut(slot).filter(|conn| conn.may_export(scope, subject)) else { return };
        let Some(account_id) = account_id else {
            if !conn.defer_interest(account, origin, subject, queue) {
                self.close_for_max_subs(slot);
            }
            return;
        };
        let Some(account) = accounts.get_mut(account_id as usize) else { return };
        let key = remote_sub_key(account_id, origin, subject, queue.map(|(name, _)| name));
        let weight = queue.map_or(1, |(_, weight)| weight);
        let before = match conn.subs.get(key.as_slice()).and_then(|&existing| subs.get_mut(existing)) {
            Some(existing) if existing.draining => {
                existing.draining = false;
                0
            }
            Some(existing) if existing.weight == weight => return,
            Some(existing) => std::mem::replace(&mut existing.weight, weight),
            None => {
                if conn.subs.len() + conn.deferred_interest.len() >= conn.admission.subs_max as usize {
                    self.close_for_max_subs(slot);
                    return;
                }
                let sub = subs.insert(Sub {
                    conn: slot,
                    account: account_id,
                    delivered: 0,
                    max: 0,
                    weight,
                    origin,
                    draining: false,
                    created_ns: 0,
                    filtered: false,
                    position: account.sublist.insert(subject, 0),
                    subject: subject.into(),
                    queue: queue.map(|(name, _)| name.into()),
                    sid: key.as_slice().into(),
                });
                if let Some(entry) = subs.get(sub) {
                    account.sublist.set(entry.position, sub);
                }
                conn.subs.insert(key.into(), sub);
                0
            }
        };
        self.invalidate_matches(account_id, subject);
        self.notify_watches(account_id, subject, queue.map(|(name, _)| name), true);
        let interest = (account_id, subject, queue.map(|(name, _)| name));
        if self.settings.routes || self.leafnode_count > 0 {
            self.interest_changed(slot, origin, interest, i64::from(weight) - i64::from(before));
        }
        if before == 0 {
            self.count_peer_interest(slot, interest, true);
        }
    }

    /// Stops advertising a jetstream_node subscription but keeps it for messages that other servers have already sent.
    pub(crate) fn drain_interest(&mut self, slot: u32, account: &[u8], subject: &[u8]) {
        let Some(account_id) = self.account_of(slot, account) else { return };
        let existing = self
            .conns
            .get(slot)
            .and_then(|conn| conn.subs.get(remote_sub_key(account_id, None, subject, None).as_slice()));
        let Some(sub) = existing.and_then(|&sub| self.subs.get_mut(sub)).filter(|sub| !sub.draining) else { return };
        sub.draining = true;
        self.invalidate_matches(account_id, subject);
        self.interest_changed(slot, None, (account_id, subject, None), -1);
    }

    /// Removes a route's interest in an account that is moving to another route.
    pub fn remove_remote_interest(&mut self, cid: u64, account: &[u8]) {
        let Some(slot) = self.slot_of(cid) else { return };
        let account_id = self.account_of(slot, account);
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let Some(account_id) = account_id else {
            conn.take_deferred_interest(account);
            return;
        };
        let in_account = |sub: &u32| self.subs.get(*sub).is_some_and(|sub| sub.account == account_id);
        let removed: Vec<u32> = conn.subs.values().copied().filter(in_account).collect();
        for sub in removed {
            self.remove_sub(sub);
        }
    }

    fn close_for_max_subs(&mut self, slot: u32) {
        let text = errors::MAXIMUM_SUBSCRIPTIONS_EXCEEDED;
        self.close_now(slot, CloseReason::MaximumSubscriptionsExceeded, Some(text), text);
    }

    pub(crate) fn handle_remote_unsub(
        &mut self,
        slot: u32,
        origin: Option<u32>,
        account: &[u8],
        subject: &[u8],
        queue: Option<&[u8]>,
    ) {
        let Some(account_id) = self.account_of(slot, account) else {
            if let Some(conn) = self.conns.get_mut(slot) {
                conn.remove_deferred_interest(account, origin, subject, queue);
            }
            return;
        };
        let key = remote_sub_key(account_id, origin, subject, queue);
        if let Some(&sub) = self.conns.get(slot).and_then(|conn| conn.subs.get(key.as_slice())) {
            self.remove_sub(sub);
        }
    }
}

fn is_valid_interest(subject: &[u8]) -> bool {
    subject::is_valid(subject) && subject::tokens(subject).nth(subject::TOKENS_MAX).is_none()
}

/// Builds the key of a remote subscription in `Conn::subs`.
fn remote_sub_key(account: u32, origin: Option<u32>, subject: &[u8], queue: Option<&[u8]>) -> Vec<u8> {
    let origin = origin.map_or(0, |origin| origin.wrapping_add(1));
    [&account.to_be_bytes()[..], &origin.to_be_bytes(), subject, b" ", queue.unwrap_or(&[])].concat()
}
