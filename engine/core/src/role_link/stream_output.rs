//! Output of the stream worker, encoded as a flat buffer of messages. Each ends with its wire-format tail, so it is
//! serialized once and large messages are sent directly from this buffer.
//!
//! ```text
//! u32 length · u32 account · u64 watch · u32 subject · u32 reply · u32 headers · u32 body · u32 tail
//! subject · padding · [reply ]sizes CR LF headers payload CR LF
//! ```
//!
//! Integers are little-endian. `length` counts the bytes after it, `body` the headers and payload, and `tail`
//! everything after the padding. The sizes are known last, so they are written backwards from the body and the reply
//! subject is moved next to them.

use crate::role_link::stream_input::take_array;

/// Size of the fixed header that precedes the subject.
const HEADER_BYTES: usize = 36;
/// Space reserved for two sizes, their separators and CRLF.
const SIZES_RESERVE_BYTES: usize = 24;

/// Flag in the account field that marks an interest probe instead of a message.
const PROBE_FLAG: u32 = 1 << 31;

/// In place of an account: the message is for the next leader of a group. Its `watch` is the group and the account.
pub(super) const FORWARD_ACCOUNT: u32 = PROBE_FLAG - 3;

/// In place of an account: the message takes the Raft connection to its subject's node, if there is one. Its `watch` is the
/// account in which the routers relay it otherwise.
pub const DIRECT_ACCOUNT: u32 = PROBE_FLAG - 4;

/// Starts a message that the router takes to the leader of a group, as soon as it has one.
pub fn begin_forward(out: &mut Vec<u8>, account: u32, group: u32) -> MessageWriter<'_> {
    MessageWriter::begin(out, FORWARD_ACCOUNT, u64::from(group) << 32 | u64::from(account))
}

/// What the router must know to watch the inbox of a pull request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct InboxProbe {
    /// The router has reported that the inbox has no interest.
    pub was_gone: bool,
    /// The sender of the request could not publish to the inbox, so it has no interest while a stream stores it.
    pub is_confined: bool,
}

impl InboxProbe {
    const WAS_GONE: u8 = 1;
    const IS_CONFINED: u8 = 2;

    /// Reads the payload that `push_probe` has written.
    pub(crate) fn decode(payload: &[u8]) -> Self {
        Self { was_gone: payload.contains(&Self::WAS_GONE), is_confined: payload.contains(&Self::IS_CONFINED) }
    }
}

/// Asks the router to report if `subject` has no interest or loses it soon, or gains it if it was gone. The report carries
/// `watch`. An empty subject asks for the inboxes that the router has watched for the group's previous process.
pub fn push_probe(out: &mut Vec<u8>, account: u32, watch: u64, subject: &[u8], probe: InboxProbe) {
    let mut message = MessageWriter::begin(out, account | PROBE_FLAG, watch);
    message.subject(|out| out.extend_from_slice(subject));
    message.payload(|out| {
        out.extend(probe.was_gone.then_some(InboxProbe::WAS_GONE));
        out.extend(probe.is_confined.then_some(InboxProbe::IS_CONFINED));
    });
}

/// Writes one message and finalizes it on drop. Write the parts in order: subject, reply, headers, payload. Omitted
/// parts are empty.
#[derive(Debug)]
pub struct MessageWriter<'a> {
    out: &'a mut Vec<u8>,
    at: usize,
    subject: usize,
    reply: usize,
    headers: usize,
    /// Offset of the body; 0 until it is started.
    body_at: usize,
}

impl<'a> MessageWriter<'a> {
    /// Starts a message in `account`. The upper 32 bits of `watch` are the sending Raft group. If the lower bits are
    /// nonzero, the group is notified when the message has no receiver.
    #[inline]
    pub fn begin(out: &'a mut Vec<u8>, account: u32, watch: u64) -> Self {
        let at = out.len();
        let mut header = [0; HEADER_BYTES];
        header[4..8].copy_from_slice(&account.to_le_bytes());
        header[8..16].copy_from_slice(&watch.to_le_bytes());
        out.extend_from_slice(&header);
        Self { out, at, subject: 0, reply: 0, headers: 0, body_at: 0 }
    }

