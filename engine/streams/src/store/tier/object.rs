//! The name and the content of an object.
//!
//! An object is a series of chunks, each of which is [packed](super::packing) and then perhaps encrypted. It has no header: the
//! [catalog](super::catalog) says where each chunk ends, and has its checksum. Before compression, a chunk is
//!
//! `[magic]`, and for each message `[sequence][time][subject length][headers length][payload length][the three parts]`.
//!
//! The numbers are varints. Sequences and times are differences from those of the previous message.

use std::fmt;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use natsfleet_core::transport::s2::Compressor;

use super::packing::{pack, unpack};
use crate::encoding::binary::{push_difference, push_varint, read_difference, read_varint, Reader, Writer};
use crate::formats;
use crate::store::Message;

const MAGIC: &[u8; 8] = formats::CHUNK.bytes;

/// Returns the checksum that the catalog has for an object with these bytes.
pub fn object_checksum(bytes: &[u8]) -> u32 {
    natsfleet_checksum::crc32c(bytes)
}

/// Identifies an object. No two uploads have the same ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectId {
    /// The name of the tier that holds it.
    pub tier: Box<str>,
    /// Identifies the cluster that has written it.
    pub owner: u64,
    /// The Raft group of the stream that has written it.
    pub group: u32,
    /// The number of uploads that the stream had begun before.
    pub serial: u64,
    /// A random number, because a stream that has lost the end of its log repeats serials.
    pub nonce: u64,
    /// The first sequence of its range.
    pub first_seq: u64,
    /// The last sequence of its range. It has all messages of the range that the stream had after the upload.
    pub last_seq: u64,
}

impl ObjectId {
    /// Returns the object's path in its tier.
    pub fn name(&self) -> String {
        let Self { owner, group, serial, nonce, first_seq, last_seq, .. } = self;
        format!("{owner:016x}/{group}/{serial:012}-{first_seq}-{last_seq}-{nonce:016x}")
    }

    /// Parses the result of [`ObjectId::name`]. The tier stays empty.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let mut parts = name.split(['/', '-']);
        let id = Self {
            tier: Box::default(),
            owner: u64::from_str_radix(parts.next()?, 16).ok()?,
            group: parts.next()?.parse().ok()?,
            serial: parts.next()?.parse().ok()?,
            first_seq: parts.next()?.parse().ok()?,
            last_seq: parts.next()?.parse().ok()?,
            nonce: u64::from_str_radix(parts.next()?, 16).ok()?,
        };
        (id.name() == name).then_some(id)
    }

    pub(crate) fn seqs(&self) -> RangeInclusive<u64> {
        self.first_seq..=self.last_seq
    }

    pub(crate) fn covers(&self, seq: u64) -> bool {
        self.seqs().contains(&seq)
    }

    pub(super) fn write(&self, out: &mut Writer<'_>) {
        out.string(self.tier.as_bytes());
        out.u32(self.group);
        for number in [self.owner, self.serial, self.nonce, self.first_seq, self.last_seq] {
            out.u64(number);
        }
    }

    pub(super) fn read(rest: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            tier: std::str::from_utf8(rest.string()?).ok()?.into(),
            group: rest.u32()?,
            owner: rest.u64()?,
            serial: rest.u64()?,
            nonce: rest.u64()?,
            first_seq: rest.u64()?,
            last_seq: rest.u64()?,
        })
    }
}

/// The random key of one object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ObjectKey(pub [u8; 32]);

impl fmt::Debug for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ObjectKey")
    }
}

/// Authenticated encryption of chunks. A key encrypts only one object, so a chunk's number can serve as the nonce.
pub trait ChunkCipher {
    /// Encrypts a chunk in place.
    fn encrypt(&self, key: &ObjectKey, number: usize, chunk: &mut Vec<u8>) -> Result<(), String>;
    /// Decrypts a chunk in place, or fails if it is not authentic.
    fn decrypt(&self, key: &ObjectKey, number: usize, chunk: &mut Vec<u8>) -> Result<(), String>;
}

/// Where a chunk ends, in the stream and in its object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ChunkEnd {
    last_seq: u64,
    offset: u32,
    /// Covers the chunk as it is stored.
    checksum: u32,
}

