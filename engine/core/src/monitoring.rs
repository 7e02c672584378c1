//! Snapshots of engine state for monitoring and the control plane.

use crate::account::SublistStats;
use crate::conn::{AcceptInfo, Conn, ConnKind, Sub, Traffic};
use crate::engine::Engine;
use crate::imports::LatencySpec;

/// A connection, for connz.
#[derive(Debug, Clone)]
pub struct ConnView {
    /// Client id.
    pub cid: u64,
    /// Account ID, once authenticated.
    pub account: Option<u32>,
    /// Traffic so far.
    pub traffic: Traffic,
    /// Number of times the connection was stalled by a slow receiver.
    pub stalls: u64,
    /// Number of subscriptions.
    pub subs: usize,
    /// Pending output in bytes.
    pub pending: usize,
    /// Time at which the connection was opened.
    pub opened_ns: u64,
    /// Time of the last input.
    pub last_in_ns: u64,
    /// Last measured RTT; 0 if unknown.
    pub rtt_ns: u64,
    /// The connection's `Admission::metadata`.
    pub metadata: Box<[u8]>,
    /// Set if the engine accepted the connection and its CONNECT has not been accepted yet.
    pub accept_info: Option<Box<AcceptInfo>>,
}

/// A subscription, for connz and subsz.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubView {
    /// The subscriber's client ID; 0 for the control plane.
    pub cid: u64,
    /// Account ID.
    pub account: u32,
    /// Subject.
    pub subject: Box<[u8]>,
    /// Queue group, or empty.
    pub queue: Box<[u8]>,
    /// Subscription ID.
    pub sid: Box<[u8]>,
    /// Messages delivered.
    pub delivered: u64,
    /// Auto-unsubscribe limit; 0 means none.
    pub max: u64,
}

/// An account, for accountz, accstatz and subsz.
#[derive(Debug, Clone, Copy)]
pub struct AccountView {
    /// Account ID.
    pub id: u32,
    /// Number of authenticated clients.
    pub conns: u32,
    /// Cumulative traffic.
    pub traffic: Traffic,
    /// Slow consumer detections among the account's clients.
    pub slow_consumers: u64,
    /// Sublist statistics.
    pub sublist: SublistStats,
}

fn to_view(conn: &Conn) -> ConnView {
    ConnView {
        cid: conn.admission.cid,
        account: conn.is_authenticated().then_some(conn.admission.account),
        traffic: conn.traffic,
        stalls: conn.stalls,
        subs: conn.subs.len(),
        pending: conn.pending(),
        opened_ns: conn.opened_ns,
        last_in_ns: conn.last_in_ns,
        rtt_ns: conn.rtt_ns,
        metadata: conn.admission.metadata.clone(),
        accept_info: conn.accept_info.clone(),
    }
}

impl Engine {
    /// Returns the IDs of open client connections, optionally limited to one account.
    pub fn client_ids(&self, account: Option<u32>) -> Vec<u64> {
        let open = self.conns.iter().map(|(_, conn)| conn).filter(|conn| conn.kind == ConnKind::Client);
        open.filter(|conn| conn.closing().is_none())
            .filter(|conn| account.is_none_or(|id| conn.is_authenticated() && conn.admission.account == id))
            .map(|conn| conn.admission.cid)
            .collect()
    }

    /// Returns views of the given clients, skipping unknown IDs.
    pub fn conn_views(&self, cids: &[u64]) -> Vec<ConnView> {
        cids.iter().filter_map(|&cid| self.conn_view(cid)).collect()
    }

    /// Returns views of all routes.
    pub fn route_views(&self) -> Vec<ConnView> {
        self.peers
            .iter()
            .filter_map(|&slot| self.conns.get(slot))
            .filter(|conn| conn.kind.is_route())
            .map(to_view)
            .collect()
    }

    /// Returns views of all established leafnode connections.
    pub fn leafnode_views(&self) -> Vec<ConnView> {
        self.accounts
            .iter()
            .flat_map(|account| &account.leafnodes)
            .filter_map(|&slot| self.conns.get(slot))
            .map(to_view)
            .collect()
    }

    /// Returns views of all gateway connections.
    pub fn gateway_views(&self) -> Vec<ConnView> {
        let slots = self.gateways.outbound.iter().chain(&self.gateways.inbound);
        slots.filter_map(|&slot| self.conns.get(slot)).map(to_view).collect()
    }

    /// Returns a view of the client with this ID.
    pub fn conn_view(&self, cid: u64) -> Option<ConnView> {
        self.slot_of(cid)
            .and_then(|slot| self.conns.get(slot))
            .filter(|conn| conn.kind == ConnKind::Client)
            .map(to_view)
    }

    fn sub_view(&self, sub: &Sub) -> SubView {
        SubView {
            cid: self.conns.get(sub.conn).map_or(0, |conn| conn.admission.cid),
            account: sub.account,
            subject: sub.subject.clone(),
            queue: sub.queue.clone().unwrap_or_default(),
            sid: sub.sid.clone(),
            delivered: sub.delivered,
            max: sub.max,
        }
    }

