//! A consumer's replicated state: delivered sequences, ack floor and pending messages.
//!
//! The leader delivers first and replicates later ([`Position::apply_delivery`]). Uncommitted deliveries are rolled
//! back when it steps down. Each log record carries the consumer's `generation`, which a reset increments.

use std::collections::BTreeSet;

use super::pending::{Pending, PendingEntry, PARKED};
use super::AckPolicy;
pub(super) use crate::api::SequencePair;
use crate::encoding::binary::Reader;
use crate::store::{BlockStorage, Filter, Store, Unfinished};

/// A consumer's delivery and ack state.
#[derive(Debug, Default)]
pub(crate) struct Position {
    pub(super) policy: AckPolicy,
    pub(super) generation: u32,
    /// The last delivery; `committed` is the last one in the Raft log.
    pub(super) delivered: SequencePair,
    pub(super) committed: SequencePair,
    /// Everything up to here is acknowledged.
    pub(super) ack_floor: SequencePair,
    pub(super) pending: Pending,
    /// Unacknowledged messages that reached `max_deliver`.
    pub(super) exhausted: BTreeSet<u64>,
    /// For `LastPerSubject`, and after a filter change: the only sequences to deliver up to `initial_until`.
    pub(super) initial_seqs: Vec<u64>,
    pub(super) initial_until: u64,
    /// Whether the timers of pending messages are replicated, as they are from format 2 on.
    pub(super) has_timers: bool,
}

impl Position {
    pub(super) fn move_to(&mut self, stream: u64) {
        let pair = SequencePair { consumer: 0, stream };
        (self.delivered, self.committed, self.ack_floor) = (pair, pair, pair);
    }

    /// Restarts after stream sequence `stream`, in a new generation.
    pub(super) fn reset(&mut self, stream: u64) {
        self.generation += 1;
        self.pending.clear();
        self.exhausted.clear();
        (self.initial_seqs, self.initial_until) = (Vec::new(), 0);
        self.move_to(stream);
    }

    /// Returns the next message not yet delivered.
    #[inline]
    pub(super) fn next<B: BlockStorage>(
        &self,
        filter: &mut Filter,
        store: &mut Store<B>,
    ) -> Result<Option<u64>, Unfinished> {
        let from = self.delivered.stream + 1;
        if from <= self.initial_until {
            let rest = self.initial_seqs.get(self.initial_seqs.partition_point(|&seq| seq < from)..).unwrap_or(&[]);
            if let Some(&seq) = rest.iter().find(|&&seq| store.contains(seq)) {
                return Ok(Some(seq));
            }
        }
        store.next_in_steps(filter, self.filtered_from())
    }

    /// Returns the sequence from which every matching message is still to be delivered.
    #[inline]
    pub(super) fn filtered_from(&self) -> u64 {
        self.delivered.stream.max(self.initial_until) + 1
    }

    /// Counts the messages not yet delivered.
    pub(super) fn num_pending<B: BlockStorage>(&self, filter: &mut Filter, store: &Store<B>) -> u64 {
        let from = self.delivered.stream + 1;
        let initial = self.initial_seqs.iter().filter(|&&seq| seq >= from && store.contains(seq)).count();
        initial as u64 + store.count(filter, self.filtered_from())
    }

    /// Returns whether a matching message is still due for its first delivery.
    pub(super) fn is_undelivered(&self, seq: u64) -> bool {
        seq > self.delivered.stream && (seq > self.initial_until || self.initial_seqs.binary_search(&seq).is_ok())
    }

    /// Returns whether the consumer still needs a matching message. The result is the same on every replica.
    pub(super) fn needs(&self, seq: u64) -> bool {
        match seq > self.committed.stream {
            true => seq > self.initial_until || self.initial_seqs.binary_search(&seq).is_ok(),
            false => self.is_unacknowledged(seq),
        }
    }

    /// Whether the log has a delivery of this message and no acknowledgement.
    pub(super) fn is_unacknowledged(&self, seq: u64) -> bool {
        self.pending.get(seq).is_some_and(PendingEntry::is_committed) || self.exhausted.contains(&seq)
    }

