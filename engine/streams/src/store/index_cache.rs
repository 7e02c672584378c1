//! The limit on the memory that all stores of a node use for indexes that also have a file.
//!
//! Each store keeps its own loaded indexes, so a lookup takes no lock. The stores share only these counters.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::Arc;

#[derive(Debug)]
struct Counters {
    bytes_max: AtomicUsize,
    used_bytes: AtomicUsize,
    loads: AtomicU64,
}

/// A handle on a shared limit. The default has no limit.
#[derive(Debug, Clone)]
pub struct IndexCache(Arc<Counters>);

impl Default for IndexCache {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl IndexCache {
    /// Creates a cache. A store can always load one index, even if that exceeds the limit.
    pub fn new(bytes_max: usize) -> Self {
        Self(Arc::new(Counters { bytes_max: bytes_max.into(), used_bytes: 0.into(), loads: 0.into() }))
    }

    /// Changes the limit.
    pub fn set_limit(&self, bytes_max: usize) {
        self.0.bytes_max.store(bytes_max, Relaxed);
    }

    /// Returns the size of the loaded indexes.
    pub fn used_bytes(&self) -> usize {
        self.0.used_bytes.load(Relaxed)
    }

    /// Returns how many index files have been read.
    pub fn loads(&self) -> u64 {
        self.0.loads.load(Relaxed)
    }

    pub(super) fn count_load(&self) {
        self.0.loads.fetch_add(1, Relaxed);
    }

    /// Returns whether the owner of the stores should call `Store::evict_indexes` on them. That keeps an eighth of the
    /// cache free, so that idle stores do not crowd out a busy one, which can evict only its own indexes.
    pub fn is_nearly_full(&self) -> bool {
        !self.has_room(self.bytes_max() / 8)
    }

    /// Returns whether eviction has freed enough to last for several loads.
    pub fn is_trimmed(&self) -> bool {
        self.has_room(self.bytes_max() / 4)
    }

    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.used_bytes().saturating_add(bytes) <= self.bytes_max()
    }

    pub(super) fn reserve(&self, bytes: usize) -> Reservation {
        self.0.used_bytes.fetch_add(bytes, Relaxed);
        Reservation { cache: self.clone(), bytes }
    }

    fn bytes_max(&self) -> usize {
        self.0.bytes_max.load(Relaxed)
    }
}

/// The share of one loaded index, which is returned when the index is dropped.
#[derive(Debug)]
pub(super) struct Reservation {
    cache: IndexCache,
    bytes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.cache.0.used_bytes.fetch_sub(self.bytes, Relaxed);
    }
}
