//! The outline of a freed block: all that an entry may read of its messages, and a second copy of its index.
//!
//! `[magic][messages][u32 checksum, seeded with the block number]`. The messages are [packed](super::packing). Each is
//!
//! `[sequence][time][gap before the record][record length][subject ID][headers length][headers]`.
//!
//! The numbers are varints. Sequences and times are differences from those of the previous message.

use std::collections::BTreeMap;
use std::ops::Range;

use natsfleet_core::transport::s2::Compressor;

use super::packing::{pack, unpack};
use crate::encoding::binary::{push_difference, push_varint, read_difference, read_varint};
use crate::encoding::headers::fields;
use crate::formats;
use crate::store::damage::BlockImage;
use crate::store::files::{BlockStorage, FileName, StorageError};
use crate::store::index_file::Rebuilt;
use crate::store::record::{self, BLOCK_HEADER_BYTES};
use crate::store::rewrite::Source;
use crate::store::segment::{Columns, Segment};
use crate::store::subject_names::{SubjectId, NONE};

const MAGIC: &[u8; 8] = formats::OUTLINE.bytes;
/// The headers of stored messages that expiry, delete markers and schedules read while an entry is applied.
const KEPT_HEADERS: [&[u8]; 5] =
    [b"Nats-TTL", b"Nats-Marker-Reason", b"KV-Operation", b"Nats-Schedule", b"Nats-Schedule-Time-Zone"];

/// Writes the outline of a block, so that the block's file can go.
#[derive(Debug)]
pub(in crate::store) struct Outlining {
    pub(in crate::store) source: Source,
    /// The subject of each record of the source.
    pub(super) subjects: Vec<SubjectId>,
    /// The size of the file, once it is encoded.
    pub(super) file_bytes: u32,
}

/// Appends a header block with the kept fields of `headers`, if there are any.
fn push_kept_headers(out: &mut Vec<u8>, headers: &[u8]) {
    let start = out.len();
    for (name, value) in fields(headers).filter(|(name, _)| KEPT_HEADERS.contains(name)) {
        if out.len() == start {
            out.extend_from_slice(b"NATS/1.0\r\n");
        }
        out.extend_from_slice(&[name, b": ", value, b"\r\n"].concat());
    }
    if out.len() > start {
        out.extend_from_slice(b"\r\n");
    }
}

impl Outlining {
    /// Returns the content of the file, or the number of the block if that does not yield its messages.
    pub(in crate::store) fn encode(&mut self, files: &impl BlockStorage) -> Result<Vec<u8>, u64> {
        let Source { block, is_compressed, end, ref records } = self.source;
        let image =
            BlockImage::read_without_faults(files, (block, is_compressed), 0..end as usize).map_err(|_| block)?;
        let mut plain = Vec::new();
        let mut headers = Vec::new();
        let mut previous = OutlinedMessage::default();
        for (&(seq, (offset, length)), &subject) in records.iter().zip(&self.subjects) {
            // Verifying a record takes the chain value before it.
            let bytes = image.get(offset.saturating_sub(4) as usize..(offset + length) as usize);
            let message = bytes.and_then(|bytes| record::verify(bytes, block));
            let message = message.filter(|message| message.seq == seq).ok_or(block)?;
            headers.clear();
            push_kept_headers(&mut headers, message.headers);
            push_varint(&mut plain, seq - previous.seq);
            push_difference(&mut plain, previous.time_ns, message.time_ns);
            for number in [offset - previous.record.end, length, subject, headers.len() as u32] {
                push_varint(&mut plain, number.into());
            }
            plain.extend_from_slice(&headers);
            previous = OutlinedMessage { seq, time_ns: message.time_ns, record: offset..offset + length, ..previous };
        }
        let mut file = MAGIC.to_vec();
        pack(&plain, &mut Compressor::default(), &mut file);
        let checksum = natsfleet_checksum::crc32c_append(block as u32, &file);
        file.extend_from_slice(&checksum.to_le_bytes());
        self.file_bytes = file.len() as u32;
        Ok(file)
    }
}

