//! Parsing of `Nats-*` publish headers, and header block encoding.

use std::borrow::Cow;

use natsfleet_core::protocol::line_text;

use crate::encoding::times::SECOND_NS;
use crate::formats::{Format, Rule};

/// The headers that affect how a stream stores a message.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PublishHeaders<'a> {
    pub(crate) msg_id: Option<&'a [u8]>,
    pub(crate) expected_stream: Option<&'a [u8]>,
    pub(crate) expected_last_seq: Option<u64>,
    pub(crate) expected_last_subject_seq: Option<u64>,
    pub(crate) expected_subject: Option<&'a [u8]>,
    pub(crate) expected_last_msg_id: Option<&'a [u8]>,
    pub(crate) rollup: Option<&'a [u8]>,
    pub(crate) ttl: Option<&'a [u8]>,
    /// `Nats-Incr`: the counter increment.
    pub(crate) increment: Option<&'a [u8]>,
    pub(crate) schedules: bool,
    pub(crate) sourced: bool,
    /// Atomic batch ID.
    pub(crate) batch: Option<&'a [u8]>,
    pub(crate) batch_seq: Option<u64>,
    pub(crate) batch_commit: Option<&'a [u8]>,
    pub(crate) api_level: Option<&'a [u8]>,
}

impl<'a> PublishHeaders<'a> {
    /// Reads the header block of a stored message. Empty values are kept, and malformed numbers are ignored.
    #[inline]
    pub(crate) fn parse(headers: &'a [u8]) -> Self {
        Self::parse_as(headers, Format::V1)
    }

    /// Reads the header block of a publish. From format 2 on, an empty value counts as absent, and a malformed expected
    /// sequence matches none.
    #[inline]
    pub(crate) fn parse_as(headers: &'a [u8], format: Format) -> Self {
        if headers.is_empty() {
            return Self::default();
        }
        Self::parse_fields(headers, format.has(Rule::STRICT_HEADERS))
    }

    fn parse_fields(headers: &'a [u8], is_strict: bool) -> Self {
        let mut parsed = Self::default();
        for (name, value) in fields(headers) {
            let Some(name) = name.strip_prefix(b"Nats-") else { continue };
            let number = || if is_strict { parse_digits(value) } else { std::str::from_utf8(value).ok()?.parse().ok() };
            let expected = || number().or(is_strict.then_some(u64::MAX));
            match name {
                name if is_strict && value.is_empty() && !matches!(name, b"Batch-Commit" | b"Schedule-Time-Zone") => {}
                b"Msg-Id" => set_once(&mut parsed.msg_id, Some(value).filter(|id| !id.is_empty())),
                b"Expected-Stream" => set_once(&mut parsed.expected_stream, Some(value)),
                b"Expected-Last-Sequence" => set_once(&mut parsed.expected_last_seq, expected()),
                b"Expected-Last-Subject-Sequence" => set_once(&mut parsed.expected_last_subject_seq, expected()),
                b"Expected-Last-Subject-Sequence-Subject" => set_once(&mut parsed.expected_subject, Some(value)),
                b"Expected-Last-Msg-Id" => set_once(&mut parsed.expected_last_msg_id, Some(value)),
                b"Rollup" => set_once(&mut parsed.rollup, Some(value).filter(|value| !value.is_empty())),
                b"TTL" => set_once(&mut parsed.ttl, Some(value).filter(|value| !value.is_empty())),
                b"Incr" => set_once(&mut parsed.increment, Some(value)),
                b"Stream-Source" => parsed.sourced = true,
                b"Batch-Id" => set_once(&mut parsed.batch, Some(value)),
                b"Batch-Sequence" => set_once(&mut parsed.batch_seq, number()),
                b"Batch-Commit" => set_once(&mut parsed.batch_commit, Some(value)),
                b"Required-Api-Level" => set_once(&mut parsed.api_level, Some(value)),
                name => parsed.schedules |= name.starts_with(b"Schedule"),
            }
        }
        parsed
    }
}

/// Parses a decimal number without a sign.
pub(crate) fn parse_digits(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok().filter(|text| !text.starts_with('+'))?.parse().ok()
}

