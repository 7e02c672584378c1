//! Messages from the client that must be stored before they are published and acknowledged.
//!
//! They are processed in batches, one at a time. A leader change loses only the end of a batch, so repeating the
//! unanswered requests keeps the client's order.

use std::collections::{BTreeMap, VecDeque};

use crate::mqtt::codec::properties::MESSAGE_EXPIRY;
use crate::mqtt::codec::{reason, AckKind, PacketError, Publish, Reader, Version};
use crate::mqtt::headers::Block;
use crate::mqtt::session::host::{Host, Parts, Token};
use crate::mqtt::session::record::Record;
use crate::mqtt::session::store::{Attempt, Failure, PubAck};
use crate::protocol::publisher_header::{restamp, Stamp};
use crate::subjects::reserved::{MQTT_MESSAGES_PREFIX, MQTT_RETAINED_PREFIX};

/// Input pauses at this many waiting messages. It is also the server's Receive Maximum.
pub(crate) const WAITING_MAX: u16 = 1024;
/// Input also pauses at this many bytes.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// An error may come from a stream behind a leafnode. It counts if the own stream has not answered within this time.
const REJECTION_DELAY_NS: u64 = 250_000_000;
/// A new leader answers the requests that have waited for it within this time. Repeating them would store them twice.
const ELECTION_DELAY_NS: u64 = 500_000_000;
/// Room for the `Nats-Msg-Id` header.
const MESSAGE_ID_BYTES: usize = 52;

/// A mapped and permitted message, with the headers of its copies.
pub(crate) struct Message {
    subject: Box<[u8]>,
    reply: Box<[u8]>,
    payload: Box<[u8]>,
    live: Vec<u8>,
    /// Empty for QoS 0.
    stored: Vec<u8>,
    /// Empty unless the message is retained.
    retained: Vec<u8>,
}

impl Message {
    /// `session` marks the stored copy, for the No Local option.
    pub fn new(publish: &Publish<'_>, live: Parts<'_>, reply: &[u8], session: Option<u64>, wall_ms: u64) -> Self {
        let mut message = Self {
            subject: live.subject.into(),
            reply: reply.into(),
            payload: live.payload.into(),
            live: live.headers.into(),
            stored: Vec::new(),
            retained: Vec::new(),
        };
        if publish.qos > 0 {
            message.stored = Block::stored(publish, session, wall_ms).finish();
        }
        if publish.retain {
            let mut block = Block::retained(publish, live.subject, wall_ms);
            if let Some(seconds) = publish.properties.number(MESSAGE_EXPIRY).filter(|_| !publish.payload.is_empty()) {
                block.number(b"Nats-TTL", seconds.max(1).into());
            }
            message.retained = block.finish();
        }
        message
    }

    /// Gives every copy `stamp` as its only stamp.
    pub fn restamped(mut self, stamp: Option<Stamp<'_>>) -> Self {
        [&mut self.live, &mut self.stored, &mut self.retained].into_iter().for_each(|block| restamp(block, stamp));
        self
    }

    /// The size of the largest copy.
    pub fn bytes(&self) -> usize {
        let stored = if self.stored.is_empty() { 0 } else { self.stored.len() + MESSAGE_ID_BYTES };
        self.payload.len() + self.live.len().max(stored).max(self.retained.len())
    }

    fn send(&self, host: &mut impl Host, step: Step, number: u64) -> bool {
        let (prefix, headers, token) = match step {
            Step::Retain => (MQTT_RETAINED_PREFIX, &self.retained, Token::Retain(number)),
            _ => (MQTT_MESSAGES_PREFIX, &self.stored, Token::Store(number)),
        };
        let message = Parts { subject: &[prefix, &self.subject].concat(), headers, payload: &self.payload };
        if step == Step::Store || !self.payload.is_empty() {
            return host.request(message, Some(token));
        }
        // The second delete marker removes itself. The first is for nats-server, whose stream refuses a TTL.
        host.request(message, None);
        host.request(Parts { headers: &with_header(headers.clone(), b"Nats-TTL:1"), ..message }, Some(token))
    }
}

fn with_header(mut block: Vec<u8>, line: &[u8]) -> Vec<u8> {
    block.truncate(block.len().saturating_sub(2));
    block.extend_from_slice(line);
    block.extend_from_slice(b"\r\n\r\n");
    block
}

/// One PUBLISH packet.
struct Item {
    qos: u8,
    id: u16,
    /// The reason code of its acknowledgement.
    code: u8,
    /// `None` if the packet is only acknowledged.
    message: Option<Message>,
    /// The version of the record that has its packet identifier.
    version: u64,
    /// The client has sent this QoS 2 message before.
    is_resent: bool,
    awaits_response: bool,
    error: Option<String>,
}

