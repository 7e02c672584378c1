//! Returns to its consumer a delivery that has reached nobody (`docs/design/messages.md#returned-deliveries`).

use crate::connections::Conn;
use crate::engine::Engine;
use crate::protocol::hold::{DestinationHash, HoldMessage, HoldTarget};
use crate::protocol::server::RoutedMessage;
use crate::protocol::share::Share;
use crate::protocol::{ConnKind, GatewayReply, Message};
use crate::routing::holds::ConsumerAddress;
use crate::routing::{ack_subject, FanOut};
use crate::subjects::reserved::is_delivery;

/// What has become of the message that is being routed for another server or for the jetstream_node.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct RoutedShare {
    /// What neither a receiver nor another server has taken.
    left: Share,
    /// The account in which it was first routed as a delivery. It is `None` for any other message, or a refused one.
    account: Option<u32>,
    is_withheld: bool,
}

impl RoutedShare {
    /// Returns the state of a message from `conn`, whose mark says that it has the share `marked`.
    #[inline]
    pub fn arriving(conn: &Conn, marked: Option<Share>) -> Self {
        // Any other server may have given copies to further receivers without saying so.
        let is_known = conn.kind == ConnKind::JetStream || conn.returns_deliveries();
        let left = if is_known { marked.unwrap_or(Share::WHOLE) } else { Share::NONE };
        Self { left, ..Self::default() }
    }

    /// Returns the share that the copies of a message divide, if it is a delivery.
    #[inline]
    pub fn left_for(&self, message: &Message<'_>) -> Option<Share> {
        is_delivery(message.reply).then_some(self.left)
    }

    /// Notes the copies that were sent in an account.
    #[inline]
    pub fn on_sent(&mut self, account: u32, sent: &FanOut) {
        if let Some(left) = sent.share {
            self.left = left;
            self.account.get_or_insert(account);
            self.is_withheld |= sent.is_withheld;
        }
    }

    /// Notes that the delivery has a receiver, or is returned in another way.
    pub fn settle(&mut self) {
        self.left = Share::NONE;
    }
}

impl Engine {
    /// Ends the routing of a message, and reports the share of a delivery that nobody has taken.
    #[inline]
    pub(super) fn end_routing(&mut self, from: ConnKind, message: &RoutedMessage<'_>) {
        let RoutedShare { left, account, is_withheld } = std::mem::take(&mut self.share);
        let Some(account) = account.filter(|_| left != Share::NONE) else { return };
        let is_local = from == ConnKind::JetStream;
        // The consumer's own router reports every delivery without a receiver. A part is reported even if it was not
        // withheld here, because the other parts may have been.
        if left != Share::WHOLE || (is_withheld && !is_local) {
            self.report_share(message, account, is_local, left);
        }
    }

    #[cold]
    fn report_share(&mut self, delivery: &RoutedMessage<'_>, account: u32, is_local: bool, share: Share) {
        let reply = GatewayReply::parse(delivery.reply).map_or(delivery.reply, |routed| routed.reply);
        if let Some(HoldTarget { subject, seq, consumer_seq }) = HoldTarget::from_ack_subject(ack_subject(reply)) {
            let to = ConsumerAddress { account, subject, is_local };
            let destination = DestinationHash::of(delivery.subject);
            self.holds.notify(to, HoldMessage::Withheld { destination, seq, consumer_seq, share });
        }
    }

    /// Returns a response that has reached nobody, if it is a consumer's delivery. The consumer's own router sees only
    /// this router's interest, and cannot tell that the client of an imported request is away.
    #[cold]
    pub(super) fn return_delivery(&mut self, message: &Message<'_>) {
        if !is_delivery(message.reply) {
            return;
        }
        self.share.settle();
        if let Some(HoldTarget { subject, seq, .. }) = HoldTarget::from_ack_subject(ack_subject(message.reply)) {
            let to = ConsumerAddress { account: message.account, subject, is_local: false };
            self.holds.notify(to, HoldMessage::Return { destination: DestinationHash::of(message.subject), seq });
        }
    }
}
