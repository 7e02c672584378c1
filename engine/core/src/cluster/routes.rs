//! Interest propagation to routes and role links.
//!
//! A new peer receives all interest in one batch. After that it is notified of the first and last subscription on a
//! subject and of every queue weight change. Leafnode interest carries its origin cluster if the peer supports that,
//! and is otherwise merged with local interest. The interest of the node's roles counts as local. The node's other
//! routers have no server connections, so they also receive route and hub interest.
//!
//! Routes never receive the interest of other routes (the one-hop rule), nor that of the control plane outside the
//! system account.

use std::collections::BTreeMap;

use crate::accounts::Accounts;
use crate::cluster::interest::{adjust_count, interest_key, push_interest, split_interest, InterestOwner, InterestRef};
use crate::cluster::leafnodes::{Leafnodes, NO_CLUSTER};
use crate::collections::hash::{seeded_state, BytesMap};
use crate::connections::{Conn, Connections, OriginSupport};
use crate::protocol::claim::is_claim;
use crate::protocol::ConnKind;
use crate::subjects::reserved::{SubjectScope, THROTTLE_QUEUE};

/// The source of advertised interest.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum InterestSource {
    /// This server.
    Local,
    /// Leafnodes with this cluster ID.
    Leafnodes(u32),
    /// Hubs and routes.
    Upstream,
    /// This node's other routers.
    Siblings,
}

impl InterestSource {
    pub(crate) fn from_owner(owner: InterestOwner) -> Self {
        match owner.kind {
            ConnKind::LeafSpoke => Self::Leafnodes(owner.cluster),
            ConnKind::LeafHub | ConnKind::Route => Self::Upstream,
            ConnKind::Sibling => Self::Siblings,
            _ => Self::Local,
        }
    }
}

/// The interest of one account, by source.
#[derive(Debug)]
struct RouteInterest {
    /// Like `local_interest`, for leafnodes, keyed by their cluster ID (0 if unclustered).
    leafnode_interest: BTreeMap<u32, BytesMap<u32>>,
    /// Like `local_interest`, for hubs and routes. Advertised only to this node's other routers.
    upstream_interest: BytesMap<u32>,
    /// Like `local_interest`, for this node's other routers. Advertised only to routes.
    sibling_interest: BytesMap<u32>,
    /// Counts of advertised local subscriptions, keyed by `subject` or `subject queue`.
    local_interest: BytesMap<u32>,
}

/// The routes and role links that receive interest updates, and the interest advertised to them.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    peers: Vec<u32>,
    /// Indexed by account ID.
    interest: Vec<RouteInterest>,
}

impl Routes {
    /// Extends the per-account state. Call once for each new account, in ID order.
    pub(crate) fn add_account(&mut self, seed: u64) {
        self.interest.push(RouteInterest {
            leafnode_interest: BTreeMap::new(),
            upstream_interest: BytesMap::with_hasher(seeded_state(seed)),
            sibling_interest: BytesMap::with_hasher(seeded_state(seed)),
            local_interest: BytesMap::with_hasher(seeded_state(seed)),
        });
    }

    pub(crate) fn peers(&self) -> &[u32] {
        &self.peers
    }

    pub(crate) fn detach(&mut self, slot: u32) {
        self.peers.retain(|&peer| peer != slot);
    }

    /// Returns true if there is a route to the server with this hash.
    pub(super) fn has_route_to(&self, conns: &Connections, hash: &[u8]) -> bool {
        self.peers.iter().any(|&slot| conns.has_peer_hash(slot, hash))
    }

    /// Returns the connections that carry an account's interest.
    pub(crate) fn for_account(&self, conns: &Connections, accounts: &Accounts, account_id: u32) -> Vec<u32> {
        let pool_index = accounts.get(account_id).and_then(|account| account.pool_index);
        let carries = |peer: &u32| conns.get(*peer).is_some_and(|conn| conn.carries(account_id, pool_index));
        self.peers.iter().copied().filter(carries).collect()
    }

    /// Registers a route or role link and sends it all interest.
    pub(crate) fn attach(&mut self, conns: &mut Connections, accounts: &Accounts, leafnodes: &Leafnodes, slot: u32) {
        self.peers.push(slot);
        self.resend_interest(conns, accounts, leafnodes, slot, |conn, scope, subject| {
            conn.may_import(scope, subject).then_some(true)
        });
    }

    /// Advertises or withdraws all of an account's interest on one connection.
    pub(crate) fn advertise_account(
        &self,
        conns: &mut Connections,
        accounts: &Accounts,
        leafnodes: &Leafnodes,
        peer: u32,
        account_id: u32,
        subscribe: bool,
    ) {
        self.send_account_interest(conns, accounts, leafnodes, peer, account_id, |conn, scope, subject| {
            conn.may_import(scope, subject).then_some(subscribe)
        });
    }

