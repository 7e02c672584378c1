//! What a stream pushes to a consumer on another server: the subject that it was published under hangs on the reply subject,
//! behind an `@`, and clients are to see that one (reference: wire protocol 8.5).

use crate::conn::Sub;
use crate::message::Message;

const ACKNOWLEDGEMENT: &[u8] = b"$JS.ACK.";
/// The `@` of the subject comes after so many dots; stream and consumer before them may have some of their own.
const DOTS: usize = 8;

/// How a client gets such a message: under another subject, with the rest of the reply subject.
pub(crate) struct Pushed<'a> {
    /// The reply subject. It goes before the message's `tail`, which begins behind it.
    pub(crate) reply: &'a [u8],
    /// The subject that the message is stored under.
    pub(crate) subject: &'a [u8],
}

impl<'a> Pushed<'a> {
    /// `None` unless the message is a consumer delivery.
    #[inline]
    pub(crate) fn of(message: &Message<'a>) -> Option<Self> {
        if message.reply.first() != Some(&b'$') {
            return None;
        }
        split(message.reply).map(|(reply, subject)| Self { reply, subject })
    }

    /// The control line for one subscription, up to the reply subject.
    pub(crate) fn prefix<'l>(&self, sub: &Sub, line: &'l mut Vec<u8>) -> &'l [u8] {
        line.clear();
        for part in [b"HMSG ", self.subject, b" ", &sub.sid, b" "] {
            line.extend_from_slice(part);
        }
        line
    }

    /// The message as the client gets it.
    pub(crate) fn message(&self, message: &Message<'a>) -> Message<'a> {
        let cut = message.reply.len();
        Message {
            reply: self.reply,
            tail: message.tail.get(cut..).unwrap_or(&[]),
            borrow_at: message.borrow_at.map(|at| at + cut),
            ..*message
        }
    }
}

/// The reply subject of an acknowledgement, and the subject that hangs on it.
fn split(reply: &[u8]) -> Option<(&[u8], &[u8])> {
    if !reply.starts_with(ACKNOWLEDGEMENT) {
        return None;
    }
    let (mut dots, mut from) = (0, 0);
    let at = memchr::memchr_iter(b'@', reply).find(|&at| {
        dots += memchr::memchr_iter(b'.', reply.get(from..at).unwrap_or_default()).count();
        from = at;
        dots >= DOTS
    })?;
    let subject = reply.get(at + 1..).filter(|subject| !subject.is_empty())?;
    Some((reply.get(..at)?, subject))
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn only_what_hangs_on_an_acknowledgement_is_a_subject() {
        let found = split(b"$JS.ACK.S1.D.1.1.1.5.0@ev.one");
        assert_eq!(found, Some((&b"$JS.ACK.S1.D.1.1.1.5.0"[..], &b"ev.one"[..])));
        let named = split(b"$JS.ACK.S@1.D@1.1.1.1.5.0@a@b");
        assert_eq!(named, Some((&b"$JS.ACK.S@1.D@1.1.1.1.5.0"[..], &b"a@b"[..])));
        for other in [&b"$JS.ACK.S1.D.1.1.1.5.0"[..], b"$JS.ACK.S1.D.1.1.1.5.0@", b"$JS.ACK.S@1.D", b"a.b@c", b"$X.@"] {
            assert_eq!(split(other), None);
        }
    }
}
