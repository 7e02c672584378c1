//! What all replicas agree on about a consumer: what was delivered, what was acknowledged, what is still open.
//!
//! The leader is ahead of the others: it delivers first and has it written down later ([`Position::recorded`]). What the log does
//! not know yet is undone when it stops leading. A record of the log belongs to one `life` of a consumer; a reset begins another.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::config::{AckPolicy, ConsumerConfig, DeliverPolicy};
use super::pending::{Open, Pending, PARKED};
use crate::entry::Reader;
use crate::store::{Blocks, Filter, Store};

/// A sequence of the consumer and one of the stream that belong together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pair {
    #[serde(rename = "consumer_seq")]
    pub(crate) consumer: u64,
    #[serde(rename = "stream_seq")]
    pub(crate) stream: u64,
}

/// See the module's description.
#[derive(Debug, Default)]
pub(crate) struct Position {
    pub(super) policy: AckPolicy,
    pub(super) life: u32,
    /// The last delivery, and the last that the log knows.
    pub(super) delivered: Pair,
    pub(super) agreed: Pair,
    /// Everything up to here is acknowledged.
    pub(super) floor: Pair,
    pub(super) pending: Pending,
    /// Delivered as often as allowed, never acknowledged.
    pub(super) spent: BTreeSet<u64>,
    /// Up to `picked_to` only these messages are delivered.
    pub(super) picked: Vec<u64>,
    pub(super) picked_to: u64,
}

impl Position {
    /// Where a new consumer starts.
    pub(super) fn start<B: Blocks>(config: &ConsumerConfig, filter: &mut Filter, store: &mut Store<B>) -> Self {
        let totals = store.totals();
        let end = totals.last_seq + 1;
        let mut position = Self { policy: config.ack_policy, ..Self::default() };
        let next = match config.deliver_policy {
            DeliverPolicy::All => totals.first_seq,
            DeliverPolicy::New => end,
            DeliverPolicy::Last => store.last_of_each(filter, u64::MAX).last().copied().unwrap_or(end),
            DeliverPolicy::ByStartSequence => config.opt_start_seq.clamp(totals.first_seq.min(end), end),
            DeliverPolicy::ByStartTime => {
                let time_ns = crate::times::parse_time(&config.opt_start_time).unwrap_or(i64::MIN);
                store.seq_at(time_ns).unwrap_or(end)
            }
            DeliverPolicy::LastPerSubject => {
                position.picked = store.last_of_each(filter, u64::MAX);
                position.picked_to = totals.last_seq;
                position.picked.first().copied().unwrap_or(end)
            }
        };
        position.move_to(next.saturating_sub(1));
        position
    }

    fn move_to(&mut self, stream: u64) {
        let pair = Pair { consumer: 0, stream };
        (self.delivered, self.agreed, self.floor) = (pair, pair, pair);
    }

    /// Starts over, after the message `stream`.
    pub(super) fn reset(&mut self, stream: u64) {
        self.life += 1;
        self.pending.clear();
        self.spent.clear();
        (self.picked, self.picked_to) = (Vec::new(), 0);
        self.move_to(stream);
    }

    /// The next message that was never delivered.
    #[inline]
    pub(super) fn next<B: Blocks>(&self, filter: &mut Filter, store: &mut Store<B>) -> Option<u64> {
        let from = self.delivered.stream + 1;
        if from <= self.picked_to {
            let rest = self.picked.get(self.picked.partition_point(|&seq| seq < from)..).unwrap_or(&[]);
            if let Some(&seq) = rest.iter().find(|&&seq| store.subject_of(seq).is_some()) {
                return Some(seq);
            }
        }
        store.next(filter, from.max(self.picked_to + 1))
    }

    /// How many messages were never delivered.
    pub(super) fn behind<B: Blocks>(&self, filter: &mut Filter, store: &Store<B>) -> u64 {
        let from = self.delivered.stream + 1;
        let picked = self.picked.iter().filter(|&&seq| seq >= from && store.subject_of(seq).is_some()).count();
        picked as u64 + store.count(filter, from.max(self.picked_to + 1))
    }

    /// Would this message be delivered as a new one, if the filter wants it?
    pub(super) fn is_ahead(&self, seq: u64) -> bool {
        seq > self.delivered.stream && (seq > self.picked_to || self.picked.binary_search(&seq).is_ok())
    }

