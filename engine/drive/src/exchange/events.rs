//! Events from the stream worker to the control plane.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Mutex;

use natsfleet_streams::error_codes::ErrorCode;
use natsfleet_streams::raft::Role;
use natsfleet_streams::stream::ApiError;
use serde_json::Value;

use crate::sys::{lock, Waker};

/// An event for the control plane. Events are delivered in order.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// A meta group entry was committed.
    MetaCommitted {
        /// Log index.
        index: u64,
        /// The entry as proposed.
        data: Vec<u8>,
    },
    /// A snapshot of the meta state, received because this node was too far behind to catch up from the log.
    MetaSnapshot {
        /// Index of the last included entry.
        index: u64,
        /// The state as serialized by the sender.
        state: Vec<u8>,
    },
    /// This node's role in a group, or the group's leader, changed.
    Role {
        /// Group ID; 0 is the meta group.
        group: u32,
        /// This node's role. A leader has already applied or reported all earlier committed entries.
        role: Role,
        /// The leader's node ID, or 0 if there is none.
        leader: u32,
        /// The Raft term.
        term: u64,
    },
    /// A membership change completed.
    MembershipChanged {
        /// Group ID.
        group: u32,
        /// ID of the requested change.
        change_id: u64,
        /// Node IDs of the new members.
        nodes: Vec<u32>,
    },
    /// The response to a command or query.
    Response {
        /// ID of the request.
        request_id: u64,
        /// The JSON result, or an error.
        result: Result<String, ApiError>,
    },
    /// Messages in backup format.
    BackupChunk {
        /// ID of the request.
        request_id: u64,
        /// The sequence to continue from, or 0 at the end.
        next: u64,
        /// Complete archive entries.
        data: Vec<u8>,
    },
    /// A notification from a stream.
    Notification {
        /// The stream's group ID.
        group: u32,
        /// JSON body.
        text: String,
    },
    /// A health or recovery incident in this node's replica of a group.
    Incident {
        /// Group ID.
        group: u32,
        /// JSON body.
        text: String,
    },
    /// A warning for the server log.
    StorageWarning(String),
    /// The reason why the WAL is not writable and publishes are rejected. Empty once it is writable again.
    StorageFailure(String),
}

/// Returns the error that clients get while this node is not the group's leader.
pub(crate) fn unavailable() -> ApiError {
    ApiError::from(ErrorCode::Unavailable)
}

/// Events waiting for the control plane.
pub(crate) struct EventQueue {
    events: Mutex<VecDeque<Event>>,
    has_new_events: AtomicBool,
    wake: Waker,
}

impl EventQueue {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self { events: Mutex::default(), has_new_events: AtomicBool::new(false), wake: Waker::new()? })
    }

    pub(crate) fn push(&self, events: impl IntoIterator<Item = Event>) {
        let mut events = events.into_iter().peekable();
        if events.peek().is_some() {
            lock(&self.events).extend(events);
            self.has_new_events.store(true, Ordering::Release);
        }
    }

    /// Sends the response to a command or query.
    pub(crate) fn respond(&self, request_id: u64, result: Result<String, ApiError>) {
        self.push([Event::Response { request_id, result }]);
    }

    pub(crate) fn respond_not_found(&self, request_id: u64) {
        self.respond(request_id, Err(ErrorCode::StreamNotFound.into()));
    }

    /// Fails pending requests as unavailable. The next leader may still commit their entries.
    pub(crate) fn fail_requests(&self, request_ids: BTreeSet<u64>) {
        self.push(request_ids.into_iter().map(|request_id| Event::Response { request_id, result: Err(unavailable()) }));
    }

    pub(crate) fn report_incident(&self, group: u32, incident: &Value) {
        self.push([Event::Incident { group, text: incident.to_string() }]);
    }

    /// Sends a warning to the server log.
    pub(crate) fn warn(&self, text: String) {
        self.push([Event::StorageWarning(text)]);
    }

    /// Wakes the control plane if there are new events.
    pub(crate) fn wake(&self) {
        if self.has_new_events.swap(false, Ordering::AcqRel) {
            self.wake.wake();
        }
    }

    /// Returns a descriptor that is readable while events are pending.
    pub(crate) fn fd(&self) -> RawFd {
        self.wake.fd()
    }

    /// Takes up to `max` events.
    pub(crate) fn take(&self, max: usize) -> Vec<Event> {
        self.wake.reset();
        let mut events = lock(&self.events);
        let count = events.len().min(max);
        let taken = events.drain(..count).collect();
        if !events.is_empty() {
            self.wake.wake();
        }
        taken
    }
}
