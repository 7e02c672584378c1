//! Incremental decoder for concatenated S2 streams.

use super::block::decode_block;
use super::{
    mask_crc, S2Error, CHECKSUM_BYTES, CHUNK_PLAIN_BYTES_MAX, COMPRESSED, HEADER_BYTES, IDENTIFIER_TYPE, MAGIC,
    SKIPPABLE_FROM, UNCOMPRESSED,
};

/// Bytes by which a compressed block may exceed the maximum decoded size.
const BLOCK_OVERHEAD_MAX: usize = 64;

/// The decoder state of one connection.
#[derive(Debug, Default)]
pub struct Reader {
    /// Undecoded input, starting at a chunk boundary.
    buffered: Vec<u8>,
    /// Bytes of a padding chunk left to skip.
    skip: usize,
    identified: bool,
    /// The last call reached its output limit with complete chunks still buffered.
    more: bool,
}

impl Reader {
    /// Decodes `input` into `plain` until that holds at least `soft_limit` bytes.
    ///
    /// `Ok(true)` means that complete chunks remain: drain `plain` and call again, with or without new input. The
    /// output exceeds `soft_limit` by at most [`CHUNK_PLAIN_BYTES_MAX`]. The reader must not be used after an error.
    pub fn read(&mut self, input: &[u8], soft_limit: usize, plain: &mut Vec<u8>) -> Result<bool, S2Error> {
        if self.buffered.is_empty() {
            let used = self.read_chunks(input, soft_limit, plain)?;
            self.buffered.extend_from_slice(input.get(used..).unwrap_or(&[]));
        } else {
            let mut buffered = std::mem::take(&mut self.buffered);
            buffered.extend_from_slice(input);
            let used = self.read_chunks(&buffered, soft_limit, plain)?;
            if used == 0 {
                self.buffered = buffered;
            } else {
                self.buffered.extend_from_slice(buffered.get(used..).unwrap_or(&[]));
            }
        }
        Ok(self.more)
    }

    /// Returns true if `read` can make progress without new input.
    pub fn has_more(&self) -> bool {
        self.more
    }

    /// Returns the reader's heap usage.
    pub fn buffered_bytes(&self) -> usize {
        self.buffered.capacity()
    }

    /// Decodes complete chunks and returns the number of bytes consumed.
    fn read_chunks(&mut self, input: &[u8], soft_limit: usize, plain: &mut Vec<u8>) -> Result<usize, S2Error> {
        let mut at = 0;
        self.more = false;
        loop {
            let skipped = self.skip.min(input.len() - at);
            self.skip -= skipped;
            at += skipped;
            let rest = input.get(at..).unwrap_or(&[]);
            let Some((kind, length)) = parse_header(rest)? else { return Ok(at) };
            if !self.identified && kind != IDENTIFIER_TYPE {
                return Err(S2Error::NotS2);
            }
            if (SKIPPABLE_FROM..IDENTIFIER_TYPE).contains(&kind) {
                at += HEADER_BYTES;
                self.skip = length;
                continue;
            }
            let Some(body) = rest.get(HEADER_BYTES..HEADER_BYTES + length) else { return Ok(at) };
            if kind != IDENTIFIER_TYPE && plain.len() >= soft_limit {
                self.more = true;
                return Ok(at);
            }
            self.read_chunk(kind, body, plain)?;
            at += HEADER_BYTES + length;
        }
    }

    fn read_chunk(&mut self, kind: u8, body: &[u8], plain: &mut Vec<u8>) -> Result<(), S2Error> {
        if kind == IDENTIFIER_TYPE {
            self.identified = true;
            return if MAGIC.contains(&body) { Ok(()) } else { Err(S2Error::NotS2) };
        }
        let Some((checksum, data)) = body.split_first_chunk::<CHECKSUM_BYTES>() else {
            return Err(S2Error::ChunkTooShort);
        };
        let start = plain.len();
        if kind == COMPRESSED {
            decode_block(data, CHUNK_PLAIN_BYTES_MAX, plain)?;
        } else {
            plain.extend_from_slice(data);
        }
        if mask_crc(natsfleet_checksum::crc32c(plain.get(start..).unwrap_or(&[]))) != u32::from_le_bytes(*checksum) {
            plain.truncate(start);
            return Err(S2Error::ChecksumMismatch);
        }
        Ok(())
    }
}

/// Parses a chunk's type and length, or returns `None` if the header is incomplete. Rejects invalid headers without
/// waiting for the body.
fn parse_header(input: &[u8]) -> Result<Option<(u8, usize)>, S2Error> {
    let Some(&[kind, low, middle, high]) = input.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    let length = u32::from_le_bytes([low, middle, high, 0]) as usize;
    let bound = CHECKSUM_BYTES + CHUNK_PLAIN_BYTES_MAX;
    match kind {
        COMPRESSED if length > bound + BLOCK_OVERHEAD_MAX => Err(S2Error::ChunkTooLong),
        UNCOMPRESSED if length > bound => Err(S2Error::ChunkTooLong),
        COMPRESSED | UNCOMPRESSED if length < CHECKSUM_BYTES => Err(S2Error::ChunkTooShort),
        IDENTIFIER_TYPE if MAGIC.iter().all(|magic| magic.len() != length) => Err(S2Error::NotS2),
        COMPRESSED | UNCOMPRESSED | SKIPPABLE_FROM.. => Ok(Some((kind, length))),
        unknown => Err(S2Error::ChunkUnknown(unknown)),
    }
}
