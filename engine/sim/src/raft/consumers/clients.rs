//! A publisher, a reader and one worker per consumer. Their connections delay and lose messages.

use std::collections::BTreeMap;

use natsfleet_streams::entry::InboundMessage;
use natsfleet_streams::stream::{InboundKind, OutgoingMessage};
use serde_json::{json, Value};

use super::cluster::ConsumerOutcome;
use super::history::History;
use super::scenario::{payload_of, subject_of, Scenario, MS};
use crate::rng::SimRng;

/// A client's message to the stream. The reply subject says what its answers refer to.
#[derive(Debug, Clone)]
pub struct Request {
    pub kind: InboundKind,
    subject: String,
    reply: String,
    payload: Vec<u8>,
}

impl Request {
    /// Asks for the message at a sequence that has a PubAck.
    pub fn get(seq: u64) -> Self {
        let payload = json!({"seq": seq}).to_string().into_bytes();
        Self {
            kind: InboundKind::DirectGet,
            subject: "$JS.API.DIRECT.GET.S".into(),
            reply: format!("get.{seq}"),
            payload,
        }
    }

    pub fn message(&self) -> InboundMessage<'_> {
        let (subject, reply) = (self.subject.as_bytes(), self.reply.as_bytes());
        InboundMessage { subject, reply, payload: &self.payload, ..InboundMessage::default() }
    }
}

/// All clients of a run.
#[derive(Debug)]
pub struct Clients {
    rng: SimRng,
    names: Vec<String>,
    /// Requests by arrival time and serial number.
    in_flight: BTreeMap<(u64, u64), Request>,
    sent: u64,
    published: u64,
    /// The share of requests and deliveries that is lost, in percent.
    lost: usize,
    /// Nothing more is published, and the workers ack every message.
    is_draining: bool,
    /// Gets that returned a message or "not found".
    pub answered_gets: usize,
    pub history: History,
    pub outcome: ConsumerOutcome,
}

fn number_at(subject: &str, token: usize) -> Result<u64, String> {
    let number = subject.split('.').nth(token).and_then(|token| token.parse().ok());
    number.ok_or_else(|| format!("the subject {subject} is malformed"))
}

impl Clients {
    pub fn new(scenario: &Scenario, mut rng: SimRng) -> Self {
        Self {
            names: scenario.consumers.iter().map(|spec| spec.name.clone()).collect(),
            in_flight: BTreeMap::new(),
            sent: 0,
            published: 0,
            lost: rng.below(3) * 3,
            is_draining: false,
            answered_gets: 0,
            history: History::new(scenario.clone()),
            outcome: ConsumerOutcome::default(),
            rng,
        }
    }

    pub fn drain(&mut self) {
        (self.is_draining, self.lost) = (true, 0);
    }

    fn send(&mut self, request: Request, at_ns: u64) {
        self.sent += 1;
        if !self.rng.percent(self.lost) {
            self.in_flight.insert((at_ns + self.rng.below(10) as u64 * MS, self.sent), request);
        }
    }

    /// Takes the next request that has reached the cluster.
    pub fn take_arrived(&mut self, now_ns: u64) -> Option<Request> {
        self.in_flight.first_entry().filter(|first| first.key().0 <= now_ns).map(|first| first.remove())
    }

    /// Randomly publishes, gets and pulls.
    pub fn generate_load(&mut self, now_ns: u64) {
        if !self.is_draining && self.rng.percent(20) {
            self.published += 1;
            let number = self.published;
            let (subject, reply, payload) = (subject_of(number), format!("published.{number}"), payload_of(number));
            self.send(Request { kind: InboundKind::Publish, subject, reply, payload }, now_ns);
        }
        let seq = self.rng.between(0, self.history.last_published() as usize) as u64;
        if self.history.is_published(seq) && self.rng.percent(20) {
            self.send(Request::get(seq), now_ns);
        }
        for consumer in 0..self.names.len() {
            if self.rng.percent(if self.is_draining { 30 } else { 8 }) {
                self.pull(consumer, now_ns);
            }
        }
    }

