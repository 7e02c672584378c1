//! What a leader does: heartbeats, commits, reads, changes of members, handing over.

use std::sync::Arc;

use super::edge::{Membership, PeerId, Refused};
use super::entries::{Entry, What};
use super::lead::{Lead, Mode, Read};
use super::members::Members;
use super::message::Message;
use super::replica::{Around, Replica, Stand};
use super::wire::Writer;

/// A leader takes no more while this much waits for the others.
const WAITING_BYTES: usize = 64 << 20;
/// A newcomer that lacks fewer entries than this gets its vote.
const NEARLY: u64 = 64;
/// When entries do not bring it, members hear of a commit this much later.
const TELL_NS: u64 = 10_000_000;
/// Heartbeats without anything else before a group goes to sleep.
const QUIET_BEATS: u64 = 8;

impl Replica {
    fn leading(&mut self) -> Result<&mut Lead, Refused> {
        let serves = self.serves();
        match &mut self.stand {
            Stand::Leader(lead) if serves => Ok(lead),
            Stand::Follower(leader) => Err(Refused::NotLeader(*leader)),
            _ => Err(Refused::NotLeader(None)),
        }
    }

    /// Takes something for the log. Gives its index.
    pub fn propose(&mut self, data: Arc<Vec<u8>>, around: &mut Around<'_>) -> Result<u64, Refused> {
        let waiting = self.entries.warm_bytes();
        let lead = self.leading()?;
        if lead.heir.is_some() || waiting > WAITING_BYTES {
            return Err(Refused::Busy);
        }
        lead.busy_ns = around.now_ns;
        self.wake(around);
        Ok(self.push(Entry { term: self.term, what: What::Data, data }))
    }

    /// Finds out from which index on a read sees everything that was acknowledged.
    pub fn read(&mut self, ticket: u64, around: &mut Around<'_>) -> Result<(), Refused> {
        let index = self.commit;
        let lead = self.leading()?;
        lead.round += 1;
        lead.beat = true;
        lead.busy_ns = around.now_ns;
        lead.reads.push(Read { ticket, index, round: lead.round });
        self.wake(around);
        Ok(())
    }

    /// Hands the group over, as soon as the heir has everything.
    pub fn transfer(&mut self, to: PeerId, around: &mut Around<'_>) -> Result<(), Refused> {
        let until_ns = around.now_ns + around.settings.election_ns;
        let voter = self.members().votes(to);
        let me = self.me;
        let lead = self.leading()?;
        if !voter {
            return Err(Refused::Unknown);
        }
        if to != me {
            (lead.heir, lead.beat) = (Some((to, until_ns)), true);
            self.wake(around);
        }
        Ok(())
    }

    /// The voter that has most of the log and is there.
    pub fn best_heir(&self, around: &Around<'_>) -> Option<PeerId> {
        let others = self.lead()?.others.iter();
        let able = others.filter(|other| {
            self.members().voters.contains(&other.peer) && around.nodes.alive(other.peer.node, around.now_ns)
        });
        able.max_by_key(|other| (!around.nodes.is_full(other.peer.node), other.matched)).map(|other| other.peer)
    }

    /// The group is to live on these nodes, as the order with this number says.
    pub fn change_members(&mut self, order: u64, nodes: &[u32], around: &mut Around<'_>) -> Result<(), Refused> {
        self.leading()?;
        if order <= self.members().order {
            // Who asks again has not heard that it is through.
            let known = self.members.last().map_or(0, |(index, _)| *index);
            self.members_told = self.members_told.min(known.saturating_sub(1));
            return Ok(());
        }
        if nodes.is_empty() || !self.is_settled() {
            return Err(Refused::Busy);
        }
        self.wake(around);
        let next = Members { wanted: nodes.to_vec(), order, ..self.members().clone() };
        self.push_members(&next, around);
        Ok(())
    }

    /// Whether the members are those that a majority knows, and none are about to change.
    fn is_settled(&self) -> bool {
        self.serves()
            && self.members.last().is_some_and(|(index, members)| *index <= self.commit && members.old.is_empty())
    }

