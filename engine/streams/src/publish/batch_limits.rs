//! Limits on open batches. Nodes can be configured differently, so replicas apply what the leader writes to the log.

use crate::encoding::binary::Reader;

const MESSAGES_MAX: u64 = 1000;
const IDLE_TIMEOUT_NS: u64 = 10_000_000_000;
const PER_STREAM_MAX: OpenBatches = OpenBatches { atomic: 50, fast: 1000 };
const PER_NODE_MAX: OpenBatches = OpenBatches { atomic: 1000, fast: 50_000 };
pub(super) const ID_BYTES_MAX: usize = 64;

/// A node's `jetstream { limits { batch } }`. A value below 1 selects the default.
#[derive(Debug, Clone, Copy, Default)]
pub struct BatchLimits {
    /// Open batches of each kind in one stream.
    pub max_inflight_per_stream: i64,
    /// Open batches of each kind in all streams that the node leads.
    pub max_inflight_total: i64,
    /// Messages in an atomic batch.
    pub max_msgs: i64,
    /// A batch is dropped after this long without a message.
    pub timeout_ns: i64,
}

/// A number of open batches of each kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OpenBatches {
    /// Atomic batches.
    pub atomic: u64,
    /// Fast batches.
    pub fast: u64,
}

/// The limits of one stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AppliedLimits {
    pub(super) open_max: OpenBatches,
    pub(super) messages_max: u64,
    pub(super) timeout_ns: i64,
}

impl Default for AppliedLimits {
    fn default() -> Self {
        Self::new(BatchLimits::default(), OpenBatches::default())
    }
}

impl AppliedLimits {
    /// `elsewhere` counts the batches in the node's other streams.
    pub(super) fn new(limits: BatchLimits, elsewhere: OpenBatches) -> Self {
        let or = |value: i64, default: u64| if value > 0 { value as u64 } else { default };
        let open_max = |kind: fn(OpenBatches) -> u64| {
            let left = or(limits.max_inflight_total, kind(PER_NODE_MAX)).saturating_sub(kind(elsewhere));
            left.min(or(limits.max_inflight_per_stream, kind(PER_STREAM_MAX)))
        };
        Self {
            open_max: OpenBatches { atomic: open_max(|open| open.atomic), fast: open_max(|open| open.fast) },
            messages_max: or(limits.max_msgs, MESSAGES_MAX),
            timeout_ns: or(limits.timeout_ns, IDLE_TIMEOUT_NS) as i64,
        }
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        for number in [self.open_max.atomic, self.open_max.fast, self.messages_max, self.timeout_ns as u64] {
            out.extend_from_slice(&number.to_le_bytes());
        }
    }

    pub(super) fn read(rest: &mut Reader<'_>) -> Option<Self> {
        let open_max = OpenBatches { atomic: rest.u64()?, fast: rest.u64()? };
        Some(Self { open_max, messages_max: rest.u64()?, timeout_ns: rest.i64()? })
    }
}
