//! Leader election: timeouts, pre-vote and voting.

use std::sync::Arc;

use super::log::{Entry, EntryType};
use super::message::Message;
use super::progress::LeaderState;
use super::quorum_recovery::epoch;
use super::replica::{Context, RaftState, Replica};
use super::types::PeerId;

/// The early pre-vote of a new group is repeated after this fraction of the election timeout.
const EARLY_RETRY_DIVISOR: u64 = 128;

impl Replica {
    /// Starts the replica. The first election timeout is staggered by group and voter position, which spreads leaders
    /// across nodes.
    pub fn start(&mut self, ctx: &mut Context<'_>) {
        self.started = true;
        if self.is_singleton() && self.is_promotable() {
            return self.campaign(false, false, ctx);
        }
        self.shorten_election_timeout(ctx);
        if self.term == 0
            && self.election_rank(self.me) == 1
            && self.members().is_voter(self.me)
            && self.is_promotable()
        {
            self.early_campaign_until_ns = std::mem::replace(&mut self.due_ns, ctx.now_ns);
        }
    }

    /// Returns the order, from 1, in which a voter campaigns when the group is known to have no leader.
    pub(super) fn election_rank(&self, voter: PeerId) -> usize {
        let voters = &self.members().voters;
        let position = voters.iter().position(|peer| *peer == voter).unwrap_or(voters.len());
        (position + self.group as usize) % voters.len().max(1) + 1
    }

    /// Returns whether this replica of a new group is waiting for the others to be created. Its pre-vote then needs
    /// every voter, so that the group does not start with a replica that has missed the first entries.
    fn is_campaigning_early(&self, now_ns: u64) -> bool {
        self.term == 0 && now_ns < self.early_campaign_until_ns
    }

    /// Sets a short election timeout, for when the group is known to have no leader.
    fn shorten_election_timeout(&mut self, ctx: &mut Context<'_>) {
        self.last_contact_ns = 0;
        let rank = self.election_rank(self.me);
        let step_ns = ctx.settings.election_timeout_ns / 8;
        self.due_ns = ctx.now_ns + rank as u64 * step_ns + u64::from(ctx.rng.below(step_ns as u32));
    }

    /// Returns when `tick` next has work, or `u64::MAX` if no timer runs.
    pub fn next_due_ns(&self) -> u64 {
        match self.quiesced {
            true => u64::MAX,
            false => self.due_ns.min(self.recovery.repeat_due_ns()),
        }
    }

    /// Runs the timer that is due, if any.
    pub fn tick(&mut self, ctx: &mut Context<'_>) {
        if self.quiesced {
            return;
        }
        if ctx.now_ns < self.due_ns {
            return self.repeat_recovery_requests(ctx);
        }
        if self.leader_state().is_some() {
            return self.tick_heartbeat(ctx);
        }
        if self.recovery.diverged {
            return self.reset_election_timeout(ctx);
        }
        if ctx.has_just_resumed && matches!(self.state, RaftState::Follower(Some(_))) {
            self.due_ns = ctx.now_ns + ctx.settings.heartbeat_ns;
            return;
        }
        if self.ask_silent_leader(ctx) {
            return;
        }
        if self.is_campaigning_early(ctx.now_ns) {
            self.campaign(true, false, ctx);
            let retry_ns = ctx.now_ns + ctx.settings.election_timeout_ns / EARLY_RETRY_DIVISOR;
            self.due_ns = retry_ns.min(self.early_campaign_until_ns);
            return;
        }
        self.state = RaftState::Follower(None);
        if self.started && self.try_recovery(ctx) {
            return;
        }
        let members = self.members();
        if self.started && self.is_promotable() {
            return self.campaign(true, false, ctx);
        }
        // Repeat `Join`: the leader that added this replica may have failed before the change committed.
        if self.started {
            let contacts: Vec<PeerId> = members.all().collect();
            let assigned = self.recovery.assigned.iter().filter(|node| !members.target_nodes.contains(node));
            let nodes = members.target_nodes.iter().chain(assigned).map(|&node| PeerId { node, storage_epoch: 0 });
            let more: Vec<PeerId> = nodes.filter(|peer| contacts.iter().all(|known| known.node != peer.node)).collect();
            for peer in contacts.into_iter().chain(more).filter(|peer| peer.node != self.me.node) {
                self.send(peer, Message::Join, ctx);
            }
        }
        self.reset_election_timeout(ctx);
    }

