//! Follows claims, suspends them, and keeps the interest of a group that has no leader (`docs/design/raft.md#claims`).

mod delivery;
mod gateway_streams;
mod hub_streams;
mod output;
mod streams;

use std::collections::BTreeMap;

use crate::claims::{Claims, FlushRequest, Flushes, Holder, Released};
use crate::connections::{Admission, Conn, Sub};
use crate::engine::gateways::LAST_FLUSH_ID;
use crate::engine::interest_checks::OWN_CHECK;
use crate::engine::Engine;
use crate::protocol::claim::{Claim, GroupKey, Receipt, API_CLAIM_SUBJECT};
use crate::protocol::{ConnKind, Message};
use crate::role_link::control::ClaimControl;
use crate::role_link::supercluster::shares_meta_group;
use crate::routing::CopyMarks;

/// A router's state for finding leaders.
#[derive(Debug, Default)]
pub(super) struct ClaimState {
    table: Claims,
    flushes: Flushes,
    /// Confirmed once this router has nothing left to forward.
    forwarding_request: Option<FlushRequest>,
    /// The last flushes of replaced gateway connections. Each is confirmed once no message of its connection waits.
    last_flushes: Vec<FlushRequest>,
    /// The flushes of the groups whose republished messages wait for the leader of another group.
    output_flushes: BTreeMap<GroupKey, FlushRequest>,
    /// The owners of the placeholders for leaders in this cluster and in others. Their kinds decide who learns of them.
    owners: [Option<u32>; 2],
    /// Set while a message is dispatched whose copies have been decided.
    pub marks: Option<CopyMarks>,
    /// Set while a message is published that the acking streams have got a copy of.
    skips_acking_streams: bool,
    /// Set with it if the stream of a hub has got one too.
    skips_hub_stream: bool,
    /// This node has JetStream, although its jetstream_node may be restarting.
    pub has_own_jetstream: bool,
    /// Messages whose senders are yet to get an error.
    refused: Vec<delivery::Refusal>,
}

impl ClaimState {
    #[inline]
    pub fn has_refusals(&self) -> bool {
        !self.refused.is_empty()
    }

    /// Whether the message that is being published is kept from the acking streams.
    pub fn is_skipping_streams(&self) -> bool {
        self.skips_acking_streams
    }

    /// Returns false if every stream that takes a message can get it now.
    #[inline]
    pub fn may_be_out_of_turn(&self, message: &Message<'_>) -> bool {
        self.skips_acking_streams || self.may_be_delayed(message)
    }

    /// Returns false if a message is neither late nor behind others of its connection.
    #[inline]
    fn may_be_delayed(&self, message: &Message<'_>) -> bool {
        self.table.is_late(message.from) || self.table.has_outstanding(message.from_cid, None)
    }

    /// Call before each connection's input.
    #[inline]
    pub fn on_input(&mut self, slot: u32, conn: &mut Conn, now_ns: u64) {
        self.table.on_input(slot, &mut conn.delay, conn.rtt_ns, now_ns)
    }

    pub fn next_due_ns(&self) -> Option<u64> {
        self.table.next_due_ns()
    }
}

impl Engine {
    /// Returns whether messages wait for a leader or for its receipt. None does while all groups keep their leaders.
    pub fn is_holding_messages(&self) -> bool {
        self.claims.table.is_holding()
    }

    /// Handles a subscription that is a claim, and forwards the messages that have waited for it.
    #[cold]
    pub(super) fn add_claim(&mut self, sub_id: u32) {
        if let Some(sub) = self.subs.get(sub_id) {
            self.stream_subjects.on_sub_added(sub_id, sub);
        }
        let Some((sub, holder)) = self.subs.get(sub_id).and_then(|sub| Some((sub, self.holder_of(sub)?))) else {
            return;
        };
        let accounts: Vec<u32> = self.claimed_filters(sub, holder).into_iter().map(|(account, _)| account).collect();
        let api_subject = Some(&*sub.subject).filter(|subject| subject.starts_with(API_CLAIM_SUBJECT));
        let now_ns = self.conns.get(holder.slot).map_or(0, |conn| conn.last_in_ns);
        let released = self.claims.table.add(sub_id, holder, &accounts, api_subject, now_ns);
        if self.follows_claims_of(&holder) {
            self.claims.table.on_own_claim(holder.claim.group);
        }
        self.apply_released(released, now_ns);
    }

