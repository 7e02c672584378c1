//! The leader's search for the oldest message whose key has no unacknowledged message.
//! See `docs/design/raft.md#order-by-key`.
//!
//! Nothing here is replicated. A new leader reads the keys of the pending and the passed over messages again.

use natsfleet_core::collections::hash::siphash;

use super::key_queues::{KeyHash, KeyQueues, Refill};
use super::key_rule::KeyRule;
use super::passed_over::WORD_SEQS;
use super::position::Position;
use crate::store::{BlockStorage, Filter, ReadWindow, Store};

/// The look-ahead: the size of the replicated bitmap at which the search stops.
const PASSED_OVER_WORDS_MAX: u64 = if cfg!(test) { 16 } else { 1 << 20 };
/// Messages that one pass may examine before it yields to other consumers.
const PASS_MESSAGES_MAX: usize = if cfg!(test) { 32 } else { 4096 };
/// Reading this much of a block counts as one more message.
const BYTES_PER_MESSAGE: usize = 512;

/// Why the search has no message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NoMessage {
    /// It has reached the end of the stream.
    KeysBusy,
    LookAheadFull,
    /// It goes on in the next pass.
    Unfinished,
    /// A message with a key in its header is being read from the disk.
    Loading,
    Unreadable,
}

impl NoMessage {
    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::KeysBusy => "the key of every waiting message has an unacknowledged one",
            Self::LookAheadFull => "the look-ahead is full of messages whose keys have an unacknowledged one",
            Self::Unfinished | Self::Loading => "the stream is being searched for a message with a free key",
            Self::Unreadable => "the key of the next message cannot be read",
        }
    }
}

/// The messages of a consumer, borrowed for one search.
pub(super) struct Messages<'a, B: BlockStorage> {
    pub(super) position: &'a Position,
    pub(super) filter: &'a mut Filter,
    pub(super) store: &'a mut Store<B>,
    pub(super) num_pending: u64,
}

impl<B: BlockStorage> Messages<'_, B> {
    #[inline]
    fn next_undelivered(&mut self, from: u64) -> Option<u64> {
        self.position.next_undelivered(from, self.filter, self.store)
    }
}

/// The state of the search, which continues from pass to pass.
#[derive(Debug)]
pub(super) struct KeySearch {
    rule: KeyRule,
    seed: u64,
    pub(super) queues: KeyQueues,
    /// Pending messages whose keys are not known yet, the newest first.
    unread: Vec<u64>,
    /// The queues have been given every undelivered message up to this sequence.
    last_added: u64,
    /// The messages that this pass may still examine.
    budget: usize,
    window: ReadWindow,
    key: Vec<u8>,
    /// The result of the last search.
    pub(super) no_message: Option<NoMessage>,
}

impl KeySearch {
    pub(super) fn new(rule: KeyRule, position: &Position, seed: u64) -> Self {
        let mut unread: Vec<u64> = position.pending.iter().map(|entry| entry.seq).collect();
        unread.reverse();
        Self {
            rule,
            seed,
            queues: KeyQueues::new(seed),
            unread,
            last_added: position.ack_floor.stream,
            budget: PASS_MESSAGES_MAX,
            window: ReadWindow::default(),
            key: Vec::new(),
            no_message: None,
        }
    }

    /// Renews the budget. Returns true if it had cut the search short.
    pub(super) fn end_pass(&mut self) -> bool {
        std::mem::replace(&mut self.budget, PASS_MESSAGES_MAX) == 0 && self.no_message == Some(NoMessage::Unfinished)
    }

    /// Returns the next message for a first delivery.
    #[inline]
    pub(super) fn next(&mut self, messages: &mut Messages<'_, impl BlockStorage>) -> Result<u64, NoMessage> {
        let found = self.search(messages);
        self.no_message = found.err();
        found
    }

