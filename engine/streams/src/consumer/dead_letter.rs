//! A consumer's part in dead letters: it reads the settings and proposes the messages that it gives up.

use super::{AckPolicy, Consumer};
use crate::api::Effects;
use crate::encoding::binary::{Reader, Writer};
use crate::entry::{push_record, RecordKind};

const TARGET_KEY: &str = "natsfleet.dead_letter.stream";
const CAUSES_KEY: &str = "natsfleet.dead_letter.on";
/// The text of a `+TERM` is truncated to this length.
const DETAIL_BYTES_MAX: usize = 512;

/// The state of the outbox, as far as it affects a consumer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum DeadLetterGate {
    /// The consumer has no target, or the stream's format cannot store dead letters.
    #[default]
    Off,
    Open,
    /// Too many dead letters wait for the target. The consumer delivers no new messages.
    Backlogged,
}

/// Why a consumer gives up a message.
#[derive(Debug, Clone, Copy)]
pub(super) enum Cause<'a> {
    MaxDeliver,
    /// `+TERM`, with the client's text.
    Terminated(&'a [u8]),
}

/// A replicated record that a consumer gave up a message. The message's ack record follows in the same entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GiveUpRecord<'a> {
    pub(crate) consumer: u32,
    generation: u32,
    pub(crate) seq: u64,
    pub(crate) deliveries: u32,
    pub(crate) reason: &'a [u8],
    pub(crate) detail: &'a [u8],
}

impl<'a> GiveUpRecord<'a> {
    /// The first byte of the record's body.
    pub(crate) const TYPE: u8 = 0;

    /// Decodes the fields after the type.
    pub(crate) fn read(mut rest: Reader<'a>) -> Option<Self> {
        Some(Self {
            consumer: rest.u32()?,
            generation: rest.u32()?,
            seq: rest.u64()?,
            deliveries: rest.u32()?,
            reason: rest.string()?,
            detail: rest.string()?,
        })
    }
}

impl Consumer {
    /// Returns the name of the stream that receives this consumer's dead letters.
    pub(crate) fn dead_letter_target(&self) -> Option<&str> {
        self.config.metadata.get(TARGET_KEY)?.as_str().filter(|_| self.config.ack_policy == AckPolicy::Explicit)
    }

    #[inline]
    pub(super) fn has_dead_letter_backlog(&self) -> bool {
        self.dead_letter_gate == DeadLetterGate::Backlogged
    }

    /// Returns false if an ack, a reset or the removal of the message was committed before the record.
    pub(crate) fn can_give_up(&self, record: &GiveUpRecord<'_>) -> bool {
        record.generation == self.position.generation && self.position.is_unacknowledged(record.seq)
    }

    /// Proposes a dead letter if the consumer is configured for it. On true, the caller must propose the ack next.
    pub(super) fn propose_dead_letter(&mut self, seq: u64, cause: Cause<'_>, out: &mut Effects) -> bool {
        if self.dead_letter_gate == DeadLetterGate::Off {
            return false;
        }
        let (reason, detail) = match cause {
            Cause::MaxDeliver => ("max_deliver", &[][..]),
            Cause::Terminated(text) => ("terminated", text.get(..DETAIL_BYTES_MAX).unwrap_or(text)),
        };
        let causes = self.config.metadata.get(CAUSES_KEY).and_then(|causes| causes.as_str());
        if causes.is_some_and(|causes| causes.split(',').all(|cause| cause.trim() != reason)) {
            return false;
        }
        let deliveries = match self.position.pending.get(seq) {
            Some(entry) => entry.deliveries(),
            None if self.position.is_unacknowledged(seq) => u32::try_from(self.config.max_deliver).unwrap_or(1),
            None => return false,
        };
        self.record_deliveries(out);
        push_record(&mut out.propose, RecordKind::DeadLetter, |body| {
            let mut body = Writer(body);
            body.u8(GiveUpRecord::TYPE);
            body.u32(self.number);
            body.u32(self.position.generation);
            body.u64(seq);
            body.u32(deliveries);
            body.string(reason.as_bytes());
            body.string(detail);
        });
        true
    }
}