/// What a reader needs to know about an object's content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    chunks: Vec<ChunkEnd>,
    /// Covers the whole object.
    pub(crate) checksum: u32,
    pub(crate) messages: u64,
    key: Option<ObjectKey>,
}

impl Layout {
    pub(crate) fn bytes(&self) -> u64 {
        self.chunks.last().map_or(0, |last| last.offset.into())
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.key.is_some()
    }

    /// Returns the chunk whose range includes `seq`.
    pub(super) fn locate(&self, object: &Arc<ObjectId>, seq: u64) -> Option<ChunkPlace> {
        let number = self.chunks.partition_point(|chunk| chunk.last_seq < seq);
        let end = self.chunks.get(number)?;
        let (first_seq, offset) = match number.checked_sub(1) {
            Some(before) => (self.chunks[before].last_seq + 1, self.chunks[before].offset),
            None => (object.first_seq, 0),
        };
        Some(ChunkPlace {
            object: Arc::clone(object),
            number,
            seqs: first_seq..end.last_seq.saturating_add(1),
            bytes: offset.into()..end.offset.max(offset).into(),
            checksum: end.checksum,
            key: self.key,
        })
    }

    pub(super) fn write(&self, out: &mut Writer<'_>) {
        out.u32(self.checksum);
        out.u64(self.messages);
        out.string(self.key.as_ref().map_or(&[], |key| &key.0));
        out.u32(self.chunks.len() as u32);
        for chunk in &self.chunks {
            out.u64(chunk.last_seq);
            out.u32(chunk.offset);
            out.u32(chunk.checksum);
        }
    }

    pub(super) fn read(rest: &mut Reader<'_>) -> Option<Self> {
        let checksum = rest.u32()?;
        let messages = rest.u64()?;
        let key = match rest.string()? {
            [] => None,
            key => Some(ObjectKey(key.try_into().ok()?)),
        };
        let mut chunks = Vec::new();
        for _ in 0..rest.u32()? {
            chunks.push(ChunkEnd { last_seq: rest.u64()?, offset: rest.u32()?, checksum: rest.u32()? });
        }
        Some(Self { chunks, checksum, messages, key })
    }
}

/// The five varints before a message take at most this much.
const NUMBERS_BYTES_MAX: usize = 50;

/// A chunk that takes further messages.
#[derive(Debug)]
struct ChunkDraft {
    bytes: Vec<u8>,
    last_seq: u64,
    last_time_ns: i64,
}

/// The messages of an object, before they are compressed.
#[derive(Debug)]
pub struct ObjectDraft {
    /// The object's ID.
    pub id: Arc<ObjectId>,
    chunk_bytes: usize,
    chunks: Vec<ChunkDraft>,
    messages: u64,
}