    fn pull(&mut self, consumer: usize, now_ns: u64) {
        let batch = self.rng.between(1, 12);
        let body = match self.rng.below(4) {
            0 => json!({"batch": batch, "no_wait": true}),
            _ => json!({"batch": batch, "expires": self.rng.between(50, 3000) as u64 * MS}),
        };
        let request = Request {
            kind: InboundKind::Pull,
            subject: format!("$JS.API.CONSUMER.MSG.NEXT.S.{}", self.names[consumer]),
            reply: format!("worker.{consumer}.{}", self.sent),
            payload: body.to_string().into_bytes(),
        };
        self.send(request, now_ns);
    }

    /// Checks a message that a node has sent in `term`, and reacts to it.
    pub fn receive(&mut self, message: &OutgoingMessage<'_>, term: u64, now_ns: u64) -> Result<(), String> {
        let subject = String::from_utf8_lossy(message.subject);
        match subject.split('.').next() {
            _ if message.is_probe => Ok(()),
            Some("published") => self.receive_pub_ack(number_at(&subject, 1)?, message.payload),
            Some("get") => self.receive_get(number_at(&subject, 1)?, message),
            // A status ends a pull request.
            Some("worker") if message.reply.is_empty() => Ok(()),
            Some("worker") => self.receive_delivery(number_at(&subject, 1)? as usize, message, term, now_ns),
            Some("acked") => {
                self.outcome.confirmed_acks += 1;
                self.history.on_ack_confirmed(number_at(&subject, 1)? as usize, number_at(&subject, 2)?, term);
                Ok(())
            }
            _ => Err(format!("sent a message to {subject}, where no client listens")),
        }
    }

    fn receive_pub_ack(&mut self, number: u64, payload: &[u8]) -> Result<(), String> {
        let ack: Value = serde_json::from_slice(payload).map_err(|error| format!("a PubAck is malformed: {error}"))?;
        let Some(seq) = ack["seq"].as_u64().filter(|_| ack["error"].is_null()) else { return Ok(()) };
        self.outcome.published += 1;
        self.history.on_pub_ack(seq, number)
    }

    fn receive_get(&mut self, seq: u64, answer: &OutgoingMessage<'_>) -> Result<(), String> {
        if answer.headers.starts_with(b"NATS/1.0 5") {
            self.outcome.failed_gets += 1;
            return Ok(());
        }
        self.answered_gets += 1;
        if answer.headers.starts_with(b"NATS/1.0 404") {
            return self.history.check_not_found(seq);
        }
        self.outcome.gets += 1;
        self.history.check_message(seq, answer.payload).map(drop)
    }

    fn receive_delivery(
        &mut self,
        consumer: usize,
        delivery: &OutgoingMessage<'_>,
        term: u64,
        now_ns: u64,
    ) -> Result<(), String> {
        let reply = String::from_utf8_lossy(delivery.reply);
        let subject = reply.split('@').next().unwrap_or_default().to_string();
        let seq = number_at(&subject, 5)?;
        let is_redelivery = self.history.on_delivery(consumer, seq, delivery.payload, term)?;
        self.outcome.deliveries += 1;
        self.outcome.redeliveries += usize::from(is_redelivery);
        if self.rng.percent(self.lost) {
            return Ok(());
        }
        let (payload, reply) = match if self.is_draining { 0 } else { self.rng.below(20) } {
            0..=10 => ("+ACK", format!("acked.{consumer}.{seq}")),
            11 | 12 => ("+ACK", String::new()),
            13 => ("+TERM", format!("acked.{consumer}.{seq}")),
            14 | 15 => ("-NAK", String::new()),
            16 => ("-NAK 300ms", String::new()),
            17 => ("+WPI", String::new()),
            _ => return Ok(()),
        };
        if matches!(payload, "+ACK" | "+TERM") {
            self.history.on_ack_sent(consumer, seq);
        }
        let work_ms = if !self.is_draining && self.rng.percent(10) { 3000 } else { 30 };
        let done_ns = now_ns + self.rng.below(work_ms) as u64 * MS;
        self.send(Request { kind: InboundKind::Ack, subject, reply, payload: payload.into() }, done_ns);
        Ok(())
    }
}