    /// Returns up to `limit` of a connection's subscriptions, in no particular order.
    pub(crate) fn sub_views_of(&self, slot: u32, limit: usize) -> Vec<SubView> {
        let Some(conn) = self.conns.get(slot) else { return Vec::new() };
        conn.subs.values().take(limit).filter_map(|&id| self.subs.get(id)).map(|sub| self.sub_view(sub)).collect()
    }

    /// Returns all subscriptions of the given connections.
    pub fn sub_views(&self, cids: &[u64]) -> Vec<SubView> {
        cids.iter().filter_map(|&cid| self.slot_of(cid)).flat_map(|slot| self.sub_views_of(slot, usize::MAX)).collect()
    }

    /// Returns each connection's subscription subjects, space-separated and ordered by sid (numeric sids sort
    /// numerically). The compact format keeps this cheap, since it blocks message delivery.
    pub fn subjects_of(&self, cids: &[u64]) -> Vec<Vec<u8>> {
        cids.iter().map(|&cid| self.slot_of(cid).map_or_else(Vec::new, |slot| self.subjects(slot))).collect()
    }

    fn subjects(&self, slot: u32) -> Vec<u8> {
        let Some(conn) = self.conns.get(slot) else { return Vec::new() };
        let mut entries: Vec<(usize, &[u8], &[u8])> = Vec::with_capacity(conn.subs.len());
        let subs = conn.subs.iter().filter_map(|(sid, &sub)| Some((sid, self.subs.get(sub)?)));
        entries.extend(subs.map(|(sid, sub)| (sid.len(), &**sid, &*sub.subject)));
        entries.sort_unstable();
        let mut text = Vec::with_capacity(entries.iter().map(|(_, _, subject)| subject.len() + 1).sum());
        for (_, _, subject) in entries {
            text.extend_from_slice(subject);
            text.push(b' ');
        }
        text.pop();
        text
    }

    /// Returns the total count and one page of the local subscriptions in `account`, or in all accounts. With `test`,
    /// includes only those that match that subject.
    pub fn sub_page(
        &self,
        account: Option<u32>,
        test: Option<&[u8]>,
        offset: usize,
        limit: usize,
    ) -> (usize, Vec<SubView>) {
        let is_selected = |sub: &&Sub| {
            sub.weight == 0
                && account.is_none_or(|id| id == sub.account)
                && test.is_none_or(|subject| crate::subject::matches(&sub.subject, subject))
        };
        let all = || self.subs.iter().map(|(_, sub)| sub).filter(is_selected);
        let page = all().skip(offset).take(limit).map(|sub| self.sub_view(sub)).collect();
        (all().count(), page)
    }

    /// Returns a generation and, for each subject, whether it has any receiver other than the control plane.
    ///
    /// The results are valid while `interest_generation` returns the same value. A generation of 0 means that they must
    /// not be cached.
    pub fn query_interest(&mut self, account: u32, subjects: &[Vec<u8>]) -> (u64, Vec<bool>) {
        let before = self.interest_generation(account);
        let mut found = Vec::with_capacity(subjects.len());
        for subject in subjects {
            let matched = self.match_and_cache(account, subject);
            let entry = self.accounts.get(account as usize).and_then(|a| a.match_cache.get(matched));
            found.push(entry.is_some_and(|matched| matched.has_receivers_besides(self.internal_slot())));
        }
        // If entries were evicted during the query, later changes to them would go unnoticed.
        (if self.interest_generation(account) == before { before } else { 0 }, found)
    }

    /// Returns a counter that changes whenever a `query_interest` result may be stale.
    pub fn interest_generation(&self, account: u32) -> u64 {
        self.accounts.get(account as usize).map_or(0, |entry| entry.match_cache.generation())
    }

    /// Returns views of all accounts, in ID order.
    pub fn account_views(&self) -> Vec<AccountView> {
        self.accounts
            .iter()
            .zip(0..)
            .map(|(account, id)| AccountView {
                id,
                conns: account.conns,
                traffic: account.traffic,
                slow_consumers: account.slow_consumers,
                sublist: account.sublist_stats(),
            })
            .collect()
    }

    /// Returns up to `limit` imported requests that await a response in `account`.
    pub fn pending_requests(&self, account: u32, limit: usize) -> Vec<PendingRequestView> {
        let found = self.imports.responses.pending_in(account).take(limit);
        found
            .map(|(subject, response)| PendingRequestView {
                subject: subject.into(),
                requester_account: response.account,
                reply: response.reply.clone(),
                shared: response.import.as_ref().is_some_and(|import| import.share),
                latency: response
                    .sample
                    .as_ref()
                    .and(response.import.as_ref())
                    .and_then(|import| import.latency.clone()),
            })
            .collect()
    }
}

/// A service import request that awaits a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingRequestView {
    /// The generated reply subject.
    pub subject: Box<[u8]>,
    /// ID of the requester's account.
    pub requester_account: u32,
    /// The original reply subject.
    pub reply: Box<[u8]>,
    /// The import shares the requester's details.
    pub shared: bool,
    /// Latency tracking configuration, if this request is tracked.
    pub latency: Option<LatencySpec>,
}
