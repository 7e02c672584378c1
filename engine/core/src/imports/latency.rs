//! Request sampling for service latency tracking.
//!
//! A request is tracked if it is sampled at random or if its distributed tracing headers mark it as sampled. The
//! control plane formats and publishes the latency metric.

use crate::protocol::header_fields;
use crate::protocol::line_text::push_line;
use crate::protocol::trace_headers::is_sampled;

/// Maximum size of the tracing headers stored per request.
const HEADER_BYTES_MAX: usize = 4096;

/// Selects the requests to track.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Sampling {
    /// This percentage of requests, plus those sampled by their tracing headers.
    Percent(u8),
    /// Only requests sampled by their tracing headers.
    Headers,
}

/// The latency tracking configuration of a service export.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct LatencySpec {
    /// Subject for latency metrics, in the exporting account.
    pub results: Vec<u8>,
    /// Sampling policy.
    pub sampling: Sampling,
    /// Appended to the reply subject of a tracked request, so that the responder's server reports its half.
    pub reply_suffix: Vec<u8>,
}

/// The outcome of a tracked request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The service responded.
    Responded,
    /// The request had no reply subject.
    NoReply,
    /// The requester disconnected.
    RequesterGone,
    /// The service had no subscribers.
    NoResponders,
    /// The response threshold expired.
    TimedOut,
}

/// Data recorded for a tracked request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LatencySample {
    /// Subject for the latency metric.
    pub results: Box<[u8]>,
    /// The generated reply subject, once the request is answered.
    pub reply: Box<[u8]>,
    /// The requester's `Nats-Request-Info` JSON.
    pub requestor: Box<[u8]>,
    /// The requester's client ID.
    pub requester_cid: u64,
    /// The requester's RTT.
    pub rtt_ns: u64,
    /// Tracing header lines.
    pub header: Box<[u8]>,
    /// Time at which the request was received.
    pub started_ns: u64,
}

impl LatencySample {
    pub(crate) fn bytes(&self) -> usize {
        self.results.len() + self.requestor.len() + self.header.len()
    }
}

/// Returns `Some` if the request should be tracked, containing its tracing headers if they triggered the sampling.
/// `roll` is in `0..100`.
pub(crate) fn sample_request(sampling: Sampling, roll: u32, block: &[u8]) -> Option<Vec<u8>> {
    match sampling {
        Sampling::Percent(percent) if roll < u32::from(percent) => Some(Vec::new()),
        Sampling::Percent(_) | Sampling::Headers => sampled_trace_headers(block),
    }
}

/// Returns the tracing headers if they mark the request as sampled. The first format present decides: Jaeger, B3, then
/// W3C.
fn sampled_trace_headers(block: &[u8]) -> Option<Vec<u8>> {
    if let Some(value) = header_value(block, b"Uber-Trace-Id") {
        let mut fields = value.split(|&b| b == b':');
        let flags = fields.nth(3).filter(|flags| matches!(flags.len(), 1 | 2) && is_odd(flags.last()));
        return flags.filter(|_| fields.next().is_none()).map(|_| collect_headers(block, is_jaeger));
    }
    match header_value(block, b"X-B3-Sampled") {
        Some(b"1") => return Some(collect_headers(block, is_b3)),
        Some(b"0") => return None,
        _ => {}
    }
    if header_value(block, b"X-B3-TraceId").is_some() {
        return Some(collect_headers(block, is_b3));
    }
    if let Some(value) = header_value(block, b"B3") {
        let fields: Vec<&[u8]> = value.split(|&b| b == b'-').take(3).collect();
        let denied = matches!(fields.as_slice(), [b"0"] | [_, _, b"0"]);
        return (!denied).then(|| collect_headers(block, |name| name.eq_ignore_ascii_case(b"B3")));
    }
    is_sampled(header_value(block, b"traceparent")?).then(|| collect_headers(block, is_trace_context))
}

fn is_odd(digit: Option<&u8>) -> bool {
    digit.and_then(|&digit| char::from(digit).to_digit(16)).is_some_and(|digit| digit & 1 == 1)
}

