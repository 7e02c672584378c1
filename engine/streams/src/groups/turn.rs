//! A turn: write what has to be written, sync once, and see what follows.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::edge::{Committed, GroupId, Notice, Turn};
use super::entries::What;
use super::history::{kind, put_state, put_table, GONE};
use super::message::Message;
use super::replica::Replica;
use super::Groups;
use crate::wal::{Log, LogFiles, Place, Record};

/// Contents handed out in one turn.
const TURN_BYTES: usize = 16 << 20;
/// Contents that a leader keeps at hand for members who are a little behind.
const WARM_BYTES: usize = 4 << 20;

/// An entry on its way to the log.
#[derive(Debug, Clone, Copy)]
struct Underway {
    group: GroupId,
    index: u64,
    term: u64,
    at: u32,
}

/// What the log does not have yet, or is about to forget.
#[derive(Debug, Default)]
pub struct Writing {
    underway: Vec<Underway>,
    groups: BTreeSet<GroupId>,
    /// The segment that is written, as of the last sync.
    segment: u64,
    /// Segments up to this one go with the next sync: by then the log knows all floors.
    pub(super) unwanted: Option<u64>,
    /// Votes and terms are never written late.
    must: bool,
    /// People know that the log refuses.
    told: bool,
}

impl<F: LogFiles> Groups<F> {
    /// Gives what may leave while this node still writes: a leader's entries, so that all members write at the same time.
    pub fn ahead(&mut self, now_ns: u64, packets: &mut Vec<(u32, Vec<u8>)>) {
        self.replicate(now_ns);
        if self.nodes.is_waiting() {
            self.nodes.take(packets);
        }
    }

    /// Writes what has to be written, syncs once, and says what follows from it.
    pub fn turn(&mut self, now_ns: u64, out: &mut Turn) {
        self.replicate(now_ns);
        let mut touched = std::mem::take(&mut self.touched);
        self.writing.groups.extend(&touched);
        if self.log.fault().is_some() {
            // What waited for the log goes on with it.
            touched = self.writing.groups.iter().copied().collect();
        }
        if !self.log.is_resting(now_ns) {
            self.collect();
            self.sync(now_ns);
        }
        for &group in &touched {
            if let Some(replica) = self.replicas.get_mut(&group) {
                replica.touched = false;
            }
            self.follow_up(group, now_ns, out);
        }
        self.evict(now_ns, out);
        self.log.rest(now_ns);
        for envelope in std::mem::take(&mut self.out) {
            // What rests on something that is not on disk is not said. The other side asks again.
            if !self.writing.groups.contains(&envelope.group) || matches!(envelope.message, Message::Lead) {
                self.nodes.say(&envelope, now_ns);
            }
        }
        out.reads.extend(self.lost_reads.drain(..).map(|(group, ticket)| (group, ticket, None)));
        out.snapshots.append(&mut self.snapshots);
        out.members.append(&mut self.changes);
        out.notices.append(&mut self.notices);
        if self.nodes.is_waiting() {
            self.nodes.take(&mut out.packets);
        }
    }

    /// Gives the log what replicas have that it has not.
    fn collect(&mut self) {
        for &(group, serial) in &self.removed {
            self.log.append(&Record { group, serial, kind: GONE, index: 0, term: 0, body: &[] });
        }
        for group in &self.writing.groups {
            let Some(replica) = self.replicas.get_mut(group) else { continue };
            if replica.unsaid {
                replica.serial = replica.serial.wrapping_add(1);
                self.log.append_with(|to| put_state(replica, replica.serial, to));
                (replica.unsaid, replica.floor_said) = (false, replica.entries.floor());
                self.writing.must = true;
            }
            for index in replica.logged + 1..=replica.entries.last() {
                let Some(slot) = replica.entries.slot(index) else { break };
                replica.serial = replica.serial.wrapping_add(1);
                let body = slot.data.as_deref().map_or(&[][..], |data| data);
                let (serial, kind, term) = (replica.serial, kind(slot.what, false), slot.term);
                let at = self.log.append(&Record { group: *group, serial, kind, index, term, body });
                self.writing.underway.push(Underway { group: *group, index, term, at });
                replica.logged = index;
            }
        }
    }

    /// One sync for everything.
    fn sync(&mut self, now_ns: u64) {
        // The end of the segment of an earlier run is known for sure only once another one follows.
        let first = self.writing.segment == 0 && self.log.segments() > 0;
        if !self.log.is_pending() && self.log.fault().is_none() && !first {
            return self.writing.groups.clear();
        }
        let (replicas, life) = (&self.replicas, self.life);
        let must = std::mem::take(&mut self.writing.must);
        let written = self.log.sync(now_ns, must, |table| {
            put_table(life, replicas.values().map(|replica| &**replica), table);
        });
        let place = match written {
            Ok(place) => place,
            Err(fault) => {
                self.writing.underway.clear();
                for group in &self.writing.groups {
                    if let Some(replica) = self.replicas.get_mut(group) {
                        (replica.logged, replica.serial, replica.unsaid) =
                            (replica.stable, replica.stable_serial, true);
                    }
                }
                if std::mem::replace(&mut self.writing.told, true) {
                    self.hand_over(now_ns);
                } else {
                    self.notices.push(Notice::Refusing(fault));
                }
                return;
            }
        };
        if std::mem::take(&mut self.writing.told) {
            self.notices.push(Notice::Resumed);
        }
        self.removed.clear();
        for Underway { group, index, term, at } in self.writing.underway.drain(..) {
            let place = Place { segment: place.segment, offset: place.offset + at };
            let replica = self.replicas.get_mut(&group);
            let Some(replica) = replica else { continue };
            if replica.entries.placed(index, term, place) {
                self.log.hold(place.segment);
            }
            replica.entries.released().for_each(|segment| self.log.release(segment));
        }
        for group in std::mem::take(&mut self.writing.groups) {
            if let Some(replica) = self.replicas.get_mut(&group) {
                (replica.stable, replica.stable_serial) = (replica.logged, replica.serial);
            }
        }
        if std::mem::replace(&mut self.writing.segment, place.segment) != place.segment {
            self.replicas.values_mut().for_each(|replica| replica.floor_said = replica.entries.floor());
        }
        if let Some(unwanted) = self.writing.unwanted.take() {
            self.log.remove_to(unwanted);
        }
    }

