//! Resolves a subject to all of its receivers in an account.

mod explain;
mod family;
mod remote;

pub(crate) use self::remote::add_peer;
use crate::accounts::Accounts;
use crate::cluster::{Gateways, Leafnodes, Routes};
use crate::connections::{Connections, Sub, Subscriptions};
use crate::protocol::claim::is_claim;
use crate::protocol::ConnKind;
use crate::role_link::supercluster::{confine_to_meta_group, shares_meta_group};
use crate::role_link::watches::Destination;
use crate::subjects::reserved::{is_jetstream_subscription, SubjectScope, CLUSTER_PREFIX};
use crate::subjects::sublist::{MatchResult, QueueGroup, Target};

/// The requests of an auth callout have passwords. No stream gets them, because any user of the account may create one.
const CALLOUT_REQUEST: &[u8] = b"$SYS.REQ.USER.AUTH";

/// Prefix of JetStream API, ack and flow control subjects.
const JETSTREAM_PREFIX: &[u8] = b"$JS.";

/// A read-only view that computes match results.
pub(crate) struct Matcher<'a> {
    pub conns: &'a Connections,
    pub accounts: &'a Accounts,
    pub subs: &'a Subscriptions,
    pub routes: &'a Routes,
    pub gateways: &'a Gateways,
    pub leafnodes: &'a Leafnodes,
    pub has_jetstream: bool,
}

