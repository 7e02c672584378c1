//! The slow path for messages whose headers differ by receiver: traced messages, JetStream API requests, messages with
//! marks and the messages of accounts that restrict reads.

use crate::connections::{Conn, LINK_PENDING_MAX};
use crate::protocol::requester_header::{with_requester, SYSTEM_COPY};
use crate::protocol::trace_headers::{remove_header, set_header, with_trace_disabled, DESTINATION, HOP};
use crate::protocol::{ConnKind, Message};
use crate::role_link::api_interest::leads_to_node;
use crate::role_link::stream_input::{Record, KIND_BITS, PUBLISH, TRACED_PUBLISH};
use crate::role_link::trace::{TraceContext, TraceControl};
use crate::routing::dispatcher::restricted::{may_receive, with_reader};
use crate::routing::dispatcher::{delivered_subject, Dispatcher};
use crate::routing::forwarding_rules::{can_forward, is_permitted};
use crate::routing::MessageTrace;
use crate::subjects::sublist::{MatchResult, PeerTarget, Target};

pub(super) const NO_ECHO: &str = "Not delivered because of no echo";
pub(super) const SUBSCRIPTION_DENIES: &str = "Not delivered because subscription denies this subject";
pub(super) const CLIENT_CLOSED: &str = "Not delivered because client is closed";
const PUBLISH_DENIED: &str = "Not delivered because publish denied for this subject";
const TRACE_ONLY_UNSUPPORTED: &str = "Not delivered because remote does not support message tracing";
const TRACE_UNSUPPORTED: &str =
    "Message delivered but remote does not support message tracing so no trace event generated from there";
const TOO_LARGE: &str = "Not traced further because the hop header would exceed the maximum payload";

/// How a traced message is sent to a peer.
struct TracedForward {
    headers: Vec<u8>,
    /// Set if the peer is a role that must report.
    context: Option<TraceContext>,
}

impl Dispatcher<'_> {
    /// Like `forward`, but adds the requester's identity and continues the trace.
    #[cold]
    pub(super) fn forward_annotated<'q>(
        &mut self,
        message: &Message<'_>,
        prefix: &[u8],
        peer: &PeerTarget,
        queues: impl Iterator<Item = &'q [u8]> + Clone,
    ) -> bool {
        let Some(conn) = self.conns.get_mut(peer.conn) else { return false };
        if let Some(tracing) =
            self.tracing.as_mut().filter(|_| peer.conn != message.from && !is_permitted(conn, prefix))
        {
            tracing.record_forward(conn, b"", PUBLISH_DENIED);
        }
        let may_execute = conn.kind == ConnKind::JetStream || !conn.identifies_requesters();
        if !can_forward(conn, message, peer, prefix) || (self.requester == Some(SYSTEM_COPY) && may_execute) {
            return false;
        }
        if conn.kind.is_role_link() && conn.pending() > LINK_PENDING_MAX {
            // This drops the message and logs it.
            return self.forward(message, prefix, peer, queues);
        }
        if conn.kind == ConnKind::JetStream && self.marks.is_some_and(|marks| marks.skips_link) {
            return true;
        }
        let is_same_subject = arguments(prefix).next_back() == Some(message.subject);
        if is_same_subject && leads_to_node(conn.kind) && self.marks.is_some_and(|marks| marks.skips_nodes) {
            return false;
        }
        let queues = queues.map(|queue| -> &[u8] { queue }).chain(self.marks.and_then(|marks| marks.listed_for(conn)));
        let mut headers = message.parts().0.to_vec();
        if self.check.as_deref_mut().is_some_and(|check| !may_receive(check, peer.conn, conn)) {
            self.outcome.is_withheld = true;
            return false;
        }
        if let Some(tracing) = self.tracing {
            let Some(traced) = trace_forward(tracing, conn, message, prefix) else { return true };
            if let Some(context) = traced.context {
                self.output.ensure_buffer(&mut conn.out);
                conn.out.push(&TraceControl::Announce(context).encode());
            }
            headers = traced.headers;
        }
        if let Some(reader) = self.check.as_ref().and_then(|check| check.reader.as_deref()) {
            let Some(with_reader) = with_reader(reader, conn, is_same_subject, &headers, message.parts().1) else {
                return false;
            };
            headers = with_reader;
        }
        // Under another subject, the request is only data for a stream that imports it.
        let is_request = conn.identifies_requesters() && is_same_subject;
        if let Some(requester) = self.requester.filter(|_| is_request) {
            let identified = with_requester(&headers, requester);
            // The peer would close the connection on a message that has outgrown the limit.
            if (identified.len() + message.parts().1.len()) as u64 <= conn.admission.payload_max {
                headers = identified;
            } else if requester == SYSTEM_COPY {
                return false;
            }
        }
        if headers == message.parts().0 {
            return self.forward(message, prefix, peer, queues);
        }
        message.with_headers(&headers, |message| self.forward(message, prefix, peer, queues))
    }

    /// Records why a subscription does not get the message, if it is traced. Returns false.
    pub(super) fn skip(&mut self, message: &Message<'_>, matched: &MatchResult, target: &Target, reason: &str) -> bool {
        if let Some(tracing) = self.tracing {
            if let Some((conn, sub)) = self.conns.get(target.conn).zip(self.subs.get(target.sub)) {
                tracing.record_egress(conn, sub, message.subject, delivered_subject(matched, target, sub), reason);
            }
        }
        false
    }

    /// Queues a traced message for the stream worker. The first stream that stores its subject reports on it.
    #[cold]
    pub(super) fn enqueue_traced(&mut self, account: u32, record: &Record<'_>) {
        let Some(tracing) = self.tracing else { return };
        if record.tag & ((1 << KIND_BITS) - 1) == PUBLISH && !tracing.is_handed_on() {
            let payload = tracing.await_report().attach(record.payload);
            self.router.enqueue(account, &Record { tag: record.tag | TRACED_PUBLISH, payload: &payload, ..*record });
        } else if !tracing.trace_only {
            self.router.enqueue(account, record);
        }
    }
}

