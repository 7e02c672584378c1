//! What a store knows about the messages that it cannot read, and how it finds them.
//!
//! An unreadable message stays in the index. It leaves these sets when it is read again, replaced or removed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::compression::{self, PART_BYTES};
use super::files::{BlockStorage, FileName, StorageError};
use super::record::{self, BLOCK_HEADER_BYTES};
use super::{index_file, SeqSet, Store, Unreadable};

/// Stands for the subject of a message whose record and index entry are both damaged. No real subject has a space.
pub(crate) const UNKNOWN_SUBJECT: &[u8] = b" ";
const PAGE_BYTES: usize = 4 << 10;
/// With more read errors than this in one block, the fault is the disk's or the system's and not the block's.
const FAULTS_MAX: usize = 64;

/// A block that is not replaced before two more checkpoints.
#[derive(Debug, Clone, Copy)]
pub(super) struct WaitingRepair {
    /// The checkpoint count since which the block has needed this many copies.
    pub(super) since: u64,
    pub(super) copies: usize,
}

/// The unreadable messages of a store.
#[derive(Debug, Default)]
pub(super) struct Damage {
    /// Messages whose record is damaged or missing.
    pub(super) corrupt: SeqSet,
    /// Messages whose read failed with an error of the operating system.
    pub(super) faulted: SeqSet,
    /// The last such error, until all that it affected is readable from disk.
    pub(super) system_error: Option<String>,
    /// Blocks that are to be examined.
    pub(super) suspects: BTreeSet<u64>,
    /// Blocks that need a new file even if their messages can be read, as through a descriptor of a deleted file.
    pub(super) broken: BTreeSet<u64>,
    pub(super) waiting: BTreeMap<u64, WaitingRepair>,
    /// Messages that no replica can supply, and that a committed entry removes. Earlier entries are applied without them.
    pub(super) given_up: SeqSet,
    /// The current entry may have been applied before, with those messages.
    pub(super) repeats_entry: bool,
    /// The active block, while a scan waits for it to be loaded.
    pub(super) awaited_buffer: Option<u64>,
    /// Lines for the log.
    pub(super) findings: Vec<String>,
}

impl Damage {
    #[inline]
    pub(super) fn forget(&mut self, seq: u64) {
        if !self.corrupt.is_empty() || !self.faulted.is_empty() {
            self.corrupt.remove(seq);
            self.faulted.remove(seq);
        }
    }

    #[inline]
    pub(super) fn is_given_up(&self, seq: u64) -> bool {
        !self.given_up.is_empty() && self.given_up.contains(seq)
    }

    #[cold]
    pub(super) fn on_read_failed(&mut self, unreadable: &Unreadable, block: u64) {
        if unreadable.system_error.is_none() && !self.corrupt.contains(unreadable.seq) {
            self.suspects.insert(block);
        }
        self.note(unreadable, block);
    }

    fn note(&mut self, unreadable: &Unreadable, block: u64) {
        self.forget(unreadable.seq);
        match &unreadable.system_error {
            Some(error) => {
                self.faulted.insert(unreadable.seq);
                self.on_system_error(error, block);
            }
            None => self.corrupt.insert(unreadable.seq),
        }
    }

    fn on_system_error(&mut self, error: &str, block: u64) {
        if self.system_error.replace(error.into()).is_none() {
            self.findings.push(format!("block {block} cannot be read, which is retried: {error}"));
        }
    }
}

/// The content of a block, with unspecified bytes where it is damaged or missing.
pub(super) struct BlockImage {
    pub(super) bytes: Vec<u8>,
    /// The parts that the operating system failed to read, with its errors.
    pub(super) faults: Vec<(Range<usize>, String)>,
}

impl BlockImage {
    /// Reads as much as possible of a range of a block. Fails only for errors of the operating system.
    pub(super) fn read<B: BlockStorage>(blocks: &B, block: (u64, bool), range: Range<usize>) -> Result<Self, String> {
        let mut image = Self { bytes: vec![0; range.len()], faults: Vec::new() };
        let read = |at: usize, into: &mut [u8]| compression::salvage(blocks, block, (range.start + at) as u64, into);
        if read(0, &mut image.bytes).is_ok() {
            return Ok(image);
        }
        let (is_compressed, mut at) = (block.1, 0);
        let unit = if is_compressed { PART_BYTES } else { PAGE_BYTES };
        while at < range.len() {
            let end = (at + unit - (range.start + at) % unit).min(range.len());
            match read(at, &mut image.bytes[at..end]) {
                Err(StorageError::Unavailable(error)) if image.faults.len() >= FAULTS_MAX => return Err(error),
                Err(StorageError::Unavailable(error)) => image.faults.push((at..end, error)),
                Err(StorageError::Missing) if !is_compressed => {
                    // The file ends in this page. Each pass reads the next bit of its remaining length.
                    for length in (0..PAGE_BYTES.ilog2()).rev().map(|bit| 1 << bit) {
                        match image.bytes.get_mut(at..at + length).map(|into| read(at, into)) {
                            Some(Ok(())) => at += length,
                            Some(Err(StorageError::Unavailable(error))) => return Err(error),
                            _ => {}
                        }
                    }
                    break;
                }
                _ => {}
            }
            at = end;
        }
        Ok(image)
    }

