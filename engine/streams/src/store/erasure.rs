//! Secure deletion, which overwrites a message's content in the block files.
//!
//! The message is removed at once. A replay from an earlier checkpoint may still read its record, so the record is
//! overwritten only when its file could be deleted: once neither checkpoint nor a snapshot has the message
//! (`docs/design/storage.md#replay`). Checkpoints list the ranges that wait, so that a restart does not forget them.
//!
//! A compressed block has to be written anew, which a [rewrite](super::rewrite) does on another thread.
//!
//! A crash can leave stale records in the active block, after the end that the checkpoint gives it. Replay stores those
//! messages again in a new block. No index refers to the stale records, so the next secure delete overwrites all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::files::{BlockStorage, FileName, StorageError};
use super::rewrite::Task;
use super::{compression, record, Store, SubjectId};
use crate::encoding::binary::{Reader, Writer};

/// The first byte of the section in a checkpoint. The lost messages have 1, and the summaries 2 or 4.
const SECTION: u8 = 3;
/// How many blocks one checkpoint takes on if each keeps the caller waiting for the disk: a checkpoint that is meant to
/// run in the background, and one that the caller waits for anyway.
const BACKGROUND_SLOW_BLOCKS_MAX: usize = 2;
const SLOW_BLOCKS_MAX: usize = 4;

#[derive(Debug, Clone)]
struct Erasure {
    range: Range<u64>,
    /// The checkpoint count at which its message was removed.
    since: u64,
}

/// The ranges to zero in a compressed block, whose uncompressed size is `end`.
#[derive(Debug)]
pub(super) struct CompressedErasure {
    pub(super) block: u64,
    pub(super) end: u32,
    pub(super) ranges: Vec<Range<u64>>,
}

/// The ranges that wait to be overwritten.
#[derive(Debug, Clone, Default)]
pub(super) struct Erasures {
    by_block: BTreeMap<u64, Vec<Erasure>>,
    /// A failure has been reported, and some range has been waiting ever since.
    has_failed: bool,
}

impl Erasures {
    fn add(&mut self, block: u64, range: Range<u64>, since: u64) {
        self.by_block.entry(block).or_default().push(Erasure { range, since });
    }

    /// Lists the blocks, starting with the one that has waited longest.
    fn blocks_in_turn(&self) -> Vec<u64> {
        let mut blocks: Vec<u64> = self.by_block.keys().copied().collect();
        blocks.sort_by_cached_key(|block| self.by_block[block].iter().map(|one| one.since).min());
        blocks
    }

    /// Returns whether a file must stay until a part of it is overwritten.
    pub(super) fn holds(&self, name: FileName) -> bool {
        matches!(name, FileName::Block(block) if self.by_block.contains_key(&block))
    }

    /// Zeroes the waiting ranges in `bytes`, which were read from `block` at `offset`.
    pub(super) fn hide(&self, block: u64, offset: u64, bytes: &mut [u8]) {
        let end = offset + bytes.len() as u64;
        for Erasure { range, .. } in self.by_block.get(&block).into_iter().flatten() {
            let [from, to] = [range.start, range.end].map(|at| (at.clamp(offset, end) - offset) as usize);
            bytes[from..to].fill(0);
        }
    }

    /// Gives up the part of a range at whose start a repair has put another record.
    pub(super) fn spare(&mut self, block: u64, record: Range<u64>) {
        for Erasure { range, .. } in self.by_block.get_mut(&block).into_iter().flatten() {
            if record.start < range.end && range.start < record.end {
                range.start = record.end.min(range.end);
            }
        }
    }

    /// Writes nothing if no range waits.
    pub(super) fn save(&self, out: &mut Writer<'_>) {
        if self.by_block.is_empty() {
            return;
        }
        out.u8(SECTION);
        out.u32(self.by_block.values().map(Vec::len).sum::<usize>() as u32);
        for (&block, erasures) in &self.by_block {
            erasures.iter().flat_map(|one| [block, one.range.start, one.range.end]).for_each(|number| out.u64(number));
        }
    }

    /// The other checkpoint may still have the messages, so they count as removed at `since`.
    pub(super) fn restore(&mut self, rest: &mut Reader<'_>, since: u64) -> Option<()> {
        if let Some(section) = rest.0.strip_prefix(&[SECTION]) {
            *rest = Reader(section);
            for _ in 0..rest.u32()? {
                self.add(rest.u64()?, rest.u64()?..rest.u64()?, since);
            }
        }
        Some(())
    }
}

impl<B: BlockStorage> Store<B> {
    /// Removes a message. The third checkpoint from now overwrites its content, and a memory stream does so at once.
    pub fn erase(&mut self, seq: u64) -> Option<SubjectId> {
        let (at, slot) = self.locate_live(seq)?;
        let segment = &self.segments[at];
        let ((offset, length), block) = (self.index(segment)?.extent(slot), segment.block);
        let content = record::erasable_range(length);
        let [start, end] = [content.start, content.end].map(|at| u64::from(offset) + at as u64);
        self.erasures.add(block, start..end, self.checkpoints);
        for (block, range) in std::mem::take(&mut self.stale_records) {
            self.erasures.add(block, range, self.checkpoints);
        }
        self.erase_in_tier(seq);
        if self.options.in_memory {
            self.freeze_for_removal(at, seq);
            self.overwrite_erased(false);
        }
        self.remove(seq)
    }

    /// Has the stale records of a block overwritten by the third checkpoint from now. No rewrite drops them before that.
    pub(super) fn erase_stale_records(&mut self, block: u64) {
        if let Some(range) = self.stale_records.remove(&block) {
            self.erasures.add(block, range, self.checkpoints);
        }
    }

