//! The origin's side: the replicated letters that their targets have not confirmed yet.

use std::collections::BTreeMap;

use super::letter::Letter;
use super::queue::{Load, Queue};
use super::wire::{read_text, Receipt};
use crate::api::{
    ConsumerState, DeadLetterBacklog, LetterBackup, Notification, NotificationKind, PendingMessage, StuckLetters,
    WallClock,
};
use crate::api::{Effects, StreamContext};
use crate::consumer::{Consumer, Consumers, DeadLetterGate, GiveUpRecord};
use crate::encoding::binary::{Reader, Writer};
use crate::retention::Contents;
use crate::store::{BlockStorage, Store};

/// All queues together have the limits of this many. Otherwise each change of a consumer's target could add a full one.
const FULL_QUEUES_MAX: usize = 8;
/// A restore adds no further letters once they take this much without their copies. No storage limit counts them.
const RESTORED_BYTES_MAX: usize = 64 << 20;

/// A stream's waiting dead letters. They outlive their consumers.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// The ID of the first letter. It distinguishes this stream from earlier ones with the same name.
    epoch: u64,
    /// IDs follow the stream's clock, so that they are not reused after a recovery that lost the tail of the log.
    last_id: u64,
    /// By target. No queue is empty.
    queues: BTreeMap<String, Queue>,
}

impl Outbox {
    /// Adds a letter and holds its message.
    pub(super) fn enqueue(
        &mut self,
        record: &GiveUpRecord<'_>,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) {
        let Some(consumer) = contents.consumers_mut().get_mut(record.consumer) else { return };
        let Some(target) = consumer.dead_letter_target().filter(|_| consumer.can_give_up(record)) else { return };
        self.last_id = (self.last_id + 1).max(ctx.time_ns.max(0) as u64);
        if self.epoch == 0 {
            self.epoch = self.last_id;
        }
        let (target, name) = (target.to_string(), consumer.name.clone());
        let letter = Letter::new(self.last_id, name, record, self.may_copy(&target), contents.store_mut());
        self.push(&target, letter, contents, ctx);
    }

    /// Adds a letter from a backup, unless a batch that is now repeated has added it.
    ///
    /// The stream has a new epoch, so the target stores the letter even if the stream's original has sent it since.
    pub(super) fn add_restored(
        &mut self,
        target: &str,
        mut letter: Letter,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) {
        let newest = self.queues.get(target).and_then(|queue| queue.letters().back());
        if letter.id <= newest.map_or(0, |newest| newest.id) {
            return;
        }
        self.last_id = self.last_id.max(letter.id);
        if self.epoch == 0 {
            self.epoch = ctx.time_ns.max(1) as u64;
        }
        if !self.may_copy(target) {
            letter.drop_copy();
        }
        self.push(target, letter, contents, ctx);
    }

    pub(super) fn has_room_for_restore(&self) -> bool {
        self.queues.values().flat_map(Queue::letters).map(Letter::own_bytes).sum::<usize>() < RESTORED_BYTES_MAX
    }

    fn may_copy(&self, target: &str) -> bool {
        self.load(target).may_copy(1) && self.total_load().may_copy(FULL_QUEUES_MAX)
    }

    fn push(
        &mut self,
        target: &str,
        letter: Letter,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) {
        let before = self.backlogs(target);
        contents.holds_mut().add(letter.seq);
        self.queues.entry(target.into()).or_default().push(letter);
        if self.backlogs(target) != before {
            self.update_gates(contents.consumers_mut(), ctx.is_leader);
        }
    }

