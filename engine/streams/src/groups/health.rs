//! Whether a replica counts towards its group's durability.

use super::edge::GroupId;
use super::replica::{Replica, Stand};
use super::Groups;
use crate::wal::LogFiles;

/// A follower that applies each commit within this time is current.
pub(super) const CURRENT_NS: u64 = 2_000_000_000;

/// Why a replica is not healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unhealthy {
    /// It knows of no leader.
    NoLeader,
    /// No committed configuration has made it its node's voter.
    NotVoter,
    /// It has not applied what its leader has committed.
    Behind,
}

/// A commit index of the leader, and how long a follower may take to apply it.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    index: u64,
    due_ns: u64,
}

impl Replica {
    /// Takes the leader's commit index. A follower gets time for it only if it reached the previous one in time.
    pub(super) fn aim_at(&mut self, commit: u64, now_ns: u64) {
        match self.target {
            Some(target) if self.handed < target.index => {}
            Some(target) if now_ns < target.due_ns || commit <= self.entries.last() => {
                self.target = Some(Target { index: commit, due_ns: now_ns + CURRENT_NS });
            }
            _ => self.target = Some(Target { index: commit, due_ns: 0 }),
        }
    }

    fn health(&self, now_ns: u64) -> Result<(), Unhealthy> {
        if self.serves() {
            return Ok(());
        }
        if !matches!(self.stand, Stand::Follower(Some(_)) | Stand::Leader(_)) {
            return Err(Unhealthy::NoLeader);
        }
        let members = self.members_at(self.commit);
        let is_replacing = members.old.iter().any(|peer| peer.node == self.me.node && *peer != self.me);
        if !members.voters.contains(&self.me) || is_replacing {
            return Err(Unhealthy::NotVoter);
        }
        let keeps_up = self.target.is_some_and(|target| self.handed >= target.index || now_ns < target.due_ns);
        let has_term = self.entries.term(self.handed) == Some(self.term);
        (self.started && keeps_up && has_term).then_some(()).ok_or(Unhealthy::Behind)
    }
}

impl<F: LogFiles> Groups<F> {
    /// The replicas on this node that are not caught-up voters with a leader.
    pub fn unhealthy(&self, now_ns: u64) -> impl Iterator<Item = (GroupId, Unhealthy)> + '_ {
        self.replicas.iter().filter_map(move |(group, replica)| Some((*group, replica.health(now_ns).err()?)))
    }
}
