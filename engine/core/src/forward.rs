//! Delivery to other servers: each gets a message once, with the queue groups that it should serve.

use crate::account::Account;
use crate::conn::{Conn, Kind, Sub};
use crate::engine::{touch, Engine, Settings, YIELD_BYTES};
use crate::errors::CloseReason;
use crate::event::{Event, Heading};
use crate::fib::{Peer, Remote, Route};
use crate::message::{push_without_header, Message};
use crate::outlet::{is_nearly_full, Outlet, LINK_PENDING_MAX};
use crate::reserved::{is_delivery, THROTTLE_QUEUE};
use crate::resolve::group_of;
use crate::role_link::{LINK_BACKLOG_BYTES, ROUTE_BACKLOG_BYTES};
use crate::trace::{traced_body, traced_line};

impl Engine {
    /// Adds the other servers, of some kinds, that want what is delivered in an account on `subject`.
    pub(crate) fn add_peers(&self, number: u32, subject: &[u8], route: &mut Route, wanted: impl Fn(Kind) -> bool) {
        let Some(account) = self.accounts.get(number as usize) else { return };
        account.interest.matching(subject, |found| {
            for entry in found.iter().filter_map(|&sub| self.subs.get(sub)) {
                self.add_wish((account, subject), entry, route, &wanted);
            }
        });
    }

    /// Adds the server, if it is of some kinds, whose interest a subscription is; nothing for one of somebody here.
    #[inline]
    pub(crate) fn add_wish(
        &self,
        (account, subject): (&Account, &[u8]),
        entry: &Sub,
        route: &mut Route,
        wanted: impl Fn(Kind) -> bool,
    ) {
        let conn = self.conns.get(entry.conn).filter(|conn| entry.weight > 0 && wanted(conn.kind));
        let Some(conn) = conn.filter(|conn| !conn.withholds(route.guard, subject)) else { return };
        if entry.queue.as_deref() == Some(THROTTLE_QUEUE) {
            route.throttled = true;
        } else if entry.quiet {
            let at = peer_index(route, (entry.conn, conn), (&account.name, subject));
            if let Some(peer) = route.peers.get_mut(at) {
                peer.draining = true;
            }
        } else {
            let wish = entry.queue.as_deref().map(|queue| (queue, entry.weight, entry.origin));
            add_peer(route, (entry.conn, conn), (&account.name, subject), wish);
        }
    }
}

