//! Parser for the route, gateway, leafnode and role link protocols.
//!
//! Like the client parser, it is stateless. The leading arguments of a line depend on the connection's `Dialect`.

pub use super::client::Parsed;
use super::client::{is_blank, parse_control_line, parse_number, split_args, ControlLine, Limits, ParseError, VerbRow};
use super::line_text::LineText;
use super::scan::find_separator;

/// The protocol variant of a connection, which determines the arguments that precede the subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// Lines carry the account, preceded by the origin cluster when sent on behalf of a leafnode.
    Route,
    /// Like `Route`, but the connection is pinned to one account, so lines omit it.
    PinnedRoute,
    /// Lines start with the subject; the connection is bound to one account.
    Leaf,
    /// Lines carry the account and never an origin cluster.
    Gateway,
    /// Like `Gateway`, but lines on behalf of a leafnode have an origin, as on a route.
    GatewayWithOrigins,
    /// Lines carry the account.
    RoleLink,
}

/// A parsed frame that borrows from the input.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// `RS+ account subject [queue weight]`, `LS+ origin account subject [queue weight]`, or from a leafnode `LS+
    /// subject [queue weight]`.
    Subscribe {
        /// Origin cluster of leafnode interest (`_` if unclustered); empty for other interest.
        origin: &'a [u8],
        /// Account name; empty if the dialect omits it.
        account: &'a [u8],
        /// Subject, not validated.
        subject: &'a [u8],
        /// Queue group and its member count on the remote server.
        queue: Option<(&'a [u8], u32)>,
    },
    /// `RS- account subject [queue]`, `LS- origin account subject [queue]`, or from a leafnode `LS- subject [queue]`.
    Unsubscribe {
        /// As in `Subscribe`.
        origin: &'a [u8],
        /// As in `Subscribe`.
        account: &'a [u8],
        /// Subject, not validated.
        subject: &'a [u8],
        /// Queue group.
        queue: Option<&'a [u8]>,
    },
    /// `RMSG`, `LMSG` or `HMSG`
    Message(RoutedMessage<'a>),
    /// `PING`
    Ping,
    /// `PONG`
    Pong,
    /// `INFO json`
    Info(&'a [u8]),
    /// `-ERR text`
    Err(&'a [u8]),
    /// `CONNECT json`
    Connect(&'a [u8]),
    /// `A+ account` or `A- account`
    Account {
        /// Account name.
        account: &'a [u8],
        /// True for `A+`.
        interested: bool,
    },
    /// `CTL arguments` on a role link, or between routers that have agreed on it.
    Control(&'a [u8]),
    /// A frame with no effect on this connection, such as `+OK`.
    Ignored,
}

/// A message received from another server.
#[derive(Debug, PartialEq, Eq)]
pub struct RoutedMessage<'a> {
    /// Cluster of the originating leafnode, or empty.
    pub origin: &'a [u8],
    /// Account name; empty if the dialect omits it.
    pub account: &'a [u8],
    /// Subject, not validated.
    pub subject: &'a [u8],
    /// Reply subject, empty when there is none.
    pub reply: &'a [u8],
    /// Whitespace-separated queue groups that this server should deliver to.
    pub queues: &'a [u8],
    /// Header length at the start of `body`; `None` if the line has no header size.
    pub header_bytes: Option<usize>,
    /// The size arguments as sent.
    pub sizes: &'a [u8],
    /// Header block and payload.
    pub body: &'a [u8],
    /// `[reply ]sizes\r\nbody\r\n`, if the input contains it in exactly that form.
    pub tail: Option<&'a [u8]>,
    /// The arguments contain a CR, which client libraries take for a separator or for the end of the line.
    pub has_carriage_return: bool,
}

impl RoutedMessage<'_> {
    /// Calls `action` with a copy of the message that has `headers` as its header block, or none if that is empty.
    pub(crate) fn with_headers<T>(&self, headers: &[u8], action: impl FnOnce(&RoutedMessage<'_>) -> T) -> T {
        let body = [headers, self.body.get(self.header_bytes.unwrap_or(0)..).unwrap_or(&[])].concat();
        let header_bytes = Some(headers.len()).filter(|&bytes| bytes > 0);
        let sizes = header_bytes.map_or_else(|| body.len().to_string(), |bytes| format!("{bytes} {}", body.len()));
        action(&RoutedMessage { header_bytes, sizes: sizes.as_bytes(), body: &body, tail: None, ..*self })
    }

    /// Calls `action` with a copy of the message whose subject and reply subject are escaped.
    #[cold]
    pub(crate) fn with_escaped_subjects<T>(&self, action: impl FnOnce(RoutedMessage<'_>) -> T) -> T {
        let (subject, reply) = (LineText::escaped(self.subject), LineText::escaped(self.reply));
        let (subject, reply) = (subject.as_bytes(), reply.as_bytes());
        action(RoutedMessage { subject, reply, tail: None, has_carriage_return: false, ..*self })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Message,
    HeaderMessage,
    LeafMessage,
    Subscribe,
    Unsubscribe,
    LeafSubscribe,
    LeafUnsubscribe,
    Ping,
    Pong,
    Info,
    Connect,
    Err,
    AccountSubscribe,
    AccountUnsubscribe,
    Control,
    Ignored,
}

const VERBS: [VerbRow<Verb>; 16] = [
    (b"RMSG", Verb::Message, true),
    (b"HMSG", Verb::HeaderMessage, true),
    (b"CTL", Verb::Control, true),
    (b"RS+", Verb::Subscribe, true),
    (b"RS-", Verb::Unsubscribe, true),
    (b"LMSG", Verb::LeafMessage, true),
    (b"LS+", Verb::LeafSubscribe, true),
    (b"LS-", Verb::LeafUnsubscribe, true),
    (b"PING", Verb::Ping, false),
    (b"PONG", Verb::Pong, false),
    (b"INFO", Verb::Info, true),
    (b"CONNECT", Verb::Connect, true),
    (b"+OK", Verb::Ignored, false),
    (b"-ERR", Verb::Err, true),
    (b"A+", Verb::AccountSubscribe, true),
    (b"A-", Verb::AccountUnsubscribe, true),
];

/// Parses the frame at the start of `input`.
#[inline(always)]
pub fn next_frame<'a>(input: &'a [u8], limits: &Limits, dialect: Dialect) -> Parsed<Frame<'a>> {
    match parse_canonical_message(input, limits, dialect) {
        Some((message, used)) => Parsed::Frame(Frame::Message(message), used),
        None => parse_any_frame(input, limits, dialect),
    }
}

fn parse_any_frame<'a>(input: &'a [u8], limits: &Limits, dialect: Dialect) -> Parsed<Frame<'a>> {
    let ControlLine { verb, line, after } = match parse_control_line(input, &VERBS, limits) {
        Ok(found) => found,
        Err(outcome) => return outcome,
    };
    let has_origins = matches!(dialect, Dialect::Route | Dialect::PinnedRoute | Dialect::GatewayWithOrigins);
    let is_gateway = matches!(dialect, Dialect::Gateway | Dialect::GatewayWithOrigins);
    let has_account = is_gateway || matches!(dialect, Dialect::Route | Dialect::RoleLink);
    let leading = |for_leafnode: bool| LeadingArgs { origin: has_origins && for_leafnode, account: has_account };
    let frame = match verb {
        Verb::LeafMessage | Verb::LeafSubscribe | Verb::LeafUnsubscribe if dialect == Dialect::Gateway => {
            return Parsed::Error(ParseError::UnknownOperation);
        }
        Verb::Message => return parse_message(input, (line, after), (leading(false), false), limits),
        Verb::HeaderMessage => return parse_message(input, (line, after), (leading(false), true), limits),
        Verb::LeafMessage => return parse_message(input, (line, after), (leading(true), has_origins), limits),
        Verb::Subscribe => parse_subscribe(line, leading(false)),
        Verb::Unsubscribe => parse_unsubscribe(line, leading(false)),
        Verb::LeafSubscribe => parse_subscribe(line, leading(true)),
        Verb::LeafUnsubscribe => parse_unsubscribe(line, leading(true)),
        Verb::Connect => Some(Frame::Connect(line)),
        Verb::Ping => Some(Frame::Ping),
        Verb::Pong => Some(Frame::Pong),
        Verb::Info => Some(Frame::Info(line)),
        Verb::Err => Some(Frame::Err(line)),
        Verb::AccountSubscribe | Verb::AccountUnsubscribe if !is_gateway => Some(Frame::Ignored),
        Verb::AccountSubscribe => parse_account_interest(line, true),
        Verb::AccountUnsubscribe => parse_account_interest(line, false),
        Verb::Control => Some(Frame::Control(line)),
        Verb::Ignored => Some(Frame::Ignored),
    };
    frame.map_or(Parsed::Error(ParseError::Arguments), |frame| Parsed::Frame(frame, after))
}

/// The optional arguments that precede the subject.
#[derive(Clone, Copy)]
struct LeadingArgs {
    origin: bool,
    account: bool,
}

impl LeadingArgs {
    /// Returns the origin, the account (each empty if absent) and the rest of the line.
    fn parse(self, line: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
        let (origin, line) = if self.origin { split_first_arg(line)? } else { (&[][..], line) };
        let (account, line) = if self.account { split_first_arg(line)? } else { (&[][..], line) };
        Some((origin, account, line))
    }
}

fn parse_subscribe(line: &[u8], leading: LeadingArgs) -> Option<Frame<'_>> {
    let (origin, account, rest) = leading.parse(line)?;
    match split_args::<3>(rest)? {
        ([subject, ..], 1) => Some(Frame::Subscribe { origin, account, subject, queue: None }),
        ([subject, queue, weight], 3) => {
            // An advertised queue group has at least one member.
            let weight = (parse_number(weight)? as u32).max(1);
            Some(Frame::Subscribe { origin, account, subject, queue: Some((queue, weight)) })
        }
        _ => None,
    }
}

fn parse_unsubscribe(line: &[u8], leading: LeadingArgs) -> Option<Frame<'_>> {
    let (origin, account, rest) = leading.parse(line)?;
    match split_args::<2>(rest)? {
        ([subject, _], 1) => Some(Frame::Unsubscribe { origin, account, subject, queue: None }),
        ([subject, queue], 2) => Some(Frame::Unsubscribe { origin, account, subject, queue: Some(queue) }),
        _ => None,
    }
}

