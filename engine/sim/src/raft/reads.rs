//! Reads on any replica, checked for linearizability against the state that the replica would answer from.

use natsfleet_streams::raft::{GroupId, ReadTicket};

use super::invariants::InvariantChecker;
use super::node::Node;

/// A read that waits on a node.
#[derive(Debug)]
pub struct PendingRead {
    pub group: GroupId,
    ticket: Option<ReadTicket>,
    /// The last entry that any node had applied when the read began.
    required: u64,
}

impl Node {
    /// Starts a read, even on a replica that should not receive one.
    pub fn start_read(&mut self, group: GroupId, now_ns: u64, checker: &InvariantChecker) {
        if let Some(raft) = self.raft.as_mut().filter(|raft| raft.status(group, now_ns).is_some()) {
            let ticket = raft.request_read(group);
            self.reads.push(PendingRead { group, ticket, required: checker.last(group).index });
        }
    }

    /// Serves the confirmed reads and returns their number.
    pub fn serve_reads(&mut self, now_ns: u64) -> Result<usize, String> {
        let Some(raft) = &mut self.raft else { return Ok(0) };
        let mut served = 0;
        for read in std::mem::take(&mut self.reads) {
            let PendingRead { group, ticket, required } = read;
            if ticket.is_some_and(|ticket| ticket > raft.poll_reads(group, now_ns)) {
                self.reads.push(read);
                continue;
            }
            let index = self.streams.get(&group).map_or(0, |stream| stream.current.index);
            if index < required {
                return Err(format!("node {}, group {group}: stale read at {index}, expected {required}", self.id));
            }
            served += 1;
        }
        Ok(served)
    }

    /// Returns whether the replica accepts reads and has served all of them.
    pub fn has_served_reads(&self, group: GroupId) -> bool {
        self.raft.as_ref().is_some_and(|raft| raft.is_readable(group))
            && self.reads.iter().all(|read| read.group != group)
    }
}
