//! The blocks in which a mirror collects the next copy of its bucket. See `docs/design/copies.md#rebuilding`.
//!
//! They have the format of any block but no index, so no reader finds their messages. Checkpoints and snapshots include
//! them. At the swap, the messages are appended to the emptied store, which takes each file over as it does that of a
//! [planned block](super::planned).

use std::collections::{BTreeMap, VecDeque};

use super::damage::BlockImage;
use super::files::{BlockStorage, FileName, LoadPriority, StorageError, Unreadable};
use super::record::{self, Message, BLOCK_HEADER_BYTES};
use super::segment::{Segment, SLOTS_MAX};
use super::tail::{Tail, WRITE_BYTES};
use super::work::{Halt, Step};
use super::{SeqSet, Store, GAP_MAX};
use crate::encoding::binary::{Reader, Writer};

/// The first byte of the section in a checkpoint. The other sections have 1 to 4.
const SECTION: u8 = 5;
/// Reading and verifying so many bytes is one unit of work.
const BYTES_PER_UNIT: u64 = 128;

#[derive(Debug)]
struct Block {
    number: u64,
    first_seq: u64,
    end: u32,
    /// The bytes before `end` that are not in the file yet.
    unwritten: Vec<u8>,
}

impl Block {
    fn written(&self) -> usize {
        self.end as usize - self.unwritten.len()
    }
}

/// What the swap has found in the first block that is left. Not replicated.
#[derive(Debug, Default, Clone, Copy)]
enum Condition {
    #[default]
    Unread,
    /// The swap waits for a repair, because it would end otherwise than on the other replicas.
    Damaged,
    /// No replica can read its next copy, so the swap ends before this block.
    GivenUp,
}

/// The messages that will replace those of the store.
#[derive(Debug, Default)]
pub(crate) struct NextCopy {
    /// Their numbers ascend.
    blocks: VecDeque<Block>,
    /// The chain value of the last block, while that takes records. After a restart it takes none.
    chain: Option<u32>,
    condition: Condition,
    last_seq: u64,
    /// The size that the API would report for the messages.
    pub(crate) bytes: u64,
    pub(crate) messages: u64,
    /// The sequences at which the origin has no message any more.
    pub(crate) removed: SeqSet,
}

impl NextCopy {
    /// Follows the rules for the active block, so that the records of a file can have one index.
    fn last_block_takes(&self, seq: u64, length: u32, block_bytes: u32) -> bool {
        let Some(last) = self.blocks.back().filter(|_| self.chain.is_some()) else { return false };
        seq - last.first_seq < SLOTS_MAX as u64
            && seq - self.last_seq <= GAP_MAX
            && last.end.saturating_add(length) <= block_bytes
    }

    fn find(&self, number: u64) -> Option<&Block> {
        let at = self.blocks.binary_search_by_key(&number, |block| block.number).ok()?;
        self.blocks.get(at)
    }

    /// Appends what is equal on all replicas.
    pub(crate) fn save_replicated(&self, out: &mut Vec<u8>) {
        for number in [self.last_seq, self.bytes, self.messages] {
            Writer(out).u64(number);
        }
        self.removed.write(out);
    }
}

/// The verified records of one block, which are being appended.
#[derive(Debug)]
pub(crate) struct CollectedRecords {
    block: u64,
    /// How many of the bytes are in the file.
    written: u64,
    bytes: Vec<u8>,
    at: usize,
}

impl CollectedRecords {
    /// Returns the next message, or `None` after the last one.
    pub(crate) fn take_message(&mut self) -> Option<Message<'_>> {
        let rest = self.bytes.get(self.at..)?;
        let record = rest.get(..record::length(rest))?;
        self.at += record.len();
        record::read(record)
    }
}

/// The result of opening a block of the next copy.
#[derive(Debug)]
pub(crate) enum Collected {
    Records(CollectedRecords),
    /// The block is damaged, and no replica can do better.
    GivenUp,
    /// No block is left.
    End,
}

/// Returns the sequence and the timestamp of a block's first message, unless any of its records is damaged.
fn verify_block(bytes: &[u8], block: u64) -> Option<(u64, i64)> {
    let mut at = BLOCK_HEADER_BYTES;
    let mut first = None;
    while at < bytes.len() {
        let length = record::length(&bytes[at..]);
        // The chain value before a record is needed to verify it.
        let message = record::verify(bytes.get(at - 4..at + length)?, block)?;
        first.get_or_insert((message.seq, message.time_ns));
        at += length;
    }
    first
}

impl<B: BlockStorage> Store<B> {
    #[inline]
    pub(crate) fn next_copy(&self) -> Option<&NextCopy> {
        self.next_copy.as_deref()
    }

    /// Returns whether the store belongs to a mirror that still has its old copy, and collects the next one.
    pub fn has_next_copy(&self) -> bool {
        self.next_copy.is_some()
    }

