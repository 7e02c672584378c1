//! The entries of a group that its log still has: terms and places always, contents while they are of use.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::wal::Place;

/// What an entry is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum What {
    /// For the stream.
    Data = 1,
    /// The first of a leader: commits what others began.
    Start = 2,
    /// Who belongs to the group from here on.
    Members = 3,
    /// Was lost to damage, in a group without other members.
    Lost = 4,
}

impl What {
    /// From its number on the wire and in the log.
    pub fn from_number(number: u32) -> Option<Self> {
        [Self::Data, Self::Start, Self::Members, Self::Lost].into_iter().find(|what| *what as u32 == number)
    }
}

/// An entry with its content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub term: u64,
    pub what: What,
    pub data: Arc<Vec<u8>>,
}

/// What is known of an entry here.
#[derive(Debug, Clone)]
pub struct Slot {
    pub term: u64,
    pub what: What,
    /// Of its content.
    pub bytes: u32,
    /// In the log, once it is there (segment 0: not yet).
    pub place: Place,
    pub data: Option<Arc<Vec<u8>>>,
}

/// Entries without a gap, after a floor below which the stream itself has everything on disk.
#[derive(Debug, Default)]
pub struct Entries {
    floor: u64,
    floor_term: u64,
    slots: VecDeque<Slot>,
    /// No entry before this one has its content here.
    warm: u64,
    warm_bytes: usize,
    /// Segments of entries that are not wanted any more, one for each.
    released: Vec<u64>,
}

impl Entries {
    /// Nothing yet, after a floor.
    pub fn new(floor: u64, floor_term: u64) -> Self {
        Self { floor, floor_term, warm: floor + 1, ..Self::default() }
    }

    /// The last entry that is no longer here.
    pub fn floor(&self) -> u64 {
        self.floor
    }

    /// The last entry.
    pub fn last(&self) -> u64 {
        self.floor + self.slots.len() as u64
    }

    /// Its term.
    pub fn last_term(&self) -> u64 {
        self.slots.back().map_or(self.floor_term, |slot| slot.term)
    }

    /// The term of an entry from the floor on.
    pub fn term(&self, index: u64) -> Option<u64> {
        match index.checked_sub(self.floor)? {
            0 => Some(self.floor_term),
            _ => self.slot(index).map(|slot| slot.term),
        }
    }

    /// An entry after the floor.
    pub fn slot(&self, index: u64) -> Option<&Slot> {
        let at = index.checked_sub(self.floor + 1)?;
        self.slots.get(usize::try_from(at).ok()?)
    }

    fn slot_mut(&mut self, index: u64) -> Option<&mut Slot> {
        let at = index.checked_sub(self.floor + 1)?;
        self.slots.get_mut(usize::try_from(at).ok()?)
    }

    /// The last entry up to `index` whose term is no later than `term`: where two logs may still agree.
    pub fn agree(&self, index: u64, term: u64) -> u64 {
        let mut at = index.min(self.last());
        while at > self.floor && self.term(at).is_some_and(|here| here > term) {
            at -= 1;
        }
        at
    }

    /// Adds an entry. Gives its index.
    pub fn push(&mut self, entry: Entry) -> u64 {
        self.warm_bytes += entry.data.len();
        self.slots.push_back(Slot {
            term: entry.term,
            what: entry.what,
            bytes: entry.data.len() as u32,
            place: Place::default(),
            data: Some(entry.data),
        });
        self.last()
    }

    /// Adds an entry that the log has.
    pub fn found(&mut self, slot: Slot) {
        self.slots.push_back(slot);
        self.warm = self.last() + 1;
    }

    /// Drops everything from `index` on.
    pub fn truncate(&mut self, index: u64) {
        while self.last() >= index && !self.slots.is_empty() {
            if let Some(slot) = self.slots.pop_back() {
                self.drop_slot(slot);
            }
        }
        self.warm = self.warm.min(self.last() + 1);
    }

    fn drop_slot(&mut self, slot: Slot) {
        self.warm_bytes -= slot.data.map_or(0, |data| data.len());
        if slot.place.segment > 0 {
            self.released.push(slot.place.segment);
        }
    }

