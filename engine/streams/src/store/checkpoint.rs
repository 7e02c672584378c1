//! Checkpoints, which let a store restart without scanning its blocks.
//!
//! A state file lists every subject and block, and the live messages of each block. The offsets of a full block are in
//! a separate index file, written once. Two state files are written alternately. The older one is used if the newer is
//! corrupt, so the Raft log keeps all entries after the older one.
//!
//! `[magic][u64 number][store][extra][u32 checksum]`

use super::compact;
use super::files::{BlockStorage, FileName, StorageError};
use super::record::{self, BLOCK_HEADER_BYTES};
use super::segment::{Segment, SparseSlots, SLOTS_MAX};
use super::subjects::{Subjects, NONE};
use super::{compression, Store, StoreOptions, Totals};
use crate::encoding::binary::{push_string, Reader};
use crate::formats;

const MAGIC: &[u8; 8] = formats::STATE.bytes;
/// How a segment's slots are stored.
const IN_FILE: u8 = 0;
const IN_FILE_WITH_GAPS: u8 = 1;
const INLINE: u8 = 2;
const INLINE_SPARSE: u8 = 3;

/// The result of opening a store.
#[derive(Debug, Default)]
pub struct OpenResult {
    /// The caller's data from the checkpoint; `None` for a new store.
    pub extra: Option<Vec<u8>>,
    /// Problems found while opening.
    pub warnings: Vec<String>,
}

impl<B: BlockStorage> Store<B> {
    /// Opens the store at its last intact checkpoint. `StorageError::Failed` describes unrecoverable corruption.
    pub fn open(blocks: B, options: StoreOptions) -> Result<(Self, OpenResult), StorageError> {
        let corrupt = |reason: &str| StorageError::Failed(reason.into());
        let files = blocks.list()?;
        let mut opened = OpenResult::default();
        if files.is_empty() {
            return Ok((Self::empty(blocks, options), opened));
        }
        let mut images: Vec<(u64, Vec<u8>)> = Vec::new();
        for &(name, length) in files.iter().filter(|(name, _)| matches!(name, FileName::State(_))) {
            match read_state_file(&blocks, name, length)? {
                Some(image) => images.push(image),
                None => opened.warnings.push(format!("{name} is corrupt")),
            }
        }
        images.sort_unstable_by_key(|(number, _)| *number);
        let (number, image) = images.pop().ok_or_else(|| corrupt("found message blocks but no intact state file"))?;
        let mut store = Self::empty(blocks, options);
        store.checkpoints = number + 1;
        let compressed =
            files
                .iter()
                .filter_map(|(name, _)| if let FileName::Compressed(block) = name { Some(*block) } else { None });
        store.compressed = compressed.collect();
        let mut rest = Reader(&image);
        store.restore(&mut rest, &mut opened.warnings).ok_or_else(|| corrupt("the state file is malformed"))?;
        opened.extra = Some(rest.string().ok_or_else(|| corrupt("the state file is truncated"))?.to_vec());
        store.retire_unreferenced(&files);
        store.take_unavailable().map_or(Ok((store, opened)), Err)
    }

    /// Returns the next state file, which includes the caller's `extra`.
    pub(super) fn encode_state(&self, extra: &[u8]) -> Vec<u8> {
        let mut image = MAGIC.to_vec();
        image.extend_from_slice(&self.checkpoints.to_le_bytes());
        self.save(&mut image);
        push_string(&mut image, extra);
        image.extend_from_slice(&crc32c::crc32c(&image).to_le_bytes());
        image
    }

    /// Reads a block and writes it back. Fails if a record is already lost and survives only in the WAL.
    pub(super) fn rewrite_block(&mut self, block: u64) -> Result<(), StorageError> {
        let Some(segment) = self.segments.iter().find(|segment| segment.block == block) else { return Ok(()) };
        let mut bytes = vec![0; segment.end as usize];
        self.blocks.salvage(FileName::Block(block), 0, &mut bytes)?;
        for slot in (0..segment.slots()).filter(|&slot| segment.subject(slot) != NONE) {
            let (offset, length) = segment.extent(slot);
            let record = bytes.get(offset as usize - 4..(offset + length) as usize);
            if record.and_then(|record| record::verify(record, block)).is_none() {
                return Err(StorageError::Failed(format!("{} lost data after a failed fsync", FileName::Block(block))));
            }
        }
        self.blocks.write(FileName::Block(block), 0, &bytes)
    }