    /// Restarts the timers of a quiesced group.
    pub fn wake(&mut self, ctx: &mut Context<'_>) {
        if self.quiesced {
            self.quiesced = false;
            let now_ns = ctx.now_ns;
            match self.leader_state_mut() {
                Some(leader_state) => {
                    leader_state.followers.iter_mut().for_each(|progress| progress.last_contact_ns = now_ns);
                    leader_state.check_quorum_ns = now_ns + ctx.settings.election_timeout_ns;
                    self.schedule_heartbeat(now_ns);
                }
                None => self.reset_election_timeout(ctx),
            }
        }
    }

    /// Requires a fresh response before the replica on `node` counts as current, since the node may have returned with
    /// a different disk. The new heartbeat round tells that response from those that have waited in a buffer.
    pub fn mark_unconfirmed(&mut self, node: u32, ctx: &mut Context<'_>) {
        if let Some(leader_state) = self.leader_state_mut() {
            leader_state.round += 1;
            for progress in leader_state.followers.iter_mut().filter(|progress| progress.peer.node == node) {
                (progress.confirmed, progress.return_round) = (false, leader_state.round);
            }
        }
        self.wake(ctx);
    }

    /// Handles a node becoming unreachable. A quiesced leader that may have lost its quorum wakes up to check.
    pub fn handle_node_timeout(&mut self, node: u32, ctx: &mut Context<'_>) {
        if self.leader_state().is_none() {
            self.forget_leader(node, ctx);
        } else if !self.members().has_quorum(|peer| ctx.nodes.is_alive(peer.node, ctx.now_ns)) {
            self.wake(ctx);
        }
    }

    /// Schedules an early election if the leader was on `node`, which has failed or restarted.
    pub fn forget_leader(&mut self, node: u32, ctx: &mut Context<'_>) {
        if matches!(&self.state, RaftState::Follower(Some(leader)) if leader.node == node) {
            self.state = RaftState::Follower(None);
            self.quiesced = false;
            self.shorten_election_timeout(ctx);
        }
    }

    /// Returns whether a live leader is known. A leader on the candidate's own node does not count.
    pub(super) fn has_leader_other_than(&self, candidate: PeerId, ctx: &Context<'_>) -> bool {
        match &self.state {
            RaftState::Leader(_) => true,
            RaftState::Follower(Some(leader)) if leader.node != candidate.node => match self.quiesced {
                _ if ctx.has_just_resumed => true,
                true => ctx.nodes.is_alive(leader.node, ctx.now_ns),
                false => ctx.now_ns < self.last_contact_ns + ctx.settings.election_timeout_ns,
            },
            _ => false,
        }
    }

    /// Starts an election, or its pre-vote phase.
    pub fn campaign(&mut self, pre_vote: bool, forced: bool, ctx: &mut Context<'_>) {
        let alone = self.members().has_quorum(|peer| peer == self.me);
        if alone && self.stable < self.log.last_index() {
            // A crash could undo the configuration that makes this replica the only voter, and its term with it.
            self.durability.terms.strict_to = self.log.last_index();
            (self.quiesced, self.due_ns) = (false, ctx.now_ns + ctx.settings.heartbeat_ns);
            return;
        }
        self.abort_leader_work(ctx);
        if !pre_vote || alone {
            (self.term, self.vote, self.hard_state_dirty) = (self.term + 1, self.me, true);
        }
        if alone {
            return self.become_leader(ctx);
        }
        self.state = RaftState::Candidate { pre_vote, votes: vec![(self.me, true)] };
        self.quiesced = false;
        self.reset_election_timeout(ctx);
        let (last, last_term) = (self.log.last_index(), self.log.last_term());
        let voters: Vec<PeerId> = self.members().all().filter(|peer| self.members().is_voter(*peer)).collect();
        for peer in voters.into_iter().filter(|peer| *peer != self.me) {
            self.send(peer, Message::RequestVote { pre_vote, forced, last, last_term }, ctx);
            if let (true, Some(sent)) = (pre_vote, ctx.outbox.last_mut()) {
                sent.term += 1;
            }
        }
    }

