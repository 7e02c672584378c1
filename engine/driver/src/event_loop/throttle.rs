//! Back-pressure on publishers that are faster than their streams: the router stops reading, and TCP does the rest.
//!
//! A publisher resumes as soon as a stream has caught up. It also resumes after a pause proportional to what it sent, so a
//! stuck stream slows a connection down but never blocks its pings and other traffic for good.

use natsfleet_core::role_link::{Throttled, THROTTLED_READ_BYTES};

use crate::event_loop::EventLoop;

/// Longest pause of a client, and of a connection that many clients share (leafnode, gateway, nats-server route).
const CLIENT_PAUSE_NS: u64 = 500_000_000;
const SHARED_PAUSE_NS: u64 = 50_000_000;
/// Pause of a client that has too many API requests in flight. It can then send at least one more.
const API_PAUSE_NS: u64 = 1_000_000;

impl EventLoop {
    /// Stops reading from a publisher.
    pub(super) fn throttle(&mut self, slot: u32, sent: Throttled) {
        let longest_ns = if sent.is_shared { SHARED_PAUSE_NS } else { CLIENT_PAUSE_NS };
        let pause_ns = longest_ns * sent.bytes.min(THROTTLED_READ_BYTES) as u64 / THROTTLED_READ_BYTES as u64;
        let pause_ns = pause_ns.max(if sent.awaits_responses { API_PAUSE_NS } else { 0 });
        let until_ns = self.now_ns + pause_ns;
        let Some(io) = self.socket(slot) else { return };
        (io.read_paused, io.paused_until_ns) = (true, until_ns);
        self.throttled.insert(slot, until_ns);
        self.update_poll_interest(slot);
        self.set_timer(slot, pause_ns);
    }

    /// Resumes the throttled publishers once a stream has caught up. Those of other streams are throttled again at once.
    pub(super) fn release_throttled(&mut self) {
        if !self.engine.take_released() {
            return;
        }
        for (slot, until_ns) in std::mem::take(&mut self.throttled) {
            if self.socket(slot).is_some_and(|io| io.read_paused && io.paused_until_ns == until_ns) {
                self.resume(slot);
            }
        }
    }
}
