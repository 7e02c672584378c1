//! Atomic batch publishing.
//!
//! Every replica stages a batch's messages until the commit arrives. They are then validated against the stream's state
//! and each other; one invalid message rejects the whole batch.

use std::collections::BTreeMap;

use super::admission::{Admission, Candidate};
use super::batch_limits::{AppliedLimits, ID_BYTES_MAX};
use super::format1;
use super::pub_ack::PublishOutcome;
use super::validation::{check_before_batch, check_bytes, StagedTotals};
use super::Ingest;
use crate::api::{require, supports_api_level, ApiError, StreamContext};
use crate::api::{Notification, NotificationKind};
use crate::encoding::binary::{push_string, Reader};
use crate::encoding::headers::{push_line, push_with, push_without, PublishHeaders};
use crate::entry::{InboundMessage, InboundMessages};
use crate::formats::Rule;
use crate::retention::Contents;
use crate::store::BlockStorage;
use natsfleet_core::protocol::error_codes::ErrorCode;

/// An uncommitted atomic batch.
#[derive(Debug, Default, Clone)]
struct AtomicBatch {
    /// The staged messages, as intake records.
    messages: Vec<u8>,
    count: u64,
    /// Time of the last message.
    last_active_ns: i64,
}

/// A stream's open atomic batches, by ID.
#[derive(Debug, Default)]
pub(super) struct AtomicBatches {
    batches: BTreeMap<Vec<u8>, AtomicBatch>,
}

impl AtomicBatches {
    /// Stages a message with `Nats-Batch-Id`, and commits the batch if it is the last.
    pub(super) fn stage(
        &mut self,
        message: &InboundMessage<'_>,
        publish_headers: &PublishHeaders<'_>,
        limits: &AppliedLimits,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<PublishOutcome, ApiError> {
        let id = publish_headers.batch.unwrap_or_default();
        if ctx.format.has(Rule::STRICT_BATCHES) {
            check_before_batch(message, ctx)?;
        }
        require(ctx.config.allow_atomic, ErrorCode::AtomicDisabled)?;
        require((1..=ID_BYTES_MAX).contains(&id.len()), ErrorCode::AtomicIdInvalid)?;
        let batch_seq = publish_headers.batch_seq.ok_or(ErrorCode::AtomicSequenceMissing)?;
        if !ctx.format.has(Rule::STRICT_BATCHES) {
            format1::before_staging(self, id, batch_seq, publish_headers, ctx)?;
        }
        // An end-of-batch message commits without being stored.
        let is_end = publish_headers.batch_commit == Some(b"eob");
        let count = batch_seq.saturating_sub(is_end.into());
        let too_large = || {
            ApiError::new(
                ErrorCode::AtomicTooLarge,
                format!("atomic publish batch is too large: {}", limits.messages_max),
            )
        };
        if !self.batches.contains_key(id) {
            if count > limits.messages_max {
                return Err(too_large());
            }
            require(batch_seq == 1, ErrorCode::AtomicIncomplete)?;
            require(self.count() < limits.open_max.atomic, ErrorCode::AtomicTooManyInflight)?;
            self.batches.insert(id.to_vec(), AtomicBatch::default());
        }
        if !matches!(publish_headers.batch_commit, None | Some(b"1" | b"eob")) {
            self.discard(id);
            return Err(ErrorCode::AtomicCommitInvalid.into());
        }
        if !publish_headers.api_level.is_none_or(supports_api_level) {
            self.abandon(id, "unsupported", ctx);
            return Err(ErrorCode::ApiLevelRequired.into());
        }
        let Some(batch) = self.batches.get_mut(id).filter(|batch| batch.count + 1 == batch_seq && count > 0) else {
            self.abandon(id, "incomplete", ctx);
            return Err(ErrorCode::AtomicIncomplete.into());
        };
        if count > limits.messages_max {
            self.abandon(id, "large", ctx);
            return Err(too_large());
        }
        (batch.count, batch.last_active_ns) = (count, ctx.time_ns);
        if !is_end {
            push_staged(&mut batch.messages, message, publish_headers.api_level.is_some(), false);
        }
        if publish_headers.batch_commit.is_none() {
            return Ok(PublishOutcome::Staged);
        }
        let batch = self.batches.remove(id).unwrap_or_default();
        if is_end && !ctx.format.has(Rule::STRICT_BATCHES) {
            return commit(&format1::mark_last_as_commit(&batch.messages), false, ingest, contents, ctx);
        }
        commit(&batch.messages, is_end, ingest, contents, ctx)
    }

    /// Returns the staged messages of a batch, as intake records.
    pub(super) fn staged(&self, id: &[u8]) -> &[u8] {
        self.batches.get(id).map_or(&[], |batch| &batch.messages)
    }

    /// Returns the length of the intake records in all open batches.
    pub(super) fn staged_bytes(&self) -> usize {
        self.batches.values().map(|batch| batch.messages.len()).sum()
    }

    pub(super) fn count(&self) -> u64 {
        self.batches.len() as u64
    }

    /// Drops a batch without an advisory.
    pub(super) fn discard(&mut self, id: &[u8]) {
        self.batches.remove(id);
    }

    pub(super) fn abandon(&mut self, id: &[u8], reason: &str, ctx: &mut StreamContext<'_>) {
        if self.batches.remove(id).is_some() && ctx.is_leader {
            let id = String::from_utf8_lossy(id);
            ctx.out.events.push(Notification {
                batch: id.to_string(),
                reason: reason.into(),
                ..NotificationKind::BatchAbandoned.bare()
            });
        }
    }

    /// Abandons batches that have timed out.
    pub(super) fn expire(&mut self, timeout_ns: i64, ctx: &mut StreamContext<'_>) {
        while let Some(id) = self
            .batches
            .iter()
            .find(|(_, batch)| batch.last_active_ns.saturating_add(timeout_ns) <= ctx.time_ns)
            .map(|(id, _)| id.clone())
        {
            self.abandon(&id, "timeout", ctx);
        }
    }

    pub(super) fn oldest_activity_ns(&self) -> Option<i64> {
        self.batches.values().map(|batch| batch.last_active_ns).min()
    }

    pub(super) fn save(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.batches.len() as u32).to_le_bytes());
        for (id, batch) in &self.batches {
            push_string(out, id);
            out.extend_from_slice(&batch.count.to_le_bytes());
            out.extend_from_slice(&batch.last_active_ns.to_le_bytes());
            push_string(out, &batch.messages);
        }
    }

    pub(super) fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        for _ in 0..rest.u32()? {
            let id = rest.string()?.to_vec();
            let (count, last_active_ns) = (rest.u64()?, rest.i64()?);
            self.batches.insert(id, AtomicBatch { count, last_active_ns, messages: rest.string()?.to_vec() });
        }
        Some(())
    }

    pub(super) fn restart_timeouts(&mut self, now_ns: i64) {
        self.batches.values_mut().for_each(|batch| batch.last_active_ns = now_ns);
    }
}

