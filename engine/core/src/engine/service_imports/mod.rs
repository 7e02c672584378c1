//! Delivery across accounts through service imports.
//!
//! A service import is applied after local delivery. The request is published in the exporting account with a generated
//! reply subject, and responses are mapped back. Permissions are checked on the client's own subjects, before any
//! import applies.

use std::sync::Arc;

use crate::engine::rights::Verdict;
use crate::engine::Engine;
use crate::imports::{push_batch_reply, push_request_info};
use crate::imports::{
    request_info_json, sample_request, with_request_info, Imports, LatencySample, Outcome, PendingResponse,
    RequestInfo, ResponseId, ResponseType, ServiceImport, ServiceImportSpec,
};
use crate::monitoring::{Event, Responder};
use crate::protocol::client::Publish;
use crate::protocol::confined_header::is_confined;
use crate::protocol::publisher_header::stamp_bytes;
use crate::protocol::trace_headers::{with_destination, with_trace_disabled, DISABLED};
use crate::protocol::{ConnKind, GatewayReply, Message};
use crate::rights::stores_pulled;
use crate::routing::report_latency;
use crate::subjects::reserved::{is_delivery, is_pull, may_be_stream_output};

/// Lifetime of the reply subject of a response that itself expects a reply.
const RESPONSE_REPLY_TTL_NS: u64 = 120_000_000_000;

/// How long other servers can send trace events back through an import.
const TRACE_RETURN_TTL_NS: u64 = 30_000_000_000;

/// A reply subject in the exporting account that leads to the trace destination in the importing one.
struct TraceReturn {
    id: ResponseId,
    outer_destination: Box<[u8]>,
}

/// The original requester, as described in `Nats-Request-Info`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Requester {
    pub account: u32,
    /// Include the client's details.
    pub share_client: bool,
    /// Include the server ID.
    share_server: bool,
}

/// A message rewritten for delivery in a given account.
struct AccountMessage<'a> {
    account: u32,
    subject: &'a [u8],
    reply: &'a [u8],
    header_bytes: Option<usize>,
    body: &'a [u8],
}

impl Engine {
    /// Forwards a message through the matching service imports. Returns the number of receivers.
    pub(super) fn apply_service_imports(&mut self, message: &Message<'_>, matched: u32) -> u64 {
        let requester = Requester { account: message.account, share_client: false, share_server: false };
        self.services.begin();
        self.apply_service_imports_as(message, matched, requester, None)
    }

    fn apply_service_imports_as(
        &mut self,
        message: &Message<'_>,
        matched: u32,
        requester: Requester,
        via: Option<u32>,
    ) -> u64 {
        let Some(account) = self.accounts.get(message.account) else { return 0 };
        let Some(imported) = &account.imported else { return 0 };
        let imports = Arc::clone(&imported.imports);
        let Some(services) = account.match_cache.get(matched).map(|matched| matched.services.clone()) else { return 0 };
        services.into_iter().map(|at| self.apply_service_import(message, &imports, at, requester, via)).sum()
    }

    fn apply_service_import(
        &mut self,
        message: &Message<'_>,
        imports: &Imports,
        at: u32,
        requester: Requester,
        via: Option<u32>,
    ) -> u64 {
        let Some(service) = imports.services.get(at as usize) else { return 0 };
        let exporter = service.spec.exporter;
        let mut remote = Vec::new();
        service.write_remote_subject(message.subject, &mut remote);
        match self.judge_import(message, requester.account, exporter, &remote) {
            Verdict::Allowed => self.export_request(message, imports, (service, remote), requester, via),
            Verdict::Confined(headers) => message.with_headers(&headers, |message| {
                self.export_request(message, imports, (service, remote), requester, via)
            }),
            // The sender has been told why, so it must not also get "no responders".
            Verdict::Refused => 1,
        }
    }

