//! Subject interning: each subject with messages is stored once and has an ID.
//!
//! IDs of subjects without messages are recycled in batches. [`Subjects::epoch`] then changes, which invalidates caches
//! keyed by ID.

use hashbrown::HashTable;
use natsfleet_core::collections::hash::{seeded_state, SeededState};
use std::hash::BuildHasher;

/// ID of an interned subject.
pub type SubjectId = u32;

/// Marks the slot of a removed message.
pub(super) const NONE: SubjectId = u32::MAX;

/// A subject and its messages.
#[derive(Debug, Default)]
pub struct Subject {
    pub(super) name: Box<[u8]>,
    /// Sequence of its oldest message.
    pub first: u64,
    /// Sequence of its newest message.
    pub last: u64,
    /// Message count.
    pub count: u64,
}

impl Subject {
    /// Returns the subject string.
    pub fn name(&self) -> &[u8] {
        &self.name
    }
}

/// All subjects of a stream.
#[derive(Debug)]
pub(super) struct Subjects {
    /// IDs with 32 bits of their name's hash, so that resizing and probing need not read the names.
    ids: HashTable<(u32, SubjectId)>,
    list: Vec<Subject>,
    /// Reusable IDs, refilled from `released` in batches.
    free: Vec<SubjectId>,
    released: Vec<SubjectId>,
    hash: SeededState,
    /// What the names in `list` take on the heap.
    name_bytes: usize,
    /// Incremented when IDs are recycled.
    pub(super) epoch: u64,
}

const RECYCLE_MIN: usize = 1024;

/// Returns the size of a name's allocation, with the system allocator's header and rounding.
fn allocated_bytes(name: &[u8]) -> usize {
    (name.len() + 8).next_multiple_of(16).max(32)
}

impl Subjects {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            ids: HashTable::new(),
            list: Vec::new(),
            free: Vec::new(),
            released: Vec::new(),
            hash: seeded_state(seed),
            name_bytes: 0,
            epoch: 0,
        }
    }

    /// Restores the table from a checkpoint's names, in ID order. An empty name marks a free ID.
    pub(super) fn restore(seed: u64, names: Vec<Box<[u8]>>) -> Self {
        let mut subjects = Self::new(seed);
        subjects.ids.reserve(names.len(), |&(short_hash, _)| table_hash(short_hash));
        subjects.list = names.into_iter().map(|name| Subject { name, ..Subject::default() }).collect();
        for (id, subject) in subjects.list.iter().enumerate() {
            subjects.name_bytes += allocated_bytes(&subject.name);
            if subject.name.is_empty() {
                subjects.free.push(id as SubjectId);
                continue;
            }
            let short_hash = subjects.hash.hash_one(&*subject.name) as u32;
            subjects.ids.insert_unique(table_hash(short_hash), (short_hash, id as SubjectId), |&(short_hash, _)| {
                table_hash(short_hash)
            });
        }
        subjects
    }

    #[inline]
    pub(super) fn find(&self, name: &[u8]) -> Option<SubjectId> {
        self.find_hashed(self.hash.hash_one(name) as u32, name)
    }

    #[inline]
    fn find_hashed(&self, short_hash: u32, name: &[u8]) -> Option<SubjectId> {
        let is_named = |id: SubjectId| self.list.get(id as usize).is_some_and(|subject| *subject.name == *name);
        let found = self.ids.find(table_hash(short_hash), |&(other, id)| other == short_hash && is_named(id));
        found.map(|&(_, id)| id)
    }

    /// Returns a subject's ID, assigning one if needed.
    #[inline]
    pub(super) fn intern(&mut self, name: &[u8]) -> SubjectId {
        let short_hash = self.hash.hash_one(name) as u32;
        match self.find_hashed(short_hash, name) {
            Some(id) => id,
            None => self.add(short_hash, name),
        }
    }

    fn add(&mut self, short_hash: u32, name: &[u8]) -> SubjectId {
        if self.free.is_empty() && self.released.len() >= RECYCLE_MIN.max(self.list.len() / 4) {
            std::mem::swap(&mut self.free, &mut self.released);
            self.epoch += 1;
        }
        let subject = Subject { name: name.into(), ..Subject::default() };
        self.name_bytes += allocated_bytes(name);
        let id = match self.free.pop() {
            Some(id) => {
                if let Some(slot) = self.list.get_mut(id as usize) {
                    self.name_bytes -= allocated_bytes(&std::mem::replace(slot, subject).name);
                }
                id
            }
            None => {
                self.list.push(subject);
                (self.list.len() - 1) as SubjectId
            }
        };
        self.ids.insert_unique(table_hash(short_hash), (short_hash, id), |&(short_hash, _)| table_hash(short_hash));
        id
    }

    #[inline]
    pub(super) fn get(&self, id: SubjectId) -> Option<&Subject> {
        self.list.get(id as usize)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, id: SubjectId) -> Option<&mut Subject> {
        self.list.get_mut(id as usize)
    }

    /// Replaces what is known about a subject's messages, and releases it if it has none.
    pub(super) fn set_totals(&mut self, id: SubjectId, first: u64, last: u64, count: u64) {
        if let Some(subject) = self.get_mut(id) {
            (subject.first, subject.last, subject.count) = (first, last, count);
        }
        if count == 0 {
            self.release(id);
        }
    }

    /// Removes a subject that has no messages left. Its ID still resolves until it is reused.
    pub(super) fn release(&mut self, id: SubjectId) {
        let Some(subject) = self.list.get(id as usize) else { return };
        let short_hash = self.hash.hash_one(&*subject.name) as u32;
        if let Ok(found) = self.ids.find_entry(table_hash(short_hash), |&(_, other)| other == id) {
            found.remove();
            self.released.push(id);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    /// Iterates over the subjects with messages, in arbitrary order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (SubjectId, &Subject)> {
        let all = self.list.iter().enumerate().map(|(id, subject)| (id as SubjectId, subject));
        all.filter(|(_, subject)| subject.count > 0)
    }

    /// Returns all subjects indexed by ID. Unused ones have a count of 0.
    pub(super) fn as_slice(&self) -> &[Subject] {
        &self.list
    }

    /// Returns the memory that the table takes.
    pub(super) fn footprint_bytes(&self) -> usize {
        let spare_ids = self.free.capacity() + self.released.capacity();
        self.name_bytes
            + self.list.capacity() * size_of::<Subject>()
            + spare_ids * size_of::<SubjectId>()
            + self.ids.allocation_size()
    }

    /// Removes all subjects and frees their memory.
    pub(super) fn clear(&mut self) {
        (self.ids, self.list, self.free, self.released, self.name_bytes) = Default::default();
        self.epoch += 1;
    }
}

/// Spreads a 32-bit hash over 64 bits.
#[inline]
fn table_hash(short_hash: u32) -> u64 {
    u64::from(short_hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_reused_after_epoch_change() {
        let mut subjects = Subjects::new(1);
        let names: Vec<String> = (0..RECYCLE_MIN).map(|n| format!("s.{n}")).collect();
        let ids: Vec<SubjectId> = names.iter().map(|name| subjects.intern(name.as_bytes())).collect();
        assert_eq!(subjects.intern(b"s.7"), ids[7]);
        for &id in &ids {
            subjects.release(id);
        }
        assert_eq!((subjects.len(), subjects.epoch, subjects.find(b"s.7")), (0, 0, None));
        let id = subjects.intern(b"new");
        assert!(ids.contains(&id) && subjects.epoch == 1);
        assert_eq!(subjects.find(b"new"), Some(id));
    }
}
