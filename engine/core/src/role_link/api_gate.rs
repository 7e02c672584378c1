//! Admits the JetStream API requests that reach a jetstream_node (`docs/design/messages.md#the-jetstream-api`).
//!
//! A request is passed to the stream worker or the control plane, or rejected. An account whose requests
//! accumulate is throttled at the routers long before any is rejected, and the event queue never has to drop one.

use std::collections::BTreeMap;

use crate::monitoring::{Backlog, Event, EventQueue};
use crate::protocol::error_codes::ErrorCode;
use crate::role_link::api_subject::{ApiSubject, ApiTarget};
use crate::role_link::stream_input::{Intake, Record, KIND_BITS, SOLE_API_READ};
use crate::role_link::stream_output::{MessageWriter, OutgoingMessage};
use crate::role_link::trace::REPORT_ACCOUNT;

/// The tag of API requests for the control plane.
pub const REQUEST_TAG: u64 = 1 << 32;
/// The tag of the number of an account's API requests that the engine has rejected, in decimal.
pub const REJECTED_TAG: u64 = REQUEST_TAG + 2;
/// The tag of API requests that no other jetstream_node has received.
pub const SOLE_REQUEST_TAG: u64 = REQUEST_TAG + 3;

/// In place of the account of a worker's message: it is a [`ReadOutcome`] for the gate.
pub(super) const OUTCOME_ACCOUNT: u32 = REPORT_ACCOUNT - 1;

/// An account is throttled from the first backlog until it is back under the second.
const THROTTLE: Backlog = Backlog { count: 1024, bytes: 4 << 20 };
const RESUME: Backlog = Backlog { count: 256, bytes: 1 << 20 };
/// Limits on the backlog of one account and of all. They are below those of the event queue.
const ACCOUNT_MAX: Backlog = Backlog { count: 32_768, bytes: 32 << 20 };
const NODE_MAX: Backlog = Backlog { count: 49_152, bytes: 48 << 20 };
/// The backlog that an account may have even if the node is at its limit.
const RESERVED: Backlog = Backlog { count: 16, bytes: 16 << 10 };
/// Larger requests are not passed to the stream worker.
const READ_BYTES_MAX: usize = 4 << 10;
/// Interval of the reviews while an account is throttled or has unreported rejections.
const REVIEW_NS: u64 = 1_000_000;
const REPORT_NS: u64 = 100_000_000;

/// What became of reads that the stream worker received.
#[derive(Debug, Clone, Copy)]
pub enum ReadOutcome<'a> {
    /// It answered so many, of this total `Record::bytes`.
    Answered(Backlog),
    /// The control plane must handle the request.
    Declined(Record<'a>),
    /// The account's queue is full.
    Rejected(Record<'a>),
}

impl ReadOutcome<'_> {
    /// Appends the outcome to the stream worker's output.
    pub fn push(&self, out: &mut Vec<u8>, account: u32) {
        let (kind, request) = match self {
            Self::Answered(_) => (0, None),
            Self::Declined(request) if is_sole(request) => (3, Some(request)),
            Self::Declined(request) => (1, Some(request)),
            Self::Rejected(request) => (2, Some(request)),
        };
        let mut writer = MessageWriter::begin(out, OUTCOME_ACCOUNT, kind << 32 | u64::from(account));
        if let Some(request) = request {
            writer.subject(|out| out.extend_from_slice(request.subject));
            writer.reply(|out| out.extend_from_slice(request.reply));
            writer.headers(|out| out.extend_from_slice(request.headers));
            writer.payload(|out| out.extend_from_slice(request.payload));
        } else if let Self::Answered(Backlog { count, bytes }) = self {
            writer.payload(|out| out.extend([*count as u32, *bytes as u32].into_iter().flat_map(u32::to_le_bytes)));
        }
    }
}

impl<'a> ReadOutcome<'a> {
    fn decode(message: &OutgoingMessage<'a>) -> Option<Self> {
        let OutgoingMessage { subject, reply, headers, payload, .. } = *message;
        let request = Record { tag: 0, subject, reply, headers, payload };
        let number = |at| Some(u32::from_le_bytes(*payload.get(at..)?.first_chunk()?) as usize);
        Some(match message.watch >> 32 {
            0 => Self::Answered(Backlog { count: number(0)?, bytes: number(4)? }),
            1 => Self::Declined(request),
            3 => Self::Declined(Record { tag: SOLE_API_READ, ..request }),
            _ => Self::Rejected(request),
        })
    }
}

