//! What another server may send, one frame at a time (reference: wire protocol 0.1, 2.9, 4.5).
//!
//! As in `client`, no state is kept between calls. What lines begin with depends on the connection (`Dialect`).

use super::client::{is_blank, number, split, usual, Fault, Limits};

/// How lines about interest and messages begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// With the account, and on behalf of a leaf node with the cluster of that.
    Route,
    /// The same without the account: the connection belongs to one.
    Account,
    /// With the subject: the connection belongs to one account.
    Leaf,
    /// With the account, never on behalf of a leaf node.
    Gateway,
    /// With the account; `CTL` lines are allowed.
    RoleLink,
}

/// A frame as slices of the input.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// `RS+ account subject [queue weight]`, `LS+ origin account subject [queue weight]`, or `LS+ subject [queue weight]`
    /// of a leaf node.
    Subscribe {
        /// Cluster of the leaf node whose interest it is, `_` for one without; empty for anybody else's.
        origin: &'a [u8],
        /// Name of the account, empty from a leaf node.
        account: &'a [u8],
        /// Subject, unchecked.
        subject: &'a [u8],
        /// Queue group, and how many members it has on that server.
        queue: Option<(&'a [u8], u32)>,
    },
    /// `RS- account subject [queue]`, `LS- origin account subject [queue]`, or `LS- subject [queue]` of a leaf node.
    Unsubscribe {
        /// As in `Subscribe`.
        origin: &'a [u8],
        /// As in `Subscribe`.
        account: &'a [u8],
        /// Subject, unchecked.
        subject: &'a [u8],
        /// Queue group.
        queue: Option<&'a [u8]>,
    },
    /// `RMSG`, `LMSG` or `HMSG`
    Message(Routed<'a>),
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
        /// Name of the account.
        account: &'a [u8],
        /// Something may be wanted in it.
        wanted: bool,
    },
    /// `CTL arguments` on a role link.
    Control(&'a [u8]),
    /// What means nothing between servers that are connected: `+OK`.
    Ignored,
}

/// A message of another server.
#[derive(Debug, PartialEq, Eq)]
pub struct Routed<'a> {
    /// Cluster of the leaf node that it came from, or empty.
    pub origin: &'a [u8],
    /// Name of the account, empty from a leaf node.
    pub account: &'a [u8],
    /// Subject, unchecked.
    pub subject: &'a [u8],
    /// Reply subject, empty when there is none.
    pub reply: &'a [u8],
    /// The queue groups that should be served here, with blanks between them.
    pub queues: &'a [u8],
    /// Header bytes at the start of `body`; `None` where the line does not say.
    pub header_bytes: Option<usize>,
    /// Sizes as text.
    pub sizes: &'a [u8],
    /// Header block and payload.
    pub body: &'a [u8],
    /// `[reply ]sizes\r\nbody\r\n`, when it stands like that in the input.
    pub tail: Option<&'a [u8]>,
}

/// The outcome of looking at a buffer.
#[derive(Debug, PartialEq, Eq)]
pub enum Next<'a> {
    /// A whole frame, and how many bytes it took.
    Frame(Frame<'a>, usize),
    /// At least this many bytes in all are needed to say more.
    Need(usize),
    /// The connection cannot go on.
    Fault(Fault),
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
    AccountWanted,
    AccountDeclined,
    Control,
    Ignored,
}

/// How a verb ends: some need a blank before their arguments, others ignore what follows.
const VERBS: [(&[u8], Verb, bool); 16] = [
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
    (b"A+", Verb::AccountWanted, true),
    (b"A-", Verb::AccountDeclined, true),
];

/// Recognises the verb at the start of `input`, and where its arguments begin.
fn verb(input: &[u8]) -> Result<(Verb, usize), Option<Fault>> {
    let mut prefix = false;
    for (name, verb, blank_needed) in VERBS {
        let shared = input.len().min(name.len());
        if !input.iter().zip(name).all(|(a, b)| a.eq_ignore_ascii_case(b)) {
            continue;
        }
        if shared < name.len() {
            prefix = true;
            continue;
        }
        return match input.get(name.len()) {
            _ if !blank_needed => Ok((verb, name.len())),
            Some(&b) if is_blank(b) => Ok((verb, name.len() + 1)),
            Some(_) => Err(Some(Fault::UnknownOperation)),
            None => Err(None),
        };
    }
    Err(if prefix { None } else { Some(Fault::UnknownOperation) })
}

