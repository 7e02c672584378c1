//! Forwarding to an enrolled site, which sees the hub's reply subjects under a prefix and its own without one.

use crate::connections::Conn;
use crate::protocol::Message;
use crate::routing::ack_subject;
use crate::routing::dispatcher::Dispatcher;
use crate::subjects::reserved::{is_consumer_feedback, is_mqtt_store_request};
use crate::subjects::site::SiteSpace;
use crate::subjects::sublist::PeerTarget;

const VERB: &[u8] = b"LMSG ";

impl Dispatcher<'_> {
    /// Like `forward`, for a message that the site may get. Lets the site respond to it.
    #[inline(never)]
    pub(super) fn forward_to_site<'q>(
        &mut self,
        message: &Message<'_>,
        prefix: &[u8],
        peer: &PeerTarget,
        queues: impl Iterator<Item = &'q [u8]> + Clone,
    ) -> bool {
        let Some(name) = self.conns.get(peer.conn).map(Conn::site_name) else { return false };
        let own_reply = prefix.strip_prefix(VERB).and_then(|rest| name.strip_prefix(SiteSpace::Reply, rest));
        let restored = own_reply.map(|rest| [VERB, rest].concat());
        let prefix = restored.as_deref().unwrap_or(prefix);
        // The site parses ack and flow control subjects, so they must have no prefix, not even that of a gateway.
        let plain = message.strip_gateway_reply().filter(|plain| is_consumer_feedback(plain.reply));
        let message = plain.as_ref().unwrap_or(message);
        // A site could answer in place of the stream that an MQTT session waits for.
        if is_mqtt_store_request(message.subject, message.reply) {
            let mut tail = Vec::new();
            let copy = Message { reply: b"", ..*message }.with_body(message.header_bytes, message.body, &mut tail);
            return self.forward_frame::<true>(&copy, prefix, peer, queues);
        }
        let is_forwarded = if message.reply.is_empty() || is_consumer_feedback(message.reply) {
            self.forward_frame::<true>(message, prefix, peer, queues)
        } else {
            let (reply, mut tail) = (name.add_prefix(SiteSpace::Hub, message.reply), Vec::new());
            let request =
                Message { reply: &reply, ..*message }.with_body(message.header_bytes, message.body, &mut tail);
            self.forward_frame::<true>(&request, prefix, peer, queues)
        };
        if let Some(conn) = self.conns.get_mut(peer.conn).filter(|_| is_forwarded) {
            grant_response(conn, message);
        }
        is_forwarded
    }
}

fn grant_response(conn: &mut Conn, message: &Message<'_>) {
    if is_consumer_feedback(message.reply) {
        return conn.grant_reply(ack_subject(message.reply), message.now_ns);
    }
    // A response arrives under the prefix, so it needs a grant even if the site may publish to the subject itself.
    let responses = conn.admission.permissions.as_ref().and_then(|permissions| permissions.responses());
    if let Some(spec) = responses.filter(|_| !message.reply.is_empty()) {
        conn.reply_grants.get_or_insert_default().grant(message.reply, spec, message.now_ns as i64);
    }
}