    /// Sends interest for all accounts that `peer` carries. For each subject, `select` returns `Some(true)` to
    /// advertise it, `Some(false)` to withdraw it or `None` to skip it.
    pub(crate) fn resend_interest(
        &self,
        conns: &mut Connections,
        accounts: &Accounts,
        leafnodes: &Leafnodes,
        peer: u32,
        select: impl Fn(&Conn, SubjectScope, &[u8]) -> Option<bool>,
    ) {
        for account_id in 0..accounts.len() as u32 {
            let Some(account) = accounts.get(account_id).filter(|account| !account.name.is_empty()) else {
                continue;
            };
            if conns.get(peer).is_some_and(|conn| conn.carries(account_id, account.pool_index)) {
                self.send_account_interest(conns, accounts, leafnodes, peer, account_id, &select);
            }
        }
    }

    fn send_account_interest(
        &self,
        conns: &mut Connections,
        accounts: &Accounts,
        leafnodes: &Leafnodes,
        peer: u32,
        account_id: u32,
        select: impl Fn(&Conn, SubjectScope, &[u8]) -> Option<bool>,
    ) {
        let Some(conn) = conns.get(peer) else { return };
        let Some(account) = accounts.get(account_id) else { return };
        let Some(tables) = self.interest.get(account_id as usize) else { return };
        let origin_support = conn.admission.origin_support;
        let name = Some(&*account.name).filter(|_| conn.sends_account_name());
        let mut advertised: BTreeMap<(Option<u32>, &[u8]), u32> = BTreeMap::new();
        advertised.extend(tables.local_interest.iter().map(|(interest, &count)| ((None, &**interest), count)));
        for (&cluster, interests) in &tables.leafnode_interest {
            let origin = advertised_origin(origin_support, Some(cluster));
            for (interest, &count) in interests {
                let total = advertised.entry((origin, interest)).or_default();
                *total = total.saturating_add(count);
            }
        }
        for (interest, &count) in relayed_interest(tables, conn) {
            let total = advertised.entry((None, interest)).or_default();
            *total = total.saturating_add(count);
        }
        let mut lines = Vec::new();
        for ((origin, interest), count) in advertised {
            let (subject, queue) = split_interest(interest);
            let scope = account.subject_scope(subject);
            if let Some(subscribe) = select(conn, scope, subject).filter(|_| accepts_interest(conn, scope, queue)) {
                let mut line = Vec::new();
                let count = if subscribe { count } else { 0 };
                push_route_interest(leafnodes, &mut line, origin_support, (name, origin), (subject, queue), count);
                lines.push(line);
            }
        }
        if !conns.settings().trace {
            lines = vec![lines.concat()];
        }
        // When tracing, each line is sent separately so that it gets its own trace entry.
        for line in lines {
            if !line.is_empty() {
                conns.send_interest(peer, &line);
            }
        }
    }

    /// Adjusts an interest count. Returns `None` if it is unchanged.
    pub(crate) fn adjust_interest<'a>(
        &mut self,
        source: InterestSource,
        interest: InterestRef<'a>,
        delta: i64,
    ) -> Option<InterestChange<'a>> {
        let (account_id, subject, queue) = interest;
        let tables = self.interest.get_mut(account_id as usize)?;
        let key = interest_key(subject, queue);
        let seed = u64::from(account_id);
        let table = match source {
            InterestSource::Local => &mut tables.local_interest,
            InterestSource::Upstream => &mut tables.upstream_interest,
            InterestSource::Siblings => &mut tables.sibling_interest,
            InterestSource::Leafnodes(cluster) => {
                tables.leafnode_interest.entry(cluster).or_insert_with(|| BytesMap::with_hasher(seeded_state(seed)))
            }
        };
        let (before, count) = adjust_count(table, &key, delta);
        if count == before {
            return None;
        }
        let is_empty = table.is_empty();
        match source {
            InterestSource::Leafnodes(cluster) if is_empty => drop(tables.leafnode_interest.remove(&cluster)),
            _ => {}
        }
        Some(InterestChange { source, interest, key, before, after: count })
    }

    /// Sends an interest change to each peer in the form that it supports.
    pub(crate) fn broadcast_interest(
        &self,
        conns: &mut Connections,
        accounts: &Accounts,
        leafnodes: &Leafnodes,
        change: &InterestChange<'_>,
    ) {
        let &InterestChange { source, interest: (account_id, subject, queue), ref key, before, after } = change;
        let delta = i64::from(after) - i64::from(before);
        let Some(tables) = self.interest.get(account_id as usize) else { return };
        for peer in self.for_account(conns, accounts, account_id) {
            let Some(account) = accounts.get(account_id).filter(|account| !account.name.is_empty()) else {
                return;
            };
            let scope = account.subject_scope(subject);
            let Some(conn) = conns.get(peer).filter(|conn| conn.may_import(scope, subject)) else { continue };
            let withheld =
                if conn.kind == ConnKind::Sibling { InterestSource::Siblings } else { InterestSource::Upstream };
            if source == withheld || !accepts_interest(conn, scope, queue) {
                continue;
            }
            let origin_support = conn.admission.origin_support;
            let origin = match source {
                InterestSource::Leafnodes(cluster) => advertised_origin(origin_support, Some(cluster)),
                InterestSource::Local | InterestSource::Upstream | InterestSource::Siblings => None,
            };
            let count = advertised_count(tables, conn, origin, key);
            let before = (i64::from(count) - delta).max(0);
            // A claim has no weight. Announcing a lower one would renew a claim that has been suspended.
            if (queue.is_some() && !is_claim(queue)) || count == 0 || before == 0 {
                let name = Some(&*account.name).filter(|_| conn.sends_account_name());
                let mut line = Vec::with_capacity(account.name.len() + subject.len() + 32);
                push_route_interest(leafnodes, &mut line, origin_support, (name, origin), (subject, queue), count);
                conns.send_interest(peer, &line);
            }
        }
    }
}

