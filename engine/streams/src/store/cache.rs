//! Read cache for block files.
//!
//! Random reads load a small page. Sequential reads load a larger one each time.

use std::ops::Range;

use super::compression;
use super::files::{BlockStorage, FileName, StorageError};

/// Maximum read size.
pub(super) const PAGE_MAX: usize = 256 << 10;
/// Number of cached pages, and so of readers that do not evict each other.
const PAGES_MAX: usize = 8;

#[derive(Debug, Default)]
struct Page {
    block: u64,
    start: u64,
    bytes: Vec<u8>,
    last_used: u64,
}

impl Page {
    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    #[inline]
    fn contains(&self, block: u64, range: &Range<u64>) -> bool {
        self.block == block && self.start <= range.start && range.end <= self.end()
    }
}

/// An LRU cache of block ranges.
#[derive(Debug, Default)]
pub(super) struct ReadCache {
    list: Vec<Page>,
    /// The buffer for a read that may fail for want of the disk.
    spare: Vec<u8>,
    clock: u64,
}

impl ReadCache {
    /// Returns `length` bytes of a block at `offset`, reading ahead no further than `block_end`.
    #[inline]
    pub(super) fn get<B: BlockStorage>(
        &mut self,
        blocks: &B,
        (block, block_end, compressed): (u64, u64, bool),
        offset: u64,
        length: usize,
    ) -> Result<&[u8], StorageError> {
        self.clock += 1;
        let contains = |page: &Page| page.contains(block, &(offset..offset + length as u64));
        let at = match self.list.iter().position(contains) {
            Some(at) => at,
            None => self.read(blocks, (block, block_end, compressed), offset, length)?,
        };
        let page = self.list.get_mut(at).ok_or(StorageError::Missing)?;
        page.last_used = self.clock;
        let from = (offset - page.start) as usize;
        page.bytes.get(from..from + length).ok_or(StorageError::Missing)
    }

    #[cold]
    fn read<B: BlockStorage>(
        &mut self,
        blocks: &B,
        (block, block_end, compressed): (u64, u64, bool),
        offset: u64,
        length: usize,
    ) -> Result<usize, StorageError> {
        let (at, size) = self.plan_read(blocks, (block, block_end), offset, length);
        let page = self.list.get_mut(at).ok_or(StorageError::Missing)?;
        page.bytes.resize(size, 0);
        (page.block, page.start) = (block, offset);
        let mut read = compression::read(blocks, (block, compressed), offset, &mut page.bytes);
        if read.is_err() && size > length {
            // The damage may lie in the part that was read ahead.
            page.bytes.truncate(length);
            read = compression::read(blocks, (block, compressed), offset, &mut page.bytes);
        }
        if let Err(error) = read {
            page.bytes.clear();
            return Err(error);
        }
        Ok(at)
    }

    #[inline]
    pub(super) fn contains(&self, block: u64, range: &Range<u64>) -> bool {
        self.list.iter().any(|page| page.contains(block, range))
    }

    /// Caches a range of a plain block if that needs no disk. Otherwise returns the range that `get` would read.
    pub(super) fn read_if_cached<B: BlockStorage>(
        &mut self,
        blocks: &B,
        (block, block_end): (u64, u64),
        Range { start, end }: Range<u64>,
    ) -> Result<(), Range<u64>> {
        let (at, size) = self.plan_read(blocks, (block, block_end), start, (end - start) as usize);
        self.spare.resize(size, 0);
        if !blocks.read_if_cached(FileName::Block(block), start, &mut self.spare) {
            return Err(start..start + size as u64);
        }
        let page = &mut self.list[at];
        std::mem::swap(&mut page.bytes, &mut self.spare);
        (page.block, page.start, page.last_used) = (block, start, self.clock);
        Ok(())
    }

    /// Returns the page to read into, and how much to read.
    fn plan_read<B: BlockStorage>(
        &mut self,
        blocks: &B,
        (block, block_end): (u64, u64),
        offset: u64,
        length: usize,
    ) -> (usize, usize) {
        let is_sequential =
            |page: &Page| page.block == block && (offset..=offset + length as u64).contains(&page.end());
        let (at, read_ahead) = match self.list.iter().position(is_sequential) {
            Some(at) => (at, self.list.get(at).map_or(0, |page| page.bytes.len() * 4)),
            None if self.list.len() < PAGES_MAX => {
                self.list.push(Page::default());
                (self.list.len() - 1, 0)
            }
            None => (self.oldest(), 0),
        };
        let size = read_ahead.min(PAGE_MAX).max(blocks.read_bytes_min()).max(length);
        (at, size.min(block_end.saturating_sub(offset) as usize))
    }

    fn oldest(&self) -> usize {
        let oldest = self.list.iter().enumerate().min_by_key(|(_, page)| page.last_used);
        oldest.map_or(0, |(at, _)| at)
    }

    /// Drops a block's cached pages.
    pub(super) fn invalidate(&mut self, block: u64) {
        self.list.retain(|page| page.block != block);
        self.spare = Vec::new();
    }

    /// Frees all cached pages.
    pub(super) fn clear(&mut self) {
        (self.list, self.spare) = Default::default();
    }
}
