//! A consumer's replicated state: delivered sequences, ack floor and pending messages.
//!
//! The leader delivers first and replicates later ([`Position::apply_delivery`]). Uncommitted deliveries are rolled
//! back when it steps down. Each log record carries the consumer's `generation`, which a reset increments.

use std::collections::BTreeSet;

use super::initial_seqs::InitialSeqs;
use super::passed_over::PassedOver;
use super::pending::{Pending, PendingEntry, RemovedSeqs, Section};
use super::AckPolicy;
pub(super) use crate::api::SequencePair;
use crate::encoding::binary::Reader;
use crate::encoding::pieces::Pieces;
use crate::store::{BlockStorage, Filter, Step, Store, Unfinished};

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
    pub(super) initial_seqs: InitialSeqs,
    pub(super) initial_until: u64,
    /// Whether the timers of pending messages are replicated, as they are from format 2 on.
    pub(super) has_timers: bool,
    /// The log has made a message pending that this replica had not delivered, so it has no timer yet.
    pub(super) has_added_pending: bool,
    /// For a consumer that is ordered by key: the messages before `committed` of which the log has no delivery.
    pub(super) passed_over: Option<Box<PassedOver>>,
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
        self.passed_over = self.passed_over.is_some().then(Box::default);
        (self.initial_seqs, self.initial_until) = (InitialSeqs::default(), 0);
        self.move_to(stream);
    }

    /// Returns the first message after the last delivered one.
    #[inline]
    pub(super) fn next<B: BlockStorage>(
        &self,
        filter: &mut Filter,
        store: &Store<B>,
        step: Step,
    ) -> Result<Option<u64>, Unfinished> {
        self.next_from(self.delivered.stream + 1, filter, store, step)
    }

    /// Returns the first message at or after `from` that the consumer selects.
    #[inline]
    pub(super) fn next_from<B: BlockStorage>(
        &self,
        from: u64,
        filter: &mut Filter,
        store: &Store<B>,
        step: Step,
    ) -> Result<Option<u64>, Unfinished> {
        match self.next_initial(from, store) {
            Some(seq) => Ok(Some(seq)),
            None => store.next_in_steps(filter, from.max(self.initial_until + 1), step),
        }
    }

    #[inline]
    fn next_initial<B: BlockStorage>(&self, from: u64, store: &Store<B>) -> Option<u64> {
        if from > self.initial_until {
            return None;
        }
        self.initial_seqs.iter_from(from).find(|&seq| store.contains(seq))
    }

    /// Returns the sequence from which every matching message is still to be delivered.
    #[inline]
    fn filtered_from(&self) -> u64 {
        self.delivered.stream.max(self.initial_until) + 1
    }

    /// Returns the sequence from which the log has no delivery of any matching message.
    #[inline]
    pub(super) fn unread_from(&self) -> u64 {
        self.committed.stream.max(self.initial_until) + 1
    }

    /// Returns where `num_pending` starts to count the matching messages.
    pub(super) fn counted_from(&self) -> u64 {
        match self.passed_over {
            Some(_) => self.unread_from(),
            None => self.filtered_from(),
        }
    }

    /// Returns the first undelivered message at or after `from`, which may have been passed over.
    #[inline]
    pub(super) fn next_undelivered<B: BlockStorage>(
        &self,
        mut from: u64,
        filter: &mut Filter,
        store: &mut Store<B>,
    ) -> Option<u64> {
        loop {
            let passed_over = self.passed_over.as_ref().filter(|_| from <= self.committed.stream);
            let seq = match passed_over.and_then(|passed_over| passed_over.next_from(from)) {
                Some(seq) => seq,
                None => self.next_from(from.max(self.committed.stream + 1), filter, store, Step::UNLIMITED).ok()??,
            };
            if seq > self.delivered.stream || self.pending.get(seq).is_none() {
                return Some(seq);
            }
            from = seq + 1;
        }
    }

    /// Counts the messages not yet delivered. `matches` is the number of matching ones from `counted_from` on.
    pub(super) fn num_pending<B: BlockStorage>(&self, matches: u64, store: &Store<B>) -> u64 {
        let unread = matches + self.initial_seqs.count_from(self.initial_counted_from(), store);
        let Some(passed_over) = &self.passed_over else { return unread };
        (passed_over.len() + unread).saturating_sub(self.pending.count_uncommitted() as u64)
    }

    /// Returns whether the delivery of some of the `initial_seqs` is not committed yet.
    pub(super) fn has_initial_left(&self) -> bool {
        self.initial_seqs.iter_from(self.committed.stream + 1).next().is_some()
    }

    /// Frees the `initial_seqs` once the log has passed all of them. They can take eight bytes for each subject.
    pub(super) fn free_passed_initial_seqs(&mut self) {
        if !self.has_initial_left() {
            self.initial_seqs = InitialSeqs::default();
        }
    }

    /// Returns where `num_pending` starts to count the `initial_seqs`.
    pub(super) fn initial_counted_from(&self) -> u64 {
        match self.passed_over {
            Some(_) => self.committed.stream + 1,
            None => self.delivered.stream + 1,
        }
    }

    /// Returns whether a matching message is still due for its first delivery.
    #[inline]
    pub(super) fn is_undelivered(&self, seq: u64) -> bool {
        if seq > self.delivered.stream {
            return self.is_selected(seq);
        }
        self.passed_over.as_ref().is_some_and(|passed_over| {
            self.pending.get(seq).is_none()
                && if seq > self.committed.stream { self.is_selected(seq) } else { passed_over.contains(seq) }
        })
    }

    #[inline]
    fn is_selected(&self, seq: u64) -> bool {
        seq > self.initial_until || self.initial_seqs.contains(seq)
    }

    /// Returns whether the consumer still needs a matching message. The result is the same on every replica.
    pub(super) fn needs(&self, seq: u64) -> bool {
        match seq > self.committed.stream {
            true => self.is_selected(seq),
            false => self.is_unacknowledged(seq) || self.passed_over.as_ref().is_some_and(|set| set.contains(seq)),
        }
    }

    /// Whether the log has a delivery of this message and no acknowledgement.
    pub(super) fn is_unacknowledged(&self, seq: u64) -> bool {
        self.pending.get(seq).is_some_and(|entry| entry.is_committed()) || self.exhausted.contains(&seq)
    }

    /// Iterates over the sequences for which `is_unacknowledged` is true.
    pub(super) fn unacknowledged(&self) -> impl Iterator<Item = u64> + '_ {
        self.pending
            .iter()
            .filter(|entry| entry.is_committed())
            .map(|entry| entry.seq)
            .chain(self.exhausted.iter().copied())
    }

    /// Returns the lowest sequence for which `is_unacknowledged` is true, or `end` if that is lower.
    pub(super) fn first_unacknowledged_or(&self, end: u64) -> u64 {
        let pending = self.pending.first_committed().map(|entry| entry.seq);
        pending.into_iter().chain(self.exhausted.first().copied()).fold(end, u64::min)
    }

    /// Records a delivery on the leader. Returns its consumer sequence and delivery count.
    #[inline]
    pub(super) fn deliver(
        &mut self,
        (seq, time_ns): (u64, i64),
        now_ns: i64,
        due_ns: impl Fn(u32) -> i64,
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
            let deliveries = self.pending.update(seq, |entry| {
                entry.attempts += 1;
                entry.unrecorded += 1;
                (entry.time_ns, entry.sent_ns, entry.delay_ns) = (time_ns, now_ns, 0);
                entry.due_ns = due_ns(entry.deliveries());
                entry.queued = false;
                entry.deliveries()
            });
            if let Some(deliveries) = deliveries {
                return (consumer_seq, deliveries);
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
        exists: impl Fn() -> bool,
    ) -> bool {
        let mut is_stored = true;
        if self.policy == AckPolicy::None {
            self.ack_floor = SequencePair { consumer: consumer_seq, stream: seq.max(self.ack_floor.stream) };
        } else {
            let may_be_pending = seq > self.ack_floor.stream && !self.exhausted.contains(&seq);
            let is_kept = self.pending.update(seq, |entry| {
                match (entry.is_committed(), entry.unrecorded) {
                    (true, 0) => (entry.attempts, entry.sent_ns, entry.delay_ns) = (entry.attempts + 1, sent_ns, 0),
                    (true, _) => entry.unrecorded -= 1,
                    // Only the leader has an uncommitted entry, so the outcome must not depend on it.
                    (false, _) => {
                        is_stored = exists();
                        (entry.unrecorded, entry.consumer_seq) = (entry.unrecorded - 1, consumer_seq);
                        return is_stored && may_be_pending;
                    }
                }
                true
            });
            match is_kept {
                Some(true) => {}
                Some(false) => drop(self.pending.remove(seq)),
                None => {
                    is_stored = exists();
                    if is_stored && may_be_pending {
                        self.pending.insert(PendingEntry { sent_ns, ..PendingEntry::new(seq, consumer_seq) });
                        self.has_added_pending = true;
                    }
                }
            }
        }
        self.committed.consumer = self.committed.consumer.max(consumer_seq);
        self.committed.stream = self.committed.stream.max(seq);
        self.delivered.consumer = self.delivered.consumer.max(self.committed.consumer);
        self.delivered.stream = self.delivered.stream.max(self.committed.stream);
        is_stored
    }

    /// Notes the messages that a committed delivery of `seq` passes over, unless they are before `gap_end` and thus
    /// noted already. Returns false if it is a redelivery.
    pub(super) fn pass_to<B: BlockStorage>(
        &mut self,
        (seq, gap_end): (u64, u64),
        filter: &mut Filter,
        store: &mut Store<B>,
    ) -> bool {
        if seq <= self.committed.stream.max(gap_end) {
            let was_passed_over = self.passed_over.as_mut().is_some_and(|passed_over| passed_over.remove(seq));
            return was_passed_over || seq > self.committed.stream;
        }
        let mut from = self.committed.stream + 1;
        while from < seq {
            let next =
                self.next_from(from, filter, store, Step::UNLIMITED).unwrap_or_default().filter(|&next| next < seq);
            let (Some(next), Some(passed_over)) = (next, &mut self.passed_over) else { break };
            passed_over.insert(next);
            from = next + 1;
        }
        true
    }

    /// Rolls back uncommitted deliveries and acks, and stops the ack timers.
    pub(super) fn discard_uncommitted(&mut self) {
        self.pending.discard_unrecorded();
        self.pending.stop_timers();
        self.delivered = self.committed;
    }

    /// Applies an ack or termination. Of many messages that it covers, it returns the first ones. It calls `released`
    /// for each other one.
    pub(super) fn acknowledge(&mut self, seq: u64, consumer_seq: u64, mut released: impl FnMut(u64)) -> RemovedSeqs {
        let mut removed = RemovedSeqs::default();
        match self.policy {
            AckPolicy::None => {}
            AckPolicy::Explicit => {
                if self.acknowledge_one(seq, consumer_seq) {
                    released(seq);
                }
            }
            AckPolicy::All | AckPolicy::FlowControl => {
                if seq > self.committed.stream {
                    return removed;
                }
                if seq > self.ack_floor.stream {
                    self.ack_floor = SequencePair { consumer: consumer_seq.max(self.ack_floor.consumer), stream: seq };
                }
                removed = self.pending.remove_chunks_before(seq + 1);
                std::iter::from_fn(|| self.pending.pop_before(seq + 1)).for_each(&mut released);
                let later = self.exhausted.split_off(&(seq + 1));
                std::mem::replace(&mut self.exhausted, later).into_iter().for_each(released);
            }
        }
        removed
    }

    /// Applies an explicit ack. Returns false if the message was acknowledged already, or never delivered.
    #[inline]
    pub(super) fn acknowledge_one(&mut self, seq: u64, consumer_seq: u64) -> bool {
        let first_delivery = match self.pending.remove(seq) {
            Some(entry) => entry.consumer_seq,
            None if self.exhausted.remove(&seq) => consumer_seq,
            None => return false,
        };
        self.advance_ack_floor(first_delivery, seq);
        true
    }

    /// Applies the first explicit acks of a run in one update, if the run starts at the ack floor. Returns their number,
    /// which is less than the run's length. The result is that of `acknowledge_one` for each of them.
    #[inline]
    pub(super) fn acknowledge_from_floor(&mut self, seq: u64, length: u64) -> u64 {
        let Some(first) = self.pending.first() else { return 0 };
        let is_at_floor = first.seq == seq && first.consumer_seq.checked_sub(1) == Some(self.ack_floor.consumer);
        if !is_at_floor || self.passed_over.is_some() {
            return 0;
        }
        let end = seq.saturating_add(length).min(self.committed.stream.saturating_add(1));
        let count = self.pending.shorten_first_run(end) as u64;
        if count > 0 {
            self.ack_floor = SequencePair { consumer: self.ack_floor.consumer + count, stream: seq + count - 1 };
        }
        count
    }

    /// Advances the ack floor after a pending message was removed.
    pub(super) fn advance_ack_floor(&mut self, consumer_seq: u64, seq: u64) {
        if self.passed_over.is_some() {
            return self.settle_ordered_floor();
        }
        let first = self.pending.first_committed().filter(|entry| entry.seq <= self.committed.stream);
        match first.map(|entry| (entry.seq, entry.consumer_seq)) {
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

    /// Puts the ack floor of an ordered consumer before its first message that is pending or was passed over. A pending
    /// one without a committed delivery is also passed over or is after `committed`, so all replicas get the same result.
    #[inline]
    pub(super) fn settle_ordered_floor(&mut self) {
        let Some(passed_over) = &self.passed_over else { return };
        let pending = self.pending.first().map(|entry| entry.seq).filter(|&seq| seq <= self.committed.stream);
        match pending.into_iter().chain(passed_over.next_from(0)).min() {
            Some(first) => self.ack_floor.stream = first.saturating_sub(1),
            None => self.ack_floor = self.committed,
        }
    }

    /// Returns the ack floor for clients. An ordered consumer does not deliver in stream order, so its lowest pending
    /// consumer sequence takes a search. That part stays below the last delivery until nothing is left.
    pub(super) fn reported_ack_floor(&self) -> SequencePair {
        if self.policy == AckPolicy::None {
            return self.delivered;
        }
        if self.passed_over.is_none() || self.ack_floor.stream == self.committed.stream {
            return self.ack_floor;
        }
        let first = self.pending.lowest_consumer_seq().min(self.committed.consumer);
        SequencePair { consumer: first.saturating_sub(1), ..self.ack_floor }
    }

    /// Records that a message reached `max_deliver`.
    pub(super) fn mark_exhausted(&mut self, seq: u64) {
        if self.pending.remove(seq).is_some() {
            self.exhausted.insert(seq);
            self.settle_ordered_floor();
        }
    }

    /// Handles removal of a message from the stream. Returns its pending entry, if any.
    pub(super) fn on_removed(&mut self, seq: u64) -> Option<PendingEntry> {
        self.exhausted.remove(&seq);
        self.initial_seqs.on_removed(seq);
        let entry = self.pending.remove(seq);
        if self.passed_over.as_mut().is_some_and(|passed_over| passed_over.remove(seq)) {
            self.settle_ordered_floor();
        } else if let Some(entry) = entry.filter(PendingEntry::is_committed) {
            self.advance_ack_floor(entry.consumer_seq, seq);
        }
        entry
    }

    /// Handles a purge of all messages before `first`.
    pub(super) fn on_purged(&mut self, first: u64) {
        self.pending.remove_chunks_before(first);
        while self.pending.pop_before(first).is_some() {}
        self.exhausted = self.exhausted.split_off(&first);
        let before = first.saturating_sub(1);
        for pair in [&mut self.delivered, &mut self.committed] {
            pair.stream = pair.stream.max(before);
        }
        self.free_passed_initial_seqs();
        if let Some(passed_over) = &mut self.passed_over {
            passed_over.remove_before(first);
            return self.settle_ordered_floor();
        }
        match self.pending.first_committed().map(|entry| entry.consumer_seq) {
            None => self.ack_floor = self.committed,
            Some(first) if self.ack_floor.stream < before => {
                self.ack_floor = SequencePair { consumer: first.saturating_sub(1), stream: before };
            }
            Some(_) => {}
        }
    }

    /// Counts unacknowledged messages that were delivered more than once.
    pub(super) fn redelivered(&self) -> usize {
        self.pending.count_redelivered() + self.exhausted.len()
    }

    /// Serializes the committed state.
    pub(super) fn save(&self, pieces: &mut Pieces) {
        let out = pieces.open();
        out.extend_from_slice(&self.generation.to_le_bytes());
        for pair in [self.committed, self.ack_floor] {
            push_all(out, &[pair.consumer, pair.stream]);
        }
        push_all(out, &[self.pending.count_committed() as u64]);
        self.pending.save(Section::State, pieces);
        let out = pieces.open();
        push_all(out, &[self.exhausted.len() as u64]);
        self.exhausted.iter().for_each(|&seq| push_all(out, &[seq]));
        push_all(out, &[self.initial_until]);
        self.initial_seqs.save(pieces);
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
        position.initial_seqs.forget_counts();
        Some(position)
    }
}

fn push_all(out: &mut Vec<u8>, numbers: &[u64]) {
    numbers.iter().for_each(|number| out.extend_from_slice(&number.to_le_bytes()));
}
