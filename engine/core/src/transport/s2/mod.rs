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
mod error;
mod level;
mod matches;
mod reader;
mod writer;

pub use block::{decode_block, read_size};
pub use compress::{encode_block, Compressor};
pub use error::S2Error;
pub use level::{CompressionMode, Level};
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

/// Masks a CRC-32C as the framing format requires, so that it remains effective on data with embedded CRCs.
fn mask_crc(crc: u32) -> u32 {
    crc.rotate_right(15).wrapping_add(0xa282_ead8)
}
