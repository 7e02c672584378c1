//! Captures: the messages that a store had at one moment, for a backup that reads them while the store changes.
//! See `docs/design/operations.md#captures`.
//!
//! A capture begins as a list of the blocks. Before a block loses its first message, the capture *freezes* it: it copies
//! the index, and keeps the files from being deleted or overwritten. Messages are read in ascending order, and the blocks
//! before the reader are given up. A block that a capture still needs is not compacted, so no other file has its records.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use super::files::{BlockStorage, FileName, StorageError, Unreadable};
use super::lookup::first_live;
use super::record::{self, Message};
use super::segment::Segment;
use super::work::{Step, Unfinished, LOAD_WORK};
use super::{index_file, Store};

/// A further capture of a store displaces the one that has been unused for longest.
const CAPTURES_MAX: usize = 8;

/// Why a capture cannot be read any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaptureEnd {
    /// The store does not know it.
    Gone,
    /// The reader has asked for messages that it had passed.
    Passed,
    /// It has kept a securely deleted message from being overwritten.
    SecureDelete,
    /// The node needs the space of the removed messages.
    NoSpace,
}

/// What a capture costs its store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CaptureUse {
    /// How often it has been read.
    pub reads: u64,
    /// The size of the blocks that only captures still need.
    pub kept_bytes: u64,
    /// Whether a secure delete waits for it.
    pub delays_erasure: bool,
}

/// The messages that a read sees. A value is valid until the next capture begins, ends or is read.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Moment {
    Now,
    /// The place of a capture in the store's list.
    Captured(usize),
}

/// A block as it was when its capture began.
#[derive(Debug)]
struct Frozen {
    segment: Segment,
    /// How much of the block was in its file when it was frozen, and the records after that.
    flushed_end: u64,
    buffered: Vec<u8>,
    /// The store has no message in the block any more.
    is_retired: bool,
}

#[derive(Debug)]
struct CapturedBlock {
    block: u64,
    /// The sequence after its last slot. The active block takes further messages, which are not part of the capture.
    end_seq: u64,
    /// `None` while the store has all of its captured messages.
    frozen: Option<Box<Frozen>>,
}

#[derive(Debug)]
pub(super) struct Capture {
    id: u64,
    /// The blocks that the reader has not passed, in the order of their sequences.
    blocks: VecDeque<CapturedBlock>,
    /// The numbers of the frozen ones.
    frozen: BTreeSet<u64>,
    /// The sequences before this one have been given up.
    passed_seq: u64,
    reads: u64,
    end: Option<CaptureEnd>,
}

impl Capture {
    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// Returns the place of the first block that may have `seq` or a later message.
    fn place_from(&self, seq: u64) -> usize {
        self.blocks.partition_point(|captured| captured.end_seq <= seq)
    }

    fn place_of(&self, segment: &Segment) -> Option<usize> {
        let at = self.place_from(segment.first);
        (self.blocks.get(at)?.block == segment.block).then_some(at)
    }

    fn frozen_at(&self, seq: u64) -> Option<&Frozen> {
        self.blocks.get(self.place_from(seq))?.frozen.as_deref()
    }

    /// Returns whether the capture has yet to read a block.
    pub(super) fn needs(&self, segment: &Segment) -> bool {
        self.place_of(segment).is_some()
    }

    /// Returns whether the files of a block must stay as they are.
    pub(super) fn has_frozen(&self, block: u64) -> bool {
        self.frozen.contains(&block)
    }

    /// Returns whether it may read messages of a range from the tier that the store has removed.
    fn needs_objects(&self, seqs: &RangeInclusive<u64>) -> bool {
        if self.frozen.is_empty() {
            return false;
        }
        for captured in self.blocks.range(self.place_from(*seqs.start())..) {
            let segment = captured.frozen.as_ref().map(|frozen| &frozen.segment);
            if segment.is_some_and(|segment| segment.is_freed() && segment.first <= *seqs.end()) {
                return true;
            }
            if captured.end_seq > *seqs.end() {
                break;
            }
        }
        false
    }

    /// Gives up the blocks before `seq`, and returns whether one of them was frozen.
    fn pass(&mut self, seq: u64) -> bool {
        let frozen_before = self.frozen.len();
        for captured in self.blocks.drain(..self.place_from(seq)) {
            self.frozen.remove(&captured.block);
            self.passed_seq = captured.end_seq;
        }
        self.frozen.len() < frozen_before
    }
}

