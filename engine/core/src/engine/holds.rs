//! Tells consumers which of their destinations are behind a blocked link (`docs/design/messages.md#holds`).

use crate::engine::Engine;
use crate::protocol::hold::{DestinationHash, HoldTarget};
use crate::protocol::server::RoutedMessage;
use crate::protocol::{ConnKind, Message};
use crate::routing::ack_subject;
use crate::routing::holds::{ConsumerAddress, HoldNotice, SubscriptionChange};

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
