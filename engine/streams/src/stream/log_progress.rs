//! A replica's position in its Raft log, and the digest of its content there.

use natsfleet_core::collections::hash::siphash;

use crate::encoding::binary::Reader;
use crate::retention::Contents;
use crate::store::{BlockStorage, RangeScan, Step, Store, Unfinished};

/// A replica's hash at one entry, which detects divergence between replicas.
///
/// The request goes through the Raft log, so every replica hashes the same state: the totals, the consumers, and a
/// range of messages read back from storage.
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

/// The applied and checkpointed indexes, and the hashes that replicas compare.
#[derive(Debug, Default)]
pub(super) struct LogProgress {
    applied: u64,
    /// Log index of the last checkpoint.
    checkpointed: u64,
    /// Log index of the checkpoint that is being written.
    checkpointing: u64,
    pub(super) hash: u64,
    pub(super) digest: Option<Digest>,
}

impl LogProgress {
    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    pub(super) fn set_applied(&mut self, index: u64) {
        self.applied = index;
    }

    /// Adds the totals after the current entry to the running hash.
    pub(super) fn end_entry(&mut self, store: &Store<impl BlockStorage>) {
        let totals = store.totals();
        for number in [self.applied, totals.last_seq, totals.messages, totals.bytes, totals.first_seq] {
            self.hash = (self.hash ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        }
    }

    /// Notes that a checkpoint is taken at the applied index.
    pub(super) fn begin_checkpoint(&mut self) {
        self.checkpointing = self.applied;
    }

    /// Records that the checkpoint is durable, and returns the index of the previous one.
    pub(super) fn record_checkpoint(&mut self) -> u64 {
        std::mem::replace(&mut self.checkpointed, self.checkpointing)
    }

    pub(super) fn save(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.applied.to_le_bytes());
        out.extend_from_slice(&self.hash.to_le_bytes());
    }

    pub(super) fn restore(rest: &mut Reader<'_>) -> Option<Self> {
        let (applied, hash) = (rest.u64()?, rest.u64()?);
        Some(Self { applied, checkpointed: applied, checkpointing: applied, hash, digest: None })
    }
}

/// A digest that may be waiting for the disk.
#[derive(Debug)]
pub(super) struct PartialDigest {
    from: u64,
    hash: u64,
    scan: RangeScan,
}

impl PartialDigest {
    /// Hashes the totals and the consumers. The range of messages starts at `from`.
    pub(super) fn begin(contents: &mut Contents<impl BlockStorage>, from: u64) -> Self {
        let totals = contents.store().totals();
        let mut state = [totals.messages, totals.last_seq].map(u64::to_le_bytes).concat();
        contents.consumers_mut().write_digest(&mut state);
        Self { from, hash: siphash((0, 0), &state), scan: RangeScan::new(from) }
    }

    /// Hashes the rest of the range, and returns the digest for the request in `entry`.
    pub(super) fn finish(
        &mut self,
        store: &mut Store<impl BlockStorage>,
        entry: u64,
        step: Step,
    ) -> Result<Digest, Unfinished> {
        let Self { from, hash, scan } = self;
        let next = store.scan(scan, step, |message| {
            *hash = siphash((*hash, message.seq), message.subject);
            *hash = siphash((*hash, message.time_ns as u64), message.headers);
            *hash = siphash((*hash, 0), message.payload);
        })?;
        let (is_last, next) = (next.is_none(), next.unwrap_or(store.totals().last_seq + 1));
        Ok(Digest { entry, hash: *hash, is_complete: scan.is_complete, from: *from, next, is_last })
    }
}
