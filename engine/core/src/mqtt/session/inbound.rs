//! Messages from the client that must be stored before they are published and acknowledged.
//!
//! They are processed in batches, one at a time. A leader change loses only the end of a batch, so repeating the
//! unanswered requests keeps the client's order.

use std::collections::{BTreeMap, VecDeque};

use crate::mqtt::codec::properties::MESSAGE_EXPIRY;
use crate::mqtt::codec::{reason, AckKind, PacketError, Publish, Reader, Version};
use crate::mqtt::headers::{Block, MESSAGE_ID};
use crate::mqtt::session::host::{Branch, Host, Parts, Token};
use crate::mqtt::session::probe::Probe;
use crate::mqtt::session::record::Record;
use crate::mqtt::session::store::{Attempt, Failure, PubAck};
use crate::mqtt::session::stream_copies::StreamCopies;
use crate::mqtt::session::will::WillAttempt;
use crate::protocol::publisher_header::{restamp, Stamp};
use crate::protocol::qos2_id::{Qos2Id, RESENT_HEADER};
use crate::protocol::{header_fields, NO_STREAM};
use crate::subjects::reserved::{MQTT_MESSAGES_PREFIX, MQTT_RETAINED_PREFIX};

/// Input pauses at this many waiting messages. It is also the server's Receive Maximum.
pub(crate) const WAITING_MAX: u16 = 1024;
/// Input also pauses at this many bytes.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// An error may come from a stream behind a leafnode. It counts if the own stream has not answered within this time.
const REJECTION_DELAY_NS: u64 = 250_000_000;
/// A new leader answers the requests that have waited for it within this time. Repeating them would store them twice.
const ELECTION_DELAY_NS: u64 = 500_000_000;
/// Room for the headers that identify a QoS 2 message.
const MESSAGE_ID_BYTES: usize = 52;
const WILL_WAITS: &str = "a stream has yet to store the client's last will on this topic";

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
    /// The headers of the copies for the user's streams. Empty if they are those of the live copy.
    identified: Vec<u8>,
    qos: u8,
    is_will: bool,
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
            identified: Vec::new(),
            qos: publish.qos,
            is_will: false,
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

    pub fn into_will(self) -> Self {
        Self { is_will: true, ..self }
    }

    /// Lets the streams drop a repetition. In the user's streams, an ID that the client has chosen takes precedence.
    ///
    /// `is_recorded` says that the session's record gets the number, and `is_restored` that the number comes from there.
    /// A will is stored with the session, and any router may have published it before.
    fn with_id(mut self, id: Qos2Id, is_recorded: bool, is_restored: bool) -> Self {
        let may_be_stored = is_restored || self.is_will;
        let line = format!("{MESSAGE_ID}:{}", id.format(is_recorded || may_be_stored));
        self.stored = with_header(self.stored, line.as_bytes());
        if may_be_stored {
            self.stored = with_header(self.stored, format!("{RESENT_HEADER}:1").as_bytes());
        }
        self.identified_by(&line)
    }

    /// Lets the user's streams drop the repetition of a will, whatever its QoS is.
    pub(super) fn identified_as_will(self, will_id: u64) -> Self {
        let id = Qos2Id { session: will_id, number: 1 };
        self.identified_by(&format!("{MESSAGE_ID}:{}", id.format(true)))
    }

    fn identified_by(mut self, line: &str) -> Self {
        if !header_fields(&self.live).any(|(name, _)| name == MESSAGE_ID.as_bytes()) {
            self.identified = with_header(self.live.clone(), line.as_bytes());
        }
        self
    }

    fn live_parts(&self) -> Parts<'_> {
        Parts { subject: &self.subject, headers: &self.live, payload: &self.payload }
    }

    /// Gives every copy `stamp` as its only stamp.
    pub fn restamped(mut self, stamp: Option<Stamp<'_>>) -> Self {
        [&mut self.live, &mut self.stored, &mut self.retained].into_iter().for_each(|block| restamp(block, stamp));
        self
    }

    /// The size of the largest copy.
    pub fn bytes(&self) -> usize {
        let stored = if self.stored.is_empty() { 0 } else { self.stored.len() + MESSAGE_ID_BYTES };
        let live = if self.qos == 2 || self.is_will { self.live.len() + MESSAGE_ID_BYTES } else { self.live.len() };
        self.payload.len() + live.max(stored).max(self.retained.len())
    }

    fn send(&self, host: &mut impl Host, step: Step, number: u64) -> bool {
        let (prefix, headers, token) = match step {
            Step::Retain => (MQTT_RETAINED_PREFIX, &self.retained, Token::Retain(number)),
            _ => (MQTT_MESSAGES_PREFIX, &self.stored, Token::Store(number)),
        };
        let message = Parts { subject: &[prefix, &self.subject].concat(), headers, payload: &self.payload };
        if step != Step::Retain || !self.payload.is_empty() {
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
    /// The stream for subscribers has the message, or does not need it.
    is_stored: bool,
    awaits_response: bool,
    error: Option<String>,
    copies: StreamCopies,
}

impl Item {
    /// Sends the copies that the user's streams have not answered. Returns whether one of them had a receiver.
    fn send_copies(&mut self, host: &mut impl Host, number: u64) -> bool {
        let Some(message) = &self.message else { return false };
        let headers = if message.identified.is_empty() { &message.live } else { &message.identified };
        let copy = Parts { headers, ..message.live_parts() };
        // Nothing waits for a QoS 0 message, which is only here to keep its place among the others.
        let needs_answer = self.qos > 0 || message.is_will;
        let has_receiver = self.copies.send(host, needs_answer, |host, index, to| {
            let reply = if needs_answer {
                host.inbox(Token::Stream(number, index, Branch::ONLY))
            } else {
                message.reply.to_vec()
            };
            host.send_to_stream(to, copy, &reply)
        });
        self.awaits_response = self.copies.is_awaited();
        has_receiver && needs_answer
    }

    fn on_answer(
        &mut self,
        host: &mut impl Host,
        (index, branch): (u16, Branch),
        headers: &[u8],
        payload: &[u8],
        will: Option<&mut WillAttempt>,
    ) {
        let response = PubAck::parse_sole(headers, payload);
        if response == PubAck::Ignored || !self.copies.on_answer(index, branch) {
            return;
        }
        if let PubAck::Rejected(error) = response {
            match will.map(|will| will.on_refusal(index, payload)) {
                Some(true) => return,
                Some(false) => host.report_drop(&format!("a will that its stream does not accept: {error}")),
                None => self.error = Some(error),
            }
        }
        if let Some(message) = self.message.as_ref().filter(|message| !message.reply.is_empty()) {
            host.relay_response(Parts { subject: &message.reply, headers, payload });
        }
    }
}

/// The steps of a batch. A new subscriber either gets a message live or finds it retained, because it is retained first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Record,
    /// The user's streams come first, so that a message which they refuse reaches no subscriber.
    Streams,
    Retain,
    Store,
    /// Streams that were announced during the other steps, as after a restart of the jetstream_node.
    LateStreams,
}

