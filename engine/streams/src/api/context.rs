//! The inputs and the output of one call into a part of a stream.

use natsfleet_core::collections::hash::Rng;

use super::{Address, Effects, RefusedPublishes, StreamConfig, StreamSetup};
use crate::formats::{Format, Rule};

/// A larger clock change counts as a step. For smaller skew, as between leaders, the stream clock pauses instead.
pub const CLOCK_STEP_NS: i64 = 5_000_000_000;

/// A backward step of the stream clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClockStep {
    pub(crate) by_ns: i64,
    pub(crate) to_ns: i64,
}

/// A stream's settings, clock, role and output, borrowed for one call.
pub(crate) struct StreamContext<'a> {
    pub(crate) setup: &'a StreamSetup,
    pub(crate) config: &'a StreamConfig,
    /// The replicated clock, taken from entry timestamps.
    pub(crate) time_ns: i64,
    /// The newest format among the applied entries, including the one being applied.
    pub(crate) format: Format,
    pub(crate) is_leader: bool,
    /// Differs between replicas, so applying an entry must not derive replicated state from it.
    pub(crate) rng: &'a mut Rng,
    /// The rejections since the last survey.
    pub(crate) refused: &'a mut Vec<RefusedPublishes>,
    pub(crate) out: &'a mut Effects,
}

impl StreamContext<'_> {
    /// Returns the TTL of subject delete markers, in whole seconds from format 2 on; 0 if they are disabled.
    #[inline]
    pub(crate) fn marker_ttl_ns(&self) -> i64 {
        match self.config.subject_delete_marker_ttl {
            ns @ 1.. if self.format.has(Rule::WHOLE_SECOND_TTLS) => ns - ns % 1_000_000_000,
            ns => ns,
        }
    }

    /// Returns the address for messages whose delivery is not watched.
    #[inline]
    pub(crate) fn address(&self) -> Address {
        Address { account: self.setup.account, watch: 0 }
    }
}
