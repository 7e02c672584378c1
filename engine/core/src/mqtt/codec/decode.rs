//! Decodes the packets that clients send.

use crate::mqtt::codec::fields::check_shortest;
use crate::mqtt::codec::properties::*;
use crate::mqtt::codec::{reason, PacketError, Reader, SubscriptionOptions, Version};
use crate::mqtt::topic::check_filter;

const INVALID_FIRST_BYTE: PacketError = PacketError::malformed("the packet type or its flags are invalid");
/// The DUP flag in the first byte of PUBLISH.
pub(crate) const DUPLICATE: u8 = 0x08;

const CONNECT_PROPERTIES: &[u8] = &[
    SESSION_EXPIRY,
    RECEIVE_MAXIMUM,
    MAXIMUM_PACKET_SIZE,
    TOPIC_ALIAS_MAXIMUM,
    REQUEST_RESPONSE_INFORMATION,
    REQUEST_PROBLEM_INFORMATION,
    AUTHENTICATION_METHOD,
    AUTHENTICATION_DATA,
];
const WILL_PROPERTIES: &[u8] =
    &[PAYLOAD_FORMAT, MESSAGE_EXPIRY, CONTENT_TYPE, RESPONSE_TOPIC, CORRELATION_DATA, WILL_DELAY];
const PUBLISH_PROPERTIES: &[u8] =
    &[PAYLOAD_FORMAT, MESSAGE_EXPIRY, CONTENT_TYPE, RESPONSE_TOPIC, CORRELATION_DATA, TOPIC_ALIAS];

/// A CONNECT packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Connect<'a> {
    /// The client is another broker, which says so with [`BRIDGE_FLAG`].
    pub(crate) is_bridge: bool,
    pub(crate) clean_start: bool,
    pub(crate) keep_alive_s: u16,
    pub(crate) properties: Properties<'a>,
    pub(crate) client_id: &'a [u8],
    pub(crate) will: Option<Will<'a>>,
    pub(crate) user: &'a [u8],
    pub(crate) password: &'a [u8],
}

/// A will is a message without a packet identifier, whose properties may include a delay.
pub type Will<'a> = Publish<'a>;

/// A PUBLISH packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Publish<'a> {
    /// 0, 1 or 2.
    pub qos: u8,
    /// The message replaces the topic's retained message.
    pub retain: bool,
    /// Empty if the properties have a topic alias.
    pub topic: &'a [u8],
    /// The packet identifier; 0 with QoS 0.
    pub id: u16,
    /// Empty in MQTT 3.1.1.
    pub properties: Properties<'a>,
    /// The application message.
    pub payload: &'a [u8],
}

/// A SUBSCRIBE packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscribe<'a> {
    pub(crate) id: u16,
    /// The subscription identifier; 0 if there is none.
    pub(crate) identifier: u32,
    pub(crate) filters: Vec<(&'a [u8], SubscriptionOptions)>,
}

/// The packets that acknowledge a PUBLISH. Values are their first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum AckKind {
    /// PUBACK.
    Ack = 0x40,
    /// PUBREC.
    Received = 0x50,
    /// PUBREL.
    Release = 0x62,
    /// PUBCOMP.
    Complete = 0x70,
}

