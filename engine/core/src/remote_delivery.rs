//! Forwarding to other servers. Each receives one copy of a message, with the queue groups that it should deliver to.

use crate::account::Account;
use crate::conn::{Conn, ConnKind, Sub};
use crate::delivery::{is_nearly_full, Dispatcher, LINK_PENDING_MAX};
use crate::engine::{mark_dirty, Engine, Settings, YIELD_BYTES};
use crate::errors::CloseReason;
use crate::event::{Direction, Event};
use crate::matching::queue_group_mut;
use crate::message::{push_without_header, Message};
use crate::protocol_trace::{traced_body, traced_line};
use crate::reserved::{is_delivery, THROTTLE_QUEUE};
use crate::role_link::{LINK_BACKLOG_BYTES, ROUTE_BACKLOG_BYTES};
use crate::sublist::{MatchResult, PeerTarget, RemoteMembers};

impl Engine {
    /// Adds the remote servers that have interest in `subject` and pass `accepts_kind`.
    pub(crate) fn add_peers(
        &self,
        account_id: u32,
        subject: &[u8],
        matched: &mut MatchResult,
        accepts_kind: impl Fn(ConnKind) -> bool,
    ) {
        let Some(account) = self.accounts.get(account_id as usize) else { return };
        account.sublist.for_each_match(subject, |found| {
            for entry in found.iter().filter_map(|&sub| self.subs.get(sub)) {
                self.add_remote_interest((account, subject), entry, matched, &accepts_kind);
            }
        });
    }

    /// Adds the server that owns `entry` if it passes `accepts_kind`. Ignores local subscriptions.
    #[inline]
    pub(crate) fn add_remote_interest(
        &self,
        (account, subject): (&Account, &[u8]),
        entry: &Sub,
        matched: &mut MatchResult,
        accepts_kind: impl Fn(ConnKind) -> bool,
    ) {
        let conn = self.conns.get(entry.conn).filter(|conn| entry.weight > 0 && accepts_kind(conn.kind));
        let Some(conn) = conn.filter(|conn| !conn.denies_export(matched.scope, subject)) else { return };
        if entry.queue.as_deref() == Some(THROTTLE_QUEUE) {
            matched.throttled = true;
        } else if entry.draining {
            let at = peer_index(matched, (entry.conn, conn), (&account.name, subject));
            if let Some(peer) = matched.peers.get_mut(at) {
                peer.draining = true;
            }
        } else {
            let queue_interest = entry.queue.as_deref().map(|queue| (queue, entry.weight, entry.origin));
            add_peer(matched, (entry.conn, conn), (&account.name, subject), queue_interest);
        }
    }
}

impl Dispatcher<'_> {
    /// Queues a message for a remote server, listing the queue groups selected for it. Returns false if it was skipped
    /// or dropped.
    pub(crate) fn forward<'q>(
        &mut self,
        message: &Message<'_>,
        prefix: &[u8],
        peer: &PeerTarget,
        queues: impl Iterator<Item = &'q [u8]> + Clone,
    ) -> bool {
        let Some(conn) = self.conns.get_mut(peer.conn) else { return false };
        if !can_forward(conn, message, peer, prefix) {
            return false;
        }
        if self.tracing.as_ref().is_some_and(|tracing| tracing.trace_only) {
            return true;
        }
        let is_link = conn.kind.is_role_link();
        if is_link && conn.pending() > LINK_PENDING_MAX {
            let reason = "a message because the role is not reading";
            if let Some(event) = self.jetstream.record_drop(conn.admission.cid, reason, message.now_ns) {
                self.events.push(event);
            }
            return false;
        }
        self.buffer_pool.ensure_buffer(&mut conn.out);
        let stripped = message.header_bytes.filter(|&bytes| bytes == 0 || !conn.admission.options.headers);
        // A leafnode message sent over a route carries its origin cluster and always has a header size.
        let supports_origin = conn.kind.is_route() && conn.admission.origin_support.clustered;
        let origin =
            (message.cluster as usize).checked_sub(1).filter(|_| supports_origin).and_then(|at| self.clusters.get(at));
        let start = origin.map(|origin| [b"LMSG ", &**origin, b" ", prefix.get(5..).unwrap_or(&[])].concat());
        let prefix = start.as_deref().unwrap_or(prefix);
        if message.header_bytes.is_some() && stripped.is_none() && origin.is_none() {
            conn.out.push(b"H");
            conn.out.push(prefix.get(1..).unwrap_or(&[]));
        } else {
            conn.out.push(prefix);
        }
        let reply_prefix = if peer.kind == ConnKind::GatewayOut { message.reply_prefix } else { &[] };
        if self.settings.trace && !is_link {
            let names: Vec<&[u8]> = queues.clone().collect();
            self.events.push(trace_forward(
                self.settings,
                message,
                conn,
                &[reply_prefix, message.reply].concat(),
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
                conn.out.push(reply_prefix);
                conn.out.push(reply);
                conn.out.push(b" ");
            }
            listed = true;
            conn.out.push(queue);
            conn.out.push(b" ");
        }
        // If queue groups were listed, the reply subject has already been written.
        let skipped = if listed && !reply.is_empty() { reply.len() + 1 } else { 0 };
        if listed {
            reply = &[];
        } else if !reply.is_empty() {
            conn.out.push(reply_prefix);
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
        self.unflushed_bytes +=
            if message.borrow_at.is_some() { prefix.len() } else { prefix.len() + message.tail.len() };
        conn.traffic.out_msgs += 1;
        conn.traffic.out_bytes += body_bytes as u64;
        if !is_link {
            self.out_msgs += 1;
            self.out_bytes += body_bytes as u64;
            self.routed_msgs += 1;
            self.routed_bytes += body_bytes as u64;
        }
        if let Some(permissions) = conn.admission.permissions.as_ref().filter(|_| !message.reply.is_empty()) {
            if let Some(spec) = permissions.responses().filter(|_| !permissions.can_publish(message.reply)) {
                conn.reply_grants.get_or_insert_default().grant(message.reply, spec, message.now_ns as i64);
            }
        }
        mark_dirty(self.dirty, conn, peer.conn);
        let pending_max = self.settings.pending_max;
        let pending = conn.pending();
        if pending > YIELD_BYTES.min(pending_max / 2) {
            let old = conn.backlog_pending + conn.in_flight;
            self.needs_flush |= pending - old.min(pending) > YIELD_BYTES.min(pending_max / 2);
            let is_slow_route =
                pending > ROUTE_BACKLOG_BYTES && matches!(conn.kind, ConnKind::Route | ConnKind::Sibling);
            if is_slow_route && message.from_kind == ConnKind::JetStream && is_delivery(message.reply) {
                self.jetstream.record_slow_route(peer.conn);
            }
            if is_link {
                if pending > LINK_BACKLOG_BYTES {
                    self.jetstream.record_backlog(peer.conn);
                    self.throttled = true;
                }
            } else if pending > LINK_PENDING_MAX.max(pending_max) {
                self.pending_closes.push((peer.conn, CloseReason::SlowConsumerPendingBytes));
            } else if is_nearly_full(pending, pending_max) {
                self.stall |= !self.settings.no_stall;
            }
        }
        true
    }
}

/// Returns true if a message may be forwarded to `peer`. It is never sent back to its sender or origin cluster, and
/// leafnode permissions must allow the subject in `prefix`.
pub(crate) fn can_forward(conn: &Conn, message: &Message<'_>, peer: &PeerTarget, prefix: &[u8]) -> bool {
    // The JetStream link does get its own messages, because one stream may store another's output.
    let is_echo = peer.conn == message.from && peer.kind != ConnKind::JetStream;
    if conn.closing.is_some() || is_echo || (peer.cluster != 0 && peer.cluster == message.cluster) {
        return false;
    }
    let Some(permissions) = conn.admission.permissions.as_ref().filter(|_| conn.kind.is_leaf()) else { return true };
    let subject = prefix.get(b"LMSG ".len()..prefix.len().saturating_sub(1)).unwrap_or(&[]);
    permissions.can_subscribe(subject, None) || subject.starts_with(b"_R_.")
}

/// Remote queue interest: group name, weight and leafnode origin cluster.
pub(crate) type QueueInterest<'a> = (&'a [u8], u32, Option<u32>);

