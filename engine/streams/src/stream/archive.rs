//! Messages in the form of a backup, and back (reference: jetstream 6.2).
//!
//! An entry is: length of the name, time, sequence, length of headers, length of payload, all of variable length, the time
//! signed; then name, headers and payload. The name of a message is its subject.

use super::copies::RESTORED;
use super::effects::{Effects, Refusal};
use super::Stream;
use crate::entry::{push_record, push_string, Heard, Kind};
use crate::store::{Blocks, Message};

fn push_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn push_entry(out: &mut Vec<u8>, message: &Message<'_>) {
    let Message { seq, time_ns, subject, headers, payload } = *message;
    push_number(out, subject.len() as u64);
    push_number(out, (time_ns << 1 ^ time_ns >> 63) as u64);
    [seq, headers.len() as u64, payload.len() as u64].into_iter().for_each(|number| push_number(out, number));
    [subject, headers, payload].into_iter().for_each(|part| out.extend_from_slice(part));
}

fn number(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (&byte, after) = rest.split_first()?;
        *rest = after;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// The first entry, and what comes behind it. None when it is not there as a whole.
fn entry(mut rest: &[u8]) -> Option<(Message<'_>, &[u8])> {
    let subject = number(&mut rest)? as usize;
    let time = number(&mut rest)?;
    let (seq, headers, payload) = (number(&mut rest)?, number(&mut rest)? as usize, number(&mut rest)? as usize);
    let time_ns = (time >> 1) as i64 ^ -((time & 1) as i64);
    let (subject, rest) = rest.split_at_checked(subject)?;
    let (headers, rest) = rest.split_at_checked(headers)?;
    let (payload, rest) = rest.split_at_checked(payload)?;
    Some((Message { seq, time_ns, subject, headers, payload }, rest))
}

impl<B: Blocks> Stream<B> {
    /// Appends the messages from `from` to `to`, until there are about `bytes`. Gives where to go on, 0 at the end.
    pub fn archive(&mut self, from: u64, to: u64, bytes: usize, out: &mut Vec<u8>) -> Result<u64, Refusal> {
        self.reading(|stream| stream.push_entries(from, to, bytes, out))
    }

    fn push_entries(&mut self, from: u64, to: u64, bytes: usize, out: &mut Vec<u8>) -> u64 {
        let mut next = self.store.next_from(from);
        while let Some(seq) = next.filter(|&seq| seq <= to) {
            if out.len() >= bytes {
                return seq;
            }
            if let Some(message) = self.store.message(seq) {
                push_entry(out, &message);
            }
            next = self.store.next_from(seq + 1);
        }
        0
    }

    /// Takes the whole messages at the front of `entries` into the log; gives how many bytes they were. One without a subject
    /// only says how far sequences went.
    pub fn restore_messages(&self, entries: &[u8], out: &mut Effects) -> usize {
        let mut rest = entries;
        while let Some((message, after)) = entry(rest).filter(|(message, _)| message.seq > 0) {
            push_record(&mut out.propose, Kind::Copy, |body| {
                body.extend_from_slice(&RESTORED.to_le_bytes());
                body.extend_from_slice(&message.seq.to_le_bytes());
                body.extend_from_slice(&message.time_ns.to_le_bytes());
                push_string(body, b"");
                let Message { subject, headers, payload, .. } = message;
                Heard { subject, headers, payload, ..Heard::default() }.write(body);
            });
            rest = after;
        }
        entries.len() - rest.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_read_as_they_were_written() {
        let message =
            Message { seq: 300, time_ns: -5, subject: b"a.b", headers: b"NATS/1.0\r\n\r\n", payload: b"hello" };
        let mut archive = Vec::new();
        push_entry(&mut archive, &message);
        archive.push(0);
        assert_eq!(entry(&archive), Some((message, &[0][..])));
        assert!((0..archive.len() - 1).all(|end| entry(&archive[..end]).is_none()));
    }
}
