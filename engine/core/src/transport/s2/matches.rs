//! Match finders for the S2 encoder.

/// Minimum match length.
pub(super) const MATCH_MIN: usize = 4;
const FAST_BITS: std::ops::RangeInclusive<u32> = 8..=14;
/// The fast table finds matches of this length in a large block. Shorter ones occur there by chance, as in hexadecimal IDs.
/// They save next to nothing, and slow down both the encoder and the decoder.
const LARGE_MATCH_MIN: usize = 6;
const LARGE_BLOCK_BYTES: usize = 128 << 10;
const CHAIN_BITS: std::ops::RangeInclusive<u32> = 8..=16;
const NO_POSITION: u32 = u32::MAX;
/// Exclusive limit of a 16-bit copy offset.
pub(super) const COPY2_OFFSET_LIMIT: usize = 1 << 16;

/// Per-thread hash tables, allocated on first use. No state carries over between blocks.
#[derive(Debug, Default)]
pub struct Compressor {
    fast: Vec<u32>,
    heads: Vec<u32>,
    prev: Vec<u32>,
}

/// Maps the hash of a word's first bytes to its latest position. Collisions overwrite.
pub(super) struct FastTable<'a> {
    slots: &'a mut [u32],
    bits: u32,
    /// The bits at the end of a word that the hash leaves out.
    ignored_bits: usize,
}

impl Compressor {
    /// Returns a cleared table scaled to the block size, so that small blocks do not pay for clearing a large one.
    pub(super) fn fast_table(&mut self, size: usize) -> FastTable<'_> {
        let bits = bits_for(size, FAST_BITS);
        if self.fast.len() < 1 << bits {
            self.fast.resize(1 << bits, 0);
        }
        let slots = self.fast.get_mut(..1 << bits).unwrap_or_default();
        slots.fill(0);
        let hashed_bytes = if size >= LARGE_BLOCK_BYTES { LARGE_MATCH_MIN } else { MATCH_MIN };
        FastTable { slots, bits, ignored_bits: 64 - 8 * hashed_bytes }
    }
}

impl FastTable<'_> {
    /// Stores the position of `word` and returns the slot's previous position, or 0 if there was none.
    pub(super) fn replace(&mut self, word: u64, at: usize) -> usize {
        let hash = (word << self.ignored_bits).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - self.bits);
        match self.slots.get_mut(hash as usize) {
            Some(slot) => std::mem::replace(slot, at as u32) as usize,
            None => 0,
        }
    }
}

/// Search limits.
#[derive(Clone, Copy)]
pub(super) struct SearchDepth {
    /// Maximum number of candidates per position.
    pub max_candidates: usize,
    /// Stop searching at a match of this length.
    pub nice_length: usize,
}

/// A match, with the bytes that it saves over literals in `gain`.
#[derive(Clone, Copy)]
pub(super) struct Match {
    pub offset: usize,
    pub length: usize,
    pub gain: usize,
}

/// Hash chains of word positions, newest first.
pub(super) struct HashChains<'a> {
    plain: &'a [u8],
    heads: &'a mut [u32],
    prev: &'a mut [u32],
    bits: u32,
    depth: SearchDepth,
    /// Positions before this are in the table.
    inserted: usize,
}

impl<'a> HashChains<'a> {
    pub(super) fn new(tables: &'a mut Compressor, plain: &'a [u8], depth: SearchDepth) -> Self {
        let bits = bits_for(plain.len(), CHAIN_BITS);
        tables.heads.clear();
        tables.heads.resize(1 << bits, NO_POSITION);
        if tables.prev.len() < plain.len() {
            tables.prev.resize(plain.len(), NO_POSITION);
        }
        Self { plain, heads: &mut tables.heads, prev: &mut tables.prev, bits, depth, inserted: 0 }
    }

    /// Returns the match at `at` that saves the most bytes. `last` is the previous offset, which is the cheapest to
    /// encode.
    pub(super) fn best(&mut self, at: usize, last: usize) -> Option<Match> {
        self.insert_until(at);
        let plain = self.plain;
        let mut best: Option<Match> = None;
        if last != 0 && last <= at {
            best = try_match(plain, at - last, at, 2);
        }
        let current = load_u32(plain, at);
        let mut candidate = self.heads.get(hash(current, self.bits)).copied().unwrap_or(NO_POSITION);
        for _ in 0..self.depth.max_candidates {
            let from = candidate as usize;
            if candidate == NO_POSITION || from >= at {
                break;
            }
            let cost = if at - from < COPY2_OFFSET_LIMIT { 3 } else { 5 };
            // A longer match must also match the byte just past the current best.
            let best_length = best.map_or(0, |found| found.length);
            if plain.get(from + best_length) == plain.get(at + best_length) {
                if let Some(found) = try_match(plain, from, at, cost) {
                    if best.is_none_or(|known| found.gain > known.gain) {
                        best = Some(found);
                    }
                    if found.length >= self.depth.nice_length {
                        break;
                    }
                }
            }
            candidate = self.prev.get(from).copied().unwrap_or(NO_POSITION);
        }
        best
    }

    fn insert_until(&mut self, at: usize) {
        while self.inserted < at {
            let slot = hash(load_u32(self.plain, self.inserted), self.bits);
            if let (Some(head), Some(prev)) = (self.heads.get_mut(slot), self.prev.get_mut(self.inserted)) {
                *prev = std::mem::replace(head, self.inserted as u32);
            }
            self.inserted += 1;
        }
    }
}

fn try_match(plain: &[u8], from: usize, at: usize, cost: usize) -> Option<Match> {
    let length = match_length(plain, from, at);
    (length >= MATCH_MIN && length > cost).then(|| Match { offset: at - from, length, gain: length - cost })
}

/// Returns the length of the common prefix at positions `from` and `at`.
#[inline]
pub(super) fn match_length(plain: &[u8], from: usize, at: usize) -> usize {
    let mut length = 0;
    while let (Some(current), Some(previous)) = (load_u64(plain, at + length), load_u64(plain, from + length)) {
        if current != previous {
            return length + ((current ^ previous).trailing_zeros() / 8) as usize;
        }
        length += 8;
    }
    while plain.get(at + length).is_some_and(|byte| plain.get(from + length) == Some(byte)) {
        length += 1;
    }
    length
}

pub(super) fn load_u64(plain: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*plain.get(at..)?.first_chunk()?))
}

/// Loads a little-endian u32, or returns 0 if fewer than four bytes remain.
pub(super) fn load_u32(plain: &[u8], at: usize) -> u32 {
    match plain.get(at..at + 4) {
        Some(&[a, b, c, d]) => u32::from_le_bytes([a, b, c, d]),
        _ => 0,
    }
}

fn hash(word: u32, bits: u32) -> usize {
    (word.wrapping_mul(0x9e37_79b1) >> (32 - bits)) as usize
}

fn bits_for(size: usize, bounds: std::ops::RangeInclusive<u32>) -> u32 {
    (usize::BITS - size.leading_zeros()).clamp(*bounds.start(), *bounds.end())
}
