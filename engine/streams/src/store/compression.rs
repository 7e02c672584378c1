//! S2 compression of full blocks. The compressed file replaces the plain one.
//!
//! The layout is `[magic][u32 parts][u32 end of each part][u32 checksum]`, then the parts. Each part holds up to
//! [`PART_BYTES`] of the block, so a read decompresses little more than it needs. Parts rely on the checksums of the
//! records inside.

use std::ops::Range;

use natsfleet_core::transport::s2::{decode_block, encode_block, Compressor, Level};

use super::damage::BlockImage;
use super::erasure::CompressedErasure;
use super::files::{BlockStorage, FileName, LoadPriority, StorageError};
use super::index_file::to_u32s;
use super::record::{self, BLOCK_HEADER_BYTES};
use super::rewrite::{Source, Task};
use super::segment::Segment;
use super::state_file::{has_valid_checksum, CHECKSUM_BYTES};
use super::Store;
use crate::encoding::binary::Reader;

const MAGIC: &[u8; 8] = b"nfpacked";
pub(super) const PART_BYTES: usize = 64 << 10;
const PARTS_MAX: usize = 1 << 16;

/// Returns the contents of a block's compressed file.
pub(super) fn compress_block(block: &[u8]) -> Vec<u8> {
    let mut compressor = Compressor::default();
    let mut ends = Vec::new();
    let mut parts = Vec::new();
    for part in block.chunks(PART_BYTES) {
        encode_block(part, Level::Fast, &mut compressor, &mut parts);
        ends.push(parts.len() as u32);
    }
    let mut file = MAGIC.to_vec();
    file.extend_from_slice(&(ends.len() as u32).to_le_bytes());
    ends.iter().for_each(|end| file.extend_from_slice(&end.to_le_bytes()));
    file.extend_from_slice(&natsfleet_checksum::crc32c(&file).to_le_bytes());
    file.extend_from_slice(&parts);
    file
}

/// Reads, verifies and compresses a plain block. The error is the number of the block, which needs repair.
pub(super) fn compress_source(files: &impl BlockStorage, source: &Source) -> Result<Vec<u8>, u64> {
    let block = source.block;
    let image = BlockImage::read(files, (block, false), 0..source.end as usize).map_err(|_| block)?;
    let is_intact = image.faults.is_empty()
        && image.bytes.starts_with(&record::block_header(block).0)
        && source.records.iter().all(|&(seq, extent)| image.check(block, seq, extent).is_ok());
    is_intact.then(|| compress_block(&image.bytes)).ok_or(block)
}

/// Returns the content of a compressed file after an erasure.
pub(super) fn erase(
    files: &impl BlockStorage,
    CompressedErasure { block, end, ranges }: &CompressedErasure,
) -> Result<Vec<u8>, StorageError> {
    let mut bytes = BlockImage::read_without_faults(files, (*block, true), 0..*end as usize)?;
    ranges.iter().for_each(|range| bytes.get_mut(range.start as usize..range.end as usize).unwrap_or_default().fill(0));
    Ok(compress_block(&bytes))
}

/// Reads from a block at an uncompressed `offset`, decompressing if necessary.
pub(super) fn read<B: BlockStorage>(
    blocks: &B,
    (block, compressed): (u64, bool),
    offset: u64,
    buffer: &mut [u8],
) -> Result<(), StorageError> {
    if !compressed {
        return blocks.read(FileName::Block(block), offset, buffer);
    }
    let corrupt = || StorageError::Failed(format!("{} is corrupt", FileName::Compressed(block)));
    let (header_len, ends) = read_part_table(blocks, block)?.ok_or_else(corrupt)?;
    let (mut at, mut filled) = (offset as usize, 0);
    let (mut part, mut plain) = (Vec::new(), Vec::new());
    while filled < buffer.len() {
        let number = at / PART_BYTES;
        let start = number.checked_sub(1).map_or(Some(0), |before| ends.get(before).copied());
        let (start, end) = start.zip(ends.get(number).copied()).ok_or(StorageError::Missing)?;
        part.resize(end.checked_sub(start).ok_or_else(corrupt)? as usize, 0);
        blocks.read(FileName::Compressed(block), header_len + u64::from(start), &mut part)?;
        plain.clear();
        decode_block(&part, PART_BYTES, &mut plain).map_err(|_| corrupt())?;
        let available =
            plain.get(at % PART_BYTES..).filter(|available| !available.is_empty()).ok_or(StorageError::Missing)?;
        let target = buffer.get_mut(filled..).unwrap_or_default();
        let length = available.len().min(target.len());
        target.iter_mut().zip(available).for_each(|(to, from)| *to = *from);
        filled += length;
        at += length;
    }
    Ok(())
}

