//! Batches that are stored as a whole or not at all.
//!
//! Their messages wait on every replica until the last one comes. Then all are judged by the state before the first, and by each
//! other; one that may not be stored keeps all out.

use std::collections::BTreeSet;

use serde_json::json;

use crate::error_codes::ErrorCode;
use super::effects::Effects;
use super::headers::{push_line, push_without, Wishes};
use super::publish::{Admission, Earlier, Rollup, Taken};
use super::{Refusal, Stream};
use crate::entry::{push_string, Heard, Reader, Run};
use crate::store::Blocks;

/// Messages of one batch.
const MESSAGES_MAX: u64 = 1000;
/// Batches of one stream at once.
const BATCHES_MAX: usize = 50;
/// A batch without a new message for so long is forgotten.
const IDLE_NS: i64 = 10_000_000_000;
const ID_BYTES_MAX: usize = 64;
/// The newest API that a message may ask for.
const API_LEVEL: u64 = 5;

/// A batch on its way.
#[derive(Debug, Default, Clone)]
pub(super) struct Batch {
    /// Its messages, as the intake hands them over.
    messages: Vec<u8>,
    count: u64,
    /// When the last one came.
    pub(super) heard_ns: i64,
}


impl<B: Blocks> Stream<B> {
    /// Takes a message that names a batch.
    pub(super) fn take_into_batch(
        &mut self,
        heard: &Heard<'_>,
        wishes: &Wishes<'_>,
        out: &mut Effects,
    ) -> Result<Taken, Refusal> {
        let id = wishes.batch.unwrap_or_default();
        if !self.config.allow_atomic {
            return Err(ErrorCode::AtomicDisabled.into());
        }
        if id.is_empty() || id.len() > ID_BYTES_MAX {
            return Err(ErrorCode::AtomicIdInvalid.into());
        }
        let Some(number) = wishes.batch_seq.filter(|&number| number > 0) else {
            return Err(ErrorCode::AtomicSequenceMissing.into());
        };
        if let Some(level) = wishes.api_level {
            let level = std::str::from_utf8(level).ok().and_then(|level| level.parse::<u64>().ok());
            if level.is_none_or(|level| level > API_LEVEL) {
                self.abandon(id, "unsupported", out);
                return Err(ErrorCode::ApiLevelRequired.into());
            }
        }
        if wishes.expected_last_msg_id.is_some() {
            self.abandon(id, "unsupported", out);
            return Err(Refusal::new(ErrorCode::AtomicHeaderUnsupported, "atomic publish unsupported header used: Nats-Expected-Last-Msg-Id"));
        }
        if number == 1 {
            if self.batches.len() >= BATCHES_MAX && !self.batches.contains_key(id) {
                return Err(ErrorCode::AtomicTooManyInflight.into());
            }
            self.batches.insert(id.to_vec(), Batch::default());
        }
        let Some(batch) = self.batches.get_mut(id).filter(|batch| batch.count + 1 == number) else {
            self.abandon(id, "incomplete", out);
            return Err(ErrorCode::AtomicIncomplete.into());
        };
        if number > MESSAGES_MAX {
            self.abandon(id, "large", out);
            return Err(ErrorCode::AtomicTooLarge.into());
        }
        let keep_message = match wishes.batch_commit {
            None | Some(b"1") => true,
            Some(b"eob") => false,
            Some(_) => {
                self.abandon(id, "unsupported", out);
                return Err(ErrorCode::AtomicCommitInvalid.into());
            }
        };
        (batch.count, batch.heard_ns) = (number, self.time_ns);
        if keep_message {
            push_staged(&mut batch.messages, heard, wishes.api_level.is_some(), false);
        }
        if wishes.batch_commit.is_none() {
            return Ok(Taken::Waiting);
        }
        let batch = self.batches.remove(id).unwrap_or_default();
        let messages = if keep_message { batch.messages } else { ended(&batch.messages) };
        self.commit(&messages, out)
    }

    /// Stores all messages of a batch, or none.
    fn commit(&mut self, messages: &[u8], out: &mut Effects) -> Result<Taken, Refusal> {
        let (mut earlier, mut terms) = (Earlier::default(), Vec::new());
        let (mut subjects, mut ids) = (BTreeSet::new(), BTreeSet::new());
        for heard in Run::new(messages) {
            let wishes = Wishes::of(heard.headers);
            let is_first = earlier.messages == 0;
            if !is_first && wishes.expected_last_seq.is_some() {
                return Err(Refusal::new(ErrorCode::AtomicHeaderUnsupported, "atomic publish unsupported header used: Nats-Expected-Last-Sequence"));
            }
            let seen = subjects.contains(wishes.expected_subject.unwrap_or(heard.subject));
            if seen && wishes.expected_last_subject_seq.is_some() {
                return Err(ErrorCode::WrongLastSequenceInBatch.into());
            }
            let Admission::Taken(admitted) = self.admit(&heard, &wishes, &earlier)? else {
                return Err(ErrorCode::AtomicDuplicateId.into());
            };
            if wishes.msg_id.is_some_and(|id| !ids.insert(id)) {
                return Err(ErrorCode::AtomicDuplicateId.into());
            }
            match admitted.rollup {
                Some(Rollup::Subject) if subjects.contains(heard.subject) => {
                    return Err(Refusal::new(ErrorCode::RollupFailed, "batch rollup sub invalid"));
                }
                Some(Rollup::All) if !is_first => return Err(Refusal::new(ErrorCode::RollupFailed, "batch rollup all invalid")),
                _ => {}
            }
            earlier.messages += 1;
            earlier.bytes += self.store.bytes_of(heard.subject.len(), heard.headers.len(), heard.payload.len());
            subjects.insert(heard.subject);
            terms.push(admitted);
        }
        let mut last = 0;
        for (heard, terms) in Run::new(messages).zip(&terms) {
            last = self.store_as(&heard, terms, out);
        }
        match earlier.messages {
            0 => Err(ErrorCode::AtomicIncomplete.into()),
            count => Ok(Taken::Committed(last, count)),
        }
    }