/// A changed interest count that has not been sent to peers yet.
pub(crate) struct InterestChange<'a> {
    source: InterestSource,
    interest: InterestRef<'a>,
    key: Vec<u8>,
    before: u32,
    after: u32,
}

impl InterestChange<'_> {
    /// Returns `Some(true)` if cluster-wide interest gains a source and `Some(false)` if it loses one.
    pub(crate) fn cluster_transition(&self) -> Option<bool> {
        ((self.after == 0 || self.before == 0) && self.source != InterestSource::Upstream).then_some(self.after > 0)
    }
}

/// Returns the origin to advertise to a peer, or `None` if the interest must appear as local.
fn advertised_origin(origin_support: OriginSupport, origin: Option<u32>) -> Option<u32> {
    origin.filter(|&cluster| if cluster == 0 { origin_support.unclustered } else { origin_support.clustered })
}

/// The interest that the first router relays between the node's other routers and the rest of the cluster.
fn relayed_interest<'a>(tables: &'a RouteInterest, conn: &Conn) -> &'a BytesMap<u32> {
    match conn.kind {
        ConnKind::Sibling => &tables.upstream_interest,
        _ => &tables.sibling_interest,
    }
}

/// Node-local subjects are not advertised to routes, nor are throttles and claims to peers that do not know them.
fn accepts_interest(conn: &Conn, scope: SubjectScope, queue: Option<&[u8]>) -> bool {
    let throttles = conn.kind.is_role_link() || conn.admission.natsfleet;
    scope.includes(conn.kind)
        && (throttles || queue != Some(THROTTLE_QUEUE))
        && (conn.follows_claims() || !is_claim(queue))
}

/// Returns the total interest count that a peer sees under one origin.
fn advertised_count(tables: &RouteInterest, conn: &Conn, origin: Option<u32>, key: &[u8]) -> u32 {
    let origin_support = conn.admission.origin_support;
    let count_in = |table: &BytesMap<u32>| table.get(key).copied().unwrap_or(0);
    let leafnodes = tables
        .leafnode_interest
        .iter()
        .filter(|(&cluster, _)| advertised_origin(origin_support, Some(cluster)) == origin);
    let local = if origin.is_none() {
        count_in(&tables.local_interest).saturating_add(count_in(relayed_interest(tables, conn)))
    } else {
        0
    };
    leafnodes.fold(local, |sum, (_, table)| sum.saturating_add(count_in(table)))
}

/// Encodes `RS+ [account] subject [queue weight]`, or `RS-` if `count` is 0. Uses `LS+` and `LS-` if there is an
/// origin cluster.
fn push_route_interest(
    leafnodes: &Leafnodes,
    out: &mut Vec<u8>,
    origin_support: OriginSupport,
    (account, origin): (Option<&[u8]>, Option<u32>),
    (subject, queue): (&[u8], Option<&[u8]>),
    count: u32,
) {
    let verb = if origin.is_some() { b"LS" } else { b"RS" };
    let cluster = origin.filter(|_| count > 0 || origin_support.on_unsubscribe);
    let cluster = cluster.map(|cluster| leafnodes.cluster_name(cluster).unwrap_or(NO_CLUSTER));
    push_interest(out, verb, cluster.into_iter().chain(account), (subject, queue), count);
}
