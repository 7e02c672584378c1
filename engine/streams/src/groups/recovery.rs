//! The way back for a group that has lost its quorum for good (ADR-0028).
//!
//! A replica without a leader surveys all nodes of its group. If each has answered or was removed by the operator, and none can win
//! an ordinary election, the replica with the best log asks all of them for their vote in a new *epoch*: the upper half of the
//! term. A unanimous vote overlaps every surviving quorum, so the winner has every committed entry that any of them has.
//! Its first entry makes them the voters. Only replicas that have an entry of the current epoch stand in ordinary elections.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::edge::{GroupId, Notice, PeerId};
use super::members::Members;
use super::message::{Append, Message};
use super::replica::{Around, Replica, Stand};
use super::Groups;
use crate::wal::LogFiles;

const EPOCH_SHIFT: u32 = 32;
/// An epoch starts at a random term below this, so that two independent rescues do not write entries of the same term.
const FIRST_TERMS: u32 = 1 << 24;

/// How many recoveries were begun before this term.
pub fn epoch(term: u64) -> u64 {
    term >> EPOCH_SHIFT
}

/// A replica's answer to a survey.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub round: u64,
    pub last: u64,
    pub last_term: u64,
    /// What its stream has applied. After damage to the WAL this may exceed `last`.
    pub applied: u64,
    pub has_leader: bool,
    pub may_lead: bool,
    /// Its configuration. `wanted` holds the nodes that it would survey.
    pub members: Members,
}

impl Status {
    fn log(&self) -> (u64, u64) {
        (self.last_term, self.last)
    }
}

/// An operator's permission to recover without the unreachable nodes.
#[derive(Debug, Clone, Copy)]
struct Rescue {
    quorum: usize,
    until_ns: u64,
}

/// A replica's state about recovery. None of it is stored.
#[derive(Debug, Default)]
pub struct Recovery {
    /// The nodes that the control plane has assigned; empty for the meta group, which goes by its own configuration.
    pub assigned: Vec<u32>,
    rescue: Option<Rescue>,
    /// Identifies the open survey.
    round: Option<u64>,
    answers: BTreeMap<PeerId, Status>,
    highest_term: u64,
    /// The replicas that must all vote for this one; empty in an ordinary election.
    pub electorate: Vec<PeerId>,
    /// The replica takes no part until its owner has set the data aside.
    pub diverged: bool,
}

impl Recovery {
    /// Ends the survey and the election.
    pub fn cancel(&mut self) {
        self.round = None;
        self.answers.clear();
        self.electorate.clear();
    }
}

impl<F: LogFiles> Groups<F> {
    /// Sets the nodes that have, or are to get, a copy of a group.
    pub fn assign(&mut self, group: GroupId, nodes: &[u32]) {
        if let Some(replica) = self.replicas.get_mut(&group) {
            nodes.clone_into(&mut replica.recovery.assigned);
        }
    }

    /// Sets the nodes that the operator has removed. Recovery does not wait for them while they are unreachable.
    pub fn set_removed(&mut self, nodes: &[u32]) {
        self.nodes.removed = nodes.iter().copied().collect();
    }

    /// Whether any group has a member on another node.
    pub fn is_shared(&self) -> bool {
        self.replicas.values().any(|replica| !replica.is_alone())
    }

    /// The store is a copy, so its replicas may have forgotten votes and entries. They keep their logs and rejoin under new peer ids.
    /// That includes a sole replica, whose group may have grown since the copy was made.
    pub fn renew_identity(&mut self, now_ns: u64) {
        self.life = (self.rng.next_u64() >> 32) as u32 | 1;
        for group in self.replicas.keys().copied().collect::<Vec<_>>() {
            self.with(group, now_ns, |replica, around| {
                replica.me.life = (around.rng.next_u64() >> 32) as u32 | 1;
                (replica.vote, replica.unsaid) = (PeerId::default(), true);
            });
        }
    }

