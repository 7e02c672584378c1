//! What a session needs from the engine.

use crate::mqtt::codec::{encode, AckKind};
use crate::mqtt::endpoint::{Format, Receiver, Sid};
use crate::mqtt::headers::{parse_number, push_number};
use crate::mqtt::{MqttEvent, MqttSettings, StoreSettings};

/// A NATS message.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Parts<'a> {
    pub subject: &'a [u8],
    pub headers: &'a [u8],
    pub payload: &'a [u8],
}

/// A subject in an account, under which a stream may store a client's message.
#[derive(Debug, Clone)]
pub(crate) struct Destination {
    pub account: u32,
    pub subject: Box<[u8]>,
    /// The stream is at the hub that has the session.
    pub is_at_hub: bool,
}

impl Destination {
    /// A destination in the JetStream that this server belongs to.
    pub fn local(account: u32, subject: impl Into<Box<[u8]>>) -> Self {
        Self { account, subject: subject.into(), is_at_hub: false }
    }
}

/// What has become of the copy for a [`Destination`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sent {
    Yes,
    /// The stream has no leader.
    NoReceiver,
    NoStream,
}

/// One of the streams that a hub has passed a copy on to. The hub adds it to the reply subject if there are several.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Branch {
    pub index: usize,
    pub count: usize,
}

impl Branch {
    pub const ONLY: Self = Self { index: 0, count: 1 };

    /// Returns the reply subject on which this stream answers.
    pub fn mark(self, reply: &[u8]) -> Vec<u8> {
        let mut marked = reply.to_vec();
        if self != Self::ONLY {
            marked.extend_from_slice(format!("-{}-{}", self.index, self.count).as_bytes());
        }
        marked
    }

    /// Splits the last token of a reply subject into what it was before `mark`, and the branch.
    fn split(token: &[u8]) -> Option<(&[u8], Self)> {
        let mut fields = token.split(|&byte| byte == b'-');
        let unmarked = fields.next()?;
        let Some(index) = fields.next() else { return Some((unmarked, Self::ONLY)) };
        let branch = Self { index: parse_number(index)?, count: parse_number(fields.next()?)? };
        (branch.index < branch.count).then_some((unmarked, branch))
    }
}

/// Identifies a request in its reply subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Token {
    /// Stores the client's message with this number as a retained message.
    Retain(u64),
    /// Stores the client's message with this number for subscribers.
    Store(u64),
    /// Asks whether a subscriber wants the batch that begins with the client's message with this number.
    Probe(u64),
    /// Stores the client's message with this number in the user's stream at the destination with this index.
    Stream(u64, u16, Branch),
    /// Writes this version of the in-flight record.
    Record(u64),
    /// Requeues the pending messages of this subscription.
    Requeue(u32),
    /// Acknowledges the delivery of this stream sequence, which has this packet identifier.
    Ack(u16, u64),
    /// Reads this page of retained messages.
    Page(u64),
}

impl Token {
    pub fn push(self, out: &mut Vec<u8>) {
        let (kind, number) = match self {
            Self::Retain(number) => (b'r', number),
            Self::Store(number) => (b's', number),
            Self::Probe(number) => (b'c', number),
            Self::Stream(number, index, _) => (b'u', number << 16 | u64::from(index)),
            Self::Record(version) => (b'w', version),
            Self::Requeue(number) => (b'q', number.into()),
            Self::Ack(id, seq) => (b'a', seq << 16 | u64::from(id)),
            Self::Page(page) => (b'p', page),
        };
        out.push(kind);
        push_number(out, number);
    }

    pub fn parse(token: &[u8]) -> Option<Self> {
        let (token, branch) = Branch::split(token)?;
        let (kind, digits) = token.split_first()?;
        let number: u64 = parse_number(digits)?;
        Some(match kind {
            b'r' => Self::Retain(number),
            b's' => Self::Store(number),
            b'c' => Self::Probe(number),
            b'u' => Self::Stream(number >> 16, number as u16, branch),
            b'w' => Self::Record(number),
            b'q' => Self::Requeue(number.try_into().ok()?),
            b'a' => Self::Ack(number as u16, number >> 16),
            b'p' => Self::Page(number),
            _ => return None,
        })
    }
}

