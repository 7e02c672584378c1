//! Turns a PUBLISH, or a NATS message that asks for a QoS, into a stored and a live message.

use super::nats_publishers::QosMessage;
use super::Entry;
use crate::connections::is_reserved_reply;
use crate::engine::rights::{needs_rights_check, Headers, Verdict};
use crate::engine::Engine;
use crate::mqtt::codec::properties::{CORRELATION_DATA, RESPONSE_TOPIC, TOPIC_ALIAS};
use crate::mqtt::codec::{reason, PacketError, Publish, Version};
use crate::mqtt::headers::{Block, PLAIN};
use crate::mqtt::session::{Message, Parts};
use crate::mqtt::topic::{self, push_subject};
use crate::mqtt::MqttSettings;
use crate::protocol::client;
use crate::protocol::errors::{self, CloseReason};
use crate::protocol::publisher_header::restamp;
use crate::settings::Settings;
use crate::subjects::reserved::{is_api, MQTT_MESSAGES_PREFIX};
use crate::subjects::subject;

pub(super) fn too_large() -> PacketError {
    PacketError { code: reason::PACKET_TOO_LARGE, text: "the message and its headers exceed max_payload" }
}

/// Validates a message. Appends its subject to `subject`, and returns that of its response topic.
#[inline]
pub(super) fn check_message(
    publish: &Publish<'_>,
    mqtt: &MqttSettings,
    settings: &Settings,
    subject: &mut Vec<u8>,
) -> Result<Vec<u8>, PacketError> {
    if publish.qos == 2 && mqtt.reject_qos2_publish {
        return Err(PacketError { code: reason::QOS_NOT_SUPPORTED, text: "QoS 2 is disabled" });
    }
    let invalid = |text| PacketError { code: reason::TOPIC_NAME_INVALID, text };
    push_subject(publish.topic, subject).map_err(|text| match text {
        topic::EMPTY => PacketError::protocol(text),
        topic::MISPLACED_WILDCARD => PacketError::malformed(text),
        _ => invalid(text),
    })?;
    let mut reply = Vec::new();
    if let Some(topic) =
        Some(publish.properties).filter(|list| !list.is_empty()).and_then(|list| list.bytes(RESPONSE_TOPIC))
    {
        if push_subject(topic, &mut reply).is_err() || is_reserved_reply(&reply) {
            return Err(PacketError::protocol("the response topic is invalid"));
        }
    }
    match subject.len() + reply.len() <= settings.control_line_max {
        true => Ok(reply),
        false => Err(invalid("the topic exceeds max_control_line")),
    }
}

impl Engine {
    #[inline]
    pub(super) fn handle_mqtt_publish(
        &mut self,
        slot: u32,
        cid: u64,
        publish: &Publish<'_>,
        now_ns: u64,
    ) -> Result<(), PacketError> {
        let alias = Some(publish.properties).filter(|list| !list.is_empty()).and_then(|list| list.number(TOPIC_ALIAS));
        let endpoint = alias.and_then(|_| self.conns.get_mut(slot)?.mqtt.as_mut());
        let topic =
            alias.zip(endpoint).map(|(alias, endpoint)| endpoint.resolve_alias(alias, publish.topic)).transpose()?;
        let publish = &Publish { topic: topic.as_deref().unwrap_or(publish.topic), ..*publish };
        let mut subject = std::mem::take(&mut self.mqtt.subject);
        subject.clear();
        let reply = check_message(publish, &self.mqtt.settings, self.conns.settings(), &mut subject)?;
        let Some(conn) = self.conns.get(slot) else { return Ok(()) };
        if let Some(count) = self.mqtt.totals.received.get_mut(usize::from(publish.qos)) {
            *count += 1;
        }
        let is_queued =
            publish.qos > 0 || publish.retain || conn.mqtt.as_ref().is_some_and(|endpoint| endpoint.has_unpublished);
        let outcome = match is_queued {
            true => self.queue_mqtt_publish(slot, cid, publish, (subject.clone(), reply), now_ns),
            false if publish.properties.is_empty() => self.publish_live(
                slot,
                Parts { subject: &subject, headers: PLAIN, payload: publish.payload },
                b"",
                now_ns,
            ),
            false if !self.check_response_topic(slot, &subject, &reply, now_ns) => Ok(()),
            false => {
                let (headers, reply) = self.live_headers(cid, publish, &subject, reply, now_ns);
                self.publish_live(
                    slot,
                    Parts { subject: &subject, headers: &headers, payload: publish.payload },
                    &reply,
                    now_ns,
                )
            }
        };
        self.mqtt.subject = subject;
        outcome
    }

