//! Parsing of message trace headers, and header block editing.
//!
//! [`TraceHeaders::scan`] runs for every message with headers, so it starts with a cheap check of line prefixes.
//! Parsing follows nats-server: names are case-sensitive except `traceparent`, the first value wins, empty values are
//! ignored, and a malformed line ends parsing.
//!
//! The caller validates the destination and checks permissions.

use std::ops::Range;

use crate::protocol::line_text::push_line;

/// First line of a block that has no status.
const PREAMBLE: &[u8] = b"NATS/1.0\r\n";
const LINE_END: &[u8] = b"\r\n";
pub(crate) const DESTINATION: &[u8] = b"Nats-Trace-Dest";
const ONLY: &[u8] = b"Nats-Trace-Only";
/// Hop path set by servers, such as `1`, `2` or `1.2`.
pub const HOP: &[u8] = b"Nats-Trace-Hop";
/// Account in which the trace started, set by servers.
pub const ORIGIN_ACCOUNT: &[u8] = b"Nats-Trace-Origin-Account";
const TRACE_PARENT: &[u8] = b"traceparent";
const ACCEPT_ENCODING: &[u8] = b"Accept-Encoding";
pub(crate) const DISABLED: &[u8] = b"trace disabled";

/// Accepted encoding of the trace event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// Explicitly uncompressed.
    Identity,
    /// RFC 1952.
    Gzip,
    /// Snappy framing format, also selected by `s2`.
    Snappy,
}

/// The trace headers of a message. Ranges locate trimmed values in the header block.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TraceHeaders {
    /// Subject on which to publish the trace event.
    pub destination: Option<Range<usize>>,
    /// An upstream server disabled tracing; `destination` is then `None`.
    pub disabled: bool,
    /// Trace without delivering. Applies only with an explicit destination.
    pub only: bool,
    /// A `traceparent` has the sampled bit.
    pub sampled: bool,
    /// Hop path.
    pub hop: Option<Range<usize>>,
    /// Account in which the trace started. If a client sets it, tracing is disabled.
    pub origin_account: Option<Range<usize>>,
    /// The `Accept-Encoding` header, if present.
    pub accept_encoding: Option<Encoding>,
    /// The block is malformed in a way that lets a later rewrite, by an import or a stream, reveal a destination that
    /// no server has checked. Only `only` is then set.
    pub ambiguous: bool,
}

impl TraceHeaders {
    /// Parses a header block. Returns `None` if it has neither a trace destination nor a sampled `traceparent`.
    #[inline]
    pub fn scan(block: &[u8]) -> Option<Self> {
        if Self::may_request_trace(block) {
            parse_checked(block)
        } else {
            None
        }
    }

    /// Returns false if `scan` would certainly find nothing.
    #[inline]
    pub(crate) fn may_request_trace(block: &[u8]) -> bool {
        memchr::memchr_iter(b'\n', block).any(|end| block.get(end + 1..).is_some_and(may_request_trace))
    }
}

/// Returns true if the line starts with a header name that can trigger tracing.
#[inline]
fn may_request_trace(line: &[u8]) -> bool {
    match line.first() {
        Some(b'N') => is_named(line, DESTINATION),
        Some(b't' | b'T') => line.get(..TRACE_PARENT.len()).is_some_and(|name| name.eq_ignore_ascii_case(TRACE_PARENT)),
        _ => false,
    }
}

fn is_named(line: &[u8], name: &[u8]) -> bool {
    line.strip_prefix(name).is_some_and(|rest| rest.first() == Some(&b':'))
}

#[cold]
fn parse_checked(block: &[u8]) -> Option<TraceHeaders> {
    let found = if block.starts_with(PREAMBLE) { parse(block) } else { None };
    if !is_ambiguous(block) {
        return found;
    }
    let only = found.is_some_and(|found| found.only && found.destination.is_some());
    Some(TraceHeaders { only, ambiguous: true, ..TraceHeaders::default() })
}