    /// Like `read`, but fails for any error of the operating system.
    pub(super) fn read_without_faults<B: BlockStorage>(
        blocks: &B,
        block: (u64, bool),
        range: Range<usize>,
    ) -> Result<Vec<u8>, StorageError> {
        let mut image = Self::read(blocks, block, range).map_err(StorageError::Unavailable)?;
        image.faults.pop().map_or(Ok(image.bytes), |(_, error)| Err(StorageError::Unavailable(error)))
    }

    pub(super) fn check(&self, block: u64, seq: u64, (offset, length): (u32, u32)) -> Result<(), Unreadable> {
        let range = offset.saturating_sub(4) as usize..offset as usize + length as usize;
        let message = self.bytes.get(range.clone()).and_then(|bytes| record::verify(bytes, block));
        if message.is_some_and(|message| message.seq == seq) {
            return Ok(());
        }
        let fault = self.faults.iter().find(|(fault, _)| fault.start < range.end && range.start < fault.end);
        Err(Unreadable { seq, system_error: fault.map(|(_, error)| error.clone()) })
    }
}

/// A block as it is on disk.
pub(super) struct Examined {
    pub(super) image: BlockImage,
    /// The live messages that the file does not yield.
    pub(super) unreadable: Vec<Unreadable>,
}

impl<B: BlockStorage> Store<B> {
    /// Returns whether anything awaits examination or repair.
    #[inline]
    pub fn needs_repair(&self) -> bool {
        let Damage { corrupt, faulted, system_error, suspects, broken, findings, .. } = &self.damage;
        !(corrupt.is_empty() && faulted.is_empty() && self.copies.is_empty() && suspects.is_empty())
            || !(broken.is_empty() && findings.is_empty() && system_error.is_none())
            || self.loading.needs_repair()
    }

    /// Returns whether a message is damaged on disk, even if a copy of it is in memory.
    pub fn is_damaged(&self) -> bool {
        let awaits_write = !self.copies.is_empty() && self.damage.system_error.is_none();
        !self.damage.corrupt.is_empty() || !self.damage.broken.is_empty() || awaits_write
    }

    /// Returns the messages whose record is damaged and has no replacement yet.
    pub fn corrupt(&self) -> &SeqSet {
        &self.damage.corrupt
    }

    /// Returns the messages that cannot be read for any reason.
    pub fn unreadable(&self) -> SeqSet {
        let mut all = self.damage.corrupt.clone();
        all.add_all(&self.damage.faulted);
        all
    }

    /// Returns the error of the operating system that keeps messages from being read from disk, if any.
    pub fn read_error(&self) -> Option<&str> {
        self.damage.system_error.as_deref()
    }

    /// Adds a line for the log, which the repair passes on.
    pub(crate) fn report(&mut self, finding: String) {
        self.damage.findings.push(finding);
    }

    /// Takes the descriptions of the damage found since the last call.
    pub fn take_findings(&mut self) -> Vec<String> {
        [self.take_index_findings(), std::mem::take(&mut self.damage.findings)].concat()
    }

    /// Fails while the subject of a message is unknown. Lookups by subject and the totals are wrong until then.
    pub(crate) fn check_index(&self) -> Result<(), Unreadable> {
        if let Some(cause) = &self.loading.miscounted {
            return Err(cause.clone());
        }
        let Some(id) = self.subjects.find(UNKNOWN_SUBJECT) else { return Ok(()) };
        let first = self.first_of(id);
        let mut unknown = std::iter::successors(first, |&seq| self.follow_links(id, seq));
        unknown
            .find(|&seq| self.size_of(seq) == Some(0) && !self.damage.is_given_up(seq))
            .map_or(Ok(()), |seq| Err(Unreadable { seq, system_error: None }))
    }

    /// Lets entries be applied without these messages.
    pub(crate) fn give_up(&mut self, seqs: &SeqSet) {
        self.damage.given_up.add_all(seqs);
    }

    pub(crate) fn is_given_up(&self, seq: u64) -> bool {
        self.damage.is_given_up(seq)
    }

    /// Says whether the current entry may have been applied before, with the messages that are given up.
    pub(crate) fn set_repeats_entry(&mut self, repeats_entry: bool) {
        self.damage.repeats_entry = repeats_entry;
    }

    /// Returns whether a message is lost that the first application of the current entry may have read. The entry must
    /// then decide as it most likely did, so that later messages keep their sequences.
    pub(crate) fn is_lost_to_replay(&self, seq: u64) -> bool {
        self.damage.repeats_entry && self.damage.is_given_up(seq)
    }

    pub(crate) fn end_giving_up(&mut self) {
        self.damage.given_up = SeqSet::default();
    }

