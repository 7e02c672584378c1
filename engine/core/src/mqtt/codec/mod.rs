//! The MQTT wire format. Decoding borrows from the input and does not depend on how the input was split.

mod decode;
pub(crate) mod encode;
mod fields;
pub mod properties;
pub mod reason;

pub(crate) use decode::DUPLICATE;
pub use decode::{next_packet, AckKind, Connect, Decoded, Packet, Publish, Subscribe, Will};
pub(crate) use fields::{is_text, push_binary, push_varint, Reader};

/// The protocol version of a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Version {
    /// MQTT 3.1, which differs from 3.1.1 only in CONNECT, CONNACK and unused flags.
    Legacy,
    /// MQTT 3.1.1.
    #[default]
    V3,
    /// MQTT 5.0.
    V5,
}

/// Why a packet closes its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PacketError {
    /// The MQTT 5 reason code.
    pub code: u8,
    /// The cause, for the log and the client.
    pub text: &'static str,
}

impl PacketError {
    pub(crate) const fn malformed(text: &'static str) -> Self {
        Self { code: reason::MALFORMED_PACKET, text }
    }

    pub(crate) const fn protocol(text: &'static str) -> Self {
        Self { code: reason::PROTOCOL_ERROR, text }
    }
}

/// The options of a subscription, as in the SUBSCRIBE packet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SubscriptionOptions(pub u8);

impl SubscriptionOptions {
    #[inline]
    pub(crate) fn qos(self) -> u8 {
        self.0 & 0x03
    }

    pub(crate) fn with_qos_max(self, qos: u8) -> Self {
        Self(self.0 & !0x03 | self.qos().min(qos))
    }

    pub(crate) fn with_no_local(self) -> Self {
        Self(self.0 | 0x04)
    }

    pub(crate) fn with_retain_as_published(self) -> Self {
        Self(self.0 | 0x08)
    }

    #[inline]
    pub(crate) fn no_local(self) -> bool {
        self.0 & 0x04 != 0
    }

    #[inline]
    pub(crate) fn retain_as_published(self) -> bool {
        self.0 & 0x08 != 0
    }

    /// Whether subscribing sends the retained messages.
    pub(crate) fn sends_retained(self, is_new: bool) -> bool {
        match self.0 >> 4 {
            0 => true,
            1 => is_new,
            _ => false,
        }
    }
}
