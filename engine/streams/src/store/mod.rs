//! The message store: block files and their index.
//!
//! Blocks hold messages in sequence order. Each distinct subject ([`subjects`]) and a summary of each block
//! ([`segment`]) stay in memory. A block's index takes twelve bytes per message, and is [loaded](loading) when needed.
//! Blocks are written lazily; a restart loads the last [`checkpoint`] and replays the Raft log from there.
//!
//! A record stays readable for as long as a checkpoint, a snapshot or a [capture](captures) has its message
//! ([`Store::is_unreferenced`]). Only then is its file deleted or the record [overwritten](erasure). [`compression`] and
//! [`repair`] replace a file with one that has the same records, and a block is never appended to after a restart.
//! [`invariants`] has the rules for the state in memory.

mod cache;
mod captures;
mod checkpoint;
mod checkpoint_writes;
mod compact;
mod compression;
mod count;
mod damage;
mod disk_waits;
mod erasure;
mod export;
mod files;
mod filter;
mod filter_walk;
mod footprint;
mod index_cache;
mod index_file;
mod invariants;
mod last_messages;
mod links;
mod live_slots;
mod loading;
mod long_lookups;
mod lookup;
mod next_copy;
mod page_files;
mod planned;
mod prefetch;
mod read;
mod record;
mod removal;
mod repair;
mod rewrite;
mod scan;
mod search;
mod segment;
mod selection;
mod seq_set;
mod signature;
mod state_file;
mod subject_names;
mod subject_order;
mod subject_table;
mod subjects;
mod summary;
mod sweep;
mod tail;
#[cfg(test)]
pub(crate) mod tests;
mod tier;
mod work;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

pub(crate) use captures::Moment;
pub use captures::{CaptureEnd, CaptureUse};
pub use checkpoint::{check_versions, OpenResult};
pub use checkpoint_writes::CheckpointWrites;
pub use count::Tally;
pub(crate) use damage::UNKNOWN_SUBJECT;
pub(crate) use disk_waits::{LoadWait, LOAD_TIMEOUT_NS};
pub use export::{import, Export};
pub use files::{BlockStorage, FileName, LoadPriority, MemoryBlocks, StorageError, Unreadable};
pub use filter::Filter;
pub use index_cache::IndexCache;
pub(crate) use last_messages::{LastMessages, Revision};
pub(crate) use long_lookups::{DeletedList, LastMatch, LastPerSubject, MatchCount, SubjectPage, TimeSearch};
pub(crate) use next_copy::{Collected, CollectedRecords, NextCopy};
pub(crate) use planned::BlockDraft;
pub use prefetch::ReadWindow;
pub use record::Message;
pub(crate) use removal::{FirstBlock, SubjectsOfBlock};
pub use repair::{CopyMismatch, Lost, RepairedBlock};
pub use rewrite::Rewrite;
pub(crate) use scan::RangeScan;
pub use seq_set::SeqSet;
pub use state_file::{has_valid_checksum, PageFile, StateHeader};
pub use subject_names::SubjectId;
pub use subjects::Subject;
pub use tier::{
    object_checksum, Chunk, ChunkCipher, ChunkPlace, Fetch, FetchError, Layout, ObjectDraft, ObjectId, ObjectKey,
};
pub(crate) use tier::{AddedObject, Catalog, RecallNeed, TierRecord, CHUNK_BYTES};
pub(crate) use work::{Halt, MESSAGE_WORK};
pub use work::{Step, Unfinished, STEP_WORK};

use cache::ReadCache;
use captures::Capture;
use damage::Damage;
use erasure::Erasures;
use loading::Loading;
use page_files::PageFiles;
use planned::PlannedBlock;
use read::SingleReads;
use rewrite::Rewrites;
use segment::{Segment, SLOTS_MAX};
use subjects::Subjects;
use tail::Tail;
use tier::Tier;
use work::{Work, APPEND_WORK, NEW_SUBJECT_WORK};

