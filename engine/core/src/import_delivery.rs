//! Delivery across accounts through stream and service imports.
//!
//! Stream imports add no per-message work: the importers' subscriptions are part of the exporter's cached match
//! results, which are invalidated when that interest changes. A service import is applied after local delivery. The
//! request is published in the exporting account with a generated reply subject, and responses are mapped back.
//!
//! Permissions are checked on the client's own subjects, before any import applies. One publish passes through at most
//! [`IMPORT_HOPS_MAX`] imports in total, nested at most [`IMPORT_DEPTH_MAX`] deep.

use std::sync::Arc;

use crate::account::InstalledImports;
use crate::conn::ConnKind;
use crate::engine::Engine;
use crate::event::{Event, Responder};
use crate::imports::{
    push_request_info, request_info_json, sample_request, with_request_info, Imports, LatencySample, Outcome,
    PendingResponse, RequestInfo, ResponseId, ResponseTable, ResponseType, ServiceImportSpec,
};
use crate::mapping::Mapped;
use crate::message::{push_tail, Message};
use crate::protocol::client::Publish;
use crate::reserved::{is_delivery, may_be_stream_output, SubjectScope};
use crate::slab::Slab;
use crate::subject;
use crate::sublist::{MatchResult, Sublist};
use crate::trace_headers::{set_header, DESTINATION, DISABLED};

/// Maximum length of an import chain.
const IMPORT_DEPTH_MAX: u32 = 32;
/// Maximum number of imports traversed by all copies of one message.
const IMPORT_HOPS_MAX: u32 = 1024;
/// Lifetime of the reply subject of a response that itself expects a reply.
const RESPONSE_REPLY_TTL_NS: u64 = 120_000_000_000;

/// Engine-wide import state.
#[derive(Debug)]
pub(crate) struct ImportState {
    /// Stream imports, as the importing account and an index into its imports.
    streams: Slab<(u32, u32)>,
    pub responses: ResponseTable,
    /// Import nesting depth of the current message.
    depth: u32,
    hops_left: u32,
}

impl ImportState {
    pub fn new(seed: u64) -> Self {
        Self { streams: Slab::default(), responses: ResponseTable::new(seed), depth: 0, hops_left: IMPORT_HOPS_MAX }
    }

    /// Resets the hop budget unless the message is already inside an import.
    fn begin(&mut self) {
        if self.depth == 0 {
            self.hops_left = IMPORT_HOPS_MAX;
        }
    }

    /// Enters an import. Returns false if a limit has been reached.
    fn enter(&mut self) -> bool {
        if self.depth >= IMPORT_DEPTH_MAX || self.hops_left == 0 {
            return false;
        }
        self.depth += 1;
        self.hops_left -= 1;
        true
    }

    fn leave(&mut self) {
        self.depth -= 1;
    }
}

/// The original requester, as described in `Nats-Request-Info`.
#[derive(Clone, Copy)]
struct Requester {
    account: u32,
    /// Include the client's details.
    share_client: bool,
    /// Include the server ID.
    share_server: bool,
}

impl Engine {
    /// Atomically replaces the imports of the given accounts, installing any unknown accounts.
    pub fn install_imports(&mut self, changes: Vec<(u32, Arc<Imports>)>) {
        let exporters = changes.iter().flat_map(|(_, imports)| imports.exporters());
        let max_id = exporters.chain(changes.iter().map(|(account, _)| *account)).max();
        if let Some(last) = max_id.filter(|&last| last as usize >= self.accounts.len()) {
            self.install_account(last, None);
        }
        let changed: Vec<u32> = changes.iter().map(|(account, _)| *account).filter(|_| self.settings.routes).collect();
        for &account in &changed {
            self.recount_imported_interest(account, false);
        }
        for (account, _) in &changes {
            self.remove_imports(*account);
        }
        for (account, imports) in changes {
            self.imports.responses.retain_imports(account, |via| imports.has_service(via));
            if !imports.is_empty() {
                self.add_imports(account, imports);
            }
        }
        for account in changed {
            self.recount_imported_interest(account, true);
        }
        self.resync_all_leafnodes();
        self.jetstream.recheck_all_watches();
    }

