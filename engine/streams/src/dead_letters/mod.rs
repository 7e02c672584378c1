//! Dead letters: a message that a consumer gives up moves to another stream exactly once.
//! See `docs/design/raft.md#dead-letters`.
//!
//! 1. The origin commits the letter to its outbox, in the same entry as the message's ack, and holds the message.
//! 2. Its leader sends the oldest letters to the target until it gets a receipt.
//! 3. The target commits the batch, skips the letters that it already has, and sends the receipt.
//! 4. The origin commits the receipt and releases the messages.

mod inbox;
mod letter;
mod outbox;
mod queue;
mod wire;

use natsfleet_core::protocol::error_codes::ErrorCode;

use crate::api::{ApiError, Effects, LetterBackup, StreamContext, StreamSetup};
use crate::consumer::{Consumers, GiveUpRecord};
use crate::encoding::binary::{Reader, Writer};
use crate::entry::{push_record, RecordKind};
use crate::formats::{Format, Rule};
use crate::publish::Ingest;
use crate::retention::{Contents, Loading};
use crate::store::BlockStorage;
use inbox::Inbox;
use letter::Letter;
use outbox::Outbox;
use wire::{read_text, Batch, Receipt, BATCH, LOOPED, RECEIPT, RESTORED};

/// A stream's state as an origin and as a target.
#[derive(Debug, Default)]
pub(crate) struct DeadLetters {
    /// The stream has reached format 2.
    is_enabled: bool,
    outbox: Outbox,
    inbox: Inbox,
}

/// Returns whether a message from another stream carries letters, which need storage space.
pub fn has_dead_letters(payload: &[u8]) -> bool {
    payload.first() == Some(&BATCH)
}

/// Returns the message that a record copies into the outbox, if it is one that gives up a message.
pub(crate) fn given_up_seq(body: &[u8]) -> Option<u64> {
    GiveUpRecord::read(Reader(body.strip_prefix(&[GiveUpRecord::TYPE])?)).map(|record| record.seq)
}

/// Iterates over the batches that consist of the first letter of a batch, of its first two, and so on.
pub fn dead_letter_prefixes(payload: &[u8]) -> impl Iterator<Item = &[u8]> {
    let batch = payload.strip_prefix(&[BATCH]).map(Reader).and_then(Batch::read);
    batch.into_iter().flat_map(Batch::remainders).filter_map(|bytes| payload.get(..payload.len() - bytes))
}

/// Iterates over the subjects of the letters of a batch.
pub(crate) fn dead_letter_subjects(payload: &[u8]) -> impl Iterator<Item = &[u8]> {
    let batch = payload.strip_prefix(&[BATCH]).map(Reader).and_then(Batch::read);
    batch.into_iter().flat_map(|batch| batch.letters()).map(|(_, letter)| letter.subject)
}

impl DeadLetters {
    pub(crate) fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    pub(crate) fn outbox_mut(&mut self) -> &mut Outbox {
        &mut self.outbox
    }

    /// Enables dead letters once the stream's format can store them.
    #[inline]
    pub(crate) fn follow_format(&mut self, format: Format, consumers: &mut Consumers) {
        if !self.is_enabled && format.has(Rule::DEAD_LETTERS) {
            self.is_enabled = true;
            self.outbox.update_gates(consumers, false);
        }
    }

    /// Applies the settings of a created or updated consumer.
    pub(crate) fn configure_consumer(&self, name: &str, consumers: &mut Consumers) {
        if let Some(consumer) = consumers.by_name(name.as_bytes()).filter(|_| self.is_enabled) {
            self.outbox.update_gate(consumer);
        }
    }

    /// Handles a batch or a receipt on the leader.
    pub(crate) fn receive(&mut self, payload: &[u8], out: &mut Effects) {
        if has_dead_letters(payload) {
            push_record(&mut out.propose, RecordKind::DeadLetter, |body| body.extend_from_slice(payload));
        } else if let Some(receipt) = payload.strip_prefix(&[RECEIPT]).map(Reader).and_then(Receipt::read) {
            self.outbox.handle_receipt(&receipt, out);
        }
    }

    /// Proposes the letters of a backup, or none of them if one is invalid.
    pub(crate) fn propose_restored(
        &self,
        saved: Vec<LetterBackup>,
        format: Format,
        out: &mut Effects,
    ) -> Result<(), ApiError> {
        if saved.is_empty() {
            return Ok(());
        }
        let refuse =
            |cause: &str| ApiError::new(ErrorCode::BadRequest, format!("dead letters cannot be restored: {cause}"));
        if !format.has(Rule::RESTORED_DEAD_LETTERS) {
            return Err(refuse("the upgrade is not finalized"));
        }
        if !self.outbox.has_room_for_restore() {
            return Err(refuse("there are too many"));
        }
        let mut letters = Vec::new();
        for each in saved {
            let target = each.target.clone();
            letters.push((target, Letter::from_backup(each).ok_or_else(|| refuse("one of them is invalid"))?));
        }
        for (target, letter) in letters {
            push_record(&mut out.propose, RecordKind::DeadLetter, |body| {
                let mut body = Writer(body);
                body.u8(RESTORED);
                body.string(target.as_bytes());
                letter.save(&mut body);
            });
        }
        Ok(())
    }

    /// Tells the origin why its batch did not reach the Raft log.
    pub(crate) fn reject(&self, payload: &[u8], error: &ApiError, setup: &StreamSetup, out: &mut Effects) {
        if let Some(batch) = payload.strip_prefix(&[BATCH]).map(Reader).and_then(Batch::read) {
            batch.respond(self.inbox.last_id(&batch), &error.description, setup, out);
        }
    }

    /// Applies a committed record. A batch is in a format 1 entry if it arrived before the target's leader learned that
    /// the upgrade was finalized. It is ignored, and the origin sends it again.
    pub(crate) fn apply(
        &mut self,
        mut body: Reader<'_>,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) {
        match body.u8().filter(|_| self.is_enabled) {
            Some(GiveUpRecord::TYPE) => {
                let Some(record) = GiveUpRecord::read(body) else { return };
                self.outbox.enqueue(&record, contents, ctx);
            }
            Some(BATCH) => {
                let Some(batch) = Batch::read(body) else { return };
                self.inbox.store(&batch, ingest, contents, ctx);
            }
            Some(record_type @ (RECEIPT | LOOPED)) => {
                let Some(receipt) = Receipt::read(body) else { return };
                self.outbox.settle(&receipt, record_type == RECEIPT, contents, ctx);
            }
            Some(RESTORED) if ctx.format.has(Rule::RESTORED_DEAD_LETTERS) => {
                let (Some(target), Some(letter)) = (read_text(&mut body), Letter::restore(&mut body)) else { return };
                contents.set_loading(Loading::InBatch, ctx.time_ns);
                self.outbox.add_restored(target, letter, contents, ctx);
            }
            _ => {}
        }
    }

    pub(crate) fn save(&self, format: Format, out: &mut Vec<u8>) {
        if format.has(Rule::DEAD_LETTERS) {
            self.outbox.save(&mut Writer(out));
            self.inbox.save(&mut Writer(out));
        }
    }

    /// Call after the consumers are restored.
    pub(crate) fn restore(
        &mut self,
        format: Format,
        rest: &mut Reader<'_>,
        contents: &mut Contents<impl BlockStorage>,
    ) -> Option<()> {
        if format.has(Rule::DEAD_LETTERS) {
            self.outbox.restore(rest, contents)?;
            self.inbox.restore(rest)?;
        }
        self.follow_format(format, contents.consumers_mut());
        Some(())
    }
}