impl<B: BlockStorage> Store<B> {
    /// Captures the present messages under a new `id`, in a time that depends only on the number of blocks. Must be
    /// followed by [`Store::release_capture`].
    pub fn capture(&mut self, id: u64) {
        if self.captures.len() >= CAPTURES_MAX {
            self.release_capture(self.captures[0].id);
        }
        let with_messages = self.segments.iter().filter(|segment| segment.live > 0);
        let blocks = with_messages
            .map(|segment| CapturedBlock { block: segment.block, end_seq: segment.end_seq(), frozen: None })
            .collect();
        self.captures.push(Capture { id, blocks, frozen: BTreeSet::new(), passed_seq: 0, reads: 0, end: None });
    }

    /// Forgets a capture, if the store has it.
    pub fn release_capture(&mut self, id: u64) {
        self.end_capture(id, CaptureEnd::Gone);
        self.captures.retain(|capture| capture.id != id);
    }

    /// Frees what a capture holds. Until it is released, its reader learns the cause.
    pub fn end_capture(&mut self, id: u64, cause: CaptureEnd) {
        let Some(capture) = self.captures.iter_mut().find(|capture| capture.id == id) else { return };
        capture.end.get_or_insert(cause);
        capture.pass(u64::MAX);
        self.free_unreferenced_memory();
    }

    /// Returns `None` if the store does not have the capture.
    pub fn capture_use(&self, id: u64) -> Option<CaptureUse> {
        let capture = self.captures.iter().find(|capture| capture.id == id)?;
        let frozen = capture.blocks.iter().filter_map(|captured| captured.frozen.as_deref());
        Some(CaptureUse {
            reads: capture.reads,
            kept_bytes: frozen.filter(|frozen| frozen.is_retired).map(|frozen| u64::from(frozen.segment.end)).sum(),
            delays_erasure: capture.frozen.iter().any(|&block| self.erasures.holds(FileName::Block(block)))
                || self.erased_objects().any(|object| capture.needs_objects(&object.id.seqs())),
        })
    }

    /// Returns whether the objects of a range must stay as they are, because a capture has messages that only they hold.
    pub(crate) fn captures_need_objects(&self, seqs: RangeInclusive<u64>) -> bool {
        self.captures.iter().any(|capture| capture.needs_objects(&seqs))
    }

    /// Freezes a block for the captures that have the message `seq`, which is about to be removed from it.
    #[inline]
    pub(super) fn freeze_for_removal(&mut self, at: usize, seq: u64) {
        for index in 0..self.captures.len() {
            let (capture, segment) = (&self.captures[index], &self.segments[at]);
            let Some(place) = capture.place_of(segment) else { continue };
            let captured = &capture.blocks[place];
            if seq < captured.end_seq && captured.frozen.is_none() {
                let (block, frozen) = (segment.block, self.freeze(segment));
                self.captures[index].blocks[place].frozen = Some(frozen);
                self.captures[index].frozen.insert(block);
            }
        }
    }

    /// Freezes a block that has left the store for the captures that need it. Its write buffer must still exist.
    pub(super) fn freeze_for_retirement(&mut self, segment: &Segment) {
        for index in 0..self.captures.len() {
            let Some(place) = self.captures[index].place_of(segment) else { continue };
            let earlier = self.captures[index].blocks[place].frozen.take();
            let mut frozen = earlier.unwrap_or_else(|| self.freeze(segment));
            frozen.is_retired = true;
            self.captures[index].blocks[place].frozen = Some(frozen);
            self.captures[index].frozen.insert(segment.block);
        }
    }

    #[cold]
    fn freeze(&self, segment: &Segment) -> Box<Frozen> {
        let flushed_end = self.flushed_end(segment);
        let length = u64::from(segment.end).saturating_sub(flushed_end) as usize;
        let mut tails = std::iter::once(&self.tail).chain(&self.unwritten_tails);
        let buffered = tails.find_map(|tail| tail.get(segment.block, flushed_end, length)).unwrap_or_default().to_vec();
        Box::new(Frozen { segment: segment.copy_for_reading(), flushed_end, buffered, is_retired: false })
    }

    /// Prepares a read from `seq` on: of a capture if there is an `id`, and otherwise of the present messages.
    pub(crate) fn moment(&mut self, id: Option<u64>, seq: u64) -> Result<Moment, CaptureEnd> {
        let Some(id) = id else { return Ok(Moment::Now) };
        let index = self.captures.iter().position(|capture| capture.id == id).ok_or(CaptureEnd::Gone)?;
        let capture = &mut self.captures[index];
        if let Some(cause) = capture.end {
            return Err(cause);
        }
        if seq < capture.passed_seq {
            return Err(CaptureEnd::Passed);
        }
        capture.reads += 1;
        // The list is in the order of use.
        self.captures[index..].rotate_left(1);
        Ok(Moment::Captured(self.captures.len() - 1))
    }

