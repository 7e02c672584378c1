//! Propagates interest changes to routes, gateways and leafnodes.

use std::collections::BTreeSet;

use crate::cluster::{is_callout_inbox, propagates_to_exporters, InterestOwner, InterestRef, InterestSource};
use crate::connections::Sub;
use crate::engine::Engine;
use crate::protocol::ConnKind;
use crate::role_link::api_interest::{LOCAL_API_PREFIX, WATCH_SUBJECT};
use crate::subjects::reserved::THROTTLE_QUEUE;

impl Engine {
    /// Propagates a change of `delta` in the interest of the connection in `slot`. `origin` is the leafnode cluster if
    /// a route relayed the interest.
    pub(super) fn interest_changed(&mut self, slot: u32, origin: Option<u32>, interest: InterestRef<'_>, delta: i64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let (account_id, subject, queue) = interest;
        let owner = InterestOwner { slot, kind: conn.kind, cluster: origin.unwrap_or(conn.cluster()) };
        let advertised = self.conns.settings().routes && self.is_advertised(slot, account_id, subject);
        let source = InterestSource::from_owner(owner);
        if advertised {
            // Servers and jetstream_nodes send their own notices.
            if propagates_to_exporters(owner.kind) && owner.kind != ConnKind::JetStream || owner.kind == ConnKind::Link
            {
                self.count_api_watch(interest, delta);
            }
            self.count_interest(source, interest, delta);
        }
        if !self.leafnodes.is_empty() {
            self.leafnodes.update_interest(&mut self.conns, &self.accounts, owner, interest, delta);
        }
        if !propagates_to_exporters(owner.kind) {
            return;
        }
        let owner = owner.in_exporter();
        let source = InterestSource::from_owner(owner);
        for (exporter, remote) in self.accounts.exporter_subjects(account_id, subject) {
            if advertised {
                self.count_api_watch((exporter, &remote, queue), delta);
                self.count_interest(source, (exporter, &remote, queue), delta);
            }
            self.leafnodes.update_interest(&mut self.conns, &self.accounts, owner, (exporter, &remote, queue), delta);
        }
    }

    /// Removes or adds the interest that the subscriptions of some accounts create in their exporters. Called before
    /// and after their imports change.
    pub(super) fn recount_imported_interest(&mut self, accounts: &BTreeSet<u32>, added: bool) {
        if !self.conns.settings().routes {
            return;
        }
        let account_subs =
            self.subs.iter().map(|(_, sub)| sub).filter(|sub| accounts.contains(&sub.account) && !sub.draining);
        let advertised = account_subs.filter(|sub| {
            self.is_advertised(sub.conn, sub.account, &sub.subject)
                && self.conns.get(sub.conn).is_some_and(|conn| propagates_to_exporters(conn.kind))
        });
        let source = |sub: &Sub| {
            InterestOwner::of(&self.conns, sub)
                .map(InterestOwner::in_exporter)
                .map_or(InterestSource::Local, InterestSource::from_owner)
        };
        let interest: Vec<_> = advertised
            .map(|sub| (source(sub), sub.account, sub.subject.clone(), sub.queue.clone(), sub.weight.max(1)))
            .collect();
        for (source, account_id, subject, queue, weight) in interest {
            for (exporter, remote) in self.accounts.exporter_subjects(account_id, &subject) {
                let delta = if added { i64::from(weight) } else { -i64::from(weight) };
                self.count_api_watch((exporter, &remote, queue.as_deref()), delta);
                self.count_interest(source, (exporter, &remote, queue.as_deref()), delta);
            }
        }
    }

    /// Advertises interest in an account's service reply prefix.
    pub(super) fn advertise_service_replies(&mut self, account_id: u32, prefix: &[u8]) {
        let subject = [prefix, b">"].concat();
        if self.conns.settings().routes {
            self.count_interest(InterestSource::Local, (account_id, &subject, None), 1);
        }
        self.leafnodes.set_service_reply_prefix(account_id, prefix);
        if !self.leafnodes.is_empty() {
            self.leafnodes.resync_account(&mut self.conns, &self.accounts, &self.subs, &mut self.rng, account_id);
        }
    }

    fn is_advertised(&self, slot: u32, account: u32, subject: &[u8]) -> bool {
        match self.conns.get(slot).map(|conn| conn.kind) {
            Some(
                ConnKind::Client
                | ConnKind::Link
                | ConnKind::Streams
                | ConnKind::JetStream
                | ConnKind::Sibling
                | ConnKind::LeafSpoke,
            ) => true,
            Some(ConnKind::LeafHub | ConnKind::Route) => self.conns.settings().siblings,
            Some(ConnKind::Internal) => {
                is_callout_inbox(subject) || self.accounts.get(account).is_some_and(|account| account.system)
            }
            _ => false,
        }
    }

    /// Announces interest that other routers could mistake for that of this node's JetStream API.
    fn count_api_watch(&mut self, (account, subject, queue): InterestRef<'_>, delta: i64) {
        if queue.is_none() && subject.starts_with(LOCAL_API_PREFIX) {
            self.count_interest(InterestSource::Local, (account, WATCH_SUBJECT, Some(THROTTLE_QUEUE)), delta);
        }
    }

    fn count_interest(&mut self, source: InterestSource, interest: InterestRef<'_>, delta: i64) {
        let Some(change) = self.routes.adjust_interest(source, interest, delta) else { return };
        if let Some(added) = change.cluster_transition() {
            self.gateways.count_cluster_interest(&mut self.conns, &self.accounts, interest, added);
        }
        self.routes.broadcast_interest(&mut self.conns, &self.accounts, &self.leafnodes, &change);
    }
}
