//! Connection teardown: flush pending output, shut down the write side, then linger while the peer reads.

use std::io;

use natsfleet_core::protocol::errors::CloseReason;

use crate::event_loop::EventLoop;
use crate::net::input_blocks::Input;
use crate::net::socket::Phase;
use crate::sys::{discard, shutdown_write};
use crate::transport::layers::Disconnect;

/// How long a closing connection may take to flush its output, and then to linger.
const CLOSE_FLUSH_NS: u64 = 1_000_000_000;
const LINGER_NS: u64 = 500_000_000;
const PING: &[u8] = b"PING\r\n";
/// The size of a PING and a closing alert in TLS records.
const LAYERED_FAREWELL_BYTES_MAX: usize = 66;

impl EventLoop {
    /// Advances the teardown of a connection that the core has closed.
    pub(super) fn finish_if_closing(&mut self, slot: u32) {
        let Some(reason) = self.engine.conn(slot).and_then(|conn| conn.closing()) else { return };
        let empty = self.engine.conn(slot).is_some_and(|conn| conn.pending() == 0);
        let slow = matches!(reason, CloseReason::SlowConsumerPendingBytes | CloseReason::SlowConsumerWriteDeadline);
        let Some(io) = self.socket(slot) else { return };
        let layers_empty = io.layers.as_ref().is_none_or(|layers| layers.wire().is_empty());
        match io.phase {
            _ if slow => self.close_socket(slot),
            Phase::Draining | Phase::Closed => {}
            Phase::Open if empty && io.layers.is_some() => {
                io.phase = Phase::Flushing;
                if let Some(layers) = &mut io.layers {
                    layers.finish(reason);
                }
                self.set_timer(slot, CLOSE_FLUSH_NS);
                self.flush(slot, Input::NONE);
            }
            _ if empty && layers_empty => {
                self.start_drain(slot);
            }
            Phase::Open => {
                io.phase = Phase::Flushing;
                self.update_poll_interest(slot);
                self.set_timer(slot, CLOSE_FLUSH_NS);
            }
            Phase::Flushing => {}
        }
    }

    /// Closes a connection that a layer has ended, unless a rate limit still delays input that came before.
    pub(super) fn disconnect(&mut self, slot: u32, disconnect: Disconnect) {
        let is_rate_limited = self.engine.conn(slot).is_some_and(|conn| conn.is_rate_limited());
        if let Some(io) = self.socket(slot).filter(|io| is_rate_limited && io.read_paused) {
            io.disconnect = Some(Box::new(disconnect));
            return;
        }
        // Flush the close frame or alert queued in `wire` before closing.
        self.engine.connection_lost(slot, disconnect.reason, &disconnect.detail);
        self.flush_all(Input::NONE);
    }

    /// Shuts down the write side and waits briefly for the peer to close. Input is not read meanwhile, because that
    /// would only let the peer send more.
    fn start_drain(&mut self, slot: u32) {
        let Some(io) = self.sockets.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        io.phase = Phase::Draining;
        io.read_paused = false;
        (io.partial, io.delayed) = (Vec::new(), None);
        shutdown_write(io.raw_fd());
        let watched = if io.deregistered {
            self.poll.add_for_hangup(io.raw_fd(), u64::from(slot))
        } else {
            self.poll.modify_for_hangup(io.raw_fd(), u64::from(slot))
        };
        match watched {
            Ok(()) => self.set_timer(slot, LINGER_NS),
            Err(_) => self.close_socket(slot),
        }
    }

    /// Closes the socket after the peer's EOF or the linger timeout. Pending input is discarded first: closing with
    /// unread data sends a reset, which can destroy output that the peer has not read yet.
    pub(super) fn close_drained(&mut self, slot: u32) {
        if let Some(io) = self.sockets.get_mut(slot as usize).and_then(Option::as_mut) {
            let _ = discard(io.raw_fd(), &mut self.scratch);
        }
        self.close_socket(slot);
    }

    /// Handles a readiness event on a connection that is not being read, where only an error or hang-up matters. If
    /// input remains to be processed, the socket is deregistered until then, because epoll would report the hang-up
    /// continuously.
    pub(super) fn check_hangup(&mut self, slot: u32) {
        let Some(io) = self.sockets.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        let has_input = !io.partial.is_empty()
            || io.delayed.is_some()
            || io.layers.as_ref().is_some_and(|layers| layers.has_backlog());
        let peeked = io.peek();
        io.was_reset |= peeked.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionReset);
        match peeked {
            Ok(1..) => {}
            _ if has_input && io.phase == Phase::Open => {}
            Ok(0) => return self.connection_lost(slot, CloseReason::ClientClosed, ""),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            Err(_) => return self.connection_lost(slot, CloseReason::ReadError, "connection reset"),
        }
        io.deregistered = self.poll.remove(io.raw_fd()).is_ok();
        self.update_poll_interest(slot);
    }

    /// Returns true if the connection is gone, or if its peer has hung up and left no more input than a PING. Reading does
    /// not notice that while input is paused.
    pub fn has_hung_up(&mut self, cid: u64) -> bool {
        let Some(io) = self.engine().slot_of(cid).and_then(|slot| self.socket(slot)) else { return true };
        let unread_max = if io.layers.is_some() { LAYERED_FAREWELL_BYTES_MAX } else { PING.len() };
        crate::sys::has_hung_up(io.raw_fd())
            && io.partial.len() <= PING.len()
            && io.unread_bytes(unread_max) <= unread_max
    }

    /// Closes a connection after a write error. If the peer sent input and then disconnected, the close reason is the
    /// one that a read would have produced. A client with rate limits is closed by the read that finds the end of its input.
    pub(super) fn write_failed(&mut self, slot: u32, error: &io::Error) {
        let is_gone = matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe);
        if is_gone && self.engine.keep_for_delayed_input(slot) {
            if let Some(io) = self.socket(slot) {
                io.wants_write = false;
            }
            return self.update_poll_interest(slot);
        }
        let has_input = self.engine.conn(slot).is_some_and(|conn| conn.has_received_data());
        let Some(io) = self.socket(slot) else { return };
        let reason = match error.kind() {
            io::ErrorKind::ConnectionReset if has_input => CloseReason::ReadError,
            io::ErrorKind::BrokenPipe if has_input && io.was_reset => CloseReason::ReadError,
            io::ErrorKind::BrokenPipe if has_input && matches!(io.peek(), Ok(0)) => CloseReason::ClientClosed,
            _ => CloseReason::WriteError,
        };
        let detail = if reason == CloseReason::ClientClosed { String::new() } else { error.to_string() };
        self.connection_lost(slot, reason, &detail);
    }

    /// Closes the socket and frees the connection's slot.
    pub(super) fn close_socket(&mut self, slot: u32) {
        if let Some(io) = self.socket(slot).filter(|io| io.write_offloaded || io.read_offloaded) {
            // The descriptor and slot stay in use until the I/O pool finishes.
            io.phase = Phase::Closed;
            let raw = io.raw_fd();
            let _ = self.poll.remove(raw);
            return;
        }
        if let Some(io) = self.sockets.get_mut(slot as usize).and_then(Option::take) {
            let _ = self.poll.remove(io.raw_fd());
        }
        self.engine.remove_conn(slot);
    }
}