/// An account's requests that the control plane has not taken and the stream worker has not answered.
#[derive(Debug, Default)]
struct Load {
    worker: Backlog,
    control_plane: Backlog,
    /// The API prefix of the first request.
    prefix: Box<[u8]>,
    is_throttled: bool,
    /// Rejections that the control plane does not know about yet.
    rejected: u32,
}

impl Load {
    fn total(&self) -> Backlog {
        self.worker + self.control_plane
    }
}

/// The response to a rejected request.
#[derive(Debug)]
pub(super) struct Rejection {
    pub account: u32,
    pub reply: Box<[u8]>,
    pub body: String,
}

/// A change that the routers must learn about.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ThrottleChange {
    pub account: u32,
    pub filter: Box<[u8]>,
    pub is_throttled: bool,
}

#[derive(Debug, Default)]
pub(super) struct ApiGate {
    loads: BTreeMap<u32, Load>,
    total: Backlog,
    rejections: Vec<Rejection>,
    review_due_ns: Option<u64>,
    report_due_ns: u64,
}

impl ApiGate {
    /// Takes a delivery with [`REQUEST_TAG`]. The record's tag is `API_READ` or `SOLE_API_READ`.
    pub fn admit(&mut self, account: u32, request: &Record<'_>, to: (&mut Intake, &mut EventQueue)) {
        let (intake, events) = to;
        let Some(subject) = ApiSubject::parse(request.subject) else {
            return events.push(to_request(account, request));
        };
        let load =
            self.loads.entry(account).or_insert_with(|| Load { prefix: subject.prefix.into(), ..Load::default() });
        if load.total().reaches(ACCOUNT_MAX) || (self.total.reaches(NODE_MAX) && load.total().reaches(RESERVED)) {
            return self.reject(account, request);
        }
        let size = Backlog { count: 1, bytes: request.bytes() };
        self.total = self.total + size;
        if is_engine_read(subject.target, request) {
            load.worker = load.worker + size;
            intake.enqueue(account, &Record { tag: account << KIND_BITS | request.tag, ..*request });
        } else {
            load.control_plane = load.control_plane + size;
            events.push(to_request(account, request));
        }
    }

    /// Takes a message of the stream worker with [`OUTCOME_ACCOUNT`].
    pub fn on_outcome(&mut self, message: &OutgoingMessage<'_>, events: &mut EventQueue) {
        let account = message.watch as u32;
        let Some((outcome, load)) = ReadOutcome::decode(message).zip(self.loads.get_mut(&account)) else { return };
        match outcome {
            ReadOutcome::Answered(answered) => load.worker = load.worker - answered,
            ReadOutcome::Declined(request) => {
                let size = Backlog { count: 1, bytes: request.bytes() };
                (load.worker, load.control_plane) = (load.worker - size, load.control_plane + size);
                events.push(to_request(account, &request));
            }
            ReadOutcome::Rejected(request) => {
                load.worker = load.worker - Backlog { count: 1, bytes: request.bytes() };
                self.reject(account, &request);
            }
        }
    }

    fn reject(&mut self, account: u32, request: &Record<'_>) {
        self.loads.entry(account).or_default().rejected += 1;
        if let Some(subject) = ApiSubject::parse(request.subject).filter(|_| !request.reply.is_empty()) {
            self.rejections.push(Rejection { account, reply: request.reply.into(), body: error_for(subject.target) });
        }
    }

    pub fn take_rejections(&mut self) -> Vec<Rejection> {
        std::mem::take(&mut self.rejections)
    }

    /// Returns when `review` must run even if nothing arrives.
    pub fn review_due_ns(&self) -> Option<u64> {
        self.review_due_ns
    }

