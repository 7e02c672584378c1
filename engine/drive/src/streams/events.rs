//! What the stream thread tells the control plane.

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Mutex;

use natsfleet_streams::groups::Role;
use natsfleet_streams::stream::Refusal;

use crate::forwarder::lock;
use crate::poll::Wake;

/// What the stream thread tells the control plane, in order.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// An entry of the control plane was committed.
    Meta {
        /// Its place among them.
        index: u64,
        /// As it was proposed.
        data: Vec<u8>,
    },
    /// This node was too far behind for entries: here is the whole state of the control plane.
    MetaState {
        /// The last entry that it includes.
        index: u64,
        /// As another node stored it.
        state: Vec<u8>,
    },
    /// This node has another place in a group, or the group another leader.
    Role {
        /// Which group; 0 is the control plane's.
        group: u32,
        /// What this node is. A leader has applied or told everything that was committed before.
        role: Role,
        /// The number of the node that leads, 0 for none.
        leader: u32,
        /// The number of that leader's time.
        term: u64,
    },
    /// A change of members is through.
    Members {
        /// Of this group.
        group: u32,
        /// The order that asked for it.
        order: u64,
        /// The numbers of the nodes that have the group now.
        nodes: Vec<u32>,
    },
    /// The answer to an order or a question.
    Answer {
        /// The number that it was asked with.
        ticket: u64,
        /// JSON, or why not.
        result: Result<String, Refusal>,
    },
    /// Messages in the form of a backup.
    Piece {
        /// The number that it was asked with.
        ticket: u64,
        /// Where to go on, 0 at the end.
        next: u64,
        /// Whole entries.
        data: Vec<u8>,
    },
    /// Something happened in a stream.
    Note {
        /// Its group.
        group: u32,
        /// What, as JSON.
        text: String,
    },
    /// Something happened to this node's replica of a group.
    Incident {
        /// Which group.
        group: u32,
        /// What, as JSON.
        text: String,
    },
    /// Something is not as it should be; for the log.
    Found(String),
    /// Why the log cannot be written, so that nothing is accepted; nothing when it can be written again.
    Failed(String),
}

/// Events on their way to the control plane.
pub(super) struct Outbox {
    events: Mutex<VecDeque<Event>>,
    has_news: AtomicBool,
    wake: Wake,
}

impl Outbox {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self { events: Mutex::default(), has_news: AtomicBool::new(false), wake: Wake::new()? })
    }

    pub(super) fn put(&self, events: impl IntoIterator<Item = Event>) {
        let mut events = events.into_iter().peekable();
        if events.peek().is_some() {
            lock(&self.events).extend(events);
            self.has_news.store(true, Ordering::Release);
        }
    }

    /// Has the control plane look, if there is something new.
    pub(super) fn wake(&self) {
        if self.has_news.swap(false, Ordering::AcqRel) {
            self.wake.raise();
        }
    }

    /// Becomes readable when there are events.
    pub(super) fn fd(&self) -> RawFd {
        self.wake.fd()
    }

    /// Takes up to `max` events.
    pub(super) fn take(&self, max: usize) -> Vec<Event> {
        self.wake.lower();
        let mut events = lock(&self.events);
        let count = events.len().min(max);
        let taken = events.drain(..count).collect();
        if !events.is_empty() {
            self.wake.raise();
        }
        taken
    }
}
