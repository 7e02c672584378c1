//! The format of a message in a block.
//!
//! ```text
//! [u32 length, top bit: has headers][u64 sequence][i64 time][u16 subject length][subject]
//! [u32 headers length][headers][payload][u32 checksum][u32 chain]
//! ```
//!
//! Integers are little endian. The length covers the whole record, and the headers length is omitted without headers.
//! The overhead is 30 bytes, or 34 with headers, which matches the size that the API reports.
//!
//! `checksum` covers the message and is seeded with the block number. `chain` covers the previous chain value and
//! `checksum`. Bit flips break the first; stale or misplaced records break at least one.

use std::ops::Range;

use natsfleet_checksum::{append_parts, crc32c_append};

use crate::encoding::binary::Reader;

const HAS_HEADERS: u32 = 1 << 31;
const HEADER_BYTES: usize = 22;
/// Both checksums.
pub(super) const TRAILER_BYTES: usize = 8;
/// Record size excluding subject, headers and payload.
pub(super) const OVERHEAD: usize = HEADER_BYTES + TRAILER_BYTES;
/// The block header holds the magic, the block number and the initial chain value.
pub(super) const BLOCK_HEADER_BYTES: usize = 20;
const MAGIC: &[u8; 8] = crate::formats::BLOCK.bytes;

/// A stored message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Message<'a> {
    /// Stream sequence.
    pub seq: u64,
    /// Publish time.
    pub time_ns: i64,
    /// Message subject.
    pub subject: &'a [u8],
    /// The header block, empty for none.
    pub headers: &'a [u8],
    /// Message payload.
    pub payload: &'a [u8],
}

/// Returns the record size for these part lengths.
#[inline]
pub(super) fn encoded_length(subject: usize, headers: usize, payload: usize) -> usize {
    OVERHEAD + subject + payload + if headers > 0 { 4 + headers } else { 0 }
}

/// Returns a block's header and initial chain value.
pub(super) fn block_header(block: u64) -> ([u8; BLOCK_HEADER_BYTES], u32) {
    let mut header = [0; BLOCK_HEADER_BYTES];
    let chain = append_parts(0, &[MAGIC, &block.to_le_bytes()]);
    let parts = [&MAGIC[..], &block.to_le_bytes(), &chain.to_le_bytes()];
    for (target, byte) in header.iter_mut().zip(parts.into_iter().flatten()) {
        *target = *byte;
    }
    (header, chain)
}

/// Appends a message to the bytes of `block`.
#[inline]
pub(super) fn push(out: &mut Vec<u8>, block: u64, chain: &mut u32, message: Message<'_>) {
    let Message { seq, time_ns, subject, headers, payload } = message;
    let length = encoded_length(subject.len(), headers.len(), payload.len());
    let flag = if headers.is_empty() { 0 } else { HAS_HEADERS };
    let length_field = (length as u32 | flag).to_le_bytes();
    let seq = seq.to_le_bytes();
    let time = time_ns.to_le_bytes();
    let subject_length = (subject.len() as u16).to_le_bytes();
    let headers_length = (headers.len() as u32).to_le_bytes();
    let headers_length: &[u8] = if headers.is_empty() { &[] } else { &headers_length };
    // Reading the bytes back from `out` would wait until they have all reached the cache.
    let parts = [&length_field, &seq[..], &time, &subject_length, subject, headers_length, headers, payload];
    let checksum = append_parts(block as u32, &parts);
    *chain = next_chain(*chain, checksum);
    out.reserve(length);
    out.extend_from_slice(&length_field);
    out.extend_from_slice(&seq);
    out.extend_from_slice(&time);
    out.extend_from_slice(&subject_length);
    out.extend_from_slice(subject);
    if !headers.is_empty() {
        out.extend_from_slice(headers_length);
        out.extend_from_slice(headers);
    }
    out.extend_from_slice(payload);
    out.extend_from_slice(&checksum.to_le_bytes());
    out.extend_from_slice(&chain.to_le_bytes());
}

#[inline]
fn next_chain(previous: u32, checksum: u32) -> u32 {
    crc32c_append(previous, &checksum.to_le_bytes())
}

/// Returns a message as a record that belongs to no block, for [`read`].
pub(super) fn encode(message: Message<'_>) -> Vec<u8> {
    let mut record = Vec::new();
    push(&mut record, 0, &mut 0, message);
    record
}

/// Recomputes a record's chain value. `bytes` starts with the previous one.
pub(super) fn rechain(bytes: &mut [u8]) {
    let Some((rest, chain)) = bytes.split_last_chunk_mut::<4>() else { return };
    if let Some((previous, checksum)) = rest.first_chunk().zip(rest.last_chunk::<4>()) {
        *chain = next_chain(u32::from_le_bytes(*previous), u32::from_le_bytes(*checksum)).to_le_bytes();
    }
}

