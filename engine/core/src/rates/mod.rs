//! Limits on the messages and bytes that accounts and users publish per second (`docs/design/identity.md#rate-limits`).
//!
//! A message needs tokens from each of its connection's limits. Without them, the connection joins that limit's queue, and
//! its input stays unprocessed until it gets a turn.

mod bucket;
mod meter;
mod pace;
mod sharing;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use crate::collections::slab::Slab;
use bucket::{Bucket, Waiter};
use pace::Membership;
pub(crate) use pace::Pace;

/// While others wait, a connection may spend the tokens of this long before it goes to the end of the queue.
const TURN_S: f64 = 0.002;
/// A queue is served at most this often, which bounds the wake-ups that one limit causes.
const ROUND_NS_MIN: u64 = 4_000_000;
/// Interval between reports. A queue is checked at least this often, because its limit or share may have grown.
const REPORT_INTERVAL_NS: u64 = 100_000_000;

/// A limit on the publishes of all connections that have the same `key`, on all routers together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RateLimit {
    /// Identifies the account or user, in at most 255 bytes.
    pub key: Box<[u8]>,
    /// Messages per second; 0 means unlimited.
    pub messages_per_s: u64,
    /// Bytes of headers and payloads per second; 0 means unlimited.
    pub bytes_per_s: u64,
    // The remaining fields are optional in Python.
    /// A NATS client's messages above any of its limits are refused instead of delayed.
    pub refuses: bool,
}

/// A connection's turn at a limit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Turn {
    pub waiter: Waiter,
    bucket: u32,
}

impl Turn {
    /// Gives the turn to its connection. Returns false if that no longer waits for it.
    pub(crate) fn grant(self, pace: &mut Pace) -> bool {
        let is_current = pace.ticket == self.waiter.ticket;
        for membership in pace.memberships.iter_mut().filter(|each| is_current && each.bucket == self.bucket) {
            membership.turn_s = if membership.turn_s > 0.0 { membership.turn_s } else { TURN_S };
        }
        is_current
    }
}

/// The limits of one router. A limit outlives its connections until it has refilled, so reconnecting gains nothing.
#[derive(Debug, Default)]
pub(crate) struct Rates {
    buckets: Slab<Bucket>,
    by_key: HashMap<Box<[u8]>, u32>,
    /// One entry for each bucket that `is_scheduled`.
    timers: BinaryHeap<Reverse<(u64, u32)>>,
    /// The buckets that are `is_active`.
    active: Vec<u32>,
    /// Start of the period that the next report covers.
    period_start_ns: u64,
    last_ticket: u64,
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

impl Rates {
    /// Replaces the limits that a connection is under. Their rates apply to all connections with the same keys.
    pub(crate) fn assign(&mut self, pace: &mut Pace, limits: &[RateLimit], now_ns: u64) {
        for Membership { bucket: id, .. } in std::mem::take(&mut pace.memberships) {
            if let Some(bucket) = self.activate(id, now_ns) {
                bucket.conns -= 1;
            }
        }
        for limit in limits {
            let entry = self.by_key.entry(limit.key.clone());
            let id = *entry.or_insert_with(|| self.buckets.insert(Bucket::new(limit.key.clone())));
            let Some(bucket) = self.buckets.get_mut(id) else { continue };
            bucket.refill(now_ns);
            bucket.set_limit(limit);
            bucket.conns += 1;
            pace.memberships.push(Membership { bucket: id, turn_s: 0.0 });
        }
    }

    /// Includes a bucket in the next report.
    fn activate(&mut self, id: u32, now_ns: u64) -> Option<&mut Bucket> {
        let bucket = self.buckets.get_mut(id)?;
        if !std::mem::replace(&mut bucket.is_active, true) {
            if self.active.is_empty() {
                self.period_start_ns = now_ns;
            }
            self.active.push(id);
        }
        Some(bucket)
    }

    /// Spends the tokens of one message, or queues the connection and returns false.
    pub(crate) fn admit(&mut self, pace: &mut Pace, slot: u32, bytes: usize, now_ns: u64) -> bool {
        if pace.is_waiting() {
            return false;
        }
        for &Membership { bucket: id, turn_s } in &pace.memberships {
            let ticket = self.last_ticket + 1;
            let Some(bucket) = self.activate(id, now_ns) else { continue };
            bucket.refill(now_ns);
            if bucket.is_empty() || (bucket.has_waiters() && turn_s <= 0.0) {
                bucket.enqueue(Waiter { slot, ticket }, turn_s > 0.0);
                (self.last_ticket, pace.ticket, pace.changed_ns) = (ticket, ticket, now_ns);
                self.schedule(id, now_ns);
                return false;
            }
        }
        for membership in &mut pace.memberships {
            membership.turn_s -= self.buckets.get_mut(membership.bucket).map_or(0.0, |bucket| bucket.spend(bytes));
        }
        true
    }