    /// Estimates the bytes that a checkpoint writes.
    pub fn checkpoint_bytes(&self) -> u64 {
        (self.subjects.as_slice().len() * 32 + self.segments.len() * 64 + SLOTS_MAX) as u64
    }

    fn save(&self, out: &mut Vec<u8>) {
        let Totals { messages, bytes, first_seq, last_seq, last_time_ns } = self.totals;
        for number in [messages, bytes, first_seq, last_seq, last_time_ns as u64, self.next_block] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&(self.subjects.as_slice().len() as u32).to_le_bytes());
        for subject in self.subjects.as_slice() {
            let name = if subject.count > 0 { subject.name() } else { &[] };
            out.extend_from_slice(&(name.len() as u16).to_le_bytes());
            out.extend_from_slice(name);
        }
        out.extend_from_slice(&(self.segments.len() as u32).to_le_bytes());
        for segment in &self.segments {
            save_segment(segment, out);
        }
        out.extend_from_slice(&(self.lost.len() as u32).to_le_bytes());
        push_numbers(out, self.lost.iter().map(|seq| seq.to_le_bytes()));
    }

    fn restore(&mut self, rest: &mut Reader<'_>, warnings: &mut Vec<String>) -> Option<()> {
        let (messages, bytes, first_seq) = (rest.u64()?, rest.u64()?, rest.u64()?);
        let (last_seq, last_time_ns) = (rest.u64()?, rest.u64()? as i64);
        self.totals = Totals { messages, bytes, first_seq, last_seq, last_time_ns };
        self.next_block = rest.u64()?;
        let subjects = rest.u32()?;
        let mut names = Vec::with_capacity(subjects as usize);
        for _ in 0..subjects {
            let length = rest.u16()? as usize;
            names.push(rest.bytes(length)?.into());
        }
        self.subjects = Subjects::restore(self.options.seed, names);
        for _ in 0..rest.u32()? {
            let segment = self.restore_segment(rest, warnings)?;
            self.segments.push_back(segment);
        }
        for _ in 0..rest.u32()? {
            self.lost.push(rest.u64()?);
        }
        self.lost.sort_unstable();
        self.lost.dedup();
        self.rebuild_subject_links();
        let found: u64 = self.segments.iter().map(|segment| u64::from(segment.live)).sum();
        if found != self.totals.messages {
            warnings.push(format!("found {found} messages, expected {messages}"));
            self.totals.messages = found;
        }
        if !self.options.in_memory {
            // The checkpoint may come from a memory store, which counts sizes differently.
            self.totals.bytes = self.segments.iter().map(|segment| segment.live_bytes).sum();
        }
        Some(())
    }

    /// Rebuilds each subject's count and links, scanning backwards.
    fn rebuild_subject_links(&mut self) {
        let mut next = vec![0_u64; self.subjects.as_slice().len()];
        let mut ends = vec![(0_u64, 0_u32); next.len()];
        for segment in self.segments.iter_mut().rev() {
            for slot in (0..segment.slots()).rev() {
                let id = segment.subject(slot) as usize;
                let (Some(next), Some(end)) = (next.get_mut(id), ends.get_mut(id)) else { continue };
                let seq = segment.seq(slot);
                match *next {
                    0 => end.0 = seq,
                    next => segment.link(slot, next),
                }
                *next = seq;
                end.1 += 1;
            }
        }
        for (id, (first, (last, count))) in next.into_iter().zip(ends).enumerate() {
            if let Some(subject) = self.subjects.get_mut(id as u32) {
                (subject.first, subject.last, subject.count) = (first, last, u64::from(count));
            }
            if count == 0 {
                self.subjects.release(id as u32);
            }
        }
    }

    fn restore_segment(&mut self, rest: &mut Reader<'_>, warnings: &mut Vec<String>) -> Option<Segment> {
        let mut segment = Segment::new(rest.u64()?, rest.u64()?, rest.i64()?);
        let (slots, end, encoding) = (rest.u32()? as usize, rest.u32()?, rest.u8()?);
        segment.end = end;
        let block = segment.block;
        if encoding == INLINE || encoding == INLINE_SPARSE {
            segment.subjects = read_u32s(rest, slots)?;
            segment.offsets = read_u32s(rest, slots)?;
        } else {
            match self.read_index(block, slots) {
                Some((subjects, offsets)) => {
                    (segment.subjects, segment.offsets, segment.indexed) = (subjects, offsets, true);
                }
                None => {
                    warnings.push(format!("{} is corrupt; rebuilt from its block", FileName::Index(block)));
                    // The next checkpoint writes it again.
                    self.rebuild_index(&mut segment, slots);
                }
            }
        }
        if encoding == INLINE_SPARSE {
            segment.sparse =
                Some(SparseSlots { seq_deltas: read_u32s(rest, slots)?, lengths: read_u32s(rest, slots)? });
        }
        if encoding == IN_FILE || encoding == IN_FILE_WITH_GAPS {
            let bitmap = if encoding == IN_FILE { None } else { Some(rest.bytes(slots.div_ceil(8))?) };
            let is_live = |slot: usize| bitmap.is_none_or(|bitmap| bitmap[slot / 8] & (1 << (slot % 8)) != 0);
            for slot in 0..slots {
                match is_live(slot) {
                    true if segment.subjects[slot] == NONE => self.lost.push(segment.seq(slot)),
                    true => {}
                    false => segment.subjects[slot] = NONE,
                }
            }
        }
        segment.links = vec![0; slots];
        let lengths =
            (0..slots).filter(|&slot| segment.subject(slot) != NONE).map(|slot| u64::from(segment.extent(slot).1));
        let (live, live_bytes) = lengths.fold((0, 0), |(live, bytes), length| (live + 1, bytes + length));
        (segment.live, segment.live_bytes) = (live, live_bytes);
        segment.head = segment.next_live(0) as u32;
        Some(segment)
    }

    /// Returns `None` for a failed read. An error that does not indicate corruption is saved and makes `open` fail.
    fn check_read(&mut self, read: Result<(), StorageError>) -> Option<()> {
        if let Err(error @ StorageError::Unavailable(_)) = &read {
            self.unavailable = Some(error.clone());
        }
        read.ok()
    }

    fn read_index(&mut self, block: u64, slots: usize) -> Option<(Vec<u32>, Vec<u32>)> {
        let mut bytes = vec![0; slots * 8 + 4];
        self.check_read(self.blocks.read(FileName::Index(block), 0, &mut bytes))?;
        let (body, checksum) = bytes.split_last_chunk()?;
        let mut rest = Reader(body);
        (crc32c::crc32c_append(block as u32, body) == u32::from_le_bytes(*checksum)).then_some(())?;
        Some((read_u32s(&mut rest, slots)?, read_u32s(&mut rest, slots)?))
    }

    /// Rebuilds a corrupt index by scanning its block. Unreadable messages get empty slots.
    fn rebuild_index(&mut self, segment: &mut Segment, slots: usize) {
        segment.subjects = vec![NONE; slots];
        segment.offsets = vec![0; slots];
        let mut bytes = vec![0; segment.end as usize];
        let compressed = self.compressed.contains(&segment.block);
        if self.check_read(compression::salvage(&self.blocks, (segment.block, compressed), 0, &mut bytes)).is_none() {
            return;
        }
        let (mut end, mut next) = (BLOCK_HEADER_BYTES, 0);
        let after = segment.first + slots as u64;
        while let Some((start, message)) =
            record::search(&bytes, segment.block, end, segment.first + next as u64..after)
        {
            let slot = (message.seq - segment.first) as usize;
            segment.offsets[next..slot].fill(end as u32);
            segment.offsets[slot] = start as u32;
            segment.subjects[slot] = self.subjects.find(message.subject).unwrap_or(NONE);
            next = slot + 1;
            end = start + record::length(&bytes[start..]);
        }
        segment.offsets[next..].fill(end as u32);
    }

    /// Marks files that the checkpoint does not reference as obsolete. Their data is replayed from the Raft log, and
    /// they are kept until it is checkpointed.
    fn retire_unreferenced(&mut self, files: &[(FileName, u64)]) {
        for &(name, _) in files {
            let (block, needed) = match name {
                FileName::Block(block) if self.compressed.contains(&block) => (block, false),
                FileName::Block(block) | FileName::Compressed(block) => {
                    (block, self.segments.iter().any(|segment| segment.block == block))
                }
                FileName::Index(block) => (block, self.segments.iter().any(|s| s.block == block && s.indexed)),
                FileName::State(_) => continue,
            };
            self.next_block = self.next_block.max(block + 1);
            if !needed {
                self.obsolete.push((name, self.checkpoints));
            }
        }
    }

    /// Merges mostly empty blocks.
    pub(super) fn compact(&mut self) {
        for _ in 0..compact::RUNS_MAX {
            if self.write_error.is_some() || !self.compact_once() {
                return;
            }
        }
    }
}

