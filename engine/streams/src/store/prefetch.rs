//! Lets a reader find out whether a message can be read without waiting for the disk, and loads messages ahead of it.

use std::ops::Range;

use super::cache::PAGE_MAX;
use super::files::{BlockStorage, FileName, LoadPriority};
use super::segment::Index;
use super::{index_file, Store};

/// The range that is checked at once. It doubles while a reader moves forward without large gaps.
const WINDOW_BYTES_MIN: u32 = 4 << 10;
const WINDOW_BYTES_MAX: u32 = 1 << 20;
/// A reader with a window of this size has the following one loaded for it.
const READ_AHEAD_FROM_BYTES: u32 = 64 << 10;

/// What one reader knows about the messages before it.
#[derive(Debug, Default)]
pub struct ReadWindow {
    /// Sequences that were found in memory.
    loaded: Range<u64>,
    /// The sequence that is being loaded, or 0.
    awaited: u64,
    bytes: u32,
}

impl ReadWindow {
    /// Adapts the size to the gap before `seq`. It stays the same while the reader waits.
    fn resize(&mut self, seq: u64) {
        if self.awaited != seq {
            let Range { start, end } = self.loaded;
            let is_near = seq >= end && seq - end <= end - start;
            self.bytes = if is_near { self.bytes * 2 } else { 0 }.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
        }
    }
}

impl<B: BlockStorage> Store<B> {
    /// Returns whether [`Store::message`] can read `seq` from memory. If not, the message is being loaded, and the
    /// reader should ask again soon. This is a hint: a read always works, at worst by waiting for the disk.
    /// Only a freed message is unreadable until it has been fetched.
    #[inline]
    pub fn prefetch(&mut self, seq: u64, window: &mut ReadWindow) -> bool {
        window.loaded.contains(&seq) || self.move_window(seq, window)
    }

    fn move_window(&mut self, seq: u64, window: &mut ReadWindow) -> bool {
        window.resize(seq);
        let Some(end) = self.load(seq, window.bytes) else {
            window.awaited = seq;
            return false;
        };
        (window.loaded, window.awaited) = (seq..end, 0);
        if window.bytes >= READ_AHEAD_FROM_BYTES {
            self.load_from(end, (window.bytes * 2).min(WINDOW_BYTES_MAX));
        }
        true
    }

    /// Starts loading about `bytes` of messages from `seq` on, as far as they are in one block.
    pub(crate) fn load_from(&mut self, seq: u64, bytes: u32) {
        // The cache of chunks reads ahead on its own.
        if let Some(seq) = self.next_from(seq).filter(|&seq| !self.is_freed(seq)) {
            self.load(seq, bytes);
        }
    }

    /// Returns the sequence after about `bytes` of messages from `seq` on, or `None` if they are being loaded.
    fn load(&mut self, seq: u64, bytes: u32) -> Option<u64> {
        let located = self.locate(seq).and_then(|(at, slot)| Some((self.segments.get(at)?, slot)));
        let Some((segment, slot)) = located else { return Some(seq + 1) };
        if segment.is_freed() {
            let end_seq = segment.end_seq();
            return self.fetch_from(seq).map(|fetched_until| fetched_until.min(end_seq));
        }
        let index_range = 0..index_file::file_bytes(segment);
        if segment.is_evicted() && !self.blocks.prefetch(FileName::Index(segment.block), index_range, LoadPriority::Low)
        {
            return None;
        }
        // An error is left to the read.
        let Ok(index) = self.try_index(segment) else { return Some(seq + 1) };
        let (offset, length) = index.extent(slot);
        if self.tail.get(segment.block, u64::from(offset), length as usize).is_some() {
            return Some(segment.end_seq());
        }
        let (last, range) = window_of(&index, segment.end, slot, bytes);
        drop(index);
        self.prefetch_block((segment.block, segment.end.into()), range, LoadPriority::Low)
            .then(|| segment.seq(last) + 1)
    }

    /// Like [`BlockStorage::prefetch`], for a range of a block that may be compressed.
    pub(super) fn prefetch_block(&self, (block, end): (u64, u64), range: Range<u64>, priority: LoadPriority) -> bool {
        match self.compressed.contains(&block) {
            // Only the file's header tells where a message is.
            true => self.blocks.prefetch(FileName::Compressed(block), 0..end, priority),
            false => self.blocks.prefetch(FileName::Block(block), range, priority),
        }
    }

    /// Starts loading the indexes that a limit needs next, because a publish cannot pause in the middle of its removals.
    pub(super) fn load_oldest_indexes(&self) {
        for segment in self.segments.iter().take(2).filter(|segment| segment.is_evicted()) {
            self.blocks.prefetch(FileName::Index(segment.block), 0..index_file::file_bytes(segment), LoadPriority::Low);
        }
    }
}

/// Returns the last slot that starts within `bytes` of `slot`, and the part of the block from one to the other.
fn window_of(index: &Index<'_>, block_end: u32, slot: usize, bytes: u32) -> (usize, Range<u64>) {
    let (start, _) = index.extent(slot);
    let later = index.columns.offsets.get(slot + 1..).unwrap_or(&[]);
    let last = slot + later.partition_point(|&offset| offset < start.saturating_add(bytes));
    let (offset, length) = index.extent(last);
    // The read cache reads past the last message of a sequential reader.
    let beyond = if bytes >= READ_AHEAD_FROM_BYTES { PAGE_MAX as u32 } else { 0 };
    let end = (offset + length).saturating_add(beyond).min(block_end);
    // Verifying a record takes the chain value before it.
    (last, u64::from(start.saturating_sub(4))..u64::from(end))
}