    /// Returns the size that the API would report for the messages of the next copy.
    #[inline]
    pub(crate) fn next_copy_bytes(&self) -> u64 {
        self.next_copy().map_or(0, |copy| copy.bytes)
    }

    /// Begins an empty next copy, in place of any earlier one.
    pub(crate) fn begin_next_copy(&mut self) {
        self.drop_next_copy();
        self.next_copy = Some(Box::default());
    }

    /// Drops what is left of the next copy.
    pub(crate) fn drop_next_copy(&mut self) {
        let Some(copy) = self.next_copy.take() else { return };
        for block in copy.blocks {
            self.retire_collected(block.number);
        }
    }

    /// Has the file of a block without an index deleted, once no checkpoint or snapshot refers to it.
    fn retire_collected(&mut self, block: u64) {
        self.stale_records.remove(&block);
        self.damage.broken.remove(&block);
        let name = self.file_of(block);
        if !self.is_unreferenced(name, self.checkpoints) || self.blocks.remove(name).is_err() {
            self.obsolete.push((name, self.checkpoints));
        }
    }

    /// Adds a message to the next copy, unless that is past its sequence.
    pub(crate) fn collect(&mut self, message: Message<'_>) {
        let Message { seq, subject, headers, payload, .. } = message;
        let size = self.message_size(subject.len(), headers.len(), payload.len());
        let length = record::encoded_length(subject.len(), headers.len(), payload.len()) as u32;
        let Some(copy) = self.next_copy.as_mut().filter(|copy| seq > copy.last_seq) else { return };
        let begins_block = !copy.last_block_takes(seq, length, self.options.block_bytes);
        if begins_block {
            let (header, chain) = record::block_header(self.next_block);
            let end = BLOCK_HEADER_BYTES as u32;
            copy.blocks.push_back(Block { number: self.next_block, first_seq: seq, end, unwritten: header.to_vec() });
            copy.chain = Some(chain);
            self.next_block += 1;
        }
        let (Some(block), Some(chain)) = (copy.blocks.back_mut(), copy.chain.as_mut()) else { return };
        record::push(&mut block.unwritten, block.number, chain, message);
        block.end += length;
        copy.last_seq = seq;
        copy.bytes += size;
        copy.messages += 1;
        if begins_block || block.unwritten.len() >= WRITE_BYTES {
            self.flush();
        }
    }

    /// Notes that the origin has removed these messages of the next copy.
    pub(crate) fn remove_collected(&mut self, seqs: &SeqSet) {
        if let Some(copy) = &mut self.next_copy {
            copy.removed.add_all(seqs);
        }
    }

    /// Writes the buffered records of the next copy to their files.
    pub(super) fn write_collected(&mut self) -> Result<(), StorageError> {
        let Some(copy) = &mut self.next_copy else { return Ok(()) };
        // Blocks are written in order, so those with buffered records are the last ones.
        let last_complete = copy.blocks.iter().rposition(|block| block.unwritten.is_empty());
        for block in copy.blocks.range_mut(last_complete.map_or(0, |at| at + 1)..) {
            self.blocks.write(FileName::Block(block.number), block.written() as u64, &block.unwritten)?;
            block.unwritten = Vec::new();
            if self.dirty.last() != Some(&block.number) {
                self.dirty.push(block.number);
            }
        }
        Ok(())
    }

    /// Returns whether a block belongs to the next copy.
    pub(super) fn is_collected(&self, block: u64) -> bool {
        self.next_copy().is_some_and(|copy| copy.find(block).is_some())
    }

    /// Iterates over the numbers and the lengths of the next copy's blocks.
    pub(super) fn collected_blocks(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.next_copy.iter().flat_map(|copy| &copy.blocks).map(|block| (block.number, u64::from(block.end)))
    }

    fn read_collected(&self, block: &Block) -> Result<Vec<u8>, StorageError> {
        let mut bytes = Vec::new();
        if block.written() > 0 {
            let file = (block.number, self.compressed.contains(&block.number));
            bytes = BlockImage::read_without_faults(&self.blocks, file, 0..block.written())?;
        }
        bytes.extend_from_slice(&block.unwritten);
        Ok(bytes)
    }

    /// Reads a block of the next copy and writes it back. The swap finds the records that were lost.
    pub(super) fn rewrite_collected(&mut self, number: u64) -> Result<(), StorageError> {
        let Some(block) = self.next_copy().and_then(|copy| copy.find(number)) else { return Ok(()) };
        let bytes = self.read_collected(block)?;
        self.blocks.write(FileName::Block(number), 0, &bytes)
    }

    /// Returns whether the swap has stopped at a damaged block.
    pub(crate) fn has_damaged_next_copy(&self) -> bool {
        self.next_copy().is_some_and(|copy| matches!(copy.condition, Condition::Damaged))
    }

