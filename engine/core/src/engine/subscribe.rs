//! SUB and UNSUB handling.

use crate::cluster::{InterestRef, SubRef};
use crate::connections::Sub;
use crate::engine::low_memory::SUBSCRIPTION_REFUSAL;
use crate::engine::Engine;
use crate::monitoring::RefusalCause;
use crate::protocol::claim::is_claim;
use crate::protocol::errors::{self, CloseReason};
use crate::protocol::target::TargetId;
use crate::routing::holds::SubscriptionChange;
use crate::subjects::reserved::is_router_queue;
use crate::subjects::subject;

/// Queue group name reserved for servers.
const RESERVED_QUEUE: &[u8] = b"_sys_";

impl Engine {
    pub(super) fn subscribe(&mut self, slot: u32, subject: &[u8], queue: Option<&[u8]>, sid: &[u8]) {
        let Some(conn) = self.conns.get(slot) else { return };
        let verbose = conn.admission.options.verbose;
        let permitted =
            conn.admission.permissions.as_ref().is_none_or(|permissions| permissions.can_subscribe(subject, queue));
        if !permitted || queue == Some(RESERVED_QUEUE) || queue.is_some_and(is_router_queue) {
            let text = format_violation(subject, queue);
            self.conns.reject_subscription(slot, (subject, queue, sid), &text);
            return;
        }
        let tokens_max = self.conns.settings().sub_tokens_max as usize;
        if tokens_max > 0 && subject::tokens(subject).take(tokens_max + 1).count() > tokens_max {
            let mut text = format_violation(subject, queue);
            text.extend_from_slice(errors::VIOLATION_TOO_MANY_TOKENS.as_bytes());
            self.conns.reject_subscription(slot, (subject, queue, sid), &text);
            return;
        }
        if conn.subs.len() >= conn.admission.subs_max as usize {
            self.conns.send_err(slot, errors::MAXIMUM_SUBSCRIPTIONS_EXCEEDED.as_bytes());
            return self.conns.count_refusal(slot, RefusalCause::SubscriptionLimit, subject);
        }
        let (is_new, subs_max) = (!conn.subs.contains_key(sid), conn.admission.subs_max as usize);
        if subs_max >= 10 && conn.subs.len() + 1 == subs_max - subs_max / 10 {
            self.conns.count_refusal(slot, RefusalCause::SubscriptionsNearLimit, subject);
        }
        if is_new {
            // The token limit bounds the time and stack depth of matching.
            if !subject::is_valid_filter(subject) {
                self.conns.send_err(slot, errors::INVALID_SUBJECT.as_bytes());
                return;
            }
            if self.lacks_memory_for_sub(slot) {
                self.conns.send_err(slot, SUBSCRIPTION_REFUSAL.as_bytes());
                return self.conns.count_refusal(slot, RefusalCause::SubscriptionLimit, subject);
            }
            self.add_sub(slot, subject, queue, sid);
            self.charge_fanout(slot);
        }
        if verbose {
            self.conns.send(slot, b"+OK\r\n");
        }
    }

    pub(super) fn add_sub(&mut self, slot: u32, subject: &[u8], queue: Option<&[u8]>, sid: &[u8]) {
        let Self { conns, accounts, subs, .. } = self;
        let Some(conn) = conns.get_mut(slot) else { return };
        let account_id = conn.admission.account;
        let Some(account) = accounts.get_mut(account_id) else { return };
        let filtered = conn.admission.permissions.as_ref().is_some_and(|p| p.delivery_filter_needed(subject));
        conn.filters_deliveries |= filtered;
        conn.has_new_subs = true;
        let created_ns = conn.last_in_ns;
        let id = subs.insert(conn, account, subject, |position| Sub {
            conn: slot,
            account: account_id,
            delivered: 0,
            max: 0,
            weight: 0,
            origin: None,
            draining: false,
            created_ns,
            filtered,
            target: TargetId::NONE,
            position,
            subject: subject.into(),
            queue: queue.map(Into::into),
            sid: sid.into(),
        });
        account.newest_sub_ns = created_ns;
        self.on_sub_added(slot, (account_id, subject, queue));
        if self.conns.settings().routes || !self.leafnodes.is_empty() {
            self.interest_changed(SubRef { id, slot, origin: None }, (account_id, subject, queue), 1);
        }
    }

    /// Updates the cached matches, the watches and the holds after a local or remote subscription is added.
    #[inline]
    pub(super) fn on_sub_added(&mut self, slot: u32, (account_id, subject, queue): InterestRef<'_>) {
        self.accounts.invalidate_matches(account_id, subject);
        self.jetstream.notify_watches(&self.accounts, account_id, subject, queue, true);
        let change = SubscriptionChange { conn: slot, is_queue: queue.is_some(), is_added: true };
        self.review_holds(account_id, subject, change);
    }

