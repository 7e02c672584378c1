//! Events from the stream worker to the control plane.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Mutex;

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_driver::sys::{lock, Waker};
use natsfleet_streams::stream::ApiError;

use crate::interface::{Incident, OperationReply, Reply, StreamEvent};

/// Returns the error that clients get while this node is not the group's leader.
pub(crate) fn unavailable() -> ApiError {
    ApiError::from(ErrorCode::Unavailable)
}

/// Events waiting for the control plane.
pub(crate) struct EventQueue {
    events: Mutex<VecDeque<StreamEvent>>,
    has_new_events: AtomicBool,
    wake: Waker,
}

impl EventQueue {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self { events: Mutex::default(), has_new_events: AtomicBool::new(false), wake: Waker::new()? })
    }

    pub(crate) fn push(&self, events: impl IntoIterator<Item = StreamEvent>) {
        let mut events = events.into_iter().peekable();
        if events.peek().is_some() {
            lock(&self.events).extend(events);
            self.has_new_events.store(true, Ordering::Release);
        }
    }

    /// Sends the response to a request. Nobody awaits request 0, so only its failure is reported, as a warning.
    pub(crate) fn respond(&self, request_id: u64, result: Result<Reply, ApiError>) {
        match (request_id, result) {
            (0, Ok(_)) => {}
            (0, Err(error)) => self.warn(error.description),
            (_, Ok(reply)) => self.push([StreamEvent::RequestCompleted { request_id, reply }]),
            (_, Err(error)) => self.push([StreamEvent::RequestFailed { request_id, error }]),
        }
    }

    /// Sends the result of an operation.
    pub(crate) fn reply(&self, request_id: u64, reply: OperationReply) {
        self.respond(request_id, Ok(Reply::Operation(reply)));
    }

    pub(crate) fn respond_not_found(&self, request_id: u64) {
        self.respond(request_id, Err(ErrorCode::StreamNotFound.into()));
    }

    /// Fails pending requests as unavailable. The next leader may still commit their entries.
    pub(crate) fn fail_requests(&self, request_ids: BTreeSet<u64>) {
        self.push(
            request_ids.into_iter().map(|request_id| StreamEvent::RequestFailed { request_id, error: unavailable() }),
        );
    }

    pub(crate) fn report_incident(&self, group: u32, incident: Incident) {
        self.push([StreamEvent::IncidentReported { group, incident }]);
    }

    /// Sends a warning to the server log.
    pub(crate) fn warn(&self, text: String) {
        self.push([StreamEvent::StorageWarning { text }]);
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
    pub(crate) fn take(&self, max: usize) -> Vec<StreamEvent> {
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
