//! What streams send: a flat buffer of messages, each with its end as receivers get it. So a message is written once, and
//! large ones leave from where they were written.
//!
//! ```text
//! u32 length · u32 account · u64 watch · u32 subject · u32 reply · u32 headers · u32 body · u32 tail
//! subject · free · [reply ]sizes CR LF headers payload CR LF
//! ```
//!
//! All numbers are little endian; `length` counts what follows it, `body` headers and payload, `tail` everything behind the free
//! room. Sizes are known only at the end: they stand right before the body, and the reply subject moves up to them.

/// Bytes in front of the subject.
const HEAD: usize = 36;
/// Room for a blank, two sizes with a blank between them, and the end of the line.
const SIZES_ROOM: usize = 24;

/// In the number of the account: a probe. Nothing is published.
const QUESTION: u32 = 1 << 31;

/// Asks the router to report if `subject` has no interest, or loses it soon. `watch` comes back with the report.
pub fn ask(out: &mut Vec<u8>, account: u32, watch: u64, subject: &[u8]) {
    Sending::begin(out, account | QUESTION, watch).subject(|out| out.extend_from_slice(subject));
}

/// A message being written; complete when dropped. Its parts come one after another: subject, reply, headers, payload. Those left
/// out are empty.
#[derive(Debug)]
pub struct Sending<'a> {
    out: &'a mut Vec<u8>,
    at: usize,
    subject: usize,
    reply: usize,
    headers: usize,
    /// Where the body begins; 0 as long as it has not.
    body_at: usize,
}

impl<'a> Sending<'a> {
    /// A message in an account. Who sends it hears if nobody gets it, unless the lower half of `watch` is 0; the upper half is the
    /// group that sends.
    #[inline]
    pub fn begin(out: &'a mut Vec<u8>, account: u32, watch: u64) -> Self {
        let at = out.len();
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&account.to_le_bytes());
        out.extend_from_slice(&watch.to_le_bytes());
        out.extend_from_slice(&[0; HEAD - 16]);
        Self { out, at, subject: 0, reply: 0, headers: 0, body_at: 0 }
    }

    #[inline]
    fn part(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> usize {
        let before = self.out.len();
        write(self.out);
        self.out.len() - before
    }

    /// Where it goes.
    #[inline]
    pub fn subject(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.subject = self.part(write);
    }

    /// Where answers go.
    #[inline]
    pub fn reply(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.reply = self.part(write);
    }

    /// A header block.
    #[inline]
    pub fn headers(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.begin_body();
        self.headers = self.part(write);
    }

    /// What is sent.
    #[inline]
    pub fn payload(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.begin_body();
        self.part(write);
    }

    /// How many bytes reply subject, headers and payload have.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.reply + if self.body_at > 0 { self.out.len() - self.body_at } else { 0 }
    }

    #[inline]
    fn begin_body(&mut self) {
        if self.body_at == 0 {
            self.out.extend_from_slice(&[0; SIZES_ROOM]);
            self.body_at = self.out.len();
        }
    }

    /// Writes the line before the body, from its end; gives where it begins.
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
            let from = self.at + HEAD + self.subject;
            self.out.copy_within(from..from + self.reply, at);
        }
        at
    }
}

impl Drop for Sending<'_> {
    #[inline]
    fn drop(&mut self) {
        self.begin_body();
        let body = self.out.len() - self.body_at;
        let tail_at = self.put_line(body);
        self.out.extend_from_slice(b"\r\n");
        let end = self.out.len();
        let Some(head) = self.out.get_mut(self.at..self.at + HEAD) else { return };
        let places = head.chunks_exact_mut(4);
        let numbers = [self.subject, self.reply, self.headers, body, end - tail_at];
        for (place, number) in places.skip(4).zip(numbers) {
            place.copy_from_slice(&(number as u32).to_le_bytes());
        }
        if let Some(place) = head.first_chunk_mut() {
            *place = ((end - self.at - 4) as u32).to_le_bytes();
        }
    }
}