    fn apply_released(&mut self, Released { placeholders, messages, groups }: Released, now_ns: u64) {
        placeholders.into_iter().for_each(|placeholder| self.remove_sub(placeholder));
        self.jetstream.release_publishers_if(!messages.is_empty());
        messages.into_iter().for_each(|message| self.refuse(message, delivery::Cause::NoLeader, now_ns));
        groups.into_iter().for_each(|group| self.forward_waiting(group, now_ns));
    }

    #[cold]
    pub(super) fn remove_claim(&mut self, sub_id: u32, sub: &Sub) {
        self.stream_subjects.on_sub_removed(sub_id, sub);
        if let Some(claim) = sub.queue.as_deref().and_then(Claim::parse) {
            self.claims.table.remove(sub_id, claim.group);
        }
    }

    fn holder_of(&self, sub: &Sub) -> Option<Holder> {
        let conn = self.conns.get(sub.conn)?;
        let claim = Claim::parse(sub.queue.as_deref()?)?;
        Some(Holder { slot: sub.conn, cid: conn.admission.cid, kind: conn.kind, claim })
    }

    /// Returns the account and filter of a claim, and those that it has in the accounts whose streams it imports. Other
    /// servers announce the latter as claims of their own.
    fn claimed_filters(&self, sub: &Sub, holder: Holder) -> Vec<(u32, Vec<u8>)> {
        let mut filters = vec![(sub.account, sub.subject.to_vec())];
        if holder.kind == ConnKind::JetStream {
            filters.extend(self.accounts.exporter_subjects(sub.account, &sub.subject));
        }
        filters
    }

    /// Whether the claims that arrive on a connection concern this router's meta group.
    fn follows_claims_of(&self, holder: &Holder) -> bool {
        holder.kind != ConnKind::GatewayOut || shares_meta_group(&self.conns, holder.slot)
    }

    /// Whether the sender on a connection follows this cluster's claims, so that its messages need not wait here.
    fn has_followed_claims(&self, slot: u32) -> bool {
        let Some(conn) = self.conns.get(slot) else { return false };
        let is_shared = |&outbound: &u32| {
            self.conns.has_peer_hash(outbound, &conn.admission.peer_hash) && shares_meta_group(&self.conns, outbound)
        };
        conn.admission.claims && (conn.kind == ConnKind::Route || self.gateways.outbound().iter().any(is_shared))
    }

    /// Handles a `CTL` line about claims.
    pub(super) fn handle_claim_control(&mut self, slot: u32, control: ClaimControl, now_ns: u64) {
        let Some((cid, kind)) = self.conns.get(slot).map(|conn| (conn.admission.cid, conn.kind)) else { return };
        match control {
            ClaimControl::Done { id } if kind == ConnKind::Router => self.router.report_done(&mut self.conns, id),
            ClaimControl::Done { id: LAST_FLUSH_ID } => self.close_replaced_gateway(slot),
            ClaimControl::Done { id } => match Receipt::from_id(id) {
                Some(receipt) => self.handle_receipt(kind, receipt, now_ns),
                None => self.on_flush_confirmed(slot, id),
            },
            ClaimControl::Suspend { id, group } => {
                let is_own = |sub: &u32| self.subs.get(*sub).is_some_and(|sub| sub.conn == slot);
                let subs: Vec<u32> = self.claims.table.subs_of(group).filter(is_own).collect();
                let request = (id != 0).then_some(FlushRequest { cid, id, flushes_routes: !subs.is_empty() });
                self.suspend((slot, kind), group, subs, request);
            }
            ClaimControl::Flush { id: LAST_FLUSH_ID } => {
                self.claims.last_flushes.push(FlushRequest { cid, id: LAST_FLUSH_ID, flushes_routes: true });
                self.confirm_forwarding();
            }
            ClaimControl::Flush { id } => self.confirm(FlushRequest { cid, id, flushes_routes: kind.is_gateway() }),
            ClaimControl::FlushOutput { id, group } if kind == ConnKind::JetStream => {
                self.flush_output_of(group, FlushRequest { cid, id, flushes_routes: true })
            }
            ClaimControl::FlushOutput { .. } | ClaimControl::Check { .. } => {}
            ClaimControl::End { group } => self.end_group(group, now_ns),
            ClaimControl::AwaitForwarding { id } => {
                self.claims.forwarding_request = Some(FlushRequest { cid, id, flushes_routes: false });
                self.confirm_forwarding();
            }
        }
    }

