//! Replaces the blocks whose messages are all in objects with their outlines.
//!
//! Checkpoints list the freed blocks. A block's file is deleted like any obsolete one, so an earlier checkpoint, a snapshot in
//! transit and a capture still find it.

use super::outline::{Outline, Outlining};
use crate::store::files::{BlockStorage, FileName, StorageError};
use crate::store::lookup::first_live;
use crate::store::rewrite::Task;
use crate::store::segment::Segment;
use crate::store::Store;

impl<B: BlockStorage> Store<B> {
    fn is_uploaded(&self, segment: &Segment) -> bool {
        let is_enabled = self.tier().is_some_and(|tier| tier.is_enabled);
        is_enabled && segment.live > 0 && first_live(segment, self.uploaded_seq() + 1).is_none()
    }

    fn can_free(&self, segment: &Segment) -> bool {
        !segment.is_freed() && self.is_uploaded(segment) && self.can_rewrite(segment)
    }

    pub(in crate::store) fn plan_freeing(&mut self) -> Option<Task> {
        let uploaded_seq = Some(self.uploaded_seq()).filter(|&seq| seq > 0)?;
        let is_last_uploaded = self.segments.back().is_some_and(|last| self.is_uploaded(last));
        if is_last_uploaded && self.has_active_block && self.tail.planned_until().is_none() {
            self.seal();
        }
        let sealed = self.segments.range(..self.sealed_count());
        let segment = sealed.take_while(|segment| segment.first <= uploaded_seq).find(|one| self.can_free(one))?;
        let source = self.source(segment)?;
        let index = self.try_index(segment).ok()?;
        let subjects = index.live_slots().map(|slot| index.subject(slot)).collect();
        drop(index);
        // A crash may have left an outline of this name, which the checkpoint in progress may be deleting.
        let name = FileName::Outline(source.block);
        if self.deleting.contains(&name) {
            return None;
        }
        self.obsolete.retain(|(other, _)| *other != name);
        Some(Task::Free(Outlining { source, subjects, file_bytes: 0 }))
    }

    /// Reads a block's messages from the tier from now on. Returns false if the outline is of no use.
    pub(in crate::store) fn adopt_outline(&mut self, outlining: &Outlining) -> bool {
        let block = outlining.source.block;
        let Some(at) = self.position_of(block).filter(|&at| self.can_free(&self.segments[at])) else { return false };
        self.segments[at].outline_bytes = outlining.file_bytes;
        if let Some(tier) = &mut self.tier {
            tier.freed_blocks += 1;
            tier.freed_bytes += self.segments[at].live_bytes;
        }
        self.obsolete.retain(|(name, _)| *name != FileName::Outline(block));
        self.obsolete.push((self.file_of(block), self.checkpoints));
        self.stale_records.remove(&block);
        self.pages.invalidate(block);
        true
    }

    /// Has the outline of a freed block deleted that has left the store.
    pub(in crate::store) fn retire_freed(&mut self, segment: &Segment) {
        self.uncount_freed(segment.block, segment.live_bytes);
        self.obsolete.push((FileName::Outline(segment.block), self.checkpoints));
    }

    /// Treats a freed block as one whose file is missing. The repair writes it again, from the tier or from other replicas.
    pub(in crate::store) fn on_outline_damaged(&mut self, at: usize) {
        let Segment { block, live_bytes, .. } = self.segments[at];
        self.segments[at].outline_bytes = 0;
        self.uncount_freed(block, live_bytes);
        let file = self.file_of(block);
        self.obsolete.retain(|(name, _)| *name != file);
        self.obsolete.push((FileName::Outline(block), self.checkpoints));
        self.damage.broken.insert(block);
        self.damage.suspects.insert(block);
        self.report(format!("{} is missing or corrupt, so its block is written again", FileName::Outline(block)));
    }

    /// Reads the outline of a block if that is freed, and has it repaired if it is damaged.
    pub(in crate::store) fn verify_outline(&mut self, at: usize) -> Result<(), StorageError> {
        let Segment { block, outline_bytes, .. } = self.segments[at];
        if outline_bytes == 0 {
            return Ok(());
        }
        let read = Outline::read(&self.blocks, block, outline_bytes.into()).map(drop);
        if matches!(read, Err(StorageError::Missing | StorageError::Failed(_))) {
            self.on_outline_damaged(at);
        }
        read
    }

    /// Reads all outlines. Fails only for an error of the operating system.
    pub(crate) fn verify_outlines(&mut self) -> Result<(), StorageError> {
        for at in 0..self.segments.len() {
            if let Err(error @ StorageError::Unavailable(_)) = self.verify_outline(at) {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Like `position_of`, for a block that is not freed.
    pub(in crate::store) fn local_position_of(&self, block: u64) -> Option<usize> {
        self.position_of(block).filter(|&at| !self.segments[at].is_freed())
    }

    /// Returns the file that a segment needs besides its index.
    pub(in crate::store) fn content_file(&self, segment: &Segment) -> FileName {
        if segment.is_freed() {
            FileName::Outline(segment.block)
        } else {
            self.file_of(segment.block)
        }
    }
}
