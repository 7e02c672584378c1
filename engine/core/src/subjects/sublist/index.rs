//! Subscriptions indexed by subject: a hash map for literals and a token trie for wildcards.
//!
//! Values are subscription IDs. Callers store each entry's `Position`, so removal needs no search. Removal swaps in the
//! list's last entry and returns it so that the caller can update its position.

use super::trie::WildcardTrie;
use crate::collections::hash::seeded_state;
use crate::collections::paged_slab::PagedSlab;
use crate::collections::split_map::SplitMap;
use crate::invariants::{require, Checked};
use crate::subjects::subject;

/// The location of a subscription in a `Sublist`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    list: u32,
    index: u32,
}

/// Subscriptions by subject.
#[derive(Debug)]
pub struct Sublist {
    literals: SplitMap<Box<[u8]>, u32>,
    /// Has the `length_bit` of each literal, and of those that were removed since there last was none.
    literal_lengths: u64,
    /// The subscriptions of each subject.
    lists: PagedSlab<Vec<u32>>,
    wildcards: WildcardTrie,
    count: usize,
    inserts: u64,
}

#[inline]
fn length_bit(subject: &[u8]) -> u64 {
    1 << (subject.len() % u64::BITS as usize)
}

impl Sublist {
    /// Creates an empty sublist.
    pub fn new(seed: u64) -> Self {
        let hash = seeded_state(seed);
        let literals = SplitMap::with_hasher(hash.clone());
        Self {
            literals,
            literal_lengths: 0,
            lists: PagedSlab::default(),
            wildcards: WildcardTrie::new(hash),
            count: 0,
            inserts: 0,
        }
    }

    /// Returns the number of subscriptions.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns the total number of insertions.
    pub fn inserts(&self) -> u64 {
        self.inserts
    }

    /// Returns true if there are no subscriptions.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Adds `sub` under a valid subject.
    pub fn insert(&mut self, subject: &[u8], sub: u32) -> Position {
        self.count += 1;
        self.inserts += 1;
        let list = if subject::has_wildcard(subject) {
            self.wildcards.get_or_insert_with(subject, || self.lists.insert(Vec::new()))
        } else {
            match self.literals.get(subject) {
                Some(&list) => list,
                None => {
                    let list = self.lists.insert(Vec::new());
                    self.literals.insert(subject.into(), list);
                    self.literal_lengths |= length_bit(subject);
                    list
                }
            }
        };
        let at = match self.lists.get_mut(list) {
            Some(entry) => {
                entry.push(sub);
                entry.len() - 1
            }
            None => 0,
        };
        Position { list, index: at as u32 }
    }

    /// Replaces the subscription at `position`.
    pub fn set(&mut self, position: Position, sub: u32) {
        if let Some(entry) = self.lists.get_mut(position.list).and_then(|list| list.get_mut(position.index as usize)) {
            *entry = sub;
        }
    }

    /// Removes the entry at `position`. Returns the subscription that was moved into that position, if any.
    pub fn remove(&mut self, subject: &[u8], position: Position) -> Option<u32> {
        let list = self.lists.get_mut(position.list)?;
        if position.index as usize >= list.len() {
            return None;
        }
        list.swap_remove(position.index as usize);
        self.count -= 1;
        let moved = list.get(position.index as usize).copied();
        if list.is_empty() {
            self.lists.remove(position.list);
            if subject::has_wildcard(subject) {
                self.wildcards.remove(subject);
            } else {
                self.literals.remove(subject);
                if self.literals.is_empty() {
                    self.literal_lengths = 0;
                }
            }
        }
        moved
    }

    /// Calls `visit` with each subscription list that matches `subject`. Wildcards in `subject` are treated as
    /// literals.
    pub fn for_each_match(&self, subject: &[u8], mut visit: impl FnMut(&[u32])) {
        if let Some(&list) = self.literals.get(subject) {
            self.visit_list(list, &mut visit);
        }
        self.wildcards.for_each_match(subject, &mut |list| self.visit_list(list, &mut visit));
    }

