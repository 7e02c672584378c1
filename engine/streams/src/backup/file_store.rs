//! Converts the file store inside a backup of nats-server 2.10 to 2.14 to archive entries.
//!
//! Blocks still hold deleted messages, and `index.db`, which lists them, comes last. So the caller passes over the
//! blocks twice: [`FileStoreReader::scan`], then [`FileStoreReader::convert`]. Record checksums are not verified; the
//! S2 stream around the archive has its own.

use std::collections::BTreeMap;

use super::{push_entry, read_varint};
use crate::encoding::binary::Reader;
use crate::store::Message;

const HAS_HEADERS: u32 = 1 << 31;
const ERASED: u64 = 1 << 63;
const TOMBSTONE: u64 = 1 << 62;
const LENGTH_BYTES: usize = 4;
const CHECKSUM_BYTES: usize = 8;
const INDEX_MAGIC: u8 = 11;
const INDEX_VERSIONS: std::ops::RangeInclusive<u8> = 1..=4;
/// Magic and version of an encoded set of deleted sequences.
const SET_HEADER: [u8; 2] = [22, 2];
const SET_NODE_WORDS: u64 = 32;

/// A file cannot be parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Malformed(pub &'static str);

/// A sparse bitmap of sequences.
#[derive(Debug, Default)]
struct SequenceSet(BTreeMap<u64, u64>);

impl SequenceSet {
    fn set(&mut self, seq: u64, is_member: bool) {
        let word = self.0.entry(seq / 64).or_default();
        *word = *word & !(1 << (seq % 64)) | u64::from(is_member) << (seq % 64);
    }

    fn contains(&self, seq: u64) -> bool {
        self.0.get(&(seq / 64)).is_some_and(|word| word >> (seq % 64) & 1 == 1)
    }

    fn read(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        rest.bytes(2).filter(|header| *header == SET_HEADER)?;
        let (nodes, _size) = (rest.u32()?, rest.u32()?);
        for _ in 0..nodes {
            let base = rest.u64()?;
            for word in 0..SET_NODE_WORDS {
                *self.0.entry(base / 64 + word).or_default() |= rest.u64()?;
            }
            let _height = rest.u16()?;
        }
        Some(())
    }
}

/// The live sequences according to `index.db`.
#[derive(Debug, Default)]
struct Index {
    last_seq: u64,
    /// Maps each block's first sequence to its last.
    blocks: BTreeMap<u64, u64>,
    deleted: SequenceSet,
}

fn read_varints<const N: usize>(rest: &mut Reader<'_>) -> Option<[u64; N]> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = read_varint(&mut rest.0)?;
    }
    Some(numbers)
}

impl Index {
    fn read(rest: &mut Reader<'_>) -> Option<Self> {
        rest.u8().filter(|magic| *magic == INDEX_MAGIC)?;
        let version = rest.u8().filter(|version| INDEX_VERSIONS.contains(version))?;
        let [_messages, _bytes, _first_seq, _first_time, last_seq, _last_time, subjects] = read_varints(rest)?;
        for _ in 0..subjects {
            let [length] = read_varints(rest)?;
            rest.bytes(length as usize)?;
            let [total, _first_block] = read_varints(rest)?;
            if total > 1 || version >= 4 {
                let [_last_block] = read_varints(rest)?;
            }
        }
        let mut index = Self { last_seq, ..Self::default() };
        let [blocks] = read_varints(rest)?;
        for _ in 0..blocks {
            let [_number, _bytes, first, _first_time, last, _last_time, deleted] = read_varints(rest)?;
            // Versions 2 and 3 each added a counter.
            for _ in 1..version.min(3) {
                read_varints::<1>(rest)?;
            }
            if deleted > 0 {
                index.deleted.read(rest)?;
            }
            if first <= last {
                index.blocks.insert(first, last);
            }
        }
        Some(index)
    }

    fn is_live(&self, seq: u64) -> bool {
        self.blocks.range(..=seq).next_back().is_some_and(|(_, last)| seq <= *last) && !self.deleted.contains(seq)
    }
}

/// Reads the next record. The sequence keeps its flag bits, and a flagged record has no content.
fn read_record<'a>(block: &mut Reader<'a>) -> Option<Message<'a>> {
    let length = block.u32()?;
    let mut body = Reader(block.bytes(((length & !HAS_HEADERS) as usize).checked_sub(LENGTH_BYTES + CHECKSUM_BYTES)?)?);
    block.bytes(CHECKSUM_BYTES)?;
    let (seq, time_ns, subject_bytes) = (body.u64()?, body.i64()?, body.u16()?);
    if seq == 0 || seq >= TOMBSTONE {
        return Some(Message { seq, time_ns, subject: b"", headers: b"", payload: b"" });
    }
    let subject = body.bytes(subject_bytes.into())?;
    let headers = if length & HAS_HEADERS == 0 { &[] } else { body.string()? };
    Some(Message { seq, time_ns, subject, headers, payload: body.0 })
}

fn for_each_record(block: &[u8], mut visit: impl FnMut(&Message<'_>)) -> Result<(), Malformed> {
    let mut rest = Reader(block);
    while !rest.0.is_empty() {
        visit(&read_record(&mut rest).ok_or(Malformed("a message block is corrupt"))?);
    }
    Ok(())
}

/// Reads one stream's files.
#[derive(Debug, Default)]
pub struct FileStoreReader {
    first_seq: u64,
    index: Option<Index>,
    tombstones: SequenceSet,
    scanned_to: u64,
    converted_to: u64,
}

impl FileStoreReader {
    /// `first_seq` is the stream's first sequence when the backup began.
    pub fn new(first_seq: u64) -> Self {
        Self { first_seq, ..Self::default() }
    }

    /// The first pass over a block.
    pub fn scan(&mut self, block: &[u8]) -> Result<(), Malformed> {
        for_each_record(block, |message| {
            let seq = message.seq & !(ERASED | TOMBSTONE);
            self.scanned_to = self.scanned_to.max(seq);
            // A truncated stream can reuse a sequence after its tombstone.
            self.tombstones.set(seq, message.seq != seq);
        })
    }

    /// Reads `index.db`. Call after the first pass.
    pub fn read_index(&mut self, file: &[u8]) -> Result<(), Malformed> {
        let index = Index::read(&mut Reader(file)).ok_or(Malformed("index.db is corrupt or of an unknown version"))?;
        // Ignore an index that concurrent writes made newer than the blocks: it would drop the old value of a key whose
        // new value is missing.
        self.index = (index.last_seq <= self.scanned_to).then_some(index);
        Ok(())
    }

    /// The highest sequence in the blocks.
    pub fn last_seq(&self) -> u64 {
        self.index.as_ref().map_or(self.scanned_to, |index| index.last_seq)
    }

    /// The second pass: the block's live messages as archive entries.
    pub fn convert(&mut self, block: &[u8]) -> Result<Vec<u8>, Malformed> {
        let mut entries = Vec::with_capacity(block.len());
        for_each_record(block, |message| {
            let seq = message.seq;
            let is_live = match &self.index {
                Some(index) if seq <= index.last_seq => index.is_live(seq),
                _ => seq >= self.first_seq && !self.tombstones.contains(seq),
            };
            if is_live && seq > self.converted_to && !message.subject.is_empty() {
                self.converted_to = seq;
                push_entry(&mut entries, message);
            }
        })?;
        Ok(entries)
    }
}
