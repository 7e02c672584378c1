//! S2 compression for server connections.
//!
//! S2 extends Snappy with repeat offsets and long copies. [`Writer`] emits each flush as a complete stream: an
//! identifier chunk followed by checksummed data chunks. [`Reader`] decodes concatenated streams.
//!
//! Invariants:
//! - The output does not depend on how the input is split across reads.
//! - No input causes a panic, and [`CHUNK_PLAIN_BYTES_MAX`] bounds both decoded and partial chunks.
//! - Padding is never buffered, and a reader owns no heap memory between chunks.
//!
//! Dictionaries and indexes are not supported.

mod block;
mod compress;
mod level;
mod matches;
mod reader;
mod writer;

use std::fmt;

pub use block::{decode_block, read_size};
pub use compress::encode_block;
pub use level::{CompressionMode, Level};
pub use matches::Compressor;
pub use reader::Reader;
pub use writer::{encode_snappy, Writer};

/// Maximum decoded size of a chunk, equal to S2's maximum block size.
pub const CHUNK_PLAIN_BYTES_MAX: usize = 4 << 20;

/// Maximum uncompressed size of the chunks that [`Writer`] emits.
pub const CHUNK_BYTES: usize = 1 << 20;

const IDENTIFIER: [u8; 10] = *b"\xff\x06\x00\x00S2sTwO";
const MAGIC: [&[u8]; 2] = [b"S2sTwO", b"sNaPpY"];
const HEADER_BYTES: usize = 4;
const CHECKSUM_BYTES: usize = 4;
const COMPRESSED: u8 = 0x00;
const UNCOMPRESSED: u8 = 0x01;
const IDENTIFIER_TYPE: u8 = 0xff;
const SKIPPABLE_FROM: u8 = 0x80;

/// Invalid input from the peer. The connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum S2Error {
    /// The stream identifier is missing, or is neither S2 nor Snappy.
    NotS2,
    /// An unknown, unskippable chunk type.
    ChunkUnknown(u8),
    /// A chunk too short for its checksum.
    ChunkTooShort,
    /// A chunk's encoded or decoded size exceeds the limit.
    ChunkTooLong,
    /// A block cannot be decoded.
    BlockCorrupt,
    /// The checksum does not match the decoded data.
    ChecksumMismatch,
}

impl fmt::Display for S2Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotS2 => "s2: missing or invalid stream identifier",
            Self::ChunkUnknown(kind) => return write!(f, "s2: unsupported chunk type {kind:#04x}"),
            Self::ChunkTooShort => "s2: chunk too short for its checksum",
            Self::ChunkTooLong => "s2: chunk exceeds 4 MiB",
            Self::BlockCorrupt => "s2: corrupt block",
            Self::ChecksumMismatch => "s2: checksum mismatch",
        })
    }
}

impl std::error::Error for S2Error {}

/// Masks a CRC-32C as the framing format requires, so that it remains effective on data with embedded CRCs.
fn mask_crc(crc: u32) -> u32 {
    crc.rotate_right(15).wrapping_add(0xa282_ead8)
}
