//! Checkpoints, which let a store restart without scanning its blocks.
//!
//! A state file lists every subject and block, and the live messages of each block. The offsets of a full block are in
//! a separate index file, written once. Two state files are written alternately. The older one is used if the newer is
//! corrupt, so the Raft log keeps all entries after the older one.
//!
//! The image of a checkpoint is in its [state file](super::state_file) and [page files](super::page_files):
//!
//! `[magic][u64 number][store][extra][lost messages, if any][erasures, if any][next copy, if any][tier, if any][summaries, if any]`
//!
//! The summaries hold what is otherwise computed from all indexes, so that a large store opens without reading them.

use std::collections::{BTreeMap, BTreeSet};

use super::files::{BlockStorage, FileName, StorageError};
use super::index_file::{push_u32s, to_u32s};
use super::live_slots::LiveSlots;
use super::page_files::PageFiles;
use super::segment::{Columns, Segment, SparseSlots, SLOTS_MAX, SLOT_BYTES};
use super::state_file::{read_image, read_state_file, version_error, Image, ReadError};
use super::subjects::Subjects;
use super::summary::SubjectSummary;
use super::{Store, StoreOptions, Totals};
use crate::encoding::binary::{Reader, Writer};
use crate::encoding::pieces::Pieces;
use crate::formats;

