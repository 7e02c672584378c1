//! What leaf nodes and hubs are told that is wanted here (reference: wire protocol 4.6).
//!
//! A leaf node hears everything that its account wants: this server's clients, other servers of the cluster, other leaf nodes
//! (unless it is isolated), but not what it wants itself, nor what leaf nodes of its own cluster want. A hub hears what this
//! server's clients, the streams of this node and its leaf nodes want. Both hear of the sources of mappings and of service
//! imports, and of the subject that finds circles. With gateways, both hear of replies that know their way back to another
//! cluster.
//!
//! Every connection has a counted table of what it was told, so that it hears of the first and the last, and of every change
//! of a group's size. A change of rules makes the table anew and tells the differences.

use crate::conn::{Conn, Kind, Sub};
use crate::engine::Engine;
use crate::gateway_replies;
use crate::hash::{seeded, BytesMap};
use crate::leafs::LOOP_PREFIX;
use crate::propagation::{interest_key, split_interest};
use crate::reserved::{Guard, THROTTLE_QUEUE};

/// Whose interest it is.
#[derive(Clone, Copy)]
pub(crate) struct Owner {
    /// Its connection.
    pub slot: u32,
    pub kind: Kind,
    /// Its cluster, if that is not ours.
    pub cluster: u32,
}

impl Engine {
    /// Interest of `owner` in an account changed by so many: its leaf node connections hear of it.
    pub(crate) fn tell_leafs(&mut self, owner: Owner, number: u32, subject: &[u8], queue: Option<&[u8]>, by: i64) {
        let Some(account) = self.accounts.get(number as usize).filter(|account| !account.leafs.is_empty()) else {
            return;
        };
        if queue == Some(THROTTLE_QUEUE) {
            return;
        }
        let system = account.system;
        let key = interest_key(subject, queue);
        for at in 0..account.leafs.len() {
            let leaf = self.accounts.get(number as usize).and_then(|account| account.leafs.get(at)).copied();
            let Some((slot, conn)) = leaf.and_then(|slot| Some((slot, self.conns.get_mut(slot)?))) else { continue };
            if !hears(conn, slot, owner, system, subject) {
                continue;
            }
            let Some(leaf) = &mut conn.leaf else { continue };
            let before = leaf.told.get(key.as_slice()).copied().unwrap_or(0);
            let count = (i64::from(before) + by).clamp(0, i64::from(u32::MAX)) as u32;
            if count == 0 {
                leaf.told.remove(key.as_slice());
            } else {
                leaf.told.insert(key.as_slice().into(), count);
            }
            if count != before && (queue.is_some() || count == 0 || before == 0) {
                let mut line = Vec::new();
                push_interest(&mut line, &key, count);
                self.send(slot, &line);
            }
        }
    }

    /// Makes anew what a leaf node connection should know, and tells it what is different.
    pub(crate) fn retell_leaf(&mut self, slot: u32) {
        let table = self.wanted_by_account(slot);
        let Some(leaf) = self.conns.get_mut(slot).and_then(|conn| conn.leaf.as_mut()) else { return };
        let before = std::mem::replace(&mut leaf.told, table);
        let mut lines = Vec::new();
        for key in before.keys().filter(|key| !leaf.told.contains_key(*key)) {
            lines.push((key.clone(), 0));
        }
        for (key, &count) in &leaf.told {
            let known = before.get(key).copied().unwrap_or(0);
            if known == 0 || (known != count && split_interest(key).1.is_some()) {
                lines.push((key.clone(), count));
            }
        }
        let mut batch = Vec::new();
        for (key, count) in lines {
            push_interest(&mut batch, &key, count);
            if self.settings.trace {
                // The log shows what is sent by the line.
                self.send(slot, &std::mem::take(&mut batch));
            }
        }
        if !batch.is_empty() {
            self.send(slot, &batch);
        }
    }

    /// The rules of an account changed.
    pub(crate) fn retell_leafs(&mut self, number: u32) {
        let leafs = self.accounts.get(number as usize).map(|account| account.leafs.clone()).unwrap_or_default();
        for slot in leafs {
            self.retell_leaf(slot);
        }
    }

    /// The rules of any account changed.
    pub(crate) fn retell_all_leafs(&mut self) {
        if self.leafs > 0 {
            for number in 0..self.accounts.len() as u32 {
                self.retell_leafs(number);
            }
        }
    }