fn parse_account_interest(line: &[u8], interested: bool) -> Option<Frame<'_>> {
    match split_args::<1>(line)? {
        ([account], 1) => Some(Frame::Account { account, interested }),
        _ => None,
    }
}

/// Returns the first argument and the remaining ones. The line must not start with whitespace.
fn split_first_arg(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = memchr::memchr2(b' ', b'\t', line).unwrap_or(line.len());
    let (arg, rest) = line.split_at_checked(end).filter(|(arg, _)| !arg.is_empty())?;
    let blanks = rest.iter().take_while(|&&b| is_blank(b)).count();
    Some((arg, rest.get(blanks..)?))
}

fn trim_end(line: &[u8]) -> &[u8] {
    let blanks = line.iter().rev().take_while(|&&b| is_blank(b)).count();
    line.get(..line.len() - blanks).unwrap_or(&[])
}

/// Splits a line before its last argument.
fn split_last_arg(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let line = trim_end(line);
    let start = line.iter().rposition(|&b| is_blank(b)).map_or(0, |gap| gap + 1);
    let (before, arg) = line.split_at_checked(start)?;
    (!arg.is_empty()).then_some((trim_end(before), arg))
}

/// Parses the reply subject and queue groups that appear between the subject and the sizes.
fn parse_reply_and_queues(middle: &[u8]) -> Option<(&[u8], &[u8])> {
    if middle.is_empty() {
        return Some((&[], &[]));
    }
    let (arg, rest) = split_first_arg(middle)?;
    match (arg, rest.is_empty()) {
        (reply, true) => Some((reply, &[])),
        (b"|", false) => Some((&[], rest)),
        (b"+", false) => split_first_arg(rest).filter(|(_, queues)| !queues.is_empty()),
        _ => None,
    }
}

