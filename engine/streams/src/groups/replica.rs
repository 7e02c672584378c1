//! One member of one group: its log, its term and vote, and what it is at the moment.
//!
//! Nothing here writes or sends. Messages gather in `Around::out` and leave after the next sync, so everything that a replica says
//! rests on what is on its disk.

use natsfleet_core::hash::Rng;

use super::edge::{GroupId, Membership, Notice, PeerId, Role, Settings, Snapshot};
use super::entries::{Entries, Entry, What};
use super::health::Target;
use super::lead::{Lead, Mode};
use super::members::Members;
use super::message::{Append, Envelope, Message};
use super::nodes::Nodes;
use super::recovery::Recovery;
use super::wire::Reader;

/// What a replica needs of the world during a call.
pub struct Around<'a> {
    pub now_ns: u64,
    pub settings: &'a Settings,
    pub nodes: &'a Nodes,
    pub rng: &'a mut Rng,
    /// The log cannot be written: no new entries.
    pub refusing: bool,
    pub out: &'a mut Vec<Envelope>,
    pub snapshots: &'a mut Vec<Snapshot>,
    /// Changes of members that are through.
    pub changes: &'a mut Vec<Membership>,
    /// Reads whose leader lost its place.
    pub lost_reads: &'a mut Vec<(GroupId, u64)>,
    pub notices: &'a mut Vec<Notice>,
}

/// What a replica is at the moment.
#[derive(Debug, Clone)]
pub enum Stand {
    Follower(Option<PeerId>),
    /// `pre`: it asks first whether it would be elected, without disturbing anybody.
    Candidate {
        pre: bool,
        answers: Vec<(PeerId, bool)>,
    },
    Leader(Box<Lead>),
}

/// A state that comes in chunks.
#[derive(Debug, Clone)]
pub struct Taking {
    pub leader: PeerId,
    pub index: u64,
    pub term: u64,
    pub members: Members,
    pub number: u32,
    pub last: bool,
    /// The stream is still busy with this chunk.
    pub busy: bool,
}

/// One member of one group.
#[derive(Debug)]
pub struct Replica {
    pub group: GroupId,
    pub me: PeerId,
    pub term: u64,
    /// Whom it voted for in this term; the default for nobody.
    pub vote: PeerId,
    pub entries: Entries,
    /// By the index from which they hold, the first of them at or below the floor.
    pub members: Vec<(u64, Members)>,
    /// On disk on a majority.
    pub commit: u64,
    /// Given to the stream.
    pub handed: u64,
    /// Given to the log, and on disk here.
    pub logged: u64,
    pub stable: u64,
    /// The stream has it on disk itself.
    pub checkpoint: u64,
    /// All members that are there have it.
    pub held: u64,
    /// Counts its records in the log, and those that are on disk.
    pub serial: u32,
    pub stable_serial: u32,
    /// Term, vote or identity are not in the log yet.
    pub unsaid: bool,
    /// The floor that the log knows.
    pub floor_said: u64,
    pub stand: Stand,
    /// Its stream is there.
    pub started: bool,
    /// No timers run until something happens.
    pub asleep: bool,
    pub due_ns: u64,
    pub heard_ns: u64,
    pub taking: Option<Taking>,
    pub recovery: Recovery,
    pub target: Option<Target>,
    /// What the owner was told last.
    pub role: Option<Role>,
    pub members_told: u64,
    /// The index of the members that the nodes were told of.
    pub members_shared: u64,
    /// It is on the list for the next turn.
    pub touched: bool,
}

impl Replica {
    /// A group's replica, as it begins.
    pub fn new(group: GroupId, me: PeerId, members: Members, entries: Entries) -> Self {
        let floor = entries.floor();
        Self {
            group,
            me,
            term: entries.last_term(),
            vote: PeerId::default(),
            logged: entries.last(),
            stable: entries.last(),
            entries,
            members: vec![(floor, members)],
            commit: floor,
            handed: floor,
            checkpoint: floor,
            held: floor,
            serial: 0,
            stable_serial: 0,
            unsaid: true,
            floor_said: floor,
            stand: Stand::Follower(None),
            started: false,
            asleep: false,
            due_ns: 0,
            heard_ns: 0,
            taking: None,
            recovery: Recovery::default(),
            target: None,
            role: None,
            members_told: floor,
            members_shared: floor,
            touched: false,
        }
    }

