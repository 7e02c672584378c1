//! Interest propagation to leafnodes and hubs.
//!
//! An account with such connections has one table of its interest by [source](super::sources), which they all share.
//! A connection is notified of the first and last subscription that it gets on a subject, and of queue weight changes.
//! It also gets mapping sources, service imports, the loop detection subject and, with gateways, `_GR_.>`.
//! Another natsfleet is told which subjects streams store, as far as the connection's permissions let it send to them.
//! An enrolled site gets only the loop detection subject and what overlaps its publish allow list.

use std::collections::{BTreeMap, BTreeSet};

use crate::accounts::{Account, Accounts};
use crate::cluster::interest::{
    interest_key, propagates_to_exporters, push_interest, send_lines, split_interest, InterestOwner, InterestRef,
    SubRef,
};
use crate::cluster::leafnodes::cursor::LeafnodeCursor;
use crate::cluster::leafnodes::receivers::{is_shown_to_site, Receivers};
use crate::cluster::leafnodes::sources::{Receiver, Source, Sources};
use crate::cluster::leafnodes::{AccountLeafnodes, Leafnodes, LOOP_PREFIX};
use crate::collections::budget::Budget;
use crate::connections::{Conn, Connections, Subscriptions};
use crate::protocol::claim::{Announcement, LinkedStream, HUB_STREAM_QUEUE, NO_SUBJECTS};
use crate::protocol::{ConnKind, GATEWAY_REPLY_PREFIX};
use crate::subjects::permissions::Permissions;

/// So many connections get each change at once. For more, the writes would cost far more than the change.
const FEW_CONNECTIONS: usize = 16;
/// Comparing a subject with a site's allow list costs about as much as queueing a line for this many connections.
const SITE_FANOUT: usize = 8;

/// The interest of an account that has leafnode connections.
#[derive(Debug, Default)]
pub(crate) struct LeafnodeInterest {
    /// By `interest_key`. The order lets a new site find its few subjects among those of all others.
    sources: BTreeMap<Box<[u8]>, Sources>,
    /// The subscriptions with this or a higher ID are not counted yet. No connection gets anything until all are.
    counted_below: u32,
    /// The keys that count without a subscription.
    implicit: BTreeSet<(Source, Box<[u8]>)>,
    pub(super) receivers: Receivers,
}

impl LeafnodeInterest {
    fn is_complete(&self) -> bool {
        self.counted_below == u32::MAX
    }

    /// Changes a count, and notifies the connections for which that makes a difference. Returns the fanout: the work for
    /// the connections besides the first.
    fn adjust(&mut self, conns: &mut Connections, source: Source, key: &[u8], delta: i64) -> usize {
        let (subject, queue) = split_interest(key);
        let (ordinary, mut sites) = match self.is_complete() {
            true => (self.receivers.ordinary(), self.receivers.candidate_sites(subject)),
            false => (&[][..], Vec::new()),
        };
        let fanout = (ordinary.len() + sites.len() * SITE_FANOUT).saturating_sub(1);
        sites.retain(|&slot| conns.get(slot).is_some_and(|conn| is_shown_to_site(conn, subject)));
        let sources = self.sources.entry(key.into()).or_insert(Sources::NONE);
        let delta = sources.adjust(source, delta);
        let (totals, has_weight, mut line) = (sources.totals(), has_weight(queue), Vec::new());
        for &slot in ordinary.iter().chain(&sites).filter(|_| delta != 0) {
            let Some(conn) = conns.get(slot) else { continue };
            let receiver = Receiver::new(slot, conn);
            let Some(weight) = receiver.gets(source).then(|| totals.weight_for(receiver)) else { continue };
            if (has_weight || weight == 0 || weight as i64 == delta) && is_told(conn, hub_permissions(conn), key) {
                line.clear();
                push_line(&mut line, key, weight);
                match ordinary.len() + sites.len() > FEW_CONNECTIONS {
                    true => conns.send_interest_soon(slot, &line),
                    false => conns.send_interest(slot, &line),
                }
            }
        }
        if sources.is_empty() {
            self.sources.remove(key);
        }
        fanout
    }

