//! All groups of a process: orders, packets, time. What a turn does is in `turn`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use natsfleet_core::hash::Rng;

use super::edge::{
    Found, GroupId, Membership, Notice, Other, PeerId, Refused, Role, Settings, Snapshot, StateChunk, View,
};
use super::entries::{Entries, What};
use super::eviction::Eviction;
use super::health::CURRENT_NS;
use super::history::{Histories, Remembered};
use super::members::Members;
use super::message::Envelope;
use super::nodes::{News, Nodes};
use super::replica::{Around, Replica};
use crate::wal::{FileFault, Log, LogFiles};

/// Entries that a follower of a busy group may lack and still be current.
const IN_FLIGHT_ENTRIES: u64 = 8;

/// All Raft groups of this process over one log.
#[derive(Debug)]
pub struct Groups<F> {
    pub(super) log: Log<F>,
    pub(super) settings: Settings,
    pub(super) rng: Rng,
    /// See `me`.
    pub(super) life: u32,
    pub(super) nodes: Nodes,
    pub(super) replicas: BTreeMap<GroupId, Box<Replica>>,
    /// To be looked at in the next turn.
    pub(super) touched: Vec<GroupId>,
    /// Those with timers.
    pub(super) timed: BTreeSet<GroupId>,
    pub(super) due_ns: u64,
    /// Groups came, went, or changed their members: other nodes may share them.
    pub(super) moved: bool,
    ticked_ns: u64,
    pub(super) writing: super::turn::Writing,
    pub(super) eviction: Eviction,
    pub(super) removed: Vec<(GroupId, u32)>,
    pub(super) out: Vec<Envelope>,
    pub(super) snapshots: Vec<Snapshot>,
    pub(super) changes: Vec<Membership>,
    pub(super) lost_reads: Vec<(GroupId, u64)>,
    pub(super) notices: Vec<Notice>,
}

impl<F: LogFiles> Groups<F> {
    /// Reads the log. Groups that it knows take part at once, and hand out nothing before `start`.
    pub fn open(files: F, settings: Settings, now_ns: u64) -> Result<(Self, Vec<Found>), FileFault> {
        let mut rng = Rng::new(settings.seed);
        let mut histories = Histories::default();
        let mut log = Log::open(files, settings.segment_bytes, rng.next_u64(), |seen| histories.see(seen))?;
        if let Some(kind) = histories.unknown_kind {
            return Err(FileFault::Broken(format!("the WAL has a record of unknown format (kind {kind})")));
        }
        log.be_late(settings.late_ns);
        if log.segments() == 0 {
            // Others will be told who this is: that must not change with the next power failure.
            log.sync(now_ns, true, |_| {})?;
        }
        let known = histories.life((log.id() >> 32) as u32 | 1);
        let life = known.unwrap_or_else(|| (rng.next_u64() >> 32) as u32 | 1);
        let (remembered, notices) = histories.finish(settings.node);
        let incarnation = (rng.next_u64() >> 32) as u32;
        let mut groups = Self {
            log,
            nodes: Nodes::new(settings.node, incarnation, settings.election_ns),
            settings,
            rng,
            life,
            replicas: BTreeMap::new(),
            touched: Vec::new(),
            timed: BTreeSet::new(),
            due_ns: now_ns,
            moved: false,
            ticked_ns: now_ns,
            writing: super::turn::Writing::default(),
            eviction: Eviction::default(),
            removed: Vec::new(),
            out: Vec::new(),
            snapshots: Vec::new(),
            changes: Vec::new(),
            lost_reads: Vec::new(),
            notices,
        };
        let found = remembered.into_iter().map(|remembered| groups.remember(remembered, now_ns)).collect();
        groups.know_nodes();
        Ok((groups, found))
    }

