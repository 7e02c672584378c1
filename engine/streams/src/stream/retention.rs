//! Retention policies: when consumers cause a message to be removed. Limits and expiry apply in addition (`removal`).
//!
//! | Retention | Removed |
//! |---|---|
//! | limits | never |
//! | work queue | when a consumer that received it has acknowledged or terminated it |
//! | interest | when no consumer needs it |
//!
//! A consumer needs each matching message that it has yet to deliver, and each delivered but unacknowledged one, even
//! after `max_deliver` or a filter change. With `ack_policy: none`, delivery counts as the ack.

use super::config::Retention;
use super::{Effects, Stream};
use crate::store::BlockStorage;

#[cfg(test)]
mod tests;

/// Why a message is checked for removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReleaseCause {
    /// A consumer acknowledged or terminated it.
    Consumed,
    /// A consumer was deleted or updated, or the retention policy changed.
    ConsumersChanged,
}

impl<B: BlockStorage> Stream<B> {
    /// Returns whether acks never remove messages.
    #[inline]
    pub(super) fn keeps_all(&self) -> bool {
        self.config.retention == Retention::Limits
    }

    /// Returns whether interest retention would discard a new message on `subject` immediately.
    #[inline]
    pub(super) fn lacks_interest(&mut self, subject: &[u8]) -> bool {
        self.config.retention == Retention::Interest
            && !self.consumers.any_needs(self.store.totals().last_seq + 1, subject)
    }

    /// Removes a message if the retention policy allows it.
    pub(super) fn release(&mut self, seq: u64, cause: ReleaseCause, out: &mut Effects) {
        let Some(subject) = self.store.subject_of(seq).and_then(|id| self.store.subject(id)) else { return };
        let removable = match self.config.retention {
            Retention::Limits => false,
            Retention::WorkQueue => cause == ReleaseCause::Consumed,
            Retention::Interest => !self.consumers.any_needs(seq, subject.name()),
        };
        if removable {
            self.delete(seq, out);
        }
    }

    /// Rechecks all messages starting at `from`, after consumers have changed.
    pub(super) fn release_from(&mut self, from: u64, out: &mut Effects) {
        let mut next = self.store.next_from(from).filter(|_| self.config.retention == Retention::Interest);
        while let Some(seq) = next {
            self.release(seq, ReleaseCause::ConsumersChanged, out);
            next = self.store.next_from(seq + 1);
        }
    }
}