/// Takes the first token and its dot from `rest`, if the token is a decimal number.
#[inline]
pub(crate) fn take_number(rest: &mut &[u8]) -> Option<u64> {
    // A number of so many digits cannot overflow.
    const SAFE_DIGITS_MAX: usize = 19;
    let mut number: u64 = 0;
    let mut digits = 0;
    while let Some(digit @ b'0'..=b'9') = rest.get(digits) {
        number = number.wrapping_mul(10).wrapping_add(u64::from(digit - b'0'));
        digits += 1;
    }
    let (token, after) = rest.split_at(digits);
    *rest = if after.is_empty() { after } else { after.strip_prefix(b".")? };
    match digits {
        1..=SAFE_DIGITS_MAX => Some(number),
        _ => parse_digits(token),
    }
}

/// Returns the block without the status on its first line, or `None` if it has none.
#[inline]
pub(crate) fn without_status(headers: &[u8]) -> Option<Vec<u8>> {
    let status = headers.strip_prefix(b"NATS/1.0").filter(|rest| !rest.starts_with(b"\r"))?;
    let rest = status.get(memchr::memchr(b'\r', status)?..)?;
    Some(if rest == b"\r\n\r\n" { Vec::new() } else { [b"NATS/1.0", rest].concat() })
}

/// Returns the block without the header `name`. It is empty if no other header is left.
pub(crate) fn without_header(headers: &[u8], name: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    if fields(headers).any(|(other, _)| other != name) {
        push_without(&mut out, headers, |other| other == name, |_| {});
    }
    out
}

/// Renames `Nats-Rollup: all`, as in a dead letter. Its publisher had the right to empty one stream, and not the others
/// that the message is copied to.
#[inline]
pub(crate) fn disable_full_rollup(headers: &[u8]) -> Cow<'_, [u8]> {
    let is_full_rollup = |line: &[u8]| {
        line.strip_prefix(b"Nats-Rollup:").is_some_and(|value| value.trim_ascii().eq_ignore_ascii_case(b"all"))
    };
    let lines = headers.split_inclusive(|&byte| byte == b'\n');
    if !lines.clone().any(is_full_rollup) {
        return Cow::Borrowed(headers);
    }
    let mut out = Vec::new();
    for line in lines {
        if is_full_rollup(line) {
            push_line(&mut out, "Natsfleet-Original-Rollup", b"all");
        } else {
            out.extend_from_slice(line);
        }
    }
    Cow::Owned(out)
}

fn set_once<T>(slot: &mut Option<T>, value: Option<T>) {
    if slot.is_none() {
        *slot = value;
    }
}

/// Names and values of a header block, without its first line.
pub(crate) fn fields(headers: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut rest = headers.get(memchr::memchr(b'\n', headers).map_or(headers.len(), |end| end + 1)..).unwrap_or(&[]);
    std::iter::from_fn(move || loop {
        let end = memchr::memchr(b'\n', rest)?;
        let (line, after) = rest.split_at_checked(end + 1)?;
        rest = after;
        let line = line.trim_ascii_end();
        if let Some(colon) = memchr::memchr(b':', line) {
            let (name, value) = line.split_at_checked(colon)?;
            return Some((name, value.get(1..)?.trim_ascii()));
        }
    })
}

/// Returns the value of the first header called `name`.
pub(crate) fn find_header<'a>(headers: &'a [u8], name: &str) -> Option<&'a [u8]> {
    fields(headers).find_map(|(other, value)| (other == name.as_bytes()).then_some(value))
}

/// Returns the value of the first header called `name`, if it is a number.
pub(crate) fn find_number(headers: &[u8], name: &str) -> Option<u64> {
    std::str::from_utf8(find_header(headers, name)?).ok()?.parse().ok()
}

/// Writes a header block, with extra lines appended by `more`.
pub(crate) fn push_with(out: &mut Vec<u8>, headers: &[u8], more: impl FnOnce(&mut Vec<u8>)) {
    match headers.strip_suffix(b"\r\n") {
        Some(unterminated) => out.extend_from_slice(unterminated),
        None => out.extend_from_slice(b"NATS/1.0\r\n"),
    }
    more(out);
    out.extend_from_slice(b"\r\n");
}

/// Like `push_with`, but omits the headers for which `drop` is true.
pub(crate) fn push_without(
    out: &mut Vec<u8>,
    headers: &[u8],
    drop: impl Fn(&[u8]) -> bool,
    more: impl FnOnce(&mut Vec<u8>),
) {
    out.extend_from_slice(b"NATS/1.0\r\n");
    for (name, value) in fields(headers).filter(|(name, _)| !drop(name)) {
        copy_line(out, &String::from_utf8_lossy(name), value);
    }
    more(out);
    out.extend_from_slice(b"\r\n");
}

