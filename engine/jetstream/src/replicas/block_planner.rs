//! Decides when a WAL write puts payloads into files that become the streams' blocks (ADR-0053).

use natsfleet_streams::raft::{PayloadPlan, PayloadPlanner, UnappliedEntry};
use natsfleet_streams::stream::PlanLimits;

use crate::replicas::table::Replicas;

/// A stream adds this much to one write only if its publishers are faster than the disk. Compaction leaves a block of this
/// size alone.
const LIMITS: PlanLimits = PlanLimits { file_bytes_min: 2 << 20, message_bytes_min: 4 << 10 };

/// Asks each stream for its blocks.
pub(crate) struct BlockPlanner<'a> {
    pub replicas: &'a mut Replicas,
    /// The stored format and the free disk space allow payload files.
    pub is_enabled: bool,
}

impl PayloadPlanner for BlockPlanner<'_> {
    fn bytes_min(&self) -> usize {
        if self.is_enabled {
            LIMITS.file_bytes_min
        } else {
            usize::MAX
        }
    }

    fn plan(&mut self, group: u32, entries: &[UnappliedEntry<'_>]) -> Vec<PayloadPlan> {
        let replica = self.replicas.get_mut(group).filter(|replica| !replica.is_stopped());
        replica.map_or_else(Vec::new, |replica| replica.stream_mut().plan_blocks(entries, LIMITS))
    }
}
