//! The records of the next WAL write. Large bodies are shared with their owner instead of being copied.

use std::sync::Arc;

use super::files::Part;
use super::record::{encode_header, encode_record, encoded_size, read_u32, ChecksumSeed, Record, HEADER_BYTES};

/// A smaller body is cheaper to copy than to track.
const SHARED_BYTES_MIN: usize = 4 << 10;
/// The buffer shrinks to this size after each write.
const BUFFER_BYTES: usize = 1 << 20;

/// A body that belongs at offset `at` of the buffer.
#[derive(Debug)]
struct SharedBody {
    at: usize,
    body: Arc<Vec<u8>>,
}

/// Encoded records whose header checksums are not filled in yet.
#[derive(Debug, Default)]
pub(super) struct PendingRecords {
    /// Everything except the shared bodies.
    buffer: Vec<u8>,
    shared: Vec<SharedBody>,
    shared_bytes: usize,
}

impl PendingRecords {
    /// Returns the encoded size.
    pub(super) fn len(&self) -> usize {
        self.buffer.len() + self.shared_bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Appends the complete records that `encode` writes.
    pub(super) fn push_with(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        encode(&mut self.buffer);
    }

    /// Appends `record` with `body` in place of its own.
    pub(super) fn push_shared(&mut self, record: &Record<'_>, body: &Arc<Vec<u8>>) {
        let record = &Record { body, ..*record };
        if body.len() < SHARED_BYTES_MIN {
            return encode_record(record, &mut self.buffer);
        }
        encode_header(record, &mut self.buffer);
        let at = self.buffer.len();
        self.buffer.resize(at + encoded_size(body.len()) - HEADER_BYTES - body.len(), 0);
        self.shared.push(SharedBody { at, body: Arc::clone(body) });
        self.shared_bytes += body.len();
    }

    /// Like `ChecksumSeed::write_checksums`.
    pub(super) fn write_checksums(&mut self, seed: ChecksumSeed, mut offset: u32, batch: u32, mut chain: u32) -> u32 {
        let (mut at, mut shared) = (0, self.shared.iter().peekable());
        while let Some(header) = self.buffer.get_mut(at..at + HEADER_BYTES) {
            let size = encoded_size(read_u32(header, 12) as usize);
            chain = seed.write_checksums(header, offset, batch, chain);
            let absent = shared.next_if(|shared| shared.at == at + HEADER_BYTES).map_or(0, |shared| shared.body.len());
            (at, offset) = (at + size - absent, offset + size as u32);
        }
        chain
    }

    /// Returns the encoded records in consecutive parts.
    pub(super) fn parts(&self) -> Vec<Part<'_>> {
        let (mut parts, mut from) = (Vec::with_capacity(2 * self.shared.len() + 1), 0);
        for SharedBody { at, body } in &self.shared {
            parts.extend([Part::Borrowed(&self.buffer[from..*at]), Part::Shared(body)]);
            from = *at;
        }
        parts.push(Part::Borrowed(&self.buffer[from..]));
        parts
    }

    pub(super) fn clear(&mut self) {
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES);
        self.shared.clear();
        self.shared_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_bodies_encode_like_copied_ones() {
        let (mut pending, mut copied) = (PendingRecords::default(), Vec::new());
        for (index, length) in (1..).zip([5001, 0, 3, 4096, 4099, 100, 0, 70_007]) {
            let body = Arc::new(vec![index as u8; length]);
            let record = Record { group: 1, serial: 2, kind: 3, index, term: 4, body: &body };
            pending.push_shared(&record, &body);
            encode_record(&record, &mut copied);
            assert_eq!(pending.len(), copied.len());
        }
        let seed = ChecksumSeed::new(1, 2);
        assert_eq!(pending.write_checksums(seed, 8192, 4096, 9), seed.write_checksums(&mut copied, 8192, 4096, 9));
        assert!(pending.parts().concat() == copied);
    }
}
