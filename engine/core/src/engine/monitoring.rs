//! Queries for monitoring and the control plane.

use std::collections::BTreeMap;

use crate::connections::to_view;
use crate::connections::SubCursor;
use crate::engine::Engine;
use crate::monitoring::{
    AccountView, ConnectionView, GatewayAccountView, InterestReport, PendingRequestView, PublishOutcome, Publishers,
    Refusals, SubscriptionPage, SubscriptionView, Totals,
};
use crate::subjects::subject;

/// Number of possible rolls for a weighted mapping.
const ROLLS: u32 = 100;

/// The objects whose number decides how much memory an engine needs.
#[derive(Debug, Clone, Copy)]
pub struct ObjectCounts {
    /// Local subscriptions and remote interest.
    pub subscriptions: usize,
    /// Open and closing connections.
    pub connections: usize,
}

impl Engine {
    /// Returns the engine-wide counters.
    pub fn totals(&self) -> Totals {
        Totals { subs: self.subs.len() as u64, mqtt: self.mqtt.totals(), ..self.conns.totals() }
    }

    /// Returns the numbers of subscriptions and of connections that take memory.
    pub fn object_counts(&self) -> ObjectCounts {
        ObjectCounts { subscriptions: self.subs.len(), connections: self.conns.len() }
    }

    /// Returns whether interest is being sent or removed in steps.
    pub fn has_interest_jobs(&self) -> bool {
        self.interest_jobs.next_due_ns().is_some()
    }

    /// Returns what was refused or dropped since the last call.
    pub fn take_refusals(&mut self) -> Vec<Refusals> {
        self.conns.events().refusals.take()
    }

    /// Returns the possible outcomes of a client publish. With `from_route`, the message is neither mapped nor
    /// forwarded to other routes.
    pub fn explain_publish(&mut self, account: u32, subject: &[u8], from_route: bool) -> Vec<PublishOutcome> {
        let mut subjects: Vec<(Option<Vec<u8>>, u32)> = Vec::new();
        for roll in 0..ROLLS {
            let found =
                if from_route { Some(subject.to_vec()) } else { self.accounts.map_with_roll(account, subject, roll) };
            match subjects.iter_mut().find(|(entry, _)| *entry == found) {
                Some((_, percent)) => *percent += 1,
                None => subjects.push((found, 1)),
            }
        }
        let outcome = |(subject, percent): (Option<Vec<u8>>, u32)| {
            let (receivers, requests) = subject
                .as_deref()
                .map(|subject| {
                    let matched = self.match_subject(account, subject);
                    self.matcher().list_receivers(account, subject, matched, from_route)
                })
                .unwrap_or_default();
            PublishOutcome { percent, subject, receivers, requests }
        };
        subjects.into_iter().map(outcome).collect()
    }

    /// Returns the IDs of open client connections, optionally limited to one account.
    pub fn client_ids(&self, account: Option<u32>) -> Vec<u64> {
        self.conns.client_ids(account)
    }

    /// Returns the clients that have published on `filter`: with their last message before the first such request, or
    /// since then. The engine stops watching a minute after the last request.
    pub fn watch_publishers(&mut self, account: u32, filter: &[u8], now_ns: u64) -> Publishers {
        self.publishers.report(account, filter, self.conns.last_subjects(account), now_ns)
    }

    /// Returns views of the given clients, skipping unknown IDs.
    pub fn conn_views(&self, cids: &[u64]) -> Vec<ConnectionView> {
        cids.iter().filter_map(|&cid| self.conns.conn_view(cid)).collect()
    }

    /// Returns views of the Raft connections that are in use.
    pub fn raft_connection_views(&self) -> Vec<ConnectionView> {
        self.router.raft_connections.slots().filter_map(|slot| self.conns.get(slot)).map(to_view).collect()
    }

    /// Returns views of all routes.
    pub fn route_views(&self) -> Vec<ConnectionView> {
        self.routes
            .peers()
            .iter()
            .filter_map(|&slot| self.conns.get(slot))
            .filter(|conn| conn.kind.is_route())
            .map(to_view)
            .collect()
    }

    /// Returns views of all established leafnode connections.
    pub fn leafnode_views(&self) -> Vec<ConnectionView> {
        self.leafnodes.slots().filter_map(|&slot| self.conns.get(slot)).map(to_view).collect()
    }

