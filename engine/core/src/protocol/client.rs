//! Parser for the client protocol.
//!
//! `next_frame` takes a buffer that starts at a frame boundary. It is stateless, so the result does not depend on how
//! the input is chunked. For an incomplete frame it returns the minimum length needed.

/// A parsed frame that borrows from the input.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// `PUB` or `HPUB`.
    Publish(Publish<'a>),
    /// `SUB subject [queue] sid`.
    Subscribe {
        /// Subject, not validated.
        subject: &'a [u8],
        /// Optional queue group.
        queue: Option<&'a [u8]>,
        /// Subscription ID.
        sid: &'a [u8],
    },
    /// `UNSUB sid [max]`. A malformed `max` is treated as 0.
    Unsubscribe {
        /// Subscription ID.
        sid: &'a [u8],
        /// Auto-unsubscribe limit; 0 unsubscribes immediately.
        max: u64,
    },
    /// `PING`
    Ping,
    /// `PONG`
    Pong,
    /// `CONNECT json`
    Connect(&'a [u8]),
    /// `INFO json`
    Info(&'a [u8]),
    /// `+OK`
    Ok,
    /// `-ERR text`
    Err(&'a [u8]),
}

/// A published message.
#[derive(Debug, PartialEq, Eq)]
pub struct Publish<'a> {
    /// Subject, not validated.
    pub subject: &'a [u8],
    /// Reply subject, empty when there is none.
    pub reply: &'a [u8],
    /// Header bytes at the start of `body`; `None` for `PUB`.
    pub header_bytes: Option<usize>,
    /// The size arguments exactly as sent (`"3"`, or `"12 15"` with headers).
    pub sizes: &'a [u8],
    /// Header block and payload, without the final CRLF.
    pub body: &'a [u8],
    /// The frame after the subject (`[reply ]sizes\r\nbody\r\n`), if it is in canonical form and can be forwarded
    /// verbatim.
    pub tail: Option<&'a [u8]>,
}

/// A fatal protocol error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParseError {
    /// Unknown verb, or a payload that is not followed by CRLF.
    UnknownOperation,
    /// The control line exceeds its limit.
    ControlLine,
    /// The declared payload size exceeds the limit.
    Payload(u64),
    /// Malformed arguments. The connection is closed without `-ERR`.
    Arguments,
    /// `HPUB` without negotiated header support. The connection is closed without `-ERR`.
    Headers,
}

/// The result of `next_frame`, in the client and the server protocols.
#[derive(Debug, PartialEq, Eq)]
pub enum Parsed<F> {
    /// A complete frame and its length in bytes.
    Frame(F, usize),
    /// The buffer must hold at least this many bytes before parsing can continue.
    Incomplete(usize),
    /// The input is invalid and the connection must be closed.
    Error(ParseError),
}

/// Per-connection parser limits.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum length of a control line's arguments.
    pub control_line_max: usize,
    /// Maximum length of the argument of CONNECT; 0 uses `control_line_max`.
    pub connect_line_max: usize,
    /// Maximum size of headers plus payload; `u64::MAX` means unlimited.
    pub payload_max: u64,
    /// Whether `HPUB` is allowed.
    pub headers: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Pub,
    Hpub,
    Sub,
    Unsub,
    Ping,
    Pong,
    Connect,
    Info,
    Ok,
    Err,
}