/// The next frame of `input`.
pub fn next_frame<'a>(input: &'a [u8], limits: &Limits, dialect: Dialect) -> Next<'a> {
    if let Some(usual) = usual_message(input, limits, dialect) {
        return usual;
    }
    let (verb, args_at) = match verb(input) {
        Ok(found) => found,
        Err(None) => return Next::Need(input.len() + 1),
        Err(Some(fault)) => return Next::Fault(fault),
    };
    let rest = input.get(args_at..).unwrap_or(&[]);
    let Some(newline) = memchr::memchr(b'\n', rest) else {
        let blanks = rest.iter().take_while(|&&b| is_blank(b)).count();
        // One more than the limit may be a CR.
        if rest.len() - blanks > limits.control_line_max + 1 || blanks > limits.control_line_max {
            return Next::Fault(Fault::ControlLine);
        }
        return Next::Need(input.len() + 1);
    };
    let after = args_at + newline + 1;
    let line = rest.get(..newline).unwrap_or(&[]);
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let blanks = line.iter().take_while(|&&b| is_blank(b)).count();
    let line = line.get(blanks..).unwrap_or(&[]);
    if line.len() > limits.control_line_max || blanks > limits.control_line_max {
        return Next::Fault(Fault::ControlLine);
    }
    let route = matches!(dialect, Dialect::Route | Dialect::Account);
    let named = matches!(dialect, Dialect::Route | Dialect::Gateway | Dialect::RoleLink);
    let names = |behalf: bool| Names { origin: route && behalf, account: named };
    let frame = match verb {
        Verb::LeafMessage | Verb::LeafSubscribe | Verb::LeafUnsubscribe if dialect == Dialect::Gateway => {
            return Next::Fault(Fault::UnknownOperation);
        }
        Verb::Message => return message(input, (line, after), (names(false), false), limits),
        Verb::HeaderMessage => return message(input, (line, after), (names(false), true), limits),
        Verb::LeafMessage => return message(input, (line, after), (names(true), route), limits),
        Verb::Subscribe => subscribe(line, names(false)),
        Verb::Unsubscribe => unsubscribe(line, names(false)),
        Verb::LeafSubscribe => subscribe(line, names(true)),
        Verb::LeafUnsubscribe => unsubscribe(line, names(true)),
        Verb::Connect => Some(Frame::Connect(line)),
        Verb::Ping => Some(Frame::Ping),
        Verb::Pong => Some(Frame::Pong),
        Verb::Info => Some(Frame::Info(line)),
        Verb::Err => Some(Frame::Err(line)),
        Verb::AccountWanted | Verb::AccountDeclined if dialect != Dialect::Gateway => Some(Frame::Ignored),
        Verb::AccountWanted => account(line, true),
        Verb::AccountDeclined => account(line, false),
        Verb::Control if dialect == Dialect::RoleLink => Some(Frame::Control(line)),
        Verb::Control => return Next::Fault(Fault::UnknownOperation),
        Verb::Ignored => Some(Frame::Ignored),
    };
    frame.map_or(Next::Fault(Fault::Arguments), |frame| Next::Frame(frame, after))
}

/// What stands before the subject.
#[derive(Clone, Copy)]
struct Names {
    origin: bool,
    account: bool,
}

impl Names {
    /// Origin and account, empty where they are not named, and what follows them.
    fn take(self, line: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
        let (origin, line) = if self.origin { first(line)? } else { (&[][..], line) };
        let (account, line) = if self.account { first(line)? } else { (&[][..], line) };
        Some((origin, account, line))
    }
}

fn subscribe(line: &[u8], names: Names) -> Option<Frame<'_>> {
    let (origin, account, rest) = names.take(line)?;
    match split::<3>(rest)? {
        ([subject, ..], 1) => Some(Frame::Subscribe { origin, account, subject, queue: None }),
        ([subject, queue, weight], 3) => {
            // A group is announced because it has a member.
            let weight = (number(weight)? as u32).max(1);
            Some(Frame::Subscribe { origin, account, subject, queue: Some((queue, weight)) })
        }
        _ => None,
    }
}