    /// The log still refuses after a second try: members whose disks work should lead.
    fn hand_over(&mut self, now_ns: u64) {
        let led = self.replicas.values().filter(|replica| replica.lead().is_some() && !replica.is_alone());
        for group in led.map(|replica| replica.group).collect::<Vec<_>>() {
            self.with(group, now_ns, |replica, around| {
                let heir = replica.best_heir(around);
                // Without anybody to take over, this one goes on with what it can do.
                let _stays = heir.map(|heir| replica.transfer(heir, around));
            });
        }
    }

    /// What follows for one group from what is on disk now.
    fn follow_up(&mut self, group: GroupId, now_ns: u64, out: &mut Turn) {
        let Some(()) = self.with(group, now_ns, |replica, around| replica.advance(around)) else { return };
        self.hand_out(group, now_ns, out);
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        out.reads.extend(replica.confirmed().into_iter().map(|(ticket, index)| (group, ticket, Some(index))));
        let role = replica.role_now();
        if replica.role != Some(role) {
            replica.role = Some(role);
            out.roles.push((group, role));
        }
        replica.forget(0);
        replica.entries.released().for_each(|segment| self.log.release(segment));
        let members_at = replica.members.last().map_or(0, |(index, _)| *index);
        let moved = std::mem::replace(&mut replica.members_shared, members_at) != members_at;
        let has_timer = !replica.asleep && replica.due_ns < u64::MAX;
        if has_timer {
            self.timed.insert(group);
            self.due_ns = self.due_ns.min(replica.due_ns);
        } else {
            self.timed.remove(&group);
        }
        // `with` has put it on the list again. It stays there if there is more to do.
        let unsaved = replica.unsaid || replica.logged < replica.entries.last();
        let more = unsaved && self.log.fault().is_none() || replica.has_to_hand_out();
        if unsaved {
            self.writing.groups.insert(group);
        }
        replica.touched = more;
        if !more {
            self.touched.pop();
        }
        self.moved |= moved;
    }

    fn hand_out(&mut self, group: GroupId, now_ns: u64, out: &mut Turn) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        let mut bytes = 0;
        while replica.has_to_hand_out() && bytes < TURN_BYTES {
            let index = replica.handed + 1;
            let Some(slot) = replica.entries.slot(index) else {
                // The stream had it before the log.
                replica.handed = index;
                continue;
            };
            if slot.what == What::Data {
                let (term, place) = (slot.term, slot.place);
                let here = slot.data.clone();
                let Some(data) = here.or_else(|| self.log.read(place, slot.bytes).map(Arc::new)) else {
                    self.notices.push(Notice::Damaged {
                        segment: place.segment,
                        from: place.offset.into(),
                        to: u64::from(place.offset) + u64::from(slot.bytes),
                    });
                    if replica.is_alone() {
                        self.notices.push(Notice::Lost { group, first: index, last: index });
                        replica.handed = index;
                        continue;
                    }
                    self.with(group, now_ns, |replica, around| replica.fence(around));
                    return;
                };
                bytes += data.len();
                out.committed.push(Committed { group, index, term, data });
            }
            replica.handed = index;
        }
        let warm = if replica.lead().is_some() && !replica.is_alone() { WARM_BYTES } else { 0 };
        let cold = replica.handed.min(replica.stable);
        replica.entries.cool(cold.min(replica.held), 0);
        replica.entries.cool(cold, warm);
    }
}

impl Writing {
    /// Writes entries again, at the end of the log.
    pub(super) fn move_on<F: LogFiles>(&mut self, replica: &mut Replica, indexes: &[u64], log: &mut Log<F>) {
        for &index in indexes {
            let Some(slot) = replica.entries.slot(index) else { continue };
            let data = slot.data.clone().or_else(|| log.read(slot.place, slot.bytes).map(Arc::new));
            let Some(data) = data else { continue };
            replica.serial = replica.serial.wrapping_add(1);
            let (group, term) = (replica.group, slot.term);
            let (serial, kind) = (replica.serial, kind(slot.what, true));
            let at = log.append(&Record { group, serial, kind, index, term, body: &data });
            self.underway.push(Underway { group, index, term, at });
            self.groups.insert(group);
        }
    }
}
