//! The forwarding thread's side of the exchange with the stream worker.

use std::collections::BTreeSet;
use std::sync::Arc;

use natsfleet_core::role_link::stream_input::Capacity;

use crate::event_loop::EventLoop;
use crate::net::input_blocks::Input;
use crate::sys::unsent_bytes;

/// Consumer delivery pauses while more than this is pending on the role link, because Raft traffic queues behind it.
const CONGESTED_BYTES: usize = 4 << 20;
/// The link's socket buffer is measured only after this much output, which spares small responses a system call.
const MEASURED_BYTES_MIN: usize = 32 << 10;

/// The queues between the forwarding thread and a stream worker.
pub trait StreamExchange: Send + Sync {
    /// Returns the remaining capacity for incoming messages.
    fn capacity(&self) -> Capacity;
    /// Queues messages for the stream worker, of which `publishes` are publishes.
    fn push_incoming(&self, messages: Vec<u8>, publishes: usize);
    /// Returns the streams whose publishers must be throttled, because the disk or their followers are behind.
    fn overloaded(&self) -> BTreeSet<u32>;
    /// Takes the messages that the stream worker has queued.
    fn take_outgoing(&self) -> Vec<Vec<u8>>;
    /// Pauses or resumes delivery to consumers.
    fn set_congested(&self, congested: bool);
    /// Returns an upper bound of the bytes that the router has not read from the role link.
    fn link_bytes(&self) -> usize;
    /// Replaces that bound.
    fn set_link_bytes(&self, bytes: usize);
    /// Returns an empty buffer, from the pool if possible.
    fn take_buffer(&self) -> Vec<u8>;
    /// Returns a buffer to the pool.
    fn recycle(&self, buffer: Vec<u8>);
}

impl EventLoop {
    /// Attaches a stream worker to this thread.
    pub fn attach_streams(&mut self, exchange: Arc<dyn StreamExchange>) {
        self.engine.open_streams(exchange.capacity());
        self.streams = Some(exchange);
    }

    /// Like `Engine::flush_output`, behind the output that the stream worker has queued.
    pub fn flush_stream_output(&mut self, group_key: u64, watch: u64) {
        self.serve_streams();
        self.engine.flush_output(group_key, watch);
    }

    /// Publishes the stream worker's output and passes it new input.
    pub(crate) fn serve_streams(&mut self) {
        let Some(exchange) = self.streams.clone() else { return };
        let mut link_bytes = exchange.link_bytes();
        for messages in exchange.take_outgoing() {
            link_bytes += messages.len();
            exchange.set_link_bytes(link_bytes);
            self.engine.publish_streams(&messages, self.now_ns);
            self.flush_all(Input::transient(&messages));
            exchange.recycle(messages);
        }
        if link_bytes >= MEASURED_BYTES_MIN {
            let link = self.engine.router_slot().and_then(|slot| self.socket(slot));
            let unsent = link.map_or(0, |link| unsent_bytes(link.raw_fd()));
            exchange.set_link_bytes(unsent + self.engine.router_pending());
        }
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
