//! Reads messages for a backup, and loads those of a restore or an import.

use serde::Deserialize;
use serde_json::{json, Value};

use super::copies::RESTORED;
use super::effects::{Effects, Refusal};
use super::Stream;
use crate::backup::{next_message, push_entry};
use crate::entry::{push_record, push_string, Heard, Kind};
use crate::store::{Blocks, Message};

/// In the identity field of a restored record: its message ID enters the duplicate window. Records of release faf2cff
/// leave the field empty, and are replayed as that release applied them.
pub(super) const WITH_MESSAGE_ID: &[u8] = b"id";

/// Ends a batch of loaded messages.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct EndBatch {
    /// Inclusive ranges of sequences to remove.
    remove: Vec<[u64; 2]>,
    sources: Vec<SourcePosition>,
}

/// The last sequence that the loaded messages had from a source, by its index in the configuration.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SourcePosition {
    source: usize,
    seq: u64,
}

impl<B: Blocks> Stream<B> {
    /// Appends the messages from `from` to `to`, until there are about `bytes`. Gives where to go on, 0 at the end.
    pub fn archive(&mut self, from: u64, to: u64, bytes: usize, out: &mut Vec<u8>) -> Result<u64, Refusal> {
        self.reading(|stream| stream.push_entries(from, to, bytes, out))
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

    /// Takes the whole messages at the front of `entries` into the log; gives how many bytes they were. One without a subject
    /// only says how far sequences went.
    pub fn restore_messages(&self, entries: &[u8], out: &mut Effects) -> usize {
        let mut rest = entries;
        while let Some((message, after)) = next_message(rest) {
            push_record(&mut out.propose, Kind::Copy, |body| {
                body.extend_from_slice(&RESTORED.to_le_bytes());
                body.extend_from_slice(&message.seq.to_le_bytes());
                body.extend_from_slice(&message.time_ns.to_le_bytes());
                push_string(body, WITH_MESSAGE_ID);
                let Message { subject, headers, payload, .. } = message;
                Heard { subject, headers, payload, ..Heard::default() }.write(body);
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
