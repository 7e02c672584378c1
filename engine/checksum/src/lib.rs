//! CRC-32C of the short fields of a message.
//!
//! The crate `crc32c` is made for long buffers. It aligns each one byte by byte and divides it for three parallel
//! lanes, which costs more than the checksum of a small message itself. This is a crate of its own because choosing an
//! instruction at run time takes `unsafe`, which `natsfleet-streams` forbids.

#![deny(missing_docs)]

/// Continues the checksum `crc` over the concatenation of `parts`.
#[inline]
pub fn append_parts(mut crc: u32, parts: &[&[u8]]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("sse4.2") {
        // SAFETY: the processor has SSE 4.2, which is all that the function requires.
        return unsafe { sse42::append_parts(crc, parts) };
    }
    for part in parts {
        crc = crc32c::crc32c_append(crc, part);
    }
    crc
}

#[cfg(target_arch = "x86_64")]
mod sse42 {
    use std::arch::x86_64::{_mm_crc32_u16, _mm_crc32_u32, _mm_crc32_u64, _mm_crc32_u8};

    /// From this length on, the parallel lanes of `crc32c` are faster.
    const LONG_BYTES: usize = 768;

    #[target_feature(enable = "sse4.2")]
    pub(super) fn append_parts(mut crc: u32, parts: &[&[u8]]) -> u32 {
        for part in parts {
            crc = if part.len() < LONG_BYTES { append_short(crc, part) } else { crc32c::crc32c_append(crc, part) };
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

    #[test]
    fn parts_have_the_checksum_of_their_concatenation() {
        let bytes: Vec<u8> = (0..1000_u32).map(|at| (at.wrapping_mul(0x9e37_79b9) >> 24) as u8).collect();
        for length in 0..bytes.len() {
            let whole = &bytes[..length];
            let (first, second) = whole.split_at(length % 23);
            let seed = length as u32;
            assert_eq!(append_parts(seed, &[first, &[], second]), crc32c::crc32c_append(seed, whole), "{length}");
        }
        assert_eq!(append_parts(0, &[b"123456789"]), 0xe306_9283);
    }
}