    /// Checks a response topic before the session starts to relay responses to it.
    fn check_response_topic(&mut self, slot: u32, subject: &[u8], response: &[u8], now_ns: u64) -> bool {
        response.is_empty() || self.check_mqtt_rights(slot, Parts { subject, ..Parts::default() }, response, now_ns)
    }

    /// Checks the subjects that a message names. Its own subject is not yet mapped.
    pub(super) fn check_mqtt_rights(&mut self, slot: u32, message: Parts<'_>, response: &[u8], now_ns: u64) -> bool {
        let Some(conn) = self.conns.get(slot) else { return false };
        let account_id = conn.admission.account;
        let Some(account) = self.accounts.get(account_id) else { return false };
        !needs_rights_check(conn, account, true)
            || self.judge_rights(slot, account_id, message, response, Headers::Fixed, now_ns) == Verdict::Allowed
    }

    /// Like `check_mqtt_rights`, for a message that the session publishes later.
    pub(super) fn check_queued_rights(
        &mut self,
        slot: u32,
        publish: &Publish<'_>,
        subject: &[u8],
        response: &[u8],
        now_ns: u64,
    ) -> bool {
        let headers = if publish.properties.is_empty() { Vec::new() } else { Block::live(publish, subject).finish() };
        self.check_mqtt_rights(slot, Parts { subject, headers: &headers, payload: publish.payload }, response, now_ns)
    }

    /// Publishes a QoS 0 message as a NATS client would.
    #[inline]
    fn publish_live(&mut self, slot: u32, message: Parts<'_>, reply: &[u8], now_ns: u64) -> Result<(), PacketError> {
        let bytes = (message.headers.len() + message.payload.len()) as u64;
        if self.conns.get(slot).is_some_and(|conn| bytes > conn.admission.payload_max) {
            return Err(too_large());
        }
        self.with_frame(message, reply, |engine, frame| engine.publish(slot, frame, &[], now_ns));
        Ok(())
    }

    /// Returns the headers and the reply subject of the live copy. `response` is the subject of the response topic.
    fn live_headers(
        &mut self,
        cid: u64,
        publish: &Publish<'_>,
        subject: &[u8],
        response: Vec<u8>,
        now_ns: u64,
    ) -> (Vec<u8>, Vec<u8>) {
        let (mut block, mut reply) = (Block::live(publish, subject), None);
        if let Some((topic, correlation)) =
            publish.properties.bytes(RESPONSE_TOPIC).zip(publish.properties.bytes(CORRELATION_DATA))
        {
            let inbox = format!("_INBOX.{}-{cid}.", self.mqtt.settings.router_id);
            self.with_session(cid, now_ns, |session, host| {
                reply = session.reply_subject(host, inbox.as_bytes(), &response, correlation)
            });
            if reply.is_some() {
                block.response_topic(topic);
            }
        }
        (block.finish(), reply.unwrap_or(response))
    }

    /// Maps and checks a message that must wait for JetStream, and passes it to the session.
    fn queue_mqtt_publish(
        &mut self,
        slot: u32,
        cid: u64,
        publish: &Publish<'_>,
        (subject, response): (Vec<u8>, Vec<u8>),
        now_ns: u64,
    ) -> Result<(), PacketError> {
        let Some(conn) = self.conns.get_mut(slot) else { return Ok(()) };
        let (account, payload_max, version) = (conn.admission.account, conn.admission.payload_max, conn.mqtt_version());
        let may_refuse_echo = conn.mqtt.as_ref().is_some_and(|endpoint| endpoint.may_refuse_echo());
        let bytes = publish.payload.len() as u64;
        for traffic in
            std::iter::once(&mut conn.traffic).chain(self.accounts.get_mut(account).map(|account| &mut account.traffic))
        {
            traffic.in_msgs += 1;
            traffic.in_bytes += bytes;
        }
        self.conns.count_received(1, bytes);
        let has_rights = self.check_queued_rights(slot, publish, &subject, &response, now_ns);
        let message = match self.accounts.map_subject(&mut self.rng, account, subject) {
            _ if !has_rights => Err(reason::NOT_AUTHORIZED),
            None => Err(reason::SUCCESS),
            Some(subject) if !self.conns.check_publish(slot, &subject, now_ns) => Err(reason::NOT_AUTHORIZED),
            Some(subject) => {
                let (headers, reply) = self.live_headers(cid, publish, &subject, response, now_ns);
                let session = self.mqtt.sessions.get(&cid).filter(|_| may_refuse_echo).map(|entry| entry.session.id());
                let live = Parts { subject: &subject, headers: &headers, payload: publish.payload };
                Ok(Message::new(publish, live, &reply, session, self.mqtt.clock.now_ms(now_ns)))
            }
        };
        if message.as_ref().is_ok_and(|message| message.bytes() as u64 > payload_max) {
            return Err(too_large());
        }
        let is_over_quota = |entry: &Entry| entry.session.exceeds_receive_maximum(publish.qos, publish.id);
        if version == Some(Version::V5) && self.mqtt.sessions.get(&cid).is_some_and(|entry| is_over_quota(entry)) {
            let text = "the client has more unacknowledged messages than the server's Receive Maximum";
            return Err(PacketError { code: reason::RECEIVE_MAXIMUM_EXCEEDED, text });
        }
        let message = message.map(|message| message.restamped(self.stamp_of(slot)));
        self.with_session(cid, now_ns, |session, _| session.publish(publish.qos, publish.id, message));
        Ok(())
    }

