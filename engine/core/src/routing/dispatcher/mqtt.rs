//! Delivery to MQTT connections. Live messages are encoded here as QoS 0. Everything else is queued for a session.

use crate::connections::Conn;
use crate::monitoring::Direction;
use crate::mqtt::codec::Version;
use crate::mqtt::endpoint::{Arrival, Outgoing, Sid};
use crate::mqtt::headers::Summary;
use crate::mqtt::topic::{hides, push_subject, push_topic};
use crate::protocol::errors::CloseReason;
use crate::protocol::{ConnKind, Message};
use crate::routing::consumer_delivery::ConsumerDelivery;
use crate::routing::dispatcher::{
    annotated, apply_backlog_limits, delivered_subject, is_denied, is_nearly_full, Dispatcher,
};
use crate::subjects::reserved::{is_delivery, MQTT_MESSAGES_PREFIX};
use crate::subjects::sublist::{MatchResult, Target};

impl Dispatcher<'_> {
    /// Like `deliver`, for an MQTT connection or the store connection of an account.
    pub(super) fn deliver_mqtt(&mut self, message: &Message<'_>, matched: &MatchResult, target: &Target) -> bool {
        let Some((conn, sub)) = self.conns.get(target.conn).zip(self.subs.get(target.sub)) else { return false };
        let (sid, subject) = (Sid::parse(&sub.sid), delivered_subject(matched, target, sub));
        let delivery = ConsumerDelivery::from_message(message);
        let (reply, subject) = match (sid, &delivery) {
            (Sid::Live(number) | Sid::Parent(number), _) => return self.deliver_live(message, matched, target, number),
            _ if self.tracing.as_ref().is_some_and(|tracing| tracing.trace_only) => return false,
            (Sid::Control(_), _) => {
                self.deliver_internal(message, matched, target);
                return true;
            }
            (Sid::Consumer(_), Some(delivery)) if self.is_for_other_member(matched, target, delivery.subject) => {
                return false
            }
            (Sid::Consumer(_), Some(delivery)) => (delivery.reply, delivery.subject),
            (Sid::Responses | Sid::Store | Sid::Publishers, None) => (&[][..], subject),
            _ => return false,
        };
        self.output.push_mqtt_arrival(Arrival {
            cid: conn.admission.cid,
            account: sub.account,
            sid,
            reply: reply.into(),
            subject: subject.into(),
            header_bytes: message.header_bytes.unwrap_or(0),
            body: message.body.into(),
        });
        self.subs.get_mut(target.sub).into_iter().for_each(|sub| sub.delivered += 1);
        true
    }

    /// Whether this member of a shared subscription may not read a stored message, and another one on this router may.
    fn is_for_other_member(&self, matched: &MatchResult, target: &Target, stored_subject: &[u8]) -> bool {
        let Some(name) = self.subs.get(target.sub).and_then(|sub| sub.queue.as_deref()) else { return false };
        let Some(subject) = stored_subject.strip_prefix(MQTT_MESSAGES_PREFIX) else { return false };
        let may_read = |member: &Target| {
            let Some(conn) = self.conns.get(member.conn) else { return false };
            let permissions = conn.admission.permissions.as_ref();
            conn.closing.is_none() && permissions.is_none_or(|permissions| !permissions.denies_delivery(subject, None))
        };
        if may_read(target) {
            return false;
        }
        let group = matched.queues.iter().find(|queue| *queue.name == *name);
        group.is_some_and(|queue| queue.members.iter().any(may_read))
    }

    #[inline]
    fn deliver_live(&mut self, message: &Message<'_>, matched: &MatchResult, target: &Target, number: u32) -> bool {
        let Some((conn, sub)) = self.conns.get_mut(target.conn).zip(self.subs.get_mut(target.sub)) else {
            return false;
        };
        let Some(endpoint) = conn.mqtt.as_deref() else { return false };
        let Some(&receiver) = endpoint.receivers.get(&number) else { return false };
        let (format, subject) = (endpoint.format, delivered_subject(matched, target, sub));
        if hides(&sub.subject, subject) || !receiver.literals.match_subject(subject) {
            return false;
        }
        // As in nats-server, an MQTT client cannot be the subscriber of a push consumer.
        if is_delivery(message.reply) {
            return false;
        }
        if sub.filtered && is_denied(conn, sub, subject) {
            return self.skip(message, matched, target, annotated::SUBSCRIPTION_DENIES);
        }
        if receiver.options.no_local() && target.conn == message.from {
            return self.skip(message, matched, target, annotated::NO_ECHO);
        }
        if let Some(tracing) = &mut *self.tracing {
            tracing.record_egress(conn, sub, message.subject, subject, "");
            if tracing.trace_only {
                return true;
            }
        }
        let (headers, payload) = message.parts();
        let summary = Summary::parse(headers);
        if receiver.options.qos() > 0 && sub.account == message.account && summary.is_stored_as(subject) {
            return true;
        }
        let is_slow = self.settings.no_stall && is_nearly_full(conn.pending(), self.settings.pending_max);
        if is_slow && message.from_kind == ConnKind::Client {
            return false;
        }
        let has_reply = !message.reply.is_empty() && format.version == Version::V5;
        let response_topic = has_reply.then(|| accept_request(conn, message, &summary)).flatten();
        let outgoing = Outgoing {
            subject,
            headers,
            summary: &summary,
            payload_bytes: payload.len(),
            response_topic: response_topic.as_deref(),
            qos: 0,
            retain: summary.retain && receiver.options.retain_as_published(),
            identifier: receiver.identifier,
            wall_ms: None,
        };
        let head = match format.encode(&outgoing, self.line) {
            Ok(head) => head.bytes,
            Err(what) => {
                self.output.record_drop(self.events, message, conn.admission.cid, what);
                return false;
            }
        };
        sub.delivered += 1;
        conn.traffic.out_msgs += 1;
        conn.traffic.out_bytes += payload.len() as u64;
        self.outcome.out_msgs += 1;
        self.outcome.out_bytes += payload.len() as u64;
        if self.settings.trace {
            self.events.push(conn.packet_trace(Direction::Out, head));
        }
        if let Some(held) = conn.mqtt.as_mut().and_then(|endpoint| endpoint.held.as_mut()) {
            held.extend_from_slice(head);
            held.extend_from_slice(payload);
            if held.len() > self.settings.pending_max {
                self.output.close_later(target.conn, CloseReason::SlowConsumerPendingBytes);
            }
            self.output.stall_if(!self.settings.no_stall && is_nearly_full(held.len(), self.settings.pending_max));
            return true;
        }
        self.output.ensure_buffer(&mut conn.out);
        conn.out.push(head);
        conn.out.push(payload);
        self.output.add_unflushed(head.len() + payload.len());
        self.output.mark_dirty(conn, target.conn);
        apply_backlog_limits(self.output, self.settings, conn, target.conn);
        true
    }
}

/// Returns the response topic of a request, and lets the connection respond to it.
#[cold]
fn accept_request(conn: &mut Conn, message: &Message<'_>, summary: &Summary<'_>) -> Option<Vec<u8>> {
    // The requester's own response topic means nothing in an account that exports a service to it.
    let named = summary.response_topic().filter(|_| !message.reply.starts_with(b"_R_."));
    let (mut topic, mut subject) = (Vec::new(), Vec::new());
    let topic = named.or_else(|| push_topic(message.reply, &mut topic).then_some(topic))?;
    push_subject(&topic, &mut subject).ok()?;
    conn.remember_gateway_reply(message);
    conn.grant_reply(&subject, message.now_ns);
    Some(topic)
}