    fn remember(&mut self, remembered: Remembered, now_ns: u64) -> Found {
        let Remembered { replica, damaged } = remembered;
        let group = replica.group;
        for index in replica.entries.floor() + 1..=replica.entries.last() {
            self.log.hold(replica.entries.slot(index).map_or(0, |slot| slot.place.segment));
        }
        self.replicas.insert(group, Box::new(replica));
        self.with(group, now_ns, |replica, around| {
            match damaged && around.settings.fences && !replica.members().wanted.is_empty() {
                true => replica.fence(around),
                false => replica.due_ns = now_ns + around.settings.election_ns,
            }
        });
        let known = self.replicas.get(&group);
        Found {
            group,
            applied: known.map_or(0, |replica| replica.entries.floor()),
            last: known.map_or(0, |replica| replica.entries.last()),
            members: known.map_or_else(Vec::new, |replica| replica.members().voters.clone()),
        }
    }

    /// What this node is called when groups are created. It changes when the log is lost or damaged.
    pub fn me(&self) -> PeerId {
        PeerId { node: self.settings.node, life: self.life }
    }

    /// Does something with a replica, and looks at it in the next turn.
    pub(super) fn with<T>(
        &mut self,
        group: GroupId,
        now_ns: u64,
        act: impl FnOnce(&mut Replica, &mut Around<'_>) -> T,
    ) -> Option<T> {
        let replica = self.replicas.get_mut(&group)?;
        let mut around = Around {
            now_ns,
            settings: &self.settings,
            nodes: &self.nodes,
            rng: &mut self.rng,
            refusing: self.log.fault().is_some(),
            out: &mut self.out,
            snapshots: &mut self.snapshots,
            changes: &mut self.changes,
            lost_reads: &mut self.lost_reads,
            notices: &mut self.notices,
        };
        let done = act(replica, &mut around);
        if !replica.touched {
            replica.touched = true;
            self.touched.push(group);
        }
        Some(done)
    }

    /// The stream of a group that was found is open, and has everything up to `applied` on disk: hands out what comes after. A
    /// stream that has less than it once said is rebuilt from the other members.
    pub fn start(&mut self, group: GroupId, applied: u64, now_ns: u64) {
        self.with(group, now_ns, |replica, around| {
            replica.resume(applied, around);
            replica.start(around);
        });
    }

    /// What the stream had cannot be relied on, and is gone: the other members give everything again.
    pub fn start_over(&mut self, group: GroupId, now_ns: u64) {
        self.with(group, now_ns, |replica, around| replica.start_over(around));
    }

    /// A new group. `birth` is who belongs to it from its beginning, as `me` calls them: the same list on each of them, and
    /// for ever. For a group that changed its members since, use `join`. If it is there already, nothing happens.
    pub fn create(&mut self, group: GroupId, birth: &[PeerId], now_ns: u64) {
        self.add(group, self.me(), Members::born(birth), now_ns);
    }

    /// A group that exists elsewhere; some of these nodes have it. Its leader takes this node in if an order names it.
    pub fn join(&mut self, group: GroupId, nodes: &[u32], now_ns: u64) {
        let life = (self.rng.next_u64() >> 32) as u32 | 1;
        let members = Members { wanted: nodes.to_vec(), ..Members::default() };
        self.add(group, PeerId { node: self.settings.node, life }, members, now_ns);
    }

    fn add(&mut self, group: GroupId, me: PeerId, members: Members, now_ns: u64) {
        match self.replicas.get_mut(&group) {
            // Damage took what it knew of the members.
            Some(known) if known.members().wanted.is_empty() => {
                let floor = known.entries.floor();
                let alone = members.voters.len() == 1 && members.voters[0].node == me.node;
                let known_now = if alone { Members::born(&[me]) } else { Members { voters: Vec::new(), ..members } };
                (known.me, known.members) = (me, vec![(floor, known_now)]);
                if !alone {
                    self.with(group, now_ns, |replica, around| replica.start_over(around));
                }
            }
            Some(known) if !known.members().contains(known.me) => {
                // More nodes to ask.
                if let Some((_, contacts)) = known.members.last_mut() {
                    contacts.wanted.extend(
                        members
                            .wanted
                            .iter()
                            .filter(|node| !contacts.wanted.contains(node))
                            .copied()
                            .collect::<Vec<_>>(),
                    );
                }
            }
            Some(_) => return,
            None => {
                let replica = Replica::new(group, me, members, Entries::new(0, 0));
                self.replicas.insert(group, Box::new(replica));
            }
        }
        self.with(group, now_ns, |replica, around| replica.start(around));
        self.moved = true;
    }

    /// The group is no more, or not on this node. That is on disk after the next turn without a `fault`: only then may the stream's own
    /// files go.
    pub fn remove(&mut self, group: GroupId) {
        if let Some(mut replica) = self.replicas.remove(&group) {
            replica.entries.reset(0, 0);
            replica.entries.released().for_each(|segment| self.log.release(segment));
            self.removed.push((group, replica.serial.wrapping_add(1)));
            self.timed.remove(&group);
            self.moved = true;
        }
    }

    /// Who shares groups with us wants to know that we are there.
    fn know_nodes(&mut self) {
        self.moved = false;
        let members = self.replicas.values().map(|replica| replica.members());
        let nodes: BTreeSet<u32> =
            members.flat_map(|members| members.all().map(|peer| peer.node).chain(members.wanted.clone())).collect();
        self.nodes.share(nodes.into_iter());
    }

    /// Adds an entry to the group's log, if this node leads it. Gives its index. It is through when `Turn::committed` has an
    /// entry of this index and this term; another one there has taken its place.
    pub fn propose(&mut self, group: GroupId, data: impl Into<Arc<Vec<u8>>>, now_ns: u64) -> Result<u64, Refused> {
        let leads = self.replicas.get(&group).is_some_and(|replica| replica.lead().is_some());
        if let Some(fault) = self.log.fault().filter(|_| leads) {
            return Err(Refused::Log(fault.clone()));
        }
        self.order(group, now_ns, |replica, around| replica.propose(data.into(), around))
    }

    fn order<T>(
        &mut self,
        group: GroupId,
        now_ns: u64,
        act: impl FnOnce(&mut Replica, &mut Around<'_>) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        let done = self.with(group, now_ns, |replica, around| {
            act(replica, around).inspect_err(|_| {
                // Somebody needs a leader: a follower that slept makes sure that there is one.
                if replica.lead().is_none() {
                    replica.wake(around);
                }
            })
        });
        done.unwrap_or(Err(Refused::Unknown))
    }

