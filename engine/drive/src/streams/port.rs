//! The forwarding thread's side of the exchange with the stream thread.

use std::sync::Arc;

use crate::blocks::Input;
use crate::run::Run;

use super::exchange::Exchange;

/// With more than this pending on the role link, consumers deliver nothing. Raft traffic queues behind it.
const CONGESTED_BYTES: usize = 4 << 20;

impl Run {
    /// Streams are kept beside this thread from now on.
    pub(crate) fn attach_streams(&mut self, exchange: Arc<Exchange>) {
        self.engine.open_streams(exchange.room());
        self.streams = Some(exchange);
    }

    /// Publishes what streams send, and hands them what has come.
    pub(crate) fn serve_streams(&mut self) {
        let Some(exchange) = self.streams.clone() else { return };
        for messages in exchange.take_outgoing() {
            self.engine.publish_streams(&messages, self.now_ns);
            self.flush_all(Input::passing(&messages));
            exchange.give_back(messages);
        }
        exchange.set_congested(self.engine.router_pending() > CONGESTED_BYTES);
        let mut spare = exchange.spare();
        if let Some((messages, publishes)) = self.engine.take_intake(&mut spare, exchange.room(), self.now_ns) {
            exchange.hand_in(messages, publishes);
        } else {
            exchange.give_back(spare);
        }
        self.engine.throttle_streams(&exchange.overloaded());
    }
}