    fn remove_imports(&mut self, account_id: u32) {
        let Some(account) = self.accounts.get_mut(account_id as usize) else { return };
        account.match_cache.reset();
        let Some(imported) = account.imported.take() else { return };
        let mut positions = imported.streams;
        for (at, stream) in imported.imports.streams.iter().enumerate() {
            let Some(&(id, position)) = positions.get(at) else { break };
            self.imports.streams.remove(id);
            let Some(exporter) = self.accounts.get_mut(stream.exporter as usize) else { continue };
            exporter.match_cache.reset();
            let Some(importers) = &mut exporter.importers else { continue };
            let moved = importers.remove(&stream.remote, position);
            if importers.is_empty() {
                exporter.importers = None;
            }
            let moved = moved.and_then(|moved| self.imports.streams.get(moved)).copied();
            let Some((importer, moved_at)) = moved else { continue };
            let others = self.accounts.get_mut(importer as usize).and_then(|account| account.imported.as_mut());
            let importer_positions =
                if importer == account_id { Some(&mut positions) } else { others.map(|o| &mut o.streams) };
            if let Some(entry) = importer_positions.and_then(|streams| streams.get_mut(moved_at as usize)) {
                entry.1 = position;
            }
        }
    }

    fn add_imports(&mut self, account_id: u32, imports: Arc<Imports>) {
        let seed = self.rng.next_u64();
        let mut imported = Box::new(InstalledImports {
            imports: Arc::clone(&imports),
            streams: Vec::new(),
            services: Sublist::new(seed),
        });
        for (service, at) in imports.services.iter().zip(0..) {
            imported.services.insert(&service.local, at);
        }
        let mut streams = Vec::new();
        for (stream, at) in imports.streams.iter().zip(0..) {
            let Some(exporter) = self.accounts.get_mut(stream.exporter as usize) else { continue };
            exporter.match_cache.reset();
            let importers = exporter.importers.get_or_insert_with(|| Box::new(Sublist::new(seed)));
            let id = self.imports.streams.insert((account_id, at));
            streams.push((id, importers.insert(&stream.remote, id)));
        }
        imported.streams = streams;
        if let Some(account) = self.accounts.get_mut(account_id as usize) {
            account.match_cache.reset();
            account.imported = Some(imported);
        }
    }

    /// Invalidates the exporters' cached matches after interest changes in an account with stream imports.
    pub(crate) fn invalidate_exporter_matches(&mut self, account_id: u32, changed: &[u8]) {
        let Some(account) = self.accounts.get(account_id as usize) else { return };
        let Some(imports) = account.imported.as_ref().map(|imported| Arc::clone(&imported.imports)) else { return };
        for stream in &imports.streams {
            if !subject::overlap(&stream.local, changed) {
                continue;
            }
            let Some(exporter) = self.accounts.get_mut(stream.exporter as usize) else { continue };
            if subject::has_wildcard(changed) {
                exporter.match_cache.invalidate_all();
            } else {
                let mut remote = Vec::new();
                stream.to_remote.apply(changed, &mut |_| 0, &mut remote);
                exporter.match_cache.invalidate(&remote);
            }
        }
    }

    /// Adds the account's matching service imports, and the subscribers of accounts that import the subject as a
    /// stream.
    pub(crate) fn add_import_targets(&self, account_id: u32, subject: &[u8], matched: &mut MatchResult) {
        let Some(account) = self.accounts.get(account_id as usize) else { return };
        if let Some(imported) = &account.imported {
            imported.services.for_each_match(subject, |found| matched.services.extend_from_slice(found));
        }
        self.for_each_importer(account_id, subject, |importer, local| {
            let Some(account) = self.accounts.get(importer as usize) else { return };
            let scope = account.subject_scope(local);
            if scope.is_internal() {
                return;
            }
            self.add_local_targets(importer, local, matched);
            if !account.leafnodes.is_empty() || self.jetstream.slot().is_some() {
                // A stream import lets an account watch API requests, not execute them.
                let receives =
                    |kind: ConnKind| kind.is_leaf() || (kind == ConnKind::JetStream && scope == SubjectScope::Open);
                self.add_peers(importer, local, matched, receives);
            }
        });
    }

    /// Calls `visit` with each account that imports `subject` as a stream, and with its local subject.
    pub(crate) fn for_each_importer(&self, account_id: u32, subject: &[u8], mut visit: impl FnMut(u32, &[u8])) {
        let Some(importers) = self.accounts.get(account_id as usize).and_then(|a| a.importers.as_ref()) else { return };
        let mut local = Vec::new();
        importers.for_each_match(subject, |found| {
            for (importer, at) in found.iter().filter_map(|&id| self.imports.streams.get(id)).copied() {
                let imported = self.accounts.get(importer as usize).and_then(|account| account.imported.as_ref());
                let Some(stream) = imported.and_then(|i| i.imports.streams.get(at as usize)) else { continue };
                stream.to_local.apply(subject, &mut |_| 0, &mut local);
                visit(importer, &local);
            }
        });
    }

    /// Forwards a message through the matching service imports. Returns the number of receivers.
    pub(crate) fn apply_service_imports(&mut self, message: &Message<'_>, matched: u32) -> u64 {
        let requester = Requester { account: message.account, share_client: false, share_server: false };
        self.imports.begin();
        self.apply_service_imports_as(message, matched, requester, None)
    }