    /// The stream has everything up to `index` on disk: forgets it.
    pub fn raise_floor(&mut self, index: u64) {
        while self.floor < index {
            let Some(slot) = self.slots.pop_front() else { return };
            (self.floor, self.floor_term) = (self.floor + 1, slot.term);
            self.drop_slot(slot);
        }
        self.warm = self.warm.max(self.floor + 1);
    }

    /// Forgets everything: the group goes on after `index`.
    pub fn reset(&mut self, index: u64, term: u64) {
        self.truncate(self.floor + 1);
        (self.floor, self.floor_term, self.warm) = (index, term, index + 1);
    }

    /// The entry is in the log now, or at another place of it.
    pub fn placed(&mut self, index: u64, term: u64, place: Place) -> bool {
        let Some(slot) = self.slot_mut(index).filter(|slot| slot.term == term) else { return false };
        let before = std::mem::replace(&mut slot.place, place);
        if before.segment > 0 {
            self.released.push(before.segment);
        }
        true
    }

    /// Lets go of contents up to `index`, the oldest first, until no more than `bytes_max` are here.
    pub fn cool(&mut self, index: u64, bytes_max: usize) {
        while self.warm <= index && self.warm_bytes > bytes_max {
            let data = self.slot_mut(self.warm).and_then(|slot| slot.data.take());
            self.warm_bytes -= data.map_or(0, |data| data.len());
            self.warm += 1;
        }
    }

    /// Bytes of the contents that are here.
    pub fn warm_bytes(&self) -> usize {
        self.warm_bytes
    }

    /// Segments that entries no longer hold.
    pub fn released(&mut self) -> std::vec::Drain<'_, u64> {
        self.released.drain(..)
    }

    /// Indexes of entries that lie in this segment or an older one.
    pub fn within(&self, segment: u64) -> impl Iterator<Item = u64> + '_ {
        let places = self.slots.iter().zip(self.floor + 1..);
        places.filter(move |(slot, _)| (1..=segment).contains(&slot.place.segment)).map(|(_, index)| index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(term: u64) -> Entry {
        Entry { term, what: What::Data, data: Arc::new(vec![0; 10]) }
    }

    #[test]
    fn entries_are_known_from_the_floor_on() {
        let mut entries = Entries::new(5, 2);
        for term in [2, 2, 3, 4] {
            entries.push(entry(term));
        }
        assert_eq!((entries.last(), entries.last_term(), entries.term(5), entries.term(4)), (9, 4, Some(2), None));
        assert_eq!((entries.agree(20, 3), entries.agree(9, 1), entries.agree(7, 9)), (8, 5, 7));
        entries.raise_floor(8);
        assert_eq!((entries.floor(), entries.term(8), entries.term(7), entries.last()), (8, Some(3), None, 9));
        entries.truncate(9);
        assert_eq!((entries.last(), entries.last_term()), (8, 3));
    }

    #[test]
    fn contents_are_counted_through_everything() {
        let mut entries = Entries::new(0, 0);
        (0..10).for_each(|_| {
            entries.push(entry(1));
        });
        entries.cool(8, 50);
        assert_eq!((entries.warm_bytes, entries.slot(5).unwrap().data.is_none()), (50, true));
        entries.cool(8, 0);
        assert_eq!(entries.warm_bytes, 20);
        entries.raise_floor(9);
        entries.truncate(10);
        assert_eq!(entries.warm_bytes, 0);
        entries.push(entry(2));
        entries.cool(10, 0);
        assert_eq!(entries.warm_bytes, 0);
    }

    #[test]
    fn every_place_is_released_once() {
        let mut entries = Entries::new(0, 0);
        (0..4).for_each(|_| {
            entries.push(entry(1));
        });
        for index in 1..=3 {
            assert!(entries.placed(index, 1, Place { segment: index, offset: 0 }));
        }
        assert!(!entries.placed(4, 2, Place { segment: 9, offset: 0 }));
        entries.placed(1, 1, Place { segment: 7, offset: 0 });
        entries.raise_floor(2);
        entries.truncate(3);
        assert_eq!(entries.released().collect::<Vec<_>>(), [1, 7, 2, 3]);
    }
}