    fn abandon(&mut self, id: &[u8], reason: &str, out: &mut Effects) {
        if self.batches.remove(id).is_some() && self.leads {
            let id = String::from_utf8_lossy(id);
            out.notes.push(json!({"what": "batch_abandoned", "batch": id, "reason": reason}).to_string());
        }
    }

    /// Forgets batches that nobody goes on with.
    pub(super) fn expire_batches(&mut self, out: &mut Effects) {
        while let Some(id) =
            self.batches.iter().find(|(_, batch)| batch.heard_ns + IDLE_NS <= self.time_ns).map(|(id, _)| id.clone())
        {
            self.abandon(&id, "timeout", out);
        }
    }

    pub(super) fn batches_due_ns(&self) -> Option<i64> {
        self.batches.values().map(|batch| batch.heard_ns + IDLE_NS).min()
    }

    pub(super) fn save_batches(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.batches.len() as u32).to_le_bytes());
        for (id, batch) in &self.batches {
            push_string(out, id);
            out.extend_from_slice(&batch.count.to_le_bytes());
            out.extend_from_slice(&batch.heard_ns.to_le_bytes());
            push_string(out, &batch.messages);
        }
    }

    pub(super) fn restore_batches(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        for _ in 0..rest.u32()? {
            let id = rest.string()?.to_vec();
            let (count, heard_ns) = (rest.u64()?, rest.i64()?);
            self.batches.insert(id, Batch { count, heard_ns, messages: rest.string()?.to_vec() });
        }
        Some(())
    }
}

/// Adds a message to those that wait; what it asks of the API is not stored.
fn push_staged(out: &mut Vec<u8>, heard: &Heard<'_>, has_level: bool, commits: bool) {
    if !has_level && !commits {
        return Heard { reply: b"", ..*heard }.write(out);
    }
    let mut headers = Vec::new();
    push_without(
        &mut headers,
        heard.headers,
        |name| name == b"Nats-Required-Api-Level",
        |out| {
            if commits {
                push_line(out, "Nats-Batch-Commit", b"1");
            }
        },
    );
    Heard { reply: b"", headers: &headers, ..*heard }.write(out);
}

/// The same messages, the last one marked as the end of the batch.
fn ended(messages: &[u8]) -> Vec<u8> {
    let mut all = Vec::with_capacity(messages.len() + 32);
    let mut rest = Run::new(messages).peekable();
    while let Some(heard) = rest.next() {
        push_staged(&mut all, &heard, false, rest.peek().is_none());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stream::tests::Bench;

    fn part(bench: &mut Bench, number: u64, extra: &[&str]) -> String {
        let number = format!("Nats-Batch-Sequence: {number}");
        let headers = [&["Nats-Batch-Id: b", number.as_str()], extra].concat();
        bench.publish_with("a.1", &headers, "x")
    }

    #[test]
    fn a_batch_is_stored_as_a_whole() {
        let mut bench = Bench::new(json!({"allow_atomic": true}));
        assert_eq!(
            (part(&mut bench, 1, &[]), part(&mut bench, 2, &["Nats-Required-Api-Level: 2"])),
            Default::default()
        );
        assert_eq!(bench.stored(), []);
        let ack = r#"{"stream":"S","seq":3,"batch":"b","count":3}"#;
        assert_eq!(part(&mut bench, 3, &["Nats-Batch-Commit: 1"]), ack);
        assert_eq!(bench.headers(2), "NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 2\r\n\r\n");
        part(&mut bench, 1, &[]);
        let ack = r#"{"stream":"S","seq":4,"batch":"b","count":1}"#;
        assert_eq!(part(&mut bench, 2, &["Nats-Batch-Commit: eob"]), ack);
        let headers = "NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 1\r\nNats-Batch-Commit: 1\r\n\r\n";
        assert_eq!(bench.headers(4), headers);
    }

    #[test]
    fn one_message_that_does_not_fit_keeps_all_out() {
        let mut bench = Bench::new(json!({"allow_atomic": true, "discard": "new", "max_msgs": 2}));
        let commit = "Nats-Batch-Commit: 1";
        for (first, second, want) in [
            ("A: b", "Nats-Expected-Last-Subject-Sequence: 0", "10164"),
            ("Nats-Expected-Last-Sequence: 5", "A: b", "wrong last sequence: 0"),
            ("Nats-Msg-Id: x", "Nats-Msg-Id: x", "10201"),
            ("A: b", "Nats-Expected-Last-Msg-Id: x", "10177"),
        ] {
            part(&mut bench, 1, &[first]);
            let answer = part(&mut bench, 2, &[second, commit]);
            assert!(answer.contains(want), "{first} {second}: {answer}");
            assert_eq!(bench.stored(), []);
        }
        assert!(part(&mut bench, 2, &[]).contains("10176"));
        (1..=2).for_each(|number| drop(part(&mut bench, number, &[])));
        assert!(part(&mut bench, 3, &[commit]).contains("maximum messages exceeded"));
        part(&mut bench, 1, &[]);
        bench.notes();
        bench.pass(10_000_000_000);
        assert_eq!(bench.notes(), [json!({"what": "batch_abandoned", "batch": "b", "reason": "timeout"})]);
    }
}
