//! Carries the QoS, flags and properties of an MQTT message in NATS headers.
//!
//! A user property is a header of the same name. One that would not survive as a header, or that the server would act
//! on, is percent-encoded into `Nmqtt-Property`.

use std::io::Write;

use crate::mqtt::codec::encode::publish_flags;
use crate::mqtt::codec::properties::*;
use crate::mqtt::codec::{is_text, Publish};
use crate::mqtt::topic::push_topic;
use crate::protocol::header_fields;
use crate::protocol::line_text::push_line;
use crate::protocol::publisher_header::{is_stamp, names_publisher};

/// The headers of a QoS 0 message without properties.
pub const PLAIN: &[u8] = b"NATS/1.0\r\nNmqtt-Pub:0\r\n\r\n";
const START: &[u8] = b"NATS/1.0\r\n";

// nats-server uses these three as well.
const QOS: &[u8] = b"Nmqtt-Pub";
pub(crate) const RETAINED_TOPIC: &[u8] = b"Nmqtt-RTopic";
const RETAINED_FLAGS: &[u8] = b"Nmqtt-RFlags";
/// A checksum of the subject under which the message was stored.
const STORED: &[u8] = b"Nmqtt-Stored";
const RETAIN: &[u8] = b"Nmqtt-Retain";
const SESSION: &[u8] = b"Nmqtt-Session";
const TIME: &[u8] = b"Nmqtt-Time";
const EXPIRY: &[u8] = b"Nmqtt-Expiry";
const FORMAT: &[u8] = b"Nmqtt-Format";
pub(crate) const RESPONSE: &[u8] = b"Nmqtt-Response";
const CORRELATION: &[u8] = b"Nmqtt-Correlation";
const PROPERTY: &[u8] = b"Nmqtt-Property";
const MEDIA_TYPE: &[u8] = b"Content-Type";
/// A content type that starts or ends with a space, which a header would lose.
const ESCAPED_MEDIA_TYPE: &[u8] = b"Nmqtt-Type";
/// With this header, a NATS client asks for QoS 1 or 2.
const REQUESTED_QOS: &[u8] = b"Nmqtt-Qos";
/// With this header, a stream drops the repetition of a message.
pub(crate) const MESSAGE_ID: &str = "Nats-Msg-Id";
/// A service import adds this header.
const REQUEST_INFO: &[u8] = b"Nats-Request-Info";
/// With these headers, a stream answers a message that it has not stored yet, and may never store.
const BATCH_PREFIX: &[u8] = b"Nats-Batch-";

/// Builds a header block.
pub(crate) struct Block(Vec<u8>);

impl Block {
    fn new() -> Self {
        let mut block = Vec::with_capacity(80);
        block.extend_from_slice(START);
        Self(block)
    }

    /// The headers of the copy for NATS subscribers and QoS 0 subscriptions. `subject` is the mapped subject.
    pub fn live(publish: &Publish<'_>, subject: &[u8]) -> Self {
        let mut block = Self::with_flags(publish);
        if publish.qos > 0 {
            block.number(STORED, natsfleet_checksum::crc32c(subject).into());
        }
        let is_reserved = |name: &[u8]| name.eq_ignore_ascii_case(REQUEST_INFO) || name.starts_with(BATCH_PREFIX);
        block.properties(publish.properties, is_reserved);
        block
    }

    /// The headers of the copy for QoS 1 and 2 subscriptions. `session` is set if its publisher may set No Local.
    pub fn stored(publish: &Publish<'_>, session: Option<u64>, wall_ms: u64) -> Self {
        let mut block = Self::with_flags(publish);
        if let Some(session) = session {
            block.number(SESSION, session);
        }
        block.stored_properties(publish.properties, wall_ms);
        block
    }

    /// The headers of a retained message. One without a payload is a delete marker.
    pub fn retained(publish: &Publish<'_>, subject: &[u8], wall_ms: u64) -> Self {
        let (mut block, mut topic) = (Self::new(), Vec::new());
        push_topic(subject, &mut topic);
        block.line(RETAINED_TOPIC, &topic);
        let marker = if publish.payload.is_empty() { "-" } else { "" };
        block.line(RETAINED_FLAGS, format!("{marker}{:x}", publish_flags(publish.qos, true)).as_bytes());
        if !publish.payload.is_empty() {
            block.stored_properties(publish.properties, wall_ms);
        }
        block
    }

    /// The headers of a response, with the correlation data of its request.
    pub fn response(headers: &[u8], correlation: &[u8]) -> Self {
        let mut block = Self::new();
        // Some NATS clients copy the headers of the request into the response.
        for (name, value) in
            header_fields(headers).filter(|(name, _)| *name == PROPERTY || !name.starts_with(b"Nmqtt-"))
        {
            block.line(name, value);
        }
        block.escaped(CORRELATION, &[correlation]);
        block
    }

