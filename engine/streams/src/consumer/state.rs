//! Saves a consumer's position for a backup, and sets it from one.

use super::passed_over::PassedOver;
use super::pending::PendingEntry;
use super::position::SequencePair;
use super::{AckPolicy, Consumer};
use crate::api::{ConsumerState, InitialMessages, OrderedState, Part, PendingMessage, WallClock};
use crate::formats::{Format, Rule};
use crate::store::{BlockStorage, Step, Store, Unfinished, SEQUENCE_MAX};

/// A consumer's state for a backup, as far as it is collected. No entry may be applied until it is complete.
#[derive(Debug, Default)]
pub(crate) struct StateDraft {
    state: ConsumerState,
    /// The pending messages before this sequence are listed.
    next_seq: u64,
}

impl Consumer {
    /// Does one step of collecting the state, and returns it after the last one.
    pub(crate) fn collect_state<B: BlockStorage>(
        &self,
        draft: &mut StateDraft,
        store: &Store<B>,
        step: Step,
        clock: WallClock,
    ) -> Result<ConsumerState, Unfinished> {
        let position = &self.position;
        // Only the log says which messages an ordered consumer has passed over.
        let is_saved = |entry: &PendingEntry| !self.is_ordered() || entry.is_committed();
        for entry in position.pending.iter_from(draft.next_seq).filter(is_saved) {
            store.check_step(step)?;
            store.add_work(2);
            // The backup format has no NAK delay. It dates the delivery so that the ack wait ends with the delay.
            let shift_ns = if entry.delay_ns > 0 { entry.delay_ns - self.config.ack_wait } else { 0 };
            let timestamp = clock.to_wall_if_set(entry.sent_ns).saturating_add(shift_ns);
            draft.state.pending.insert(entry.seq, PendingMessage { sequence: entry.consumer_seq, timestamp });
            draft.state.redelivered.extend((entry.attempts > 1).then(|| (entry.seq, entry.attempts - 1)));
            draft.next_seq = entry.seq + 1;
        }
        let delivered = if self.is_ordered() { position.committed } else { position.delivered };
        // A later change of the filter does not return to the messages that the leader has searched.
        let until = position.initial_until.max(if self.is_ordered() { 0 } else { self.leader.scanned_to });
        if until > delivered.stream {
            let listed = draft.state.initial.get_or_insert_default();
            listed.until = until;
            for seq in position.initial_seqs.iter_from(listed.seqs.last().unwrap_or(&delivered.stream) + 1) {
                store.check_step(step)?;
                store.add_work(1);
                listed.seqs.push(seq);
            }
        }
        let mut state = std::mem::take(draft).state;
        let deliveries = u32::try_from(self.config.max_deliver).unwrap_or(1);
        state.redelivered.extend(position.exhausted.iter().map(|seq| (*seq, deliveries)));
        state.delivered = delivered;
        state.ack_floor = if self.is_ordered() { position.reported_ack_floor() } else { position.ack_floor };
        Ok(state)
    }

    /// Completes `state` with the messages that were passed over, if there are any.
    pub(crate) fn with_passed_over(&self, mut state: ConsumerState) -> ConsumerState {
        let Some(passed_over) = &self.position.passed_over else { return state };
        let Some(first) = passed_over.next_from(0) else { return state };
        ConsumerState {
            delivered: SequencePair { stream: first - 1, ..state.delivered },
            ack_floor: state.ack_floor,
            pending: state.pending.range(..first).map(|(&seq, &message)| (seq, message)).collect(),
            redelivered: state.redelivered.range(..first).map(|(&seq, &count)| (seq, count)).collect(),
            initial: state.initial.take(),
            ordered: Some(Box::new(OrderedState { state, passed_over: passed_over.words().collect() })),
            part: None,
        }
    }

