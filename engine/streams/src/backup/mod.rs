//! The messages of a backup archive: encoding, summaries and comparison.
//!
//! An entry is five varints (subject length, signed timestamp, sequence, header length, payload length), then subject,
//! headers and payload.

mod file_store;
mod sequences;
mod transfer;

use std::cmp::Ordering;
use std::collections::BTreeMap;

pub use file_store::{FileStoreReader, Malformed};
pub use sequences::Sequences;
pub use transfer::split_consumer;
pub(crate) use transfer::{propose_entries, push_entries};

use crate::api::SequenceRange;
use crate::encoding::binary::{push_varint, read_varint};
use crate::encoding::headers::find_header;
use crate::entry::SUBJECT_BYTES_MAX;
use crate::store::{Message, SEQUENCE_MAX};

/// `Nats-Stream-Source` has the stream, the sequence, the filters, the destinations and the subject, then the identity.
const FIELDS_BEFORE_IDENTITY: usize = 5;

pub(crate) fn push_entry(out: &mut Vec<u8>, message: &Message<'_>) {
    let Message { seq, time_ns, subject, headers, payload } = *message;
    push_varint(out, subject.len() as u64);
    push_varint(out, (time_ns << 1 ^ time_ns >> 63) as u64);
    [seq, headers.len() as u64, payload.len() as u64].into_iter().for_each(|number| push_varint(out, number));
    [subject, headers, payload].into_iter().for_each(|part| out.extend_from_slice(part));
}

/// Splits off the first entry. Returns `None` if it is incomplete.
fn parse_entry(mut rest: &[u8]) -> Option<(Message<'_>, &[u8])> {
    let subject = read_varint(&mut rest)? as usize;
    let time = read_varint(&mut rest)?;
    let (seq, headers, payload) =
        (read_varint(&mut rest)?, read_varint(&mut rest)? as usize, read_varint(&mut rest)? as usize);
    let time_ns = (time >> 1) as i64 ^ -((time & 1) as i64);
    let (subject, rest) = rest.split_at_checked(subject)?;
    let (headers, rest) = rest.split_at_checked(headers)?;
    let (payload, rest) = rest.split_at_checked(payload)?;
    Some((Message { seq, time_ns, subject, headers, payload }, rest))
}

/// The first entry if it is a complete message. The end marker has sequence 0.
pub(crate) fn next_message(entries: &[u8]) -> Option<(Message<'_>, &[u8])> {
    parse_entry(entries).filter(|(message, _)| message.seq > 0)
}

/// Iterates over the complete messages at the front of a buffer.
pub(crate) fn iter_messages(entries: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::successors(next_message(entries), |(_, rest)| next_message(rest)).map(|(message, _)| message)
}

/// Describes the complete messages at the front of a buffer. The selected ones are in `start..end`.
#[derive(Debug, Default)]
pub struct Summary {
    pub start: usize,
    pub end: usize,
    pub messages: u64,
    pub last_seq: u64,
    /// The sequence of an invalid message, or 0. Invalid means whitespace in the subject, a subject that is too long to
    /// store, or a sequence out of range or order.
    pub invalid_seq: u64,
    pub gaps: Vec<SequenceRange>,
    /// The last origin sequence in `Nats-Stream-Source` headers, by "NAME FILTER".
    pub sources: BTreeMap<String, u64>,
}

/// Summarizes the messages with a sequence above `after`.
pub fn summarize(entries: &[u8], after: u64) -> Summary {
    let (mut summary, mut rest) = (Summary { last_seq: after, ..Summary::default() }, entries);
    while let Some((message, following)) = next_message(rest) {
        rest = following;
        summary.end = entries.len() - rest.len();
        if !is_deliverable(&message) || (summary.messages > 0 && message.seq <= summary.last_seq) {
            summary.invalid_seq = message.seq;
        }
        if message.seq <= summary.last_seq {
            if summary.messages == 0 {
                summary.start = summary.end;
            }
            continue;
        }
        if message.seq - 1 > summary.last_seq {
            summary.gaps.push(SequenceRange { first: summary.last_seq + 1, last: message.seq - 1 });
        }
        (summary.messages, summary.last_seq) = (summary.messages + 1, message.seq);
        summary.sources.extend(source_of(message.headers));
    }
    summary
}