/// The largest sequence that a restore accepts.
pub(crate) const SEQUENCE_MAX: u64 = 1 << 62;
/// Largest sequence gap that is filled with empty slots instead of starting a new block.
const GAP_MAX: u64 = 64;
/// The newest full blocks, whose summaries and index files are left to the next checkpoint.
const UNSUMMARIZED_MAX: usize = 2;
/// A sparse index of fewer messages is no larger than the summary of a dense one.
const DENSE_MESSAGES_MIN: u64 = 128;
/// An index file takes eight bytes for each slot, so this bounds its size per message.
const DENSE_SLOTS_PER_MESSAGE_MAX: u64 = 64;
/// Per-message overhead that the API reports for memory streams.
const MEMORY_OVERHEAD: usize = 16;

/// Options for opening a store.
#[derive(Debug, Clone, Copy)]
pub struct StoreOptions {
    /// Whether this is a memory stream, which also affects reported message sizes.
    pub in_memory: bool,
    /// Maximum block size.
    pub block_bytes: u32,
    /// Hash seed.
    pub seed: u64,
    /// Whether loaded indexes stay in memory, outside the limit of the cache.
    pub keeps_indexes: bool,
}

impl StoreOptions {
    /// Returns whether `live` messages among `span` sequences take less memory with a dense index, which can be evicted,
    /// than with a sparse one, which cannot.
    fn prefers_dense(self, live: u64, span: u64) -> bool {
        !self.in_memory
            && !self.keeps_indexes
            && live >= DENSE_MESSAGES_MIN
            && live * DENSE_SLOTS_PER_MESSAGE_MAX > span
    }
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self { in_memory: false, block_bytes: 8 << 20, seed: 0, keeps_indexes: false }
    }
}

/// The totals reported in stream info.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// Message count.
    pub messages: u64,
    /// Total size as reported by the API.
    pub bytes: u64,
    /// The first sequence, or the next one when there is no message.
    pub first_seq: u64,
    /// Last assigned sequence.
    pub last_seq: u64,
    /// Timestamp of the last sequence.
    pub last_time_ns: i64,
}

/// The messages of a stream.
#[derive(Debug)]
pub struct Store<B: BlockStorage> {
    blocks: B,
    prepared_matches: Option<Box<lookup::PreparedMatches>>,
    options: StoreOptions,
    totals: Totals,
    segments: VecDeque<Segment>,
    /// Where the last search among the segments has ended. It is only a guess for the next one.
    last_located: Cell<usize>,
    subjects: Subjects,
    cache: IndexCache,
    loading: Loading,
    single_reads: SingleReads,
    work: Work,
    /// The current step has ended early, because another thread is loading what it needs.
    awaits_disk: Cell<bool>,
    /// The end of the last block that `remove_first_block` has tried to remove as a whole. A later step does not try again.
    examined_until: u64,
    /// Write buffer of the last segment, while `has_active_block` is set.
    tail: Tail,
    has_active_block: bool,
    planned: VecDeque<PlannedBlock>,
    next_copy: Option<Box<NextCopy>>,
    tier: Option<Box<Tier>>,
    /// Buffers of sealed blocks whose write failed.
    unwritten_tails: Vec<Tail>,
    pages: ReadCache,
    /// Index files for the next checkpoint, by block. Like written ones, they may list messages that were removed since.
    encoded_indexes: BTreeMap<u64, Vec<u8>>,
    next_block: u64,
    /// Whether to compress full blocks.
    compress: bool,
    /// Blocks that are stored compressed.
    compressed: BTreeSet<u64>,
    /// The [stale records](erasure) after the end of a block, by block.
    stale_records: BTreeMap<u64, Range<u64>>,
    erasures: Erasures,
    sweep: Option<Box<sweep::Sweep>>,
    rewrites: Rewrites,
    /// Files awaiting deletion, with the checkpoint count at which they became obsolete.
    obsolete: Vec<(FileName, u64)>,
    /// The outlines among them that the checkpoint in progress deletes.
    deleting: Vec<FileName>,
    /// The last checkpoint has failed to delete one of them, which is reported.
    has_removal_error: bool,
    /// Blocks written since their last fsync. `sync_failed` lists those whose fsync failed.
    dirty: Vec<u64>,
    sync_failed: Vec<u64>,
    checkpoints: u64,
    /// The page files of each state file. A checkpoint in progress has those of its own.
    page_files: [PageFiles; 2],
    /// Whether the page files of each state file may be damaged, so that its next checkpoint must replace them.
    suspects_page_files: [bool; 2],
    /// The last sequence in the newest durable checkpoint.
    checkpointed_seq: u64,
    /// What that becomes once the checkpoint in progress is complete.
    checkpointing_seq: u64,
    /// The size of the full blocks' entries and of the summaries in the newest checkpoint.
    block_list_bytes: usize,
    /// The storage is writing the last checkpoint in the background.
    is_checkpointing: bool,
    /// The blocks of each export in progress. Their files are neither deleted nor overwritten.
    exports: Vec<Arc<BTreeSet<u64>>>,
    captures: Vec<Capture>,
    /// The bytes of removed messages that the last compaction of a memory stream could not free.
    dead_bytes_kept: u64,
    write_error: Option<StorageError>,
    damage: Damage,
    /// Records that replace unreadable ones and are not in their block yet, by sequence.
    copies: BTreeMap<u64, Vec<u8>>,
    /// The records that the current step of an entry reads, by sequence.
    pins: BTreeMap<u64, Vec<u8>>,
    has_missed_read: bool,
    lost: Lost,
}