/// A row of a verb table. The flag is true if whitespace must follow the verb; other verbs ignore the rest of the line.
pub(super) type VerbRow<V> = (&'static [u8], V, bool);

const CONNECT: &[u8] = b"CONNECT";

const VERBS: [VerbRow<Verb>; 10] = [
    (b"PUB", Verb::Pub, true),
    (b"HPUB", Verb::Hpub, true),
    (b"SUB", Verb::Sub, true),
    (b"UNSUB", Verb::Unsub, true),
    (b"PING", Verb::Ping, false),
    (b"PONG", Verb::Pong, false),
    (CONNECT, Verb::Connect, true),
    (b"INFO", Verb::Info, true),
    (b"+OK", Verb::Ok, false),
    (b"-ERR", Verb::Err, true),
];

enum VerbMatch<V> {
    Verb(V, usize),
    Prefix,
    Unknown,
}

#[inline]
pub(super) fn is_blank(b: u8) -> bool {
    b == b' ' || b == b'\t'
}

/// Parses the verb at the start of `input` and finds the offset of its arguments.
#[inline]
fn parse_verb<V: Copy>(input: &[u8], verbs: &[VerbRow<V>]) -> VerbMatch<V> {
    let mut prefix = false;
    for &(name, verb, blank_needed) in verbs {
        let shared = input.len().min(name.len());
        if !input[..shared].eq_ignore_ascii_case(&name[..shared]) {
            continue;
        }
        if shared < name.len() {
            prefix = true;
            continue;
        }
        return match input.get(name.len()) {
            _ if !blank_needed => VerbMatch::Verb(verb, name.len()),
            Some(&b) if is_blank(b) => VerbMatch::Verb(verb, name.len() + 1),
            Some(_) => VerbMatch::Unknown,
            None => VerbMatch::Prefix,
        };
    }
    if prefix {
        VerbMatch::Prefix
    } else {
        VerbMatch::Unknown
    }
}

/// Splits a control line into arguments. Returns `None` if there are more than `N`.
#[inline]
pub(super) fn split_args<const N: usize>(line: &[u8]) -> Option<([&[u8]; N], usize)> {
    let mut args: [&[u8]; N] = [&[]; N];
    let mut count = 0;
    let mut at = 0;
    while at < line.len() {
        if is_blank(line[at]) {
            at += 1;
            continue;
        }
        let start = at;
        while at < line.len() && !is_blank(line[at]) {
            at += 1;
        }
        *args.get_mut(count)? = &line[start..at];
        count += 1;
    }
    Some((args, count))
}

/// Parses an unsigned number of one to nine digits.
#[inline]
pub(super) fn parse_number(text: &[u8]) -> Option<u64> {
    if text.is_empty() || text.len() > 9 {
        return None;
    }
    let mut value = 0u64;
    for &b in text {
        let digit = b.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value * 10 + u64::from(digit);
    }
    Some(value)
}

/// A complete control line.
pub(super) struct ControlLine<'a, V> {
    pub verb: V,
    /// The arguments, without leading whitespace and the line end.
    pub line: &'a [u8],
    /// The offset after the line end.
    pub after: usize,
}

/// Parses the control line at the start of `input`. `Err` is the result for a line that is incomplete or invalid.
#[inline(always)]
pub(super) fn parse_control_line<'a, V: Copy, F>(
    input: &'a [u8],
    verbs: &[VerbRow<V>],
    limits: &Limits,
) -> Result<ControlLine<'a, V>, Parsed<F>> {
    let (verb, args_at) = match parse_verb(input, verbs) {
        VerbMatch::Verb(verb, at) => (verb, at),
        VerbMatch::Prefix => return Err(Parsed::Incomplete(input.len() + 1)),
        VerbMatch::Unknown => return Err(Parsed::Error(ParseError::UnknownOperation)),
    };
    let (name, rest) = input.split_at(args_at);
    let is_connect = || name.get(..CONNECT.len()).is_some_and(|name| name.eq_ignore_ascii_case(CONNECT));
    let line_max =
        if limits.connect_line_max > 0 && is_connect() { limits.connect_line_max } else { limits.control_line_max };
    let Some(newline) = memchr::memchr(b'\n', rest) else {
        let blanks = rest.iter().take_while(|&&b| is_blank(b)).count();
        // Allow one extra byte for the CR. Leading whitespace is limited separately.
        if rest.len() - blanks > line_max + 1 || blanks > limits.control_line_max {
            return Err(Parsed::Error(ParseError::ControlLine));
        }
        return Err(Parsed::Incomplete(input.len() + 1));
    };
    let mut line = &rest[..newline];
    if let [head @ .., b'\r'] = line {
        line = head;
    }
    let blanks = line.iter().take_while(|&&b| is_blank(b)).count();
    line = &line[blanks..];
    // Apply the same limits as for a partial line, so that chunking does not affect the result.
    if line.len() > line_max || blanks > limits.control_line_max {
        return Err(Parsed::Error(ParseError::ControlLine));
    }
    Ok(ControlLine { verb, line, after: args_at + newline + 1 })
}

