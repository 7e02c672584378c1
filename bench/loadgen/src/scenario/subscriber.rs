//! The subscriber of a throughput run. It counts and verifies messages.

use crate::connection::{Connection, ReadStatus};
use crate::failure::Result;
use crate::wire::{FrameWalker, Verb};

/// One connection with one or many subscriptions to messages of one size.
pub struct Subscriber {
    conn: Connection,
    walker: FrameWalker,
    pings_answered: u64,
    pings_sent: u64,
    readable: bool,
}

impl Subscriber {
    /// Sends `subscriptions`, which are complete protocol lines, without waiting for the server. See
    /// [`Subscriber::confirmed`].
    pub fn new(mut conn: Connection, subject_prefix: &str, size: usize, subscriptions: &str) -> Result<Self> {
        conn.send_all(subscriptions.as_bytes())?;
        let mut subscriber = Subscriber {
            conn,
            walker: FrameWalker::new(Verb::Msg, subject_prefix, size),
            pings_answered: 0,
            pings_sent: 0,
            readable: true,
        };
        subscriber.ping()?;
        Ok(subscriber)
    }

    /// The connection, for registration.
    pub fn connection(&self) -> &Connection {
        &self.conn
    }

    /// Complete messages so far.
    pub fn received(&self) -> u64 {
        self.walker.messages
    }

    /// Marks the socket as readable.
    pub fn set_readable(&mut self) {
        self.readable = true;
    }

    /// Sends a PING. Its PONG follows all output already queued for this connection.
    pub fn ping(&mut self) -> Result<()> {
        self.pings_sent += 1;
        self.conn.send_all(b"PING\r\n")
    }

    /// Whether the server has answered every [`Subscriber::ping`].
    pub fn confirmed(&self) -> bool {
        self.walker.pongs == self.pings_sent
    }

    /// Reads available input. Returns true if there may be more.
    pub fn receive(&mut self, scratch: &mut [u8]) -> Result<bool> {
        if !self.readable {
            return Ok(false);
        }
        let walker = &mut self.walker;
        self.readable = self.conn.read(scratch, |bytes| walker.feed(bytes))? == ReadStatus::MaybeMore;
        while self.pings_answered < self.walker.pings {
            self.pings_answered += 1;
            self.conn.send_all(b"PONG\r\n")?;
        }
        let replies = self.conn.take_replies();
        if !replies.is_empty() {
            self.conn.try_send(&replies)?;
        }
        Ok(self.readable)
    }
}