/// Adds a server's queue interest, or its plain interest if `queue` is `None`. Repeated calls share one peer entry.
pub(crate) fn add_peer(
    matched: &mut MatchResult,
    (slot, conn): (u32, &Conn),
    (account, subject): (&[u8], &[u8]),
    queue: Option<QueueInterest<'_>>,
) {
    let at = peer_index(matched, (slot, conn), (account, subject));
    match queue {
        Some((queue, weight, origin)) => {
            if let Some(group) = queue_group_mut(matched, queue) {
                group.remote.push(RemoteMembers { peer: at as u32, weight, origin });
            }
        }
        None => {
            if let Some(peer) = matched.peers.get_mut(at) {
                peer.plain = true;
            }
        }
    }
}

/// Returns the index of a connection's peer entry, adding it if necessary. Stream imports can deliver one message to a
/// connection under several accounts or subjects; each gets its own entry.
fn peer_index(matched: &mut MatchResult, (slot, conn): (u32, &Conn), (account, subject): (&[u8], &[u8])) -> usize {
    let (kind, prefix_at) = (conn.kind, matched.prefixes.len());
    // Connections bound to one account omit the account name.
    let start: [&[u8]; 3] = match kind {
        ConnKind::LeafSpoke | ConnKind::LeafHub => [b"LMSG ", b"", b""],
        _ if conn.sends_account_name() => [b"RMSG ", account, b" "],
        _ => [b"RMSG ", b"", b""],
    };
    for part in start.into_iter().chain([subject, b" "]) {
        matched.prefixes.extend_from_slice(part);
    }
    let prefix = matched.prefixes.get(prefix_at..).unwrap_or(&[]);
    if let Some(at) = matched.peers.iter().position(|peer| peer.conn == slot && matched.peer_prefix(peer) == prefix) {
        matched.prefixes.truncate(prefix_at);
        return at;
    }
    let (prefix_at, prefix_len, cluster) = (prefix_at as u32, prefix.len() as u32, conn.cluster());
    matched.peers.push(PeerTarget { conn: slot, kind, cluster, plain: false, draining: false, prefix_at, prefix_len });
    matched.peers.len() - 1
}

/// Builds the protocol trace event for a forwarded message. `stripped` is the header length if the headers were
/// removed.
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
    let mut args = queues.to_vec();
    match (queues.is_empty(), reply.is_empty()) {
        (true, true) => {}
        (true, false) => args.push(reply),
        (false, true) => args.insert(0, b"|"),
        (false, false) => args.splice(0..0, [&b"+"[..], reply]).for_each(drop),
    }
    for arg in args {
        line.extend_from_slice(arg);
        line.push(b' ');
    }
    match stripped {
        Some(_) => line.extend_from_slice(body.len().to_string().as_bytes()),
        None => line.extend_from_slice(message.sizes),
    }
    Event::Trace {
        cid: conn.admission.cid,
        direction: Direction::Out,
        line: traced_line(line),
        body: traced_body(settings, headers, body),
    }
}
