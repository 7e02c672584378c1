//! Sends a stream its own copy of a message, so that it can get a reply subject which no subscriber sees.
//! See `docs/design/messages.md#mqtt`.

use super::delivery::api_claim_of;
use crate::engine::Engine;
use crate::protocol::claim::{Announcement, GroupKey, Mark};
use crate::protocol::{ConnKind, Message};
use crate::role_link::supercluster::shares_meta_group;

/// A stream that answers the publishes on its subjects.
#[derive(Debug, Clone, Copy)]
pub(in crate::engine) struct AckingStream {
    pub group: GroupKey,
    /// The connection that has announced it.
    pub(super) announcer: u32,
    /// It is behind that gateway, and this cluster has no JetStream.
    pub(super) is_foreign: bool,
}

impl Engine {
    /// Returns the stream of this meta group that stores a subject of its own account, unless it has `no_ack`.
    /// A cluster without JetStream looks behind its gateways.
    pub(in crate::engine) fn find_acking_stream(&self, account_id: u32, subject: &[u8]) -> Option<AckingStream> {
        if self.relies_on_gateways() {
            return self.find_stream_behind_gateway(account_id, subject);
        }
        let account = self.accounts.get(account_id)?;
        let mut newest: Option<(u32, Announcement<'_>, u32)> = None;
        self.subs.for_each_match(account, subject, |_, sub| {
            let announced = Announcement::parse(sub.queue.as_deref());
            let Some(announced) = announced.filter(|announced| *announced.account == *account.name) else { return };
            let Some(number) = announced.acking_group else { return };
            let is_from_gateway = self.conns.get(sub.conn).is_some_and(|conn| conn.kind.is_gateway());
            if is_from_gateway && !shares_meta_group(&self.conns, sub.conn) {
                return;
            }
            // The subjects of streams do not overlap, but a node that is behind may still announce a deleted one.
            if newest.as_ref().is_none_or(|(highest, ..)| number > *highest) {
                newest = Some((number, announced, sub.conn));
            }
        });
        let (number, announced, announcer) = newest?;
        // Without claims the meta group's ID is unknown, and only the number matters.
        let claimed = self.claims.table.group_for(account_id, &api_claim_of(announced.stream));
        let group = claimed.unwrap_or(GroupKey(0)).with_number(number);
        Some(AckingStream { group, announcer, is_foreign: false })
    }

    /// Sends a message to `stream` alone, or keeps it for its next leader. Returns false if it had no receiver.
    pub(in crate::engine) fn send_to_stream(&mut self, message: &Message<'_>, stream: AckingStream) -> bool {
        let mark = Mark::For(stream.group);
        if stream.is_foreign {
            self.send_copy(message, mark, stream.announcer);
            return true;
        }
        if let Some(leader) = self.claims.table.leader(stream.group, |holder| self.is_usable(holder)) {
            self.send_or_wait(message, mark, leader);
            return true;
        }
        let is_behind_sibling = self.conns.get(stream.announcer).is_some_and(|conn| conn.kind == ConnKind::Sibling);
        let slots = match is_behind_sibling {
            true => vec![stream.announcer],
            false => self.list_interested_nodes(message),
        };
        for &slot in &slots {
            self.send_copy(message, mark, slot);
        }
        !slots.is_empty()
    }

    /// Returns the connections behind which an unclaimed stream may be. A single server has no claims.
    fn list_interested_nodes(&mut self, message: &Message<'_>) -> Vec<u32> {
        let match_id = self.match_subject(message.account, message.subject);
        let matched = self.accounts.get(message.account).and_then(|account| account.match_cache.get(match_id));
        let mut slots = Vec::new();
        for peer in matched.iter().flat_map(|matched| &matched.peers) {
            let obeys_marks = self.conns.get(peer.conn).is_some_and(|conn| conn.follows_claims());
            if peer.plain && obeys_marks && !peer.kind.is_gateway() && !slots.contains(&peer.conn) {
                slots.push(peer.conn);
            }
        }
        slots
    }

    /// Whether a message on this subject reaches nothing but the acking stream on this node.
    pub(in crate::engine) fn reaches_only_acking_stream(&mut self, account: u32, subject: &[u8]) -> bool {
        // The response to an imported request or to one from a gateway needs no subscription.
        if subject.starts_with(b"_") || !self.has_no_other_stream(account, subject) {
            return false;
        }
        let match_id = self.match_subject(account, subject);
        let matched = self.accounts.get(account).and_then(|entry| entry.match_cache.get(match_id));
        let Some(matched) = matched else { return false };
        let has_subscribers = !(matched.plain.is_empty() && matched.queues.is_empty() && matched.services.is_empty());
        let stays_in_node = matched.peers.iter().all(|peer| peer.kind == ConnKind::JetStream);
        !has_subscribers && stays_in_node && self.find_acking_stream(account, subject).is_some()
    }

    /// Calls `publish`, whose message then reaches no acking stream, also in the accounts whose services it imports.
    /// It still reaches that of a hub, unless it `skips_hub`.
    pub(in crate::engine) fn without_acking_streams(&mut self, skips_hub: bool, publish: impl FnOnce(&mut Self)) {
        self.claims.skips_acking_streams = true;
        self.claims.skips_hub_stream = skips_hub;
        publish(self);
        self.claims.skips_acking_streams = false;
        self.claims.skips_hub_stream = false;
    }
}