impl<B: BlockStorage> Store<B> {
    fn empty(blocks: B, mut options: StoreOptions) -> Self {
        options.block_bytes = options.block_bytes.min(blocks.block_bytes_max());
        Self {
            cache: blocks.index_cache(),
            loading: Loading::default(),
            single_reads: SingleReads::default(),
            work: Work::default(),
            awaits_disk: Cell::new(false),
            examined_until: 0,
            block_list_bytes: 0,
            blocks,
            prepared_matches: None,
            options,
            totals: Totals { first_seq: 1, last_time_ns: i64::MIN, ..Totals::default() },
            segments: VecDeque::new(),
            last_located: Cell::new(0),
            subjects: Subjects::new(options.seed),
            tail: Tail::default(),
            has_active_block: false,
            planned: VecDeque::new(),
            next_copy: None,
            tier: None,
            unwritten_tails: Vec::new(),
            pages: ReadCache::default(),
            encoded_indexes: BTreeMap::new(),
            next_block: 0,
            compress: false,
            compressed: BTreeSet::new(),
            stale_records: BTreeMap::new(),
            erasures: Erasures::default(),
            sweep: None,
            rewrites: Rewrites::default(),
            obsolete: Vec::new(),
            deleting: Vec::new(),
            has_removal_error: false,
            dirty: Vec::new(),
            sync_failed: Vec::new(),
            checkpoints: 0,
            page_files: [0, 1].map(|slot| PageFiles::new(slot, &[])),
            suspects_page_files: [false; 2],
            checkpointed_seq: 0,
            checkpointing_seq: 0,
            is_checkpointing: false,
            exports: Vec::new(),
            captures: Vec::new(),
            dead_bytes_kept: 0,
            write_error: None,
            damage: Damage::default(),
            copies: BTreeMap::new(),
            pins: BTreeMap::new(),
            has_missed_read: false,
            lost: Lost::default(),
        }
    }

    /// Returns the store's totals.
    #[inline]
    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns the number of subjects with messages.
    pub fn subjects_len(&self) -> usize {
        self.subjects.len()
    }

