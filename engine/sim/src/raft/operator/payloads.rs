//! Payload files for entries that are no stream's.

use std::collections::BTreeMap;
use std::sync::Arc;

use natsfleet_streams::raft::{GroupId, PayloadPlan, PayloadPlanner, UnappliedEntry};
use natsfleet_streams::wal::{AlignedBytes, ExternalParts, PayloadRef, EXTERNAL_BYTES_MIN};

/// Puts each large new entry into a file of its own.
pub(super) struct Planner;

impl PayloadPlanner for Planner {
    fn bytes_min(&self) -> usize {
        2 * EXTERNAL_BYTES_MIN
    }

    fn plan(&mut self, _: GroupId, entries: &[UnappliedEntry<'_>]) -> Vec<PayloadPlan> {
        let mut plans = Vec::new();
        for &UnappliedEntry { index, data, is_new } in entries {
            if is_new && data.len() >= EXTERNAL_BYTES_MIN {
                let whole = PayloadRef { at: 0, file_offset: 0, bytes: data.len() as u32 };
                plans.push(PayloadPlan {
                    content: Arc::new(AlignedBytes::concat([data.as_slice()], data.len())),
                    parts: BTreeMap::from([(index, ExternalParts::new(data, vec![whole]))]),
                    is_read_soon: false,
                });
            }
        }
        plans
    }
}
