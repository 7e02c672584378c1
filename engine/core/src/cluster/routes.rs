//! Interest propagation to routes and role links.
//!
//! A new peer first receives all interest. After that it is notified of the first and last subscription on a
//! subject and of every queue weight change. Leafnode interest carries its origin cluster if the peer supports that,
//! and is otherwise merged with local interest. The interest of the node's roles counts as local. The node's other
//! routers have no server connections, so they also receive route and hub interest.
//!
//! Routes never receive the interest of other routes (the one-hop rule), nor that of the control plane outside the
//! system account.

use std::collections::{BTreeMap, BTreeSet};

use crate::accounts::{Account, Accounts};
use crate::cluster::interest::{
    adjust_count, interest_key, push_interest, send_lines, split_interest, InterestCounts, InterestOwner, InterestRef,
};
use crate::cluster::leafnodes::{Leafnodes, NO_CLUSTER};
use crate::collections::budget::Budget;
use crate::collections::hash::seeded_state;
use crate::connections::{Conn, Connections, OriginSupport};
use crate::protocol::claim::is_claim;
use crate::protocol::ConnKind;
use crate::subjects::reserved::{SubjectScope, THROTTLE_QUEUE};

/// The source of advertised interest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum InterestSource {
    /// This server.
    #[default]
    Local,
    /// Leafnodes with this cluster ID.
    Leafnodes(u32),
    /// Hubs and routes. Their interest is advertised only to this node's other routers.
    Upstream,
    /// This node's other routers. Their interest is advertised only to routes.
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

/// The interest of one account.
#[derive(Debug)]
struct RouteInterest {
    /// Has no empty table.
    by_source: BTreeMap<InterestSource, InterestCounts>,
    seed: u64,
}

impl RouteInterest {
    /// Returns the tables that a peer sees under one origin.
    fn merged_as<'a>(
        &'a self,
        conn: &'a Conn,
        origin: Origin,
    ) -> impl Iterator<Item = (InterestSource, &'a InterestCounts)> + 'a {
        let sources = match origin {
            Origin::Cluster(cluster) => InterestSource::Leafnodes(cluster)..=InterestSource::Leafnodes(cluster),
            Origin::Local => InterestSource::Local..=InterestSource::Siblings,
        };
        let tables = self.by_source.range(sources).map(|(&source, table)| (source, table));
        tables.filter(move |&(source, _)| Origin::seen_by(conn, source) == Some(origin))
    }

    fn count(&self, conn: &Conn, origin: Origin, key: &[u8]) -> u64 {
        let counts = self.merged_as(conn, origin).filter_map(|(_, table)| table.get(key));
        counts.fold(0, |sum, &count| sum.saturating_add(count))
    }
}

/// How a peer sees the source of interest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Local,
    /// The leafnodes with this cluster ID.
    Cluster(u32),
}

impl Origin {
    /// Returns `None` if the peer gets no interest from this source.
    fn seen_by(conn: &Conn, source: InterestSource) -> Option<Self> {
        let OriginSupport { clustered, unclustered, .. } = conn.admission.origin_support;
        match source {
            InterestSource::Leafnodes(cluster) if if cluster == 0 { unclustered } else { clustered } => {
                Some(Self::Cluster(cluster))
            }
            InterestSource::Local | InterestSource::Leafnodes(_) => Some(Self::Local),
            InterestSource::Upstream => (conn.kind == ConnKind::Sibling).then_some(Self::Local),
            InterestSource::Siblings => (conn.kind != ConnKind::Sibling).then_some(Self::Local),
        }
    }
}

/// Where the sending of all interest to a peer continues.
#[derive(Debug, Default)]
pub(crate) struct RouteCursor {
    account: u32,
    source: InterestSource,
    part: usize,
    /// They come last, because each ends a suspension, whose placeholders stand in for the plain interest.
    claims: BTreeSet<HeldClaim>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct HeldClaim {
    account: u32,
    key: Box<[u8]>,
    source: InterestSource,
}

/// Returns `Some(true)` to advertise a subject to a peer, `Some(false)` to withdraw it or `None` to skip it.
pub(crate) trait Select: Fn(&Conn, SubjectScope, &[u8]) -> Option<bool> {}

impl<F: Fn(&Conn, SubjectScope, &[u8]) -> Option<bool>> Select for F {}

fn select_permitted(conn: &Conn, scope: SubjectScope, subject: &[u8]) -> Option<bool> {
    conn.may_import(scope, subject).then_some(true)
}

/// Encodes the stored interest for one peer.
struct Sender<'a, S> {
    interest: &'a [RouteInterest],
    accounts: &'a Accounts,
    leafnodes: &'a Leafnodes,
    select: S,
}