    /// Returns the subject whose name sorts first.
    pub(crate) fn lowest_subject(&self) -> Option<&[u8]> {
        self.subjects.get(self.subjects.in_order().next()?).map(|subject| subject.name())
    }

    /// Iterates over the subjects from an ID on, including those without messages. IDs differ between replicas.
    pub(crate) fn subjects_from(&self, id: SubjectId) -> impl Iterator<Item = Subject<'_>> {
        (id..).map_while(|id| self.subjects.get(id)).inspect(|_| self.add_work(1))
    }

    /// Looks up a subject by ID, even if its last message was just removed.
    #[inline]
    pub fn subject(&self, id: SubjectId) -> Option<Subject<'_>> {
        self.subjects.get(id)
    }

    /// Looks up a subject that has messages.
    #[inline]
    pub fn subject_by_name(&self, name: &[u8]) -> Option<Subject<'_>> {
        self.subjects.find(name).and_then(|id| self.subjects.get(id))
    }

    /// Returns the error that currently prevents block writes, if any.
    pub fn write_error(&self) -> Option<&StorageError> {
        self.write_error.as_ref()
    }

    /// Retries failed writes. Returns true if checkpoints would free space by deleting obsolete files.
    pub fn retry_writes(&mut self) -> bool {
        if self.write_error.is_some() {
            self.flush();
        }
        !self.obsolete.is_empty()
    }

    /// Returns the last sequence in the newest checkpoint. A replay of the log would store the later messages again.
    pub(crate) fn checkpointed_seq(&self) -> u64 {
        self.checkpointed_seq
    }

    /// Returns whether nothing can read what became obsolete in `file` at the checkpoint count `since`: both checkpoints
    /// were taken after that, and neither a snapshot that is being sent nor a capture has the file's block. A memory stream
    /// is never replayed.
    fn is_unreferenced(&self, file: FileName, since: u64) -> bool {
        let is_exported = match file {
            FileName::Block(block)
            | FileName::Compressed(block)
            | FileName::Index(block)
            | FileName::Outline(block) => {
                self.exports.iter().any(|blocks| blocks.contains(&block))
                    || self.captures.iter().any(|capture| capture.has_frozen(block))
            }
            FileName::State(_) | FileName::Pages { .. } => false,
        };
        !is_exported && (self.options.in_memory || since + 2 <= self.checkpoints)
    }

    /// Estimates the bytes that two checkpoints would free.
    pub fn garbage_bytes(&self) -> u64 {
        self.obsolete.len() as u64 * u64::from(self.options.block_bytes) / 2
    }

    /// Returns the size that the API reports for a message with these part lengths.
    #[inline]
    pub fn message_size(&self, subject: usize, headers: usize, payload: usize) -> u64 {
        let length = match self.options.in_memory {
            true => subject + headers + payload + MEMORY_OVERHEAD,
            false => record::encoded_length(subject, headers, payload),
        };
        length as u64
    }

    /// Stores a message under the next sequence.
    pub fn append(&mut self, time_ns: i64, subject: &[u8], headers: &[u8], payload: &[u8]) -> u64 {
        let seq = self.totals.last_seq + 1;
        let length = record::encoded_length(subject.len(), headers.len(), payload.len()) as u32;
        let message = Message { seq, time_ns, subject, headers, payload };
        if !self.follows_plan(&message) {
            self.prepare_segment(seq, time_ns, length);
        } else if let Some(segment) = self.segments.back_mut() {
            segment.pad_to(seq);
        }
        let id = self.subjects.intern(subject);
        if let Some(segment) = self.segments.back_mut() {
            if segment.newest.until == segment.end_seq() {
                segment.newest = segment.newest.including(message);
            }
            segment.push(id, length);
        }
        self.tail.push(message);
        let previous = self.subjects.entry_mut(id).and_then(|entry| {
            entry.count += 1;
            if entry.count == 1 {
                entry.first.set(seq);
            }
            Some(std::mem::replace(&mut entry.last, seq)).filter(|_| entry.count > 1)
        });
        self.add_work(APPEND_WORK + if previous.is_none() { NEW_SUBJECT_WORK } else { 0 });
        if let Some((segment, slot)) = previous.and_then(|previous| self.locate(previous)) {
            if let Some(segment) = self.segments.get_mut(segment) {
                segment.link(slot, seq);
            }
        }
        if self.totals.messages == 0 {
            self.totals.first_seq = seq;
        }
        self.totals.messages += 1;
        self.totals.bytes += self.message_size(subject.len(), headers.len(), payload.len());
        self.totals.last_seq = seq;
        self.totals.last_time_ns = time_ns;
        if self.tail.should_flush() && (self.blocks.prepare_writes() || !self.tail.can_delay_flush()) {
            if self.tail.written_to() == 0 {
                self.blocks.reserve(FileName::Block(self.tail.block), self.options.block_bytes as usize);
            }
            self.flush();
        }
        seq
    }

    /// Ensures that the active segment can take a record of `length` at `seq`.
    #[inline]
    fn prepare_segment(&mut self, seq: u64, time_ns: i64, length: u32) {
        let fits = self.has_active_block
            && !self.tail.is_adopted()
            && self.segments.back().is_some_and(|segment| {
                segment.slots() < SLOTS_MAX
                    && (segment.slots() == 0 || segment.end.saturating_add(length) <= self.options.block_bytes)
                    && seq - segment.end_seq() <= GAP_MAX
            });
        if !fits {
            let spare = self.seal();
            self.push_segment(Segment::new(self.next_block, seq, time_ns));
            self.tail = spare.reopen(self.next_block);
            self.next_block += 1;
            self.has_active_block = true;
        }
        if let Some(segment) = self.segments.back_mut() {
            segment.pad_to(seq);
        }
    }

    fn push_segment(&mut self, segment: Segment) {
        // Most streams have one block, and the list would begin with space for four.
        if self.segments.is_empty() {
            self.segments.reserve_exact(1);
        }
        self.segments.push_back(segment);
    }

    /// Flushes and closes the active block. Returns a buffer for the next one.
    fn seal(&mut self) -> Tail {
        if !self.has_active_block {
            return Tail::default();
        }
        self.flush();
        self.has_active_block = false;
        if self.write_error.is_some() {
            self.unwritten_tails.push(std::mem::take(&mut self.tail));
        }
        if let Some(segment) = self.segments.back_mut() {
            segment.shrink();
        }
        self.trim_segment(self.segments.len().saturating_sub(1));
        // With rare checkpoints, the next one would have to summarize and encode many blocks in one step.
        let behind = self.segments.iter_mut().rev().nth(UNSUMMARIZED_MAX);
        if let Some(segment) = behind.filter(|segment| segment.sparse.is_none() && !segment.has_file()) {
            if !self.options.keeps_indexes && !self.options.in_memory {
                segment.summarize();
            }
            if let Some(index) = segment.index().filter(|_| !self.options.in_memory) {
                self.encoded_indexes
                    .entry(segment.block)
                    .or_insert_with(|| index_file::encode(segment.block, &index.columns));
            }
        }
        std::mem::take(&mut self.tail)
    }

    /// Writes buffered records to their block files.
    fn flush(&mut self) {
        self.write_error = self.write_collected().err();
        if self.write_error.is_some() {
            return;
        }
        while let Some(mut tail) = self.unwritten_tails.pop() {
            if let Err(error) = tail.write(&mut self.blocks) {
                self.unwritten_tails.push(tail);
                self.write_error = Some(error);
                return;
            }
            self.dirty.push(tail.block);
        }
        if !self.has_active_block {
            return;
        }
        if self.dirty.last() != Some(&self.tail.block) {
            self.dirty.push(self.tail.block);
        }
        self.write_error = self.tail.write(&mut self.blocks).err();
    }

    /// Advances the last sequence without storing messages.
    pub fn skip_to(&mut self, last_seq: u64) {
        self.totals.last_seq = self.totals.last_seq.max(last_seq);
        if self.totals.messages == 0 {
            self.totals.first_seq = self.totals.last_seq + 1;
        }
    }

    /// Sets the sequence of the first message, unless one has been stored.
    pub(crate) fn start_at(&mut self, first_seq: u64) {
        if self.totals.last_time_ns == i64::MIN {
            (self.totals.first_seq, self.totals.last_seq) = (first_seq.max(1), first_seq.saturating_sub(1));
        }
    }

    /// Assigns the next sequence to a message that is not stored.
    pub fn skip_message(&mut self, time_ns: i64) -> u64 {
        self.skip_to(self.totals.last_seq + 1);
        self.totals.last_time_ns = time_ns;
        self.totals.last_seq
    }

    /// Segment and slot of a sequence, if it has one.
    #[inline]
    fn locate(&self, seq: u64) -> Option<(usize, usize)> {
        let last = self.segments.len().checked_sub(1)?;
        let at = match self.segments.get(last) {
            Some(segment) if segment.first <= seq => last,
            _ => self.find_earlier_segment(seq)?,
        };
        self.segments.get(at)?.slot(seq).map(|slot| (at, slot))
    }

    /// Returns the last segment that starts at or before `seq`. A run of deliveries or acks stays in one.
    #[inline]
    fn find_earlier_segment(&self, seq: u64) -> Option<usize> {
        let guess = self.last_located.get();
        if let (Some(segment), Some(next)) = (self.segments.get(guess), self.segments.get(guess + 1)) {
            if (segment.first..next.first).contains(&seq) {
                return Some(guess);
            }
        }
        let at = self.segments.partition_point(|segment| segment.first <= seq).checked_sub(1)?;
        self.last_located.set(at);
        Some(at)
    }

    /// Segment and slot of a message.
    #[inline]
    fn locate_live(&self, seq: u64) -> Option<(usize, usize)> {
        self.locate(seq).filter(|&(at, slot)| self.segments[at].is_live(slot))
    }

    /// Returns whether the stream has a message. This never loads an index.
    #[inline]
    pub fn contains(&self, seq: u64) -> bool {
        self.locate_live(seq).is_some()
    }

    /// Returns a message's subject ID, or `None` if there is no such message or after a [miss](loading).
    #[inline]
    pub fn subject_of(&self, seq: u64) -> Option<SubjectId> {
        let (at, slot) = self.locate_live(seq)?;
        self.index(&self.segments[at]).map(|index| index.subject(slot))
    }

    /// Returns the subject of a message without reading it.
    pub fn subject_name_of(&self, seq: u64) -> Option<&[u8]> {
        self.subject(self.subject_of(seq)?).map(|subject| subject.name())
    }

    /// Returns the size that the API reports for a message, without reading it.
    pub fn size_of(&self, seq: u64) -> Option<u64> {
        self.locate_live(seq).map(|(at, slot)| self.accounted_size(at, slot))
    }

    /// Like `size_of`, but returns `None` sooner than load an index.
    pub(crate) fn loaded_size_of(&self, seq: u64) -> Option<u64> {
        let (at, slot) = self.locate_live(seq)?;
        (!self.segments[at].is_evicted()).then(|| self.accounted_size(at, slot))
    }

    /// Returns the size that the API reports for the message in a slot.
    fn accounted_size(&self, at: usize, slot: usize) -> u64 {
        let Some(segment) = self.segments.get(at) else { return 0 };
        let Some((offset, length)) = self.index(segment).map(|index| index.extent(slot)) else { return 0 };
        if !self.options.in_memory {
            return u64::from(length);
        }
        let name = FileName::Block(segment.block);
        let file = || self.blocks.resident(name).and_then(|file| file.get(offset as usize..(offset + length) as usize));
        let record = self.tail.get(segment.block, u64::from(offset), length as usize).or_else(file);
        let message = record.and_then(record::read);
        message.map_or(0, |message| {
            (message.subject.len() + message.headers.len() + message.payload.len() + MEMORY_OVERHEAD) as u64
        })
    }

    /// Drops an empty segment, or the empty slots of a mostly empty one. Skips the active segment.
    #[inline]
    fn trim_segment(&mut self, at: usize) {
        let is_active = self.has_active_block && at + 1 == self.segments.len();
        let Some(segment) = self.segments.get_mut(at).filter(|_| !is_active) else { return };
        if segment.live == 0 {
            if let Some(segment) = self.segments.remove(at) {
                self.retire_segment(&segment);
            }
            if at == 0 {
                self.load_oldest_indexes();
            }
        } else if !(segment.has_file() && self.options.prefers_dense(segment.live.into(), segment.slots() as u64))
            && segment.make_sparse()
        {
            self.obsolete.push((FileName::Index(segment.block), self.checkpoints));
        }
    }

    /// Schedules a segment's files for deletion after two more checkpoints.
    fn retire_segment(&mut self, segment: &Segment) {
        self.freeze_for_retirement(segment);
        self.unwritten_tails.retain(|tail| tail.block != segment.block);
        self.pages.invalidate(segment.block);
        self.encoded_indexes.remove(&segment.block);
        self.stale_records.remove(&segment.block);
        self.damage.broken.remove(&segment.block);
        self.loading.unavailable.get_mut().remove(&segment.block);
        let name = FileName::Block(segment.block);
        if self.is_unreferenced(name, self.checkpoints) && self.blocks.remove(name).is_ok() {
            return;
        }
        if segment.is_freed() {
            self.retire_freed(segment);
        } else {
            self.obsolete.push((self.file_of(segment.block), self.checkpoints));
        }
        if segment.has_file() {
            self.obsolete.push((FileName::Index(segment.block), self.checkpoints));
        }
    }

    /// Removes all messages and returns their count. Sequence numbering continues.
    pub fn clear(&mut self) -> u64 {
        let purged = self.totals.messages;
        let segments = std::mem::take(&mut self.segments);
        segments.iter().for_each(|segment| self.retire_segment(segment));
        self.has_active_block = false;
        self.tail = Tail::default();
        self.unwritten_tails.clear();
        let subjects = std::mem::replace(&mut self.subjects, Subjects::new(self.options.seed));
        self.subjects.epoch = subjects.epoch + 1;
        self.blocks.dispose(Box::new((segments, subjects)));
        self.loading.miscounted = None;
        (self.damage.corrupt, self.damage.faulted, self.copies, self.lost) = Default::default();
        self.totals = Totals { messages: 0, bytes: 0, first_seq: self.totals.last_seq + 1, ..self.totals };
        purged
    }

    /// Removes all messages, and starts again at sequence 1. Captures end, because they find blocks by their sequences.
    pub(crate) fn start_over(&mut self) {
        let captures: Vec<u64> = self.captures.iter().map(Capture::id).collect();
        for id in captures {
            self.end_capture(id, CaptureEnd::Gone);
        }
        self.clear();
        self.start_tier_over();
        self.totals = Totals { first_seq: 1, last_time_ns: i64::MIN, ..Totals::default() };
        (self.examined_until, self.checkpointed_seq) = (0, 0);
        self.checkpointing_seq = 0;
    }

    /// Frees the read cache.
    pub fn drop_caches(&mut self) {
        self.pages.clear();
    }

    /// Consumes the store and returns its storage.
    pub fn into_blocks(self) -> B {
        self.blocks
    }

    /// Continues on `blocks`, which must hold the same files. Nothing may have been written since the store was opened.
    pub(crate) fn replace_blocks(&mut self, blocks: B) {
        self.blocks = blocks;
    }
}
