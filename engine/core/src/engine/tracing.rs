//! Starts and ends message traces (`Nats-Trace-Dest`, `traceparent`).
//!
//! A node publishes one event per traced message. The router at which the message enters decides whether to trace it.
//! On a role link, `CTL TRACE` precedes the message, and the other process answers with its steps in `CTL TRACED`. The
//! router's control plane merges these reports.
//!
//! A trace without a destination is passive: it is only exported as spans, and each node decides about it by itself.

use crate::accounts::TraceDestination;
use crate::connections::{is_reserved, Conn};
use crate::engine::Engine;
use crate::monitoring::{Event, RefusalCause, TraceIngress, TraceOrigin, Violation};
use crate::protocol::client::Publish;
use crate::protocol::requester_header::without_requester;
use crate::protocol::server::RoutedMessage;
use crate::protocol::trace_headers::{
    trace_percentile, with_destinations_masked, with_trace_disabled, Encoding, TraceHeaders,
};
use crate::protocol::ConnKind;
use crate::role_link::trace::{TraceContext, TraceControl};
use crate::routing::MessageTrace;
use crate::subjects::reserved::is_delivery;
use crate::subjects::subject;

/// The control plane encodes each trace, so a router starts at most this many passive ones in a second.
const EXPORTS_PER_SECOND_MAX: u32 = 500;

/// A message with trace headers, as it enters the node.
struct Arrival<'a> {
    account: u32,
    subject: &'a [u8],
    block: &'a [u8],
    bytes: usize,
    headers: TraceHeaders,
}

/// What to do with a message that has trace headers.
enum Decision {
    Trace,
    Deliver,
    /// Deliver it, and keep other servers from tracing it.
    Disable,
    /// Deliver it, and hide its ambiguous destination from other servers.
    Mask,
    Discard,
}

/// Returns false for a message from a server or role that is certainly not traced.
#[inline]
pub(super) fn may_be_traced(conn: &Conn, message: &RoutedMessage<'_>) -> bool {
    if conn.kind.is_role_link() {
        return conn.link_trace.as_ref().is_some_and(|trace| trace.is_announced);
    }
    message.header_bytes.is_some_and(|bytes| {
        !is_delivery(message.reply) && TraceHeaders::may_request_trace(message.body.get(..bytes).unwrap_or(&[]))
    })
}

impl Engine {
    /// Sets the subject for the traces of an account's messages with a sampled `traceparent`, and the percentage of
    /// them to trace.
    pub fn set_trace_destination(&mut self, account: u32, destination: Option<TraceDestination>) {
        if let Some(account) = self.accounts.get_mut(account) {
            account.trace = destination;
        }
    }

    /// Publishes a client's message that has trace headers.
    pub(super) fn publish_traced(
        &mut self,
        slot: u32,
        p: &Publish<'_>,
        headers: TraceHeaders,
        buffer: &[u8],
        now_ns: u64,
    ) {
        let Some(account) = self.conns.get(slot).map(|conn| conn.admission.account) else { return };
        let (block, payload) = p.body.split_at(p.header_bytes.unwrap_or(0).min(p.body.len()));
        let arrival = Arrival { account, subject: p.subject, block, bytes: p.body.len(), headers };
        match self.begin_trace(slot, arrival, now_ns) {
            Decision::Trace => {
                self.publish_uncached(slot, p, buffer, now_ns);
                self.end_trace();
            }
            Decision::Disable => {
                let block = with_trace_disabled(block);
                let body = [&block, payload].concat();
                // A leafnode would close its connection on a message that has outgrown the limit.
                if self.conns.get(slot).is_some_and(|conn| body.len() as u64 > conn.admission.payload_max) {
                    return self.publish_uncached(slot, p, buffer, now_ns);
                }
                let (header_bytes, sizes) = (Some(block.len()), format!("{} {}", block.len(), body.len()));
                let p = Publish { header_bytes, sizes: sizes.as_bytes(), body: &body, tail: None, ..*p };
                self.publish_uncached(slot, &p, buffer, now_ns);
            }
            Decision::Mask => {
                let body = with_destinations_masked(p.body, block.len());
                self.publish_uncached(slot, &Publish { body: &body, tail: None, ..*p }, buffer, now_ns);
            }
            Decision::Deliver => self.publish_uncached(slot, p, buffer, now_ns),
            Decision::Discard => {}
        }
    }