    /// Who belongs to the group.
    pub fn members(&self) -> &Members {
        static NOBODY: Members =
            Members { voters: Vec::new(), old: Vec::new(), learners: Vec::new(), wanted: Vec::new(), order: 0 };
        self.members.last().map_or(&NOBODY, |(_, members)| members)
    }

    /// Who belonged to it at an index from the floor on.
    pub fn members_at(&self, index: u64) -> &Members {
        let at = self.members.iter().rev().find(|(from, _)| *from <= index);
        at.map_or_else(|| self.members(), |(_, members)| members)
    }

    /// Whether it may stand for election: also when it is to leave, as long as it does not know that it has. The others may need
    /// what only it has.
    pub fn may_lead(&self) -> bool {
        let known = self.members.iter().rposition(|(index, _)| *index <= self.commit).unwrap_or(0);
        !self.is_of_earlier_epoch() && self.members[known..].iter().any(|(_, members)| members.votes(self.me))
    }

    /// Whether it decides alone.
    pub fn is_alone(&self) -> bool {
        let members = self.members();
        members.voters == [self.me] && members.old.is_empty() && members.learners.is_empty()
    }

    /// Its own state as a leader.
    pub fn lead(&self) -> Option<&Lead> {
        match &self.stand {
            Stand::Leader(lead) => Some(lead),
            _ => None,
        }
    }

    /// The same, to change it.
    pub fn lead_mut(&mut self) -> Option<&mut Lead> {
        match &mut self.stand {
            Stand::Leader(lead) => Some(lead),
            _ => None,
        }
    }

    /// Whether it leads and has handed out everything from before.
    pub fn serves(&self) -> bool {
        self.lead().is_some_and(|lead| self.handed >= lead.start)
    }

    /// What it is, for its owner.
    pub fn role_now(&self) -> Role {
        match &self.stand {
            Stand::Leader(_) if self.serves() => Role::Leader,
            _ if !self.members().contains(self.me) => Role::Outsider,
            Stand::Follower(leader) => Role::Follower(*leader),
            _ => Role::Follower(None),
        }
    }

    pub(super) fn tell(&self, to: PeerId, message: Message, around: &mut Around<'_>) {
        around.out.push(Envelope { group: self.group, from: self.me, to, term: self.term, message });
    }

    /// Takes a message of another replica.
    pub fn step(&mut self, envelope: Envelope, around: &mut Around<'_>) {
        let Envelope { from, to, term, message, .. } = envelope;
        match message {
            _ if self.recovery.diverged => return,
            Message::Survey { round } => return self.surveyed(from, term, round, around),
            Message::Status(status) => return self.take_status(from, term, status),
            Message::Join => return self.joined_by(from, around),
            Message::Seek if self.started => return self.tell(from, Message::Join, around),
            Message::Newcomer { peer } => return self.joined_by(peer, around),
            // The others would rely on a member that does nothing yet.
            Message::Seek => return,
            _ => {}
        }
        if to != self.me {
            return;
        }
        if let Message::Ask { pre, forced, last, last_term } = message {
            return self.asked(from, term, (pre, forced), (last_term, last), around);
        }
        if let Message::Answer { pre, granted } = message {
            return self.answered(from, term, pre, granted, around);
        }
        let of_leader =
            matches!(message, Message::Append(_) | Message::Sleep { .. } | Message::Chunk(_) | Message::Lead);
        if term < self.term {
            if of_leader {
                // It does not know yet that its time is over.
                self.tell(from, Message::Answer { pre: false, granted: false }, around);
            }
            return;
        }
        if term > self.term || of_leader {
            if self.lead().is_some() && term == self.term {
                return;
            }
            self.follow(term, of_leader.then_some(from), around);
        }
        match message {
            Message::Append(append) if self.contradicts(from, &append) => self.diverge(around),
            Message::Chunk(_) if self.missed_recovery(from) => self.diverge(around),
            Message::Append(append) => self.append(from, append, around),
            Message::Sleep { index } => self.sleep(index),
            Message::Chunk(chunk) => self.take(from, chunk, around),
            Message::Lead if self.started && self.may_lead() => self.campaign(false, true, around),
            Message::Appended { matched, round } => self.heard(from, Some(matched), round, around),
            Message::Missing { prev, hint, hint_term, round } => {
                self.heard(from, None, round, around);
                let agree = self.entries.agree(hint, hint_term);
                let other = self.lead_mut().and_then(|lead| lead.other(from));
                // An answer to an older message may come late: it says nothing about the present one.
                if let Some(other) = other.filter(|other| prev > other.matched && prev < other.next) {
                    if !matches!(other.mode, Mode::Snapshot(_)) {
                        other.probe(agree.min(prev - 1) + 1);
                    }
                }
            }
            Message::Took { index, number } => self.chunk_taken(from, index, number, around),
            _ => {}
        }
    }

