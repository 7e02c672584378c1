//! Reuses the buffers of applied entries, because allocating fresh memory costs more than filling it.

use natsfleet_streams::entry::EntryBuilder;

/// Keep up to two buffers of applied entries (64 KiB to 4 MiB) for reuse.
const POOLED_BUFFERS_MAX: usize = 2;
const POOLED_BUFFER_BYTES: std::ops::RangeInclusive<usize> = (64 << 10)..=(4 << 20);

#[derive(Default)]
pub(super) struct BufferPool {
    buffers: Vec<Vec<u8>>,
}

impl BufferPool {
    /// Starts an entry whose first batch has `bytes` bytes.
    pub(super) fn new_entry(&mut self, bytes: usize, now_ns: i64) -> EntryBuilder {
        // An entry may stay in memory for a while, so a small one must not hold a large buffer.
        let fits = |buffer: &Vec<u8>| (buffer.capacity() / 4..buffer.capacity()).contains(&bytes);
        match self.buffers.iter().position(fits) {
            Some(at) => EntryBuilder::with_buffer(self.buffers.swap_remove(at), now_ns),
            None => EntryBuilder::new(now_ns),
        }
    }

    /// Returns the buffer of an applied entry to the pool.
    pub(super) fn recycle(&mut self, entry: Vec<u8>) {
        if self.buffers.len() < POOLED_BUFFERS_MAX && POOLED_BUFFER_BYTES.contains(&entry.capacity()) {
            self.buffers.push(entry);
        }
    }
}
