//! What replicas write into the log, and what a restart makes of it.

use std::collections::{BTreeMap, BTreeSet};

use super::edge::{GroupId, Notice, PeerId};
use super::entries::{Entries, Slot, What};
use super::members::Members;
use super::replica::Replica;
use super::wire::{Reader, Writer};
use crate::wal::{number, put, Place, Record, Seen, FRONT};

/// Everything but the entries: complete in itself.
const STATE: u32 = 1;
/// The group was removed.
pub const GONE: u32 = 2;
/// At the beginning of a segment: the groups that there are, and in place of a term what this node is called in new ones. An old segment
/// whose removal was lost with the power cannot bring others back.
const TABLE: u32 = 3;
/// An entry; everything from its index on is replaced.
const ENTRY: u32 = 16;
/// An entry that had to leave an old segment.
const MOVED: u32 = 32;

/// The kind of record for an entry.
pub fn kind(what: What, moved: bool) -> u32 {
    what as u32 + if moved { MOVED } else { ENTRY }
}

/// Writes all that has to be known of replicas whose older segments may go, and the life of this node.
pub fn put_table<'a>(life: u32, replicas: impl Iterator<Item = &'a Replica> + Clone, to: &mut Vec<u8>) {
    let body: Vec<u8> = replicas.clone().flat_map(|replica| replica.group.to_le_bytes()).collect();
    put(&Record { group: 0, serial: 0, kind: TABLE, index: 0, term: life.into(), body: &body }, to);
    replicas.for_each(|replica| put_state(replica, replica.stable_serial, to));
}

/// Writes a replica's state.
pub fn put_state(replica: &Replica, serial: u32, to: &mut Vec<u8>) {
    let mut body = Vec::with_capacity(128);
    let mut writer = Writer(&mut body);
    writer.u32(replica.me.life);
    writer.u64(replica.vote.into());
    writer.u64(replica.stable);
    writer.u64(replica.entries.term(replica.entries.floor()).unwrap_or(0));
    replica.members_at(replica.entries.floor()).write(&mut writer);
    let (index, term) = (replica.entries.floor(), replica.term);
    put(&Record { group: replica.group, serial, kind: STATE, index, term, body: &body }, to);
}

#[derive(Debug, Default)]
struct State {
    life: u32,
    vote: u64,
    stable: u64,
    floor: u64,
    floor_term: u64,
    members: Members,
}

impl State {
    fn read(record: &Record<'_>) -> Option<Self> {
        let mut from = Reader(record.body);
        let (life, vote, stable, floor_term) = (from.u32()?, from.u64()?, from.u64()?, from.u64()?);
        Some(Self { life, vote, stable, floor: record.index, floor_term, members: Members::read(&mut from)? })
    }
}

/// One group, as its records tell.
#[derive(Debug, Default)]
struct History {
    state: State,
    term: u64,
    serial: u32,
    /// Records are missing since the last state.
    gap: bool,
    /// Damages that lie before its last record.
    damages: u32,
    slots: BTreeMap<u64, Slot>,
    members: BTreeMap<u64, Members>,
}

/// All groups, while the log is read.
#[derive(Debug, Default)]
pub struct Histories {
    groups: BTreeMap<GroupId, History>,
    damages: u32,
    /// What the node was called in new groups, and how many damages were known by then.
    life: (u32, u32),
    pub notices: Vec<Notice>,
    /// An intact record that only a later release can have written.
    pub unknown_kind: Option<u32>,
}

/// A group after a restart.
#[derive(Debug)]
pub struct Remembered {
    pub replica: Replica,
    /// Something that it wrote is missing, and others have it.
    pub damaged: bool,
}

impl Histories {
    /// Takes the next thing that was found.
    pub fn see(&mut self, seen: Seen<'_>) {
        match seen {
            Seen::Record(record, place) => self.record(&record, place),
            Seen::Damage { segment, from, to } => {
                self.damages += u32::from(to as usize > FRONT);
                self.notices.push(Notice::Damaged { segment, from: from.into(), to: to.into() });
            }
            Seen::Quarantined { segment } => self.notices.push(Notice::Quarantined { segment }),
            Seen::Cut { segment, from } => self.notices.push(Notice::Cut { segment, from: from.into() }),
        }
    }

