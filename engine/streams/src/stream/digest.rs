//! Hashes over content, by which replicas are compared.
//!
//! The leader puts a request into the log, so every replica hashes the same state. It covers the counters, the consumers, and a
//! range of messages as they are read back from storage.

use natsfleet_core::hash::siphash;

use super::{Effects, Stream};
use crate::entry::{push_record, Kind};
use crate::store::{Blocks, Message};

/// Bytes of messages in one digest.
const RANGE_BYTES: usize = 1 << 20;
/// What a message counts for beside its parts, which bounds the messages in a range.
const MESSAGE_BYTES: usize = 128;

/// A replica's hash at one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    /// The entry with the request.
    pub entry: u64,
    /// Equal on all intact replicas.
    pub hash: u64,
    /// The sequence at which the range began.
    pub from: u64,
    /// The sequence at which the next range begins.
    pub next: u64,
    /// No message follows the range.
    pub is_last: bool,
}

impl<B: Blocks> Stream<B> {
    /// Has every replica hash its content, with the messages from sequence `from` on.
    pub fn request_digest(&self, from: u64, out: &mut Effects) {
        push_record(&mut out.propose, Kind::Time, |body| body.extend_from_slice(&from.to_le_bytes()));
    }

    /// The result of the last request; None if there was none, or a message could not be read.
    pub fn digest(&self) -> Option<Digest> {
        self.digest
    }

    pub(super) fn hash_content(&mut self, from: u64) -> Option<Digest> {
        let totals = self.store.totals();
        let mut facts = [totals.messages, totals.last_seq].map(u64::to_le_bytes).concat();
        self.consumers.describe(&mut facts);
        let (mut hash, mut bytes, mut next) = (siphash((0, 0), &facts), 0, self.store.next_from(from));
        while let Some(seq) = next.filter(|_| bytes < RANGE_BYTES) {
            let Message { time_ns, subject, headers, payload, .. } = self.store.message(seq)?;
            hash = siphash((hash, seq), subject);
            hash = siphash((hash, time_ns as u64), headers);
            hash = siphash((hash, 0), payload);
            bytes += MESSAGE_BYTES + subject.len() + headers.len() + payload.len();
            next = self.store.next_from(seq + 1);
        }
        self.store.rest();
        Some(Digest {
            entry: self.applied,
            hash,
            from,
            next: next.unwrap_or(totals.last_seq + 1),
            is_last: next.is_none(),
        })
    }
}
