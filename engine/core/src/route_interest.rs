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

use crate::account::Account;
use crate::conn::{Conn, ConnKind, OriginSupport, Sub};
use crate::engine::Engine;
use crate::hash::{seeded_state, BytesMap};
use crate::imports::StreamImport;
use crate::leafnode_interest::{propagates_to_exporters, InterestOwner};
use crate::leafnodes::NO_CLUSTER;
use crate::reserved::{SubjectScope, THROTTLE_QUEUE};
use crate::subject;

/// The source of advertised interest.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InterestSource {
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
    fn from_owner(owner: InterestOwner) -> Self {
        match owner.kind {
            ConnKind::LeafSpoke => Self::Leafnodes(owner.cluster),
            ConnKind::LeafHub | ConnKind::Route => Self::Upstream,
            ConnKind::Sibling => Self::Siblings,
            _ => Self::Local,
        }
    }
}

/// Account ID, subject and optional queue group.
pub(crate) type InterestRef<'a> = (u32, &'a [u8], Option<&'a [u8]>);

impl Engine {
    /// Sets an account's name and route pool index, installing the account if necessary. A `pool_index` of `None` pins
    /// it to a dedicated route. Control plane subscriptions are advertised only if `system` is set.
    ///
    /// Call before the account's first subscription and whenever its pool index changes.
    pub fn register_account(&mut self, account_id: u32, name: &[u8], system: bool, pool_index: Option<u32>) {
        if account_id as usize >= self.accounts.len() {
            self.install_account(account_id, None);
        }
        let mut before = self.routes_for_account(account_id);
        let Some(account) = self.accounts.get_mut(account_id as usize) else { return };
        let is_new = account.name.is_empty();
        account.name = name.into();
        account.system = system;
        account.pool_index = pool_index;
        self.account_names.insert(name.into(), account_id);
        if is_new {
            before.clear();
            self.announce_account_to_gateways(account_id);
            self.apply_deferred_interest(name);
            self.jetstream.recheck_all_watches();
        }
        let after = self.routes_for_account(account_id);
        for &peer in before.iter().filter(|peer| !after.contains(peer)) {
            self.advertise_account(peer, account_id, false);
        }
        for &peer in after.iter().filter(|peer| !before.contains(peer)) {
            self.advertise_account(peer, account_id, true);
        }
    }

    /// Returns the connections that carry an account's interest.
    fn routes_for_account(&self, account_id: u32) -> Vec<u32> {
        let pool_index = self.accounts.get(account_id as usize).and_then(|account| account.pool_index);
        let carries = |peer: &u32| self.conns.get(*peer).is_some_and(|conn| conn.carries(account_id, pool_index));
        self.peers.iter().copied().filter(carries).collect()
    }

    /// Registers a route or role link and sends it all interest.
    pub(crate) fn attach_peer(&mut self, slot: u32) {
        self.peers.push(slot);
        self.resend_interest(slot, |conn, scope, subject| conn.may_import(scope, subject).then_some(true));
    }

    /// Advertises or withdraws all of an account's interest on one connection.
    fn advertise_account(&mut self, peer: u32, account_id: u32, subscribe: bool) {
        self.send_account_interest(peer, account_id, |conn, scope, subject| {
            conn.may_import(scope, subject).then_some(subscribe)
        });
    }

    /// Sends interest for all accounts that `peer` carries. For each subject, `select` returns `Some(true)` to
    /// advertise it, `Some(false)` to withdraw it or `None` to skip it.
    pub(crate) fn resend_interest(&mut self, peer: u32, select: impl Fn(&Conn, SubjectScope, &[u8]) -> Option<bool>) {
        for account_id in 0..self.accounts.len() as u32 {
            let Some(account) = self.accounts.get(account_id as usize).filter(|account| !account.name.is_empty())
            else {
                continue;
            };
            if self.conns.get(peer).is_some_and(|conn| conn.carries(account_id, account.pool_index)) {
                self.send_account_interest(peer, account_id, &select);
            }
        }
    }

