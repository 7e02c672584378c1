//! Stall and close timeouts.

/// How long a publisher stalls when a receiver is nearly full.
const STALL_NS: u64 = 10_000_000;
/// Input size per `STALL_NS` of stall time.
const STALL_UNIT_BYTES: u64 = 64 << 10;
/// How long a closing connection may take to flush its output, and then to linger.
pub(crate) const CLOSE_FLUSH_NS: u64 = 1_000_000_000;
pub(crate) const LINGER_NS: u64 = 500_000_000;

/// Returns the stall time for `input` bytes sent to a nearly full receiver.
pub(crate) fn stall_ns(input: usize) -> u64 {
    STALL_NS * (input as u64).div_ceil(STALL_UNIT_BYTES)
}
