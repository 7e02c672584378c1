//! A pool of output buffers.
//!
//! An intermittently full socket creates and drains a backlog many times a second. Without pooling, the allocator would
//! return that memory to the kernel and fault it in again, which costs as much as the copy itself.
//!
//! The pool is bounded, and blocks that stay unused for one trim interval are freed.

/// Limits on the number and size of pooled buffers.
const BUFFERS_MAX: usize = 64;
const BUFFER_BYTES_MAX: usize = 4 << 20;
const BUFFER_RANGES_MAX: usize = 16 << 10;
/// The size of the largest backlog blocks, which are the only ones that are pooled.
pub(crate) const BLOCK_MAX: usize = 64 << 10;

/// Maximum total size of idle backlog blocks.
const BLOCK_BYTES_MAX: usize = 16 << 20;
/// Interval at which unused blocks are freed.
const TRIM_INTERVAL_NS: u64 = 250_000_000;

/// Borrowed input ranges, in write order.
pub(crate) type Ranges = Vec<Borrowed>;

/// One range of the input.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Borrowed {
    /// Offset in `bytes` at which this range is inserted.
    pub(super) after: usize,
    pub(super) from: usize,
    pub(super) len: usize,
}

/// The reusable allocations of an `OutBuf`.
#[derive(Debug, Default)]
pub(crate) struct PooledBuffer {
    pub(crate) bytes: Vec<u8>,
    pub(crate) borrowed: Ranges,
}

/// Idle output buffers and backlog blocks.
#[derive(Debug)]
pub struct BufferPool {
    buffers: Vec<PooledBuffer>,
    /// The total capacity of `buffers`, and its limit.
    buffer_bytes: usize,
    buffer_bytes_max: usize,
    /// Blocks of `BLOCK_MAX` bytes, reused in LIFO order for cache locality.
    blocks: Vec<Vec<u8>>,
    blocks_max: usize,
    /// Low-water mark of `blocks` since the last trim, which is the number of unused blocks.
    idle: usize,
    due_ns: Option<u64>,
}

impl Default for BufferPool {
    fn default() -> Self {
        Self {
            buffers: Vec::new(),
            buffer_bytes: 0,
            buffer_bytes_max: BUFFERS_MAX * BUFFER_BYTES_MAX,
            blocks: Vec::new(),
            blocks_max: BLOCK_BYTES_MAX / BLOCK_MAX,
            idle: 0,
            due_ns: None,
        }
    }
}

impl BufferPool {
    /// Scales the pool's size limits to the engine's total pending limit.
    pub(crate) fn set_pending_limit(&mut self, total: usize) {
        self.buffer_bytes_max = total / 8;
        while self.buffer_bytes > self.buffer_bytes_max {
            self.take_buffer();
        }
        self.blocks_max = (total / 16).min(BLOCK_BYTES_MAX) / BLOCK_MAX;
        self.blocks.truncate(self.blocks_max);
        self.idle = self.idle.min(self.blocks.len());
    }

    /// Returns the total size of the idle blocks.
    #[cfg(test)]
    pub(crate) fn block_bytes(&self) -> usize {
        self.blocks.len() * BLOCK_MAX
    }

    /// Returns an empty block with a capacity of `bytes`.
    pub(crate) fn take_block(&mut self, bytes: usize) -> Vec<u8> {
        if bytes == BLOCK_MAX {
            if let Some(block) = self.blocks.pop() {
                self.idle = self.idle.min(self.blocks.len());
                return block;
            }
        }
        Vec::with_capacity(bytes)
    }

    /// Returns a block to the pool.
    pub(crate) fn put_block(&mut self, mut block: Vec<u8>) {
        if block.capacity() == BLOCK_MAX && self.blocks.len() < self.blocks_max {
            block.clear();
            self.blocks.push(block);
        }
    }

    #[inline]
    pub(super) fn take_buffer(&mut self) -> Option<PooledBuffer> {
        let buffer = self.buffers.pop()?;
        self.buffer_bytes -= buffer.bytes.capacity();
        Some(buffer)
    }

    pub(crate) fn put_buffer(&mut self, mut buffer: PooledBuffer) {
        let (bytes, ranges) = (buffer.bytes.capacity(), buffer.borrowed.capacity());
        let has_room = self.buffers.len() < BUFFERS_MAX && self.buffer_bytes + bytes <= self.buffer_bytes_max;
        if has_room && bytes > 0 && bytes <= BUFFER_BYTES_MAX && ranges <= BUFFER_RANGES_MAX {
            self.buffer_bytes += bytes;
            buffer.bytes.clear();
            buffer.borrowed.clear();
            self.buffers.push(buffer);
        }
    }

