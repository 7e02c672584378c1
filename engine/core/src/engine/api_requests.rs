//! Identifies the client of a JetStream API request, and shows the request to the system account.

use serde_json::{Map, Value};

use crate::connections::{Conn, RequesterCache};
use crate::engine::Engine;
use crate::imports::{request_info_line, with_request_info};
use crate::protocol::requester_header::{find_requester, without_requester, SYSTEM_COPY};
use crate::protocol::trace_headers::with_trace_disabled;
use crate::protocol::{ConnKind, Message};
use crate::role_link::api_interest::LOCAL_API_PREFIX;

/// These requests carry stored messages, which the system account may not read.
const IMPORT_PREFIX: &[u8] = b"$JS.API.STREAM.IMPORT.";

/// This node, as named in the identity of its clients.
#[derive(Debug, Clone, Default)]
pub struct LocalServer {
    /// Server name.
    pub name: String,
    /// Cluster name, or empty.
    pub cluster: String,
    /// ID of the system account.
    pub system_account: Option<u32>,
}

impl Engine {
    /// Replaces the description of this node.
    pub fn set_local_server(&mut self, server: LocalServer) {
        (self.server, self.requesters) = (server, RequesterCache::default());
    }

    /// Like `dispatch`, for a request that is audited.
    #[cold]
    pub(super) fn dispatch_api_request(
        &mut self,
        local: &Message<'_>,
        message: &Message<'_>,
        matched: u32,
    ) -> (u64, bool) {
        let Some(conn) = self.conns.get(message.from) else { return (0, false) };
        let block = message.parts().0;
        // Only a message that arrived under this subject keeps its queue list. The peer did not take a response or an
        // imported message for a request, so it left the client's headers in place.
        let was_checked = conn.identifies_requesters() && message.queue_filter.is_some();
        let relayed = find_requester(block).filter(|_| was_checked);
        let starts_here = relayed.is_none() && !is_relay(conn);
        let is_direct = conn.kind == ConnKind::Client && self.imported_by.is_none();
        let known = relayed.or_else(|| self.requesters.get(conn, message.account).filter(|_| is_direct));
        let is_new = is_direct && known.is_none();
        let requester = known.map_or_else(|| self.describe_requester(conn, message.account), <[u8]>::to_vec);
        if is_new {
            self.requesters.insert(conn, message.account, &requester);
        }
        let system = self.system_account_to_copy_to(message, matched).filter(|_| starts_here);
        let stripped = without_requester(block);
        let (receivers, has_services) = match &stripped {
            Some(headers) => local.with_headers(headers, |local| {
                message.with_headers(headers, |message| self.dispatch(local, message, matched, Some(&requester)))
            }),
            None => self.dispatch(local, message, matched, Some(&requester)),
        };
        if let Some(system) = system.filter(|_| receivers > 0) {
            self.copy_to_system_account(system, message, stripped.as_deref().unwrap_or(block), &requester);
        }
        let waiting = self.conns.get(message.from).filter(|_| is_direct && receivers > 0 && !message.reply.is_empty());
        if waiting.is_some_and(|conn| self.requesters.on_request(conn, message.now_ns)) {
            self.jetstream.await_responses(&mut self.conns, message.from);
        }
        (receivers, has_services)
    }

    /// Returns the `client` object for a request that `conn` made, directly or through imports, in `account`.
    fn describe_requester(&self, conn: &Conn, account: u32) -> Vec<u8> {
        let name = |id| self.accounts.get(id).map(|account| String::from_utf8_lossy(&account.name).into_owned());
        let shares = !is_relay(conn) && self.imported_by.is_none_or(|requester| requester.share_client);
        let mut client = if shares { conn.client_details() } else { Map::new() };
        client.insert("acc".into(), name(self.imported_by.map_or(account, |requester| requester.account)).into());
        if self.imported_by.is_some() {
            client.insert("svc".into(), name(account).into());
        }
        if !is_relay(conn) {
            client.insert("rtt".into(), conn.rtt_ns.into());
            client.insert("server".into(), self.server.name.as_str().into());
            client.insert("cluster".into(), self.server.cluster.as_str().into());
        }
        client.retain(|_, value| *value != "" && *value != 0);
        Value::Object(client).to_string().into_bytes()
    }

    /// Returns the system account, unless the request is for another domain or reaches that account anyway.
    fn system_account_to_copy_to(&self, message: &Message<'_>, matched: u32) -> Option<u32> {
        let system = self.server.system_account.filter(|&system| system != message.account)?;
        let account = self.accounts.get(message.account)?;
        let exporter = |&at: &u32| Some(account.imported.as_ref()?.imports.services.get(at as usize)?.spec.exporter);
        let is_imported = account.match_cache.get(matched)?.services.iter().any(|at| exporter(at) == Some(system));
        let is_shown = message.subject.starts_with(LOCAL_API_PREFIX) && !message.subject.starts_with(IMPORT_PREFIX);
        (is_shown && !is_imported).then_some(system)
    }

    /// Publishes the request as nats-server's import of the API does, but without a reply subject.
    fn copy_to_system_account(&mut self, system: u32, message: &Message<'_>, block: &[u8], requester: &[u8]) {
        let matched = self.match_subject(system, message.subject);
        let found = self.accounts.get(system).and_then(|account| account.match_cache.get(matched));
        let skips_routes = self.has_meta_claim() && self.is_unwatched(system, message.subject);
        // The local jetstream_node subscribes to the API in the system account, but gets no copy.
        let is_receiver = |kind| kind != ConnKind::JetStream && (kind != ConnKind::Route || !skips_routes);
        let has_receiver = found.is_some_and(|found| {
            !found.plain.is_empty() || !found.queues.is_empty() || found.peers.iter().any(|peer| is_receiver(peer.kind))
        });
        if !has_receiver && self.tracing.is_none() {
            return;
        }
        let mut headers = Vec::new();
        with_request_info(block.len(), block, &request_info_line(requester), &mut headers);
        if let Some(tracing) = &mut self.tracing {
            tracing.record_service_import(system, message.subject, message.subject);
            if tracing.trace_only {
                return;
            }
            headers = with_trace_disabled(&headers);
        }
        let tracing = self.tracing.take();
        Message { account: system, reply: &[], gateway_reply: &[], reply_prefix: &[], queue_filter: None, ..*message }
            .with_headers(&headers, |copy| self.dispatch(copy, copy, matched, Some(SYSTEM_COPY)));
        self.tracing = tracing;
    }
}

/// Whether the connection only passes on the requests of others. A leafnode counts as the client of its requests.
fn is_relay(conn: &Conn) -> bool {
    matches!(conn.kind, ConnKind::Route | ConnKind::Sibling) || conn.kind.is_gateway()
}
