//! The write buffer of the active block.
//!
//! Until the next checkpoint its contents may be lost, because the WAL has them.

use super::files::{BlockStorage, FileName, StorageError};
use super::record::{self, Message};

/// Flush threshold.
const WRITE_BYTES: usize = 256 << 10;
/// Flushed data is kept for readers until the buffer reaches this size.
const KEEP_BYTES: usize = 1 << 20;

/// The most recent bytes of a block.
#[derive(Debug, Default)]
pub(super) struct Tail {
    pub(super) block: u64,
    chain: u32,
    /// Block offset of `bytes`.
    start: u64,
    bytes: Vec<u8>,
    written: usize,
}

impl Tail {
    /// Starts a new block.
    pub(super) fn open(block: u64) -> Self {
        Self::default().reopen(block)
    }

    /// Starts a new block in this buffer. Growing a new one would cost page faults for every block.
    pub(super) fn reopen(mut self, block: u64) -> Self {
        let (header, chain) = record::block_header(block);
        self.bytes.clear();
        self.bytes.extend_from_slice(&header);
        Self { block, chain, start: 0, bytes: self.bytes, written: 0 }
    }

    #[inline]
    pub(super) fn push(&mut self, message: Message<'_>) {
        // Not done by `write`, so that the newest message is always in memory.
        if self.bytes.len() >= KEEP_BYTES && self.written == self.bytes.len() {
            self.release();
        }
        record::push(&mut self.bytes, self.block, &mut self.chain, message);
    }

    /// Returns a record if it is still buffered.
    #[inline]
    pub(super) fn get(&self, block: u64, offset: u64, length: usize) -> Option<&[u8]> {
        if block != self.block {
            return None;
        }
        let from = offset.checked_sub(self.start)? as usize;
        self.bytes.get(from..from + length)
    }

    /// Erases a record in the buffer. The caller erases it in the file.
    pub(super) fn erase(&mut self, offset: u64, length: u32) {
        let Some(from) = offset.checked_sub(self.start) else { return };
        if let Some(record) = self.bytes.get_mut(from as usize..from as usize + length as usize) {
            if let Some(content) = record.get_mut(record::erasable_range(length)) {
                content.fill(0);
            }
        }
    }

    pub(super) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Returns the block offset up to which data is flushed.
    pub(super) fn written_to(&self) -> u64 {
        self.start + self.written as u64
    }

    #[inline]
    pub(super) fn should_flush(&self) -> bool {
        self.bytes.len() - self.written >= WRITE_BYTES
    }

    /// Writes the unflushed bytes to the block file.
    pub(super) fn write<B: BlockStorage>(&mut self, blocks: &mut B) -> Result<(), StorageError> {
        let rest = self.bytes.get(self.written..).unwrap_or(&[]);
        if !rest.is_empty() {
            blocks.write(FileName::Block(self.block), self.start + self.written as u64, rest)?;
            self.written = self.bytes.len();
        }
        if blocks.resident(FileName::Block(self.block)).is_some() {
            self.release();
        }
        Ok(())
    }

    /// Drops the buffered bytes, which must all be flushed.
    fn release(&mut self) {
        self.start += self.bytes.len() as u64;
        self.bytes.clear();
        self.written = 0;
    }
}