/// Iterates over the offsets at which the most lenient parser finds a destination header.
fn destination_offsets(block: &[u8]) -> impl Iterator<Item = usize> + '_ {
    let starts = memchr::memchr_iter(b'\n', block).map(|end| end + 1);
    starts.filter(|&start| block.get(start..).is_some_and(|line| is_named(line, DESTINATION)))
}

fn is_ambiguous(block: &[u8]) -> bool {
    let count = destination_offsets(block).count();
    if count == 0 {
        return false;
    }
    let has_bare_newline = memchr::memchr_iter(b'\n', block).count() != lines(block).count();
    let fields = lines(block).skip(1).map_while(|line| name_and_value(block, &line));
    has_bare_newline || !block.starts_with(PREAMBLE) || fields.filter(|(name, _)| *name == DESTINATION).count() != count
}

/// Returns the message with the name of each destination header in lower case, which no server recognizes.
pub(crate) fn with_destinations_masked(body: &[u8], header_bytes: usize) -> Vec<u8> {
    let mut masked = body.to_vec();
    for start in destination_offsets(body.get(..header_bytes).unwrap_or(&[])) {
        if let Some(name) = masked.get_mut(start..start + DESTINATION.len()) {
            name.make_ascii_lowercase();
        }
    }
    masked
}

fn parse(block: &[u8]) -> Option<TraceHeaders> {
    let mut found = TraceHeaders::default();
    let mut only_seen = false;
    for line in lines(block).skip(1) {
        let Some((name, range)) = name_and_value(block, &line) else {
            break;
        };
        let value = block.get(range.clone()).unwrap_or(&[]);
        if value.is_empty() {
            continue;
        }
        match name {
            DESTINATION if found.destination.is_none() && !found.disabled => {
                found.disabled = value == DISABLED;
                found.destination = (!found.disabled).then_some(range);
            }
            ONLY if !only_seen => {
                only_seen = true;
                found.only = [&b"true"[..], b"1", b"on"].iter().any(|yes| value.eq_ignore_ascii_case(yes));
            }
            HOP => {
                found.hop.get_or_insert(range);
            }
            ORIGIN_ACCOUNT => {
                found.origin_account.get_or_insert(range);
            }
            ACCEPT_ENCODING => {
                found.accept_encoding.get_or_insert_with(|| parse_encoding(value));
            }
            _ if name.eq_ignore_ascii_case(TRACE_PARENT) => found.sampled |= is_sampled(value),
            _ => {}
        }
    }
    (found.destination.is_some() || found.disabled || found.sampled).then_some(found)
}

/// Iterates over the ranges of complete lines, excluding CRLF.
fn lines(block: &[u8]) -> impl Iterator<Item = Range<usize>> + '_ {
    let mut start = 0;
    memchr::memchr_iter(b'\r', block).filter(|end| block.get(end + 1) == Some(&b'\n')).map(move |end| {
        let line = start..end;
        start = end + LINE_END.len();
        line
    })
}

/// Returns a header's name and the range of its trimmed value.
fn name_and_value<'a>(block: &'a [u8], line: &Range<usize>) -> Option<(&'a [u8], Range<usize>)> {
    let text = block.get(line.clone())?;
    let colon = memchr::memchr(b':', text)?;
    let value = text.get(colon + 1..)?;
    let before = value.len() - value.trim_ascii_start().len();
    let start = line.start + colon + 1 + before;
    Some((text.get(..colon)?, start..start + value.trim_ascii().len()))
}

/// Returns true if a W3C `traceparent` has four fields and its two-digit flags have the sampled bit set.
pub(crate) fn is_sampled(value: &[u8]) -> bool {
    let mut fields = value.split(|&b| b == b'-');
    match (fields.by_ref().take(3).count(), fields.next(), fields.next()) {
        (3, Some(&[high, low]), None) if high.is_ascii_hexdigit() => {
            char::from(low).to_digit(16).is_some_and(|digit| digit & 1 == 1)
        }
        _ => false,
    }
}