    /// Its stream is open, and has everything up to `applied` on disk.
    pub fn resume(&mut self, applied: u64, around: &mut Around<'_>) {
        let floor = self.entries.floor();
        if applied < floor && self.is_alone() {
            around.notices.push(Notice::Lost { group: self.group, first: applied + 1, last: floor });
        } else if applied < floor {
            // The log has forgotten what the stream no longer has.
            self.start_over(around);
        }
        if applied > self.entries.last() && self.is_alone() {
            // The end of the log was lost, but not what it said.
            self.entries.reset(applied, self.entries.last_term());
            (self.logged, self.stable, self.unsaid) = (applied, applied, true);
            let members = self.members().clone();
            self.members = vec![(applied, members)];
        }
        // That does not make the log's own entries committed: if it could not be written, it may have older ones in their place.
        (self.handed, self.checkpoint) = (self.handed.max(applied), self.checkpoint.max(applied));
    }

    /// The stream has nothing that counts: everything has to come from the others.
    pub fn start_over(&mut self, around: &mut Around<'_>) {
        self.fence(around);
        self.recovery.diverged = false;
        self.entries.reset(0, 0);
        let members = self.members().clone();
        self.members = vec![(0, members)];
        (self.commit, self.handed, self.checkpoint, self.logged, self.stable) = (0, 0, 0, 0, 0);
    }

    /// Whether the stream has to get something.
    pub fn has_to_hand_out(&self) -> bool {
        self.started && self.taking.is_none() && self.handed < self.commit
    }

    /// This leader's time is over, if it is one.
    pub(super) fn leave(&mut self, around: &mut Around<'_>) {
        let group = self.group;
        let Some(lead) = self.lead() else { return };
        let others = lead.others.iter().filter(|other| matches!(other.mode, Mode::Snapshot(_)));
        around.drop_snapshots(group, others.map(|other| other.peer).collect());
        around.lost_reads.extend(lead.reads.iter().map(|read| (group, read.ticket)));
    }

    /// Follows a term, and its leader if he is known.
    pub fn follow(&mut self, term: u64, leader: Option<PeerId>, around: &mut Around<'_>) {
        if term > self.term {
            (self.term, self.vote, self.unsaid) = (term, PeerId::default(), true);
        }
        let same = matches!(&self.stand, Stand::Follower(Some(known)) if Some(*known) == leader);
        if !same {
            self.leave(around);
            (self.stand, self.target) = (Stand::Follower(leader), None);
            match leader {
                Some(_) => self.end_recovery(),
                None => self.recovery.cancel(),
            }
        }
        self.asleep = false;
        if leader.is_some() {
            self.heard_ns = around.now_ns;
        }
        self.rest(around);
    }

    /// Waits for a leader, for a time that differs from the others'.
    pub(super) fn rest(&mut self, around: &mut Around<'_>) {
        let spread = u32::try_from(around.settings.election_ns / 1024).unwrap_or(u32::MAX);
        let patience_ns = around.settings.election_ns + u64::from(around.rng.below(spread)) * 1024;
        self.due_ns = around.now_ns + patience_ns;
    }

