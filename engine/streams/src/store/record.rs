//! One message as it stands in a block, and the checksums that bind it to its place.
//!
//! `[u32 length, top bit: has headers][u64 sequence][i64 time][u16 subject length][subject][u32 headers length][headers]
//! [payload][u32 own][u32 chain]`, little endian; the length counts everything, and a message without headers has no length
//! of them. So a message takes 30 bytes more than its parts, 34 with headers: the figure that the API reports.
//!
//! `own` is over the message, seeded with the number of the block; `chain` is over the chain before and `own`. Flipped
//! bits break the first. What was valid once, at this place or another, breaks one of them: old pages that came back, too.

use std::ops::Range;

use crate::entry::Reader;

const HAS_HEADERS: u32 = 1 << 31;
const FRONT: usize = 22;
/// Both checksums.
const TRAILER: usize = 8;
/// What a record has beside subject and payload.
pub(super) const OVERHEAD: usize = FRONT + TRAILER;
/// At the start of a block: a mark, its number, and the chain that its first record follows.
pub(super) const BLOCK_HEAD: usize = 20;
const MARK: &[u8; 8] = crate::formats::BLOCK.bytes;

/// A stored message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Message<'a> {
    /// Its sequence.
    pub seq: u64,
    /// When it was published.
    pub time_ns: i64,
    /// Where it was published.
    pub subject: &'a [u8],
    /// The header block, empty for none.
    pub headers: &'a [u8],
    /// What was published.
    pub payload: &'a [u8],
}

/// How long the record of such a message is.
#[inline]
pub(super) fn length_of(subject: usize, headers: usize, payload: usize) -> usize {
    OVERHEAD + subject + payload + if headers > 0 { 4 + headers } else { 0 }
}

/// The start of a block, and the chain of its first record.
pub(super) fn block_head(block: u64) -> ([u8; BLOCK_HEAD], u32) {
    let mut head = [0; BLOCK_HEAD];
    let chain = crc32c::crc32c_append(crc32c::crc32c(MARK), &block.to_le_bytes());
    let parts = [&MARK[..], &block.to_le_bytes(), &chain.to_le_bytes()];
    for (place, byte) in head.iter_mut().zip(parts.into_iter().flatten()) {
        *place = *byte;
    }
    (head, chain)
}

/// Appends a message to the bytes of `block`.
#[inline]
pub(super) fn push(out: &mut Vec<u8>, block: u64, chain: &mut u32, message: Message<'_>) {
    let Message { seq, time_ns, subject, headers, payload } = message;
    let length = length_of(subject.len(), headers.len(), payload.len());
    let at = out.len();
    out.reserve(length);
    let flag = if headers.is_empty() { 0 } else { HAS_HEADERS };
    out.extend_from_slice(&(length as u32 | flag).to_le_bytes());
    out.extend_from_slice(&seq.to_le_bytes());
    out.extend_from_slice(&time_ns.to_le_bytes());
    out.extend_from_slice(&(subject.len() as u16).to_le_bytes());
    out.extend_from_slice(subject);
    if !headers.is_empty() {
        out.extend_from_slice(&(headers.len() as u32).to_le_bytes());
        out.extend_from_slice(headers);
    }
    out.extend_from_slice(payload);
    let own = crc32c::crc32c_append(block as u32, out.get(at..).unwrap_or(&[]));
    *chain = crc32c::crc32c_append(*chain, &own.to_le_bytes());
    out.extend_from_slice(&own.to_le_bytes());
    out.extend_from_slice(&chain.to_le_bytes());
}

/// What a record says about its length.
pub(super) fn length(record: &[u8]) -> usize {
    (Reader(record).u32().unwrap_or(0) & !HAS_HEADERS) as usize
}

