//! Replica health: whether a replica counts towards its group's durability, and whether that group commits.

use super::progress::Progress;
use super::replica::{RaftState, Replica};
use super::types::GroupId;
use super::MultiRaft;
use crate::wal::WalFiles;

/// A follower that applies each commit within this time is current.
pub(super) const MAX_APPLY_LAG_NS: u64 = 2_000_000_000;

/// An entry that has waited this long has outlasted the usual timeout of a client.
const STALL_NS: u64 = 5_000_000_000;
/// A leader that waits for a follower repeats its keep-alive well within this time.
const KEEP_ALIVE_GAP_NS: u64 = 2_000_000_000;

/// Why a replica is not healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unhealthy {
    /// No leader is known.
    NoLeader,
    /// It is not yet its node's voter in a committed configuration.
    NotVoter,
    /// It has not applied what its leader has committed.
    Behind,
    /// It leads, but an entry has waited too long for its commit.
    NoCommits,
    /// Its leader's keep-alives arrive, but its entries do not.
    NoEntries,
}

/// An entry of the leader whose commit is being timed.
#[derive(Debug, Clone, Copy)]
pub struct AwaitedCommit {
    index: u64,
    since_ns: u64,
}

/// The times of the first and the last of the keep-alives that a follower has received since its leader's last `Append`.
#[derive(Debug, Clone, Copy)]
pub struct KeepAliveSeries {
    first_ns: u64,
    last_ns: u64,
}

impl KeepAliveSeries {
    fn continues(&self, now_ns: u64) -> bool {
        now_ns < self.last_ns + KEEP_ALIVE_GAP_NS
    }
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

    /// On a leader, starts to time the last entry once the one that was timed before is committed.
    pub(super) fn time_commits(&mut self, now_ns: u64) {
        let (commit, last) = (self.commit, self.log.last_index());
        let Some(leader_state) = self.leader_state_mut() else { return };
        if leader_state.awaited_commit.is_none_or(|awaited| awaited.index <= commit) {
            leader_state.awaited_commit = (commit < last).then_some(AwaitedCommit { index: last, since_ns: now_ns });
        }
    }

    /// Records a keep-alive of this follower's leader.
    pub(super) fn record_keep_alive(&mut self, now_ns: u64) {
        let series = self.keep_alives.filter(|series| series.continues(now_ns));
        let first_ns = series.map_or(now_ns, |series| series.first_ns);
        self.keep_alives = Some(KeepAliveSeries { first_ns, last_ns: now_ns });
    }

    /// Keep-alives preserve the roles in a group whose entries do not get through, so `health` finds nothing wrong there.
    fn check_progress(&self, now_ns: u64) -> Result<(), Unhealthy> {
        if let Some(leader_state) = self.leader_state() {
            let is_stalled = leader_state.awaited_commit.is_some_and(|awaited| now_ns >= awaited.since_ns + STALL_NS);
            return if is_stalled { Err(Unhealthy::NoCommits) } else { Ok(()) };
        }
        let series = self.keep_alives.filter(|series| series.continues(now_ns));
        if series.is_some_and(|series| series.last_ns >= series.first_ns + STALL_NS) {
            return Err(Unhealthy::NoEntries);
        }
        Ok(())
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

    /// Returns whether this node leads a group, and a quorum has heard from it too recently to have elected another leader.
    /// The nodes' heartbeats show that, so an idle group stays idle. A stream that bypasses Raft has no other leader.
    pub fn holds_lease(&self, group: GroupId, now_ns: u64) -> bool {
        let Some(replica) = self.replicas.get(&group) else { return true };
        let Some(leader_state) = replica.leader_state().filter(|state| state.transferee.is_none()) else {
            return false;
        };
        replica.members().has_quorum(|peer| {
            self.nodes.has_echoed_recently(peer.node, now_ns, self.settings.heartbeat_ns)
                && leader_state.map_progress_or(peer, true, Progress::still_follows)
        })
    }

    /// The replicas on this node that are not caught-up voters in a group that has a leader and commits.
    pub fn unhealthy(&self, now_ns: u64) -> impl Iterator<Item = (GroupId, Unhealthy)> + '_ {
        self.replicas.iter().filter_map(move |(group, replica)| {
            let health = replica.health(now_ns).and_then(|()| replica.check_progress(now_ns));
            Some((*group, health.err()?))
        })
    }
}