    /// Publishes a request on the subject `remote` of the account that exports `service`.
    fn export_request(
        &mut self,
        message: &Message<'_>,
        imports: &Imports,
        (service, remote): (&ServiceImport, Vec<u8>),
        requester: Requester,
        via: Option<u32>,
    ) -> u64 {
        let exporter = service.spec.exporter;
        let Some(remote) = self.accounts.map_subject(&mut self.rng, exporter, remote) else { return 0 };
        if !self.services.enter() {
            return 0;
        }
        let traced = self.tracing.as_ref().is_some_and(|tracing| !tracing.is_passive);
        if let Some(tracing) = &mut self.tracing {
            tracing.record_service_import(exporter, message.subject, &remote);
        }
        // Unless the export allows tracing, the trace stops here and a trace-only message is not forwarded.
        let hidden = if service.spec.allow_trace { None } else { self.tracing.take() };
        let trace_only = [&hidden, &self.tracing].into_iter().flatten().any(|tracing| tracing.trace_only);
        if trace_only && hidden.is_some() {
            self.tracing = hidden;
            self.services.leave();
            return 0;
        }
        let share = via.is_none() && service.spec.share;
        let requester = Requester {
            account: requester.account,
            share_client: requester.share_client || share,
            share_server: requester.share_server || (via.is_some() && service.spec.share),
        };
        let mut line = Vec::new();
        self.push_request_info(message.from, imports, requester, via, &mut line);
        push_batch_reply(
            &mut line,
            message.reply,
            message.body.get(..message.header_bytes.unwrap_or(0)).unwrap_or(&[]),
        );
        let mut body = Vec::new();
        let mut header_bytes = with_request_info(message.header_bytes.unwrap_or(0), message.body, &line, &mut body);
        let trace_return = self.open_trace_return(message, &service.spec);
        if traced {
            // The trace destination belongs to the requester's account; other servers must not publish to it in the
            // exporter's.
            let destination = self.tracing.as_ref().map_or(DISABLED, |tracing| &tracing.destination);
            header_bytes = redirect_trace(&mut body, header_bytes, destination);
        }
        if trace_only {
            let imported_message = AccountMessage {
                account: exporter,
                subject: &remote,
                reply: &[],
                header_bytes: Some(header_bytes),
                body: &body,
            };
            let delivered = self.deliver_in_account(message, &imported_message, Some((requester, message.account)));
            self.services.leave();
            self.close_trace_return(trace_return);
            return delivered;
        }
        let sample = self.start_latency_sample(message, &service.spec, &line);
        if let Some(sample) = sample.clone().filter(|_| message.reply.is_empty()) {
            report_latency(&mut self.conns, exporter, sample, Outcome::NoReply, None, message.now_ns);
        }
        let open = self.register_service_reply(
            message,
            PendingResponse {
                responder_account: exporter,
                account: message.account,
                reply: message.reply.into(),
                response_type: service.spec.response_type,
                threshold_ns: service.spec.threshold_ns,
                import: Some(service.spec.clone()),
                sample,
                is_confined_pull: is_pull(&remote) && is_confined(message.parts().0),
            },
        );
        let reply = open.as_ref().map_or(message.reply, |(_, subject)| subject);
        let imported_message = AccountMessage {
            account: exporter,
            subject: &remote,
            reply,
            header_bytes: Some(header_bytes),
            body: &body,
        };
        let delivered = self.deliver_in_account(message, &imported_message, Some((requester, message.account)));
        self.services.leave();
        self.close_trace_return(trace_return);
        self.tracing = hidden.or(self.tracing.take());
        if let (0, Some((id, _))) = (delivered, open) {
            let closed = self.services.responses.close(id);
            if let Some(sample) = closed.and_then(|response| response.sample) {
                report_latency(&mut self.conns, exporter, sample, Outcome::NoResponders, None, message.now_ns);
            }
        }
        delivered
    }

    /// If the trace continues into the exporting account, gives it a destination there.
    fn open_trace_return(&mut self, message: &Message<'_>, import: &ServiceImportSpec) -> Option<TraceReturn> {
        let response = PendingResponse {
            is_confined_pull: false,
            reply: self.tracing.as_ref().filter(|tracing| !tracing.is_passive)?.destination.clone(),
            responder_account: import.exporter,
            account: message.account,
            response_type: ResponseType::Streamed,
            threshold_ns: TRACE_RETURN_TTL_NS,
            import: Some(import.clone()),
            sample: None,
        };
        let (id, subject) = self.open_response(response, message.now_ns);
        Some(TraceReturn { id, outer_destination: std::mem::replace(&mut self.tracing.as_mut()?.destination, subject) })
    }

    /// Restores the trace destination. The reply subject stays open if another server may use it.
    fn close_trace_return(&mut self, opened: Option<TraceReturn>) {
        let Some((opened, tracing)) = opened.zip(self.tracing.as_mut()) else { return };
        tracing.destination = opened.outer_destination;
        if !tracing.is_handed_on() {
            self.services.responses.close(opened.id);
        }
    }