    pub(super) fn push_members(&mut self, members: &Members, around: &mut Around<'_>) {
        let mut data = Vec::new();
        members.write(&mut Writer(&mut data));
        let last = self.push(Entry { term: self.term, what: What::Members, data: Arc::new(data) });
        let (group, me) = (self.group, self.me);
        if let Some(lead) = self.lead_mut() {
            lead.busy_ns = around.now_ns;
            let gone = lead.know(members, me, last, around.now_ns);
            around.drop_snapshots(group, gone);
        }
    }

    /// A node says that it should belong to the group and is nobody's member.
    pub(super) fn joined_by(&mut self, peer: PeerId, around: &mut Around<'_>) {
        if self.lead().is_none() {
            if let Stand::Follower(Some(leader)) = self.stand {
                if leader.node != peer.node {
                    self.tell(leader, Message::Newcomer { peer }, around);
                } else if leader != peer {
                    self.lose_leader(leader.node, around); // it led before it began again
                }
            }
            return;
        }
        if self.members().contains(peer) {
            self.wake(around);
            self.beat_now(around.now_ns);
        } else if self.is_settled() {
            if let Some(next) = self.members().joined_by(peer) {
                self.wake(around);
                self.push_members(&next, around);
            }
        }
    }

    /// Another member answered.
    pub(super) fn heard(&mut self, from: PeerId, matched: Option<u64>, round: u64, around: &mut Around<'_>) {
        let (group, last, floor) = (self.group, self.entries.last(), self.entries.floor());
        let Some(other) = self.lead_mut().and_then(|lead| lead.other(from)) else { return };
        other.heard_ns = around.now_ns;
        other.round = other.round.max(round);
        if let Some(matched) = matched.filter(|matched| *matched <= last) {
            other.took(matched);
            if matches!(other.mode, Mode::Snapshot(_)) && other.matched >= floor {
                other.probe(other.next);
                around.drop_snapshots(group, vec![from]);
            }
        }
    }

    /// Somebody should hear of this leader.
    pub(super) fn beat_now(&mut self, now_ns: u64) {
        self.due_ns = now_ns;
        if let Some(lead) = self.lead_mut() {
            lead.beat_due_ns = now_ns;
        }
    }

    /// A heartbeat is due, or a commit has to be told.
    pub(super) fn beat(&mut self, around: &mut Around<'_>) {
        let now_ns = around.now_ns;
        if self.is_alone() {
            self.due_ns = u64::MAX;
            return;
        }
        if let Some(lead) = self.lead().filter(|lead| now_ns < lead.beat_due_ns) {
            if lead.others.iter().all(|other| other.told >= self.commit) {
                self.due_ns = lead.beat_due_ns;
                return;
            }
        }
        if self.is_quiet(around) {
            return self.go_to_sleep(around);
        }
        let patience_ns = around.settings.election_ns;
        let Some(lead) = self.lead() else { return };
        if now_ns >= lead.quorum_due_ns {
            let heard = |peer| lead.of(peer, true, |other| now_ns < other.heard_ns + patience_ns);
            if !self.members().decide(heard) {
                return self.follow(self.term, None, around);
            }
        }
        let (group, mut gone) = (self.group, Vec::new());
        let Some(lead) = self.lead_mut() else { return };
        if now_ns >= lead.quorum_due_ns {
            lead.quorum_due_ns = now_ns + patience_ns;
        }
        lead.heir = lead.heir.filter(|(_, until_ns)| now_ns < *until_ns);
        lead.beat = true;
        lead.beat_due_ns = now_ns + around.settings.beat_ns;
        for other in &mut lead.others {
            let away = !around.nodes.alive(other.peer.node, now_ns);
            match &mut other.mode {
                Mode::Probe { sent } => *sent = false,
                Mode::Snapshot(_) if away => {
                    gone.push(other.peer);
                    other.probe(other.next);
                }
                _ => {}
            }
        }
        around.drop_snapshots(group, gone);
        let missing: Vec<u32> = self.members().missing().collect();
        missing.into_iter().for_each(|node| self.tell(PeerId { node, life: 0 }, Message::Seek, around));
        self.due_ns = now_ns + around.settings.beat_ns;
    }

