//! Ends a step early if its next read would wait for the disk, and has another thread load the data (ADR-0062).
//!
//! These checks only decide where a job pauses. The read that follows verifies the data and reports errors as any other.

use super::files::{BlockStorage, FileName, LoadPriority};
use super::segment::Segment;
use super::work::{Step, Unfinished};
use super::{compression, index_file, Store};

impl<B: BlockStorage> Store<B> {
    /// Returns whether the last step has ended for a load. The next one then need not follow at once.
    pub fn awaits_disk(&self) -> bool {
        self.awaits_disk.get()
    }

    /// Call before the next step.
    pub(crate) fn end_disk_wait(&self) {
        self.awaits_disk.set(false);
    }

    pub(super) fn pause_unless(&self, is_loaded: bool) -> Result<(), Unfinished> {
        self.awaits_disk.set(!is_loaded);
        is_loaded.then_some(()).ok_or(Unfinished)
    }

    /// Fails while the index of a block is being loaded.
    #[inline]
    pub(super) fn await_index(&self, segment: &Segment, step: Step) -> Result<(), Unfinished> {
        if !segment.is_evicted() || step == Step::UNLIMITED {
            return Ok(());
        }
        let range = 0..index_file::file_bytes(segment);
        self.pause_unless(self.blocks.prefetch(FileName::Index(segment.block), range, LoadPriority::High))
    }

    /// Fails while the index that has a message is being loaded.
    #[inline]
    pub(crate) fn await_index_of(&self, seq: u64, step: Step) -> Result<(), Unfinished> {
        let located = (self.loading.has_evicted.get() && step != Step::UNLIMITED).then(|| self.locate_live(seq));
        located.flatten().map_or(Ok(()), |(at, _)| self.await_index(&self.segments[at], step))
    }

    /// Fails while a message is being loaded.
    #[inline]
    pub(crate) fn await_message(&mut self, seq: u64, step: Step) -> Result<(), Unfinished> {
        let located = (!self.options.in_memory && step != Step::UNLIMITED).then(|| self.locate_live(seq));
        let Some((at, slot)) = located.flatten() else { return Ok(()) };
        let segment = &self.segments[at];
        let Some((offset, length)) = self.await_extent(segment, slot, step)? else { return Ok(()) };
        // Verifying a record takes the chain value before it.
        let (block, range) = (segment.block, u64::from(offset.saturating_sub(4))..u64::from(offset + length));
        if self.tail.get(block, offset.into(), length as usize).is_some() || self.pages.contains(block, &range) {
            return Ok(());
        }
        if self.compressed.contains(&block) {
            return self.pause_unless(compression::prefetch(&self.blocks, block, range));
        }
        let end = self.flushed_end(segment);
        let Err(wanted) = self.pages.read_if_cached(&self.blocks, (block, end), range) else { return Ok(()) };
        self.pause_unless(self.blocks.prefetch(FileName::Block(block), wanted, LoadPriority::High))
    }

    /// Returns the offset and length of a slot's record, or `None` if only the read can find them.
    #[inline]
    fn await_extent(&self, segment: &Segment, slot: usize, step: Step) -> Result<Option<(u32, u32)>, Unfinished> {
        if let Some(index) = segment.index() {
            return Ok(Some(index.extent(slot)));
        }
        if self.single_reads.is_exhausted(segment.block) {
            self.await_index(segment, step)?;
        } else {
            let (name, range) = (FileName::Index(segment.block), index_file::extent_range(segment, slot));
            self.pause_unless(self.blocks.prefetch(name, range, LoadPriority::High))?;
        }
        Ok(index_file::read_extent(&self.blocks, segment, slot))
    }
}