    /// Takes a leader's entries.
    fn append(&mut self, from: PeerId, append: Append, around: &mut Around<'_>) {
        if append.matched > self.entries.last() {
            return self.fence(around);
        }
        if self.taking.as_ref().is_some_and(|taking| taking.leader != from && !taking.busy) {
            self.taking = None;
        }
        self.aim_at(append.commit, around.now_ns);
        self.held = self.held.max(append.held);
        let floor = self.entries.floor();
        let (mut prev, mut entries) = (append.prev, append.entries.into_iter());
        if around.refusing || self.saves_room(around) {
            entries = Vec::new().into_iter();
        }
        if prev < floor {
            // Everything up to the floor is committed, hence the same there.
            let known = usize::try_from(floor - prev).unwrap_or(usize::MAX);
            entries.by_ref().take(known).for_each(drop);
            prev = floor;
        } else if self.entries.term(prev) != Some(append.prev_term) {
            let hint = self.entries.agree(prev.saturating_sub(1), append.prev_term);
            let hint_term = self.entries.term(hint).unwrap_or(0);
            let missing = Message::Missing { prev, hint, hint_term, round: append.round };
            return self.tell(from, missing, around);
        }
        let mut matched = prev;
        for entry in entries {
            let here = self.entries.term(matched + 1);
            if here != Some(entry.term) {
                if here.is_some() && !self.truncate(matched + 1) {
                    return;
                }
                self.push(entry);
            }
            matched += 1;
        }
        self.commit = self.commit.max(append.commit.min(matched));
        // Who sends what fits has given up sending a state.
        self.taking = self.taking.take().filter(|taking| taking.busy);
        self.tell(from, Message::Appended { matched, round: append.round }, around);
    }

    /// Whether the replicas with free disk space form a quorum.
    pub(super) fn has_quorum_with_room(&self, nodes: &Nodes, now_ns: u64) -> bool {
        self.members().decide(|peer| !nodes.is_full(peer.node) && nodes.alive(peer.node, now_ns))
    }

    /// A follower with a full disk takes entries only where it is needed for them, and in the meta group, which orders deletions.
    fn saves_room(&self, around: &Around<'_>) -> bool {
        let is_needed = || self.members().votes(self.me) && !self.has_quorum_with_room(around.nodes, around.now_ns);
        around.nodes.is_full(self.me.node) && self.group != 0 && !is_needed()
    }

    /// Drops entries of a leader that failed. What is committed stays, whatever anybody says.
    fn truncate(&mut self, from: u64) -> bool {
        if from <= self.commit {
            return false;
        }
        self.entries.truncate(from);
        (self.logged, self.stable) = (self.logged.min(from - 1), self.stable.min(from - 1));
        self.members.retain(|(index, _)| *index < from);
        true
    }

    /// Adds an entry to the log.
    pub(super) fn push(&mut self, entry: Entry) -> u64 {
        let members = match entry.what {
            What::Members => Members::read(&mut Reader(&entry.data)),
            _ => None,
        };
        let index = self.entries.push(entry);
        self.members.extend(members.map(|members| (index, members)));
        index
    }

    /// The leader says that nothing happens. That is so if everything is here.
    fn sleep(&mut self, index: u64) {
        if self.entries.last() == index && self.entries.last_term() <= self.term {
            self.commit = index;
            self.asleep = true;
        }
    }

    /// This memory cannot be relied on: begins another life, as nobody's member, after what the stream has on disk.
    pub fn fence(&mut self, around: &mut Around<'_>) {
        around.notices.push(Notice::Fenced { group: self.group });
        self.recovery.cancel();
        self.leave(around);
        self.me.life = (around.rng.next_u64() >> 32) as u32 | 1;
        let floor = self.entries.floor();
        self.entries.truncate(floor + 1);
        // Who belonged to the group at the floor may all be gone: those who did last are asked, and tell who does.
        let contacts = self.members().nodes();
        self.members = vec![(floor, Members { wanted: contacts, ..Members::default() })];
        (self.logged, self.stable, self.commit) = (floor, floor, floor);
        (self.vote, self.unsaid) = (PeerId::default(), true);
        self.stand = Stand::Follower(None);
        self.taking = None;
        self.asleep = false;
        self.due_ns = around.now_ns;
    }

    /// Lets the log forget what the stream has on disk and no follower needs; up to `evicted` even if one does.
    pub fn forget(&mut self, evicted: u64) {
        let mut floor = self.checkpoint.min(self.handed).min(self.stable).min(self.commit);
        if let Some(lead) = self.lead() {
            let snapshots = lead.others.iter().filter_map(|other| other.snapshot_index()).min();
            floor = floor.min(snapshots.unwrap_or(u64::MAX));
        }
        if !self.is_alone() {
            floor = floor.min(self.held.max(evicted));
        }
        if floor > self.entries.floor() {
            self.entries.raise_floor(floor);
            let base = self.members.iter().rposition(|(index, _)| *index <= floor).unwrap_or(0);
            self.members.drain(..base);
        }
    }
}
