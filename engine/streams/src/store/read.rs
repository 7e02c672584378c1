//! Reads messages, and tells one that does not exist from one that cannot be read.

use super::files::{BlockStorage, FileName, StorageError, Unreadable};
use super::record::{self, Message};
use super::segment::Segment;
use super::tail::Tail;
use super::work::{Halt, Step};
use super::{index_file, Store, Subject};

/// Loading an index takes about as long as reading this many of its entries one by one.
const SINGLE_READS_MAX: u32 = 32;

/// Counts the reads in a row from one block whose index is evicted.
#[derive(Debug, Default)]
pub(super) struct SingleReads {
    block: u64,
    count: u32,
}

impl SingleReads {
    /// Returns whether the next read from a block loads its index.
    pub(super) fn is_exhausted(&self, block: u64) -> bool {
        self.block == block && self.count >= SINGLE_READS_MAX
    }
}

impl From<Unreadable> for StorageError {
    fn from(cause: Unreadable) -> Self {
        Self::Unavailable(cause.to_string())
    }
}

impl<B: BlockStorage> Store<B> {
    /// Reads a message. `Ok(None)` means that the stream does not have it.
    #[inline]
    pub fn message(&mut self, seq: u64) -> Result<Option<Message<'_>>, Unreadable> {
        match self.locate_live(seq) {
            Some((at, slot)) => self.read_slot(at, slot, seq).map(Some),
            None => Ok(None),
        }
    }

    /// Reads a removed message whose record is still in its block, for a reader that has not got that far yet.
    pub(crate) fn removed_message(&mut self, seq: u64) -> Option<Message<'_>> {
        let (at, slot) = self.locate(seq)?;
        self.read_slot(at, slot, seq).ok()
    }

    /// Finds a record of an evicted index without loading that, unless the reader stays in the block.
    #[cold]
    fn find_single(&mut self, at: usize, slot: usize) -> Option<(u32, u32)> {
        let (segment, reads) = (&self.segments[at], &mut self.single_reads);
        let block = segment.block;
        *reads = SingleReads { block, count: if reads.block == block { reads.count.saturating_add(1) } else { 1 } };
        // After a miss, a lookup may have returned a message that does not match.
        if reads.count > SINGLE_READS_MAX || self.loading.unavailable.get_mut().contains_key(&block) {
            return None;
        }
        let (offset, length) = index_file::read_extent(&self.blocks, segment, slot)?;
        let file = (block, segment.end.into(), self.compressed.contains(&block));
        let bytes = self.pages.get(&self.blocks, file, u64::from(offset) - 4, length as usize + 4).ok()?;
        record::verify(bytes, block).filter(|message| message.seq == segment.seq(slot)).map(|_| (offset, length))
    }

    /// Returns the offset and length of a slot's record.
    #[inline]
    fn find_record(&mut self, at: usize, slot: usize, seq: u64) -> Result<(u32, u32), Unreadable> {
        if let Some(extent) = self.segments[at].is_evicted().then(|| self.find_single(at, slot)).flatten() {
            return Ok(extent);
        }
        let segment = &self.segments[at];
        let found = self.try_index(segment).map(|index| index.extent(slot));
        found.map_err(|cause| {
            let unreadable = Unreadable { seq, ..cause };
            if segment.is_live(slot) && !self.damage.corrupt.contains(seq) && !self.copies.contains_key(&seq) {
                self.damage.on_read_failed(&unreadable, segment.block);
            }
            unreadable
        })
    }

    /// Returns how much of a block is in its file. No read may go further.
    #[inline]
    pub(super) fn flushed_end(&self, segment: &Segment) -> u64 {
        let mut unwritten = self.unwritten_tails.iter().chain(self.has_active_block.then_some(&self.tail));
        unwritten.find(|tail| tail.block == segment.block).map_or(u64::from(segment.end), Tail::written_to)
    }

    #[inline]
    pub(super) fn read_slot(&mut self, at: usize, slot: usize, seq: u64) -> Result<Message<'_>, Unreadable> {
        if self.segments[at].is_freed() {
            return self.read_freed_slot(at, slot, seq);
        }
        let (offset, length) = self.find_record(at, slot, seq)?;
        let segment = &self.segments[at];
        let block = segment.block;
        let (start, length) = (u64::from(offset), length as usize);
        let mut tails = std::iter::once(&self.tail).chain(&self.unwritten_tails);
        let in_memory = tails
            .find_map(|tail| tail.get(block, start, length))
            .or_else(|| self.copies.get(&seq).map(Vec::as_slice))
            .or_else(|| self.blocks.resident(FileName::Block(block))?.get(offset as usize..)?.get(..length));
        if let Some(message) = in_memory.and_then(record::read).filter(|message| message.seq == seq) {
            return Ok(message);
        }
        let end = self.flushed_end(segment);
        let compressed = self.compressed.contains(&block);
        let read = self.pages.get(&self.blocks, (block, end, compressed), start.saturating_sub(4), length + 4);
        let system_error = match read.map(|bytes| record::verify(bytes, block)) {
            Ok(Some(message)) if message.seq == seq => {
                self.damage.forget(seq);
                return Ok(message);
            }
            Err(StorageError::Unavailable(error)) => Some(error),
            _ => None,
        };
        let unreadable = Unreadable { seq, system_error };
        if segment.is_live(slot) {
            self.damage.on_read_failed(&unreadable, block);
        }
        Err(unreadable)
    }

    fn read_freed_slot(&mut self, at: usize, slot: usize, seq: u64) -> Result<Message<'_>, Unreadable> {
        // After a miss, a lookup may have returned a message that does not match.
        if self.loading.unavailable.get_mut().contains_key(&self.segments[at].block) {
            self.find_record(at, slot, seq)?;
        }
        self.tiered_message(seq)
    }

    /// Reads the [outline](Store::outline) of a message that the next step of an entry needs, and keeps it for
    /// [`Store::pinned`].
    ///
    /// Every replica must apply an entry alike, so a step is not begun until what it reads is in memory.
    pub(crate) fn pin(&mut self, seq: u64, step: Step) -> Result<(), Halt> {
        if self.damage.is_given_up(seq) || self.pins.contains_key(&seq) {
            return Ok(());
        }
        self.await_message(seq, step)?;
        if let Some(record) = self.outline(seq)?.map(record::encode) {
            self.pins.insert(seq, record);
        }
        Ok(())
    }

    /// Returns the message that an entry takes as the last one of a subject. A replay passes over lost ones.
    pub(crate) fn last_for_entry(&self, subject: &[u8]) -> Option<u64> {
        self.seqs_of(self.subject_by_name(subject)?).find(|&seq| !self.is_lost_to_replay(seq))
    }

    /// Iterates over the messages of a subject, newest first.
    pub(crate) fn seqs_of(&self, Subject { id, from, last, .. }: Subject<'_>) -> impl Iterator<Item = u64> + '_ {
        // Most callers stop at the newest, and `successors` would already have searched for the one before it.
        let mut seq = last;
        std::iter::once(last).chain(std::iter::from_fn(move || {
            seq = (seq > from).then(|| self.previous_of(id, seq))??;
            Some(seq)
        }))
    }

    /// Pins the last message of a subject, if it has any.
    pub(crate) fn pin_last(&mut self, subject: &[u8], step: Step) -> Result<(), Halt> {
        self.last_for_entry(subject).map_or(Ok(()), |seq| self.pin(seq, step))
    }

    /// Returns a message that was pinned or has just been stored. `None` means that it does not exist or is lost.
    pub(crate) fn pinned(&mut self, seq: u64) -> Option<Message<'_>> {
        (self.contains(seq) && !self.damage.is_given_up(seq)).then_some(())?;
        if self.pin(seq, Step::UNLIMITED).is_err() {
            self.has_missed_read = true;
        }
        record::read(self.pins.get(&seq)?)
    }

    /// Ends a step of an entry. Returns false if it went on without a message that it had failed to pin.
    #[inline]
    pub(crate) fn unpin(&mut self) -> bool {
        if !self.pins.is_empty() {
            self.pins.clear();
        }
        !std::mem::take(&mut self.has_missed_read)
    }

    /// Like `outline`, for a reader that applies an entry and can stop here. A message that is given up reads as absent.
    pub(crate) fn message_for_entry(&mut self, seq: u64) -> Result<Option<Message<'_>>, Unreadable> {
        match self.damage.is_given_up(seq) {
            true => Ok(None),
            false => self.outline(seq),
        }
    }
}
