//! Who leads: timers, questions, votes.

use std::sync::Arc;

use super::edge::PeerId;
use super::entries::{Entry, What};
use super::lead::Lead;
use super::message::Message;
use super::replica::{Around, Replica, Stand};

impl Replica {
    /// Begins to take part. Those who come first in the group's order stand for election first, which spreads the leaders.
    pub fn start(&mut self, around: &mut Around<'_>) {
        self.started = true;
        if self.is_alone() && self.may_lead() {
            return self.campaign(false, false, around);
        }
        self.hurry(around);
    }

    /// There is no leader, as far as one knows: does not wait as long as for one that is late.
    fn hurry(&mut self, around: &mut Around<'_>) {
        self.heard_ns = 0;
        let voters = &self.members().voters;
        let place = voters.iter().position(|peer| *peer == self.me).unwrap_or(voters.len());
        let rank = (place + self.group as usize) % voters.len().max(1) + 1;
        let step_ns = around.settings.election_ns / 8;
        self.due_ns = around.now_ns + rank as u64 * step_ns + u64::from(around.rng.below(step_ns as u32));
    }

    /// What time brings.
    pub fn tick(&mut self, around: &mut Around<'_>) {
        if self.asleep || around.now_ns < self.due_ns {
            return;
        }
        if self.lead().is_some() {
            return self.beat(around);
        }
        if self.recovery.diverged {
            return self.rest(around);
        }
        self.stand = Stand::Follower(None);
        if self.started && self.try_recovery(around) {
            return;
        }
        let members = self.members();
        if self.started && self.may_lead() {
            return self.campaign(true, false, around);
        }
        // A newcomer may have been taken in by a leader who did not last.
        if self.started {
            let contacts: Vec<PeerId> = members.all().collect();
            let assigned = self.recovery.assigned.iter().filter(|node| !members.wanted.contains(node));
            let nodes = members.wanted.iter().chain(assigned).map(|&node| PeerId { node, life: 0 });
            let more: Vec<PeerId> = nodes.filter(|peer| contacts.iter().all(|known| known.node != peer.node)).collect();
            for peer in contacts.into_iter().chain(more).filter(|peer| peer.node != self.me.node) {
                self.tell(peer, Message::Join, around);
            }
        }
        self.rest(around);
    }

    /// Something happens in a group that slept.
    pub fn wake(&mut self, around: &mut Around<'_>) {
        if self.asleep {
            self.asleep = false;
            let now_ns = around.now_ns;
            match self.lead_mut() {
                Some(lead) => {
                    lead.others.iter_mut().for_each(|other| other.heard_ns = now_ns);
                    lead.quorum_due_ns = now_ns + around.settings.election_ns;
                    self.beat_now(now_ns);
                }
                None => self.rest(around),
            }
        }
    }

    /// A node is back, perhaps with another disk: a leader asks its replica again before it calls it current.
    pub fn doubt(&mut self, node: u32, around: &mut Around<'_>) {
        let others = self.lead_mut().into_iter().flat_map(|lead| &mut lead.others);
        others.filter(|other| other.peer.node == node).for_each(|other| other.confirmed = false);
        self.wake(around);
    }

    /// A node fell silent. A leader that slept finds out whether it still has a majority, when that may be gone.
    pub fn miss(&mut self, node: u32, around: &mut Around<'_>) {
        if self.lead().is_none() {
            self.lose_leader(node, around);
        } else if !self.members().decide(|peer| around.nodes.alive(peer.node, around.now_ns)) {
            self.wake(around);
        }
    }

    /// The leader's node died or forgot: looks for another soon.
    pub fn lose_leader(&mut self, node: u32, around: &mut Around<'_>) {
        if matches!(&self.stand, Stand::Follower(Some(leader)) if leader.node == node) {
            self.stand = Stand::Follower(None);
            self.asleep = false;
            self.hurry(around);
        }
    }

    /// Whether there is a leader, as far as one can know. The candidate's node knows better if it was the leader.
    pub(super) fn has_leader_but(&self, candidate: PeerId, around: &Around<'_>) -> bool {
        match &self.stand {
            Stand::Leader(_) => true,
            Stand::Follower(Some(leader)) if leader.node != candidate.node => match self.asleep {
                true => around.nodes.alive(leader.node, around.now_ns),
                false => around.now_ns < self.heard_ns + around.settings.election_ns,
            },
            _ => false,
        }
    }

