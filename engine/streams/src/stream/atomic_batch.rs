//! Atomic batch publishing.
//!
//! Every replica stages a batch's messages until the commit arrives. They are then validated against the stream's state
//! and each other; one invalid message rejects the whole batch.

use std::collections::BTreeSet;

use serde_json::json;

use super::effects::Effects;
use super::headers::{push_line, push_without, PublishHeaders};
use super::publish::{Admission, PublishOutcome, Rollup, StagedTotals};
use super::{ApiError, Stream};
use crate::entry::{push_string, InboundMessage, InboundMessages, Reader};
use crate::error_codes::ErrorCode;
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
pub(super) struct AtomicBatch {
    /// The staged messages, as intake records.
    messages: Vec<u8>,
    count: u64,
    /// Time of the last message.
    pub(super) last_active_ns: i64,
}

impl<B: BlockStorage> Stream<B> {
    /// Stages a message with `Nats-Batch-Id`, and commits the batch if it is the last.
    pub(super) fn stage_batch_message(
        &mut self,
        message: &InboundMessage<'_>,
        publish_headers: &PublishHeaders<'_>,
        out: &mut Effects,
    ) -> Result<PublishOutcome, ApiError> {
        let id = publish_headers.batch.unwrap_or_default();
        if !self.config.allow_atomic {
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
                self.abandon_batch(id, "unsupported", out);
                return Err(ErrorCode::ApiLevelRequired.into());
            }
        }
        if publish_headers.expected_last_msg_id.is_some() {
            self.abandon_batch(id, "unsupported", out);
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
            self.abandon_batch(id, "incomplete", out);
            return Err(ErrorCode::AtomicIncomplete.into());
        };
        if batch_seq > MESSAGES_MAX {
            self.abandon_batch(id, "large", out);
            return Err(ErrorCode::AtomicTooLarge.into());
        }
        let keep_message = match publish_headers.batch_commit {
            None | Some(b"1") => true,
            Some(b"eob") => false,
            Some(_) => {
                self.abandon_batch(id, "unsupported", out);
                return Err(ErrorCode::AtomicCommitInvalid.into());
            }
        };
        (batch.count, batch.last_active_ns) = (batch_seq, self.time_ns);
        if keep_message {
            push_staged(&mut batch.messages, message, publish_headers.api_level.is_some(), false);
        }
        if publish_headers.batch_commit.is_none() {
            return Ok(PublishOutcome::Staged);
        }
        let batch = self.batches.remove(id).unwrap_or_default();
        let messages = if keep_message { batch.messages } else { mark_last_as_commit(&batch.messages) };
        self.commit_batch(&messages, out)
    }

    /// Stores all messages of a batch, or none.
    fn commit_batch(&mut self, messages: &[u8], out: &mut Effects) -> Result<PublishOutcome, ApiError> {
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
            let Admission::Accepted(admitted) = self.admit(&message, &publish_headers, &staged)? else {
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
                self.store.message_size(message.subject.len(), message.headers.len(), message.payload.len());
            subjects.insert(message.subject);
            directives.push(admitted);
        }
        let mut last = 0;
        for (message, directives) in InboundMessages::new(messages).zip(&directives) {
            last = self.store_admitted(&message, directives, out);
        }
        match staged.messages {
            0 => Err(ErrorCode::AtomicIncomplete.into()),
            count => Ok(PublishOutcome::BatchCommitted(last, count)),
        }
    }

    fn abandon_batch(&mut self, id: &[u8], reason: &str, out: &mut Effects) {
        if self.batches.remove(id).is_some() && self.is_leader {
            let id = String::from_utf8_lossy(id);
            out.events.push(json!({"what": "batch_abandoned", "batch": id, "reason": reason}).to_string());
        }
    }

    /// Abandons batches that have timed out.
    pub(super) fn expire_batches(&mut self, out: &mut Effects) {
        while let Some(id) = self
            .batches
            .iter()
            .find(|(_, batch)| batch.last_active_ns + IDLE_TIMEOUT_NS <= self.time_ns)
            .map(|(id, _)| id.clone())
        {
            self.abandon_batch(&id, "timeout", out);
        }
    }

    pub(super) fn batches_due_ns(&self) -> Option<i64> {
        self.batches.values().map(|batch| batch.last_active_ns + IDLE_TIMEOUT_NS).min()
    }

    pub(super) fn save_batches(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.batches.len() as u32).to_le_bytes());
        for (id, batch) in &self.batches {
            push_string(out, id);
            out.extend_from_slice(&batch.count.to_le_bytes());
            out.extend_from_slice(&batch.last_active_ns.to_le_bytes());
            push_string(out, &batch.messages);
        }
    }

    pub(super) fn restore_batches(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        for _ in 0..rest.u32()? {
            let id = rest.string()?.to_vec();
            let (count, last_active_ns) = (rest.u64()?, rest.i64()?);
            self.batches.insert(id, AtomicBatch { count, last_active_ns, messages: rest.string()?.to_vec() });
        }
        Some(())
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stream::tests::Harness;

    fn publish_in_batch(harness: &mut Harness, batch_seq: u64, extra: &[&str]) -> String {
        let batch_seq = format!("Nats-Batch-Sequence: {batch_seq}");
        let headers = [&["Nats-Batch-Id: b", batch_seq.as_str()], extra].concat();
        harness.publish_with("a.1", &headers, "x")
    }

    #[test]
    fn batch_is_stored_atomically() {
        let mut harness = Harness::new(json!({"allow_atomic": true}));
        assert_eq!(
            (
                publish_in_batch(&mut harness, 1, &[]),
                publish_in_batch(&mut harness, 2, &["Nats-Required-Api-Level: 2"])
            ),
            Default::default()
        );
        assert_eq!(harness.stored(), []);
        let ack = r#"{"stream":"S","seq":3,"batch":"b","count":3}"#;
        assert_eq!(publish_in_batch(&mut harness, 3, &["Nats-Batch-Commit: 1"]), ack);
        assert_eq!(harness.headers(2), "NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 2\r\n\r\n");
        publish_in_batch(&mut harness, 1, &[]);
        let ack = r#"{"stream":"S","seq":4,"batch":"b","count":1}"#;
        assert_eq!(publish_in_batch(&mut harness, 2, &["Nats-Batch-Commit: eob"]), ack);
        let headers = "NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 1\r\nNats-Batch-Commit: 1\r\n\r\n";
        assert_eq!(harness.headers(4), headers);
    }

    #[test]
    fn invalid_message_rejects_whole_batch() {
        let mut harness = Harness::new(json!({"allow_atomic": true, "discard": "new", "max_msgs": 2}));
        let commit = "Nats-Batch-Commit: 1";
        for (first, second, want) in [
            ("A: b", "Nats-Expected-Last-Subject-Sequence: 0", "10164"),
            ("Nats-Expected-Last-Sequence: 5", "A: b", "wrong last sequence: 0"),
            ("Nats-Msg-Id: x", "Nats-Msg-Id: x", "10201"),
            ("A: b", "Nats-Expected-Last-Msg-Id: x", "10177"),
        ] {
            publish_in_batch(&mut harness, 1, &[first]);
            let response = publish_in_batch(&mut harness, 2, &[second, commit]);
            assert!(response.contains(want), "{first} {second}: {response}");
            assert_eq!(harness.stored(), []);
        }
        assert!(publish_in_batch(&mut harness, 2, &[]).contains("10176"));
        (1..=2).for_each(|batch_seq| drop(publish_in_batch(&mut harness, batch_seq, &[])));
        assert!(publish_in_batch(&mut harness, 3, &[commit]).contains("maximum messages exceeded"));
        publish_in_batch(&mut harness, 1, &[]);
        harness.events();
        harness.advance(10_000_000_000);
        assert_eq!(harness.events(), [json!({"what": "batch_abandoned", "batch": "b", "reason": "timeout"})]);
    }
}
