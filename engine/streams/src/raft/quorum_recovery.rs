//! Recovery of a group that has permanently lost its quorum (`docs/design/raft.md#lost-quorum`).
//!
//! A leaderless replica surveys all nodes of its group. If each has responded or was removed by the operator, and none
//! can win a normal election, the replica with the best log requests all their votes in a new *epoch*: the upper half
//! of the term. A unanimous vote overlaps every surviving quorum, so the winner has every committed entry that any of
//! them has. Its first entry makes them the voters. Only replicas with an entry from the current epoch campaign in
//! normal elections.
//!
//! The survey and the vote each need an answer from every node, so one lost packet would cost the whole attempt. Both
//! are therefore repeated to the nodes that are reachable and have not answered.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::membership::ConfState;
use super::message::{Append, Message, SurveyResponse};
use super::replica::{Context, RaftState, Replica};
use super::types::{GroupId, Notice, PeerId};
use super::MultiRaft;
use crate::wal::WalFiles;

const EPOCH_SHIFT: u32 = 32;
/// An epoch starts at a random term below this, so that two independent rescues do not write entries of the same term.
const INITIAL_TERM_RANGE: u32 = 1 << 24;
/// Limit on the repetitions of one survey or vote request. A node without an open replica never answers.
const REPEATS_MAX: u8 = 4;

/// Returns the recovery epoch of `term`: the number of recoveries started before it.
pub fn epoch(term: u64) -> u64 {
    term >> EPOCH_SHIFT
}

impl SurveyResponse {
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

/// When to repeat the survey or the vote requests.
#[derive(Debug, Clone, Copy)]
struct Repeat {
    due_ns: u64,
    left: u8,
}

impl Repeat {
    /// Returns the next of `left` repetitions.
    fn next(left: u8, ctx: &Context<'_>) -> Option<Self> {
        Some(Self { due_ns: ctx.now_ns + ctx.settings.heartbeat_ns, left: left.checked_sub(1)? })
    }
}

/// A replica's quorum recovery state. Not persisted.
#[derive(Debug, Default)]
pub struct Recovery {
    /// Nodes assigned by the control plane. Empty for the meta group, which uses its own configuration.
    pub assigned: Vec<u32>,
    rescue: Option<Rescue>,
    /// Identifies the open survey.
    round: Option<u64>,
    /// The other nodes that the open survey was sent to.
    surveyed: Vec<u32>,
    responses: BTreeMap<PeerId, SurveyResponse>,
    highest_term: u64,
    repeat: Option<Repeat>,
    /// The replicas that must all vote for this one; empty in an ordinary election.
    pub electorate: Vec<PeerId>,
    /// The replica is inactive until the caller has quarantined its data.
    pub diverged: bool,
}

impl Recovery {
    /// Ends the survey and the election.
    pub fn cancel(&mut self) {
        (self.round, self.repeat) = (None, None);
        self.responses.clear();
        self.electorate.clear();
    }

    /// Returns when `Replica::repeat_recovery_requests` next has work.
    pub fn repeat_due_ns(&self) -> u64 {
        self.repeat.map_or(u64::MAX, |repeat| repeat.due_ns)
    }
}

impl<F: WalFiles> MultiRaft<F> {
    /// Sets the nodes that have, or will get, a replica of a group.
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
        self.replicas.values().any(|replica| !replica.is_singleton())
    }