    /// Until `until_ns`, lets a group recover as soon as `quorum` of its nodes answer.
    pub fn rescue(&mut self, group: GroupId, quorum: usize, until_ns: u64) {
        if let Some(replica) = self.replicas.get_mut(&group) {
            replica.recovery.rescue = Some(Rescue { quorum, until_ns });
        }
    }
}

impl Replica {
    /// Whether a recovery has begun of which this log has no entry.
    pub(super) fn is_of_earlier_epoch(&self) -> bool {
        epoch(self.entries.last_term()) < epoch(self.term)
    }

    fn status(&self, round: u64, has_leader: bool) -> Status {
        let assigned = &self.recovery.assigned;
        let wanted = if assigned.is_empty() { self.members().nodes() } else { assigned.clone() };
        Status {
            round,
            last: self.entries.last(),
            last_term: self.entries.last_term(),
            applied: self.handed,
            has_leader,
            may_lead: self.may_lead(),
            members: Members { wanted, ..self.members().clone() },
        }
    }

    pub(super) fn surveyed(&mut self, from: PeerId, term: u64, round: u64, around: &mut Around<'_>) {
        if term >= self.term {
            self.lose_leader(from.node, around);
        }
        if self.started {
            let status = self.status(round, self.has_leader_but(from, around));
            self.tell(from, Message::Status(status), around);
        }
    }

    pub(super) fn take_status(&mut self, from: PeerId, term: u64, status: Status) {
        let recovery = &mut self.recovery;
        if recovery.round == Some(status.round) {
            recovery.highest_term = recovery.highest_term.max(term);
            recovery.answers.retain(|peer, _| peer.node != from.node);
            recovery.answers.insert(from, status);
        }
    }

    /// At an election timeout: begins a recovery if the last survey calls for one, and returns true. Otherwise surveys again.
    pub(super) fn try_recovery(&mut self, around: &mut Around<'_>) -> bool {
        let was_open = self.recovery.round.is_some();
        let mut all = std::mem::take(&mut self.recovery.answers);
        self.recovery.cancel();
        all.insert(self.me, self.status(0, false));
        let nodes: BTreeSet<u32> = all.values().flat_map(|status| status.members.wanted.iter().copied()).collect();
        if was_open && self.is_complete(&nodes, &all, around) && is_stuck(&all) && best(&all) == Some(self.me) {
            self.stand_for_recovery(all.into_keys().collect(), around);
            return true;
        }
        let round = around.rng.next_u64();
        self.recovery.round = Some(round);
        for node in nodes.into_iter().filter(|node| *node != self.me.node) {
            self.tell(PeerId { node, life: 0 }, Message::Survey { round }, around);
        }
        false
    }

    /// Whether no better copy than those in `all` is to be waited for.
    fn is_complete(&self, nodes: &BTreeSet<u32>, all: &BTreeMap<PeerId, Status>, around: &Around<'_>) -> bool {
        let silent: Vec<u32> = nodes.iter().copied().filter(|node| all.keys().all(|peer| peer.node != *node)).collect();
        let assigned = &self.recovery.assigned;
        if self.group != 0 && !assigned.contains(&self.me.node) {
            return false;
        }
        if self.entries.last() == 0 && self.handed == 0 {
            // A stream starts empty again only when every copy is known to be gone.
            return silent.is_empty() && !assigned.is_empty();
        }
        let rescue = self.recovery.rescue.filter(|rescue| around.now_ns < rescue.until_ns);
        let is_rescued = rescue.is_some_and(|rescue| all.len() >= rescue.quorum);
        let is_excused = |node: &u32| is_rescued || around.nodes.removed.contains(node);
        silent.iter().all(|node| is_excused(node) && !around.nodes.alive(*node, around.now_ns))
    }