    #[inline]
    fn search(&mut self, messages: &mut Messages<'_, impl BlockStorage>) -> Result<u64, NoMessage> {
        while let Some(&seq) = self.unread.last() {
            if messages.position.pending.get(seq).is_some() && messages.store.contains(seq) {
                let key = self.read_key(seq, messages.store)?;
                self.queues.add_pending(key, seq);
            }
            self.unread.pop();
        }
        loop {
            let refilled = self.refill_all(messages);
            let Some(seq) = self.queues.first_ready() else {
                refilled?;
                self.add_next(messages)?;
                continue;
            };
            if messages.position.is_undelivered(seq) && messages.store.contains(seq) {
                return Ok(seq);
            }
            self.queues.pop_ready();
            if messages.position.pending.get(seq).is_none() {
                self.queues.release(seq);
            }
        }
    }

    /// Gives the queues the next message that they have not seen.
    #[inline]
    fn add_next(&mut self, messages: &mut Messages<'_, impl BlockStorage>) -> Result<(), NoMessage> {
        let Some(seq) = messages.next_undelivered(self.last_added + 1) else {
            self.last_added = self.last_added.max(messages.store.totals().last_seq);
            return Err(NoMessage::KeysBusy);
        };
        if is_beyond_look_ahead(seq, messages) {
            return Err(NoMessage::LookAheadFull);
        }
        let key = self.read_key(seq, messages.store)?;
        self.queues.add(key, seq);
        self.last_added = seq;
        Ok(())
    }

    /// Finds the next messages of the keys whose queues are behind and have run empty.
    #[inline]
    fn refill_all(&mut self, messages: &mut Messages<'_, impl BlockStorage>) -> Result<(), NoMessage> {
        while let Some(refill) = self.queues.next_refill() {
            let mut end = refill.from;
            let result = self.refill(refill, &mut end, messages);
            if end > refill.from {
                self.queues.end_refill(refill.from..end, self.last_added);
            }
            result?;
        }
        Ok(())
    }

    /// Reads until the key's queue is full, and moves `end` past what it has read.
    fn refill(
        &mut self,
        refill: Refill,
        end: &mut u64,
        messages: &mut Messages<'_, impl BlockStorage>,
    ) -> Result<(), NoMessage> {
        while self.queues.has_room(refill.key) {
            let Some(seq) = messages.next_undelivered(*end).filter(|&seq| seq <= self.last_added) else {
                *end = self.last_added + 1;
                break;
            };
            let key = self.read_key(seq, messages.store)?;
            self.queues.add_again(key, seq, refill.from);
            *end = seq + 1;
        }
        Ok(())
    }

    #[inline]
    fn read_key(&mut self, seq: u64, store: &mut Store<impl BlockStorage>) -> Result<KeyHash, NoMessage> {
        if self.budget == 0 {
            return Err(NoMessage::Unfinished);
        }
        if self.rule.reads_record() && !store.prefetch(seq, &mut self.window) {
            return Err(NoMessage::Loading);
        }
        let bytes = self.rule.read(seq, store, &mut self.key).ok_or(NoMessage::Unreadable)?;
        self.budget = self.budget.saturating_sub(1 + bytes / BYTES_PER_MESSAGE);
        Ok(siphash((self.seed, !self.seed), &self.key))
    }
}

/// Returns whether delivering `seq` could make the bitmap exceed its limit.
#[inline]
fn is_beyond_look_ahead(seq: u64, messages: &mut Messages<'_, impl BlockStorage>) -> bool {
    let Messages { position, num_pending, .. } = *messages;
    let (delivered, Some(passed_over)) = (position.delivered.stream, &position.passed_over) else { return false };
    let unseen = num_pending.saturating_sub(passed_over.len());
    let words_from = |first: u64| passed_over.word_count() + (seq / WORD_SEQS - first / WORD_SEQS + 1).min(unseen);
    seq > delivered
        && words_from(delivered) > PASSED_OVER_WORDS_MAX
        && match messages.next_undelivered(delivered + 1).filter(|&first| first < seq) {
            Some(first) => words_from(first) > PASSED_OVER_WORDS_MAX,
            None => false,
        }
}
