//! Interest propagation to leafnodes and hubs.
//!
//! A leafnode receives its account's interest from local clients, routes and, unless it is isolated, other leafnodes.
//! Its own interest and that of its cluster are excluded. A hub receives the interest of this server's clients, streams
//! and leafnodes. Both also receive mapping sources, service imports, the loop detection subject and, with gateways,
//! `_GR_.>`.
//!
//! Each connection counts its advertised interest, so updates are sent only for the first and last subscription and for
//! queue weight changes.

use std::collections::{BTreeMap, BTreeSet};

use crate::accounts::Accounts;
use crate::cluster::interest::{
    adjust_count, interest_key, propagates_to_exporters, push_interest, send_lines, split_interest, InterestOwner,
    InterestRef, SubRef,
};
use crate::cluster::is_callout_inbox;
use crate::cluster::leafnodes::{Leafnodes, LOOP_PREFIX};
use crate::collections::budget::Budget;
use crate::connections::{Conn, Connections, Subscriptions};
use crate::protocol::{ConnKind, GATEWAY_REPLY_PREFIX};
use crate::subjects::permissions::Permissions;
use crate::subjects::reserved::{is_router_queue, SubjectScope};

impl Leafnodes {
    /// Propagates a change of `delta` in the interest of `owner` to the account's leafnode connections.
    pub(crate) fn update_interest(
        &self,
        conns: &mut Connections,
        accounts: &Accounts,
        owner: InterestOwner,
        (account_id, subject, queue): InterestRef<'_>,
        delta: i64,
    ) {
        let slots = self.in_account(account_id);
        let Some(account) = accounts.get(account_id).filter(|_| !slots.is_empty()) else {
            return;
        };
        if queue.is_some_and(is_router_queue) {
            return;
        }
        let system = account.system;
        let key = interest_key(subject, queue);
        for &slot in slots {
            let is_counted = |conn: &Conn| conn.leaf.as_ref().is_some_and(|leaf| owner.sub_id < leaf.counted_below);
            if conns
                .get(slot)
                .is_some_and(|conn| is_counted(conn) && should_advertise(conn, slot, owner, system, subject))
            {
                count_and_send(conns, slot, &key, delta);
            }
        }
    }

    /// Continues to count and send the subscriptions for a new connection. Returns whether it has finished.
    pub(crate) fn advertise(
        &self,
        conns: &mut Connections,
        accounts: &Accounts,
        subs: &Subscriptions,
        slot: u32,
        budget: &mut Budget,
    ) -> bool {
        let Some((conn, leaf)) = conns.get(slot).and_then(|conn| Some((conn, conn.leaf.as_ref()?))) else {
            return true;
        };
        let account_id = conn.admission.account;
        let system = accounts.get(account_id).is_some_and(|account| account.system);
        let (mut found, mut counted_below) = (Vec::new(), u32::MAX);
        for (id, sub) in subs.iter_from(leaf.counted_below) {
            if budget.is_exhausted() {
                counted_below = id;
                break;
            }
            let imported = accounts.counted_exporter_subjects(id, sub.account, &sub.subject);
            if sub.account != account_id && imported.is_empty() {
                budget.skip();
                continue;
            }
            budget.spend(1 + imported.len());
            let is_interest = !sub.draining && !sub.queue.as_deref().is_some_and(is_router_queue);
            let Some(owner) = InterestOwner::of(conns, SubRef::new(id, sub)).filter(|_| is_interest) else { continue };
            let own = (sub.account == account_id).then_some((owner, &*sub.subject));
            let imported =
                imported.iter().filter(|(exporter, _)| *exporter == account_id && propagates_to_exporters(owner.kind));
            for (owner, subject) in
                own.into_iter().chain(imported.map(|(_, remote)| (owner.in_exporter(), &remote[..])))
            {
                if should_advertise(conn, slot, owner, system, subject) {
                    found.push((interest_key(subject, sub.queue.as_deref()), sub.weight.max(1)));
                }
            }
        }
        let Some(conn) = conns.get_mut(slot) else { return true };
        let (mut lines, mut queues) = (Vec::new(), BTreeMap::new());
        for (key, weight) in &found {
            match count(conn, key, (*weight).into()) {
                Some(weight) if split_interest(key).1.is_some() => drop(queues.insert(key, weight)),
                Some(count) => push_line(&mut lines, key, count),
                None => {}
            }
        }
        queues.into_iter().for_each(|(key, weight)| push_line(&mut lines, key, weight));
        conn.leaf.iter_mut().for_each(|leaf| leaf.counted_below = counted_below);
        send_lines(conns, slot, &lines);
        counted_below == u32::MAX
    }

    /// Sends a hub the difference that its new permissions make.
    pub(crate) fn apply_permissions(conns: &mut Connections, slot: u32, before: Option<&Permissions>) {
        let Some(conn) = conns.get(slot).filter(|conn| conn.kind == ConnKind::LeafHub) else { return };
        let after = conn.admission.permissions.as_deref();
        let Some(leaf) = conn.leaf.as_ref().filter(|_| before.is_some() || after.is_some()) else { return };
        let mut lines = Vec::new();
        for (key, &count) in leaf.advertised.iter() {
            let [was_permitted, is_permitted] = [before, after].map(|each| permits_interest(each, key));
            if was_permitted != is_permitted {
                push_line(&mut lines, key, if is_permitted { count } else { 0 });
            }
        }
        send_lines(conns, slot, &lines);
    }

