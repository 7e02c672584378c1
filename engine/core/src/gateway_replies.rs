//! Gateway reply subjects: `_GR_.<cluster>.<server>.<reply>`.
//!
//! A request sent over a gateway gets this prefix when its reply subscription is so recent that the interest may not
//! have propagated. Subscribers in the remote cluster see the original reply subject. For a short time, their responses
//! are routed back by the prefix regardless of known interest.
//!
//! Each connection stores at most [`REPLIES_MAX`] mappings in [`REPLY_BYTES_MAX`] bytes and evicts the oldest first.
//! Mappings expire after [`RECENT_NS`].

use std::collections::VecDeque;

use crate::conn::ConnKind;
use crate::engine::Engine;
use crate::gateways::Gateways;
use crate::hash::{seeded_state, BytesMap};
use crate::message::Message;
use crate::protocol::client::Publish;
use crate::reserved::may_be_stream_output;

/// Period for which a subscription counts as recent and a reply mapping is valid.
pub(crate) const RECENT_NS: u64 = 2_000_000_000;
const REPLIES_MAX: usize = 16_384;
const REPLY_BYTES_MAX: usize = 4 << 20;

pub(crate) const PREFIX: &[u8] = b"_GR_.";
const HASH_CHARS: usize = 6;
/// Offsets of the server hash and the original reply subject.
const SERVER_AT: usize = PREFIX.len() + HASH_CHARS + 1;
const REPLY_AT: usize = SERVER_AT + HASH_CHARS + 1;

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
        if !subject.starts_with(PREFIX) {
            return None;
        }
        let reply = subject.get(REPLY_AT..).filter(|reply| !reply.is_empty())?;
        let dots = [subject.get(SERVER_AT - 1), subject.get(REPLY_AT - 1)];
        dots.iter().all(|dot| *dot == Some(&b'.')).then_some(Self {
            cluster: subject.get(PREFIX.len()..SERVER_AT - 1)?,
            server: subject.get(SERVER_AT..REPLY_AT - 1)?,
            reply,
        })
    }
}

impl Gateways {
    pub fn is_local_cluster(&self, reply: &GatewayReply<'_>) -> bool {
        self.reply_prefix.get(PREFIX.len()..SERVER_AT - 1) == Some(reply.cluster)
    }

    pub fn is_local_server(&self, reply: &GatewayReply<'_>) -> bool {
        self.is_local_cluster(reply) && self.reply_prefix.get(SERVER_AT..REPLY_AT - 1) == Some(reply.server)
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

impl Engine {
    /// Returns true if `_GR_.` reply subjects can arrive, through gateways or leafnodes.
    pub(crate) fn expects_gateway_replies(&self) -> bool {
        self.settings.gateways || self.leafnode_count > 0
    }

    /// Returns the prefix to add to the reply subject when forwarding to a gateway, or an empty slice.
    pub(crate) fn gateway_reply_prefix(&self, message: &Message<'_>) -> &[u8] {
        if self.gateways.outbound.is_empty() || message.reply.is_empty() || message.reply.starts_with(PREFIX) {
            return &[];
        }
        let Some(account) = self.accounts.get(message.account as usize) else { return &[] };
        let since_ns = message.now_ns.saturating_sub(RECENT_NS);
        // Interest in service replies is created by the first request, so always treat it as recent.
        let mut recent = message.reply.starts_with(b"_R_.");
        // The inbox of a mirror or source is also always treated as recent.
        recent |= message.from_kind == ConnKind::JetStream && !message.is_stream_output;
        if !recent && account.newest_sub_ns > since_ns {
            account.sublist.for_each_match(message.reply, |found| {
                let mut subs = found.iter().filter_map(|&sub| self.subs.get(sub));
                recent |= subs.any(|sub| sub.weight == 0 && sub.created_ns > since_ns);
            });
        }
        if recent {
            &self.gateways.reply_prefix
        } else {
            &[]
        }
    }

    /// Publishes a client's response under its `_GR_.` subject. Returns false if the subject has no valid mapping.
    pub(crate) fn publish_gateway_reply(&mut self, slot: u32, p: &Publish<'_>, buffer: &[u8], now_ns: u64) -> bool {
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        conn.gateway_replies = conn.gateway_replies.take().filter(|mappings| !mappings.is_expired(now_ns));
        let Some(mappings) = &conn.gateway_replies else { return false };
        let Some(gateway_reply) = mappings.find(p.subject, now_ns).map(<[u8]>::to_vec) else { return false };
        let (account, verbose) = (conn.admission.account, conn.admission.options.verbose);
        if !self.check_publish(slot, p.subject, now_ns) {
            return true;
        }
        if verbose {
            self.send(slot, b"+OK\r\n");
        }
        let matched = self.match_subject(account, &gateway_reply);
        self.deliver_to(slot, p, &gateway_reply, matched, buffer, now_ns);
        true
    }

    /// Handles a `_GR_.` subject on a message from another server. Strips the prefix unless the message must be relayed
    /// over a route. Returns `None` if it is addressed to another cluster.
    pub(crate) fn resolve_gateway_reply<'a>(&self, message: Message<'a>) -> Option<Message<'a>> {
        let Some(routed) = GatewayReply::parse(message.subject).filter(|_| self.settings.gateways) else {
            return Some(message);
        };
        if !self.gateways.is_local_cluster(&routed) {
            return None;
        }
        let gateway = matches!(message.from_kind, ConnKind::GatewayIn | ConnKind::GatewayOut);
        if gateway && !self.gateways.is_local_server(&routed) && self.has_route_to(routed.server) {
            return Some(message);
        }
        // Route it like a local publish, except for service replies, which only this server can resolve.
        let is_service_reply = gateway && routed.reply.starts_with(b"_R_.");
        let from_kind = if is_service_reply { message.from_kind } else { ConnKind::Client };
        Some(Message {
            subject: routed.reply,
            queue_filter: None,
            from_kind,
            is_stream_output: may_be_stream_output(message.reply),
            ..message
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
