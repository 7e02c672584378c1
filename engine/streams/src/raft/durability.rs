//! Entries that are acknowledged before they are durable (`docs/design/storage.md#sync-intervals`).
//!
//! The leader decides this for each entry. A replica first *marks* its hard state, and from then on acknowledges such
//! entries from memory and *defers* their write. After an unclean stop, a marked replica takes a new peer ID. It can
//! therefore neither vote nor be counted for entries that it has lost. On a node with a sync interval of its own, every
//! stream is marked, and an entry is acknowledged once the kernel has it. Neither applies to a [`SyncRule::Always`] entry.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::message::SyncTerms;
use super::replica::Replica;
use super::types::{GroupId, Notice, RaftError};
use super::MultiRaft;
use crate::wal::WalFiles;

/// No write is deferred for longer. That would save few I/Os, and a crash of the process alone loses what waits.
const DELAY_NS_MAX: u64 = 1_000_000_000;
/// Deferred entries are written when they have this size.
const DEFERRED_BYTES_MAX: usize = 256 << 10;
/// Acknowledgements wait for the disk while a write has taken this long, or a replica has this much in memory.
const OVERDUE_NS: u64 = 500_000_000;
const CACHED_BYTES_MAX: usize = 16 << 20;

/// When the replicas must have synced an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncRule {
    /// Before they acknowledge it, even on a node that has a sync interval.
    Always,
    /// Before they acknowledge it, unless their node has a sync interval.
    ByNode,
    /// The entry is committed once a quorum has it in memory, and each replica starts to write it within this time.
    Within { interval_ns: u64 },
}

/// The groups whose write is deferred.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    pub(super) groups: BTreeSet<GroupId>,
    pub(super) due_ns: Option<u64>,
    bytes: usize,
    is_forbidden: bool,
    /// The node could defer writes at the start of this `ready`.
    pub(super) is_possible: bool,
}

impl Deferred {
    pub(super) fn take(&mut self) -> BTreeSet<GroupId> {
        (self.due_ns, self.bytes) = (None, 0);
        std::mem::take(&mut self.groups)
    }
}

impl Replica {
    /// Returns whether all that is not durable here may be acknowledged anyway.
    pub(super) fn can_defer(&self) -> bool {
        let durability = &self.durability;
        durability.terms.interval_ns > 0
            && durability.is_marked
            && !(self.hard_state_dirty || durability.is_writing_hard_state)
            && self.stable >= durability.terms.strict_to.min(self.log.last_index())
            && self.stable >= durability.suspended_to.min(self.log.last_index())
            && self.log.cached_bytes() <= CACHED_BYTES_MAX
    }
}

impl<F: WalFiles> MultiRaft<F> {
    /// Like `propose`, which uses `SyncRule::ByNode`. For another rule, all members must read stored format 8.
    pub fn propose_with_rule(
        &mut self,
        group: GroupId,
        data: impl Into<Arc<Vec<u8>>>,
        rule: SyncRule,
        now_ns: u64,
    ) -> Result<u64, RaftError> {
        let is_leader = self.replicas.get(&group).is_some_and(|replica| replica.leader_state().is_some());
        if let Some(fault) = self.wal.fault().filter(|_| is_leader) {
            return Err(RaftError::Wal(fault.clone()));
        }
        let interval_ns = match rule {
            SyncRule::Within { interval_ns } if !self.deferred.is_forbidden => interval_ns,
            _ => 0,
        };
        self.run_command(group, now_ns, |replica, ctx| {
            let strict_to = replica.durability.terms.strict_to;
            let index = replica.propose(data.into(), ctx)?;
            replica.durability.terms =
                SyncTerms { strict_to: if interval_ns > 0 { strict_to } else { index }, interval_ns };
            if rule == SyncRule::Always {
                replica.durability.forced_to = index;
            }
            Ok(index)
        })
    }

