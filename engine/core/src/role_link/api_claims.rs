//! Sends a JetStream API request only to the node that has claimed its stream (ADR-0059).
//!
//! Claims and watch notices are interest with [`THROTTLE_QUEUE`] as its queue name, on subjects that nothing is
//! published to. Such interest reaches natsfleet routers only, and no client can create it.

use crate::accounts::Account;
use crate::connections::{Connections, Sub, Subscriptions};
use crate::protocol::ConnKind;
use crate::role_link::api_subject::{ApiSubject, ApiTarget};
use crate::subjects::reserved::THROTTLE_QUEUE;

/// The meta leader's claim in an account. With a dot and a stream's name appended, that of the stream's leader.
const CLAIM_SUBJECT: &[u8] = b"$NF.LEADS";
/// While its jetstream_node subscribes to this in the system account, a router follows the claims.
const FOLLOW_CLAIMS_SUBJECT: &[u8] = b"$NF.NODE.API.CLAIMS";
/// Interest in this is a watch notice: a client or a stream on that server subscribes to API requests, and must get all.
pub(crate) const WATCH_SUBJECT: &[u8] = b"$NF.WATCHES";
/// Requests without a domain. Those for the local domain have been mapped to this prefix.
pub(crate) const LOCAL_API_PREFIX: &[u8] = b"$JS.API.";

/// The jetstream_nodes that receive a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Recipients {
    #[default]
    All,
    /// The one behind the route or role link in this slot.
    Only(u32),
    Nobody,
}

/// A read-only view of the interest that decides on the recipients.
pub(crate) struct Claims<'a> {
    pub conns: &'a Connections,
    pub subs: &'a Subscriptions,
}

impl Claims<'_> {
    /// Returns whether the jetstream_node in `link` has asked this router to follow the claims.
    pub(crate) fn are_followed(&self, system: &Account, link: u32) -> bool {
        self.holders(system, FOLLOW_CLAIMS_SUBJECT, None).contains(&link)
    }

    /// Returns the route or role link of the only node that claims a request.
    pub(crate) fn claimant(&self, account: &Account, subject: &[u8]) -> Option<u32> {
        let request = ApiSubject::parse(subject).filter(|request| request.prefix == LOCAL_API_PREFIX)?;
        let claim = match request.target {
            ApiTarget::Other => return None,
            ApiTarget::Account => CLAIM_SUBJECT.to_vec(),
            _ => [CLAIM_SUBJECT, b".", request.stream].concat(),
        };
        let holders = self.holders(account, &claim, Some(THROTTLE_QUEUE));
        let is_node = |slot: &u32| self.conns.get(*slot).is_some_and(|conn| leads_to_node(conn.kind));
        holders.first().copied().filter(|slot| holders.len() == 1 && is_node(slot))
    }

    /// Returns whether routes and the role link lead to no receiver of a request but the API of jetstream_nodes.
    ///
    /// A node that got the request for another subscriber would pass it to its jetstream_node too.
    pub(crate) fn is_unwatched(&self, account: &Account, subject: &[u8]) -> bool {
        let may_be_watcher = |sub: &Sub| {
            self.conns.get(sub.conn).filter(|conn| leads_to_node(conn.kind)).is_some_and(|conn| {
                let admission = &conn.admission;
                // Route permissions can keep the watch notice from arriving.
                let sends_notices = conn.kind == ConnKind::JetStream
                    || (admission.natsfleet && admission.jetstream && admission.permissions.is_none());
                let is_api = sub.queue.is_none() && sub.origin.is_none() && sub.subject.starts_with(LOCAL_API_PREFIX);
                sub.queue.as_deref() != Some(THROTTLE_QUEUE) && !(sends_notices && is_api)
            })
        };
        let mut is_watched = !self.holders(account, WATCH_SUBJECT, Some(THROTTLE_QUEUE)).is_empty();
        account.sublist.for_each_match(subject, |found| {
            is_watched |= found.iter().filter_map(|&sub| self.subs.get(sub)).any(may_be_watcher);
        });
        !is_watched
    }

    /// Returns the connections that subscribe to exactly this subject.
    fn holders(&self, account: &Account, subject: &[u8], queue: Option<&[u8]>) -> Vec<u32> {
        let mut slots = Vec::new();
        account.sublist.for_each_match(subject, |found| {
            let subs = found.iter().filter_map(|&sub| self.subs.get(sub));
            slots.extend(
                subs.filter(|sub| *sub.subject == *subject && sub.queue.as_deref() == queue).map(|sub| sub.conn),
            );
        });
        slots
    }
}

/// Whether the interest of such a connection can be that of a jetstream_node of this cluster.
pub(crate) fn leads_to_node(kind: ConnKind) -> bool {
    matches!(kind, ConnKind::Route | ConnKind::JetStream)
}
