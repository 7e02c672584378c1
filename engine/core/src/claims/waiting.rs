//! The messages that wait for one group's leader, in the order of their arrival.

use std::collections::VecDeque;

use crate::protocol::claim::Mark;
use crate::protocol::{ConnKind, Message};

/// The longest wait of a message. Clients time out after 5 s.
const WAIT_NS: u64 = 4_000_000_000;
/// With more than this waiting for a group, its publishers are throttled.
const THROTTLE_BYTES: usize = 4 << 20;
/// Further messages are refused. A group may always have `RESERVED_BYTES`, so that others cannot use up its share.
const GROUP_BYTES_MAX: usize = 32 << 20;
const ROUTER_BYTES_MAX: usize = 128 << 20;
const RESERVED_BYTES: usize = 64 << 10;

/// A copy of a message, with the headers that the leader must get.
#[derive(Debug)]
pub(crate) struct WaitingMessage {
    pub mark: Mark,
    pub account: u32,
    pub subject: Box<[u8]>,
    pub reply: Box<[u8]>,
    /// The message has crossed a gateway, so it cannot cross another.
    pub is_from_gateway: bool,
    reply_prefix: Box<[u8]>,
    header_bytes: Option<usize>,
    body: Box<[u8]>,
    until_ns: u64,
}

impl WaitingMessage {
    pub(crate) fn new(mark: Mark, message: &Message<'_>) -> Self {
        Self {
            mark,
            account: message.account,
            subject: message.subject.into(),
            reply: message.reply.into(),
            is_from_gateway: message.from_kind.is_gateway(),
            reply_prefix: message.reply_prefix.into(),
            header_bytes: message.header_bytes,
            body: message.body.into(),
            until_ns: message.now_ns + WAIT_NS,
        }
    }

    /// Calls `action` with the message, as if the connection in `from` had published it.
    pub(crate) fn with_message<T>(&self, from: u32, now_ns: u64, action: impl FnOnce(&Message<'_>) -> T) -> T {
        let empty = Message::empty(from, self.account, &self.subject, ConnKind::Internal);
        let message = Message { reply: &self.reply, reply_prefix: &self.reply_prefix, now_ns, ..empty };
        action(&message.with_body(self.header_bytes, &self.body, &mut Vec::new()))
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.subject.len() + self.reply.len() + self.reply_prefix.len() + self.body.len()
    }
}

/// What became of a message that had to wait.
#[derive(Debug)]
pub(crate) enum Admitted {
    Yes,
    /// It waits, and its publisher must slow down.
    Throttled,
    No(WaitingMessage),
}

/// Each method keeps `total`, the size of all queues, up to date.
#[derive(Debug, Default)]
pub(super) struct WaitQueue {
    messages: VecDeque<WaitingMessage>,
    bytes: usize,
}

impl WaitQueue {
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Iterates over the header blocks of the messages that have one.
    pub fn headers(&self) -> impl Iterator<Item = &[u8]> {
        self.messages.iter().filter_map(|message| message.body.get(..message.header_bytes?))
    }

    pub fn push(&mut self, total: &mut usize, message: WaitingMessage) -> Admitted {
        let bytes = message.bytes();
        if self.bytes >= GROUP_BYTES_MAX || (*total >= ROUTER_BYTES_MAX && self.bytes + bytes > RESERVED_BYTES) {
            return Admitted::No(message);
        }
        (self.bytes, *total) = (self.bytes + bytes, *total + bytes);
        self.messages.push_back(message);
        match self.bytes > THROTTLE_BYTES || (*total > ROUTER_BYTES_MAX / 2 && self.bytes > RESERVED_BYTES) {
            true => Admitted::Throttled,
            false => Admitted::Yes,
        }
    }

    pub fn take(&mut self, total: &mut usize, is_selected: impl Fn(&WaitingMessage) -> bool) -> Vec<WaitingMessage> {
        let (taken, kept): (Vec<_>, Vec<_>) = std::mem::take(&mut self.messages).into_iter().partition(is_selected);
        self.messages = kept.into();
        self.release(total, taken)
    }

    pub fn take_expired(&mut self, total: &mut usize, now_ns: u64) -> Vec<WaitingMessage> {
        let count = self.messages.partition_point(|message| message.until_ns <= now_ns);
        let taken = self.messages.drain(..count).collect();
        self.release(total, taken)
    }

    fn release(&mut self, total: &mut usize, taken: Vec<WaitingMessage>) -> Vec<WaitingMessage> {
        let bytes: usize = taken.iter().map(WaitingMessage::bytes).sum();
        (self.bytes, *total) = (self.bytes - bytes, *total - bytes);
        taken
    }
}