    /// Starts a latency sample if the request is selected for tracking. `line` is its `Nats-Request-Info` header.
    fn start_latency_sample(
        &mut self,
        message: &Message<'_>,
        spec: &ServiceImportSpec,
        line: &[u8],
    ) -> Option<Box<LatencySample>> {
        // A latency report must not cause another one.
        let latency = spec.latency.as_ref().filter(|_| message.from_kind != ConnKind::Internal)?;
        let block = message.body.get(..message.header_bytes.unwrap_or(0)).unwrap_or(&[]);
        let header = sample_request(latency.sampling, self.rng.below(100), block)?;
        Some(Box::new(LatencySample {
            results: latency.results.as_slice().into(),
            reply: Box::default(),
            requestor: request_info_json(line).into(),
            requester_cid: message.from_cid,
            rtt_ns: self.conns.get(message.from).map_or(0, |conn| conn.rtt_ns),
            header: header.into(),
            started_ns: message.now_ns,
        }))
    }

    /// Allocates a `_R_.` reply subject. Returns `None` if the message has no reply subject or has a JetStream ack
    /// subject, which is not rewritten.
    fn register_service_reply(
        &mut self,
        message: &Message<'_>,
        response: PendingResponse,
    ) -> Option<(ResponseId, Box<[u8]>)> {
        if message.reply.is_empty() || is_delivery(message.reply) {
            return None;
        }
        Some(self.open_response(response, message.now_ns))
    }

    pub(super) fn open_response(&mut self, response: PendingResponse, now_ns: u64) -> (ResponseId, Box<[u8]>) {
        let opened = self.services.responses.open(response, now_ns);
        while let Some((account, prefix)) = self.services.responses.take_new_prefix() {
            self.advertise_service_replies(account, &prefix);
        }
        opened
    }

    fn push_request_info(
        &self,
        from: u32,
        imports: &Imports,
        requester: Requester,
        via: Option<u32>,
        line: &mut Vec<u8>,
    ) {
        let conn = self.conns.get(from);
        let origin = self.accounts.get(requester.account).and_then(|account| account.imported.as_ref());
        push_request_info(
            line,
            &RequestInfo {
                account: origin.map_or(&imports.name, |imported| &imported.imports.name),
                service: if via.is_some() { &imports.name } else { &[] },
                rtt_ns: conn.map_or(0, |conn| conn.rtt_ns),
                shared: conn.and_then(|conn| conn.admission.client_info.as_deref()).filter(|_| requester.share_client),
                server: if requester.share_server { &imports.server } else { &[] },
            },
        );
    }

    /// Delivers a message in the target account, then follows that account's imports.
    fn deliver_in_account(
        &mut self,
        message: &Message<'_>,
        to: &AccountMessage<'_>,
        requester: Option<(Requester, u32)>,
    ) -> u64 {
        let mut tail = Vec::new();
        let inner = Message {
            account: to.account,
            subject: to.subject,
            reply: to.reply,
            // The sender's queue group list does not apply in this account.
            queue_filter: None,
            is_imported: message.is_imported || to.account != message.account,
            // In another account the message is new to the leafnode that sent it.
            cluster: if to.account == message.account || message.from_kind == ConnKind::LeafHub {
                message.cluster
            } else {
                0
            },
            ..*message
        }
        .with_body(to.header_bytes, to.body, &mut tail);
        let matched = self.match_subject(to.account, to.subject);
        self.imported_by = requester.map(|(requester, _)| requester);
        let outer_origin = self.reads.origin;
        self.reads.origin = outer_origin.or(self.restricts_reads(message.account).then_some(message.account));
        let (mut delivered, has_services) = self.deliver(&inner, matched);
        self.imported_by = None;
        if self.services.responses.is_reply(to.account, to.subject) {
            delivered += self.forward_service_response(&inner);
        } else if has_services {
            delivered += match requester {
                Some((requester, via)) => self.apply_service_imports_as(&inner, matched, requester, Some(via)),
                None => self.apply_service_imports(&inner, matched),
            };
        }
        self.reads.origin = outer_origin;
        delivered
    }

    /// Publishes a client's response to an imported request. No error is sent if the request is no longer pending.
    pub(super) fn publish_service_response(&mut self, slot: u32, p: &Publish<'_>, subject: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let message = Message::from_publish(slot, conn, p, subject, now_ns);
        let local = AccountMessage {
            account: message.account,
            subject,
            reply: p.reply,
            header_bytes: p.header_bytes,
            body: p.body,
        };
        self.deliver_in_account(&message, &local, None);
    }

