//! Reads the messages of freed blocks: whole from the tier, or as much as their outline has.

use super::outline::Outline;
use crate::store::files::{BlockStorage, FileName, LoadPriority, StorageError, Unreadable};
use crate::store::record::{self, Message};
use crate::store::segment::Segment;
use crate::store::work::{Step, Unfinished, MESSAGE_WORK};
use crate::store::{Store, STEP_WORK};

/// Expiry reads the first outline, and a search by time some others.
const OUTLINES_MAX: usize = 3;
/// Decoded outlines are freed after this time without a use.
const IDLE_NS: i64 = 5_000_000_000;
/// Decoding so many messages of an outline is one unit of work.
const MESSAGES_PER_UNIT: usize = 8;
/// So is copying so many bytes.
const BYTES_PER_UNIT: u64 = 256;

/// The decoded outlines of a store.
#[derive(Debug, Default)]
pub(super) struct Outlines {
    /// The one that was used last is at the end.
    decoded: Vec<Outline>,
    idle_since_ns: Option<i64>,
    /// The sequence and the time of the stream's first message, which monitoring asks for again and again.
    first_time: Option<(u64, i64)>,
}

impl Outlines {
    fn has(&self, block: u64) -> bool {
        self.decoded.iter().any(|outline| outline.block == block)
    }

    pub(super) fn forget(&mut self, block: u64) {
        self.decoded.retain(|outline| outline.block != block);
    }

    /// Frees the outlines if they are idle. Returns when to call again.
    pub(super) fn review(&mut self, now_ns: i64) -> Option<i64> {
        let due_ns = *self.idle_since_ns.get_or_insert(now_ns) + IDLE_NS;
        if now_ns >= due_ns {
            self.decoded = Vec::new();
        }
        (!self.decoded.is_empty()).then_some(due_ns)
    }
}

/// Reading from the tier.
impl<B: BlockStorage> Store<B> {
    /// Returns whether the store has a message whose record is only in the tier.
    #[inline]
    pub(crate) fn is_freed(&self, seq: u64) -> bool {
        seq <= self.uploaded_seq() && self.locate_live(seq).is_some_and(|(at, _)| self.segments[at].is_freed())
    }

    /// Returns the sequence before which the messages from `seq` on can be read without the tier, or `None` if the first
    /// one is being fetched. If no object has it, the read says so.
    #[inline]
    pub(in crate::store) fn fetch_from(&mut self, seq: u64) -> Option<u64> {
        let Some(tier) = self.tier.as_deref_mut() else { return Some(seq + 1) };
        match tier.chunks.request(seq, &tier.catalog) {
            Some((_, end_seq)) => Some(end_seq),
            None => tier.catalog.object_of(seq).is_none().then_some(seq + 1),
        }
    }

    /// Returns whether [`Store::message`] need not wait for the tier. Otherwise the message is being fetched.
    #[inline]
    pub(crate) fn is_fetched(&mut self, seq: u64) -> bool {
        !self.is_freed(seq) || self.fetch_from(seq).is_some()
    }

    /// Like `is_fetched`, for [`Store::removed_message`].
    pub(crate) fn is_record_fetched(&mut self, seq: u64) -> bool {
        !self.locate(seq).is_some_and(|(at, _)| self.segments[at].is_freed()) || self.fetch_from(seq).is_some()
    }

    /// Returns whether the last attempt to fetch a message has failed.
    pub(in crate::store) fn has_failed_fetch(&self, seq: u64) -> bool {
        self.tier().is_some_and(|tier| tier.chunks.has_failed(seq))
    }

    /// Returns whether the last attempt to fetch a message has found its object missing or damaged.
    pub(crate) fn is_lost_in_tier(&self, seq: u64) -> bool {
        let damaged = self.tier().and_then(|tier| tier.chunks.damaged());
        damaged.is_some_and(|id| id.covers(seq)) && self.has_failed_fetch(seq)
    }

    /// Like `await_message`, for a reader of the whole message. If it fails for the tier, [`Store::take_awaited_seq`] says
    /// so, and the reader must let entries and other readers go on.
    #[inline]
    pub(crate) fn await_payload(&mut self, seq: u64, step: Step) -> Result<(), Unfinished> {
        if self.is_freed(seq) {
            return self.await_chunk(seq, step);
        }
        self.await_message(seq, step)
    }

    /// Fails while the chunk of a message is being fetched.
    pub(in crate::store) fn await_chunk(&mut self, seq: u64, step: Step) -> Result<(), Unfinished> {
        if self.fetch_from(seq).is_some() || step == Step::UNLIMITED {
            return Ok(());
        }
        if let Some(tier) = &mut self.tier {
            tier.awaited_seq = Some(seq);
        }
        Err(Unfinished)
    }

    /// Returns the message for whose chunk the last read has stopped, if it has.
    #[inline]
    pub(crate) fn take_awaited_seq(&mut self) -> Option<u64> {
        self.tier.as_mut()?.awaited_seq.take()
    }

    /// Says why a message is not available from the tier.
    pub(crate) fn describe_unfetched(&self, seq: u64) -> Unreadable {
        let reason = match self.tier().filter(|tier| tier.catalog.object_of(seq).is_some()) {
            Some(tier) => tier.chunks.error().unwrap_or("its tier has not answered yet"),
            None => "this replica knows no object that has it",
        };
        Unreadable { seq, system_error: Some(reason.into()) }
    }

