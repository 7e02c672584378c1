//! The `js` step of a message trace.
//!
//! A traced message goes through the log like any other. Only the node that proposed it knows of the trace, and checks
//! the message just before applying it. A trace-only message is checked on arrival and never proposed.

use std::collections::VecDeque;

use natsfleet_core::role_link::stream_input::{KIND_BITS, TRACED_PUBLISH};
use natsfleet_core::role_link::trace::{TraceContext, REPORT_ACCOUNT};
use serde::Serialize;

use super::Stream;
use crate::api::{Address, ApiError, Effects};
use crate::encoding::headers::PublishHeaders;
use crate::entry::{InboundMessage, InboundMessages};
use crate::store::BlockStorage;
use natsfleet_core::protocol::error_codes::ErrorCode;

/// Beyond this many uncommitted traced messages, the oldest gets no report.
const PENDING_MAX: usize = 4096;

/// The traces of proposed messages, oldest first. Not replicated.
#[derive(Debug, Default)]
pub(super) struct PendingTraces(VecDeque<TraceContext>);

#[derive(Default, Serialize)]
#[serde(tag = "type", rename = "js")]
struct Step {
    stream: String,
    subject: String,
    nointerest: bool,
    error: String,
}

/// Returns the tag by which a message is recognized in the log. Applying a publish does not depend on its tag.
fn tag_of(trace: TraceContext) -> u32 {
    (trace.id as u32) << KIND_BITS | TRACED_PUBLISH
}

impl<B: BlockStorage> Stream<B> {
    /// Handles a traced publish. `rejection` is set if the node cannot take it. Returns the intake record to propose,
    /// as a batch of its own.
    pub fn trace_publish(
        &mut self,
        trace: TraceContext,
        message: &InboundMessage<'_>,
        rejection: Option<&ApiError>,
        out: &mut Effects,
    ) -> Option<Vec<u8>> {
        if !self.env.is_leader() {
            self.report(trace, Step { error: "raft: not leader".into(), ..Step::default() }, out);
        } else if let Some(error) = rejection {
            self.reject_publish(message, error, out);
            self.report(trace, Step { error: describe(error, message), ..Step::default() }, out);
        } else if trace.trace_only {
            self.check_and_report(trace, message, out);
        } else {
            if self.traces.0.len() == PENDING_MAX {
                self.traces.0.pop_front();
            }
            self.traces.0.push_back(trace);
            let mut record = Vec::new();
            InboundMessage { tag: tag_of(trace), ..*message }.write(&mut record);
            return Some(record);
        }
        None
    }

    /// Reports on a batch of publishes that is about to be applied, if it is a traced message.
    #[inline]
    pub(super) fn report_if_traced(&mut self, batch: &[u8], out: &mut Effects) {
        if self.traces.0.is_empty() {
            return;
        }
        let is_traced = |message: &InboundMessage<'_>| message.tag & TRACED_PUBLISH == TRACED_PUBLISH;
        let Some(message) = InboundMessages::new(batch).next().filter(is_traced) else { return };
        let position = self.traces.0.iter().position(|&trace| tag_of(trace) == message.tag);
        // Earlier proposals were lost.
        if let Some(trace) = position.and_then(|at| self.traces.0.drain(..=at).next_back()) {
            self.check_and_report(trace, &message, out);
        }
    }

    fn check_and_report(&mut self, trace: TraceContext, message: &InboundMessage<'_>, out: &mut Effects) {
        let ctx = &self.env.context(out);
        let run = self.publisher.dry_run(message, &self.ingest, &mut self.contents, ctx);
        let mut step = Step::default();
        if run.is_duplicate {
            step.error = "msgid is duplicate".into();
        } else if run.rejection.as_ref().is_none_or(|error| error.is(ErrorCode::StoreFailed)) {
            step.subject = String::from_utf8_lossy(&run.subject).into_owned();
            step.nointerest = self.contents.lacks_interest(&run.subject, ctx);
        }
        if let Some(error) = &run.rejection {
            step.error = describe(error, message);
            if trace.trace_only {
                self.reject_publish(message, error, out);
            }
        }
        self.report(trace, step, out);
    }

    fn report(&self, trace: TraceContext, step: Step, out: &mut Effects) {
        let steps = serde_json::to_vec(&[Step { stream: self.config().name.clone(), ..step }]).unwrap_or_default();
        out.send(Address { account: REPORT_ACCOUNT, watch: trace.id }, b"", b"", b"", &steps);
    }
}

/// Words an error as nats-server does in a trace, which is not always as in the PubAck.
fn describe(error: &ApiError, message: &InboundMessage<'_>) -> String {
    let headers = PublishHeaders::parse(message.headers);
    let actual = error.description.split_once(": ").map_or("", |(_, actual)| actual);
    let is_any = |codes: &[ErrorCode]| codes.iter().any(|&code| error.is(code));
    if error.is(ErrorCode::WrongLastSequence) {
        match headers.expected_last_subject_seq {
            Some(seq) if seq.to_string() != actual => format!("last sequence by subject mismatch: {seq} vs {actual}"),
            _ => format!("last sequence mismatch: {} vs {actual}", headers.expected_last_seq.unwrap_or_default()),
        }
    } else if error.is(ErrorCode::WrongLastMsgId) {
        let expected = String::from_utf8_lossy(headers.expected_last_msg_id.unwrap_or_default());
        format!("last msgid mismatch: {expected:?} vs {actual:?}")
    } else if error.is(ErrorCode::TtlDisabled) {
        "message TTL disabled".into()
    } else if is_any(&[ErrorCode::MessageTooLarge, ErrorCode::HeadersTooLarge]) {
        "maximum payload exceeded".into()
    } else if is_any(&[ErrorCode::WrongExpectedStream, ErrorCode::RollupFailed, ErrorCode::StoreFailed]) {
        error.description.clone()
    } else {
        format!("{} ({})", error.description, error.err_code)
    }
}