/// Reads the arguments of a line that has one space between them.
struct CanonicalArgs<'a> {
    input: &'a [u8],
    /// The offset of the next argument, or of the LF once the line has ended.
    at: usize,
    has_ended: bool,
}

impl<'a> CanonicalArgs<'a> {
    /// Returns `None` after the last argument, or if the line is incomplete or has another form.
    #[inline(always)]
    fn take(&mut self) -> Option<&'a [u8]> {
        let rest = self.input.get(self.at..).filter(|_| !self.has_ended)?;
        let (argument, after) = rest.split_at_checked(find_separator(rest, 0)?)?;
        match after.first()? {
            b' ' => {}
            b'\r' => self.has_ended = true,
            _ => return None,
        }
        self.at += argument.len() + 1;
        Some(argument).filter(|argument| !argument.is_empty())
    }
}

/// Fast path for a complete, canonical `RMSG` or `HMSG` without queue groups. Returns the message and the size of its frame,
/// or `None` to fall back to the general parser. Both must produce the same frame.
#[inline(always)]
fn parse_canonical_message<'a>(
    input: &'a [u8],
    limits: &Limits,
    dialect: Dialect,
) -> Option<(RoutedMessage<'a>, usize)> {
    let has_headers = match input.first_chunk()? {
        b"RMSG " => false,
        b"HMSG " => true,
        _ => return None,
    };
    let mut args = CanonicalArgs { input, at: b"RMSG ".len(), has_ended: false };
    let account = match dialect {
        Dialect::Route | Dialect::Gateway | Dialect::GatewayWithOrigins | Dialect::RoleLink => args.take()?,
        Dialect::PinnedRoute => &[],
        Dialect::Leaf => return None,
    };
    let subject = args.take()?;
    let tail_at = args.at;
    let mut first_size = args.take()?;
    let mut last_size = if has_headers { args.take()? } else { first_size };
    let mut reply: &[u8] = &[];
    let mut sizes_at = tail_at;
    if !args.has_ended {
        reply = first_size;
        sizes_at += reply.len() + 1;
        let further = args.take()?;
        first_size = if has_headers { last_size } else { further };
        last_size = further;
    }
    if !args.has_ended || *input.get(args.at)? != b'\n' || args.at > limits.control_line_max {
        return None;
    }
    let total = parse_number(last_size).filter(|&total| total <= limits.payload_max)? as usize;
    let header_bytes = if has_headers { Some(parse_number(first_size)? as usize) } else { None };
    let body_at = args.at + 1;
    let end = body_at + total + 2;
    let (body, terminator) = input.get(body_at..end)?.split_last_chunk()?;
    if terminator != b"\r\n" || header_bytes.is_some_and(|bytes| bytes > total) {
        return None;
    }
    let message = RoutedMessage {
        origin: &[],
        account,
        subject,
        reply,
        queues: &[],
        header_bytes,
        sizes: input.get(sizes_at..args.at - 1)?,
        body,
        tail: input.get(tail_at..end),
        has_carriage_return: false,
    };
    Some((message, end))
}

