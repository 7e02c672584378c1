//! CRC-32C, the checksum of all stored data and of the packets between nodes.
//!
//! The crate `crc-fast` covers long buffers with carry-less multiplication. It chooses its routine anew for each
//! buffer and aligns that byte by byte, which costs more than the checksum of a small message's fields. Those are
//! therefore read here with SSE 4.2. This is a crate of its own because choosing an instruction at run time takes
//! `unsafe`, which `natsfleet-core` and `natsfleet-streams` forbid.

#![deny(missing_docs)]

use crc_fast::{CrcAlgorithm, Digest};

/// Returns the checksum of `bytes`.
#[inline]
pub fn crc32c(bytes: &[u8]) -> u32 {
    append_parts(0, &[bytes])
}

/// Continues the checksum `crc` over `bytes`.
#[inline]
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    append_parts(crc, &[bytes])
}

/// Continues the checksum `crc` over the concatenation of `parts`.
#[inline]
pub fn append_parts(crc: u32, parts: &[&[u8]]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("sse4.2") {
        // SAFETY: the processor has SSE 4.2, which is all that the function requires.
        return unsafe { sse42::append_parts(crc, parts) };
    }
    append_with_digest(crc, parts)
}

#[inline(never)]
fn append_with_digest(crc: u32, parts: &[&[u8]]) -> u32 {
    // A finished checksum is the inverse of the state.
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!crc));
    for part in parts {
        digest.update(part);
    }
    digest.finalize() as u32
}

#[cfg(target_arch = "x86_64")]
mod sse42 {
    use std::arch::x86_64::{_mm_crc32_u16, _mm_crc32_u32, _mm_crc32_u64, _mm_crc32_u8};

    /// Below this length, `crc-fast` gains nothing: it multiplies only whole, aligned blocks of 384 bytes.
    const LONG_BYTES: usize = 512;

    #[target_feature(enable = "sse4.2")]
    pub(super) fn append_parts(mut crc: u32, parts: &[&[u8]]) -> u32 {
        for part in parts {
            crc =
                if part.len() < LONG_BYTES { append_short(crc, part) } else { super::append_with_digest(crc, &[part]) };
        }
        crc
    }

    #[inline]
    #[target_feature(enable = "sse4.2")]
    fn append_short(crc: u32, mut bytes: &[u8]) -> u32 {
        let mut wide = u64::from(!crc);
        while let Some((word, rest)) = bytes.split_first_chunk() {
            wide = _mm_crc32_u64(wide, u64::from_le_bytes(*word));
            bytes = rest;
        }
        let mut state = wide as u32;
        if let Some((word, rest)) = bytes.split_first_chunk() {
            state = _mm_crc32_u32(state, u32::from_le_bytes(*word));
            bytes = rest;
        }
        if let Some((word, rest)) = bytes.split_first_chunk() {
            state = _mm_crc32_u16(state, u16::from_le_bytes(*word));
            bytes = rest;
        }
        if let Some(&byte) = bytes.first() {
            state = _mm_crc32_u8(state, byte);
        }
        !state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The definition of the checksum, with the reflected Castagnoli polynomial.
    fn append_by_bit(crc: u32, bytes: &[u8]) -> u32 {
        let mut state = !crc;
        for &byte in bytes {
            state ^= u32::from(byte);
            for _ in 0..8 {
                state = (state >> 1) ^ ((state & 1) * 0x82f6_3b78);
            }
        }
        !state
    }

    #[test]
    fn parts_have_the_checksum_of_their_concatenation() {
        let bytes: Vec<u8> = (0..300_000_u32).map(|at| (at.wrapping_mul(0x9e37_79b9) >> 24) as u8).collect();
        for length in (0..2000).chain([4096, 65_537, 262_144]) {
            let whole = &bytes[length % 67..][..length];
            let (first, second) = whole.split_at(length % 23);
            let seed = length as u32;
            let expected = append_by_bit(seed, whole);
            assert_eq!(crc32c_append(seed, whole), expected, "{length}");
            assert_eq!(append_parts(seed, &[first, &[], second]), expected, "{length}");
            assert_eq!(append_with_digest(seed, &[first, &[], second]), expected, "{length}");
        }
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
    }
}
