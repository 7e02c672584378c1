//! The per-connection output buffer.
//!
//! Within one read cycle, large payloads are borrowed as ranges of the input buffer instead of being copied. The I/O
//! driver flushes at the end of the cycle, and `detach` copies anything unwritten. A slow subscriber therefore never
//! pins a publisher's read buffer, and `pending` reflects real memory use.

use std::collections::VecDeque;

use crate::invariants::{require, Checked};
use crate::transport::buffer_pool::{Borrowed, BufferPool, PooledBuffer, Ranges, BLOCK_MAX};

/// Parts of at least this size are borrowed from the input instead of copied.
pub const BORROW_MIN: usize = 1024;

/// Backlog block sizes are powers of two that grow with the backlog.
const BLOCK_MIN: usize = 4 << 10;

/// Output pending for more than one cycle. Blocks are never reallocated and come in a few sizes, so other connections
/// can reuse them.
#[derive(Debug, Default)]
struct Backlog {
    blocks: VecDeque<Vec<u8>>,
    /// Bytes of the first block already written.
    head: usize,
    allocated: usize,
}

impl Backlog {
    /// Appends `part`. `total` is the expected backlog size and determines the block size.
    fn append(&mut self, mut part: &[u8], total: usize, pool: &mut BufferPool) {
        while !part.is_empty() {
            match self.blocks.back_mut().filter(|block| block.len() < block.capacity()) {
                Some(block) => {
                    let fits = part.len().min(block.capacity() - block.len());
                    let (now, later) = part.split_at(fits);
                    block.extend_from_slice(now);
                    part = later;
                }
                None => {
                    let bytes = ((self.allocated.max(total)) / 4).next_power_of_two().clamp(BLOCK_MIN, BLOCK_MAX);
                    let block = pool.take_block(bytes);
                    self.allocated += block.capacity();
                    self.blocks.push_back(block);
                }
            }
        }
    }

    fn consume(&mut self, part: usize, pool: &mut BufferPool) {
        self.head += part;
        while self.blocks.front().is_some_and(|block| block.len() <= self.head) {
            if let Some(done) = self.blocks.pop_front() {
                self.head -= done.len();
                self.allocated -= done.capacity();
                pool.put_block(done);
            }
        }
    }
}

/// An output buffer: a backlog followed by owned bytes interleaved with borrowed input ranges.
#[derive(Debug, Default)]
pub struct OutBuf {
    backlog: Option<Box<Backlog>>,
    backlog_bytes: usize,
    bytes: Vec<u8>,
    head: usize,
    borrowed: Ranges,
    borrowed_bytes: usize,
    /// `bytes` holds data left over from an earlier flush.
    carried_over: bool,
}

impl OutBuf {
    /// Returns the number of unwritten bytes.
    #[inline]
    pub fn pending(&self) -> usize {
        self.backlog_bytes + self.bytes.len() - self.head + self.borrowed_bytes
    }

