//! One limit of an account or a user on this router: its tokens, the connections that wait for them, and its share.

use std::collections::VecDeque;

use crate::rates::meter::Meter;
use crate::rates::sharing::{share, Demands};
use crate::rates::{seconds, RateLimit};

/// A report counts for this long unless a newer one replaces it, so a router that has crashed releases its share.
const REPORT_LIFETIME_NS: u64 = 2_000_000_000;
/// Maximum number of other routers that share one limit.
const ROUTERS_MAX: usize = 1024;

/// A place in a queue. It is obsolete unless the connection still has the same `ticket`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Waiter {
    pub slot: u32,
    pub ticket: u64,
}

#[derive(Debug)]
struct Reported {
    router: u64,
    demands: Demands,
    at_ns: u64,
}

#[derive(Debug)]
pub(super) struct Bucket {
    pub key: Box<[u8]>,
    /// Number of connections under this limit.
    pub conns: u32,
    /// The bucket is among those that are visited for each report.
    pub is_active: bool,
    /// The bucket has a timer for its queue.
    pub is_scheduled: bool,
    /// Messages and bytes.
    meters: [Meter; 2],
    refilled_ns: u64,
    queue: VecDeque<Waiter>,
    /// The longest that the queue has been since the last report.
    queue_peak: usize,
    /// The last report of this router.
    own: Demands,
    others: Vec<Reported>,
}

impl Bucket {
    pub(super) fn new(key: Box<[u8]>) -> Self {
        Self {
            key,
            conns: 0,
            is_active: false,
            is_scheduled: false,
            meters: [Meter::UNLIMITED; 2],
            refilled_ns: 0,
            queue: VecDeque::new(),
            queue_peak: 0,
            own: Demands::default(),
            others: Vec::new(),
        }
    }

    pub(super) fn set_limit(&mut self, limit: &RateLimit) {
        self.meters[0].set_limit(limit.messages_per_s);
        self.meters[1].set_limit(limit.bytes_per_s);
    }

    pub(super) fn refill(&mut self, now_ns: u64) {
        if now_ns > self.refilled_ns {
            let elapsed_s = seconds(now_ns - std::mem::replace(&mut self.refilled_ns, now_ns));
            self.meters.iter_mut().for_each(|meter| meter.refill(elapsed_s));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.meters.iter().any(Meter::is_empty)
    }

    pub(super) fn debt_s(&self) -> f64 {
        self.meters[0].debt_s().max(self.meters[1].debt_s())
    }

    /// Spends the tokens of one message and returns the time that it takes to earn them.
    pub(super) fn spend(&mut self, bytes: usize) -> f64 {
        self.meters[0].spend(1.0).max(self.meters[1].spend(bytes as f64))
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Queues a connection. One that could not finish its turn goes first.
    pub(super) fn enqueue(&mut self, waiter: Waiter, has_turn: bool) {
        match has_turn {
            true => self.queue.push_front(waiter),
            false => self.queue.push_back(waiter),
        }
        self.queue_peak = self.queue_peak.max(self.queue.len());
        self.meters.iter_mut().for_each(Meter::record_wait);
    }

    /// Returns the first connection in the queue, if there are tokens for it.
    pub(super) fn dequeue(&mut self) -> Option<Waiter> {
        if self.has_waiters() && self.is_empty() {
            self.meters.iter_mut().for_each(Meter::record_wait);
            return None;
        }
        self.queue.pop_front()
    }

    /// Ends a period of `elapsed_s`. Returns the demand, unless there was none in this period and the one before.
    pub(super) fn take_demands(&mut self, elapsed_s: f64, now_ns: u64) -> Option<Demands> {
        self.refill(now_ns);
        let waiting = u32::try_from(std::mem::replace(&mut self.queue_peak, self.queue.len())).unwrap_or(u32::MAX);
        let demands = self.meters.each_mut().map(|meter| meter.take_demand(elapsed_s, waiting));
        let before = std::mem::replace(&mut self.own, demands);
        self.others.retain(|other| now_ns.saturating_sub(other.at_ns) < REPORT_LIFETIME_NS);
        self.update_shares();
        (demands != Demands::default() || before != Demands::default()).then_some(demands)
    }

    /// Records the demand of another router.
    pub(super) fn on_reported(&mut self, router: u64, demands: Demands, now_ns: u64) {
        self.refill(now_ns);
        self.others.retain(|other| other.router != router);
        if demands != Demands::default() && self.others.len() < ROUTERS_MAX {
            self.others.push(Reported { router, demands, at_ns: now_ns });
        }
        self.update_shares();
    }

    fn update_shares(&mut self) {
        for (at, meter) in self.meters.iter_mut().enumerate() {
            meter.set_share(share(meter.limit(), self.own[at], self.others.iter().map(|other| other.demands[at])));
        }
    }

    /// Returns true if a new bucket would behave the same.
    pub(super) fn is_idle(&self) -> bool {
        let is_unused = self.own == Demands::default() && self.others.is_empty();
        is_unused && !self.is_scheduled && self.meters.iter().all(Meter::is_full)
    }
}
