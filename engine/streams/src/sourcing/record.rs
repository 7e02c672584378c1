//! The bodies of `Sourced` records. Each starts with an origin's key or one of two reserved keys.

use crate::api::{Effects, StreamConfig};
use crate::encoding::binary::{push_string, Reader};
use crate::encoding::headers::{parse_ttl, PublishHeaders, Ttl};
use crate::entry::{push_record, InboundMessage, InboundMessages, RecordKind};
use crate::store::Message;

/// Key of the flow control responses that earlier releases wrote. They change no state.
const FLOW_CONTROL: u64 = 0;
/// Source key for messages restored from a backup, which are stored like mirrored ones.
pub(super) const RESTORED: u64 = u64::MAX;

/// In a restored record's identity field, adds its message ID to the duplicate window. Stored records with an empty
/// field are replayed without doing so.
pub(super) const WITH_MESSAGE_ID: &[u8] = b"id";

/// A message in its final form, with its sequence and timestamp in the origin.
pub(crate) struct SourcedMessage<'a> {
    pub(super) key: u64,
    pub(super) seq: u64,
    pub(super) time_ns: i64,
    /// Changes when the origin is recreated.
    pub(super) identity: &'a [u8],
    pub(super) message: InboundMessage<'a>,
    /// The origin sequence that must be stored first; 0 for none. A trailing field, which format 1 ignores.
    pub(super) previous: u64,
}

impl<'a> SourcedMessage<'a> {
    /// Wraps a message from a backup.
    pub(crate) fn restored(message: Message<'a>) -> Self {
        let Message { seq, time_ns, subject, headers, payload } = message;
        let message = InboundMessage { subject, headers, payload, ..InboundMessage::default() };
        Self { key: RESTORED, seq, time_ns, identity: WITH_MESSAGE_ID, message, previous: 0 }
    }

    #[inline]
    pub(super) fn read(mut rest: Reader<'a>) -> Option<Self> {
        let key = rest.u64().filter(|&key| key != FLOW_CONTROL)?;
        let (seq, time_ns, identity) = (rest.u64()?, rest.i64()?, rest.string()?);
        let message = InboundMessages::new(rest.0).next()?;
        let message_bytes = rest.u32()? as usize;
        rest.bytes(message_bytes)?;
        Some(Self { key, seq, time_ns, identity, message, previous: rest.u64().unwrap_or(0) })
    }

    /// Returns the subject of the message in a record.
    pub(crate) fn subject_in(body: &'a [u8]) -> Option<&'a [u8]> {
        Self::read(Reader(body)).map(|sourced| sourced.message.subject)
    }

    /// Returns the message of a record, with its sequence and timestamp in the origin, unless the record only skips sequences.
    pub(crate) fn message_in(body: &'a [u8]) -> Option<Message<'a>> {
        let Self { seq, time_ns, message, .. } = Self::read(Reader(body))?;
        let InboundMessage { subject, headers, payload, .. } = message;
        (!subject.is_empty()).then_some(Message { seq, time_ns, subject, headers, payload })
    }

    /// Returns whether a restore has proposed a record.
    pub(crate) fn is_restored(body: &[u8]) -> bool {
        Reader(body).u64() == Some(RESTORED)
    }

    pub(crate) fn propose(&self, out: &mut Effects) {
        self.write(&mut out.propose);
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        push_record(out, RecordKind::Sourced, |body| {
            body.extend_from_slice(&self.key.to_le_bytes());
            body.extend_from_slice(&self.seq.to_le_bytes());
            body.extend_from_slice(&self.time_ns.to_le_bytes());
            push_string(body, self.identity);
            self.message.write(body);
            if self.previous > 0 {
                body.extend_from_slice(&self.previous.to_le_bytes());
            }
        });
    }

    /// Returns the message's ID and TTL. An invalid or disabled TTL is ignored.
    #[inline]
    pub(super) fn id_and_ttl(&self, config: &StreamConfig) -> (Option<&'a [u8]>, Ttl) {
        let headers = PublishHeaders::parse(self.message.headers);
        let ttl = headers.ttl.filter(|_| config.allow_msg_ttl).and_then(parse_ttl);
        (headers.msg_id, ttl.unwrap_or(Ttl::StreamDefault))
    }
}