    /// Iterates over the sequences for which `is_unacknowledged` is true.
    pub(super) fn unacknowledged(&self) -> impl Iterator<Item = u64> + '_ {
        self.pending
            .iter()
            .filter(|entry| entry.is_committed())
            .map(|entry| entry.seq)
            .chain(self.exhausted.iter().copied())
    }

    /// Records a delivery on the leader. Returns its consumer sequence and delivery count.
    #[inline]
    pub(super) fn deliver(
        &mut self,
        (seq, time_ns): (u64, i64),
        now_ns: i64,
        due_ns: impl FnOnce(u32) -> i64,
    ) -> (u64, u32) {
        debug_assert!(self.committed.stream <= self.delivered.stream, "the log is ahead of the deliveries");
        self.delivered.consumer += 1;
        let consumer_seq = self.delivered.consumer;
        let is_redelivery = seq <= self.delivered.stream;
        if !is_redelivery {
            self.delivered.stream = seq;
        }
        if self.policy == AckPolicy::None {
            return (consumer_seq, 1);
        }
        if is_redelivery {
            if let Some(entry) = self.pending.get_mut(seq) {
                entry.attempts += 1;
                entry.unrecorded += 1;
                (entry.time_ns, entry.sent_ns, entry.delay_ns) = (time_ns, now_ns, 0);
                entry.due_ns = due_ns(entry.deliveries());
                entry.queued = false;
                return (consumer_seq, entry.deliveries());
            }
        }
        let entry = PendingEntry {
            time_ns,
            unrecorded: 1,
            sent_ns: now_ns,
            due_ns: due_ns(1),
            ..PendingEntry::new(seq, consumer_seq)
        };
        self.pending.insert(entry);
        (consumer_seq, 1)
    }

    /// Undoes the last delivery, which reached no subscriber and was not replicated.
    pub(super) fn roll_back_delivery(&mut self, seq: u64) {
        self.pending.remove(seq);
        let before = self.pending.last().map_or(0, |entry| entry.seq);
        self.delivered =
            SequencePair { consumer: self.delivered.consumer - 1, stream: before.max(self.committed.stream) };
    }

    /// Applies a committed delivery. `exists` reports whether the stream still has the message. Returns false if
    /// the message would be pending but was removed in the meantime.
    pub(super) fn apply_delivery(
        &mut self,
        seq: u64,
        consumer_seq: u64,
        sent_ns: i64,
        exists: impl FnOnce() -> bool,
    ) -> bool {
        let mut is_stored = true;
        if self.policy == AckPolicy::None {
            self.ack_floor = SequencePair { consumer: consumer_seq, stream: seq.max(self.ack_floor.stream) };
        } else {
            match self.pending.get_mut(seq) {
                Some(entry) if entry.unrecorded > 0 => entry.unrecorded -= 1,
                Some(entry) => (entry.attempts, entry.sent_ns, entry.delay_ns) = (entry.attempts + 1, sent_ns, 0),
                None if !exists() => is_stored = false,
                None if seq > self.ack_floor.stream && !self.exhausted.contains(&seq) => {
                    self.pending.insert(PendingEntry { sent_ns, ..PendingEntry::new(seq, consumer_seq) });
                }
                None => {}
            }
        }
        self.committed.consumer = self.committed.consumer.max(consumer_seq);
        self.committed.stream = self.committed.stream.max(seq);
        self.delivered.consumer = self.delivered.consumer.max(self.committed.consumer);
        self.delivered.stream = self.delivered.stream.max(self.committed.stream);
        is_stored
    }

    /// Rolls back uncommitted deliveries and acks, and stops the ack timers.
    pub(super) fn discard_uncommitted(&mut self) {
        self.pending.retain(|entry| {
            entry.attempts = entry.attempts.saturating_sub(entry.unrecorded);
            (entry.unrecorded, entry.undelivered, entry.due_ns) = (0, 0, PARKED);
            (entry.ack_proposed, entry.queued) = (false, false);
            entry.attempts > 0
        });
        self.delivered = self.committed;
    }

    /// Applies an ack or termination. Calls `released` for each message that it covers.
    pub(super) fn acknowledge(&mut self, seq: u64, consumer_seq: u64, mut released: impl FnMut(u64)) {
        match self.policy {
            AckPolicy::None => {}
            AckPolicy::Explicit => {
                let entry = self.pending.remove(seq);
                if entry.is_some() || self.exhausted.remove(&seq) {
                    self.advance_ack_floor(entry.map_or(consumer_seq, |entry| entry.consumer_seq), seq);
                    released(seq);
                }
            }
            AckPolicy::All | AckPolicy::FlowControl => {
                if seq > self.committed.stream {
                    return;
                }
                if seq > self.ack_floor.stream {
                    self.ack_floor = SequencePair { consumer: consumer_seq.max(self.ack_floor.consumer), stream: seq };
                }
                while let Some(entry) = self.pending.first().copied().filter(|entry| entry.seq <= seq) {
                    self.pending.remove(entry.seq);
                    released(entry.seq);
                }
                let later = self.exhausted.split_off(&(seq + 1));
                std::mem::replace(&mut self.exhausted, later).into_iter().for_each(released);
            }
        }
    }

    /// Advances the ack floor after a pending message was removed.
    pub(super) fn advance_ack_floor(&mut self, consumer_seq: u64, seq: u64) {
        let committed = self.pending.iter().take_while(|entry| entry.seq <= self.committed.stream);
        match committed.filter(|entry| entry.is_committed()).map(|entry| (entry.seq, entry.consumer_seq)).next() {
            None => self.ack_floor = self.committed,
            Some((first, first_consumer_seq)) if consumer_seq == self.ack_floor.consumer + 1 => {
                self.ack_floor = match first > seq {
                    true => SequencePair { consumer: first_consumer_seq.saturating_sub(1), stream: first - 1 },
                    false => SequencePair { consumer: consumer_seq, stream: self.ack_floor.stream },
                };
            }
            Some(_) => {}
        }
    }

    /// Records that a message reached `max_deliver`.
    pub(super) fn mark_exhausted(&mut self, seq: u64) {
        if self.pending.remove(seq).is_some() {
            self.exhausted.insert(seq);
        }
    }

    /// Handles removal of a message from the stream. Returns its pending entry, if any.
    pub(super) fn on_removed(&mut self, seq: u64) -> Option<PendingEntry> {
        self.exhausted.remove(&seq);
        let entry = self.pending.remove(seq)?;
        if entry.is_committed() {
            self.advance_ack_floor(entry.consumer_seq, seq);
        }
        Some(entry)
    }

    /// Handles a purge of all messages before `first`.
    pub(super) fn on_purged(&mut self, first: u64) {
        self.pending.retain(|entry| entry.seq >= first);
        self.exhausted = self.exhausted.split_off(&first);
        let before = first.saturating_sub(1);
        for pair in [&mut self.delivered, &mut self.committed] {
            pair.stream = pair.stream.max(before);
        }
        match self.pending.iter().find(|entry| entry.is_committed()).map(|entry| entry.consumer_seq) {
            None => self.ack_floor = self.committed,
            Some(first) if self.ack_floor.stream < before => {
                self.ack_floor = SequencePair { consumer: first.saturating_sub(1), stream: before };
            }
            Some(_) => {}
        }
    }

    /// Counts unacknowledged messages that were delivered more than once.
    pub(super) fn redelivered(&self) -> usize {
        self.pending.iter().filter(|entry| entry.attempts > 1).count() + self.exhausted.len()
    }

    /// Serializes the committed state.
    pub(super) fn save(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.generation.to_le_bytes());
        for pair in [self.committed, self.ack_floor] {
            push_all(out, &[pair.consumer, pair.stream]);
        }
        let committed = || self.pending.iter().filter(|entry| entry.is_committed());
        push_all(out, &[committed().count() as u64]);
        for entry in committed() {
            push_all(out, &[entry.seq, entry.consumer_seq, u64::from(entry.attempts - entry.unrecorded)]);
        }
        push_all(out, &[self.exhausted.len() as u64]);
        self.exhausted.iter().for_each(|&seq| push_all(out, &[seq]));
        push_all(out, &[self.initial_until, self.initial_seqs.len() as u64]);
        push_all(out, &self.initial_seqs);
    }

    pub(super) fn restore(policy: AckPolicy, rest: &mut Reader<'_>) -> Option<Self> {
        let mut position = Self { policy, generation: rest.u32()?, ..Self::default() };
        position.committed = SequencePair { consumer: rest.u64()?, stream: rest.u64()? };
        position.delivered = position.committed;
        position.ack_floor = SequencePair { consumer: rest.u64()?, stream: rest.u64()? };
        for _ in 0..rest.u64()? {
            let entry = PendingEntry::new(rest.u64()?, rest.u64()?);
            position.pending.insert(PendingEntry { attempts: rest.u64()? as u32, ..entry });
        }
        for _ in 0..rest.u64()? {
            position.exhausted.insert(rest.u64()?);
        }
        position.initial_until = rest.u64()?;
        for _ in 0..rest.u64()? {
            position.initial_seqs.push(rest.u64()?);
        }
        Some(position)
    }
}

fn push_all(out: &mut Vec<u8>, numbers: &[u64]) {
    numbers.iter().for_each(|number| out.extend_from_slice(&number.to_le_bytes()));
}
