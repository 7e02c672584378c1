//! Fast batch publishing: messages are stored on arrival and acknowledged periodically.
//!
//! The reply subject carries the batch state: `<prefix>.<batch>.<flow>.<gap>.<seq>.<operation>.$FI`. Each response goes
//! to the reply subject of the message that triggered it. Acks tell the publisher the current ack interval.

use std::collections::BTreeMap;

use super::ingest::Admission;
use super::pub_ack::PublishOutcome;
use super::validation::StagedTotals;
use super::Ingest;
use crate::api::{ApiError, StreamContext};
use crate::encoding::binary::{push_string, Reader};
use crate::encoding::headers::PublishHeaders;
use crate::entry::InboundMessage;
use crate::error_codes::ErrorCode;
use crate::retention::Contents;
use crate::store::BlockStorage;

const REPLY_SUFFIX: &[u8] = b".$FI";
/// Default and maximum number of messages between acks.
const DEFAULT_ACK_INTERVAL: u64 = 10;
const ACK_INTERVAL_MAX: u64 = 500;
/// Maximum open batches per stream.
const BATCHES_MAX: usize = 1000;
const ID_BYTES_MAX: usize = 64;
/// A batch is dropped after this long without a message.
const IDLE_TIMEOUT_NS: i64 = 10_000_000_000;

/// An open fast batch.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct FastBatch {
    /// Highest batch sequence received.
    batch_seq: u64,
    next_ack_at: u64,
    /// Current number of messages between acks; grows to `requested_interval`.
    ack_interval: u64,
    requested_interval: u64,
    /// Messages stored. `last_seq` is the stream sequence of the latest.
    count: u64,
    last_seq: u64,
    last_active_ns: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Start,
    Append,
    Commit,
    End,
    Ping,
}

/// A parsed fast batch reply subject.
#[derive(Debug, PartialEq, Eq)]
struct BatchReply<'a> {
    id: &'a [u8],
    ack_interval: u64,
    /// Whether a gap ends the batch.
    fail_on_gap: bool,
    batch_seq: u64,
    operation: Operation,
}

fn parse_reply(reply: &[u8]) -> Option<BatchReply<'_>> {
    let mut tokens = reply.strip_suffix(REPLY_SUFFIX)?.rsplit(|&byte| byte == b'.');
    let operation = match tokens.next()? {
        b"0" => Operation::Start,
        b"1" => Operation::Append,
        b"2" => Operation::Commit,
        b"3" => Operation::End,
        b"4" => Operation::Ping,
        _ => return None,
    };
    let batch_seq = std::str::from_utf8(tokens.next()?).ok()?.parse().ok()?;
    let fail_on_gap = match tokens.next()? {
        b"fail" => true,
        b"ok" => false,
        _ => return None,
    };
    let ack_interval =
        std::str::from_utf8(tokens.next()?).ok().and_then(|ack_interval| ack_interval.parse::<u16>().ok());
    let ack_interval = ack_interval.filter(|&ack_interval| ack_interval > 0).map_or(DEFAULT_ACK_INTERVAL, u64::from);
    let id = tokens.next()?;
    tokens.next()?;
    Some(BatchReply { id, ack_interval, fail_on_gap, batch_seq, operation })
}