    /// Reads a message from its object. The error is never that of a damaged record.
    pub(in crate::store) fn tiered_message(&mut self, seq: u64) -> Result<Message<'_>, Unreadable> {
        if self.fetch_from(seq).is_none() || !self.tier().is_some_and(|tier| tier.chunks.has_loaded(seq)) {
            return Err(self.describe_unfetched(seq));
        }
        let chunk = self.tier.as_deref_mut().and_then(|tier| tier.chunks.request(seq, &tier.catalog));
        let message = chunk.and_then(|(chunk, _)| chunk.message(seq));
        message.ok_or_else(|| Unreadable { seq, system_error: Some("its object does not have it".into()) })
    }

    /// Runs a reader that copies whole objects.
    pub(crate) fn read_in_bulk<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        if let Some(tier) = &mut self.tier {
            tier.chunks.is_reading_in_bulk = true;
        }
        let result = read(self);
        if let Some(tier) = &mut self.tier {
            tier.chunks.is_reading_in_bulk = false;
        }
        result
    }

    /// Takes the copy of a damaged message from its object. Returns false if that differs from what the index says.
    pub(crate) fn copy_from_tier(&mut self, seq: u64) -> Result<bool, Unreadable> {
        let copy = record::encode(self.tiered_message(seq)?);
        self.add_work(MESSAGE_WORK / 4 + copy.len() as u64 / BYTES_PER_UNIT);
        let is_accepted = record::read(&copy).is_some_and(|message| self.accept_copy(message).is_ok());
        Ok(is_accepted && self.copies.contains_key(&seq))
    }

    /// Takes copies of damaged messages from their objects, as far as those are in memory, and has the next one fetched.
    pub(crate) fn copy_damaged_from_tier(&mut self) {
        let step = self.begin_step(STEP_WORK);
        let mut from = 0;
        while let Some(seq) = self.damage.corrupt.next_from(from).filter(|&seq| seq <= self.uploaded_seq()) {
            if self.copy_from_tier(seq).is_err() || self.has_done(step) {
                return;
            }
            from = seq + 1;
        }
    }
}

/// Reading outlines.
impl<B: BlockStorage> Store<B> {
    /// Like [`Store::message`], but never needs the tier. Of a freed message, it returns no payload and only those headers
    /// that entries read.
    #[inline]
    pub(crate) fn outline(&mut self, seq: u64) -> Result<Option<Message<'_>>, Unreadable> {
        match self.locate_live(seq) {
            Some((at, _)) if self.segments[at].is_freed() => self.read_outlined(at, seq),
            Some((at, slot)) => self.read_slot(at, slot, seq).map(Some),
            None => Ok(None),
        }
    }

    fn read_outlined(&mut self, at: usize, seq: u64) -> Result<Option<Message<'_>>, Unreadable> {
        match self.load_outline(at, seq) {
            Ok(()) => self.damage.forget(seq),
            Err(StorageError::Unavailable(error)) => {
                let unreadable = Unreadable { seq, system_error: Some(error) };
                self.damage.on_read_failed(&unreadable, self.segments[at].block);
                return Err(unreadable);
            }
            Err(_) => {
                self.on_outline_damaged(at);
                return self.message(seq);
            }
        }
        let outline = self.tier().and_then(|tier| tier.outlines.decoded.last());
        let (message, headers) =
            outline.and_then(|outline| outline.message(seq)).ok_or(Unreadable { seq, system_error: None })?;
        let subject = self.subjects.get(message.subject).map_or(&[][..], |subject| subject.name());
        Ok(Some(Message { seq, time_ns: message.time_ns, subject, headers, payload: &[] }))
    }

    /// Makes the outline of a freed block the last of the decoded ones. It must have the message `seq`.
    fn load_outline(&mut self, at: usize, seq: u64) -> Result<(), StorageError> {
        let Segment { block, outline_bytes, .. } = self.segments[at];
        let tier = self.tier.as_deref_mut().ok_or(StorageError::Missing)?;
        let decoded = &mut tier.outlines.decoded;
        match decoded.iter().position(|outline| outline.block == block) {
            Some(position) => decoded[position..].rotate_left(1),
            None => {
                let outline = Outline::read(&self.blocks, block, outline_bytes.into())?;
                self.work.add((outline.len() / MESSAGES_PER_UNIT) as u64);
                if decoded.len() >= OUTLINES_MAX {
                    decoded.remove(0);
                }
                decoded.push(outline);
                tier.has_news = true;
            }
        }
        tier.outlines.idle_since_ns = None;
        let (message, _) = decoded.last().and_then(|outline| outline.message(seq)).ok_or(StorageError::Missing)?;
        if seq == self.totals.first_seq {
            tier.outlines.first_time = Some((seq, message.time_ns));
        }
        Ok(())
    }

    /// Returns the time of a message if it is freed, and was the first one when its outline was last read.
    #[inline]
    pub(in crate::store) fn known_time_of(&self, seq: u64) -> Option<i64> {
        let (known_seq, time_ns) = self.tier()?.outlines.first_time?;
        (known_seq == seq && self.contains(seq)).then_some(time_ns)
    }

    /// Fails while the outline of a freed block is being loaded for the message `seq`.
    pub(in crate::store) fn await_outline(&self, segment: &Segment, seq: u64) -> Result<(), Unfinished> {
        if self.known_time_of(seq).is_some() || self.tier().is_some_and(|tier| tier.outlines.has(segment.block)) {
            return Ok(());
        }
        let range = 0..u64::from(segment.outline_bytes);
        self.pause_unless(self.blocks.prefetch(FileName::Outline(segment.block), range, LoadPriority::High))
    }
}