    pub(super) fn file_of(&self, block: u64) -> FileName {
        match self.compressed.contains(&block) {
            true => FileName::Compressed(block),
            false => FileName::Block(block),
        }
    }

    /// Notices missing and truncated files of a segment, from the lengths of its block or outline, and its index.
    pub(super) fn compare_files(&mut self, at: usize, block_length: Option<u64>, index_length: Option<u64>) {
        let (block, written) = (self.segments[at].block, self.flushed_end(&self.segments[at]));
        let problem = match block_length {
            _ if self.segments[at].is_freed() => None,
            None if written > 0 => Some("missing"),
            Some(length) if length < written && !self.compressed.contains(&block) => Some("too short"),
            _ => None,
        };
        if let Some(problem) = problem.filter(|_| self.segments[at].live > 0) {
            self.mark_broken(block, problem);
        }
        if self.segments[at].is_freed() && block_length != Some(self.segments[at].outline_bytes.into()) {
            self.on_outline_damaged(at);
        }
        let segment = &self.segments[at];
        let is_listed = index_length == Some(index_file::file_bytes(segment));
        // Loading an evicted index reports the file, and rebuilds the index.
        if !is_listed && !self.is_checkpointing && self.try_index(segment).is_ok() && segment.has_file() {
            segment.set_has_file(false);
            let finding = format!("{} is missing or too short, and is written again", FileName::Index(block));
            self.damage.findings.push(finding);
        }
    }

    pub(super) fn mark_broken(&mut self, block: u64, problem: &str) {
        if self.damage.broken.insert(block) {
            self.damage.suspects.insert(block);
            self.damage.findings.push(format!("{} is {problem}", self.file_of(block)));
        }
    }

    pub(super) fn position_of(&self, block: u64) -> Option<usize> {
        self.segments.iter().rposition(|segment| segment.block == block)
    }

    /// Examines one block in which a read has failed, to find all of its damage. Returns false if none is left.
    pub fn examine_next(&mut self) -> bool {
        let Some(block) = self.damage.suspects.pop_first() else { return false };
        let Some(Ok(Examined { unreadable, .. })) = self.local_position_of(block).map(|at| self.examine(at)) else {
            return true;
        };
        let corrupt: SeqSet = unreadable.iter().filter(|one| one.system_error.is_none()).map(|one| one.seq).collect();
        if let Some((first, last)) = corrupt.next_from(0).zip(corrupt.ranges().last()) {
            // Unlike the examination, an ordinary read has the storage report a failed authentication.
            let _failed = self.message(first);
            let (name, count, last) = (self.file_of(block), corrupt.len(), last.end());
            let noun = if count == 1 { "message" } else { "messages" };
            self.damage.findings.push(format!("{name} has {count} damaged {noun}, from sequence {first} to {last}"));
        }
        true
    }

    /// Verifies every live record of a segment's file, and updates the sets of unreadable messages.
    pub(super) fn examine(&mut self, at: usize) -> Result<Examined, StorageError> {
        let (segment, written) = (&self.segments[at], self.flushed_end(&self.segments[at]));
        let block = segment.block;
        let index = self.try_index(segment)?;
        let extents: Vec<_> = index.live_slots().map(|slot| (segment.seq(slot), index.extent(slot))).collect();
        drop(index);
        self.pages.invalidate(block);
        let image = BlockImage::read(&self.blocks, (block, self.compressed.contains(&block)), 0..written as usize);
        let image = image.inspect_err(|error| self.damage.on_system_error(error, block));
        let (image, mut unreadable) = (image.map_err(StorageError::Unavailable)?, Vec::new());
        for (seq, (offset, length)) in extents {
            if u64::from(offset + length) > written {
                break;
            }
            let Err(failure) = image.check(block, seq, (offset, length)) else {
                self.damage.forget(seq);
                self.copies.remove(&seq);
                continue;
            };
            if let Some(record) = self.tail.get(block, offset.into(), length as usize) {
                self.copies.insert(seq, record.to_vec());
            }
            match self.copies.contains_key(&seq) {
                true => {
                    self.damage.forget(seq);
                    failure.system_error.iter().for_each(|error| self.damage.on_system_error(error, block));
                }
                false => self.damage.note(&failure, block),
            }
            unreadable.push(failure);
        }
        let header = image.bytes.get(..BLOCK_HEADER_BYTES).filter(|_| unreadable.is_empty() && image.faults.is_empty());
        if header.is_some_and(|header| header != record::block_header(block).0) {
            self.damage.broken.insert(block);
        }
        Ok(Examined { image, unreadable })
    }

    /// Reads again the messages for which the operating system reported an error, until one fails.
    pub fn retry_reads(&mut self) {
        while let Some(seq) = self.damage.faulted.next_from(0) {
            match self.outline(seq) {
                Err(Unreadable { system_error: Some(_), .. }) => return,
                _ => self.damage.faulted.remove(seq),
            }
        }
        if self.copies.is_empty() && !self.lacks_index() {
            self.damage.system_error = None;
            self.damage.waiting.clear();
        }
    }
}