    /// Whether nothing is left to say to anybody who is there.
    fn is_quiet(&self, around: &Around<'_>) -> bool {
        let Some(lead) = self.lead() else { return false };
        let (last, members) = (self.entries.last(), self.members());
        let there = |peer: PeerId| around.nodes.alive(peer.node, around.now_ns);
        around.now_ns > lead.busy_ns + QUIET_BEATS * around.settings.beat_ns
            && self.commit == last
            && lead.reads.is_empty()
            && lead.heir.is_none()
            && members.is_through()
            && members.decide(there)
            && lead.others.iter().all(|other| other.confirmed && other.matched == last || !there(other.peer))
    }

    fn go_to_sleep(&mut self, around: &mut Around<'_>) {
        let index = self.entries.last();
        let others: Vec<PeerId> = match self.lead() {
            Some(lead) => lead.others.iter().filter(|other| other.matched == index).map(|other| other.peer).collect(),
            None => return,
        };
        others.into_iter().for_each(|peer| self.tell(peer, Message::Sleep { index }, around));
        self.asleep = true;
    }

    /// What follows from what is on disk now, here and elsewhere.
    pub fn advance(&mut self, around: &mut Around<'_>) {
        let (me, stable) = (self.me, self.stable);
        let Some(lead) = self.lead() else { return };
        let reached = self.members().reached(|peer| if peer == me { stable } else { lead.of(peer, 0, |o| o.matched) });
        if reached > self.commit && self.entries.term(reached) == Some(self.term) {
            self.commit = reached;
            // Others hear of it with the next entries, or soon.
            if !self.is_alone() {
                self.due_ns = self.due_ns.min(around.now_ns + TELL_NS);
            }
        }
        self.change_step(around);
        let Some(lead) = self.lead() else { return };
        let there = lead.others.iter().filter(|other| around.nodes.alive(other.peer.node, around.now_ns));
        let there = there.filter(|other| {
            !around.nodes.is_full(other.peer.node) || !self.has_quorum_with_room(around.nodes, around.now_ns)
        });
        let held = there.map(|other| other.matched).min().unwrap_or(u64::MAX).min(self.commit);
        let last = self.entries.last();
        let heir = lead.heir.map(|(heir, _)| heir).filter(|heir| lead.of(*heir, 0, |other| other.matched) == last);
        self.held = self.held.max(held);
        if let Some(heir) = heir {
            self.tell(heir, Message::Lead, around);
        }
    }

    /// The next step of a change of members, when the last one is through.
    fn change_step(&mut self, around: &mut Around<'_>) {
        let known = self.members.last().map_or(0, |(index, _)| *index);
        if known > self.commit || !self.serves() {
            return;
        }
        let Some(lead) = self.lead() else { return };
        let learned = |peer| lead.of(peer, true, |other| other.matched > 0 && other.matched + NEARLY > self.commit);
        if let Some(next) = self.members().next(learned) {
            return self.push_members(&next, around);
        }
        let members = self.members();
        if known > self.members_told && members.is_through() {
            let (order, voters) = (members.order, members.voters.clone());
            around.changes.push(Membership { group: self.group, order, voters });
            self.members_told = known;
        }
        if !self.members().votes(self.me) {
            if let Some(heir) = self.best_heir(around) {
                self.tell(heir, Message::Lead, around);
            }
            self.follow(self.term, None, around);
        }
    }

    /// Reads that a majority has confirmed: ticket and index.
    pub fn confirmed(&mut self) -> Vec<(u64, u64)> {
        let Some(lead) = self.lead().filter(|lead| !lead.reads.is_empty()) else { return Vec::new() };
        let me = self.me;
        let round = |peer| if peer == me { u64::MAX } else { lead.of(peer, 0, |other| other.round) };
        let reached = self.members().reached(round);
        let Some(lead) = self.lead_mut() else { return Vec::new() };
        let (done, open) = lead.reads.iter().partition(|read| read.round <= reached);
        lead.reads = open;
        let done: Vec<Read> = done;
        done.iter().map(|read| (read.ticket, read.index)).collect()
    }
}