    /// Updates the backlogs and reports rejections. `queued` returns an account's deliveries that have left `events`
    /// and that the control plane has not taken.
    pub fn review(
        &mut self,
        events: &mut EventQueue,
        queued: impl Fn(u32) -> Backlog,
        now_ns: u64,
    ) -> Vec<ThrottleChange> {
        let (mut changes, may_report) = (Vec::new(), now_ns >= self.report_due_ns);
        (self.total, self.review_due_ns) = (Backlog::default(), None);
        self.loads.retain(|&account, load| {
            if load.control_plane.count > 0 {
                load.control_plane = queued(account) + events.deliveries_of(account);
            }
            self.total = self.total + load.total();
            let is_throttled = load.total().reaches(if load.is_throttled { RESUME } else { THROTTLE });
            if std::mem::replace(&mut load.is_throttled, is_throttled) != is_throttled {
                changes.push(ThrottleChange { account, filter: [&*load.prefix, b">"].concat().into(), is_throttled });
            }
            if load.rejected > 0 && may_report {
                let count = std::mem::take(&mut load.rejected).to_string();
                let report = Record { tag: 0, subject: b"", reply: b"", headers: b"", payload: count.as_bytes() };
                events.push(to_delivery(REJECTED_TAG, account, &report));
                self.report_due_ns = now_ns + REPORT_NS;
            }
            let needs_review = is_throttled || load.rejected > 0;
            if needs_review {
                self.review_due_ns = Some(now_ns + REVIEW_NS);
            }
            needs_review || load.total().count > 0
        });
        changes
    }

    /// Forgets what the router knew, because the link has closed.
    pub fn on_link_closed(&mut self) {
        self.loads.values_mut().for_each(|load| load.is_throttled = false);
    }
}

/// Returns whether the stream worker may be able to answer.
fn is_engine_read(target: ApiTarget<'_>, request: &Record<'_>) -> bool {
    let has_common_form = match target {
        ApiTarget::StreamInfo | ApiTarget::ConsumerInfo(_) => matches!(request.payload, b"" | b"{}"),
        ApiTarget::MessageGet => true,
        _ => false,
    };
    has_common_form
        && !request.reply.is_empty()
        && request.bytes() <= READ_BYTES_MAX
        && has_plain_headers(request.headers)
}

/// Returns whether the headers only identify the client. Others can restrict a request or make it fail.
fn has_plain_headers(block: &[u8]) -> bool {
    memchr::memchr_iter(b'\n', block).all(|end| {
        let line = block.get(end + 1..).unwrap_or_default();
        matches!(line, b"" | b"\r\n")
            || line.starts_with(b"Natsfleet-Requester:")
            || line.starts_with(b"Nats-Request-Info:")
    }) && (block.is_empty() || block.starts_with(b"NATS/1.0\r\n"))
}

/// A request that changes something gets the error for an unknown outcome, because another node may execute it.
fn error_for(target: ApiTarget<'_>) -> String {
    let is_read = !matches!(target, ApiTarget::Stream | ApiTarget::EveryNode | ApiTarget::Other);
    error_response(target, if is_read { ErrorCode::TooManyRequests } else { ErrorCode::Unavailable })
}

/// Returns the response to a request that has not reached a leader.
pub(crate) fn unavailable_response(subject: &[u8]) -> String {
    error_response(ApiSubject::parse(subject).map_or(ApiTarget::Other, |parsed| parsed.target), ErrorCode::Unavailable)
}

