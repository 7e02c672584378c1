//! Interest propagation to leafnodes and hubs.
//!
//! A leafnode receives its account's interest from local clients, routes and, unless it is isolated, other leafnodes.
//! Its own interest and that of its cluster are excluded. A hub receives the interest of this server's clients, streams
//! and leafnodes. Both also receive mapping sources, service imports, the loop detection subject and, with gateways,
//! `_GR_.>`.
//!
//! Each connection counts its advertised interest, so updates are sent only for the first and last subscription and for
//! queue weight changes. A configuration change rebuilds the table and sends the difference.

use crate::conn::{Conn, ConnKind, Sub};
use crate::engine::Engine;
use crate::gateway_replies;
use crate::hash::{seeded_state, BytesMap};
use crate::leafnodes::LOOP_PREFIX;
use crate::reserved::{SubjectScope, THROTTLE_QUEUE};
use crate::route_interest::{interest_key, split_interest};

/// The connection that holds a subscription.
#[derive(Clone, Copy)]
pub(crate) struct InterestOwner {
    pub slot: u32,
    pub kind: ConnKind,
    /// Leafnode cluster ID, or 0 if there is none.
    pub cluster: u32,
}

impl Engine {
    /// Propagates a change of `delta` in the interest of `owner` to the account's leafnode connections.
    pub(crate) fn update_leafnode_interest(
        &mut self,
        owner: InterestOwner,
        account_id: u32,
        subject: &[u8],
        queue: Option<&[u8]>,
        delta: i64,
    ) {
        let Some(account) = self.accounts.get(account_id as usize).filter(|account| !account.leafnodes.is_empty())
        else {
            return;
        };
        if queue == Some(THROTTLE_QUEUE) {
            return;
        }
        let system = account.system;
        let key = interest_key(subject, queue);
        for at in 0..account.leafnodes.len() {
            let leaf = self.accounts.get(account_id as usize).and_then(|account| account.leafnodes.get(at)).copied();
            let Some((slot, conn)) = leaf.and_then(|slot| Some((slot, self.conns.get_mut(slot)?))) else { continue };
            if !should_advertise(conn, slot, owner, system, subject) {
                continue;
            }
            let Some(leaf) = &mut conn.leaf else { continue };
            let before = leaf.advertised.get(key.as_slice()).copied().unwrap_or(0);
            let count = (i64::from(before) + delta).clamp(0, i64::from(u32::MAX)) as u32;
            if count == 0 {
                leaf.advertised.remove(key.as_slice());
            } else {
                leaf.advertised.insert(key.as_slice().into(), count);
            }
            if count != before && (queue.is_some() || count == 0 || before == 0) {
                let mut line = Vec::new();
                push_interest(&mut line, &key, count);
                self.send(slot, &line);
            }
        }
    }

