//! The per-message state of an MQTT session while it has a connection, and until its last writes have ended.
//!
//! Inputs only change state. [`Session::advance`] then sends whatever has become possible, so that the inputs of one
//! read share their requests.

mod changes;
mod host;
mod inbound;
mod outbound;
mod prepared;
mod probe;
mod record;
mod responses;
mod retained;
mod sharing;
mod store;
mod stream_copies;
mod subscriptions;
mod will;

use self::changes::Change;
pub(crate) use self::changes::SubscriptionLimits;
pub(crate) use self::host::{Branch, Destination, Host, Parts, Sent, Token};
use self::inbound::Inbound;
pub(crate) use self::inbound::{Message, WAITING_MAX};
use self::outbound::Outbound;
use self::prepared::{Prepared, Source};
use self::record::{read_state, Record};
use self::responses::{Request, Requests};
use self::retained::RetainedReads;
pub(crate) use self::store::{Failure, PubAck, MESSAGES_STREAM, RETAINED_STREAM, SESSIONS_STREAM};
pub(crate) use self::stream_copies::StreamCopies;
use self::subscriptions::Subscriptions;
use self::will::WillAttempt;
use crate::mqtt::codec::{AckKind, PacketError, Subscribe, SubscriptionOptions};
use crate::mqtt::endpoint::{Arrival, Outgoing, Receiver, Sid};
use crate::mqtt::headers::{parse_number, push_number, Block, Summary};
use crate::mqtt::topic::Filter;
use crate::mqtt::{Grant, MqttEvent, SessionStart, WillProgress};
use crate::subjects::reserved::MQTT_MESSAGES_PREFIX;

/// The in-flight record needs less than this for each message to the client.
const RECORD_BYTES_PER_MESSAGE: usize = 64;

/// One session.
#[derive(Default)]
pub(crate) struct Session {
    id: u64,
    record_bytes_max: usize,
    record: Record,
    inbound: Inbound,
    outbound: Outbound,
    subscriptions: Subscriptions,
    retained: RetainedReads,
    requests: Requests,
    /// A SUBSCRIBE or UNSUBSCRIBE, and whether the control plane has been told.
    change: Option<(Change, bool)>,
    is_closed: bool,
}

impl Session {
    /// Returns a session without a connection, which only publishes a will.
    pub fn for_will(id: u64) -> Self {
        Self { id, is_closed: true, ..Self::default() }
    }

    /// Continues the publication of a will. The user's streams have until `deadline_ns` to answer.
    pub fn publish_will(&mut self, qos: u8, message: Message, progress: WillProgress, deadline_ns: u64) {
        self.inbound.will = Some(Box::new(WillAttempt::new(progress, deadline_ns)));
        self.publish(qos, 1, Ok(message.identified_as_will(self.id)));
    }

    /// Notes that a will can never be published.
    pub fn drop_will(&mut self) {
        let done = WillProgress { is_published: true, is_stored: true, ..WillProgress::default() };
        self.inbound.will = Some(Box::new(WillAttempt::new(done, 0)));
    }

    pub fn take_will_progress(&mut self) -> Option<WillProgress> {
        self.inbound.will.take().map(|will| will.progress)
    }

    /// Sets the subjects of the client's earlier wills that a stream has yet to store.
    pub fn set_waiting_wills(&mut self, subjects: Vec<Vec<u8>>) {
        self.inbound.waiting_wills = subjects;
    }

