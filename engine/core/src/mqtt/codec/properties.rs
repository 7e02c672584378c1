//! MQTT 5 properties. Identifiers have their names in the specification.

use crate::mqtt::codec::{push_binary, push_varint, PacketError, Reader};
use crate::protocol::publisher_header::is_stamp;

pub(crate) const PAYLOAD_FORMAT: u8 = 0x01;
pub(crate) const MESSAGE_EXPIRY: u8 = 0x02;
pub(crate) const CONTENT_TYPE: u8 = 0x03;
pub(crate) const RESPONSE_TOPIC: u8 = 0x08;
pub(crate) const CORRELATION_DATA: u8 = 0x09;
pub(crate) const SUBSCRIPTION_IDENTIFIER: u8 = 0x0B;
pub(crate) const SESSION_EXPIRY: u8 = 0x11;
pub(crate) const ASSIGNED_CLIENT_IDENTIFIER: u8 = 0x12;
pub(crate) const AUTHENTICATION_METHOD: u8 = 0x15;
pub(crate) const AUTHENTICATION_DATA: u8 = 0x16;
pub(crate) const REQUEST_PROBLEM_INFORMATION: u8 = 0x17;
pub(crate) const WILL_DELAY: u8 = 0x18;
pub(crate) const REQUEST_RESPONSE_INFORMATION: u8 = 0x19;
pub(crate) const SERVER_REFERENCE: u8 = 0x1C;
pub(crate) const REASON_STRING: u8 = 0x1F;
pub(crate) const RECEIVE_MAXIMUM: u8 = 0x21;
pub(crate) const TOPIC_ALIAS_MAXIMUM: u8 = 0x22;
pub(crate) const TOPIC_ALIAS: u8 = 0x23;
pub(crate) const MAXIMUM_QOS: u8 = 0x24;
pub(crate) const USER_PROPERTY: u8 = 0x26;
pub(crate) const MAXIMUM_PACKET_SIZE: u8 = 0x27;

/// The value of a property.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value<'a> {
    /// An integer of any width.
    Number(u32),
    /// A string or binary data.
    Bytes(&'a [u8]),
    /// The name and value of a user property.
    Pair(&'a [u8], &'a [u8]),
}

impl<'a> Value<'a> {
    /// Returns the value of a user property that has the name of the stamp.
    pub(crate) fn as_stamp(self) -> Option<&'a [u8]> {
        match self {
            Self::Pair(name, value) if is_stamp(name) => Some(value),
            _ => None,
        }
    }
}

/// A valid list of properties, still encoded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Properties<'a>(&'a [u8]);

impl<'a> Properties<'a> {
    pub(crate) fn encoded_bytes(self) -> usize {
        self.0.len()
    }

    /// Reads a list that may have user properties and each of `allowed` once.
    #[inline]
    pub(crate) fn read(reader: &mut Reader<'a>, allowed: &[u8]) -> Result<Self, PacketError> {
        let length = reader.varint()?;
        let list = reader.take(length as usize)?;
        let (mut rest, mut seen) = (Reader(list), 0u64);
        while !rest.0.is_empty() {
            let (id, value) = read_property(&mut rest)?;
            if id == USER_PROPERTY {
                continue;
            }
            if !allowed.contains(&id) {
                return Err(PacketError::malformed("the packet has a property of another packet type"));
            }
            if seen & 1 << id != 0 {
                return Err(PacketError::protocol("a property is repeated"));
            }
            seen |= 1 << id;
            match (id, value) {
                (PAYLOAD_FORMAT | REQUEST_PROBLEM_INFORMATION | REQUEST_RESPONSE_INFORMATION, Value::Number(2..))
                | (SUBSCRIPTION_IDENTIFIER | RECEIVE_MAXIMUM | MAXIMUM_PACKET_SIZE, Value::Number(0)) => {
                    return Err(PacketError::protocol("a property is out of range"));
                }
                _ => {}
            }
        }
        Ok(Self(list))
    }

    #[inline]
    pub(crate) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Returns the identifiers and values in order.
    pub fn iter(self) -> impl Iterator<Item = (u8, Value<'a>)> {
        let mut rest = Reader(self.0);
        std::iter::from_fn(move || read_property(&mut rest).ok())
    }

    pub(crate) fn number(self, id: u8) -> Option<u32> {
        self.iter().find_map(|property| match property {
            (found, Value::Number(number)) if found == id => Some(number),
            _ => None,
        })
    }

    pub(crate) fn bytes(self, id: u8) -> Option<&'a [u8]> {
        self.iter().find_map(|property| match property {
            (found, Value::Bytes(bytes)) if found == id => Some(bytes),
            _ => None,
        })
    }
}

/// How a property is encoded.
enum Kind {
    Fixed(usize),
    Varint,
    Text,
    Binary,
    Pair,
}

fn kind_of(id: u8) -> Option<Kind> {
    Some(match id {
        PAYLOAD_FORMAT | REQUEST_PROBLEM_INFORMATION | REQUEST_RESPONSE_INFORMATION | MAXIMUM_QOS => Kind::Fixed(1),
        RECEIVE_MAXIMUM | TOPIC_ALIAS_MAXIMUM | TOPIC_ALIAS => Kind::Fixed(2),
        MESSAGE_EXPIRY | SESSION_EXPIRY | WILL_DELAY | MAXIMUM_PACKET_SIZE => Kind::Fixed(4),
        SUBSCRIPTION_IDENTIFIER => Kind::Varint,
        CONTENT_TYPE | RESPONSE_TOPIC | ASSIGNED_CLIENT_IDENTIFIER | AUTHENTICATION_METHOD => Kind::Text,
        SERVER_REFERENCE | REASON_STRING => Kind::Text,
        CORRELATION_DATA | AUTHENTICATION_DATA => Kind::Binary,
        USER_PROPERTY => Kind::Pair,
        _ => return None,
    })
}

fn read_property<'a>(reader: &mut Reader<'a>) -> Result<(u8, Value<'a>), PacketError> {
    let id = reader.u8()?;
    let value = match kind_of(id).ok_or(PacketError::malformed("the packet has an unknown property"))? {
        Kind::Fixed(width) => {
            Value::Number(reader.take(width)?.iter().fold(0, |sum, &byte| sum << 8 | u32::from(byte)))
        }
        Kind::Varint => Value::Number(reader.varint()?),
        Kind::Text => Value::Bytes(reader.text()?),
        Kind::Binary => Value::Bytes(reader.binary()?),
        Kind::Pair => Value::Pair(reader.text()?, reader.text()?),
    };
    Ok((id, value))
}

/// Appends one property.
pub(crate) fn push_property(out: &mut Vec<u8>, id: u8, value: Value<'_>) {
    out.push(id);
    match (value, kind_of(id)) {
        (Value::Number(number), Some(Kind::Fixed(width))) => out.extend(number.to_be_bytes().iter().skip(4 - width)),
        (Value::Number(number), _) => push_varint(out, number as usize),
        (Value::Bytes(bytes), _) => push_binary(out, bytes),
        (Value::Pair(name, value), _) => {
            push_binary(out, name);
            push_binary(out, value);
        }
    }
}
