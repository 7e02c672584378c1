//! The forwarding thread's side of the exchange with the stream worker.

use std::os::fd::RawFd;
use std::sync::Arc;

use crate::event_loop::EventLoop;
use crate::exchange::Exchange;
use crate::net::input_blocks::Input;

/// Consumer delivery pauses while more than this is pending on the role link, because Raft traffic queues behind it.
const CONGESTED_BYTES: usize = 4 << 20;
/// The link's socket buffer is measured only after this much output, which spares small responses a system call.
const MEASURED_BYTES_MIN: usize = 32 << 10;

/// Returns the bytes in a socket's send buffer, or 0 if the system does not tell.
fn unsent_bytes(fd: RawFd) -> usize {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the call writes one integer, which lives until it returns.
    unsafe { libc::ioctl(fd, libc::TIOCOUTQ, &mut bytes) };
    usize::try_from(bytes).unwrap_or(0)
}

impl EventLoop {
    /// Attaches a stream worker to this thread.
    pub(crate) fn attach_streams(&mut self, exchange: Arc<Exchange>) {
        self.engine.open_streams(exchange.capacity());
        self.streams = Some(exchange);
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