    /// Forwards a response to the requesting account. Returns the number of receivers.
    pub(super) fn forward_service_response(&mut self, message: &Message<'_>) -> u64 {
        // Traces do not follow responses into another account.
        let tracing = self.tracing.take();
        let trace_only = tracing.as_ref().is_some_and(|tracing| tracing.trace_only);
        let mut delivered = 0;
        self.services.begin();
        if !trace_only && self.services.enter() {
            delivered = match tracing.as_ref().filter(|tracing| !tracing.is_passive) {
                Some(_) => message.with_headers(&with_trace_disabled(message.parts().0), |message| {
                    self.deliver_to_requester(message)
                }),
                None => self.deliver_to_requester(message),
            };
            self.services.leave();
        }
        self.tracing = tracing;
        delivered
    }

    /// Describes the sender of a response if it is a local client.
    fn responder_of(&self, message: &Message<'_>) -> Option<Box<Responder>> {
        let conn = self.conns.get(message.from).filter(|conn| conn.kind == ConnKind::Client)?;
        Some(Box::new(Responder {
            cid: conn.admission.cid,
            metadata: conn.admission.metadata.clone(),
            rtt_ns: conn.rtt_ns,
        }))
    }

    /// Reports a message that answers a latency-tracked request from another server.
    #[cold]
    pub(super) fn report_remote_response(&mut self, message: &Message<'_>) {
        let reply = GatewayReply::parse(message.subject).map_or(message.subject, |routed| routed.reply);
        let Some(arrived_ns) = self.services.remote.take(message.account, reply) else { return };
        if let Some(responder) = self.responder_of(message) {
            let (account, elapsed_ns) = (message.account, message.now_ns.saturating_sub(arrived_ns));
            self.conns.emit(Event::RemoteRequestAnswered { account, reply: reply.into(), elapsed_ns, responder });
        }
    }

    fn deliver_to_requester(&mut self, message: &Message<'_>) -> u64 {
        let (account, now_ns) = (message.account, message.now_ns);
        // An empty response ends a streamed response, but an empty stored message must not end a pull request.
        let (block, payload) = message.parts();
        let is_only_stamped = payload.is_empty() && stamp_bytes(block) == block.len();
        let bytes = if is_only_stamped { 0 } else { message.body.len() } + usize::from(is_delivery(message.reply));
        let found = self.services.responses.match_response(account, message.subject, bytes, now_ns);
        let Some((id, mut response)) = found else { return 0 };
        if response.is_confined_pull
            && stores_pulled(&self.accounts, &self.subs, response.account, &response.reply, true)
        {
            return 0;
        }
        if let Some(mut sample) = response.sample.take() {
            sample.reply = message.subject.into();
            let responder = self.responder_of(message);
            report_latency(&mut self.conns, account, sample, Outcome::Responded, responder, now_ns);
        }
        let open = self.register_service_reply(
            message,
            PendingResponse {
                responder_account: response.account,
                account,
                reply: message.reply.into(),
                response_type: ResponseType::Singleton,
                threshold_ns: RESPONSE_REPLY_TTL_NS,
                import: None,
                sample: None,
                is_confined_pull: false,
            },
        );
        let to_requester = AccountMessage {
            account: response.account,
            subject: &response.reply,
            reply: open.as_ref().map_or(message.reply, |(_, subject)| subject),
            header_bytes: message.header_bytes,
            body: message.body,
        };
        // No other server has seen the response under this subject, so its way here must not limit its further hops.
        let from_kind = match message.from_kind {
            ConnKind::Route | ConnKind::Sibling | ConnKind::GatewayIn | ConnKind::LeafHub => ConnKind::Client,
            kind => kind,
        };
        // The responding server could not see the original reply subject, so apply the API restriction here.
        let message = Message { from_kind, is_stream_output: may_be_stream_output(message.reply), ..*message };
        let delivered = self.deliver_in_account(&message, &to_requester, None);
        // The client of an open pull may be reconnecting to another node.
        let is_pull_output = response.response_type == ResponseType::Streamed
            && (is_delivery(message.reply) || message.parts().0.starts_with(b"NATS/1.0 "));
        if delivered == 0 && !is_pull_output {
            self.services.responses.close(id);
            if let Some((id, _)) = open {
                self.services.responses.close(id);
            }
        }
        delivered
    }
}

/// Replaces the trace destination. Returns the new header length.
fn redirect_trace(body: &mut Vec<u8>, header_bytes: usize, destination: &[u8]) -> usize {
    let (block, payload) = body.split_at(header_bytes.min(body.len()));
    let block = with_destination(block, destination);
    *body = [&block, payload].concat();
    block.len()
}

#[cfg(test)]
mod tests;
