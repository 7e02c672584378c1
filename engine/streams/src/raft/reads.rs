//! Linearizable reads on any replica (`docs/design/raft.md#reads`).
//!
//! A replica runs one ReadIndex round at a time, for all reads that arrived before the round began. The leader confirms
//! its term with heartbeats. A follower sends *probes*: the leader responds with the read index and its configuration,
//! and the other voters with their term. The follower counts itself, so in a group of three it probes only the leader.
//!
//! A probe is a `Survey` addressed to a peer instead of a node.

#[cfg(test)]
mod tests;

use natsfleet_core::invariants::{require, Checked};

use super::health::Unhealthy;
use super::membership::ConfState;
use super::message::{Envelope, Message, SurveyResponse};
use super::replica::{Context, RaftState, Replica};
use super::types::{GroupId, PeerId};
use super::MultiRaft;
use crate::wal::WalFiles;

/// How long a readable follower may be behind. Every follower briefly is after an election.
const LAG_GRACE_NS: u64 = 1_000_000_000;

/// Orders the reads of one replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadTicket(u64);

/// A replica's pending reads, and whether it should receive more.
#[derive(Debug, Default)]
pub struct Reads {
    /// The last read that has arrived.
    requested: ReadTicket,
    /// The last read that may be served. `confirmed < round.covers <= requested`.
    confirmed: ReadTicket,
    round: Option<Box<Round>>,
    is_readable: bool,
    behind_since_ns: Option<u64>,
    leaderless_since_ns: Option<u64>,
}

impl Reads {
    /// Checks the order of the tickets.
    pub(super) fn check_invariants(&self) -> Checked {
        require(self.confirmed <= self.requested, "only requested reads are confirmed")?;
        require(
            self.round.as_ref().is_none_or(|round| self.confirmed < round.covers && round.covers <= self.requested),
            "a round covers requested reads that are not confirmed yet",
        )
    }
}

#[derive(Debug)]
struct Round {
    /// The last read that arrived before this round began.
    covers: ReadTicket,
    /// The leader's heartbeat round, or a follower's random probe ID.
    id: u64,
    term: u64,
    leader: PeerId,
    retry_ns: u64,
    /// The read index, and the leader's configuration when it chose that index.
    index: Option<(u64, ConfState)>,
    /// The peers that responded to a probe in `term`.
    responders: Vec<PeerId>,
}

impl Replica {
    pub(super) fn known_leader(&self) -> Option<PeerId> {
        match self.state {
            RaftState::Leader(_) => Some(self.me),
            RaftState::Follower(leader) => leader,
            RaftState::Candidate { .. } => None,
        }
    }

    /// On the leader, returns an index that covers every committed entry, including those of earlier terms.
    fn leader_read_index(&self) -> Option<u64> {
        self.leader_state().map(|leader_state| self.commit.max(leader_state.term_start))
    }

    fn is_round_complete(&self, round: &Round) -> bool {
        let Some((index, members)) = &round.index else { return false };
        let has_quorum = match self.leader_state() {
            Some(leader_state) => self.members().has_quorum(|peer| {
                peer == self.me || leader_state.map_progress_or(peer, false, |progress| progress.round >= round.id)
            }),
            None => members.has_quorum(|peer| peer == self.me || round.responders.contains(&peer)),
        };
        has_quorum && self.applying_index.min(self.commit) >= *index
    }

    /// Returns whether a follower's round needs a response from peers that have left the group, and so get no probe.
    fn needs_former_members(&self, round: &Round) -> bool {
        let Some((_, members)) = round.index.as_ref().filter(|_| round.leader != self.me) else { return false };
        let may_respond = |peer| peer == self.me || round.responders.contains(&peer) || self.members().contains(peer);
        !members.has_quorum(may_respond)
    }

    /// Ends the round if it is complete, or can no longer become so.
    fn settle_round(&mut self) {
        let Some(round) = &self.reads.round else { return };
        if round.term != self.term || Some(round.leader) != self.known_leader() || self.needs_former_members(round) {
            self.reads.round = None;
        } else if self.is_round_complete(round) {
            (self.reads.confirmed, self.reads.round) = (round.covers, None);
        }
    }

    fn probe_response(&self, round: u64) -> SurveyResponse {
        let index = self.leader_read_index();
        SurveyResponse {
            round,
            last: index.unwrap_or(0),
            last_term: self.term,
            applied: self.commit,
            has_leader: index.is_some(),
            promotable: false,
            members: self.members().clone(),
        }
    }

    /// Records a response to the current round's probe, and ignores any other.
    pub(super) fn handle_probe_response(&mut self, from: PeerId, term: u64, response: &SurveyResponse) {
        let Some(round) = &mut self.reads.round else { return };
        if round.id != response.round || round.term != term || self.term != term {
            return;
        }
        if !round.responders.contains(&from) {
            round.responders.push(from);
        }
        // A leader that restarted is in the same term, but has forgotten its commit index.
        if from == round.leader && response.has_leader {
            round.index.get_or_insert_with(|| (response.last, response.members.clone()));
            // An entry of this term matches the leader's, so the read need not wait for the next `Append`.
            if self.log.term(response.applied) == Some(term) {
                self.commit = self.commit.max(response.applied);
            }
        }
    }

