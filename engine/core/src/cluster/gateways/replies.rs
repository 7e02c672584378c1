//! Adds and resolves the `_GR_.` prefix of reply subjects.

use crate::accounts::Accounts;
use crate::cluster::gateways::Gateways;
use crate::cluster::is_callout_inbox;
use crate::cluster::routes::Routes;
use crate::connections::{Connections, Subscriptions};
use crate::protocol::{ConnKind, GatewayReply, Message, GATEWAY_REPLY_PREFIX, RECENT_NS, REPLY_AT, SERVER_AT};
use crate::role_link::supercluster::is_stream_request;
use crate::subjects::reserved::may_be_stream_output;

impl Gateways {
    pub fn is_local_cluster(&self, reply: &GatewayReply<'_>) -> bool {
        self.reply_prefix.get(GATEWAY_REPLY_PREFIX.len()..SERVER_AT - 1) == Some(reply.cluster)
    }

    pub fn is_local_server(&self, reply: &GatewayReply<'_>) -> bool {
        self.is_local_cluster(reply) && self.reply_prefix.get(SERVER_AT..REPLY_AT - 1) == Some(reply.server)
    }

    /// Returns a prefix for a message's reply subject that names this cluster but none of its servers, unless it needs none.
    pub(crate) fn cluster_reply_prefix(&self, message: &Message<'_>) -> Vec<u8> {
        if self.outbound.is_empty() || message.reply.is_empty() || message.reply.starts_with(GATEWAY_REPLY_PREFIX) {
            return Vec::new();
        }
        let mut prefix = self.reply_prefix.to_vec();
        prefix.get_mut(SERVER_AT..REPLY_AT - 1).into_iter().for_each(|server| server.fill(b'_'));
        prefix
    }

    /// Returns the prefix to add to the reply subject when forwarding to a gateway, or an empty slice.
    pub(crate) fn reply_prefix_for(&self, accounts: &Accounts, subs: &Subscriptions, message: &Message<'_>) -> &[u8] {
        if self.outbound.is_empty() || message.reply.is_empty() || message.reply.starts_with(GATEWAY_REPLY_PREFIX) {
            return &[];
        }
        let Some(account) = accounts.get(message.account) else { return &[] };
        if account.subject_scope(message.reply).is_internal() {
            return &[];
        }
        let since_ns = message.now_ns.saturating_sub(RECENT_NS);
        // Interest in service replies is created by the first request, so always treat it as recent.
        let mut recent = message.reply.starts_with(b"_R_.");
        // The inbox of a mirror or source is also always treated as recent.
        recent |= message.from_kind == ConnKind::JetStream && !message.is_stream_output;
        // So is the inbox of an auth callout, which the first request creates.
        recent |= message.from_kind == ConnKind::Internal && is_callout_inbox(message.reply);
        recent |= is_stream_request(message.subject);
        if !recent && account.newest_sub_ns > since_ns {
            recent = subs.any_match(account, message.reply, |sub| sub.created_ns > since_ns);
        }
        if recent {
            &self.reply_prefix
        } else {
            &[]
        }
    }

    /// Returns the subject for a response of this node. A request that has followed its stream into the client's cluster
    /// has a `_GR_.` prefix, which is dropped unless a route leads to the server that it names.
    #[inline]
    pub(crate) fn resolve_own_reply<'a>(&self, conns: &Connections, routes: &Routes, subject: &'a [u8]) -> &'a [u8] {
        GatewayReply::parse(subject)
            .filter(|routed| self.is_local_cluster(routed) && !routes.has_route_to(conns, routed.server))
            .map_or(subject, |routed| routed.reply)
    }

    /// Handles a `_GR_.` subject on a message from another server. Strips the prefix unless the message must be relayed
    /// over a route. Returns `None` if it is addressed to another cluster.
    #[inline]
    pub(crate) fn resolve_reply<'a>(
        &self,
        conns: &Connections,
        routes: &Routes,
        message: Message<'a>,
    ) -> Option<Message<'a>> {
        let Some(routed) = GatewayReply::parse(message.subject).filter(|_| conns.settings().gateways) else {
            return Some(message);
        };
        if !self.is_local_cluster(&routed) {
            return None;
        }
        let gateway = matches!(message.from_kind, ConnKind::GatewayIn | ConnKind::GatewayOut);
        if gateway && !self.is_local_server(&routed) && routes.has_route_to(conns, routed.server) {
            return Some(message);
        }
        // Route it like a local publish, except for service replies, which only this server can resolve.
        let is_service_reply = gateway && routed.reply.starts_with(b"_R_.");
        let from_kind = if is_service_reply { message.from_kind } else { ConnKind::Client };
        Some(Message {
            subject: routed.reply,
            queue_filter: None,
            from_kind,
            is_stream_output: may_be_stream_output(message.reply),
            ..message
        })
    }
}