    /// Publishes a message for which [`may_be_traced`] holds.
    #[cold]
    pub(super) fn publish_traced_from_server(&mut self, slot: u32, p: &RoutedMessage<'_>, buffer: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        if conn.kind.is_role_link() {
            return self.continue_trace(slot, p, buffer, now_ns);
        }
        let is_leaf = conn.kind.is_leaf();
        let account =
            if is_leaf { Some(conn.admission.account) } else { self.conns.account_of(&self.accounts, slot, p.account) };
        let block = p.body.get(..p.header_bytes.unwrap_or(0)).unwrap_or(&[]);
        // Without a hop, the first server did not trace the message. A leafnode may just lack the account's destination.
        let mut masked = None;
        if let Some((account, headers)) = account.zip(TraceHeaders::scan(block)) {
            let is_continued = is_leaf || headers.hop.is_some() || headers.only || headers.ambiguous;
            let arrival = Arrival { account, subject: p.subject, block, bytes: p.body.len(), headers };
            let begin = if is_continued { Self::begin_trace } else { Self::begin_passive_trace };
            match begin(self, slot, arrival, now_ns) {
                Decision::Discard => return,
                Decision::Mask => masked = Some(with_destinations_masked(p.body, block.len())),
                Decision::Trace | Decision::Deliver | Decision::Disable => {}
            }
        }
        let masked = masked.as_deref().map(|body| RoutedMessage { body, tail: None, ..*p });
        let p = masked.as_ref().unwrap_or(p);
        if is_leaf {
            self.publish_from_leafnode(slot, p, buffer, now_ns);
        } else {
            self.publish_routed(slot, p, buffer, now_ns);
        }
        self.end_trace();
    }

    fn begin_trace(&mut self, slot: u32, arrival: Arrival<'_>, now_ns: u64) -> Decision {
        let Arrival { account, block, ref headers, .. } = arrival;
        if headers.ambiguous {
            return if headers.only { Decision::Discard } else { Decision::Mask };
        }
        let is_server = self.conns.get(slot).is_some_and(|conn| conn.kind.is_server());
        let explicit = headers.destination.clone().and_then(|range| block.get(range));
        let trace_only = headers.only && explicit.is_some();
        let untraced = |decision| if trace_only { Decision::Discard } else { decision };
        let destination: Box<[u8]> = match (explicit, self.accounts.get(account).and_then(|entry| entry.trace.as_ref()))
        {
            _ if headers.disabled => return Decision::Deliver,
            _ if headers.origin_account.is_some() => return untraced(Decision::Disable),
            (Some(destination), _) => destination.into(),
            (None, Some(trace)) if is_server || self.rng.below(100) < trace.sampling => trace.subject.as_slice().into(),
            (None, Some(_)) => return Decision::Disable,
            (None, None) => return self.begin_passive_trace(slot, arrival, now_ns),
        };
        // The destination becomes part of a control line on other connections.
        let name = self.accounts.get(account).map_or(&[][..], |entry| &entry.name);
        let fits = self.conns.fits_route_control_line([name, &destination, b""]);
        if !fits || !subject::is_valid_literal(&destination) || destination.iter().any(u8::is_ascii_whitespace) {
            return untraced(Decision::Deliver);
        }
        if !self.check_trace_destination(slot, account, &destination, now_ns) {
            return Decision::Discard;
        }
        let context = TraceContext { id: self.next_trace_id(now_ns), trace_only, is_passive: false };
        self.start_trace(slot, arrival, destination, context)
    }

    /// Traces a message for export, if its trace ID is in the configured sample.
    fn begin_passive_trace(&mut self, slot: u32, arrival: Arrival<'_>, now_ns: u64) -> Decision {
        let percentage = self.conns.settings().trace_export;
        if percentage == 0 || trace_percentile(arrival.block).is_none_or(|percentile| percentile >= percentage) {
            return Decision::Deliver;
        }
        let (second, (counted_second, count)) = (now_ns / 1_000_000_000, self.exports);
        self.exports = (second, if second == counted_second { count + 1 } else { 1 });
        if self.exports.1 > EXPORTS_PER_SECOND_MAX {
            self.conns.count_refusal_in(arrival.account, RefusalCause::TraceSkipped, b"");
            return Decision::Deliver;
        }
        let context = TraceContext { id: self.next_trace_id(now_ns), trace_only: false, is_passive: true };
        self.start_trace(slot, arrival, Box::default(), context)
    }

    /// Reports a consumer's delivery for export. Its ack subject, which names the consumer, stands for its subject.
    #[cold]
    pub(super) fn trace_delivery(&mut self, slot: u32, p: &RoutedMessage<'_>, now_ns: u64) {
        let block = p.body.get(..p.header_bytes.unwrap_or(0)).filter(|_| is_delivery(p.reply)).unwrap_or(&[]);
        let Some(headers) = TraceHeaders::scan(block) else { return };
        if let Some(account) = self.conns.account_of(&self.accounts, slot, p.account) {
            let arrival = Arrival { account, subject: p.reply, block, bytes: p.body.len(), headers };
            self.begin_passive_trace(slot, arrival, now_ns);
            self.end_trace();
        }
    }

    fn start_trace(
        &mut self,
        slot: u32,
        arrival: Arrival<'_>,
        destination: Box<[u8]>,
        context: TraceContext,
    ) -> Decision {
        let Arrival { account, subject, block, bytes, headers } = arrival;
        let Some(conn) = self.conns.get(slot) else { return Decision::Discard };
        let ingress = TraceIngress {
            conn: conn.traced(""),
            account,
            destination,
            subject: subject.into(),
            mapped: subject.into(),
            header: without_requester(block).map_or_else(|| block.into(), Into::into),
            bytes,
            gzip: headers.accept_encoding == Some(Encoding::Gzip),
        };
        let hop = headers.hop.filter(|_| conn.kind.is_server()).and_then(|range| block.get(range)).unwrap_or(&[]);
        self.tracing = Some(Box::new(MessageTrace::at_ingress(context, ingress, hop)));
        Decision::Trace
    }

    /// Returns whether the sender may publish to the destination, and reports it if not.
    fn check_trace_destination(&mut self, slot: u32, account: u32, destination: &[u8], now_ns: u64) -> bool {
        let Some(conn) = self.conns.get(slot).filter(|conn| conn.kind.is_server()) else {
            return self.conns.check_publish(slot, destination, now_ns);
        };
        let permissions = conn.admission.permissions.as_ref().filter(|_| conn.kind.is_leaf());
        let is_permitted = match permissions {
            Some(rules) => destination.starts_with(b"_R_.") || rules.can_publish(destination),
            None => self.sender(slot, account).is_some_and(|sender| sender.may_name(account, destination)),
        };
        let is_system = self.accounts.get(account).is_some_and(|account| account.system);
        let is_allowed = is_permitted && !is_reserved(destination, is_system);
        if !is_allowed {
            // No `-ERR`: one client's header must not close a connection that others share.
            self.conns.report_violation(slot, Violation::Publish, destination);
        }
        is_allowed
    }

    /// IDs follow the clock, so that a late report for a previous run of this process matches no trace.
    fn next_trace_id(&mut self, now_ns: u64) -> u64 {
        self.last_trace_id = now_ns.max(self.last_trace_id + 1);
        self.last_trace_id
    }

    fn end_trace(&mut self) {
        if let Some(tracing) = self.tracing.take() {
            self.conns.emit(tracing.into_event());
        }
    }

    /// Handles `CTL TRACE` and `CTL TRACED`.
    pub(super) fn handle_trace_control(&mut self, slot: u32, line: &[u8], now_ns: u64) {
        match (TraceControl::parse(line), self.conns.get_mut(slot)) {
            (Some(TraceControl::Announce(context)), Some(conn)) if conn.kind != ConnKind::JetStream => {
                conn.link_trace.get_or_insert_default().announce(context.id, context.trace_only, context.is_passive);
            }
            (Some(TraceControl::Report { id, steps }), _) => {
                self.conns.emit(Event::TraceReported { id, steps: steps.into() });
            }
            _ => self.conns.report_drop(slot, "an unknown control line", now_ns),
        }
    }

    /// Publishes a message that another process of this node is tracing.
    fn continue_trace(&mut self, slot: u32, p: &RoutedMessage<'_>, buffer: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let Some(mut link) = conn.link_trace.take() else { return };
        let origin = TraceOrigin::TracingRole { cid: conn.admission.cid, id: link.id };
        // A stream reports straight to the router, under the router's ID.
        let id = if self.router.is_jetstream_node() { link.id } else { self.next_trace_id(now_ns) };
        let context = TraceContext { id, trace_only: link.trace_only, is_passive: link.is_passive };
        self.tracing = Some(Box::new(MessageTrace::new(context, origin, link.hops)));
        self.publish_routed(slot, p, buffer, now_ns);
        let Some(tracing) = self.tracing.take() else { return };
        (link.is_announced, link.hops) = (false, tracing.hops());
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.link_trace = Some(link);
        }
        if !self.router.is_jetstream_node() {
            self.conns.emit(tracing.into_event());
        } else if !tracing.is_handed_on() {
            self.conns.send(slot, &TraceControl::Report { id, steps: b"[]" }.encode());
        }
    }
}
