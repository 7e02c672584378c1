//! The forwarding thread's side of the exchange with the stream worker.

use std::sync::Arc;

use crate::event_loop::EventLoop;
use crate::exchange::Exchange;
use crate::net::input_blocks::Input;

/// Consumer delivery pauses while more than this is pending on the role link, because Raft traffic queues behind it.
const CONGESTED_BYTES: usize = 4 << 20;

impl EventLoop {
    /// Attaches a stream worker to this thread.
    pub(crate) fn attach_streams(&mut self, exchange: Arc<Exchange>) {
        self.engine.open_streams(exchange.capacity());
        self.streams = Some(exchange);
    }

    /// Publishes the stream worker's output and passes it new input.
    pub(crate) fn serve_streams(&mut self) {
        let Some(exchange) = self.streams.clone() else { return };
        for messages in exchange.take_outgoing() {
            self.engine.publish_streams(&messages, self.now_ns);
            self.flush_all(Input::transient(&messages));
            exchange.recycle(messages);
        }
        exchange.set_link_bytes(self.engine.router_pending());
        exchange.set_congested(self.engine.router_pending() > CONGESTED_BYTES);
        let mut spare = exchange.take_buffer();
        if let Some((messages, publishes)) = self.engine.take_intake(&mut spare, exchange.capacity(), self.now_ns) {
            exchange.push_incoming(messages, publishes);
        } else {
            exchange.recycle(spare);
        }
        self.engine.throttle_streams(&exchange.overloaded());
        self.engine.review_api_load(|account| self.shared.deliveries_of(account), self.now_ns);
    }
}
