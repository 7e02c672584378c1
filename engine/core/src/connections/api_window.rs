//! Limits the JetStream API requests of one client that are in flight, so that a burst waits in that client's socket
//! instead of in the routes and role links that all accounts share.
//!
//! The router does not match responses to requests. It takes any message to the client for a response.

const WINDOW: u64 = 128;
/// Requests that never get a response are forgotten: one per interval, and all above the maximum.
const FORGET_NS: u64 = 10_000_000;
const UNANSWERED_MAX: u64 = 1024;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ApiWindow {
    unanswered: u64,
    /// The responses and forget intervals up to the previous request.
    credits: u64,
}

impl ApiWindow {
    /// Counts a request of a client that has been sent `out_msgs` messages. Returns true if the window is full.
    pub fn on_request(&mut self, out_msgs: u64, now_ns: u64) -> bool {
        let credits = out_msgs + now_ns / FORGET_NS;
        let settled = credits.saturating_sub(std::mem::replace(&mut self.credits, credits));
        self.unanswered = (self.unanswered.saturating_sub(settled) + 1).min(UNANSWERED_MAX);
        self.unanswered > WINDOW
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_and_time_open_the_window() {
        let mut window = ApiWindow::default();
        assert!((0..WINDOW).all(|_| !window.on_request(7, 0)));
        assert!(window.on_request(7, 0));
        assert!(!window.on_request(9, 0));
        assert!((0..10 * UNANSWERED_MAX).all(|_| window.on_request(9, 0)));
        assert!(!window.on_request(9, UNANSWERED_MAX * FORGET_NS));
    }
}
