//! Lets a leafnode that keeps its MQTT sessions at its hub send the hub's streams their own copies of a message.
//!
//! The hub tells it only which subjects may lead to an acking stream, and finds the streams itself. The other routers of
//! the leafnode reach the hub through its first one. See `docs/design/messages.md#mqtt`.

use super::delivery::Cause;
use super::streams::AckingStream;
use crate::claims::WaitingMessage;
use crate::connections::Conn;
use crate::engine::Engine;
use crate::mqtt::session::{Branch, Destination, Parts};
use crate::protocol::claim::{may_have_marks, Mark, HUB_STREAM_QUEUE};
use crate::protocol::server::RoutedMessage;
use crate::protocol::{ConnKind, Message};
use crate::subjects::reserved::is_mqtt_reply;

/// Whether the connection leads to a leafnode whose marks for the hub's streams count.
fn is_waiting_leafnode(conn: &Conn) -> bool {
    conn.kind == ConnKind::LeafSpoke && conn.admission.leaf.waits_for_streams
}

fn has_mark(queues: Option<&[u8]>, wanted: Mark) -> bool {
    queues.is_some_and(|queues| Mark::all_in(queues).any(|mark| mark == wanted))
}

impl Engine {
    /// Returns the connection behind which a hub has an acking stream for a subject that may be sent there.
    pub(in crate::engine) fn find_storing_hub(&self, account_id: u32, subject: &[u8]) -> Option<u32> {
        let account = self.accounts.get(account_id).filter(|_| self.stream_subjects.has_hub_streams())?;
        let mut slots = Vec::new();
        self.subs.for_each_match(account, subject, |_, sub| {
            if sub.queue.as_deref() == Some(HUB_STREAM_QUEUE) {
                slots.push(sub.conn);
            }
        });
        let is_permitted = |slot: &u32| {
            let permissions = self.conns.get(*slot).and_then(|conn| conn.admission.permissions.as_ref());
            permissions.is_none_or(|permissions| permissions.leafnode_can_receive(subject))
        };
        slots.into_iter().filter(is_permitted).min()
    }

    /// Sends a message to the hub's stream alone. Returns false if the hub has none.
    pub(in crate::engine) fn send_to_hub_stream(&mut self, message: &Message<'_>) -> bool {
        let Some(slot) = self.find_storing_hub(message.account, message.subject) else { return false };
        self.send_copy(message, Mark::ForHub, slot);
        true
    }

    /// In a leafnode's first router: passes on another router's copy for the hub's stream. Returns false if it is none.
    pub(super) fn pass_to_hub(&mut self, message: &Message<'_>) -> bool {
        if message.from_kind != ConnKind::Sibling || !has_mark(message.queue_filter, Mark::ForHub) {
            return false;
        }
        if !self.send_to_hub_stream(message) {
            self.report_no_stream(message);
        }
        true
    }

    /// In a hub: takes a leafnode's copy to the streams that it is for. Returns false if the message is no such copy.
    #[cold]
    pub(in crate::engine) fn pass_from_leafnode(
        &mut self,
        slot: u32,
        routed: &RoutedMessage<'_>,
        buffer: &[u8],
        now_ns: u64,
    ) -> bool {
        let conn = self.conns.get(slot).filter(|conn| is_waiting_leafnode(conn));
        let Some(conn) = conn.filter(|_| has_mark(Some(routed.queues), Mark::ForHub)) else { return false };
        let (account, mut scratch) = (conn.admission.account, Vec::new());
        let message = Message {
            from_cid: conn.admission.cid,
            cluster: conn.site(),
            now_ns,
            ..Message::from_routed(slot, conn.kind, account, routed, buffer, &mut scratch)
        };
        let streams = self.list_streams_for(&message);
        if streams.is_empty() {
            self.report_no_stream(&message);
        }
        for (index, (to, stream)) in streams.iter().enumerate() {
            // The copy of a QoS 0 message has its client's reply subject.
            let branch =
                if is_mqtt_reply(message.reply) { Branch { index, count: streams.len() } } else { Branch::ONLY };
            let marked = branch.mark(message.reply);
            let reply = self.import_reply(account, to, &marked, now_ns).map_or(marked, Vec::from);
            let mut tail = Vec::new();
            let copy = Message { account: to.account, subject: &to.subject, reply: &reply, ..message };
            self.send_to_stream(&copy.with_body(message.header_bytes, message.body, &mut tail), *stream);
        }
        true
    }

    /// In a hub: returns the acking streams that a leafnode's message reaches, also through mappings and service imports.
    fn list_streams_for(&mut self, message: &Message<'_>) -> Vec<(Destination, AckingStream)> {
        let mapped = self.accounts.map_subject(&mut self.rng, message.account, message.subject.to_vec());
        let Some(subject) = mapped else { return Vec::new() };
        let (headers, payload) = message.parts();
        let parts = Parts { subject: &subject, headers, payload };
        let mut streams = Vec::new();
        for to in self.list_stream_destinations((message.from, message.account), parts, !message.reply.is_empty()) {
            if let Some(stream) = self.find_acking_stream(to.account, &to.subject).filter(|_| !to.is_at_hub) {
                streams.push((to, stream));
            }
        }
        streams
    }

    /// Tells the session that waits for a copy, if one does, that the hub has no stream for it.
    fn report_no_stream(&mut self, copy: &Message<'_>) {
        if is_mqtt_reply(copy.reply) {
            self.refuse(WaitingMessage::new(Mark::ForHub, copy), Cause::NoStream, copy.now_ns);
        }
    }

    /// In a hub: whether the leafnode `slot` says with a message's queue list that the streams have got copies of their own.
    #[inline]
    pub(in crate::engine) fn is_stored_by_leafnode(&self, slot: u32, queues: &[u8]) -> bool {
        may_have_marks(Some(queues))
            && has_mark(Some(queues), Mark::NotForHub)
            && self.conns.get(slot).is_some_and(is_waiting_leafnode)
    }

    /// In a leafnode: returns the client ID of the connection behind which the hub's stream has got a copy of its own.
    pub(super) fn find_served_hub(&self, message: &Message<'_>) -> Option<u64> {
        let is_served = match message.from_kind {
            ConnKind::Sibling => has_mark(message.queue_filter, Mark::NotForHub),
            _ => self.claims.skips_hub_stream && !message.is_imported,
        };
        if !is_served {
            return None;
        }
        let slot = self.find_storing_hub(message.account, message.subject)?;
        Some(self.conns.get(slot)?.admission.cid)
    }
}
