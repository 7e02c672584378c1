//! Parses a message whose line is known to begin like that of the previous one.
//!
//! From the subject on, `PUB`, `HPUB`, `RMSG` and `HMSG` have the same canonical form. Any other form is left to the
//! general parsers, which must agree with this one.

use std::ops::Range;

use crate::protocol::client::Limits;
use crate::protocol::scan::{find_separator, is_same};

/// Maximum number of digits in a size.
const DIGITS_MAX: usize = 9;

/// How the lines of a run begin.
pub(crate) struct LineStart<'a> {
    /// The verbs are `PUB` and `HPUB`, and not `RMSG` and `HMSG`.
    pub is_from_client: bool,
    /// The account's name, or nothing if the lines have none.
    pub account: &'a [u8],
    /// What all subjects begin with.
    pub stem: &'a [u8],
}

/// Where the first arguments of a line are in the input.
pub(crate) struct Arguments {
    has_headers: bool,
    first_at: usize,
    subject_at: usize,
}

/// Where the parts of a complete message are in the input.
pub(crate) struct RunFrame {
    pub subject: Range<usize>,
    /// It is empty if there is no reply subject.
    pub reply: Range<usize>,
    /// It is 0 if the verb is that of a message without headers.
    pub header_bytes: usize,
    pub body: Range<usize>,
    /// `[reply ]sizes\r\nbody\r\n`
    pub tail: Range<usize>,
    /// The length of the line's arguments.
    pub line_bytes: usize,
}

impl LineStart<'_> {
    /// Returns `None` unless the line at `at` begins in this way.
    #[inline(always)]
    pub(crate) fn find_arguments(&self, input: &[u8], at: usize) -> Option<Arguments> {
        let (has_headers, first_at) = match input.get(at..)? {
            [b'P', b'U', b'B', b' ', ..] if self.is_from_client => (false, at + 4),
            [b'H', b'P', b'U', b'B', b' ', ..] if self.is_from_client => (true, at + 5),
            [b'R', b'M', b'S', b'G', b' ', ..] if !self.is_from_client => (false, at + 5),
            [b'H', b'M', b'S', b'G', b' ', ..] if !self.is_from_client => (true, at + 5),
            _ => return None,
        };
        let mut subject_at = first_at;
        if !self.account.is_empty() {
            subject_at = skip(input, skip(input, first_at, self.account)?, b" ")?;
        }
        skip(input, subject_at, self.stem)?;
        Some(Arguments { has_headers, first_at, subject_at })
    }

    /// Parses the message at `at`. Returns `None` if it begins differently, or is incomplete, invalid or not canonical.
    #[inline(always)]
    pub(crate) fn parse(&self, input: &[u8], at: usize, limits: &Limits) -> Option<RunFrame> {
        let Arguments { has_headers, first_at, subject_at } = self.find_arguments(input, at)?;
        let subject_end = find_separator(input, subject_at + self.stem.len())?;
        let tail_at = skip(input, subject_end, b" ")?;
        let mut reply = tail_at..tail_at;
        let mut size_at = tail_at;
        // A reply subject that begins with a digit is taken for a size, and then fails to end the line.
        if !input.get(tail_at)?.is_ascii_digit() {
            reply.end = find_separator(input, tail_at).filter(|&end| end > tail_at)?;
            size_at = skip(input, reply.end, b" ")?;
        }
        let mut header_bytes = 0;
        if has_headers {
            let (bytes, end) = parse_size(input, size_at).filter(|&(bytes, _)| bytes > 0 && limits.headers)?;
            header_bytes = bytes;
            size_at = skip(input, end, b" ")?;
        }
        let (body_bytes, line_end) = parse_size(input, size_at)?;
        let body_at = skip(input, line_end, b"\r\n")?;
        let body = body_at..body_at + body_bytes;
        let tail = tail_at..skip(input, body.end, b"\r\n")?;
        let line_bytes = line_end - first_at;
        if header_bytes > body_bytes || body_bytes as u64 > limits.payload_max || line_bytes > limits.control_line_max {
            return None;
        }
        Some(RunFrame { subject: subject_at..subject_end, reply, header_bytes, body, tail, line_bytes })
    }
}

/// Returns the offset after `expected`, if the input has it at `at`.
#[inline(always)]
fn skip(input: &[u8], at: usize, expected: &[u8]) -> Option<usize> {
    let end = at + expected.len();
    is_same(input.get(at..end)?, expected).then_some(end)
}

/// Returns the number at `start`, and the offset after it.
#[inline(always)]
fn parse_size(input: &[u8], start: usize) -> Option<(usize, usize)> {
    let mut size = 0;
    let mut at = start;
    while let Some(digit) = input.get(at).filter(|byte| byte.is_ascii_digit()) {
        if at - start == DIGITS_MAX {
            return None;
        }
        size = size * 10 + usize::from(digit - b'0');
        at += 1;
    }
    (at > start).then_some((size, at))
}