/// A packet from a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Packet<'a> {
    /// CONNECT in this version, or why it is invalid. The version decides how the client is told.
    Connect(Version, Result<Connect<'a>, PacketError>),
    /// PUBLISH.
    Publish(Publish<'a>),
    /// An acknowledgement with its packet identifier and reason code.
    Ack(AckKind, u16, u8),
    /// SUBSCRIBE.
    Subscribe(Subscribe<'a>),
    /// UNSUBSCRIBE with its packet identifier and filters.
    Unsubscribe(u16, Vec<&'a [u8]>),
    /// PINGREQ.
    Ping,
    /// DISCONNECT with its reason code and session expiry interval.
    Disconnect(u8, Option<u32>),
}

/// The result of decoding the start of the input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decoded<'a> {
    /// A packet and its length.
    Packet(Packet<'a>, usize),
    /// The input must have at least this length.
    Incomplete(usize),
    /// The connection must be closed.
    Error(PacketError),
}

/// Decodes one packet of at most `bytes_max` bytes. `version` is `None` until CONNECT.
#[inline]
pub fn next_packet(input: &[u8], version: Option<Version>, bytes_max: usize) -> Decoded<'_> {
    let mut reader = Reader(input);
    let Ok(first) = reader.u8() else { return Decoded::Incomplete(1) };
    let first = match check_first_byte(first, version) {
        Ok(first) => first,
        Err(error) => return Decoded::Error(error),
    };
    let length = match reader.partial_varint() {
        None => return Decoded::Incomplete(input.len() + 1),
        Some(Err(error)) => return Decoded::Error(error),
        Some(Ok(length)) => length as usize,
    };
    let header_bytes = input.len() - reader.0.len();
    if let (Some(Version::V5), Err(error)) = (version, check_shortest(input.get(1..header_bytes).unwrap_or(&[]))) {
        return Decoded::Error(error);
    }
    let total = header_bytes + length;
    if total > bytes_max {
        return Decoded::Error(PacketError { code: reason::PACKET_TOO_LARGE, text: "the packet is too large" });
    }
    let Ok(body) = reader.take(length) else { return Decoded::Incomplete(total) };
    let packet = match version {
        None => decode_protocol(first, Reader(body)),
        Some(version) => Body { reader: Reader(body), version }.decode(first),
    };
    packet.map_or_else(Decoded::Error, |packet| Decoded::Packet(packet, total))
}

/// Returns the first byte of a packet that a client may send now, without the flags that MQTT 3.1 leaves unused.
#[inline]
fn check_first_byte(first: u8, version: Option<Version>) -> Result<u8, PacketError> {
    Err(PacketError::protocol(match (version, first) {
        (Some(_), 0x30..=0x3F | 0x40 | 0x50 | 0x62 | 0x70 | 0x82 | 0xA2 | 0xC0 | 0xE0) => return Ok(first),
        (Some(Version::Legacy), 0x6A | 0x8A | 0xAA) => return Ok(first & !DUPLICATE),
        (Some(_), 0x10) => "the client sent a second CONNECT",
        (Some(_), 0x20 | 0x90 | 0xB0 | 0xD0 | 0xF0) => "the packet type is not expected",
        (Some(_), _) => return Err(INVALID_FIRST_BYTE),
        (None, b'G') => "MQTT over WebSocket needs the WebSocket port, not the MQTT port",
        (None, 0x16) => "the client started TLS on a listener without TLS",
        (None, 0x10..=0x1F) => return Ok(first),
        (None, _) => "the first packet is not CONNECT",
    }))
}

/// A bridge sets this bit of the protocol level. No specification has it, but mosquitto and other brokers agree on it.
const BRIDGE_FLAG: u8 = 0x80;

fn decode_protocol(first: u8, mut reader: Reader<'_>) -> Result<Packet<'_>, PacketError> {
    let unsupported =
        PacketError { code: reason::UNSUPPORTED_PROTOCOL_VERSION, text: "only MQTT 3.1, 3.1.1 and 5 are supported" };
    let (name, level) = (reader.binary()?, reader.u8()?);
    let version = match (name, level & !BRIDGE_FLAG) {
        (b"MQIsdp", 3) => Version::Legacy,
        _ if first != 0x10 => return Err(INVALID_FIRST_BYTE),
        (b"MQTT", 4) => Version::V3,
        (b"MQTT", 5) => Version::V5,
        (b"MQTT" | b"MQIsdp", _) => return Ok(Packet::Connect(Version::V3, Err(unsupported))),
        _ => return Err(PacketError::protocol("the protocol name is not MQTT")),
    };
    Ok(Packet::Connect(version, Body { reader, version }.connect(level & BRIDGE_FLAG != 0)))
}

fn read_filter<'a>(reader: &mut Reader<'a>, version: Version) -> Result<&'a [u8], PacketError> {
    let filter = reader.text()?;
    check_filter(filter, version == Version::V5).map(|()| filter).map_err(PacketError::malformed)
}

/// The part of a packet after its fixed header.
struct Body<'a> {
    reader: Reader<'a>,
    version: Version,
}

