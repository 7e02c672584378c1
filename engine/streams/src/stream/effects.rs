//! What a stream wants done: messages sent, records put into the log, questions answered, events noted.
//!
//! Everything goes into flat buffers that the caller empties and hands back: nothing is allocated per message.

use crate::error_codes::ErrorCode;
use natsfleet_core::outgoing::ask;
pub(crate) use natsfleet_core::outgoing::Sending;
pub use natsfleet_core::outgoing::{outgoing, Outgoing};

/// Why an order was refused, as the API says it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The class of the error, as in HTTP.
    pub code: u16,
    /// Its number in the API.
    pub err_code: u16,
    /// Its text.
    pub description: String,
}

impl Refusal {
    /// Creates an error with a specific description. `From<ErrorCode>` uses the default one.
    pub fn new(error: ErrorCode, description: impl Into<String>) -> Self {
        Self { code: error.status(), err_code: error as u16, description: description.into() }
    }

    /// Returns whether this error has the given code.
    pub fn is(&self, error: ErrorCode) -> bool {
        self.err_code == error as u16
    }
}

impl From<ErrorCode> for Refusal {
    fn from(error: ErrorCode) -> Self {
        Self::new(error, error.description())
    }
}

/// The effects of one or several calls. The caller takes what it wants and clears the rest.
#[derive(Debug, Default)]
pub struct Effects {
    /// Messages for the forwarding thread, as [`natsfleet_core::outgoing`] has them.
    pub outgoing: Vec<u8>,
    /// Records for the next entry of this stream ([`crate::entry::Entry::records`]). Only a leader has any.
    pub propose: Vec<u8>,
    /// Answers to orders, by ticket: the JSON of the API's answer without its type, or why not.
    pub answers: Vec<(u64, Result<String, Refusal>)>,
    /// What happened, one JSON object each, for advisories and the control plane's books. `what` names it; all but `gap`
    /// have `consumer`, its name:
    ///
    /// | `what` | when | further members |
    /// |---|---|---|
    /// | `nak` | a client wants a message again | `consumer_seq`, `stream_seq`, `deliveries` |
    /// | `terminated` | a message is never delivered again | the same, and `reason` if there is one |
    /// | `max_deliver` | it was delivered as often as allowed | the same |
    /// | `acknowledged` | a sampled acknowledgement | the same, and `ack_time` in nanoseconds |
    /// | `pinned`, `unpinned` | a client got or lost its group | `group`, `pinned_id` or `reason` |
    /// | `resumed` | its pause is over without a request | `pause_until` |
    /// | `inactive` | nobody used it for its `inactive_threshold`: it is to be deleted | |
    /// | `stuck` | it should deliver and does not: a fault | |
    /// | `batch_abandoned` | a batch will not be stored; without `consumer` | `batch`, `reason` |
    /// | `gap` | a message of another stream is missing: it is to be followed anew | `source` |
    pub notes: Vec<String>,
}

impl Effects {
    /// Forgets everything and keeps the room.
    pub fn clear(&mut self) {
        self.outgoing.clear();
        self.propose.clear();
        self.answers.clear();
        self.notes.clear();
    }

    /// True when there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.outgoing.is_empty() && self.propose.is_empty() && self.answers.is_empty() && self.notes.is_empty()
    }

    /// Sends a message.
    pub fn send(&mut self, address: Address, subject: &[u8], reply: &[u8], headers: &[u8], payload: &[u8]) {
        let mut sending = self.sending(address);
        sending.subject(|out| out.extend_from_slice(subject));
        sending.reply(|out| out.extend_from_slice(reply));
        sending.headers(|out| out.extend_from_slice(headers));
        sending.payload(|out| out.extend_from_slice(payload));
    }

    /// Asks whether anybody listens: what has a watch comes back if nobody does.
    pub(crate) fn ask(&mut self, address: Address, subject: &[u8]) {
        ask(&mut self.outgoing, address.account, address.watch, subject);
    }

    /// Sends a message whose parts are written one after another, in this order: subject, reply, headers, payload.
    /// Those left out are empty.
    #[inline]
    pub(crate) fn sending(&mut self, address: Address) -> Sending<'_> {
        Sending::begin(&mut self.outgoing, address.account, address.watch)
    }
}

/// In which account a message is sent, and whether somebody wants to know that nobody got it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Address {
    /// The engine's number of the account.
    pub account: u32,
    /// Comes back when nobody got the message; the lower half is 0 for no wish to hear.
    pub watch: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_read_as_they_were_sent() {
        let mut effects = Effects::default();
        effects.send(Address { account: 7, watch: 9 }, b"a.b", b"reply", b"NATS/1.0\r\n\r\n", b"payload");
        effects.sending(Address::default()).subject(|out| out.extend_from_slice(b"x"));
        let read: Vec<_> = outgoing(&effects.outgoing).collect();
        assert_eq!(read.len(), 2);
        assert_eq!(
            (read[0].account, read[0].watch, read[0].subject, read[0].reply),
            (7, 9, &b"a.b"[..], &b"reply"[..])
        );
        assert_eq!((read[0].headers, read[0].payload), (&b"NATS/1.0\r\n\r\n"[..], &b"payload"[..]));
        assert_eq!((read[1].subject, read[1].payload), (&b"x"[..], &b""[..]));
        effects.clear();
        assert!(effects.is_empty());
    }
}
