//! The notice that takes the place of a delivery which is too large for a link.
//! See `docs/design/messages.md#messages-that-are-too-large`.
//!
//! It has status 100 and no reply subject, so receivers that do not know it take it for a heartbeat, and store nothing.

use super::header_fields;

const STATUS_LINE: &[u8] = b"NATS/1.0 100 Message Too Large\r\n";
const ACK_SUBJECT: &[u8] = b"Nats-Undelivered";
const SIZE: &[u8] = b"Nats-Msg-Size";
const LIMIT: &[u8] = b"Nats-Max-Payload";

/// A delivery that a link has not carried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Oversized<'a> {
    /// The delivery's reply subject, which has the message's sequence and subject.
    pub reply: &'a [u8],
    /// The size of its headers and payload.
    pub bytes: u64,
    /// The limit of the link's other end.
    pub bytes_max: u64,
}

impl<'a> Oversized<'a> {
    /// Returns the notice's header block. It has no payload.
    pub fn encode(&self) -> Vec<u8> {
        let (bytes, bytes_max) = (self.bytes.to_string(), self.bytes_max.to_string());
        let mut block = STATUS_LINE.to_vec();
        for (name, value) in [(ACK_SUBJECT, self.reply), (SIZE, bytes.as_bytes()), (LIMIT, bytes_max.as_bytes())] {
            block.extend([name, b": ", value, b"\r\n"].concat());
        }
        block.extend(b"\r\n");
        block
    }

    /// Returns `None` unless the message is a notice. A stored message with such headers is delivered with a `reply`.
    #[inline]
    pub fn parse(reply: &[u8], block: &'a [u8]) -> Option<Self> {
        if !reply.is_empty() || !block.starts_with(STATUS_LINE) {
            return None;
        }
        let find = |wanted| header_fields(block).find_map(|(name, value)| (name == wanted).then_some(value));
        let number = |name| std::str::from_utf8(find(name)?).ok()?.parse().ok();
        Some(Self { reply: find(ACK_SUBJECT)?, bytes: number(SIZE)?, bytes_max: number(LIMIT)? })
    }
}
