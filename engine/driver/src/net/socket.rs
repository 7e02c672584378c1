//! A connection's socket and its unprocessed input.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use rustix::net::{recv, RecvFlags};

use crate::net::fairness::ReadBudget;
use crate::transport::layers::{Disconnect, Layers};

/// The lifecycle state of a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Reading and writing normally.
    Open,
    /// Closed by the core; pending output is still being written.
    Flushing,
    /// The write side is shut down, and the socket lingers while the peer reads.
    Draining,
    /// Closed, but an I/O pool job is still in flight.
    Closed,
}

/// The I/O driver's per-connection state.
pub(crate) struct Socket {
    pub fd: OwnedFd,
    pub cid: u64,
    /// TLS, S2 and WebSocket layers, if any.
    pub layers: Option<Box<Layers>>,
    pub phase: Phase,
    /// Input after the last complete frame.
    pub partial: Vec<u8>,
    /// Length that `partial` must reach before parsing is retried.
    pub need: usize,
    /// Reading is paused by backpressure, or while the core waits for the control plane.
    pub read_paused: bool,
    /// When the pause ends, unless the publisher is released earlier.
    pub paused_until_ns: u64,
    pub budget: ReadBudget,
    pub wants_write: bool,
    /// The I/O pool holds the output buffer.
    pub write_offloaded: bool,
    /// The I/O pool is reading from the socket.
    pub read_offloaded: bool,
    pub watched_read: bool,
    pub watched_write: bool,
    /// The socket is temporarily removed from epoll.
    pub deregistered: bool,
    /// The socket returned `ECONNRESET`, which the kernel reports only once.
    pub was_reset: bool,
    /// A layer has ended the connection, which takes effect after the input that a rate limit delays.
    pub disconnect: Option<Box<Disconnect>>,
    /// Input that was read to find its pings while a rate limit delays it. `partial` is empty meanwhile.
    pub delayed: Option<Box<DelayedInput>>,
    /// The connection is listed in `EventLoop::delayed`.
    pub is_read_ahead_queued: bool,
}

/// Decoded input, of which the part before `start` has been processed.
#[derive(Default)]
pub(crate) struct DelayedInput {
    pub bytes: Vec<u8>,
    pub start: usize,
    /// So much of the rest was too short for its first frame.
    pub carried: usize,
}

impl Socket {
    pub fn new(fd: OwnedFd, cid: u64, layers: Option<Box<Layers>>, input: Vec<u8>) -> Self {
        Self {
            fd,
            cid,
            layers,
            phase: Phase::Open,
            partial: input,
            need: 1,
            read_paused: false,
            paused_until_ns: 0,
            budget: ReadBudget::new(),
            wants_write: false,
            write_offloaded: false,
            read_offloaded: false,
            watched_read: true,
            watched_write: false,
            deregistered: false,
            was_reset: false,
            disconnect: None,
            delayed: None,
            is_read_ahead_queued: false,
        }
    }

    pub fn raw_fd(&self) -> RawFd {
        self.fd.as_raw_fd()
    }

    /// Peeks one byte. Returns 0 at EOF and `WouldBlock` if no input is available.
    pub fn peek(&self) -> io::Result<usize> {
        Ok(recv(&self.fd, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT)?.0)
    }

    /// Returns how much input the kernel holds, or `most + 1` if that is more.
    pub fn unread_bytes(&self, most: usize) -> usize {
        recv(&self.fd, &mut vec![0; most + 1][..], RecvFlags::PEEK | RecvFlags::DONTWAIT).map_or(0, |(count, _)| count)
    }
}