    fn stand_for_recovery(&mut self, electorate: Vec<PeerId>, around: &mut Around<'_>) {
        let highest = self.term.max(self.recovery.highest_term);
        if self.handed > self.entries.last() {
            // Only the stream has these entries; the others get them as a snapshot.
            self.entries.reset(self.handed, highest);
            (self.commit, self.logged, self.stable) = (self.handed, self.handed, self.handed);
            self.members = vec![(self.handed, Members { wanted: self.members().nodes(), ..Members::default() })];
        }
        self.term = (epoch(highest) + 1) << EPOCH_SHIFT | u64::from(around.rng.below(FIRST_TERMS));
        (self.vote, self.unsaid) = (self.me, true);
        self.stand = Stand::Candidate { pre: false, answers: vec![(self.me, true)] };
        self.rest(around);
        let (last, last_term) = (self.entries.last(), self.entries.last_term());
        // Reported before the first vote is asked for, so that no crash can hide it.
        around.notices.push(Notice::Recovered { group: self.group, last });
        for &peer in electorate.iter().filter(|peer| **peer != self.me) {
            self.tell(peer, Message::Ask { pre: false, forced: false, last, last_term }, around);
        }
        self.recovery.electorate = electorate;
        if self.recovery.electorate.len() == 1 {
            self.begin_to_lead(around);
        }
    }

    /// The election is won. If it was a recovery, the electorate becomes the group.
    pub(super) fn finish_recovery(&mut self, around: &mut Around<'_>) {
        let electorate = std::mem::take(&mut self.recovery.electorate);
        self.end_recovery();
        if !electorate.is_empty() {
            self.push_members(&Members::born(&electorate), around);
        }
    }

    /// The group has a leader.
    pub(super) fn end_recovery(&mut self) {
        self.recovery.cancel();
        self.recovery.rescue = None;
    }

    /// Whether the group recovered without this replica, whose log may then hold acknowledged entries that the leader lacks.
    pub(super) fn missed_recovery(&self, leader: PeerId) -> bool {
        self.is_of_earlier_epoch() && self.vote != leader && self.entries.last().max(self.handed) > 0
    }

    /// Whether a leader's entries differ from ones that were, or may have been, acknowledged here.
    pub(super) fn contradicts(&self, leader: PeerId, append: &Append) -> bool {
        let kept = match self.is_of_earlier_epoch() {
            true if self.missed_recovery(leader) => self.entries.last().max(self.handed),
            true => self.commit.max(self.handed),
            false => self.commit,
        };
        let terms = std::iter::once(append.prev_term).chain(append.entries.iter().map(|entry| entry.term));
        (append.prev..=kept).zip(terms).any(|(index, term)| match self.entries.term(index) {
            Some(own) => own != term,
            None => epoch(term) > epoch(self.entries.last_term()),
        })
    }

    pub(super) fn diverge(&mut self, around: &mut Around<'_>) {
        // Before its stream is open there is no owner to act on it. The leader's next message shows it again.
        if self.started {
            self.recovery.diverged = true;
            self.stand = Stand::Follower(None);
            around.notices.push(Notice::Diverged { group: self.group });
        }
    }
}

/// Whether none of these replicas has a leader or can become one with the votes of the others.
fn is_stuck(all: &BTreeMap<PeerId, Status>) -> bool {
    let can_win = |candidate: &Status| {
        let votes = |peer| all.get(&peer).is_some_and(|voter| voter.log() <= candidate.log());
        candidate.may_lead && candidate.members.decide(votes)
    };
    !all.values().any(|status| status.has_leader || can_win(status))
}

/// The most up-to-date replica: the best log, unless a stream of the same epoch has applied more than that log has.
fn best(all: &BTreeMap<PeerId, Status>) -> Option<PeerId> {
    let (by_log, log) = all.iter().max_by_key(|(peer, status)| (status.log(), Reverse(**peer)))?;
    let ahead =
        all.iter().filter(|(_, status)| status.applied > log.last && epoch(status.last_term) == epoch(log.last_term));
    Some(*ahead.max_by_key(|(peer, status)| (status.applied, Reverse(**peer))).map_or(by_log, |(peer, _)| peer))
}
