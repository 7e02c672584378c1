//! The limit on unacknowledged bytes that a node sends to lagging followers (`max_outstanding_catchup`).
//!
//! The followers get equal shares, so a stalled one cannot block the others. An entry is never split, so each follower
//! can exceed its share by one entry.

use std::collections::BTreeMap;

use super::types::GroupId;
use super::MultiRaft;
use crate::wal::WalFiles;

/// The limit, and the followers that share it.
#[derive(Debug, Default)]
pub struct CatchUpBudget {
    limit: Option<usize>,
    lagging: BTreeMap<GroupId, usize>,
    lagging_total: usize,
}

impl CatchUpBudget {
    /// Records the number of a group's followers that are catching up.
    pub fn set_lagging(&mut self, group: GroupId, count: usize) {
        let before = if count == 0 { self.lagging.remove(&group) } else { self.lagging.insert(group, count) };
        self.lagging_total = self.lagging_total + count - before.unwrap_or(0);
    }

    pub fn share(&self) -> usize {
        self.limit.map_or(usize::MAX, |limit| (limit / self.lagging_total.max(1)).max(1))
    }
}

impl<F: WalFiles> MultiRaft<F> {
    /// Limits the bytes in flight to all followers that are catching up. 0 removes the limit.
    pub fn set_catch_up_limit(&mut self, bytes: usize) {
        self.catch_up.limit = (bytes > 0).then_some(bytes);
    }

    /// Returns the bytes that may be in flight to one such follower, which bounds the size of a snapshot chunk.
    pub fn catch_up_share(&self) -> usize {
        self.catch_up.share()
    }
}
