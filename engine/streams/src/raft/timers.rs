//! The deadlines of the groups that are not quiesced, ordered so that a tick visits only those that are due, and the
//! pauses of the node that postpone them.

use std::collections::{BTreeSet, HashMap};

use super::types::{GroupId, RaftConfig};

/// The peers get this many heartbeat intervals after a pause.
const GRACE_HEARTBEATS: u64 = 3;
/// Pauses postpone the timeouts at most once in this many election timeouts, so a dead leader is always replaced.
const GRACE_INTERVAL_TIMEOUTS: u64 = 3;

/// At most one deadline per group. A deadline may be early, so the caller checks a group before it acts.
#[derive(Debug, Default)]
pub(super) struct Timers {
    queue: BTreeSet<(u64, GroupId)>,
    by_group: HashMap<GroupId, u64>,
}

impl Timers {
    /// Makes a group due no later than `due_ns`. An earlier deadline stays, because every `Append` postpones one.
    pub(super) fn schedule(&mut self, group: GroupId, due_ns: u64) {
        if self.by_group.get(&group).is_none_or(|scheduled_ns| due_ns < *scheduled_ns) {
            self.cancel(group);
            self.by_group.insert(group, due_ns);
            self.queue.insert((due_ns, group));
        }
    }

    pub(super) fn cancel(&mut self, group: GroupId) {
        if let Some(due_ns) = self.by_group.remove(&group) {
            self.queue.remove(&(due_ns, group));
        }
    }

    /// Returns a group's deadline, or `u64::MAX` if it has none.
    pub(super) fn due_ns(&self, group: GroupId) -> u64 {
        self.by_group.get(&group).copied().unwrap_or(u64::MAX)
    }

    pub(super) fn next_due_ns(&self) -> Option<u64> {
        self.queue.first().map(|(due_ns, _)| *due_ns)
    }

    /// Removes and returns a group whose deadline has passed.
    pub(super) fn pop_due(&mut self, now_ns: u64) -> Option<GroupId> {
        let &(_, group) = self.queue.first().filter(|(due_ns, _)| *due_ns <= now_ns)?;
        self.cancel(group);
        Some(group)
    }
}

/// Notices that this node has not run for a while, as when its disk or its host has stalled.
/// See `docs/design/raft.md#slow-disks`.
///
/// Its peers may have stalled with it, so their silence meanwhile proves nothing. They get time to speak again.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    active_ns: Option<u64>,
    grace_until_ns: u64,
    next_grace_ns: u64,
}

impl Pauses {
    /// Records that the node runs now. Returns whether it has just resumed.
    #[inline]
    pub(super) fn observe(&mut self, now_ns: u64, settings: &RaftConfig) -> bool {
        let silent_ns = now_ns.saturating_sub(self.active_ns.replace(now_ns).unwrap_or(now_ns));
        if silent_ns >= settings.election_timeout_ns / 2 && now_ns >= self.next_grace_ns {
            self.grace_until_ns = now_ns + GRACE_HEARTBEATS * settings.heartbeat_ns;
            self.next_grace_ns = now_ns + GRACE_INTERVAL_TIMEOUTS * settings.election_timeout_ns;
        }
        now_ns < self.grace_until_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_group_fires_once_at_its_earliest_deadline() {
        let mut timers = Timers::default();
        for (group, due_ns) in [(1, 30), (1, 10), (1, 20), (2, 5), (3, 15), (4, 40)] {
            timers.schedule(group, due_ns);
        }
        timers.cancel(3);
        assert_eq!(std::iter::from_fn(|| timers.pop_due(35)).collect::<Vec<_>>(), [2, 1]);
        assert_eq!(timers.next_due_ns(), Some(40));
    }
}
