//! Reads messages for a backup, and loads those of a restore or an import.

use serde::Deserialize;
use serde_json::{json, Value};

use super::effects::{ApiError, Effects};
use super::sourcing::RESTORED;
use super::Stream;
use crate::backup::{next_message, push_entry};
use crate::entry::{push_record, push_string, InboundMessage, RecordKind};
use crate::store::{BlockStorage, Message};

/// In a restored record's identity field, adds its message ID to the duplicate window. Stored records with an empty
/// field are replayed without doing so.
pub(super) const WITH_MESSAGE_ID: &[u8] = b"id";

/// Ends a batch of loaded messages.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct EndBatch {
    /// Inclusive ranges of sequences to remove.
    remove: Vec<[u64; 2]>,
    sources: Vec<SourcePosition>,
}

/// The last loaded sequence of a source, which is identified by its index in the configuration.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SourcePosition {
    source: usize,
    seq: u64,
}

impl<B: BlockStorage> Stream<B> {
    /// Appends messages `from..=to` until `out` holds about `bytes`. Returns the next sequence, or 0 when done.
    pub fn archive(&mut self, from: u64, to: u64, bytes: usize, out: &mut Vec<u8>) -> Result<u64, ApiError> {
        self.with_read_check(|stream| stream.push_entries(from, to, bytes, out))
    }

    fn push_entries(&mut self, from: u64, to: u64, bytes: usize, out: &mut Vec<u8>) -> u64 {
        let mut next = self.store.next_from(from);
        while let Some(seq) = next.filter(|&seq| seq <= to) {
            if out.len() >= bytes {
                return seq;
            }
            if let Some(message) = self.store.message(seq) {
                push_entry(out, &message);
            }
            next = self.store.next_from(seq + 1);
        }
        0
    }

    /// Proposes the complete messages at the start of `entries` and returns the bytes consumed. An entry without a
    /// subject only advances the last sequence.
    pub fn restore_messages(&self, entries: &[u8], out: &mut Effects) -> usize {
        let mut rest = entries;
        while let Some((message, after)) = next_message(rest) {
            push_record(&mut out.propose, RecordKind::Sourced, |body| {
                body.extend_from_slice(&RESTORED.to_le_bytes());
                body.extend_from_slice(&message.seq.to_le_bytes());
                body.extend_from_slice(&message.time_ns.to_le_bytes());
                push_string(body, WITH_MESSAGE_ID);
                let Message { subject, headers, payload, .. } = message;
                InboundMessage { subject, headers, payload, ..InboundMessage::default() }.write(body);
            });
            rest = after;
        }
        entries.len() - rest.len()
    }

    pub(super) fn end_batch(&mut self, batch: &EndBatch, out: &mut Effects) -> Value {
        for &[mut from, last] in &batch.remove {
            while let Some(seq) = self.store.next_from(from).filter(|&seq| seq <= last) {
                self.delete(seq, out);
                from = seq + 1;
            }
        }
        batch.sources.iter().for_each(|position| self.resume_source(position.source, position.seq));
        let totals = self.store.totals();
        json!({"last_seq": totals.last_seq, "messages": totals.messages})
    }
}