    /// Sends an account's connections the changes in the subjects that need no subscription.
    pub(crate) fn refresh_implicit(&mut self, conns: &mut Connections, accounts: &Accounts, account_id: u32) {
        if self.in_account(account_id).is_empty() {
            return;
        }
        let after = self.list_implicit(conns, accounts, account_id);
        let Some(state) = self.by_account.get_mut(account_id as usize) else { return };
        let before = std::mem::replace(&mut state.implicit, after);
        let added = state.implicit.difference(&before).map(|subject| (subject, 1));
        for (subject, delta) in added.chain(before.difference(&state.implicit).map(|subject| (subject, -1))) {
            state.slots.iter().for_each(|&slot| count_and_send(conns, slot, subject, delta));
        }
    }

    /// Sends those subjects to a new connection.
    pub(super) fn add_implicit(&mut self, conns: &mut Connections, accounts: &Accounts, account_id: u32, slot: u32) {
        let first = (self.in_account(account_id) == [slot]).then(|| self.list_implicit(conns, accounts, account_id));
        let Some(state) = self.by_account.get_mut(account_id as usize) else { return };
        first.into_iter().for_each(|subjects| state.implicit = subjects);
        state.implicit.iter().for_each(|subject| count_and_send(conns, slot, subject, 1));
    }

    fn list_implicit(&self, conns: &Connections, accounts: &Accounts, account_id: u32) -> BTreeSet<Box<[u8]>> {
        let found = accounts.get(account_id).zip(self.by_account.get(account_id as usize));
        let Some((account, state)) = found else { return BTreeSet::new() };
        let mut implicit = BTreeSet::from([state.loop_subject.clone()]);
        implicit.extend(account.mappings.iter().flat_map(|mappings| mappings.sources()).map(Box::from));
        if let Some(imported) = &account.imported {
            implicit.extend(imported.imports.services.iter().map(|service| service.local.clone()));
        }
        let gateway_prefix = conns.settings().gateways.then_some(GATEWAY_REPLY_PREFIX);
        let prefixes = state.service_reply_prefix.as_deref().into_iter().chain(gateway_prefix);
        implicit.extend(prefixes.map(|prefix| [prefix, b">"].concat().into()));
        implicit
    }
}

/// Changes a connection's count of a key. Returns the new count if the peer must learn of it.
fn count(conn: &mut Conn, key: &[u8], delta: i64) -> Option<u32> {
    let (before, count) = adjust_count(&mut conn.leaf.as_mut()?.advertised, key, delta);
    let is_news = count != before && (count == 0 || before == 0 || split_interest(key).1.is_some());
    let hub_permissions = conn.admission.permissions.as_deref().filter(|_| conn.kind == ConnKind::LeafHub);
    (is_news && permits_interest(hub_permissions, key)).then_some(count)
}

fn count_and_send(conns: &mut Connections, slot: u32, key: &[u8], delta: i64) {
    if let Some(count) = conns.get_mut(slot).and_then(|conn| count(conn, key, delta)) {
        let mut line = Vec::new();
        push_line(&mut line, key, count);
        conns.send_interest(slot, &line);
    }
}

fn push_line(out: &mut Vec<u8>, key: &[u8], count: u32) {
    push_interest(out, b"LS", [], split_interest(key), count);
}

/// Returns true if the interest of `owner` is advertised to this leafnode connection.
fn should_advertise(conn: &Conn, slot: u32, owner: InterestOwner, system: bool, subject: &[u8]) -> bool {
    let relevant = match (conn.kind, owner.kind) {
        _ if owner.slot == slot => false,
        (_, ConnKind::Client | ConnKind::Link | ConnKind::JetStream | ConnKind::Sibling) => true,
        // Outside the system account, each server handles the requests of its own clients.
        (_, ConnKind::Internal) => system || is_callout_inbox(subject),
        (_, ConnKind::LeafSpoke) => true,
        (ConnKind::LeafSpoke, ConnKind::LeafHub | ConnKind::Route | ConnKind::GatewayOut) => true,
        _ => false,
    };
    let same_cluster = owner.cluster != 0 && owner.cluster == conn.cluster();
    let isolated = conn.admission.leaf.isolated && owner.kind.is_leaf();
    relevant && !same_cluster && !isolated && !SubjectScope::classify(system, subject).is_internal()
}

/// A hub receives interest only in subjects that it may publish to.
fn permits_interest(hub_permissions: Option<&Permissions>, key: &[u8]) -> bool {
    hub_permissions.is_none_or(|permissions| {
        let (subject, _) = split_interest(key);
        subject.starts_with(LOOP_PREFIX)
            || subject.starts_with(GATEWAY_REPLY_PREFIX)
            || permissions.leafnode_can_advertise(subject)
    })
}
