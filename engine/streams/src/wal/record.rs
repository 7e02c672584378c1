//! The WAL record format. Checksums detect stale, torn, misplaced and modified data.
//!
//! ```text
//!  0 u32 header   checksum of the WAL ID, segment number, offset and the rest of the header
//!  4 u32 body     checksum of the body
//!  8 u32 prev     header checksum of the previous record, forming a chain
//! 12 u32 length   body length; the body is zero-padded to a multiple of 8
//! 16 u32 batch    the offset up to which the segment was durable when this write began
//! 20 u32 group    24 u32 serial   28 u32 kind   32 u64 index   40 u64 term
//! ```

use natsfleet_checksum::crc32c_append;

/// Exclusive upper bound of record kinds.
pub const KIND_END: u32 = 256;
pub const HEADER_BYTES: usize = 48;

/// A record written by a Raft group. Its contents are opaque to the WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// Owning Raft group.
    pub group: u32,
    /// Per-group record counter.
    pub serial: u32,
    /// Record type, in `1..KIND_END`.
    pub kind: u32,
    /// Raft index.
    pub index: u64,
    /// Raft term.
    pub term: u64,
    /// Payload.
    pub body: &'a [u8],
}

/// Returns the size of a record with a body of this length.
pub fn encoded_size(body: usize) -> usize {
    HEADER_BYTES + body.next_multiple_of(8)
}

/// Appends a record. Its header checksum and chain are filled in when it is written.
pub fn encode_record(record: &Record<'_>, to: &mut Vec<u8>) {
    let end = to.len() + encoded_size(record.body.len());
    to.reserve(end - to.len());
    encode_header(record, to);
    to.extend_from_slice(record.body);
    to.resize(end, 0);
}

/// Appends the part of a record that precedes its body.
pub fn encode_header(record: &Record<'_>, to: &mut Vec<u8>) {
    to.extend_from_slice(&[0; 4]);
    to.extend_from_slice(&crc32c_append(0, record.body).to_le_bytes());
    to.extend_from_slice(&[0; 4]);
    to.extend_from_slice(&(record.body.len() as u32).to_le_bytes());
    to.extend_from_slice(&[0; 4]);
    to.extend_from_slice(&record.group.to_le_bytes());
    to.extend_from_slice(&record.serial.to_le_bytes());
    to.extend_from_slice(&record.kind.to_le_bytes());
    to.extend_from_slice(&record.index.to_le_bytes());
    to.extend_from_slice(&record.term.to_le_bytes());
}

/// A decoded record with valid checksums.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VerifiedRecord<'a> {
    pub record: Record<'a>,
    /// Header checksum, which the next record stores as `prev_checksum`.
    pub checksum: u32,
    pub prev_checksum: u32,
    pub batch: u32,
    /// Encoded size, including padding.
    pub size: usize,
}

/// Seeds checksums with the WAL ID and segment number, so records from another WAL or segment fail verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChecksumSeed(u32);

impl ChecksumSeed {
    pub fn new(wal_id: u64, segment: u64) -> Self {
        Self(crc32c_append(crc32c_append(0x6e66, &wal_id.to_le_bytes()), &segment.to_le_bytes()))
    }

    /// Computes a checksum that is valid only at `offset` in this segment.
    pub fn checksum(self, offset: u32, bytes: &[u8]) -> u32 {
        crc32c_append(crc32c_append(self.0, &offset.to_le_bytes()), bytes)
    }

    /// Fills in the checksums of the records in `bytes`, to be written at `offset`. Returns the last checksum of the
    /// chain.
    pub fn write_checksums(self, bytes: &mut [u8], offset: u32, batch: u32, mut chain: u32) -> u32 {
        let mut at = 0;
        while at + HEADER_BYTES <= bytes.len() {
            let length = read_u32(bytes, at + 12) as usize;
            bytes[at + 8..at + 12].copy_from_slice(&chain.to_le_bytes());
            bytes[at + 16..at + 20].copy_from_slice(&batch.to_le_bytes());
            chain = self.checksum(offset + at as u32, &bytes[at + 4..at + HEADER_BYTES]);
            bytes[at..at + 4].copy_from_slice(&chain.to_le_bytes());
            at += encoded_size(length);
        }
        chain
    }

