//! Content digests for detecting divergence between replicas.
//!
//! The request goes through the Raft log, so every replica hashes the same state: the totals, the consumers, and a
//! range of messages read back from storage.

use natsfleet_core::collections::hash::siphash;

use crate::retention::Contents;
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

/// Returns `None` if a message cannot be read.
pub(super) fn hash_content(contents: &mut Contents<impl BlockStorage>, entry: u64, from: u64) -> Option<Digest> {
    let totals = contents.store().totals();
    let mut state = [totals.messages, totals.last_seq].map(u64::to_le_bytes).concat();
    contents.consumers().write_digest(&mut state);
    let (mut hash, mut bytes, mut next) = (siphash((0, 0), &state), 0, contents.store().next_from(from));
    while let Some(seq) = next.filter(|_| bytes < RANGE_BYTES) {
        let Message { time_ns, subject, headers, payload, .. } = contents.store_mut().message(seq)?;
        hash = siphash((hash, seq), subject);
        hash = siphash((hash, time_ns as u64), headers);
        hash = siphash((hash, 0), payload);
        bytes += MESSAGE_OVERHEAD + subject.len() + headers.len() + payload.len();
        next = contents.store().next_from(seq + 1);
    }
    contents.store_mut().drop_caches();
    if let Some(seq) = next {
        // The next request then does not wait for the disk.
        contents.store_mut().load_from(seq, RANGE_BYTES as u32);
    }
    Some(Digest { entry, hash, from, next: next.unwrap_or(totals.last_seq + 1), is_last: next.is_none() })
}