    /// Restores the stored state. `receive_max` is the client's, and `payload_max` limits the in-flight record.
    pub fn start(
        &mut self,
        host: &mut impl Host,
        start: &SessionStart,
        receive_max: u16,
        payload_max: usize,
    ) -> Result<(), Failure> {
        (self.id, self.record_bytes_max) = (start.id, payload_max);
        self.record = Record::new(start.record_subject.as_bytes(), &start.record_headers);
        let recorded_max = if self.record.is_enabled() { payload_max / RECORD_BYTES_PER_MESSAGE } else { usize::MAX };
        self.outbound.set_window(recorded_max.min(receive_max.into()));
        for stored in &start.subscriptions {
            let filter = Filter::parse(stored.filter.as_bytes());
            let filter = filter.map_err(|error| Failure(format!("a stored subscription is invalid: {error}")))?;
            let receiver = Receiver::new(&filter, SubscriptionOptions(stored.options), stored.identifier);
            match stored.is_draining {
                true => self.subscriptions.insert_draining(filter, receiver, &stored.grant),
                false => self.subscriptions.insert(host, stored.filter.as_bytes(), filter, receiver, &stored.grant),
            }
        }
        let unreadable =
            |error: PacketError| Failure(format!("cannot read the stored messages in flight: {}", error.text));
        let Some(mut state) = read_state(&start.record, start.id).map_err(unreadable)? else { return Ok(()) };
        self.inbound.read_state(&mut state).map_err(unreadable)?;
        self.outbound.read_state(host, &mut state, &self.subscriptions, &mut self.retained).map_err(unreadable)
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn accepts_input(&self) -> bool {
        self.change.is_none() && !self.inbound.is_full()
    }

    /// Whether a new QoS 0 message must queue behind earlier messages.
    pub fn has_unpublished(&self) -> bool {
        !self.inbound.is_empty()
    }

    /// Whether the connection is closed and nothing is left to write.
    pub fn has_ended(&self) -> bool {
        self.is_closed && self.inbound.is_empty() && self.record.is_written()
    }

    pub fn exceeds_receive_maximum(&self, qos: u8, id: u16) -> bool {
        self.inbound.exceeds_receive_maximum(qos, id)
    }

    /// Queues a PUBLISH, or its refusal with a reason code.
    pub fn publish(&mut self, qos: u8, id: u16, message: Result<Message, u8>) {
        self.inbound.push((qos, id), message, self.id, &mut self.record);
    }

    /// Returns a reply subject below `inbox` for a request, if this session will receive its response topic.
    pub fn reply_subject(
        &mut self,
        host: &mut impl Host,
        inbox: &[u8],
        subject: &[u8],
        correlation: &[u8],
    ) -> Option<Vec<u8>> {
        self.subscriptions.find_receiver(host, subject)?;
        host.subscribe(Sid::Responses, &[inbox, b"*"].concat(), None);
        let mut reply = inbox.to_vec();
        push_number(
            &mut reply,
            self.requests.push(Request { subject: subject.into(), correlation: correlation.into() }) as u64,
        );
        Some(reply)
    }

    pub fn on_ack(&mut self, host: &mut impl Host, kind: AckKind, id: u16, code: u8) -> Result<(), PacketError> {
        if kind == AckKind::Release {
            self.inbound.release(id, &mut self.record);
            return Ok(());
        }
        self.outbound.on_ack(host, (kind, id, code), &mut self.record, &self.subscriptions)
    }

    pub fn subscribe(&mut self, host: &mut impl Host, packet: &Subscribe<'_>, limits: SubscriptionLimits) {
        self.change = Some((Change::subscribe(host, packet, limits, &self.subscriptions), false));
    }

    pub fn unsubscribe(&mut self, id: u16, filters: &[&[u8]]) {
        self.change = Some((Change::Unsubscribe(id, filters.iter().map(|&filter| filter.into()).collect()), false));
    }

    /// Completes SUBSCRIBE or UNSUBSCRIBE once the control plane has stored it.
    pub fn apply_change(&mut self, host: &mut impl Host, grants: &[Option<Grant>]) {
        if let Some((change, _)) = self.change.take() {
            change.apply(host, grants, &mut self.subscriptions, &mut self.retained);
            self.drain(host);
            if !self.retained.is_empty() {
                host.hold_live(true);
            }
        }
    }

    /// Tells the control plane which of the ended subscriptions no longer need their consumers.
    fn drain(&mut self, host: &mut impl Host) {
        let mut numbers = self.subscriptions.draining();
        numbers.retain(|&number| self.outbound.drain(host, number, &self.subscriptions));
        numbers.iter().for_each(|&number| self.subscriptions.forget_drained(host, number));
        if !numbers.is_empty() {
            host.emit(MqttEvent::SubscriptionsDrained { numbers });
        }
    }

    pub fn apply_permissions(&mut self, host: &mut impl Host) {
        self.subscriptions.apply_permissions(host);
    }

    /// Repeats what a change of stream leader may have lost.
    pub fn resynchronize(&mut self, host: &impl Host) {
        self.record.retry_now();
        self.inbound.retry_soon(host);
        self.outbound.retry_now();
        self.subscriptions.requeue_all(host);
    }

    /// Handles a response of JetStream.
    pub fn on_response(&mut self, host: &mut impl Host, token: Token, arrival: &Arrival) -> Result<(), Failure> {
        let (headers, payload) = arrival.parts();
        match token {
            Token::Retain(_) | Token::Store(_) | Token::Probe(_) => {
                self.inbound.on_response(host, token, PubAck::parse(payload, &host.store().domain))
            }
            Token::Stream(number, index, branch) => {
                self.inbound.on_stream_response(host, (number, index, branch), headers, payload)
            }
            Token::Record(version) => self.record.on_response(version, PubAck::parse(payload, &host.store().domain))?,
            _ if self.is_closed => {}
            Token::Requeue(number) => self.subscriptions.on_requeued(host, number, payload),
            Token::Ack(id, seq) => self.outbound.on_acked(host, id, Some(seq), &mut self.record),
            Token::Page(page) => {
                // A message without a payload is a delete marker.
                if let Some((retained, subject)) =
                    self.retained.on_response(page, headers)?.filter(|_| !payload.is_empty())
                {
                    self.queue(host, Source::Retained(retained), Parts { subject, headers, payload });
                }
            }
        }
        Ok(())
    }

    /// Handles a consumer's delivery.
    pub fn on_delivery(&mut self, host: &mut impl Host, number: u32, arrival: &Arrival) {
        let (headers, payload) = arrival.parts();
        let has_room = !self.is_closed && self.outbound.queued_bytes() < host.backlog_bytes_max();
        let Some(subject) = arrival.subject.strip_prefix(MQTT_MESSAGES_PREFIX) else { return };
        let Some((delivery, count)) = self.subscriptions.receive(host, number, &arrival.reply, has_room) else {
            return;
        };
        if self.outbound.admits(host, (delivery, count > 1), &self.subscriptions)
            && !self.queue(host, Source::Consumer(delivery), Parts { subject, headers, payload })
        {
            self.subscriptions.decline(host, delivery, subject, count);
        }
    }

    /// Queues a delivery or a retained message. Returns false if it is not for this client.
    fn queue(&mut self, host: &mut impl Host, source: Source, message: Parts<'_>) -> bool {
        let subscription = self.subscriptions.get(source.number()).filter(|found| found.accepts(host, message.subject));
        let Some(subscription) = subscription else { return false };
        let (Receiver { options, identifier, .. }, delivery) = (subscription.receiver, source.delivery());
        let summary = Summary::parse(message.headers);
        let is_own = delivery.is_some() && options.no_local() && summary.session == Some(self.id);
        let is_resent = match source {
            Source::Retained(retained) => retained.resent_id.is_some(),
            _ => delivery.is_some_and(|delivery| self.outbound.is_in_flight(delivery)),
        };
        if (is_own || subscription.is_draining()) && !is_resent {
            return false;
        }
        let (response_topic, wall_ms) = (summary.response_topic(), host.wall_ms(summary.time_ms.unwrap_or(0)));
        let outgoing = Outgoing {
            subject: message.subject,
            headers: message.headers,
            summary: &summary,
            payload_bytes: message.payload.len(),
            response_topic: response_topic.as_deref(),
            qos: summary.qos.max(delivery.is_some().into()).min(options.qos()).max(is_resent.into()),
            retain: delivery.is_none() || (summary.retain && options.retain_as_published()),
            identifier,
            wall_ms: Some(wall_ms),
        };
        let Some((packet, id_at)) = encode(host, &outgoing, message.payload) else { return false };
        response_topic.iter().for_each(|topic| host.grant_response(topic));
        let (qos, payload_bytes) = (outgoing.qos, outgoing.payload_bytes);
        let left_ns = summary.expires_ms().map(|at_ms| at_ms.saturating_sub(wall_ms).saturating_mul(1_000_000));
        let expires_ns = left_ns.map(|left_ns| host.now_ns().saturating_add(left_ns));
        let is_shared = self.subscriptions.is_shared(source.number());
        self.outbound.push(host, Prepared { source, qos, packet, id_at, payload_bytes, expires_ns }, is_shared);
        true
    }

    /// Delivers a NATS client's response on the response topic of its request.
    pub fn on_nats_response(&mut self, host: &mut impl Host, arrival: &Arrival) {
        let number = arrival.subject.rsplit(|&byte| byte == b'.').next().and_then(parse_number);
        let Some(request) = number.and_then(|number| self.requests.get(number)) else {
            return host.report_drop("a response to a request that is no longer remembered");
        };
        let Some(receiver) = self.subscriptions.find_receiver(host, &request.subject) else { return };
        let (headers, payload) = arrival.parts();
        let outgoing = Outgoing {
            subject: &request.subject,
            headers: &Block::response(headers, &request.correlation).finish(),
            summary: &Summary::default(),
            payload_bytes: payload.len(),
            response_topic: None,
            qos: 0,
            retain: false,
            identifier: receiver.identifier,
            wall_ms: None,
        };
        if let Some((packet, _)) = encode(host, &outgoing, payload) {
            host.send_message(&packet, payload.len());
        }
    }

    pub fn advance(&mut self, host: &mut impl Host) -> Result<(), Failure> {
        // A read that waits for the client's acks does not count, because those may be queued behind its publishes.
        let is_reading = !self.is_closed && !self.retained.is_empty() && !self.outbound.has_retained();
        self.inbound.advance(host, &mut self.record, is_reading)?;
        if !self.is_closed {
            self.advance_delivery(host)?;
        }
        self.record.advance(host, (self.id, self.record_bytes_max), |out| {
            self.inbound.push_state(out);
            self.outbound.push_state(out);
        })
    }

    fn advance_delivery(&mut self, host: &mut impl Host) -> Result<(), Failure> {
        self.outbound.advance(host, &mut self.record, &mut self.subscriptions, !self.retained.is_empty());
        self.drain(host);
        // A subscription finds the retained messages that its own client sent before it.
        if let Some((change, is_reported @ false)) = self.change.as_mut().filter(|_| self.inbound.is_empty()) {
            *is_reported = true;
            host.emit(change.event());
        }
        self.retained.advance(host, !self.outbound.has_retained())?;
        let has_sent_retained = self.retained.is_empty() && !self.outbound.has_retained();
        if has_sent_retained {
            host.hold_live(false);
        }
        let has_room = has_sent_retained && self.outbound.queued_bytes() < host.backlog_bytes_max() / 2;
        self.subscriptions.advance(host, has_room)
    }

    /// Notes that the connection has closed.
    pub fn close(&mut self, host: &mut impl Host) {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.drain(host);
            self.outbound.close(host, &mut self.record, &self.subscriptions);
        }
    }

    /// Gives up all writes after a failure.
    pub fn abandon(&mut self, host: &mut impl Host) {
        self.inbound.abandon(host);
        self.record = Record::default();
    }
}

/// Returns a whole PUBLISH packet and the offset of its identifier, or logs why the client cannot receive it.
fn encode(host: &mut impl Host, message: &Outgoing<'_>, payload: &[u8]) -> Option<(Vec<u8>, usize)> {
    let mut buffer = Vec::with_capacity(message.subject.len() + 32);
    let head = host.format().encode(message, &mut buffer).map_err(|what| host.report_drop(what)).ok()?;
    Some(([head.bytes, payload].concat(), head.id_at))
}
