//! Responses to publishers.

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_core::subjects::reserved::MQTT_UNWANTED_END;

use crate::api::{ApiError, RefusedPublishes, StreamConfig, StreamContext};
use crate::encoding::headers::PublishHeaders;
use crate::entry::InboundMessage;
use crate::store::{BlockStorage, Store};

/// So much of the subject of a rejected publish is kept for the survey.
const SUBJECT_BYTES_MAX: usize = 200;

/// The outcome of a publish that was not rejected.
pub(super) enum PublishOutcome {
    /// Assigned this sequence. An interest stream without a matching consumer does not keep the message.
    Stored(u64),
    /// Like `Stored`, for an MQTT session, which is told that no consumer wants the subject.
    Unwanted(u64),
    /// Incremented a counter: the sequence and the new payload. A limit may have removed the message already.
    Counted(u64, Vec<u8>),
    /// A duplicate of the message with this sequence.
    Duplicate(u64),
    /// Staged until its atomic batch commits.
    Staged,
    /// Committed an atomic batch: last sequence and message count.
    BatchCommitted(u64, u64),
    /// Ended a fast batch: last sequence, message count and batch ID.
    FastBatchEnded(u64, u64, String),
    /// Ended a fast batch whose only message is a duplicate: its sequence and the batch ID.
    FastBatchDuplicate(u64, String),
    /// Any response has already been sent.
    Responded,
}

/// Encodes the PubAcks of one stream.
#[derive(Debug, Default)]
pub(super) struct PubAckWriter {
    /// The PubAck JSON up to the sequence number.
    ack_prefix: Vec<u8>,
}

impl PubAckWriter {
    pub(super) fn new(config: &StreamConfig, domain: &str) -> Self {
        let text = |text: &str| serde_json::to_string(text).unwrap_or_default();
        let domain = if domain.is_empty() { String::new() } else { format!(",\"domain\":{}", text(domain)) };
        let ack_prefix = format!("{{\"stream\":{}{domain},\"seq\":", text(&config.name)).into_bytes();
        Self { ack_prefix }
    }

    /// Like `send`, for a stored message that is no counter.
    #[inline]
    pub(super) fn send_stored(&self, reply: &[u8], seq: u64, ctx: &mut StreamContext<'_>) {
        if reply.is_empty() || ctx.config.no_ack {
            return;
        }
        let mut builder = ctx.out.begin_message(ctx.address());
        builder.subject(|out| out.extend_from_slice(reply));
        builder.payload(|out| self.push_ack(out, seq, b"}"));
    }

    #[inline]
    pub(super) fn send(
        &self,
        inbound: &InboundMessage<'_>,
        outcome: &PublishOutcome,
        store: &mut Store<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) {
        let ends_fast_batch =
            matches!(outcome, PublishOutcome::FastBatchEnded(..) | PublishOutcome::FastBatchDuplicate(..));
        if inbound.reply.is_empty()
            || (ctx.config.no_ack && !ends_fast_batch)
            || matches!(outcome, PublishOutcome::Responded)
        {
            return;
        }
        let counter_payload = match outcome {
            PublishOutcome::Stored(seq) if ctx.config.allow_msg_counter => {
                store.pinned(*seq).map(|m| m.payload.to_vec())
            }
            PublishOutcome::Counted(_, payload) => Some(payload.clone()),
            _ => None,
        };
        let mut builder = ctx.out.begin_message(ctx.address());
        builder.subject(|out| out.extend_from_slice(inbound.reply));
        builder.payload(|out| match outcome {
            PublishOutcome::Stored(seq) | PublishOutcome::Counted(seq, _) if counter_payload.is_some() => {
                let payload = counter_payload.unwrap_or_default();
                self.push_ack(out, *seq, &[b",", payload.get(1..).unwrap_or(b"}")].concat());
            }
            PublishOutcome::Staged | PublishOutcome::Responded => {}
            PublishOutcome::BatchCommitted(seq, count) => {
                let id = PublishHeaders::parse(inbound.headers).batch.unwrap_or_default();
                self.push_batch_ack(out, *seq, &String::from_utf8_lossy(id), *count);
            }
            PublishOutcome::FastBatchEnded(seq, count, id) => self.push_batch_ack(out, *seq, id, *count),
            PublishOutcome::FastBatchDuplicate(seq, id) => {
                let id = serde_json::to_string(id).unwrap_or_default();
                self.push_ack(out, *seq, format!(r#","duplicate": true,"batch":{id},"count":1}}"#).as_bytes());
            }
            PublishOutcome::Stored(seq) | PublishOutcome::Counted(seq, _) => self.push_ack(out, *seq, b"}"),
            PublishOutcome::Unwanted(seq) => self.push_ack(out, *seq, MQTT_UNWANTED_END),
            PublishOutcome::Duplicate(seq) => self.push_ack(out, *seq, b",\"duplicate\": true}"),
        });
    }

    #[inline]
    fn push_ack(&self, out: &mut Vec<u8>, seq: u64, end: &[u8]) {
        out.extend_from_slice(&self.ack_prefix);
        out.extend_from_slice(itoa::Buffer::new().format(seq).as_bytes());
        out.extend_from_slice(end);
    }

    fn push_batch_ack(&self, out: &mut Vec<u8>, seq: u64, id: &str, count: u64) {
        let id = serde_json::to_string(id).unwrap_or_default();
        self.push_ack(out, seq, format!(",\"batch\":{id},\"count\":{count}}}").as_bytes());
    }
}

/// Counts a rejection, and sends the publisher an error response.
pub(crate) fn send_rejection(inbound: &InboundMessage<'_>, error: &ApiError, ctx: &mut StreamContext<'_>) {
    count_refusal(ctx.refused, error, inbound.subject);
    let config = ctx.config;
    if inbound.reply.is_empty() || config.no_ack {
        return;
    }
    let ApiError { code, err_code, description } = error;
    let text = |text: &str| serde_json::to_string(text).unwrap_or_default();
    let (description, stream) = (text(description), text(&config.name));
    let error = format!(r#"{{"code":{code},"err_code":{err_code},"description":{description}}}"#);
    let body = format!(r#"{{"error":{error},"stream":{stream},"seq":0}}"#);
    ctx.out.send(ctx.address(), inbound.reply, b"", b"", body.as_bytes());
}

/// Counts a rejected publish until the next survey. Many causes share the code `StoreFailed`, so the first word of the
/// description tells them apart.
#[cold]
pub(super) fn count_refusal(refused: &mut Vec<RefusedPublishes>, error: &ApiError, subject: &[u8]) {
    fn kind(error: &ApiError) -> (u16, Option<&str>) {
        (error.err_code, error.description.split(' ').next().filter(|_| error.is(ErrorCode::StoreFailed)))
    }
    match refused.iter_mut().find(|each| kind(&each.error) == kind(error)) {
        Some(each) => each.count += 1,
        None => {
            let subject = String::from_utf8_lossy(subject.get(..SUBJECT_BYTES_MAX).unwrap_or(subject)).into_owned();
            refused.push(RefusedPublishes { error: error.clone(), count: 1, subject });
        }
    }
}