    /// Assigns new peer IDs because the store is a copy and may lack votes and entries. Replicas keep their logs and
    /// rejoin. This includes a sole replica, whose group may have grown since the copy was made.
    pub fn renew_identity(&mut self, now_ns: u64) {
        self.storage_epoch = (self.rng.next_u64() >> 32) as u32 | 1;
        for group in self.replicas.keys().copied().collect::<Vec<_>>() {
            self.with_replica(group, now_ns, |replica, ctx| {
                replica.me.storage_epoch = (ctx.rng.next_u64() >> 32) as u32 | 1;
                (replica.vote, replica.hard_state_dirty) = (PeerId::default(), true);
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
    /// Returns whether a recovery has started and this log has no entry from its epoch.
    pub(super) fn is_from_earlier_epoch(&self) -> bool {
        epoch(self.log.last_term()) < epoch(self.term)
    }

    fn survey_response(&self, round: u64, has_leader: bool) -> SurveyResponse {
        let assigned = &self.recovery.assigned;
        let target_nodes = if assigned.is_empty() { self.members().nodes() } else { assigned.clone() };
        SurveyResponse {
            round,
            last: self.log.last_index(),
            last_term: self.log.last_term(),
            applied: self.applying_index,
            has_leader,
            promotable: self.is_promotable(),
            members: ConfState { target_nodes, ..self.members().clone() },
        }
    }

    pub(super) fn handle_survey(&mut self, from: PeerId, term: u64, round: u64, ctx: &mut Context<'_>) {
        if term >= self.term {
            self.forget_leader(from.node, ctx);
        }
        if self.started {
            let response = self.survey_response(round, self.has_leader_other_than(from, ctx));
            self.send(from, Message::SurveyResponse(response), ctx);
        }
    }

    pub(super) fn handle_survey_response(&mut self, from: PeerId, term: u64, response: SurveyResponse) {
        let recovery = &mut self.recovery;
        if recovery.round == Some(response.round) {
            recovery.highest_term = recovery.highest_term.max(term);
            recovery.responses.retain(|peer, _| peer.node != from.node);
            recovery.responses.insert(from, response);
        }
    }

    /// Runs on election timeout. Starts a recovery and returns true if the last survey calls for one; otherwise surveys
    /// again.
    pub(super) fn try_recovery(&mut self, ctx: &mut Context<'_>) -> bool {
        let was_open = self.recovery.round.is_some();
        let mut responses = std::mem::take(&mut self.recovery.responses);
        self.recovery.cancel();
        responses.insert(self.me, self.survey_response(0, false));
        let nodes: BTreeSet<u32> =
            responses.values().flat_map(|response| response.members.target_nodes.iter().copied()).collect();
        let is_stuck = is_stuck(&responses);
        if was_open
            && is_stuck
            && self.is_complete(&nodes, &responses, ctx)
            && most_up_to_date(&responses) == Some(self.me)
        {
            self.campaign_for_recovery(responses.into_keys().collect(), ctx);
            return true;
        }
        self.recovery.round = Some(ctx.rng.next_u64());
        self.recovery.surveyed = nodes.into_iter().filter(|node| *node != self.me.node).collect();
        // The survey that accompanies an ordinary election is not worth repeating.
        if is_stuck && (was_open || self.is_from_earlier_epoch()) {
            self.recovery.repeat = Repeat::next(REPEATS_MAX, ctx);
        }
        self.send_recovery_requests(|_| true, ctx);
        false
    }

    /// Sends the open survey or vote request to the nodes that `include` selects, unless they have answered.
    fn send_recovery_requests(&self, include: impl Fn(u32) -> bool, ctx: &mut Context<'_>) {
        let Recovery { round, surveyed, responses, electorate, .. } = &self.recovery;
        if let Some(round) = *round {
            let is_silent = |node: u32| responses.keys().all(|peer| peer.node != node);
            for &node in surveyed.iter().filter(|node| include(**node) && is_silent(**node)) {
                self.send(PeerId { node, storage_epoch: 0 }, Message::Survey { round }, ctx);
            }
        } else if let RaftState::Candidate { votes, .. } = &self.state {
            let (last, last_term) = (self.log.last_index(), self.log.last_term());
            let is_silent = |peer: PeerId| votes.iter().all(|(voter, _)| *voter != peer);
            for &peer in electorate.iter().filter(|peer| include(peer.node) && is_silent(**peer)) {
                self.send(peer, Message::RequestVote { pre_vote: false, forced: false, last, last_term }, ctx);
            }
        }
    }

    /// Repeats the unanswered requests of a recovery, if that is due.
    pub(super) fn repeat_recovery_requests(&mut self, ctx: &mut Context<'_>) {
        let Some(repeat) = self.recovery.repeat.filter(|repeat| ctx.now_ns >= repeat.due_ns) else { return };
        self.recovery.repeat = Repeat::next(repeat.left, ctx);
        let (nodes, now_ns) = (ctx.nodes, ctx.now_ns);
        self.send_recovery_requests(|node| nodes.is_alive(node, now_ns), ctx);
    }

    /// Returns whether every replica worth waiting for has responded.
    fn is_complete(
        &self,
        nodes: &BTreeSet<u32>,
        responses: &BTreeMap<PeerId, SurveyResponse>,
        ctx: &Context<'_>,
    ) -> bool {
        let unresponsive: Vec<u32> =
            nodes.iter().copied().filter(|node| responses.keys().all(|peer| peer.node != *node)).collect();
        let assigned = &self.recovery.assigned;
        if self.group != 0 && !assigned.contains(&self.me.node) {
            return false;
        }
        if self.log.last_index() == 0 && self.applying_index == 0 {
            // A stream restarts empty only when every replica is known to have lost its data.
            return unresponsive.is_empty() && !assigned.is_empty();
        }
        let rescue = self.recovery.rescue.filter(|rescue| ctx.now_ns < rescue.until_ns);
        let is_rescued = rescue.is_some_and(|rescue| responses.len() >= rescue.quorum);
        let can_skip = |node: &u32| is_rescued || ctx.nodes.removed.contains(node);
        unresponsive.iter().all(|node| can_skip(node) && !ctx.nodes.is_alive(*node, ctx.now_ns))
    }

    fn campaign_for_recovery(&mut self, electorate: Vec<PeerId>, ctx: &mut Context<'_>) {
        let highest = self.term.max(self.recovery.highest_term);
        if self.applying_index > self.log.last_index() {
            // Only the stream has these entries; the others get them as a snapshot.
            self.log.reset(self.applying_index, highest);
            (self.commit, self.logged, self.stable) = (self.applying_index, self.applying_index, self.applying_index);
            self.members =
                vec![(self.applying_index, ConfState { target_nodes: self.members().nodes(), ..ConfState::default() })];
        }
        self.term = (epoch(highest) + 1) << EPOCH_SHIFT | u64::from(ctx.rng.below(INITIAL_TERM_RANGE));
        (self.vote, self.hard_state_dirty) = (self.me, true);
        self.state = RaftState::Candidate { pre_vote: false, votes: vec![(self.me, true)] };
        self.reset_election_timeout(ctx);
        // Report before requesting votes, so that a crash cannot hide the recovery.
        ctx.notices.push(Notice::Recovered { group: self.group, last: self.log.last_index() });
        (self.recovery.electorate, self.recovery.repeat) = (electorate, Repeat::next(REPEATS_MAX, ctx));
        self.send_recovery_requests(|_| true, ctx);
        if self.recovery.electorate.len() == 1 {
            self.become_leader(ctx);
        }
    }

    /// Makes the electorate the new voters, if the election just won was a recovery.
    pub(super) fn finish_recovery(&mut self, ctx: &mut Context<'_>) {
        let electorate = std::mem::take(&mut self.recovery.electorate);
        self.end_recovery();
        if !electorate.is_empty() {
            self.append_conf_change(&ConfState::initial(&electorate), ctx);
        }
    }

    /// Clears the recovery state once the group has a leader.
    pub(super) fn end_recovery(&mut self) {
        self.recovery.cancel();
        self.recovery.rescue = None;
    }

    /// Returns how to record a vote for a candidate whose log ends in `last_term`.
    ///
    /// A vote for the leader counts as having taken part in its recovery. If the candidate's log shows a recovery that
    /// this one lacks, the vote therefore names only the node, and so equals no leader's peer ID.
    pub(super) fn vote_to_record(&self, candidate: PeerId, last_term: u64) -> PeerId {
        match self.has_entries() && epoch(last_term) > epoch(self.log.last_term()) {
            true => PeerId { storage_epoch: 0, ..candidate },
            false => candidate,
        }
    }

    /// Whether the group recovered without this replica, whose log may then hold acknowledged entries that the leader
    /// lacks.
    pub(super) fn missed_recovery(&self, leader: PeerId) -> bool {
        self.is_from_earlier_epoch() && self.vote != leader && self.has_entries()
    }

    fn has_entries(&self) -> bool {
        self.log.last_index().max(self.applying_index) > 0
    }

    /// Whether a leader's entries differ from ones that were, or may have been, acknowledged here.
    pub(super) fn conflicts_with(&self, leader: PeerId, append: &Append) -> bool {
        let kept = match self.is_from_earlier_epoch() {
            true if self.missed_recovery(leader) => self.log.last_index().max(self.applying_index),
            true => self.commit.max(self.applying_index),
            false => self.commit,
        };
        let terms = std::iter::once(append.prev_term).chain(append.entries.iter().map(|entry| entry.term));
        (append.prev..=kept).zip(terms).any(|(index, term)| match self.log.term(index) {
            Some(own) => own != term,
            None => epoch(term) > epoch(self.log.last_term()),
        })
    }

    pub(super) fn diverge(&mut self, ctx: &mut Context<'_>) {
        // The caller cannot act until the stream is open. The leader's next message triggers this again.
        if self.started {
            self.recovery.diverged = true;
            self.state = RaftState::Follower(None);
            ctx.notices.push(Notice::Diverged { group: self.group });
        }
    }
}

/// Whether none of these replicas has a leader or can become one with the votes of the others.
fn is_stuck(responses: &BTreeMap<PeerId, SurveyResponse>) -> bool {
    let can_win = |candidate: &SurveyResponse| {
        let votes = |peer| responses.get(&peer).is_some_and(|voter| voter.log() <= candidate.log());
        candidate.promotable && candidate.members.has_quorum(votes)
    };
    !responses.values().any(|response| response.has_leader || can_win(response))
}

/// The most up-to-date replica: the best log, unless a stream of the same epoch has applied more than that log has.
fn most_up_to_date(responses: &BTreeMap<PeerId, SurveyResponse>) -> Option<PeerId> {
    let (by_log, log) = responses.iter().max_by_key(|(peer, response)| (response.log(), Reverse(**peer)))?;
    let ahead = responses
        .iter()
        .filter(|(_, response)| response.applied > log.last && epoch(response.last_term) == epoch(log.last_term));
    Some(*ahead.max_by_key(|(peer, response)| (response.applied, Reverse(**peer))).map_or(by_log, |(peer, _)| peer))
}