    /// Handles `RequestVote`. `log` is the candidate's last term and index.
    pub(super) fn handle_request_vote(
        &mut self,
        from: PeerId,
        term: u64,
        (pre_vote, forced): (bool, bool),
        log: (u64, u64),
        ctx: &mut Context<'_>,
    ) {
        if self.leader_state().is_some() && term > self.term && !forced {
            // The candidate has not learned of this leader, or of its own removal.
            return self.handle_join(from, ctx);
        }
        if self.has_leader_other_than(from, ctx) && !forced && term > self.term {
            if !self.members().contains(from) {
                self.handle_join(from, ctx);
            }
            return;
        }
        let is_up_to_date = log >= (self.log.last_term(), self.log.last_index());
        if pre_vote {
            let granted = is_up_to_date && term > self.term;
            self.send(from, Message::VoteResponse { pre_vote, granted }, ctx);
            if let (true, Some(sent)) = (granted, ctx.outbox.last_mut()) {
                sent.term = term;
            }
            return;
        }
        if term > self.term {
            self.become_follower(term, None, ctx);
        }
        let vote = self.vote_to_record(from, log.0);
        let can_vote = self.vote == PeerId::default() && matches!(self.state, RaftState::Follower(None));
        let granted = term == self.term && is_up_to_date && (can_vote || self.vote == vote);
        if granted && can_vote {
            (self.vote, self.hard_state_dirty) = (vote, true);
            self.reset_election_timeout(ctx);
        }
        self.send(from, Message::VoteResponse { pre_vote, granted }, ctx);
    }

    pub(super) fn handle_vote_response(
        &mut self,
        from: PeerId,
        term: u64,
        pre_vote: bool,
        granted: bool,
        ctx: &mut Context<'_>,
    ) {
        if term > self.term && !(pre_vote && granted) {
            let has_missed_recovery = epoch(term) > epoch(self.term);
            self.become_follower(term, None, ctx);
            if has_missed_recovery {
                // The timeout asks the new leader for admission, and tells the replicas that still follow this one.
                self.shorten_election_timeout(ctx);
            }
            return;
        }
        let expected = if pre_vote && granted { self.term + 1 } else { self.term };
        let RaftState::Candidate { pre_vote: in_pre_vote, votes } = &mut self.state else { return };
        if term != expected || *in_pre_vote != pre_vote || votes.iter().any(|(peer, _)| *peer == from) {
            return;
        }
        votes.push((from, granted));
        let votes = votes.clone();
        let has_voted = |peer| votes.contains(&(peer, true));
        let has_won = match self.recovery.electorate.as_slice() {
            [] if self.is_campaigning_early(ctx.now_ns) => self.members().voters.iter().copied().all(has_voted),
            [] => self.members().has_quorum(has_voted),
            electorate => electorate.iter().copied().all(has_voted),
        };
        if has_won {
            match pre_vote {
                true => self.campaign(false, false, ctx),
                false => self.become_leader(ctx),
            }
        }
    }

    pub(super) fn become_leader(&mut self, ctx: &mut Context<'_>) {
        self.finish_recovery(ctx);
        let last = self.log.last_index();
        // An elected leader has all committed entries, including those its stream has applied.
        self.commit = self.commit.max(self.applying_index.min(last));
        // After a recovery, the log can end before what the previous leader reported.
        self.min_matched = self.min_matched.min(last);
        let mut leader_state = LeaderState {
            term_start: last + 1,
            send_heartbeat: true,
            check_quorum_ns: ctx.now_ns + ctx.settings.election_timeout_ns,
            last_active_ns: ctx.now_ns,
            ..LeaderState::default()
        };
        leader_state.track_members(self.members(), self.me, last, ctx.now_ns);
        self.state = RaftState::Leader(Box::new(leader_state));
        self.quiesced = false;
        self.incoming_snapshot = None;
        self.due_ns = ctx.now_ns + ctx.settings.heartbeat_ns;
        self.append_entry(Entry { term: self.term, entry_type: EntryType::Noop, data: Arc::default() });
    }
}
