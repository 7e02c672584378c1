//! A global allocator that keeps freed large blocks for reuse.
//!
//! The system allocator returns large blocks to the kernel, so each new batch of messages would fault its pages in
//! again. That costs several times as much as copying the messages. The blocks go back to the system allocator once
//! they have been unused for `RELEASE_INTERVAL`.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::sys::lock;

/// Sizes that are cached. The system allocator reuses smaller blocks well, and grows larger ones without copying.
const CACHED_BYTES: std::ops::RangeInclusive<usize> = (128 << 10)..=(32 << 20);
/// A zeroed block up to this size is most likely the buffer of a read, which fills all of it.
const CLEARED_BYTES_MAX: usize = 4 << 20;
/// The alignment of every cached block.
const ALIGN: usize = 16;
/// The entries of one large WAL write are freed together, and a few hundred of them must fit.
const BLOCKS_MAX: usize = 512;
const RELEASE_INTERVAL: Duration = Duration::from_millis(500);
const SORTING_BYTES: usize = 32 << 10;
const SORTS_PER_STEP: usize = 2;

static CACHE: Cache = Cache::new();

/// The system allocator with a cache of large blocks. The cache is off until a thread of the engine enables it.
#[derive(Debug)]
pub struct CachingAllocator;

/// A free block, allocated by `System` with `ALIGN`.
#[derive(Clone, Copy)]
struct Block {
    address: *mut u8,
    bytes: usize,
    /// It was already in the cache at the last release.
    is_old: bool,
}

// SAFETY: nothing else refers to a free block, and `System` may free it on any thread.
unsafe impl Send for Block {}

struct Blocks {
    /// The first `count` are in use, the most recently freed last.
    list: [Block; BLOCKS_MAX],
    count: usize,
    released: Option<Instant>,
}

struct Cache {
    blocks: Mutex<Blocks>,
    bytes: AtomicUsize,
    bytes_max: AtomicUsize,
}

/// Returns the layout of the block for `layout` if it is cached: the size is rounded up to 2^n or 1.5 * 2^n.
#[inline]
fn block_layout(layout: Layout) -> Option<Layout> {
    if !CACHED_BYTES.contains(&layout.size()) || layout.align() > ALIGN {
        return None;
    }
    Layout::from_size_align(layout.size().next_multiple_of(1 << (layout.size().ilog2() - 1)), ALIGN).ok()
}

impl Cache {
    const fn new() -> Self {
        let list = [Block { address: null_mut(), bytes: 0, is_old: false }; BLOCKS_MAX];
        let blocks = Mutex::new(Blocks { list, count: 0, released: None });
        Self { blocks, bytes: AtomicUsize::new(0), bytes_max: AtomicUsize::new(0) }
    }

    /// Removes the most recently freed block that `matches`.
    fn take(&self, matches: impl Fn(&Block) -> bool) -> Option<Block> {
        if self.bytes.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let Blocks { list, count, .. } = &mut *lock(&self.blocks);
        let at = list[..*count].iter().rposition(matches)?;
        let block = list[at];
        list.copy_within(at + 1..*count, at);
        *count -= 1;
        self.bytes.fetch_sub(block.bytes, Ordering::Relaxed);
        Some(block)
    }

    /// Keeps a block. Returns false if the cache is full.
    fn put(&self, address: *mut u8, bytes: usize) -> bool {
        let fits = || self.bytes.load(Ordering::Relaxed) + bytes <= self.bytes_max.load(Ordering::Relaxed);
        if !fits() {
            return false;
        }
        let Blocks { list, count, .. } = &mut *lock(&self.blocks);
        let Some(free) = list.get_mut(*count).filter(|_| fits()) else { return false };
        *free = Block { address, bytes, is_old: false };
        *count += 1;
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        true
    }

    /// Frees the blocks that `matches`. The count ends the loop while other threads keep adding some.
    fn release(&self, matches: impl Fn(&Block) -> bool) {
        for block in std::iter::from_fn(|| self.take(&matches)).take(BLOCKS_MAX) {
            // SAFETY: the block is free, and `System` allocated it with this layout.
            unsafe { System.dealloc(block.address, Layout::from_size_align_unchecked(block.bytes, ALIGN)) };
        }
    }

    fn release_unused(&self, now: Instant) {
        if lock(&self.blocks).released.is_some_and(|released| now < released + RELEASE_INTERVAL) {
            return;
        }
        self.release(|block| block.is_old);
        let mut blocks = lock(&self.blocks);
        blocks.list.iter_mut().for_each(|block| block.is_old = true);
        blocks.released = Some(now);
    }
}

/// Sizes the cache for a node's memory. If that is small, all other large blocks go back to the kernel when they are freed.
pub fn fit_to_memory(cache_bytes: usize) {
    enable_cache(cache_bytes);
    #[cfg(target_env = "gnu")]
    {
        let is_small = cache_bytes < 2 * CACHED_BYTES.end();
        let mapped_bytes_min = if is_small { CACHED_BYTES.start() } else { CACHED_BYTES.end() };
        // glibc would raise that threshold to 32 MiB, and keep twice as much at the end of each thread's arena, even after `trim`.
        let kept_bytes_max = (*mapped_bytes_min).min(2 << 20);
        // SAFETY: the calls have no preconditions.
        unsafe {
            libc::mallopt(libc::M_MMAP_THRESHOLD, *mapped_bytes_min as i32);
            libc::mallopt(libc::M_TRIM_THRESHOLD, kept_bytes_max as i32);
        }
    }
}