    /// Lets the swap end before the damaged block at which it has stopped.
    pub(crate) fn give_up_next_copy(&mut self) {
        if let Some(copy) = &mut self.next_copy {
            copy.condition = Condition::GivenUp;
        }
    }

    fn describe_damaged_block(&self, block: u64) -> String {
        format!("{} of the mirror's new copy is damaged", self.file_of(block))
    }

    /// Returns the cause of the stall at a damaged block. No copy of a single message can end that stall.
    fn halt_at(&self, block: u64, first_seq: u64) -> Halt {
        Unreadable { seq: first_seq, system_error: Some(self.describe_damaged_block(block)) }.into()
    }

    /// Takes the first block from the next copy. As far as the following appends are its records, they write nothing.
    /// Pass the records to `close_collected` afterwards. After an error, another call continues.
    pub(crate) fn open_collected(&mut self, step: Step) -> Result<Collected, Halt> {
        let Some(copy) = self.next_copy() else { return Ok(Collected::End) };
        let Some(first) = copy.blocks.front() else { return Ok(Collected::End) };
        let block = first.number;
        match copy.condition {
            Condition::Unread => {}
            Condition::Damaged => return Err(self.halt_at(block, first.first_seq)),
            Condition::GivenUp => return Ok(Collected::GivenUp),
        }
        let written = first.written() as u64;
        if step != Step::UNLIMITED && written > 0 {
            self.pause_unless(self.prefetch_block((block, written), 0..written, LoadPriority::High))?;
        }
        let read = self.read_collected(first);
        let bytes = read.map_err(|error| Unreadable { seq: first.first_seq, system_error: Some(error.to_string()) })?;
        self.add_work(bytes.len() as u64 / BYTES_PER_UNIT);
        let Some((first_seq, time_ns)) = verify_block(&bytes, block) else {
            let halt = self.halt_at(block, first.first_seq);
            self.report(self.describe_damaged_block(block));
            if let Some(copy) = &mut self.next_copy {
                copy.condition = Condition::Damaged;
            }
            return Err(halt);
        };
        if let Some(copy) = &mut self.next_copy {
            copy.blocks.pop_front();
        }
        // A replay from the older checkpoint can find a block that was compressed after the swap.
        if self.compressed.contains(&block) {
            self.retire_collected(block);
        } else {
            self.seal();
            self.skip_to(first_seq - 1);
            self.push_segment(Segment::new(block, first_seq, time_ns));
            self.tail = Tail::collected(block, bytes.clone(), written as usize);
            self.has_active_block = true;
        }
        Ok(Collected::Records(CollectedRecords { block, written, bytes, at: BLOCK_HEADER_BYTES }))
    }

    /// Ends the appends of a block's records.
    pub(crate) fn close_collected(&mut self, records: &CollectedRecords) {
        self.seal();
        let Some(at) = self.position_of(records.block) else { return };
        let end = u64::from(self.segments[at].end);
        if end < records.written {
            self.stale_records.entry(records.block).or_insert(end..records.written).start = end;
            // A replay of the swap reads these records, so compression must not cut them off yet.
            if !self.options.in_memory {
                self.erase_stale_records(records.block);
            }
        }
    }

    /// Notes the blocks of the next copy whose files continue after their end, in a newly opened store.
    pub(super) fn find_stale_collected(&mut self, lengths: &BTreeMap<FileName, u64>) {
        let blocks: Vec<(u64, u64)> = self.collected_blocks().collect();
        for (block, end) in blocks {
            if let Some(&length) = lengths.get(&FileName::Block(block)).filter(|&&length| length > end) {
                self.stale_records.insert(block, end..length);
            }
        }
    }

    /// Writes nothing if there is no next copy.
    pub(super) fn save_next_copy(&self, out: &mut Vec<u8>) {
        let Some(copy) = self.next_copy() else { return };
        Writer(out).u8(SECTION);
        copy.save_replicated(out);
        Writer(out).u32(copy.blocks.len() as u32);
        for block in &copy.blocks {
            Writer(out).u64(block.number);
            Writer(out).u64(block.first_seq);
            Writer(out).u32(block.end);
        }
    }

    pub(super) fn restore_next_copy(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        let Some(section) = rest.0.strip_prefix(&[SECTION]) else { return Some(()) };
        *rest = Reader(section);
        let mut copy = NextCopy {
            last_seq: rest.u64()?,
            bytes: rest.u64()?,
            messages: rest.u64()?,
            removed: SeqSet::read(rest)?,
            ..NextCopy::default()
        };
        for _ in 0..rest.u32()? {
            let block = Block { number: rest.u64()?, first_seq: rest.u64()?, end: rest.u32()?, unwritten: Vec::new() };
            copy.blocks.push_back(block);
        }
        self.next_copy = Some(Box::new(copy));
        Some(())
    }
}
