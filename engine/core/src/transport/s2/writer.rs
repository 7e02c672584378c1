//! S2 stream encoder. Each flush is a complete stream.

use super::compress::{encode_block, encode_snappy_block};
use super::level::Level;
use super::matches::{Compressor, COPY2_OFFSET_LIMIT};
use super::{mask_crc, CHECKSUM_BYTES, CHUNK_BYTES, COMPRESSED, HEADER_BYTES, IDENTIFIER, UNCOMPRESSED};

/// Shorter input is not worth compressing.
const COMPRESS_MIN: usize = 48;

/// Encodes S2 streams. It holds only scratch memory, so one instance per thread is enough.
#[derive(Debug, Default)]
pub struct Writer {
    compressor: Compressor,
    scratch: Vec<u8>,
}

impl Writer {
    /// Appends a complete stream for the concatenation of `pieces`. Writes nothing for empty input.
    pub fn encode(&mut self, pieces: &[&[u8]], level: Level, wire: &mut Vec<u8>) {
        let total: usize = pieces.iter().map(|piece| piece.len()).sum();
        if total == 0 {
            return;
        }
        wire.extend_from_slice(&IDENTIFIER);
        if let [piece] = pieces {
            for chunk in piece.chunks(CHUNK_BYTES) {
                self.push_chunk(&[chunk], level, wire);
            }
            return;
        }
        if total <= CHUNK_BYTES && (level == Level::None || total < COMPRESS_MIN) {
            self.push_chunk(pieces, Level::None, wire);
            return;
        }
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.clear();
        for piece in pieces {
            scratch.extend_from_slice(piece);
        }
        for chunk in scratch.chunks(CHUNK_BYTES) {
            self.push_chunk(&[chunk], level, wire);
        }
        scratch.shrink_to(CHUNK_BYTES);
        self.scratch = scratch;
    }

    fn push_chunk(&mut self, pieces: &[&[u8]], level: Level, wire: &mut Vec<u8>) {
        let crc = pieces.iter().fold(0, |crc, piece| natsfleet_checksum::crc32c_append(crc, piece));
        let total: usize = pieces.iter().map(|piece| piece.len()).sum();
        if let (true, true, [plain]) = (level != Level::None, total >= COMPRESS_MIN, pieces) {
            let start = wire.len();
            push_header(wire, COMPRESSED, 0, crc);
            encode_block(plain, level, &mut self.compressor, wire);
            let compressed_len = wire.len() - start - HEADER_BYTES;
            if compressed_len < total + CHECKSUM_BYTES {
                if let Some(length) = wire.get_mut(start + 1..start + HEADER_BYTES) {
                    length.copy_from_slice(&length_bytes(compressed_len));
                }
                return;
            }
            wire.truncate(start);
        }
        push_header(wire, UNCOMPRESSED, total + CHECKSUM_BYTES, crc);
        for piece in pieces {
            wire.extend_from_slice(piece);
        }
    }
}

/// Returns `plain` in Snappy's framing format.
pub fn encode_snappy(plain: &[u8]) -> Vec<u8> {
    let (mut wire, mut block, mut compressor) = (b"\xff\x06\x00\x00sNaPpY".to_vec(), Vec::new(), Compressor::default());
    for chunk in plain.chunks(COPY2_OFFSET_LIMIT) {
        block.clear();
        encode_snappy_block(chunk, &mut compressor, &mut block);
        let (kind, data) = if block.len() < chunk.len() { (COMPRESSED, &block[..]) } else { (UNCOMPRESSED, chunk) };
        push_header(&mut wire, kind, data.len() + CHECKSUM_BYTES, natsfleet_checksum::crc32c(chunk));
        wire.extend_from_slice(data);
    }
    wire
}

fn push_header(wire: &mut Vec<u8>, kind: u8, length: usize, crc: u32) {
    wire.push(kind);
    wire.extend_from_slice(&length_bytes(length));
    wire.extend_from_slice(&mask_crc(crc).to_le_bytes());
}

fn length_bytes(length: usize) -> [u8; 3] {
    let [low, middle, high, ..] = (length as u32).to_le_bytes();
    [low, middle, high]
}