    /// Returns whether a subscription without wildcards has this subject.
    #[inline]
    pub(crate) fn has_literal(&self, subject: &[u8]) -> bool {
        self.literal_lengths & length_bit(subject) != 0 && self.literals.contains_key(subject)
    }

    /// See `WildcardTrie::measure_compared`.
    pub(crate) fn measure_compared(&self, subject: &[u8]) -> usize {
        self.wildcards.measure_compared(subject)
    }

    /// Returns whether `sub` is at `position`, and a lookup of its own subject finds it.
    pub(crate) fn holds(&self, subject: &[u8], position: Position, sub: u32) -> bool {
        let mut is_found = false;
        self.for_each_match(subject, |subs| is_found |= subs.get(position.index as usize) == Some(&sub));
        is_found && self.lists.get(position.list).and_then(|list| list.get(position.index as usize)) == Some(&sub)
    }

    /// Checks the count, and that removals have left nothing behind.
    pub fn check_invariants(&self) -> Checked {
        let lengths = || self.lists.iter().map(|(_, list)| list.len());
        require(lengths().sum::<usize>() == self.count, "a sublist counts its subscriptions")?;
        require(lengths().all(|length| length > 0), "a subject leaves the sublist with its last subscription")?;
        let subjects = self.literals.len() + self.wildcards.check_invariants()?;
        require(subjects == self.lists.len(), "each list of subscriptions has exactly one subject")
    }

    fn visit_list(&self, list: u32, visit: &mut impl FnMut(&[u32])) {
        if let Some(list) = self.lists.get(list) {
            visit(list);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn collect_matches(interest: &Sublist, subject: &str) -> Vec<u32> {
        let mut all = Vec::new();
        interest.for_each_match(subject.as_bytes(), |subs| all.extend_from_slice(subs));
        all.sort_unstable();
        all
    }

    #[test]
    fn matches_literals_and_wildcards() {
        let mut interest = Sublist::new(1);
        for (sub, subject) in ["a.b", "a.*", "a.>", ">", "*.b", "a", "foo.*", "*"].iter().enumerate() {
            interest.insert(subject.as_bytes(), sub as u32);
        }
        assert_eq!(collect_matches(&interest, "a.b"), [0, 1, 2, 3, 4]);
        assert_eq!(collect_matches(&interest, "a"), [3, 5, 7]);
        assert_eq!(collect_matches(&interest, "foo.*"), [3, 6]);
        assert_eq!(collect_matches(&interest, "a.b.c"), [2, 3]);
    }

    proptest! {
        #[test]
        fn agrees_with_naive_matcher(
            patterns in prop::collection::vec("[ab*](\\.[ab*]){0,3}(\\.>)?", 1..30),
            removed in prop::collection::vec(any::<prop::sample::Index>(), 0..10),
            subject in "[abc*](\\.[abc]){0,4}",
        ) {
            let mut interest = Sublist::new(7);
            let mut positions: Vec<Option<Position>> = Vec::new();
            for (sub, pattern) in patterns.iter().enumerate() {
                positions.push(Some(interest.insert(pattern.as_bytes(), sub as u32)));
            }
            for index in removed {
                let sub = index.index(patterns.len());
                if let Some(place) = positions[sub].take() {
                    if let Some(moved) = interest.remove(patterns[sub].as_bytes(), place) {
                        positions[moved as usize] = Some(place);
                    }
                }
            }
            let naive: Vec<u32> = patterns.iter().enumerate()
                .filter(|(sub, pattern)| positions[*sub].is_some() && subject::matches(pattern.as_bytes(), subject.as_bytes()))
                .map(|(sub, _)| sub as u32).collect();
            prop_assert_eq!(collect_matches(&interest, &subject), naive);
            for (sub, place) in positions.clone().into_iter().enumerate() {
                // Removing every subscription must free all nodes and lists.
                if place.is_some() {
                    let place = positions[sub].take().unwrap();
                    if let Some(moved) = interest.remove(patterns[sub].as_bytes(), place) {
                        positions[moved as usize] = Some(place);
                    }
                }
            }
            prop_assert!(interest.is_empty());
            prop_assert_eq!(interest.wildcards.nodes(), 1);
            prop_assert_eq!(interest.lists.len(), 0);
        }
    }
}
