//! The index file of a full block, and how its content is recovered from the block.
//!
//! `[u32 subject ID of each slot][u32 offset of each slot][u32 checksum, seeded with the block number]`

use std::collections::BTreeMap;
use std::ops::Range;

use super::damage::BlockImage;
use super::files::{BlockStorage, FileName, StorageError};
use super::record::{self, BLOCK_HEADER_BYTES};
use super::segment::{Columns, Segment};
use super::subject_names::NONE;
use super::tier::Outline;
use super::Store;

/// Returns the size of a segment's index file.
pub(super) fn file_bytes(segment: &Segment) -> u64 {
    segment.slots() as u64 * 8 + 4
}

pub(super) fn encode(block: u64, columns: &Columns) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(columns.subjects.len() * 8 + 4);
    [&columns.subjects, &columns.offsets].into_iter().for_each(|list| push_u32s(&mut bytes, list));
    let checksum = natsfleet_checksum::crc32c_append(block as u32, &bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

/// Returns the content of an index file of `length` bytes, or `None` if it is corrupt or cannot be read.
pub(super) fn read(blocks: &impl BlockStorage, block: u64, length: u64) -> Option<Columns> {
    let mut bytes = vec![0; length as usize];
    blocks.read(FileName::Index(block), 0, &mut bytes).ok()?;
    let (body, checksum) = bytes.split_last_chunk()?;
    let (subjects, offsets) = body.split_at(body.len() / 2);
    let is_intact = natsfleet_checksum::crc32c_append(block as u32, body) == u32::from_le_bytes(*checksum);
    is_intact.then(|| Columns::new(to_u32s(subjects), to_u32s(offsets)))
}

/// Returns the part of the file that `read_extent` reads.
pub(super) fn extent_range(segment: &Segment, slot: usize) -> Range<u64> {
    let start = (segment.slots() + slot) as u64 * 4;
    start..start + 8
}

/// Reads one slot's offset and length without verifying the file. The checksum of the record there must confirm them.
pub(super) fn read_extent(blocks: &impl BlockStorage, segment: &Segment, slot: usize) -> Option<(u32, u32)> {
    // After the last offset comes the checksum.
    let mut bytes = [0; 8];
    blocks.read(FileName::Index(segment.block), extent_range(segment, slot).start, &mut bytes).ok()?;
    let (offset, next) = (u32::from_le_bytes(*bytes.first_chunk()?), u32::from_le_bytes(*bytes.last_chunk()?));
    let end = if slot + 1 == segment.slots() { segment.end } else { next };
    (offset as usize >= BLOCK_HEADER_BYTES && offset < end && end <= segment.end).then(|| (offset, end - offset))
}

pub(super) fn push_u32s(out: &mut Vec<u8>, numbers: &[u32]) {
    let start = out.len();
    out.resize(start + size_of_val(numbers), 0);
    // Unlike a flattened iterator, this compiles to a copy of memory.
    out[start..].as_chunks_mut().0.iter_mut().zip(numbers).for_each(|(bytes, number)| *bytes = number.to_le_bytes());
}

pub(super) fn to_u32s(bytes: &[u8]) -> Vec<u32> {
    bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect()
}

/// An index that was rebuilt from its block.
pub(super) struct Rebuilt {
    pub(super) columns: Columns,
    /// The slots that have a message but no readable record.
    pub(super) unknown: Vec<usize>,
    /// The lengths, by sequence, of the records that do not reach the next slot's offset. A repair leaves such a gap when
    /// it does not know where a record was.
    pub(super) before_gaps: BTreeMap<u64, u32>,
}

impl<B: BlockStorage> Store<B> {
    /// Scans the block of an evicted index. Fails only for an error of the operating system, or for a damaged outline.
    pub(super) fn rebuild_index(&self, segment: &Segment) -> Result<Rebuilt, StorageError> {
        let (block, slots) = (segment.block, segment.slots());
        if segment.is_freed() {
            return Ok(Outline::read(&self.blocks, block, segment.outline_bytes.into())?.rebuild_index(segment));
        }
        let file = (block, self.compressed.contains(&block));
        let bytes = BlockImage::read_without_faults(&self.blocks, file, 0..segment.end as usize)?;
        let (mut subjects, mut offsets, mut lengths) = (vec![NONE; slots], vec![0; slots], Vec::new());
        let (mut end, mut next) = (BLOCK_HEADER_BYTES, 0);
        while let Some((start, message)) = record::search(&bytes, block, end, segment.seq(next)..segment.end_seq()) {
            let slot = (message.seq - segment.first) as usize;
            offsets[next..slot].fill(end as u32);
            offsets[slot] = start as u32;
            subjects[slot] = self.subjects.find(message.subject).unwrap_or(NONE);
            (end, next) = (start + record::length(&bytes[start..]), slot + 1);
            lengths.push((slot, (end - start) as u32));
        }
        offsets[next..].fill(end as u32);
        lengths
            .retain(|&(slot, length)| offsets[slot] + length != offsets.get(slot + 1).copied().unwrap_or(segment.end));
        let before_gaps = lengths.into_iter().map(|(slot, length)| (segment.seq(slot), length)).collect();
        let unknown = segment.mask_removed(&mut subjects);
        Ok(Rebuilt { columns: Columns::new(subjects, offsets), unknown, before_gaps })
    }
}