    pub(super) fn on_flush_confirmed(&mut self, slot: u32, id: u64) {
        if let Some(request) = self.claims.flushes.confirm(id, slot) {
            self.confirm(request);
        }
    }

    fn handle_receipt(&mut self, from: ConnKind, receipt: Receipt, now_ns: u64) {
        let line = ClaimControl::Done { id: receipt.id() }.encode();
        self.next_routers(from).into_iter().for_each(|slot| self.conns.send(slot, &line));
        self.claims.table.confirm(receipt).into_iter().for_each(|group| self.forward_waiting(group, now_ns));
    }

    /// Returns the routers that learn from this one of the claims that arrive on a connection of this kind.
    fn next_routers(&self, from: ConnKind) -> Vec<u32> {
        let routes = self.routes.peers().iter().filter(|_| from == ConnKind::JetStream);
        let gateways = self.gateways.inbound().iter().filter(|_| !from.is_gateway());
        routes.chain(gateways).copied().filter(|&slot| self.has_followed_claims(slot)).collect()
    }

    /// Returns a connection's subscriptions that are claims.
    pub(super) fn claims_of(&self, slot: u32) -> Vec<u32> {
        if !self.conns.get(slot).is_some_and(Conn::follows_claims) {
            return Vec::new();
        }
        let is_own = |sub: &u32| self.subs.get(*sub).is_some_and(|sub| sub.conn == slot);
        let mut claims: Vec<u32> = self.claims.table.subs().filter(is_own).collect();
        claims.sort_unstable();
        claims
    }

    /// Suspends the claims of a connection that is closing or being replaced.
    pub(super) fn suspend_claims_of(&mut self, slot: u32) {
        let Some(conn) = self.conns.get(slot).filter(|conn| conn.follows_claims()) else { return };
        let (kind, mut by_group) = (conn.kind, BTreeMap::<GroupKey, Vec<u32>>::new());
        for sub in self.claims_of(slot) {
            let claim = self.subs.get(sub).and_then(|sub| Claim::parse(sub.queue.as_deref()?));
            if let Some(claim) = claim.filter(|claim| claim.is_replicated) {
                by_group.entry(claim.group).or_default().push(sub);
            }
        }
        by_group.into_iter().for_each(|(group, subs)| self.suspend((slot, kind), group, subs, None));
    }

    /// Stops waiting for the confirmations of a connection that is closing.
    pub(super) fn end_flushes_of(&mut self, slot: u32) {
        if self.conns.get(slot).is_some_and(|conn| conn.follows_claims() || conn.confirms_interest()) {
            self.claims.flushes.on_closed(slot).into_iter().for_each(|request| self.confirm(request));
        }
    }

    /// Replaces the claims in `subs`, which one connection has, with placeholders. The routers that have learned of the
    /// claims from this one do the same before they see them withdrawn.
    fn suspend(
        &mut self,
        (origin, from): (u32, ConnKind),
        group: GroupKey,
        subs: Vec<u32>,
        request: Option<FlushRequest>,
    ) {
        let next = self.next_routers(from);
        let is_flushed = |&slot: &u32| slot != origin && self.has_followed_claims(slot);
        let outbound =
            self.gateways.outbound().iter().filter(|_| request.is_some_and(|request| request.flushes_routes));
        let flushed: Vec<u32> = outbound.copied().filter(is_flushed).collect();
        let pending = [&next[..], &flushed].concat();
        let id =
            request.filter(|_| !pending.is_empty()).map_or(0, |request| self.claims.flushes.start(request, pending));
        next.iter().for_each(|&slot| self.conns.send(slot, &ClaimControl::Suspend { id, group }.encode()));
        flushed.iter().for_each(|&slot| self.conns.send(slot, &ClaimControl::Flush { id }.encode()));
        let holder = subs.first().and_then(|&sub| self.holder_of(self.subs.get(sub)?));
        if let Some(holder) = holder.filter(|holder| self.follows_claims_of(holder)) {
            if self.claims.table.suspend(holder) {
                let claims = subs.iter().filter_map(|&sub| self.subs.get(sub));
                let claims = claims.filter(|sub| !sub.subject.starts_with(API_CLAIM_SUBJECT));
                let filters: Vec<_> = claims.flat_map(|sub| self.claimed_filters(sub, holder)).collect();
                filters.into_iter().for_each(|(account, filter)| self.add_placeholder(holder, account, &filter));
            }
        }
        subs.into_iter().for_each(|sub| self.remove_sub(sub));
        request.filter(|_| id == 0).into_iter().for_each(|request| self.confirm(request));
    }