    /// Does the consumer still need a message that its filter wants? The same answer on every replica.
    pub(super) fn holds(&self, seq: u64) -> bool {
        match seq > self.agreed.stream {
            true => seq > self.picked_to || self.picked.binary_search(&seq).is_ok(),
            false => self.is_unacknowledged(seq),
        }
    }

    /// Whether the log has a delivery of this message and no acknowledgement.
    pub(super) fn is_unacknowledged(&self, seq: u64) -> bool {
        self.pending.get(seq).is_some_and(Open::is_known) || self.spent.contains(&seq)
    }

    /// All such messages.
    pub(super) fn unacknowledged(&self) -> impl Iterator<Item = u64> + '_ {
        self.pending.iter().filter(|open| open.is_known()).map(|open| open.seq).chain(self.spent.iter().copied())
    }

    /// Notes a delivery by the leader; gives its sequence in the consumer and how often the message was delivered.
    #[inline]
    pub(super) fn deliver(&mut self, seq: u64, now_ns: i64, due_ns: impl FnOnce(u32) -> i64) -> (u64, u32) {
        self.delivered.consumer += 1;
        let consumer_seq = self.delivered.consumer;
        let again = seq <= self.delivered.stream;
        if !again {
            self.delivered.stream = seq;
        }
        if self.policy == AckPolicy::None {
            return (consumer_seq, 1);
        }
        if again {
            if let Some(open) = self.pending.get_mut(seq) {
                open.attempts += 1;
                open.unrecorded += 1;
                open.sent_ns = now_ns;
                open.due_ns = due_ns(open.deliveries());
                open.queued = false;
                return (consumer_seq, open.deliveries());
            }
        }
        let open = Open { unrecorded: 1, sent_ns: now_ns, due_ns: due_ns(1), ..Open::new(seq, consumer_seq) };
        self.pending.insert(open);
        (consumer_seq, 1)
    }

    /// The last delivery reached nobody, and the log does not know of it: the message is a new one again.
    pub(super) fn take_back(&mut self, seq: u64) {
        self.pending.remove(seq);
        let before = self.pending.last().map_or(0, |open| open.seq);
        self.delivered = Pair { consumer: self.delivered.consumer - 1, stream: before.max(self.agreed.stream) };
    }

    /// A delivery that the log knows now; `exists` says whether the stream still has the message.
    pub(super) fn recorded(&mut self, seq: u64, consumer_seq: u64, exists: impl FnOnce() -> bool) {
        if self.policy == AckPolicy::None {
            self.floor = Pair { consumer: consumer_seq, stream: seq.max(self.floor.stream) };
        } else {
            match self.pending.get_mut(seq) {
                Some(open) if open.unrecorded > 0 => open.unrecorded -= 1,
                Some(open) => open.attempts += 1,
                None if seq > self.floor.stream && !self.spent.contains(&seq) && exists() => {
                    self.pending.insert(Open::new(seq, consumer_seq));
                }
                None => {}
            }
        }
        self.agreed.consumer = self.agreed.consumer.max(consumer_seq);
        self.agreed.stream = self.agreed.stream.max(seq);
        self.delivered.consumer = self.delivered.consumer.max(self.agreed.consumer);
        self.delivered.stream = self.delivered.stream.max(self.agreed.stream);
    }

    /// Forgets what the log does not know. Everything open is due at once, for whoever leads next.
    pub(super) fn fall_back(&mut self) {
        self.pending.retain(|open| {
            open.attempts = open.attempts.saturating_sub(open.unrecorded);
            (open.unrecorded, open.void, open.due_ns) = (0, 0, PARKED);
            (open.closed, open.queued) = (false, false);
            open.attempts > 0
        });
        self.delivered = self.agreed;
    }

    /// A message is acknowledged, or given up on. Calls `released` with every message that this concerns.
    pub(super) fn acknowledge(&mut self, seq: u64, consumer_seq: u64, mut released: impl FnMut(u64)) {
        match self.policy {
            AckPolicy::None => {}
            AckPolicy::Explicit => {
                let open = self.pending.remove(seq);
                if open.is_some() || self.spent.remove(&seq) {
                    self.lift_floor(open.map_or(consumer_seq, |open| open.consumer_seq), seq);
                    released(seq);
                }
            }
            AckPolicy::All | AckPolicy::FlowControl => {
                if seq > self.agreed.stream {
                    return;
                }
                if seq > self.floor.stream {
                    self.floor = Pair { consumer: consumer_seq.max(self.floor.consumer), stream: seq };
                }
                while let Some(open) = self.pending.first().copied().filter(|open| open.seq <= seq) {
                    self.pending.remove(open.seq);
                    released(open.seq);
                }
                let later = self.spent.split_off(&(seq + 1));
                std::mem::replace(&mut self.spent, later).into_iter().for_each(released);
            }
        }
    }

    /// Moves the floor up after a message went.
    fn lift_floor(&mut self, consumer_seq: u64, seq: u64) {
        let known = self.pending.iter().take_while(|open| open.seq <= self.agreed.stream);
        match known.filter(|open| open.is_known()).map(|open| (open.seq, open.consumer_seq)).next() {
            None => self.floor = self.agreed,
            Some((first, first_consumer_seq)) if consumer_seq == self.floor.consumer + 1 => {
                self.floor = match first > seq {
                    true => Pair { consumer: first_consumer_seq.saturating_sub(1), stream: first - 1 },
                    false => Pair { consumer: consumer_seq, stream: self.floor.stream },
                };
            }
            Some(_) => {}
        }
    }

    /// A message was delivered as often as allowed.
    pub(super) fn spend(&mut self, seq: u64) {
        if self.pending.remove(seq).is_some() {
            self.spent.insert(seq);
        }
    }

    /// A message is not in the stream any more; gives what was open of it.
    pub(super) fn gone(&mut self, seq: u64) -> Option<Open> {
        self.spent.remove(&seq);
        let open = self.pending.remove(seq)?;
        if open.is_known() {
            self.lift_floor(open.consumer_seq, seq);
        }
        Some(open)
    }

    /// Everything before `first` is gone from the stream.
    pub(super) fn purged(&mut self, first: u64) {
        self.pending.retain(|open| open.seq >= first);
        self.spent = self.spent.split_off(&first);
        let before = first.saturating_sub(1);
        for pair in [&mut self.delivered, &mut self.agreed] {
            pair.stream = pair.stream.max(before);
        }
        match self.pending.iter().find(|open| open.is_known()).map(|open| open.consumer_seq) {
            None => self.floor = self.agreed,
            Some(first) if self.floor.stream < before => {
                self.floor = Pair { consumer: first.saturating_sub(1), stream: before };
            }
            Some(_) => {}
        }
    }

    /// How many messages were delivered more than once and are not acknowledged.
    pub(super) fn redelivered(&self) -> usize {
        self.pending.iter().filter(|open| open.attempts > 1).count() + self.spent.range(self.floor.stream + 1..).count()
    }

    /// Writes what the log knows.
    pub(super) fn save(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.life.to_le_bytes());
        for pair in [self.agreed, self.floor] {
            push_all(out, &[pair.consumer, pair.stream]);
        }
        let known = || self.pending.iter().filter(|open| open.is_known());
        push_all(out, &[known().count() as u64]);
        for open in known() {
            push_all(out, &[open.seq, open.consumer_seq, u64::from(open.attempts - open.unrecorded)]);
        }
        push_all(out, &[self.spent.len() as u64]);
        self.spent.iter().for_each(|&seq| push_all(out, &[seq]));
        push_all(out, &[self.picked_to, self.picked.len() as u64]);
        push_all(out, &self.picked);
    }

    pub(super) fn restore(policy: AckPolicy, rest: &mut Reader<'_>) -> Option<Self> {
        let mut position = Self { policy, life: rest.u32()?, ..Self::default() };
        position.agreed = Pair { consumer: rest.u64()?, stream: rest.u64()? };
        position.delivered = position.agreed;
        position.floor = Pair { consumer: rest.u64()?, stream: rest.u64()? };
        for _ in 0..rest.u64()? {
            let open = Open::new(rest.u64()?, rest.u64()?);
            position.pending.insert(Open { attempts: rest.u64()? as u32, ..open });
        }
        for _ in 0..rest.u64()? {
            position.spent.insert(rest.u64()?);
        }
        position.picked_to = rest.u64()?;
        for _ in 0..rest.u64()? {
            position.picked.push(rest.u64()?);
        }
        Some(position)
    }
}

fn push_all(out: &mut Vec<u8>, numbers: &[u64]) {
    numbers.iter().for_each(|number| out.extend_from_slice(&number.to_le_bytes()));
}
