//! An allocator that counts each thread's heap memory, for tests and fuzz targets.
#![allow(dead_code)] // Each binary uses a part of it.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// The memory that one input of a fuzz target may need.
const PEAK_MAX: isize = 32 << 20;

thread_local! {
    /// Negative if the thread has freed the memory of others.
    static ALLOCATED: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

struct CountingAllocator;

// SAFETY: forwards every call unchanged to the system allocator and only counts.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.set(allocated().wrapping_add_unsigned(layout.size()));
        PEAK.set(PEAK.get().max(allocated()));
        ALLOCATIONS.set(allocations() + 1);
        // SAFETY: the caller upholds the `GlobalAlloc::alloc` contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        ALLOCATED.set(allocated().wrapping_sub_unsigned(layout.size()));
        // SAFETY: the caller upholds the `GlobalAlloc::dealloc` contract.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Returns the bytes that this thread holds.
pub fn allocated() -> isize {
    ALLOCATED.get()
}

/// Returns how often this thread has allocated memory, or has changed the size of an allocation.
pub fn allocations() -> u64 {
    ALLOCATIONS.get()
}

/// Runs a fuzz target, and panics if it needed more than `PEAK_MAX` at any time.
pub fn run_bounded(target: fn(&[u8]), data: &[u8]) {
    let before = allocated();
    PEAK.set(before);
    target(data);
    let peak = PEAK.get() - before;
    assert!(peak <= PEAK_MAX, "{} bytes of input needed {peak} bytes of memory", data.len());
}
