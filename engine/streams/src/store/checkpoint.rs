//! Checkpoints, which let a store restart without scanning its blocks.
//!
//! A state file lists every subject and block, and the live messages of each block. The offsets of a full block are in
//! a separate index file, written once. Two state files are written alternately. The older one is used if the newer is
//! corrupt, so the Raft log keeps all entries after the older one.
//!
//! `[magic][u64 number][store][extra][lost messages, if any][u32 checksum]`

use std::collections::BTreeMap;

use super::compact;
use super::damage::{BlockImage, UNKNOWN_SUBJECT};
use super::files::{BlockStorage, FileName, StorageError};
use super::record::{self, BLOCK_HEADER_BYTES};
use super::segment::{Segment, SparseSlots, SLOTS_MAX};
use super::subjects::{Subjects, NONE};
use super::{Store, StoreOptions, Totals};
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
        let restored = store.restore(&mut rest, &mut opened.warnings);
        store.damage.system_error.take().map_or(Ok(()), |error| Err(StorageError::Unavailable(error)))?;
        restored.ok_or_else(|| corrupt("the state file is malformed"))?;
        opened.extra = Some(rest.string().ok_or_else(|| corrupt("the state file is truncated"))?.to_vec());
        store.lost.restore(&mut rest).ok_or_else(|| corrupt("the state file is truncated"))?;
        store.retire_unreferenced(&files);
        store.compare_files(&files);
        Ok((store, opened))
    }

    /// Returns the next state file, which includes the caller's `extra`.
    pub(super) fn encode_state(&self, extra: &[u8]) -> Vec<u8> {
        let mut image = MAGIC.to_vec();
        image.extend_from_slice(&self.checkpoints.to_le_bytes());
        self.save(&mut image);
        push_string(&mut image, extra);
        self.lost.save(&mut image);
        image.extend_from_slice(&crc32c::crc32c(&image).to_le_bytes());
        image
    }

    /// Reads a block and writes it back. Fails if a record is no longer readable, which then needs repair.
    pub(super) fn rewrite_block(&mut self, block: u64) -> Result<(), StorageError> {
        let Some(at) = self.position_of(block) else { return Ok(()) };
        let examined = self.examine(at)?;
        if !examined.unreadable.is_empty() || !examined.image.faults.is_empty() {
            return Err(StorageError::Failed(format!("{} lost data after a failed fsync", FileName::Block(block))));
        }
        self.blocks.write(FileName::Block(block), 0, &examined.image.bytes)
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
        out.extend_from_slice(&(self.damage.corrupt.len() as u32).to_le_bytes());
        push_numbers(out, self.damage.corrupt.iter().map(u64::to_le_bytes));
    }

    fn restore(&mut self, rest: &mut Reader<'_>, warnings: &mut Vec<String>) -> Option<()> {
        let (messages, bytes, first_seq) = (rest.u64()?, rest.u64()?, rest.u64()?);
        let (last_seq, last_time_ns) = (rest.u64()?, rest.u64()? as i64);
        self.totals = Totals { messages, bytes, first_seq, last_seq, last_time_ns };
        (self.checkpointed_seq, self.next_block) = (last_seq, rest.u64()?);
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
            let seq = rest.u64()?;
            match self.subject_of(seq).and(self.locate(seq)) {
                Some((at, _)) => {
                    self.damage.corrupt.insert(seq);
                    self.damage.suspects.insert(self.segments[at].block);
                }
                // Earlier releases dropped a message whose index entry was damaged too.
                None => self.lost.seqs.insert(seq),
            }
        }
        self.totals.first_seq = self.next_from(0).unwrap_or(last_seq + 1);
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
    pub(super) fn rebuild_subject_links(&mut self) {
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
        let (block, mut before_gaps) = (segment.block, BTreeMap::new());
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
                    before_gaps = self.rebuild_index(&mut segment, slots)?;
                }
            }
        }
        if encoding == INLINE_SPARSE {
            segment.sparse =
                Some(SparseSlots { seq_deltas: read_u32s(rest, slots)?, lengths: read_u32s(rest, slots)? });
        }
        let mut unknown = Vec::new();
        if encoding == IN_FILE || encoding == IN_FILE_WITH_GAPS {
            let bitmap = if encoding == IN_FILE { None } else { Some(rest.bytes(slots.div_ceil(8))?) };
            let is_live = |slot: usize| bitmap.is_none_or(|bitmap| bitmap[slot / 8] & (1 << (slot % 8)) != 0);
            for slot in 0..slots {
                match is_live(slot) {
                    true if segment.subjects[slot] == NONE => unknown.push(slot),
                    true => {}
                    false => segment.subjects[slot] = NONE,
                }
            }
        }
        segment.links = vec![0; slots];
        if !unknown.is_empty() {
            self.keep_unknown_slots(&mut segment, &unknown);
        }
        if !before_gaps.is_empty() {
            segment.keep_live();
            set_lengths(&mut segment, &before_gaps);
        }
        let slots = segment.slots();
        let lengths =
            (0..slots).filter(|&slot| segment.subject(slot) != NONE).map(|slot| u64::from(segment.extent(slot).1));
        let (live, live_bytes) = lengths.fold((0, 0), |(live, bytes), length| (live + 1, bytes + length));
        (segment.live, segment.live_bytes) = (live, live_bytes);
        segment.head = segment.next_live(0) as u32;
        Some(segment)
    }

    /// Keeps the live messages that have neither an index entry nor a record, under a stand-in subject and without size.
    fn keep_unknown_slots(&mut self, segment: &mut Segment, unknown: &[usize]) {
        let id = self.subjects.intern(UNKNOWN_SUBJECT);
        for &slot in unknown {
            segment.subjects[slot] = id;
            self.damage.corrupt.insert(segment.seq(slot));
        }
        segment.keep_live();
        let lengths = segment.sparse.iter_mut().flat_map(|sparse| &mut sparse.lengths);
        lengths.zip(&segment.subjects).filter(|(_, subject)| **subject == id).for_each(|(length, _)| *length = 0);
        self.damage.suspects.insert(segment.block);
    }

    /// The block has the same information, so it does not matter why this fails.
    fn read_index(&self, block: u64, slots: usize) -> Option<(Vec<u32>, Vec<u32>)> {
        let mut bytes = vec![0; slots * 8 + 4];
        self.blocks.read(FileName::Index(block), 0, &mut bytes).ok()?;
        decode_index(block, &bytes)
    }

    /// Rebuilds a corrupt index by scanning its block. Unreadable messages get empty slots. An error of the operating
    /// system is saved and makes `open` fail.
    ///
    /// Returns the lengths, by sequence, of the records that do not reach the next slot's offset. A repair leaves such a
    /// gap when it does not know where a record was.
    fn rebuild_index(&mut self, segment: &mut Segment, slots: usize) -> Option<BTreeMap<u64, u32>> {
        segment.subjects = vec![NONE; slots];
        segment.offsets = vec![0; slots];
        let block = (segment.block, self.compressed.contains(&segment.block));
        let bytes = BlockImage::read_without_faults(&self.blocks, block, 0..segment.end as usize);
        let bytes = bytes.inspect_err(|error| self.damage.system_error = Some(error.to_string())).ok()?;
        let (mut end, mut next) = (BLOCK_HEADER_BYTES, 0);
        let (after, mut lengths) = (segment.first + slots as u64, BTreeMap::new());
        while let Some((start, message)) =
            record::search(&bytes, segment.block, end, segment.first + next as u64..after)
        {
            let slot = (message.seq - segment.first) as usize;
            segment.offsets[next..slot].fill(end as u32);
            segment.offsets[slot] = start as u32;
            segment.subjects[slot] = self.subjects.find(message.subject).unwrap_or(NONE);
            next = slot + 1;
            end = start + record::length(&bytes[start..]);
            lengths.insert(message.seq, (end - start) as u32);
        }
        segment.offsets[next..].fill(end as u32);
        lengths.retain(|seq, length| segment.extent((seq - segment.first) as usize).1 != *length);
        Some(lengths)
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

/// Sets the lengths of a sparse segment's records, by sequence.
fn set_lengths(segment: &mut Segment, lengths: &BTreeMap<u64, u32>) {
    let Some(SparseSlots { seq_deltas, lengths: stored }) = &mut segment.sparse else { return };
    for (delta, stored) in seq_deltas.iter().zip(stored).filter(|(_, stored)| **stored > 0) {
        *stored = lengths.get(&(segment.first + u64::from(*delta))).copied().unwrap_or(*stored);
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

/// Returns the subjects and offsets in an index file, or `None` if it is corrupt.
pub(super) fn decode_index(block: u64, bytes: &[u8]) -> Option<(Vec<u32>, Vec<u32>)> {
    let (body, checksum) = bytes.split_last_chunk()?;
    let (mut rest, slots) = (Reader(body), body.len() / 8);
    (crc32c::crc32c_append(block as u32, body) == u32::from_le_bytes(*checksum)).then_some(())?;
    Some((read_u32s(&mut rest, slots)?, read_u32s(&mut rest, slots)?))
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