    /// Moves the contents of `other` into this pool.
    pub(crate) fn merge(&mut self, other: Self) {
        for block in other.blocks {
            self.put_block(block);
        }
        for buffer in other.buffers {
            self.put_buffer(buffer);
        }
    }

    /// Returns the time of the next trim.
    pub(crate) fn next_due_ns(&self) -> Option<u64> {
        self.due_ns
    }

    /// Frees unused blocks if a trim is due.
    #[inline]
    pub(crate) fn tick(&mut self, now_ns: u64) {
        match self.due_ns {
            None if self.blocks.is_empty() => {}
            Some(due) if now_ns < due => {}
            _ => self.trim(now_ns),
        }
    }

    fn trim(&mut self, now_ns: u64) {
        if self.due_ns.is_some() {
            // The least recently used blocks are at the front.
            self.blocks.drain(..self.idle.min(self.blocks.len()));
        }
        self.idle = self.blocks.len();
        self.due_ns = (!self.blocks.is_empty()).then(|| now_ns.saturating_add(TRIM_INTERVAL_NS));
        if self.blocks.is_empty() {
            self.blocks = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::outbuf::OutBuf;

    #[test]
    fn blocks_are_reused_in_lifo_order() {
        let mut pool = BufferPool::default();
        let blocks = [pool.take_block(BLOCK_MAX), pool.take_block(BLOCK_MAX)];
        let last = blocks[1].as_ptr();
        blocks.into_iter().for_each(|block| pool.put_block(block));
        assert_eq!(pool.block_bytes(), 2 * BLOCK_MAX);
        let block = pool.take_block(BLOCK_MAX);
        assert_eq!((block.as_ptr(), block.len(), block.capacity()), (last, 0, BLOCK_MAX));
        assert_eq!(pool.take_block(BLOCK_MAX / 2).capacity(), BLOCK_MAX / 2);
        assert_eq!(pool.block_bytes(), BLOCK_MAX);
    }

    #[test]
    fn pool_is_bounded() {
        let mut pool = BufferPool::default();
        (0..1000).for_each(|_| pool.put_block(Vec::with_capacity(BLOCK_MAX)));
        assert_eq!(pool.block_bytes(), BLOCK_BYTES_MAX);
        pool.set_pending_limit(16 << 20);
        assert_eq!(pool.block_bytes(), 1 << 20);
        pool.set_pending_limit(0);
        pool.put_block(Vec::with_capacity(BLOCK_MAX));
        assert_eq!(pool.block_bytes(), 0);
    }

    #[test]
    fn idle_buffers_stay_within_an_eighth_of_the_pending_limit() {
        let fill = |pool: &mut BufferPool| {
            let buffer = || PooledBuffer { bytes: Vec::with_capacity(1 << 20), borrowed: Ranges::new() };
            (0..BUFFERS_MAX).for_each(|_| pool.put_buffer(buffer()));
        };
        let mut pool = BufferPool::default();
        fill(&mut pool);
        assert_eq!(pool.buffers.len(), BUFFERS_MAX);
        pool.set_pending_limit(32 << 20);
        fill(&mut pool);
        assert_eq!(pool.buffers.len(), 4);
        OutBuf::default().ensure_buffer(&mut pool);
        assert_eq!(pool.buffers.len(), 3);
        fill(&mut pool);
        assert_eq!(pool.buffers.len(), 4);
    }

    #[test]
    fn unused_blocks_are_freed() {
        let mut pool = BufferPool::default();
        (0..10).for_each(|_| pool.put_block(Vec::with_capacity(BLOCK_MAX)));
        assert_eq!(pool.next_due_ns(), None);
        pool.tick(1);
        for at in 1..=3 {
            assert_eq!(pool.next_due_ns(), Some(1 + at * TRIM_INTERVAL_NS));
            let used = [pool.take_block(BLOCK_MAX), pool.take_block(BLOCK_MAX)];
            used.into_iter().for_each(|block| pool.put_block(block));
            pool.tick(at * TRIM_INTERVAL_NS);
            pool.tick(1 + at * TRIM_INTERVAL_NS);
            assert_eq!(pool.block_bytes(), 2 * BLOCK_MAX, "trim {at}");
        }
        pool.tick(1 + 4 * TRIM_INTERVAL_NS);
        assert_eq!((pool.block_bytes(), pool.next_due_ns()), (0, None));
    }
}
