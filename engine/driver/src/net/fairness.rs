//! Fair sharing of the forwarding thread between busy (bulk) and interactive connections.
//!
//! Without interactive traffic, busy connections are read in full blocks, which is cheapest. After recent interactive
//! traffic they share a time slice of about `SLICE_NS` per iteration, which bounds the added latency. The slice is
//! converted to bytes using each connection's measured processing cost.

use natsfleet_core::transport::outbuf::BORROW_MIN;

use crate::net::input_blocks::BLOCK_BYTES;

/// How long busy connections are served before polling again.
pub(crate) const SLICE_NS: u64 = 50_000;
/// Reads up to this size count as interactive.
const SMALL_READ_BYTES: usize = 4 << 10;
/// How long time slicing stays on after an interactive read.
const INTERACTIVE_WINDOW_NS: u64 = 50_000_000;
/// Read size for a new connection. It is small because a client needs little before it authenticates, and reading lets
/// it send more. It grows by `READ_GROWTH` whenever a read is filled.
const READ_BYTES_INITIAL: usize = 8 << 10;
/// Maximum read size. Connections with large payloads get a full block instead, because payloads are not parsed and
/// system call cost dominates.
const READ_BYTES_MAX: usize = 512 << 10;
const READ_GROWTH: usize = 8;
/// Minimum read size in a time slice.
const SLICE_BYTES_MIN: usize = 2 << 10;
/// The same for the link to the jetstream_node. Responses to interactive clients arrive on it behind deliveries, so
/// small reads would delay those clients.
const LINK_SLICE_BYTES_MIN: usize = 128 << 10;

/// The adaptive read size of one connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadBudget {
    /// The last read filled its buffer or took longer than a time slice.
    pub busy: bool,
    /// Bytes that can be processed in one time slice.
    pub slice_bytes: usize,
    /// Payloads are written straight from the read buffer, so one thread should both read and write them.
    pub has_large_payloads: bool,
    messages: u64,
    /// Read size before limits are applied.
    read_bytes: usize,
}

impl ReadBudget {
    pub(crate) fn new() -> Self {
        Self {
            busy: false,
            slice_bytes: usize::MAX,
            has_large_payloads: false,
            messages: 0,
            read_bytes: READ_BYTES_INITIAL,
        }
    }

    /// Returns the size of the next read.
    pub(crate) fn read_size(&self, time_sliced: bool) -> usize {
        let limit = if self.has_large_payloads { BLOCK_BYTES } else { READ_BYTES_MAX };
        let slice_bytes = if time_sliced && self.busy { self.slice_bytes } else { limit };
        self.read_bytes.min(limit).min(slice_bytes)
    }

    /// Returns to the read size of a new connection.
    pub(crate) fn restart(&mut self) {
        self.read_bytes = READ_BYTES_INITIAL;
    }

    /// Applies the minimum slice of the link to the jetstream_node.
    pub(crate) fn widen_for_link(&mut self) {
        self.slice_bytes = self.slice_bytes.max(LINK_SLICE_BYTES_MIN);
    }

    /// Estimates the payload size from `count` new bytes and the connection's total message count. Returns the number of new
    /// messages.
    pub(crate) fn record_messages(&mut self, count: usize, messages: u64) -> u64 {
        let new = messages.saturating_sub(self.messages);
        self.messages = messages;
        self.has_large_payloads = count as u64 > new.saturating_mul(BORROW_MIN as u64);
        new
    }

    /// Records that a read returned `count` of `requested` bytes and took `duration_ns` to process.
    pub(crate) fn record_read(&mut self, count: usize, requested: usize, duration_ns: u64) {
        self.busy = count == requested || duration_ns > SLICE_NS;
        if count == requested {
            self.read_bytes = self.read_bytes.max(requested.saturating_mul(READ_GROWTH));
        }
        if count > SMALL_READ_BYTES || self.busy {
            let slice = count as u64 * SLICE_NS / duration_ns.max(1);
            self.slice_bytes = usize::try_from(slice).unwrap_or(usize::MAX).max(SLICE_BYTES_MIN);
        }
    }
}

/// Detects interactive traffic and serves busy connections round-robin.
#[derive(Debug, Default)]
pub(crate) struct ReadScheduler {
    /// The most recent interactive connection, and when its window ends.
    interactive_slot: u32,
    interactive_until_ns: u64,
    /// The latest window end among all other connections.
    others_until_ns: u64,
    last_served: u64,
}