/// Like [`BlockStorage::prefetch`], for the parts of a compressed block that hold an uncompressed `range`.
pub(super) fn prefetch<B: BlockStorage>(blocks: &B, block: u64, range: Range<u64>) -> bool {
    let is_loaded = |range| blocks.prefetch(FileName::Compressed(block), range, LoadPriority::High);
    if !is_loaded(0..MAGIC.len() as u64) {
        return false;
    }
    // An error is left to the read.
    let Ok(Some((header_len, ends))) = read_part_table(blocks, block) else { return true };
    let end_of = |parts: usize| header_len + ends[..parts.min(ends.len())].last().copied().map_or(0, u64::from);
    let read_end = range.end as usize + blocks.read_bytes_min();
    is_loaded(end_of(range.start as usize / PART_BYTES)..end_of(read_end.div_ceil(PART_BYTES)))
}

/// Like [`read`], with [`BlockStorage::salvage`] for an uncompressed block.
pub(super) fn salvage<B: BlockStorage>(
    blocks: &B,
    (block, compressed): (u64, bool),
    offset: u64,
    buffer: &mut [u8],
) -> Result<(), StorageError> {
    match compressed {
        true => read(blocks, (block, true), offset, buffer),
        false => blocks.salvage(FileName::Block(block), offset, buffer),
    }
}

/// Returns the file offset of the first part and each part's end relative to it, or `None` if the header is corrupt.
fn read_part_table<B: BlockStorage>(blocks: &B, block: u64) -> Result<Option<(u64, Vec<u32>)>, StorageError> {
    let mut prefix = [0; MAGIC.len() + 4];
    blocks.read(FileName::Compressed(block), 0, &mut prefix)?;
    let count = Reader(prefix.get(MAGIC.len()..).unwrap_or(&[])).u32().unwrap_or(0) as usize;
    if !prefix.starts_with(MAGIC) || count > PARTS_MAX {
        return Ok(None);
    }
    let mut header = vec![0; prefix.len() + count * 4 + 4];
    blocks.read(FileName::Compressed(block), 0, &mut header)?;
    let ends = to_u32s(&header[prefix.len()..header.len() - CHECKSUM_BYTES]);
    Ok(has_valid_checksum(&header).then_some((header.len() as u64, ends)))
}

impl<B: BlockStorage> Store<B> {
    /// Enables or disables compression of full blocks. Compressed blocks stay compressed.
    pub fn set_compression(&mut self, enabled: bool) {
        self.compress = enabled && !self.options.in_memory;
    }

    /// Returns the sealed blocks that are yet to be compressed.
    fn uncompressed(&self) -> impl Iterator<Item = &Segment> {
        let sealed = self.segments.range(..if self.compress { self.sealed_count() } else { 0 });
        let local = sealed.filter(|segment| !segment.is_freed());
        local.filter(|segment| segment.end as usize > BLOCK_HEADER_BYTES && !self.compressed.contains(&segment.block))
    }

    /// A checkpoint fsyncs the plain file, and must record the block's final length: only a plain file shows the
    /// [stale records](super::erasure) after it.
    fn awaits_checkpoint(&self, segment: &Segment) -> bool {
        segment.end_seq() > self.checkpointed_seq + 1
            || self.dirty.contains(&segment.block)
            || self.rewrites.syncing.contains(&segment.block)
    }

    /// Estimates the bytes that two checkpoints would free, or allow to be compressed.
    pub fn reclaimable_bytes(&self) -> u64 {
        let waiting = self.uncompressed().filter(|segment| self.awaits_checkpoint(segment));
        let dropped_pages: u64 = self.page_files.iter().map(|files| files.reclaimable_bytes()).sum();
        self.garbage_bytes() + dropped_pages + waiting.map(|segment| u64::from(segment.end)).sum::<u64>()
    }

    pub(super) fn plan_compression(&self) -> Option<Task> {
        let segment =
            self.uncompressed().find(|segment| !self.awaits_checkpoint(segment) && self.can_rewrite(segment))?;
        self.source(segment).map(Task::Compress)
    }

    /// Reads a block from its compressed file from now on, as a restart would. Returns false if the block is gone.
    pub(super) fn adopt_compressed(&mut self, block: u64) -> bool {
        let exists = self.position_of(block).is_some();
        if exists {
            self.compressed.insert(block);
            self.stale_records.remove(&block);
            self.rewrites.superseded.push(FileName::Block(block));
        }
        exists
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::MemoryBlocks;

    #[test]
    fn compressed_block_supports_random_reads() {
        let block: Vec<u8> = (0..3 * PART_BYTES as u32 + 100).map(|at| (at / 300) as u8).collect();
        let file = compress_block(&block);
        assert!(file.len() * 10 < block.len());
        let mut blocks = MemoryBlocks::default();
        blocks.write(FileName::Compressed(1), 0, &file).unwrap();
        for (from, to) in [(0, 8), (PART_BYTES - 1, PART_BYTES + 1), (5, block.len()), (block.len() - 1, block.len())] {
            let mut buffer = vec![0; to - from];
            read(&blocks, (1, true), from as u64, &mut buffer).unwrap();
            assert!(buffer == block[from..to], "{from}..{to}");
        }
        assert_eq!(read(&blocks, (1, true), block.len() as u64, &mut [0]), Err(StorageError::Missing));
        blocks.write(FileName::Compressed(1), 9, &[1]).unwrap();
        assert!(matches!(read(&blocks, (1, true), 0, &mut [0]), Err(StorageError::Failed(_) | StorageError::Missing)));
    }
}