/// What an outline says about one message.
#[derive(Debug, Default, Clone)]
pub(super) struct OutlinedMessage {
    seq: u64,
    pub(super) time_ns: i64,
    /// Where its record was in the block.
    record: Range<u32>,
    pub(super) subject: SubjectId,
    /// Where its headers are in the decoded outline.
    headers: Range<u32>,
}

/// A decoded outline.
#[derive(Debug)]
pub(in crate::store) struct Outline {
    pub(super) block: u64,
    bytes: Vec<u8>,
    messages: Vec<OutlinedMessage>,
}

impl Outline {
    /// Reads the file of `length` bytes. Any error but `Unavailable` means that it is damaged.
    pub(in crate::store) fn read(files: &impl BlockStorage, block: u64, length: u64) -> Result<Self, StorageError> {
        let mut file = vec![0; length as usize];
        files.read(FileName::Outline(block), 0, &mut file)?;
        Self::decode(block, &file).ok_or_else(|| StorageError::Failed("corrupt".into()))
    }

    fn decode(block: u64, file: &[u8]) -> Option<Self> {
        let (body, checksum) = file.split_last_chunk()?;
        if natsfleet_checksum::crc32c_append(block as u32, body) != u32::from_le_bytes(*checksum) {
            return None;
        }
        let bytes = unpack(body.strip_prefix(MAGIC)?)?;
        let read_u32 = |rest: &mut &[u8]| u32::try_from(read_varint(rest)?).ok();
        let mut messages = Vec::new();
        let mut message = OutlinedMessage::default();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            message.seq = message.seq.checked_add(read_varint(&mut rest)?)?;
            message.time_ns = read_difference(&mut rest, message.time_ns)?;
            let offset = message.record.end.checked_add(read_u32(&mut rest)?)?;
            message.record = offset..offset.checked_add(read_u32(&mut rest)?)?;
            message.subject = read_u32(&mut rest)?;
            let headers_length = read_u32(&mut rest)?;
            let headers_start = (bytes.len() - rest.len()) as u32;
            rest = rest.get(headers_length as usize..)?;
            message.headers = headers_start..headers_start + headers_length;
            messages.push(message.clone());
        }
        Some(Self { block, bytes, messages })
    }

    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    /// Returns a message with its kept headers.
    pub(super) fn message(&self, seq: u64) -> Option<(&OutlinedMessage, &[u8])> {
        let message = &self.messages[self.messages.binary_search_by_key(&seq, |message| message.seq).ok()?];
        Some((message, &self.bytes[message.headers.start as usize..message.headers.end as usize]))
    }

    /// Returns the index of the segment, whose own is evicted.
    pub(in crate::store) fn rebuild_index(&self, segment: &Segment) -> Rebuilt {
        let mut subjects = vec![NONE; segment.slots()];
        let mut offsets = vec![0; segment.slots()];
        let mut before_gaps = BTreeMap::new();
        let mut next_slot = 0;
        let mut end = BLOCK_HEADER_BYTES as u32;
        for (at, message) in self.messages.iter().enumerate() {
            let Some(slot) = segment.slot(message.seq) else { continue };
            offsets[next_slot..slot].fill(end);
            offsets[slot] = message.record.start;
            subjects[slot] = message.subject;
            next_slot = slot + 1;
            end = message.record.end;
            // The empty slot after a record ends it. Without one, a dense index takes a gap for a part of the record.
            let next_start = match self.messages.get(at + 1) {
                Some(next) if next.seq == message.seq + 1 => next.record.start,
                None if next_slot == segment.slots() => segment.end,
                _ => end,
            };
            if next_start != end {
                before_gaps.insert(message.seq, end - message.record.start);
            }
        }
        offsets[next_slot..].fill(end);
        let unknown = segment.mask_removed(&mut subjects);
        Rebuilt { columns: Columns::new(subjects, offsets), unknown, before_gaps }
    }
}
