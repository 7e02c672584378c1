//! Returns memory to the kernel after a mass unsubscribe or disconnect.
//!
//! The system allocator keeps free pages that lie between allocations. Asking it for them takes milliseconds, so the
//! thread asks only once the engine's objects have stayed a third below their peak.

use natsfleet_core::engine::ObjectCounts;

/// Estimates of the memory that each object takes.
const SUBSCRIPTION_BYTES: usize = 256;
const CONNECTION_BYTES: usize = 2048;
const FREED_BYTES_MIN: usize = 4 << 20;
const DELAY_NS: u64 = 1_000_000_000;

#[derive(Debug, Default)]
pub(super) struct MemoryReturn {
    peak_bytes: usize,
    pub due_ns: Option<u64>,
}

impl MemoryReturn {
    /// Returns whether to trim now.
    pub(super) fn observe(&mut self, counts: ObjectCounts, now_ns: u64) -> bool {
        let bytes = counts.subscriptions * SUBSCRIPTION_BYTES + counts.connections * CONNECTION_BYTES;
        self.peak_bytes = self.peak_bytes.max(bytes);
        let has_fallen = self.peak_bytes - bytes >= FREED_BYTES_MIN.max(bytes / 2);
        self.due_ns = has_fallen.then(|| self.due_ns.unwrap_or(now_ns + DELAY_NS));
        let is_due = self.due_ns.take_if(|due_ns| *due_ns <= now_ns).is_some();
        if is_due {
            self.peak_bytes = bytes;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trims(subscriptions_by_second: &[usize]) -> Vec<u64> {
        let mut memory = MemoryReturn::default();
        let counts =
            subscriptions_by_second.iter().map(|&subscriptions| ObjectCounts { subscriptions, connections: 1 });
        (0..).zip(counts).filter(|&(at, counts)| memory.observe(counts, at * DELAY_NS)).map(|(at, _)| at).collect()
    }

    #[test]
    fn only_a_large_and_lasting_fall_trims() {
        assert_eq!(trims(&[100_000, 10, 10, 10, 10]), [2]);
        assert_eq!(trims(&[100_000, 10, 100_000, 10, 100_000]), [0; 0]);
        assert_eq!(trims(&[100_000, 70_000, 70_000, 70_000]), [0; 0]);
        assert_eq!(trims(&[1000, 0, 0, 0]), [0; 0]);
    }
}
