//! The write buffer of the active block.
//!
//! Until the next checkpoint its contents may be lost, because the WAL has them.

use std::ops::Range;
use std::sync::Arc;

use super::files::{BlockStorage, FileName, StorageError};
use super::planned::PayloadSources;
use super::record::{self, Message, BLOCK_HEADER_BYTES};
use crate::formats::PayloadFileName;
use crate::wal::AlignedBytes;

/// Flush threshold.
pub(super) const WRITE_BYTES: usize = 256 << 10;
/// Flushed data is kept for readers until the buffer reaches this size.
const KEEP_BYTES: usize = 1 << 20;

/// The progress through a [planned block](super::planned), all of which is in the buffer.
#[derive(Debug)]
struct Plan {
    /// `None` for a block of the [next copy](super::next_copy), which has its own file.
    file: Option<PayloadFileName>,
    last_index: u64,
    sources: PayloadSources,
    /// The offsets in the buffer of the last record that was appended, and of the next one.
    previous: usize,
    next: usize,
}

/// The most recent bytes of a block.
#[derive(Debug, Default)]
pub(super) struct Tail {
    pub(super) block: u64,
    chain: u32,
    /// Block offset of `bytes`, after their padding.
    start: u64,
    bytes: Vec<u8>,
    /// A planned block was aligned for the disk. Nothing is padded once the plan has ended.
    padding: usize,
    written: usize,
    plan: Option<Plan>,
    /// The block's file was not written from this buffer, so it takes no more records.
    is_adopted: bool,
}

impl Tail {
    /// Starts a new block in this buffer. Growing a new one would cost page faults for every block.
    pub(super) fn reopen(mut self, block: u64) -> Self {
        let (header, chain) = record::block_header(block);
        self.bytes.clear();
        self.bytes.extend_from_slice(&header);
        Self { block, chain, bytes: self.bytes, ..Self::default() }
    }

    /// Starts a planned block, whose records the entries up to `last_index` are expected to append.
    pub(super) fn planned(
        block: u64,
        content: Arc<AlignedBytes>,
        sources: PayloadSources,
        file: PayloadFileName,
        last_index: u64,
    ) -> Self {
        let (bytes, padding) = AlignedBytes::into_padded(content);
        let first = padding + BLOCK_HEADER_BYTES;
        let plan = Plan { file: Some(file), last_index, sources, previous: first, next: first };
        Self { block, bytes, padding, plan: Some(plan), ..Self::default() }
    }

    /// Starts a block of the next copy, whose records are expected to be appended. So many of its bytes are `written`.
    pub(super) fn collected(block: u64, bytes: Vec<u8>, written: usize) -> Self {
        let sources = PayloadSources::default();
        let plan = Plan { file: None, last_index: 0, sources, previous: BLOCK_HEADER_BYTES, next: BLOCK_HEADER_BYTES };
        Self { block, bytes, written, plan: Some(plan), is_adopted: true, ..Self::default() }
    }

    #[inline]
    pub(super) fn planned_until(&self) -> Option<u64> {
        self.plan.as_ref().map(|plan| plan.last_index)
    }

    /// Returns whether `message` is the next planned record. If it is not, the plan is abandoned.
    #[inline]
    pub(super) fn expects(&mut self, message: &Message<'_>) -> bool {
        let Some(plan) = &self.plan else { return false };
        let is_expected = plan.sources.is_next(&self.bytes, plan.next, *message);
        if !is_expected {
            self.abandon_plan();
        }
        is_expected
    }

    /// Keeps the records that were appended, to be written as usual.
    pub(super) fn abandon_plan(&mut self) {
        if let Some(plan) = self.plan.take() {
            self.bytes.truncate(plan.next);
            self.written = self.written.min(plan.next);
            self.bytes.drain(..std::mem::take(&mut self.padding));
            self.bytes.shrink_to(KEEP_BYTES);
            self.chain = self.bytes.last_chunk().copied().map_or(0, u32::from_le_bytes);
        }
    }

    #[inline]
    pub(super) fn is_adopted(&self) -> bool {
        self.is_adopted
    }

    /// In a planned block, `expects` must have accepted the message.
    #[inline]
    pub(super) fn push(&mut self, message: Message<'_>) {
        if let Some(plan) = &mut self.plan {
            (plan.previous, plan.next) = (plan.next, plan.next + record::length(&self.bytes[plan.next..]));
            plan.sources.on_appended();
            return;
        }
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
        let from = offset.checked_sub(self.start)? as usize + self.padding;
        self.bytes.get(from..from + length)
    }

    /// Zeroes the buffered part of a range of the block. The caller erases it in the file.
    pub(super) fn erase(&mut self, range: Range<u64>) {
        self.abandon_plan();
        let end = self.start + self.bytes.len() as u64;
        let [from, to] = [range.start, range.end].map(|at| (at.clamp(self.start, end) - self.start) as usize);
        self.bytes[from..to].fill(0);
    }

    pub(super) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Returns the buffered bytes that are also in the file, after their block offset.
    pub(super) fn flushed(&self) -> (u64, &[u8]) {
        (self.start, &self.bytes[..self.written])
    }

    /// Returns the block offset up to which data is flushed.
    pub(super) fn written_to(&self) -> u64 {
        self.start + self.written as u64
    }

    #[inline]
    pub(super) fn should_flush(&self) -> bool {
        match &self.plan {
            Some(plan) => plan.next == self.bytes.len(),
            None => self.bytes.len() - self.written >= WRITE_BYTES,
        }
    }

    /// Returns whether a flush that is due can be put off, because the buffer has room for more records.
    pub(super) fn can_delay_flush(&self) -> bool {
        self.plan.is_none() && self.bytes.len() < KEEP_BYTES
    }

    /// Writes the unflushed bytes to the block file.
    pub(super) fn write<B: BlockStorage>(&mut self, blocks: &mut B) -> Result<(), StorageError> {
        if self.plan.is_some() {
            self.end_plan(blocks);
        }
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

    /// Takes the payload file as the block if all of its records were appended, and keeps only the last one in memory.
    #[cold]
    fn end_plan<B: BlockStorage>(&mut self, blocks: &mut B) {
        let (name, length) = (FileName::Block(self.block), self.bytes.len());
        match self.plan.take_if(|plan| plan.next == length && plan.file.is_some_and(|file| blocks.adopt(name, file))) {
            Some(Plan { previous, .. }) => {
                self.bytes = self.bytes[previous..].to_vec();
                self.start = (previous - std::mem::take(&mut self.padding)) as u64;
                self.written = self.bytes.len();
                self.is_adopted = true;
            }
            None => self.abandon_plan(),
        }
    }

    /// Drops the buffered bytes, which must all be flushed.
    fn release(&mut self) {
        self.start += self.bytes.len() as u64;
        self.bytes.clear();
        self.written = 0;
    }
}