    /// Removes the letters that a receipt covers, and releases their messages if the target has stored them.
    pub(super) fn settle(
        &mut self,
        receipt: &Receipt<'_>,
        is_stored: bool,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) {
        let before = self.backlogs(receipt.target);
        let Some(queue) = self.queues.get_mut(receipt.target) else { return };
        while let Some(letter) = queue.pop_through(receipt.last_id) {
            if ctx.is_leader && (!is_stored || letter.lacks_content(contents.store())) {
                let kind =
                    if is_stored { NotificationKind::DeadLetterRemoved } else { NotificationKind::DeadLetterLooped };
                let (target, stream_seq) = (receipt.target.into(), letter.seq);
                ctx.out.events.push(Notification { target, stream_seq, ..kind.of(&letter.consumer) });
            }
            contents.holds_mut().remove(letter.seq);
            if is_stored {
                contents.release_consumed(letter.seq, ctx);
            }
        }
        if queue.letters().is_empty() {
            self.queues.remove(receipt.target);
        }
        if self.backlogs(receipt.target) != before {
            self.update_gates(contents.consumers_mut(), ctx.is_leader);
        }
    }

    fn load(&self, target: &str) -> Load {
        self.queues.get(target).map(Queue::load).unwrap_or_default()
    }

    fn total_load(&self) -> Load {
        self.queues.values().map(Queue::load).fold(Load::default(), Load::plus)
    }

    /// Returns whether the target's queue has reached its limits, and whether all queues together have.
    fn backlogs(&self, target: &str) -> [bool; 2] {
        [self.load(target).is_backlogged(1), self.total_load().is_backlogged(FULL_QUEUES_MAX)]
    }

    /// Drops the copies of a message that was securely deleted.
    pub(crate) fn erase(&mut self, seq: u64, consumers: &mut Consumers, is_leader: bool) {
        if !self.queues.is_empty() {
            self.queues.values_mut().for_each(|queue| queue.drop_copies(seq));
            self.update_gates(consumers, is_leader);
        }
    }

    /// Tells a consumer the state of its target's queue.
    pub(super) fn update_gate(&self, consumer: &mut Consumer) {
        consumer.dead_letter_gate = match consumer.dead_letter_target() {
            None => DeadLetterGate::Off,
            Some(target) if self.backlogs(target).contains(&true) => DeadLetterGate::Backlogged,
            Some(_) => DeadLetterGate::Open,
        };
    }

    pub(super) fn update_gates(&self, consumers: &mut Consumers, is_leader: bool) {
        let mut numbers = Vec::new();
        for consumer in consumers.iter_mut().filter(|consumer| consumer.dead_letter_target().is_some()) {
            self.update_gate(consumer);
            numbers.push(consumer.number);
        }
        if is_leader {
            numbers.into_iter().for_each(|number| consumers.wake(number));
        }
    }

    pub(super) fn handle_receipt(&mut self, receipt: &Receipt<'_>, out: &mut Effects) {
        if let Some(queue) = self.queues.get_mut(receipt.target).filter(|_| receipt.epoch == self.epoch) {
            queue.handle_receipt(receipt, out);
        }
    }

    /// Starts over after a leadership change.
    pub(crate) fn reset_attempts(&mut self) {
        self.queues.values_mut().for_each(Queue::reset_attempts);
    }

    /// Returns whether a queue was waiting for a load.
    pub(crate) fn on_loaded(&mut self) -> bool {
        self.queues.values_mut().map(Queue::on_loaded).filter(|was_waiting| *was_waiting).count() > 0
    }

    /// Returns when the next batch is due, or `i64::MAX`.
    #[inline]
    pub(crate) fn due_ns(&self) -> i64 {
        self.queues.values().map(Queue::due_ns).min().unwrap_or(i64::MAX)
    }

    /// Sends the batches that are due.
    pub(crate) fn tick(&mut self, now_ns: i64, store: &mut Store<impl BlockStorage>, ctx: &mut StreamContext<'_>) {
        for (target, queue) in self.queues.iter_mut().filter(|(_, queue)| queue.due_ns() <= now_ns) {
            queue.send(target, self.epoch, now_ns, store, ctx);
        }
    }