fn save_segment(segment: &Segment, out: &mut Vec<u8>) {
    out.extend_from_slice(&segment.block.to_le_bytes());
    out.extend_from_slice(&segment.first.to_le_bytes());
    out.extend_from_slice(&segment.first_time_ns.to_le_bytes());
    out.extend_from_slice(&(segment.slots() as u32).to_le_bytes());
    out.extend_from_slice(&segment.end.to_le_bytes());
    if segment.indexed && segment.live as usize == segment.slots() {
        out.push(IN_FILE);
        return;
    }
    if segment.indexed {
        out.push(IN_FILE_WITH_GAPS);
        let bits = |slots: &[u32]| slots.iter().rev().fold(0_u8, |byte, &id| byte << 1 | u8::from(id != NONE));
        out.extend(segment.subjects.chunks(8).map(bits));
        return;
    }
    out.push(if segment.sparse.is_some() { INLINE_SPARSE } else { INLINE });
    let sparse = segment.sparse.iter().flat_map(|sparse| [&sparse.seq_deltas, &sparse.lengths]);
    for list in [&segment.subjects, &segment.offsets].into_iter().chain(sparse) {
        push_numbers(out, list.iter().map(|number| number.to_le_bytes()));
    }
}

pub(super) fn encode_index(segment: &Segment) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(segment.slots() * 8 + 4);
    for list in [&segment.subjects, &segment.offsets] {
        push_numbers(&mut bytes, list.iter().map(|number| number.to_le_bytes()));
    }
    let checksum = crc32c::crc32c_append(segment.block as u32, &bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

fn push_numbers<const N: usize>(out: &mut Vec<u8>, numbers: impl Iterator<Item = [u8; N]>) {
    numbers.for_each(|number| out.extend_from_slice(&number));
}

fn read_u32s(rest: &mut Reader<'_>, count: usize) -> Option<Vec<u32>> {
    let bytes = rest.bytes(count.checked_mul(4)?)?;
    let values = bytes.chunks_exact(4).map(|number| number.iter().rev().fold(0, |n, &byte| n << 8 | u32::from(byte)));
    Some(values.collect())
}

/// Rejects a stream whose checkpoints or newest block have a different format version. Read-only.
pub fn check_versions<B: BlockStorage>(blocks: &B) -> Result<(), StorageError> {
    let files = blocks.list()?;
    let newest = files.iter().filter(|(name, _)| matches!(name, FileName::Block(_))).max();
    for &(name, length) in files.iter().filter(|(name, _)| matches!(name, FileName::State(_))).chain(newest) {
        let mut prefix = [0; MAGIC.len()];
        match (name, blocks.salvage(name, 0, &mut prefix)) {
            (FileName::State(_), Ok(())) if prefix != *MAGIC => drop(read_state_file(blocks, name, length)?),
            (FileName::Block(_), Ok(())) => {
                formats::BLOCK.check(&prefix, || false).map_err(|reason| version_error(name, &reason))?
            }
            _ => {}
        }
    }
    Ok(())
}

fn version_error(name: FileName, reason: &str) -> StorageError {
    StorageError::Unavailable(format!("{name} {reason}"))
}

/// Returns a state file's checkpoint number and body, or `None` if it is corrupt.
fn read_state_file<B: BlockStorage>(
    blocks: &B,
    name: FileName,
    length: u64,
) -> Result<Option<(u64, Vec<u8>)>, StorageError> {
    let mut bytes = vec![0; length as usize];
    match blocks.read(name, 0, &mut bytes) {
        Err(error @ StorageError::Unavailable(_)) => return Err(error),
        Err(_) => return Ok(None),
        Ok(()) => {}
    }
    let Some((body, checksum)) = bytes.split_last_chunk() else { return Ok(None) };
    let is_intact = crc32c::crc32c(body) == u32::from_le_bytes(*checksum);
    formats::STATE.check(body, || is_intact).map_err(|reason| version_error(name, &reason))?;
    let number = body.strip_prefix(MAGIC).filter(|_| is_intact).and_then(|rest| Reader(rest).u64());
    let Some(number) = number else { return Ok(None) };
    bytes.truncate(body.len());
    bytes.drain(..MAGIC.len() + 8);
    Ok(Some((number, bytes)))
}
