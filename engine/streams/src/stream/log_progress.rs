//! A replica's position in its Raft log.

use super::digest::{hash_content, Digest};
use crate::encoding::binary::Reader;
use crate::retention::Contents;
use crate::store::{BlockStorage, Store};

/// The applied and checkpointed indexes, and the hashes that replicas compare.
#[derive(Debug, Default)]
pub(super) struct LogProgress {
    applied: u64,
    /// Log index of the last checkpoint.
    checkpointed: u64,
    /// Log index of the checkpoint that is being written.
    checkpointing: u64,
    hash: u64,
    digest: Option<Digest>,
}

impl LogProgress {
    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    pub(super) fn running_hash(&self) -> u64 {
        self.hash
    }

    pub(super) fn digest(&self) -> Option<Digest> {
        self.digest
    }

    pub(super) fn set_applied(&mut self, index: u64) {
        self.applied = index;
    }

    /// Hashes the consumers and the messages starting at `from`, at entry `index`.
    pub(super) fn compute_digest(&mut self, index: u64, from: u64, contents: &mut Contents<impl BlockStorage>) {
        self.digest = Some(hash_content(contents, index, from));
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