impl ObjectDraft {
    pub(crate) fn new(id: Arc<ObjectId>, chunk_bytes: usize) -> Self {
        Self { id, chunk_bytes, chunks: Vec::new(), messages: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.messages == 0
    }

    /// Adds a message, whose sequence must be higher than all earlier ones.
    pub(crate) fn push(&mut self, message: Message<'_>) {
        let parts = [message.subject, message.headers, message.payload];
        let length: usize = parts.iter().map(|part| part.len()).sum();
        if self.chunks.last().is_none_or(|last| last.bytes.len() + length > self.chunk_bytes) {
            let mut bytes = Vec::with_capacity(self.chunk_bytes + NUMBERS_BYTES_MAX);
            bytes.extend_from_slice(MAGIC);
            self.chunks.push(ChunkDraft { bytes, last_seq: 0, last_time_ns: 0 });
        }
        let Some(chunk) = self.chunks.last_mut() else { return };
        push_varint(&mut chunk.bytes, message.seq - chunk.last_seq);
        push_difference(&mut chunk.bytes, chunk.last_time_ns, message.time_ns);
        for part in parts {
            push_varint(&mut chunk.bytes, part.len() as u64);
        }
        for part in parts {
            chunk.bytes.extend_from_slice(part);
        }
        chunk.last_seq = message.seq;
        chunk.last_time_ns = message.time_ns;
        self.messages += 1;
    }

    /// Returns the bytes to upload, and their layout. This takes long, and may run on any thread.
    pub fn encode(self, key: Option<ObjectKey>, cipher: &impl ChunkCipher) -> Result<(Vec<u8>, Layout), String> {
        let mut compressor = Compressor::default();
        let mut object = Vec::with_capacity(self.chunks.iter().map(|chunk| chunk.bytes.len()).sum());
        let mut chunks = Vec::with_capacity(self.chunks.len());
        let mut stored = Vec::new();
        for (number, chunk) in self.chunks.into_iter().enumerate() {
            stored.clear();
            pack(&chunk.bytes, &mut compressor, &mut stored);
            if let Some(key) = &key {
                cipher.encrypt(key, number, &mut stored)?;
            }
            object.extend_from_slice(&stored);
            let offset = u32::try_from(object.len()).map_err(|_| "the object is too large")?;
            chunks.push(ChunkEnd { last_seq: chunk.last_seq, offset, checksum: natsfleet_checksum::crc32c(&stored) });
        }
        if let Some(last) = chunks.last_mut() {
            last.last_seq = self.id.last_seq;
        }
        let layout = Layout { chunks, checksum: object_checksum(&object), messages: self.messages, key };
        Ok((object, layout))
    }
}

/// Where a chunk is stored, and what is needed to decode it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkPlace {
    /// The object that has it.
    pub object: Arc<ObjectId>,
    /// Its part of that object.
    pub bytes: Range<u64>,
    number: usize,
    pub(super) seqs: Range<u64>,
    checksum: u32,
    key: Option<ObjectKey>,
}

impl ChunkPlace {
    /// Verifies and decodes what the tier has returned. Returns `None` if that is damaged. This may run on any thread.
    pub fn decode(&self, mut stored: Vec<u8>, cipher: &impl ChunkCipher) -> Option<Chunk> {
        if stored.len() as u64 != self.bytes.end - self.bytes.start
            || natsfleet_checksum::crc32c(&stored) != self.checksum
        {
            return None;
        }
        if let Some(key) = &self.key {
            cipher.decrypt(key, self.number, &mut stored).ok()?;
        }
        let bytes = unpack(&stored)?;
        let mut messages = Vec::new();
        let mut rest = bytes.strip_prefix(MAGIC)?;
        let mut place = MessagePlace { seq: 0, time_ns: 0, offset: 0 };
        while !rest.is_empty() {
            place.seq = place.seq.checked_add(read_varint(&mut rest)?).filter(|seq| self.seqs.contains(seq))?;
            place.time_ns = read_difference(&mut rest, place.time_ns)?;
            place.offset = bytes.len() - rest.len();
            read_parts(&mut rest)?;
            messages.push(place);
        }
        Some(Chunk { bytes, messages })
    }
}

/// Reads a message's subject, headers and payload.
fn read_parts<'a>(rest: &mut &'a [u8]) -> Option<[&'a [u8]; 3]> {
    let lengths = [read_varint(rest)?, read_varint(rest)?, read_varint(rest)?];
    let mut parts = [&[][..]; 3];
    for (part, length) in parts.iter_mut().zip(lengths) {
        (*part, *rest) = rest.split_at_checked(usize::try_from(length).ok()?)?;
    }
    Some(parts)
}

#[derive(Debug, Clone, Copy)]
struct MessagePlace {
    seq: u64,
    time_ns: i64,
    offset: usize,
}

/// A decoded chunk.
#[derive(Debug)]
pub struct Chunk {
    bytes: Vec<u8>,
    messages: Vec<MessagePlace>,
}

impl Chunk {
    pub(super) fn message(&self, seq: u64) -> Option<Message<'_>> {
        let at = self.messages.binary_search_by_key(&seq, |place| place.seq).ok()?;
        let MessagePlace { time_ns, offset, .. } = self.messages[at];
        let [subject, headers, payload] = read_parts(&mut self.bytes.get(offset..)?)?;
        Some(Message { seq, time_ns, subject, headers, payload })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.messages.capacity() * size_of::<MessagePlace>()
    }
}
