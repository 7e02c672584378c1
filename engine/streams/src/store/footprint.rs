//! The memory that a memory stream's store takes, which exceeds the size that the API reports.
//!
//! Each record has a larger overhead and an index entry, and a removed message stays in its block until the block is
//! empty or compacted.

use super::files::BlockStorage;
use super::segment::SLOT_BYTES;
use super::{record, Store, MEMORY_OVERHEAD};

/// The most by which a record exceeds the size that the API reports.
const RECORD_EXCESS_BYTES: u64 = record::OVERHEAD as u64 + 4 - MEMORY_OVERHEAD as u64;

impl<B: BlockStorage> Store<B> {
    /// Estimates the memory that the blocks, their index and the subjects take, in constant time.
    pub fn footprint_bytes(&self) -> u64 {
        // Removed records may still have slots.
        let index = self.totals.messages * SLOT_BYTES as u64 + self.dead_bytes() / 4;
        self.blocks.resident_bytes() + index + self.tail.capacity() as u64 + self.subject_bytes()
    }

    /// Estimates the memory that the subjects take.
    pub fn subject_bytes(&self) -> u64 {
        self.subjects.footprint_bytes() as u64
    }

    /// Estimates the bytes of removed messages in a memory stream's blocks.
    fn dead_bytes(&self) -> u64 {
        let messages = self.totals.messages + self.next_copy().map_or(0, |copy| copy.messages);
        let live_bytes = self.totals.bytes + self.next_copy_bytes() + messages * RECORD_EXCESS_BYTES;
        self.blocks.resident_bytes().saturating_sub(live_bytes)
    }

    /// Frees what an export or a capture has kept. A memory stream has no checkpoint that would do this.
    pub(super) fn free_unreferenced_memory(&mut self) {
        if !self.options.in_memory {
            return;
        }
        self.overwrite_erased(false);
        for (name, since) in std::mem::take(&mut self.obsolete) {
            if !self.is_unreferenced(name, since) || self.blocks.remove(name).is_err() {
                self.obsolete.push((name, since));
            }
        }
        self.dead_bytes_kept = 0;
    }

    /// Frees the memory of removed messages. A memory stream cannot leave that to checkpoints, which it may never write.
    pub(crate) fn reclaim_memory(&mut self) {
        if !self.options.in_memory || !self.exports.is_empty() {
            return;
        }
        self.dead_bytes_kept = self.dead_bytes_kept.min(self.dead_bytes());
        // A stream that removes its oldest messages stays below this, and frees whole blocks without copying.
        if self.dead_bytes() > self.dead_bytes_kept + 2 * u64::from(self.options.block_bytes) {
            self.rewrite_all();
            self.dead_bytes_kept = self.dead_bytes();
        }
        if self.totals.messages == 0 && self.subjects.footprint_bytes() > self.options.block_bytes as usize {
            self.subjects.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{MemoryBlocks, StoreOptions};
    use super::*;

    const BLOCK_BYTES: u32 = 64 << 10;

    fn memory_store() -> Store<MemoryBlocks> {
        Store::empty(
            MemoryBlocks::default(),
            StoreOptions { in_memory: true, block_bytes: BLOCK_BYTES, ..StoreOptions::default() },
        )
    }

    #[test]
    fn footprint_counts_records_index_and_subjects() {
        let (mut shared, mut distinct) = (memory_store(), memory_store());
        for number in 100_000..200_000 {
            shared.append(0, b"000000", b"", b"");
            distinct.append(0, number.to_string().as_bytes(), b"", b"");
        }
        assert_eq!((shared.totals().bytes, distinct.totals().bytes), (2_200_000, 2_200_000));
        assert!((4_800_000..5_000_000).contains(&shared.footprint_bytes()));
        assert!(distinct.footprint_bytes() > shared.footprint_bytes() + 100_000 * 80);
        distinct.clear();
        assert!(distinct.footprint_bytes() < 1000);
    }

    #[test]
    fn rare_survivors_do_not_keep_their_blocks() {
        let mut store = memory_store();
        for number in 0..10_000 {
            let seq = store.append(0, b"a", b"", &[7; 1000]);
            if number % 50 != 0 {
                store.remove(seq);
            }
            store.reclaim_memory();
        }
        assert!(store.footprint_bytes() < 200 * 1100 + 6 * u64::from(BLOCK_BYTES), "{}", store.footprint_bytes());
        assert_eq!(store.check_invariants(), Ok(()));
        let payloads = (1..10_000).step_by(50).map(|seq| store.message(seq).unwrap().unwrap().payload.to_vec());
        assert_eq!(payloads.collect::<Vec<_>>(), vec![vec![7; 1000]; 200]);
    }
}
