//! S2 block encoder.

use super::level::Level;
use super::matches::{
    load_u32, load_u64, match_length, Compressor, HashChains, SearchDepth, COPY2_OFFSET_LIMIT, MATCH_MIN,
};

/// Exclusive limit of an 11-bit copy offset.
const COPY1_OFFSET_LIMIT: usize = 1 << 11;
/// The match search stops this far from the end, so that word loads stay in bounds.
const INPUT_MARGIN: usize = 16;

/// Appends the encoded block, which can be larger than incompressible input. `Level::None` is treated as `Fast`.
pub fn encode_block(plain: &[u8], level: Level, compressor: &mut Compressor, block: &mut Vec<u8>) {
    encode(BlockWriter { plain, block, emitted: 0, offset: 0, is_snappy: false }, level, compressor);
}

/// Appends a block without S2's extensions. `plain` has at most 64 KiB.
pub(super) fn encode_snappy_block(plain: &[u8], compressor: &mut Compressor, block: &mut Vec<u8>) {
    encode(BlockWriter { plain, block, emitted: 0, offset: 0, is_snappy: true }, Level::Fast, compressor);
}

fn encode(mut writer: BlockWriter<'_>, level: Level, compressor: &mut Compressor) {
    let plain = writer.plain;
    push_size(writer.block, plain.len());
    if plain.len() > INPUT_MARGIN {
        match level {
            Level::None | Level::Fast => encode_fast(&mut writer, compressor),
            Level::Better => encode_lazy(&mut writer, compressor, SearchDepth { max_candidates: 6, nice_length: 64 }),
            Level::Best => encode_lazy(&mut writer, compressor, SearchDepth { max_candidates: 48, nice_length: 512 }),
        }
    }
    writer.emit_literals(plain.len());
}

fn push_size(block: &mut Vec<u8>, size: usize) {
    let mut left = size;
    while left >= 0x80 {
        block.push(left as u8 | 0x80);
        left >>= 7;
    }
    block.push(left as u8);
}

/// Greedy search with one candidate per position. The step grows with the distance since the last match.
fn encode_fast(writer: &mut BlockWriter<'_>, compressor: &mut Compressor) {
    let plain = writer.plain;
    let end = plain.len() - INPUT_MARGIN;
    let mut table = compressor.fast_table(plain.len());
    let mut at = 1;
    while at < end {
        let Some(word) = load_u64(plain, at) else { return };
        let candidate = table.replace(word, at);
        if writer.offset != 0 && writer.offset < at && (word >> 8) as u32 == load_u32(plain, at + 1 - writer.offset) {
            // Try the previous offset first, since it often repeats.
            at = writer.emit_match(at + 1, writer.offset);
            continue;
        }
        if candidate < at && load_u32(plain, candidate) == word as u32 && is_worth_copying(plain, candidate, at) {
            at = writer.emit_match(at, at - candidate);
            if let Some(word) = load_u64(plain, at - 2) {
                table.replace(word, at - 2);
            }
            continue;
        }
        at += 1 + ((at - writer.emitted) >> 6);
    }
}

/// A copy with a 32-bit offset costs five bytes, so it needs a match of at least eight.
fn is_worth_copying(plain: &[u8], candidate: usize, at: usize) -> bool {
    at - candidate < COPY2_OFFSET_LIMIT || load_u32(plain, candidate + 4) == load_u32(plain, at + 4)
}

/// Lazy matching: takes the best hash chain candidate unless the next position has a better one.
fn encode_lazy(writer: &mut BlockWriter<'_>, compressor: &mut Compressor, depth: SearchDepth) {
    let plain = writer.plain;
    let end = plain.len() - INPUT_MARGIN;
    let mut matches = HashChains::new(compressor, plain, depth);
    let mut at = 1;
    while at < end {
        let Some(mut best) = matches.best(at, writer.offset) else {
            at += 1 + ((at - writer.emitted) >> 8);
            continue;
        };
        while best.length < depth.nice_length && at + 1 < end {
            match matches.best(at + 1, writer.offset) {
                Some(next) if next.gain > best.gain + 1 => (best, at) = (next, at + 1),
                _ => break,
            }
        }
        at = writer.emit_match(at, best.offset);
    }
}

/// Emits the literals and copies of a block.
struct BlockWriter<'a> {
    plain: &'a [u8],
    block: &'a mut Vec<u8>,
    /// Input before this position has been encoded.
    emitted: usize,
    /// The offset of the last copy.
    offset: usize,
    is_snappy: bool,
}

impl BlockWriter<'_> {
    /// Extends the match at `at` in both directions and emits it. Returns its end position.
    fn emit_match(&mut self, at: usize, offset: usize) -> usize {
        let plain = self.plain;
        let mut start = at;
        while start > self.emitted && start > offset && plain.get(start - 1) == plain.get(start - 1 - offset) {
            start -= 1;
        }
        let end = at + match_length(plain, at - offset, at);
        self.emit_literals(start);
        self.emit_copy(offset, end - start);
        self.emitted = end;
        end
    }

    fn emit_literals(&mut self, until: usize) {
        let Some(bytes) = self.plain.get(self.emitted..until).filter(|bytes| !bytes.is_empty()) else { return };
        let last = bytes.len() - 1;
        match last {
            0..=59 => self.block.push((last as u8) << 2),
            60..=0xff => self.block.extend([60 << 2, last as u8]),
            0x100..=0xffff => self.block.extend([61 << 2, last as u8, (last >> 8) as u8]),
            _ => self.block.extend([62 << 2, last as u8, (last >> 8) as u8, (last >> 16) as u8]),
        }
        self.block.extend_from_slice(bytes);
        self.emitted = until;
    }

    fn emit_copy(&mut self, offset: usize, length: usize) {
        let same_offset = std::mem::replace(&mut self.offset, offset) == offset;
        let [low, high, third, fourth] = (offset as u32).to_le_bytes();
        if self.is_snappy {
            for start in (0..length).step_by(64) {
                self.block.extend([(((length - start).min(64) - 1) as u8) << 2 | 2, low, high]);
            }
            return;
        }
        if (MATCH_MIN..12).contains(&length) && offset < COPY1_OFFSET_LIMIT && !(same_offset && length <= 8) {
            self.block.extend([(high << 5) | ((length - 4) as u8) << 2 | 1, low]);
            return;
        }
        if same_offset && length >= 4 {
            self.emit_repeat(length);
            return;
        }
        // The remainder of a long match is emitted as a repeat, which must be at least four bytes.
        let first = if length <= 64 { length } else { 60 };
        let tag = ((first - 1) as u8) << 2;
        if offset < COPY2_OFFSET_LIMIT {
            self.block.extend([tag | 2, low, high]);
        } else {
            self.block.extend([tag | 3, low, high, third, fourth]);
        }
        if length > first {
            self.emit_repeat(length - first);
        }
    }

    fn emit_repeat(&mut self, length: usize) {
        match length - 4 {
            short @ 0..=4 => self.block.extend([(short as u8) << 2 | 1, 0]),
            more @ 5..=0x103 => self.block.extend([5 << 2 | 1, 0, (more - 4) as u8]),
            more @ 0x104..=0x1_00ff => {
                let [low, high, ..] = ((more - 0x100) as u32).to_le_bytes();
                self.block.extend([6 << 2 | 1, 0, low, high]);
            }
            more => {
                let [low, high, third, _] = ((more - 0x1_0000) as u32).to_le_bytes();
                self.block.extend([7 << 2 | 1, 0, low, high, third]);
            }
        }
    }
}