/// Loaded messages bypass the protocol parser, and their subjects later go into protocol lines.
pub(crate) fn is_deliverable(message: &Message<'_>) -> bool {
    message.seq <= SEQUENCE_MAX
        && message.subject.len() <= SUBJECT_BYTES_MAX
        && !message.subject.iter().any(|byte| b" \t\r\n".contains(byte))
}

/// "NAME FILTER" and the origin's sequence, from `Nats-Stream-Source`.
fn source_of(headers: &[u8]) -> Option<(String, u64)> {
    // The header ends with the original subject, which need not be UTF-8.
    let value = String::from_utf8_lossy(find_header(headers, "Nats-Stream-Source")?);
    let mut tokens = value.split(' ');
    let (name, seq) = (tokens.next()?, tokens.next()?.parse().ok()?);
    Some((format!("{name} {}", tokens.next().unwrap_or(">")), seq))
}

/// Copies the complete messages at the front of a buffer, without the origin's identity in `Nats-Stream-Source`.
pub fn drop_origin_identities(entries: &[u8]) -> Vec<u8> {
    let (mut out, mut rest, mut headers) = (Vec::with_capacity(entries.len()), entries, Vec::new());
    while let Some((message, following)) = next_message(rest) {
        headers.clear();
        for line in message.headers.split_inclusive(|&byte| byte == b'\n') {
            let mut spaces = line.iter().enumerate().filter(|(_, byte)| **byte == b' ');
            match line.starts_with(b"Nats-Stream-Source: ").then(|| spaces.nth(FIELDS_BEFORE_IDENTITY)).flatten() {
                Some((end, _)) => headers.extend(line.iter().take(end).chain(b"\r\n")),
                None => headers.extend_from_slice(line),
            }
        }
        push_entry(&mut out, &Message { headers: &headers, ..message });
        rest = following;
    }
    out
}

/// One side of a merge join.
#[derive(Debug, Default)]
pub struct JoinSide {
    /// Bytes of the input that were read.
    pub consumed: usize,
    /// The entries whose sequence the other side has too, in canonical encoding.
    pub matched: Vec<u8>,
}

/// Joins two buffers by sequence until one of them ends.
pub fn join(left: &[u8], right: &[u8]) -> [JoinSide; 2] {
    let ([mut ours, mut theirs], mut rests) = (<[JoinSide; 2]>::default(), (left, right));
    while let (Some((one, after_one)), Some((other, after_other))) = (next_message(rests.0), next_message(rests.1)) {
        match one.seq.cmp(&other.seq) {
            Ordering::Less => rests.0 = after_one,
            Ordering::Greater => rests.1 = after_other,
            Ordering::Equal => {
                push_entry(&mut ours.matched, &one);
                push_entry(&mut theirs.matched, &other);
                rests = (after_one, after_other);
            }
        }
    }
    (ours.consumed, theirs.consumed) = (left.len() - rests.0.len(), right.len() - rests.1.len());
    [ours, theirs]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_position_is_found_beside_a_subject_that_is_not_utf8() {
        let headers = b"NATS/1.0\r\nNats-Stream-Source: S 3 > > caf\xe9\r\n\r\n";
        assert_eq!(source_of(headers), Some(("S >".to_owned(), 3)));
    }

    #[test]
    fn only_the_origins_identity_is_dropped() {
        let entry = |source: &str| {
            let headers = format!("NATS/1.0\r\nA: 1 2 3 4 5 6\r\nNats-Stream-Source: {source}\r\nB: 2\r\n\r\n");
            let mut out = Vec::new();
            push_entry(
                &mut out,
                &Message { seq: 1, time_ns: 2, subject: b"a", headers: headers.as_bytes(), payload: b"x" },
            );
            out
        };
        for (before, after) in [("S 3 > > a id", "S 3 > > a"), ("S 3 > > a", "S 3 > > a"), ("S 3", "S 3")] {
            assert_eq!(drop_origin_identities(&entry(before)), entry(after));
        }
    }

    #[test]
    fn entries_round_trip() {
        let message =
            Message { seq: 300, time_ns: -5, subject: b"a.b", headers: b"NATS/1.0\r\n\r\n", payload: b"hello" };
        let mut archive = Vec::new();
        push_entry(&mut archive, &message);
        archive.push(0);
        assert_eq!(parse_entry(&archive), Some((message, &[0][..])));
        assert!((0..archive.len() - 1).all(|end| parse_entry(&archive[..end]).is_none()));
    }
}