/// Parses the frame at the start of `input`.
#[inline(always)]
pub fn next_frame<'a>(input: &'a [u8], limits: &Limits) -> Parsed<Frame<'a>> {
    if let Some(canonical) = parse_canonical_publish(input, limits) {
        return canonical;
    }
    let ControlLine { verb, line, after } = match parse_control_line(input, &VERBS, limits) {
        Ok(found) => found,
        Err(outcome) => return outcome,
    };
    // Client libraries and nats-server's routes split at a CR, and would read other arguments than this server.
    if matches!(verb, Verb::Pub | Verb::Hpub | Verb::Sub) && memchr::memchr(b'\r', line).is_some() {
        return Parsed::Error(ParseError::Arguments);
    }
    let frame = match verb {
        Verb::Pub => return parse_publish::<3>(input, line, after, false, limits),
        Verb::Hpub => return parse_publish::<4>(input, line, after, true, limits),
        Verb::Sub => match split_args::<3>(line) {
            Some(([subject, sid, _], 2)) => Frame::Subscribe { subject, queue: None, sid },
            Some(([subject, queue, sid], 3)) => Frame::Subscribe { subject, queue: Some(queue), sid },
            _ => return Parsed::Error(ParseError::Arguments),
        },
        Verb::Unsub => match split_args::<2>(line) {
            Some(([sid, _], 1)) => Frame::Unsubscribe { sid, max: 0 },
            Some(([sid, max], 2)) => Frame::Unsubscribe { sid, max: parse_number(max).unwrap_or(0) },
            Some((_, 0)) => return Parsed::Error(ParseError::UnknownOperation),
            _ => return Parsed::Error(ParseError::Arguments),
        },
        Verb::Ping => Frame::Ping,
        Verb::Pong => Frame::Pong,
        Verb::Connect => Frame::Connect(line),
        Verb::Info => Frame::Info(line),
        Verb::Ok => Frame::Ok,
        Verb::Err => Frame::Err(line),
    };
    Parsed::Frame(frame, after)
}

/// A complete message without headers, in canonical form.
pub(super) struct CanonicalMessage<'a> {
    /// The arguments before the size, without the trailing space.
    pub args: &'a [u8],
    pub args_at: usize,
    pub sizes: &'a [u8],
    pub sizes_at: usize,
    pub body: &'a [u8],
    pub end: usize,
}

/// Fast path: parses a canonical message in one pass, starting at `args_at`. Returns `None` to fall back to the general
/// parser. Both must produce the same frame.
#[inline(always)]
pub(super) fn parse_canonical<'a>(input: &'a [u8], args_at: usize, limits: &Limits) -> Option<CanonicalMessage<'a>> {
    let rest = input.get(args_at..)?;
    let newline = memchr::memchr2(b'\r', b'\n', rest)? + 1;
    let line = rest.get(..=newline)?.strip_suffix(b"\r\n")?;
    if line.len() > limits.control_line_max {
        return None;
    }
    let mut total = 0usize;
    let mut scale = 1usize;
    let mut at = line.len();
    while let Some(digit) = line.get(at.wrapping_sub(1)).map(|b| b.wrapping_sub(b'0')).filter(|digit| *digit <= 9) {
        total = total.checked_add(scale.checked_mul(usize::from(digit))?)?;
        scale = scale.saturating_mul(10);
        at -= 1;
    }
    let digits = line.len() - at;
    let args = line.get(..at)?.strip_suffix(b" ")?;
    if digits == 0 || digits > 9 || total as u64 > limits.payload_max {
        return None;
    }
    let body_at = args_at + newline + 1;
    let body = input.get(body_at..body_at + total)?;
    let end = body_at + total + 2;
    if input.get(body_at + total..end)? != b"\r\n" {
        return None;
    }
    Some(CanonicalMessage { args, args_at, sizes: line.get(at..)?, sizes_at: args_at + at, body, end })
}

/// Fast path for a complete `PUB` in canonical form.
#[inline]
fn parse_canonical_publish<'a>(input: &'a [u8], limits: &Limits) -> Option<Parsed<Frame<'a>>> {
    input.strip_prefix(b"PUB ")?;
    let canonical = parse_canonical(input, 4, limits)?;
    let (subject, reply) = match memchr::memchr2(b' ', b'\t', canonical.args) {
        None => (canonical.args, &b""[..]),
        Some(gap) => (canonical.args.get(..gap)?, canonical.args.get(gap..)?.strip_prefix(b" ")?),
    };
    let has_reply = subject.len() < canonical.args.len();
    if subject.is_empty() || (has_reply && (reply.is_empty() || memchr::memchr2(b' ', b'\t', reply).is_some())) {
        return None;
    }
    let tail_at = if has_reply { canonical.args_at + subject.len() + 1 } else { canonical.sizes_at };
    let tail = input.get(tail_at..canonical.end)?;
    Some(Parsed::Frame(
        Frame::Publish(Publish {
            subject,
            reply,
            header_bytes: None,
            sizes: canonical.sizes,
            body: canonical.body,
            tail: Some(tail),
        }),
        canonical.end,
    ))
}

