//! The messages of a stream: blocks, and where each message is.
//!
//! Messages stand in blocks in the order of their sequences. In memory are twelve bytes per message ([`segment`]) and each
//! subject once ([`subjects`]): what that costs does not depend on the size of messages. Blocks are written lazily; what counts
//! after a restart is the last checkpoint ([`state`]), and the log from there on.
//!
//! Invariants: a block is never written again after a restart, so what a checkpoint refers to stays as it is, but for erased
//! messages. A file goes only once no checkpoint refers to it.

mod compact;
mod export;
mod files;
mod filter;
mod lookup;
mod packed;
mod pages;
mod record;
mod segment;
mod state;
mod subjects;
mod tail;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};

pub use export::{import, Export};
pub use files::{Blocks, MemoryBlocks, Name, StorageFault};
pub use filter::Filter;
pub use record::Message;
pub use state::{check_versions, Opened};
pub use subjects::{Subject, SubjectId};

use pages::Pages;
use segment::{Segment, SLOTS_MAX};
use subjects::{Subjects, NONE};
use tail::Tail;

/// Empty slots that are kept rather than starting a new block.
const GAP_MAX: u64 = 64;
/// What the API counts for a message in memory, beside its parts.
const MEMORY_OVERHEAD: usize = 16;

/// How a store is laid out.
#[derive(Debug, Clone, Copy)]
pub struct Layout {
    /// Messages are counted as the API counts them in memory.
    pub in_memory: bool,
    /// A block of this size is full.
    pub block_bytes: u32,
    /// For hashing.
    pub seed: u64,
}

impl Default for Layout {
    fn default() -> Self {
        Self { in_memory: false, block_bytes: 8 << 20, seed: 0 }
    }
}

/// What there is, as stream info tells it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// How many messages.
    pub messages: u64,
    /// How many bytes they are counted for.
    pub bytes: u64,
    /// The first sequence, or the next one when there is no message.
    pub first_seq: u64,
    /// The last sequence that was given.
    pub last_seq: u64,
    /// When that was.
    pub last_time_ns: i64,
}

/// The messages of a stream.
#[derive(Debug)]
pub struct Store<B: Blocks> {
    blocks: B,
    layout: Layout,
    totals: Totals,
    segments: VecDeque<Segment>,
    subjects: Subjects,
    /// Belongs to the last segment while `writes`.
    tail: Tail,
    writes: bool,
    /// Ends of earlier blocks that could not be written yet.
    waiting: Vec<Tail>,
    pages: Pages,
    next_block: u64,
    /// Full blocks are to be compressed.
    packs: bool,
    /// Those that are.
    packed: BTreeSet<u64>,
    /// Files that are not needed any more, and the checkpoint after which that was so.
    departed: Vec<(Name, u64)>,
    /// Blocks written since they were last synced, and those of them whose last sync failed.
    dirty: Vec<u64>,
    doubtful: Vec<u64>,
    checkpoints: u64,
    /// How many exports are on their way: files stay as long.
    exports: u32,
    trouble: Option<StorageFault>,
    /// Messages that could not be read.
    lost: Vec<u64>,
    /// Why the last failed read failed, unless that was damage.
    unavailable: Option<StorageFault>,
}

impl<B: Blocks> Store<B> {
    fn empty(blocks: B, layout: Layout) -> Self {
        Self {
            blocks,
            layout,
            totals: Totals { first_seq: 1, last_time_ns: i64::MIN, ..Totals::default() },
            segments: VecDeque::new(),
            subjects: Subjects::new(layout.seed),
            tail: Tail::default(),
            writes: false,
            waiting: Vec::new(),
            pages: Pages::default(),
            next_block: 0,
            packs: false,
            packed: BTreeSet::new(),
            departed: Vec::new(),
            dirty: Vec::new(),
            doubtful: Vec::new(),
            checkpoints: 0,
            exports: 0,
            trouble: None,
            lost: Vec::new(),
            unavailable: None,
        }
    }

    /// What there is.
    #[inline]
    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// How many subjects have messages.
    pub fn subjects_len(&self) -> usize {
        self.subjects.len()
    }

    /// All subjects with messages, in no order.
    pub fn subjects(&self) -> impl Iterator<Item = &Subject> {
        self.subjects.iter().map(|(_, subject)| subject)
    }