    /// Returns the record's encoded size if `bytes` starts with a header that is valid at `offset`.
    pub fn verify_header(self, bytes: &[u8], offset: u32) -> Option<usize> {
        let header = bytes.get(..HEADER_BYTES)?;
        (read_u32(header, 0) == self.checksum(offset, &header[4..]))
            .then(|| encoded_size(read_u32(header, 12) as usize))
    }

    /// Returns whether `bytes` starts with a header that is valid at `offset` and follows the one with this checksum.
    pub fn continues_chain(self, bytes: &[u8], offset: u32, chain: u32) -> bool {
        self.verify_header(bytes, offset).is_some() && read_u32(bytes, 8) == chain
    }

    /// Decodes the record at the start of `bytes` if it is intact and valid at `offset`.
    pub fn verify(self, bytes: &[u8], offset: u32) -> Option<VerifiedRecord<'_>> {
        let size = self.verify_header(bytes, offset)?;
        let length = read_u32(bytes, 12) as usize;
        let body = bytes.get(HEADER_BYTES..HEADER_BYTES + length)?;
        if crc32c_append(0, body) != read_u32(bytes, 4) || bytes.len() < size {
            return None;
        }
        let record = Record {
            group: read_u32(bytes, 20),
            serial: read_u32(bytes, 24),
            kind: read_u32(bytes, 28),
            index: read_u64(bytes, 32),
            term: read_u64(bytes, 40),
            body,
        };
        let (checksum, prev_checksum, batch) = (read_u32(bytes, 0), read_u32(bytes, 8), read_u32(bytes, 16));
        Some(VerifiedRecord { record, checksum, prev_checksum, batch, size })
    }
}

/// Reads a little-endian `u32`, or 0 if out of bounds.
pub fn read_u32(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..at + 4).and_then(|slice| slice.try_into().ok()).map_or(0, u32::from_le_bytes)
}

/// Reads a little-endian `u64`, or 0 if out of bounds.
pub fn read_u64(bytes: &[u8], at: usize) -> u64 {
    bytes.get(at..at + 8).and_then(|slice| slice.try_into().ok()).map_or(0, u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(body: &[u8]) -> Record<'_> {
        Record { group: 7, serial: 1, kind: 2, index: 3, term: 4, body }
    }

    #[test]
    fn record_is_valid_only_at_its_position() {
        let mut bytes = Vec::new();
        encode_record(&record(b"one"), &mut bytes);
        encode_record(&record(b"another"), &mut bytes);
        let seed = ChecksumSeed::new(1, 2);
        let chain = seed.write_checksums(&mut bytes, 4096, 4096, 99);
        let one = seed.verify(&bytes, 4096).unwrap();
        assert_eq!((one.record, one.prev_checksum, one.batch), (record(b"one"), 99, 4096));
        let another = seed.verify(&bytes[one.size..], 4096 + one.size as u32).unwrap();
        assert_eq!(
            (another.record, another.prev_checksum, another.checksum),
            (record(b"another"), one.checksum, chain)
        );
        assert!(seed.verify(&bytes, 4104).is_none());
        assert!(
            ChecksumSeed::new(1, 3).verify(&bytes, 4096).is_none()
                && ChecksumSeed::new(2, 2).verify(&bytes, 4096).is_none()
        );
    }

    #[test]
    fn every_bit_flip_is_detected() {
        let mut bytes = Vec::new();
        encode_record(&record(b"12345678"), &mut bytes);
        let seed = ChecksumSeed::new(1, 2);
        seed.write_checksums(&mut bytes, 0, 0, 0);
        for bit in 0..bytes.len() * 8 {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(seed.verify(&changed, 0).is_none(), "bit {bit}");
        }
    }
}
