//! A token bucket for one quantity, messages or bytes.

use crate::rates::sharing::Demand;

/// The bucket holds the tokens of this long.
const BURST_S: f64 = 0.1;

/// A message passes while any token is left and may leave a debt, so no message is too large for a limit.
#[derive(Debug, Clone, Copy)]
pub(super) struct Meter {
    /// Tokens per second for all routers together; 0 means unlimited.
    limit: f64,
    /// This router's fraction of `limit`.
    share: f64,
    tokens: f64,
    /// Tokens spent since the last report.
    spent: f64,
    /// A message had to wait for this meter since the last report.
    ran_out: bool,
}

impl Meter {
    pub(super) const UNLIMITED: Self = Self { limit: 0.0, share: 1.0, tokens: 0.0, spent: 0.0, ran_out: false };

    pub(super) fn limit(&self) -> f64 {
        self.limit
    }

    /// Changes the limit. A meter that had none starts full.
    pub(super) fn set_limit(&mut self, per_s: u64) {
        if self.limit == 0.0 || per_s == 0 {
            *self = Self { tokens: per_s as f64 * BURST_S, ..Self::UNLIMITED };
        }
        self.limit = per_s as f64;
    }

    pub(super) fn set_share(&mut self, share: f64) {
        self.share = share;
    }

    fn rate(&self) -> f64 {
        self.limit * self.share
    }

    pub(super) fn refill(&mut self, elapsed_s: f64) {
        self.tokens = (self.tokens + self.rate() * elapsed_s).min(self.rate() * BURST_S);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.limit > 0.0 && self.tokens <= 0.0
    }

    pub(super) fn is_full(&self) -> bool {
        self.tokens >= self.rate() * BURST_S
    }

    /// Returns the time until the debt is paid.
    pub(super) fn debt_s(&self) -> f64 {
        if self.is_empty() {
            -self.tokens / self.rate()
        } else {
            0.0
        }
    }

    /// Spends tokens and returns the time that it takes to earn them.
    pub(super) fn spend(&mut self, amount: f64) -> f64 {
        if self.limit == 0.0 {
            return 0.0;
        }
        self.tokens -= amount;
        self.spent += amount;
        amount / self.rate()
    }

    /// Notes that a message waits.
    pub(super) fn record_wait(&mut self) {
        self.ran_out |= self.is_empty();
    }

    /// Returns the demand of the last `elapsed_s`, in which up to `waiting` connections waited, and starts a new period.
    pub(super) fn take_demand(&mut self, elapsed_s: f64, waiting: u32) -> Demand {
        let demand = match self.ran_out || self.is_empty() {
            true => Demand { used_per_s: 0.0, waiting: waiting.max(1) },
            false => Demand { used_per_s: (self.spent / elapsed_s) as f32, waiting: 0 },
        };
        (self.spent, self.ran_out) = (0.0, false);
        demand
    }
}