    /// Returns a view of the leafnode connection with this ID.
    pub fn leafnode_view(&self, cid: u64) -> Option<ConnectionView> {
        self.conns.get(self.conns.slot_of(cid)?).filter(|conn| conn.kind.is_leaf()).map(to_view)
    }

    /// Returns views of all gateway connections.
    pub fn gateway_views(&self) -> Vec<ConnectionView> {
        let slots = self.gateways.outbound().iter().chain(self.gateways.inbound());
        slots.filter_map(|&slot| self.conns.get(slot)).map(to_view).collect()
    }

    /// Returns a view of the client with this ID.
    pub fn conn_view(&self, cid: u64) -> Option<ConnectionView> {
        self.conns.conn_view(cid)
    }

    /// Returns the next subscriptions of a listing.
    pub fn sub_views(&self, cursor: &mut SubCursor) -> Vec<SubscriptionView> {
        let mut views = Vec::new();
        self.subs.visit_next(&self.conns, cursor, |_, sub| views.push(self.subs.sub_view(&self.conns, sub)));
        views
    }

    /// Returns the client IDs of those of the next subscriptions of a listing that overlap `filter`.
    pub fn overlapping_subscribers(&self, cursor: &mut SubCursor, filter: &[u8]) -> Vec<u64> {
        let mut cids = Vec::new();
        self.subs.visit_next(&self.conns, cursor, |cid, sub| {
            if cids.last() != Some(&cid) && subject::overlap(&sub.subject, filter) {
                cids.push(cid);
            }
        });
        cids
    }

    /// Returns the total count and one page of the local subscriptions in `account`, or in all accounts. With `test`,
    /// includes only those that match that subject.
    pub fn sub_page(&self, account: Option<u32>, test: Option<&[u8]>, offset: usize, limit: usize) -> SubscriptionPage {
        self.subs.sub_page(&self.conns, &self.accounts, account, test, offset, limit)
    }

    /// Returns whether each subject has any receiver other than the control plane. The stamp is `interest_generation`.
    pub fn query_interest(&mut self, account: u32, subjects: &[Vec<u8>]) -> InterestReport {
        let before = self.interest_generation(account);
        let mut found = Vec::with_capacity(subjects.len());
        for subject in subjects {
            let matched = self.match_and_cache(account, subject);
            let entry = self.accounts.get(account).and_then(|a| a.match_cache.get(matched));
            found.push(entry.is_some_and(|matched| matched.has_receivers_besides(self.conns.internal_slot())));
        }
        // If entries were evicted during the query, later changes to them would go unnoticed.
        InterestReport {
            stamp: if self.interest_generation(account) == before { before } else { 0 },
            has_interest: found,
        }
    }

    /// Returns a counter that changes whenever a `query_interest` result may be stale.
    pub fn interest_generation(&self, account: u32) -> u64 {
        self.accounts.get(account).map_or(0, |entry| entry.match_cache.generation())
    }

    /// Returns views of all accounts, in ID order.
    pub fn account_views(&self) -> Vec<AccountView> {
        (0..).map_while(|id| self.accounts.account_view(id)).collect()
    }

    /// Returns views of those of the given accounts that exist.
    pub fn selected_account_views(&self, ids: &[u32]) -> Vec<AccountView> {
        ids.iter().filter_map(|&id| self.accounts.account_view(id)).collect()
    }

    /// Returns up to `limit` imported requests that await a response in `account`.
    pub fn pending_requests(&self, account: u32, limit: usize) -> Vec<PendingRequestView> {
        self.services.pending_requests(account, limit)
    }

    /// Returns an outbound gateway's interest by account.
    pub fn gateway_account_views(&self, cid: u64) -> Vec<GatewayAccountView> {
        let Some(conn) = self.conns.slot_of(cid).and_then(|slot| self.conns.get(slot)) else { return Vec::new() };
        let Some(gateway) = &conn.gateway else { return Vec::new() };
        let mut counts: BTreeMap<u32, (usize, usize)> = gateway.accounts().map(|account| (account, (0, 0))).collect();
        for sub in conn.subs.values().filter_map(|&sub| self.subs.get(sub)) {
            let (plain, queued) = counts.entry(sub.account).or_default();
            *if sub.queue.is_some() { queued } else { plain } += 1;
        }
        counts
            .into_iter()
            .map(|(account, (subs, queue_subs))| GatewayAccountView {
                account,
                mode: gateway.mode(account),
                no_interest: gateway.no_interest_count(account),
                subs,
                queue_subs,
            })
            .collect()
    }
}