const MAGIC: &[u8; 8] = formats::STATE.bytes;
/// How a segment's slots are stored.
const IN_FILE: u8 = 0;
const IN_FILE_WITH_GAPS: u8 = 1;
const INLINE: u8 = 2;
const INLINE_SPARSE: u8 = 3;
/// The first byte of the summaries. That of the lost messages is 1, and that of the erasures 3.
const SUMMARIES: u8 = 4;
/// Releases up to 1.0 wrote these, in which each subject's first sequence is exact. They ignore the others.
const EXACT_SUMMARIES: u8 = 2;
/// With fewer slots in index files per subject, reading the indexes costs little more than reading the subjects.
const SUMMARIZED_SLOTS_PER_SUBJECT_MIN: usize = 8;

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
        let newest = read_newest_image(&blocks, &files, &mut opened.warnings)?;
        let image = newest.ok_or_else(|| corrupt("found message blocks but no intact state file"))?;
        let mut store = Self::empty(blocks, options);
        store.checkpoints = image.number + 1;
        store.page_files = [0, 1].map(|slot| PageFiles::new(slot, &files));
        let compressed =
            files
                .iter()
                .filter_map(|(name, _)| if let FileName::Compressed(block) = name { Some(*block) } else { None });
        store.compressed = compressed.collect();
        let mut rest = Reader(&image.body);
        store.restore(&mut rest, &mut opened.warnings).ok_or_else(|| corrupt("the state file is malformed"))?;
        opened.extra = Some(rest.string().ok_or_else(|| corrupt("the state file is truncated"))?.to_vec());
        store.lost.restore(&mut rest).ok_or_else(|| corrupt("the state file is truncated"))?;
        store.erasures.restore(&mut rest, store.checkpoints).ok_or_else(|| corrupt("the state file is truncated"))?;
        store.restore_next_copy(&mut rest).ok_or_else(|| corrupt("the state file is truncated"))?;
        store.restore_tier(&mut rest).ok_or_else(|| corrupt("the state file is truncated"))?;
        // Indexes that fit in the cache are loaded now, which also links their messages.
        let is_lazy = !options.keeps_indexes && !store.cache.has_room(store.slots_in_files() * SLOT_BYTES);
        if is_lazy && matches!(rest.u8(), Some(SUMMARIES | EXACT_SUMMARIES)) {
            store.restore_summaries(&mut rest).ok_or_else(|| corrupt("the state file is truncated"))?;
        } else {
            store.recount()?;
        }
        opened.warnings.extend(store.take_index_findings());
        store.retire_unreferenced(&files);
        let lengths: BTreeMap<FileName, u64> = files.iter().copied().collect();
        for at in 0..store.segments.len() {
            let segment = &store.segments[at];
            let [block, index] =
                [store.content_file(segment), FileName::Index(segment.block)].map(|name| lengths.get(&name).copied());
            store.compare_files(at, block, index);
        }
        store.find_stale_records(&files);
        store.find_stale_collected(&lengths);
        Ok((store, opened))
    }

    /// Returns the image of the next checkpoint. It includes the caller's `extra`.
    pub(super) fn encode_image(&mut self, extra: Pieces) -> Pieces {
        let mut image = Pieces::from(MAGIC);
        image.open().extend_from_slice(&self.checkpoints.to_le_bytes());
        let entry_bytes = self.save(&mut image);
        Writer(image.open()).u32(extra.bytes() as u32);
        image.append(extra);
        self.lost.save(image.open());
        self.erasures.save(&mut Writer(image.open()));
        self.save_next_copy(image.open());
        let before = image.open().len();
        self.save_tier(&mut Writer(image.open()));
        self.save_summaries(&mut Writer(image.open()));
        self.block_list_bytes = entry_bytes + image.open().len() - before;
        image
    }

    /// Reads a block and writes it back. Fails if a record is no longer readable, which then needs repair.
    pub(super) fn rewrite_block(&mut self, block: u64) -> Result<(), StorageError> {
        let Some(at) = self.local_position_of(block) else { return self.rewrite_collected(block) };
        let examined = self.examine(at)?;
        if !examined.unreadable.is_empty() || !examined.image.faults.is_empty() {
            return Err(StorageError::Failed(format!("{} lost data after a failed fsync", FileName::Block(block))));
        }
        self.blocks.write(FileName::Block(block), 0, &examined.image.bytes)
    }

    /// Estimates the bytes that a checkpoint writes.
    pub fn checkpoint_bytes(&self) -> u64 {
        (self.subjects.saved_bytes().max(self.subjects.len() * 32) + self.block_list_bytes + SLOTS_MAX) as u64
    }

    /// Returns the size of the entries of all blocks but the last.
    fn save(&mut self, image: &mut Pieces) -> usize {
        let Totals { messages, bytes, first_seq, last_seq, last_time_ns } = self.totals;
        for number in [messages, bytes, first_seq, last_seq, last_time_ns as u64, self.next_block] {
            image.open().extend_from_slice(&number.to_le_bytes());
        }
        self.subjects.save(image);
        let out = image.open();
        out.extend_from_slice(&(self.segments.len() as u32).to_le_bytes());
        let (start, mut entry_bytes) = (out.len(), 0);
        for segment in &self.segments {
            entry_bytes = out.len() - start;
            save_segment(segment, out);
        }
        out.extend_from_slice(&(self.damage.corrupt.len() as u32).to_le_bytes());
        out.extend(self.damage.corrupt.iter().flat_map(u64::to_le_bytes));
        entry_bytes
    }

    fn slots_in_files(&self) -> usize {
        self.segments.iter().filter(|segment| segment.has_file()).map(Segment::slots).sum()
    }

    fn save_summaries(&self, out: &mut Writer<'_>) {
        let with_files = self.segments.iter().filter(|segment| segment.has_file());
        let is_useful = self.slots_in_files() > self.subjects.id_count() * SUMMARIZED_SLOTS_PER_SUBJECT_MIN;
        if !is_useful || self.options.keeps_indexes || with_files.clone().any(|segment| segment.summary.is_none()) {
            return;
        }
        out.u8(SUMMARIES);
        for entry in self.subjects.entries() {
            [entry.first.get(), entry.last, entry.count].into_iter().for_each(|number| out.u64(number));
        }
        for segment in with_files {
            out.u64(segment.live_bytes);
            segment.summary.iter().for_each(|summary| summary.write(out));
        }
    }

    fn restore_summaries(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        for id in 0..self.subjects.id_count() as u32 {
            self.subjects.set_totals(id, rest.u64()?, rest.u64()?, rest.u64()?);
        }
        for segment in self.segments.iter_mut().filter(|segment| segment.has_file()) {
            (segment.live_bytes, segment.summary) = (rest.u64()?, Some(SubjectSummary::read(rest)?));
        }
        self.loading.has_evicted.set(true);
        self.sum_bytes();
        Some(())
    }

    fn restore(&mut self, rest: &mut Reader<'_>, warnings: &mut Vec<String>) -> Option<()> {
        let (messages, bytes, first_seq) = (rest.u64()?, rest.u64()?, rest.u64()?);
        let (last_seq, last_time_ns) = (rest.u64()?, rest.u64()? as i64);
        self.totals = Totals { messages, bytes, first_seq, last_seq, last_time_ns };
        (self.checkpointed_seq, self.next_block) = (last_seq, rest.u64()?);
        self.subjects = Subjects::restore(self.options.seed, rest)?;
        for _ in 0..rest.u32()? {
            self.push_segment(restore_segment(rest)?);
        }
        for _ in 0..rest.u32()? {
            let seq = rest.u64()?;
            match self.locate_live(seq) {
                Some((at, _)) => {
                    self.damage.corrupt.insert(seq);
                    self.damage.suspects.insert(self.segments[at].block);
                }
                // Earlier releases dropped a message whose index entry was damaged too.
                None => self.lost.seqs.insert(seq),
            }
        }
        self.totals.first_seq = self.next_from(0).unwrap_or(last_seq + 1);
        let found: u64 = self.segments.iter().map(|segment| u64::from(segment.live)).sum();
        if found != self.totals.messages {
            warnings.push(format!("found {found} messages, expected {messages}"));
            self.totals.messages = found;
        }
        Some(())
    }

    /// Marks files that the checkpoint does not reference as obsolete. Their data is replayed from the Raft log, and
    /// they are kept until it is checkpointed.
    fn retire_unreferenced(&mut self, files: &[(FileName, u64)]) {
        let has_file: BTreeMap<u64, bool> =
            self.segments.iter().map(|segment| (segment.block, segment.has_file())).collect();
        let freed: BTreeSet<u64> =
            self.segments.iter().filter(|segment| segment.is_freed()).map(|segment| segment.block).collect();
        for &(name, _) in files {
            let (block, needed) = match name {
                FileName::Outline(block) => (block, freed.contains(&block)),
                FileName::Block(block) | FileName::Compressed(block) if freed.contains(&block) => (block, false),
                FileName::Block(block) if self.compressed.contains(&block) => (block, false),
                FileName::Block(block) | FileName::Compressed(block) => {
                    (block, has_file.contains_key(&block) || self.is_collected(block))
                }
                FileName::Index(block) => (block, has_file.get(&block) == Some(&true)),
                FileName::State(_) | FileName::Pages { .. } => continue,
            };
            self.next_block = self.next_block.max(block + 1);
            if !needed {
                self.obsolete.push((name, self.checkpoints));
            }
        }
    }
}

