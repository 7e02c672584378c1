//! Interest propagation to leafnodes and hubs.
//!
//! A leafnode receives its account's interest from local clients, routes and, unless it is isolated, other leafnodes.
//! Its own interest and that of its cluster are excluded. A hub receives the interest of this server's clients, streams
//! and leafnodes. Both also receive mapping sources, service imports, the loop detection subject and, with gateways,
//! `_GR_.>`.
//!
//! Each connection counts its advertised interest, so updates are sent only for the first and last subscription and for
//! queue weight changes. A configuration change rebuilds the table and sends the difference.

use crate::accounts::Accounts;
use crate::cluster::interest::{
    adjust_count, interest_key, propagates_to_exporters, push_interest, split_interest, InterestOwner, InterestRef,
};
use crate::cluster::is_callout_inbox;
use crate::cluster::leafnodes::{Leafnodes, LOOP_PREFIX};
use crate::collections::hash::{seeded_state, BytesMap, Rng};
use crate::connections::{Conn, Connections, Subscriptions};
use crate::protocol::{ConnKind, GATEWAY_REPLY_PREFIX};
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
            let Some(conn) = conns.get_mut(slot) else { continue };
            if !should_advertise(conn, slot, owner, system, subject) {
                continue;
            }
            let Some(leaf) = &mut conn.leaf else { continue };
            let (before, count) = adjust_count(&mut leaf.advertised, &key, delta);
            if count != before && (queue.is_some() || count == 0 || before == 0) {
                let mut line = Vec::new();
                push_interest(&mut line, b"LS", [], split_interest(&key), count);
                conns.send_interest(slot, &line);
            }
        }
    }

    /// Rebuilds the interest advertised to a leafnode connection and sends the difference.
    pub(crate) fn resync(
        &self,
        conns: &mut Connections,
        accounts: &Accounts,
        subs: &Subscriptions,
        rng: &mut Rng,
        slot: u32,
    ) {
        let table = self.build_interest(conns, accounts, subs, rng, slot);
        let Some(leaf) = conns.get_mut(slot).and_then(|conn| conn.leaf.as_mut()) else { return };
        let before = std::mem::replace(&mut leaf.advertised, table);
        let mut lines = Vec::new();
        for key in before.keys().filter(|key| !leaf.advertised.contains_key(*key)) {
            lines.push((key.clone(), 0));
        }
        for (key, &count) in &leaf.advertised {
            let known = before.get(key).copied().unwrap_or(0);
            if known == 0 || (known != count && split_interest(key).1.is_some()) {
                lines.push((key.clone(), count));
            }
        }
        let mut batch = Vec::new();
        for (key, count) in lines {
            push_interest(&mut batch, b"LS", [], split_interest(&key), count);
            if conns.settings().trace {
                // Send each line separately so that it gets its own trace entry.
                conns.send_interest(slot, &std::mem::take(&mut batch));
            }
        }
        if !batch.is_empty() {
            conns.send_interest(slot, &batch);
        }
    }

    /// Resyncs an account's leafnode connections after its configuration changes.
    pub(crate) fn resync_account(
        &self,
        conns: &mut Connections,
        accounts: &Accounts,
        subs: &Subscriptions,
        rng: &mut Rng,
        account_id: u32,
    ) {
        for &slot in self.in_account(account_id) {
            self.resync(conns, accounts, subs, rng, slot);
        }
    }

    pub(crate) fn resync_all(&self, conns: &mut Connections, accounts: &Accounts, subs: &Subscriptions, rng: &mut Rng) {
        if !self.is_empty() {
            for account_id in 0..accounts.len() as u32 {
                self.resync_account(conns, accounts, subs, rng, account_id);
            }
        }
    }

    fn build_interest(
        &self,
        conns: &Connections,
        accounts: &Accounts,
        subs: &Subscriptions,
        rng: &mut Rng,
        slot: u32,
    ) -> BytesMap<u32> {
        let mut table = BytesMap::with_hasher(seeded_state(rng.next_u64()));
        let Some(conn) = conns.get(slot).filter(|conn| conn.leaf.is_some()) else { return table };
        let account_id = conn.admission.account;
        let Some(account) = accounts.get(account_id) else { return table };
        let Some(state) = self.by_account.get(account_id as usize) else { return table };
        let mut add = |subject: &[u8], queue: Option<&[u8]>, count: u32| {
            let known: &mut u32 = table.entry(interest_key(subject, queue).into()).or_default();
            *known = known.saturating_add(count);
        };
        for (_, sub) in
            subs.iter().filter(|(_, sub)| !sub.draining && !sub.queue.as_deref().is_some_and(is_router_queue))
        {
            let Some(owner) = InterestOwner::of(conns, sub) else { continue };
            let count = sub.weight.max(1);
            if sub.account == account_id {
                if should_advertise(conn, slot, owner, account.system, &sub.subject) {
                    add(&sub.subject, sub.queue.as_deref(), count);
                }
            } else if propagates_to_exporters(owner.kind) {
                for (exporter, remote) in accounts.exporter_subjects(sub.account, &sub.subject) {
                    if exporter == account_id
                        && should_advertise(conn, slot, owner.in_exporter(), account.system, &remote)
                    {
                        add(&remote, sub.queue.as_deref(), count);
                    }
                }
            }
        }
        let mut implicit: Vec<Vec<u8>> = vec![state.loop_subject.to_vec()];
        implicit.extend(account.mappings.iter().flat_map(|mappings| mappings.sources()).map(<[u8]>::to_vec));
        if let Some(imported) = &account.imported {
            implicit.extend(imported.imports.services.iter().map(|service| service.local.to_vec()));
        }
        implicit.extend(state.service_reply_prefix.iter().map(|prefix| [prefix, &b">"[..]].concat()));
        if conns.settings().gateways {
            implicit.push([GATEWAY_REPLY_PREFIX, &b">"[..]].concat());
        }
        for subject in implicit {
            if permits_interest(conn, &subject) {
                add(&subject, None, 1);
            }
        }
        table
    }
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
    relevant
        && !same_cluster
        && !isolated
        && !SubjectScope::classify(system, subject).is_internal()
        && permits_interest(conn, subject)
}

/// Returns true if permissions allow advertising `subject`. A hub receives interest only in subjects that it may
/// publish to.
fn permits_interest(conn: &Conn, subject: &[u8]) -> bool {
    conn.kind == ConnKind::LeafSpoke
        || subject.starts_with(LOOP_PREFIX)
        || subject.starts_with(GATEWAY_REPLY_PREFIX)
        || conn.admission.permissions.as_ref().is_none_or(|permissions| permissions.leafnode_can_advertise(subject))
}
