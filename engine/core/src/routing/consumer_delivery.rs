//! Consumer deliveries between servers carry the stored subject in the reply subject, as `<ack subject>@<subject>`.
//! This module restores it for the client.

use crate::connections::Sub;
use crate::protocol::scan::count_dots;
use crate::protocol::Message;
use crate::subjects::reserved::ACK_PREFIX;

/// Minimum number of dots before the `@` separator. An earlier `@` is part of a stream or consumer name.
const ACK_DOTS_MIN: usize = 8;

/// The subject and reply subject that a client sees on a consumer delivery.
pub(crate) struct ConsumerDelivery<'a> {
    /// The ack subject. It is not part of the rewritten message's `tail` and must be written before it.
    pub(crate) reply: &'a [u8],
    /// The subject that the message is stored under.
    pub(crate) subject: &'a [u8],
}

impl<'a> ConsumerDelivery<'a> {
    /// `None` unless the message is a consumer delivery.
    #[inline]
    pub(crate) fn from_message(message: &Message<'a>) -> Option<Self> {
        if message.reply.first() != Some(&b'$') {
            return None;
        }
        split(message.reply).map(|(reply, subject)| Self { reply, subject })
    }

    /// Builds the control line for one subscription, up to the reply subject.
    pub(crate) fn prefix<'l>(&self, sub: &Sub, line: &'l mut Vec<u8>) -> &'l [u8] {
        line.clear();
        for part in [b"HMSG ", self.subject, b" ", &sub.sid, b" "] {
            line.extend_from_slice(part);
        }
        line
    }

    /// Returns the message as the client receives it.
    pub(crate) fn message(&self, message: &Message<'a>) -> Message<'a> {
        let reply_len = message.reply.len();
        Message {
            reply: self.reply,
            tail: message.tail.get(reply_len..).unwrap_or(&[]),
            borrow_at: message.borrow_at.map(|at| at + reply_len),
            ..*message
        }
    }
}

/// Returns the ack subject in the reply subject of a delivery.
pub(crate) fn ack_subject(reply: &[u8]) -> &[u8] {
    split(reply).map_or(reply, |(ack, _)| ack)
}

/// Splits a reply subject into the ack subject and the stored subject.
#[inline]
pub(crate) fn split(reply: &[u8]) -> Option<(&[u8], &[u8])> {
    if !reply.starts_with(ACK_PREFIX) {
        return None;
    }
    let (mut dots, mut from) = (0, 0);
    let at = memchr::memchr_iter(b'@', reply).find(|&at| {
        dots += count_dots(reply.get(from..at).unwrap_or_default());
        from = at;
        dots >= ACK_DOTS_MIN
    })?;
    let subject = reply.get(at + 1..).filter(|subject| !subject.is_empty())?;
    Some((reply.get(..at)?, subject))
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn splits_stored_subject_from_ack_subject() {
        let found = split(b"$JS.ACK.S1.D.1.1.1.5.0@ev.one");
        assert_eq!(found, Some((&b"$JS.ACK.S1.D.1.1.1.5.0"[..], &b"ev.one"[..])));
        let named = split(b"$JS.ACK.S@1.D@1.1.1.1.5.0@a@b");
        assert_eq!(named, Some((&b"$JS.ACK.S@1.D@1.1.1.1.5.0"[..], &b"a@b"[..])));
        for other in [&b"$JS.ACK.S1.D.1.1.1.5.0"[..], b"$JS.ACK.S1.D.1.1.1.5.0@", b"$JS.ACK.S@1.D", b"a.b@c", b"$X.@"] {
            assert_eq!(split(other), None);
        }
    }
}