#[inline]
fn put_before(out: &mut [u8], end: usize, text: &[u8]) -> usize {
    let start = end - text.len();
    if let Some(place) = out.get_mut(start..end) {
        place.copy_from_slice(text);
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

/// A message as it stands in a buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outgoing<'a> {
    /// Number of the account that it is published in.
    pub account: u32,
    /// See `Sending::begin`.
    pub watch: u64,
    /// See [`ask`].
    pub is_question: bool,
    /// Where it goes.
    pub subject: &'a [u8],
    /// Where answers go, or empty.
    pub reply: &'a [u8],
    /// Header block, or empty.
    pub headers: &'a [u8],
    /// What comes after it.
    pub payload: &'a [u8],
    /// Both together.
    pub(crate) body: &'a [u8],
    /// How long the body is, and its headers if it has any, as text.
    pub(crate) sizes: &'a [u8],
    /// `[reply ]sizes\r\nbody\r\n`
    pub(crate) tail: &'a [u8],
}

fn number<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (number, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*number)
}

fn read<'a>(bytes: &mut &'a [u8]) -> Option<Outgoing<'a>> {
    let length = u32::from_le_bytes(number(bytes)?) as usize;
    let (mut record, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    let account = u32::from_le_bytes(number(&mut record)?);
    let (account, is_question) = (account & !QUESTION, account & QUESTION != 0);
    let watch = u64::from_le_bytes(number(&mut record)?);
    let mut length = || number(&mut record).map(|number| u32::from_le_bytes(number) as usize);
    let (subject, reply, headers, body, tail) = (length()?, length()?, length()?, length()?, length()?);
    let subject = record.get(..subject)?;
    let tail = record.get(record.len().checked_sub(tail)?..)?;
    let (line, rest) = tail.split_at_checked(tail.len().checked_sub(body + 2)?)?;
    let body = rest.get(..body)?;
    let sizes = line.get(if reply > 0 { reply + 1 } else { 0 }..line.len().checked_sub(2)?)?;
    let (headers, payload) = body.split_at_checked(headers)?;
    Some(Outgoing {
        account,
        watch,
        is_question,
        subject,
        reply: line.get(..reply)?,
        headers,
        payload,
        body,
        sizes,
        tail,
    })
}

/// The messages of a buffer, as far as they are whole.
pub fn outgoing(mut bytes: &[u8]) -> impl Iterator<Item = Outgoing<'_>> {
    std::iter::from_fn(move || read(&mut bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(out: &mut Vec<u8>, [subject, reply, headers, payload]: [&[u8]; 4]) {
        let mut sending = Sending::begin(out, 7, 1 << 40);
        sending.subject(|out| out.extend_from_slice(subject));
        sending.reply(|out| out.extend_from_slice(reply));
        sending.headers(|out| out.extend_from_slice(headers));
        sending.payload(|out| out.extend_from_slice(payload));
        assert_eq!(sending.bytes(), reply.len() + headers.len() + payload.len());
    }

    #[test]
    fn messages_are_read_as_they_were_written() {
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
        let read: Vec<Outgoing<'_>> = outgoing(&out).collect();
        assert_eq!(read.len(), all.len());
        for (message, (parts, tail)) in read.iter().zip(all) {
            assert_eq!((message.account, message.watch), (7, 1 << 40));
            assert_eq!([message.subject, message.reply, message.headers, message.payload], parts);
            assert!(tail.is_empty() || message.tail == tail, "{}", String::from_utf8_lossy(message.tail));
        }
        assert_eq!(read[4].sizes, b"100000 200000");
        assert_eq!(outgoing(&out[..out.len() - 1]).count(), all.len() - 1);
    }

    #[test]
    fn questions_have_a_subject_only() {
        let mut out = Vec::new();
        ask(&mut out, 7, 1 << 40, b"x");
        let message = outgoing(&out).next().unwrap();
        assert_eq!((message.account, message.watch, message.is_question), (7, 1 << 40, true));
        assert_eq!((message.subject, message.body), (&b"x"[..], &b""[..]));
    }

    #[test]
    fn what_is_left_out_is_empty() {
        let mut out = Vec::new();
        Sending::begin(&mut out, 0, 0).subject(|out| out.push(b'x'));
        let message = outgoing(&out).next().unwrap();
        assert_eq!(
            (message.subject, message.reply, message.body, message.tail),
            (&b"x"[..], &b""[..], &b""[..], &b"0\r\n\r\n"[..])
        );
    }
}
