//! The publish rules that apply only to entries of format 1. They must not change what is stored.

use std::collections::BTreeMap;

use super::admission::{Admission, Candidate, Check};
use super::atomic_batch::{check_supported, push_staged, AtomicBatches};
use super::batch_limits::ID_BYTES_MAX;
use super::counters::counter_value;
use super::fast_batch::{format_ack, format_error, format_gap, parse_reply, FastBatch, Operation, ACK_INTERVAL_MAX};
use super::pub_ack::PublishOutcome;
use super::Ingest;
use crate::api::{require, ApiError, StreamConfig, StreamContext};
use crate::encoding::headers::PublishHeaders;
use crate::entry::{InboundMessage, InboundMessages};
use crate::formats::Format;
use crate::retention::Contents;
use crate::store::{BlockStorage, Store};
use natsfleet_core::protocol::error_codes::ErrorCode;

const ATOMIC_SEQ_MAX: u64 = 1000;
const FAST_BATCHES_MAX: usize = 1000;

pub(super) const CHECKS: &[Check] = {
    use Check::*;
    &[
        RecordSize,
        Sealed,
        Increment,
        ExpectedStream,
        Format1,
        Ttl,
        ExpectedSubjectSeq,
        ExpectedSeq,
        SourceHeader,
        Duplicate,
        ExpectedMsgId,
        Rollup,
        MessageSize,
        HeaderSize,
        Room,
    ]
};

/// Any schedule header is rejected, and a TTL of zero needs `allow_msg_ttl`. A counter's total does not count as size.
pub(super) fn check_headers(
    message: &InboundMessage<'_>,
    headers: &PublishHeaders<'_>,
    store: &mut Store<impl BlockStorage>,
    config: &StreamConfig,
) -> Result<(), ApiError> {
    if config.allow_msg_counter {
        require(headers.increment.is_some(), ErrorCode::IncrementMissing)?;
        require(counter_value(store, message.subject).is_some(), ErrorCode::CounterBroken)?;
    }
    require(headers.ttl.is_none() || config.allow_msg_ttl, ErrorCode::TtlDisabled)?;
    require(!headers.schedules, ErrorCode::SchedulesDisabled)
}

/// Sequence 0 leaves an atomic batch open and 1 restarts it. An unsupported header ends it at once, and the end-of-batch
/// message counts towards its size.
pub(super) fn before_staging(
    batches: &mut AtomicBatches,
    id: &[u8],
    batch_seq: u64,
    headers: &PublishHeaders<'_>,
    ctx: &mut StreamContext<'_>,
) -> Result<(), ApiError> {
    require(batch_seq > 0, ErrorCode::AtomicSequenceMissing)?;
    require(!headers.api_level.is_some_and(|level| level.starts_with(b"-")), ErrorCode::ApiLevelRequired)
        .and_then(|()| check_supported(headers))
        .inspect_err(|_| batches.abandon(id, "unsupported", ctx))?;
    if batch_seq == 1 {
        batches.discard(id);
    }
    require(batch_seq <= ATOMIC_SEQ_MAX, ErrorCode::AtomicTooLarge).inspect_err(|_| batches.abandon(id, "large", ctx))
}

/// Returns the messages with `Nats-Batch-Commit` added to the last one, before they are validated.
pub(super) fn mark_last_as_commit(messages: &[u8]) -> Vec<u8> {
    let mut all = Vec::with_capacity(messages.len() + 32);
    let mut rest = InboundMessages::new(messages).peekable();
    while let Some(message) = rest.next() {
        push_staged(&mut all, &message, false, rest.peek().is_none());
    }
    all
}

/// A fast batch continues after a rejected or repeated message, and can be restarted.
pub(super) fn publish_fast(
    batches: &mut BTreeMap<Vec<u8>, FastBatch>,
    message: &InboundMessage<'_>,
    publish_headers: &PublishHeaders<'_>,
    ingest: &mut Ingest,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &mut StreamContext<'_>,
) -> Result<PublishOutcome, ApiError> {
    require(ctx.config.allow_batched, ErrorCode::BatchDisabled)?;
    let parsed = parse_reply(message.reply, Format::V1).ok_or(ErrorCode::BatchPatternInvalid)?;
    require((1..=ID_BYTES_MAX).contains(&parsed.id.len()), ErrorCode::BatchIdInvalid)?;
    let existing = batches.get(parsed.id).cloned();
    let starts = existing.is_none() || (parsed.operation == Operation::Start && parsed.batch_seq == 1);
    if starts && (parsed.batch_seq != 1 || parsed.operation == Operation::Ping) {
        return Err(ErrorCode::BatchIdUnknown.into());
    }
    if existing.is_none() && batches.len() >= FAST_BATCHES_MAX {
        return Err(ErrorCode::BatchTooManyInflight.into());
    }
    let mut batch = existing.filter(|_| !starts).unwrap_or_default();
    if starts {
        batch.requested_interval = parsed.ack_interval.min(ACK_INTERVAL_MAX);
        batch.ack_interval = if batches.is_empty() { batch.requested_interval } else { 1 };
        batch.next_ack_at = batch.ack_interval;
    }
    batch.last_active_ns = ctx.time_ns;
    if parsed.operation == Operation::Ping {
        respond(message, &format_ack(batch.batch_seq, batch.ack_interval), ctx);
        batches.insert(parsed.id.to_vec(), batch);
        return Ok(PublishOutcome::Responded);
    }
    let mut ends = matches!(parsed.operation, Operation::Commit | Operation::End);
    let missing = parsed.batch_seq > batch.batch_seq + 1;
    if missing {
        respond(message, &format_gap(batch.batch_seq + 1, parsed.batch_seq), ctx);
        ends |= parsed.fail_on_gap;
    }
    let stores =
        parsed.batch_seq > batch.batch_seq && parsed.operation != Operation::End && !(missing && parsed.fail_on_gap);
    if stores {
        let candidate = Candidate { message, headers: publish_headers, staged: None };
        match candidate.admit(ingest, contents, ctx) {
            Ok(Admission::Accepted(directives)) => {
                batch.last_seq = ingest.store_admitted(message, publish_headers, &directives, contents, ctx);
                batch.count += 1;
            }
            Ok(Admission::Duplicate(_)) => {}
            Err(error) => respond(message, &format_error(parsed.batch_seq, &error), ctx),
        }
    }
    batch.batch_seq = batch.batch_seq.max(parsed.batch_seq);
    if ends {
        batches.remove(parsed.id);
        return Ok(PublishOutcome::FastBatchEnded(
            batch.last_seq,
            batch.count,
            String::from_utf8_lossy(parsed.id).into_owned(),
        ));
    }
    if starts {
        respond(message, &format_ack(0, batch.ack_interval), ctx);
    }
    if batch.batch_seq >= batch.next_ack_at {
        if batches.len() <= 1 {
            batch.ack_interval = (batch.ack_interval * 2).min(batch.requested_interval);
        }
        batch.next_ack_at = batch.batch_seq + batch.ack_interval;
        respond(message, &format_ack(batch.batch_seq, batch.ack_interval), ctx);
    }
    batches.insert(parsed.id.to_vec(), batch);
    Ok(PublishOutcome::Responded)
}

fn respond(message: &InboundMessage<'_>, response: &str, ctx: &mut StreamContext<'_>) {
    if ctx.is_leader && !ctx.config.no_ack {
        ctx.out.send(ctx.address(), message.reply, b"", b"", response.as_bytes());
    }
}
