//! The interest that tells a router which jetstream_nodes need no copy of an API request.
//! See `docs/design/raft.md#api-requests`.
//!
//! A watch notice is interest with [`THROTTLE_QUEUE`] as its queue name, on a subject that nothing is published to. Such
//! interest reaches natsfleet routers only, and no client can create it.

use crate::accounts::Account;
use crate::connections::{Connections, Sub, Subscriptions};
use crate::mqtt::headers::push_number;
use crate::protocol::ConnKind;
use crate::subjects::reserved::{is_router_queue, THROTTLE_QUEUE};

/// With a node's ID appended: the jetstream_node that subscribes to this has not heard from that node for some time.
const SILENT_PREFIX: &str = "$NF.SILENT.";
const NODE_DIGITS_MAX: usize = 10;
/// Interest in this is a watch notice: a client or a stream on that server subscribes to API requests, and must get all.
pub(crate) const WATCH_SUBJECT: &[u8] = b"$NF.WATCHES";
/// Requests without a domain. Those for the local domain have been mapped to this prefix.
pub(crate) const LOCAL_API_PREFIX: &[u8] = b"$JS.API.";

/// A read-only view of that interest.
pub(crate) struct ApiInterest<'a> {
    pub conns: &'a Connections,
    pub subs: &'a Subscriptions,
}

impl ApiInterest<'_> {
    /// Returns whether the jetstream_node in `link` takes a node for silent. A router without one believes any.
    pub(crate) fn is_silent(&self, system: &Account, link: Option<u32>, node: u32) -> bool {
        let mut subject = Vec::with_capacity(SILENT_PREFIX.len() + NODE_DIGITS_MAX);
        subject.extend_from_slice(SILENT_PREFIX.as_bytes());
        push_number(&mut subject, node.into());
        self.subs.any_match(system, &subject, |sub| {
            *sub.subject == *subject && sub.queue.is_none() && link.is_none_or(|link| link == sub.conn)
        })
    }

    /// Returns whether routes and the role link lead to no receiver of a request but the API of jetstream_nodes.
    pub(crate) fn is_unwatched(&self, account: &Account, subject: &[u8]) -> bool {
        let may_be_watcher = |sub: &Sub| {
            self.conns.get(sub.conn).filter(|conn| leads_to_node(conn.kind)).is_some_and(|conn| {
                let admission = &conn.admission;
                // Route permissions can keep the watch notice from arriving.
                let sends_notices = conn.kind == ConnKind::JetStream
                    || (admission.natsfleet && admission.jetstream && admission.permissions.is_none());
                let is_api = sub.queue.is_none() && sub.origin.is_none() && sub.subject.starts_with(LOCAL_API_PREFIX);
                !(sub.queue.as_deref().is_some_and(is_router_queue) || (sends_notices && is_api))
            })
        };
        let is_notice = |sub: &Sub| *sub.subject == *WATCH_SUBJECT && sub.queue.as_deref() == Some(THROTTLE_QUEUE);
        !self.subs.any_match(account, WATCH_SUBJECT, is_notice)
            && !self.subs.any_match(account, subject, may_be_watcher)
    }
}

/// Whether the interest of such a connection can be that of a jetstream_node of this cluster.
pub(crate) fn leads_to_node(kind: ConnKind) -> bool {
    matches!(kind, ConnKind::Route | ConnKind::JetStream)
}