    fn wanted_by_account(&mut self, slot: u32) -> BytesMap<u32> {
        let mut table = BytesMap::with_hasher(seeded(self.rng.next_u64()));
        let Some(conn) = self.conns.get(slot).filter(|conn| conn.leaf.is_some()) else { return table };
        let number = conn.admission.account;
        let Some(account) = self.accounts.get(number as usize) else { return table };
        let mut add = |subject: &[u8], queue: Option<&[u8]>, count: u32| {
            let known: &mut u32 = table.entry(interest_key(subject, queue).into()).or_default();
            *known = known.saturating_add(count);
        };
        for (_, sub) in self.subs.iter().filter(|(_, sub)| !sub.quiet && sub.queue.as_deref() != Some(THROTTLE_QUEUE)) {
            let Some(owner) = self.owner_of(sub) else { continue };
            let count = sub.weight.max(1);
            if sub.account == number {
                if hears(conn, slot, owner, account.system, &sub.subject) {
                    add(&sub.subject, sub.queue.as_deref(), count);
                }
            } else if crosses_borders(owner.kind) {
                for (exporter, remote) in self.abroad(sub.account, &sub.subject) {
                    if exporter == number && hears(conn, slot, owner, account.system, &remote) {
                        add(&remote, sub.queue.as_deref(), count);
                    }
                }
            }
        }
        let mut standing: Vec<Vec<u8>> = vec![account.loop_subject.to_vec()];
        standing.extend(account.mappings.iter().flat_map(|mappings| mappings.sources()).map(<[u8]>::to_vec));
        if let Some(imported) = &account.imported {
            standing.extend(imported.imports.services.iter().map(|service| service.local.to_vec()));
        }
        standing.extend(account.answers.iter().map(|prefix| [prefix, &b">"[..]].concat()));
        if self.settings.gateways {
            standing.push([gateway_replies::PREFIX, &b">"[..]].concat());
        }
        for subject in standing {
            if may_hear(conn, &subject) {
                add(&subject, None, 1);
            }
        }
        table
    }

    /// Whose interest this is.
    pub(crate) fn owner_of(&self, sub: &Sub) -> Option<Owner> {
        let conn = self.conns.get(sub.conn)?;
        Some(Owner { slot: sub.conn, kind: conn.kind, cluster: sub.origin.unwrap_or(conn.cluster()) })
    }
}

/// Whether interest of these concerns accounts that theirs imports streams from. Other servers tell of that themselves.
pub(crate) fn crosses_borders(kind: Kind) -> bool {
    matches!(kind, Kind::Client | Kind::JetStream | Kind::LeafBelow | Kind::LeafAbove)
}

/// Whether a leaf node connection is told of interest.
fn hears(conn: &Conn, slot: u32, owner: Owner, system: bool, subject: &[u8]) -> bool {
    let concerns = match (conn.kind, owner.kind) {
        _ if owner.slot == slot => false,
        (_, Kind::Client | Kind::Link | Kind::JetStream | Kind::Sibling) => true,
        // Every server answers its own clients, but for what is asked of all.
        (_, Kind::Internal) => system,
        (_, Kind::LeafBelow) => true,
        (Kind::LeafBelow, Kind::LeafAbove | Kind::Route | Kind::GatewayOut) => true,
        _ => false,
    };
    let own = owner.cluster != 0 && owner.cluster == conn.cluster();
    let apart = conn.admission.leaf.isolated && owner.kind.is_leaf();
    concerns && !own && !apart && !Guard::of(system, subject).is_internal() && may_hear(conn, subject)
}

/// A hub is only told of what it may send.
fn may_hear(conn: &Conn, subject: &[u8]) -> bool {
    conn.kind == Kind::LeafBelow
        || subject.starts_with(LOOP_PREFIX)
        || subject.starts_with(gateway_replies::PREFIX)
        || conn.admission.permit.as_ref().is_none_or(|permit| permit.can_publish(subject))
}

/// `LS+ subject [queue weight]`, or `LS-` when nobody is left.
fn push_interest(out: &mut Vec<u8>, key: &[u8], count: u32) {
    out.extend_from_slice(if count == 0 { b"LS- " } else { b"LS+ " });
    out.extend_from_slice(key);
    if count > 0 && split_interest(key).1.is_some() {
        out.extend_from_slice(format!(" {count}").as_bytes());
    }
    out.extend_from_slice(b"\r\n");
}
