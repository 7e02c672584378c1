//! The destinations that a consumer must not deliver to while a link on their way is blocked.
//! See `docs/design/messages.md#holds`.

use std::collections::{BTreeMap, BTreeSet};

use natsfleet_core::protocol::hold::{DestinationHash, HoldMessage, HOLD_LEASE_NS};
use natsfleet_core::protocol::share::Share;

use super::pull::NEVER;
use super::{Consumer, RecentDeliveries};

/// Further holds on one consumer are ignored.
const HOLDS_MAX: usize = 4096;
/// A consumer counts the reports of so many withheld deliveries, and forgets the oldest.
const WITHHELD_MAX: usize = 16_384;
/// After a returned delivery, its pull request gets nothing for this long. It stays, because its client may be reconnecting.
const RETURN_HOLD_NS: i64 = 1_000_000_000;

#[derive(Debug, Clone, Copy)]
struct Hold {
    destination: DestinationHash,
    until_ns: i64,
}

/// The holds of all routers on one consumer.
#[derive(Debug, Default)]
pub(super) struct Holds {
    by_id: BTreeMap<u64, Hold>,
    /// The destination and ID of each hold.
    by_destination: BTreeSet<(DestinationHash, u64)>,
    /// No hold expires before this time.
    due_ns: i64,
    /// How much of a delivery has reached nobody, by its consumer sequence.
    withheld: BTreeMap<u64, Share>,
}

impl Holds {
    /// Counts a copy of a delivery that has reached nobody, and returns whether it was the last.
    fn count_withheld(&mut self, consumer_seq: u64, share: Share) -> bool {
        let sum = self.withheld.remove(&consumer_seq).unwrap_or(Share::NONE).plus(share);
        if sum != Share::WHOLE {
            self.withheld.insert(consumer_seq, sum);
        }
        if self.withheld.len() > WITHHELD_MAX {
            self.withheld.pop_first();
        }
        sum == Share::WHOLE
    }

    /// Call when the consumer sequences start again.
    pub(super) fn forget_withheld(&mut self) {
        self.withheld.clear();
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    #[inline]
    pub(super) fn covers(&self, inbox: &[u8]) -> bool {
        if self.is_empty() {
            return false;
        }
        let destination = DestinationHash::of(inbox);
        self.by_destination.range((destination, 0)..=(destination, u64::MAX)).next().is_some()
    }

    pub(super) fn due_ns(&self) -> i64 {
        if self.is_empty() {
            NEVER
        } else {
            self.due_ns
        }
    }

    fn insert(&mut self, id: u64, hold: Hold) {
        self.remove(id);
        if self.by_id.len() < HOLDS_MAX {
            self.due_ns = self.due_ns().min(hold.until_ns);
            self.by_destination.insert((hold.destination, id));
            self.by_id.insert(id, hold);
        }
    }

    fn renew(&mut self, id: u64, until_ns: i64) {
        if let Some(hold) = self.by_id.get_mut(&id) {
            hold.until_ns = until_ns;
        }
    }

    fn remove(&mut self, id: u64) {
        if let Some(hold) = self.by_id.remove(&id) {
            self.by_destination.remove(&(hold.destination, id));
        }
    }

    fn expire(&mut self, now_ns: i64) {
        self.by_id.retain(|_, hold| hold.until_ns > now_ns);
        self.by_destination.retain(|(_, id)| self.by_id.contains_key(id));
        self.due_ns = self.by_id.values().map(|hold| hold.until_ns).min().unwrap_or(NEVER);
    }
}

impl Consumer {
    pub(super) fn handle_hold(&mut self, message: HoldMessage, recent: &mut RecentDeliveries, now_ns: i64) {
        let until_ns = now_ns.saturating_add(HOLD_LEASE_NS as i64);
        match message {
            HoldMessage::Hold { id, destination, seq } => {
                let destination = self.original_inbox(destination, seq, recent).unwrap_or(destination);
                self.leader.holds.insert(id, Hold { destination, until_ns });
            }
            HoldMessage::Return { destination, seq } => self.take_back(destination, seq, recent, now_ns),
            HoldMessage::Withheld { destination, seq, consumer_seq, share } => {
                if !self.leader.holds.count_withheld(consumer_seq, share) {
                    return;
                }
                self.take_back(destination, seq, recent, now_ns);
            }
            HoldMessage::Renew { id } => return self.leader.holds.renew(id, until_ns),
            HoldMessage::Release { id } => self.leader.holds.remove(id),
        }
        self.mark_held_requests();
    }

    /// Takes back a delivery that has reached nobody, and holds its destination for a moment.
    fn take_back(&mut self, destination: DestinationHash, seq: u64, recent: &mut RecentDeliveries, now_ns: i64) {
        let destination = self.original_inbox(destination, seq, recent).unwrap_or(destination);
        let until_ns = now_ns.saturating_add(RETURN_HOLD_NS);
        self.leader.holds.insert(destination.hold_id(), Hold { destination, until_ns });
        if let Some(delivered) = recent.take_returned(self.number, seq) {
            self.handle_undelivered(delivered, now_ns);
        }
    }

    /// Returns the inbox of the request that got `seq`, if an import or a mapping has turned it into `seen` on the way.
    fn original_inbox(&self, seen: DestinationHash, seq: u64, recent: &RecentDeliveries) -> Option<DestinationHash> {
        let waiting = &self.leader.waiting.list;
        if waiting.is_empty() || waiting.iter().any(|request| DestinationHash::of(&request.inbox) == seen) {
            return None;
        }
        let number = recent.latest_of(self.number, seq)?.request;
        waiting.iter().find(|request| request.number == number).map(|request| DestinationHash::of(&request.inbox))
    }

    /// Drops the holds that their routers have stopped renewing.
    pub(super) fn expire_holds(&mut self, now_ns: i64) {
        if self.leader.holds.due_ns() <= now_ns {
            self.leader.holds.expire(now_ns);
            self.mark_held_requests();
        }
    }

    /// Returns whether every destination is held.
    #[inline]
    pub(super) fn is_held(&self) -> bool {
        !self.leader.holds.is_empty()
            && (self.config.is_push() || self.leader.waiting.list.iter().all(|request| request.is_held))
    }

    fn mark_held_requests(&mut self) {
        for request in &mut self.leader.waiting.list {
            request.is_held = self.leader.holds.covers(&request.inbox);
        }
    }
}
