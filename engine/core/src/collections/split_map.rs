//! A hash map whose growth and traversal take many short steps.
//!
//! One table with a million keys needs about 100 ms to grow. A large map is therefore split by hash
//! into parts that do so independently. A key never leaves its part, so a part's number serves as a cursor that stays
//! valid while the map changes.

use std::hash::BuildHasher;

use hashbrown::hash_table::{Entry, HashTable};

use crate::collections::hash::SeededState;

/// A map is split once it has this many keys.
const SPLIT_KEYS: usize = 2048;
const PARTS: usize = 512;
/// A table shrinks when it uses less than its capacity divided by this, unless it has at most `KEPT_CAPACITY`.
const SHRINK_DIVISOR: usize = 8;
const KEPT_CAPACITY: usize = 64;

/// A map keyed by bytes.
#[derive(Debug)]
pub struct SplitMap<K, V> {
    /// Holds all entries while `parts` is empty.
    whole: HashTable<(K, V)>,
    parts: Box<[HashTable<(K, V)>]>,
    len: usize,
    state: SeededState,
}

impl<K, V> Default for SplitMap<K, V> {
    fn default() -> Self {
        Self::with_hasher(SeededState::default())
    }
}

/// A table uses the lowest and the highest bits of a hash itself.
#[inline]
fn part_of(hash: u64) -> usize {
    (hash >> 32) as usize % PARTS
}

impl<K, V> SplitMap<K, V> {
    /// Creates an empty map.
    pub fn with_hasher(state: SeededState) -> Self {
        Self { whole: HashTable::new(), parts: Box::default(), len: 0, state }
    }

    /// Returns all entries as a map of their own, and leaves this one empty.
    pub fn take(&mut self) -> Self {
        std::mem::replace(self, Self::with_hasher(self.state.clone()))
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns true if there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    fn tables(&self) -> &[HashTable<(K, V)>] {
        if self.parts.is_empty() {
            std::slice::from_ref(&self.whole)
        } else {
            &self.parts
        }
    }

    /// Iterates over all entries in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.tables().iter().flatten().map(|(key, value)| (key, value))
    }

    /// Iterates over all values in no particular order.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Returns the entries of one part, or `None` after the last part. A traversal of the parts from 0 on sees each key
    /// that is in the map all the time. It sees a key twice if the map is split meanwhile.
    pub fn part(&self, number: usize) -> Option<impl ExactSizeIterator<Item = (&K, &V)>> {
        Some(self.tables().get(number)?.iter().map(|(key, value)| (key, value)))
    }
}

impl<K: AsRef<[u8]>, V> SplitMap<K, V> {
    /// Returns the value of a key.
    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<&V> {
        let hash = self.state.hash_one(key);
        let table = self.parts.get(part_of(hash)).unwrap_or(&self.whole);
        table.find(hash, |(known, _)| known.as_ref() == key).map(|(_, value)| value)
    }

    /// Returns the value of a key for modification.
    pub fn get_mut(&mut self, key: &[u8]) -> Option<&mut V> {
        let hash = self.state.hash_one(key);
        let table = self.parts.get_mut(part_of(hash)).unwrap_or(&mut self.whole);
        table.find_mut(hash, |(known, _)| known.as_ref() == key).map(|(_, value)| value)
    }

    /// Returns whether the map has a key.
    pub fn contains_key(&self, key: &[u8]) -> bool {
        self.get(key).is_some()
    }

    /// Sets the value of a key, and returns its former one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let state = &self.state;
        let hash_of = |(key, _): &(K, V)| state.hash_one(key.as_ref());
        if self.whole.len() >= SPLIT_KEYS {
            self.parts = std::iter::repeat_with(HashTable::new).take(PARTS).collect();
            for entry in std::mem::take(&mut self.whole) {
                let hash = hash_of(&entry);
                self.parts.get_mut(part_of(hash)).unwrap_or(&mut self.whole).insert_unique(hash, entry, hash_of);
            }
        }
        let hash = state.hash_one(key.as_ref());
        let table = self.parts.get_mut(part_of(hash)).unwrap_or(&mut self.whole);
        match table.entry(hash, |(known, _)| known.as_ref() == key.as_ref(), hash_of) {
            Entry::Occupied(mut entry) => Some(std::mem::replace(&mut entry.get_mut().1, value)),
            Entry::Vacant(entry) => {
                entry.insert((key, value));
                self.len += 1;
                None
            }
        }
    }

    /// Removes a key and returns its value.
    pub fn remove(&mut self, key: &[u8]) -> Option<V> {
        let (state, hash) = (&self.state, self.state.hash_one(key));
        let table = self.parts.get_mut(part_of(hash)).unwrap_or(&mut self.whole);
        let ((_, value), _) = table.find_entry(hash, |(known, _)| known.as_ref() == key).ok()?.remove();
        self.len -= 1;
        if table.capacity() > KEPT_CAPACITY.max(table.len() * SHRINK_DIVISOR) {
            table.shrink_to(table.len() * 2, |(key, _)| state.hash_one(key.as_ref()));
        }
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::collections::hash::{seeded_state, Rng};

    type Map = SplitMap<Box<[u8]>, u32>;

    fn key(number: u32) -> Box<[u8]> {
        number.to_string().into_bytes().into()
    }

    fn filled(count: u32) -> Map {
        let mut map = Map::with_hasher(seeded_state(1));
        (0..count).for_each(|number| assert_eq!(map.insert(key(number), number), None));
        map
    }

    #[test]
    fn agrees_with_a_plain_map_across_its_split() {
        let (mut map, mut model, mut rng) = (filled(0), BTreeMap::new(), Rng::new(7));
        for step in 0..30_000 {
            let key = key(rng.below(6000));
            match rng.below(3) {
                0 => assert_eq!(map.remove(&key), model.remove(&key)),
                _ => assert_eq!(map.insert(key.clone(), step), model.insert(key.clone(), step)),
            }
            assert_eq!((map.get(&key), map.len()), (model.get(&key), model.len()));
        }
        assert!(map.part(1).is_some());
        assert_eq!(map.iter().collect::<BTreeMap<_, _>>(), model.iter().collect());
    }

    #[test]
    fn traversal_sees_every_lasting_key_while_others_come_and_go() {
        for lasting in [10, SPLIT_KEYS as u32, 10_000] {
            let (mut map, mut seen, mut number) = (filled(lasting), BTreeSet::new(), 0);
            while let Some(part) = map.part(number as usize).map(|part| part.map(|(_, &n)| n).collect::<Vec<_>>()) {
                seen.extend(part);
                (0..20).for_each(|more| _ = map.insert(key(100_000 + number * 20 + more), u32::MAX));
                map.remove(&key(100_000 + number * 10));
                number += 1;
            }
            assert!((0..lasting).all(|each| seen.contains(&each)), "{lasting}");
        }
    }

    #[test]
    fn removals_free_the_tables() {
        let mut map = filled(200_000);
        (0..200_000).for_each(|number| assert_eq!(map.remove(&key(number)), Some(number)));
        assert!(map.parts.iter().all(|part| part.capacity() <= 2 * KEPT_CAPACITY));
    }
}