impl Matcher<'_> {
    /// Whether JetStream in this cluster, or in another of its meta group, subscribes to the subject.
    fn is_for_own_cluster(&self, account_id: u32, subject: &[u8]) -> bool {
        let Some(account) = self.accounts.get(account_id) else { return false };
        let is_jetstream = |sub: &Sub| {
            let is_served = sub.origin.is_none() && !is_claim(sub.queue.as_deref());
            let conn = self.conns.get(sub.conn).filter(|_| is_served && is_jetstream_subscription(&sub.subject));
            conn.is_some_and(|conn| {
                conn.kind == ConnKind::JetStream || conn.admission.jetstream || shares_meta_group(self.conns, sub.conn)
            })
        };
        self.subs.any_match(account, subject, is_jetstream)
    }

    /// Internal traffic goes only to roles that subscribe to it explicitly, never to a client's `>`.
    fn may_receive(&self, scope: SubjectScope, sub: &Sub) -> bool {
        let is_role = || self.conns.get(sub.conn).is_some_and(|conn| scope.includes(conn.kind));
        !scope.is_internal() || (sub.subject.starts_with(CLUSTER_PREFIX) && is_role())
    }

    /// Adds local subscriptions and interested servers in one sublist lookup.
    fn add_receivers(&self, account_id: u32, subject: &[u8], matched: &mut MatchResult) {
        let Some(account) = self.accounts.get(account_id) else { return };
        let is_login = subject == CALLOUT_REQUEST;
        self.subs.for_each_match(account, subject, |sub, entry| {
            if !self.may_receive(matched.scope, entry) || is_claim(entry.queue.as_deref()) {
                return;
            }
            if is_login && self.conns.get(entry.conn).is_some_and(|conn| conn.kind == ConnKind::JetStream) {
                return;
            }
            match entry.weight {
                0 => add_target(matched, subject, sub, entry),
                _ => self.add_remote_interest((account, subject), (sub, entry), matched, |_| true),
            }
        });
    }

    /// Adds an importing account's local subscriptions. Remote interest is skipped because other servers advertise it
    /// in the exporting account.
    fn add_local_targets(&self, account_id: u32, subject: &[u8], matched: &mut MatchResult) {
        let Some(account) = self.accounts.get(account_id) else { return };
        self.subs.for_each_match(account, subject, |sub, entry| {
            if entry.weight == 0 {
                add_target(matched, subject, sub, entry);
            }
        });
    }

    /// Adds the account's matching service imports, and the subscribers of accounts that import the subject as a
    /// stream.
    fn add_import_targets(&self, account_id: u32, subject: &[u8], matched: &mut MatchResult) {
        let Some(account) = self.accounts.get(account_id) else { return };
        if let Some(imported) = &account.imported {
            imported.services.for_each_match(subject, |found| matched.services.extend_from_slice(found));
        }
        self.accounts.for_each_importer(account_id, subject, |importer, local| {
            let Some(account) = self.accounts.get(importer) else { return };
            matched.is_imported = true;
            let scope = account.subject_scope(local);
            if scope.is_internal() {
                return;
            }
            self.add_local_targets(importer, local, matched);
            if !self.leafnodes.in_account(importer).is_empty() || self.has_jetstream {
                // A stream import lets an account watch API requests, not execute them.
                let receives =
                    |kind: ConnKind| kind.is_leaf() || (kind == ConnKind::JetStream && scope == SubjectScope::Open);
                self.add_peers(importer, local, matched, receives);
            }
        });
    }

    /// As in nats-server, a wildcard subscription binds a push consumer only from behind a gateway.
    pub(crate) fn has_literal_interest(&self, to: &Destination, queue: Option<&[u8]>) -> bool {
        let subscribed = |account: u32, subject: &[u8]| {
            let binds = |sub: &Sub| {
                let is_gateway = self.conns.get(sub.conn).is_some_and(|conn| conn.kind.is_gateway());
                sub.queue.as_deref() == queue && (*sub.subject == *subject || is_gateway)
            };
            self.accounts.get(account).is_some_and(|account| self.subs.any_match(account, subject, binds))
        };
        let imported = self.accounts.get(to.account).and_then(|account| account.imported.as_ref());
        let mut services = imported.iter().flat_map(|imported| &imported.imports.services);
        let mut found = subscribed(to.account, &to.subject) || services.any(|service| service.local == to.subject);
        self.accounts
            .for_each_importer(to.account, &to.subject, |importer, local| found |= subscribed(importer, local));
        found
    }

    /// Adds every receiver of `subject`. `matched.scope` must be set.
    #[inline]
    pub(crate) fn add_all(&self, account_id: u32, subject: &[u8], matched: &mut MatchResult) {
        self.add_receivers(account_id, subject, matched);
        let is_public = !matched.scope.is_internal();
        if is_public && !self.gateways.outbound().is_empty() {
            self.add_optimistic_gateways(account_id, subject, matched);
            // Another cluster may have a stream of the same name.
            if subject.starts_with(JETSTREAM_PREFIX) && self.is_for_own_cluster(account_id, subject) {
                confine_to_meta_group(self.conns, matched);
            }
        }
        if let Some(account) = self.accounts.get(account_id).filter(|_| is_public) {
            if account.importers.is_some() || account.imported.is_some() {
                self.add_import_targets(account_id, subject, matched);
            }
        }
    }
}

fn add_target(matched: &mut MatchResult, subject: &[u8], sub: u32, entry: &Sub) {
    let prefix_at = matched.prefixes.len() as u32;
    matched.prefixes.extend_from_slice(b"HMSG ");
    matched.prefixes.extend_from_slice(subject);
    matched.prefixes.push(b' ');
    matched.prefixes.extend_from_slice(&entry.sid);
    matched.prefixes.push(b' ');
    let prefix_len = matched.prefixes.len() as u32 - prefix_at;
    let target = Target { sub, conn: entry.conn, prefix_at, prefix_len };
    let Some(queue) = &entry.queue else {
        matched.plain.push(target);
        return;
    };
    if let Some(group) = queue_group_mut(matched, queue) {
        group.members.push(target);
    }
}

pub(crate) fn queue_group_mut<'a>(matched: &'a mut MatchResult, queue: &[u8]) -> Option<&'a mut QueueGroup> {
    let at = match matched.queues.iter().position(|q| *q.name == *queue) {
        Some(at) => at,
        None => {
            matched.queues.push(QueueGroup { name: queue.into(), members: Vec::new(), remote: Vec::new() });
            matched.queues.len() - 1
        }
    };
    matched.queues.get_mut(at)
}
