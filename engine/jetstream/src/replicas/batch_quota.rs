//! The node's batch limits, and the open batches that count against them.

use std::collections::BTreeMap;

use natsfleet_streams::stream::{BatchLimits, OpenBatches};

/// Counts the open batches of the streams that this node leads.
#[derive(Debug, Default)]
pub(crate) struct BatchQuota {
    pub(crate) limits: BatchLimits,
    total: OpenBatches,
    by_group: BTreeMap<u32, OpenBatches>,
}

impl BatchQuota {
    pub(crate) fn record(&mut self, group: u32, open: OpenBatches) {
        let others = self.outside(group);
        self.total = OpenBatches { atomic: others.atomic + open.atomic, fast: others.fast + open.fast };
        if open == OpenBatches::default() {
            self.by_group.remove(&group);
        } else {
            self.by_group.insert(group, open);
        }
    }

    /// Counts the batches of all other streams.
    pub(crate) fn outside(&self, group: u32) -> OpenBatches {
        let own = self.by_group.get(&group).copied().unwrap_or_default();
        OpenBatches { atomic: self.total.atomic - own.atomic, fast: self.total.fast - own.fast }
    }
}
