//! Finds out since when a consumer has made no progress. It costs nothing until a report asks.

use super::{AckPolicy, Consumer};
use crate::store::{BlockStorage, Step, Store};

/// A consumer is stalled if its oldest message has waited for this long, and for two ack waits.
const STALL_NS: i64 = 60_000_000_000;

/// The oldest message that a consumer had not finished at the last report.
#[derive(Debug, Default)]
pub(super) struct Oldest {
    seq: u64,
    /// It has been the oldest one since this time at the latest.
    since_ns: i64,
    /// `since_ns` is not before the message's timestamp.
    is_dated: bool,
}

impl Oldest {
    /// A new leader cannot know how long a message has waited, and clients need time to find it.
    pub(super) fn unknown(now_ns: i64) -> Self {
        Self { since_ns: now_ns, ..Self::default() }
    }
}

impl Consumer {
    /// Returns since when the oldest undelivered or unacknowledged message has waited, if that is too long.
    pub(crate) fn stalled_since_ns<B: BlockStorage>(
        &mut self,
        store: &mut Store<B>,
        step: Step,
        now_ns: i64,
    ) -> Option<i64> {
        if self.is_paused(now_ns)
            || self.config.direct
            || self.config.is_durable_sourcing()
            || self.is_counting(store, step)
        {
            return None;
        }
        let unacknowledged = self.position.pending.first().map(|entry| entry.seq);
        let seq = match unacknowledged {
            Some(seq) => seq,
            None if self.num_pending(store) == 0 => return None,
            None if self.is_ordered() => self.position.next_undelivered(0, &mut self.filter, store)?,
            None => self.position.next(&mut self.filter, store, step).ok()??,
        };
        let leader = &mut self.leader;
        if leader.oldest.seq != seq {
            let done_ns = if self.position.policy == AckPolicy::None { leader.delivered_ns } else { leader.acked_ns };
            leader.oldest = Oldest { seq, since_ns: leader.oldest.since_ns.max(done_ns), is_dated: false };
        }
        let (oldest, limit_ns) = (&mut leader.oldest, now_ns - STALL_NS.max(self.config.ack_wait.saturating_mul(2)));
        if oldest.since_ns <= limit_ns && !std::mem::replace(&mut oldest.is_dated, true) {
            oldest.since_ns = oldest.since_ns.max(store.time_of(seq).ok().flatten().unwrap_or(0));
        }
        Some(oldest.since_ns).filter(|&since_ns| since_ns <= limit_ns)
    }
}
