//! What other servers of the cluster are told of the subscriptions here (reference: wire protocol 2.10).
//!
//! A server that joins is told everything in one batch; after that all hear of the first and the last subscription to a
//! subject, and of every change in the number of a queue group's members. What the leaf nodes of this server want is told
//! on their behalf, to those who understand that, to others like what clients want. What the node's roles want is the
//! node's own interest. The node's other routers have no connections to other servers, so they are also told what routes and
//! hubs want. Never told to a route: what other routes want (one hop), and what the control plane wants outside of the system
//! account, where every server answers for itself.

use std::collections::BTreeMap;

use crate::account::Account;
use crate::conn::{Conn, Kind, Origins, Sub};
use crate::engine::Engine;
use crate::hash::{seeded, BytesMap};
use crate::imports::Stream;
use crate::leaf_interest::{crosses_borders, Owner};
use crate::leafs::NO_CLUSTER;
use crate::reserved::{Guard, THROTTLE_QUEUE};
use crate::subject;

/// On whose behalf other servers are told of interest.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Behalf {
    /// This server's.
    Own,
    /// That of leaf nodes, by the number of their cluster.
    LeafNodes(u32),
    /// That of hubs and routes.
    Beyond,
    /// That of other routers of this node.
    Siblings,
}

impl Behalf {
    fn of(owner: Owner) -> Self {
        match owner.kind {
            Kind::LeafBelow => Self::LeafNodes(owner.cluster),
            Kind::LeafAbove | Kind::Route => Self::Beyond,
            Kind::Sibling => Self::Siblings,
            _ => Self::Own,
        }
    }
}

/// The number of an account, a subject there, a queue group.
pub(crate) type Wanted<'a> = (u32, &'a [u8], Option<&'a [u8]>);

impl Engine {
    /// Gives an account the name by which other servers know it, and its place in the pool of connections to each of them;
    /// without `slot` it has a connection of its own. What the control plane wants in it is told to them only with `system`.
    /// To be called before the first subscription in it, and again when its place has changed; one that is not known yet is
    /// installed.
    pub fn name_account(&mut self, number: u32, name: &[u8], system: bool, slot: Option<u32>) {
        if number as usize >= self.accounts.len() {
            self.install_account(number, None);
        }
        let mut before = self.carriers(number);
        let Some(account) = self.accounts.get_mut(number as usize) else { return };
        let is_new = account.name.is_empty();
        account.name = name.into();
        account.system = system;
        account.slot = slot;
        self.account_names.insert(name.into(), number);
        if is_new {
            before.clear();
            self.tell_account(number);
            self.claim(name);
            self.jetstream.rules_changed();
        }
        let after = self.carriers(number);
        for &peer in before.iter().filter(|peer| !after.contains(peer)) {
            self.tell_all(peer, number, false);
        }
        for &peer in after.iter().filter(|peer| !before.contains(peer)) {
            self.tell_all(peer, number, true);
        }
    }

    /// The connections over which other servers are told what is wanted in an account.
    fn carriers(&self, number: u32) -> Vec<u32> {
        let slot = self.accounts.get(number as usize).and_then(|account| account.slot);
        let carries = |peer: &u32| self.conns.get(*peer).is_some_and(|conn| conn.carries(number, slot));
        self.peers.iter().copied().filter(carries).collect()
    }

    /// Another server joined: it hears all interest at once.
    pub(crate) fn join_peer(&mut self, slot: u32) {
        self.peers.push(slot);
        self.tell_anew(slot, |conn, guard, subject| conn.may_import(guard, subject).then_some(true));
    }

    /// Tells one server everything that is wanted in an account, or that nothing of it is any more.
    fn tell_all(&mut self, peer: u32, number: u32, wanted: bool) {
        self.tell_what(peer, number, |conn, guard, subject| conn.may_import(guard, subject).then_some(wanted));
    }

    /// Tells a server of what is wanted in all accounts of its connection that `says` has something to say about: whether it
    /// is wanted, or is not any more.
    pub(crate) fn tell_anew(&mut self, peer: u32, says: impl Fn(&Conn, Guard, &[u8]) -> Option<bool>) {
        for number in 0..self.accounts.len() as u32 {
            let Some(account) = self.accounts.get(number as usize).filter(|account| !account.name.is_empty()) else {
                continue;
            };
            if self.conns.get(peer).is_some_and(|conn| conn.carries(number, account.slot)) {
                self.tell_what(peer, number, &says);
            }
        }
    }