    /// Continues to count the subscriptions that existed before the account's first connection.
    fn count_subs(
        &mut self,
        conns: &mut Connections,
        (accounts, account_id): (&Accounts, u32),
        subs: &Subscriptions,
        budget: &mut Budget,
    ) {
        let account = accounts.get(account_id);
        for (id, sub) in subs.iter_from(self.counted_below) {
            if budget.is_exhausted() {
                self.counted_below = id;
                return;
            }
            let imported = accounts.counted_exporter_subjects(id, sub.account, &sub.subject);
            if sub.draining || (sub.account != account_id && imported.is_empty()) {
                budget.skip();
                continue;
            }
            budget.spend(1 + imported.len());
            let Some(owner) = InterestOwner::of(conns, SubRef::new(id, sub)) else { continue };
            let own = (sub.account == account_id).then_some((owner, &*sub.subject));
            let imported = imported.iter().filter(|(to, _)| *to == account_id && propagates_to_exporters(owner.kind));
            for (owner, subject) in own.into_iter().chain(imported.map(|(_, it)| (owner.in_exporter(), &it[..]))) {
                for (source, key) in list_entries(owner, account, subject, sub.queue.as_deref()) {
                    self.adjust(conns, source, &key, sub.weight.max(1).into());
                }
            }
        }
        self.counted_below = u32::MAX;
    }

    /// Frees some of a table that is no longer used. Returns whether it is empty.
    pub(crate) fn discard_part(&mut self, budget: &mut Budget) -> bool {
        while !budget.is_exhausted() && self.sources.pop_first().is_some() {
            budget.spend(1);
        }
        self.sources.is_empty()
    }
}

impl Leafnodes {
    /// Propagates a change of `delta` in the interest of `owner` to the account's leafnode connections.
    pub(crate) fn update_interest(
        &mut self,
        conns: &mut Connections,
        accounts: &Accounts,
        owner: InterestOwner,
        (account_id, subject, queue): InterestRef<'_>,
        delta: i64,
    ) {
        let Some(AccountLeafnodes { interest: Some(table), .. }) = self.by_account.get_mut(account_id as usize) else {
            return;
        };
        if owner.sub_id >= table.counted_below {
            return;
        }
        for (source, key) in list_entries(owner, accounts.get(account_id), subject, queue) {
            self.fanout += table.adjust(conns, source, &key, delta);
        }
    }

    /// Returns how many further connections, besides the first, the changes since the last call have concerned.
    pub(crate) fn take_fanout(&mut self) -> usize {
        std::mem::take(&mut self.fanout)
    }

    /// Continues to send a new connection all interest that concerns it. Returns whether it has finished.
    pub(crate) fn advertise(
        &mut self,
        conns: &mut Connections,
        accounts: &Accounts,
        subs: &Subscriptions,
        (slot, cursor): (u32, &mut LeafnodeCursor),
        budget: &mut Budget,
    ) -> bool {
        let Some(account_id) = conns.get(slot).map(|conn| conn.admission.account) else { return true };
        let state = self.by_account.get_mut(account_id as usize);
        let Some(AccountLeafnodes { interest: Some(table), loop_subject, .. }) = state else { return true };
        if !table.is_complete() {
            table.count_subs(conns, (accounts, account_id), subs, budget);
        }
        let Some(conn) = conns.get(slot).filter(|_| table.is_complete()) else { return false };
        let (receiver, mut lines) = (Receiver::new(slot, conn), Vec::new());
        let is_finished = cursor.advance(&table.sources, budget, |key, sources| {
            if conn.is_enrolled_site() && *key != **loop_subject && !is_shown_to_site(conn, split_interest(key).0) {
                return;
            }
            let weight = sources.totals().weight_for(receiver);
            if weight > 0 && is_told(conn, hub_permissions(conn), key) {
                push_line(&mut lines, key, weight);
            }
        });
        send_lines(conns, slot, &lines);
        is_finished
    }

    /// Sends a hub the difference that its new permissions make.
    pub(crate) fn apply_permissions(&self, conns: &mut Connections, slot: u32, before: Option<&Permissions>) {
        let Some(conn) = conns.get(slot).filter(|conn| conn.kind == ConnKind::LeafHub && conn.leaf.is_some()) else {
            return;
        };
        let (after, receiver, mut lines) = (hub_permissions(conn), Receiver::new(slot, conn), Vec::new());
        let table = self.by_account.get(conn.admission.account as usize).and_then(|state| state.interest.as_ref());
        let Some(table) = table.filter(|table| table.is_complete() && before.or(after).is_some()) else { return };
        for (key, sources) in table.sources.iter() {
            let [was_permitted, is_permitted] = [before, after].map(|each| is_told(conn, each, key));
            let weight = if was_permitted == is_permitted { 0 } else { sources.totals().weight_for(receiver) };
            if weight > 0 {
                push_line(&mut lines, key, if is_permitted { weight } else { 0 });
            }
        }
        send_lines(conns, slot, &lines);
    }