    /// Adds interest that leafnodes, gateways and this node's other routers take for that of another server.
    fn add_placeholder(&mut self, former: Holder, account: u32, filter: &[u8]) {
        let kind = if former.kind.is_gateway() { ConnKind::GatewayOut } else { ConnKind::Route };
        let [local, remote] = &mut self.claims.owners;
        let owner = *if kind == ConnKind::Route { local } else { remote }.get_or_insert_with(|| {
            let slot = self.conns.insert_pseudo(Admission { kind, ..Admission::default() });
            self.conns.get_mut(slot).into_iter().for_each(|conn| conn.owns_placeholders = true);
            slot
        });
        let group = former.claim.group;
        let sid = [&group.0.to_le_bytes()[..], &account.to_le_bytes(), filter].concat();
        if let Some(sub) = self.insert_remote_sub(owner, None, (account, filter, None), 1, sid) {
            self.claims.table.add_placeholder(group, account, filter, sub);
        }
    }

    fn confirm(&mut self, request: FlushRequest) {
        let routes =
            self.routes.peers().iter().filter(|&&slot| request.flushes_routes && self.has_followed_claims(slot));
        let routes: Vec<u32> = routes.copied().collect();
        if !routes.is_empty() {
            let id = self.claims.flushes.start(FlushRequest { flushes_routes: false, ..request }, routes.clone());
            routes.iter().for_each(|&slot| self.conns.send(slot, &ClaimControl::Flush { id }.encode()));
        } else if request.cid == OWN_CHECK {
            self.interest_checks.on_confirmed(request.id);
        } else if let Some(slot) = self.conns.slot_of(request.cid) {
            self.conns.send(slot, &ClaimControl::Done { id: request.id }.encode());
        }
    }

    fn confirm_forwarding(&mut self) {
        if let Some(request) = self.claims.forwarding_request.take_if(|_| !self.claims.table.has_unforwarded()) {
            self.confirm(request);
        }
        let ClaimState { table, last_flushes, .. } = &mut self.claims;
        let forwarded: Vec<_> = last_flushes.extract_if(.., |flush| !table.has_outstanding(flush.cid, None)).collect();
        forwarded.into_iter().for_each(|flush| self.confirm(flush));
    }

    /// Stops waiting for the leader of a deleted stream.
    fn end_group(&mut self, group: GroupKey, now_ns: u64) {
        let mut released = self.claims.table.end(group, now_ns);
        self.jetstream.release_publishers_if(!released.messages.is_empty());
        released.messages.drain(..).for_each(|message| self.redirect_from_deleted(message, now_ns));
        self.apply_released(released, now_ns);
    }

    pub(super) fn tick_claims(&mut self, now_ns: u64) {
        if self.claims.table.on_tick(now_ns) {
            let servers = self.routes.peers().iter().chain(self.gateways.inbound()).chain(self.leafnodes.slots());
            servers.for_each(|&slot| self.conns.probe(slot, now_ns));
        }
        if self.claims.table.poll_due_ns().is_none_or(|due_ns| now_ns < due_ns) {
            return;
        }
        let released = self.claims.table.expire(now_ns);
        self.apply_released(released, now_ns);
        self.confirm_forwarding();
        self.retry_output_flushes();
        self.run_deferred();
    }
}