    /// Returns whether a securely deleted message waits to be overwritten, or a [sweep](super::sweep) is unfinished.
    pub fn is_erasing(&self) -> bool {
        !self.erasures.by_block.is_empty() || self.sweep.is_some()
    }

    /// Returns the uncompressed size of a block if a rewrite can erase in it.
    fn size_to_rewrite(&self, block: u64) -> Option<u32> {
        let at = self.compressed.contains(&block).then(|| self.local_position_of(block))??;
        // Only a checkpoint deletes the plain file together with the erasure.
        let mut unused = self.obsolete.iter().map(|(name, _)| name).chain(&self.rewrites.superseded);
        let has_plain_file = unused.any(|name| *name == FileName::Block(block));
        (self.is_intact(&self.segments[at]) && !has_plain_file).then_some(self.segments[at].end)
    }

    pub(super) fn plan_erasure(&self) -> Option<Task> {
        self.erasures.blocks_in_turn().into_iter().find_map(|block| {
            // The checkpoint in progress is counted already, but may fail.
            let is_due = |one: &&Erasure| {
                self.is_unreferenced(FileName::Block(block), one.since + u64::from(self.is_checkpointing))
            };
            let end = self.size_to_rewrite(block)?;
            let ranges: Vec<_> =
                self.erasures.by_block[&block].iter().filter(is_due).map(|one| one.range.clone()).collect();
            (!ranges.is_empty()).then_some(Task::Erase(CompressedErasure { block, end, ranges }))
        })
    }

    /// Forgets the ranges that a rewrite has zeroed.
    pub(super) fn adopt_erased(&mut self, CompressedErasure { block, ranges, .. }: &CompressedErasure) {
        self.pages.invalidate(*block);
        let zeroed: BTreeSet<_> = ranges.iter().map(|range| (range.start, range.end)).collect();
        let mut waiting = self.erasures.by_block.remove(block).unwrap_or_default();
        waiting.retain(|one| !zeroed.contains(&(one.range.start, one.range.end)));
        self.erasures.by_block.extend((!waiting.is_empty()).then_some((*block, waiting)));
    }

    /// Overwrites the ranges that no replay can read any more. The caller has their blocks synced. A checkpoint that
    /// `is_background` leaves compressed blocks to rewrites.
    pub(super) fn overwrite_erased(&mut self, is_background: bool) {
        let mut slow_blocks_left = if is_background { BACKGROUND_SLOW_BLOCKS_MAX } else { SLOW_BLOCKS_MAX };
        for block in self.erasures.blocks_in_turn() {
            let erasures = self.erasures.by_block.remove(&block).unwrap_or_default();
            let (mut due, mut waiting): (Vec<_>, Vec<_>) =
                erasures.into_iter().partition(|erasure| self.is_unreferenced(FileName::Block(block), erasure.since));
            let is_left = is_background && self.size_to_rewrite(block).is_some() || self.rewrites.reads(block);
            let is_slow = !due.is_empty()
                && (self.compressed.contains(&block)
                    || is_background && self.blocks.erases_slowly(FileName::Block(block)));
            if is_left || is_slow && slow_blocks_left == 0 {
                waiting.append(&mut due);
            } else if let Err(error) = self.overwrite(block, &due) {
                // The checkpoint goes on, because it may be what frees the space for this.
                if !std::mem::replace(&mut self.erasures.has_failed, true) {
                    let name = self.file_of(block);
                    self.report(format!(
                        "a deleted message in {name} cannot be overwritten, which is retried: {error}"
                    ));
                }
                waiting.append(&mut due);
            } else {
                slow_blocks_left -= usize::from(is_slow);
            }
            self.erasures.by_block.extend((!waiting.is_empty()).then_some((block, waiting)));
        }
        self.erasures.has_failed &= self.is_erasing();
    }

    fn overwrite(&mut self, block: u64, erasures: &[Erasure]) -> Result<(), StorageError> {
        if erasures.is_empty() {
            return Ok(());
        }
        self.pages.invalidate(block);
        let ranges = erasures.iter().map(|erasure| erasure.range.clone());
        if self.tail.block == block {
            ranges.clone().for_each(|range| self.tail.erase(range));
        }
        let at = self.local_position_of(block);
        if self.compressed.contains(&block) {
            let Some(at) = at else { return Ok(()) };
            let erasure = CompressedErasure { block, end: self.segments[at].end, ranges: ranges.collect() };
            let content = compression::erase(&self.blocks, &erasure)?;
            return self.blocks.replace(FileName::Compressed(block), &content);
        }
        // The file of a dropped block may lack its last records, and that of a memory stream those in the write buffer.
        let name = FileName::Block(block);
        let length = match self.blocks.resident(name) {
            Some(file) => file.len() as u64,
            None if at.is_some() && !self.options.in_memory => u64::MAX,
            None => self.blocks.length(name)?.unwrap_or(0),
        };
        for Range { start, end } in ranges.filter(|range| range.start < length) {
            match self.blocks.erase(name, start, (end.min(length) - start) as usize) {
                Err(StorageError::Missing) => self.mark_broken(block, "missing"),
                erased => erased.map(|()| self.dirty.push(block))?,
            }
        }
        self.dirty.dedup();
        Ok(())
    }

    /// Notes the blocks of a newly opened store whose files continue after their end.
    pub(super) fn find_stale_records(&mut self, files: &[(FileName, u64)]) {
        let lengths: BTreeMap<FileName, u64> = files.iter().copied().collect();
        for segment in &self.segments {
            let stale = u64::from(segment.end)..lengths.get(&FileName::Block(segment.block)).copied().unwrap_or(0);
            self.stale_records.extend((!stale.is_empty()).then_some((segment.block, stale)));
        }
    }
}
