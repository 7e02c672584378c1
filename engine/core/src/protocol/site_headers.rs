//! Removes the headers with which an enrolled site could act beyond its own subjects.
//!
//! Names are compared without regard to case, and [malformed lines](super::strict_headers) are removed too.

use crate::protocol::header_fields;
use crate::protocol::publisher_header::{is_stamp, SITE_CLAIM};
use crate::protocol::strict_headers::{push_well_formed, LINE_END};
use crate::protocol::trace_headers::{is_empty_block, with_trace_disabled, TraceHeaders};

/// The starts of the names that are removed.
const REMOVED: [&[u8]; 7] = [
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
    // A nats-server delivers a retained message under the topic that this names.
    b"Nmqtt-RTopic",
];
/// Exceptions that give no rights. They confine a request, end cycles of sources, and mark the stale answer to a direct get.
const KEPT: [&[u8]; 3] = [b"Natsfleet-Confined", b"Natsfleet-Source-Hops", b"Natsfleet-Stale"];
const CLAIM_BYTES_MAX: usize = 1024;
const STREAM_SOURCE: &[u8] = b"Nats-Stream-Source";
const ROLLUP: &[u8] = b"Nats-Rollup";
const STALLED: &[u8] = b"Nats-Consumer-Stalled";
const TRACE_PARENT: &[u8] = b"traceparent";

/// Returns the block with which a site's message is published. It is empty if no header remains, and has at most
/// `bytes_max` bytes if `block` has. `is_stream_output` says that the message may come from one of the site's streams.
pub(crate) fn sanitize(block: &[u8], is_stream_output: bool, bytes_max: usize) -> Vec<u8> {
    let mut kept = retain(block, |name, value| is_allowed(name, value, is_stream_output));
    if kept.len() < block.len() {
        kept = with_claim(&kept, block).filter(|claimed| claimed.len() <= bytes_max).unwrap_or(kept);
    }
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

/// Returns the sanitized block with the stamp of the `original` as a claim, if that has one in the form of a stamp.
fn with_claim(kept: &[u8], original: &[u8]) -> Option<Vec<u8>> {
    let (_, stamp) = header_fields(original).find(|(name, _)| is_stamp(name))?;
    if !stamp.starts_with(b"account=") || stamp.len() > CLAIM_BYTES_MAX || !stamp.iter().all(u8::is_ascii_graphic) {
        return None;
    }
    let lines = kept.strip_suffix(LINE_END).unwrap_or(b"NATS/1.0\r\n");
    Some([lines, SITE_CLAIM.as_bytes(), b": ", stamp, LINE_END, LINE_END].concat())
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
    if block.is_empty() {
        return Vec::new();
    }
    let mut kept = Vec::with_capacity(block.len());
    push_well_formed(block, keeps, &mut kept);
    kept.extend_from_slice(LINE_END);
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

    #[test]
    fn stamp_becomes_a_claim_that_the_site_cannot_add_to() {
        let block = b"NATS/1.0\r\nNatsfleet-Site-Claim: x\r\nNatsfleet-Publisher: account=A&user=u\r\n\r\n";
        assert_eq!(sanitize(block, true, 1000), b"NATS/1.0\r\nNatsfleet-Site-Claim: account=A&user=u\r\n\r\n");
        assert_eq!(sanitize(block, true, 20), b"");
        assert_eq!(sanitize(b"NATS/1.0\r\nNatsfleet-Publisher: account=A b\r\n\r\n", true, 1000), b"");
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