/// Reads a record's length field.
pub(super) fn length(record: &[u8]) -> usize {
    (Reader(record).u32().unwrap_or(0) & !HAS_HEADERS) as usize
}

/// Decodes a record without verifying it. Only for bytes that never left memory.
#[inline]
pub(super) fn read(record: &[u8]) -> Option<Message<'_>> {
    let mut rest = Reader(record);
    let length = rest.u32()?;
    let (seq, time_ns) = (rest.u64()?, rest.i64()?);
    let subject = rest.u16()? as usize;
    let subject = rest.bytes(subject)?;
    let headers = if length & HAS_HEADERS == 0 { &[][..] } else { rest.string()? };
    let payload = rest.0.len().checked_sub(TRAILER_BYTES)?;
    Some(Message { seq, time_ns, subject, headers, payload: rest.bytes(payload)? })
}

/// Like [`read`], for the record at offset `at` of a block.
pub(super) fn read_at(block: &[u8], at: usize) -> Option<Message<'_>> {
    let rest = block.get(at..)?;
    read(rest.get(..length(rest))?)
}

/// Verifies and decodes a record read from disk. `bytes` starts with the previous four-byte chain value.
pub(super) fn verify(bytes: &[u8], block: u64) -> Option<Message<'_>> {
    let mut rest = Reader(bytes);
    let prev_chain = rest.u32()?;
    let record = rest.0;
    let (body, mut trailer) =
        record.split_at_checked(record.len().checked_sub(TRAILER_BYTES)?).map(|(b, t)| (b, Reader(t)))?;
    let (checksum, chain) = (trailer.u32()?, trailer.u32()?);
    let is_valid = length(record) == record.len()
        && crc32c_append(block as u32, body) == checksum
        && next_chain(prev_chain, checksum) == chain;
    is_valid.then(|| read(record)).flatten()
}

/// Finds the first intact record at or after `at` with a sequence in `seqs`, and its offset.
pub(super) fn search(bytes: &[u8], block: u64, at: usize, seqs: Range<u64>) -> Option<(usize, Message<'_>)> {
    (at..bytes.len().saturating_sub(OVERHEAD - 1)).find_map(|at| {
        let mut rest = Reader(bytes.get(at..)?);
        rest.u32()?;
        // Cheap pre-check that rarely passes by accident.
        rest.u64().filter(|seq| seqs.contains(seq))?;
        let record = bytes.get(at.checked_sub(4)?..at + length(bytes.get(at..)?))?;
        verify(record, block).map(|message| (at, message))
    })
}

/// Returns the range that erasure overwrites. The length and checksums stay, so later records still verify.
pub(super) fn erasable_range(length: u32) -> Range<usize> {
    4..(length as usize).saturating_sub(TRAILER_BYTES).max(4)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(seq: u64, headers: &'static [u8]) -> Message<'static> {
        Message { seq, time_ns: 5, subject: b"a.b", headers, payload: b"hello" }
    }

    #[test]
    fn record_is_valid_only_at_its_position() {
        let (header, mut chain) = block_header(3);
        let mut block = header.to_vec();
        push(&mut block, 3, &mut chain, message(1, b""));
        let second = block.len();
        push(&mut block, 3, &mut chain, message(2, b"NATS/1.0\r\n\r\n"));
        assert_eq!(second - BLOCK_HEADER_BYTES, encoded_length(3, 0, 5));
        assert_eq!(verify(&block[BLOCK_HEADER_BYTES - 4..second], 3), Some(message(1, b"")));
        assert_eq!(verify(&block[second - 4..], 3), Some(message(2, b"NATS/1.0\r\n\r\n")));
        assert_eq!(verify(&block[second - 4..], 4), None);
        for at in BLOCK_HEADER_BYTES - 4..second {
            let mut corrupt = block.clone();
            corrupt[at] ^= 1;
            assert_eq!(verify(&corrupt[BLOCK_HEADER_BYTES - 4..second], 3), None, "{at}");
        }
    }

    #[test]
    fn erasure_keeps_next_record_valid() {
        let (header, mut chain) = block_header(0);
        let mut block = header.to_vec();
        push(&mut block, 0, &mut chain, message(1, b""));
        let second = block.len();
        push(&mut block, 0, &mut chain, message(2, b""));
        let content = erasable_range((second - BLOCK_HEADER_BYTES) as u32);
        block[BLOCK_HEADER_BYTES..][content].fill(0);
        assert_eq!(verify(&block[BLOCK_HEADER_BYTES - 4..second], 0), None);
        assert!(verify(&block[second - 4..], 0).is_some());
    }
}