    #[inline]
    fn write_part(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> usize {
        let before = self.out.len();
        write(self.out);
        self.out.len() - before
    }

    /// Writes the subject.
    #[inline]
    pub fn subject(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.subject = self.write_part(write);
    }

    /// Writes the reply subject.
    #[inline]
    pub fn reply(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.reply = self.write_part(write);
    }

    /// Writes the header block.
    #[inline]
    pub fn headers(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.begin_body();
        self.headers = self.write_part(write);
    }

    /// Writes the payload.
    #[inline]
    pub fn payload(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.begin_body();
        self.write_part(write);
    }

    /// Returns the combined size of the reply subject, headers and payload.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.reply + if self.body_at > 0 { self.out.len() - self.body_at } else { 0 }
    }

    #[inline]
    fn begin_body(&mut self) {
        if self.body_at == 0 {
            self.out.extend_from_slice(&[0; SIZES_RESERVE_BYTES]);
            self.body_at = self.out.len();
        }
    }

    /// Writes the end of the control line backwards from the body and returns its offset.
    #[inline]
    fn put_line(&mut self, body: usize) -> usize {
        let mut at = put_before(self.out, self.body_at, b"\r\n");
        at = put_number_before(self.out, at, body);
        if self.headers > 0 {
            at = put_before(self.out, at, b" ");
            at = put_number_before(self.out, at, self.headers);
        }
        if self.reply > 0 {
            at = put_before(self.out, at, b" ") - self.reply;
            let from = self.at + HEADER_BYTES + self.subject;
            self.out.copy_within(from..from + self.reply, at);
        }
        at
    }
}

impl Drop for MessageWriter<'_> {
    #[inline]
    fn drop(&mut self) {
        self.begin_body();
        let body = self.out.len() - self.body_at;
        let tail_at = self.put_line(body);
        self.out.extend_from_slice(b"\r\n");
        let end = self.out.len();
        let Some(head) = self.out.get_mut(self.at..self.at + HEADER_BYTES) else { return };
        let fields = head.chunks_exact_mut(4);
        let numbers = [self.subject, self.reply, self.headers, body, end - tail_at];
        for (field, number) in fields.skip(4).zip(numbers) {
            field.copy_from_slice(&(number as u32).to_le_bytes());
        }
        if let Some(field) = head.first_chunk_mut() {
            *field = ((end - self.at - 4) as u32).to_le_bytes();
        }
    }
}

#[inline]
fn put_before(out: &mut [u8], end: usize, text: &[u8]) -> usize {
    let start = end - text.len();
    if let Some(field) = out.get_mut(start..end) {
        field.copy_from_slice(text);
    }
    start
}

#[inline]
fn put_number_before(out: &mut [u8], mut end: usize, mut number: usize) -> usize {
    loop {
        end = put_before(out, end, &[b'0' + (number % 10) as u8]);
        number /= 10;
        if number == 0 {
            return end;
        }
    }
}

/// A decoded message that borrows from the buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutgoingMessage<'a> {
    /// Account ID.
    pub account: u32,
    /// See `MessageWriter::begin`.
    pub watch: u64,
    /// See [`push_probe`].
    pub is_probe: bool,
    /// Publish subject.
    pub subject: &'a [u8],
    /// Reply subject, or empty.
    pub reply: &'a [u8],
    /// Header block, or empty.
    pub headers: &'a [u8],
    /// Message payload.
    pub payload: &'a [u8],
    /// `[reply ]sizes\r\nbody\r\n`
    pub(crate) tail: &'a [u8],
}

