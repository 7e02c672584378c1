//! Handles interest updates from other servers.
//!
//! Remote interest is stored in the account sublists as subscriptions owned by the connection, so it is removed when
//! the connection closes.

use std::sync::Arc;

use crate::cluster::{InterestRef, SubRef};
use crate::connections::Sub;
use crate::engine::low_memory::SUBSCRIPTION_REFUSAL;
use crate::engine::Engine;
use crate::protocol::claim::is_claim;
use crate::protocol::errors::{self, CloseReason};
use crate::protocol::target::TargetId;
use crate::protocol::ConnKind;
use crate::role_link::supercluster::{mark_shared_gateways, reveals_meta_group};
use crate::subjects::permissions::Permissions;
use crate::subjects::reserved::{is_router_queue, SubjectScope};
use crate::subjects::subject;

/// A subscription as another server names it.
#[derive(Debug, Clone, Copy)]
pub(super) struct RemoteInterest<'a> {
    /// The ID of the cluster of the leafnode that has it, if one does.
    pub origin: Option<u32>,
    /// Empty if the connection is bound to one account.
    pub account: &'a [u8],
    pub subject: &'a [u8],
    pub queue: Option<&'a [u8]>,
}

impl<'a> RemoteInterest<'a> {
    /// Returns the interest of a leafnode connection.
    pub fn of_leafnode(subject: &'a [u8], queue: Option<&'a [u8]>) -> Self {
        Self { origin: None, account: b"", subject, queue }
    }
}

impl Engine {
    /// Applies all deferred interest in a newly registered account.
    pub(super) fn apply_deferred_interest(&mut self, account: &[u8]) {
        let slots: Vec<u32> =
            self.routes.peers().iter().chain(self.gateways.outbound()).copied().chain(self.jetstream.slot()).collect();
        slots.into_iter().for_each(|slot| self.apply_deferred_interest_of(slot, account));
    }

    pub(super) fn apply_deferred_interest_of(&mut self, slot: u32, account: &[u8]) {
        let gateway = self.conns.get(slot).is_some_and(|conn| conn.kind.is_gateway());
        let taken = self.conns.get_mut(slot).map(|conn| conn.take_deferred_interest(account)).unwrap_or_default();
        for (interest, weight) in taken {
            let mut tokens = interest.split(|&b| b == b' ');
            let origin = tokens.next().and_then(|token| std::str::from_utf8(token).ok()?.parse().ok());
            let subject = tokens.next().unwrap_or(&[]);
            let interest = RemoteInterest { origin, account, subject, queue: tokens.next() };
            if gateway {
                self.handle_gateway_sub(slot, interest, weight);
            } else {
                self.handle_remote_sub(slot, interest, weight);
            }
        }
    }

