//! Fast batch publishing: messages are stored on arrival and acknowledged periodically.
//!
//! The reply subject carries the batch state: `<prefix>.<batch>.<flow>.<gap>.<seq>.<operation>.$FI`. Each response goes
//! to the reply subject of the message that triggered it. Acks tell the publisher the current ack interval.

use std::collections::BTreeMap;

use super::admission::{Admission, Candidate};
use super::batch_limits::{AppliedLimits, ID_BYTES_MAX};
use super::format1;
use super::pub_ack::{count_refusal, PublishOutcome};
use super::validation::{check_before_batch, StagedTotals};
use super::Ingest;
use crate::api::{require, supports_api_level, ApiError, StreamContext};
use crate::encoding::binary::{push_string, Reader};
use crate::encoding::headers::{parse_digits, without_header, PublishHeaders};
use crate::entry::InboundMessage;
use crate::formats::{Format, Rule};
use crate::retention::Contents;
use crate::store::BlockStorage;
use natsfleet_core::protocol::error_codes::ErrorCode;

const REPLY_SUFFIX: &[u8] = b".$FI";
/// Default and maximum number of messages between acks.
const DEFAULT_ACK_INTERVAL: u64 = 10;
pub(super) const ACK_INTERVAL_MAX: u64 = 500;

/// An open fast batch.
#[derive(Debug, Default, Clone)]
pub(super) struct FastBatch {
    /// Highest batch sequence received.
    pub(super) batch_seq: u64,
    pub(super) next_ack_at: u64,
    /// Current number of messages between acks; grows to `requested_interval`.
    pub(super) ack_interval: u64,
    pub(super) requested_interval: u64,
    /// Messages stored. `last_seq` is the stream sequence of the latest.
    pub(super) count: u64,
    pub(super) last_seq: u64,
    pub(super) last_active_ns: i64,
    /// The gap mode of the first message.
    fail_on_gap: bool,
    /// The latest reply subject; empty until a message of format 2 arrives.
    reply: Vec<u8>,
}

/// What a message does to its batch.
enum Step {
    Continue,
    /// The batch ends with a PubAck.
    End,
    /// The batch ends with a PubAck for its only message, which is already stored under this sequence.
    EndAsDuplicate(u64),
}

