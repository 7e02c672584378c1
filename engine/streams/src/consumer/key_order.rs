//! A consumer that is ordered by key has at most one unacknowledged message of each key.
//! See `docs/design/raft.md#order-by-key`.
//!
//! It passes over the messages of busy keys. Every replica derives which ones from the gaps between the deliveries in
//! the log, so only the leader reads keys. A key is free once the ack is committed, because only then can no later
//! leader deliver that message again.

use super::key_rule::KeyRule;
use super::key_search::{KeySearch, Messages, NoMessage};
use super::passed_over::PassedOver;
use super::progress::TAKEOVER_GRACE_NS;
use super::{Consumer, ConsumerContext};
use crate::api::{BlockingKey, StreamContext};
use crate::encoding::binary::{Reader, Writer};
use crate::formats::{Format, Rule};
use crate::store::{BlockStorage, Store};

/// A report has this many keys of a consumer.
const REPORTED_KEYS_MAX: usize = 10;
/// It looks for them among so many unacknowledged messages.
const SEARCHED_KEYS_MAX: usize = 4096;

impl Consumer {
    #[inline]
    pub(crate) fn is_ordered(&self) -> bool {
        self.position.passed_over.is_some()
    }

    /// Starts or ends ordering, as the metadata says. Before format 5, that has no effect.
    pub(super) fn configure_order(&mut self, format: Format) {
        let is_ordered = format.has(Rule::KEY_ORDER) && KeyRule::of(&self.config).is_some();
        self.position.passed_over = is_ordered.then(Box::default);
        self.leader.key_search = None;
    }

    /// Delays a new leader's deliveries while its predecessor may have sent some that the log lacks. Repeating those at
    /// once would give a key to two workers.
    pub(super) fn await_earlier_workers(&mut self, format: Format, now_ns: i64) {
        if self.is_ordered() && !format.has(Rule::LOGGED_BEFORE_SENT) {
            self.leader.wake_ns = now_ns + self.config.ack_wait_for(1).min(TAKEOVER_GRACE_NS);
        }
    }

    /// Returns the oldest undelivered message whose key is free.
    pub(super) fn next_by_key<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) -> Result<u64, NoMessage> {
        let num_pending = self.num_pending(ctx.store);
        let Self { config, position, filter, leader, .. } = self;
        let search = match &mut leader.key_search {
            Some(search) => search,
            none => {
                let rule = KeyRule::of(config).ok_or(NoMessage::Unreadable)?;
                none.insert(Box::new(KeySearch::new(rule, position, ctx.rng.next_u64())))
            }
        };
        search.next(&mut Messages { position, filter, store: ctx.store, num_pending })
    }

    /// Frees the key of a message that is no longer pending.
    #[inline]
    pub(super) fn release_key(&mut self, seq: u64) {
        if let Some(search) = &mut self.leader.key_search {
            search.queues.release(seq);
        }
    }

    /// Notes that a worker may still have a message whose timer has expired, unless that was the delay of its NAK.
    #[inline]
    pub(super) fn note_timeout(&mut self, seq: u64, now_ns: i64) {
        let entry = self.is_ordered().then(|| self.position.pending.get(seq)).flatten();
        if let Some(entry) = entry.filter(|entry| entry.delay_ns == 0) {
            self.leader.stale_deliveries.on_timeout(
                seq,
                entry.deliveries().into(),
                self.config.ack_wait_for(1),
                now_ns,
            );
        }
    }

    /// Frees the keys of the pending messages before `first`, which a purge is about to drop.
    pub(super) fn release_keys_before(&mut self, first: u64) {
        if let Some(search) = &mut self.leader.key_search {
            let purged = self.position.pending.iter().take_while(|entry| entry.seq < first);
            purged.for_each(|entry| search.queues.release(entry.seq));
        }
    }

    /// Returns why the last search found no message, if nothing else can be delivered.
    pub(super) fn key_order_reason(&self) -> Option<&'static str> {
        let no_message = self.leader.key_search.as_ref()?.no_message?;
        self.leader.redeliveries.is_empty().then(|| no_message.describe())
    }

    /// Applies one committed delivery, which may be of a message that was passed over, or may pass over others.
    pub(super) fn apply_ordered_delivery(
        &mut self,
        (seq, consumer_seq): (u64, u64),
        gap_end: u64,
        store: &mut Store<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) {
        let is_first = self.position.pass_to((seq, gap_end), &mut self.filter, store);
        self.position.apply_delivery(seq, consumer_seq, ctx.entry_timer_ns(), || is_first && store.contains(seq));
        if std::mem::take(&mut self.position.has_added_pending) && ctx.is_leader {
            // The leader restarted its consumers while this record was being committed.
            (self.leader.key_search, self.leader.num_pending) = (None, None);
            self.resume_timers(ctx.now_ns);
        }
    }

    /// Returns the keys for which the oldest unacknowledged messages hold back others. At `max_ack_pending`, they all do.
    pub(crate) fn blocking_keys(&self, store: &Store<impl BlockStorage>) -> Vec<BlockingKey> {
        if !self.is_ordered() {
            return Vec::new();
        }
        let oldest = self.position.pending.iter().take(SEARCHED_KEYS_MAX);
        let blocking = oldest.filter(|entry| !entry.ack_proposed).filter_map(|entry| {
            let queued = self.leader.key_search.iter().flat_map(|search| search.queues.queued_after(entry.seq));
            let waiting = queued.filter(|&seq| store.contains(seq)).count() as u64;
            let key = BlockingKey { stream_seq: entry.seq, deliveries: entry.deliveries().into(), waiting };
            (waiting > 0 || self.is_at_max_ack_pending()).then_some(key)
        });
        blocking.take(REPORTED_KEYS_MAX).collect()
    }

    /// Writes the messages that an ordered consumer has passed over, and nothing for another one.
    pub(super) fn save_passed_over(&self, out: &mut Vec<u8>) {
        let (Some(passed_over), mut out) = (&self.position.passed_over, Writer(out)) else { return };
        out.u64(passed_over.word_count());
        passed_over.words().flatten().for_each(|number| out.u64(number));
    }

    pub(super) fn restore_passed_over(&mut self, format: Format, rest: &mut Reader<'_>) -> Option<()> {
        self.configure_order(format);
        if let Some(passed_over) = &mut self.position.passed_over {
            let words: Option<Vec<_>> = (0..rest.u64()?).map(|_| Some([rest.u64()?, rest.u64()?])).collect();
            **passed_over = PassedOver::from_words(words?);
        }
        Some(())
    }
}