    /// Rebuilds the interest advertised to a leafnode connection and sends the difference.
    pub(crate) fn resync_leafnode(&mut self, slot: u32) {
        let table = self.build_leafnode_interest(slot);
        let Some(leaf) = self.conns.get_mut(slot).and_then(|conn| conn.leaf.as_mut()) else { return };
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
            push_interest(&mut batch, &key, count);
            if self.settings.trace {
                // Send each line separately so that it gets its own trace entry.
                self.send(slot, &std::mem::take(&mut batch));
            }
        }
        if !batch.is_empty() {
            self.send(slot, &batch);
        }
    }

    /// Resyncs an account's leafnode connections after its configuration changes.
    pub(crate) fn resync_account_leafnodes(&mut self, account_id: u32) {
        let leafnodes =
            self.accounts.get(account_id as usize).map(|account| account.leafnodes.clone()).unwrap_or_default();
        for slot in leafnodes {
            self.resync_leafnode(slot);
        }
    }

    pub(crate) fn resync_all_leafnodes(&mut self) {
        if self.leafnode_count > 0 {
            for account_id in 0..self.accounts.len() as u32 {
                self.resync_account_leafnodes(account_id);
            }
        }
    }

    fn build_leafnode_interest(&mut self, slot: u32) -> BytesMap<u32> {
        let mut table = BytesMap::with_hasher(seeded_state(self.rng.next_u64()));
        let Some(conn) = self.conns.get(slot).filter(|conn| conn.leaf.is_some()) else { return table };
        let account_id = conn.admission.account;
        let Some(account) = self.accounts.get(account_id as usize) else { return table };
        let mut add = |subject: &[u8], queue: Option<&[u8]>, count: u32| {
            let known: &mut u32 = table.entry(interest_key(subject, queue).into()).or_default();
            *known = known.saturating_add(count);
        };
        for (_, sub) in
            self.subs.iter().filter(|(_, sub)| !sub.draining && sub.queue.as_deref() != Some(THROTTLE_QUEUE))
        {
            let Some(owner) = self.owner_of(sub) else { continue };
            let count = sub.weight.max(1);
            if sub.account == account_id {
                if should_advertise(conn, slot, owner, account.system, &sub.subject) {
                    add(&sub.subject, sub.queue.as_deref(), count);
                }
            } else if propagates_to_exporters(owner.kind) {
                for (exporter, remote) in self.exporter_subjects(sub.account, &sub.subject) {
                    if exporter == account_id && should_advertise(conn, slot, owner, account.system, &remote) {
                        add(&remote, sub.queue.as_deref(), count);
                    }
                }
            }
        }
        let mut implicit: Vec<Vec<u8>> = vec![account.loop_subject.to_vec()];
        implicit.extend(account.mappings.iter().flat_map(|mappings| mappings.sources()).map(<[u8]>::to_vec));
        if let Some(imported) = &account.imported {
            implicit.extend(imported.imports.services.iter().map(|service| service.local.to_vec()));
        }
        implicit.extend(account.service_reply_prefix.iter().map(|prefix| [prefix, &b">"[..]].concat()));
        if self.settings.gateways {
            implicit.push([gateway_replies::PREFIX, &b">"[..]].concat());
        }
        for subject in implicit {
            if permits_interest(conn, &subject) {
                add(&subject, None, 1);
            }
        }
        table
    }

    pub(crate) fn owner_of(&self, sub: &Sub) -> Option<InterestOwner> {
        let conn = self.conns.get(sub.conn)?;
        Some(InterestOwner { slot: sub.conn, kind: conn.kind, cluster: sub.origin.unwrap_or(conn.cluster()) })
    }
}

/// Returns true if this server propagates such a connection's interest through stream imports. Routes and gateways do
/// that on their own side.
pub(crate) fn propagates_to_exporters(kind: ConnKind) -> bool {
    matches!(kind, ConnKind::Client | ConnKind::JetStream | ConnKind::LeafSpoke | ConnKind::LeafHub)
}

/// Returns true if the interest of `owner` is advertised to this leafnode connection.
fn should_advertise(conn: &Conn, slot: u32, owner: InterestOwner, system: bool, subject: &[u8]) -> bool {
    let relevant = match (conn.kind, owner.kind) {
        _ if owner.slot == slot => false,
        (_, ConnKind::Client | ConnKind::Link | ConnKind::JetStream | ConnKind::Sibling) => true,
        // Outside the system account, each server handles the requests of its own clients.
        (_, ConnKind::Internal) => system,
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
        || subject.starts_with(gateway_replies::PREFIX)
        || conn.admission.permissions.as_ref().is_none_or(|permissions| permissions.can_publish(subject))
}

/// Encodes `LS+ subject [queue weight]`, or `LS-` if `count` is 0.
fn push_interest(out: &mut Vec<u8>, key: &[u8], count: u32) {
    out.extend_from_slice(if count == 0 { b"LS- " } else { b"LS+ " });
    out.extend_from_slice(key);
    if count > 0 && split_interest(key).1.is_some() {
        out.extend_from_slice(format!(" {count}").as_bytes());
    }
    out.extend_from_slice(b"\r\n");
}
