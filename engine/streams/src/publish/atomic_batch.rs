//! Atomic batch publishing.
//!
//! Every replica stages a batch's messages until the commit arrives. They are then validated against the stream's state
//! and each other; one invalid message rejects the whole batch.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::ingest::Admission;
use super::pub_ack::PublishOutcome;
use super::validation::{Rollup, StagedTotals};
use super::Ingest;
use crate::api::{ApiError, StreamContext};
use crate::encoding::binary::{push_string, Reader};
use crate::encoding::headers::{push_line, push_without, PublishHeaders};
use crate::entry::{InboundMessage, InboundMessages};
use crate::error_codes::ErrorCode;
use crate::retention::Contents;
use crate::store::BlockStorage;

/// Maximum messages per batch.
const MESSAGES_MAX: u64 = 1000;
/// Maximum open batches per stream.
const BATCHES_MAX: usize = 50;
/// A batch is abandoned after this long without a message.
const IDLE_TIMEOUT_NS: i64 = 10_000_000_000;
const ID_BYTES_MAX: usize = 64;
/// Highest supported `Nats-Required-Api-Level`.
const API_LEVEL: u64 = 5;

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
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<PublishOutcome, ApiError> {
        let id = publish_headers.batch.unwrap_or_default();
        if !ctx.config.allow_atomic {
            return Err(ErrorCode::AtomicDisabled.into());
        }
        if id.is_empty() || id.len() > ID_BYTES_MAX {
            return Err(ErrorCode::AtomicIdInvalid.into());
        }
        let Some(batch_seq) = publish_headers.batch_seq.filter(|&batch_seq| batch_seq > 0) else {
            return Err(ErrorCode::AtomicSequenceMissing.into());
        };
        if let Some(level) = publish_headers.api_level {
            let level = std::str::from_utf8(level).ok().and_then(|level| level.parse::<u64>().ok());
            if level.is_none_or(|level| level > API_LEVEL) {
                self.abandon(id, "unsupported", ctx);
                return Err(ErrorCode::ApiLevelRequired.into());
            }
        }
        if publish_headers.expected_last_msg_id.is_some() {
            self.abandon(id, "unsupported", ctx);
            return Err(ApiError::new(
                ErrorCode::AtomicHeaderUnsupported,
                "atomic publish unsupported header used: Nats-Expected-Last-Msg-Id",
            ));
        }
        if batch_seq == 1 {
            if self.batches.len() >= BATCHES_MAX && !self.batches.contains_key(id) {
                return Err(ErrorCode::AtomicTooManyInflight.into());
            }
            self.batches.insert(id.to_vec(), AtomicBatch::default());
        }
        let Some(batch) = self.batches.get_mut(id).filter(|batch| batch.count + 1 == batch_seq) else {
            self.abandon(id, "incomplete", ctx);
            return Err(ErrorCode::AtomicIncomplete.into());
        };
        if batch_seq > MESSAGES_MAX {
            self.abandon(id, "large", ctx);
            return Err(ErrorCode::AtomicTooLarge.into());
        }
        let keep_message = match publish_headers.batch_commit {
            None | Some(b"1") => true,
            Some(b"eob") => false,
            Some(_) => {
                self.abandon(id, "unsupported", ctx);
                return Err(ErrorCode::AtomicCommitInvalid.into());
            }
        };
        (batch.count, batch.last_active_ns) = (batch_seq, ctx.time_ns);
        if keep_message {
            push_staged(&mut batch.messages, message, publish_headers.api_level.is_some(), false);
        }
        if publish_headers.batch_commit.is_none() {
            return Ok(PublishOutcome::Staged);
        }
        let batch = self.batches.remove(id).unwrap_or_default();
        let messages = if keep_message { batch.messages } else { mark_last_as_commit(&batch.messages) };
        commit(&messages, ingest, contents, ctx)
    }

    fn abandon(&mut self, id: &[u8], reason: &str, ctx: &mut StreamContext<'_>) {
        if self.batches.remove(id).is_some() && ctx.is_leader {
            let id = String::from_utf8_lossy(id);
            ctx.out.events.push(json!({"what": "batch_abandoned", "batch": id, "reason": reason}).to_string());
        }
    }

    /// Abandons batches that have timed out.
    pub(super) fn expire(&mut self, ctx: &mut StreamContext<'_>) {
        while let Some(id) = self
            .batches
            .iter()
            .find(|(_, batch)| batch.last_active_ns + IDLE_TIMEOUT_NS <= ctx.time_ns)
            .map(|(id, _)| id.clone())
        {
            self.abandon(&id, "timeout", ctx);
        }
    }

    pub(super) fn due_ns(&self) -> Option<i64> {
        self.batches.values().map(|batch| batch.last_active_ns + IDLE_TIMEOUT_NS).min()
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

/// Stores all messages of a batch, or none.
fn commit(
    messages: &[u8],
    ingest: &mut Ingest,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &mut StreamContext<'_>,
) -> Result<PublishOutcome, ApiError> {
    let (mut staged, mut directives) = (StagedTotals::default(), Vec::new());
    let (mut subjects, mut ids) = (BTreeSet::new(), BTreeSet::new());
    for message in InboundMessages::new(messages) {
        let publish_headers = PublishHeaders::parse(message.headers);
        let is_first = staged.messages == 0;
        if !is_first && publish_headers.expected_last_seq.is_some() {
            return Err(ApiError::new(
                ErrorCode::AtomicHeaderUnsupported,
                "atomic publish unsupported header used: Nats-Expected-Last-Sequence",
            ));
        }
        let seen = subjects.contains(publish_headers.expected_subject.unwrap_or(message.subject));
        if seen && publish_headers.expected_last_subject_seq.is_some() {
            return Err(ErrorCode::WrongLastSequenceInBatch.into());
        }
        let Admission::Accepted(admitted) =
            ingest.admit(&message, &publish_headers, &staged, contents.store_mut(), ctx.config)?
        else {
            return Err(ErrorCode::AtomicDuplicateId.into());
        };
        if publish_headers.msg_id.is_some_and(|id| !ids.insert(id)) {
            return Err(ErrorCode::AtomicDuplicateId.into());
        }
        match admitted.rollup {
            Some(Rollup::Subject) if subjects.contains(message.subject) => {
                return Err(ApiError::new(ErrorCode::RollupFailed, "batch rollup sub invalid"));
            }
            Some(Rollup::All) if !is_first => {
                return Err(ApiError::new(ErrorCode::RollupFailed, "batch rollup all invalid"))
            }
            _ => {}
        }
        staged.messages += 1;
        staged.bytes +=
            contents.store().message_size(message.subject.len(), message.headers.len(), message.payload.len());
        subjects.insert(message.subject);
        directives.push(admitted);
    }
    let mut last = 0;
    for (message, directives) in InboundMessages::new(messages).zip(&directives) {
        last = ingest.store_admitted(&message, directives, contents, ctx);
    }
    match staged.messages {
        0 => Err(ErrorCode::AtomicIncomplete.into()),
        count => Ok(PublishOutcome::BatchCommitted(last, count)),
    }
}

/// Appends a staged message, without its `Nats-Required-Api-Level` header.
fn push_staged(out: &mut Vec<u8>, message: &InboundMessage<'_>, has_level: bool, commits: bool) {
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

/// Returns the messages with `Nats-Batch-Commit` added to the last one.
fn mark_last_as_commit(messages: &[u8]) -> Vec<u8> {
    let mut all = Vec::with_capacity(messages.len() + 32);
    let mut rest = InboundMessages::new(messages).peekable();
    while let Some(message) = rest.next() {
        push_staged(&mut all, &message, false, rest.peek().is_none());
    }
    all
}