    fn record(&mut self, record: &Record<'_>, place: Place) {
        if record.kind == GONE {
            self.groups.remove(&record.group);
            return;
        }
        if record.kind == TABLE {
            let there: BTreeSet<GroupId> = record.body.chunks_exact(4).map(|four| number(four, 0)).collect();
            self.groups.retain(|group, _| there.contains(group));
            self.life = (record.term as u32, self.damages);
            return;
        }
        let first = !self.groups.contains_key(&record.group);
        let history = self.groups.entry(record.group).or_default();
        history.damages = self.damages;
        history.gap |= first || record.serial != history.serial.wrapping_add(1);
        history.serial = record.serial;
        if record.kind == STATE {
            if let Some(state) = State::read(record) {
                history.enter(state, record.term);
            }
            return;
        }
        let moved = record.kind >= MOVED;
        let Some(what) = What::from_number(record.kind.saturating_sub(if moved { MOVED } else { ENTRY })) else {
            self.unknown_kind = Some(record.kind);
            return;
        };
        if !moved {
            history.slots.split_off(&record.index);
            history.members.split_off(&record.index);
            history.state.stable = history.state.stable.min(record.index.saturating_sub(1));
        }
        if what == What::Members {
            let members = Members::read(&mut Reader(record.body)).unwrap_or_default();
            history.members.insert(record.index, members);
        }
        let bytes = record.body.len() as u32;
        history.term = history.term.max(record.term);
        history.slots.insert(record.index, Slot { term: record.term, what, bytes, place, data: None });
    }

    /// What this node is called in new groups: `born` at first. None for another life: damage may have taken all that some group had
    /// written, and who came back to it under the old name would vote a second time.
    pub fn life(&self, born: u32) -> Option<u32> {
        let (life, damages) = self.life;
        (damages == self.damages).then_some(if life > 0 { life } else { born })
    }

    /// The replicas on this node, as they were when they last wrote.
    pub fn finish(self, node: u32) -> (Vec<Remembered>, Vec<Notice>) {
        let mut notices = self.notices;
        let damages = self.damages;
        let groups = self.groups.into_iter();
        (groups.map(|(group, history)| history.finish(group, node, damages, &mut notices)).collect(), notices)
    }
}

impl History {
    fn enter(&mut self, state: State, term: u64) {
        self.gap = false;
        self.term = term;
        self.slots.split_off(&(state.stable + 1));
        self.slots = self.slots.split_off(&(state.floor + 1));
        self.members.split_off(&(state.stable + 1));
        self.members = self.members.split_off(&(state.floor + 1));
        self.state = state;
    }

