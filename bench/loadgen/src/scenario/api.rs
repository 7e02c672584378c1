//! JetStream requests with a fixed number in flight.
//!
//! An operation is a request, optionally followed by a second one, such as the delete after a create. Every response is
//! checked: an error, a status or a missing expected text fails the run.

use std::io::Write as _;
use std::time::{Duration, Instant};

use super::store::StopAfter;
use super::{add_latencies, CpuMeter};
use crate::connection::{Connection, Target, READ_BYTES};
use crate::failure::{Failure, Result};
use crate::histogram::Histogram;
use crate::messages::{Message, MessageReader};
use crate::report::Report;

/// Replaced by the operation's number in subjects and bodies.
const PLACEHOLDER: &str = "{n}";
/// Text that the response to a successful delete contains.
pub const DELETED: &str = r#""success":true"#;
/// How much of a bad response is reported.
const QUOTED_CHARS_MAX: usize = 400;

/// A request whose subject and body may contain `{n}`.
pub struct RequestTemplate {
    /// The subject.
    pub subject: String,
    /// The payload.
    pub body: String,
}

impl RequestTemplate {
    /// Appends the PUB frame of operation `number`.
    pub fn render(&self, number: u64, reply: &str, out: &mut Vec<u8>) {
        let number = number.to_string();
        let (subject, body) = (self.subject.replace(PLACEHOLDER, &number), self.body.replace(PLACEHOLDER, &number));
        let _ = write!(out, "PUB {subject} {reply} {}\r\n{body}\r\n", body.len());
    }
}

/// Parameters of a run.
pub struct ApiPlan {
    /// The request of each operation.
    pub request: RequestTemplate,
    /// Text that its response must contain.
    pub expected: String,
    /// A delete to send after the response, as part of the same operation.
    pub delete: Option<RequestTemplate>,
    /// The number of the first operation.
    pub first: u64,
    /// The numbers repeat after this many operations.
    pub cycle: u64,
    /// Concurrent operations.
    pub in_flight: usize,
    /// When the measured part ends.
    pub end: StopAfter,
    /// Warm-up time.
    pub warmup: Duration,
}

/// Runs the plan against a server.
pub fn run(target: &Target, plan: &ApiPlan, pids: &[u32]) -> Result<Report> {
    let mut conn = Connection::connect(target, "requests")?;
    let inbox = format!("_INBOX.loadgen.{}", std::process::id());
    conn.send_all(format!("SUB {inbox}.* 1\r\n").as_bytes())?;
    let mut window = Window::new(plan, &inbox);
    let mut reader = MessageReader::default();
    if !plan.warmup.is_zero() {
        drive(&mut conn, &mut reader, &mut window, StopAfter::Elapsed(plan.warmup))?;
    }
    let meter = CpuMeter::start(pids)?;
    let (elapsed, latencies) = drive(&mut conn, &mut reader, &mut window, plan.end)?;
    let mut report = Report::new();
    meter.finish(&mut report)?;
    add_latencies(&mut report, elapsed, &latencies);
    Ok(report)
}

