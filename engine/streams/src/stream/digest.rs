//! Content digests for detecting divergence between replicas.
//!
//! The request goes through the Raft log, so every replica hashes the same state: the totals, the consumers, and a
//! range of messages read back from storage.

use natsfleet_core::hash::siphash;

use super::{Effects, Stream};
use crate::entry::{push_record, RecordKind};
use crate::store::{BlockStorage, Message};

/// Bytes of messages in one digest.
const RANGE_BYTES: usize = 1 << 20;
/// Added to each message's size, which bounds the number of messages in a range.
const MESSAGE_OVERHEAD: usize = 128;

/// A replica's hash at one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    /// Log index of the request.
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

impl<B: BlockStorage> Stream<B> {
    /// Asks every replica to hash its state and the messages starting at `from`.
    pub fn request_digest(&self, from: u64, out: &mut Effects) {
        push_record(&mut out.propose, RecordKind::Time, |body| body.extend_from_slice(&from.to_le_bytes()));
    }

    /// The result of the last request; None if there was none, or a message could not be read.
    pub fn digest(&self) -> Option<Digest> {
        self.digest
    }

    pub(super) fn hash_content(&mut self, from: u64) -> Option<Digest> {
        let totals = self.store.totals();
        let mut state = [totals.messages, totals.last_seq].map(u64::to_le_bytes).concat();
        self.consumers.write_digest(&mut state);
        let (mut hash, mut bytes, mut next) = (siphash((0, 0), &state), 0, self.store.next_from(from));
        while let Some(seq) = next.filter(|_| bytes < RANGE_BYTES) {
            let Message { time_ns, subject, headers, payload, .. } = self.store.message(seq)?;
            hash = siphash((hash, seq), subject);
            hash = siphash((hash, time_ns as u64), headers);
            hash = siphash((hash, 0), payload);
            bytes += MESSAGE_OVERHEAD + subject.len() + headers.len() + payload.len();
            next = self.store.next_from(seq + 1);
        }
        self.store.drop_caches();
        Some(Digest {
            entry: self.applied,
            hash,
            from,
            next: next.unwrap_or(totals.last_seq + 1),
            is_last: next.is_none(),
        })
    }
}