    fn finish(mut self, group: GroupId, node: u32, damages: u32, notices: &mut Vec<Notice>) -> Remembered {
        let State { life, vote, stable, floor, floor_term, members } = self.state;
        let latest = self.members.last_key_value().map_or(&members, |(_, latest)| latest);
        let only = latest.voters.first().filter(|peer| latest.voters.len() == 1 && peer.node == node);
        let only = only.filter(|_| latest.old.is_empty()).copied();
        // Without its state the entries may be all that there is of it: who belongs to it decides, once that is known.
        let is_stateless = life == 0;
        let me = only.filter(|_| is_stateless).unwrap_or(PeerId { node, life });
        let alone = only == Some(me);
        let first = self.slots.first_key_value().map_or(0, |(index, _)| index.saturating_sub(1));
        let floor = if is_stateless { first } else { floor };
        let mut damaged = self.gap || self.damages < damages;
        let mut entries = Entries::new(floor, floor_term);
        let last = self.slots.last_key_value().map_or(floor, |(index, _)| *index).max(stable);
        let mut lost: Option<(u64, u64)> = None;
        for index in floor + 1..=last {
            let slot = self.slots.remove(&index);
            if slot.is_none() {
                damaged = true;
                if !alone && !is_stateless {
                    break;
                }
                lost = Some((lost.map_or(index, |(first, _)| first), index));
            } else if let Some((first, last)) = lost.take() {
                notices.push(Notice::Lost { group, first, last });
            }
            let term = entries.last_term();
            let nothing = Slot { term, what: What::Lost, bytes: 0, place: Place::default(), data: None };
            entries.found(slot.unwrap_or(nothing));
        }
        notices.extend(lost.map(|(first, last)| Notice::Lost { group, first, last }));
        let mut replica = Replica::new(group, me, members, entries);
        replica.members.extend(self.members);
        replica.term = self.term.max(replica.term);
        replica.vote = vote.into();
        (replica.serial, replica.stable_serial) = (self.serial, self.serial);
        replica.unsaid = damaged;
        Remembered { replica, damaged: damaged && !alone }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers(nodes: &[u32]) -> Vec<PeerId> {
        nodes.iter().map(|&node| PeerId { node, life: 5 }).collect()
    }

    /// Writes records as a replica does, and reads back what `keep` lets through.
    struct Book {
        replica: Replica,
        records: Vec<(u32, u64, u64, Vec<u8>)>,
    }

    impl Book {
        fn new(nodes: &[u32]) -> Self {
            let members = Members::born(&peers(nodes));
            let replica = Replica::new(3, PeerId { node: 1, life: 5 }, members, Entries::new(0, 0));
            Self { replica, records: Vec::new() }
        }

        fn state(&mut self, stable: u64) {
            self.replica.stable = stable;
            let mut bytes = Vec::new();
            put_state(&self.replica, 0, &mut bytes);
            self.records.push((STATE, self.replica.entries.floor(), self.replica.term, bytes[48..].to_vec()));
        }

        fn entry(&mut self, index: u64, term: u64) {
            self.records.push((kind(What::Data, false), index, term, vec![index as u8]));
        }

        fn read(&self, missing: &[usize], damage_at: Option<usize>) -> (Remembered, Vec<Notice>) {
            let mut histories = Histories::default();
            for (at, (kind, index, term, body)) in self.records.iter().enumerate() {
                if damage_at == Some(at) {
                    histories.see(Seen::Damage { segment: 1, from: 20_000, to: 24_096 });
                }
                if !missing.contains(&at) {
                    let (serial, place) = (at as u32 + 1, Place { segment: 1, offset: at as u32 });
                    let record = Record { group: 3, serial, kind: *kind, index: *index, term: *term, body };
                    histories.see(Seen::Record(record, place));
                }
            }
            let (mut all, notices) = histories.finish(1);
            (all.remove(0), notices)
        }
    }

    #[test]
    fn a_later_leader_replaces_entries() {
        let mut book = Book::new(&[1, 2, 3]);
        book.state(0);
        (1..=4).for_each(|index| book.entry(index, 1));
        book.entry(3, 2);
        let (found, notices) = book.read(&[], None);
        assert!(!found.damaged && notices.is_empty());
        assert_eq!((found.replica.entries.last(), found.replica.entries.last_term(), found.replica.term), (3, 2, 2));
    }

    #[test]
    fn a_missing_record_damages_a_group_with_others() {
        let mut book = Book::new(&[1, 2, 3]);
        book.state(0);
        (1..=4).for_each(|index| book.entry(index, 1));
        assert!(book.read(&[2], None).0.damaged);
        assert!(book.read(&[4], Some(4)).0.damaged, "damage behind its last record may have been its own");
        assert!(!book.read(&[], Some(2)).0.damaged, "records after it show that it lost nothing");
        book.state(4);
        assert!(!book.read(&[], None).0.damaged);
        assert!(book.read(&[2], None).0.damaged, "the state says that there was more");
    }

    #[test]
    fn a_node_goes_by_another_name_after_damage() {
        let mut histories = Histories::default();
        assert_eq!(histories.life(3), Some(3));
        histories.see(Seen::Damage { segment: 1, from: 20_000, to: 24_096 });
        assert_eq!(histories.life(3), None, "a group may have lost all that it wrote");
        let place = Place { segment: 2, offset: 0 };
        histories.see(Seen::Record(Record { group: 0, serial: 0, kind: TABLE, index: 0, term: 9, body: &[] }, place));
        assert_eq!(histories.life(3), Some(9), "the new name was written behind the damage");
    }

    #[test]
    fn a_group_of_one_goes_on_and_says_what_is_lost() {
        let mut book = Book::new(&[1]);
        book.state(0);
        (1..=5).for_each(|index| book.entry(index, 1));
        let (found, notices) = book.read(&[2, 3], None);
        assert!(!found.damaged);
        assert_eq!(found.replica.entries.last(), 5);
        assert_eq!(notices, [Notice::Lost { group: 3, first: 2, last: 3 }]);
    }
}