fn is_jaeger(name: &[u8]) -> bool {
    let baggage = name.get(..8).is_some_and(|start| start.eq_ignore_ascii_case(b"Uberctx-"));
    baggage || name.eq_ignore_ascii_case(b"Uber-Trace-Id")
}

fn is_b3(name: &[u8]) -> bool {
    [&b"X-B3-TraceId"[..], b"X-B3-SpanId", b"X-B3-ParentSpanId", b"X-B3-Sampled"]
        .iter()
        .any(|one| name.eq_ignore_ascii_case(one))
}

fn is_trace_context(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"traceparent") || name.eq_ignore_ascii_case(b"tracestate")
}

fn header_value<'a>(block: &'a [u8], key: &[u8]) -> Option<&'a [u8]> {
    header_fields(block).find(|(name, _)| name.eq_ignore_ascii_case(key)).map(|(_, value)| value)
}

fn collect_headers(block: &[u8], include: impl Fn(&[u8]) -> bool) -> Vec<u8> {
    let mut lines = Vec::new();
    for (name, value) in header_fields(block).filter(|(name, _)| include(name)) {
        if lines.len() + name.len() + value.len() < HEADER_BYTES_MAX {
            push_line(&mut lines, &[name, b":", value]);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn expect(headers: &str, expected: Option<&str>) {
        let block = format!("NATS/1.0\r\n{headers}X-Other: y\r\n\r\n");
        let found = sample_request(Sampling::Headers, 0, block.as_bytes());
        assert_eq!(found.map(|lines| String::from_utf8(lines).unwrap()).as_deref(), expected, "{headers}");
    }

    #[test]
    fn tracing_headers_trigger_sampling() {
        expect("", None);
        for (flags, is_sampled) in [("1", true), ("0", false), ("0f", true), ("x1", true), ("001", false), ("", false)]
        {
            let line = format!("uber-trace-id:1:2:3:{flags}\r\n");
            expect(&line, is_sampled.then_some(line.as_str()));
        }
        expect("Uber-Trace-Id: 1:2:3:1:5\r\n", None);
        expect("Uber-Trace-Id: 1:2:3:0\r\nX-B3-Sampled: 1\r\n", None);
        expect("Uber-Trace-Id: 1:2:3:1\r\nUberctx-A: b\r\nB3: 1\r\n", Some("Uber-Trace-Id:1:2:3:1\r\nUberctx-A:b\r\n"));
        expect("X-B3-Sampled: 1\r\nX-B3-SpanId: s\r\n", Some("X-B3-Sampled:1\r\nX-B3-SpanId:s\r\n"));
        expect("X-B3-Sampled: 0\r\nX-B3-TraceId: t\r\n", None);
        expect("X-B3-TraceId: t\r\n", Some("X-B3-TraceId:t\r\n"));
        for (value, is_sampled) in [("0", false), ("a-b-0", false), ("a-b-0-p", false), ("a-b-1", true), ("d", true)] {
            let line = format!("b3:{value}\r\n");
            expect(&line, is_sampled.then_some(line.as_str()));
        }
        for (value, is_sampled) in
            [("00-a-b-01", true), ("00-a-b-00", false), ("00-a-b", false), ("00-a-b-01-x", false)]
        {
            let line = format!("traceparent:{value}\r\n");
            expect(&line, is_sampled.then_some(line.as_str()));
        }
    }

    #[test]
    fn samples_by_percentage() {
        let is_sampled = |percent, roll| sample_request(Sampling::Percent(percent), roll, b"").is_some();
        assert!(is_sampled(100, 99) && is_sampled(1, 0) && !is_sampled(1, 1));
    }

    #[test]
    fn oversized_headers_are_omitted() {
        let long = "b".repeat(HEADER_BYTES_MAX);
        expect(&format!("traceparent: 00-a-b-01\r\ntracestate: {long}\r\n"), Some("traceparent:00-a-b-01\r\n"));
    }
}