    fn apply_service_imports_as(
        &mut self,
        message: &Message<'_>,
        matched: u32,
        requester: Requester,
        via: Option<u32>,
    ) -> u64 {
        let Some(account) = self.accounts.get(message.account as usize) else { return 0 };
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
        let Some(remote) = self.map_subject(exporter, remote) else { return 0 };
        if !self.imports.enter() {
            return 0;
        }
        let traced = self.tracing.is_some();
        if let Some(tracing) = &mut self.tracing {
            tracing.record_service_import(exporter, message.subject, &remote);
        }
        // Unless the export allows tracing, the trace stops here and a trace-only message is not forwarded.
        let hidden = if service.spec.allow_trace { None } else { self.tracing.take() };
        let trace_only = [&hidden, &self.tracing].into_iter().flatten().any(|tracing| tracing.trace_only);
        if trace_only && hidden.is_some() {
            self.tracing = hidden;
            self.imports.leave();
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
        let mut body = Vec::new();
        let mut header_bytes = with_request_info(message.header_bytes.unwrap_or(0), message.body, &line, &mut body);
        if traced {
            // The trace destination belongs to the requester's account; other servers must not publish to it in the
            // exporter's.
            header_bytes = disable_trace(&mut body, header_bytes);
        }
        if trace_only {
            let imported_message =
                AccountMessage { account: exporter, subject: &remote, reply: &[], header_bytes: None, body: &body };
            let delivered = self.deliver_in_account(message, &imported_message, Some((requester, message.account)));
            self.imports.leave();
            return delivered;
        }
        let sample = self.start_latency_sample(message, &service.spec, &line);
        if let Some(sample) = sample.clone().filter(|_| message.reply.is_empty()) {
            self.report_latency(exporter, sample, Outcome::NoReply, None, message.now_ns);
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
        self.imports.leave();
        self.tracing = hidden.or(self.tracing.take());
        if let (0, Some((id, _))) = (delivered, open) {
            let closed = self.imports.responses.close(id);
            if let Some(sample) = closed.and_then(|response| response.sample) {
                self.report_latency(exporter, sample, Outcome::NoResponders, None, message.now_ns);
            }
        }
        delivered
    }

    /// Starts a latency sample if the request is selected for tracking. `line` is its `Nats-Request-Info` header.
    fn start_latency_sample(
        &mut self,
        message: &Message<'_>,
        spec: &ServiceImportSpec,
        line: &[u8],
    ) -> Option<Box<LatencySample>> {
        let latency = spec.latency.as_ref()?;
        let block = message.body.get(..message.header_bytes.unwrap_or(0)).unwrap_or(&[]);
        let header = sample_request(latency.sampling, self.rng.below(100), block)?;
        Some(Box::new(LatencySample {
            results: latency.results.as_slice().into(),
            requestor: request_info_json(line).into(),
            requester_cid: message.from_cid,
            rtt_ns: self.conns.get(message.from).map_or(0, |conn| conn.rtt_ns),
            header: header.into(),
            started_ns: message.now_ns,
        }))
    }

    fn report_latency(
        &mut self,
        account: u32,
        sample: Box<LatencySample>,
        outcome: Outcome,
        responder: Option<Box<Responder>>,
        now_ns: u64,
    ) {
        let elapsed_ns = now_ns.saturating_sub(sample.started_ns);
        self.events.push(Event::ServiceLatency { account, outcome, sample, elapsed_ns, responder });
    }

    /// Reports latency-tracked requests that have timed out.
    pub(crate) fn report_expired_requests(&mut self, now_ns: u64) {
        while let Some(PendingResponse { responder_account: answered_in, sample, .. }) =
            self.imports.responses.take_expired(now_ns)
        {
            if let Some(sample) = sample {
                self.report_latency(answered_in, sample, Outcome::TimedOut, None, now_ns);
            }
        }
    }

    /// Reports the pending latency-tracked requests of a disconnected client.
    pub(crate) fn report_abandoned_requests(&mut self, cid: u64) {
        while let Some(PendingResponse { responder_account: answered_in, sample, .. }) =
            self.imports.responses.take_by_requester(cid)
        {
            if let Some(sample) = sample {
                let at_ns = sample.started_ns;
                self.report_latency(answered_in, sample, Outcome::RequesterGone, None, at_ns);
            }
        }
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
        let opened = self.imports.responses.open(response, message.now_ns);
        while let Some((account, prefix)) = self.imports.responses.take_new_prefix() {
            self.advertise_service_replies(account, &prefix);
        }
        Some(opened)
    }

    /// Applies the account's mappings. Returns `None` if they drop the message or the result has an empty token.
    pub(crate) fn map_subject(&mut self, account: u32, subject: Vec<u8>) -> Option<Vec<u8>> {
        let mappings = self.accounts.get(account as usize)?.mappings.clone();
        let mut mapped = Vec::new();
        let roll = self.rng.below(100);
        let rng = &mut self.rng;
        let outcome = mappings.map(|m| m.apply(&subject, roll, &mut |bound| rng.below(bound), &mut mapped));
        let subject = match outcome {
            Some(Mapped::Dropped) => return None,
            Some(Mapped::Rewritten) => mapped,
            Some(Mapped::Unchanged) | None => subject,
        };
        subject::has_no_empty_token(&subject).then_some(subject)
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
        let origin = self.accounts.get(requester.account as usize).and_then(|account| account.imported.as_ref());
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
        let sizes = match to.header_bytes {
            Some(bytes) => format!("{bytes} {}", to.body.len()),
            None => to.body.len().to_string(),
        };
        let mut tail = Vec::with_capacity(to.reply.len() + sizes.len() + to.body.len() + 5);
        push_tail(&mut tail, to.reply, sizes.as_bytes(), to.body);
        let inner = Message {
            account: to.account,
            subject: to.subject,
            reply: to.reply,
            header_bytes: to.header_bytes,
            sizes: sizes.as_bytes(),
            body: to.body,
            tail: &tail,
            borrow_at: None,
            // The sender's queue group list does not apply in this account.
            queue_filter: None,
            ..*message
        };
        let matched = self.match_subject(to.account, to.subject);
        let (mut delivered, has_services) = self.deliver(&inner, matched);
        if self.imports.responses.is_reply(to.account, to.subject) {
            delivered += self.forward_service_response(&inner);
        } else if has_services {
            delivered += match requester {
                Some((requester, via)) => self.apply_service_imports_as(&inner, matched, requester, Some(via)),
                None => self.apply_service_imports(&inner, matched),
            };
        }
        delivered
    }

    /// Publishes a client's response to an imported request. No error is sent if the request is no longer pending.
    pub(crate) fn publish_service_response(&mut self, slot: u32, p: &Publish<'_>, subject: &[u8], now_ns: u64) {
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
    pub(crate) fn forward_service_response(&mut self, message: &Message<'_>) -> u64 {
        // Traces do not follow responses into another account.
        let tracing = self.tracing.take();
        let trace_only = tracing.as_ref().is_some_and(|tracing| tracing.trace_only);
        let mut delivered = 0;
        self.imports.begin();
        if !trace_only && self.imports.enter() {
            delivered = self.deliver_to_requester(message);
            self.imports.leave();
        }
        self.tracing = tracing;
        delivered
    }

    fn deliver_to_requester(&mut self, message: &Message<'_>) -> u64 {
        let (account, now_ns) = (message.account, message.now_ns);
        // An empty response ends a streamed response, but an empty stored message must not end a pull request.
        let bytes = message.body.len() + usize::from(is_delivery(message.reply));
        let found = self.imports.responses.match_response(account, message.subject, bytes, now_ns);
        let Some((id, mut response)) = found else { return 0 };
        if let Some(sample) = response.sample.take() {
            let conn = self.conns.get(message.from).filter(|conn| conn.kind == ConnKind::Client);
            let responder = conn.map(|conn| {
                let metadata = conn.admission.metadata.clone();
                Box::new(Responder { cid: conn.admission.cid, metadata, rtt_ns: conn.rtt_ns })
            });
            self.report_latency(account, sample, Outcome::Responded, responder, now_ns);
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
            },
        );
        let to_requester = AccountMessage {
            account: response.account,
            subject: &response.reply,
            reply: open.as_ref().map_or(message.reply, |(_, subject)| subject),
            header_bytes: message.header_bytes,
            body: message.body,
        };
        // The responding server could not see the original reply subject, so apply the API restriction here.
        let message = Message { is_stream_output: may_be_stream_output(message.reply), ..*message };
        let delivered = self.deliver_in_account(&message, &to_requester, None);
        if delivered == 0 {
            self.imports.responses.close(id);
            if let Some((id, _)) = open {
                self.imports.responses.close(id);
            }
        }
        delivered
    }
}

/// Rewrites the headers to disable tracing. Returns the new header length.
fn disable_trace(body: &mut Vec<u8>, header_bytes: usize) -> usize {
    let (block, payload) = body.split_at(header_bytes.min(body.len()));
    let mut ended = Vec::with_capacity(body.len() + 32);
    set_header(block, DESTINATION, DISABLED, &mut ended);
    let length = ended.len();
    ended.extend_from_slice(payload);
    *body = ended;
    length
}

/// A message rewritten for delivery in a given account.
struct AccountMessage<'a> {
    account: u32,
    subject: &'a [u8],
    reply: &'a [u8],
    header_bytes: Option<usize>,
    body: &'a [u8],
}
