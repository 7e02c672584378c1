//! Follows the memory that the streams on this node really take, and limits that of the memory streams. Quotas count only
//! the sizes that the API reports.

use std::collections::{BTreeMap, BTreeSet};

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_streams::api::LimitUse;
use natsfleet_streams::stream::{ApiError, Storage};

/// More than one block, which a stream at its limits frees and allocates in turn.
const SHRUNK_BYTES_MIN: u64 = 12 << 20;
/// About what an empty stream and a consumer take in the engine and the control plane together.
const STREAM_BYTES: u64 = 16 << 10;
const CONSUMER_BYTES: u64 = 6 << 10;

#[derive(Debug, Default)]
struct Footprint {
    bytes: u64,
    /// The part that counts towards the limit.
    limited_bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct MemoryBudget {
    bytes_max: Option<u64>,
    footprints: BTreeMap<u32, Footprint>,
    /// What the memory streams take.
    used_bytes: u64,
    /// What all streams take.
    total_bytes: u64,
    /// The highest total since `take_shrunk` last returned true.
    peak_bytes: u64,
    /// What was used when a refusal was logged, until the streams have shrunk by a tenth.
    reported_at: Option<u64>,
    /// The streams that have a replica on a node which is low on memory.
    low_groups: BTreeSet<u32>,
}

impl MemoryBudget {
    pub(crate) fn set_limit(&mut self, bytes_max: Option<u64>) {
        self.bytes_max = bytes_max;
    }

    pub(crate) fn set_low_groups(&mut self, groups: Vec<u32>) {
        self.low_groups = groups.into_iter().collect();
    }

    pub(crate) fn is_low_for(&self, group: u32) -> bool {
        self.low_groups.contains(&group)
    }

    /// Records what a stream's contents take now, and how many consumers it has.
    pub(crate) fn record(&mut self, group: u32, storage: Storage, bytes: u64, consumers: u64) {
        let limited_bytes = if storage == Storage::Memory { bytes } else { 0 };
        let bytes = bytes + STREAM_BYTES + consumers * CONSUMER_BYTES;
        let before = self.footprints.insert(group, Footprint { bytes, limited_bytes });
        self.replace(before, Footprint { bytes, limited_bytes });
    }

    pub(crate) fn forget(&mut self, group: u32) {
        let before = self.footprints.remove(&group);
        self.replace(before, Footprint::default());
    }

    fn replace(&mut self, before: Option<Footprint>, Footprint { bytes, limited_bytes }: Footprint) {
        let before = before.unwrap_or_default();
        self.used_bytes = self.used_bytes + limited_bytes - before.limited_bytes;
        self.total_bytes = self.total_bytes + bytes - before.bytes;
        self.peak_bytes = self.peak_bytes.max(self.total_bytes);
        self.reported_at = self.reported_at.filter(|&bytes| self.used_bytes >= bytes / 10 * 9);
    }

    /// Returns true once the streams have freed enough memory to be worth returning to the kernel.
    pub(crate) fn take_shrunk(&mut self) -> bool {
        let has_shrunk = self.peak_bytes - self.total_bytes > SHRUNK_BYTES_MIN.max(self.peak_bytes / 16);
        if has_shrunk {
            self.peak_bytes = self.total_bytes;
        }
        has_shrunk
    }

    pub(crate) fn near_limit(&self) -> Option<LimitUse> {
        LimitUse::if_near("memory_budget", self.used_bytes, self.bytes_max?)
    }

    /// Returns an error if `extra_bytes` do not fit, and passes the reason for the first refusal to `warn`.
    pub(crate) fn check(&mut self, extra_bytes: u64, warn: impl FnOnce(String)) -> Option<ApiError> {
        let bytes_max = self.bytes_max.filter(|&bytes_max| self.used_bytes + extra_bytes > bytes_max)?;
        if self.reported_at.is_none() {
            self.reported_at = Some(self.used_bytes);
            warn(format!(
                "memory streams are full: with their indexes they take {} of the {} MiB that this node can spare; \
                 give it more memory, or set max_memory_store",
                self.used_bytes >> 20,
                bytes_max >> 20
            ));
        }
        Some(ApiError::from(ErrorCode::InsufficientResources))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_streams_share_the_limit_and_a_refusal_is_reported_once() {
        let (mut budget, mut warnings) = (MemoryBudget::default(), 0);
        let mut fits = |budget: &mut MemoryBudget, bytes| budget.check(bytes, |_| warnings += 1).is_none();
        [(1, 500), (2, 100), (2, 450)]
            .into_iter()
            .for_each(|(group, bytes)| budget.record(group, Storage::Memory, bytes, 0));
        budget.record(3, Storage::File, 5000, 0);
        assert!(fits(&mut budget, 1 << 40));
        budget.set_limit(Some(1000));
        assert_eq!([50, 51, 51].map(|bytes| fits(&mut budget, bytes)), [true, false, false]);
        budget.record(1, Storage::Memory, 0, 0);
        assert_eq!([550, 551].map(|bytes| fits(&mut budget, bytes)), [true, false]);
        assert_eq!(warnings, 2);
    }

    #[test]
    fn many_empty_streams_or_consumers_are_worth_returning() {
        for (streams, consumers) in [(1000, 0), (1, 4000)] {
            let mut budget = MemoryBudget::default();
            (0..streams).for_each(|group| budget.record(group, Storage::File, 0, consumers));
            assert!(!budget.take_shrunk());
            (0..streams).for_each(|group| budget.forget(group));
            assert!(budget.take_shrunk());
        }
    }
}
