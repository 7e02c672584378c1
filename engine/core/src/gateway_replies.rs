//! Reply subjects that know their way back between clusters (reference: wire protocol 3.8).
//!
//! `_GR_.<cluster>.<server>.<reply>`: a request goes to another cluster with such a reply subject when whoever waits for the
//! answer subscribed so recently that interest in it may not be known everywhere. There, receivers see the reply subject as
//! it was; what they publish to it for a while takes the way back, whatever interest is known.
//!
//! Invariants: a connection remembers at most [`REPLIES_MAX`] reply subjects in at most [`REPLY_BYTES_MAX`] bytes, the
//! oldest go first; none is used after [`RECENT_NS`].

use std::collections::VecDeque;

use crate::codec::client::Publish;
use crate::conn::Kind;
use crate::engine::Engine;
use crate::gateways::Gateways;
use crate::hash::{seeded, BytesMap};
use crate::message::Message;
use crate::reserved::may_be_stream_output;

/// How long a subscription is recent, and a reply subject is remembered.
pub(crate) const RECENT_NS: u64 = 2_000_000_000;
const REPLIES_MAX: usize = 16_384;
const REPLY_BYTES_MAX: usize = 4 << 20;

pub(crate) const PREFIX: &[u8] = b"_GR_.";
const HASH_CHARS: usize = 6;
/// Where the server's hash and the reply itself begin.
const SERVER_AT: usize = PREFIX.len() + HASH_CHARS + 1;
const REPLY_AT: usize = SERVER_AT + HASH_CHARS + 1;

/// A reply subject taken apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RoutedReply<'a> {
    pub cluster: &'a [u8],
    pub server: &'a [u8],
    pub reply: &'a [u8],
}

impl<'a> RoutedReply<'a> {
    #[inline]
    pub fn read(subject: &'a [u8]) -> Option<Self> {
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
    /// It leads to this cluster.
    pub fn is_own(&self, reply: &RoutedReply<'_>) -> bool {
        self.reply_start.get(PREFIX.len()..SERVER_AT - 1) == Some(reply.cluster)
    }

    /// It leads to this very server.
    pub fn leads_here(&self, reply: &RoutedReply<'_>) -> bool {
        self.is_own(reply) && self.reply_start.get(SERVER_AT..REPLY_AT - 1) == Some(reply.server)
    }
}

/// Where answers of one connection go, by the reply subjects that it knows.
#[derive(Debug)]
pub(crate) struct Replies {
    ways: BytesMap<(Box<[u8]>, u64)>,
    order: VecDeque<(Box<[u8]>, u64)>,
    bytes: usize,
}

impl Replies {
    pub fn new(seed: u64) -> Self {
        Self { ways: BytesMap::with_hasher(seeded(seed)), order: VecDeque::new(), bytes: 0 }
    }

    pub fn note(&mut self, reply: &[u8], way: &[u8], now_ns: u64) {
        let due_ns = now_ns.saturating_add(RECENT_NS);
        self.bytes += reply.len() + way.len();
        if let Some((old, _)) = self.ways.insert(reply.into(), (way.into(), due_ns)) {
            self.bytes = self.bytes.saturating_sub(reply.len() + old.len());
        }
        self.order.push_back((reply.into(), due_ns));
        while self.order.front().is_some_and(|(_, due_ns)| {
            *due_ns <= now_ns || self.order.len() > REPLIES_MAX || self.bytes > REPLY_BYTES_MAX
        }) {
            let Some((reply, due_ns)) = self.order.pop_front() else { break };
            if self.ways.get(&reply).is_some_and(|(_, current)| *current == due_ns) {
                if let Some((way, _)) = self.ways.remove(&reply) {
                    self.bytes = self.bytes.saturating_sub(reply.len() + way.len());
                }
            }
        }
    }

    /// None of them is used any more.
    pub fn is_over(&self, now_ns: u64) -> bool {
        self.order.back().is_none_or(|(_, due_ns)| *due_ns <= now_ns)
    }

    pub fn find(&self, subject: &[u8], now_ns: u64) -> Option<&[u8]> {
        let (way, due_ns) = self.ways.get(subject)?;
        (*due_ns > now_ns).then_some(way)
    }
}

impl<'a> Message<'a> {
    /// The message as those see it who are not to know the way back; `None` when there is none in it.
    pub(crate) fn without_way(&self) -> Option<Message<'a>> {
        let routed = RoutedReply::read(self.reply)?;
        let cut = self.reply.len() - routed.reply.len();
        Some(Message {
            reply: routed.reply,
            way: self.reply,
            tail: self.tail.get(cut..)?,
            borrow_at: self.borrow_at.map(|at| at + cut),
            ..*self
        })
    }
}

