//! Announces the [targets](crate::role_link::targets) of a jetstream_node, and passes their messages to the stream worker
//! without matching them again.

use crate::engine::remote_interest::remote_sub_key;
use crate::engine::tracing::may_be_traced;
use crate::engine::Engine;
use crate::imports::headers_for_stream;
use crate::protocol::client::Limits;
use crate::protocol::server::{next_frame, Dialect, Frame, Parsed, RoutedMessage};
use crate::protocol::target::{FrameStart, TargetId};
use crate::protocol::GATEWAY_REPLY_PREFIX;
use crate::role_link::stream_input::Record;
use crate::role_link::targets::{parse_announcement, Candidate, Target};

/// How far `feed_targets` has got.
pub(super) struct TargetedInput {
    /// The offset of the first frame that it has not taken.
    pub end: usize,
    /// The bytes that are required from there on, if that frame has a target and is incomplete.
    pub need: Option<usize>,
}

/// In a router.
impl Engine {
    /// Handles a line that starts with `TARGET_CONTROL`.
    pub(super) fn handle_target_control(&mut self, slot: u32, line: &[u8], now_ns: u64) {
        let Some((id, address)) = parse_announcement(line) else {
            return self.conns.report_drop(slot, "an unknown control line", now_ns);
        };
        let Some(account) = self.accounts.id_of(address.account) else { return };
        let key = remote_sub_key(account, None, address.subject, address.queue);
        let Some(&sub) = self.conns.get(slot).and_then(|conn| conn.subs.get(key.as_slice())) else { return };
        if let Some(sub) = self.subs.get_mut(sub) {
            sub.target = id;
        }
    }
}

/// In a jetstream_node.
impl Engine {
    /// Takes the consecutive frames from offset `at` on that have a target. Of a frame that must be matched after all, it
    /// takes only the target.
    pub(super) fn feed_targets(&mut self, slot: u32, buffer: &[u8], mut at: usize, limits: &Limits) -> TargetedInput {
        loop {
            let rest = buffer.get(at..).unwrap_or(&[]);
            let (id, target_bytes) = match FrameStart::parse(rest) {
                FrameStart::Target { id, bytes } => (id, bytes),
                FrameStart::Incomplete => return TargetedInput { end: at, need: Some(rest.len() + 1) },
                FrameStart::NoTarget => return TargetedInput { end: at, need: None },
            };
            match next_frame(rest.get(target_bytes..).unwrap_or(&[]), limits, Dialect::RoleLink) {
                Parsed::Frame(Frame::Message(message), used) if self.pass_to_target(slot, id, &message) => {
                    at += target_bytes + used;
                }
                Parsed::Incomplete(bytes) => return TargetedInput { end: at, need: Some(target_bytes + bytes) },
                _ => return TargetedInput { end: at + target_bytes, need: None },
            }
        }
    }

    /// Queues a message for the stream worker. Returns false if its target has ended, or if it needs the dispatcher.
    #[inline]
    fn pass_to_target(&mut self, slot: u32, id: TargetId, message: &RoutedMessage<'_>) -> bool {
        let Some(target) = self.router.targets.get(id) else { return false };
        let (account, tag) = (target.account, target.tag);
        if !target.has_queues_of(message) || self.restricts_reads(account) || needs_dispatcher(message) {
            return false;
        }
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        let Some((headers, payload)) = message.body.split_at_checked(message.header_bytes.unwrap_or(0)) else {
            return false;
        };
        if may_be_traced(conn, message) {
            return false;
        }
        conn.traffic.in_msgs += 1;
        conn.traffic.in_bytes += message.body.len() as u64;
        let stripped = headers_for_stream(message.reply, headers);
        let headers = stripped.as_deref().unwrap_or(headers);
        self.router.enqueue(account, &Record { tag, subject: message.subject, reply: message.reply, headers, payload });
        true
    }

    /// Makes a target of the subscription that has just got a message, unless another has the same interest.
    pub(super) fn announce_target(&mut self, candidate: Candidate) {
        let Some(sub) = self.subs.get(candidate.sub) else { return };
        // The router has no interest for a member of a queue group that is draining.
        if sub.draining || self.list_equal_subs(sub.account, &sub.subject, sub.queue.as_deref()).len() != 1 {
            return;
        }
        let target = Target { account: sub.account, tag: candidate.tag, queue: sub.queue.clone() };
        let id = self.router.targets.insert(target);
        self.set_target(candidate.sub, id);
    }

    /// Ends the targets that have the interest of a new subscription. The router could not tell the two apart.
    pub(super) fn end_equal_targets(&mut self, account: u32, subject: &[u8], queue: Option<&[u8]>) {
        for sub in self.list_equal_subs(account, subject, queue) {
            if self.forget_target(sub) {
                self.set_target(sub, TargetId::NONE);
            }
        }
    }

    /// Ends all targets, because a new router knows none of them.
    pub(super) fn forget_all_targets(&mut self) {
        let Some(conn) = self.router.subscriber().and_then(|slot| self.conns.get(slot)) else { return };
        let subs: Vec<u32> = conn.subs.values().copied().collect();
        for sub in subs {
            self.forget_target(sub);
        }
    }

    /// Ends the target of a subscription whose interest the router loses. Returns whether it had one.
    pub(super) fn forget_target(&mut self, sub: u32) -> bool {
        let Some(sub) = self.subs.get_mut(sub) else { return false };
        let id = std::mem::take(&mut sub.target);
        self.router.targets.remove(id);
        id != TargetId::NONE
    }

    fn set_target(&mut self, sub: u32, id: TargetId) {
        if let Some(sub) = self.subs.get_mut(sub) {
            sub.target = id;
            self.router.announce_target(&mut self.conns, &self.accounts, sub);
        }
    }

    /// Returns the subscriptions that the router knows as one interest.
    fn list_equal_subs(&self, account: u32, filter: &[u8], queue: Option<&[u8]>) -> Vec<u32> {
        let mut equal = Vec::new();
        if let Some(account) = self.accounts.get(account) {
            // A filter matches itself.
            self.subs.for_each_match(account, filter, |id, sub| {
                if *sub.subject == *filter && sub.queue.as_deref() == queue {
                    equal.push(id);
                }
            });
        }
        equal
    }
}

/// Whether the dispatcher may change a message: it escapes subjects, removes the prefixes of gateways, and checks the headers
/// of requests and acks.
#[inline]
fn needs_dispatcher(message: &RoutedMessage<'_>) -> bool {
    message.has_carriage_return
        || message.subject.starts_with(GATEWAY_REPLY_PREFIX)
        || message.reply.starts_with(GATEWAY_REPLY_PREFIX)
        || (message.header_bytes.is_some() && message.subject.starts_with(b"$JS."))
}