    /// `weight` is the number of members, and counts only for a queue group.
    pub(super) fn handle_remote_sub(&mut self, slot: u32, interest: RemoteInterest<'_>, weight: u32) {
        let RemoteInterest { origin, account, subject, queue: name } = interest;
        let queue = name.map(|name| (name, weight));
        if !subject::is_valid_filter(subject) {
            self.conns.send_err(slot, errors::INVALID_SUBSCRIPTION.as_bytes());
            return;
        }
        let account_id = self.conns.account_of(&self.accounts, slot, account);
        let Some(kind) = self.conns.get(slot).map(|conn| conn.kind) else { return };
        if kind.is_leaf() && !account_id.is_some_and(|account_id| self.check_leafnode_sub(slot, account_id, subject)) {
            return;
        }
        let scope =
            account_id.and_then(|n| self.accounts.get(n)).map_or(SubjectScope::Open, |a| a.subject_scope(subject));
        let is_stream = self
            .conns
            .get(slot)
            .is_some_and(|conn| conn.announces_hub_stream(name) || conn.announces_linked_stream(name));
        let may_throttle = kind.is_role_link() || self.conns.get(slot).is_some_and(|conn| conn.admission.natsfleet);
        let is_extension =
            queue.is_some_and(|(name, _)| is_router_queue(name)) || (scope.is_internal() && kind.is_gateway());
        if !scope.includes(kind) || (is_extension && !may_throttle && !is_stream) {
            return;
        }
        let is_deferred = self.conns.defers_interest(slot);
        let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.may_export(scope, subject)) else { return };
        if !conn.carries_queue(name) && !is_stream {
            return;
        }
        let Some(account_id) = account_id.filter(|_| !is_deferred) else {
            if !conn.defer_interest(account, origin, subject, queue) {
                return self.close_for_max_subs(slot);
            }
            if account_id.is_none() {
                self.report_unknown_account(slot, account);
            }
            return;
        };
        let key = remote_sub_key(account_id, origin, subject, name);
        let (interest, weight) = ((account_id, subject, name), queue.map_or(1, |(_, weight)| weight));
        let (id, before) = match conn.subs.get(key.as_slice()).and_then(|&id| Some((id, self.subs.get_mut(id)?))) {
            Some((id, existing)) if existing.draining => {
                existing.draining = false;
                (id, 0)
            }
            Some((_, existing)) if existing.weight == weight => return,
            Some((id, existing)) => (id, std::mem::replace(&mut existing.weight, weight)),
            None if conn.subs.len() + conn.deferred_interest.len() >= conn.admission.subs_max as usize => {
                return self.close_for_max_subs(slot);
            }
            None => {
                if kind.is_leaf() && self.lacks_memory_for_sub(slot) {
                    let text = SUBSCRIPTION_REFUSAL;
                    return self.close_now(slot, CloseReason::MaximumSubscriptionsExceeded, Some(text), text);
                }
                let added = self.insert_remote_sub(slot, origin, interest, weight, key);
                return added.filter(|_| is_claim(name)).into_iter().for_each(|claim| self.add_claim(claim));
            }
        };
        self.announce_remote_sub(SubRef { id, slot, origin }, interest, (before, weight));
    }

    /// Adds interest under `key`, and returns its ID unless the connection has it already.
    pub(super) fn insert_remote_sub(
        &mut self,
        slot: u32,
        origin: Option<u32>,
        interest: InterestRef<'_>,
        weight: u32,
        key: Vec<u8>,
    ) -> Option<u32> {
        let (account_id, subject, queue) = interest;
        let conn = self.conns.get_mut(slot).filter(|conn| !conn.subs.contains_key(key.as_slice()))?;
        let account = self.accounts.get_mut(account_id)?;
        // A leafnode's request can overtake the interest in its reply at a gateway, as a client's can.
        let created_ns = if conn.kind == ConnKind::LeafSpoke { conn.last_in_ns } else { 0 };
        account.newest_sub_ns = account.newest_sub_ns.max(created_ns);
        let id = self.subs.insert(conn, account, subject, |position| Sub {
            conn: slot,
            account: account_id,
            delivered: 0,
            max: 0,
            weight,
            origin,
            draining: false,
            created_ns,
            filtered: false,
            target: TargetId::NONE,
            position,
            subject: subject.into(),
            queue: queue.map(Into::into),
            sid: key.into(),
        });
        self.announce_remote_sub(SubRef { id, slot, origin }, interest, (0, weight));
        Some(id)
    }

    /// Propagates remote interest whose weight has changed.
    fn announce_remote_sub(&mut self, sub: SubRef, interest: InterestRef<'_>, (before, weight): (u32, u32)) {
        let ((account_id, subject, _), slot) = (interest, sub.slot);
        self.on_sub_added(slot, interest);
        if self.conns.settings().routes || !self.leafnodes.is_empty() {
            self.interest_changed(sub, interest, i64::from(weight) - i64::from(before));
        }
        if before == 0 {
            self.gateways.count_peer_interest(&mut self.conns, &self.accounts, sub, interest, true);
        }
        if reveals_meta_group(subject) {
            mark_shared_gateways(&mut self.conns, &mut self.accounts, &self.subs, self.gateways.outbound(), account_id);
        }
    }

    /// Stops advertising a jetstream_node subscription but keeps it for messages that other servers have already sent.
    pub(super) fn drain_interest(&mut self, slot: u32, account: &[u8], subject: &[u8]) {
        let Some(account_id) = self.conns.account_of(&self.accounts, slot, account) else { return };
        let existing = self
            .conns
            .get(slot)
            .and_then(|conn| conn.subs.get(remote_sub_key(account_id, None, subject, None).as_slice()));
        let Some(&id) = existing else { return };
        let Some(sub) = self.subs.get_mut(id).filter(|sub| !sub.draining) else { return };
        sub.draining = true;
        self.accounts.invalidate_matches(account_id, subject);
        self.interest_changed(SubRef { id, slot, origin: None }, (account_id, subject, None), -1);
    }

    /// Removes a route's interest in an account that is moving to another route.
    pub fn remove_remote_interest(&mut self, cid: u64, account: &[u8]) {
        let Some(slot) = self.conns.slot_of(cid) else { return };
        let account_id = self.conns.account_of(&self.accounts, slot, account);
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let Some(account_id) = account_id else {
            conn.take_deferred_interest(account);
            return;
        };
        let in_account = |sub: &u32| self.subs.get(*sub).is_some_and(|sub| sub.account == account_id);
        let removed: Vec<u32> = conn.subs.values().copied().filter(in_account).collect();
        for sub in removed {
            self.remove_sub(sub);
        }
    }

    pub(super) fn close_for_max_subs(&mut self, slot: u32) {
        let text = errors::MAXIMUM_SUBSCRIPTIONS_EXCEEDED;
        self.close_now(slot, CloseReason::MaximumSubscriptionsExceeded, Some(text), text);
    }

    pub(super) fn handle_remote_unsub(&mut self, slot: u32, interest: RemoteInterest<'_>) {
        let RemoteInterest { origin, account, subject, queue } = interest;
        let account_id = self.conns.account_of(&self.accounts, slot, account);
        let Some(account_id) = account_id.filter(|_| !self.conns.defers_interest(slot)) else {
            if let Some(conn) = self.conns.get_mut(slot) {
                conn.remove_deferred_interest(account, origin, subject, queue);
            }
            return;
        };
        let key = remote_sub_key(account_id, origin, subject, queue);
        if let Some(&sub) = self.conns.get(slot).and_then(|conn| conn.subs.get(key.as_slice())) {
            self.remove_sub(sub);
        }
    }

    /// Replaces a route's permissions. Sends the resulting interest changes and removes remote interest that is now
    /// denied. The peer must resend any interest that is newly allowed.
    pub fn set_route_permissions(&mut self, cid: u64, permissions: Option<Arc<Permissions>>) {
        let Some(slot) = self.conns.slot_of(cid) else { return };
        let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.kind.is_route()) else { return };
        let before = std::mem::replace(&mut conn.admission.permissions, permissions);
        let sub_ids: Vec<u32> = conn.subs.values().copied().collect();
        for sub_id in sub_ids {
            let conn = self.conns.get(slot);
            let forbidden = |sub: &Sub| {
                let scope =
                    self.accounts.get(sub.account).map_or(SubjectScope::Open, |a| a.subject_scope(&sub.subject));
                conn.is_some_and(|conn| !conn.may_export(scope, &sub.subject))
            };
            if self.subs.get(sub_id).is_some_and(forbidden) {
                self.remove_sub(sub_id);
            }
        }
        // Cached matches reflect the old permissions.
        self.accounts.invalidate_all_matches();
        self.routes.resend_interest(&mut self.conns, &self.accounts, &self.leafnodes, slot, |conn, scope, subject| {
            let was_allowed =
                scope.is_internal() || before.as_deref().is_none_or(|permissions| permissions.can_publish(subject));
            let is_allowed = conn.may_import(scope, subject);
            (was_allowed != is_allowed).then_some(is_allowed)
        });
        self.run_deferred();
    }

    /// Resends all interest to a route whose earlier permissions may have made it ignore some.
    pub fn resend_route_interest(&mut self, cid: u64) {
        let Some(slot) = self.conns.slot_of(cid).filter(|slot| self.routes.peers().contains(slot)) else { return };
        self.routes.resend_all(&mut self.conns, &self.accounts, &self.leafnodes, slot);
        self.run_deferred();
    }
}

/// Builds the key of a remote subscription in `Conn::subs`.
pub(super) fn remote_sub_key(account: u32, origin: Option<u32>, subject: &[u8], queue: Option<&[u8]>) -> Vec<u8> {
    let origin = origin.map_or(0, |origin| origin.wrapping_add(1));
    [&account.to_be_bytes()[..], &origin.to_be_bytes(), subject, b" ", queue.unwrap_or(&[])].concat()
}
