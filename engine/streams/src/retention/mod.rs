//! The messages and consumers of a stream, and every rule that removes a message.

mod expiry;
mod limits;
mod policy;

use serde_json::json;

use crate::api::{StreamContext, StreamSetup};
use crate::consumer::{ConsumerContext, Consumers, RecentDeliveries};
use crate::encoding::binary::Reader;
use crate::encoding::headers::Ttl;
use crate::entry::InboundMessage;
use crate::store::{BlockStorage, Filter, Store, SubjectId};
use expiry::Expiry;

/// A stream's messages and consumers. Messages are added and removed only here, so that the consumers see each change.
#[derive(Debug)]
pub(crate) struct Contents<B: BlockStorage> {
    store: Store<B>,
    consumers: Consumers,
    recent_deliveries: RecentDeliveries,
    expiry: Expiry,
    /// A message was erased since the last `take_erased`.
    has_erased: bool,
    /// Reusable buffer for sequences that a consumer has released.
    released: Vec<u64>,
}

const BY_LIMITS: &str = "Message deleted by stream limits";
const DELETED: &str = "Unacknowledged message was deleted";

impl<B: BlockStorage> Contents<B> {
    pub(crate) fn new(store: Store<B>, seed: u64) -> Self {
        Self {
            store,
            consumers: Consumers::new(seed),
            recent_deliveries: RecentDeliveries::default(),
            expiry: Expiry::default(),
            has_erased: false,
            released: Vec::new(),
        }
    }

    pub(crate) fn store(&self) -> &Store<B> {
        &self.store
    }

    /// For reads, which fill the store's caches, for checkpoints and for skipping sequences. Do not append or remove.
    pub(crate) fn store_mut(&mut self) -> &mut Store<B> {
        &mut self.store
    }

    pub(crate) fn into_blocks(self) -> B {
        self.store.into_blocks()
    }

    pub(crate) fn consumers(&self) -> &Consumers {
        &self.consumers
    }

    pub(crate) fn consumers_mut(&mut self) -> &mut Consumers {
        &mut self.consumers
    }

    pub(crate) fn expiry(&self) -> &Expiry {
        &self.expiry
    }

    pub(crate) fn expiry_mut(&mut self) -> &mut Expiry {
        &mut self.expiry
    }

    /// Borrows the consumers together with what they need to deliver.
    pub(crate) fn consumer_context<'a>(
        &'a mut self,
        now_ns: i64,
        ctx: &'a mut StreamContext<'_>,
    ) -> (&'a mut Consumers, ConsumerContext<'a, B>) {
        let Self { store, consumers, recent_deliveries, .. } = self;
        (consumers, ConsumerContext { store, out: ctx.out, setup: ctx.setup, recent_deliveries, rng: ctx.rng, now_ns })
    }

    pub(crate) fn restore_consumers(&mut self, rest: &mut Reader<'_>, setup: &StreamSetup) -> Option<()> {
        self.consumers.restore(rest, setup)?;
        self.consumers.find_refiltered(&self.store);
        Some(())
    }

    pub(crate) fn set_leader(&mut self, is_leader: bool, setup: &StreamSetup, now_ns: i64) {
        self.recent_deliveries.clear();
        self.consumers.set_leader(is_leader, setup, now_ns);
    }

    /// Stores a message, starts its TTL and returns its sequence. The caller enforces the limits afterwards.
    #[inline]
    pub(crate) fn append(&mut self, message: &InboundMessage<'_>, time_ns: i64, ttl: Ttl, is_leader: bool) -> u64 {
        let seq = self.store.append(time_ns, message.subject, message.headers, message.payload);
        self.consumers.on_stored(message.subject, is_leader);
        if let Ttl::After(ns) = ttl {
            self.expiry.add_deadline(time_ns.saturating_add(ns), seq);
        }
        seq
    }

    pub(crate) fn take_erased(&mut self) -> bool {
        std::mem::take(&mut self.has_erased)
    }

    /// Removes a message and notifies the affected consumers.
    fn remove(&mut self, seq: u64, reason: &str, ctx: &mut StreamContext<'_>) -> bool {
        let Some(id) = self.store.remove(seq) else { return false };
        self.notify_removed(seq, id, reason, ctx);
        true
    }

    /// Removes a message and overwrites its content.
    pub(crate) fn erase(&mut self, seq: u64, ctx: &mut StreamContext<'_>) -> bool {
        let Some(id) = self.store.erase(seq) else { return false };
        self.has_erased = true;
        self.notify_removed(seq, id, DELETED, ctx);
        true
    }

    pub(crate) fn delete(&mut self, seq: u64, ctx: &mut StreamContext<'_>) -> bool {
        self.remove(seq, DELETED, ctx)
    }

    fn notify_removed(&mut self, seq: u64, id: SubjectId, reason: &str, ctx: &mut StreamContext<'_>) {
        if self.consumers.len() == 0 {
            return;
        }
        let Some(subject) = self.store.subject(id) else { return };
        let is_leader = ctx.is_leader;
        self.consumers.for_each_affected(seq, subject.name(), |consumer| {
            if let Some((consumer_seq, deliveries)) = consumer.on_removed(seq).filter(|_| is_leader) {
                let event = json!({
                    "what": "terminated", "consumer": consumer.name, "consumer_seq": consumer_seq, "stream_seq": seq,
                    "deliveries": deliveries, "reason": reason,
                });
                ctx.out.events.push(event.to_string());
            }
        });
    }

    /// Removes all messages before `seq` and returns their count.
    pub(crate) fn remove_before(&mut self, seq: u64) -> u64 {
        let before = self.store.totals().messages;
        if seq > self.store.totals().last_seq {
            self.store.clear();
            self.store.skip_to(seq - 1);
        }
        while self.store.totals().messages > 0 && self.store.totals().first_seq < seq {
            self.store.remove(self.store.totals().first_seq);
        }
        let first = self.store.totals().first_seq;
        self.consumers.iter_mut().for_each(|consumer| consumer.on_purged(first));
        before - self.store.totals().messages
    }

    /// Purges messages matching `filter`, optionally only those before `seq` or all but the newest `keep`. Returns the
    /// count.
    pub(crate) fn purge(&mut self, filter: &str, seq: u64, keep: u64, ctx: &mut StreamContext<'_>) -> u64 {
        let totals = self.store.totals();
        if filter.is_empty() || filter == ">" {
            let first_kept = match (seq, keep) {
                (0, 0) => totals.last_seq + 1,
                (0, keep) => match totals.messages.checked_sub(keep) {
                    Some(0) | None => return 0,
                    Some(before) => self.nth_from_start(before),
                },
                (seq, _) => seq,
            };
            return self.remove_before(first_kept);
        }
        let mut matcher = Filter::new([filter.as_bytes()]);
        let mut found = Vec::new();
        let mut next = self.store.next(&mut matcher, 0);
        while let Some(at) = next.filter(|&at| seq == 0 || at < seq) {
            found.push(at);
            next = self.store.next(&mut matcher, at + 1);
        }
        found.truncate(found.len().saturating_sub(keep as usize));
        found.into_iter().filter(|&seq| self.remove(seq, DELETED, ctx)).count() as u64
    }

    /// Returns the sequence that has `before` live messages before it.
    fn nth_from_start(&self, before: u64) -> u64 {
        let mut seq = self.store.totals().first_seq;
        for _ in 0..before {
            seq = self.store.next_from(seq + 1).unwrap_or(seq + 1);
        }
        seq
    }
}
