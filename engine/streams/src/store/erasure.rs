//! Secure deletion, which overwrites a message's content in the block files.
//!
//! The message is removed at once. A replay from an earlier checkpoint may still read its record, so the record is
//! overwritten only when its file could be deleted: once neither checkpoint nor a snapshot has the message (ADR-0061).
//! Checkpoints list the ranges that wait, so that a restart does not forget them.
//!
//! A crash can leave stale records in the active block, after the end that the checkpoint gives it. Replay stores those
//! messages again in a new block. No index refers to the stale records, so the next secure delete overwrites all of them.

use std::collections::BTreeMap;
use std::ops::Range;

use super::files::{BlockStorage, FileName, StorageError};
use super::{record, Store, SubjectId};
use crate::encoding::binary::{Reader, Writer};

/// The first byte of the section in a checkpoint. The lost messages have 1, and the summaries 2 or 4.
const SECTION: u8 = 3;
/// A compressed block is written anew, so one checkpoint takes on no more than these.
const COMPRESSED_BLOCKS_MAX: usize = 4;

#[derive(Debug, Clone)]
struct Erasure {
    range: Range<u64>,
    /// The checkpoint count at which its message was removed.
    since: u64,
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
        if self.options.in_memory {
            self.overwrite_erased();
        }
        self.remove(seq)
    }

    /// Returns whether a securely deleted message waits to be overwritten.
    pub fn is_erasing(&self) -> bool {
        !self.erasures.by_block.is_empty()
    }

    /// Overwrites the ranges that no replay can read any more. The caller has their blocks synced.
    pub(super) fn overwrite_erased(&mut self) {
        let mut compressed_blocks = 0;
        for (block, erasures) in std::mem::take(&mut self.erasures.by_block) {
            let (mut due, mut waiting): (Vec<_>, Vec<_>) =
                erasures.into_iter().partition(|erasure| self.is_unreferenced(FileName::Block(block), erasure.since));
            let is_compressed = self.compressed.contains(&block);
            compressed_blocks += usize::from(is_compressed && !due.is_empty());
            if is_compressed && compressed_blocks > COMPRESSED_BLOCKS_MAX || self.rewrites.reads(block) {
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
        let at = self.position_of(block);
        if self.compressed.contains(&block) {
            return at.map_or(Ok(()), |at| self.erase_compressed((block, self.segments[at].end), ranges));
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
