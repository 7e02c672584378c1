//! Seeded hashing for tables whose keys come from the network.

use std::collections::HashMap;

use siphasher::sip::SipHasher24;

/// Hash state seeded by the I/O driver at startup. The seed prevents crafted collisions and makes simulations
/// reproducible.
pub type SeededState = foldhash::quality::SeedableRandomState;

/// A map keyed by bytes.
pub type BytesMap<V> = HashMap<Box<[u8]>, V, SeededState>;

/// Returns the hash state for `seed`.
pub fn seeded_state(seed: u64) -> SeededState {
    SeededState::with_seed(seed, foldhash::SharedSeed::global_fixed())
}

/// A deterministic, non-cryptographic RNG (SplitMix64), used to pick queue members and weighted mappings.
#[derive(Debug, Clone)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next 64 random bits.
    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a nearly uniform value in `0..bound`, or 0 if `bound` is 0.
    #[inline]
    pub fn below(&mut self, bound: u32) -> u32 {
        ((u64::from((self.next_u64() >> 32) as u32) * u64::from(bound)) >> 32) as u32
    }
}

/// Computes SipHash-2-4, a keyed hash for values that must be unguessable.
pub fn siphash(key: (u64, u64), message: &[u8]) -> u64 {
    SipHasher24::new_with_keys(key.0, key.1).hash(message)
}

/// Spreads a 32-bit hash over 64 bits.
#[inline]
pub fn table_hash(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn siphash_matches_reference_vectors() {
        let key = (0x0706_0504_0302_0100, 0x0f0e_0d0c_0b0a_0908);
        let message: Vec<u8> = (0..15).collect();
        assert_eq!(siphash(key, &message), 0xa129_ca61_49be_45e5);
        assert_eq!(siphash(key, &[]), 0x726f_db47_dd0e_0e31);
    }
}
