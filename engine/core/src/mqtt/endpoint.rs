//! The MQTT state of a connection that message delivery needs.

use std::collections::BTreeMap;

use crate::mqtt::codec::encode::{publish_flags, PACKET_BYTES_MAX};
use crate::mqtt::codec::properties::{push_property, Value, RESPONSE_TOPIC, SUBSCRIPTION_IDENTIFIER};
use crate::mqtt::codec::{push_varint, reason, PacketError, SubscriptionOptions, Version};
use crate::mqtt::headers::{parse_number, push_properties, Summary};
use crate::mqtt::topic::{push_topic, Filter, Literals};

/// The highest topic alias that a client may use.
pub(crate) const TOPIC_ALIAS_MAX: u16 = 256;
/// The longest fixed header.
const FIXED_HEADER_BYTES: usize = 5;

/// The purpose of one of a connection's NATS subscriptions. Numbers are those of MQTT subscriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sid {
    /// Live messages for a filter.
    Live(u32),
    /// Live messages for the parent level of a filter that ends in `#`.
    Parent(u32),
    /// The deliveries of a consumer.
    Consumer(u32),
    /// Responses of NATS clients to this client's requests.
    Responses,
    /// Responses of JetStream to the sessions of an account.
    Store,
    /// Responses of the user's streams to the messages that NATS clients publish with a QoS.
    Publishers,
    /// Messages for the control plane, with its tag.
    Control(u64),
}

impl Sid {
    pub fn encode(self) -> Vec<u8> {
        let (kind, number): (char, u32) = match self {
            Self::Live(number) => ('s', number),
            Self::Parent(number) => ('p', number),
            Self::Consumer(number) => ('c', number),
            Self::Responses => ('r', 0),
            Self::Store => ('j', 0),
            Self::Publishers => ('n', 0),
            Self::Control(tag) => return tag.to_string().into_bytes(),
        };
        format!("{kind}{number}").into_bytes()
    }

    #[inline]
    pub fn parse(sid: &[u8]) -> Self {
        let (kind, digits) = sid.split_first().unwrap_or((&0, &[]));
        let number = digits.iter().fold(0u32, |sum, digit| sum.wrapping_mul(10).wrapping_add(u32::from(digit & 0x0F)));
        match kind {
            b's' => Self::Live(number),
            b'p' => Self::Parent(number),
            b'c' => Self::Consumer(number),
            b'r' => Self::Responses,
            b'j' => Self::Store,
            b'n' => Self::Publishers,
            _ => Self::Control(parse_number(sid).unwrap_or(0)),
        }
    }
}

/// A message for a session. It waits until the current input has been processed.
#[derive(Debug)]
pub(crate) struct Arrival {
    /// The receiving connection; 0 for [`Sid::Store`].
    pub cid: u64,
    pub account: u32,
    pub sid: Sid,
    /// The ack subject of a delivery, without the stored subject.
    pub reply: Box<[u8]>,
    pub subject: Box<[u8]>,
    pub header_bytes: usize,
    pub body: Box<[u8]>,
}

impl Arrival {
    /// Returns the header block and the payload.
    pub fn parts(&self) -> (&[u8], &[u8]) {
        self.body.split_at(self.header_bytes.min(self.body.len()))
    }
}

/// How a subscription receives messages.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Receiver {
    pub options: SubscriptionOptions,
    /// The subscription identifier; 0 if there is none.
    pub identifier: u32,
    pub literals: Literals,
}

impl Receiver {
    pub fn new(filter: &Filter, options: SubscriptionOptions, identifier: u32) -> Self {
        Self { options, identifier, literals: filter.literals() }
    }
}

/// A message to encode as PUBLISH.
pub(crate) struct Outgoing<'a> {
    pub subject: &'a [u8],
    pub headers: &'a [u8],
    pub summary: &'a Summary<'a>,
    pub payload_bytes: usize,
    pub response_topic: Option<&'a [u8]>,
    pub qos: u8,
    pub retain: bool,
    pub identifier: u32,
    /// The current wall-clock time, for a message from a stream.
    pub wall_ms: Option<u64>,
}

/// A PUBLISH packet up to its payload.
pub(crate) struct Head<'a> {
    pub bytes: &'a [u8],
    /// Offset of the packet identifier, which is still 0.
    pub id_at: usize,
}