/// Leaves an index that has a file unread.
fn restore_segment(rest: &mut Reader<'_>) -> Option<Segment> {
    let mut segment = Segment::new(rest.u64()?, rest.u64()?, rest.i64()?);
    let (slots, end, encoding) = (rest.u32()? as usize, rest.u32()?, rest.u8()?);
    segment.end = end;
    let mut column = || rest.bytes(slots.checked_mul(4)?).map(to_u32s);
    match encoding {
        INLINE => segment.restore_inline(Columns::new(column()?, column()?), None),
        INLINE_SPARSE => {
            let columns = Columns::new(column()?, column()?);
            segment.restore_inline(columns, Some(SparseSlots { seq_deltas: column()?, lengths: column()? }));
        }
        IN_FILE => segment.restore_evicted(slots, LiveSlots::default()),
        IN_FILE_WITH_GAPS => segment.restore_evicted(slots, LiveSlots::from_bitmap(rest.bytes(slots.div_ceil(8))?)),
        _ => return None,
    }
    Some(segment)
}

fn save_segment(segment: &Segment, out: &mut Vec<u8>) {
    out.extend_from_slice(&segment.block.to_le_bytes());
    out.extend_from_slice(&segment.first.to_le_bytes());
    out.extend_from_slice(&segment.first_time_ns.to_le_bytes());
    out.extend_from_slice(&(segment.slots() as u32).to_le_bytes());
    out.extend_from_slice(&segment.end.to_le_bytes());
    match segment.index().filter(|_| !segment.has_file()) {
        None if segment.live as usize == segment.slots() => out.push(IN_FILE),
        None => {
            out.push(IN_FILE_WITH_GAPS);
            segment.push_bitmap(out);
        }
        Some(index) => {
            out.push(if segment.sparse.is_some() { INLINE_SPARSE } else { INLINE });
            let sparse = segment.sparse.iter().flat_map(|sparse| [&sparse.seq_deltas, &sparse.lengths]);
            let lists = [&index.columns.subjects, &index.columns.offsets].into_iter().chain(sparse);
            lists.for_each(|list| push_u32s(out, list));
        }
    }
}

/// Rejects a stream whose checkpoints or newest block have a different format version. Read-only.
pub fn check_versions<B: BlockStorage>(blocks: &B) -> Result<(), StorageError> {
    let files = blocks.list()?;
    let newest = files.iter().filter(|(name, _)| matches!(name, FileName::Block(_))).max();
    for &(name, length) in files.iter().filter(|(name, _)| matches!(name, FileName::State(_))).chain(newest) {
        let mut prefix = [0; MAGIC.len()];
        match (name, blocks.salvage(name, 0, &mut prefix)) {
            (FileName::State(_), Ok(())) if prefix != *MAGIC && prefix != *formats::PAGED_STATE.bytes => {
                if let Err(ReadError::Unavailable(error)) = read_state_file(blocks, name, length) {
                    return Err(error);
                }
            }
            (FileName::Block(_), Ok(())) => {
                formats::BLOCK.check(&prefix, || false).map_err(|reason| version_error(name, &reason))?
            }
            _ => {}
        }
    }
    Ok(())
}

/// Reads both checkpoints, and returns the newer of those that are intact.
fn read_newest_image<B: BlockStorage>(
    blocks: &B,
    files: &[(FileName, u64)],
    warnings: &mut Vec<String>,
) -> Result<Option<Image>, StorageError> {
    let (lengths, mut images) = (files.iter().copied().collect(), Vec::new());
    for &(name, _) in files {
        let FileName::State(slot) = name else { continue };
        match read_image(blocks, slot, &lengths) {
            Ok(image) => images.push(image),
            Err(ReadError::Corrupt(file)) => warnings.push(format!("{file} is corrupt")),
            Err(ReadError::Missing(file)) => warnings.push(format!("{file} is missing")),
            Err(ReadError::Unavailable(error)) => return Err(error),
        }
    }
    Ok(images.into_iter().max_by_key(|image| image.number))
}
