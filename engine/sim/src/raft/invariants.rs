//! Raft safety checks: one history per group, one leader per term, and no lost commits.

use std::collections::BTreeMap;

use natsfleet_streams::raft::{GroupId, Membership, PeerId, RaftStatus};

use super::node::ModelState;

/// One group's committed entries and leaders.
#[derive(Debug, Default)]
struct History {
    /// Committed entries by index: their term, and the state after them.
    entries: BTreeMap<u64, (u64, ModelState)>,
    leaders: BTreeMap<u64, PeerId>,
}

/// Records what any node has committed and checks later events against it.
#[derive(Debug, Default)]
pub struct InvariantChecker {
    groups: BTreeMap<GroupId, History>,
    /// Pending reads, with the last committed index at their start.
    reads: BTreeMap<u64, u64>,
    pub committed: usize,
    pub reads_done: usize,
    pub elections: usize,
    pub snapshots: usize,
    pub payload_files: usize,
    pub preparations: usize,
    /// Completed membership changes.
    pub membership_changes: Vec<Membership>,
    /// Index and term of entries just applied for the first time, and so acknowledged.
    pub newly_committed: Vec<(GroupId, (u64, u64))>,
    /// Whether any disk has been corrupted.
    pub corrupted: bool,
}

impl InvariantChecker {
    /// Checks that a node applied the same entry, in the same order, as all others.
    pub fn apply(&mut self, group: GroupId, term: u64, state: ModelState) -> Result<(), String> {
        let entries = &mut self.groups.entry(group).or_default().entries;
        match entries.get(&state.index) {
            Some((known_term, known)) if (*known_term, *known) != (term, state) => {
                Err(format!("group {group}: applied {state:?} of term {term}, others {known:?} of term {known_term}"))
            }
            Some(_) => Ok(()),
            None if entries.last_key_value().is_some_and(|(last, _)| *last > state.index) => {
                Err(format!("group {group}: applied entry {}, which others did not have", state.index))
            }
            None => {
                entries.insert(state.index, (term, state));
                self.newly_committed.push((group, (state.index, term)));
                self.committed += 1;
                Ok(())
            }
        }
    }

    /// Checks that `state` occurs in the group's history.
    pub fn check(&self, group: GroupId, state: ModelState) -> Result<(), String> {
        let known = self.groups.get(&group).and_then(|history| history.entries.get(&state.index));
        match known {
            Some((_, known)) if *known == state => Ok(()),
            _ => Err(format!("group {group}: state {state:?}, expected {known:?}")),
        }
    }

    /// The state after the last committed entry.
    pub fn last(&self, group: GroupId) -> ModelState {
        let last = self.groups.get(&group).and_then(|history| history.entries.last_key_value());
        last.map(|(_, (_, state))| *state).unwrap_or_default()
    }

    /// Records the start of a read.
    pub fn start_read(&mut self, group: GroupId, read_id: u64) {
        self.reads.insert(read_id, self.last(group).index);
    }

    /// Checks that a read index covers everything committed before the read started.
    pub fn check_read(&mut self, group: GroupId, read_id: u64, index: Option<u64>) -> Result<(), String> {
        let required = self.reads.remove(&read_id).unwrap_or(0);
        self.reads_done += usize::from(index.is_some());
        match index {
            Some(index) if index < required => {
                Err(format!("group {group}: stale read at index {index}, expected at least {required}"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a leader is unique in its term and has all previously committed entries.
    pub fn check_leader(
        &mut self,
        group: GroupId,
        status: &RaftStatus,
        term_of: impl Fn(u64) -> Option<u64>,
    ) -> Result<(), String> {
        let history = self.groups.entry(group).or_default();
        match history.leaders.get(&status.term) {
            Some(leader) if *leader == status.me => return Ok(()),
            Some(leader) => {
                return Err(format!("group {group}: {leader:?} and {:?} lead in term {}", status.me, status.term));
            }
            None => drop(history.leaders.insert(status.term, status.me)),
        }
        self.elections += 1;
        let before = history.entries.iter().rev().filter(|(_, (term, _))| *term < status.term);
        for (index, (term, _)) in before.take_while(|(index, _)| **index > status.compacted) {
            if term_of(*index) != Some(*term) {
                return Err(format!(
                    "group {group}: leader {:?} of term {} lacks entry {index} of term {term}",
                    status.me, status.term
                ));
            }
        }
        Ok(())
    }
}