    /// Why nothing that takes room should be proposed: the log is full, or soon will be. What makes room may go on as long as
    /// `propose` takes it.
    pub fn scarce(&self) -> Option<&FileFault> {
        self.log.scarce()
    }

    /// Tells the other nodes whether this one's disk is full.
    pub fn set_full(&mut self, is_full: bool) {
        self.nodes.set_full(self.settings.node, is_full);
    }

    /// Whether a group has no quorum without replicas whose disks are full.
    pub fn lacks_room(&self, group: GroupId, now_ns: u64) -> bool {
        self.replicas.get(&group).is_some_and(|replica| {
            replica.members().all().any(|peer| self.nodes.is_full(peer.node))
                && !replica.has_quorum_with_room(&self.nodes, now_ns)
        })
    }

    /// Sets the id of the meta group. Packets with another one are ignored.
    pub fn set_meta_id(&mut self, meta_id: u64) {
        self.nodes.meta_id = meta_id;
    }

    /// Visits a group's proposals after index `after`, committed or not. The error is the first index that cannot be read.
    pub fn replay(&mut self, group: GroupId, after: u64, mut visit: impl FnMut(u64, &[u8])) -> Result<(), u64> {
        let Some(replica) = self.replicas.get(&group) else { return Ok(()) };
        for index in after + 1..=replica.entries.last() {
            let slot = replica.entries.slot(index).ok_or(index)?;
            match (slot.what, &slot.data) {
                (What::Data, Some(data)) => visit(index, data),
                (What::Data, None) => visit(index, &self.log.read(slot.place, slot.bytes).ok_or(index)?),
                _ => {}
            }
        }
        Ok(())
    }

    /// Takes what `open` has found, for an owner that never calls `turn`.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    /// Why the log could not be written: what was ordered last is not on disk.
    pub fn fault(&self) -> Option<&FileFault> {
        self.log.fault()
    }