/// Returns the account, if the connection names it, and the subject of a frame prefix.
fn arguments(prefix: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    prefix.get(b"RMSG ".len()..prefix.len().saturating_sub(1)).unwrap_or(&[]).split(|&byte| byte == b' ')
}

/// Records the step to a peer. Returns `None` if the message must not be sent.
fn trace_forward(
    tracing: &mut MessageTrace,
    conn: &Conn,
    message: &Message<'_>,
    prefix: &[u8],
) -> Option<TracedForward> {
    let (block, payload) = message.parts();
    let (trace_only, is_passive) = (tracing.trace_only, tracing.is_passive);
    let fits = |headers: &Vec<u8>| (headers.len() + payload.len()) as u64 <= conn.admission.payload_max;
    let untraced = || {
        let disabled = || Some(with_trace_disabled(block)).filter(fits).unwrap_or_else(|| without_destination(block));
        let headers = if is_passive { block.to_vec() } else { disabled() };
        (!trace_only).then_some(TracedForward { headers, context: None })
    };
    let importer = match conn.kind {
        ConnKind::JetStream => arguments(prefix).next().and_then(|name| tracing.importer_named(name)),
        kind => kind.is_leaf().then_some(conn.admission.account),
    };
    if let Some(importer) = importer.filter(|&importer| importer != message.account) {
        let to = arguments(prefix).next_back().unwrap_or_default();
        if tracing.record_stream_export(importer, message.subject, to, to).is_none() {
            return untraced();
        }
        if conn.kind.is_leaf() {
            // The leafnode would publish its event in the importing account.
            tracing.record_forward(conn, b"", "");
            return untraced();
        }
    }
    if conn.kind.is_role_link() {
        // A stored message must not be traced again on delivery.
        let is_stored = conn.kind == ConnKind::JetStream && !trace_only && !is_passive;
        let headers = if is_stored { with_trace_disabled(block) } else { block.to_vec() };
        return Some(TracedForward { headers, context: Some(tracing.await_report()) });
    }
    if is_passive {
        tracing.record_forward(conn, b"", "");
        return untraced();
    }
    if !conn.supports_tracing() {
        tracing.record_forward(conn, b"", if trace_only { TRACE_ONLY_UNSUPPORTED } else { TRACE_UNSUPPORTED });
        return untraced();
    }
    let (hop, mut headers) = (tracing.next_hop(), Vec::new());
    set_header(block, HOP, &hop, &mut headers);
    if !fits(&headers) {
        tracing.record_forward(conn, b"", TOO_LARGE);
        return untraced();
    }
    tracing.record_forward(conn, &hop, "");
    Some(TracedForward { headers, context: None })
}

fn without_destination(block: &[u8]) -> Vec<u8> {
    let mut rest = Vec::new();
    remove_header(block, DESTINATION, &mut rest);
    rest
}
