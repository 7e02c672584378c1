//! A stream's output: outgoing messages, Raft proposals, command responses and events.
//!
//! The caller drains and reuses these flat buffers, so there is no allocation per message.

pub(crate) use natsfleet_core::role_link::stream_output::MessageWriter;
pub use natsfleet_core::role_link::stream_output::{decode_messages, OutgoingMessage};
use natsfleet_core::role_link::stream_output::{push_probe, InboxProbe};

use super::{ApiError, CommandReply, Notification};

/// Output accumulated over one or more calls. The caller drains or clears it.
#[derive(Debug, Default)]
pub struct Effects {
    /// Messages for the forwarding thread, in the format of [`natsfleet_core::role_link::stream_output`].
    pub outgoing: Vec<u8>,
    /// The size of the earlier output that waits for the router. The caller sets it, and backlogs are paced by it.
    pub queued_bytes: usize,
    /// A consumer waits for `queued_bytes` to fall.
    pub awaits_queue: bool,
    /// Records for the stream's next entry ([`crate::entry::EntryBuilder::push_records`]). Only the leader produces
    /// them.
    pub propose: Vec<u8>,
    /// Encoded [`Note`](super::Note)s for the other replicas.
    pub notes: Vec<u8>,
    /// Command results by request ID.
    pub responses: Vec<(u64, Result<CommandReply, ApiError>)>,
    /// Events for advisories and the control plane.
    pub events: Vec<Notification>,
}

impl Effects {
    /// Clears all buffers and keeps their capacity.
    pub fn clear(&mut self) {
        self.outgoing.clear();
        self.propose.clear();
        self.notes.clear();
        self.responses.clear();
        self.events.clear();
    }

    /// Returns whether there is no output.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.outgoing.is_empty() && self.propose.is_empty() && self.responses.is_empty() && self.events.is_empty()
    }

    /// Adds the effects of another buffer, whose outgoing messages the caller passes on itself.
    pub fn add_all_but_outgoing(&mut self, other: Self) {
        let Self { outgoing: _, queued_bytes: _, awaits_queue, propose, notes, responses, events } = other;
        self.awaits_queue |= awaits_queue;
        self.propose.extend(propose);
        self.notes.extend(notes);
        self.responses.extend(responses);
        self.events.extend(events);
    }

    /// Returns how much output there is, for `discard_after`.
    #[inline]
    pub(crate) fn mark(&self) -> [usize; 4] {
        [self.outgoing.len(), self.propose.len(), self.responses.len(), self.events.len()]
    }

    /// Drops the output that was added since `mark`.
    pub(crate) fn discard_after(&mut self, [outgoing, propose, responses, events]: [usize; 4]) {
        self.outgoing.truncate(outgoing);
        self.propose.truncate(propose);
        self.responses.truncate(responses);
        self.events.truncate(events);
    }

    /// Sends a message.
    pub fn send(&mut self, address: Address, subject: &[u8], reply: &[u8], headers: &[u8], payload: &[u8]) {
        let mut builder = self.begin_message(address);
        builder.subject(|out| out.extend_from_slice(subject));
        builder.reply(|out| out.extend_from_slice(reply));
        builder.headers(|out| out.extend_from_slice(headers));
        builder.payload(|out| {
            // The line end after a large payload would otherwise grow the buffer, and copy the payload again.
            out.reserve(payload.len() + b"\r\n".len());
            out.extend_from_slice(payload);
        });
    }

    /// Checks for interest in `subject`. The watch ID is reported back if there is none, or if it was gone and returns.
    pub(crate) fn probe_interest(&mut self, address: Address, subject: &[u8], probe: InboxProbe) {
        push_probe(&mut self.outgoing, address.account, address.watch, subject, probe);
    }

    /// Has the router report the inboxes that it has watched for this stream before the role restarted.
    pub(crate) fn ask_for_orphans(&mut self, address: Address) {
        push_probe(&mut self.outgoing, address.account, address.watch, b"", InboxProbe::default());
    }

    /// Starts a message. Write its parts in order: subject, reply, headers, payload. Omitted parts are empty.
    #[inline]
    pub(crate) fn begin_message(&mut self, address: Address) -> MessageWriter<'_> {
        MessageWriter::begin(&mut self.outgoing, address.account, address.watch)
    }
}

/// The account of an outgoing message, and its optional watch ID.
#[derive(Debug, Clone, Copy, Default)]
pub struct Address {
    /// The engine's account ID.
    pub account: u32,
    /// Reported back if the message has no subscriber, unless the lower 32 bits are 0.
    pub watch: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outgoing_messages_round_trip() {
        let mut effects = Effects::default();
        effects.send(Address { account: 7, watch: 9 }, b"a.b", b"reply", b"NATS/1.0\r\n\r\n", b"payload");
        effects.begin_message(Address::default()).subject(|out| out.extend_from_slice(b"x"));
        let read: Vec<_> = decode_messages(&effects.outgoing).collect();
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