fn unsubscribe(line: &[u8], names: Names) -> Option<Frame<'_>> {
    let (origin, account, rest) = names.take(line)?;
    match split::<2>(rest)? {
        ([subject, _], 1) => Some(Frame::Unsubscribe { origin, account, subject, queue: None }),
        ([subject, queue], 2) => Some(Frame::Unsubscribe { origin, account, subject, queue: Some(queue) }),
        _ => None,
    }
}

fn account(line: &[u8], wanted: bool) -> Option<Frame<'_>> {
    match split::<1>(line)? {
        ([account], 1) => Some(Frame::Account { account, wanted }),
        _ => None,
    }
}

/// The first argument of a line that starts with one, and what follows it from the next argument on.
fn first(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = memchr::memchr2(b' ', b'\t', line).unwrap_or(line.len());
    let (word, rest) = line.split_at_checked(end).filter(|(word, _)| !word.is_empty())?;
    let blanks = rest.iter().take_while(|&&b| is_blank(b)).count();
    Some((word, rest.get(blanks..)?))
}

fn trim_end(line: &[u8]) -> &[u8] {
    let blanks = line.iter().rev().take_while(|&&b| is_blank(b)).count();
    line.get(..line.len() - blanks).unwrap_or(&[])
}

/// The last argument of a line, and what stands before it.
fn last(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let line = trim_end(line);
    let start = line.iter().rposition(|&b| is_blank(b)).map_or(0, |gap| gap + 1);
    let (before, word) = line.split_at_checked(start)?;
    (!word.is_empty()).then_some((trim_end(before), word))
}

/// What stands between subject and sizes: reply subject and queue groups (reference: 2.9).
fn between(middle: &[u8]) -> Option<(&[u8], &[u8])> {
    if middle.is_empty() {
        return Some((&[], &[]));
    }
    let (word, rest) = first(middle)?;
    match (word, rest.is_empty()) {
        (reply, true) => Some((reply, &[])),
        (b"|", false) => Some((&[], rest)),
        (b"+", false) => first(rest).filter(|(_, queues)| !queues.is_empty()),
        _ => None,
    }
}

/// A whole `RMSG` without queue groups, written the way servers write it; `None` leaves everything else to the general rules,
/// which would say the same of it.
#[inline]
fn usual_message<'a>(input: &'a [u8], limits: &Limits, dialect: Dialect) -> Option<Next<'a>> {
    let named = match dialect {
        Dialect::Route | Dialect::Gateway | Dialect::RoleLink => true,
        Dialect::Account => false,
        Dialect::Leaf => return None,
    };
    input.strip_prefix(b"RMSG ")?;
    let usual = usual(input, 5, limits)?;
    let (account, rest) = if named { word(usual.words)? } else { (&b""[..], usual.words) };
    let (subject, reply) = match memchr::memchr2(b' ', b'\t', rest) {
        None => (rest, &b""[..]),
        Some(_) => word(rest)?,
    };
    let reply_given = subject.len() < rest.len();
    if subject.is_empty() || (reply_given && (reply.is_empty() || memchr::memchr2(b' ', b'\t', reply).is_some())) {
        return None;
    }
    let tail_at = if reply_given { usual.sizes_at - 1 - reply.len() } else { usual.sizes_at };
    let tail = input.get(tail_at..usual.end)?;
    let (sizes, body) = (usual.sizes, usual.body);
    let message =
        Routed { origin: &[], account, subject, reply, queues: &[], header_bytes: None, sizes, body, tail: Some(tail) };
    Some(Next::Frame(Frame::Message(message), usual.end))
}

/// The first word of a line and what follows it after one blank.
#[inline]
fn word(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let gap = memchr::memchr2(b' ', b'\t', line)?;
    let (word, rest) = line.split_at_checked(gap)?;
    Some((word, rest.strip_prefix(b" ")?)).filter(|_| gap > 0)
}