    fn send_account_interest(
        &mut self,
        peer: u32,
        account_id: u32,
        select: impl Fn(&Conn, SubjectScope, &[u8]) -> Option<bool>,
    ) {
        let Some(conn) = self.conns.get(peer) else { return };
        let Some(account) = self.accounts.get(account_id as usize) else { return };
        let origin_support = conn.admission.origin_support;
        let name = Some(&*account.name).filter(|_| conn.sends_account_name());
        let mut advertised: BTreeMap<(Option<u32>, &[u8]), u32> = BTreeMap::new();
        advertised.extend(account.local_interest.iter().map(|(interest, &count)| ((None, &**interest), count)));
        for (&cluster, interests) in &account.leafnode_interest {
            let origin = advertised_origin(origin_support, Some(cluster));
            for (interest, &count) in interests {
                let total = advertised.entry((origin, interest)).or_default();
                *total = total.saturating_add(count);
            }
        }
        for (interest, &count) in relayed_interest(account, conn) {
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
                self.push_interest(&mut line, origin_support, (name, origin), (subject, queue), count);
                lines.push(line);
            }
        }
        if !self.settings.trace {
            lines = vec![lines.concat()];
        }
        // When tracing, each line is sent separately so that it gets its own trace entry.
        for line in lines {
            if !line.is_empty() {
                self.send(peer, &line);
            }
        }
    }

    /// Propagates a change of `delta` in the interest of the connection in `slot`. `origin` is the leafnode cluster if
    /// a route relayed the interest.
    pub(crate) fn interest_changed(&mut self, slot: u32, origin: Option<u32>, interest: InterestRef<'_>, delta: i64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let (account_id, subject, queue) = interest;
        let owner = InterestOwner { slot, kind: conn.kind, cluster: origin.unwrap_or(conn.cluster()) };
        let advertised = self.settings.routes && self.is_advertised(slot, account_id);
        let source = InterestSource::from_owner(owner);
        if advertised {
            self.count_interest(source, interest, delta);
        }
        if self.leafnode_count > 0 {
            self.update_leafnode_interest(owner, account_id, subject, queue, delta);
        }
        if !propagates_to_exporters(owner.kind) {
            return;
        }
        for (exporter, remote) in self.exporter_subjects(account_id, subject) {
            if advertised {
                self.count_interest(source, (exporter, &remote, queue), delta);
            }
            self.update_leafnode_interest(owner, exporter, &remote, queue, delta);
        }
    }

    /// Removes or adds the interest that an account's subscriptions create in its exporters. Called before and after
    /// its imports change.
    pub(crate) fn recount_imported_interest(&mut self, account_id: u32, added: bool) {
        let account_subs =
            self.subs.iter().map(|(_, sub)| sub).filter(|sub| sub.account == account_id && !sub.draining);
        let advertised = account_subs.filter(|sub| {
            self.is_advertised(sub.conn, account_id)
                && self.conns.get(sub.conn).is_some_and(|conn| propagates_to_exporters(conn.kind))
        });
        let source = |sub: &Sub| self.owner_of(sub).map_or(InterestSource::Local, InterestSource::from_owner);
        let interest: Vec<_> =
            advertised.map(|sub| (source(sub), sub.subject.clone(), sub.queue.clone(), sub.weight.max(1))).collect();
        for (source, subject, queue, weight) in interest {
            for (exporter, remote) in self.exporter_subjects(account_id, &subject) {
                let delta = if added { i64::from(weight) } else { -i64::from(weight) };
                self.count_interest(source, (exporter, &remote, queue.as_deref()), delta);
            }
        }
    }

    /// Advertises interest in an account's service reply prefix.
    pub(crate) fn advertise_service_replies(&mut self, account_id: u32, prefix: &[u8]) {
        let subject = [prefix, b">"].concat();
        if self.settings.routes {
            self.count_interest(InterestSource::Local, (account_id, &subject, None), 1);
        }
        if let Some(account) = self.accounts.get_mut(account_id as usize) {
            account.service_reply_prefix = Some(prefix.into());
        }
        if self.leafnode_count > 0 {
            self.resync_account_leafnodes(account_id);
        }
    }

    /// Maps a subscription through stream imports, returning each exporter's ID and subject.
    pub(crate) fn exporter_subjects(&self, account_id: u32, subject: &[u8]) -> Vec<(u32, Vec<u8>)> {
        let Some(account) = self.accounts.get(account_id as usize) else { return Vec::new() };
        let Some(imported) = &account.imported else { return Vec::new() };
        let remote = |stream: &StreamImport| {
            let interest = subject::intersection(&stream.local, subject)?;
            let mut remote = Vec::new();
            stream.to_remote.apply(&interest, &mut |_| 0, &mut remote);
            Some((stream.exporter, remote))
        };
        imported.imports.streams.iter().filter_map(remote).collect()
    }

    fn count_interest(&mut self, source: InterestSource, interest: InterestRef<'_>, delta: i64) {
        let (account_id, subject, queue) = interest;
        let Some(account) = self.accounts.get_mut(account_id as usize) else { return };
        let key = interest_key(subject, queue);
        let seed = u64::from(account_id);
        let table = match source {
            InterestSource::Local => &mut account.local_interest,
            InterestSource::Upstream => &mut account.upstream_interest,
            InterestSource::Siblings => &mut account.sibling_interest,
            InterestSource::Leafnodes(cluster) => {
                account.leafnode_interest.entry(cluster).or_insert_with(|| BytesMap::with_hasher(seeded_state(seed)))
            }
        };
        let before = table.get(key.as_slice()).copied().unwrap_or(0);
        let count = (i64::from(before) + delta).clamp(0, i64::from(u32::MAX)) as u32;
        if count == before {
            return;
        }
        if count == 0 {
            table.remove(key.as_slice());
        } else {
            table.insert(key.as_slice().into(), count);
        }
        let is_empty = table.is_empty();
        match source {
            InterestSource::Leafnodes(cluster) if is_empty => drop(account.leafnode_interest.remove(&cluster)),
            _ => {}
        }
        if (count == 0 || before == 0) && source != InterestSource::Upstream {
            self.count_cluster_interest(interest, count > 0);
        }
        self.broadcast_interest(source, interest, &key, i64::from(count) - i64::from(before));
    }

    fn is_advertised(&self, slot: u32, account: u32) -> bool {
        match self.conns.get(slot).map(|conn| conn.kind) {
            Some(
                ConnKind::Client
                | ConnKind::Link
                | ConnKind::Streams
                | ConnKind::JetStream
                | ConnKind::Sibling
                | ConnKind::LeafSpoke,
            ) => true,
            Some(ConnKind::LeafHub | ConnKind::Route) => self.settings.siblings,
            Some(ConnKind::Internal) => self.accounts.get(account as usize).is_some_and(|account| account.system),
            _ => false,
        }
    }

    /// Sends an interest change to each peer in the form that it supports.
    fn broadcast_interest(
        &mut self,
        source: InterestSource,
        (account_id, subject, queue): InterestRef<'_>,
        key: &[u8],
        delta: i64,
    ) {
        for peer in self.routes_for_account(account_id) {
            let Some(account) = self.accounts.get(account_id as usize).filter(|account| !account.name.is_empty())
            else {
                return;
            };
            let scope = account.subject_scope(subject);
            let Some(conn) = self.conns.get(peer).filter(|conn| conn.may_import(scope, subject)) else { continue };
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
            let count = advertised_count(account, conn, origin, key);
            let before = (i64::from(count) - delta).max(0);
            if queue.is_some() || count == 0 || before == 0 {
                let name = Some(&*account.name).filter(|_| conn.sends_account_name());
                let mut line = Vec::with_capacity(account.name.len() + subject.len() + 32);
                self.push_interest(&mut line, origin_support, (name, origin), (subject, queue), count);
                self.send(peer, &line);
            }
        }
    }

    /// Encodes `RS+ [account] subject [queue weight]`, or `RS-` if `count` is 0. Uses `LS+` and `LS-` if there is an
    /// origin cluster.
    fn push_interest(
        &self,
        out: &mut Vec<u8>,
        origin_support: OriginSupport,
        (account, origin): (Option<&[u8]>, Option<u32>),
        (subject, queue): (&[u8], Option<&[u8]>),
        count: u32,
    ) {
        out.push(if origin.is_some() { b'L' } else { b'R' });
        out.extend_from_slice(if count == 0 { b"S- " } else { b"S+ " });
        if let Some(cluster) = origin.filter(|_| count > 0 || origin_support.on_unsubscribe) {
            out.extend_from_slice(self.cluster_name(cluster));
            out.push(b' ');
        }
        if let Some(account) = account {
            out.extend_from_slice(account);
            out.push(b' ');
        }
        out.extend_from_slice(subject);
        if let Some(queue) = queue {
            out.push(b' ');
            out.extend_from_slice(queue);
            if count > 0 {
                out.extend_from_slice(format!(" {count}").as_bytes());
            }
        }
        out.extend_from_slice(b"\r\n");
    }

    /// Returns the origin argument for a leafnode cluster ID.
    pub(crate) fn cluster_name(&self, cluster_id: u32) -> &[u8] {
        let at = (cluster_id as usize).checked_sub(1);
        at.and_then(|at| self.cluster_names.get(at)).map_or(NO_CLUSTER, |name| name)
    }
}