impl FastBatch {
    /// Handles a message while the stream has `open` batches. An error ends the batch.
    fn receive(
        &mut self,
        parsed: &BatchReply<'_>,
        candidate: &Candidate<'_>,
        open: u64,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<Step, ApiError> {
        require(candidate.headers.api_level.is_none_or(supports_api_level), ErrorCode::ApiLevelRequired)?;
        let (seq, expected) = (parsed.batch_seq, self.batch_seq.saturating_add(1));
        if parsed.operation == Operation::Ping {
            return Ok(self.ping(seq, open, ctx));
        }
        if seq != expected {
            self.respond(&format_gap(expected, seq), ctx);
            if self.fail_on_gap || seq < expected {
                return Ok(Step::End);
            }
        }
        self.batch_seq = seq - 1;
        if parsed.operation == Operation::End {
            return Ok(Step::End);
        }
        let commits = parsed.operation == Operation::Commit;
        if seq == 1 && !commits && !ctx.config.no_ack {
            self.send_ack(ctx);
        }
        match candidate.admit(ingest, contents, ctx) {
            Ok(Admission::Accepted(directives)) => {
                self.last_seq = ingest.store_admitted(candidate.message, candidate.headers, &directives, contents, ctx);
                (self.batch_seq, self.count) = (seq, self.count + 1);
                if !commits {
                    self.ack_if_due(open, ctx);
                }
            }
            Ok(Admission::Duplicate(stored_seq)) => {
                self.batch_seq = seq;
                self.ack_if_due(open, ctx);
                if commits && parsed.fail_on_gap && seq == 1 {
                    return Ok(Step::EndAsDuplicate(stored_seq));
                }
            }
            Err(error) if parsed.fail_on_gap && seq == 1 => return Err(error),
            Err(error) => {
                count_refusal(ctx.refused, &error, candidate.message.subject);
                self.respond(&format_error(seq, &error), ctx);
                if parsed.fail_on_gap || commits {
                    return Ok(Step::End);
                }
                self.batch_seq = seq;
            }
        }
        Ok(if commits { Step::End } else { Step::Continue })
    }

    /// Repeats the last ack. `sent_seq` is the last sequence that the publisher has sent.
    fn ping(&mut self, sent_seq: u64, open: u64, ctx: &mut StreamContext<'_>) -> Step {
        if sent_seq > self.batch_seq {
            self.respond(&format_gap(self.batch_seq + 1, sent_seq + 1), ctx);
            if self.fail_on_gap {
                return Step::End;
            }
            self.batch_seq = sent_seq;
            if self.ack_if_due(open, ctx) {
                return Step::Continue;
            }
        }
        self.send_ack(ctx);
        Step::Continue
    }

    /// Acks the last full interval. The interval then doubles or halves towards the batch's share of the maximum.
    fn ack_if_due(&mut self, open: u64, ctx: &mut StreamContext<'_>) -> bool {
        let Some(beyond) = self.batch_seq.checked_sub(self.next_ack_at) else { return false };
        let acked = self.batch_seq - beyond % self.ack_interval;
        let share = (ACK_INTERVAL_MAX / open).min(self.requested_interval).max(1);
        self.ack_interval = share.clamp(self.ack_interval / 2, self.ack_interval * 2);
        self.next_ack_at = acked.saturating_add(self.ack_interval);
        self.send_ack(ctx);
        true
    }

    fn send_ack(&self, ctx: &mut StreamContext<'_>) {
        self.respond(&format_ack(self.next_ack_at.saturating_sub(self.ack_interval), self.ack_interval), ctx);
    }

    fn respond(&self, response: &str, ctx: &mut StreamContext<'_>) {
        if ctx.is_leader && !self.reply.is_empty() {
            ctx.out.send(ctx.address(), &self.reply, b"", b"", response.as_bytes());
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Start,
    Append,
    Commit,
    End,
    Ping,
}

/// A parsed fast batch reply subject.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BatchReply<'a> {
    pub(super) id: &'a [u8],
    pub(super) ack_interval: u64,
    /// Whether a gap or a rejected message ends the batch.
    pub(super) fail_on_gap: bool,
    pub(super) batch_seq: u64,
    pub(super) operation: Operation,
}

impl BatchReply<'_> {
    fn has_valid_seq(&self) -> bool {
        let valid = match self.operation {
            Operation::Start => 1..2,
            Operation::Append | Operation::End => 2..u64::MAX,
            Operation::Commit | Operation::Ping => 1..u64::MAX,
        };
        valid.contains(&self.batch_seq)
    }
}

pub(super) fn parse_reply(reply: &[u8], format: Format) -> Option<BatchReply<'_>> {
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
    let ack_interval = match format.has(Rule::STRICT_BATCHES) {
        false => std::str::from_utf8(tokens.next()?).ok().and_then(|text| text.parse::<u16>().ok()).map(u64::from),
        true => parse_digits(tokens.next()?),
    };
    let ack_interval = ack_interval.filter(|&ack_interval| ack_interval > 0).unwrap_or(DEFAULT_ACK_INTERVAL);
    let id = tokens.next()?;
    tokens.next()?;
    Some(BatchReply { id, ack_interval, fail_on_gap, batch_seq, operation })
}

