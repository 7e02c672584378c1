//! Propagates interest changes to routes, gateways and leafnodes.

use crate::cluster::{is_callout_inbox, propagates_to_exporters, InterestOwner, InterestRef, InterestSource, SubRef};
use crate::collections::budget::Budget;
use crate::engine::Engine;
use crate::protocol::claim::REMOTE_STREAM_QUEUE;
use crate::protocol::ConnKind;
use crate::rights::may_hide_stream;
use crate::role_link::api_interest::{LOCAL_API_PREFIX, WATCH_SUBJECT};
use crate::subjects::reserved::THROTTLE_QUEUE;

impl Engine {
    /// Propagates a change of `delta` in the interest of a subscription.
    pub(super) fn interest_changed(&mut self, sub: SubRef, interest: InterestRef<'_>, delta: i64) {
        let Some(owner) = InterestOwner::of(&self.conns, sub) else { return };
        let (account_id, subject, queue) = interest;
        let advertised = self.is_advertised(sub.slot, account_id, subject);
        if advertised {
            // Servers and jetstream_nodes send their own notices.
            if propagates_to_exporters(owner.kind) && owner.kind != ConnKind::JetStream || owner.kind == ConnKind::Link
            {
                self.count_api_watch(interest, delta);
            }
            self.count_interest(InterestSource::from_owner(owner), interest, delta);
        }
        if self.conns.settings().siblings {
            self.count_remote_stream(sub, interest, delta);
        }
        if !self.leafnodes.is_empty() {
            self.leafnodes.update_interest(&mut self.conns, &self.accounts, owner, interest, delta);
        }
        if propagates_to_exporters(owner.kind) {
            for (exporter, remote) in self.accounts.counted_exporter_subjects(sub.id, account_id, subject) {
                self.count_in_exporter(owner, advertised, (exporter, &remote, queue), delta);
            }
        }
    }

    fn count_in_exporter(&mut self, owner: InterestOwner, is_advertised: bool, interest: InterestRef<'_>, delta: i64) {
        let owner = owner.in_exporter();
        if is_advertised {
            self.count_api_watch(interest, delta);
            self.count_interest(InterestSource::from_owner(owner), interest, delta);
        }
        self.leafnodes.update_interest(&mut self.conns, &self.accounts, owner, interest, delta);
    }

    /// Continues the oldest recount, which moves the interest that subscriptions create in exporters from their
    /// accounts' former imports to the later ones. Returns whether it is finished.
    pub(super) fn recount_imported_interest(&mut self, budget: &mut Budget) -> bool {
        while let Some(from) = self.accounts.recount_position() {
            let (mut next, mut affected) = (None, None);
            for (id, sub) in self.subs.iter_from(from) {
                if budget.is_exhausted() {
                    next = Some(id);
                    break;
                }
                if self.accounts.is_being_recounted(sub.account) && !sub.draining {
                    affected = Some(id);
                    break;
                }
                budget.skip();
            }
            match (next, affected) {
                (_, Some(id)) => self.recount_sub(id),
                (Some(id), None) => {
                    self.accounts.advance_recount(id);
                    return false;
                }
                (None, None) => break,
            }
            budget.spend(1);
            budget.skip_many(self.leafnodes.take_fanout());
        }
        self.accounts.end_recount();
        true
    }

    fn recount_sub(&mut self, id: u32) {
        let Some(sub) = self.subs.get(id) else { return };
        let before = self.accounts.counted_exporter_subjects(id, sub.account, &sub.subject);
        self.accounts.advance_recount(id + 1);
        let after = self.accounts.counted_exporter_subjects(id, sub.account, &sub.subject);
        let owner = InterestOwner::of(&self.conns, SubRef::new(id, sub)).filter(|_| before != after);
        let Some(owner) = owner.filter(|owner| propagates_to_exporters(owner.kind)) else { return };
        let advertised = self.is_advertised(sub.conn, sub.account, &sub.subject);
        let (queue, weight) = (sub.queue.clone(), i64::from(sub.weight.max(1)));
        // Interest that both imports create is never withdrawn.
        for (subjects, delta) in [(after, weight), (before, -weight)] {
            for (exporter, remote) in subjects {
                self.count_in_exporter(owner, advertised, (exporter, &remote, queue.as_deref()), delta);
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
        self.leafnodes.refresh_implicit(&mut self.conns, &self.accounts, account_id);
    }

    /// Returns whether routes and gateways learn of a connection's interest.
    fn is_advertised(&self, slot: u32, account: u32, subject: &[u8]) -> bool {
        match self.conns.get(slot).filter(|_| self.conns.settings().routes).map(|conn| conn.kind) {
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

    /// Tells this node's other routers, which do not see where interest comes from, that it may be that of a stream.
    fn count_remote_stream(&mut self, sub: SubRef, (account, subject, queue): InterestRef<'_>, delta: i64) {
        let Some(conn) = self.conns.get(sub.slot) else { return };
        if queue.is_none() && may_hide_stream(conn, sub.origin.is_some(), subject, None) {
            self.count_interest(InterestSource::Upstream, (account, subject, Some(REMOTE_STREAM_QUEUE)), delta);
        }
    }

    fn count_interest(&mut self, source: InterestSource, interest: InterestRef<'_>, delta: i64) {
        let Some(change) = self.routes.adjust_interest(source, interest, delta) else { return };
        if let Some(added) = change.cluster_transition() {
            let is_leafnode = matches!(source, InterestSource::Leafnodes(_));
            self.gateways.count_cluster_interest(&mut self.conns, &self.accounts, interest, is_leafnode, added);
        }
        self.routes.broadcast_interest(&mut self.conns, &self.accounts, &self.leafnodes, &change);
    }
}
