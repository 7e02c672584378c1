//! Delivered messages that await an ack, ordered by stream sequence.
//!
//! Entries are added at the back and mostly removed near the front. Removal from the middle leaves a temporary
//! tombstone.

use std::collections::VecDeque;

use crate::api::ConsumerConfig;

/// Deadline of an entry without a timer: it is queued for redelivery, or its ack is being replicated.
pub(super) const PARKED: i64 = i64::MAX;

/// A delivered, unacknowledged message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PendingEntry {
    /// Stream sequence.
    pub(super) seq: u64,
    /// Consumer sequence of the first delivery.
    pub(super) consumer_seq: u64,
    /// The message's timestamp, or 0 if this process has not delivered it.
    pub(super) time_ns: i64,
    /// Delivery attempts, of which `undelivered` reached no subscriber.
    pub(super) attempts: u32,
    pub(super) undelivered: u32,
    /// Attempts not yet committed to the Raft log.
    pub(super) unrecorded: u32,
    /// When the redelivery timer started, or 0 if unknown. `due_ns` is its deadline on the leader.
    pub(super) sent_ns: i64,
    pub(super) due_ns: i64,
    /// The NAK delay that replaces the ack wait, or 0.
    pub(super) delay_ns: i64,
    /// An ack was received and is being replicated.
    pub(super) ack_proposed: bool,
    /// Queued for redelivery.
    pub(super) queued: bool,
    pub(super) removed: bool,
}

impl PendingEntry {
    pub(super) fn new(seq: u64, consumer_seq: u64) -> Self {
        Self {
            seq,
            consumer_seq,
            time_ns: 0,
            attempts: 1,
            undelivered: 0,
            unrecorded: 0,
            sent_ns: 0,
            due_ns: PARKED,
            delay_ns: 0,
            ack_proposed: false,
            queued: false,
            removed: false,
        }
    }

    /// Returns whether a delivery has been committed. Replicated state may depend only on such entries.
    pub(super) fn is_committed(&self) -> bool {
        self.attempts > self.unrecorded
    }

    /// Returns whether neither a timer, a redelivery nor an ack is under way. On a leader, that must not last.
    pub(super) fn is_forgotten(&self) -> bool {
        self.due_ns == PARKED && !self.queued && !self.ack_proposed
    }

    /// Returns the duration of the redelivery timer.
    pub(super) fn wait_ns(&self, config: &ConsumerConfig) -> i64 {
        match self.delay_ns {
            0 => config.ack_wait_for(self.deliveries()),
            delay_ns => delay_ns,
        }
    }

    /// Returns the number of attempts that reached a subscriber.
    pub(super) fn deliveries(&self) -> u32 {
        self.attempts.saturating_sub(self.undelivered)
    }
}

/// A consumer's pending messages.
#[derive(Debug, Default)]
pub(super) struct Pending {
    list: VecDeque<PendingEntry>,
    live: usize,
    ack_proposed: usize,
}

impl Pending {
    /// Returns the number of pending messages, excluding those whose ack is being replicated.
    pub(super) fn num_ack_pending(&self) -> usize {
        self.live - self.ack_proposed
    }

    /// Returns whether the entries are in order and the counters match them.
    pub(super) fn is_consistent(&self) -> bool {
        self.list.iter().is_sorted_by(|entry, next| entry.seq < next.seq)
            && self.live == self.iter().count()
            && self.ack_proposed == self.iter().filter(|entry| entry.ack_proposed).count()
    }

    #[inline]
    fn index_of(&self, seq: u64) -> Result<usize, usize> {
        // Fast path: with consecutive sequences, the index is the offset from the first.
        let guess = self.list.front().and_then(|first| usize::try_from(seq.checked_sub(first.seq)?).ok());
        if let Some(at) = guess.filter(|&at| self.list.get(at).is_some_and(|entry| entry.seq == seq)) {
            return Ok(at);
        }
        self.list.binary_search_by_key(&seq, |entry| entry.seq)
    }