impl Outlet<'_> {
    /// Queues the message for another server, once, with the queue groups that it should serve.
    pub(crate) fn forward<'q>(
        &mut self,
        message: &Message<'_>,
        prefix: &[u8],
        peer: &Peer,
        queues: impl Iterator<Item = &'q [u8]> + Clone,
    ) -> bool {
        let Some(conn) = self.conns.get_mut(peer.conn) else { return false };
        if !reaches(conn, message, peer, prefix) {
            return false;
        }
        if self.tracing.as_ref().is_some_and(|tracing| tracing.only) {
            return true;
        }
        let is_link = conn.kind.is_role_link();
        if is_link && conn.pending() > LINK_PENDING_MAX {
            let reason = "a message because the role is not reading";
            if let Some(event) = self.jetstream.note_drop(conn.admission.cid, reason, message.now_ns) {
                self.events.push(event);
            }
            return false;
        }
        self.spares.equip(&mut conn.out);
        let stripped = message.header_bytes.filter(|&bytes| bytes == 0 || !conn.admission.wishes.headers);
        // A message of a leaf node says of which cluster, and always how long its header block is (reference: 2.9).
        let named = conn.kind.is_route() && conn.admission.origins.named;
        let origin = (message.cluster as usize).checked_sub(1).filter(|_| named).and_then(|at| self.clusters.get(at));
        let start = origin.map(|origin| [b"LMSG ", &**origin, b" ", prefix.get(5..).unwrap_or(&[])].concat());
        let prefix = start.as_deref().unwrap_or(prefix);
        if message.header_bytes.is_some() && stripped.is_none() && origin.is_none() {
            conn.out.push(b"H");
            conn.out.push(prefix.get(1..).unwrap_or(&[]));
        } else {
            conn.out.push(prefix);
        }
        let reply_start = if peer.kind == Kind::GatewayOut { message.reply_start } else { &[] };
        if self.settings.trace && !is_link {
            let names: Vec<&[u8]> = queues.clone().collect();
            self.events.push(trace_forward(
                self.settings,
                message,
                conn,
                &[reply_start, message.reply].concat(),
                (prefix, names.as_slice(), stripped),
            ));
        }
        let mut reply = message.reply;
        let mut listed = false;
        for queue in queues {
            if !listed && reply.is_empty() {
                conn.out.push(b"| ");
            } else if !listed {
                conn.out.push(b"+ ");
                conn.out.push(reply_start);
                conn.out.push(reply);
                conn.out.push(b" ");
            }
            listed = true;
            conn.out.push(queue);
            conn.out.push(b" ");
        }
        // With a list of groups the reply subject was in front of it.
        let skipped = if listed && !reply.is_empty() { reply.len() + 1 } else { 0 };
        if listed {
            reply = &[];
        } else if !reply.is_empty() {
            conn.out.push(reply_start);
        }
        let mut skipped = skipped;
        if origin.is_some() && (message.header_bytes.is_none() || stripped.is_some()) {
            if !reply.is_empty() {
                conn.out.push(reply);
                conn.out.push(b" ");
                skipped = reply.len() + 1;
                reply = &[];
            }
            conn.out.push(b"0 ");
        }
        let mut body_bytes = message.body.len();
        match (stripped, message.borrow_at) {
            (Some(header_bytes), _) => {
                push_without_header(conn, message, reply, header_bytes);
                body_bytes -= header_bytes.min(body_bytes);
            }
            (None, Some(at)) => conn.out.push_borrowed(at + skipped, message.tail.len() - skipped),
            (None, None) => conn.out.push(message.tail.get(skipped..).unwrap_or(&[])),
        }
        self.fresh_bytes += if message.borrow_at.is_some() { prefix.len() } else { prefix.len() + message.tail.len() };
        conn.traffic.out_msgs += 1;
        conn.traffic.out_bytes += body_bytes as u64;
        if !is_link {
            self.out_msgs += 1;
            self.out_bytes += body_bytes as u64;
            self.routed_msgs += 1;
            self.routed_bytes += body_bytes as u64;
        }
        if let Some(permit) = conn.admission.permit.as_ref().filter(|_| !message.reply.is_empty()) {
            if let Some(spec) = permit.responses().filter(|_| !permit.can_publish(message.reply)) {
                conn.replies.get_or_insert_default().note(message.reply, spec, message.now_ns as i64);
            }
        }
        touch(self.touched, conn, peer.conn);
        let pending_max = self.settings.pending_max;
        let pending = conn.pending();
        if pending > YIELD_BYTES.min(pending_max / 2) {
            let old = conn.stuck_pending + conn.lent;
            self.full |= pending - old.min(pending) > YIELD_BYTES.min(pending_max / 2);
            let is_slow_route = pending > ROUTE_BACKLOG_BYTES && matches!(conn.kind, Kind::Route | Kind::Sibling);
            if is_slow_route && message.from_kind == Kind::JetStream && is_delivery(message.reply) {
                self.jetstream.note_slow_route(peer.conn);
            }
            if is_link {
                if pending > LINK_BACKLOG_BYTES {
                    self.jetstream.note_backlog(peer.conn);
                    self.throttled = true;
                }
            } else if pending > LINK_PENDING_MAX.max(pending_max) {
                self.doomed.push((peer.conn, CloseReason::SlowConsumerPendingBytes));
            } else if is_nearly_full(pending, pending_max) {
                self.stall |= !self.settings.no_stall;
            }
        }
        true
    }
}

/// Whether a message may go to a peer, which gets it with a line that starts with `prefix`: nobody gets its own back, nor
/// does a leaf node of the same cluster, and a leaf node only what it may have.
pub(crate) fn reaches(conn: &Conn, message: &Message<'_>, peer: &Peer, prefix: &[u8]) -> bool {
    // One stream may store what another one sends.
    let is_echo = peer.conn == message.from && peer.kind != Kind::JetStream;
    if conn.closing.is_some() || is_echo || (peer.cluster != 0 && peer.cluster == message.cluster) {
        return false;
    }
    let Some(permit) = conn.admission.permit.as_ref().filter(|_| conn.kind.is_leaf()) else { return true };
    let subject = prefix.get(b"LMSG ".len()..prefix.len().saturating_sub(1)).unwrap_or(&[]);
    permit.can_subscribe(subject, None) || subject.starts_with(b"_R_.")
}

