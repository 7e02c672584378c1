//! Back-pressure on publishers that are over a rate limit: their sockets are not read until the core gives them a turn.

use crate::event_loop::EventLoop;

impl EventLoop {
    /// Stops reading from a connection that waits for a turn.
    pub(super) fn await_turn(&mut self, slot: u32) {
        let Some(io) = self.socket(slot) else { return };
        (io.read_paused, io.paused_until_ns) = (true, 0);
        // Unprocessed input is copied after every turn, so it should be short.
        io.budget.restart();
        self.update_poll_interest(slot);
    }

    /// Resumes the connections whose turn has come. One that is also paused for its receivers waits for that timer.
    pub(super) fn serve_turns(&mut self) {
        let now_ns = self.now_ns;
        while let Some(slot) = self.engine.next_rate_turn(now_ns) {
            if self.socket(slot).is_some_and(|io| io.read_paused && io.paused_until_ns <= now_ns) {
                self.resume(slot);
            }
        }
    }
}
