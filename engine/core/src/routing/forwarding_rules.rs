//! Forwarding rules by source and destination connection.

use crate::connections::Conn;
use crate::protocol::{ConnKind, GatewayReply, Message};
use crate::subjects::reserved::THROTTLE_QUEUE;
use crate::subjects::sublist::PeerTarget;

/// The tiers tried after `QueueTier::Cluster`, in order.
pub(crate) const FALLBACK_TIERS: [QueueTier; 3] = [QueueTier::Leafnode, QueueTier::SecondHop, QueueTier::Gateway];

/// Listed with the queue groups once for each time that a natsfleet router has passed a routed message on to another,
/// because none of its own members took it. No member of a queue group can have this name.
pub(crate) const REROUTED: &[u8] = THROTTLE_QUEUE;
/// Ends the way of a message that the members on all servers are denied to receive.
pub(crate) const REROUTES_MAX: usize = 16;

/// Returns how often a message has been rerouted. Plain subscribers have got such a message from its first server.
#[inline]
pub(crate) fn reroutes(message: &Message<'_>) -> usize {
    match message.queue_filter {
        Some(queues)
            if queues.len() > REROUTED.len() && matches!(message.from_kind, ConnKind::Route | ConnKind::Sibling) =>
        {
            queues.split(|&byte| byte == b' ').filter(|name| *name == REROUTED).count()
        }
        _ => 0,
    }
}

/// Returns the number of [`REROUTED`] marks on a message that is forwarded to `conn` for its queue groups.
pub(crate) fn marks_for(message: &Message<'_>, conn: &Conn) -> usize {
    let reads_marks = conn.kind == ConnKind::Sibling || (conn.kind == ConnKind::Route && conn.admission.natsfleet);
    if reads_marks {
        reroutes(message) + usize::from(message.from_kind == conn.kind)
    } else {
        0
    }
}

/// Preference order of remote queue group members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum QueueTier {
    /// Members in this cluster, weighted equally with local members.
    Cluster,
    /// Members on leafnodes, used if the cluster has none.
    Leafnode,
    /// Members that need a second route hop, used if no leafnode has any.
    SecondHop,
    /// Members in other clusters, used as a last resort.
    Gateway,
}

/// Returns true if a non-queue message may be forwarded between these connection kinds.
#[inline]
pub(crate) fn is_hop_allowed(from: ConnKind, to: ConnKind, reply: bool) -> bool {
    match (from, to) {
        (_, ConnKind::Client | ConnKind::Internal | ConnKind::Link | ConnKind::Streams) => true,
        (_, ConnKind::GatewayIn) => false,
        (ConnKind::Route, ConnKind::Route) | (ConnKind::Sibling, ConnKind::Sibling) => false,
        (ConnKind::Route, ConnKind::LeafHub) => reply,
        (ConnKind::LeafHub, ConnKind::Route) => false,
        (ConnKind::Route | ConnKind::GatewayIn | ConnKind::GatewayOut, ConnKind::GatewayOut) => false,
        _ => true,
    }
}

/// Returns the tier of a peer's queue members, or `None` if they are not eligible.
#[inline]
pub(crate) fn queue_tier(from: ConnKind, to: ConnKind, reply: bool) -> Option<QueueTier> {
    match (from, to) {
        (ConnKind::Route, ConnKind::Route) | (ConnKind::Sibling, ConnKind::Sibling) => Some(QueueTier::SecondHop),
        _ if !is_hop_allowed(from, to, reply) => None,
        (_, ConnKind::Route | ConnKind::Sibling | ConnKind::JetStream) => Some(QueueTier::Cluster),
        (_, ConnKind::LeafSpoke | ConnKind::LeafHub) => Some(QueueTier::Leafnode),
        (_, ConnKind::GatewayOut) => Some(QueueTier::Gateway),
        _ => None,
    }
}

/// Returns true if a message may be forwarded to `peer`. Unless it is rerouted, it is not sent back to its sender or
/// origin cluster. Leafnode permissions must allow the subject in `prefix`.
pub(crate) fn can_forward(conn: &Conn, message: &Message<'_>, peer: &PeerTarget, prefix: &[u8]) -> bool {
    // The JetStream link does get its own messages, because one stream may store another's output.
    // So does a route whose message is a response that this server has readdressed, and routes like a client's publish.
    let may_return = || match peer.kind {
        ConnKind::JetStream => true,
        ConnKind::Route | ConnKind::Sibling if message.from_kind == ConnKind::Client => true,
        _ => marks_for(message, conn) > 0,
    };
    let is_echo = peer.conn == message.from && !may_return();
    if conn.closing.is_some() || is_echo {
        return false;
    }
    if peer.kind.is_leaf() && (returns_to_origin(conn, message, peer) || is_isolated_from(conn, message)) {
        return false;
    }
    is_permitted(conn, prefix)
}