impl<'a> Body<'a> {
    #[inline]
    fn decode(mut self, first: u8) -> Result<Packet<'a>, PacketError> {
        let packet = match first {
            0x30..=0x3F => return self.publish(first).map(Packet::Publish),
            0x40 => self.ack(AckKind::Ack)?,
            0x50 => self.ack(AckKind::Received)?,
            0x62 => self.ack(AckKind::Release)?,
            0x70 => self.ack(AckKind::Complete)?,
            0x82 => Packet::Subscribe(self.subscribe()?),
            0xA2 => self.unsubscribe()?,
            0xC0 => Packet::Ping,
            0xE0 => {
                let (code, properties) = self.optional_reason(&[SESSION_EXPIRY, REASON_STRING, SERVER_REFERENCE])?;
                Packet::Disconnect(code, properties.number(SESSION_EXPIRY))
            }
            _ => return Err(INVALID_FIRST_BYTE),
        };
        self.reader.end().map(|()| packet)
    }

    #[inline]
    fn properties(&mut self, allowed: &[u8]) -> Result<Properties<'a>, PacketError> {
        match self.version {
            Version::Legacy | Version::V3 => Ok(Properties::default()),
            Version::V5 => Properties::read(&mut self.reader, allowed),
        }
    }

    /// Reads a reason code and properties, which a packet may omit at its end.
    fn optional_reason(&mut self, allowed: &[u8]) -> Result<(u8, Properties<'a>), PacketError> {
        let has_code = self.version == Version::V5 && !self.reader.0.is_empty();
        let code = if has_code { self.reader.u8()? } else { reason::SUCCESS };
        Ok((code, if self.reader.0.is_empty() { Properties::default() } else { self.properties(allowed)? }))
    }

    fn connect(mut self, is_bridge: bool) -> Result<Connect<'a>, PacketError> {
        let flags = self.reader.u8()?;
        let is_set = |bit: u8| flags & 1 << bit != 0;
        let (has_will, will_qos, will_retain) = (is_set(2), flags >> 3 & 3, is_set(5));
        let has_lone_password = is_set(6) && !is_set(7) && self.version != Version::V5;
        let is_reserved_set = is_set(0) && self.version != Version::Legacy;
        if is_reserved_set || will_qos == 3 || (!has_will && (will_qos != 0 || will_retain)) || has_lone_password {
            return Err(PacketError::malformed("the CONNECT flags are invalid"));
        }
        let (keep_alive_s, properties) = (self.reader.u16()?, self.properties(CONNECT_PROPERTIES)?);
        if properties.bytes(AUTHENTICATION_DATA).is_some() && properties.bytes(AUTHENTICATION_METHOD).is_none() {
            return Err(PacketError::protocol("CONNECT has authentication data but no method"));
        }
        let client_id = self.reader.text()?;
        let mut will = None;
        if has_will {
            let (properties, topic) = (self.properties(WILL_PROPERTIES)?, self.reader.text()?);
            will = Some(Will {
                qos: will_qos,
                retain: will_retain,
                topic,
                id: 0,
                properties,
                payload: self.reader.binary()?,
            });
        }
        // MQTT 3.1 lets the packet end before a field whose flag is set.
        let has_field = |bit, rest: Reader<'_>| is_set(bit) && !(self.version == Version::Legacy && rest.0.is_empty());
        let user = if has_field(7, self.reader) { self.reader.text()? } else { &[] };
        let password = if has_field(6, self.reader) { self.reader.binary()? } else { &[] };
        self.reader.end()?;
        Ok(Connect { is_bridge, clean_start: is_set(1), keep_alive_s, properties, client_id, will, user, password })
    }

    #[inline]
    fn publish(mut self, first: u8) -> Result<Publish<'a>, PacketError> {
        let qos = first >> 1 & 3;
        if qos == 3 || (qos == 0 && first & 0x08 != 0) {
            return Err(PacketError::malformed("the PUBLISH flags are invalid"));
        }
        let topic = self.reader.text()?;
        let id = if qos > 0 { self.reader.packet_id()? } else { 0 };
        let properties = self.properties(PUBLISH_PROPERTIES)?;
        Ok(Publish { qos, retain: first & 1 != 0, topic, id, properties, payload: self.reader.0 })
    }

    fn ack(&mut self, kind: AckKind) -> Result<Packet<'a>, PacketError> {
        let (id, (code, _)) = (self.reader.packet_id()?, self.optional_reason(&[REASON_STRING])?);
        let valid =
            if matches!(kind, AckKind::Ack | AckKind::Received) { reason::OF_RECEIPT } else { reason::OF_RELEASE };
        match valid.contains(&code) {
            true => Ok(Packet::Ack(kind, id, code)),
            false => Err(PacketError::protocol("the reason code is not one of this packet type")),
        }
    }

    fn subscribe(&mut self) -> Result<Subscribe<'a>, PacketError> {
        let id = self.reader.packet_id()?;
        let identifier = self.properties(&[SUBSCRIPTION_IDENTIFIER])?.number(SUBSCRIPTION_IDENTIFIER).unwrap_or(0);
        let version = self.version;
        let options_max = if version == Version::V5 { 0x2F } else { 0x02 };
        let filters = self.list(|reader| match (read_filter(reader, version)?, SubscriptionOptions(reader.u8()?)) {
            (filter, options) if options.0 <= options_max && options.qos() < 3 => Ok((filter, options)),
            _ => Err(PacketError::malformed("the subscription options are invalid")),
        })?;
        Ok(Subscribe { id, identifier, filters })
    }

    fn unsubscribe(&mut self) -> Result<Packet<'a>, PacketError> {
        let id = self.reader.packet_id()?;
        self.properties(&[])?;
        let version = self.version;
        Ok(Packet::Unsubscribe(id, self.list(|reader| read_filter(reader, version))?))
    }

    /// Reads the rest of the packet as a list of filters.
    fn list<T>(&mut self, read: impl Fn(&mut Reader<'a>) -> Result<T, PacketError>) -> Result<Vec<T>, PacketError> {
        let mut items = Vec::new();
        while !self.reader.0.is_empty() {
            items.push(read(&mut self.reader)?);
        }
        (!items.is_empty()).then_some(items).ok_or(PacketError::protocol("the packet has no topic filter"))
    }
}