/// Lets the cache hold at least `bytes`. The caller must call `release_unused` from then on.
pub(crate) fn enable_cache(bytes: usize) {
    CACHE.bytes_max.fetch_max(bytes, Ordering::Relaxed);
}

/// Frees the blocks that have not been used lately. Returns how soon to call it again, if any may be left.
pub fn release_unused() -> Option<Duration> {
    (CACHE.bytes.load(Ordering::Relaxed) > 0).then(|| {
        CACHE.release_unused(crate::host::now());
        RELEASE_INTERVAL
    })
}

/// Has the system allocator merge and sort what a step of a long job has freed.
///
/// glibc leaves that to later allocations. After a million frees, the next few of them would take 90 ms together.
pub(crate) fn sort_freed() {
    // An allocation that no thread cache serves merges all small free chunks, and sorts up to 10,000.
    for _ in 0..SORTS_PER_STEP {
        drop(std::hint::black_box(Vec::<u8>::with_capacity(SORTING_BYTES)));
    }
}

/// Returns the cached blocks and the system allocator's free pages to the kernel. glibc keeps the pages that lie between
/// allocations, and does not use them for very large ones.
pub fn trim() {
    CACHE.release(|_| true);
    // SAFETY: the call has no preconditions.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}

// SAFETY: every block comes from `System`, with the layout that `block_layout` derives from the caller's if there is
// one, and otherwise with the caller's. The former is at least as large and as aligned. A cached block has no owner.
unsafe impl GlobalAlloc for CachingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(layout) = block_layout(layout) else { return System.alloc(layout) };
        CACHE.take(|block| block.bytes == layout.size()).map_or_else(|| System.alloc(layout), |block| block.address)
    }

    /// A large block bypasses the cache, because fresh zero pages take no memory until they are written.
    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let Some(rounded) = block_layout(layout) else { return System.alloc_zeroed(layout) };
        if rounded.size() <= CLEARED_BYTES_MAX {
            if let Some(block) = CACHE.take(|block| block.bytes == rounded.size()) {
                block.address.write_bytes(0, layout.size());
                return block.address;
            }
        }
        System.alloc_zeroed(rounded)
    }

    #[inline]
    unsafe fn dealloc(&self, address: *mut u8, layout: Layout) {
        match block_layout(layout) {
            Some(layout) if CACHE.put(address, layout.size()) => {}
            rounded => System.dealloc(address, rounded.unwrap_or(layout)),
        }
    }

    #[inline]
    unsafe fn realloc(&self, address: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        let new_layout = Layout::from_size_align_unchecked(new_size, layout.align());
        match (block_layout(layout), block_layout(new_layout)) {
            (None, None) => System.realloc(address, layout, new_size),
            (old, new) if old == new => address,
            _ => {
                let moved = self.alloc(new_layout);
                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(address, layout.size().min(new_size));
                    self.dealloc(address, layout);
                }
                moved
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(bytes: usize) -> Layout {
        Layout::from_size_align(bytes, 1).unwrap()
    }

    #[test]
    fn content_survives_growing_and_shrinking_through_all_sizes() {
        enable_cache(64 << 20);
        let sizes = [100, 128 << 10, 130 << 10, 190 << 10, 1 << 20, 33 << 20, 32 << 20, 200 << 10, 100];
        // SAFETY: each call passes the block's current size, and accesses stay within it.
        unsafe {
            let mut address = CachingAllocator.alloc(layout(sizes[0]));
            for (fill, pair) in (1..).zip(sizes.windows(2)) {
                address.write_bytes(fill, pair[0]);
                address = CachingAllocator.realloc(address, layout(pair[0]), pair[1]);
                let kept = pair[0].min(pair[1]);
                assert!(std::slice::from_raw_parts(address, kept) == vec![fill; kept], "{pair:?}");
            }
            CachingAllocator.dealloc(address, layout(100));
            let zeroed = CachingAllocator.alloc_zeroed(layout(1 << 20));
            assert!(std::slice::from_raw_parts(zeroed, 1 << 20) == vec![0; 1 << 20]);
            CachingAllocator.dealloc(zeroed, layout(1 << 20));
        }
    }

    #[test]
    fn cache_is_bounded_and_releases_unused_blocks() {
        let (cache, block, start) = (Cache::new(), block_layout(layout(1 << 20)).unwrap(), Instant::now());
        cache.bytes_max.store(2 << 20, Ordering::Relaxed);
        // SAFETY: the size is not zero.
        let [unused, reused] = [(); 2].map(|()| unsafe { System.alloc(block) });
        assert!(cache.put(unused, 1 << 20) && cache.put(reused, 1 << 20));
        assert!(!cache.put(null_mut(), 1 << 20));
        cache.release_unused(start);
        assert_eq!(cache.take(|_| true).map(|block| block.address), Some(reused));
        assert!(cache.put(reused, 1 << 20));
        for (intervals, left) in [(0, 2 << 20), (1, 1 << 20), (2, 0)] {
            cache.release_unused(start + RELEASE_INTERVAL * intervals);
            assert_eq!(cache.bytes.load(Ordering::Relaxed), left);
        }
    }
}