/// Fails unless the message is a successful response that contains `expected`.
pub fn check_response(message: &Message<'_>, expected: &str) -> Result<()> {
    if message.headers.is_empty()
        && std::str::from_utf8(message.payload)
            .is_ok_and(|text| !text.contains(r#""error":"#) && text.contains(expected))
    {
        return Ok(());
    }
    let bytes = if message.headers.is_empty() { message.payload } else { message.headers };
    let quoted: String = String::from_utf8_lossy(bytes).chars().take(QUOTED_CHARS_MAX).collect();
    Err(Failure::Api(format!("got {}, expected a response with {expected}", quoted.trim_end())))
}

/// Runs operations until `end` and waits for the last. Returns the total time and each operation's latency.
fn drive(
    conn: &mut Connection,
    reader: &mut MessageReader,
    window: &mut Window<'_>,
    end: StopAfter,
) -> Result<(Duration, Histogram)> {
    let (mut scratch, mut latencies) = (vec![0; READ_BYTES], Histogram::new());
    let (begin, mut started) = (Instant::now(), 0);
    loop {
        let now = Instant::now();
        while !end.reached(now - begin, started) && window.start(now) {
            started += 1;
        }
        if !window.pending.is_empty() {
            conn.send_all(&window.pending)?;
            window.pending.clear();
        }
        if latencies.len() == started {
            return Ok((begin.elapsed(), latencies));
        }
        conn.wait_readable()?;
        let now = Instant::now();
        conn.read(&mut scratch, |bytes| {
            reader.feed(bytes, |message| {
                if let Some(began) = window.advance(&message)? {
                    latencies.record((now - began).as_nanos() as u64);
                }
                Ok(())
            })
        })?;
        for _ in 0..std::mem::take(&mut reader.pings) {
            window.pending.extend_from_slice(b"PONG\r\n");
        }
    }
}

struct Operation {
    number: u64,
    began: Instant,
    deleting: bool,
}

/// The operations in flight. Each has a slot with its own reply subject, because responses arrive in any order.
struct Window<'a> {
    plan: &'a ApiPlan,
    replies: Vec<String>,
    slots: Vec<Option<Operation>>,
    free: Vec<usize>,
    started: u64,
    pending: Vec<u8>,
}

impl<'a> Window<'a> {
    fn new(plan: &'a ApiPlan, inbox: &str) -> Self {
        Window {
            plan,
            replies: (0..plan.in_flight).map(|slot| format!("{inbox}.{slot}")).collect(),
            slots: (0..plan.in_flight).map(|_| None).collect(),
            free: (0..plan.in_flight).rev().collect(),
            started: 0,
            pending: Vec::new(),
        }
    }

    /// Starts an operation, or returns false if the window is full.
    fn start(&mut self, now: Instant) -> bool {
        let Some(slot) = self.free.pop() else {
            return false;
        };
        let number = self.plan.first + self.started % self.plan.cycle;
        self.started += 1;
        self.slots[slot] = Some(Operation { number, began: now, deleting: false });
        self.plan.request.render(number, &self.replies[slot], &mut self.pending);
        true
    }

    /// Handles a response. Returns when its operation began, if that is now complete.
    fn advance(&mut self, message: &Message<'_>) -> Result<Option<Instant>> {
        let unrequested = || Failure::Protocol(format!("a response on {} without a request", message.subject));
        let slot: usize = message.subject.rsplit('.').next().and_then(|s| s.parse().ok()).ok_or_else(unrequested)?;
        let operation = self.slots.get_mut(slot).and_then(Option::take).ok_or_else(unrequested)?;
        check_response(message, if operation.deleting { DELETED } else { &self.plan.expected })?;
        match &self.plan.delete {
            Some(delete) if !operation.deleting => {
                delete.render(operation.number, &self.replies[slot], &mut self.pending);
                self.slots[slot] = Some(Operation { deleting: true, ..operation });
                Ok(None)
            }
            _ => {
                self.free.push(slot);
                Ok(Some(operation.began))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan() -> ApiPlan {
        ApiPlan {
            request: RequestTemplate { subject: "make.{n}".into(), body: r#"{"name":"c{n}"}"#.into() },
            expected: "made".into(),
            delete: Some(RequestTemplate { subject: "delete.{n}".into(), body: String::new() }),
            first: 10,
            cycle: 1,
            in_flight: 1,
            end: StopAfter::Messages(2),
            warmup: Duration::ZERO,
        }
    }

    fn response(payload: &str) -> Message<'_> {
        Message { subject: "in.0", reply: None, headers: b"", payload: payload.as_bytes() }
    }

    #[test]
    fn operation_ends_with_its_delete_and_numbers_repeat() {
        let (plan, now) = (plan(), Instant::now());
        let mut window = Window::new(&plan, "in");
        assert!(window.start(now) && !window.start(now));
        assert_eq!(window.advance(&response("made")).unwrap(), None);
        assert_eq!(window.advance(&response(DELETED)).unwrap(), Some(now));
        assert!(window.advance(&response("made")).is_err());
        assert!(window.start(now));
        let make = "PUB make.10 in.0 14\r\n{\"name\":\"c10\"}\r\n";
        assert_eq!(String::from_utf8(window.pending).unwrap(), format!("{make}PUB delete.10 in.0 0\r\n\r\n{make}"));
    }

    #[test]
    fn error_status_and_missing_text_fail() {
        assert!(check_response(&response(r#"{"made":1}"#), "made").is_ok());
        assert!(check_response(&response(r#"{"made":1,"error":{}}"#), "made").is_err());
        assert!(check_response(&response("{}"), "made").is_err());
        assert!(check_response(&Message { headers: b"NATS/1.0 503", ..response("") }, "").is_err());
    }
}
