//! The rules that hold between any two calls into `MultiRaft`. The fields of `Replica`, `RaftLog` and `Progress` state
//! them; simulators, fuzzers and tests check them here.

use std::fmt;

use natsfleet_core::invariants::{require, Checked};

use super::log::EntryType;
use super::progress::LeaderState;
use super::replica::{RaftState, Replica};
use super::types::GroupId;
use super::MultiRaft;
use crate::wal::WalFiles;

/// A rule that a replica does not keep.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokenInvariant {
    /// The replica's group.
    pub group: GroupId,
    /// The rule.
    pub rule: &'static str,
    /// The replica's term and log indexes.
    pub state: String,
}

impl fmt::Display for BrokenInvariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {} breaks the rule \"{}\": {}", self.group, self.rule, self.state)
    }
}

impl<F: WalFiles> MultiRaft<F> {
    /// Checks every replica. This takes time in proportion to the length of the logs.
    pub fn check_invariants(&self) -> Result<(), BrokenInvariant> {
        self.replicas.values().try_for_each(|replica| {
            let checked = replica.check_invariants().and_then(|()| self.check_scheduled(replica));
            checked.map_err(|rule| BrokenInvariant { group: replica.group, rule, state: replica.describe_indexes() })
        })
    }

    /// Checks that the next `ready` or `tick` will find the replica's pending work.
    fn check_scheduled(&self, replica: &Replica) -> Checked {
        if replica.dirty {
            return require(self.dirty.contains(&replica.group), "a dirty replica is queued for the next `ready`");
        }
        require(self.timers.due_ns(replica.group) <= replica.next_due_ns(), "a running timer is scheduled")?;
        let is_queued =
            [&self.pending_writes.groups, &self.deferred.groups].iter().any(|all| all.contains(&replica.group));
        require(!replica.is_unwritten() || is_queued, "unwritten state is queued for the next WAL write")
    }
}

impl Replica {
    /// Checks all rules of the replica, its log and its followers' progress.
    pub fn check_invariants(&self) -> Checked {
        self.check_indexes()?;
        self.log.check_invariants()?;
        self.check_entries()?;
        self.check_configurations()?;
        self.check_role()?;
        self.reads.check_invariants()
    }

    /// Checks the order of the log indexes and terms, in constant time.
    pub(super) fn check_indexes(&self) -> Checked {
        let (compacted, last) = (self.log.compacted(), self.log.last_index());
        require([compacted, self.stable, self.logged, last].is_sorted(), "compacted <= stable <= logged <= last")?;
        require([compacted, self.commit, last].is_sorted(), "compacted <= commit <= last")?;
        require(
            [compacted, self.checkpoint, self.applying_index].is_sorted(),
            "compacted <= checkpoint <= applying_index",
        )?;
        require(
            self.persisted_compacted <= compacted || self.hard_state_dirty,
            "persisted_compacted <= compacted, unless the hard state is dirty",
        )?;
        require(self.reported_config_index <= self.commit, "reported_config_index <= commit")?;
        require(self.serial.wrapping_sub(self.stable_serial) < 1 << 31, "stable_serial <= serial")?;
        require(self.log.last_term() <= self.term, "no entry has a later term than the replica")
    }

    /// Checks that every payload can be found, in memory or in the WAL.
    fn check_entries(&self) -> Checked {
        self.log.slots().try_for_each(|(index, slot)| match index <= self.stable {
            _ if slot.entry_type == EntryType::Lost && slot.bytes == 0 => Ok(()),
            true => require(slot.position.segment > 0, "a stable entry has a WAL position"),
            false => require(slot.data.is_some(), "an unstable entry is cached"),
        })
    }

    fn check_configurations(&self) -> Checked {
        let ((first, _), later) = self.members.split_first().ok_or("there is a configuration")?;
        require(*first <= self.log.compacted(), "the first configuration is compacted")?;
        require(later.is_sorted_by(|(one, _), (next, _)| one < next), "configurations are in log order")?;
        let is_logged = |index: u64| self.log.slot(index).is_some_and(|slot| slot.entry_type == EntryType::ConfChange);
        require(later.iter().all(|(index, _)| is_logged(*index)), "each later configuration is an entry of the log")
    }

    fn check_role(&self) -> Checked {
        let is_leaderless = matches!(self.state, RaftState::Follower(None));
        require(!self.recovery.diverged || is_leaderless, "a diverged replica neither follows, campaigns nor leads")?;
        let is_candidate = matches!(self.state, RaftState::Candidate { .. });
        require(!self.quiesced || !is_leaderless && !is_candidate, "a replica without a leader is not quiesced")?;
        require(self.recovery.electorate.is_empty() || is_candidate, "only a candidate has an electorate")?;
        match &self.state {
            RaftState::Follower(leader) => require(*leader != Some(self.me), "a replica does not follow itself"),
            RaftState::Candidate { pre_vote, votes } => {
                require(*pre_vote || self.vote == self.me, "a candidate has voted for itself")?;
                let is_first = |at: usize| votes[..at].iter().all(|(peer, _)| *peer != votes[at].0);
                require((0..votes.len()).all(is_first), "each vote is counted once")
            }
            RaftState::Leader(leader_state) => self.check_leader(leader_state),
        }
    }

    fn check_leader(&self, leader_state: &LeaderState) -> Checked {
        let (last, LeaderState { followers, term_start, round, reads, .. }) = (self.log.last_index(), leader_state);
        require(self.vote == self.me, "a leader has voted for itself")?;
        require(*term_start <= last && self.log.last_term() == self.term, "a leader's log ends in its term")?;
        require(self.min_matched <= last, "min_matched <= last on a leader")?;
        require(self.incoming_snapshot.is_none(), "a leader receives no snapshot")?;
        let tracked = |peer| followers.iter().filter(|progress| progress.peer == peer).count();
        require(
            self.members().all().all(|peer| tracked(peer) == usize::from(peer != self.me))
                && followers.iter().all(|progress| self.members().contains(progress.peer)),
            "a leader tracks exactly the other members",
        )?;
        for progress in followers {
            progress.check_invariants()?;
            require(progress.next <= last + 1, "next <= last + 1")?;
            require(progress.sent_commit <= self.commit, "sent_commit <= commit")?;
            require(progress.round <= *round, "no follower has confirmed a future round")?;
            require(
                progress.snapshot_index().is_none_or(|index| [self.log.compacted(), index, self.commit].is_sorted()),
                "compacted <= the index of an outgoing snapshot <= commit",
            )?;
            require(
                progress.retained_after().is_none_or(|after| self.log.compacted() <= after && !self.quiesced),
                "a log that is retained for a follower has every entry that it lacks, and its timer runs",
            )?;
        }
        require(
            reads.iter().all(|read| read.round <= *round && read.index <= self.commit),
            "a read waits for a started round and a committed index",
        )
    }

    pub(super) fn describe_indexes(&self) -> String {
        let Self { term, commit, applying_index, logged, stable, checkpoint, min_matched, .. } = self;
        let (compacted, last, last_term) = (self.log.compacted(), self.log.last_index(), self.log.last_term());
        format!(
            "term {term}, compacted {compacted} (persisted {}), checkpoint {checkpoint}, applying {applying_index}, \
             commit {commit}, stable {stable}, logged {logged}, last {last} (term {last_term}), \
             min_matched {min_matched}, reported_config_index {}",
            self.persisted_compacted, self.reported_config_index
        )
    }
}
