//! Membership changes that wait for Raft to accept them.

use std::collections::BTreeMap;

use natsfleet_streams::raft::RaftError;

use crate::storage::wal::Raft;

struct Change {
    id: u64,
    nodes: Vec<u32>,
}

/// The latest pending change of each group.
#[derive(Default)]
pub(crate) struct MembershipChanges {
    pending: BTreeMap<u32, Change>,
}

impl MembershipChanges {
    pub(crate) fn request(&mut self, raft: &mut Raft, group: u32, id: u64, nodes: Vec<u32>, now_ns: u64) {
        self.pending.insert(group, Change { id, nodes });
        self.retry(raft, now_ns);
    }

    /// Submits the pending changes and keeps those that Raft may accept later.
    pub(crate) fn retry(&mut self, raft: &mut Raft, now_ns: u64) {
        self.pending.retain(|&group, change| {
            let result = raft.change_members(group, change.id, &change.nodes, now_ns);
            matches!(result, Err(RaftError::Busy | RaftError::Wal(_) | RaftError::NotLeader(None)))
        });
    }
}