/// Returns the origin to advertise to a peer, or `None` if the interest must appear as local.
fn advertised_origin(origin_support: OriginSupport, origin: Option<u32>) -> Option<u32> {
    origin.filter(|&cluster| if cluster == 0 { origin_support.unclustered } else { origin_support.clustered })
}

/// The interest that the first router relays between the node's other routers and the rest of the cluster.
fn relayed_interest<'a>(account: &'a Account, conn: &Conn) -> &'a BytesMap<u32> {
    match conn.kind {
        ConnKind::Sibling => &account.upstream_interest,
        _ => &account.sibling_interest,
    }
}

/// Node-local subjects are not advertised to routes, nor are throttles to nats-server.
fn accepts_interest(conn: &Conn, scope: SubjectScope, queue: Option<&[u8]>) -> bool {
    let throttles = conn.kind.is_role_link() || conn.admission.natsfleet;
    scope.includes(conn.kind) && (throttles || queue != Some(THROTTLE_QUEUE))
}

/// Returns the total interest count that a peer sees under one origin.
fn advertised_count(account: &Account, conn: &Conn, origin: Option<u32>, key: &[u8]) -> u32 {
    let origin_support = conn.admission.origin_support;
    let count_in = |table: &BytesMap<u32>| table.get(key).copied().unwrap_or(0);
    let leafnodes = account
        .leafnode_interest
        .iter()
        .filter(|(&cluster, _)| advertised_origin(origin_support, Some(cluster)) == origin);
    let local = if origin.is_none() {
        count_in(&account.local_interest).saturating_add(count_in(relayed_interest(account, conn)))
    } else {
        0
    };
    leafnodes.fold(local, |sum, (_, table)| sum.saturating_add(count_in(table)))
}

/// Builds the key `subject` or `subject queue`. Neither part can contain a space.
pub(crate) fn interest_key(subject: &[u8], queue: Option<&[u8]>) -> Vec<u8> {
    match queue {
        None => subject.to_vec(),
        Some(queue) => [subject, b" ", queue].concat(),
    }
}

pub(crate) fn split_interest(key: &[u8]) -> (&[u8], Option<&[u8]>) {
    match memchr::memchr(b' ', key) {
        None => (key, None),
        Some(gap) => (key.get(..gap).unwrap_or(&[]), key.get(gap + 1..)),
    }
}
