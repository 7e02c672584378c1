//! Forwarding to other servers. Each receives one copy of a message, with the queue groups that it should deliver to.

use crate::cluster::NO_CLUSTER;
use crate::connections::{
    is_blocked, push_without_header, traced_body, traced_line, Conn, LINK_PENDING_MAX, YIELD_BYTES,
};
use crate::monitoring::{Direction, Event};
use crate::protocol::errors::CloseReason;
use crate::protocol::oversized::Oversized;
use crate::protocol::publisher_header::without_stamp;
use crate::protocol::site_quota::without_quota;
use crate::protocol::{ConnKind, Message};
use crate::role_link::{overflow_bytes, LINK_BACKLOG_BYTES};
use crate::routing::ack_subject;
use crate::routing::dispatcher::{is_nearly_full, Dispatcher};
use crate::routing::forwarding_rules::can_forward;
use crate::settings::Settings;
use crate::subjects::reserved::is_delivery;
use crate::subjects::sublist::PeerTarget;

impl Dispatcher<'_> {
    /// Queues a message for a remote server, listing the queue groups selected for it. Returns false if it was skipped
    /// or dropped.
    #[inline]
    pub(super) fn forward<'q>(
        &mut self,
        message: &Message<'_>,
        prefix: &[u8],
        peer: &PeerTarget,
        queues: impl Iterator<Item = &'q [u8]> + Clone,
    ) -> bool {
        self.forward_frame::<false>(message, prefix, peer, queues)
    }

    /// `IS_FOR_SITE` says that the message has been checked, and has the subjects that an enrolled site gets.
    pub(super) fn forward_frame<'q, const IS_FOR_SITE: bool>(
        &mut self,
        message: &Message<'_>,
        prefix: &[u8],
        peer: &PeerTarget,
        queues: impl Iterator<Item = &'q [u8]> + Clone,
    ) -> bool {
        let Some(conn) = self.conns.get_mut(peer.conn) else { return false };
        if !IS_FOR_SITE && !can_forward(conn, message, peer, prefix) {
            return false;
        }
        if !IS_FOR_SITE && conn.is_enrolled_site() {
            return self.forward_to_site(message, prefix, peer, queues);
        }
        // A leafnode would close the connection on a message above its `max_payload`, which a stamp or a quota can cause.
        let peer_max = conn.admission.leaf.peer_payload_max;
        let likely_max = if peer_max > 0 { peer_max } else { conn.admission.payload_max };
        if message.body.len() as u64 > likely_max && conn.kind.is_leaf() {
            let block = message.parts().0;
            if let Some(headers) = without_quota(block).or_else(|| without_stamp(block)) {
                return self.forward_unstamped::<IS_FOR_SITE>(
                    message,
                    &headers,
                    prefix,
                    peer,
                    &queues.collect::<Vec<_>>(),
                );
            }
            if peer_max > 0 {
                return self.drop_oversized::<IS_FOR_SITE>(message, prefix, peer, &queues.collect::<Vec<_>>());
            }
        }
        let is_link = conn.kind.is_role_link();
        if is_link && conn.pending() > LINK_PENDING_MAX {
            let reason = "a message because the role is not reading";
            self.output.record_drop(self.events, message, conn.admission.cid, reason);
            return false;
        }
        let stripped = message.header_bytes.filter(|&bytes| bytes == 0 || !conn.admission.options.headers);
        // A leafnode message sent over a route or gateway carries its origin and always has a header size. Only a route
        // is told the name of the cluster.
        let support = conn.admission.origin_support;
        let origin = match self.leafnodes.cluster_name(message.cluster) {
            Some(cluster) if conn.kind.is_route() => support.clustered.then_some(cluster),
            _ if !conn.kind.is_route() && conn.kind != ConnKind::GatewayOut => None,
            _ => (support.unclustered && message.is_from_leafnode && !message.is_imported).then_some(NO_CLUSTER),
        };
        let start = origin.map(|origin| [b"LMSG ", origin, b" ", prefix.get(5..).unwrap_or(&[])].concat());
        let prefix = start.as_deref().unwrap_or(prefix);
        let reply_prefix = if peer.kind == ConnKind::GatewayOut { message.reply_prefix } else { &[] };
        // The peer would close the connection on a longer line. The verb in `prefix` makes up for the separators.
        let line_bytes = prefix.len() + reply_prefix.len() + message.reply.len() + message.sizes.len();
        let line_bytes = queues.clone().fold(line_bytes, |bytes, queue| bytes + queue.len() + 1);
        if !is_link && line_bytes > self.settings.peer_control_line_max() {
            let reason = "a message whose subjects and queue groups are too long for another server";
            self.output.record_drop(self.events, message, conn.admission.cid, reason);
            return false;
        }
        self.output.ensure_buffer(&mut conn.out);
        if let Some(sub) = peer.only_sub.and_then(|sub| self.subs.get(sub)) {
            sub.target.encode().push_to(&mut conn.out);
        }
        if message.header_bytes.is_some() && stripped.is_none() && origin.is_none() {
            conn.out.push(b"H");
            conn.out.push(prefix.get(1..).unwrap_or(&[]));
        } else {
            conn.out.push(prefix);
        }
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
        self.output.add_unflushed(prefix.len() + message.copied_tail_bytes());
        conn.traffic.out_msgs += 1;
        conn.traffic.out_bytes += body_bytes as u64;
        if !is_link {
            self.outcome.out_msgs += 1;
            self.outcome.out_bytes += body_bytes as u64;
            self.outcome.routed_msgs += 1;
            self.outcome.routed_bytes += body_bytes as u64;
            self.server_traffic.count_sent(conn.kind, body_bytes as u64);
        }
        if !IS_FOR_SITE && conn.admission.permissions.is_some() {
            conn.grant_reply(ack_subject(message.reply), message.now_ns);
        }
        self.output.mark_dirty(conn, peer.conn);
        let pending_max = self.settings.pending_max;
        let pending = conn.pending();
        if pending > YIELD_BYTES.min(pending_max / 2) {
            let old = conn.backlog_pending + conn.in_flight;
            self.output.flush_if(pending - old.min(pending) > YIELD_BYTES.min(pending_max / 2));
            if is_blocked(conn) && is_delivery(message.reply) && message.from_kind != ConnKind::Internal {
                self.output.record_blocked_delivery(message, peer.conn);
                // A leafnode or another product's cluster must never be able to pause a whole stream.
                let may_pause = matches!(conn.kind, ConnKind::Route | ConnKind::Sibling) || conn.admission.natsfleet;
                if may_pause && message.from_kind == ConnKind::JetStream && pending > overflow_bytes(self.settings) {
                    self.jetstream.record_overflow(peer.conn);
                }
            }
            if is_link {
                if pending > LINK_BACKLOG_BYTES {
                    self.jetstream.record_backlog(peer.conn);
                    self.outcome.throttled = true;
                }
            } else if pending > LINK_PENDING_MAX.max(pending_max) {
                self.output.close_later(peer.conn, CloseReason::SlowConsumerPendingBytes);
            } else if is_nearly_full(pending, pending_max) {
                self.output.stall_if(!self.settings.no_stall);
            }
        }
        true
    }

    /// Drops a message that is too large for a leafnode. For a delivery, forwards a notice in its place.
    #[cold]
    fn drop_oversized<const IS_FOR_SITE: bool>(
        &mut self,
        message: &Message<'_>,
        prefix: &[u8],
        peer: &PeerTarget,
        queues: &[&[u8]],
    ) -> bool {
        let Some(admission) = self.conns.get(peer.conn).map(|conn| &conn.admission) else { return false };
        let (bytes, bytes_max) = (message.body.len() as u64, admission.leaf.peer_payload_max);
        let reason = format!("a message of {bytes} bytes for a leafnode whose max_payload is {bytes_max}");
        self.output.record_drop(self.events, message, admission.cid, &reason);
        if !is_delivery(message.reply) {
            return false;
        }
        if admission.options.headers {
            let (block, mut tail) = (Oversized { reply: message.reply, bytes, bytes_max }.encode(), Vec::new());
            let notice = Message { reply: b"", ..*message }.with_body(Some(block.len()), &block, &mut tail);
            self.forward_frame::<IS_FOR_SITE>(&notice, prefix, peer, queues.iter().copied());
        }
        // A consumer would repeat a delivery without a receiver at once, and for ever.
        true
    }

    #[cold]
    fn forward_unstamped<const IS_FOR_SITE: bool>(
        &mut self,
        message: &Message<'_>,
        headers: &[u8],
        prefix: &[u8],
        peer: &PeerTarget,
        queues: &[&[u8]],
    ) -> bool {
        message.with_headers(headers, |message| {
            self.forward_frame::<IS_FOR_SITE>(message, prefix, peer, queues.iter().copied())
        })
    }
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
    Event::ProtocolTrace {
        cid: conn.admission.cid,
        direction: Direction::Out,
        line: traced_line(line),
        body: traced_body(settings, headers, body),
    }
}
