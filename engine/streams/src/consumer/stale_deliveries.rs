//! The deliveries of an ordered consumer that a worker may still process, although their message has been sent again.
//!
//! A client that prefetches can have a message in its buffer when the ack wait ends. If another worker's ack freed the
//! key, that client would process the message after the key's next one. The key therefore stays busy until every
//! delivery has been answered, as long as such late answers keep arriving.

use std::collections::{BTreeMap, BTreeSet};

use super::pull::NEVER;

/// The workers that have not answered count as gone after this long without a late answer, or after the ack wait.
const SILENCE_NS: i64 = 2_000_000_000;
/// No key waits longer, even if other workers keep answering late.
const WAIT_NS_MAX: i64 = 60_000_000_000;
/// Further deliveries are not tracked.
const UNANSWERED_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct StaleDeliveries {
    /// The stream sequence and the delivery count of each unanswered delivery of a message whose ack wait has ended once.
    unanswered: BTreeSet<(u64, u64)>,
    /// The acknowledged messages whose key is still busy, each with the end of its wait.
    busy: BTreeMap<u64, i64>,
    /// No wait in `busy` ends before this time.
    first_end_ns: i64,
    silent_at_ns: i64,
}

impl StaleDeliveries {
    fn is_unanswered(&self, seq: u64) -> bool {
        self.unanswered.range((seq, 0)..=(seq, u64::MAX)).next().is_some()
    }

    pub(super) fn on_timeout(&mut self, seq: u64, deliveries: u64, ack_wait_ns: i64, now_ns: i64) {
        if self.unanswered.len() < UNANSWERED_MAX {
            self.unanswered.insert((seq, deliveries));
        }
        self.silent_at_ns = now_ns + ack_wait_ns.min(SILENCE_NS);
    }

    pub(super) fn on_redelivery(&mut self, seq: u64, deliveries: u64) {
        if self.is_unanswered(seq) {
            self.unanswered.insert((seq, deliveries));
        }
    }

    /// Notes an ack, a NAK or a termination. Returns true if that frees the key of an acknowledged message.
    #[inline]
    pub(super) fn on_answer(&mut self, seq: u64, deliveries: u64, ack_wait_ns: i64, now_ns: i64) -> bool {
        if self.unanswered.is_empty() || !self.unanswered.remove(&(seq, deliveries)) {
            return false;
        }
        let is_late =
            self.busy.contains_key(&seq) || self.unanswered.range((seq, deliveries)..=(seq, u64::MAX)).next().is_some();
        if is_late || !self.is_unanswered(seq) {
            self.silent_at_ns = now_ns + ack_wait_ns.min(SILENCE_NS);
        }
        !self.is_unanswered(seq) && self.busy.remove(&seq).is_some()
    }

    /// Returns whether the key of a message that has just been acknowledged must stay busy.
    #[inline]
    pub(super) fn keeps_key(&mut self, seq: u64, now_ns: i64) -> bool {
        if self.unanswered.is_empty() || !self.is_unanswered(seq) {
            return false;
        }
        if self.busy.is_empty() {
            self.first_end_ns = now_ns + WAIT_NS_MAX;
        }
        self.busy.entry(seq).or_insert(now_ns + WAIT_NS_MAX);
        true
    }

    pub(super) fn due_ns(&self) -> i64 {
        match (self.unanswered.is_empty(), self.busy.is_empty()) {
            (true, _) => NEVER,
            (false, true) => self.silent_at_ns,
            (false, false) => self.silent_at_ns.min(self.first_end_ns),
        }
    }

    /// Returns the messages whose keys have waited long enough.
    pub(super) fn expire(&mut self, now_ns: i64) -> Vec<u64> {
        if now_ns < self.due_ns() {
            return Vec::new();
        }
        if self.silent_at_ns <= now_ns {
            return std::mem::take(self).busy.into_keys().collect();
        }
        let ended: BTreeSet<u64> =
            self.busy.iter().filter(|(_, end_ns)| **end_ns <= now_ns).map(|(seq, _)| *seq).collect();
        self.busy.retain(|seq, _| !ended.contains(seq));
        self.unanswered.retain(|(seq, _)| !ended.contains(seq));
        // Waits end in batches, so that this runs at most once a second.
        self.first_end_ns = self.busy.values().copied().min().unwrap_or(NEVER).max(now_ns + 1_000_000_000);
        ended.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT: i64 = 100;

    fn acknowledged_by_second_worker(seqs: &[u64]) -> StaleDeliveries {
        let mut stale = StaleDeliveries::default();
        for &seq in seqs {
            stale.on_timeout(seq, 1, WAIT, 0);
            stale.on_redelivery(seq, 2);
            assert!(!stale.on_answer(seq, 2, WAIT, 10) && stale.keeps_key(seq, 10));
        }
        stale
    }

    #[test]
    fn key_waits_for_a_worker_that_keeps_answering_late() {
        let mut stale = acknowledged_by_second_worker(&[1, 2]);
        assert!(stale.on_answer(1, 1, WAIT, 90));
        assert!(stale.expire(150).is_empty());
        assert!(stale.on_answer(2, 1, WAIT, 180));
        assert_eq!(stale.due_ns(), NEVER);
    }

    #[test]
    fn key_does_not_wait_for_a_silent_worker() {
        let mut stale = acknowledged_by_second_worker(&[1, 2]);
        assert_eq!((stale.due_ns(), stale.expire(WAIT)), (WAIT, vec![1, 2]));
        assert!(!stale.keeps_key(3, WAIT));
    }
}