#[inline]
fn parse_publish<'a, const N: usize>(
    input: &'a [u8],
    line: &'a [u8],
    body_at: usize,
    headers: bool,
    limits: &Limits,
) -> Parsed<Frame<'a>> {
    let Some((args, count)) = split_args::<N>(line) else { return Parsed::Error(ParseError::Arguments) };
    if count + 1 < N || count < 2 {
        return Parsed::Error(ParseError::Arguments);
    }
    let subject = args[0];
    let reply: &[u8] = if count == N { args[1] } else { &[] };
    let total_text = args[count - 1];
    let Some(total) = parse_number(total_text) else { return Parsed::Error(ParseError::Arguments) };
    if headers && !limits.headers {
        return Parsed::Error(ParseError::Headers);
    }
    let (sizes_start, header_bytes) = if headers {
        let text = args[count - 2];
        let Some(bytes) = parse_number(text) else { return Parsed::Error(ParseError::Arguments) };
        if bytes > total {
            return Parsed::Error(ParseError::Arguments);
        }
        (text, Some(bytes as usize))
    } else {
        (total_text, None)
    };
    if total > limits.payload_max {
        return Parsed::Error(ParseError::Payload(total));
    }
    let body_end = body_at + total as usize;
    let frame_end = body_end + 2;
    if input.len() < frame_end {
        // Report a bad terminator as soon as its first byte arrives.
        if input.len() > body_end && input[body_end] != b'\r' {
            return Parsed::Error(ParseError::UnknownOperation);
        }
        return Parsed::Incomplete(frame_end);
    }
    if input[body_end] != b'\r' || input[body_end + 1] != b'\n' {
        return Parsed::Error(ParseError::UnknownOperation);
    }
    let base = input.as_ptr() as usize;
    let offset = |part: &[u8]| part.as_ptr() as usize - base;
    let sizes_at = offset(sizes_start);
    let sizes_end = offset(total_text) + total_text.len();
    let sizes = &input[sizes_at..sizes_end];
    // Canonical form has single spaces between arguments and CRLF directly after the sizes, so the tail can be
    // forwarded verbatim.
    let tail_at = if reply.is_empty() { sizes_at } else { offset(reply) };
    let gaps = usize::from(!reply.is_empty());
    let canonical = input[sizes_end..body_at] == *b"\r\n"
        && sizes_end - tail_at == reply.len() + gaps + sizes.len()
        && (!headers || sizes.len() == sizes_start.len() + 1 + total_text.len())
        && (reply.is_empty() || input[tail_at + reply.len()] == b' ')
        && (!headers || input[sizes_at + sizes_start.len()] == b' ');
    Parsed::Frame(
        Frame::Publish(Publish {
            subject,
            reply,
            header_bytes,
            sizes,
            body: &input[body_at..body_end],
            tail: canonical.then(|| &input[tail_at..frame_end]),
        }),
        frame_end,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { control_line_max: 64, connect_line_max: 0, payload_max: 1000, headers: true };

    fn parse(input: &[u8]) -> Parsed<Frame<'_>> {
        next_frame(input, &LIMITS)
    }

    #[test]
    fn publish_preserves_sizes_and_tail() {
        let Parsed::Frame(Frame::Publish(p), used) = parse(b"PUB a.b 00003\r\nxyz\r\nPING\r\n") else { panic!() };
        assert_eq!((p.subject, p.reply, p.sizes, p.body), (&b"a.b"[..], &b""[..], &b"00003"[..], &b"xyz"[..]));
        assert_eq!(p.tail, Some(&b"00003\r\nxyz\r\n"[..]));
        assert_eq!(used, 20);
        let Parsed::Frame(Frame::Publish(p), _) = parse(b"pub a  r\t3 \nxyz\r\n") else { panic!() };
        assert_eq!((p.reply, p.body, p.tail), (&b"r"[..], &b"xyz"[..], None));
        let Parsed::Frame(Frame::Publish(p), _) = parse(b"PUB a 3 \nxyz\r\n") else { panic!() };
        assert_eq!((p.body, p.tail), (&b"xyz"[..], None));
        let Parsed::Frame(Frame::Publish(p), _) = parse(b"HPUB a r 2 3\r\nxyz\r\n") else { panic!() };
        assert_eq!((p.header_bytes, p.tail), (Some(2), Some(&b"r 2 3\r\nxyz\r\n"[..])));
    }

    #[test]
    fn fast_path_matches_general_parser() {
        for text in [
            "PUB a 3\r\nxyz\r\n",
            "PUB a.b r 003\r\nxyz\r\n",
            "PUB a  3\r\nxyz\r\n",
            "PUB  a 3\r\nxyz\r\n",
            "PUB a\t3\r\nxyz\r\n",
            "PUB a 3 \r\nxyz\r\n",
            "PUB a 3\nxyz\r\n",
            "PUB 3\r\nxyz\r\n",
            "PUB a r s 3\r\nxyz\r\n",
            "PUB a r\t3\r\nxyz\r\n",
            "PUB a\tr 3\r\nxyz\r\n",
            "PUB a 3\r\nxyzw\r\n",
            "PUB a 3\r\nxy",
            "PUB a 1001\r\n",
            "PUB a 0000000003\r\nxyz\r\n",
            "PUB a x3\r\nxyz\r\n",
            "PUB a 99999999999999999999999\r\n",
            "PUB \r\n",
            "PUB a\rb 3\r\nxyz\r\n",
            "PUB a 3\r\r\nxyz\r\n",
            "PUB a 0\r\n\r\n",
        ] {
            // A lowercase verb bypasses the fast path.
            let lower = text.replacen("PUB", "pub", 1);
            assert_eq!(parse(text.as_bytes()), parse(lower.as_bytes()), "{text:?}");
        }
    }

    #[test]
    fn errors_are_classified() {
        assert_eq!(parse(b"XYZ"), Parsed::Error(ParseError::UnknownOperation));
        assert_eq!(parse(b"\r\n"), Parsed::Error(ParseError::UnknownOperation));
        assert_eq!(parse(b" PING\r\n"), Parsed::Error(ParseError::UnknownOperation));
        assert_eq!(parse(b"PUB foo\r\n"), Parsed::Error(ParseError::Arguments));
        assert_eq!(parse(b"PUB foo -1\r\n"), Parsed::Error(ParseError::Arguments));
        assert_eq!(parse(b"PUB foo 1234567890\r\n"), Parsed::Error(ParseError::Arguments));
        assert_eq!(parse(b"PUB foo 1001\r\n"), Parsed::Error(ParseError::Payload(1001)));
        assert_eq!(parse(b"PUB foo 1\r\nxyz"), Parsed::Error(ParseError::UnknownOperation));
        assert_eq!(parse(b"HPUB foo 5 4\r\n"), Parsed::Error(ParseError::Arguments));
        assert_eq!(parse(&[b"PUB ".as_slice(), &[b'a'; 70]].concat()), Parsed::Error(ParseError::ControlLine));
        assert_eq!(parse(b"UNSUB\r\n"), Parsed::Error(ParseError::UnknownOperation));
        assert_eq!(parse(b"UNSUB \r\n"), Parsed::Error(ParseError::UnknownOperation));
    }

    #[test]
    fn incomplete_frames_report_needed_length() {
        assert_eq!(parse(b""), Parsed::Incomplete(1));
        assert_eq!(parse(b"P"), Parsed::Incomplete(2));
        assert_eq!(parse(b"PUB a 3\r\nx"), Parsed::Incomplete(14));
        assert_eq!(parse(b"SUB a"), Parsed::Incomplete(6));
    }

    #[test]
    fn leading_whitespace_limit_ignores_chunking() {
        let line = [b"SUB ".as_slice(), &[b' '; 65], b"a 1\r\n"].concat();
        assert_eq!(parse(&line), Parsed::Error(ParseError::ControlLine));
        assert_eq!(parse(&line[..69]), Parsed::Error(ParseError::ControlLine));
        assert_eq!(parse(&line[..68]), Parsed::Incomplete(69));
        assert!(matches!(parse(&line[1..]), Parsed::Error(ParseError::UnknownOperation)));
        let line = [b"SUB ".as_slice(), &[b' '; 64], b"a 1\r\n"].concat();
        assert!(matches!(parse(&line), Parsed::Frame(Frame::Subscribe { .. }, _)));
    }

    #[test]
    fn verbs_ignore_case_and_ping_ignores_arguments() {
        assert_eq!(parse(b"pInGxyz\r\n"), Parsed::Frame(Frame::Ping, 9));
        assert_eq!(
            parse(b"sub a q 1\n"),
            Parsed::Frame(Frame::Subscribe { subject: b"a", queue: Some(b"q"), sid: b"1" }, 10)
        );
        assert_eq!(parse(b"UNSUB 1 x\r\n"), Parsed::Frame(Frame::Unsubscribe { sid: b"1", max: 0 }, 11));
    }
}