fn format_ack(batch_seq: u64, ack_interval: u64) -> String {
    format!(r#"{{"type":"ack","seq":{batch_seq},"msgs":{ack_interval}}}"#)
}

/// Returns whether a reply subject belongs to a fast batch.
#[inline]
pub(super) fn is_fast_batch(reply: &[u8]) -> bool {
    reply.ends_with(REPLY_SUFFIX)
}

/// A stream's open fast batches, by ID.
#[derive(Debug, Default)]
pub(super) struct FastBatches {
    batches: BTreeMap<Vec<u8>, FastBatch>,
}

impl FastBatches {
    /// Handles a fast batch message and sends an ack if one is due.
    pub(super) fn publish(
        &mut self,
        message: &InboundMessage<'_>,
        publish_headers: &PublishHeaders<'_>,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<PublishOutcome, ApiError> {
        if !ctx.config.allow_batched {
            return Err(ErrorCode::BatchDisabled.into());
        }
        let Some(parsed) = parse_reply(message.reply) else { return Err(ErrorCode::BatchPatternInvalid.into()) };
        if parsed.id.is_empty() || parsed.id.len() > ID_BYTES_MAX {
            return Err(ErrorCode::BatchIdInvalid.into());
        }
        let existing = self.batches.get(parsed.id).copied();
        let starts = existing.is_none() || (parsed.operation == Operation::Start && parsed.batch_seq == 1);
        if starts && (parsed.batch_seq != 1 || parsed.operation == Operation::Ping) {
            return Err(ErrorCode::BatchIdUnknown.into());
        }
        if existing.is_none() && self.batches.len() >= BATCHES_MAX {
            return Err(ErrorCode::BatchTooManyInflight.into());
        }
        let mut batch = existing.filter(|_| !starts).unwrap_or_default();
        if starts {
            batch.requested_interval = parsed.ack_interval.min(ACK_INTERVAL_MAX);
            batch.ack_interval = if self.batches.is_empty() { batch.requested_interval } else { 1 };
            batch.next_ack_at = batch.ack_interval;
        }
        batch.last_active_ns = ctx.time_ns;
        if parsed.operation == Operation::Ping {
            respond(message, &format_ack(batch.batch_seq, batch.ack_interval), ctx);
            self.batches.insert(parsed.id.to_vec(), batch);
            return Ok(PublishOutcome::Responded);
        }
        let mut ends = matches!(parsed.operation, Operation::Commit | Operation::End);
        let missing = parsed.batch_seq > batch.batch_seq + 1;
        if missing {
            let (expected, batch_seq) = (batch.batch_seq + 1, parsed.batch_seq);
            respond(message, &format!(r#"{{"type":"gap","last_seq":{expected},"seq":{batch_seq}}}"#), ctx);
            ends |= parsed.fail_on_gap;
        }
        let stores = parsed.batch_seq > batch.batch_seq
            && parsed.operation != Operation::End
            && !(missing && parsed.fail_on_gap);
        if stores {
            match ingest.admit(message, publish_headers, &StagedTotals::default(), contents.store_mut(), ctx.config) {
                Ok(Admission::Accepted(directives)) => {
                    batch.last_seq = ingest.store_admitted(message, &directives, contents, ctx);
                    batch.count += 1;
                }
                Ok(Admission::Duplicate(_)) => {}
                Err(ApiError { code, err_code, description }) => {
                    let (batch_seq, text) = (parsed.batch_seq, serde_json::to_string(&description).unwrap_or_default());
                    let error = format!(r#"{{"code":{code},"err_code":{err_code},"description":{text}}}"#);
                    respond(message, &format!(r#"{{"type":"err","seq":{batch_seq},"error":{error}}}"#), ctx);
                }
            }
        }
        batch.batch_seq = batch.batch_seq.max(parsed.batch_seq);
        if ends {
            self.batches.remove(parsed.id);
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
            if self.batches.len() <= 1 {
                batch.ack_interval = (batch.ack_interval * 2).min(batch.requested_interval);
            }
            batch.next_ack_at = batch.batch_seq + batch.ack_interval;
            respond(message, &format_ack(batch.batch_seq, batch.ack_interval), ctx);
        }
        self.batches.insert(parsed.id.to_vec(), batch);
        Ok(PublishOutcome::Responded)
    }

    pub(super) fn expire(&mut self, now_ns: i64) {
        if !self.batches.is_empty() {
            self.batches.retain(|_, batch| batch.last_active_ns + IDLE_TIMEOUT_NS > now_ns);
        }
    }

    pub(super) fn save(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.batches.len() as u32).to_le_bytes());
        for (id, batch) in &self.batches {
            push_string(out, id);
            let FastBatch { batch_seq, next_ack_at, ack_interval, requested_interval, count, last_seq, last_active_ns } =
                *batch;
            for part in
                [batch_seq, next_ack_at, ack_interval, requested_interval, count, last_seq, last_active_ns as u64]
            {
                out.extend_from_slice(&part.to_le_bytes());
            }
        }
    }

    pub(super) fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        for _ in 0..rest.u32()? {
            let id = rest.string()?.to_vec();
            let (batch_seq, next_ack_at, ack_interval) = (rest.u64()?, rest.u64()?, rest.u64()?);
            let (requested_interval, count, last_seq) = (rest.u64()?, rest.u64()?, rest.u64()?);
            let last_active_ns = rest.i64()?;
            self.batches.insert(
                id,
                FastBatch { batch_seq, next_ack_at, ack_interval, requested_interval, count, last_seq, last_active_ns },
            );
        }
        Some(())
    }

    pub(super) fn restart_timeouts(&mut self, now_ns: i64) {
        self.batches.values_mut().for_each(|batch| batch.last_active_ns = now_ns);
    }
}

fn respond(message: &InboundMessage<'_>, response: &str, ctx: &mut StreamContext<'_>) {
    if ctx.is_leader && !ctx.config.no_ack {
        ctx.out.send(ctx.address(), message.reply, b"", b"", response.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_reply_subjects() {
        let want =
            BatchReply { id: b"b", ack_interval: 20, fail_on_gap: true, batch_seq: 3, operation: Operation::Append };
        assert_eq!(parse_reply(b"_INBOX.x.b.20.fail.3.1.$FI"), Some(want));
        assert_eq!(parse_reply(b"_INBOX.x.b.0.ok.3.1.$FI").map(|part| part.ack_interval), Some(DEFAULT_ACK_INTERVAL));
        for bad in ["$FI", "b.20.fail.3.1.$FI", "x.b.20.what.3.1.$FI", "x.b.20.ok.3.9.$FI", "x.b.20.ok.x.1.$FI"] {
            assert_eq!(parse_reply(bad.as_bytes()), None, "{bad}");
        }
    }
}