fn error_response(target: ApiTarget<'_>, code: ErrorCode) -> String {
    let error = code.to_json();
    let typed = |response: &str, fields: &str| {
        format!(r#"{{"type":"io.nats.jetstream.api.v1.{response}_response","error":{error}{fields}}}"#)
    };
    match target {
        ApiTarget::StreamInfo => typed("stream_info", r#","total":0,"offset":0,"limit":0"#),
        ApiTarget::ConsumerInfo(_) => typed("consumer_info", ""),
        ApiTarget::MessageGet => typed("stream_msg_get", ""),
        _ => format!(r#"{{"error":{error}}}"#),
    }
}

fn is_sole(request: &Record<'_>) -> bool {
    request.tag & ((1 << KIND_BITS) - 1) == SOLE_API_READ
}

fn to_request(account: u32, request: &Record<'_>) -> Event {
    to_delivery(if is_sole(request) { SOLE_REQUEST_TAG } else { REQUEST_TAG }, account, request)
}

fn to_delivery(tag: u64, account: u32, request: &Record<'_>) -> Event {
    Event::Delivery {
        tag,
        account,
        sender: 0,
        subject: request.subject.into(),
        reply: request.reply.into(),
        headers: request.headers.into(),
        payload: request.payload.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role_link::stream_input::{records, API_READ};
    use crate::role_link::stream_output::decode_messages;

    struct Node {
        gate: ApiGate,
        intake: Intake,
        events: EventQueue,
    }

    impl Node {
        fn new() -> Self {
            Self { gate: ApiGate::default(), intake: Intake::default(), events: EventQueue::new(65_536, 64 << 20) }
        }

        fn send(&mut self, account: u32, request: &str, headers: &str, count: usize) {
            let subject = format!("$JS.API.{request}");
            let record = Record {
                tag: API_READ,
                subject: subject.as_bytes(),
                reply: b"r",
                headers: headers.as_bytes(),
                payload: b"",
            };
            (0..count).for_each(|_| self.gate.admit(account, &record, (&mut self.intake, &mut self.events)));
        }

        fn throttles(&mut self) -> Vec<(u32, bool)> {
            let changes = self.gate.review(&mut self.events, |_| Backlog::default(), 1);
            changes.iter().map(|change| (change.account, change.is_throttled)).collect()
        }
    }

    #[test]
    fn floods_are_throttled_and_rejected_but_never_dropped() {
        let mut node = Node::new();
        (1..=3).for_each(|account| node.send(account, "STREAM.NAMES", "", 40_000));
        node.send(4, "STREAM.NAMES", "", 10);
        assert_eq!(node.events.dropped(), 0);
        assert_eq!(node.events.deliveries_of(4).count, 10);
        assert_eq!(node.events.len() + node.gate.take_rejections().len(), 120_010);
        assert_eq!(node.throttles(), [(1, true), (2, true)]);
        while node.events.pop().is_some() {}
        assert_eq!(node.throttles(), [(1, false), (2, false)]);
        assert_eq!((node.gate.review_due_ns(), node.gate.loads.len()), (None, 0));
    }

    #[test]
    fn reads_count_until_the_worker_reports_their_outcome() {
        let mut node = Node::new();
        node.send(1, "STREAM.INFO.S", "NATS/1.0\r\nNatsfleet-Requester: {}\r\n\r\n", THROTTLE.count);
        assert_eq!((node.throttles(), node.events.len()), (vec![(1, true)], 0));
        let (input, mut output) = (node.intake.swap_buffer(Vec::new()).0, Vec::new());
        let request = records(&input).next().unwrap();
        let answered = Backlog { count: THROTTLE.count - 2, bytes: input.len() - 2 * request.bytes() };
        for outcome in [ReadOutcome::Answered(answered), ReadOutcome::Declined(request), ReadOutcome::Rejected(request)]
        {
            outcome.push(&mut output, 1);
        }
        decode_messages(&output).for_each(|message| node.gate.on_outcome(&message, &mut node.events));
        assert_eq!(node.events.pop(), Some(to_delivery(REQUEST_TAG, 1, &request)));
        assert_eq!((node.throttles(), node.gate.take_rejections().len()), (vec![(1, false)], 1));
        assert_eq!(node.gate.total, Backlog::default());
    }

    #[test]
    fn sole_request_keeps_its_mark() {
        let mut node = Node::new();
        for subject in [&b"$JS.API.CONSUMER.NAMES.S"[..], b"$JS.API.STREAM.INFO.S"] {
            let request = Record { tag: SOLE_API_READ, subject, reply: b"r", headers: b"", payload: b"" };
            node.gate.admit(1, &request, (&mut node.intake, &mut node.events));
        }
        let (input, mut output) = (node.intake.swap_buffer(Vec::new()).0, Vec::new());
        records(&input).for_each(|request| ReadOutcome::Declined(request).push(&mut output, 1));
        decode_messages(&output).for_each(|message| node.gate.on_outcome(&message, &mut node.events));
        for _ in 0..2 {
            assert!(matches!(node.events.pop(), Some(Event::Delivery { tag: SOLE_REQUEST_TAG, .. })));
        }
    }

    #[test]
    fn other_headers_keep_a_read_from_the_worker() {
        let mut node = Node::new();
        node.send(1, "STREAM.MSG.GET.S", "NATS/1.0\r\nNatsfleet-Requester: {}\r\nNatsfleet-Reader: +a\r\n\r\n", 1);
        node.send(1, "STREAM.INFO.S", "NATS/1.0\r\n\r\nNats-Required-Api-Level: 9\r\n\r\n", 1);
        assert_eq!((node.events.len(), node.intake.is_empty()), (2, true));
    }
}
