//! The one rule for when consumers let a message go. Limits and age apply on top of it (`removal`).
//!
//! | retention | a message goes |
//! |---|---|
//! | limits | never |
//! | work queue | when a consumer that it was delivered to has acknowledged or terminated it |
//! | interest | when no consumer needs it |
//!
//! A consumer needs a message that its filter matches and that it has yet to deliver, and one that it has delivered without an
//! acknowledgement, also after `max_deliver` or a change of its filter. With `ack_policy: none`, delivery is the acknowledgement.

use super::config::Retention;
use super::{Effects, Stream};
use crate::store::Blocks;

#[cfg(test)]
mod tests;

/// Why a message is looked at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// A consumer that it was delivered to is done with it.
    Consumed,
    /// A consumer went or changed, or the stream's retention did.
    ConsumersChanged,
}

impl<B: Blocks> Stream<B> {
    /// True when consumers remove nothing.
    #[inline]
    pub(super) fn keeps_all(&self) -> bool {
        self.config.retention == Retention::Limits
    }

    /// Whether a new message would go at once.
    #[inline]
    pub(super) fn is_unwanted(&mut self, subject: &[u8]) -> bool {
        self.config.retention == Retention::Interest && !self.consumers.need(self.store.totals().last_seq + 1, subject)
    }

    /// Removes a message if the rule says so.
    pub(super) fn release(&mut self, seq: u64, cause: Cause, out: &mut Effects) {
        let Some(subject) = self.store.subject_of(seq).and_then(|id| self.store.subject(id)) else { return };
        let may_go = match self.config.retention {
            Retention::Limits => false,
            Retention::WorkQueue => cause == Cause::Consumed,
            Retention::Interest => !self.consumers.need(seq, subject.name()),
        };
        if may_go {
            self.delete(seq, out);
        }
    }

    /// Applies the rule to all messages from `from` on, after consumers have changed.
    pub(super) fn release_from(&mut self, from: u64, out: &mut Effects) {
        let mut next = self.store.next_from(from).filter(|_| self.config.retention == Retention::Interest);
        while let Some(seq) = next {
            self.release(seq, Cause::ConsumersChanged, out);
            next = self.store.next_from(seq + 1);
        }
    }
}