    /// Sets whether this node ignores the sync intervals of entries, as a leader and as a follower.
    pub fn forbid_sync_intervals(&mut self, is_forbidden: bool) {
        self.deferred.is_forbidden = is_forbidden;
        self.deferred.due_ns = self.deferred.due_ns.and(Some(0));
    }

    /// Ends the sync intervals of this node and of its entries. The next writes make all entries durable and remove the
    /// marks, so the replicas keep their votes even if the process is killed before `close`.
    pub fn end_sync_intervals(&mut self, now_ns: u64) {
        self.forbid_sync_intervals(true);
        self.settings.sync_interval_ns = 0;
        self.wal.set_sync_interval(0);
        let marked = self.replicas.values().filter(|replica| replica.durability.is_marked);
        for group in marked.map(|replica| replica.group).collect::<Vec<_>>() {
            self.with_replica(group, now_ns, |_, _| {});
        }
    }

    /// Decides for each of these groups whether the next write must include it, or may.
    pub(super) fn schedule_writes(&mut self, groups: &[GroupId], now_ns: u64) {
        let (deferred, has_node_interval) = (&mut self.deferred, self.settings.sync_interval_ns > 0);
        deferred.is_possible = !(deferred.is_forbidden || has_node_interval)
            && self.wal.fault().is_none()
            && self.wal.writing_since_ns().is_none_or(|since_ns| now_ns < since_ns + OVERDUE_NS);
        for &group in groups {
            let Some(replica) = self.replicas.get_mut(&group) else { continue };
            let (last, durability) = (replica.log.last_index(), &mut replica.durability);
            let needs_mark = has_node_interval && group != 0
                || durability.terms.interval_ns > 0 && !deferred.is_forbidden
                || durability.is_marked && replica.stable < durability.deferred_to.min(last);
            replica.hard_state_dirty |= std::mem::replace(&mut durability.is_marked, needs_mark) != needs_mark;
            let new_bytes = std::mem::take(&mut durability.new_bytes);
            if durability.terms.interval_ns > 0 && !deferred.is_forbidden {
                durability.deferred_to = last;
            }
            if !(deferred.is_possible && replica.can_defer()) {
                self.pending_writes.groups.extend(replica.is_unwritten().then_some(group));
            } else if replica.logged < last {
                deferred.groups.insert(group);
                deferred.bytes += new_bytes;
                let delay_ns = replica.durability.terms.interval_ns.min(DELAY_NS_MAX);
                deferred.due_ns = Some(deferred.due_ns.unwrap_or(u64::MAX).min(now_ns + delay_ns));
            }
        }
        if deferred.bytes >= DEFERRED_BYTES_MAX || deferred.due_ns.is_some_and(|due_ns| due_ns <= now_ns) {
            self.pending_writes.groups.append(&mut deferred.take());
        }
    }

    /// Acts on the mark of a replica that was read from the WAL.
    pub(super) fn distrust_if_marked(&mut self, group: GroupId, now_ns: u64) {
        let Some(replica) = self.replicas.get_mut(&group).filter(|replica| replica.durability.is_marked) else {
            return;
        };
        // The WAL counts as cleanly closed until its next write, which must therefore precede any acknowledgement.
        replica.hard_state_dirty = true;
        if self.wal.was_finished() || !self.settings.fence_on_corruption {
            return;
        }
        self.notices.push(Notice::UnsyncedTail { group });
        // A sole voter that was about to get further members may have sent them what it has lost.
        if !(replica.is_singleton() && replica.members().is_final()) {
            self.renew_peer_id(group, now_ns);
        }
    }

    /// Syncs the WAL and marks it as cleanly closed, unless it lacks acknowledged entries. Call last, before the process
    /// exits.
    pub fn close(&mut self, now_ns: u64) {
        let lacks_entries =
            |replica: &Replica| replica.durability.is_marked && replica.stable < replica.log.last_index();
        match self.replicas.values().any(|replica| lacks_entries(replica)) {
            true => self.wal.sync_and_mark(now_ns),
            false => self.wal.finish(now_ns),
        }
    }
}