    /// Updates the subjects that an account's connections get without a subscription.
    pub(crate) fn refresh_implicit(&mut self, conns: &mut Connections, accounts: &Accounts, account_id: u32) {
        let Some((account, state)) = accounts.get(account_id).zip(self.by_account.get_mut(account_id as usize)) else {
            return;
        };
        let Some(table) = &mut state.interest else { return };
        let mut after = BTreeSet::from([(Source::LOCAL, state.loop_subject.clone())]);
        let mapped = account.mappings.iter().flat_map(|mappings| mappings.sources());
        let services = account.imported.iter().flat_map(|imported| imported.imports.services.iter());
        for subject in mapped.chain(services.map(|service| &*service.local)) {
            after.insert((Source::LOCAL, subject.into()));
            // A mapping or a service import may lead to an acking stream.
            after.insert((Source::STREAMS, interest_key(subject, Some(HUB_STREAM_QUEUE)).into()));
        }
        let gateway_prefix = conns.settings().gateways.then_some(GATEWAY_REPLY_PREFIX);
        let prefixes = state.service_reply_prefix.as_deref().into_iter().chain(gateway_prefix);
        after.extend(prefixes.map(|prefix| (Source::LOCAL, [prefix, b">"].concat().into())));
        let before = std::mem::take(&mut table.implicit);
        let added = after.difference(&before).map(|entry| (entry, 1));
        for ((source, key), delta) in added.chain(before.difference(&after).map(|entry| (entry, -1))) {
            table.adjust(conns, *source, key, delta);
        }
        table.implicit = after;
    }
}

/// Returns the sources and keys under which interest counts.
fn list_entries(
    owner: InterestOwner,
    account: Option<&Account>,
    subject: &[u8],
    queue: Option<&[u8]>,
) -> impl Iterator<Item = (Source, Vec<u8>)> {
    let entries = match LinkedStream::describing(queue) {
        Some(_) if subject == NO_SUBJECTS => [None, None],
        Some(stream) => {
            let source = account.and_then(|account| Source::of(owner, account.system, subject, None));
            let linked = source.map(|source| (source, interest_key(subject, Some(stream.queue()))));
            [find_entry(owner, account, subject, queue), linked]
        }
        None => [find_entry(owner, account, subject, queue), None],
    };
    entries.into_iter().flatten()
}

/// Returns the source and the key of a subscriber's interest, or of the stream that a leafnode waits for.
fn find_entry(
    owner: InterestOwner,
    account: Option<&Account>,
    subject: &[u8],
    queue: Option<&[u8]>,
) -> Option<(Source, Vec<u8>)> {
    let account = account?;
    if let Some(announced) = Announcement::parse(queue) {
        // The common queue name keeps the names of the hub's streams and accounts from the leafnode.
        let is_awaited = announced.acking_group.is_some() && *announced.account == *account.name;
        return is_awaited.then(|| (Source::STREAMS, interest_key(subject, Some(HUB_STREAM_QUEUE))));
    }
    let source = Source::of(owner, account.system, subject, queue)?;
    Some((source, interest_key(subject, queue)))
}

fn push_line(out: &mut Vec<u8>, key: &[u8], weight: u64) {
    let (subject, queue) = split_interest(key);
    push_interest(out, b"LS", [], (subject, queue), if has_weight(queue) { weight } else { weight.min(1) });
}

/// Whether a connection learns how many subscriptions have this queue name, and not only whether one has.
fn has_weight(queue: Option<&[u8]>) -> bool {
    queue.is_some() && LinkedStream::parse(queue).is_none()
}

/// Whether a connection is told of the interest with this key, if it has `hub_permissions`.
fn is_told(conn: &Conn, hub_permissions: Option<&Permissions>, key: &[u8]) -> bool {
    if LinkedStream::parse(split_interest(key).1).is_none() {
        return permits_interest(hub_permissions, key);
    }
    let permissions =
        if conn.kind == ConnKind::LeafHub { hub_permissions } else { conn.admission.permissions.as_deref() };
    conn.admission.leaf.announces_streams && permits_interest(permissions, key)
}

fn hub_permissions(conn: &Conn) -> Option<&Permissions> {
    conn.admission.permissions.as_deref().filter(|_| conn.kind == ConnKind::LeafHub)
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