    /// A subject by its number: also one whose last message was just removed.
    #[inline]
    pub fn subject(&self, id: SubjectId) -> Option<&Subject> {
        self.subjects.get(id)
    }

    /// A subject that has messages.
    #[inline]
    pub fn subject_named(&self, name: &[u8]) -> Option<&Subject> {
        self.subjects.find(name).and_then(|id| self.subjects.get(id))
    }

    /// Why blocks cannot be written at the moment.
    pub fn trouble(&self) -> Option<&StorageFault> {
        self.trouble.as_ref()
    }

    /// Tries again to write what could not be written. True when checkpoints would make room: files wait for them to go.
    pub fn try_again(&mut self) -> bool {
        if self.trouble.is_some() {
            self.write_out();
        }
        !self.departed.is_empty()
    }

    /// Why a read since the last call gave None for a message that may be intact.
    pub fn take_unavailable(&mut self) -> Option<StorageFault> {
        self.unavailable.take()
    }

    /// About how many bytes two checkpoints would free.
    pub fn garbage_bytes(&self) -> u64 {
        self.departed.len() as u64 * u64::from(self.layout.block_bytes) / 2
    }

    /// Messages that were found damaged.
    pub fn lost(&self) -> &[u64] {
        &self.lost
    }

    /// How many bytes a message would be counted for.
    #[inline]
    pub fn bytes_of(&self, subject: usize, headers: usize, payload: usize) -> u64 {
        let length = match self.layout.in_memory {
            true => subject + headers + payload + MEMORY_OVERHEAD,
            false => record::length_of(subject, headers, payload),
        };
        length as u64
    }

    /// Stores a message under the next sequence.
    pub fn append(&mut self, time_ns: i64, subject: &[u8], headers: &[u8], payload: &[u8]) -> u64 {
        let seq = self.totals.last_seq + 1;
        let length = record::length_of(subject.len(), headers.len(), payload.len()) as u32;
        self.make_room(seq, time_ns, length);
        let id = self.subjects.place(subject);
        if let Some(segment) = self.segments.back_mut() {
            segment.push(id, length);
        }
        self.tail.push(Message { seq, time_ns, subject, headers, payload });
        let previous = self.subjects.get_mut(id).and_then(|subject| {
            subject.count += 1;
            if subject.count == 1 {
                subject.first = seq;
            }
            Some(std::mem::replace(&mut subject.last, seq)).filter(|_| subject.count > 1)
        });
        if let Some((segment, slot)) = previous.and_then(|previous| self.locate(previous)) {
            if let Some(segment) = self.segments.get_mut(segment) {
                segment.link(slot, seq);
            }
        }
        if self.totals.messages == 0 {
            self.totals.first_seq = seq;
        }
        self.totals.messages += 1;
        self.totals.bytes += self.bytes_of(subject.len(), headers.len(), payload.len());
        self.totals.last_seq = seq;
        self.totals.last_time_ns = time_ns;
        if self.tail.is_heavy() {
            if self.tail.written_to() == 0 {
                self.blocks.foresee(Name::Block(self.tail.block), self.layout.block_bytes as usize);
            }
            self.write_out();
        }
        seq
    }

    /// Sees to it that the last segment takes a record of `length` at `seq`.
    #[inline]
    fn make_room(&mut self, seq: u64, time_ns: i64, length: u32) {
        let fits = self.writes
            && self.segments.back().is_some_and(|segment| {
                segment.slots() < SLOTS_MAX
                    && (segment.slots() == 0 || segment.end.saturating_add(length) <= self.layout.block_bytes)
                    && seq - segment.after() <= GAP_MAX
            });
        if !fits {
            self.seal();
            self.segments.push_back(Segment::new(self.next_block, seq, time_ns));
            self.tail = Tail::open(self.next_block);
            self.next_block += 1;
            self.writes = true;
        }
        if let Some(segment) = self.segments.back_mut() {
            while segment.after() < seq {
                segment.push(NONE, 0);
            }
        }
    }

    /// Ends the block that is written.
    fn seal(&mut self) {
        if !self.writes {
            return;
        }
        self.write_out();
        self.writes = false;
        let tail = std::mem::take(&mut self.tail);
        if self.trouble.is_some() {
            self.waiting.push(tail);
        }
        if let Some(segment) = self.segments.back_mut() {
            segment.shrink();
        }
        self.tidy(self.segments.len().saturating_sub(1));
    }

