//! Keeps committed entries in the log while their stream is not ready for them.
//!
//! The replica goes on storing, voting and responding. A follower with many waiting entries stops reporting its progress,
//! so the leader's flow control bounds their memory. It reports the progress when it answers a later heartbeat.

use std::collections::BTreeSet;

use super::replica::{Context, Replica};
use super::types::GroupId;
use super::MultiRaft;
use crate::wal::WalFiles;

/// A paused follower reports no further progress while it has more than this in memory.
const WAITING_BYTES_MAX: usize = 8 << 20;

impl Replica {
    /// Returns the index to acknowledge if the log matches up to `matched`, and the leader knows that up to `known`.
    pub(super) fn index_to_acknowledge(&self, matched: u64, known: u64, ctx: &Context<'_>) -> u64 {
        match ctx.is_paused && self.log.cached_bytes() > WAITING_BYTES_MAX {
            true => matched.min(known),
            false => matched,
        }
    }
}

impl<F: WalFiles> MultiRaft<F> {
    /// Sets the groups for which `ready` delivers no entries.
    pub fn set_paused(&mut self, groups: BTreeSet<GroupId>, now_ns: u64) {
        for group in std::mem::replace(&mut self.paused, groups) {
            if !self.paused.contains(&group) {
                self.with_replica(group, now_ns, |_, _| {});
            }
        }
    }

    /// Returns the groups of the last `set_paused`.
    pub fn paused(&self) -> &BTreeSet<GroupId> {
        &self.paused
    }
}