impl Step {
    fn is_for_user_streams(self) -> bool {
        matches!(self, Self::Streams | Self::LateStreams)
    }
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
    /// The value of [`Host::announced_streams`] when the batch looked for its streams.
    announced_streams: u64,
    /// No consumer wanted the last message that was stored.
    is_unwanted: bool,
    probe: Probe,
    /// QoS 2 messages without a PUBREL, with the number in their `Nats-Msg-Id` until they are known to be stored.
    received: BTreeMap<u16, Option<u64>>,
    /// How many of them may be from earlier connections. The client's quota starts anew with each connection.
    restored: usize,
    last_number: u64,
    /// The value that `last_number` had in the stored record.
    last_restored_number: u64,
    /// PUBCOMP packets, with the version of the record that has forgotten their identifier.
    completions: VecDeque<(u64, u16, u8)>,
    /// Set if the only message is a will.
    pub will: Option<Box<WillAttempt>>,
    /// The subjects of earlier wills that a stream has yet to store. No message with QoS 1 or 2 may overtake them.
    pub waiting_wills: Vec<Vec<u8>>,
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
                message.with_id(Qos2Id { session, number }, record.is_enabled(), number <= self.last_restored_number)
            });
        }
        self.queued_bytes += message.as_ref().map_or(0, Message::bytes);
        let version = if qos == 2 { record.version() } else { 0 };
        let copies = StreamCopies::default();
        self.queue.push_back(Item {
            qos,
            id,
            code,
            message,
            version,
            is_resent,
            is_stored: false,
            awaits_response: false,
            error: None,
            copies,
        });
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
            (Token::Probe(number), _) => return self.probe.on_response(number, &response),
            _ => return,
        };
        let item = number.checked_sub(self.first).and_then(|at| self.queue.get_mut(usize::try_from(at).ok()?));
        let Some(item) = item.filter(|item| item.awaits_response) else { return };
        match response {
            PubAck::Stored { .. } | PubAck::Unwanted => {
                (item.awaits_response, item.error) = (false, None);
                batch.unanswered -= 1;
                if batch.step != Step::Retain {
                    item.is_stored = true;
                    // Only a stored message is published, so one that was new to the stream cannot have been.
                    item.is_resent &= response == PubAck::Stored { is_duplicate: true };
                    self.is_unwanted = response == PubAck::Unwanted;
                }
            }
            PubAck::Rejected(error) => {
                item.error = Some(error);
                batch.attempt.hurry(host.now_ns() + REJECTION_DELAY_NS);
            }
            PubAck::Ignored => {}
        }
    }

    /// Handles the response of one of the user's streams to the copy `index` of the message `number`.
    pub fn on_stream_response(
        &mut self,
        host: &mut impl Host,
        (number, index, branch): (u64, u16, Branch),
        headers: &[u8],
        payload: &[u8],
    ) {
        let Some(batch) = self.batch.as_mut().filter(|batch| batch.step.is_for_user_streams()) else { return };
        let item = number.checked_sub(self.first).and_then(|at| self.queue.get_mut(usize::try_from(at).ok()?));
        let Some(item) = item else { return };
        if headers == NO_STREAM {
            item.copies.on_absent(index);
        } else {
            item.on_answer(host, (index, branch), headers, payload, self.will.as_deref_mut());
        }
        if item.awaits_response && !item.copies.is_awaited() {
            item.awaits_response = false;
            batch.unanswered -= 1;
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
            if batch.unanswered == 0 && batch.step.is_for_user_streams() {
                self.record_will_copies();
            }
            self.batch = Some(batch);
            let is_recorded = |item: &Item| record.is_durable(item.version);
            let is_retained = |item: &Item| item.message.as_ref().is_some_and(|message| !message.retained.is_empty());
            match batch.step {
                _ if batch.unanswered > 0 => break,
                Step::Record if !self.queue.iter().take(batch.length).all(is_recorded) => break,
                Step::Record => {
                    self.begin_streams(host, batch.length, Step::Streams);
                    self.begin_probe(host, batch.length);
                }
                Step::Streams if self.is_repeating_will() => self.finish(host, batch.length, record)?,
                Step::Streams if is_reading && self.queue.iter().take(batch.length).any(is_retained) => break,
                Step::Streams => self.begin(host, batch.length, Step::Retain),
                Step::Retain if self.probe.waits(host) => break,
                Step::Retain if self.probe == Probe::Unwanted => {
                    self.batch = Some(Batch { step: Step::Store, ..batch })
                }
                Step::Retain => self.begin(host, batch.length, Step::Store),
                Step::Store if self.announced_streams != host.announced_streams() => {
                    self.begin_streams(host, batch.length, Step::LateStreams)
                }
                Step::Store | Step::LateStreams => self.finish(host, batch.length, record)?,
            }
        }
        Ok(())
    }

    fn is_repeating_will(&self) -> bool {
        self.will.as_ref().is_some_and(|will| will.progress.is_published)
    }

    fn record_will_copies(&mut self) {
        if let Some((will, item)) = self.will.as_mut().zip(self.queue.front()) {
            will.record(&item.copies);
        }
    }

    fn begin_streams(&mut self, host: &mut impl Host, length: usize, step: Step) {
        self.announced_streams = host.announced_streams();
        let mut unanswered = 0;
        for item in self.queue.iter_mut().take(length).filter(|item| item.error.is_none()) {
            let Some(message) = &item.message else { continue };
            item.copies.add(host.list_destinations(message.live_parts(), !message.reply.is_empty()));
            if let Some(will) = &self.will {
                item.copies.skip(|destination| will.is_stored_at(destination));
            }
            let overtakes_will = self.waiting_wills.iter().any(|subject| **subject == *message.subject);
            if overtakes_will && item.qos > 0 && item.copies.is_open() {
                item.error = Some(WILL_WAITS.into());
                continue;
            }
            item.awaits_response = item.copies.is_open();
            unanswered += usize::from(item.awaits_response);
        }
        self.batch = Some(Batch { length, step, unanswered, attempt: Attempt::new(host) });
    }

    /// Returns the subject of a batch that probably no subscriber wants, if a probe can spare it a wait or some writes.
    ///
    /// A QoS 2 message must leave its ID in the stream in any case. A client that subscribes after the probe and before
    /// a message is retained would get that message in neither way.
    fn find_probed_subject(&self, length: usize) -> Option<&[u8]> {
        let first = self.queue.front().filter(|first| self.is_unwanted && (length > 1 || first.awaits_response))?;
        let subject = &first.message.as_ref()?.subject;
        let is_plain = |message: &Message| message.subject == *subject && message.retained.is_empty();
        let is_alike = |item: &Item| item.qos == 1 && item.message.as_ref().is_some_and(is_plain);
        self.queue.iter().take(length).all(is_alike).then_some(subject)
    }

    fn begin_probe(&mut self, host: &mut impl Host, length: usize) {
        self.probe = match self.find_probed_subject(length) {
            Some(subject) if !host.is_stored_elsewhere(subject) => Probe::send(host, subject, self.first),
            _ => Probe::MayBeWanted,
        };
    }

    fn begin(&mut self, host: &impl Host, length: usize, step: Step) {
        let mut unanswered = 0;
        for item in self.queue.iter_mut().take(length).filter(|item| item.error.is_none() && !item.is_stored) {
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
        let is_due = batch.attempt.is_due(host, "storing a message");
        if let Some(will) = self.will.as_ref().filter(|_| batch.step.is_for_user_streams()) {
            // Each step sends its copies at least once.
            if is_due.is_err() || (host.now_ns() >= will.deadline_ns && is_due == Ok(false)) {
                batch.unanswered = 0;
                return Ok(());
            }
            host.wake_at(will.deadline_ns);
        }
        if !is_due? {
            return Ok(());
        }
        let has_receiver = match batch.step.is_for_user_streams() {
            true => self.send_to_user_streams(host, batch),
            false => self.send_to_mqtt_stream(host, batch),
        };
        batch.attempt.sent(host, has_receiver);
        Ok(())
    }

    /// Returns whether any copy had a receiver, because an early retry would store that one twice.
    fn send_to_user_streams(&mut self, host: &mut impl Host, batch: &mut Batch) -> bool {
        let mut has_receiver = false;
        for (item, number) in self.queue.iter_mut().take(batch.length).zip(self.first..) {
            if item.awaits_response {
                has_receiver |= item.send_copies(host, number);
                batch.unanswered -= usize::from(!item.awaits_response);
            }
        }
        has_receiver
    }

    /// Returns whether every request had a receiver.
    fn send_to_mqtt_stream(&mut self, host: &mut impl Host, batch: &mut Batch) -> bool {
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
        has_receiver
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
                publish_once(host, &item, self.will.as_deref_mut());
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
        let abandoned = std::mem::take(self);
        self.will = abandoned.will;
        for item in abandoned.queue.iter().filter(|item| item.qos == 0) {
            publish_once(host, item, self.will.as_deref_mut());
        }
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
        self.last_restored_number = self.last_number;
        for _ in 0..state.u16()? {
            let (id, has_number) = (state.u16()?, state.u8()? != 0);
            self.received.insert(id, has_number.then(|| state.u64()).transpose()?);
        }
        self.restored = self.received.len();
        Ok(())
    }
}

/// Publishes a message to the subscribers, unless it is a will that they have got from an earlier attempt.
fn publish_once(host: &mut impl Host, item: &Item, will: Option<&mut WillAttempt>) {
    if let Some(will) = will {
        if will.progress.is_published {
            return;
        }
        will.progress.is_published = true;
    }
    let Some(message) = &item.message else { return };
    match item.copies.is_empty() {
        true => host.publish(message.live_parts(), &message.reply),
        false => host.publish_to_subscribers(message.live_parts(), &message.reply, item.copies.has_reached_hub()),
    }
}
