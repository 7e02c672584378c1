//! Random client operations and their wire encodings, including unusual ones.

use crate::output::payload;
use crate::rng::SimRng;

/// A client protocol operation.
#[derive(Debug, Clone)]
pub enum Operation {
    Subscribe {
        subject: Vec<u8>,
        queue: Option<Vec<u8>>,
        sid: Vec<u8>,
    },
    Unsubscribe {
        sid: Vec<u8>,
        max: u64,
    },
    Publish(Message),
    Ping,
    Pong,
    Connect,
    /// Input that changes no state.
    NoOp(&'static [u8]),
    /// Input that closes the connection, and the expected `-ERR` text.
    Invalid(&'static [u8], Option<&'static str>),
}

/// A published message.
#[derive(Clone)]
pub struct Message {
    pub number: Option<u64>,
    pub subject: Vec<u8>,
    pub reply: Vec<u8>,
    /// Header length, if sent with HPUB.
    pub header_bytes: Option<usize>,
    pub body: Vec<u8>,
    /// Header size and total size, as written on the control line.
    pub sizes: (String, String),
}

impl std::fmt::Debug for Message {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (subject, reply) = (text(&self.subject), text(&self.reply));
        let (number, header, bytes) = (self.number, self.header_bytes, self.body.len());
        write!(f, "message {number:?} on {subject} with reply {reply:?}, header {header:?}, {bytes} bytes")
    }
}

const TOKENS: [&str; 3] = ["a", "b", "c"];
const HEADER: &[u8] = b"NATS/1.0\r\nName: value\r\n\r\n";

/// A subject to publish to.
pub fn literal_subject(rng: &mut SimRng) -> Vec<u8> {
    if rng.percent(3) {
        let unusual = ["_R_.a", "_GR_.a", "$JS.ACK.a", "$NRG.a", "$SYS.a", "a..b", ".a", "a.", "a.*", "a.>", "*"];
        return unusual[rng.below(unusual.len())].into();
    }
    let tokens: Vec<&str> = (0..rng.between(1, 4)).map(|_| TOKENS[rng.below(3)]).collect();
    tokens.join(".").into_bytes()
}

/// A subject to subscribe to, mostly a valid one.
pub fn requested_subject(rng: &mut SimRng) -> Vec<u8> {
    match rng.below(40) {
        0 => ["a..b", ".a", "a.", "a.>.b", ">.a"][rng.below(5)].into(),
        1 => ["_R_.>", "$SYS.>", "_GR_.a"][rng.below(3)].into(),
        _ => random_filter(rng),
    }
}

/// A valid subject with or without wildcards.
pub fn random_filter(rng: &mut SimRng) -> Vec<u8> {
    let mut tokens: Vec<&str> =
        (0..rng.between(1, 4)).map(|_| if rng.percent(25) { "*" } else { TOKENS[rng.below(3)] }).collect();
    if rng.percent(25) {
        tokens.push(">");
    }
    if tokens.len() > 1 && rng.percent(5) {
        tokens = vec![">"];
    }
    tokens.join(".").into_bytes()
}

/// Parameters for generating operations.
#[derive(Debug, Clone, Copy)]
pub struct Workload {
    /// Whether every payload carries its message number. Otherwise some payloads are empty.
    pub numbered: bool,
    /// Largest payload.
    pub payload_max: usize,
    /// Probability of an invalid operation, per thousand.
    pub invalid_permille: usize,
}

/// Returns a random operation and its encoding. `next_number` counts messages.
pub fn random_operation(rng: &mut SimRng, workload: Workload, next_number: &mut u64) -> (Operation, Vec<u8>) {
    if rng.below(1000) < workload.invalid_permille {
        return invalid_operation(rng);
    }
    let operation = match rng.below(100) {
        0..55 => Operation::Publish(random_message(rng, workload, next_number)),
        55..75 => Operation::Subscribe {
            subject: requested_subject(rng),
            queue: rng.percent(40).then(|| rng.pick(&["q1", "q2", "q.x", "_sys_"]).as_bytes().to_vec()),
            sid: random_sid(rng),
        },
        75..88 => Operation::Unsubscribe { sid: random_sid(rng), max: [0, 0, 1, 2, 5][rng.below(5)] },
        88..94 => Operation::Ping,
        94..97 => Operation::Pong,
        97 => Operation::Connect,
        _ => Operation::NoOp(rng.pick(&[&b"+OK\r\n"[..], b"info {}\r\n", b"INFO {\"a\":1}\r\n", b"UNSUB 9999\r\n"])),
    };
    let bytes = encode(rng, &operation);
    (operation, bytes)
}