fn message<'a>(
    input: &'a [u8],
    (line, body_at): (&'a [u8], usize),
    (names, headers): (Names, bool),
    limits: &Limits,
) -> Next<'a> {
    let parsed = || {
        let (origin, account, rest) = names.take(line)?;
        let (subject, rest) = first(rest)?;
        let (before, total_text) = last(rest)?;
        let total = number(total_text)?;
        let (middle, header_text) = if headers { last(before)? } else { (before, total_text) };
        let header_bytes = if headers { Some(number(header_text)? as usize) } else { None };
        let (reply, queues) = between(middle)?;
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
        return Next::Fault(Fault::Arguments);
    };
    if total > limits.payload_max {
        return Next::Fault(Fault::Payload(total));
    }
    let body_end = body_at + total as usize;
    let frame_end = body_end + 2;
    let Some(body) = input.get(body_at..body_end) else { return Next::Need(frame_end) };
    match input.get(body_end..frame_end) {
        Some(b"\r\n") => {}
        Some(_) => return Next::Fault(Fault::UnknownOperation),
        // A wrong terminator is reported as soon as it can be seen.
        None if input.get(body_end).is_some_and(|&b| b != b'\r') => return Next::Fault(Fault::UnknownOperation),
        None => return Next::Need(frame_end),
    }
    let base = input.as_ptr() as usize;
    let offset = |part: &[u8]| part.as_ptr() as usize - base;
    let sizes_at = offset(header_text);
    let sizes_end = offset(total_text) + total_text.len();
    let sizes = input.get(sizes_at..sizes_end).unwrap_or(&[]);
    let one_gap = |from: usize, to: usize| from + 1 == to && input.get(from) == Some(&b' ');
    let tidy = input.get(sizes_end..body_at) == Some(b"\r\n")
        && (!headers || one_gap(sizes_at + header_text.len(), offset(total_text)));
    let tail_at = match (reply.is_empty(), queues.is_empty()) {
        (true, _) => Some(sizes_at),
        (false, true) => Some(offset(reply)).filter(|at| one_gap(at + reply.len(), sizes_at)),
        (false, false) => None,
    };
    let tail = tail_at.filter(|_| tidy).and_then(|at| input.get(at..frame_end));
    Next::Frame(
        Frame::Message(Routed { origin, account, subject, reply, queues, header_bytes, sizes, body, tail }),
        frame_end,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const LIMITS: Limits = Limits { control_line_max: 4096, payload_max: 1 << 20, headers: true };

    fn next(input: &[u8]) -> Next<'_> {
        next_frame(input, &LIMITS, Dialect::Route)
    }

    fn frame(input: &[u8]) -> Frame<'_> {
        match next(input) {
            Next::Frame(frame, used) if used == input.len() => frame,
            other => panic!("{other:?}"),
        }
    }

    /// Reply, groups, header bytes, body and tail of a message, as text.
    fn routed(input: &str) -> String {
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
    fn interest_is_read_with_and_without_a_group() {
        let (origin, account, subject) = (&b""[..], &b"X"[..], &b"on.b"[..]);
        assert_eq!(frame(b"RS+ X on.b\r\n"), Frame::Subscribe { origin, account, subject, queue: None });
        assert_eq!(
            frame(b"rs+ X  on.b qb 2 \r\n"),
            Frame::Subscribe { origin, account, subject, queue: Some((b"qb", 2)) }
        );
        assert_eq!(frame(b"RS- X on.b\r\n"), Frame::Unsubscribe { origin, account, subject, queue: None });
        assert_eq!(frame(b"RS- X on.b qb\r\n"), Frame::Unsubscribe { origin, account, subject, queue: Some(b"qb") });
        for wrong in [&b"RS+ X\r\n"[..], b"RS+ X a q\r\n", b"RS+ X a q -1\r\n", b"RS- X a q 1\r\n"] {
            assert_eq!(next(wrong), Next::Fault(Fault::Arguments));
        }
    }

    #[test]
    fn messages_are_read_in_all_their_forms() {
        assert_eq!(routed("RMSG X a 1\r\nz\r\n"), "//None/z/1~z~");
        assert_eq!(routed("RMSG X a rep 1\r\nz\r\n"), "rep//None/z/rep 1~z~");
        assert_eq!(routed("RMSG X a  rep  1\r\nz\r\n"), "rep//None/z/none");
        assert_eq!(routed("RMSG X a | q1 q2 1\r\nz\r\n"), "/q1 q2/None/z/1~z~");
        assert_eq!(routed("RMSG X a + rep q1 1\r\nz\r\n"), "rep/q1/None/z/none");
        assert_eq!(routed("HMSG X a + r q 2 3\r\nhhz\r\n"), "r/q/Some(2)/hhz/none");
        assert_eq!(routed("HMSG X a 2 3\r\nhhz\r\n"), "//Some(2)/hhz/2 3~hhz~");
        assert_eq!(routed("RMSG X a | 1\r\nz\r\n"), "|//None/z/| 1~z~");
        for wrong in [&b"RMSG X a\r\n"[..], b"RMSG X a x q 1\r\n", b"RMSG X a + r 1\r\n", b"HMSG X a 3 2\r\n"] {
            assert_eq!(next(wrong), Next::Fault(Fault::Arguments), "{}", String::from_utf8_lossy(wrong));
        }
    }

    #[test]
    fn lines_on_a_connection_for_one_account_do_not_name_it() {
        let bare = |input: &'static [u8]| match next_frame(input, &LIMITS, Dialect::Account) {
            Next::Frame(frame, used) if used == input.len() => frame,
            other => panic!("{other:?}"),
        };
        let (origin, account, subject) = (&b""[..], &b""[..], &b"s"[..]);
        assert_eq!(bare(b"RS+ s\r\n"), Frame::Subscribe { origin, account, subject, queue: None });
        assert_eq!(bare(b"RS+ s g 2\r\n"), Frame::Subscribe { origin, account, subject, queue: Some((b"g", 2)) });
        assert_eq!(bare(b"RS- s g\r\n"), Frame::Unsubscribe { origin, account, subject, queue: Some(b"g") });
        let behind = Frame::Subscribe { origin: b"K", account, subject, queue: Some((b"g", 1)) };
        assert_eq!(bare(b"LS+ K s g 1\r\n"), behind);
        let Frame::Message(m) = bare(b"HMSG rq + rp g 2 3\r\nhhz\r\n") else { panic!("no message") };
        assert_eq!((m.account, m.subject, m.reply, m.queues), (&b""[..], &b"rq"[..], &b"rp"[..], &b"g"[..]));
        let Frame::Message(m) = bare(b"RMSG s 1\r\nz\r\n") else { panic!("no message") };
        assert_eq!((m.subject, m.reply, m.tail), (&b"s"[..], &b""[..], Some(&b"1\r\nz\r\n"[..])));
        let Frame::Message(m) = bare(b"LMSG K rq + rp g 0 1\r\nz\r\n") else { panic!("no message") };
        assert_eq!((m.origin, m.subject, m.reply, m.queues), (&b"K"[..], &b"rq"[..], &b"rp"[..], &b"g"[..]));
        let fault = Next::Fault(Fault::Arguments);
        assert_eq!(next_frame(b"RS+ s g\r\n", &LIMITS, Dialect::Account), fault);
    }

    #[test]
    fn lines_on_behalf_of_leaf_nodes_name_their_cluster() {
        let (origin, account, subject) = (&b"K"[..], &b"X"[..], &b"a"[..]);
        assert_eq!(frame(b"LS+ K X a\r\n"), Frame::Subscribe { origin, account, subject, queue: None });
        let queue = Some((&b"q"[..], 2));
        assert_eq!(frame(b"LS+ K X a q 2\r\n"), Frame::Subscribe { origin, account, subject, queue });
        assert_eq!(frame(b"LS- K X a q\r\n"), Frame::Unsubscribe { origin, account, subject, queue: Some(b"q") });
        assert_eq!(routed("LMSG K X a + r q 0 1\r\nz\r\n"), "r/q/Some(0)/z/none");
        assert_eq!(next(b"LMSG K X a 1\r\nz\r\n"), Next::Fault(Fault::Arguments));
    }

    #[test]
    fn a_server_of_another_cluster_speaks_of_accounts_and_never_for_leaf_nodes() {
        fn gateway(input: &[u8]) -> Next<'_> {
            next_frame(input, &LIMITS, Dialect::Gateway)
        }
        let account = &b"X"[..];
        assert_eq!(gateway(b"A+ X\r\n"), Next::Frame(Frame::Account { account, wanted: true }, 6));
        assert_eq!(gateway(b"A- X\r\n"), Next::Frame(Frame::Account { account, wanted: false }, 6));
        assert_eq!(next(b"A- X\r\n"), Next::Frame(Frame::Ignored, 6));
        let (origin, subject) = (&b""[..], &b"a"[..]);
        let wanted = Frame::Subscribe { origin, account, subject, queue: None };
        assert_eq!(gateway(b"RS+ X a\r\n"), Next::Frame(wanted, 9));
        for line in ["LS+ K X a\r\n", "LS- K X a\r\n", "LMSG K X a 0 1\r\nz\r\n"] {
            assert_eq!(gateway(line.as_bytes()), Next::Fault(Fault::UnknownOperation));
        }
    }

    #[test]
    fn a_leaf_node_names_no_account() {
        fn leaf(input: &[u8]) -> Next<'_> {
            next_frame(input, &LIMITS, Dialect::Leaf)
        }
        let (origin, account, subject) = (&b""[..], &b""[..], &b"a"[..]);
        for verb in ["LS+", "RS+"] {
            let line = format!("{verb} a q 2\r\n");
            let want = Frame::Subscribe { origin, account, subject, queue: Some((b"q", 2)) };
            assert_eq!(leaf(line.as_bytes()), Next::Frame(want, line.len()));
        }
        assert_eq!(leaf(b"LS- a\r\n"), Next::Frame(Frame::Unsubscribe { origin, account, subject, queue: None }, 7));
        for (line, reply, queues) in
            [("LMSG a r 1", "r", ""), ("LMSG a | q 1", "", "q"), ("HMSG a + r q 0 1", "r", "q")]
        {
            let input = format!("{line}\r\nz\r\n");
            match leaf(input.as_bytes()) {
                Next::Frame(Frame::Message(m), _) => {
                    assert_eq!((m.subject, m.reply, m.queues), (subject, reply.as_bytes(), queues.as_bytes()));
                }
                other => panic!("{other:?}"),
            }
        }
    }

    fn dialects() -> impl Strategy<Value = Dialect> {
        prop::sample::select(vec![Dialect::Route, Dialect::Account, Dialect::Leaf, Dialect::Gateway])
    }

    proptest! {
        #[test]
        fn any_input_is_read_or_refused(
            input in prop::collection::vec(any::<u8>(), 0..80), verb in 0..VERBS.len(), dialect in dialects(),
        ) {
            let mut input = input;
            next_frame(&input, &LIMITS, dialect);
            input.splice(0..0, VERBS[verb].0.iter().copied().chain([b' ']));
            next_frame(&input, &LIMITS, dialect);
        }

        #[test]
        fn the_usual_form_is_read_by_the_same_rules(
            words in "[a |+\t]{0,12}", size in "[0-9]{0,2}", rest in "[ab\r\n]{0,6}", dialect in dialects(),
        ) {
            for text in [format!("{words} {size}\r\n{rest}"), format!("{words} 3\r\nabc\r\n{rest}")] {
                // Only the verb in capitals is read in one pass.
                let [usual, general] = ["RMSG", "rmsg"].map(|verb| format!("{verb} {text}").into_bytes());
                prop_assert_eq!(next_frame(&usual, &LIMITS, dialect), next_frame(&general, &LIMITS, dialect));
            }
        }

        #[test]
        fn what_is_written_is_read_back(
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
            let Frame::Message(m) = frame(&input) else { panic!("no message") };
            prop_assert_eq!(m.account, account.as_bytes());
            prop_assert_eq!(m.subject, subject.as_bytes());
            prop_assert_eq!(m.reply, reply.as_bytes());
            prop_assert_eq!(m.queues, named.as_bytes());
            prop_assert_eq!(m.header_bytes, header);
            prop_assert_eq!(m.body, &body[..]);
            for cut in 0..input.len() {
                match next(&input[..cut]) {
                    Next::Need(bytes) => prop_assert!(bytes > cut && bytes <= input.len()),
                    other => prop_assert!(false, "{:?} after {} bytes", other, cut),
                }
            }
        }
    }
}