/// Returns a number below 100 that depends only on the trace ID of a sampled `traceparent`, so that all servers agree on it.
pub(crate) fn trace_percentile(block: &[u8]) -> Option<u32> {
    let mut fields = lines(block).skip(1).map_while(|line| name_and_value(block, &line));
    let (_, range) = fields.find(|(name, _)| name.eq_ignore_ascii_case(TRACE_PARENT))?;
    let trace_id = block.get(range).filter(|value| is_sampled(value))?.split(|&byte| byte == b'-').nth(1)?;
    Some(u32::from_str_radix(std::str::from_utf8(trace_id.last_chunk::<6>()?).ok()?, 16).ok()? % 100)
}

fn parse_encoding(value: &[u8]) -> Encoding {
    let has = |word: &[u8]| value.windows(word.len()).any(|part| part.eq_ignore_ascii_case(word));
    if has(b"snappy") || has(b"s2") {
        Encoding::Snappy
    } else if has(b"gzip") {
        Encoding::Gzip
    } else {
        Encoding::Identity
    }
}

/// Copies `block` to `out`, removing any `name` headers and appending the new one. Creates a block if `block` is empty.
pub fn set_header(block: &[u8], name: &[u8], value: &[u8], out: &mut Vec<u8>) {
    remove_header(block, name, out);
    if out.is_empty() {
        out.extend_from_slice(PREAMBLE);
        out.extend_from_slice(LINE_END);
    }
    if out.ends_with(b"\r\n\r\n") {
        out.truncate(out.len() - LINE_END.len());
    } else if !out.ends_with(LINE_END) {
        out.extend_from_slice(LINE_END);
    }
    out.reserve(name.len() + value.len() + 6);
    push_line(out, &[name, b": ", value]);
    out.extend_from_slice(LINE_END);
}

/// Copies `block` to `out` without the headers called exactly `name`. Returns true if any was removed.
pub fn remove_header(block: &[u8], name: &[u8], out: &mut Vec<u8>) -> bool {
    out.clear();
    let mut copied = 0;
    for line in lines(block).skip(1) {
        if block.get(line.clone()).is_some_and(|text| is_named(text, name)) {
            out.extend_from_slice(block.get(copied..line.start).unwrap_or(&[]));
            copied = line.end + LINE_END.len();
        }
    }
    out.extend_from_slice(block.get(copied..).unwrap_or(&[]));
    copied > 0
}

/// Returns the block with its trace destination replaced in place, or appended if it has none.
pub(crate) fn with_destination(block: &[u8], destination: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    match parse(block).and_then(|headers| headers.destination) {
        Some(range) => {
            out.extend_from_slice(block);
            out.splice(range, destination.iter().copied());
        }
        None => set_header(block, DESTINATION, destination, &mut out),
    }
    out
}

/// Returns a block for which no server starts a trace.
pub(crate) fn with_trace_disabled(block: &[u8]) -> Vec<u8> {
    with_destination(block, DISABLED)
}

