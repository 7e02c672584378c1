//! Replica health: whether a replica counts towards its group's durability.

use super::progress::Progress;
use super::replica::{RaftState, Replica};
use super::types::GroupId;
use super::MultiRaft;
use crate::wal::WalFiles;

/// A follower that applies each commit within this time is current.
pub(super) const MAX_APPLY_LAG_NS: u64 = 2_000_000_000;

/// Why a replica is not healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unhealthy {
    /// No leader is known.
    NoLeader,
    /// It is not yet its node's voter in a committed configuration.
    NotVoter,
    /// It has not applied what its leader has committed.
    Behind,
}

/// A commit index of the leader, and how long a follower may take to apply it.
#[derive(Debug, Clone, Copy)]
pub struct CatchUpTarget {
    index: u64,
    due_ns: u64,
}

impl Replica {
    /// Records the leader's commit index. The follower gets a grace period only if it reached the previous target in
    /// time.
    pub(super) fn set_catch_up_target(&mut self, commit: u64, now_ns: u64) {
        match self.target {
            Some(target) if self.applying_index < target.index => {}
            Some(target) if now_ns < target.due_ns || commit <= self.log.last_index() => {
                self.target = Some(CatchUpTarget { index: commit, due_ns: now_ns + MAX_APPLY_LAG_NS });
            }
            _ => self.target = Some(CatchUpTarget { index: commit, due_ns: 0 }),
        }
    }

    pub(super) fn health(&self, now_ns: u64) -> Result<(), Unhealthy> {
        if self.is_serving() {
            return Ok(());
        }
        if !matches!(self.state, RaftState::Follower(Some(_)) | RaftState::Leader(_)) {
            return Err(Unhealthy::NoLeader);
        }
        let members = self.members_at(self.commit);
        let is_replacing = members.voters_outgoing.iter().any(|peer| peer.node == self.me.node && *peer != self.me);
        if !members.voters.contains(&self.me) || is_replacing {
            return Err(Unhealthy::NotVoter);
        }
        let keeps_up = self.target.is_some_and(|target| self.applying_index >= target.index || now_ns < target.due_ns);
        let has_term = self.log.term(self.applying_index) == Some(self.term);
        (self.started && keeps_up && has_term).then_some(()).ok_or(Unhealthy::Behind)
    }
}

impl<F: WalFiles> MultiRaft<F> {
    /// Returns whether the group may have elected another leader without this replica's knowledge.
    ///
    /// Followers time out up to a heartbeat interval before this node does. After a silence, the first packets can be
    /// old ones that were queued ahead of the news of an election.
    pub fn is_isolated(&self, group: GroupId, now_ns: u64) -> bool {
        let Some(replica) = self.replicas.get(&group) else { return false };
        let Some(leader_state) = replica.leader_state() else { return true };
        !replica.members().has_quorum(|peer| {
            self.nodes.is_in_contact(peer.node, now_ns, self.settings.heartbeat_ns)
                && leader_state.map_progress_or(peer, true, Progress::still_follows)
        })
    }

    /// The replicas on this node that are not caught-up voters with a leader.
    pub fn unhealthy(&self, now_ns: u64) -> impl Iterator<Item = (GroupId, Unhealthy)> + '_ {
        self.replicas.iter().filter_map(move |(group, replica)| Some((*group, replica.health(now_ns).err()?)))
    }
}
