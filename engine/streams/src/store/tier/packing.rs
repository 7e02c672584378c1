//! Compresses bytes of any length, as a series of `[varint length][S2 block]`.

use natsfleet_core::transport::s2::{decode_block, encode_block, Compressor, Level};

use crate::encoding::binary::{push_varint, read_varint};

/// The largest block that S2 allows. A chunk with one large message has several.
const PART_BYTES: usize = 4 << 20;

pub(super) fn pack(plain: &[u8], compressor: &mut Compressor, out: &mut Vec<u8>) {
    let mut block = Vec::new();
    for part in plain.chunks(PART_BYTES) {
        block.clear();
        encode_block(part, Level::Fast, compressor, &mut block);
        push_varint(out, block.len() as u64);
        out.extend_from_slice(&block);
    }
}

/// Returns `None` if `packed` is not a result of `pack`.
pub(super) fn unpack(mut packed: &[u8]) -> Option<Vec<u8>> {
    let mut plain = Vec::new();
    while !packed.is_empty() {
        let length = usize::try_from(read_varint(&mut packed)?).ok()?;
        let (block, rest) = packed.split_at_checked(length)?;
        decode_block(block, PART_BYTES, &mut plain).ok()?;
        packed = rest;
    }
    Some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One S2 block cannot express a repetition of more than 16 MiB.
    #[test]
    fn long_repetition_is_unpacked_whole() {
        for length in [0, 1, 17 << 20] {
            let plain = vec![7; length];
            let mut packed = Vec::new();
            pack(&plain, &mut Compressor::default(), &mut packed);
            assert!(packed.len() < 200 && unpack(&packed) == Some(plain), "{length}");
        }
    }
}
