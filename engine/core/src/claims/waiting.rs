//! The messages that wait for one group, in the order of their arrival.
//!
//! The stream worker stores a publish, but the control plane executes an API change, so a later publish could overtake
//! it. A connection's messages therefore stay here until the leader has confirmed the changes that waited before them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::claims::Holder;
use crate::protocol::claim::{GroupKey, Mark, Receipt};
use crate::protocol::{ConnKind, Message};
use crate::role_link::api_subject::ApiSubject;

/// The longest wait of a message. Clients time out after 5 s.
pub(super) const WAIT_NS: u64 = 4_000_000_000;
/// The longest wait for a receipt, which a leader that has crashed never sends.
const RECEIPT_NS: u64 = 3_000_000_000;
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
    /// It is an API request that changes something.
    pub is_change: bool,
    /// Its group had no leader when it arrived. Otherwise it only waits for earlier messages of its connection.
    lacked_leader: bool,
    cid: u64,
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
            is_change: mark.is_ask() && ApiSubject::parse(message.subject).is_some_and(|request| request.is_change),
            lacked_leader: true,
            cid: message.from_cid,
            reply_prefix: message.reply_prefix.into(),
            header_bytes: message.header_bytes,
            body: message.body.into(),
            until_ns: message.now_ns + WAIT_NS,
        }
    }

    /// Later messages do not wait for the receipt of such a copy, or a busy connection would never catch up.
    pub(crate) fn behind_others(mark: Mark, message: &Message<'_>) -> Self {
        Self { lacked_leader: false, ..Self::new(mark, message) }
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

/// A message whose turn has come.
#[derive(Debug)]
pub(crate) struct Ready {
    pub message: WaitingMessage,
    pub leader: Holder,
}

/// What one connection has outstanding for one stream.
#[derive(Debug, Default)]
struct Outstanding {
    waiting: usize,
    waiting_changes: usize,
    /// The changes that have been sent and whose receipts are missing. They all went to the leader of `addressee`.
    unconfirmed: usize,
    addressee: Option<GroupKey>,
}

impl Outstanding {
    /// The control plane keeps the order of the changes that it gets, so requests to the same leader need no receipt.
    fn admits(&self, message: &WaitingMessage) -> bool {
        self.unconfirmed == 0 || (message.mark.is_ask() && message.mark.addressee() == self.addressee)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Sender {
    cid: u64,
    group: GroupKey,
}

#[derive(Debug)]
struct Unconfirmed {
    sender: Sender,
    until_ns: u64,
}

/// What the queues of all groups share.
#[derive(Debug, Default)]
pub(super) struct Senders {
    bytes: usize,
    outstanding: BTreeMap<Sender, Outstanding>,
    unconfirmed: BTreeMap<Receipt, Unconfirmed>,
}

impl Senders {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.outstanding.is_empty()
    }

    pub fn has_waiting(&self) -> bool {
        self.bytes > 0
    }

    /// Returns the groups for which a connection has something outstanding.
    pub fn groups_of(&self, cid: u64) -> impl Iterator<Item = GroupKey> + '_ {
        let groups = Sender { cid, group: GroupKey(0) }..=Sender { cid, group: GroupKey(u64::MAX) };
        self.outstanding.range(groups).map(|(sender, _)| sender.group)
    }

    pub fn unconfirmed_groups(&self) -> BTreeSet<GroupKey> {
        self.unconfirmed.values().map(|each| each.sender.group).collect()
    }

    /// Returns whether a connection has a waiting message or an unconfirmed change for the group, or for any group.
    pub fn has_outstanding(&self, cid: u64, group: Option<GroupKey>) -> bool {
        match group {
            Some(group) => self.outstanding.contains_key(&Sender { cid, group }),
            None => self.groups_of(cid).next().is_some(),
        }
    }

    /// Returns whether a connection's next message for a group must wait for an earlier change.
    pub fn has_change(&self, cid: u64, group: GroupKey) -> bool {
        self.outstanding.get(&Sender { cid, group }).is_some_and(|each| each.waiting_changes + each.unconfirmed > 0)
    }

    /// Returns the group whose queue may go on, if this was the last receipt that one of its connections awaited.
    pub fn confirm(&mut self, receipt: Receipt) -> Option<GroupKey> {
        let sender = self.unconfirmed.remove(&receipt)?.sender;
        let outstanding = self.outstanding.get_mut(&sender)?;
        outstanding.unconfirmed -= 1;
        let is_last = outstanding.unconfirmed == 0;
        self.tidy(sender);
        is_last.then_some(sender.group)
    }

    /// Like `confirm`, for the receipts that are overdue.
    pub fn expire(&mut self, now_ns: u64) -> Vec<GroupKey> {
        let overdue = self.unconfirmed.iter().filter(|(_, each)| each.until_ns <= now_ns);
        let overdue: Vec<Receipt> = overdue.map(|(&receipt, _)| receipt).collect();
        overdue.into_iter().filter_map(|receipt| self.confirm(receipt)).collect()
    }

    fn await_receipt(&mut self, sender: Sender, message: &mut WaitingMessage, receipt: Receipt, now_ns: u64) {
        // The router that has asked for a receipt already keeps its client's later messages.
        let Mark::Ask { group, receipt: missing @ None, .. } = &mut message.mark else { return };
        *missing = Some(receipt);
        let outstanding = self.outstanding.entry(sender).or_default();
        (outstanding.unconfirmed, outstanding.addressee) = (outstanding.unconfirmed + 1, Some(*group));
        self.unconfirmed.insert(receipt, Unconfirmed { sender, until_ns: now_ns + RECEIPT_NS });
    }

    fn tidy(&mut self, sender: Sender) {
        if self.outstanding.get(&sender).is_some_and(|each| each.waiting + each.unconfirmed == 0) {
            self.outstanding.remove(&sender);
        }
    }
}

/// The leaders to which the messages of a queue can go now.
pub(super) trait Leaders {
    fn leader_for(&self, message: &WaitingMessage) -> Option<Holder>;
    fn new_receipt(&mut self) -> Receipt;
}

/// Each method takes the key of the queue's group, and keeps `senders` up to date.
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

    /// Returns whether a message is for the meta leader instead of the queue's own group.
    pub fn has_foreign(&self, group: GroupKey) -> bool {
        self.messages.iter().any(|message| message.mark.addressee() != Some(group))
    }

    pub fn push(&mut self, group: GroupKey, senders: &mut Senders, message: WaitingMessage) -> Admitted {
        let bytes = message.bytes();
        if self.bytes >= GROUP_BYTES_MAX || (senders.bytes >= ROUTER_BYTES_MAX && self.bytes + bytes > RESERVED_BYTES) {
            return Admitted::No(message);
        }
        (self.bytes, senders.bytes) = (self.bytes + bytes, senders.bytes + bytes);
        let outstanding = senders.outstanding.entry(Sender { cid: message.cid, group }).or_default();
        outstanding.waiting += 1;
        outstanding.waiting_changes += usize::from(message.is_change);
        self.messages.push_back(message);
        match self.bytes > THROTTLE_BYTES || (senders.bytes > ROUTER_BYTES_MAX / 2 && self.bytes > RESERVED_BYTES) {
            true => Admitted::Throttled,
            false => Admitted::Yes,
        }
    }

    /// Takes the messages that have a leader, and that no earlier message of their connection precedes.
    pub fn take_ready(
        &mut self,
        group: GroupKey,
        senders: &mut Senders,
        leaders: &mut impl Leaders,
        now_ns: u64,
    ) -> Vec<Ready> {
        let (mut ready, mut blocked) = (Vec::new(), BTreeSet::new());
        for mut message in std::mem::take(&mut self.messages) {
            let sender = Sender { cid: message.cid, group };
            let has_turn = !blocked.contains(&sender)
                && senders.outstanding.get(&sender).is_none_or(|outstanding| outstanding.admits(&message));
            let Some(leader) = has_turn.then(|| leaders.leader_for(&message)).flatten() else {
                blocked.insert(sender);
                self.messages.push_back(message);
                continue;
            };
            if message.is_change && message.lacked_leader && !group.is_meta() {
                senders.await_receipt(sender, &mut message, leaders.new_receipt(), now_ns);
            }
            self.on_taken(group, senders, &message);
            ready.push(Ready { message, leader });
        }
        ready
    }

    /// Takes the messages that have waited too long at `now_ns`.
    pub fn take_expired(&mut self, group: GroupKey, senders: &mut Senders, now_ns: u64) -> Vec<WaitingMessage> {
        let count = self.messages.partition_point(|message| message.until_ns <= now_ns);
        let taken: Vec<_> = self.messages.drain(..count).collect();
        taken.iter().for_each(|message| self.on_taken(group, senders, message));
        taken
    }

    /// Takes the messages for the queue's own group. Those for the meta leader stay.
    pub fn take_own(&mut self, group: GroupKey, senders: &mut Senders) -> Vec<WaitingMessage> {
        let is_own = |message: &WaitingMessage| message.mark.addressee() == Some(group);
        let (taken, kept): (Vec<_>, Vec<_>) = std::mem::take(&mut self.messages).into_iter().partition(is_own);
        self.messages = kept.into();
        taken.iter().for_each(|message| self.on_taken(group, senders, message));
        taken
    }

    fn on_taken(&mut self, group: GroupKey, senders: &mut Senders, message: &WaitingMessage) {
        (self.bytes, senders.bytes) = (self.bytes - message.bytes(), senders.bytes - message.bytes());
        let sender = Sender { cid: message.cid, group };
        if let Some(outstanding) = senders.outstanding.get_mut(&sender) {
            outstanding.waiting -= 1;
            outstanding.waiting_changes -= usize::from(message.is_change);
        }
        senders.tidy(sender);
    }
}