/// The connection and account of a session. Once the connection is closed, only requests and publishes have an effect.
pub(crate) trait Host {
    fn now_ns(&self) -> u64;
    /// Returns the wall-clock time by which a message that was stored at `stamp_ms` is aged.
    fn wall_ms(&self, stamp_ms: u64) -> u64;
    fn settings(&self) -> &MqttSettings;
    fn store(&self) -> &StoreSettings;
    fn format(&self) -> Format;
    /// Advances the session again at this time, or earlier.
    fn wake_at(&mut self, due_ns: u64);
    fn emit(&mut self, event: MqttEvent);
    /// Logs that a message was dropped.
    fn report_drop(&mut self, what: &str);
    fn count_store_failure(&mut self);

    /// Sends a packet to the client.
    fn send(&mut self, packet: &[u8]);
    /// Sends a PUBLISH packet to the client.
    fn send_message(&mut self, packet: &[u8], payload_bytes: usize);
    /// The most output that may wait for the client, in the session and in the connection each.
    fn backlog_bytes_max(&self) -> usize;
    fn is_congested(&self) -> bool;
    /// Starts or stops holding back live messages.
    fn hold_live(&mut self, hold: bool);

    /// Returns the reply subject whose messages arrive with `token`.
    fn inbox(&self, token: Token) -> Vec<u8>;
    /// Sends a message to JetStream. Its response arrives with `token`. Returns false if it had no receiver.
    fn request(&mut self, message: Parts<'_>, token: Option<Token>) -> bool;
    /// Publishes a message of the client, whose subject is already mapped and permitted.
    fn publish(&mut self, message: Parts<'_>, reply: &[u8]);
    /// Like `publish`, for a message that the streams at its destinations have got already. The hub's stream
    /// gets it unless it `skips_hub`.
    fn publish_to_subscribers(&mut self, message: Parts<'_>, reply: &[u8], skips_hub: bool);
    /// Whether the copy for the subscribers of `subject` may reach a stream besides the account's own.
    fn is_stored_elsewhere(&self, subject: &[u8]) -> bool;
    /// Returns a number that grows whenever a subject may have got a stream.
    fn announced_streams(&self) -> u64;
    /// Returns where the user's streams store a message of the client, in its account, through service imports and at a hub.
    fn list_destinations(&mut self, message: Parts<'_>, has_reply: bool) -> Vec<Destination>;
    fn send_to_stream(&mut self, to: &Destination, message: Parts<'_>, reply: &[u8]) -> Sent;
    /// Publishes a stream's response to the reply subject of a client's message.
    fn relay_response(&mut self, response: Parts<'_>);
    fn subscribe(&mut self, sid: Sid, subject: &[u8], queue: Option<&[u8]>);
    fn unsubscribe(&mut self, sid: Sid);
    fn set_receiver(&mut self, number: u32, receiver: Option<Receiver>);

    fn may_subscribe(&self, subject: &[u8], queue: Option<&[u8]>) -> bool;
    /// Returns the filters whose messages are withheld from a subscription to `filter`.
    fn list_denied(&self, filter: &[u8], queue: Option<&[u8]>) -> Vec<String>;
    /// Notes that the client may not read the message `seq` of a shared subscription's consumer.
    fn note_declined(&mut self, consumer: &[u8], seq: u64);
    /// Whether it is known that no member of the group may read that message. If that is not known, starts to find out.
    fn is_denied_to_all(&mut self, consumer: &[u8], seq: u64, subject: &[u8]) -> bool;
    /// Logs a denied subscription.
    fn report_violation(&mut self, subject: &[u8], queue: Option<&[u8]>);
    /// Lets a user with `allow_responses` publish to a response topic that it has received.
    fn grant_response(&mut self, topic: &[u8]);

    fn send_ack(&mut self, kind: AckKind, id: u16, code: u8) {
        encode::ack(self.format().version, kind, id, code, |packet| self.send(packet));
    }
}
