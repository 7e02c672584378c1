//! Adds routes, gateways, leafnodes and role links to a match result.

use crate::accounts::Account;
use crate::connections::{Conn, Sub};
use crate::protocol::claim::{is_claim, GroupKey};
use crate::protocol::{ConnKind, GatewayReply, GATEWAY_REPLY_PREFIX};
use crate::routing::matcher::{queue_group_mut, Matcher};
use crate::subjects::reserved::THROTTLE_QUEUE;
use crate::subjects::sublist::{MatchResult, PeerTarget, RemoteMembers};

/// Remote queue interest: group name, weight and leafnode origin cluster.
pub(crate) type QueueInterest<'a> = (&'a [u8], u32, Option<u32>);

impl Matcher<'_> {
    /// Adds the gateways that receive `subject` in optimistic mode.
    pub(super) fn add_optimistic_gateways(&self, account_id: u32, subject: &[u8], matched: &mut MatchResult) {
        let Some(account) = self.accounts.get(account_id).filter(|account| !account.name.is_empty()) else {
            return;
        };
        for &slot in self.gateways.outbound() {
            let Some(conn) = self.conns.get(slot) else { continue };
            if conn.gateway.as_ref().is_some_and(|gateway| gateway.sends_optimistically(account_id, subject)) {
                add_peer(matched, (slot, conn), (&account.name, subject), None);
            }
        }
    }

    /// Adds the gateway or route addressed by a `_GR_.` subject.
    pub(crate) fn add_gateway_reply_targets(
        &self,
        account_id: u32,
        reply: &GatewayReply<'_>,
        subject: &[u8],
        matched: &mut MatchResult,
    ) {
        let Some(account) = self.accounts.get(account_id) else { return };
        let slot = if self.gateways.is_local_cluster(reply) {
            let carries =
                |slot: &u32| self.conns.get(*slot).is_some_and(|conn| conn.carries(account_id, account.pool_index));
            self.routes
                .peers()
                .iter()
                .copied()
                .find(|slot| self.conns.has_peer_hash(*slot, reply.server) && carries(slot))
        } else {
            self.gateways.outbound().iter().copied().find(|&slot| self.conns.has_peer_hash(slot, reply.cluster))
        };
        if let Some((slot, conn)) = slot.and_then(|slot| Some((slot, self.conns.get(slot)?))) {
            add_peer(matched, (slot, conn), (&account.name, subject), None);
        }
        // Leafnodes that subscribe under `_GR_.` also receive the reply.
        self.subs.for_each_match(account, subject, |_, sub| {
            let leaf = self.conns.get(sub.conn).filter(|conn| conn.kind.is_leaf());
            if let Some(conn) = leaf.filter(|_| sub.subject.starts_with(GATEWAY_REPLY_PREFIX)) {
                add_peer(matched, (sub.conn, conn), (&account.name, subject), None);
            }
        });
    }

    /// Adds the remote servers that have interest in `subject` and pass `accepts_kind`.
    pub(super) fn add_peers(
        &self,
        account_id: u32,
        subject: &[u8],
        matched: &mut MatchResult,
        accepts_kind: impl Fn(ConnKind) -> bool,
    ) {
        let Some(account) = self.accounts.get(account_id) else { return };
        self.subs.for_each_match(account, subject, |sub, entry| {
            if !is_claim(entry.queue.as_deref()) {
                self.add_remote_interest((account, subject), (sub, entry), matched, &accepts_kind);
            }
        });
    }

    /// Adds the server that owns `entry` if it passes `accepts_kind`. Ignores local subscriptions.
    #[inline]
    pub(super) fn add_remote_interest(
        &self,
        (account, subject): (&Account, &[u8]),
        (sub, entry): (u32, &Sub),
        matched: &mut MatchResult,
        accepts_kind: impl Fn(ConnKind) -> bool,
    ) {
        let conn = self.conns.get(entry.conn).filter(|conn| entry.weight > 0 && accepts_kind(conn.kind));
        let Some(conn) = conn.filter(|conn| !conn.denies_export(matched.scope, subject)) else { return };
        let peers_before = matched.peers.len();
        if entry.queue.as_deref() == Some(THROTTLE_QUEUE) {
            matched.throttled = true;
        } else if conn.owns_placeholders {
            let group = entry.sid.first_chunk().map(|key| GroupKey(u64::from_le_bytes(*key)));
            matched.awaited.extend(group.filter(|group| !matched.awaited.contains(group)));
        } else if entry.draining {
            let at = peer_index(matched, (entry.conn, conn), (&account.name, subject));
            if let Some(peer) = matched.peers.get_mut(at) {
                peer.draining = true;
            }
        } else {
            let queue_interest = entry.queue.as_deref().map(|queue| (queue, entry.weight, entry.origin));
            add_peer(matched, (entry.conn, conn), (&account.name, subject), queue_interest);
        }
        if let Some(new_peer) = matched.peers.get_mut(peers_before).filter(|_| conn.kind == ConnKind::JetStream) {
            new_peer.only_sub = Some(sub);
        }
    }
}

/// Adds a server's queue interest, or its plain interest if `queue` is `None`. Repeated calls share one peer entry.
pub(crate) fn add_peer(
    matched: &mut MatchResult,
    (slot, conn): (u32, &Conn),
    (account, subject): (&[u8], &[u8]),
    queue: Option<QueueInterest<'_>>,
) {
    let at = peer_index(matched, (slot, conn), (account, subject));
    match queue {
        Some((queue, weight, origin)) => {
            if let Some(group) = queue_group_mut(matched, queue) {
                group.remote.push(RemoteMembers { peer: at as u32, weight, origin });
            }
        }
        None => {
            if let Some(peer) = matched.peers.get_mut(at) {
                peer.plain = true;
            }
        }
    }
}

/// Returns the index of a connection's peer entry, adding it if necessary. Stream imports can deliver one message to a
/// connection under several accounts or subjects; each gets its own entry.
fn peer_index(matched: &mut MatchResult, (slot, conn): (u32, &Conn), (account, subject): (&[u8], &[u8])) -> usize {
    let (kind, prefix_at) = (conn.kind, matched.prefixes.len());
    // Connections bound to one account omit the account name.
    let start: [&[u8]; 3] = match kind {
        ConnKind::LeafSpoke | ConnKind::LeafHub => [b"LMSG ", b"", b""],
        _ if conn.sends_account_name() => [b"RMSG ", account, b" "],
        _ => [b"RMSG ", b"", b""],
    };
    for part in start.into_iter().chain([subject, b" "]) {
        matched.prefixes.extend_from_slice(part);
    }
    let prefix = matched.prefixes.get(prefix_at..).unwrap_or(&[]);
    if let Some(at) = matched.peers.iter().position(|peer| peer.conn == slot && matched.peer_prefix(peer) == prefix) {
        matched.prefixes.truncate(prefix_at);
        if let Some(peer) = matched.peers.get_mut(at) {
            peer.only_sub = None;
        }
        return at;
    }
    let (prefix_at, prefix_len, cluster) = (prefix_at as u32, prefix.len() as u32, conn.cluster());
    matched.peers.push(PeerTarget {
        conn: slot,
        kind,
        cluster,
        plain: false,
        draining: false,
        only_sub: None,
        prefix_at,
        prefix_len,
    });
    matched.peers.len() - 1
}
