//! Push consumer state: interest, flow control and rate limiting.

use super::confirmation::Confirmation;
use crate::api::ConsumerConfig;

/// The flow control window starts at a sixteenth of this and doubles with each response.
pub(super) const WINDOW_MAX: u64 = 32 << 20;

/// Delivery state of a push consumer.
#[derive(Debug, Default)]
pub(super) struct PushState {
    /// The deliver subject has a subscriber.
    pub(super) bound: bool,
    flow_control: bool,
    window: u64,
    /// Bytes sent and not yet covered by a flow control response.
    unacked_bytes: u64,
    /// Reply subject of the outstanding flow control request, and the bytes it covers.
    outstanding: Option<(Box<[u8]>, u64)>,
    /// When the next heartbeat is due.
    pub(super) heartbeat_due_ns: i64,
    /// When to ask for the acks of a burst, if flow control responses are acks.
    pub(super) acks_due_ns: Option<i64>,
    /// Only for the consumer of the stream's copy. It decides the window.
    pub(super) confirmation: Option<Box<Confirmation>>,
    /// Token bucket capacity in bytes. `tokens` is its level at `tokens_ns`.
    burst: f64,
    tokens: f64,
    tokens_ns: i64,
    /// Bytes per nanosecond; 0 for no limit.
    rate: f64,
}

impl PushState {
    pub(super) fn new(config: &ConsumerConfig, burst: u64, now_ns: i64) -> Self {
        Self {
            flow_control: config.flow_control,
            window: WINDOW_MAX / 16,
            burst: burst as f64,
            tokens: burst as f64,
            tokens_ns: now_ns,
            rate: config.rate_limit_bps as f64 / 8e9,
            ..Self::default()
        }
    }

    /// Resets flow control; earlier deliveries need no response.
    pub(super) fn reset_window(&mut self) {
        (self.window, self.unacked_bytes, self.outstanding) = (WINDOW_MAX / 16, 0, None);
        self.confirmation = None;
    }

    pub(super) fn set_window(&mut self, bytes: u64) {
        self.window = bytes;
    }

    #[inline]
    pub(super) fn has_used_half_window(&self) -> bool {
        self.unacked_bytes > self.window / 2
    }

    /// Changes the rate: bits per second, 0 for no limit.
    pub(super) fn set_rate(&mut self, rate_bps: u64) {
        self.rate = rate_bps as f64 / 8e9;
    }

    /// Returns whether delivery must wait for a flow control response.
    pub(super) fn is_stalled(&self) -> bool {
        self.flow_control && self.unacked_bytes > self.window
    }

    /// Returns the reply subject of the outstanding flow control request, or an empty slice.
    pub(super) fn outstanding_reply(&self) -> &[u8] {
        self.outstanding.as_ref().map_or(&[], |(subject, _)| subject)
    }

    /// Accounts for a sent message. Returns true if a flow control request is due.
    #[inline]
    pub(super) fn record_sent(&mut self, bytes: u64) -> bool {
        self.tokens -= bytes as f64;
        if !self.flow_control {
            return false;
        }
        self.unacked_bytes += bytes;
        match &mut self.outstanding {
            None => self.has_used_half_window(),
            Some((_, covered)) => {
                if self.unacked_bytes - *covered >= self.window {
                    *covered += bytes;
                }
                false
            }
        }
    }

    /// Records a flow control request with this reply subject.
    pub(super) fn record_request(&mut self, subject: &[u8]) {
        self.outstanding = Some((subject.into(), self.unacked_bytes));
    }

    /// Handles a flow control response. Returns false if it does not match the outstanding request.
    pub(super) fn handle_response(&mut self, subject: &[u8]) -> bool {
        if self.outstanding_reply() != subject {
            return false;
        }
        if let Some((_, covered)) = self.outstanding.take() {
            self.unacked_bytes = self.unacked_bytes.saturating_sub(covered);
            self.window = self.confirmation.as_ref().map_or((self.window * 2).min(WINDOW_MAX), |own| own.window());
        }
        true
    }

    /// Returns when the rate limit allows the next message.
    pub(super) fn next_send_ns(&mut self, now_ns: i64) -> i64 {
        if self.rate == 0.0 {
            return now_ns;
        }
        let gained = (now_ns - self.tokens_ns).max(0) as f64 * self.rate;
        (self.tokens, self.tokens_ns) = ((self.tokens + gained).min(self.burst), now_ns);
        match self.tokens > 0.0 {
            true => now_ns,
            false => now_ns + (-self.tokens / self.rate) as i64 + 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flow_control_window_stalls_and_reopens() {
        let config = ConsumerConfig { flow_control: true, ..ConsumerConfig::default() };
        let mut push = PushState::new(&config, 0, 0);
        let requested_after = (1..).find(|_| push.record_sent(50_000)).unwrap();
        push.record_request(b"$JS.FC.S.c.x");
        assert_eq!(requested_after, 21);
        let stalled_after = (22..).find(|_| !push.record_sent(50_000) && push.is_stalled()).unwrap();
        assert_eq!(stalled_after, 42);
        assert!(!push.handle_response(b"other") && push.handle_response(b"$JS.FC.S.c.x") && !push.is_stalled());
        assert!(!push.handle_response(b"$JS.FC.S.c.x"));
    }

    #[test]
    fn rate_limit_allows_burst_then_delays() {
        let config = ConsumerConfig { rate_limit_bps: 8_000, ..ConsumerConfig::default() };
        let mut push = PushState::new(&config, 500, 0);
        assert_eq!(push.next_send_ns(0), 0);
        push.record_sent(1500);
        assert_eq!(push.next_send_ns(0), 1_000_000_001);
        assert_eq!(push.next_send_ns(1_100_000_000), 1_100_000_000);
    }
}