    pub(crate) fn copied_bytes(&self) -> u64 {
        self.total_load().copied_bytes as u64
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Counts the waiting letters of one consumer by target, or those of all, which includes deleted consumers.
    pub(crate) fn describe(&self, consumer: Option<&str>) -> Vec<DeadLetterBacklog> {
        let describe = |(target, queue): (&String, &Queue)| {
            let is_counted = |letter: &&Letter| consumer.is_none_or(|name| *name == *letter.consumer);
            let pending = queue.letters().iter().filter(is_counted).count();
            (pending > 0).then(|| DeadLetterBacklog { stream: target.clone(), pending, error: queue.error().into() })
        };
        self.queues.iter().filter_map(describe).collect()
    }

    /// Lists the queues that their target fails to store.
    pub(crate) fn stuck(&self, clock: WallClock) -> Vec<StuckLetters> {
        let failing = self.describe(None).into_iter().filter(|backlog| !backlog.error.is_empty());
        let since_ns = |target: &String| self.queues.get(target).map_or(0, Queue::first_attempt_ns);
        failing
            .map(|backlog| StuckLetters { since_ns: clock.to_wall_if_set(since_ns(&backlog.stream)), backlog })
            .collect()
    }

    /// Iterates over the letters for a backup, without the first `skipped` ones.
    pub(crate) fn back_up_from(&self, skipped: usize) -> impl Iterator<Item = LetterBackup> + '_ {
        let queues = self.queues.iter();
        let letters = queues.flat_map(|(target, queue)| queue.letters().iter().map(move |letter| (target, letter)));
        letters.skip(skipped).map(|(target, letter)| letter.to_backup(target))
    }

    fn letters_of<'a>(&'a self, consumer: &'a str) -> impl Iterator<Item = &'a Letter> {
        self.queues.values().flat_map(Queue::letters).filter(move |letter| *consumer == *letter.consumer)
    }

    /// Undoes `extend_backup` for the letters that a restore has added.
    pub(crate) fn withdraw_from_backup(&self, consumer: &str, state: &mut ConsumerState) {
        for letter in self.letters_of(consumer) {
            if state.pending.get(&letter.seq).is_some_and(|pending| pending.timestamp == 0) {
                state.pending.remove(&letter.seq);
                state.redelivered.remove(&letter.seq);
            }
        }
        if let Some(ordered) = &mut state.ordered {
            self.withdraw_from_backup(consumer, &mut ordered.state);
        }
    }

    /// Lists a consumer's waiting letters as unacknowledged in its backup, without a time. A server that cannot restore
    /// letters then delivers their messages again.
    pub(crate) fn extend_backup(&self, consumer: &str, state: &mut ConsumerState) {
        for letter in self.letters_of(consumer) {
            // After a reset, the message may be unacknowledged again.
            if state.pending.contains_key(&letter.seq) {
                continue;
            }
            state.pending.insert(letter.seq, PendingMessage { sequence: state.delivered.consumer, timestamp: 0 });
            if letter.deliveries > 1 {
                state.redelivered.insert(letter.seq, letter.deliveries - 1);
            }
        }
    }

    pub(super) fn save(&self, out: &mut Writer<'_>) {
        out.u64(self.epoch);
        out.u64(self.last_id);
        out.u32(self.queues.len() as u32);
        for (target, queue) in &self.queues {
            out.string(target.as_bytes());
            out.u32(queue.letters().len() as u32);
            queue.letters().iter().for_each(|letter| letter.save(out));
        }
    }

    pub(super) fn restore(&mut self, rest: &mut Reader<'_>, contents: &mut Contents<impl BlockStorage>) -> Option<()> {
        (self.epoch, self.last_id) = (rest.u64()?, rest.u64()?);
        for _ in 0..rest.u32()? {
            let queue = self.queues.entry(read_text(rest)?.into()).or_default();
            for _ in 0..rest.u32()? {
                let letter = Letter::restore(rest)?;
                contents.holds_mut().add(letter.seq);
                queue.push(letter);
            }
        }
        Some(())
    }
}
