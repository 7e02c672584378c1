//! JetStream across gateways: which clusters share this cluster's meta group, and what they receive.
//! See `docs/design/raft.md#across-gateways`.

use crate::accounts::Accounts;
use crate::connections::{Connections, Subscriptions};
use crate::protocol::ConnKind;
use crate::subjects::reserved::is_api;
use crate::subjects::sublist::{MatchResult, PeerTarget};

/// Each clustered jetstream_node subscribes to this subject with a queue name that identifies its meta group. Nothing
/// is published on it: the interest alone informs every router, including those without JetStream.
pub(crate) const META_GROUP_SUBJECT: &[u8] = b"$NF.META";
/// The members of a nats-server meta group subscribe to this subject for its elections.
const NATS_SERVER_META_SUBJECT: &[u8] = b"$NRG.V._meta_";
pub(crate) const DIRECT_GET_QUEUE: &[u8] = b"_sys_";

/// Whether interest in this subject of the system account reveals a meta group.
#[inline]
pub(crate) fn reveals_meta_group(subject: &[u8]) -> bool {
    subject == META_GROUP_SUBJECT || subject == NATS_SERVER_META_SUBJECT
}

/// Marks the outbound `gateways` whose cluster shares this one's meta group or runs one of nats-server.
///
/// Call it when interest that `reveals_meta_group` is added. A node that merely stops changes no cluster's meta group.
#[cold]
pub(crate) fn mark_shared_gateways(
    conns: &mut Connections,
    accounts: &mut Accounts,
    subs: &Subscriptions,
    gateways: &[u32],
    system_account: u32,
) {
    let Some(account) = accounts.get(system_account).filter(|account| account.system) else { return };
    let (mut local, mut remote) = (Vec::new(), Vec::new());
    subs.for_each_match(account, META_GROUP_SUBJECT, |_, sub| {
        match conns.get(sub.conn).filter(|_| *sub.subject == *META_GROUP_SUBJECT).map(|conn| conn.kind) {
            Some(ConnKind::GatewayOut) => remote.push(sub),
            Some(ConnKind::JetStream | ConnKind::Route) => local.push(&sub.queue),
            _ => {}
        }
    });
    let mut nats_servers = Vec::new();
    subs.for_each_match(account, NATS_SERVER_META_SUBJECT, |_, sub| {
        nats_servers.extend((*sub.subject == *NATS_SERVER_META_SUBJECT).then_some(sub.conn));
    });
    let is_route = |&slot: &u32| conns.get(slot).is_some_and(|conn| conn.kind == ConnKind::Route);
    let runs_own_group = !local.is_empty() && !nats_servers.iter().any(is_route);
    for &slot in gateways {
        if let Some(gateway) = conns.gateway_mut(slot) {
            gateway.serves_own_api = runs_own_group && nats_servers.contains(&slot);
        }
        let is_shared = remote.iter().any(|sub| sub.conn == slot && local.contains(&&sub.queue));
        if let Some(gateway) = conns.gateway_mut(slot).filter(|gateway| gateway.shares_meta_group != is_shared) {
            gateway.shares_meta_group = is_shared;
            accounts.reset_match_caches();
        }
    }
}

/// Whether `slot` is an outbound gateway to a cluster of this cluster's meta group.
pub(crate) fn shares_meta_group(conns: &Connections, slot: u32) -> bool {
    conns.get(slot).and_then(|conn| conn.gateway.as_ref()).is_some_and(|gateway| gateway.shares_meta_group)
}

/// Whether a message on the inbound gateway `slot` is an API request that its own cluster executes. nats-server sends
/// those to every cluster with interest, where they could delete a stream of the same name.
#[inline]
pub(crate) fn is_served_at_origin(conns: &Connections, outbound: &[u32], slot: u32, subject: &[u8]) -> bool {
    let Some(inbound) = conns.get(slot).filter(|_| subject.starts_with(b"$JS.API.")) else { return false };
    outbound.iter().filter_map(|&slot| conns.get(slot)).any(|conn| {
        conn.admission.peer_hash == inbound.admission.peer_hash
            && conn.gateway.as_ref().is_some_and(|gateway| gateway.serves_own_api)
    })
}

/// Removes the clusters of other meta groups from a match, because they may have a stream of the same name.
pub(crate) fn confine_to_meta_group(conns: &Connections, matched: &mut MatchResult) {
    let is_foreign = |peer: &PeerTarget| peer.kind == ConnKind::GatewayOut && !shares_meta_group(conns, peer.conn);
    let MatchResult { peers, queues, .. } = matched;
    peers.iter_mut().filter(|peer| is_foreign(peer)).for_each(|peer| peer.plain = false);
    for group in queues.iter_mut().filter(|group| *group.name == *DIRECT_GET_QUEUE) {
        group.remote.retain(|members| !peers.get(members.peer as usize).is_some_and(is_foreign));
    }
}

/// Whether this is a `STREAM.*` API request. Its `_GR_.` reply prefix tells the meta leader the client's cluster.
#[inline]
pub(crate) fn is_stream_request(subject: &[u8]) -> bool {
    is_api(subject) && subject.split(|&byte| byte == b'.').skip(2).take(2).any(|token| token == b"STREAM")
}