/// Reads a record without looking at its checksums: for bytes that never left memory.
#[inline]
pub(super) fn read(record: &[u8]) -> Option<Message<'_>> {
    let mut rest = Reader(record);
    let length = rest.u32()?;
    let (seq, time_ns) = (rest.u64()?, rest.i64()?);
    let subject = rest.u16()? as usize;
    let subject = rest.bytes(subject)?;
    let headers = if length & HAS_HEADERS == 0 { &[][..] } else { rest.string()? };
    let payload = rest.0.len().checked_sub(TRAILER)?;
    Some(Message { seq, time_ns, subject, headers, payload: rest.bytes(payload)? })
}

/// Reads a record of `block` that comes from a disk, with the four bytes before it; None when anything is wrong.
pub(super) fn verify(bytes: &[u8], block: u64) -> Option<Message<'_>> {
    let mut rest = Reader(bytes);
    let before = rest.u32()?;
    let record = rest.0;
    let (body, mut trailer) =
        record.split_at_checked(record.len().checked_sub(TRAILER)?).map(|(b, t)| (b, Reader(t)))?;
    let (own, chain) = (trailer.u32()?, trailer.u32()?);
    let fits = length(record) == record.len()
        && crc32c::crc32c_append(block as u32, body) == own
        && crc32c::crc32c_append(before, &own.to_le_bytes()) == chain;
    fits.then(|| read(record)).flatten()
}

/// The first whole record of `block` from `at` on with one of these sequences, and where it starts.
pub(super) fn search(bytes: &[u8], block: u64, at: usize, seqs: Range<u64>) -> Option<(usize, Message<'_>)> {
    (at..bytes.len().saturating_sub(OVERHEAD - 1)).find_map(|at| {
        let mut rest = Reader(bytes.get(at..)?);
        rest.u32()?;
        // Cheap to ask, and almost never so by chance.
        rest.u64().filter(|seq| seqs.contains(seq))?;
        let record = bytes.get(at.checked_sub(4)?..at + length(bytes.get(at..)?))?;
        verify(record, block).map(|message| (at, message))
    })
}

/// Where the content of a record is that an erasure overwrites: what comes after keeps its place in the chain.
pub(super) fn content(length: u32) -> Range<usize> {
    4..(length as usize).saturating_sub(TRAILER).max(4)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(seq: u64, headers: &'static [u8]) -> Message<'static> {
        Message { seq, time_ns: 5, subject: b"a.b", headers, payload: b"hello" }
    }

    #[test]
    fn a_record_is_read_at_its_place_only() {
        let (head, mut chain) = block_head(3);
        let mut block = head.to_vec();
        push(&mut block, 3, &mut chain, message(1, b""));
        let second = block.len();
        push(&mut block, 3, &mut chain, message(2, b"NATS/1.0\r\n\r\n"));
        assert_eq!(second - BLOCK_HEAD, length_of(3, 0, 5));
        assert_eq!(verify(&block[BLOCK_HEAD - 4..second], 3), Some(message(1, b"")));
        assert_eq!(verify(&block[second - 4..], 3), Some(message(2, b"NATS/1.0\r\n\r\n")));
        assert_eq!(verify(&block[second - 4..], 4), None);
        for at in BLOCK_HEAD - 4..second {
            let mut damaged = block.clone();
            damaged[at] ^= 1;
            assert_eq!(verify(&damaged[BLOCK_HEAD - 4..second], 3), None, "{at}");
        }
    }

    #[test]
    fn an_erased_record_leaves_the_next_one_whole() {
        let (head, mut chain) = block_head(0);
        let mut block = head.to_vec();
        push(&mut block, 0, &mut chain, message(1, b""));
        let second = block.len();
        push(&mut block, 0, &mut chain, message(2, b""));
        let content = content((second - BLOCK_HEAD) as u32);
        block[BLOCK_HEAD..][content].fill(0);
        assert_eq!(verify(&block[BLOCK_HEAD - 4..second], 0), None);
        assert!(verify(&block[second - 4..], 0).is_some());
    }
}
