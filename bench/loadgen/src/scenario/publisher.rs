//! The publisher of a throughput run. It sends large writes, limited by the window and the socket.

use crate::burst::Burst;
use crate::connection::{Connection, ReadStatus};
use crate::failure::{Failure, Result};
use crate::wire::{FrameWalker, Verb};

/// One connection that publishes a [`Burst`] over and over.
pub struct Publisher {
    conn: Connection,
    burst: Burst,
    walker: FrameWalker,
    pending_control: Vec<u8>,
    pings_answered: u64,
    pings_sent: u64,
    written: u64,
    allowed: u64,
    writable: bool,
    readable: bool,
}

impl Publisher {
    /// A publisher that has sent nothing yet.
    pub fn new(conn: Connection, burst: Burst) -> Self {
        Publisher {
            conn,
            burst,
            walker: FrameWalker::new(Verb::Msg, "", 0),
            pending_control: Vec::new(),
            pings_answered: 0,
            pings_sent: 0,
            written: 0,
            allowed: 0,
            writable: true,
            readable: false,
        }
    }

    /// The connection, for registration.
    pub fn connection(&self) -> &Connection {
        &self.conn
    }

    /// Returns the number of messages started. A started message is always completed.
    pub fn published(&self) -> u64 {
        self.written.div_ceil(self.burst.unit_bytes()) * self.burst.messages_per_unit()
    }

    /// Records socket readiness.
    pub fn set_ready(&mut self, readable: bool, writable: bool) {
        self.readable |= readable;
        self.writable |= writable;
    }

    /// Grants credit for `messages` and sends one burst. Returns true if more can be sent now.
    pub fn publish(&mut self, messages: u64) -> Result<bool> {
        let unit = self.burst.unit_bytes();
        let units = self.written.div_ceil(unit) + messages / self.burst.messages_per_unit();
        self.allowed = self.allowed.max(units * unit);
        self.send()
    }

    /// Completes the current unit without starting another. Returns true if more can be sent now.
    pub fn finish(&mut self) -> Result<bool> {
        let unit = self.burst.unit_bytes();
        self.allowed = self.written.div_ceil(unit) * unit;
        self.send()
    }

    /// Returns true if all pending output has been written.
    pub fn flushed(&mut self) -> Result<bool> {
        Ok(self.written == self.allowed && self.pending_control.is_empty() && self.conn.flush()?)
    }

    /// Asks the server to confirm that it has processed everything sent so far.
    pub fn ping(&mut self) {
        self.pings_sent += 1;
        let ping = self.conn.frame(b"PING\r\n");
        self.pending_control.extend(ping);
    }

    /// Whether the server has answered every [`Publisher::ping`].
    pub fn confirmed(&self) -> bool {
        self.walker.pongs == self.pings_sent
    }

    /// Reads control lines. A publisher must never receive a message.
    pub fn receive(&mut self, scratch: &mut [u8]) -> Result<()> {
        if !self.readable {
            return Ok(());
        }
        let walker = &mut self.walker;
        self.readable = self.conn.read(scratch, |bytes| walker.feed(bytes))? == ReadStatus::MaybeMore;
        if self.walker.messages > 0 {
            return Err(Failure::Protocol("a message on a publisher's connection".into()));
        }
        while self.pings_answered < self.walker.pings {
            self.pings_answered += 1;
            let pong = self.conn.frame(b"PONG\r\n");
            self.pending_control.extend(pong);
        }
        self.pending_control.extend(self.conn.take_replies());
        Ok(())
    }

    fn send(&mut self) -> Result<bool> {
        if !self.writable {
            return Ok(false);
        }
        if !self.pending_control.is_empty() && self.written.is_multiple_of(self.burst.unit_bytes()) {
            let length = self.conn.try_send(&self.pending_control)?;
            self.pending_control.drain(..length);
            self.writable = self.pending_control.is_empty();
            return Ok(self.writable && self.written < self.allowed);
        }
        let remaining = self.allowed - self.written;
        if remaining == 0 {
            self.writable = self.conn.flush()?;
            return Ok(false);
        }
        let bytes = self.burst.bytes_from(self.written);
        let bytes = &bytes[..bytes.len().min(remaining as usize)];
        let length = self.conn.try_send(bytes)?;
        self.writable = length == bytes.len() && self.conn.flush()?;
        self.written += length as u64;
        self.burst.advance_to(self.written);
        Ok(self.writable && (self.written < self.allowed || !self.pending_control.is_empty()))
    }
}