    /// The headers of the stored and the live copy of a NATS client's message that asks for this QoS.
    pub fn copies_of(headers: &[u8], qos: u8, subject: &[u8], wall_ms: u64) -> [Vec<u8>; 2] {
        let is_property = |name| [EXPIRY, FORMAT, RESPONSE, CORRELATION, PROPERTY, ESCAPED_MEDIA_TYPE].contains(&name);
        let is_internal =
            |name: &[u8]| [&b"Nmqtt-"[..], b"Nats-Trace-", b"Natsfleet-"].iter().any(|start| name.starts_with(start));
        let mut stored = Self::new();
        stored.number(QOS, qos.into());
        for (name, value) in header_fields(headers).filter(|&(name, _)| is_property(name) || !is_internal(name)) {
            stored.line(name, value);
        }
        let mut live = Self(stored.0.clone());
        live.number(STORED, natsfleet_checksum::crc32c(subject).into());
        if header_fields(headers).any(|(name, _)| name == EXPIRY) {
            stored.number(TIME, wall_ms);
        }
        [stored.finish(), live.finish()]
    }

    fn with_flags(publish: &Publish<'_>) -> Self {
        let mut block = Self::new();
        block.line(QOS, &[b'0' + publish.qos]);
        if publish.retain {
            block.line(RETAIN, b"1");
        }
        block
    }

    pub fn line(&mut self, name: &[u8], value: &[u8]) {
        push_line(&mut self.0, &[name, b":", value]);
    }

    pub fn number(&mut self, name: &[u8], value: u64) {
        self.0.extend_from_slice(name);
        self.0.push(b':');
        push_number(&mut self.0, value);
        self.0.extend_from_slice(b"\r\n");
    }

    /// Names the response topic, if the reply subject does not.
    pub fn response_topic(&mut self, topic: &[u8]) {
        self.escaped(RESPONSE, &[topic]);
    }

    /// Appends a header whose value is `parts`, percent-encoded and joined by `=`.
    fn escaped(&mut self, name: &[u8], parts: &[&[u8]]) {
        let mut value = Vec::new();
        for (at, part) in parts.iter().enumerate() {
            if at > 0 {
                value.push(b'=');
            }
            for &byte in *part {
                match byte {
                    b'!'..=b'~' if byte != b'%' && byte != b'=' => value.push(byte),
                    _ => drop(write!(value, "%{byte:02X}")),
                }
            }
        }
        self.line(name, &value);
    }

    fn stored_properties(&mut self, properties: Properties<'_>, wall_ms: u64) {
        self.properties(properties, is_system_header);
        if let Some(topic) = properties.bytes(RESPONSE_TOPIC) {
            self.response_topic(topic);
        }
        if properties.number(MESSAGE_EXPIRY).is_some() {
            self.number(TIME, wall_ms);
        }
    }

    fn properties(&mut self, properties: Properties<'_>, is_reserved: impl Fn(&[u8]) -> bool) {
        for property in properties.iter() {
            match property {
                (PAYLOAD_FORMAT, Value::Number(format)) => self.number(FORMAT, format.into()),
                (MESSAGE_EXPIRY, Value::Number(seconds)) => self.number(EXPIRY, seconds.into()),
                (CONTENT_TYPE, Value::Bytes(text)) if text.trim_ascii() == text => self.line(MEDIA_TYPE, text),
                (CONTENT_TYPE, Value::Bytes(text)) => self.escaped(ESCAPED_MEDIA_TYPE, &[text]),
                (CORRELATION_DATA, Value::Bytes(data)) => self.escaped(CORRELATION, &[data]),
                (_, Value::Pair(name, _)) if names_publisher(name) => {}
                (_, Value::Pair(name, value)) if is_header(name, value) && !is_reserved(name) => self.line(name, value),
                (_, Value::Pair(name, value)) => self.escaped(PROPERTY, &[name, value]),
                _ => {}
            }
        }
    }

    pub fn finish(mut self) -> Vec<u8> {
        self.0.extend_from_slice(b"\r\n");
        self.0
    }
}

/// Returns the QoS that a NATS client's message asks for, if that is 1 or 2.
#[inline]
pub(crate) fn requested_qos(block: &[u8]) -> Option<u8> {
    // Few headers have this letter, so most messages are done after one search.
    memchr::memchr(b'Q', block)?;
    let (_, value) = header_fields(block).find(|(name, _)| *name == REQUESTED_QOS)?;
    parse_number(value).filter(|qos| (1..=2).contains(qos))
}

/// Whether a user property is read back unchanged from a header.
fn is_header(name: &[u8], value: &[u8]) -> bool {
    let is_token = !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(byte));
    is_token && value.trim_ascii() == value && !name.starts_with(b"Nmqtt-") && !name.eq_ignore_ascii_case(MEDIA_TYPE)
}

/// Whether a stream may act on this header or add it.
fn is_system_header(name: &[u8]) -> bool {
    name.starts_with(b"Nats-") || name.starts_with(b"Natsfleet-")
}