/// An isolated leafnode gets no message of another leafnode, unless a service import has brought it.
fn is_isolated_from(conn: &Conn, message: &Message<'_>) -> bool {
    conn.admission.leaf.isolated && message.is_from_leafnode && !message.is_imported
}

/// Whether a leafnode connection leads back to the cluster that a message came from.
fn returns_to_origin(conn: &Conn, message: &Message<'_>, peer: &PeerTarget) -> bool {
    if conn.admission.account == message.account && !message.is_imported {
        return peer.cluster != 0 && peer.cluster == message.cluster;
    }
    // An import makes the message new to its origin. Only a hub sends it back, or imports on both sides could pass it to
    // and fro.
    message.from_kind == ConnKind::LeafHub && peer.kind == ConnKind::LeafHub && conn.site() == message.cluster
}

/// Returns false if leafnode permissions deny the subject in `prefix`.
#[inline]
pub(crate) fn is_permitted(conn: &Conn, prefix: &[u8]) -> bool {
    let Some(permissions) = conn.admission.permissions.as_ref().filter(|_| conn.kind.is_leaf()) else { return true };
    let subject = prefix.get(b"LMSG ".len()..prefix.len().saturating_sub(1)).unwrap_or(&[]);
    let subject = GatewayReply::parse(subject).map_or(subject, |routed| routed.reply);
    permissions.leafnode_can_receive(subject) || subject.starts_with(b"_R_.")
}

#[cfg(test)]
mod tests {
    use super::*;

    const FROM: [ConnKind; 5] =
        [ConnKind::Client, ConnKind::Route, ConnKind::LeafSpoke, ConnKind::LeafHub, ConnKind::GatewayIn];

    fn all(to: ConnKind, reply: bool) -> [bool; 5] {
        FROM.map(|from| is_hop_allowed(from, to, reply))
    }

    #[test]
    fn clients_receive_from_all_sources() {
        assert_eq!(all(ConnKind::Client, false), [true; 5]);
    }

    #[test]
    fn one_hop_within_a_cluster() {
        assert_eq!(all(ConnKind::Route, false), [true, false, true, false, true]);
    }

    #[test]
    fn leafnodes_receive_from_all_sources() {
        assert_eq!(all(ConnKind::LeafSpoke, false), [true; 5]);
    }

    #[test]
    fn hub_receives_only_service_replies_from_routes() {
        assert_eq!(all(ConnKind::LeafHub, false), [true, false, true, true, true]);
        assert_eq!(all(ConnKind::LeafHub, true), [true; 5]);
    }

    #[test]
    fn roles_follow_client_rules() {
        let all_from = |from| FROM.map(|to| (is_hop_allowed(from, to, false), queue_tier(from, to, false)));
        for role in [ConnKind::JetStream, ConnKind::Sibling] {
            assert_eq!(all_from(role), all_from(ConnKind::Client));
            assert_eq!(all(role, false), [true; 5]);
        }
        assert!(!is_hop_allowed(ConnKind::Sibling, ConnKind::Sibling, false));
    }

    #[test]
    fn one_hop_between_clusters() {
        assert_eq!(all(ConnKind::GatewayOut, false), [true, false, true, true, false]);
        assert_eq!(all(ConnKind::GatewayIn, false), [false; 5]);
    }

    #[test]
    fn queue_tiers_prefer_nearby_members() {
        assert_eq!(FROM.map(|from| queue_tier(from, ConnKind::Route, false)), {
            use QueueTier::{Cluster, SecondHop};
            [Some(Cluster), Some(SecondHop), Some(Cluster), None, Some(Cluster)]
        });
        assert_eq!(queue_tier(ConnKind::Client, ConnKind::LeafSpoke, false), Some(QueueTier::Leafnode));
        assert_eq!(queue_tier(ConnKind::Client, ConnKind::GatewayOut, false), Some(QueueTier::Gateway));
        assert_eq!(queue_tier(ConnKind::GatewayIn, ConnKind::GatewayOut, false), None);
    }
}