#[inline(always)]
fn decode_message<'a>(bytes: &mut &'a [u8]) -> Option<OutgoingMessage<'a>> {
    let length = u32::from_le_bytes(take_array(bytes)?) as usize;
    let (mut record, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    let account = u32::from_le_bytes(take_array(&mut record)?);
    let (account, is_probe) = (account & !PROBE_FLAG, account & PROBE_FLAG != 0);
    let watch = u64::from_le_bytes(take_array(&mut record)?);
    let mut length = || take_array(&mut record).map(|number| u32::from_le_bytes(number) as usize);
    let (subject, reply, headers, body, tail) = (length()?, length()?, length()?, length()?, length()?);
    let subject = record.get(..subject)?;
    let tail = record.get(record.len().checked_sub(tail)?..)?;
    let (line, rest) = tail.split_at_checked(tail.len().checked_sub(body + 2)?)?;
    let body = rest.get(..body)?;
    let (headers, payload) = body.split_at_checked(headers)?;
    Some(OutgoingMessage { account, watch, is_probe, subject, reply: line.get(..reply)?, headers, payload, tail })
}

/// Iterates over the complete messages in a buffer.
pub fn decode_messages(mut bytes: &[u8]) -> impl Iterator<Item = OutgoingMessage<'_>> {
    std::iter::from_fn(move || decode_message(&mut bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(out: &mut Vec<u8>, [subject, reply, headers, payload]: [&[u8]; 4]) {
        let mut writer = MessageWriter::begin(out, 7, 1 << 40);
        writer.subject(|out| out.extend_from_slice(subject));
        writer.reply(|out| out.extend_from_slice(reply));
        writer.headers(|out| out.extend_from_slice(headers));
        writer.payload(|out| out.extend_from_slice(payload));
        assert_eq!(writer.bytes(), reply.len() + headers.len() + payload.len());
    }

    #[test]
    fn messages_round_trip() {
        let long = [b'x'; 100_000];
        let all: [([&[u8]; 4], &[u8]); 5] = [
            ([b"a.b", b"reply", b"NATS/1.0\r\n\r\n", b"payload"], b"reply 12 19\r\nNATS/1.0\r\n\r\npayload\r\n"),
            ([b"a.b", b"", b"NATS/1.0\r\n\r\n", b""], b"12 12\r\nNATS/1.0\r\n\r\n\r\n"),
            ([b"a.b", b"r", b"", b"payload"], b"r 7\r\npayload\r\n"),
            ([b"a", b"", b"", b""], b"0\r\n\r\n"),
            ([b"a", &long[..9_000], &long, &long], b""),
        ];
        let mut out = Vec::new();
        all.iter().for_each(|(parts, _)| put(&mut out, *parts));
        let read: Vec<OutgoingMessage<'_>> = decode_messages(&out).collect();
        assert_eq!(read.len(), all.len());
        for (message, (parts, tail)) in read.iter().zip(all) {
            assert_eq!((message.account, message.watch), (7, 1 << 40));
            assert_eq!([message.subject, message.reply, message.headers, message.payload], parts);
            assert!(tail.is_empty() || message.tail == tail, "{}", String::from_utf8_lossy(message.tail));
        }
        let sizes = &read[4].tail[read[4].reply.len()..];
        assert!(sizes.starts_with(b" 100000 200000\r\n"));
        assert_eq!(decode_messages(&out[..out.len() - 1]).count(), all.len() - 1);
    }

    #[test]
    fn probe_has_only_subject() {
        let mut out = Vec::new();
        push_probe(&mut out, 7, 1 << 40, b"x", InboxProbe::default());
        let message = decode_messages(&out).next().unwrap();
        assert_eq!((message.account, message.watch, message.is_probe), (7, 1 << 40, true));
        assert_eq!([message.subject, message.headers, message.payload], [&b"x"[..], b"", b""]);
    }

    #[test]
    fn omitted_parts_are_empty() {
        let mut out = Vec::new();
        MessageWriter::begin(&mut out, 0, 0).subject(|out| out.push(b'x'));
        let message = decode_messages(&out).next().unwrap();
        assert_eq!(
            [message.subject, message.reply, message.headers, message.payload, message.tail],
            [&b"x"[..], b"", b"", b"", b"0\r\n\r\n"]
        );
    }
}