    fn tell_what(&mut self, peer: u32, number: u32, says: impl Fn(&Conn, Guard, &[u8]) -> Option<bool>) {
        let Some(conn) = self.conns.get(peer) else { return };
        let Some(account) = self.accounts.get(number as usize) else { return };
        let origins = conn.admission.origins;
        let name = Some(&*account.name).filter(|_| conn.names_accounts());
        let mut shown: BTreeMap<(Option<u32>, &[u8]), u32> = BTreeMap::new();
        shown.extend(account.local.iter().map(|(interest, &count)| ((None, &**interest), count)));
        for (&cluster, interests) in &account.behind {
            let origin = shown_as(origins, Some(cluster));
            for (interest, &count) in interests {
                let known = shown.entry((origin, interest)).or_default();
                *known = known.saturating_add(count);
            }
        }
        for (interest, &count) in relayed(account, conn) {
            let known = shown.entry((None, interest)).or_default();
            *known = known.saturating_add(count);
        }
        let mut lines = Vec::new();
        for ((origin, interest), count) in shown {
            let (subject, queue) = split_interest(interest);
            let guard = account.guard(subject);
            if let Some(wanted) = says(conn, guard, subject).filter(|_| concerns(conn, guard, queue)) {
                let mut line = Vec::new();
                let count = if wanted { count } else { 0 };
                self.push_interest(&mut line, origins, (name, origin), (subject, queue), count);
                lines.push(line);
            }
        }
        if !self.settings.trace {
            lines = vec![lines.concat()];
        }
        // The log shows what is sent by the line.
        for line in lines {
            if !line.is_empty() {
                self.send(peer, &line);
            }
        }
    }

    /// So many more, or fewer, are interested in a subject of an account on the connection in `slot`; `origin` is the
    /// cluster of the leaf node that another server speaks for.
    pub(crate) fn interest_changed(&mut self, slot: u32, origin: Option<u32>, wanted: Wanted<'_>, by: i64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let (number, subject, queue) = wanted;
        let owner = Owner { slot, kind: conn.kind, cluster: origin.unwrap_or(conn.cluster()) };
        let told = self.settings.routes && self.is_told(slot, number);
        let behalf = Behalf::of(owner);
        if told {
            self.count_interest(behalf, wanted, by);
        }
        if self.leafs > 0 {
            self.tell_leafs(owner, number, subject, queue, by);
        }
        if !crosses_borders(owner.kind) {
            return;
        }
        for (exporter, remote) in self.abroad(number, subject) {
            if told {
                self.count_interest(behalf, (exporter, &remote, queue), by);
            }
            self.tell_leafs(owner, exporter, &remote, queue, by);
        }
    }

    /// What an account imports is about to change, or has changed: with it changes what its subscriptions want of others.
    pub(crate) fn recount_abroad(&mut self, number: u32, grow: bool) {
        let of_account = self.subs.iter().map(|(_, sub)| sub).filter(|sub| sub.account == number && !sub.quiet);
        let told = of_account.filter(|sub| {
            self.is_told(sub.conn, number) && self.conns.get(sub.conn).is_some_and(|conn| crosses_borders(conn.kind))
        });
        let behalf = |sub: &Sub| self.owner_of(sub).map_or(Behalf::Own, Behalf::of);
        let wanted: Vec<_> =
            told.map(|sub| (behalf(sub), sub.subject.clone(), sub.queue.clone(), sub.weight.max(1))).collect();
        for (behalf, subject, queue, weight) in wanted {
            for (exporter, remote) in self.abroad(number, &subject) {
                let by = if grow { i64::from(weight) } else { -i64::from(weight) };
                self.count_interest(behalf, (exporter, &remote, queue.as_deref()), by);
            }
        }
    }

    /// Answers to requests that crossed into an account come back there, under subjects that start like this.
    pub(crate) fn want_answers(&mut self, number: u32, prefix: &[u8]) {
        let subject = [prefix, b">"].concat();
        if self.settings.routes {
            self.count_interest(Behalf::Own, (number, &subject, None), 1);
        }
        if let Some(account) = self.accounts.get_mut(number as usize) {
            account.answers = Some(prefix.into());
        }
        if self.leafs > 0 {
            self.retell_leafs(number);
        }
    }

    /// What a subscription wants of other accounts by stream imports: their numbers, and subjects there.
    pub(crate) fn abroad(&self, number: u32, subject: &[u8]) -> Vec<(u32, Vec<u8>)> {
        let Some(account) = self.accounts.get(number as usize) else { return Vec::new() };
        let Some(imported) = &account.imported else { return Vec::new() };
        let remote = |stream: &Stream| {
            let wanted = subject::intersection(&stream.local, subject)?;
            let mut remote = Vec::new();
            stream.abroad.apply(&wanted, &mut |_| 0, &mut remote);
            Some((stream.exporter, remote))
        };
        imported.imports.streams.iter().filter_map(remote).collect()
    }

    fn count_interest(&mut self, behalf: Behalf, wanted: Wanted<'_>, by: i64) {
        let (number, subject, queue) = wanted;
        let Some(account) = self.accounts.get_mut(number as usize) else { return };
        let key = interest_key(subject, queue);
        let seed = u64::from(number);
        let table = match behalf {
            Behalf::Own => &mut account.local,
            Behalf::Beyond => &mut account.above,
            Behalf::Siblings => &mut account.siblings,
            Behalf::LeafNodes(cluster) => {
                account.behind.entry(cluster).or_insert_with(|| BytesMap::with_hasher(seeded(seed)))
            }
        };
        let before = table.get(key.as_slice()).copied().unwrap_or(0);
        let count = (i64::from(before) + by).clamp(0, i64::from(u32::MAX)) as u32;
        if count == before {
            return;
        }
        if count == 0 {
            table.remove(key.as_slice());
        } else {
            table.insert(key.as_slice().into(), count);
        }
        let is_empty = table.is_empty();
        match behalf {
            Behalf::LeafNodes(cluster) if is_empty => drop(account.behind.remove(&cluster)),
            _ => {}
        }
        if (count == 0 || before == 0) && behalf != Behalf::Beyond {
            self.count_cluster_interest(wanted, count > 0);
        }
        self.tell_peers(behalf, wanted, &key, i64::from(count) - i64::from(before));
    }

