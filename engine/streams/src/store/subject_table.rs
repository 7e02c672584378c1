//! The hash index from the names of subjects to their IDs.
//!
//! A large index has many tables, so that growing one takes little time.

use hashbrown::HashTable;
use natsfleet_core::collections::hash::table_hash;

use super::subject_names::SubjectId;

/// With more subjects than this, the index has `TABLES` tables instead of one.
const SINGLE_TABLE_SUBJECTS: usize = if cfg!(test) { 64 } else { 1 << 15 };
const TABLES: usize = if cfg!(test) { 4 } else { 256 };
/// A table shrinks when its IDs and this many more fill less than an eighth of it.
const SPARE_SLOTS: usize = 128;

/// An ID with the hash of its name, so that resizing and probing need not read the names.
#[derive(Debug, Clone, Copy)]
struct Slot {
    hash: u32,
    id: SubjectId,
}

#[derive(Debug)]
pub(super) struct SubjectTable {
    /// One table, or `TABLES` that divide the hashes by their highest bits.
    tables: Vec<HashTable<Slot>>,
    len: usize,
}

impl SubjectTable {
    pub(super) fn with_capacity(subjects: usize) -> Self {
        let count = if subjects > SINGLE_TABLE_SUBJECTS { TABLES } else { 1 };
        Self { tables: (0..count).map(|_| HashTable::with_capacity(subjects / count)).collect(), len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    fn table_of(&self, hash: u32) -> usize {
        ((u64::from(hash) * self.tables.len() as u64) >> u32::BITS) as usize
    }

    /// Returns the ID with this hash that `is_wanted`.
    #[inline]
    pub(super) fn find(&self, hash: u32, is_wanted: impl Fn(SubjectId) -> bool) -> Option<SubjectId> {
        let found =
            self.tables[self.table_of(hash)].find(table_hash(hash), |slot| slot.hash == hash && is_wanted(slot.id));
        found.map(|slot| slot.id)
    }

    /// Adds an ID that is not yet present.
    pub(super) fn insert(&mut self, hash: u32, id: SubjectId) {
        if self.tables.len() == 1 && self.len == SINGLE_TABLE_SUBJECTS {
            let single = std::mem::replace(self, Self::with_capacity(self.len + 1));
            single.tables.into_iter().flatten().for_each(|slot| self.insert(slot.hash, slot.id));
        }
        let at = self.table_of(hash);
        self.tables[at].insert_unique(table_hash(hash), Slot { hash, id }, |slot| table_hash(slot.hash));
        self.len += 1;
    }

    /// Removes an ID, and returns whether it was present.
    pub(super) fn remove(&mut self, hash: u32, id: SubjectId) -> bool {
        let at = self.table_of(hash);
        let is_found =
            self.tables[at].find_entry(table_hash(hash), |slot| slot.id == id).map(|found| found.remove()).is_ok();
        self.len -= usize::from(is_found);
        let table = &mut self.tables[at];
        // Its capacity does not count the slots that removals have blocked.
        if (table.len() + SPARE_SLOTS) * size_of::<Slot>() * 8 < table.allocation_size() {
            table.shrink_to(table.len() * 2, |slot| table_hash(slot.hash));
        }
        is_found
    }

    /// Estimates the memory from one table, because all are about equally full.
    pub(super) fn footprint_bytes(&self) -> usize {
        self.tables[0].allocation_size() * self.tables.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_index_finds_every_id_in_tables_that_each_hold_a_share() {
        let (mut table, ids) = (SubjectTable::with_capacity(0), 0..1000);
        let hash = |id: SubjectId| (id / 2).wrapping_mul(0x9e37_79b9);
        ids.clone().for_each(|id| table.insert(hash(id), id));
        assert!(table.tables.iter().all(|one| one.len() < 2 * ids.len() / TABLES));
        assert!(ids.clone().step_by(2).all(|id| table.remove(hash(id), id)));
        assert!(!table.remove(hash(0), 0));
        assert_eq!(table.len(), 500);
        for id in ids {
            assert_eq!(table.find(hash(id), |other| other == id), (id % 2 == 1).then_some(id));
        }
    }
}
