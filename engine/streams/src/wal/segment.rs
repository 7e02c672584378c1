//! The segment preamble: a header and two sync markers that record how much of the segment is durable.
//!
//! Each marker has its own sector, away from the end of the log, so a disk that returns a stale last sector cannot
//! silently shorten the WAL. The markers are written alternately, so one is always intact.

use super::record::{read_u32, read_u64, ChecksumSeed};

/// The unit that a disk writes or loses atomically.
pub const SECTOR_BYTES: usize = 4096;
/// Offset of the first record in a segment.
pub const PREAMBLE_BYTES: usize = 3 * SECTOR_BYTES;

const MAGIC: &[u8; 8] = crate::formats::WAL.bytes;

/// Identifies a segment and links it to the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentHeader {
    /// Random ID chosen when the WAL was created.
    pub wal_id: u64,
    /// The segment's number.
    pub segment: u64,
    /// The previous segment, or 0 if none. `prev_end` and `chain` are its end offset and last checksum.
    pub prev_segment: u64,
    pub prev_end: u32,
    pub chain: u32,
}

impl SegmentHeader {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&self.wal_id.to_le_bytes());
        bytes.extend_from_slice(&self.segment.to_le_bytes());
        bytes.extend_from_slice(&self.prev_segment.to_le_bytes());
        bytes.extend_from_slice(&self.prev_end.to_le_bytes());
        bytes.extend_from_slice(&self.chain.to_le_bytes());
        let checksum = ChecksumSeed::new(self.wal_id, self.segment).checksum(0, &bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Rejects a segment with a different format version.
    pub fn check_version(preamble: &[u8]) -> Result<(), String> {
        let seed = ChecksumSeed::new(read_u64(preamble, 8), read_u64(preamble, 16));
        crate::formats::WAL.check(preamble, || {
            preamble.get(..40).is_some_and(|header| seed.checksum(0, header) == read_u32(preamble, 40))
        })
    }

    /// Decodes the header if it is intact and belongs to `segment`.
    pub fn decode(preamble: &[u8], segment: u64) -> Option<Self> {
        let header = Self {
            wal_id: read_u64(preamble, 8),
            segment: read_u64(preamble, 16),
            prev_segment: read_u64(preamble, 24),
            prev_end: read_u32(preamble, 32),
            chain: read_u32(preamble, 36),
        };
        let checksum = ChecksumSeed::new(header.wal_id, header.segment).checksum(0, preamble.get(..40)?);
        (preamble.starts_with(MAGIC) && header.segment == segment && checksum == read_u32(preamble, 40))
            .then_some(header)
    }
}

/// Returns the offset and bytes of the nth sync marker, which states that data before `end` is durable. `finished`
/// records a clean close.
pub fn encode_sync_marker(seed: ChecksumSeed, count: u32, end: u32, finished: bool) -> (u64, Vec<u8>) {
    let at = SECTOR_BYTES * (1 + count as usize % 2);
    let mut bytes = [u32::from(finished).to_le_bytes(), end.to_le_bytes()].concat();
    let checksum = seed.checksum(at as u32, &bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    (at as u64, bytes)
}

/// Returns the durable offset from the newest valid marker, and whether the WAL was closed cleanly.
pub fn read_sync_marker(seed: ChecksumSeed, preamble: &[u8]) -> (u32, bool) {
    let read = |at: usize| {
        let bytes = preamble.get(at..at + 12)?;
        (seed.checksum(at as u32, &bytes[..8]) == read_u32(bytes, 8))
            .then(|| (read_u32(bytes, 4), read_u32(bytes, 0) == 1))
    };
    read(SECTOR_BYTES).max(read(2 * SECTOR_BYTES)).unwrap_or((PREAMBLE_BYTES as u32, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_is_valid_only_for_its_segment() {
        let header = SegmentHeader { wal_id: 5, segment: 6, prev_segment: 4, prev_end: 20_000, chain: 77 };
        let bytes = header.encode();
        assert_eq!(SegmentHeader::decode(&bytes, 6), Some(header));
        assert_eq!(SegmentHeader::decode(&bytes, 7), None);
        assert_eq!(SegmentHeader::decode(&bytes[..30], 6), None);
    }

    #[test]
    fn newest_valid_marker_wins() {
        let seed = ChecksumSeed::new(1, 1);
        let mut preamble = vec![0; PREAMBLE_BYTES];
        assert_eq!(read_sync_marker(seed, &preamble), (PREAMBLE_BYTES as u32, false));
        for (count, end) in [(0, 13_000), (1, 14_000), (2, 15_000)] {
            let (at, bytes) = encode_sync_marker(seed, count, end, count == 2);
            preamble[at as usize..at as usize + bytes.len()].copy_from_slice(&bytes);
            assert_eq!(read_sync_marker(seed, &preamble), (end, count == 2));
        }
        preamble[SECTOR_BYTES] ^= 1;
        assert_eq!(read_sync_marker(seed, &preamble), (14_000, false));
    }
}
