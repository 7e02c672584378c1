//! Ends a step early if its next read would wait for the disk, and has another thread load the data.
//!
//! These checks only decide where a job pauses. The read that follows verifies the data and reports errors as any other.

use super::files::{BlockStorage, FileName, LoadPriority};
use super::segment::Segment;
use super::work::{Step, Unfinished, STEP_WORK};
use super::{compression, index_file, Store};

/// A consumer or a timer that waits for a load asks again after this time, unless it has learned of the load's end.
pub(crate) const LOAD_TIMEOUT_NS: i64 = 50_000_000;

/// The wait of a timer for a load.
#[derive(Debug, Default)]
pub(crate) struct LoadWait {
    due_ns: i64,
}

impl LoadWait {
    /// Notes whether the timer has found its data.
    pub(crate) fn record(&mut self, is_loaded: bool, now_ns: i64) {
        self.due_ns = if is_loaded { 0 } else { now_ns + LOAD_TIMEOUT_NS };
    }

    /// Returns whether the timer was waiting.
    pub(crate) fn end(&mut self) -> bool {
        std::mem::take(&mut self.due_ns) != 0
    }

    /// Returns a time in the past unless the timer waits.
    pub(crate) fn due_ns(&self) -> i64 {
        self.due_ns
    }
}

impl<B: BlockStorage> Store<B> {
    /// Returns whether the last step has ended for a load. The next one need not begin before that ends.
    pub fn awaits_disk(&self) -> bool {
        self.awaits_disk.get()
    }

    /// Call before the next step.
    pub(crate) fn end_disk_wait(&self) {
        self.awaits_disk.set(false);
    }

    /// Runs one step of a job that no entry or read waits for, and whose loads `awaits_disk` therefore ignores.
    #[inline]
    pub(crate) fn run_aside<T>(&mut self, job: impl FnOnce(&mut Self, Step) -> T) -> T {
        let (step, awaited_disk) = (self.begin_step(STEP_WORK), self.awaits_disk());
        let result = job(self, step);
        self.awaits_disk.set(awaited_disk);
        result
    }

    /// Like `await_message`, for a timer. It also waits for the tier, unless that has failed.
    pub(crate) fn await_message_aside(&mut self, seq: u64) -> Result<(), Unfinished> {
        if !self.is_fetched(seq) && !self.has_failed_fetch(seq) {
            return Err(Unfinished);
        }
        self.run_aside(|store, step| store.await_message(seq, step))
    }

    /// Returns whether any index may have to be read from a file.
    #[inline]
    pub(crate) fn has_evicted_indexes(&self) -> bool {
        self.loading.has_evicted.get()
    }

    /// Returns whether the index that has a message would have to be read from its file.
    #[inline]
    pub(crate) fn is_index_evicted(&self, seq: u64) -> bool {
        self.has_evicted_indexes() && self.locate_live(seq).is_some_and(|(at, _)| self.segments[at].is_evicted())
    }

    /// Fails while the indexes of the oldest `bytes` of messages are being loaded, up to two of them.
    pub(crate) fn await_oldest_indexes(&self, mut bytes: u64, step: Step) -> Result<(), Unfinished> {
        for segment in self.segments.iter().take(2) {
            if bytes == 0 {
                break;
            }
            self.await_index(segment, step)?;
            bytes = bytes.saturating_sub(segment.live_bytes);
        }
        Ok(())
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
        let located = (self.has_evicted_indexes() && step != Step::UNLIMITED).then(|| self.locate_live(seq));
        located.flatten().map_or(Ok(()), |(at, _)| self.await_index(&self.segments[at], step))
    }

    /// Fails while a message is being loaded from the disk. Of a freed message, that is only the outline.
    #[inline]
    pub(crate) fn await_message(&mut self, seq: u64, step: Step) -> Result<(), Unfinished> {
        let located = (!self.options.in_memory && step != Step::UNLIMITED).then(|| self.locate_live(seq));
        let Some((at, slot)) = located.flatten() else { return Ok(()) };
        let segment = &self.segments[at];
        if segment.is_freed() {
            return self.await_outline(segment, seq);
        }
        let Some((offset, length)) = self.await_extent(segment, slot, step)? else { return Ok(()) };
        if self.tail.get(segment.block, offset.into(), length as usize).is_some() {
            return Ok(());
        }
        self.await_record((segment.block, self.flushed_end(segment)), (offset, length))
    }

    /// Fails while a record is being loaded from a block, of which `end` bytes are in the file.
    #[inline]
    pub(super) fn await_record(&mut self, (block, end): (u64, u64), extent: (u32, u32)) -> Result<(), Unfinished> {
        let (offset, length) = extent;
        // Verifying a record takes the chain value before it.
        let range = u64::from(offset.saturating_sub(4))..u64::from(offset + length);
        if self.pages.contains(block, &range) {
            return Ok(());
        }
        if self.compressed.contains(&block) {
            return self.pause_unless(compression::prefetch(&self.blocks, block, range));
        }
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