    /// Replaces the position, or extends it with a further part. Returns true if it may include a message outside the filter.
    ///
    /// Pending messages are due at once: their clients were connected to another server. Only a NAK delay, which shows as a
    /// delivery in the future, keeps running. A last attempt gets a whole ack wait, because it would be given up otherwise.
    pub(crate) fn set_state<B: BlockStorage>(
        &mut self,
        state: &ConsumerState,
        store: &Store<B>,
        (now_ns, clock): (i64, WallClock),
        format: Format,
    ) -> bool {
        let replaces = matches!(state.part, None | Some(Part::First));
        let initial = state.initial.as_ref().filter(|_| format.has(Rule::COMPLETE_RESTORES));
        let ordered = state.ordered.as_deref().filter(|_| self.is_ordered());
        let state = ordered.map_or(state, |ordered| &ordered.state);
        let before_start =
            if format.has(Rule::EXACT_START_POSITIONS) { self.config.opt_start_seq.saturating_sub(1) } else { 0 };
        // A reset can put a consumer ahead of its stream. It then has no delivery.
        let was_reset = format.has(Rule::COMPLETE_RESTORES) && state.delivered.consumer == 0;
        let seq_max = if was_reset { SEQUENCE_MAX } else { store.totals().last_seq.max(before_start) };
        let delivered = SequencePair { stream: state.delivered.stream.min(seq_max), ..state.delivered };
        if replaces {
            self.reset(delivered.stream);
        }
        if let Some(initial) = initial {
            self.add_initial_messages(initial, store);
        }
        self.leader.num_pending = None;
        let position = &mut self.position;
        (position.delivered, position.committed, position.ack_floor) = (delivered, delivered, delivered);
        position.has_timers = format.has(Rule::LOGGED_TIMERS);
        let has_initial = position.has_initial_left();
        if position.policy == AckPolicy::None {
            return has_initial;
        }
        let exists = |seq: u64| seq <= delivered.stream && store.contains(seq);
        for (&seq, message) in state.pending.iter().filter(|(seq, _)| exists(**seq)) {
            let attempts = state.redelivered.get(&seq).map_or(1, |count| count.saturating_add(1));
            let delay_ns = match message.timestamp.saturating_sub(clock.to_wall(now_ns)) {
                ahead_ns @ 1.. => ahead_ns.saturating_add(self.config.ack_wait),
                _ => 0,
            };
            let entry =
                PendingEntry { attempts, sent_ns: now_ns, delay_ns, ..PendingEntry::new(seq, message.sequence) };
            // A dead letter that was waiting has no time.
            let is_last_attempt =
                message.timestamp != 0 && (1..=i64::from(attempts)).contains(&self.config.max_deliver);
            let wait_ns = if is_last_attempt { entry.wait_ns(&self.config) } else { delay_ns };
            position.pending.insert(PendingEntry { due_ns: now_ns.saturating_add(wait_ns), ..entry });
        }
        let exhausted = state.redelivered.keys().filter(|seq| exists(**seq) && !state.pending.contains_key(seq));
        position.exhausted.extend(exhausted);
        if let Some(first) = position.pending.first() {
            position.ack_floor = SequencePair { stream: state.ack_floor.stream.min(first.seq - 1), ..state.ack_floor };
            self.leader.ack_due_ns = now_ns;
        } else if format.has(Rule::COMPLETE_RESTORES)
            && position.policy == AckPolicy::All
            && state.ack_floor.stream == delivered.stream
        {
            // The last ack may have been for an earlier delivery than the last one.
            position.ack_floor.consumer = state.ack_floor.consumer.min(delivered.consumer);
        }
        if let Some(ordered) = ordered {
            let mut passed_over = PassedOver::default();
            let matches = |seq| store.subject_name_of(seq).is_some_and(|subject| self.filter.matches(subject));
            for seq in PassedOver::from_words(ordered.passed_over.iter().copied()).iter() {
                if exists(seq) && matches(seq) && !position.is_unacknowledged(seq) {
                    passed_over.insert(seq);
                }
            }
            position.passed_over = Some(Box::new(passed_over));
        }
        position.settle_ordered_floor();
        position.pending.encode_completed(state.pending.keys().next().copied().unwrap_or(u64::MAX)..=u64::MAX);
        let mut unacknowledged = state.pending.keys().chain(state.redelivered.keys()).filter(|seq| exists(**seq));
        has_initial
            || unacknowledged
                .any(|&seq| store.subject_name_of(seq).is_some_and(|subject| !self.filter.matches(subject)))
    }

    fn add_initial_messages(&mut self, initial: &InitialMessages, store: &Store<impl BlockStorage>) {
        let position = &mut self.position;
        position.initial_until = position.initial_until.max(initial.until.min(store.totals().last_seq));
        for &seq in &initial.seqs {
            let is_next = position.initial_seqs.iter_from(seq).next().is_none();
            if is_next && seq <= position.initial_until && store.contains(seq) {
                position.initial_seqs.push(seq);
            }
        }
    }
}