    fn is_told(&self, slot: u32, account: u32) -> bool {
        match self.conns.get(slot).map(|conn| conn.kind) {
            Some(Kind::Client | Kind::Link | Kind::Streams | Kind::JetStream | Kind::Sibling | Kind::LeafBelow) => true,
            Some(Kind::LeafAbove | Kind::Route) => self.settings.siblings,
            Some(Kind::Internal) => self.accounts.get(account as usize).is_some_and(|account| account.system),
            _ => false,
        }
    }

    /// Tells each server of the cluster what changed by so many, as it understands it.
    fn tell_peers(&mut self, behalf: Behalf, (number, subject, queue): Wanted<'_>, key: &[u8], by: i64) {
        for peer in self.carriers(number) {
            let Some(account) = self.accounts.get(number as usize).filter(|account| !account.name.is_empty()) else {
                return;
            };
            let guard = account.guard(subject);
            let Some(conn) = self.conns.get(peer).filter(|conn| conn.may_import(guard, subject)) else { continue };
            let withheld = if conn.kind == Kind::Sibling { Behalf::Siblings } else { Behalf::Beyond };
            if behalf == withheld || !concerns(conn, guard, queue) {
                continue;
            }
            let origins = conn.admission.origins;
            let origin = match behalf {
                Behalf::LeafNodes(cluster) => shown_as(origins, Some(cluster)),
                Behalf::Own | Behalf::Beyond | Behalf::Siblings => None,
            };
            let count = counted(account, conn, origin, key);
            let before = (i64::from(count) - by).max(0);
            if queue.is_some() || count == 0 || before == 0 {
                let name = Some(&*account.name).filter(|_| conn.names_accounts());
                let mut line = Vec::with_capacity(account.name.len() + subject.len() + 32);
                self.push_interest(&mut line, origins, (name, origin), (subject, queue), count);
                self.send(peer, &line);
            }
        }
    }

    /// `RS+ [account] subject [queue weight]`, or `RS-` when nobody is left; `LS+` and `LS-` on behalf of a leaf node.
    fn push_interest(
        &self,
        out: &mut Vec<u8>,
        origins: Origins,
        (account, origin): (Option<&[u8]>, Option<u32>),
        (subject, queue): (&[u8], Option<&[u8]>),
        count: u32,
    ) {
        out.push(if origin.is_some() { b'L' } else { b'R' });
        out.extend_from_slice(if count == 0 { b"S- " } else { b"S+ " });
        if let Some(cluster) = origin.filter(|_| count > 0 || origins.ended) {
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

    /// How lines between servers of a cluster call the cluster of a leaf node.
    pub(crate) fn cluster_name(&self, number: u32) -> &[u8] {
        let at = (number as usize).checked_sub(1);
        at.and_then(|at| self.cluster_names.get(at)).map_or(NO_CLUSTER, |name| name)
    }
}

/// As whose interest a server is told of that of leaf nodes of a cluster: `None` as ours.
fn shown_as(origins: Origins, behind: Option<u32>) -> Option<u32> {
    behind.filter(|&cluster| if cluster == 0 { origins.unnamed } else { origins.named })
}

/// The interest that the first router relays between the node's other routers and the rest of the cluster.
fn relayed<'a>(account: &'a Account, conn: &Conn) -> &'a BytesMap<u32> {
    match conn.kind {
        Kind::Sibling => &account.above,
        _ => &account.siblings,
    }
}

/// Node-local subjects are not advertised to routes, nor are throttles to nats-server.
fn concerns(conn: &Conn, guard: Guard, queue: Option<&[u8]>) -> bool {
    let throttles = conn.kind.is_role_link() || conn.admission.natsfleet;
    guard.includes(conn.kind) && (throttles || queue != Some(THROTTLE_QUEUE))
}

/// How many are interested of those that a server is told of under one name.
fn counted(account: &Account, conn: &Conn, origin: Option<u32>, key: &[u8]) -> u32 {
    let origins = conn.admission.origins;
    let of = |table: &BytesMap<u32>| table.get(key).copied().unwrap_or(0);
    let behind = account.behind.iter().filter(|(&cluster, _)| shown_as(origins, Some(cluster)) == origin);
    let local = if origin.is_none() { of(&account.local).saturating_add(of(relayed(account, conn))) } else { 0 };
    behind.fold(local, |sum, (_, table)| sum.saturating_add(of(table)))
}

/// `subject` or `subject queue`: neither has blanks in it.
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
