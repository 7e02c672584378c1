//! Reads the reply subject and the headers of a delivery from the origin.

use crate::encoding::headers::{
    disable_full_rollup, find_header, find_number, push_line, push_number, push_with, take_number,
};

/// How often a message has entered an account or domain since it was first sourced. Absent for 0.
const HOPS: &str = "Natsfleet-Source-Hops";
/// Validation cannot see a cycle that leaves the account or domain, so its messages end after this many hops.
const HOPS_MAX: u64 = 8;

/// Metadata from the reply subject of a delivery.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DeliveryMetadata<'a> {
    pub(super) seq: u64,
    pub(super) consumer_seq: u64,
    pub(super) time_ns: i64,
    pub(super) pending: u64,
    pub(super) subject: &'a [u8],
}

pub(super) fn parse_delivery_metadata(reply: &[u8]) -> Option<DeliveryMetadata<'_>> {
    // The numbers follow the names of the stream and the consumer. The long format has a domain and an account before those.
    let rest = skip_two_tokens(reply.strip_prefix(b"$JS.ACK.")?)?;
    parse_numbers_and_subject(rest).or_else(|| parse_numbers_and_subject(skip_two_tokens(rest)?))
}

fn skip_two_tokens(text: &[u8]) -> Option<&[u8]> {
    text.splitn(3, |&byte| byte == b'.').nth(2)
}

/// Parses `<deliveries>.<seq>.<consumer seq>.<time>.<pending>@<subject>`.
fn parse_numbers_and_subject(text: &[u8]) -> Option<DeliveryMetadata<'_>> {
    let end = memchr::memchr(b'@', text)?;
    let mut numbers = &text[..end];
    take_number(&mut numbers)?;
    let seq = take_number(&mut numbers)?;
    let consumer_seq = take_number(&mut numbers)?;
    let time_ns = take_number(&mut numbers)? as i64;
    let pending = take_number(&mut numbers)?;
    numbers.is_empty().then_some(DeliveryMetadata { seq, consumer_seq, time_ns, pending, subject: &text[end + 1..] })
}

/// Returns `None` for a message that was never sourced, whose publisher may have set the header.
fn count_hops(headers: &[u8]) -> Option<u64> {
    find_header(headers, "Nats-Stream-Source")?;
    Some(find_number(headers, HOPS).unwrap_or(0))
}

/// Returns whether the result of `copy_headers` belongs to a message that is going round a cycle.
pub(super) fn exceeds_hop_limit(headers: &[u8]) -> bool {
    count_hops(headers).is_some_and(|hops| hops > HOPS_MAX)
}

/// Copies headers, except those that only applied to the origin. `source`, if given, replaces any `Nats-Stream-Source`.
pub(super) fn copy_headers(out: &mut Vec<u8>, headers: &[u8], source: Option<&str>, is_external: bool) {
    const VERSION: &[u8] = b"NATS/1.0\r\n";
    let is_stale = |line: &[u8]| {
        line.starts_with(b"Nats-Expected-")
            || line.starts_with(b"Nats-Batch-")
            || (source.is_some() && line.starts_with(b"Nats-Stream-Source:"))
            || (source.is_some() && line.strip_prefix(HOPS.as_bytes()).is_some_and(|rest| rest.starts_with(b":")))
    };
    out.clear();
    if headers.is_empty() {
        if let Some(source) = source {
            push_with(out, b"", |lines| push_line(lines, "Nats-Stream-Source", source.as_bytes()));
        }
        return;
    }
    // A mirror has no messages but its origin's, so it follows every rollup.
    let disabled = source.map(|_| disable_full_rollup(headers));
    let headers = disabled.as_deref().unwrap_or(headers);
    let lines = headers.strip_suffix(b"\r\n").unwrap_or(VERSION).split_inclusive(|&byte| byte == b'\n');
    if source.is_none() && !lines.clone().any(is_stale) {
        return out.extend_from_slice(headers);
    }
    lines.filter(|line| !is_stale(line)).for_each(|line| out.extend_from_slice(line));
    if !out.ends_with(b"\n") {
        out.extend_from_slice(b"\r\n");
    }
    if let Some(source) = source {
        push_line(out, "Nats-Stream-Source", source.as_bytes());
        if let Some(hops @ 1..) = count_hops(headers).map(|hops| hops.saturating_add(is_external.into())) {
            push_number(out, HOPS, hops);
        }
    }
    match out == VERSION {
        true => out.clear(),
        false => out.extend_from_slice(b"\r\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_both_reply_subject_formats() {
        let want = DeliveryMetadata { seq: 7, consumer_seq: 9, time_ns: 5, pending: 3, subject: b"a.b.1.2.3.4.5" };
        for prefix in ["$JS.ACK.S.c.1", "$JS.ACK.12.34.1", "$JS.ACK._.szMpdrwD.S.c.1", "$JS.ACK._.szMpdrwD.12.34.1"] {
            let reply = format!("{prefix}.7.9.5.3@a.b.1.2.3.4.5");
            assert_eq!(parse_delivery_metadata(reply.as_bytes()).as_ref(), Some(&want), "{reply}");
        }
        for reply in [
            "$JS.FC.S.c.1234",
            "$JS.ACK.S.c.1.7.9.5.3",
            "$JS.ACK.S.c.1..9.5.3@a",
            "$JS.ACK.S.c.1.18446744073709551616.9.5.3@a",
        ] {
            assert_eq!(parse_delivery_metadata(reply.as_bytes()), None, "{reply}");
        }
    }
}
