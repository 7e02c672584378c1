//! Tells consumers which of their destinations are behind a blocked link (`docs/design/messages.md#holds`).

use crate::engine::Engine;
use crate::protocol::hold::{DestinationHash, HoldMessage, HoldTarget};
use crate::protocol::server::RoutedMessage;
use crate::protocol::{lists_queue, ConnKind, Message};
use crate::routing::holds::{ConsumerAddress, HoldNotice, SubscriptionChange};
use crate::routing::{ack_subject, FanOut, Withheld};
use crate::subjects::reserved::is_delivery;

impl Engine {
    /// Holds the destination of a delivery that came from `slot` and has just been queued on blocked links.
    #[cold]
    pub(super) fn hold_destination(&mut self, slot: u32, delivery: &RoutedMessage<'_>, now_ns: u64) {
        let blocked = self.conns.take_blocked_deliveries();
        let Some(account) = self.conns.account_of(&self.accounts, slot, delivery.account) else { return };
        let is_local = self.conns.get(slot).is_some_and(|conn| conn.kind == ConnKind::JetStream);
        let Some(HoldTarget { subject, seq, .. }) = HoldTarget::from_ack_subject(ack_subject(delivery.reply)) else {
            return;
        };
        let to = ConsumerAddress { account, subject, is_local };
        let destination = DestinationHash::of(delivery.subject);
        for blocked in blocked {
            self.holds.hold(blocked, to.clone(), (destination, seq), &mut self.rng, now_ns);
        }
        self.send_hold_notices(now_ns);
    }

    /// Returns a delivery that no subscriber here may receive. A receiver elsewhere would get it again after each return,
    /// so the consumer of a subject with several servers waits for all of them. Only routes show how many there are.
    #[cold]
    pub(super) fn return_withheld(&mut self, delivery: &Message<'_>, match_id: u32, sent: &FanOut) {
        let Some(matched) = self.accounts.get(delivery.account).and_then(|account| account.match_cache.get(match_id))
        else {
            return;
        };
        let is_served_elsewhere = |name: &[u8]| delivery.queue_filter.is_some_and(|names| !lists_queue(names, name));
        if matched.queues.iter().any(|queue| is_served_elsewhere(&queue.name)) {
            return;
        }
        let others = || matched.peers.iter().filter(|peer| peer.plain);
        let (other_count, has_only_routes) =
            (others().count() as u64, others().all(|peer| peer.kind == ConnKind::Route));
        match delivery.from_kind {
            // The consumer's own router reports every delivery without a receiver.
            ConnKind::JetStream if other_count == 0 => {}
            ConnKind::JetStream if has_only_routes && sent.receivers == other_count => {
                self.report_withheld(delivery, other_count + 1)
            }
            ConnKind::JetStream => {}
            _ if sent.receivers > 0 => {}
            ConnKind::Route if other_count == 0 => self.return_delivery(delivery),
            ConnKind::Route if has_only_routes => self.report_withheld(delivery, other_count + 1),
            // Another link may hide the interest of the real receiver.
            kind if kind.is_server() && other_count == 0 && sent.withheld == Withheld::FromReceiver => {
                self.return_delivery(delivery)
            }
            _ => {}
        }
    }

    /// Tells a consumer that one of the `servers` that have got its delivery has withheld it.
    fn report_withheld(&mut self, message: &Message<'_>, servers: u64) {
        let target = is_delivery(message.reply).then(|| HoldTarget::from_ack_subject(ack_subject(message.reply)));
        if let Some(HoldTarget { subject, seq, consumer_seq }) = target.flatten() {
            let is_local = message.from_kind == ConnKind::JetStream;
            let to = ConsumerAddress { account: message.account, subject, is_local };
            let destination = DestinationHash::of(message.subject);
            self.holds.notify(to, HoldMessage::Withheld { destination, seq, consumer_seq, servers });
        }
    }

    /// Returns a message that has reached nobody, if it is a consumer's delivery. The consumer's own router sees only
    /// this router's interest, and cannot tell that the client of an imported request is away, or what it may receive.
    #[cold]
    pub(super) fn return_delivery(&mut self, message: &Message<'_>) {
        if !is_delivery(message.reply) {
            return;
        }
        if let Some(HoldTarget { subject, seq, .. }) = HoldTarget::from_ack_subject(ack_subject(message.reply)) {
            let to = ConsumerAddress { account: message.account, subject, is_local: false };
            self.holds.notify(to, HoldMessage::Return { destination: DestinationHash::of(message.subject), seq });
        }
    }

    /// Reviews the holds after a local or remote subscription to `filter` is added or removed.
    #[inline]
    pub(super) fn review_holds(&mut self, account: u32, filter: &[u8], change: SubscriptionChange) {
        if self.holds.is_empty() {
            return;
        }
        self.holds.release_relieved(account, filter, change);
        for (exporter, remote) in self.accounts.exporter_subjects(account, filter) {
            self.holds.release_relieved(exporter, &remote, change);
        }
    }

    pub(super) fn tick_holds(&mut self, now_ns: u64) {
        self.holds.tick(&self.conns, now_ns);
        self.send_hold_notices(now_ns);
    }

    fn send_hold_notices(&mut self, now_ns: u64) {
        for HoldNotice { to, message } in self.holds.take_notices() {
            let (payload, mut tail) = (message.encode(), Vec::new());
            let empty = Message::empty(self.conns.internal_slot(), to.account, &to.subject, ConnKind::Internal);
            let message =
                Message { is_stream_output: true, echo: false, now_ns, ..empty }.with_body(None, &payload, &mut tail);
            if to.is_local {
                // Subscribers of a wildcard need not see what stays within the node.
                if let Some((link, account)) = self.jetstream.slot().zip(self.accounts.get(to.account)) {
                    self.conns.send(link, &[b"RMSG ", &*account.name, b" ", &to.subject, b" ", message.tail].concat());
                }
                continue;
            }
            // Like an ack, it reaches a consumer in another account through a service import.
            let matched = self.match_subject(to.account, &to.subject);
            self.deliver_with_imports(&message, matched);
            self.run_deferred();
        }
    }
}