pub(super) fn format_gap(expected: u64, batch_seq: u64) -> String {
    format!(r#"{{"type":"gap","last_seq":{expected},"seq":{batch_seq}}}"#)
}

pub(super) fn format_error(batch_seq: u64, error: &ApiError) -> String {
    let error = serde_json::to_string(error).unwrap_or_default();
    format!(r#"{{"type":"err","seq":{batch_seq},"error":{error}}}"#)
}

pub(super) fn format_ack(batch_seq: u64, ack_interval: u64) -> String {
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
    /// Handles a fast batch message and sends an ack if one is due. `state` is the publisher's own reply subject.
    pub(super) fn publish(
        &mut self,
        message: &InboundMessage<'_>,
        state: &[u8],
        limits: &AppliedLimits,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<PublishOutcome, ApiError> {
        let publish_headers = &PublishHeaders::parse_as(message.headers, ctx.format);
        if !ctx.format.has(Rule::STRICT_BATCHES) {
            return format1::publish_fast(&mut self.batches, message, publish_headers, ingest, contents, ctx);
        }
        check_before_batch(message, ctx)?;
        require(ctx.config.allow_batched, ErrorCode::BatchDisabled)?;
        let parsed = parse_reply(state, ctx.format).filter(BatchReply::has_valid_seq);
        let parsed = parsed.ok_or(ErrorCode::BatchPatternInvalid)?;
        require(parsed.id.len() <= ID_BYTES_MAX, ErrorCode::BatchIdInvalid)?;
        if parsed.batch_seq == 1 && parsed.operation != Operation::Ping && !self.batches.contains_key(parsed.id) {
            require(self.count() < limits.open_max.fast, ErrorCode::BatchTooManyInflight)?;
            let requested_interval = parsed.ack_interval.min(ACK_INTERVAL_MAX);
            let ack_interval = if self.batches.is_empty() { requested_interval } else { 1 };
            let batch =
                FastBatch { requested_interval, ack_interval, next_ack_at: ack_interval, ..FastBatch::default() };
            self.batches.insert(parsed.id.to_vec(), batch);
        }
        let open = self.count();
        let batch = self.batches.get_mut(parsed.id).ok_or(ErrorCode::BatchIdUnknown)?;
        if batch.reply.is_empty() {
            batch.fail_on_gap = parsed.fail_on_gap;
        }
        message.reply.clone_into(&mut batch.reply);
        batch.last_active_ns = ctx.time_ns;
        let stripped = publish_headers.api_level.map(|_| without_header(message.headers, b"Nats-Required-Api-Level"));
        let message = &InboundMessage { headers: stripped.as_deref().unwrap_or(message.headers), ..*message };
        let candidate = Candidate { message, headers: publish_headers, staged: Some(StagedTotals::none()) };
        let id = || String::from_utf8_lossy(parsed.id).into_owned();
        let outcome = match batch.receive(&parsed, &candidate, open, ingest, contents, ctx) {
            Ok(Step::Continue) => return Ok(PublishOutcome::Responded),
            Ok(Step::End) => Ok(PublishOutcome::FastBatchEnded(batch.last_seq, batch.batch_seq, id())),
            Ok(Step::EndAsDuplicate(seq)) => Ok(PublishOutcome::FastBatchDuplicate(seq, id())),
            Err(error) => Err(error),
        };
        self.batches.remove(parsed.id);
        outcome
    }

    pub(super) fn count(&self) -> u64 {
        self.batches.len() as u64
    }

    /// Repeats each batch's last ack, which the previous leader may not have sent.
    pub(super) fn resend_acks(&self, ctx: &mut StreamContext<'_>) {
        self.batches.values().for_each(|batch| batch.send_ack(ctx));
    }

    pub(super) fn oldest_activity_ns(&self) -> Option<i64> {
        self.batches.values().map(|batch| batch.last_active_ns).min()
    }

    pub(super) fn expire(&mut self, timeout_ns: i64, now_ns: i64) {
        if !self.batches.is_empty() {
            self.batches.retain(|_, batch| batch.last_active_ns.saturating_add(timeout_ns) > now_ns);
        }
    }

    pub(super) fn save(&self, format: Format, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.batches.len() as u32).to_le_bytes());
        for (id, batch) in &self.batches {
            push_string(out, id);
            let FastBatch {
                batch_seq,
                next_ack_at,
                ack_interval,
                requested_interval,
                count,
                last_seq,
                last_active_ns,
                ..
            } = *batch;
            for part in
                [batch_seq, next_ack_at, ack_interval, requested_interval, count, last_seq, last_active_ns as u64]
            {
                out.extend_from_slice(&part.to_le_bytes());
            }
            if format.has(Rule::STRICT_BATCHES) {
                out.push(batch.fail_on_gap.into());
                push_string(out, &batch.reply);
            }
        }
    }

    pub(super) fn restore(&mut self, format: Format, rest: &mut Reader<'_>) -> Option<()> {
        for _ in 0..rest.u32()? {
            let id = rest.string()?.to_vec();
            let mut batch = FastBatch {
                batch_seq: rest.u64()?,
                next_ack_at: rest.u64()?,
                ack_interval: rest.u64()?,
                requested_interval: rest.u64()?,
                count: rest.u64()?,
                last_seq: rest.u64()?,
                last_active_ns: rest.i64()?,
                ..FastBatch::default()
            };
            if format.has(Rule::STRICT_BATCHES) {
                (batch.fail_on_gap, batch.reply) = (rest.u8()? == 1, rest.string()?.to_vec());
            }
            self.batches.insert(id, batch);
        }
        Some(())
    }

    pub(super) fn restart_timeouts(&mut self, now_ns: i64) {
        self.batches.values_mut().for_each(|batch| batch.last_active_ns = now_ns);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_reply_subjects() {
        let parse_reply = |reply: &'static [u8]| parse_reply(reply, Format::V2);
        let want =
            BatchReply { id: b"b", ack_interval: 20, fail_on_gap: true, batch_seq: 3, operation: Operation::Append };
        assert_eq!(parse_reply(b"_INBOX.x.b.20.fail.3.1.$FI"), Some(want));
        assert_eq!(parse_reply(b"_INBOX.x.b.0.ok.3.1.$FI").map(|part| part.ack_interval), Some(DEFAULT_ACK_INTERVAL));
        for bad in ["$FI", "b.20.fail.3.1.$FI", "x.b.20.what.3.1.$FI", "x.b.20.ok.3.9.$FI", "x.b.20.ok.x.1.$FI"] {
            assert_eq!(parse_reply(bad.as_bytes()), None, "{bad}");
        }
    }
}