impl Engine {
    /// Messages with a way back in their reply subject may come: from other clusters, or from behind a leaf node connection.
    pub(crate) fn meets_ways(&self) -> bool {
        self.settings.gateways || self.leafs > 0
    }

    /// What goes before the reply subject of a message for another cluster.
    pub(crate) fn way_back(&self, message: &Message<'_>) -> &[u8] {
        if self.gateways.outbound.is_empty() || message.reply.is_empty() || message.reply.starts_with(PREFIX) {
            return &[];
        }
        let Some(account) = self.accounts.get(message.account as usize) else { return &[] };
        let since_ns = message.now_ns.saturating_sub(RECENT_NS);
        // Interest in answers for other accounts is always as new as the first of them.
        let mut recent = message.reply.starts_with(b"_R_.");
        // So is the inbox of a mirror or source.
        recent |= message.from_kind == Kind::JetStream && !message.is_stream_output;
        if !recent && account.newest_sub_ns > since_ns {
            account.interest.matching(message.reply, |found| {
                let mut subs = found.iter().filter_map(|&sub| self.subs.get(sub));
                recent |= subs.any(|sub| sub.weight == 0 && sub.made_ns > since_ns);
            });
        }
        if recent {
            &self.gateways.reply_start
        } else {
            &[]
        }
    }

    /// A client publishes to a reply subject with a way back; false when it is none, or none any more.
    pub(crate) fn publish_back(&mut self, slot: u32, p: &Publish<'_>, buffer: &[u8], now_ns: u64) -> bool {
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        conn.ways = conn.ways.take().filter(|ways| !ways.is_over(now_ns));
        let Some(ways) = &conn.ways else { return false };
        let Some(way) = ways.find(p.subject, now_ns).map(<[u8]>::to_vec) else { return false };
        let (account, verbose) = (conn.admission.account, conn.admission.wishes.verbose);
        if !self.may_publish(slot, p.subject, now_ns) {
            return true;
        }
        if verbose {
            self.send(slot, b"+OK\r\n");
        }
        let route = self.route_for(account, &way);
        self.deliver_to(slot, p, &way, route, buffer, now_ns);
        true
    }

    /// How a message of another server goes on whose subject is a reply subject with a way in it; `None` is nowhere.
    pub(crate) fn on_its_way<'a>(&self, message: Message<'a>) -> Option<Message<'a>> {
        let Some(routed) = RoutedReply::read(message.subject).filter(|_| self.settings.gateways) else {
            return Some(message);
        };
        if !self.gateways.is_own(&routed) {
            return None;
        }
        let gateway = matches!(message.from_kind, Kind::GatewayIn | Kind::GatewayOut);
        if gateway && !self.gateways.leads_here(&routed) && self.has_member(routed.server) {
            return Some(message);
        }
        // Here it starts again like what a client publishes, but for answers that only this server can take further.
        let within = gateway && routed.reply.starts_with(b"_R_.");
        let from_kind = if within { message.from_kind } else { Kind::Client };
        Some(Message {
            subject: routed.reply,
            named: None,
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
    fn a_reply_subject_is_taken_apart() {
        let read = RoutedReply::read(b"_GR_.F2cAWZ.oWbmdX.in.1").unwrap();
        assert_eq!((read.cluster, read.server, read.reply), (&b"F2cAWZ"[..], &b"oWbmdX"[..], &b"in.1"[..]));
        for other in ["_GR_.F2cAWZ.oWbmdX.", "_GR_.F2cAWZ.oWbmdX", "_GR_.F2cAWZ_oWbmdX.a", "_GR_.", "in.1", "_GR_"] {
            assert_eq!(RoutedReply::read(other.as_bytes()), None);
        }
    }

    #[test]
    fn a_way_is_known_for_a_while() {
        let mut replies = Replies::new(1);
        replies.note(b"in.1", b"_GR_.a", 0);
        replies.note(b"in.1", b"_GR_.b", 10);
        assert_eq!(replies.find(b"in.1", RECENT_NS + 9), Some(&b"_GR_.b"[..]));
        assert_eq!(replies.find(b"in.1", RECENT_NS + 10), None);
        replies.note(b"in.2", b"_GR_.c", RECENT_NS * 2);
        assert_eq!((replies.ways.len(), replies.order.len(), replies.bytes), (1, 1, 10));
    }

    #[test]
    fn ways_are_bounded() {
        let mut replies = Replies::new(1);
        for at in 0..REPLIES_MAX + 10 {
            replies.note(at.to_string().as_bytes(), b"w", 0);
        }
        assert_eq!((replies.ways.len(), replies.find(b"9", 1), replies.order.len()), (REPLIES_MAX, None, REPLIES_MAX));
        let long = vec![b'x'; REPLY_BYTES_MAX];
        replies.note(b"long", &long, 0);
        assert!(replies.bytes <= REPLY_BYTES_MAX);
    }
}
