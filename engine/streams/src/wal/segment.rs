//! The front of a segment: who it is, and how far it is known to be on disk.
//!
//! The marks lie in chunks of their own, away from the end of the log: a disk that gives back old content of the last chunk
//! cannot make the log look shorter than a mark says. Two are written in turn, so that one is always whole.

use super::record::{long, number, Seal};

/// Disks write and lose such pieces as a whole.
pub const CHUNK: usize = 4096;
/// Where records begin.
pub const FRONT: usize = 3 * CHUNK;

const MAGIC: &[u8; 8] = crate::formats::WAL.bytes;

/// What a segment says of itself and of the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Title {
    /// The log: drawn when it was made.
    pub log: u64,
    /// The segment's number.
    pub segment: u64,
    /// The one before, where its records end, and the last link of their chain. 0: there was none.
    pub before: u64,
    pub before_end: u32,
    pub chain: u32,
}

impl Title {
    /// The first chunk.
    pub fn bytes(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&self.log.to_le_bytes());
        bytes.extend_from_slice(&self.segment.to_le_bytes());
        bytes.extend_from_slice(&self.before.to_le_bytes());
        bytes.extend_from_slice(&self.before_end.to_le_bytes());
        bytes.extend_from_slice(&self.chain.to_le_bytes());
        let sum = Seal::new(self.log, self.segment).sum(0, &bytes);
        bytes.extend_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// Refuses the front of a segment that has another format version.
    pub fn check_version(front: &[u8]) -> Result<(), String> {
        let seal = Seal::new(long(front, 8), long(front, 16));
        crate::formats::WAL
            .check(front, || front.get(..40).is_some_and(|title| seal.sum(0, title) == number(front, 40)))
    }

    /// Reads the front of segment `number`.
    pub fn read(front: &[u8], segment: u64) -> Option<Self> {
        let title = Self {
            log: long(front, 8),
            segment: long(front, 16),
            before: long(front, 24),
            before_end: number(front, 32),
            chain: number(front, 36),
        };
        let sum = Seal::new(title.log, title.segment).sum(0, front.get(..40)?);
        (front.starts_with(MAGIC) && title.segment == segment && sum == number(front, 40)).then_some(title)
    }
}

/// The bytes of mark `count`, which says that everything before `end` is on disk, and where they go. With `finished` nothing more
/// was written.
pub fn mark(seal: Seal, count: u32, end: u32, finished: bool) -> (u64, Vec<u8>) {
    let at = CHUNK * (1 + count as usize % 2);
    let mut bytes = [u32::from(finished).to_le_bytes(), end.to_le_bytes()].concat();
    let sum = seal.sum(at as u32, &bytes);
    bytes.extend_from_slice(&sum.to_le_bytes());
    (at as u64, bytes)
}

/// Up to where the front says that records were on disk, and whether that was all.
pub fn marked(seal: Seal, front: &[u8]) -> (u32, bool) {
    let read = |at: usize| {
        let bytes = front.get(at..at + 12)?;
        (seal.sum(at as u32, &bytes[..8]) == number(bytes, 8)).then(|| (number(bytes, 4), number(bytes, 0) == 1))
    };
    read(CHUNK).max(read(2 * CHUNK)).unwrap_or((FRONT as u32, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_title_is_valid_for_its_own_segment() {
        let title = Title { log: 5, segment: 6, before: 4, before_end: 20_000, chain: 77 };
        let bytes = title.bytes();
        assert_eq!(Title::read(&bytes, 6), Some(title));
        assert_eq!(Title::read(&bytes, 7), None);
        assert_eq!(Title::read(&bytes[..30], 6), None);
    }

    #[test]
    fn the_later_mark_counts() {
        let seal = Seal::new(1, 1);
        let mut front = vec![0; FRONT];
        assert_eq!(marked(seal, &front), (FRONT as u32, false));
        for (count, end) in [(0, 13_000), (1, 14_000), (2, 15_000)] {
            let (at, bytes) = mark(seal, count, end, count == 2);
            front[at as usize..at as usize + bytes.len()].copy_from_slice(&bytes);
            assert_eq!(marked(seal, &front), (end, count == 2));
        }
        front[CHUNK] ^= 1;
        assert_eq!(marked(seal, &front), (14_000, false));
    }
}