    /// Returns true if no output is pending.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.pending() == 0
    }

    /// Returns true if pending output borrows from the current input.
    pub fn has_borrowed(&self) -> bool {
        !self.borrowed.is_empty()
    }

    /// Checks the counters against the data.
    pub fn check_invariants(&self) -> Checked {
        let (stored, allocated) = self.backlog.as_deref().map_or((0, 0), |backlog| {
            let stored = backlog.blocks.iter().map(Vec::len).sum::<usize>().wrapping_sub(backlog.head);
            (stored, backlog.blocks.iter().map(Vec::capacity).sum::<usize>() + self.bytes.capacity())
        });
        require(stored == self.backlog_bytes, "an output buffer counts its backlog")?;
        require(self.backlog.is_none() || allocated == self.allocated_bytes(), "an output buffer counts its memory")?;
        let borrowed: usize = self.borrowed.iter().map(|range| range.len).sum();
        require(borrowed == self.borrowed_bytes, "an output buffer counts the bytes that it references")?;
        let positions = self.borrowed.iter().map(|range| range.after).chain([self.bytes.len()]);
        require([self.head].into_iter().chain(positions).is_sorted(), "references lie in order in the unwritten output")
    }

    /// Appends a copy of `part`.
    #[inline]
    pub fn push(&mut self, part: &[u8]) {
        self.bytes.extend_from_slice(part);
    }

    /// Appends `len` bytes at offset `from` of the current input without copying them.
    pub fn push_borrowed(&mut self, from: usize, len: usize) {
        self.borrowed.push(Borrowed { after: self.bytes.len(), from, len });
        self.borrowed_bytes += len;
    }

    /// Calls `chunk` with each pending slice in order until it returns false. `input` is the current input buffer.
    pub fn chunks<'a>(&'a self, input: &'a [u8], mut chunk: impl FnMut(&'a [u8]) -> bool) {
        if let Some(backlog) = &self.backlog {
            let mut head = backlog.head;
            for block in &backlog.blocks {
                if !chunk(block.get(head..).unwrap_or(&[])) {
                    return;
                }
                head = 0;
            }
        }
        self.recent_chunks(input, chunk);
    }

    fn recent_chunks<'a>(&'a self, input: &'a [u8], mut chunk: impl FnMut(&'a [u8]) -> bool) {
        let mut at = self.head;
        for b in &self.borrowed {
            if b.after > at {
                if !chunk(self.bytes.get(at..b.after).unwrap_or(&[])) {
                    return;
                }
                at = b.after;
            }
            if !chunk(input.get(b.from..b.from + b.len).unwrap_or(&[])) {
                return;
            }
        }
        if at < self.bytes.len() {
            chunk(self.bytes.get(at..).unwrap_or(&[]));
        }
    }

    /// Discards `written` bytes from the front and returns freed blocks to `pool`.
    pub fn consume(&mut self, mut written: usize, pool: &mut BufferPool) {
        if let Some(backlog) = &mut self.backlog {
            let part = written.min(self.backlog_bytes);
            written -= part;
            self.backlog_bytes -= part;
            backlog.consume(part, pool);
            if self.backlog_bytes == 0 {
                self.backlog = None;
            }
        }
        let mut consumed = 0;
        for b in &mut self.borrowed {
            let own = b.after - self.head;
            if written < own {
                break;
            }
            written -= own;
            self.head = b.after;
            let part = written.min(b.len);
            written -= part;
            b.from += part;
            b.len -= part;
            self.borrowed_bytes -= part;
            if b.len > 0 {
                break;
            }
            consumed += 1;
        }
        self.borrowed.drain(..consumed);
        self.head = (self.head + written).min(self.bytes.len());
        if self.is_empty() {
            self.bytes.clear();
            self.borrowed.clear();
            self.head = 0;
            self.carried_over = false;
        }
    }

    /// Copies borrowed data so that `input` can be reused. Data left over from an earlier flush moves to the backlog.
    ///
    /// The cost depends on the recently added data, not on the size of the backlog.
    pub fn detach(&mut self, input: &[u8], pool: &mut BufferPool) {
        debug_assert!(
            self.borrowed.iter().all(|range| range.from + range.len <= input.len()),
            "output references another read buffer"
        );
        if self.is_empty() {
            return;
        }
        // Copy large data straight into blocks; odd-sized allocations fragment the heap.
        let is_large = self.has_borrowed() && self.pending() > BLOCK_MAX;
        if self.carried_over || self.backlog.is_some() || is_large {
            self.move_to_backlog(input, pool);
        } else {
            self.copy_borrowed(input);
            self.carried_over = true;
        }
    }

    fn copy_borrowed(&mut self, input: &[u8]) {
        if let Some(first) = self.borrowed.first() {
            let start = first.after;
            let own = self.bytes.split_off(start);
            self.bytes.reserve(own.len() + self.borrowed_bytes);
            let mut at = 0;
            for b in &self.borrowed {
                self.bytes.extend_from_slice(own.get(at..b.after - start).unwrap_or(&[]));
                at = b.after - start;
                self.bytes.extend_from_slice(input.get(b.from..b.from + b.len).unwrap_or(&[]));
            }
            self.bytes.extend_from_slice(own.get(at..).unwrap_or(&[]));
            self.borrowed = Ranges::new();
            self.borrowed_bytes = 0;
        }
    }

    fn move_to_backlog(&mut self, input: &[u8], pool: &mut BufferPool) {
        let mut backlog = self.backlog.take().unwrap_or_default();
        let total = self.pending();
        self.recent_chunks(input, |part| {
            backlog.append(part, total, pool);
            true
        });
        self.backlog_bytes = total;
        self.backlog = Some(backlog);
        pool.put_buffer(self.take_buffers());
    }

    fn take_buffers(&mut self) -> PooledBuffer {
        self.head = 0;
        self.borrowed_bytes = 0;
        self.carried_over = false;
        PooledBuffer { bytes: std::mem::take(&mut self.bytes), borrowed: std::mem::take(&mut self.borrowed) }
    }

    /// Prepends `older`, which must not contain borrowed data. `input` is the current input buffer.
    pub fn prepend(&mut self, mut older: OutBuf, input: &[u8], pool: &mut BufferPool) {
        debug_assert!(!older.has_borrowed(), "output that a writer returns still references a read buffer");
        if older.is_empty() {
            if self.is_unallocated() {
                self.adopt_buffers(older.take_buffers());
            } else {
                older.release_if_empty(pool);
            }
            return;
        }
        if !self.is_empty() {
            let pending = older.pending() + self.pending();
            older.move_to_backlog(&[], pool);
            if let Some(backlog) = &mut older.backlog {
                self.chunks(input, |part| {
                    backlog.append(part, pending, pool);
                    true
                });
            }
            older.backlog_bytes = pending;
        }
        *self = older;
    }

    /// Returns the allocated memory, which is somewhat more than `pending`.
    #[inline]
    pub fn allocated_bytes(&self) -> usize {
        self.backlog.as_ref().map_or(0, |backlog| backlog.allocated) + self.bytes.capacity()
    }

    /// Returns an empty buffer's allocations to `pool`.
    pub(crate) fn release_if_empty(&mut self, pool: &mut BufferPool) {
        if self.is_empty() && !self.is_unallocated() {
            pool.put_buffer(self.take_buffers());
        }
    }

    /// Takes a buffer from `pool` if this one has no allocation.
    #[inline]
    pub(crate) fn ensure_buffer(&mut self, pool: &mut BufferPool) {
        if self.is_unallocated() {
            if let Some(buffer) = pool.take_buffer() {
                self.adopt_buffers(buffer);
            }
        }
    }

    /// Adopts recycled allocations if this buffer has none.
    fn adopt_buffers(&mut self, buffers: PooledBuffer) {
        if self.is_unallocated() {
            self.bytes = buffers.bytes;
            self.bytes.clear();
            self.head = 0;
            if self.borrowed.is_empty() {
                self.borrowed = buffers.borrowed;
                self.borrowed.clear();
            }
        }
    }

    #[inline]
    fn is_unallocated(&self) -> bool {
        self.bytes.capacity() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn all(buffer: &OutBuf, input: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        buffer.chunks(input, |part| {
            out.extend_from_slice(part);
            true
        });
        out
    }

    fn first_chunk_ptr(buffer: &OutBuf) -> *const u8 {
        let mut address = std::ptr::null();
        buffer.chunks(&[], |part| {
            address = part.as_ptr();
            false
        });
        address
    }

    #[test]
    fn backlog_is_not_reallocated() {
        let input = [7; 4096];
        let (mut buffer, mut pool) = (OutBuf::default(), BufferPool::default());
        buffer.push(&[1; 1 << 20]);
        buffer.detach(&input, &mut pool);
        buffer.detach(&input, &mut pool);
        let address = first_chunk_ptr(&buffer);
        for _ in 0..100 {
            buffer.push_borrowed(0, input.len());
            buffer.push(b"\r\n");
            buffer.detach(&input, &mut pool);
            assert!(buffer.allocated_bytes() < buffer.pending() + BLOCK_MAX);
        }
        assert_eq!(first_chunk_ptr(&buffer), address);
        assert_eq!(buffer.pending(), (1 << 20) + 100 * 4098);
    }

    #[test]
    fn backlog_overhead_is_bounded() {
        let (mut buffer, mut pool) = (OutBuf::default(), BufferPool::default());
        for _ in 0..2000 {
            buffer.push(&[1; 100]);
            buffer.detach(&[], &mut pool);
            let (allocated, pending) = (buffer.allocated_bytes(), buffer.pending());
            assert!(allocated <= BLOCK_MIN + pending * 3 / 2, "{allocated} bytes held for {pending}");
        }
    }

    #[test]
    fn written_blocks_return_to_pool() {
        let (mut buffer, mut pool) = (OutBuf::default(), BufferPool::default());
        for _ in 0..20 {
            buffer.push(&[1; 100_000]);
            buffer.detach(&[], &mut pool);
        }
        buffer.consume(2_000_000 - 100, &mut pool);
        assert_eq!(buffer.pending(), 100);
        assert!(buffer.allocated_bytes() <= BLOCK_MAX, "{} bytes held", buffer.allocated_bytes());
        buffer.consume(100, &mut pool);
        assert_eq!((buffer.pending(), buffer.allocated_bytes()), (0, 0));
        assert!(pool.block_bytes() > 0, "freed blocks must be pooled");
        (1..4).for_each(|second| pool.tick(second * 1_000_000_000));
        assert_eq!(pool.block_bytes(), 0);
    }

    proptest! {
        #[test]
        fn prepend_preserves_order(
            older in prop::collection::vec((0usize..9000, any::<bool>()), 0..4),
            newer in prop::collection::vec((0usize..9000, any::<bool>()), 0..4),
            written in 0usize..20_000,
        ) {
            let input: Vec<u8> = (0..9000u32).map(|at| (at / 7) as u8).collect();
            let mut pool = BufferPool::default();
            let mut fill = |buffer: &mut OutBuf, parts: &[(usize, bool)], detached: bool| {
                for &(len, borrow) in parts {
                    if borrow { buffer.push_borrowed(9000 - len, len) } else { buffer.push(&input[..len]) }
                    if detached { buffer.detach(&input, &mut pool) }
                }
            };
            let (mut old, mut new) = (OutBuf::default(), OutBuf::default());
            fill(&mut old, &older, true);
            fill(&mut new, &newer, false);
            let written = written.min(old.pending());
            old.consume(written, &mut pool);
            let want = [all(&old, &input), all(&new, &input)].concat();
            new.prepend(old, &input, &mut pool);
            prop_assert_eq!(new.pending(), want.len());
            prop_assert_eq!(all(&new, &input), want);
        }

        #[test]
        fn mixed_writes_preserve_order(
            cycles in prop::collection::vec((
                prop::collection::vec((any::<bool>(), prop_oneof![0usize..20, 0usize..60_000]), 0..20),
                prop::collection::vec(prop_oneof![0usize..30, 0usize..200_000], 0..20),
            ), 1..8),
        ) {
            let input: Vec<u8> = (0..120_000u32).map(|at| (at / 7) as u8).collect();
            let (mut buffer, mut pool) = (OutBuf::default(), BufferPool::default());
            let mut want = Vec::new();
            let mut consumed = 0;
            for (parts, writes) in cycles {
                for (borrow, len) in parts {
                    let part = &input[len..len * 2];
                    if borrow && len > 0 { buffer.push_borrowed(len, len) } else { buffer.push(part) }
                    want.extend_from_slice(part);
                }
                for write in writes {
                    let write = write.min(buffer.pending());
                    prop_assert_eq!(all(&buffer, &input), &want[consumed..]);
                    buffer.consume(write, &mut pool);
                    consumed += write;
                    prop_assert_eq!(buffer.pending(), want.len() - consumed);
                }
                buffer.detach(&input, &mut pool);
                prop_assert!(!buffer.has_borrowed());
                prop_assert_eq!(all(&buffer, &[]), &want[consumed..]);
            }
        }
    }
}