/// What a client accepts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Format {
    pub version: Version,
    pub packet_bytes_max: usize,
}

impl Default for Format {
    fn default() -> Self {
        Self { version: Version::V3, packet_bytes_max: PACKET_BYTES_MAX }
    }
}

impl Format {
    /// Encodes a message in `buffer`. The error says why the client cannot receive it.
    #[inline]
    pub fn encode<'b>(self, message: &Outgoing<'_>, buffer: &'b mut Vec<u8>) -> Result<Head<'b>, &'static str> {
        const TOPIC_AT: usize = FIXED_HEADER_BYTES + 2;
        buffer.clear();
        buffer.extend_from_slice(&[0; TOPIC_AT]);
        if !push_topic(message.subject, buffer) {
            return Err("a message whose subject is not a valid MQTT topic");
        }
        let id_at = buffer.len();
        if message.qos > 0 {
            buffer.extend_from_slice(&[0, 0]);
        }
        if self.version == Version::V5 {
            let properties = encode_properties(message);
            push_varint(buffer, properties.len());
            buffer.extend_from_slice(&properties);
        }
        let (end, length) = (buffer.len(), buffer.len() - FIXED_HEADER_BYTES + message.payload_bytes);
        // The fixed header is built at the end, and then moved in front of the topic.
        buffer.push(0x30 | publish_flags(message.qos, message.retain));
        push_varint(buffer, length);
        buffer.extend_from_slice(&((id_at - TOPIC_AT) as u16).to_be_bytes());
        let start = TOPIC_AT.saturating_sub(buffer.len() - end);
        if buffer.len() - end - 2 + length > self.packet_bytes_max.min(PACKET_BYTES_MAX) {
            return Err("a message above the client's maximum packet size");
        }
        buffer.copy_within(end.., start);
        Ok(Head { bytes: buffer.get(start..end).unwrap_or(&[]), id_at: id_at - start })
    }
}

#[inline]
fn encode_properties(message: &Outgoing<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    if !message.headers.is_empty() && message.headers != super::headers::PLAIN {
        push_properties(&mut out, message.headers, message.summary, message.wall_ms);
    }
    if let Some(topic) = message.response_topic {
        push_property(&mut out, RESPONSE_TOPIC, Value::Bytes(topic));
    }
    if message.identifier != 0 {
        push_property(&mut out, SUBSCRIPTION_IDENTIFIER, Value::Number(message.identifier));
    }
    out
}

/// How far a connection has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    AwaitingConnect,
    AwaitingConnack,
    Connected,
    /// The client has been told why the connection ends.
    Ended,
}

/// The MQTT state of one connection.
#[derive(Debug, Default)]
pub(crate) struct Endpoint {
    pub phase: Phase,
    pub format: Format,
    /// The client is another broker.
    pub is_bridge: bool,
    /// Silence after which the connection is closed; 0 means never.
    pub silence_max_ns: u64,
    /// The subscriptions by number.
    pub receivers: BTreeMap<u32, Receiver>,
    /// Live messages that must not overtake the retained messages of a new subscription.
    pub held: Option<Vec<u8>>,
    /// The session has messages that a new QoS 0 message must not overtake.
    pub has_unpublished: bool,
    aliases: BTreeMap<u16, Box<[u8]>>,
}

impl Endpoint {
    /// Whether a subscription of this client can have the No Local option.
    pub fn may_refuse_echo(&self) -> bool {
        self.is_bridge || self.format.version == Version::V5
    }

    /// Defines an alias or, if `topic` is empty, looks it up.
    pub fn resolve_alias(&mut self, alias: u32, topic: &[u8]) -> Result<Box<[u8]>, PacketError> {
        let invalid = PacketError { code: reason::TOPIC_ALIAS_INVALID, text: "the topic alias is out of range" };
        let alias = u16::try_from(alias).ok().filter(|alias| (1..=TOPIC_ALIAS_MAX).contains(alias)).ok_or(invalid)?;
        if !topic.is_empty() {
            self.aliases.insert(alias, topic.into());
        }
        self.aliases.get(&alias).cloned().ok_or(PacketError::protocol("the topic alias is not defined"))
    }
}