    #[inline]
    pub(super) fn get(&self, seq: u64) -> Option<&PendingEntry> {
        self.index_of(seq).ok().and_then(|at| self.list.get(at)).filter(|entry| !entry.removed)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, seq: u64) -> Option<&mut PendingEntry> {
        let at = self.index_of(seq).ok()?;
        self.list.get_mut(at).filter(|entry| !entry.removed)
    }

    /// Inserts a message that is not pending yet.
    #[inline]
    pub(super) fn insert(&mut self, entry: PendingEntry) {
        if self.list.back().is_none_or(|last| last.seq < entry.seq) {
            self.list.push_back(entry);
            self.live += 1;
            return;
        }
        match self.index_of(entry.seq) {
            Ok(at) => {
                if let Some(slot) = self.list.get_mut(at) {
                    self.live += usize::from(slot.removed);
                    *slot = entry;
                }
            }
            Err(at) => {
                self.list.insert(at, entry);
                self.live += 1;
            }
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, seq: u64) -> Option<PendingEntry> {
        let at = self.index_of(seq).ok()?;
        let entry = self.list.get_mut(at).filter(|entry| !entry.removed)?;
        let found = *entry;
        entry.removed = true;
        self.live -= 1;
        self.ack_proposed -= usize::from(found.ack_proposed);
        while self.list.front().is_some_and(|entry| entry.removed) {
            self.list.pop_front();
        }
        while self.list.back().is_some_and(|entry| entry.removed) {
            self.list.pop_back();
        }
        if self.list.len() > 64 && self.list.len() > self.live * 2 {
            self.list.retain(|entry| !entry.removed);
        }
        Some(found)
    }

    /// Marks a message's ack as proposed. Returns `None` if it is not pending or already marked.
    #[inline]
    pub(super) fn mark_ack_proposed(&mut self, seq: u64) -> Option<PendingEntry> {
        let entry = self.get_mut(seq).filter(|entry| !entry.ack_proposed)?;
        let found = *entry;
        (entry.ack_proposed, entry.due_ns) = (true, PARKED);
        self.ack_proposed += 1;
        Some(found)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &PendingEntry> {
        self.list.iter().filter(|entry| !entry.removed)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut PendingEntry> {
        self.list.iter_mut().filter(|entry| !entry.removed)
    }

    pub(super) fn first(&self) -> Option<&PendingEntry> {
        self.iter().next()
    }

    pub(super) fn last(&self) -> Option<&PendingEntry> {
        self.list.back().filter(|entry| !entry.removed)
    }

    /// Keeps the entries for which `keep` is true and returns the number removed.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&mut PendingEntry) -> bool) -> usize {
        let before = self.live;
        self.list.retain_mut(|entry| !entry.removed && keep(entry));
        self.live = self.list.len();
        self.ack_proposed = self.list.iter().filter(|entry| entry.ack_proposed).count();
        before - self.live
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn pending_matches_map_model(steps in prop::collection::vec((0..3_u8, 0..200_u64), 0..600)) {
            let mut pending = Pending::default();
            let mut model = BTreeMap::new();
            let mut next = 0;
            for (operation, number) in steps {
                match operation {
                    0 => {
                        next += 1 + number % 3;
                        pending.insert(PendingEntry::new(next, number));
                        model.insert(next, number);
                    }
                    1 => {
                        let removed = pending.remove(number).map(|entry| entry.consumer_seq);
                        prop_assert_eq!(removed, model.remove(&number));
                    }
                    _ => {
                        model.entry(number).or_insert_with(|| {
                            pending.insert(PendingEntry::new(number, number));
                            number
                        });
                    }
                }
                prop_assert_eq!(pending.num_ack_pending(), model.len());
            }
            prop_assert!(pending.iter().map(|entry| (entry.seq, entry.consumer_seq)).eq(model));
        }
    }
}