    /// Lets a capture give up its messages before `seq`.
    pub(crate) fn pass_capture(&mut self, id: u64, seq: u64) {
        let capture = self.captures.iter_mut().find(|capture| capture.id == id);
        if capture.is_some_and(|capture| capture.pass(seq)) {
            self.free_unreferenced_memory();
        }
    }

    /// Like [`Store::next_from`], for the messages of a moment.
    pub(crate) fn next_at(&self, moment: Moment, seq: u64) -> Option<u64> {
        let Moment::Captured(index) = moment else { return self.next_from(seq) };
        let capture = &self.captures[index];
        capture.blocks.range(capture.place_from(seq)..).find_map(|captured| {
            let next = match &captured.frozen {
                Some(frozen) => first_live(&frozen.segment, seq),
                None => self.next_from(seq),
            };
            next.filter(|&next| next < captured.end_seq)
        })
    }

    /// Returns the place of the capture if only that has a message which `next_at` has returned.
    fn sole_holder(&self, moment: Moment, seq: u64) -> Option<usize> {
        match moment {
            Moment::Captured(index) if !self.contains(seq) => Some(index),
            _ => None,
        }
    }

    /// Like `await_payload`, for a message that `next_at` has returned.
    pub(crate) fn await_message_at(&mut self, moment: Moment, seq: u64, step: Step) -> Result<(), Unfinished> {
        let Some(index) = self.sole_holder(moment, seq) else { return self.await_payload(seq, step) };
        let Some(frozen) = self.captures[index].frozen_at(seq) else { return Ok(()) };
        if frozen.segment.is_freed() {
            return self.await_chunk(seq, step);
        }
        self.await_index(&frozen.segment, step)?;
        // An error is left to the read.
        let Some((offset, length)) = self.find_frozen_record(frozen, seq) else { return Ok(()) };
        if self.options.in_memory || step == Step::UNLIMITED || u64::from(offset) >= frozen.flushed_end {
            return Ok(());
        }
        self.await_record((frozen.segment.block, frozen.flushed_end), (offset, length))
    }

    /// Reads a message that `next_at` has returned.
    pub(crate) fn message_at(&mut self, moment: Moment, seq: u64) -> Result<Message<'_>, Unreadable> {
        let damaged = || Unreadable { seq, system_error: None };
        let Some(index) = self.sole_holder(moment, seq) else { return self.message(seq)?.ok_or_else(damaged) };
        if self.captures[index].frozen_at(seq).is_some_and(|frozen| frozen.segment.is_freed()) {
            return self.tiered_message(seq);
        }
        let frozen = self.captures[index].frozen_at(seq).ok_or_else(damaged)?;
        let (offset, length) = self.find_frozen_record(frozen, seq).ok_or_else(damaged)?;
        let (block, offset, length) = (frozen.segment.block, u64::from(offset), length as usize);
        let message = if let Some(start) = offset.checked_sub(frozen.flushed_end) {
            frozen.buffered.get(start as usize..start as usize + length).and_then(record::read)
        } else {
            let file = (block, frozen.flushed_end, self.compressed.contains(&block));
            // Verifying a record takes the chain value before it.
            match self.pages.get(&self.blocks, file, offset.saturating_sub(4), length + 4) {
                Ok(bytes) => record::verify(bytes, block),
                Err(StorageError::Unavailable(error)) => return Err(Unreadable { seq, system_error: Some(error) }),
                Err(_) => None,
            }
        };
        message.filter(|message| message.seq == seq).ok_or_else(damaged)
    }

    /// Returns the offset and length of a record, or `None` if the index file cannot be read.
    fn find_frozen_record(&self, Frozen { segment, .. }: &Frozen, seq: u64) -> Option<(u32, u32)> {
        if segment.is_evicted() {
            self.add_work(LOAD_WORK);
            let mut columns = index_file::read(&self.blocks, segment.block, index_file::file_bytes(segment))?;
            // A file that was written again lacks the messages that had been removed by then.
            if !segment.mask_removed(&mut columns.subjects).is_empty() {
                return None;
            }
            segment.set_columns(columns);
        }
        Some(segment.index()?.extent(segment.slot(seq)?))
    }
}