    /// Publishes a NATS client's message as an MQTT client's with this QoS. Its reply subject gets the PubAck of
    /// `$MQTT_msgs`, or the refusal of one of the user's streams.
    #[cold]
    pub(in crate::engine) fn publish_with_qos(
        &mut self,
        slot: u32,
        message: &client::Publish<'_>,
        qos: u8,
        now_ns: u64,
    ) {
        let Some(conn) = self.conns.get(slot) else { return };
        let (account, payload_max, is_verbose) =
            (conn.admission.account, conn.admission.payload_max, conn.admission.options.verbose);
        let subject = self.accounts.map_subject(&mut self.rng, account, message.subject.to_vec()).unwrap_or_default();
        if !self.conns.check_publish(slot, &subject, now_ns) {
            return;
        }
        let (headers, payload) = message.body.split_at(message.header_bytes.unwrap_or(0));
        let [mut stored, mut live] = Block::copies_of(headers, qos, &subject, self.mqtt.clock.now_ms(now_ns));
        if (stored.len().max(live.len()) + payload.len()) as u64 > payload_max {
            let (reason, error) = (CloseReason::MaximumMessagePayloadExceeded, errors::MAXIMUM_PAYLOAD_VIOLATION);
            return self.close_now(slot, reason, Some(error), too_large().text);
        }
        [&mut stored, &mut live].into_iter().for_each(|block| restamp(block, self.stamp_of(slot)));
        if is_verbose {
            self.conns.send(slot, b"+OK\r\n");
        }
        if subject::has_no_empty_token(&subject) {
            let stored = Parts { subject: &[MQTT_MESSAGES_PREFIX, &subject].concat(), headers: &stored, payload };
            let live = Parts { subject: &subject, headers: &live, payload };
            self.publish_qos_copies(slot, QosMessage { live, stored, reply: message.reply }, now_ns);
        }
    }

    pub(super) fn will_message(&self, will: &Publish<'_>, subject: &[u8], reply: &[u8], now_ns: u64) -> Message {
        let live = Parts { subject, headers: &Block::live(will, subject).finish(), payload: will.payload };
        Message::new(will, live, reply, None, self.mqtt.clock.now_ms(now_ns)).into_will()
    }

    /// Publishes from an account's store connection. Only API requests are mapped, for the sake of domains.
    pub(super) fn publish_from_store(&mut self, slot: u32, message: Parts<'_>, reply: &[u8], now_ns: u64) -> u64 {
        let account = self.conns.get(slot).filter(|_| is_api(message.subject)).map(|conn| conn.admission.account);
        let mapped =
            account.and_then(|account| self.accounts.map_subject(&mut self.rng, account, message.subject.to_vec()));
        self.publish_parts(
            slot,
            Parts { subject: mapped.as_deref().unwrap_or(message.subject), ..message },
            reply,
            now_ns,
        )
    }

    /// Delivers a message without mappings or permission checks. Returns the number of receivers.
    pub(super) fn publish_parts(&mut self, slot: u32, message: Parts<'_>, reply: &[u8], now_ns: u64) -> u64 {
        let Some(conn) = self.conns.get(slot) else { return 0 };
        let account = conn.admission.account;
        let across_gateway = conn.gateway_replies.as_ref().and_then(|replies| replies.find(message.subject, now_ns));
        let across_gateway = across_gateway.map(<[u8]>::to_vec);
        let subject = across_gateway.as_deref().unwrap_or(message.subject);
        self.with_frame(message, reply, |engine, frame| {
            if engine.services.responses.is_reply(account, subject) {
                engine.publish_service_response(slot, frame, subject, now_ns);
                return 1;
            }
            let matched = engine.match_subject(account, subject);
            engine.deliver_to(slot, frame, subject, matched, &[], now_ns)
        })
    }
}