/// Stores all messages of a batch, or none. `mark_last` adds `Nats-Batch-Commit` to the last one.
fn commit(
    messages: &[u8],
    mark_last: bool,
    ingest: &mut Ingest,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &mut StreamContext<'_>,
) -> Result<PublishOutcome, ApiError> {
    let (mut staged, mut admitted) = (StagedTotals::default(), Vec::new());
    for message in InboundMessages::new(messages) {
        let headers = PublishHeaders::parse_as(message.headers, ctx.format);
        check_supported(&headers)?;
        let candidate = Candidate { message: &message, headers: &headers, staged: Some(&staged) };
        let Admission::Accepted(directives) = candidate.admit(ingest, contents, ctx)? else {
            return Err(ErrorCode::AtomicDuplicateId.into());
        };
        let stored = directives.rewrite(&message);
        staged.add(&stored, &headers, contents.size_of(&stored));
        admitted.push((message, headers, directives));
    }
    if let Some((message, _, directives)) = admitted.last_mut().filter(|_| mark_last) {
        let (mut marked, headers) = (Vec::new(), directives.rewrite(message).headers);
        push_with(&mut marked, headers, |out| push_line(out, "Nats-Batch-Commit", b"1"));
        check_bytes(contents.store(), ctx.config, staged.bytes + (marked.len() - headers.len()) as u64)?;
        directives.headers = Some(marked);
    }
    let mut last = 0;
    for (message, headers, directives) in admitted {
        if contents.has_removals() {
            ingest.defer(&message, directives);
            last += 1;
            continue;
        }
        last = ingest.store_admitted(&message, &headers, &directives, contents, ctx);
        if !ctx.format.has(Rule::ORDERED_ADMISSION) {
            // A counter of that format reads its total when it is stored, and the total is pinned only for this call.
            contents.finish_removals(ctx);
        }
    }
    Ok(PublishOutcome::BatchCommitted(last, staged.messages))
}

pub(super) fn check_supported(headers: &PublishHeaders<'_>) -> Result<(), ApiError> {
    let description = "atomic publish unsupported header used: Nats-Expected-Last-Msg-Id";
    headers.expected_last_msg_id.map_or(Ok(()), |_| Err(ApiError::new(ErrorCode::AtomicHeaderUnsupported, description)))
}

/// Appends a staged message, without its `Nats-Required-Api-Level` header.
pub(super) fn push_staged(out: &mut Vec<u8>, message: &InboundMessage<'_>, has_level: bool, commits: bool) {
    if !has_level && !commits {
        return InboundMessage { reply: b"", ..*message }.write(out);
    }
    let mut headers = Vec::new();
    push_without(
        &mut headers,
        message.headers,
        |name| name == b"Nats-Required-Api-Level",
        |out| {
            if commits {
                push_line(out, "Nats-Batch-Commit", b"1");
            }
        },
    );
    InboundMessage { reply: b"", headers: &headers, ..*message }.write(out);
}