    /// Asks for the index that a read has to wait for; see `Turn::reads`.
    pub fn read(&mut self, group: GroupId, ticket: u64, now_ns: u64) -> Result<(), Refused> {
        self.order(group, now_ns, |replica, around| replica.read(ticket, around))
    }

    /// The group is to live on these nodes: see `Turn::members` for when it does, told again when the order is repeated. Orders are
    /// numbered from 1; to repeat one is needed when the leader changed before it was committed.
    pub fn change_members(&mut self, group: GroupId, order: u64, nodes: &[u32], now_ns: u64) -> Result<(), Refused> {
        self.order(group, now_ns, |replica, around| replica.change_members(order, nodes, around))
    }

    /// Another member is to lead.
    pub fn transfer(&mut self, group: GroupId, to: PeerId, now_ns: u64) -> Result<(), Refused> {
        self.order(group, now_ns, |replica, around| replica.transfer(to, around))
    }

    /// The stream has everything up to `index` on disk itself: the log may forget it.
    pub fn applied(&mut self, group: GroupId, index: u64, now_ns: u64) {
        self.with(group, now_ns, |replica, _| replica.checkpoint = replica.checkpoint.max(index));
    }

    /// Answers `Snapshot::Wanted`. `index` is what the state includes: the last entry that the stream had applied.
    pub fn send_chunk(&mut self, group: GroupId, to: PeerId, chunk: StateChunk, now_ns: u64) {
        self.with(group, now_ns, |replica, _| replica.send_chunk(to, chunk));
    }

    /// Answers `Snapshot::Arrived`.
    pub fn took_chunk(&mut self, group: GroupId, number: u32, now_ns: u64) {
        self.with(group, now_ns, |replica, around| replica.took_chunk(number, around));
    }

    /// The state for a member could not be given to its end: it is wanted again from the beginning.
    pub fn restart_state(&mut self, group: GroupId, to: PeerId, now_ns: u64) {
        self.with(group, now_ns, |replica, _| replica.restart_state(to));
    }

    /// The state that comes cannot be used, or not be stored: its leader begins again, after a while.
    pub fn refuse_state(&mut self, group: GroupId, now_ns: u64) {
        self.with(group, now_ns, |replica, _| replica.taking = None);
    }

    /// A packet of another node.
    pub fn step(&mut self, packet: &[u8], now_ns: u64) {
        let Some((node, news, mut reader)) = self.nodes.hear(packet, now_ns) else { return };
        if news != News::Same {
            self.node_is_back(node, news == News::Restarted, now_ns);
        }
        while let Some(envelope) = Envelope::read(&mut reader, node, self.settings.node) {
            self.with(envelope.group, now_ns, |replica, around| replica.step(envelope, around));
        }
    }

    /// Leaders that slept have something to say to it; if it led, it does not know that any more.
    fn node_is_back(&mut self, node: u32, restarted: bool, now_ns: u64) {
        self.notices.extend(restarted.then_some(Notice::Restarted { node }));
        for group in self.sharing(node) {
            self.with(group, now_ns, |replica, around| match replica.lead().is_some() {
                true => replica.doubt(node, around),
                false if restarted => replica.lose_leader(node, around),
                false => {}
            });
        }
    }

    fn sharing(&self, node: u32) -> Vec<GroupId> {
        let sharing = self.replicas.iter().filter(|(_, replica)| replica.members().all().any(|peer| peer.node == node));
        sharing.map(|(group, _)| *group).collect()
    }

    /// When `tick` and `turn` have something to do, if nothing else happens.
    pub fn next_due_ns(&self) -> Option<u64> {
        let log = self.log.mark_due_ns().into_iter().chain(self.log.retry_ns()).chain(self.eviction_due_ns());
        let due_ns = log.chain([self.due_ns]).min();
        let busy =
            !self.touched.is_empty() || self.nodes.is_waiting() || self.log.is_pending() && self.log.fault().is_none();
        if busy { Some(0) } else { due_ns }.filter(|due_ns| *due_ns < u64::MAX)
    }

