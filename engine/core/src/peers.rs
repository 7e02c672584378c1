//! What another server says: its interest and its messages (reference: wire protocol 2.9 to 2.11, 4.5).
//!
//! Its interest stands in the accounts' tables like subscriptions, owned by the connection, so that it goes with it.

use crate::codec::client::Limits;
use crate::codec::route::{next_frame, Dialect, Frame, Next, Routed};
use crate::conn::{Kind, Sub};
use crate::engine::{Engine, Fed, Unconnected};
use crate::errors::{self, CloseReason};
use crate::event::Event;
use crate::message::{push_tail, Message};
use crate::outbuf::BORROW_MIN;
use crate::reserved::{Guard, THROTTLE_QUEUE};
use crate::subject;

/// Control lines between servers may be so much longer than those of clients (reference: 0.2).
const CONTROL_LINE_FACTOR: usize = 16;

impl Engine {
    pub(crate) fn peer_control_line_max(&self) -> usize {
        self.settings.control_line_max.saturating_mul(CONTROL_LINE_FACTOR)
    }

    pub(crate) fn feed_route(&mut self, slot: u32, buffer: &[u8], base: usize, now_ns: u64) -> Fed {
        let everything = buffer.len() - base;
        self.stall = false;
        self.full = false;
        let control_line_max = self.peer_control_line_max();
        let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.closing.is_none()) else {
            return Fed { used: everything, need: 1, stall: false };
        };
        conn.last_in_ns = now_ns;
        let limits = Limits {
            control_line_max: if conn.kind.is_role_link() { usize::MAX / 2 } else { control_line_max },
            payload_max: conn.admission.payload_max,
            headers: true,
        };
        let dialect = conn.dialect();
        match self.refuse_unconnected(slot, buffer.get(base)) {
            Unconnected::Fine => {}
            Unconnected::Asked => return Fed { used: 0, need: 0, stall: false },
            Unconnected::Refused => return Fed { used: everything, need: 1, stall: false },
        }
        let mut at = base;
        let mut need = 1;
        while at < buffer.len() {
            match next_frame(buffer.get(at..).unwrap_or(&[]), &limits, dialect) {
                Next::Frame(frame, used) => {
                    if self.settings.trace && dialect != Dialect::RoleLink {
                        self.trace_peer(slot, &frame, buffer.get(at..at + used).unwrap_or(&[]));
                    }
                    at += used;
                    self.handle_peer(slot, frame, buffer, now_ns);
                    self.settle();
                    match self.conns.get(slot) {
                        Some(conn) if conn.closing.is_none() => {
                            if conn.paused || self.full {
                                need = 0;
                                break;
                            }
                        }
                        _ => return Fed { used: everything, need: 1, stall: false },
                    }
                }
                Next::Need(bytes) => {
                    need = bytes;
                    break;
                }
                Next::Fault(fault) => {
                    self.fault(slot, fault, buffer.get(at..).unwrap_or(&[]));
                    self.settle();
                    return Fed { used: everything, need: 1, stall: false };
                }
            }
        }
        // Other publishers must not wait for one slow receiver here, so a server never rests.
        Fed { used: at - base, need, stall: false }
    }

    fn handle_peer(&mut self, slot: u32, frame: Frame<'_>, buffer: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let (kind, leaf) = (conn.kind, conn.kind.is_leaf());
        match frame {
            Frame::Connect(json) if !conn.is_settled() => self.connect(slot, json, now_ns),
            Frame::Message(message) if leaf => self.publish_from_leaf(slot, &message, buffer, now_ns),
            Frame::Message(message) if kind == Kind::JetStream => {
                let mut receivers = 0;
                match self.fits_a_route([message.account, message.subject, message.reply]) {
                    true => receivers = self.publish_routed(slot, &message, buffer, now_ns),
                    false => self.report_drop(slot, "a message whose subject is too long for a route", now_ns),
                }
                self.account_for_delivery(message.reply, receivers);
            }
            Frame::Message(message) => drop(self.publish_routed(slot, &message, buffer, now_ns)),
            Frame::Control(line) if kind == Kind::JetStream => self.control_from_jetstream(slot, line, now_ns),
            Frame::Control(line) => self.control_from_router(slot, line, now_ns),
            Frame::Subscribe { account, subject, queue, .. }
                if kind.is_role_link()
                    && !(is_acceptable(subject)
                        && self.fits_a_route([account, subject, queue.unwrap_or_default().0])) =>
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
                self.hear_gateway(slot, kind, frame);
            }
            Frame::Subscribe { origin, account, subject, queue } => {
                let origin = self.origin_number(origin);
                self.peer_wants(slot, origin, account, subject, queue);
            }
            Frame::Unsubscribe { origin, account, subject, queue } => {
                let origin = self.origin_number(origin);
                self.peer_wants_no_more(slot, origin, account, subject, queue);
            }
            Frame::Ping => self.ping(slot, now_ns),
            Frame::Pong => self.pong(slot, now_ns),
            Frame::Info(json) => {
                if let Some(conn) = self.conns.get_mut(slot) {
                    conn.paused = !kind.is_role_link();
                    self.events.push(Event::Peer { cid: conn.admission.cid, json: json.into() });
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

    /// The control plane has read what another server told about itself: the connection goes on.
    pub fn proceed(&mut self, cid: u64) {
        if let Some(conn) = self.slot_of(cid).and_then(|slot| self.conns.get_mut(slot)) {
            conn.paused = false;
        }
    }

    /// Queues a protocol line for another server.
    pub fn tell_peer(&mut self, cid: u64, line: &[u8]) {
        if let Some(slot) = self.slot_of(cid) {
            self.send(slot, line);
            self.settle();
        }
    }

    /// Publishes a message that came over a route, a gateway or a role link. Returns the number of receivers.
    pub(crate) fn publish_routed(&mut self, slot: u32, p: &Routed<'_>, buffer: &[u8], now_ns: u64) -> u64 {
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
        let remembered = self.remembered(slot, p);
        let account = match remembered {
            Some((account, _)) => account,
            None => match self.account_of(slot, p.account) {
                Some(account) => account,
                None => {
                    self.decline_account(slot, p.account);
                    return 0;
                }
            },
        };
        let Some(entry) = self.accounts.get_mut(account as usize) else { return 0 };
        entry.traffic.in_msgs += counted;
        entry.traffic.in_bytes += bytes;
        let cluster = self.origin_number(p.origin).unwrap_or(0);
        if remembered.is_none() && !subject::has_no_empty_token(p.subject) {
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
            named: Some(p.queues),
            is_stream_output: false,
            echo: false,
            account,
            subject: p.subject,
            reply: p.reply,
            way: &[],
            reply_start: &[],
            header_bytes: p.header_bytes,
            sizes: p.sizes,
            body: p.body,
            tail,
            borrow_at: p.tail.filter(|t| t.len() >= BORROW_MIN).map(|t| t.as_ptr() as usize - buffer.as_ptr() as usize),
            now_ns,
        };
        if from_kind == Kind::JetStream {
            return self.publish_from_jetstream(&message, remembered.map(|(_, route)| route));
        }
        let Some(message) = self.on_its_way(message) else { return 0 };
        let route = match remembered {
            // What is on its way has another subject now.
            Some((_, route)) if message.subject.len() == p.subject.len() => route,
            _ => {
                let route = self.route_for(account, message.subject);
                if message.subject.len() == p.subject.len() {
                    self.remember_routed(slot, account, p.subject, route);
                }
                route
            }
        };
        let (mut delivered, _) = self.deliver(&message, route);
        if message.subject.first() == Some(&b'_') && self.crossings.responses.is_reply(account, message.subject) {
            delivered += self.answer(&message);
        }
        delivered
    }

    /// The account and the route of the last message of a server, if this one is for the same subject and that still holds.
    #[inline]
    fn remembered(&self, slot: u32, p: &Routed<'_>) -> Option<(u32, u32)> {
        let last = &self.conns.get(slot)?.last;
        let account = self.accounts.get(last.account as usize)?;
        // On a connection for one account there is no name to compare.
        let same = last.stamp == account.routes.stamp()
            && last.subject() == p.subject
            && (p.account.is_empty() || *account.name == *p.account);
        same.then_some((last.account, last.route))
    }

    pub(crate) fn remember_routed(&mut self, slot: u32, account: u32, subject: &[u8], route: u32) {
        let routes = self.accounts.get(account as usize).map(|account| &account.routes);
        let Some(stamp) = routes.filter(|routes| !routes.is_passing(route)).map(|routes| routes.stamp()) else {
            return;
        };
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let last = &mut conn.last;
        last.set_subject(subject);
        (last.account, last.route, last.stamp) = (account, route, stamp);
    }

    /// The number of the account that a line of a server is about.
    fn account_of(&self, slot: u32, name: &[u8]) -> Option<u32> {
        let conn = self.conns.get(slot)?;
        match conn.dialect() {
            Dialect::Route | Dialect::Gateway | Dialect::RoleLink => self.account_names.get(name).copied(),
            Dialect::Account | Dialect::Leaf => Some(conn.admission.account),
        }
    }

    pub(crate) fn peer_wants(
        &mut self,
        slot: u32,
        origin: Option<u32>,
        account: &[u8],
        subject: &[u8],
        queue: Option<(&[u8], u32)>,
    ) {
        if !is_acceptable(subject) {
            self.send_err(slot, errors::INVALID_SUBSCRIPTION.as_bytes());
            return;
        }
        let number = self.account_of(slot, account);
        let Some(kind) = self.conns.get(slot).map(|conn| conn.kind) else { return };
        if kind.is_leaf() && !number.is_some_and(|number| self.leaf_may_want(slot, number, subject)) {
            return;
        }
        let guard = number.and_then(|n| self.accounts.get(n as usize)).map_or(Guard::Open, |a| a.guard(subject));
        let may_throttle = kind.is_role_link() || self.conns.get(slot).is_some_and(|conn| conn.admission.natsfleet);
        if !guard.includes(kind) || (!may_throttle && queue.is_some_and(|(name, _)| name == THROTTLE_QUEUE)) {
            return;
        }
        let Self { conns, accounts, subs, .. } = self;
        let Some(conn) = conns.get_mut(slot).filter(|conn| conn.may_export(guard, subject)) else { return };
        let Some(number) = number else {
            if !conn.note_unclaimed(account, origin, subject, queue) {
                self.close_full(slot);
            }
            return;
        };
        let Some(account) = accounts.get_mut(number as usize) else { return };
        let key = key(number, origin, subject, queue.map(|(name, _)| name));
        let weight = queue.map_or(1, |(_, weight)| weight);
        let before = match conn.subs.get(key.as_slice()).and_then(|&known| subs.get_mut(known)) {
            Some(known) if known.quiet => {
                known.quiet = false;
                0
            }
            Some(known) if known.weight == weight => return,
            Some(known) => std::mem::replace(&mut known.weight, weight),
            None => {
                if conn.subs.len() + conn.unclaimed.len() >= conn.admission.subs_max as usize {
                    self.close_full(slot);
                    return;
                }
                let sub = subs.insert(Sub {
                    conn: slot,
                    account: number,
                    delivered: 0,
                    max: 0,
                    weight,
                    origin,
                    quiet: false,
                    made_ns: 0,
                    filtered: false,
                    place: account.interest.insert(subject, 0),
                    subject: subject.into(),
                    queue: queue.map(|(name, _)| name.into()),
                    sid: key.as_slice().into(),
                });
                if let Some(entry) = subs.get(sub) {
                    account.interest.set(entry.place, sub);
                }
                conn.subs.insert(key.into(), sub);
                0
            }
        };
        self.forget_routes(number, subject);
        self.note_interest(number, subject, queue.map(|(name, _)| name), true);
        let wanted = (number, subject, queue.map(|(name, _)| name));
        if self.settings.routes || self.leafs > 0 {
            self.interest_changed(slot, origin, wanted, i64::from(weight) - i64::from(before));
        }
        if before == 0 {
            self.count_peer_interest(slot, wanted, true);
        }
    }

    /// Stops advertising a subscription of the jetstream_node. It stays for messages that other servers have already sent.
    pub(crate) fn drain_interest(&mut self, slot: u32, account: &[u8], subject: &[u8]) {
        let Some(number) = self.account_of(slot, account) else { return };
        let known = self.conns.get(slot).and_then(|conn| conn.subs.get(key(number, None, subject, None).as_slice()));
        let Some(sub) = known.and_then(|&sub| self.subs.get_mut(sub)).filter(|sub| !sub.quiet) else { return };
        sub.quiet = true;
        self.forget_routes(number, subject);
        self.interest_changed(slot, None, (number, subject, None), -1);
    }

    /// Forgets what a server told over this connection that it wants in an account: it will tell it over another.
    pub fn forget_interest(&mut self, cid: u64, account: &[u8]) {
        let Some(slot) = self.slot_of(cid) else { return };
        let number = self.account_of(slot, account);
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let Some(number) = number else {
            conn.take_unclaimed(account);
            return;
        };
        let of_account = |sub: &u32| self.subs.get(*sub).is_some_and(|sub| sub.account == number);
        let gone: Vec<u32> = conn.subs.values().copied().filter(of_account).collect();
        for sub in gone {
            self.remove_sub(sub);
        }
    }

    fn close_full(&mut self, slot: u32) {
        let text = errors::MAXIMUM_SUBSCRIPTIONS_EXCEEDED;
        self.close_now(slot, CloseReason::MaximumSubscriptionsExceeded, Some(text), text);
    }

    pub(crate) fn peer_wants_no_more(
        &mut self,
        slot: u32,
        origin: Option<u32>,
        account: &[u8],
        subject: &[u8],
        queue: Option<&[u8]>,
    ) {
        let Some(number) = self.account_of(slot, account) else {
            if let Some(conn) = self.conns.get_mut(slot) {
                conn.drop_unclaimed(account, origin, subject, queue);
            }
            return;
        };
        let key = key(number, origin, subject, queue);
        if let Some(&sub) = self.conns.get(slot).and_then(|conn| conn.subs.get(key.as_slice())) {
            self.remove_sub(sub);
        }
    }
}

fn is_acceptable(subject: &[u8]) -> bool {
    subject::is_valid(subject) && subject::tokens(subject).nth(subject::TOKENS_MAX).is_none()
}

/// How a connection to another server finds an interest of its again.
fn key(account: u32, origin: Option<u32>, subject: &[u8], queue: Option<&[u8]>) -> Vec<u8> {
    let origin = origin.map_or(0, |origin| origin.wrapping_add(1));
    [&account.to_be_bytes()[..], &origin.to_be_bytes(), subject, b" ", queue.unwrap_or(&[])].concat()
}