/// Writes a header line with a numeric value.
pub(crate) fn push_number(out: &mut Vec<u8>, name: &str, number: u64) {
    copy_line(out, name, itoa::Buffer::new().format(number).as_bytes());
}

/// Writes one line of a header block. No value can end the line.
pub(crate) fn push_line(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    line_text::push_line(out, &[name.as_bytes(), b": ", value]);
}

/// Writes the first line of a status message, such as `404 No Messages`.
pub(crate) fn push_status_line(out: &mut Vec<u8>, status: &str) {
    line_text::push_line(out, &[b"NATS/1.0 ", status.as_bytes()]);
}

/// Writes a number, or a header that a message already has. Applying an entry does this, so the bytes must stay those
/// that earlier releases write.
pub(crate) fn copy_line(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    for part in [name.as_bytes(), b": ", value, b"\r\n"] {
        out.extend_from_slice(part);
    }
}

/// A per-message TTL.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ttl {
    /// The stream's `max_age` applies.
    #[default]
    StreamDefault,
    /// Never expires, regardless of `max_age`.
    Never,
    /// Expires after this many nanoseconds.
    After(i64),
}

/// Parses `Nats-TTL`: whole seconds, a duration of at least one second, or `never`. Returns `None` if invalid.
pub(crate) fn parse_ttl(ttl: &[u8]) -> Option<Ttl> {
    let text = std::str::from_utf8(ttl).ok()?;
    if text == "never" {
        return Some(Ttl::Never);
    }
    let ns = match text.parse::<i64>() {
        Ok(seconds) => seconds.checked_mul(SECOND_NS)?,
        Err(_) => crate::encoding::times::parse_duration(text)?,
    };
    match ns {
        0 => Some(Ttl::StreamDefault),
        SECOND_NS.. => Some(Ttl::After(ns)),
        _ => None,
    }
}

/// Like `parse_ttl`. From format 2 on, `never` may be in any case, a duration is truncated to seconds, and zero is invalid.
pub(crate) fn parse_ttl_as(ttl: &[u8], format: Format) -> Option<Ttl> {
    if !format.has(Rule::WHOLE_SECOND_TTLS) {
        return parse_ttl(ttl);
    }
    if ttl.eq_ignore_ascii_case(b"never") {
        return Some(Ttl::Never);
    }
    let seconds = match parse_digits(ttl) {
        Some(seconds) => i64::try_from(seconds).ok()?,
        None => crate::encoding::times::parse_duration(std::str::from_utf8(ttl).ok()?)? / SECOND_NS,
    };
    (seconds > 0).then(|| Ttl::After(seconds.saturating_mul(SECOND_NS)))
}

/// Returns false only if a header block has no `Nats-TTL`. This is much cheaper than parsing the block.
#[inline]
pub(crate) fn may_have_ttl(headers: &[u8]) -> bool {
    !headers.is_empty() && memchr::memchr_iter(b'L', headers).any(|at| headers[..at].ends_with(b"Nats-TT"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_publish_headers() {
        let headers =
            b"NATS/1.0\r\nA: b\r\nNats-Msg-Id:  x 1 \r\nNats-Expected-Last-Sequence: 7\r\nNats-Rollup: sub\r\n\r\n";
        let parsed = PublishHeaders::parse(headers);
        assert_eq!((parsed.msg_id, parsed.expected_last_seq), (Some(&b"x 1"[..]), Some(7)));
        assert_eq!((parsed.rollup, parsed.ttl, parsed.schedules), (Some(&b"sub"[..]), None, false));
        assert_eq!(PublishHeaders::parse(b""), PublishHeaders::default());
        assert!(PublishHeaders::parse(b"NATS/1.0\r\nNats-Schedule-Target: x\r\n\r\n").schedules);
    }

    #[test]
    fn parses_ttl_values() {
        for (text, want) in [
            ("5", Some(Ttl::After(5 * SECOND_NS))),
            ("1m30s", Some(Ttl::After(90 * SECOND_NS))),
            ("never", Some(Ttl::Never)),
            ("0", Some(Ttl::StreamDefault)),
            ("500ms", None),
            ("-1", None),
            ("x", None),
        ] {
            assert_eq!(parse_ttl(text.as_bytes()), want, "{text}");
        }
    }
}