    /// Stands for election; with `pre` only asks whether it would win.
    pub fn campaign(&mut self, pre: bool, forced: bool, around: &mut Around<'_>) {
        let alone = self.members().decide(|peer| peer == self.me);
        self.leave(around);
        if !pre || alone {
            (self.term, self.vote, self.unsaid) = (self.term + 1, self.me, true);
        }
        if alone {
            return self.begin_to_lead(around);
        }
        self.stand = Stand::Candidate { pre, answers: vec![(self.me, true)] };
        self.asleep = false;
        self.rest(around);
        let (last, last_term) = (self.entries.last(), self.entries.last_term());
        let voters: Vec<PeerId> = self.members().all().filter(|peer| self.members().votes(*peer)).collect();
        for peer in voters.into_iter().filter(|peer| *peer != self.me) {
            self.tell(peer, Message::Ask { pre, forced, last, last_term }, around);
            if let (true, Some(said)) = (pre, around.out.last_mut()) {
                said.term += 1;
            }
        }
    }

    /// Somebody wants this vote. `kind` is `(pre, forced)`, `log` the candidate's last term and index.
    pub(super) fn asked(
        &mut self,
        from: PeerId,
        term: u64,
        (pre, forced): (bool, bool),
        log: (u64, u64),
        around: &mut Around<'_>,
    ) {
        if self.lead().is_some() && term > self.term && !forced {
            // It did not hear of this leader, or not of its own removal.
            return self.joined_by(from, around);
        }
        if self.has_leader_but(from, around) && !forced && term > self.term {
            if !self.members().contains(from) {
                self.joined_by(from, around);
            }
            return;
        }
        let good = log >= (self.entries.last_term(), self.entries.last());
        if pre {
            let granted = good && term > self.term;
            self.tell(from, Message::Answer { pre, granted }, around);
            if let (true, Some(said)) = (granted, around.out.last_mut()) {
                said.term = term;
            }
            return;
        }
        if term > self.term {
            self.follow(term, None, around);
        }
        let free = self.vote == PeerId::default() && matches!(self.stand, Stand::Follower(None));
        let granted = term == self.term && good && (free || self.vote == from);
        if granted && free {
            (self.vote, self.unsaid) = (from, true);
            self.rest(around);
        }
        self.tell(from, Message::Answer { pre, granted }, around);
    }

    /// Somebody gave or refused a vote.
    pub(super) fn answered(&mut self, from: PeerId, term: u64, pre: bool, granted: bool, around: &mut Around<'_>) {
        if term > self.term && !(pre && granted) {
            return self.follow(term, None, around);
        }
        let expected = if pre && granted { self.term + 1 } else { self.term };
        let Stand::Candidate { pre: asks, answers } = &mut self.stand else { return };
        if term != expected || *asks != pre || answers.iter().any(|(peer, _)| *peer == from) {
            return;
        }
        answers.push((from, granted));
        let answers = answers.clone();
        let has_voted = |peer| answers.contains(&(peer, true));
        let has_won = match self.recovery.electorate.as_slice() {
            [] => self.members().decide(has_voted),
            electorate => electorate.iter().copied().all(has_voted),
        };
        if has_won {
            match pre {
                true => self.campaign(false, false, around),
                false => self.begin_to_lead(around),
            }
        }
    }

    pub(super) fn begin_to_lead(&mut self, around: &mut Around<'_>) {
        self.finish_recovery(around);
        let last = self.entries.last();
        // Who is elected has everything that is committed, hence what its stream has applied.
        self.commit = self.commit.max(self.handed.min(last));
        let mut lead = Lead {
            start: last + 1,
            beat: true,
            quorum_due_ns: around.now_ns + around.settings.election_ns,
            busy_ns: around.now_ns,
            ..Lead::default()
        };
        lead.know(self.members(), self.me, last, around.now_ns);
        self.stand = Stand::Leader(Box::new(lead));
        self.asleep = false;
        self.taking = None;
        self.due_ns = around.now_ns + around.settings.beat_ns;
        self.push(Entry { term: self.term, what: What::Start, data: Arc::default() });
    }
}