/// Returns true if a block has no headers or status and can be omitted.
pub fn is_empty_block(block: &[u8]) -> bool {
    block.strip_prefix(PREAMBLE) == Some(LINE_END)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn block(headers: &str) -> Vec<u8> {
        format!("NATS/1.0\r\n{headers}\r\n\r\n").into_bytes()
    }

    /// Scans a block and formats the result.
    fn summarize(bytes: &[u8]) -> Option<String> {
        let found = TraceHeaders::scan(bytes)?;
        let value = |range: Option<Range<usize>>| String::from_utf8_lossy(&bytes[range?]).into_owned().into();
        let mut words: Vec<String> = Vec::new();
        let mut add = |label: &str, value: Option<String>| words.extend(value.map(|value| format!("{label}={value}")));
        add("to", value(found.destination));
        add("hop", value(found.hop));
        add("account", value(found.origin_account));
        add("encoding", found.accept_encoding.map(|encoding| format!("{encoding:?}")));
        let flags = [("disabled", found.disabled), ("only", found.only), ("sampled", found.sampled)];
        for (flag, set) in flags.into_iter().chain([("ambiguous", found.ambiguous)]) {
            words.extend(set.then(|| flag.to_string()));
        }
        Some(words.join(" "))
    }

    #[track_caller]
    fn expect(headers: &str, want: &str) {
        assert_eq!(summarize(&block(headers)).as_deref(), Some(want), "{headers:?}");
    }

    #[track_caller]
    fn expect_none(headers: &str) {
        assert_eq!(summarize(&block(headers)), None, "{headers:?}");
    }

    #[test]
    fn destination_requires_exact_name() {
        for headers in
            ["Nats-Trace-Dest: t", "Nats-Trace-Dest:t", "Nats-Trace-Dest:  t \t", "X: y\r\nNats-Trace-Dest: t"]
        {
            expect(headers, "to=t");
        }
        expect("Nats-Trace-Dest: t:u", "to=t:u");
        expect(": x\r\na b: c\r\nNats-Trace-Dest: t", "to=t");
        expect("X: a\rNats-Trace-Dest: b\r\nNats-Trace-Dest: t", "to=t");
        for headers in [
            "nats-trace-dest: t",
            "Nats-Trace-Dest : t",
            "Nats-Trace-Dest:",
            "X: Nats-Trace-Dest: t",
            "X-Nats-Trace-Dest: t",
            "Nats-Trace-Only: true",
            "A: b",
        ] {
            expect_none(headers);
        }
    }

    #[test]
    fn first_value_wins() {
        expect("Nats-Trace-Dest: t\r\nNats-Trace-Dest: u", "to=t");
        expect("Nats-Trace-Dest:\r\nNats-Trace-Dest: u", "to=u");
        expect("Nats-Trace-Dest: trace disabled\r\nNats-Trace-Dest: t", "disabled");
        expect("Nats-Trace-Dest: t\r\nNats-Trace-Dest: trace disabled", "to=t");
        expect("Nats-Trace-Dest: t\r\nNats-Trace-Only: false\r\nNats-Trace-Only: true", "to=t");
        expect("Nats-Trace-Dest: t\r\nNats-Trace-Only: true\r\nNats-Trace-Only: false", "to=t only");
        expect("Nats-Trace-Dest: t\r\nAccept-Encoding: br\r\nAccept-Encoding: gzip", "to=t encoding=Identity");
    }

    #[test]
    fn trace_only_accepts_true_one_and_on() {
        for yes in ["true", "TRUE", "1", "On", "\ttrue "] {
            expect(&format!("Nats-Trace-Only: {yes}\r\nNats-Trace-Dest: t"), "to=t only");
        }
        for no in ["yes", "false", "", "true1"] {
            expect(&format!("Nats-Trace-Dest: t\r\nNats-Trace-Only:{no}"), "to=t");
        }
        expect("Nats-Trace-Dest: t\r\nnats-trace-only: true", "to=t");
    }

    #[test]
    fn disabled_marker_is_recognized() {
        expect("Nats-Trace-Dest: trace disabled", "disabled");
        expect("Nats-Trace-Dest:  trace disabled ", "disabled");
        expect("Nats-Trace-Dest: Trace Disabled", "to=Trace Disabled");
        expect("traceparent: 00-a-b-01\r\nNats-Trace-Dest: trace disabled", "disabled sampled");
    }

    #[test]
    fn traceparent_is_case_insensitive() {
        for headers in [
            "traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "TraceParent:00-a-b-0F",
            "TRACEPARENT:  00-a-b-03 ",
            "traceparent: ---01",
            "traceparent: 00-a-b-00\r\ntraceparent: 00-a-b-01",
            "traceparent: 00-a-b-01\r\ntraceparent: 00-a-b-00",
        ] {
            expect(headers, "sampled");
        }
        for headers in [
            "traceparent: 00-a-b-00",
            "traceparent: 00-a-b-fe",
            "traceparent: 00-a-b-1",
            "traceparent: 00-a-b-zz",
            "traceparent: 00-a-b-0x",
            "traceparent: 00-a-b-z1",
            "traceparent: 00-a-b-01-x",
            "traceparent: a-b-01",
            "traceparents: 00-a-b-01",
        ] {
            expect_none(headers);
        }
        expect("traceparent: 00-a-b-00\r\nNats-Trace-Dest: u", "to=u");
        expect("traceparent: 00-a-b-01\r\nNats-Trace-Only: true", "only sampled");
    }

    #[test]
    fn parses_hop_account_and_encoding() {
        expect("Nats-Trace-Dest: t\r\nNats-Trace-Hop: 1.2", "to=t hop=1.2");
        expect("Nats-Trace-Dest: t\r\nNats-Trace-Origin-Account: A", "to=t account=A");
        expect("Nats-Trace-Dest: t\r\nNats-Trace-Origin-Account:", "to=t");
        for (value, want) in [
            ("gzip", "Gzip"),
            ("GZIP;q=0", "Gzip"),
            ("br, gzip", "Gzip"),
            ("snappy", "Snappy"),
            ("gzip, s2", "Snappy"),
            ("identity", "Identity"),
        ] {
            expect(&format!("Nats-Trace-Dest: t\r\nAccept-Encoding: {value}"), &format!("to=t encoding={want}"));
        }
        expect("Nats-Trace-Dest: t\r\naccept-encoding: gzip", "to=t");
    }

    #[test]
    fn parsing_stops_at_malformed_line() {
        expect("garbage\r\nNats-Trace-Dest: t", "ambiguous");
        expect("X: a\nNats-Trace-Dest: t", "ambiguous");
        expect("X: a\nY: b\r\nNats-Trace-Dest: t\r\nNats-Trace-Only: true", "only ambiguous");
        expect_none("garbage\r\ntraceparent: 00-a-b-01");
        expect("Nats-Trace-Dest: t\r\ngarbage\r\nNats-Trace-Only: true", "to=t");
        expect("Nats-Trace-Dest: t\r\n\r\nNats-Trace-Only: true", "to=t");
        for bytes in [
            &b"NATS/1.0 200 OK\r\nNats-Trace-Dest: t\r\n\r\n"[..],
            b"NATS/1.1\r\nNats-Trace-Dest: t\r\n\r\n",
            b"nats/1.0\r\nNats-Trace-Dest: t\r\n\r\n",
            b"NATS/1.0\nNats-Trace-Dest: t\r\n\r\n",
            b"NATS/1.0\r\nNats-Trace-Dest: t",
            b"NATS/1.0\r\n\r\nNats-Trace-Dest: t\r\n\r\n",
        ] {
            assert_eq!(summarize(bytes).as_deref(), Some("ambiguous"));
            assert_eq!(summarize(&with_destinations_masked(bytes, bytes.len())), None);
        }
        assert_eq!(summarize(b""), None);
        assert_eq!(summarize(b"NATS/1.0\r\nNats-Trace-Dest: t\r\n").as_deref(), Some("to=t"));
        assert_eq!(summarize(b"NATS/1.0\r\nNats-Trace-Dest: t\r\nNats-Trace-Only: true").as_deref(), Some("to=t"));
    }

    fn set(block: &[u8], name: &str, value: &str) -> String {
        let mut out = b"old".to_vec();
        set_header(block, name.as_bytes(), value.as_bytes(), &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn set_header_appends() {
        assert_eq!(set(&block("A: 1"), "B", "2"), "NATS/1.0\r\nA: 1\r\nB: 2\r\n\r\n");
        assert_eq!(set(&block("B: 1\r\nA: 1\r\nB:x"), "B", "2"), "NATS/1.0\r\nA: 1\r\nB: 2\r\n\r\n");
        assert_eq!(set(b"", "B", "2"), "NATS/1.0\r\nB: 2\r\n\r\n");
        assert_eq!(set(b"NATS/1.0\r\n\r\n", "B", "2"), "NATS/1.0\r\nB: 2\r\n\r\n");
        assert_eq!(set(b"NATS/1.0 503\r\n\r\n", "B", "2"), "NATS/1.0 503\r\nB: 2\r\n\r\n");
        assert_eq!(set(b"NATS/1.0\r\nA: 1\r\n", "B", "2"), "NATS/1.0\r\nA: 1\r\nB: 2\r\n\r\n");
        assert_eq!(set(b"NATS/1.0\r\nA: 1", "B", "2"), "NATS/1.0\r\nA: 1\r\nB: 2\r\n\r\n");
        assert_eq!(set(&block("A: 1"), "B", "2\r\nC: 3"), "NATS/1.0\r\nA: 1\r\nB: 2%0D%0AC: 3\r\n\r\n");
        assert_eq!(
            set(&block("A: B: 1\r\nb: 1\r\nBB: 1"), "B", "2"),
            "NATS/1.0\r\nA: B: 1\r\nb: 1\r\nBB: 1\r\nB: 2\r\n\r\n"
        );
    }

    #[test]
    fn remove_header_removes_all_occurrences() {
        let mut out = Vec::new();
        assert!(remove_header(&block("B: 1\r\nA: 1\r\nB: 2"), b"B", &mut out));
        assert_eq!(out, block("A: 1"));
        assert!(!remove_header(&block("A: 1"), b"B", &mut out));
        assert_eq!(out, block("A: 1"));
        assert!(remove_header(&block("B: 1"), b"B", &mut out));
        assert_eq!(out, b"NATS/1.0\r\n\r\n");
        assert!(is_empty_block(&out) && !is_empty_block(&block("A: 1")) && !is_empty_block(b""));
    }

    proptest! {
        #[test]
        fn set_header_can_be_removed(name in "[A-Za-z-]{1,8}", value in "[a-z0-9]{1,8}", headers in "([A-Za-z-]{1,8}: [a-z]{0,5}\r\n){0,4}") {
            let before = format!("NATS/1.0\r\n{headers}\r\n");
            let (mut after, mut without) = (Vec::new(), Vec::new());
            set_header(before.as_bytes(), name.as_bytes(), value.as_bytes(), &mut after);
            let line = format!("\r\n{name}: {value}\r\n\r\n");
            prop_assert!(after.ends_with(line.as_bytes()));
            prop_assert!(remove_header(&after, name.as_bytes(), &mut without));
            let line = format!("\n{name}: ");
            let left = without.windows(line.len()).any(|part| part == line.as_bytes());
            prop_assert!(!left);
        }

        #[test]
        fn prefilter_agrees_with_full_parse(headers in "((Nats-Trace-Dest|Nats-Trace-Hop|traceparent|TRACEPARENT|tra|x|)(:|: |)(t|00-a-b-01|)(\r\n|\n|\r)){0,5}") {
            let bytes = format!("NATS/1.0\r\n{headers}\r\n").into_bytes();
            prop_assert_eq!(TraceHeaders::scan(&bytes), parse_checked(&bytes));
        }

        #[test]
        fn arbitrary_input_does_not_panic(tail in prop::collection::vec(any::<u8>(), 0..60), name in prop::collection::vec(any::<u8>(), 0..4)) {
            let bytes = [&b"NATS/1.0\r\nNats-Trace-Dest: t\r\n"[..], &tail].concat();
            let mut out = Vec::new();
            TraceHeaders::scan(&bytes);
            set_header(&tail, &name, &tail, &mut out);
            remove_header(&bytes, &name, &mut out);
        }
    }
}