    /// Writes what has gathered to its blocks.
    fn write_out(&mut self) {
        self.trouble = None;
        while let Some(mut tail) = self.waiting.pop() {
            if let Err(fault) = tail.write(&mut self.blocks) {
                self.waiting.push(tail);
                self.trouble = Some(fault);
                return;
            }
        }
        if !self.writes {
            return;
        }
        if self.dirty.last() != Some(&self.tail.block) {
            self.dirty.push(self.tail.block);
        }
        self.trouble = self.tail.write(&mut self.blocks).err();
    }

    /// Gives sequences up to `last_seq` away without messages.
    pub fn skip_to(&mut self, last_seq: u64) {
        self.totals.last_seq = self.totals.last_seq.max(last_seq);
        if self.totals.messages == 0 {
            self.totals.first_seq = self.totals.last_seq + 1;
        }
    }

    /// Gives the next sequence to a message that is not kept.
    pub fn pass_over(&mut self, time_ns: i64) -> u64 {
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
            _ => self.segments.partition_point(|segment| segment.first <= seq).checked_sub(1)?,
        };
        self.segments.get(at)?.slot(seq).map(|slot| (at, slot))
    }

    /// The subject of a message; None when there is no such message.
    #[inline]
    pub fn subject_of(&self, seq: u64) -> Option<SubjectId> {
        let (segment, slot) = self.locate(seq)?;
        self.segments.get(segment).map(|segment| segment.subject(slot)).filter(|&id| id != NONE)
    }

    /// Reads a message; None when there is none, or when it is damaged: then [`Store::lost`] has it. See also
    /// [`Store::take_unavailable`].
    #[inline]
    pub fn message(&mut self, seq: u64) -> Option<Message<'_>> {
        let (at, slot) = self.locate(seq)?;
        let segment = self.segments.get(at).filter(|segment| segment.subject(slot) != NONE)?;
        let (offset, length) = segment.place(slot);
        let (block, end) = (segment.block, segment.end);
        if let Some(record) = self.tail.get(block, u64::from(offset), length as usize) {
            return record::read(record);
        }
        if !self.waiting.is_empty() {
            let tails = self.waiting.iter();
            if let Some(record) = tails.filter_map(|tail| tail.get(block, u64::from(offset), length as usize)).next() {
                return record::read(record);
            }
        }
        let name = Name::Block(block);
        if self.blocks.resident(name).is_some() {
            let file = self.blocks.resident(name)?;
            return record::read(file.get(offset as usize..(offset + length) as usize)?);
        }
        // What is not in the file yet cannot be read with it.
        let unwritten = self.waiting.iter().chain(self.writes.then_some(&self.tail)).find(|tail| tail.block == block);
        let end = unwritten.map_or(u64::from(end), Tail::written_to);
        let packed = self.packed.contains(&block);
        let bytes = self.pages.get(&self.blocks, (block, end, packed), u64::from(offset) - 4, length as usize + 4);
        if let Err(fault @ StorageFault::Unavailable(_)) = bytes {
            self.unavailable = Some(fault);
            return None;
        }
        let message = bytes.ok().and_then(|bytes| record::verify(bytes, block)).filter(|message| message.seq == seq);
        if message.is_none() && !self.lost.contains(&seq) {
            self.lost.push(seq);
        }
        message
    }

    /// Removes a message; gives its subject, whose name can still be looked up.
    pub fn remove(&mut self, seq: u64) -> Option<SubjectId> {
        let (at, slot) = self.locate(seq)?;
        let id = self.segments.get(at).map(|segment| segment.subject(slot)).filter(|&id| id != NONE)?;
        self.totals.bytes = self.totals.bytes.saturating_sub(self.counted(at, slot));
        self.totals.messages -= 1;
        if let Some(segment) = self.segments.get_mut(at) {
            segment.remove(slot);
        }
        self.leave_subject(id, seq);
        if self.totals.first_seq == seq {
            self.totals.first_seq = self.next_from(seq + 1).unwrap_or(self.totals.last_seq + 1);
        }
        self.tidy(at);
        Some(id)
    }

    /// How many bytes the message of a slot is counted for.
    fn counted(&self, at: usize, slot: usize) -> u64 {
        let Some(segment) = self.segments.get(at) else { return 0 };
        let (offset, length) = segment.place(slot);
        if !self.layout.in_memory {
            return u64::from(length);
        }
        let name = Name::Block(segment.block);
        let file = || self.blocks.resident(name).and_then(|file| file.get(offset as usize..(offset + length) as usize));
        let record = self.tail.get(segment.block, u64::from(offset), length as usize).or_else(file);
        let message = record.and_then(record::read);
        message.map_or(0, |message| {
            (message.subject.len() + message.headers.len() + message.payload.len() + MEMORY_OVERHEAD) as u64
        })
    }

    /// Takes a message, whose slot is empty already, out of its subject.
    fn leave_subject(&mut self, id: SubjectId, seq: u64) {
        let Some(subject) = self.subjects.get_mut(id) else { return };
        subject.count -= 1;
        if subject.count == 0 {
            self.subjects.part(id);
        } else if subject.first == seq {
            let first = self.next_of(id, seq);
            if let (Some(subject), Some(first)) = (self.subjects.get_mut(id), first) {
                subject.first = first;
            }
        } else if subject.last == seq {
            let last = self.previous_of(id, seq);
            if let (Some(subject), Some(last)) = (self.subjects.get_mut(id), last) {
                subject.last = last;
            }
        }
    }

    /// Lets go of a segment without messages, and of the empty slots of one with few; never of the one that is written.
    #[inline]
    fn tidy(&mut self, at: usize) {
        let written = self.writes && at + 1 == self.segments.len();
        let Some(segment) = self.segments.get_mut(at).filter(|_| !written) else { return };
        if segment.live == 0 {
            if let Some(segment) = self.segments.remove(at) {
                self.depart(&segment);
            }
        } else if segment.thin_out() {
            self.departed.push((Name::Index(segment.block), self.checkpoints));
        }
    }

    /// The files of a segment are not needed once there are two checkpoints without it.
    fn depart(&mut self, segment: &Segment) {
        self.waiting.retain(|tail| tail.block != segment.block);
        self.pages.forget(segment.block);
        if self.layout.in_memory && self.exports == 0 {
            let _ = self.blocks.remove(Name::Block(segment.block)); // nobody refers to memory after a restart
            return;
        }
        let name = if self.packed.contains(&segment.block) { Name::Packed } else { Name::Block };
        self.departed.push((name(segment.block), self.checkpoints));
        if segment.indexed {
            self.departed.push((Name::Index(segment.block), self.checkpoints));
        }
    }

    /// Overwrites what a message said, then removes it.
    pub fn erase(&mut self, seq: u64) -> Option<SubjectId> {
        let (at, slot) = self.locate(seq)?;
        let segment = self.segments.get(at).filter(|segment| segment.subject(slot) != NONE)?;
        let ((offset, length), block, end) = (segment.place(slot), segment.block, segment.end);
        if self.writes && self.tail.block == block {
            self.tail.erase(u64::from(offset), length);
        }
        self.waiting
            .iter_mut()
            .filter(|tail| tail.block == block)
            .for_each(|tail| tail.erase(u64::from(offset), length));
        let content = record::content(length);
        let start = u64::from(offset) + content.start as u64;
        if self.packed.contains(&block) {
            let content = start as usize..start as usize + content.len();
            if let Err(fault) = self.erase_packed((block, end), content) {
                self.trouble = Some(fault);
            }
        } else if !self.tail_holds_unwritten(block, start) {
            if let Err(fault) = self.blocks.erase(Name::Block(block), start, content.len()) {
                self.trouble = Some(fault);
            }
            if !self.dirty.contains(&block) {
                self.dirty.push(block);
            }
        }
        self.pages.forget(block);
        self.remove(seq)
    }

    fn tail_holds_unwritten(&self, block: u64, offset: u64) -> bool {
        self.writes && self.tail.block == block && offset >= self.tail.written_to()
    }

    /// Removes everything. Sequences go on.
    pub fn clear(&mut self) -> u64 {
        let purged = self.totals.messages;
        self.writes = false;
        self.tail = Tail::default();
        self.waiting.clear();
        for segment in std::mem::take(&mut self.segments) {
            self.depart(&segment);
        }
        self.subjects.clear();
        self.totals = Totals { messages: 0, bytes: 0, first_seq: self.totals.last_seq + 1, ..self.totals };
        purged
    }

    /// Gives back memory that only readers need.
    pub fn rest(&mut self) {
        self.pages.clear();
    }

    /// The files, when the stream is gone.
    pub fn into_blocks(self) -> B {
        self.blocks
    }
}
