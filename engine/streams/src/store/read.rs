//! Reads messages, and tells one that does not exist from one that cannot be read.

use std::fmt;

use super::files::{BlockStorage, FileName, StorageError};
use super::record::{self, Message};
use super::subjects::NONE;
use super::tail::Tail;
use super::Store;

/// A message exists but cannot be read now. The store has noted it for repair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unreadable {
    /// The message's sequence.
    pub seq: u64,
    /// The operating system's error, after which the message may be intact. `None` if the record is damaged.
    pub system_error: Option<String>,
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.system_error {
            Some(error) => write!(f, "message {} cannot be read: {error}", self.seq),
            None => write!(f, "message {} is damaged and awaits repair", self.seq),
        }
    }
}

impl std::error::Error for Unreadable {}

impl<B: BlockStorage> Store<B> {
    /// Reads a message. `Ok(None)` means that the stream does not have it.
    #[inline]
    pub fn message(&mut self, seq: u64) -> Result<Option<Message<'_>>, Unreadable> {
        match self.locate(seq).filter(|&(at, slot)| self.segments[at].subject(slot) != NONE) {
            Some((at, slot)) => self.read_slot(at, slot, seq).map(Some),
            None => Ok(None),
        }
    }

    /// Reads a removed message whose record is still in its block, for a replica that has not removed it yet.
    pub(crate) fn removed_message(&mut self, seq: u64) -> Option<Message<'_>> {
        let (at, slot) = self.locate(seq)?;
        self.read_slot(at, slot, seq).ok()
    }

    #[inline]
    fn read_slot(&mut self, at: usize, slot: usize, seq: u64) -> Result<Message<'_>, Unreadable> {
        let segment = &self.segments[at];
        let ((offset, length), block) = (segment.extent(slot), segment.block);
        let (start, length) = (u64::from(offset), length as usize);
        let mut tails = std::iter::once(&self.tail).chain(&self.unwritten_tails);
        let in_memory = tails
            .find_map(|tail| tail.get(block, start, length))
            .or_else(|| self.copies.get(&seq).map(Vec::as_slice))
            .or_else(|| self.blocks.resident(FileName::Block(block))?.get(offset as usize..)?.get(..length));
        if let Some(message) = in_memory.and_then(record::read).filter(|message| message.seq == seq) {
            return Ok(message);
        }
        // Do not read ahead past the flushed part of the block.
        let mut unwritten = self.unwritten_tails.iter().chain(self.has_active_block.then_some(&self.tail));
        let end = unwritten.find(|tail| tail.block == block).map_or(u64::from(segment.end), Tail::written_to);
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
        if segment.subject(slot) != NONE {
            self.damage.on_read_failed(&unreadable, block);
        }
        Err(unreadable)
    }

    /// Reads a message that the next step of an entry needs, and keeps it for [`Store::pinned`].
    ///
    /// Every replica must apply an entry alike, so a step is not begun until what it reads is in memory.
    pub(crate) fn pin(&mut self, seq: u64) -> Result<(), Unreadable> {
        if self.damage.is_given_up(seq) || self.pins.contains_key(&seq) {
            return Ok(());
        }
        if let Some(record) = self.message(seq)?.map(record::encode) {
            self.pins.insert(seq, record);
        }
        Ok(())
    }

    /// Pins the last message of a subject, if it has any.
    pub(crate) fn pin_last(&mut self, subject: &[u8]) -> Result<(), Unreadable> {
        self.subject_by_name(subject).map(|subject| subject.last).map_or(Ok(()), |seq| self.pin(seq))
    }

    /// Returns a message that was pinned or has just been stored. `None` means that it does not exist or is lost.
    pub(crate) fn pinned(&mut self, seq: u64) -> Option<Message<'_>> {
        self.subject_of(seq).filter(|_| !self.damage.is_given_up(seq))?;
        if self.pin(seq).is_err() {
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

    /// Like `message`, for a reader that applies an entry and can stop here. A message that is given up reads as absent.
    pub(crate) fn message_for_entry(&mut self, seq: u64) -> Result<Option<Message<'_>>, Unreadable> {
        match self.damage.is_given_up(seq) {
            true => Ok(None),
            false => self.message(seq),
        }
    }

    /// Reads about `bytes_max` of messages from `from` on, passes them to `visit` and notes the unreadable ones.
    pub(crate) fn scan(&mut self, from: u64, bytes_max: usize, mut visit: impl FnMut(Message<'_>)) -> Scanned {
        /// Added to each message's size, which bounds the number of messages in a range.
        const MESSAGE_OVERHEAD: usize = 128;
        if from == 0 {
            self.check_files();
        }
        self.drop_caches();
        let (mut bytes, mut next, mut is_complete) = (0, self.next_from(from), true);
        while let Some(seq) = next.filter(|_| bytes < bytes_max) {
            bytes += MESSAGE_OVERHEAD;
            match self.message(seq) {
                Ok(Some(message)) => {
                    bytes += message.subject.len() + message.headers.len() + message.payload.len();
                    visit(message);
                }
                Ok(None) => {}
                Err(_) => is_complete = false,
            }
            next = self.next_from(seq + 1);
        }
        self.drop_caches();
        if let Some(seq) = next {
            // The next call then does not wait for the disk.
            self.load_from(seq, bytes_max as u32);
        }
        Scanned { next, is_complete }
    }
}

/// The result of [`Store::scan`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scanned {
    /// The first message after the range.
    pub(crate) next: Option<u64>,
    /// Every message in the range was readable.
    pub(crate) is_complete: bool,
}