fn parse_message<'a>(
    input: &'a [u8],
    (line, body_at): (&'a [u8], usize),
    (leading, headers): (LeadingArgs, bool),
    limits: &Limits,
) -> Parsed<Frame<'a>> {
    let parsed = || {
        let (origin, account, rest) = leading.parse(line)?;
        let (subject, rest) = split_first_arg(rest)?;
        let (before, total_text) = split_last_arg(rest)?;
        let total = parse_number(total_text)?;
        let (middle, header_text) = if headers { split_last_arg(before)? } else { (before, total_text) };
        let header_bytes = if headers { Some(parse_number(header_text)? as usize) } else { None };
        let (reply, queues) = parse_reply_and_queues(middle)?;
        (header_bytes.unwrap_or(0) as u64 <= total).then_some((
            (origin, account, subject),
            reply,
            queues,
            header_bytes,
            header_text,
            total_text,
            total,
        ))
    };
    let Some(((origin, account, subject), reply, queues, header_bytes, header_text, total_text, total)) = parsed()
    else {
        return Parsed::Error(ParseError::Arguments);
    };
    if total > limits.payload_max {
        return Parsed::Error(ParseError::Payload(total));
    }
    let body_end = body_at + total as usize;
    let frame_end = body_end + 2;
    let Some(body) = input.get(body_at..body_end) else { return Parsed::Incomplete(frame_end) };
    match input.get(body_end..frame_end) {
        Some(b"\r\n") => {}
        Some(_) => return Parsed::Error(ParseError::UnknownOperation),
        // Report a bad terminator as soon as its first byte arrives.
        None if input.get(body_end).is_some_and(|&b| b != b'\r') => return Parsed::Error(ParseError::UnknownOperation),
        None => return Parsed::Incomplete(frame_end),
    }
    let base = input.as_ptr() as usize;
    let offset = |part: &[u8]| part.as_ptr() as usize - base;
    let sizes_at = offset(header_text);
    let sizes_end = offset(total_text) + total_text.len();
    let sizes = input.get(sizes_at..sizes_end).unwrap_or(&[]);
    let one_gap = |from: usize, to: usize| from + 1 == to && input.get(from) == Some(&b' ');
    let canonical = input.get(sizes_end..body_at) == Some(b"\r\n")
        && (!headers || one_gap(sizes_at + header_text.len(), offset(total_text)));
    let tail_at = match (reply.is_empty(), queues.is_empty()) {
        (true, _) => Some(sizes_at),
        (false, true) => Some(offset(reply)).filter(|at| one_gap(at + reply.len(), sizes_at)),
        (false, false) => None,
    };
    let tail = tail_at.filter(|_| canonical).and_then(|at| input.get(at..frame_end));
    let has_carriage_return = memchr::memchr(b'\r', line).is_some();
    let message =
        RoutedMessage { origin, account, subject, reply, queues, header_bytes, sizes, body, tail, has_carriage_return };
    Parsed::Frame(Frame::Message(message), frame_end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const LIMITS: Limits = Limits { control_line_max: 4096, connect_line_max: 0, payload_max: 1 << 20, headers: true };

    fn next(input: &[u8]) -> Parsed<Frame<'_>> {
        next_frame(input, &LIMITS, Dialect::Route)
    }

    fn frame(input: &[u8]) -> Frame<'_> {
        match next(input) {
            Parsed::Frame(frame, used) if used == input.len() => frame,
            other => panic!("{other:?}"),
        }
    }

    /// Parses a message and formats its reply, queue groups, header length, body and tail.
    fn summarize_message(input: &str) -> String {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).replace("\r\n", "~");
        match frame(input.as_bytes()) {
            Frame::Message(m) => {
                let [reply, queues, body] = [m.reply, m.queues, m.body].map(text);
                format!("{reply}/{queues}/{:?}/{body}/{}", m.header_bytes, m.tail.map_or("none".into(), text))
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn parses_interest_with_and_without_queue() {
        let (origin, account, subject) = (&b""[..], &b"X"[..], &b"on.b"[..]);
        assert_eq!(frame(b"RS+ X on.b\r\n"), Frame::Subscribe { origin, account, subject, queue: None });
        assert_eq!(
            frame(b"rs+ X  on.b qb 2 \r\n"),
            Frame::Subscribe { origin, account, subject, queue: Some((b"qb", 2)) }
        );
        assert_eq!(frame(b"RS- X on.b\r\n"), Frame::Unsubscribe { origin, account, subject, queue: None });
        assert_eq!(frame(b"RS- X on.b qb\r\n"), Frame::Unsubscribe { origin, account, subject, queue: Some(b"qb") });
        for invalid in [&b"RS+ X\r\n"[..], b"RS+ X a q\r\n", b"RS+ X a q -1\r\n", b"RS- X a q 1\r\n"] {
            assert_eq!(next(invalid), Parsed::Error(ParseError::Arguments));
        }
    }

    #[test]
    fn parses_all_message_forms() {
        assert_eq!(summarize_message("RMSG X a 1\r\nz\r\n"), "//None/z/1~z~");
        assert_eq!(summarize_message("RMSG X a rep 1\r\nz\r\n"), "rep//None/z/rep 1~z~");
        assert_eq!(summarize_message("RMSG X a  rep  1\r\nz\r\n"), "rep//None/z/none");
        assert_eq!(summarize_message("RMSG X a | q1 q2 1\r\nz\r\n"), "/q1 q2/None/z/1~z~");
        assert_eq!(summarize_message("RMSG X a + rep q1 1\r\nz\r\n"), "rep/q1/None/z/none");
        assert_eq!(summarize_message("HMSG X a + r q 2 3\r\nhhz\r\n"), "r/q/Some(2)/hhz/none");
        assert_eq!(summarize_message("HMSG X a 2 3\r\nhhz\r\n"), "//Some(2)/hhz/2 3~hhz~");
        assert_eq!(summarize_message("RMSG X a | 1\r\nz\r\n"), "|//None/z/| 1~z~");
        for invalid in [&b"RMSG X a\r\n"[..], b"RMSG X a x q 1\r\n", b"RMSG X a + r 1\r\n", b"HMSG X a 3 2\r\n"] {
            assert_eq!(next(invalid), Parsed::Error(ParseError::Arguments), "{}", String::from_utf8_lossy(invalid));
        }
    }

    #[test]
    fn pinned_route_omits_account() {
        let bare = |input: &'static [u8]| match next_frame(input, &LIMITS, Dialect::PinnedRoute) {
            Parsed::Frame(frame, used) if used == input.len() => frame,
            other => panic!("{other:?}"),
        };
        let (origin, account, subject) = (&b""[..], &b""[..], &b"s"[..]);
        assert_eq!(bare(b"RS+ s\r\n"), Frame::Subscribe { origin, account, subject, queue: None });
        assert_eq!(bare(b"RS+ s g 2\r\n"), Frame::Subscribe { origin, account, subject, queue: Some((b"g", 2)) });
        assert_eq!(bare(b"RS- s g\r\n"), Frame::Unsubscribe { origin, account, subject, queue: Some(b"g") });
        let behind = Frame::Subscribe { origin: b"K", account, subject, queue: Some((b"g", 1)) };
        assert_eq!(bare(b"LS+ K s g 1\r\n"), behind);
        let Frame::Message(m) = bare(b"HMSG rq + rp g 2 3\r\nhhz\r\n") else { panic!("expected a message frame") };
        assert_eq!((m.account, m.subject, m.reply, m.queues), (&b""[..], &b"rq"[..], &b"rp"[..], &b"g"[..]));
        let Frame::Message(m) = bare(b"RMSG s 1\r\nz\r\n") else { panic!("expected a message frame") };
        assert_eq!((m.subject, m.reply, m.tail), (&b"s"[..], &b""[..], Some(&b"1\r\nz\r\n"[..])));
        let Frame::Message(m) = bare(b"LMSG K rq + rp g 0 1\r\nz\r\n") else { panic!("expected a message frame") };
        assert_eq!((m.origin, m.subject, m.reply, m.queues), (&b"K"[..], &b"rq"[..], &b"rp"[..], &b"g"[..]));
        let error = Parsed::Error(ParseError::Arguments);
        assert_eq!(next_frame(b"RS+ s g\r\n", &LIMITS, Dialect::PinnedRoute), error);
    }

    #[test]
    fn leafnode_lines_carry_origin_cluster() {
        let (origin, account, subject) = (&b"K"[..], &b"X"[..], &b"a"[..]);
        assert_eq!(frame(b"LS+ K X a\r\n"), Frame::Subscribe { origin, account, subject, queue: None });
        let queue = Some((&b"q"[..], 2));
        assert_eq!(frame(b"LS+ K X a q 2\r\n"), Frame::Subscribe { origin, account, subject, queue });
        assert_eq!(frame(b"LS- K X a q\r\n"), Frame::Unsubscribe { origin, account, subject, queue: Some(b"q") });
        assert_eq!(summarize_message("LMSG K X a + r q 0 1\r\nz\r\n"), "r/q/Some(0)/z/none");
        assert_eq!(next(b"LMSG K X a 1\r\nz\r\n"), Parsed::Error(ParseError::Arguments));
    }

    #[test]
    fn gateway_accepts_account_interest_and_rejects_leafnode_verbs() {
        fn gateway(input: &[u8]) -> Parsed<Frame<'_>> {
            next_frame(input, &LIMITS, Dialect::Gateway)
        }
        let account = &b"X"[..];
        assert_eq!(gateway(b"A+ X\r\n"), Parsed::Frame(Frame::Account { account, interested: true }, 6));
        assert_eq!(gateway(b"A- X\r\n"), Parsed::Frame(Frame::Account { account, interested: false }, 6));
        assert_eq!(next(b"A- X\r\n"), Parsed::Frame(Frame::Ignored, 6));
        let (origin, subject) = (&b""[..], &b"a"[..]);
        let wanted = Frame::Subscribe { origin, account, subject, queue: None };
        assert_eq!(gateway(b"RS+ X a\r\n"), Parsed::Frame(wanted, 9));
        for line in ["LS+ K X a\r\n", "LS- K X a\r\n", "LMSG K X a 0 1\r\nz\r\n"] {
            assert_eq!(gateway(line.as_bytes()), Parsed::Error(ParseError::UnknownOperation));
        }
    }

    #[test]
    fn leafnode_omits_account() {
        fn leaf(input: &[u8]) -> Parsed<Frame<'_>> {
            next_frame(input, &LIMITS, Dialect::Leaf)
        }
        let (origin, account, subject) = (&b""[..], &b""[..], &b"a"[..]);
        for verb in ["LS+", "RS+"] {
            let line = format!("{verb} a q 2\r\n");
            let want = Frame::Subscribe { origin, account, subject, queue: Some((b"q", 2)) };
            assert_eq!(leaf(line.as_bytes()), Parsed::Frame(want, line.len()));
        }
        assert_eq!(leaf(b"LS- a\r\n"), Parsed::Frame(Frame::Unsubscribe { origin, account, subject, queue: None }, 7));
        for (line, reply, queues) in
            [("LMSG a r 1", "r", ""), ("LMSG a | q 1", "", "q"), ("HMSG a + r q 0 1", "r", "q")]
        {
            let input = format!("{line}\r\nz\r\n");
            match leaf(input.as_bytes()) {
                Parsed::Frame(Frame::Message(m), _) => {
                    assert_eq!((m.subject, m.reply, m.queues), (subject, reply.as_bytes(), queues.as_bytes()));
                }
                other => panic!("{other:?}"),
            }
        }
    }

    fn dialects() -> impl Strategy<Value = Dialect> {
        prop::sample::select(vec![Dialect::Route, Dialect::PinnedRoute, Dialect::Leaf, Dialect::Gateway])
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(
            input in prop::collection::vec(any::<u8>(), 0..80), verb in 0..VERBS.len(), dialect in dialects(),
        ) {
            let mut input = input;
            next_frame(&input, &LIMITS, dialect);
            input.splice(0..0, VERBS[verb].0.iter().copied().chain([b' ']));
            next_frame(&input, &LIMITS, dialect);
        }

        #[test]
        fn fast_path_matches_general_parser(
            words in "[a12 |+\t]{0,12}", size in "[0-9]{0,2}", rest in "[ab\r\n]{0,6}", dialect in dialects(),
        ) {
            for text in [
                format!("{words} {size}\r\n{rest}"),
                format!("{words} 3\r\nabc\r\n{rest}"),
                format!("{words} {size} 3\r\nabc\r\n{rest}"),
            ] {
                // Only the uppercase verb takes the fast path.
                for verbs in [["RMSG", "rmsg"], ["HMSG", "hmsg"]] {
                    let [usual, general] = verbs.map(|verb| format!("{verb} {text}").into_bytes());
                    prop_assert_eq!(next_frame(&usual, &LIMITS, dialect), next_frame(&general, &LIMITS, dialect));
                }
            }
        }

        #[test]
        fn messages_round_trip(
            account in "[$A-Z]{1,5}", subject in "[a-z]{1,4}(\\.[a-z]{1,4}){0,3}", reply in "([a-z]{1,5}\\.[a-z]{1,5})?",
            queues in prop::collection::vec("[a-z|+]{1,4}", 0..4), body in prop::collection::vec(any::<u8>(), 0..50),
            header in prop::option::of(0..50usize),
        ) {
            let header = header.map(|bytes| bytes.min(body.len()));
            let named = queues.join(" ");
            let middle = match (reply.is_empty(), queues.is_empty()) {
                (true, true) => String::new(),
                (false, true) => format!("{reply} "),
                (true, false) => format!("| {named} "),
                (false, false) => format!("+ {reply} {named} "),
            };
            let sizes = header.map_or(body.len().to_string(), |bytes| format!("{bytes} {}", body.len()));
            let verb = if header.is_some() { "HMSG" } else { "RMSG" };
            let mut input = format!("{verb} {account} {subject} {middle}{sizes}\r\n").into_bytes();
            input.extend_from_slice(&body);
            input.extend_from_slice(b"\r\n");
            let Frame::Message(m) = frame(&input) else { panic!("expected a message frame") };
            prop_assert_eq!(m.account, account.as_bytes());
            prop_assert_eq!(m.subject, subject.as_bytes());
            prop_assert_eq!(m.reply, reply.as_bytes());
            prop_assert_eq!(m.queues, named.as_bytes());
            prop_assert_eq!(m.header_bytes, header);
            prop_assert_eq!(m.body, &body[..]);
            for cut in 0..input.len() {
                match next(&input[..cut]) {
                    Parsed::Incomplete(bytes) => prop_assert!(bytes > cut && bytes <= input.len()),
                    other => prop_assert!(false, "{:?} after {} bytes", other, cut),
                }
            }
        }
    }
}
