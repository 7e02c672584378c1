//! The consumer destinations that this router holds back because a client or a link to another server is blocked.
//! See `docs/design/messages.md#holds`.

use std::collections::{BTreeMap, BTreeSet};

use crate::collections::hash::Rng;
use crate::connections::{blocked_bytes, BlockedDelivery, Connections};
use crate::protocol::hold::{DestinationHash, HoldMessage, HOLD_LEASE_NS};
use crate::subjects::subject;

/// Further destinations are not held.
const HOLDS_MAX: usize = 16_384;
const RENEW_INTERVAL_NS: u64 = HOLD_LEASE_NS / 3;
/// A delivery that arrives this long after a hold was sent causes another, because a new leader does not know the first.
const REPEAT_AFTER_NS: u64 = 10_000_000;

/// Where the consumer of a delivery takes holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConsumerAddress {
    /// The account in which the delivery reached this router.
    pub account: u32,
    pub subject: Box<[u8]>,
    /// The consumer is in this node's jetstream_node.
    pub is_local: bool,
}

/// A subscription that was added or removed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SubscriptionChange {
    pub conn: u32,
    pub is_queue: bool,
    pub is_added: bool,
}

impl SubscriptionChange {
    /// Whether deliveries may now avoid `link`: a subscriber behind it has left, or a queue member has joined elsewhere.
    fn may_relieve(self, link: u32) -> bool {
        match self.is_added {
            true => self.is_queue && self.conn != link,
            false => self.conn == link,
        }
    }
}

/// A message that waits to be sent to a consumer.
#[derive(Debug)]
pub(crate) struct HoldNotice {
    pub to: ConsumerAddress,
    pub message: HoldMessage,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    delivery: BlockedDelivery,
    consumer: ConsumerAddress,
}

impl Key {
    fn notice(&self, message: HoldMessage) -> HoldNotice {
        HoldNotice { to: self.consumer.clone(), message }
    }
}

#[derive(Debug)]
struct Hold {
    id: u64,
    sent_ns: u64,
}

/// One hold for each consumer, destination and blocked link.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    by_key: BTreeMap<Key, Hold>,
    /// The links that have had holds since they last drained.
    links: BTreeSet<u32>,
    renew_ns: u64,
    notices: Vec<HoldNotice>,
}

impl Holds {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Holds the destination of a delivery until its link drains.
    pub(crate) fn hold(
        &mut self,
        delivery: BlockedDelivery,
        consumer: ConsumerAddress,
        (destination, seq): (DestinationHash, u64),
        rng: &mut Rng,
        now_ns: u64,
    ) {
        let key = Key { delivery, consumer };
        let id = match self.by_key.get(&key) {
            Some(hold) if now_ns < hold.sent_ns + REPEAT_AFTER_NS => return,
            Some(hold) => hold.id,
            None if self.by_key.len() >= HOLDS_MAX => return,
            None => rng.next_u64(),
        };
        if self.by_key.is_empty() {
            self.renew_ns = now_ns + RENEW_INTERVAL_NS;
        }
        self.links.insert(key.delivery.link);
        self.notices.push(key.notice(HoldMessage::Hold { id, destination, seq }));
        self.by_key.insert(key, Hold { id, sent_ns: now_ns });
    }

    /// Tells a consumer that a delivery has reached nobody here. This needs no state, because the next one is returned too.
    pub(crate) fn notify(&mut self, to: ConsumerAddress, message: HoldMessage) {
        self.notices.push(HoldNotice { to, message });
    }

    /// Ends the holds that a change of a subscription to `filter` may have made needless. If one is still needed, the
    /// next delivery brings it back.
    pub(crate) fn release_relieved(&mut self, account: u32, filter: &[u8], change: SubscriptionChange) {
        let is_literal = !subject::has_wildcard(filter);
        let prefix = match is_literal {
            true => filter,
            false => filter.split(|&byte| byte == b'*' || byte == b'>').next().unwrap_or(&[]),
        };
        let is_candidate = |key: &&Key| {
            let subject = &*key.delivery.subject;
            key.delivery.account == account && if is_literal { subject == prefix } else { subject.starts_with(prefix) }
        };
        let is_relieved =
            |key: &&Key| change.may_relieve(key.delivery.link) && subject::matches(filter, &key.delivery.subject);
        let first = Key {
            delivery: BlockedDelivery { account, subject: prefix.into(), link: 0 },
            consumer: ConsumerAddress::default(),
        };
        let candidates = self.by_key.range(first..).map(|(key, _)| key).take_while(is_candidate);
        let relieved: Vec<Key> = candidates.filter(is_relieved).cloned().collect();
        for (key, hold) in relieved.iter().filter_map(|key| self.by_key.remove_entry(key)) {
            self.notices.push(key.notice(HoldMessage::Release { id: hold.id }));
        }
    }

    /// Ends the holds of links that have drained or closed, and renews the others when that is due.
    pub(crate) fn tick(&mut self, conns: &Connections, now_ns: u64) {
        let before = self.links.len();
        let limit_of = |link| conns.get(link).map_or(0, |conn| blocked_bytes(conn, conns.settings()));
        self.links.retain(|&link| conns.has_backlog_above(link, limit_of(link) / 2));
        if self.links.len() < before {
            self.by_key.retain(|key, hold| {
                let is_needed = self.links.contains(&key.delivery.link);
                if !is_needed {
                    self.notices.push(key.notice(HoldMessage::Release { id: hold.id }));
                }
                is_needed
            });
        }
        if !self.by_key.is_empty() && self.renew_ns <= now_ns {
            self.renew_ns = now_ns + RENEW_INTERVAL_NS;
            self.notices.extend(self.by_key.iter().map(|(key, hold)| key.notice(HoldMessage::Renew { id: hold.id })));
        }
    }

    pub(crate) fn next_due_ns(&self) -> Option<u64> {
        match self.notices.is_empty() {
            true => (!self.by_key.is_empty()).then_some(self.renew_ns),
            false => Some(0),
        }
    }

    pub(crate) fn take_notices(&mut self) -> Vec<HoldNotice> {
        std::mem::take(&mut self.notices)
    }
}
