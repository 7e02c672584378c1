//! Removes the headers with which an enrolled site could act beyond its own subjects.
//!
//! Servers and client libraries disagree about malformed header blocks. Names are therefore compared without regard to
//! case, and every line that some parser could read as another header, or as part of the previous one, is removed too.

use crate::protocol::header_fields;
use crate::protocol::trace_headers::{is_empty_block, with_trace_disabled, TraceHeaders};

const VERSION: &[u8] = b"NATS/1.0";
const LINE_END: &[u8] = b"\r\n";

/// The starts of the names that are removed.
const REMOVED: [&[u8]; 8] = [
    // A trace publishes its events to a subject that the header names.
    b"Nats-Trace-",
    // An MQTT client responds to the topic that this names.
    b"Nmqtt-Response",
    // These identify a requester and what it may read.
    b"Nats-Request-Info",
    b"Natsfleet-",
    // With these, a stream stores, copies, purges or reveals the messages of another subject.
    b"Nats-Schedule",
    b"Nats-Expected-Last-Subject-Sequence-Subject",
    // These describe the stored copy of an MQTT message, which does not leave the site.
    b"Nmqtt-Stored",
    b"Nmqtt-RTopic",
];
/// Exceptions that give no rights. They end cycles of sources, and mark the stale answer to a direct get.
const KEPT: [&[u8]; 2] = [b"Natsfleet-Source-Hops", b"Natsfleet-Stale"];
const STREAM_SOURCE: &[u8] = b"Nats-Stream-Source";
const ROLLUP: &[u8] = b"Nats-Rollup";
const STALLED: &[u8] = b"Nats-Consumer-Stalled";
const TRACE_PARENT: &[u8] = b"traceparent";

/// Returns the block with which a site's message is published. It is empty if no header remains, and has at most
/// `bytes_max` bytes if `block` has. `is_stream_output` says that the message may come from one of the site's streams.
pub(crate) fn sanitize(block: &[u8], is_stream_output: bool, bytes_max: usize) -> Vec<u8> {
    let kept = retain(block, |name, value| is_allowed(name, value, is_stream_output));
    if is_stream_output || TraceHeaders::scan(&kept).is_none() {
        return kept;
    }
    // Another server would trace a sampled `traceparent` to the account's destination.
    Some(with_trace_disabled(&kept))
        .filter(|disabled| disabled.len() <= bytes_max)
        .unwrap_or_else(|| retain(&kept, |name, _| !name.eq_ignore_ascii_case(TRACE_PARENT)))
}

/// Returns the subjects in a sanitized block to which sources and client libraries send a flow control response.
pub(crate) fn stalled_subjects(block: &[u8]) -> impl Iterator<Item = &[u8]> {
    header_fields(block).filter(|(name, _)| name.eq_ignore_ascii_case(STALLED)).map(|(_, value)| value)
}

fn is_allowed(name: &[u8], value: &[u8], is_stream_output: bool) -> bool {
    let starts_with = |start: &&[u8]| name.get(..start.len()).is_some_and(|part| part.eq_ignore_ascii_case(start));
    if name.eq_ignore_ascii_case(ROLLUP) {
        // `all` would purge a stream that the site shares with others.
        value.eq_ignore_ascii_case(b"sub")
    } else if name.eq_ignore_ascii_case(STREAM_SOURCE) {
        is_stream_output
    } else {
        KEPT.contains(&name) || !REMOVED.iter().any(starts_with)
    }
}

/// Returns the status line and the well-formed headers that pass `keeps`, or nothing if the block itself is malformed.
fn retain(block: &[u8], keeps: impl Fn(&[u8], &[u8]) -> bool) -> Vec<u8> {
    let Some(content) = block.strip_suffix(LINE_END).filter(|content| content.ends_with(LINE_END)) else {
        return Vec::new();
    };
    let mut start = 0;
    let mut lines = memchr::memmem::find_iter(content, LINE_END)
        .map(|end| content.get(std::mem::replace(&mut start, end + LINE_END.len())..end).unwrap_or(&[]));
    let is_single = |line: &&[u8]| memchr::memchr2(b'\r', b'\n', line).is_none();
    let is_status = |line: &&[u8]| line.strip_prefix(VERSION).is_some_and(|rest| matches!(rest, [] | [b' ', ..]));
    let Some(status) = lines.next().filter(is_single).filter(is_status) else { return Vec::new() };
    let is_kept = |line: &&[u8]| {
        let Some((name, rest)) = memchr::memchr(b':', line).and_then(|colon| line.split_at_checked(colon)) else {
            return false;
        };
        let is_trimmed = [name.first(), name.last()].iter().all(|end| end.is_some_and(u8::is_ascii_graphic));
        is_trimmed && keeps(name, rest.get(1..).unwrap_or(&[]).trim_ascii())
    };
    let mut kept = Vec::with_capacity(block.len());
    for line in std::iter::once(status).chain(lines.filter(is_single).filter(is_kept)).chain([&[][..]]) {
        kept.extend_from_slice(line);
        kept.extend_from_slice(LINE_END);
    }
    if is_empty_block(&kept) {
        kept.clear();
    }
    kept
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::requester_header::find_requester;

    #[test]
    fn sampled_message_without_room_for_another_header_loses_its_traceparent() {
        let block = b"NATS/1.0\r\ntraceparent: 00-a-b-01\r\nA: b\r\n\r\n";
        assert_eq!(sanitize(block, false, block.len()), b"NATS/1.0\r\nA: b\r\n\r\n");
        assert!(TraceHeaders::scan(&sanitize(block, false, 1000)).is_some_and(|found| found.disabled));
    }

    proptest! {
        #[test]
        fn no_parser_finds_a_removed_header(
            middle in "(Nats-Trace-Dest: t|Natsfleet-Requester: x|traceparent: 00-a-b-01|A: b| |\r|\n|\r\n|\r\n){0,12}",
        ) {
            let block = format!("NATS/1.0{middle}\r\n\r\n").into_bytes();
            let kept = sanitize(&block, false, block.len());
            prop_assert!(kept.len() <= block.len() && find_requester(&kept).is_none());
            prop_assert!(TraceHeaders::scan(&kept).is_none_or(|found| found.disabled));
            let mut lines = kept.split(|byte| LINE_END.contains(byte)).map(<[u8]>::trim_ascii);
            prop_assert!(!lines.any(|line| line.starts_with(b"Nats-Trace-Dest: t") && !line.ends_with(b"disabled")));
        }
    }
}
