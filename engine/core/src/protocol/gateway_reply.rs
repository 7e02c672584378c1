//! Gateway reply subjects: `_GR_.<cluster>.<server>.<reply>`.
//!
//! A request sent over a gateway gets this prefix when its reply subscription is so recent that the interest may not
//! have propagated. Subscribers in the remote cluster see the original reply subject. For a short time, their responses
//! are routed back by the prefix regardless of known interest.
//!
//! Each connection stores at most [`REPLIES_MAX`] mappings in [`REPLY_BYTES_MAX`] bytes and evicts the oldest first.
//! Mappings expire after [`RECENT_NS`].

use std::collections::VecDeque;

use crate::collections::hash::{seeded_state, BytesMap};
use crate::protocol::message::Message;

/// Period for which a subscription counts as recent and a reply mapping is valid.
pub(crate) const RECENT_NS: u64 = 2_000_000_000;
const REPLIES_MAX: usize = 16_384;
const REPLY_BYTES_MAX: usize = 4 << 20;
pub(crate) const GATEWAY_REPLY_PREFIX: &[u8] = b"_GR_.";
const HASH_CHARS: usize = 6;
/// Offsets of the server hash and the original reply subject.
pub(crate) const SERVER_AT: usize = GATEWAY_REPLY_PREFIX.len() + HASH_CHARS + 1;
pub(crate) const REPLY_AT: usize = SERVER_AT + HASH_CHARS + 1;

/// A parsed `_GR_.` subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GatewayReply<'a> {
    pub cluster: &'a [u8],
    pub server: &'a [u8],
    pub reply: &'a [u8],
}

impl<'a> GatewayReply<'a> {
    #[inline]
    pub fn parse(subject: &'a [u8]) -> Option<Self> {
        if !subject.starts_with(GATEWAY_REPLY_PREFIX) {
            return None;
        }
        let reply = subject.get(REPLY_AT..).filter(|reply| !reply.is_empty())?;
        let dots = [subject.get(SERVER_AT - 1), subject.get(REPLY_AT - 1)];
        dots.iter().all(|dot| *dot == Some(&b'.')).then_some(Self {
            cluster: subject.get(GATEWAY_REPLY_PREFIX.len()..SERVER_AT - 1)?,
            server: subject.get(SERVER_AT..REPLY_AT - 1)?,
            reply,
        })
    }
}

/// Per-connection map from original reply subjects to their `_GR_.` form.
#[derive(Debug)]
pub(crate) struct ReplyMap {
    mappings: BytesMap<(Box<[u8]>, u64)>,
    order: VecDeque<(Box<[u8]>, u64)>,
    bytes: usize,
}

impl ReplyMap {
    pub fn new(seed: u64) -> Self {
        Self { mappings: BytesMap::with_hasher(seeded_state(seed)), order: VecDeque::new(), bytes: 0 }
    }

    pub fn insert(&mut self, reply: &[u8], gateway_reply: &[u8], now_ns: u64) {
        let expires_ns = now_ns.saturating_add(RECENT_NS);
        self.bytes += reply.len() + gateway_reply.len();
        if let Some((old, _)) = self.mappings.insert(reply.into(), (gateway_reply.into(), expires_ns)) {
            self.bytes = self.bytes.saturating_sub(reply.len() + old.len());
        }
        self.order.push_back((reply.into(), expires_ns));
        while self.order.front().is_some_and(|(_, expires_ns)| {
            *expires_ns <= now_ns || self.order.len() > REPLIES_MAX || self.bytes > REPLY_BYTES_MAX
        }) {
            let Some((reply, expires_ns)) = self.order.pop_front() else { break };
            if self.mappings.get(&reply).is_some_and(|(_, current)| *current == expires_ns) {
                if let Some((gateway_reply, _)) = self.mappings.remove(&reply) {
                    self.bytes = self.bytes.saturating_sub(reply.len() + gateway_reply.len());
                }
            }
        }
    }

    /// Returns true if every mapping has expired.
    pub fn is_expired(&self, now_ns: u64) -> bool {
        self.order.back().is_none_or(|(_, expires_ns)| *expires_ns <= now_ns)
    }

    pub fn find(&self, subject: &[u8], now_ns: u64) -> Option<&[u8]> {
        let (gateway_reply, expires_ns) = self.mappings.get(subject)?;
        (*expires_ns > now_ns).then_some(gateway_reply)
    }
}

impl<'a> Message<'a> {
    /// Returns the message as local subscribers see it, without the `_GR_.` reply prefix. Returns `None` if it has no
    /// prefix.
    pub(crate) fn strip_gateway_reply(&self) -> Option<Message<'a>> {
        let routed = GatewayReply::parse(self.reply)?;
        let prefix_len = self.reply.len() - routed.reply.len();
        Some(Message {
            reply: routed.reply,
            gateway_reply: self.reply,
            tail: self.tail.get(prefix_len..)?,
            borrow_at: self.borrow_at.map(|at| at + prefix_len),
            ..*self
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_gateway_reply() {
        let parsed = GatewayReply::parse(b"_GR_.F2cAWZ.oWbmdX.in.1").unwrap();
        assert_eq!((parsed.cluster, parsed.server, parsed.reply), (&b"F2cAWZ"[..], &b"oWbmdX"[..], &b"in.1"[..]));
        for other in ["_GR_.F2cAWZ.oWbmdX.", "_GR_.F2cAWZ.oWbmdX", "_GR_.F2cAWZ_oWbmdX.a", "_GR_.", "in.1", "_GR_"] {
            assert_eq!(GatewayReply::parse(other.as_bytes()), None);
        }
    }

    #[test]
    fn reply_mapping_expires() {
        let mut replies = ReplyMap::new(1);
        replies.insert(b"in.1", b"_GR_.a", 0);
        replies.insert(b"in.1", b"_GR_.b", 10);
        assert_eq!(replies.find(b"in.1", RECENT_NS + 9), Some(&b"_GR_.b"[..]));
        assert_eq!(replies.find(b"in.1", RECENT_NS + 10), None);
        replies.insert(b"in.2", b"_GR_.c", RECENT_NS * 2);
        assert_eq!((replies.mappings.len(), replies.order.len(), replies.bytes), (1, 1, 10));
    }

    #[test]
    fn reply_map_is_bounded() {
        let mut replies = ReplyMap::new(1);
        for at in 0..REPLIES_MAX + 10 {
            replies.insert(at.to_string().as_bytes(), b"w", 0);
        }
        assert_eq!(
            (replies.mappings.len(), replies.find(b"9", 1), replies.order.len()),
            (REPLIES_MAX, None, REPLIES_MAX)
        );
        let long = vec![b'x'; REPLY_BYTES_MAX];
        replies.insert(b"long", &long, 0);
        assert!(replies.bytes <= REPLY_BYTES_MAX);
    }
}
