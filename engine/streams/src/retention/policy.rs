//! Retention policies: when consumers cause a message to be removed. Limits and expiry apply in addition (`limits`).
//!
//! | Retention | Removed |
//! |---|---|
//! | limits | never |
//! | work queue | when a consumer has acknowledged or terminated it and, from format 2, no other one needs it |
//! | interest | when no consumer needs it |
//!
//! A consumer needs each matching message that it has yet to deliver, and each delivered but unacknowledged one, even
//! after `max_deliver` or a filter change. With `ack_policy: none`, delivery counts as the ack.

use super::Contents;
use crate::api::{Retention, StreamContext};
use crate::consumer::AckRecord;
use crate::encoding::binary::Reader;
use crate::formats::Format;
use crate::store::BlockStorage;

/// Why a message is checked for removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReleaseCause {
    /// A consumer acknowledged or terminated it.
    Consumed,
    /// A consumer was deleted or updated, or the retention policy changed.
    ConsumersChanged,
}

impl<B: BlockStorage> Contents<B> {
    /// Returns whether interest retention would discard a new message on `subject` immediately.
    #[inline]
    pub(crate) fn lacks_interest(&mut self, subject: &[u8], ctx: &StreamContext<'_>) -> bool {
        ctx.config.retention == Retention::Interest
            && !self.consumers.any_needs(self.store.totals().last_seq + 1, subject)
    }

    /// Removes a message if the retention policy allows it.
    fn release(&mut self, seq: u64, cause: ReleaseCause, ctx: &mut StreamContext<'_>) {
        let Some(subject) = self.store.subject_of(seq).and_then(|id| self.store.subject(id)) else { return };
        let removable = match ctx.config.retention {
            Retention::Limits => false,
            Retention::WorkQueue => {
                cause == ReleaseCause::Consumed
                    && (ctx.format == Format::V1 || !self.consumers.any_needs(seq, subject.name()))
            }
            Retention::Interest => !self.consumers.any_needs(seq, subject.name()),
        };
        if removable && !self.holds.contains(seq) {
            self.delete(seq, ctx);
        }
    }

    /// Rechecks an acknowledged message after a hold on it has ended.
    pub(crate) fn release_consumed(&mut self, seq: u64, ctx: &mut StreamContext<'_>) {
        self.release(seq, ReleaseCause::Consumed, ctx);
    }

    /// Rechecks all messages starting at `from`, after consumers have changed.
    pub(crate) fn release_from(&mut self, from: u64, ctx: &mut StreamContext<'_>) {
        let mut next = self.store.next_from(from).filter(|_| ctx.config.retention == Retention::Interest);
        while let Some(seq) = next {
            self.release(seq, ReleaseCause::ConsumersChanged, ctx);
            next = self.store.next_from(seq + 1);
        }
    }

    /// Rechecks the messages that a deleted consumer needed. Deleting an interest stream's last one counts as a purge.
    pub(crate) fn on_consumer_deleted(&mut self, first_needed: u64, ctx: &mut StreamContext<'_>) {
        self.release_from(first_needed, ctx);
        self.was_purged |= ctx.config.retention == Retention::Interest && self.consumers.len() == 0;
    }

    pub(crate) fn apply_deliveries(&mut self, mut rest: Reader<'_>, ctx: &mut StreamContext<'_>) {
        let (store, keeps_all) = (&mut self.store, ctx.config.retention == Retention::Limits);
        let Some(consumer) = rest.u32().and_then(|number| self.consumers.get_mut(number)) else { return };
        let (number, mut released) = (consumer.number, std::mem::take(&mut self.released));
        let is_outside_filter = consumer.apply_deliveries(&mut rest, ctx, store, |seq| {
            if !keeps_all {
                released.push(seq);
            }
        });
        if is_outside_filter {
            self.consumers.mark_refiltered(number);
        }
        self.release_all(released, ctx);
    }

    pub(crate) fn apply_ack(&mut self, mut rest: Reader<'_>, ctx: &mut StreamContext<'_>) {
        let Some(number) = rest.u32() else { return };
        let Some(record) = AckRecord::read(&mut rest) else { return };
        let keeps_all = ctx.config.retention == Retention::Limits;
        let Some(consumer) = self.consumers.get_mut(number) else { return };
        let mut released = std::mem::take(&mut self.released);
        consumer.apply_ack(&record, ctx.time_ns, |seq| {
            if !keeps_all {
                released.push(seq);
            }
        });
        self.release_all(released, ctx);
        if ctx.is_leader {
            if !record.reply.is_empty() {
                ctx.out.send(ctx.address(), record.reply, b"", b"", b"");
            }
            self.consumers.wake(number);
        }
    }

    fn release_all(&mut self, mut released: Vec<u64>, ctx: &mut StreamContext<'_>) {
        released.drain(..).for_each(|seq| self.release(seq, ReleaseCause::Consumed, ctx));
        self.released = released;
    }
}
