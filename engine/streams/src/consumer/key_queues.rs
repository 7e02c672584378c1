//! The leader's queue for each key that has an unacknowledged or waiting message (`docs/design/raft.md#order-by-key`).
//!
//! The messages of a key are added in stream order. The first becomes the key's *head*, which may be delivered, and the
//! next one follows when it is released. A queue that is full falls *behind*: it only remembers where to read on.

use std::cmp::Reverse;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BinaryHeap, HashMap, VecDeque};
use std::ops::Range;

use natsfleet_core::collections::hash::{seeded_state, SeededState};

/// Sequences in all queues of a consumer. Unit tests have small limits, so that short streams reach them.
const QUEUED_MAX: usize = if cfg!(test) { 24 } else { 1 << 18 };
/// The part of them that one key may take.
const KEY_QUEUED_MAX: usize = if cfg!(test) { 8 } else { QUEUED_MAX / 16 };
/// A key may always queue this many, however many the others have.
const KEY_QUEUED_MIN: usize = if cfg!(test) { 2 } else { 64 };

/// The hash of a key. Two keys with the same hash are ordered as one.
pub(super) type KeyHash = u64;

#[derive(Debug, Default)]
struct Queue {
    /// More than one only if the consumer was given a position that had several pending messages of the key.
    heads: u32,
    seqs: VecDeque<u64>,
}

impl Queue {
    fn has_room(&self, queued: usize) -> bool {
        self.seqs.len() < if queued < QUEUED_MAX { KEY_QUEUED_MAX } else { KEY_QUEUED_MIN }
    }
}

/// A key whose queue is behind, and the sequence before which it lacks no message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Refill {
    pub(super) key: KeyHash,
    pub(super) from: u64,
}

/// The queues of one consumer. They may hold messages that the stream has removed since.
#[derive(Debug)]
pub(super) struct KeyQueues {
    queues: HashMap<KeyHash, Queue, SeededState>,
    heads: HashMap<u64, KeyHash, SeededState>,
    /// The heads that may not have been delivered yet.
    ready: BinaryHeap<Reverse<u64>>,
    /// The `from` of each key that is behind.
    behind: BTreeMap<KeyHash, u64>,
    /// Keys that are behind and have no head. Entries may be stale.
    drained: VecDeque<KeyHash>,
    queued: usize,
}

impl KeyQueues {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            queues: HashMap::with_hasher(seeded_state(seed)),
            heads: HashMap::with_hasher(seeded_state(seed)),
            ready: BinaryHeap::new(),
            behind: BTreeMap::new(),
            drained: VecDeque::new(),
            queued: 0,
        }
    }

    /// Adds a message that was delivered before the queues existed. These come before all others.
    pub(super) fn add_pending(&mut self, key: KeyHash, seq: u64) {
        self.queues.entry(key).or_default().heads += 1;
        self.heads.insert(seq, key);
    }

    /// Adds an undelivered message that follows all those added so far.
    #[inline]
    pub(super) fn add(&mut self, key: KeyHash, seq: u64) {
        if !self.behind.contains_key(&key) && !self.push(key, seq) {
            self.behind.insert(key, seq);
        }
    }

    /// Returns false if the queue is full.
    #[inline]
    fn push(&mut self, key: KeyHash, seq: u64) -> bool {
        let queue = self.queues.entry(key).or_default();
        if queue.heads == 0 {
            queue.heads = 1;
            self.heads.insert(seq, key);
            self.ready.push(Reverse(seq));
        } else if queue.has_room(self.queued) {
            queue.seqs.push_back(seq);
            self.queued += 1;
        } else {
            return false;
        }
        true
    }

    /// Returns the oldest head that has not been passed to `pop_ready`.
    #[inline]
    pub(super) fn first_ready(&self) -> Option<u64> {
        self.ready.peek().map(|Reverse(seq)| *seq)
    }

    #[inline]
    pub(super) fn pop_ready(&mut self) {
        self.ready.pop();
    }

    /// Lets the next message of a key follow. Does nothing unless `seq` is a head.
    #[inline]
    pub(super) fn release(&mut self, seq: u64) {
        let Some(key) = self.heads.remove(&seq) else { return };
        let Entry::Occupied(mut entry) = self.queues.entry(key) else { return };
        let queue = entry.get_mut();
        if queue.heads > 1 {
            queue.heads -= 1;
        } else if let Some(next) = queue.seqs.pop_front() {
            if queue.seqs.len() < queue.seqs.capacity() / 4 {
                queue.seqs.shrink_to(queue.seqs.len() * 2);
            }
            self.queued -= 1;
            self.heads.insert(next, key);
            self.ready.push(Reverse(next));
        } else {
            entry.remove();
            self.drained.extend(self.behind.contains_key(&key).then_some(key));
        }
    }

    /// Returns a key whose next message must be searched for. Several such keys take turns.
    #[inline]
    pub(super) fn next_refill(&mut self) -> Option<Refill> {
        while let Some(key) = self.drained.pop_front() {
            if let Some(&from) = self.behind.get(&key).filter(|_| !self.queues.contains_key(&key)) {
                self.drained.push_back(key);
                return Some(Refill { key, from });
            }
        }
        None
    }

    pub(super) fn has_room(&self, key: KeyHash) -> bool {
        self.queues.get(&key).is_none_or(|queue| queue.has_room(self.queued))
    }

    /// Adds a message that a search from `start` has found again, if it is the next one of any key that is behind.
    /// Nothing may be released until `end_refill`, so that a queue that has refused a message stays full.
    pub(super) fn add_again(&mut self, key: KeyHash, seq: u64, start: u64) {
        if self.behind.get(&key).is_some_and(|from| (start..=seq).contains(from)) && self.push(key, seq) {
            self.behind.insert(key, seq + 1);
        }
    }

    /// Ends a search of the sequences in `searched`. No message after `last_added` has been passed to `add`.
    pub(super) fn end_refill(&mut self, searched: Range<u64>, last_added: u64) {
        let mut behind = std::mem::take(&mut self.behind);
        behind.retain(|&key, from| {
            if searched.contains(from) && self.has_room(key) {
                *from = searched.end;
            }
            *from <= last_added
        });
        self.behind = behind;
    }

    /// Iterates over the queued messages that wait for a head.
    pub(super) fn queued_after(&self, head: u64) -> impl Iterator<Item = u64> + '_ {
        self.heads.get(&head).and_then(|key| self.queues.get(key)).into_iter().flat_map(|queue| &queue.seqs).copied()
    }

    /// Returns whether the counters match the queues, and those are within their limits.
    pub(super) fn is_consistent(&self) -> bool {
        self.queued == self.queues.values().map(|queue| queue.seqs.len()).sum::<usize>()
            && self.queued <= QUEUED_MAX + KEY_QUEUED_MIN * self.queues.len()
            && self.heads.len() == self.queues.values().map(|queue| queue.heads as usize).sum::<usize>()
    }
}