    /// What time brings: heartbeats, elections, nodes that fell silent.
    pub fn tick(&mut self, now_ns: u64) {
        if now_ns < self.due_ns {
            return;
        }
        for node in self.nodes.silent_since(self.ticked_ns, now_ns) {
            for group in self.sharing(node) {
                self.with(group, now_ns, |replica, around| replica.miss(node, around));
            }
        }
        self.ticked_ns = now_ns;
        if self.moved {
            self.know_nodes();
        }
        let mut next_ns = self.nodes.beat(now_ns, self.settings.beat_ns).unwrap_or(u64::MAX);
        let groups: Vec<GroupId> = self.timed.iter().copied().collect();
        for group in groups {
            let due_ns = self.replicas.get(&group).map_or(u64::MAX, |replica| replica.due_ns);
            if now_ns >= due_ns {
                self.with(group, now_ns, |replica, around| replica.tick(around));
            } else {
                next_ns = next_ns.min(due_ns);
            }
        }
        // Many timers a little apart are looked at together.
        self.due_ns = next_ns.max(now_ns + self.settings.beat_ns / 16);
    }

    /// The last thing before the process ends: everything is on disk, and the next start knows it.
    pub fn close(&mut self, now_ns: u64) {
        self.log.finish(now_ns);
    }

    /// How a group looks from here.
    pub fn view(&self, group: GroupId, now_ns: u64) -> Option<View> {
        let replica = self.replicas.get(&group)?;
        let last = replica.entries.last();
        let is_busy = replica.lead().is_some_and(|lead| now_ns < lead.busy_ns + CURRENT_NS);
        let in_flight = if is_busy { IN_FLIGHT_ENTRIES } else { 0 };
        let others = replica.lead().into_iter().flat_map(|lead| &lead.others).map(|other| Other {
            peer: other.peer,
            lag: last - other.matched.min(last),
            current: other.confirmed
                && replica.members().votes(other.peer)
                && self.nodes.alive(other.peer.node, now_ns)
                && other.matched + in_flight >= last,
            // An idle group sends nothing, so the node's heartbeat stands for each of its caught-up replicas.
            silent_ns: now_ns.saturating_sub(match other.confirmed && other.matched >= last {
                true => other.heard_ns.max(self.nodes.heard_ns(other.peer.node)),
                false => other.heard_ns,
            }),
            alive: self.nodes.alive(other.peer.node, now_ns),
            is_full: self.nodes.is_full(other.peer.node),
        });
        Some(View {
            me: replica.me,
            term: replica.term,
            leads: replica.lead().is_some(),
            floor: replica.entries.floor(),
            commit: replica.commit,
            last,
            last_term: replica.entries.term(last).unwrap_or(0),
            vote: replica.vote.node,
            is_wanted: replica.members().wanted.contains(&replica.me.node),
            voters: replica.members().voters.clone(),
            is_changing: !replica.members().old.is_empty() || replica.members_at(replica.commit) != replica.members(),
            others: others.collect(),
        })
    }

    /// What this node is in a group, as `Turn::roles` said last.
    pub fn role(&self, group: GroupId) -> Option<Role> {
        self.replicas.get(&group)?.role
    }

    /// The number of a group's present or last leader's time; 0 for a group that is not here.
    pub fn term(&self, group: GroupId) -> u64 {
        self.replicas.get(&group).map_or(0, |replica| replica.term)
    }

    /// Bytes of a group's entries that are held in memory: those not yet committed, and a few for slow followers.
    pub fn buffered_bytes(&self, group: GroupId) -> usize {
        self.replicas.get(&group).map_or(0, |replica| replica.entries.warm_bytes())
    }

    /// The term of an entry, if it is here.
    pub fn term_of(&self, group: GroupId, index: u64) -> Option<u64> {
        self.replicas.get(&group)?.entries.term(index)
    }

    /// The files, for those who made them.
    pub fn files(&mut self) -> &mut F {
        self.log.files()
    }
}
