//! Content digests for detecting divergence between replicas.
//!
//! The request goes through the Raft log, so every replica hashes the same state: the totals, the consumers, and a
//! range of messages read back from storage.

use natsfleet_core::collections::hash::siphash;

use crate::retention::Contents;
use crate::store::BlockStorage;

/// Bytes of messages in one digest.
pub(super) const RANGE_BYTES: usize = 1 << 20;

/// A replica's hash at one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    /// Log index of the request.
    pub entry: u64,
    /// Equal on all intact replicas.
    pub hash: u64,
    /// Every message in the range was readable. Otherwise the hash means nothing.
    pub is_complete: bool,
    /// The sequence at which the range began.
    pub from: u64,
    /// The sequence at which the next range begins.
    pub next: u64,
    /// No message follows the range.
    pub is_last: bool,
}

pub(super) fn hash_content(contents: &mut Contents<impl BlockStorage>, entry: u64, from: u64) -> Digest {
    let totals = contents.store().totals();
    let mut state = [totals.messages, totals.last_seq].map(u64::to_le_bytes).concat();
    contents.consumers_mut().write_digest(&mut state);
    let mut hash = siphash((0, 0), &state);
    let scanned = contents.store_mut().scan(from, RANGE_BYTES, |message| {
        hash = siphash((hash, message.seq), message.subject);
        hash = siphash((hash, message.time_ns as u64), message.headers);
        hash = siphash((hash, 0), message.payload);
    });
    let (is_complete, next) = (scanned.is_complete, scanned.next);
    Digest { entry, hash, is_complete, from, next: next.unwrap_or(totals.last_seq + 1), is_last: next.is_none() }
}