impl<S: Select> Sender<'_, S> {
    /// Sends the accounts from the cursor up to `end` that `is_wanted`. Returns whether it has finished.
    fn send(
        &self,
        (conns, peer): (&mut Connections, u32),
        (cursor, end): (&mut RouteCursor, u32),
        is_wanted: impl Fn(&Conn, u32, &Account) -> bool,
        budget: &mut Budget,
    ) -> bool {
        let Some(conn) = conns.get(peer) else { return true };
        let mut lines = Vec::new();
        while cursor.account < end && !budget.is_exhausted() {
            let account = self.accounts.get(cursor.account).filter(|account| !account.name.is_empty());
            if !(account.is_some_and(|account| is_wanted(conn, cursor.account, account))
                && self.push_part(&mut lines, conn, cursor, budget))
            {
                (cursor.account, cursor.source, cursor.part) = (cursor.account + 1, InterestSource::Local, 0);
                budget.skip();
            }
        }
        let is_finished = cursor.account >= end;
        if is_finished {
            cursor.claims.iter().for_each(|claim| self.push(&mut lines, conn, claim.account, claim.source, &claim.key));
        }
        send_lines(conns, peer, &lines);
        is_finished
    }

    /// Encodes the next part of the cursor's account. Returns false if none is left.
    fn push_part(&self, lines: &mut Vec<u8>, conn: &Conn, cursor: &mut RouteCursor, budget: &mut Budget) -> bool {
        let Some(tables) = self.interest.get(cursor.account as usize) else { return false };
        let mut visible =
            tables.by_source.range(cursor.source..).filter(|(&it, _)| Origin::seen_by(conn, it).is_some());
        let next = visible.find_map(|(&source, table)| {
            let number = if source == cursor.source { cursor.part } else { 0 };
            Some((source, number, table.part(number)?))
        });
        let Some((source, number, part)) = next else { return false };
        (cursor.source, cursor.part) = (source, number + 1);
        budget.spend(part.len() + 1);
        let mut keys: Vec<_> = part.map(|(key, _)| key).collect();
        // A small table has only this part, so a protocol trace shows it in order.
        if number == 0 {
            keys.sort_unstable();
        }
        for key in keys {
            match is_claim(split_interest(key).1) {
                true => drop(cursor.claims.insert(HeldClaim { account: cursor.account, key: key.clone(), source })),
                false => self.push(lines, conn, cursor.account, source, key),
            }
        }
        true
    }

    /// Encodes a key's total under the origin of `source`, unless that is 0 or an earlier source has the key too.
    fn push(&self, lines: &mut Vec<u8>, conn: &Conn, account_id: u32, source: InterestSource, key: &[u8]) {
        let found = self.accounts.get(account_id).zip(self.interest.get(account_id as usize));
        let Some(((account, tables), origin)) = found.zip(Origin::seen_by(conn, source)) else { return };
        let (subject, queue) = split_interest(key);
        let scope = account.subject_scope(subject);
        let mut earlier = tables.merged_as(conn, origin).take_while(|&(other, _)| other < source);
        if !accepts_interest(conn, scope, queue) || earlier.any(|(_, table)| table.contains_key(key)) {
            return;
        }
        let count = if queue.is_some() { tables.count(conn, origin, key) } else { 1 };
        if let Some(subscribe) = (self.select)(conn, scope, subject).filter(|_| count > 0) {
            let count = if subscribe { count } else { 0 };
            push_route_interest(self.leafnodes, lines, conn, (account, origin), (subject, queue), count);
        }
    }
}

