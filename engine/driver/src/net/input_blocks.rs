//! Reference-counted input buffers.

use std::io;
use std::ops::Range;
use std::sync::Arc;

/// Maximum size of one read.
pub(crate) const BLOCK_BYTES: usize = 1 << 20;

/// An input buffer. Output may borrow from it while holding a reference.
pub(crate) type Block = Arc<Vec<u8>>;

/// Input that is being processed.
#[derive(Clone, Copy)]
pub(crate) struct Input<'a> {
    pub bytes: &'a [u8],
    /// The block that starts with `bytes`, if any.
    pub block: Option<&'a Block>,
}

impl Input<'static> {
    /// Empty input, for flushing output that borrows nothing.
    pub(crate) const NONE: Self = Self { bytes: &[], block: None };
}

impl<'a> Input<'a> {
    /// Wraps input that is only valid while it is being processed.
    pub(crate) fn transient(bytes: &'a [u8]) -> Self {
        Self { bytes, block: None }
    }
}

/// A pool of reusable blocks.
#[derive(Default)]
pub(crate) struct BlockPool {
    free: Vec<Block>,
}

impl BlockPool {
    /// Returns an unshared block, preferring the most recently used one for cache locality.
    pub(crate) fn take(&mut self) -> Block {
        let at = self.free.iter_mut().rposition(|block| Arc::get_mut(block).is_some());
        match at {
            Some(at) => self.free.remove(at),
            None => Arc::new(vec![0; BLOCK_BYTES]),
        }
    }

    /// Returns a block to the pool.
    pub(crate) fn put(&mut self, block: Block) {
        self.free.push(block);
    }
}

/// The result of a read into a block.
pub(crate) struct CompletedRead {
    pub slot: u32,
    pub block: Block,
    /// The range offered to the read. Unprocessed input from earlier reads precedes it.
    pub part: Range<usize>,
    pub count: io::Result<usize>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_block_is_not_reused() {
        let mut blocks = BlockPool::default();
        let first = blocks.take();
        let share = Arc::clone(&first);
        let address = first.as_ptr();
        blocks.put(first);
        let second = blocks.take();
        assert_ne!(second.as_ptr(), address);
        drop(share);
        blocks.put(second);
        assert_ne!(blocks.take().as_ptr(), address);
        assert_eq!(blocks.take().as_ptr(), address);
    }
}