pub(crate) fn parse_number<T: std::str::FromStr>(digits: &[u8]) -> Option<T> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Appends a number in decimal.
#[inline]
pub(crate) fn push_number(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

fn unescape(text: &[u8]) -> Vec<u8> {
    let (mut out, mut rest) = (Vec::with_capacity(text.len()), text);
    while let Some((&byte, after)) = rest.split_first() {
        let digits = after.split_at_checked(2).filter(|_| byte == b'%');
        let escaped =
            digits.and_then(|(hex, after)| Some((u8::from_str_radix(std::str::from_utf8(hex).ok()?, 16).ok()?, after)));
        let (byte, after) = escaped.unwrap_or((byte, after));
        out.push(byte);
        rest = after;
    }
    out
}

/// The headers that decide whether and how a message is delivered.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Summary<'a> {
    pub qos: u8,
    pub retain: bool,
    /// The publisher's session.
    pub session: Option<u64>,
    /// The response topic, still escaped.
    response: Option<&'a [u8]>,
    expiry_s: Option<u32>,
    /// When a message that expires was stored.
    pub time_ms: Option<u64>,
    checksum: Option<u32>,
    is_imported: bool,
}

impl<'a> Summary<'a> {
    #[inline]
    pub fn parse(block: &'a [u8]) -> Self {
        let mut summary = Self::default();
        if block.is_empty() || block == PLAIN {
            return summary;
        }
        for (name, value) in header_fields(block) {
            let digit = value.first().map_or(0, |digit| digit.wrapping_sub(b'0'));
            match name {
                QOS if digit <= 2 => summary.qos = digit,
                RETAINED_FLAGS => {
                    let flags = value.last().and_then(|&digit| char::from(digit).to_digit(16)).unwrap_or(0);
                    summary.qos = (flags as u8 >> 1 & 3).min(2);
                }
                RETAIN => summary.retain = true,
                SESSION => summary.session = parse_number(value),
                RESPONSE => summary.response = Some(value),
                EXPIRY => summary.expiry_s = parse_number(value),
                TIME => summary.time_ms = parse_number(value),
                STORED => summary.checksum = parse_number(value),
                REQUEST_INFO => summary.is_imported = true,
                _ => {}
            }
        }
        summary
    }

    /// Whether consumers deliver this live message too. A mapping, an import or a NATS client may have passed it on
    /// with its headers, under a subject that it was not stored under.
    #[inline]
    pub fn is_stored_as(&self, subject: &[u8]) -> bool {
        self.qos > 0
            && !self.is_imported
            && self.checksum.is_none_or(|checksum| checksum == natsfleet_checksum::crc32c(subject))
    }

    /// Returns the wall-clock time at which a stored message expires.
    pub fn expires_ms(&self) -> Option<u64> {
        Some(self.time_ms?.saturating_add(u64::from(self.expiry_s?) * 1000))
    }

    pub fn response_topic(&self) -> Option<Vec<u8>> {
        let is_topic =
            |topic: &Vec<u8>| is_string(topic) && !topic.is_empty() && memchr::memchr2(b'+', b'#', topic).is_none();
        self.response.map(unescape).filter(is_topic)
    }
}

fn is_string(bytes: &[u8]) -> bool {
    bytes.len() <= usize::from(u16::MAX) && is_text(bytes)
}

/// Appends the properties in a header block, except for the response topic. A header that is not valid MQTT text is
/// left out. `wall_ms` is the current time for a message from a stream, and `None` for a live one.
pub(crate) fn push_properties(out: &mut Vec<u8>, block: &[u8], summary: &Summary<'_>, wall_ms: Option<u64>) {
    let left_s = |(expires_ms, wall_ms): (u64, u64)| expires_ms.saturating_sub(wall_ms).div_ceil(1000);
    if let Some(expiry_s) = summary.expiry_s {
        let left_s = summary.expires_ms().zip(wall_ms).map_or(u64::MAX, left_s).min(expiry_s.into());
        push_property(out, MESSAGE_EXPIRY, Value::Number(left_s as u32));
    }
    let mut seen = 0u64;
    let mut push = |id: u8, value: Value<'_>| {
        if id == USER_PROPERTY || seen & 1 << id == 0 {
            push_property(out, id, value);
        }
        seen |= 1 << id;
    };
    for (name, value) in header_fields(block) {
        match name {
            FORMAT => push(PAYLOAD_FORMAT, Value::Number((value == b"1").into())),
            CORRELATION => push(CORRELATION_DATA, Value::Bytes(&unescape(value))),
            ESCAPED_MEDIA_TYPE if is_string(&unescape(value)) => push(CONTENT_TYPE, Value::Bytes(&unescape(value))),
            PROPERTY => {
                let mut parts = value.splitn(2, |&byte| byte == b'=').map(unescape);
                if let Some((name, value)) =
                    parts.next().zip(parts.next()).filter(|(a, b)| is_string(a) && is_string(b) && !names_publisher(a))
                {
                    push(USER_PROPERTY, Value::Pair(&name, &value));
                }
            }
            _ if name.starts_with(b"Nmqtt-") || (wall_ms.is_some() && is_system_header(name) && !is_stamp(name)) => {}
            _ if !is_string(name) || !is_string(value) => {}
            _ if name.eq_ignore_ascii_case(MEDIA_TYPE) => push(CONTENT_TYPE, Value::Bytes(value)),
            _ => push(USER_PROPERTY, Value::Pair(name, value)),
        }
    }
}