fn is_carried(conn: &Conn, account_id: u32, account: &Account) -> bool {
    conn.carries(account_id, account.pool_index)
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
        self.interest.push(RouteInterest { by_source: BTreeMap::new(), seed });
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

    /// Registers a route or role link, which gets every change from now on.
    pub(crate) fn attach(&mut self, slot: u32) {
        self.peers.push(slot);
    }

    /// Continues to send a new peer all interest. Returns whether it has finished.
    pub(crate) fn advertise(
        &self,
        conns: &mut Connections,
        accounts: &Accounts,
        leafnodes: &Leafnodes,
        peer: u32,
        cursor: &mut RouteCursor,
        budget: &mut Budget,
    ) -> bool {
        let sender = Sender { interest: &self.interest, accounts, leafnodes, select: select_permitted };
        sender.send((conns, peer), (cursor, accounts.len() as u32), is_carried, budget)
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
        let select = |conn: &Conn, scope, subject: &[u8]| conn.may_import(scope, subject).then_some(subscribe);
        let sender = Sender { interest: &self.interest, accounts, leafnodes, select };
        let mut cursor = RouteCursor { account: account_id, ..RouteCursor::default() };
        sender.send((conns, peer), (&mut cursor, account_id + 1), |_, _, _| true, &mut Budget::unlimited());
    }

    /// Sends the selected interest of all accounts that `peer` carries.
    pub(crate) fn resend_interest(
        &self,
        conns: &mut Connections,
        accounts: &Accounts,
        leafnodes: &Leafnodes,
        peer: u32,
        select: impl Select,
    ) {
        let sender = Sender { interest: &self.interest, accounts, leafnodes, select };
        let all = (&mut RouteCursor::default(), accounts.len() as u32);
        sender.send((conns, peer), all, is_carried, &mut Budget::unlimited());
    }

    /// Sends all interest that `peer` may have, in one step.
    pub(crate) fn resend_all(&self, conns: &mut Connections, accounts: &Accounts, leafnodes: &Leafnodes, peer: u32) {
        self.resend_interest(conns, accounts, leafnodes, peer, select_permitted);
    }

    /// Adjusts an interest count. Returns `None` if it is unchanged.
    pub(crate) fn adjust_interest<'a>(
        &mut self,
        source: InterestSource,
        interest: InterestRef<'a>,
        delta: i64,
    ) -> Option<InterestChange<'a>> {
        let (account_id, subject, queue) = interest;
        let RouteInterest { by_source, seed } = self.interest.get_mut(account_id as usize)?;
        let key = interest_key(subject, queue);
        let table = by_source.entry(source).or_insert_with(|| InterestCounts::with_hasher(seeded_state(*seed)));
        let (before, after) = adjust_count(table, &key, delta);
        if table.is_empty() {
            by_source.remove(&source);
        }
        (after != before).then_some(InterestChange { source, interest, key, before, after })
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
        let added = after.saturating_sub(before);
        let Some(tables) = self.interest.get(account_id as usize) else { return };
        let Some(account) = accounts.get(account_id).filter(|account| !account.name.is_empty()) else { return };
        let scope = account.subject_scope(subject);
        for &peer in &self.peers {
            let accepts = |conn: &&Conn| {
                is_carried(conn, account_id, account)
                    && conn.may_import(scope, subject)
                    && accepts_interest(conn, scope, queue)
            };
            let Some(conn) = conns.get(peer).filter(accepts) else { continue };
            let Some(origin) = Origin::seen_by(conn, source) else { continue };
            let count = tables.count(conn, origin, key);
            // A peer that is still getting all interest may not have got that of the key's other sources.
            let is_new = count <= added || (conn.is_advertising && before == 0);
            // A claim has no weight. Announcing a lower one would renew a claim that has been suspended.
            if (queue.is_some() && !is_claim(queue)) || count == 0 || is_new {
                let mut line = Vec::with_capacity(account.name.len() + subject.len() + 32);
                push_route_interest(leafnodes, &mut line, conn, (account, origin), (subject, queue), count);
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
    before: u64,
    after: u64,
}

impl InterestChange<'_> {
    /// Returns `Some(true)` if cluster-wide interest gains a source and `Some(false)` if it loses one.
    pub(crate) fn cluster_transition(&self) -> Option<bool> {
        ((self.after == 0 || self.before == 0) && self.source != InterestSource::Upstream).then_some(self.after > 0)
    }
}

/// Node-local subjects are not advertised to routes, nor are throttles and claims to peers that do not know them.
fn accepts_interest(conn: &Conn, scope: SubjectScope, queue: Option<&[u8]>) -> bool {
    let throttles = conn.kind.is_role_link() || conn.admission.natsfleet;
    scope.includes(conn.kind) && (throttles || queue != Some(THROTTLE_QUEUE)) && conn.carries_queue(queue)
}

/// Encodes `RS+ [account] subject [queue weight]`, or `RS-` if `count` is 0. Uses `LS+` and `LS-` if there is an
/// origin cluster.
fn push_route_interest(
    leafnodes: &Leafnodes,
    out: &mut Vec<u8>,
    conn: &Conn,
    (account, origin): (&Account, Origin),
    (subject, queue): (&[u8], Option<&[u8]>),
    count: u64,
) {
    let (verb, cluster) = match origin {
        Origin::Local => (b"RS", None),
        Origin::Cluster(cluster) => (b"LS", Some(leafnodes.cluster_name(cluster).unwrap_or(NO_CLUSTER))),
    };
    let cluster = cluster.filter(|_| count > 0 || conn.admission.origin_support.on_unsubscribe);
    let name = Some(&*account.name).filter(|_| conn.sends_account_name());
    push_interest(out, verb, cluster.into_iter().chain(name), (subject, queue), count);
}