impl ReadScheduler {
    /// Records a read. A connection stops counting as interactive after a large read.
    pub(crate) fn record_read(&mut self, slot: u32, count: usize, budget: &ReadBudget, now_ns: u64) {
        if count <= SMALL_READ_BYTES && !budget.busy {
            if slot != self.interactive_slot {
                self.others_until_ns = self.others_until_ns.max(self.interactive_until_ns);
            }
            (self.interactive_slot, self.interactive_until_ns) = (slot, now_ns + INTERACTIVE_WINDOW_NS);
        } else if slot == self.interactive_slot && count > SMALL_READ_BYTES {
            self.interactive_until_ns = 0;
        }
    }

    pub(crate) fn is_time_sliced(&self, now_ns: u64) -> bool {
        now_ns < self.interactive_until_ns.max(self.others_until_ns)
    }

    /// Sorts the tokens of busy connections into round-robin order.
    pub(crate) fn order(&self, tokens: &mut [u64]) {
        tokens.sort_unstable();
        let first = tokens.partition_point(|&token| token <= self.last_served);
        tokens.rotate_left(first);
    }

    pub(crate) fn mark_served(&mut self, token: u64) {
        self.last_served = token;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slice_size_follows_processing_cost() {
        let mut budget = ReadBudget::new();
        budget.record_read(256 << 10, 256 << 10, 10 * SLICE_NS);
        assert!(budget.busy && budget.slice_bytes == (256 << 10) / 10);
        budget.record_read(4096, 4096, 100 * SLICE_NS);
        assert_eq!(budget.slice_bytes, SLICE_BYTES_MIN);
        budget.widen_for_link();
        assert_eq!(budget.read_size(true), LINK_SLICE_BYTES_MIN);
        budget.record_read(100, 4096, 2 * SLICE_NS);
        assert!(budget.busy);
        budget.record_read(100, 4096, 1);
        assert!(!budget.busy && budget.slice_bytes == SLICE_BYTES_MIN);
    }

    #[test]
    fn read_size_grows_after_full_read() {
        let mut budget = ReadBudget::new();
        assert_eq!(budget.read_size(false), READ_BYTES_INITIAL);
        budget.record_read(100, READ_BYTES_INITIAL, 1);
        assert_eq!(budget.read_size(false), READ_BYTES_INITIAL);
        budget.record_read(READ_BYTES_INITIAL, READ_BYTES_INITIAL, 1);
        assert_eq!(budget.read_size(false), READ_BYTES_INITIAL * READ_GROWTH);
        budget.record_read(SLICE_BYTES_MIN, SLICE_BYTES_MIN, SLICE_NS);
        assert_eq!(
            (budget.read_size(false), budget.read_size(true)),
            (READ_BYTES_INITIAL * READ_GROWTH, SLICE_BYTES_MIN)
        );
    }

    #[test]
    fn large_payloads_are_detected_from_message_count() {
        let mut budget = ReadBudget::new();
        budget.record_messages(BORROW_MIN * 10, 10);
        assert!(!budget.has_large_payloads);
        budget.record_messages(BORROW_MIN * 10, 11);
        assert!(budget.has_large_payloads);
        budget.record_messages(100, 12);
        assert!(!budget.has_large_payloads);
    }

    #[test]
    fn time_slicing_requires_another_interactive_connection() {
        let (mut scheduler, budget) = (ReadScheduler::default(), ReadBudget::new());
        scheduler.record_read(1, 10, &budget, 1);
        scheduler.record_read(1, 1 << 20, &budget, 2);
        assert!(!scheduler.is_time_sliced(3));
        scheduler.record_read(2, 10, &budget, 3);
        scheduler.record_read(1, 10, &budget, 4);
        scheduler.record_read(1, 1 << 20, &budget, 5);
        assert!(scheduler.is_time_sliced(6));
    }

    #[test]
    fn busy_connections_are_served_round_robin() {
        let mut scheduler = ReadScheduler::default();
        let order = |scheduler: &ReadScheduler| {
            let mut tokens = [5, 1, 9];
            scheduler.order(&mut tokens);
            tokens
        };
        assert_eq!(order(&scheduler), [1, 5, 9]);
        scheduler.mark_served(1);
        assert_eq!(order(&scheduler), [5, 9, 1]);
        scheduler.mark_served(9);
        assert_eq!(order(&scheduler), [1, 5, 9]);
    }

    #[test]
    fn time_slicing_ends_without_interactive_traffic() {
        let mut scheduler = ReadScheduler::default();
        let busy = ReadBudget { busy: true, ..ReadBudget::new() };
        scheduler.record_read(1, 10, &busy, 1);
        assert!(!scheduler.is_time_sliced(1));
        scheduler.record_read(1, 10, &ReadBudget::new(), 1);
        assert!(scheduler.is_time_sliced(2) && !scheduler.is_time_sliced(2 + INTERACTIVE_WINDOW_NS));
    }
}