fn random_sid(rng: &mut SimRng) -> Vec<u8> {
    rng.below(12).to_string().into_bytes()
}

fn random_message(rng: &mut SimRng, workload: Workload, next_number: &mut u64) -> Message {
    let size = match rng.below(10) {
        0..6 => rng.below(40),
        6..9 => rng.below(workload.payload_max.min(1500)),
        _ => rng.below(workload.payload_max),
    };
    *next_number += 1;
    let number = (workload.numbered || rng.percent(90)).then_some(*next_number);
    let payload = number.map(|number| payload(number, size)).unwrap_or_default();
    let header_bytes = rng.percent(25).then(|| if rng.percent(10) { 0 } else { HEADER.len() });
    let body = [&HEADER[..header_bytes.unwrap_or(0)], &payload].concat();
    let mut text = |size: usize| if rng.percent(5) { format!("0{size}") } else { size.to_string() };
    let sizes = (text(header_bytes.unwrap_or(0)), text(body.len()));
    let reply = match rng.below(10) {
        0..7 => Vec::new(),
        7 => literal_subject(rng),
        _ => format!("r.{}", rng.below(4)).into_bytes(),
    };
    Message { number, subject: literal_subject(rng), reply, header_bytes, body, sizes }
}

fn encode(rng: &mut SimRng, operation: &Operation) -> Vec<u8> {
    let mut tokens: Vec<&[u8]> = Vec::new();
    let max_text;
    match operation {
        Operation::Subscribe { subject, queue, sid } => {
            tokens.extend([b"SUB".as_slice(), subject]);
            tokens.extend(queue.as_deref());
            tokens.push(sid);
        }
        Operation::Unsubscribe { sid, max } => {
            max_text = max.to_string();
            tokens.extend([b"UNSUB".as_slice(), sid]);
            if *max > 0 || rng.percent(10) {
                tokens.push(max_text.as_bytes());
            }
        }
        Operation::Publish(message) => {
            tokens.push(if message.header_bytes.is_some() { b"HPUB" } else { b"PUB" });
            tokens.push(&message.subject);
            if !message.reply.is_empty() {
                tokens.push(&message.reply);
            }
            if message.header_bytes.is_some() {
                tokens.push(message.sizes.0.as_bytes());
            }
            tokens.push(message.sizes.1.as_bytes());
        }
        Operation::Ping => tokens.push(b"PING"),
        Operation::Pong => tokens.push(b"PONG"),
        Operation::Connect => tokens.extend([b"CONNECT".as_slice(), b"{\"a\":1}"]),
        Operation::NoOp(bytes) | Operation::Invalid(bytes, _) => return bytes.to_vec(),
    }
    let unusual = rng.percent(10);
    let mut bytes = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        if at > 0 {
            bytes.extend_from_slice(if unusual { rng.pick(&[&b" "[..], b"\t", b"   "]) } else { b" " });
        }
        if at == 0 && unusual && rng.percent(50) {
            bytes.extend(token.to_ascii_lowercase());
        } else {
            bytes.extend_from_slice(token);
        }
    }
    if unusual && tokens.len() > 1 && rng.percent(50) {
        bytes.push(b' ');
    }
    bytes.extend_from_slice(if unusual && rng.percent(30) { b"\n" } else { b"\r\n" });
    if let Operation::Publish(message) = operation {
        bytes.extend_from_slice(&message.body);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

fn invalid_operation(rng: &mut SimRng) -> (Operation, Vec<u8>) {
    use natsfleet_core::protocol::errors as e;
    let cases: [(&[u8], Option<&str>); 8] = [
        (b"NONSENSE\r\n", Some(e::UNKNOWN_PROTOCOL_OPERATION)),
        (b"\r\n", Some(e::UNKNOWN_PROTOCOL_OPERATION)),
        (b"PUB a 1\r\nxyz\r\n", Some(e::UNKNOWN_PROTOCOL_OPERATION)),
        (b"PUB a\r\n", None),
        (b"SUB a\r\n", None),
        (b"HPUB a 9 1\r\n", None),
        (b"PUB a 999999999\r\n", Some(e::MAXIMUM_PAYLOAD_VIOLATION)),
        (b"-ERR 'mine'\r\n", None),
    ];
    let (bytes, text) = cases[rng.below(cases.len())];
    (Operation::Invalid(bytes, text), bytes.to_vec())
}