    /// Subscribes the control plane. Messages arrive as events that carry `tag`. Returns false if the subject is
    /// invalid or the tag is in use.
    pub fn subscribe_internal(&mut self, account: u32, subject: &[u8], queue: Option<&[u8]>, tag: u64) -> bool {
        let slot = self.conns.internal_slot();
        let sid = tag.to_string();
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        if conn.subs.contains_key(sid.as_bytes()) || !subject::is_valid(subject) {
            return false;
        }
        conn.admission.account = account;
        self.add_sub(slot, subject, queue, sid.as_bytes());
        true
    }

    /// Removes a control plane subscription.
    pub fn unsubscribe_internal(&mut self, tag: u64) {
        let slot = self.conns.internal_slot();
        let sid = tag.to_string();
        if let Some(sub) = self.conns.get(slot).and_then(|conn| conn.subs.get(sid.as_bytes()).copied()) {
            self.remove_sub(sub);
        }
    }

    pub(super) fn unsubscribe(&mut self, slot: u32, sid: &[u8], max: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let verbose = conn.admission.options.verbose;
        if let Some(&sub_id) = conn.subs.get(sid) {
            match self.subs.get_mut(sub_id) {
                Some(sub) if max > sub.delivered => sub.max = max,
                _ => self.remove_sub(sub_id),
            }
            self.charge_fanout(slot);
        }
        if verbose {
            self.conns.send(slot, b"+OK\r\n");
        }
    }

    /// Removes a subscription and propagates the interest change.
    pub(super) fn remove_sub(&mut self, sub_id: u32) {
        let Some(sub) = self.subs.remove(&mut self.conns, &mut self.accounts, sub_id) else { return };
        if sub.weight > 0 && is_claim(sub.queue.as_deref()) {
            self.remove_claim(sub_id, &sub);
        }
        self.accounts.invalidate_matches(sub.account, &sub.subject);
        self.jetstream.notify_watches(&self.accounts, sub.account, &sub.subject, sub.queue.as_deref(), false);
        let change = SubscriptionChange { conn: sub.conn, is_queue: sub.queue.is_some(), is_added: false };
        self.review_holds(sub.account, &sub.subject, change);
        if !sub.draining && (self.conns.settings().routes || !self.leafnodes.is_empty()) {
            let delta = -i64::from(sub.weight.max(1));
            self.interest_changed(SubRef::new(sub_id, &sub), (sub.account, &sub.subject, sub.queue.as_deref()), delta);
        }
        if sub.weight > 0 {
            self.gateways.count_peer_interest(
                &mut self.conns,
                &self.accounts,
                SubRef::new(sub_id, &sub),
                (sub.account, &sub.subject, sub.queue.as_deref()),
                false,
            );
        }
    }

    /// Removes all of a connection's subscriptions.
    pub(super) fn drop_subs(&mut self, slot: u32) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.subs.take().values().for_each(|&sub_id| self.remove_sub(sub_id));
    }

    /// Removes the subscriptions that permissions no longer allow and sends `-ERR` for each.
    pub(super) fn recheck_subs(&mut self, slot: u32, subs: &[u32]) -> Vec<String> {
        let mut removed = Vec::new();
        for &sub_id in subs {
            let Some(conn) = self.conns.get(slot) else { break };
            let permissions = conn.admission.permissions.clone();
            let Some(sub) = self.subs.get_mut(sub_id) else { continue };
            let Some(permissions) = permissions else {
                sub.filtered = false;
                continue;
            };
            if permissions.can_subscribe(&sub.subject, sub.queue.as_deref()) {
                sub.filtered = permissions.delivery_filter_needed(&sub.subject);
                continue;
            }
            let mut text = format_violation(&sub.subject, sub.queue.as_deref());
            errors::push_violation_sid(&mut text, &sub.sid);
            removed.push(format!(
                "{:?} (sid {:?})",
                String::from_utf8_lossy(&sub.subject),
                String::from_utf8_lossy(&sub.sid)
            ));
            self.conns.count_refusal(slot, RefusalCause::SubscribeDenied, &sub.subject);
            self.remove_sub(sub_id);
            self.conns.send_err(slot, &text);
        }
        removed
    }

    /// Closes a connection that exceeds a lowered subscription limit.
    pub fn close_if_over_subs(&mut self, cid: u64) {
        let Some(slot) = self.conns.slot_of(cid) else { return };
        let over = self.conns.get(slot).is_some_and(|c| c.subs.len() > c.admission.subs_max as usize);
        if over {
            let text = errors::MAXIMUM_SUBSCRIPTIONS_EXCEEDED;
            self.close_now(slot, CloseReason::MaximumSubscriptionsExceeded, Some(text), "");
        }
    }
}

fn format_violation(subject: &[u8], queue: Option<&[u8]>) -> Vec<u8> {
    let mut text = Vec::new();
    errors::push_permissions_violation_for_subscription(&mut text, subject);
    if let Some(queue) = queue {
        errors::push_violation_using_queue(&mut text, queue);
    }
    text
}