    /// Decides whether this replica should receive reads, and returns whether that has changed.
    pub(super) fn update_readable(&mut self, ctx: &Context<'_>) -> bool {
        let health = self.health(ctx.now_ns);
        let is_intact = self.is_serving()
            || self.started
                && self.members().voters.contains(&self.me)
                && self.incoming_snapshot.is_none()
                // The group may have resumed without this replica, which then holds another history.
                && !self.is_from_earlier_epoch()
                && !(self.recovery.diverged || ctx.wal_failed || self.should_conserve_space(ctx));
        let reads = &mut self.reads;
        let since = |start_ns: Option<u64>, cause| (health == Err(cause)).then(|| start_ns.unwrap_or(ctx.now_ns));
        reads.behind_since_ns = since(reads.behind_since_ns, Unhealthy::Behind);
        reads.leaderless_since_ns = since(reads.leaderless_since_ns, Unhealthy::NoLeader);
        let is_far_behind = reads.behind_since_ns.is_some_and(|since_ns| ctx.now_ns >= since_ns + LAG_GRACE_NS);
        let is_readable = is_intact
            && match health {
                Ok(()) | Err(Unhealthy::NoCommits | Unhealthy::NoEntries) => true,
                Err(Unhealthy::NotVoter) => false,
                Err(Unhealthy::NoLeader | Unhealthy::Behind) => reads.is_readable && !is_far_behind,
            };
        std::mem::replace(&mut reads.is_readable, is_readable) != is_readable
    }
}

impl<F: WalFiles> MultiRaft<F> {
    /// Registers a read. Returns `None` if it can be served at once, because no other node can commit entries.
    pub fn request_read(&mut self, group: GroupId) -> Option<ReadTicket> {
        let replica = self.replicas.get_mut(&group)?;
        if replica.is_singleton() && replica.is_serving() && !replica.has_unapplied() {
            return None;
        }
        replica.reads.requested.0 += 1;
        Some(replica.reads.requested)
    }

    /// Advances a group's reads and returns the last one that can be served. The last `Ready` must have been applied.
    ///
    /// While reads wait, call this after each `Ready` and at least once per heartbeat interval.
    pub fn poll_reads(&mut self, group: GroupId, now_ns: u64) -> ReadTicket {
        let Some(replica) = self.replicas.get_mut(&group) else { return ReadTicket::default() };
        replica.settle_round();
        let Reads { requested, confirmed, .. } = replica.reads;
        let Some(leader) = replica.known_leader().filter(|_| requested > confirmed) else { return confirmed };
        let (me, term, retry_ns) = (replica.me, replica.term, now_ns + self.settings.heartbeat_ns);
        let is_retry = replica.reads.round.is_some();
        let id = match &mut replica.reads.round {
            Some(round) if now_ns < round.retry_ns => return confirmed,
            Some(round) => {
                round.retry_ns = retry_ns;
                round.id
            }
            None => {
                let id = replica.leader_state().map_or_else(|| self.rng.next_u64(), |state| state.round + 1);
                let index = replica.leader_read_index().map(|index| (index, ConfState::default()));
                replica.reads.round = Some(Box::new(Round {
                    covers: requested,
                    id,
                    term,
                    leader,
                    retry_ns,
                    index,
                    responders: Vec::new(),
                }));
                id
            }
        };
        if leader == me {
            self.with_replica(group, now_ns, |replica, ctx| replica.start_heartbeat_round(ctx));
            return confirmed;
        }
        let members = replica.members();
        let needs_others = is_retry || !members.has_quorum(|peer| peer == me || peer == leader);
        for to in members.all().filter(|peer| needs_others && *peer != leader).chain([leader]) {
            self.nodes.send(&Envelope { group, from: me, to, term, message: Message::Survey { round: id } });
        }
        confirmed
    }

    /// Responds to a probe. The response promises nothing, so it does not wait for the next fsync.
    pub(super) fn handle_probe(&mut self, probe: &Envelope, round: u64) {
        let Envelope { group, from, to, .. } = *probe;
        if let Some(replica) = self.replicas.get(&group).filter(|replica| replica.me == to) {
            let message = Message::SurveyResponse(replica.probe_response(round));
            self.nodes.send(&Envelope { group, from: to, to: from, term: replica.term, message });
        }
    }

    /// Returns whether the local replica is a caught-up voter, or was one when it lost its leader.
    pub fn is_readable(&self, group: GroupId) -> bool {
        // A replica that was fenced since the last `Ready` is no longer a member.
        self.replicas
            .get(&group)
            .is_some_and(|replica| replica.reads.is_readable && replica.members().contains(replica.me))
    }

    /// Returns false for a stream that needs no log, such as one in the memory of a single server.
    pub fn has_replica(&self, group: GroupId) -> bool {
        self.replicas.contains_key(&group)
    }

    /// Returns when the local replica lost its leader, if it has none.
    pub fn leaderless_since_ns(&self, group: GroupId) -> Option<u64> {
        self.replicas.get(&group).filter(|replica| replica.known_leader().is_none())?.reads.leaderless_since_ns
    }
}