/// A queue group that another server has members of: its name, how many, and the cluster of the leaf node they are at.
pub(crate) type Wish<'a> = (&'a [u8], u32, Option<u32>);

/// Interest of another server: however often it wants the subject, it is one peer. Without `queue` it wants it plainly.
pub(crate) fn add_peer(
    route: &mut Route,
    (slot, conn): (u32, &Conn),
    (account, subject): (&[u8], &[u8]),
    queue: Option<Wish<'_>>,
) {
    let at = peer_index(route, (slot, conn), (account, subject));
    match queue {
        Some((queue, weight, origin)) => {
            if let Some(group) = group_of(route, queue) {
                group.remote.push(Remote { peer: at as u32, weight, origin });
            }
        }
        None => {
            if let Some(peer) = route.peers.get_mut(at) {
                peer.plain = true;
            }
        }
    }
}

/// The place of a connection among the peers of a route; adds it if necessary. Stream imports can bring one message to the
/// same connection in several accounts or under several subjects, and each of these is a peer of its own.
fn peer_index(route: &mut Route, (slot, conn): (u32, &Conn), (account, subject): (&[u8], &[u8])) -> usize {
    let (kind, prefix_at) = (conn.kind, route.prefixes.len());
    // Without a name the connection is for one account only.
    let start: [&[u8]; 3] = match kind {
        Kind::LeafBelow | Kind::LeafAbove => [b"LMSG ", b"", b""],
        _ if conn.names_accounts() => [b"RMSG ", account, b" "],
        _ => [b"RMSG ", b"", b""],
    };
    for part in start.into_iter().chain([subject, b" "]) {
        route.prefixes.extend_from_slice(part);
    }
    let prefix = route.prefixes.get(prefix_at..).unwrap_or(&[]);
    if let Some(at) = route.peers.iter().position(|peer| peer.conn == slot && route.peer_prefix(peer) == prefix) {
        route.prefixes.truncate(prefix_at);
        return at;
    }
    let (prefix_at, prefix_len, cluster) = (prefix_at as u32, prefix.len() as u32, conn.cluster());
    route.peers.push(Peer { conn: slot, kind, cluster, plain: false, draining: false, prefix_at, prefix_len });
    route.peers.len() - 1
}

/// What the log shows of a message to another server, from the start of its line, the groups that it should serve, and
/// the bytes of its header block if that is left away.
#[cold]
fn trace_forward(
    settings: &Settings,
    message: &Message<'_>,
    conn: &Conn,
    reply: &[u8],
    (prefix, queues, stripped): (&[u8], &[&[u8]], Option<usize>),
) -> Event {
    let headers = message.header_bytes.filter(|_| stripped.is_none());
    let body = message.body.get(stripped.unwrap_or(0)..).unwrap_or(&[]);
    let mut line = if headers.is_some() { b"H".to_vec() } else { prefix.get(..1).unwrap_or(&[]).to_vec() };
    line.extend_from_slice(prefix.get(1..).unwrap_or(&[]));
    let mut words = queues.to_vec();
    match (queues.is_empty(), reply.is_empty()) {
        (true, true) => {}
        (true, false) => words.push(reply),
        (false, true) => words.insert(0, b"|"),
        (false, false) => words.splice(0..0, [&b"+"[..], reply]).for_each(drop),
    }
    for word in words {
        line.extend_from_slice(word);
        line.push(b' ');
    }
    match stripped {
        Some(_) => line.extend_from_slice(body.len().to_string().as_bytes()),
        None => line.extend_from_slice(message.sizes),
    }
    Event::Trace {
        cid: conn.admission.cid,
        heading: Heading::Out,
        line: traced_line(line),
        body: traced_body(settings, headers, body),
    }
}
