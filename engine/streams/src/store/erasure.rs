//! Secure deletion, which overwrites a message's content in the block files.
//!
//! A crash can leave stale records in the active block, after the end that the checkpoint gives it. Replay stores those
//! messages again in a new block. No index refers to the stale records, so the next secure delete overwrites all of them.

use std::collections::BTreeMap;

use super::files::{BlockStorage, FileName, StorageError};
use super::{record, Store, SubjectId};

impl<B: BlockStorage> Store<B> {
    /// Overwrites a message's content, then removes it.
    pub fn erase(&mut self, seq: u64) -> Option<SubjectId> {
        let (at, slot) = self.locate_live(seq)?;
        let segment = &self.segments[at];
        let ((offset, length), block, end) = (self.index(segment)?.extent(slot), segment.block, segment.end);
        if self.has_active_block && self.tail.block == block {
            self.tail.erase(u64::from(offset), length);
        }
        self.unwritten_tails
            .iter_mut()
            .filter(|tail| tail.block == block)
            .for_each(|tail| tail.erase(u64::from(offset), length));
        let content = record::erasable_range(length);
        let start = u64::from(offset) + content.start as u64;
        if self.compressed.contains(&block) {
            let content = start as usize..start as usize + content.len();
            if let Err(error) = self.erase_compressed((block, end), content) {
                self.write_error = Some(error);
            }
        } else if !self.tail_holds_unwritten(block, start) {
            self.erase_in_file(block, start, content.len());
        }
        self.pages.invalidate(block);
        self.erase_stale_records();
        self.remove(seq)
    }

    fn tail_holds_unwritten(&self, block: u64, offset: u64) -> bool {
        self.has_active_block && self.tail.block == block && offset >= self.tail.written_to()
    }

    fn erase_in_file(&mut self, block: u64, offset: u64, bytes: usize) {
        match self.blocks.erase(FileName::Block(block), offset, bytes) {
            Ok(()) => {}
            Err(StorageError::Missing) => self.mark_broken(block, "missing"),
            Err(error) => self.write_error = Some(error),
        }
        if !self.dirty.contains(&block) {
            self.dirty.push(block);
        }
    }

    /// Notes the blocks of a newly opened store whose files continue after their end.
    pub(super) fn find_stale_records(&mut self, files: &[(FileName, u64)]) {
        let lengths: BTreeMap<FileName, u64> = files.iter().copied().collect();
        for segment in &self.segments {
            if let Some(&length) = lengths.get(&FileName::Block(segment.block)) {
                if length > u64::from(segment.end) {
                    self.stale_until.insert(segment.block, length);
                }
            }
        }
    }

    /// Skips blocks that were dropped or compressed in the meantime, because their files are deleted.
    fn erase_stale_records(&mut self) {
        for (block, length) in std::mem::take(&mut self.stale_until) {
            if let Some(at) = self.position_of(block).filter(|_| !self.compressed.contains(&block)) {
                let end = u64::from(self.segments[at].end);
                self.erase_in_file(block, end, (length - end) as usize);
            }
        }
    }
}