    fn schedule(&mut self, id: u32, now_ns: u64) {
        if let Some(bucket) = self.buckets.get_mut(id).filter(|bucket| bucket.has_waiters() && !bucket.is_scheduled) {
            bucket.is_scheduled = true;
            let delay_ns = ((bucket.debt_s() * 1e9) as u64).clamp(ROUND_NS_MIN, REPORT_INTERVAL_NS);
            self.timers.push(Reverse((now_ns + delay_ns, id)));
        }
    }

    /// Returns the next turn that is due. Its connection must spend its tokens before the next call.
    pub(crate) fn next_turn(&mut self, now_ns: u64) -> Option<Turn> {
        loop {
            let &Reverse((_, id)) = self.timers.peek().filter(|Reverse((due_ns, _))| *due_ns <= now_ns)?;
            if let Some(bucket) = self.buckets.get_mut(id) {
                bucket.refill(now_ns);
                if let Some(waiter) = bucket.dequeue() {
                    return Some(Turn { waiter, bucket: id });
                }
                bucket.is_scheduled = false;
            }
            self.timers.pop();
            self.schedule(id, now_ns);
        }
    }

    /// Returns when the next turn or report is due. Nothing is due while no limit is in use.
    #[inline]
    pub(crate) fn next_due_ns(&self) -> Option<u64> {
        let report_ns = self.report_due_ns()?;
        Some(self.timers.peek().map_or(report_ns, |Reverse((due_ns, _))| report_ns.min(*due_ns)))
    }

    #[inline]
    pub(crate) fn report_due_ns(&self) -> Option<u64> {
        (!self.active.is_empty()).then_some(self.period_start_ns + REPORT_INTERVAL_NS)
    }

    /// Ends a period and removes the limits that are no longer needed. Returns the report of `router`, if it has one.
    pub(crate) fn take_report(&mut self, router: u64, now_ns: u64) -> Option<Vec<u8>> {
        let elapsed_s = seconds(now_ns - std::mem::replace(&mut self.period_start_ns, now_ns));
        let mut report = router.to_le_bytes().to_vec();
        self.active.retain(|&id| {
            let Some(bucket) = self.buckets.get_mut(id) else { return false };
            if let Some(demands) = bucket.take_demands(elapsed_s, now_ns) {
                sharing::push_record(&mut report, &bucket.key, demands);
            }
            let is_active = !bucket.is_idle();
            bucket.is_active = is_active;
            if !is_active && bucket.conns == 0 {
                self.by_key.remove(&bucket.key);
                self.buckets.remove(id);
            }
            is_active
        });
        (report.len() > size_of::<u64>()).then_some(report)
    }

    /// Applies another router's report, up to its first malformed record.
    pub(crate) fn apply_report(&mut self, report: &[u8], now_ns: u64) {
        let Some((router, mut records)) = report.split_first_chunk() else { return };
        while let Some((key, demands)) = sharing::pop_record(&mut records) {
            if let Some(bucket) = self.by_key.get(key).copied().and_then(|id| self.activate(id, now_ns)) {
                bucket.on_reported(u64::from_le_bytes(*router), demands, now_ns);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_removed_once_it_has_refilled_without_connections() {
        let (mut rates, mut pace) = (Rates::default(), Pace::default());
        rates.assign(
            &mut pace,
            &[RateLimit { key: [1].into(), messages_per_s: 0, bytes_per_s: 1000, refuses: false }],
            1,
        );
        assert!(rates.admit(&mut pace, 0, 1000, 1));
        rates.assign(&mut pace, &[], 1);
        let mut last_ns = 0;
        while let Some(due_ns) = rates.next_due_ns() {
            rates.take_report(7, due_ns);
            last_ns = due_ns;
        }
        assert!((1.0..1.3).contains(&seconds(last_ns)), "{last_ns}");
        assert!(rates.buckets.is_empty() && rates.by_key.is_empty());
    }
}
