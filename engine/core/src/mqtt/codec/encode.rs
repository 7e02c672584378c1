//! Encodes the packets that the server sends.

use crate::mqtt::codec::properties::{push_property, Value, USER_PROPERTY, WILL_DELAY};
use crate::mqtt::codec::{push_binary, push_varint, reason, AckKind, Version, Will, DUPLICATE};
use crate::protocol::publisher_header;

pub(crate) const PING_RESPONSE: &[u8] = &[0xD0, 0];
pub(crate) const SUBACK: u8 = 0x90;
pub(crate) const UNSUBACK: u8 = 0xB0;
/// The largest packet that the format allows.
pub(crate) const PACKET_BYTES_MAX: usize = 1 << 28;

fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(body.len() + 5);
    out.push(first);
    push_varint(&mut out, body.len());
    out.extend_from_slice(body);
    out
}

fn push_properties(out: &mut Vec<u8>, properties: &[u8]) {
    push_varint(out, properties.len());
    out.extend_from_slice(properties);
}

#[inline]
pub(crate) fn publish_flags(qos: u8, retain: bool) -> u8 {
    qos << 1 | u8::from(retain)
}

/// Returns CONNACK, unless the version cannot express the code.
pub(crate) fn connack(version: Version, is_present: bool, code: u8, properties: &[u8]) -> Option<Vec<u8>> {
    let mut body = vec![u8::from(is_present && version != Version::Legacy)];
    match version {
        Version::Legacy | Version::V3 => body.push(reason::to_return_code(code)?),
        Version::V5 => {
            body.push(code);
            push_properties(&mut body, properties);
        }
    }
    Some(packet(0x20, &body))
}

/// Returns the DISCONNECT of MQTT 5.
pub(crate) fn disconnect(code: u8, properties: &[u8]) -> Vec<u8> {
    let mut body = vec![code];
    push_properties(&mut body, properties);
    packet(0xE0, &body)
}

/// Passes PUBACK, PUBREC, PUBREL or PUBCOMP to `send`.
#[inline]
pub(crate) fn ack(version: Version, kind: AckKind, id: u16, code: u8, send: impl FnOnce(&[u8])) {
    let [high, low] = id.to_be_bytes();
    match version == Version::V5 && code != reason::SUCCESS {
        true => send(&[kind as u8, 3, high, low, code]),
        false => send(&[kind as u8, 2, high, low]),
    }
}

/// Returns SUBACK or UNSUBACK.
pub(crate) fn filter_ack(version: Version, first: u8, id: u16, codes: &[u8]) -> Vec<u8> {
    let mut body = id.to_be_bytes().to_vec();
    match version {
        Version::V5 => body.extend(std::iter::once(&0).chain(codes)),
        _ if first == SUBACK => body.extend(codes.iter().map(|&code| code.min(reason::UNSPECIFIED_ERROR))),
        _ => {}
    }
    packet(first, &body)
}

/// Returns a will as the MQTT 5 PUBLISH that its client could have sent. Any router may publish it after the connection
/// has gone, so it has the client's `stamp` as a user property, and no other property of that name.
pub(crate) fn will(will: &Will<'_>, stamp: Option<&[u8]>) -> Vec<u8> {
    let (mut body, mut properties) = (Vec::new(), Vec::new());
    push_binary(&mut body, will.topic);
    if will.qos > 0 {
        body.extend_from_slice(&1u16.to_be_bytes());
    }
    let is_kept = |(id, value): &(u8, Value<'_>)| *id != WILL_DELAY && value.as_stamp().is_none();
    let stamp = stamp.map(|stamp| (USER_PROPERTY, Value::Pair(publisher_header::NAME.as_bytes(), stamp)));
    for (id, value) in will.properties.iter().filter(is_kept).chain(stamp) {
        push_property(&mut properties, id, value);
    }
    push_properties(&mut body, &properties);
    body.extend_from_slice(will.payload);
    packet(0x30 | publish_flags(will.qos, will.retain), &body)
}

/// Returns a property list.
pub(crate) fn properties<'a>(list: impl IntoIterator<Item = (u8, Value<'a>)>) -> Vec<u8> {
    let mut out = Vec::new();
    list.into_iter().for_each(|(id, value)| push_property(&mut out, id, value));
    out
}

/// Describes a packet in either direction for the protocol trace. It shows neither credentials nor payloads.
pub(crate) fn describe(packet: &[u8]) -> Vec<u8> {
    const NAMES: [&str; 16] = [
        "RESERVED",
        "CONNECT",
        "CONNACK",
        "PUBLISH",
        "PUBACK",
        "PUBREC",
        "PUBREL",
        "PUBCOMP",
        "SUBSCRIBE",
        "SUBACK",
        "UNSUBSCRIBE",
        "UNSUBACK",
        "PINGREQ",
        "PINGRESP",
        "DISCONNECT",
        "AUTH",
    ];
    let mut reader = super::Reader(packet);
    let (first, length) = (reader.u8().unwrap_or(0), reader.partial_varint().and_then(Result::ok).unwrap_or(0));
    let mut text = NAMES.get(usize::from(first >> 4)).copied().unwrap_or_default().to_string();
    let (is_publish, qos) = (first >> 4 == 3, first >> 1 & 3);
    if is_publish {
        let topic = String::from_utf8_lossy(reader.binary().unwrap_or(&[]));
        text += &format!(" {topic} dup={} QoS={qos} retain={} length={length}", first & DUPLICATE != 0, first & 1 != 0);
    }
    if (is_publish && qos > 0) || (4..=11).contains(&(first >> 4)) {
        text += &format!(" pi={}", reader.u16().unwrap_or(0));
    }
    text.into_bytes()
}