/// The steps of a batch. A new subscriber either gets a message live or finds it retained, because it is retained first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Record,
    Retain,
    Store,
}

#[derive(Debug, Clone, Copy)]
struct Batch {
    length: usize,
    step: Step,
    unanswered: usize,
    attempt: Attempt,
}

/// The receiving half of a session.
#[derive(Default)]
pub(super) struct Inbound {
    queue: VecDeque<Item>,
    queued_bytes: usize,
    /// The number of the first queued item.
    first: u64,
    batch: Option<Batch>,
    /// QoS 2 messages without a PUBREL, with the number in their `Nats-Msg-Id` until they are known to be stored.
    received: BTreeMap<u16, Option<u64>>,
    /// How many of them may be from earlier connections. The client's quota starts anew with each connection.
    restored: usize,
    last_number: u64,
    /// PUBCOMP packets, with the version of the record that has forgotten their identifier.
    completions: VecDeque<(u64, u16, u8)>,
}

impl Inbound {
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.queue.len().max(self.completions.len()) >= WAITING_MAX.into() || self.queued_bytes >= WAITING_BYTES_MAX
    }

    /// Whether this message is one more than the client may send. With QoS 1 that cannot happen, because input pauses.
    pub fn exceeds_receive_maximum(&self, qos: u8, id: u16) -> bool {
        qos == 2 && self.received.len() >= self.restored + usize::from(WAITING_MAX) && !self.received.contains_key(&id)
    }

    /// Queues a message, or only an acknowledgement with the reason why it is refused.
    pub fn push(&mut self, (qos, id): (u8, u16), message: Result<Message, u8>, session: u64, record: &mut Record) {
        let (code, mut message) = (message.as_ref().err().copied().unwrap_or(reason::SUCCESS), message.ok());
        let is_resent = qos == 2 && self.received.contains_key(&id);
        if qos == 2 && message.is_some() {
            let number = *self.received.entry(id).or_insert_with(|| {
                record.change();
                self.last_number += 1;
                Some(self.last_number)
            });
            message = message.zip(number).map(|(message, number)| {
                let line = format!("Nats-Msg-Id:{session:016x}.{number:x}");
                Message { stored: with_header(message.stored, line.as_bytes()), ..message }
            });
        }
        self.queued_bytes += message.as_ref().map_or(0, Message::bytes);
        let version = if qos == 2 { record.version() } else { 0 };
        self.queue.push_back(Item { qos, id, code, message, version, is_resent, awaits_response: false, error: None });
    }

    /// Handles PUBREL. After PUBCOMP the client reuses the identifier, so the record must have forgotten it by then.
    pub fn release(&mut self, id: u16, record: &mut Record) {
        self.completions.push_back(match self.received.remove(&id) {
            Some(_) => (record.change(), id, reason::SUCCESS),
            None => (record.version(), id, reason::PACKET_IDENTIFIER_NOT_FOUND),
        });
    }

    pub fn on_response(&mut self, host: &impl Host, token: Token, response: PubAck) {
        let (number, batch) = match (token, &mut self.batch) {
            (Token::Retain(number), Some(batch)) if batch.step == Step::Retain => (number, batch),
            (Token::Store(number), Some(batch)) if batch.step == Step::Store => (number, batch),
            _ => return,
        };
        let item = number.checked_sub(self.first).and_then(|at| self.queue.get_mut(usize::try_from(at).ok()?));
        let Some(item) = item.filter(|item| item.awaits_response) else { return };
        match response {
            PubAck::Stored { is_duplicate } => {
                (item.awaits_response, item.error) = (false, None);
                batch.unanswered -= 1;
                // Only a stored message is published, so one that was new to the stream cannot have been.
                item.is_resent &= is_duplicate || batch.step == Step::Retain;
            }
            PubAck::Rejected(error) => {
                item.error = Some(error);
                batch.attempt.hurry(host.now_ns() + REJECTION_DELAY_NS);
            }
            PubAck::Ignored => {}
        }
    }

    pub fn retry_soon(&mut self, host: &impl Host) {
        self.batch.iter_mut().for_each(|batch| batch.attempt.hurry(host.now_ns() + ELECTION_DELAY_NS));
    }

    /// While `is_reading`, no retained message is stored, because an earlier subscription must not find it.
    pub fn advance(&mut self, host: &mut impl Host, record: &mut Record, is_reading: bool) -> Result<(), Failure> {
        while let Some(&(_, id, code)) = self.completions.front().filter(|(version, ..)| record.is_durable(*version)) {
            self.completions.pop_front();
            host.send_ack(AckKind::Complete, id, code);
        }
        while !self.queue.is_empty() {
            let first_step =
                Batch { length: self.queue.len(), step: Step::Record, unanswered: 0, attempt: Attempt::new(host) };
            let mut batch = self.batch.unwrap_or(first_step);
            if batch.unanswered > 0 {
                self.send_unanswered(host, &mut batch)?;
            }
            self.batch = Some(batch);
            let is_recorded = |item: &Item| record.is_durable(item.version);
            let is_retained = |item: &Item| item.message.as_ref().is_some_and(|message| !message.retained.is_empty());
            match batch.step {
                _ if batch.unanswered > 0 => break,
                Step::Record if !self.queue.iter().take(batch.length).all(is_recorded) => break,
                Step::Record if is_reading && self.queue.iter().take(batch.length).any(is_retained) => break,
                Step::Record => self.begin(host, batch.length, Step::Retain),
                Step::Retain => self.begin(host, batch.length, Step::Store),
                Step::Store => self.finish(host, batch.length, record)?,
            }
        }
        Ok(())
    }

    fn begin(&mut self, host: &impl Host, length: usize, step: Step) {
        let mut unanswered = 0;
        for item in self.queue.iter_mut().take(length).filter(|item| item.error.is_none()) {
            let headers =
                item.message
                    .as_ref()
                    .map(|message| if step == Step::Retain { &message.retained } else { &message.stored });
            item.awaits_response = headers.is_some_and(|headers| !headers.is_empty());
            unanswered += usize::from(item.awaits_response);
        }
        self.batch = Some(Batch { length, step, unanswered, attempt: Attempt::new(host) });
    }

    fn send_unanswered(&mut self, host: &mut impl Host, batch: &mut Batch) -> Result<(), Failure> {
        if !batch.attempt.is_due(host, "storing a message")? {
            return Ok(());
        }
        let mut has_receiver = true;
        for (item, number) in self.queue.iter_mut().take(batch.length).zip(self.first..) {
            match &item.message {
                Some(_) if item.awaits_response && item.error.is_some() => {
                    item.awaits_response = false;
                    batch.unanswered -= 1;
                }
                Some(message) if item.awaits_response => has_receiver &= message.send(host, batch.step, number),
                _ => {}
            }
        }
        batch.attempt.sent(host, has_receiver);
        Ok(())
    }

    /// Publishes and acknowledges a batch. MQTT 3.1.1 has no negative acknowledgement, so a rejection ends the session.
    fn finish(&mut self, host: &mut impl Host, length: usize, record: &mut Record) -> Result<(), Failure> {
        let mut outcome = Ok(());
        (self.batch, self.first) = (None, self.first + length as u64);
        for mut item in self.queue.drain(..length) {
            self.queued_bytes -= item.message.as_ref().map_or(0, Message::bytes);
            if let Some(error) = &item.error {
                item.code = reason::QUOTA_EXCEEDED;
                if item.qos > 0 && host.format().version != Version::V5 {
                    outcome = outcome.and(Err(Failure(format!("JetStream rejected a message: {error}"))));
                } else {
                    host.count_store_failure();
                    host.report_drop(&format!("a message that JetStream rejected: {error}"));
                }
            }
            if item.qos == 0 || (item.error.is_none() && !item.is_resent) {
                publish(host, &item);
            }
            if item.qos == 2 && item.message.is_some() {
                match item.error {
                    Some(_) => drop(self.received.remove(&item.id)),
                    None => drop(self.received.entry(item.id).and_modify(|number| *number = None)),
                }
                record.change();
            }
            if item.qos > 0 && outcome.is_ok() {
                host.send_ack(if item.qos == 1 { AckKind::Ack } else { AckKind::Received }, item.id, item.code);
            }
        }
        if self.queue.is_empty() {
            self.queue.shrink_to(8);
        }
        outcome
    }

    /// Publishes the QoS 0 messages after a failure. The client sends the others again.
    pub fn abandon(&mut self, host: &mut impl Host) {
        std::mem::take(self).queue.iter().filter(|item| item.qos == 0).for_each(|item| publish(host, item));
    }

    pub fn push_state(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.last_number.to_be_bytes());
        out.extend_from_slice(&(self.received.len() as u16).to_be_bytes());
        for (id, number) in &self.received {
            out.extend_from_slice(&id.to_be_bytes());
            out.push(number.is_some().into());
            out.extend(number.iter().flat_map(|number| number.to_be_bytes()));
        }
    }

    pub fn read_state(&mut self, state: &mut Reader<'_>) -> Result<(), PacketError> {
        self.last_number = state.u64()?;
        for _ in 0..state.u16()? {
            let (id, has_number) = (state.u16()?, state.u8()? != 0);
            self.received.insert(id, has_number.then(|| state.u64()).transpose()?);
        }
        self.restored = self.received.len();
        Ok(())
    }
}

fn publish(host: &mut impl Host, item: &Item) {
    if let Some(message) = &item.message {
        host.publish(
            Parts { subject: &message.subject, headers: &message.live, payload: &message.payload },
            &message.reply,
        );
    }
}
