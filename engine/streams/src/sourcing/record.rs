//! The bodies of `Sourced` records. Each starts with an origin's key or one of two reserved keys.

use crate::api::{Effects, StreamConfig, StreamContext};
use crate::encoding::binary::{push_string, Reader};
use crate::encoding::headers::{parse_ttl, push_number, push_with, PublishHeaders, Ttl};
use crate::entry::{push_record, InboundMessage, InboundMessages, RecordKind};
use crate::store::Message;

const FLOW_CONTROL: u64 = 0;
/// Source key for messages restored from a backup, which are stored like mirrored ones.
pub(super) const RESTORED: u64 = u64::MAX;

/// In a restored record's identity field, adds its message ID to the duplicate window. Stored records with an empty
/// field are replayed without doing so.
pub(super) const WITH_MESSAGE_ID: &[u8] = b"id";

/// A decoded record.
pub(super) enum SourcedRecord<'a> {
    Message(SourcedMessage<'a>),
    FlowControl(FlowControlResponse<'a>),
}

impl<'a> SourcedRecord<'a> {
    #[inline]
    pub(super) fn read(mut rest: Reader<'a>) -> Option<Self> {
        Some(match rest.u64()? {
            FLOW_CONTROL => {
                Self::FlowControl(FlowControlResponse { consumer_seq: rest.u64()?, seq: rest.u64()?, reply: rest.0 })
            }
            key => Self::Message(SourcedMessage {
                key,
                seq: rest.u64()?,
                time_ns: rest.i64()?,
                identity: rest.string()?,
                message: InboundMessages::new(rest.0).next()?,
            }),
        })
    }
}

/// A message in its final form, with its sequence and timestamp in the origin.
pub(crate) struct SourcedMessage<'a> {
    pub(super) key: u64,
    pub(super) seq: u64,
    pub(super) time_ns: i64,
    /// Changes when the origin is recreated.
    pub(super) identity: &'a [u8],
    pub(super) message: InboundMessage<'a>,
}

impl<'a> SourcedMessage<'a> {
    /// Wraps a message from a backup.
    pub(crate) fn restored(message: Message<'a>) -> Self {
        let Message { seq, time_ns, subject, headers, payload } = message;
        let message = InboundMessage { subject, headers, payload, ..InboundMessage::default() };
        Self { key: RESTORED, seq, time_ns, identity: WITH_MESSAGE_ID, message }
    }

    pub(crate) fn propose(&self, out: &mut Effects) {
        push_record(&mut out.propose, RecordKind::Sourced, |body| {
            body.extend_from_slice(&self.key.to_le_bytes());
            body.extend_from_slice(&self.seq.to_le_bytes());
            body.extend_from_slice(&self.time_ns.to_le_bytes());
            push_string(body, self.identity);
            self.message.write(body);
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

/// A response to the origin's flow control request. It goes through the Raft log, so that it is sent only after the
/// earlier messages are stored: the origin may then discard them.
pub(super) struct FlowControlResponse<'a> {
    pub(super) consumer_seq: u64,
    pub(super) seq: u64,
    pub(super) reply: &'a [u8],
}

impl FlowControlResponse<'_> {
    pub(super) fn propose(&self, out: &mut Effects) {
        push_record(&mut out.propose, RecordKind::Sourced, |body| {
            for number in [FLOW_CONTROL, self.consumer_seq, self.seq] {
                body.extend_from_slice(&number.to_le_bytes());
            }
            body.extend_from_slice(self.reply);
        });
    }

    pub(super) fn send(&self, ctx: &mut StreamContext<'_>) {
        let mut headers = Vec::new();
        push_with(&mut headers, b"", |out| {
            push_number(out, "Nats-Last-Consumer", self.consumer_seq);
            push_number(out, "Nats-Last-Stream", self.seq);
        });
        ctx.out.send(ctx.address(), self.reply, b"", &headers, b"");
    }
}
