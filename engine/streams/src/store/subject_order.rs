//! The subjects of a stream in the byte order of their names, so that a filter costs what its literal tokens select.
//!
//! This is a B-tree of two levels whose leaves hold only IDs. A map of the standard library or a radix tree would need
//! its own copy of each name, or a pointer to it, which takes several times the four bytes of an ID.

use std::borrow::BorrowMut;
use std::ops::RangeInclusive;

use natsfleet_core::subjects::subject;

use super::signature::Pattern;
use super::subject_names::{SubjectId, SubjectNames};
use super::work::{Step, Work, SEEK_WORK, SIGNATURES_PER_UNIT};

const LEAF_IDS_MAX: usize = if cfg!(test) { 4 } else { 256 };
/// A search costs as much as testing many signatures, so it follows only after this many mismatches in a row. A name
/// that is read counts as several. The number grows while searches advance by less than a leaf.
const MISMATCHES_BEFORE_SEEK: RangeInclusive<usize> = if cfg!(test) { 4..=16 } else { 32..=512 };

#[derive(Debug)]
struct Leaf {
    /// No name in this leaf is lower, and all in the earlier ones are. That of the first leaf is ignored.
    start: Box<[u8]>,
    /// Never empty.
    ids: Vec<SubjectId>,
}

#[derive(Debug, Clone, Copy)]
struct Position {
    leaf: usize,
    at: usize,
}

/// How far an iteration over the matching subjects has come. It is valid until a subject is added or removed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Walk {
    next: Option<Position>,
    pub(super) is_done: bool,
}

#[derive(Debug, Default)]
pub(super) struct SubjectOrder {
    leaves: Vec<Leaf>,
}

impl SubjectOrder {
    /// Orders IDs with distinct names.
    pub(super) fn new(ids: impl Iterator<Item = SubjectId>, names: &SubjectNames) -> Self {
        let mut keyed: Vec<Keyed> = ids.map(|id| Keyed { key: 0, id }).collect();
        sort_by_name(&mut keyed, names);
        let leaf = |part: &[Keyed]| Leaf {
            start: names.name(part[0].id).into(),
            ids: part.iter().map(|keyed| keyed.id).collect(),
        };
        Self { leaves: keyed.chunks(LEAF_IDS_MAX / 2).map(leaf).collect() }
    }

    /// Returns where `name` is or belongs. That may be the end of a leaf.
    fn position_of(&self, name: &[u8], names: &SubjectNames) -> Position {
        let leaf = self.leaves.get(1..).map_or(0, |later| later.partition_point(|leaf| *leaf.start <= *name));
        let at = self.leaves.get(leaf).map_or(0, |leaf| leaf.ids.partition_point(|&id| names.name(id) < name));
        Position { leaf, at }
    }

    pub(super) fn insert(&mut self, id: SubjectId, names: &SubjectNames) {
        let Position { leaf, at } = self.position_of(names.name(id), names);
        let Some(Leaf { ids, .. }) = self.leaves.get_mut(leaf) else {
            self.leaves = vec![Leaf { start: Box::default(), ids: vec![id] }];
            return;
        };
        ids.insert(at, id);
        if ids.len() == LEAF_IDS_MAX {
            let later = ids.split_off(LEAF_IDS_MAX / 2);
            ids.shrink_to_fit();
            self.leaves.insert(leaf + 1, Leaf { start: names.name(later[0]).into(), ids: later });
        }
    }

    pub(super) fn remove(&mut self, id: SubjectId, names: &SubjectNames) {
        let name = names.name(id);
        let leaf = self.leaves.get(1..).map_or(0, |later| later.partition_point(|leaf| *leaf.start <= *name));
        let Some(Leaf { ids, .. }) = self.leaves.get_mut(leaf) else { return };
        // Comparing all IDs of a leaf is faster than reading a few of their names.
        let Some(at) = ids.iter().position(|&other| other == id) else { return };
        ids.remove(at);
        if ids.is_empty() {
            self.leaves.remove(leaf);
        } else if ids.len() * 4 < ids.capacity() {
            ids.shrink_to_fit();
        }
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = SubjectId> + '_ {
        self.leaves.iter().flat_map(|leaf| leaf.ids.iter().copied())
    }

    /// Returns a walk that begins after the first `count` subjects.
    pub(super) fn walk_after(&self, mut count: usize) -> Walk {
        let mut leaf = 0;
        while let Some(rest) = self.leaves.get(leaf).and_then(|leaf| count.checked_sub(leaf.ids.len())) {
            (leaf, count) = (leaf + 1, rest);
        }
        Walk { next: Some(Position { leaf, at: count }), is_done: false }
    }

    /// Continues a walk over the subjects that match one filter subject. It ends early if the step does.
    pub(super) fn matching<'a>(
        &'a self,
        filter: &'a [u8],
        names: &'a SubjectNames,
        mut walk: impl BorrowMut<Walk> + 'a,
        (work, step): (&'a Work, Step),
    ) -> impl Iterator<Item = SubjectId> + 'a {
        let prefix = literal_prefix(filter);
        let matches_rest = &filter[prefix.len()..] == b">";
        let (pattern, mut mismatches, mut target) = (Pattern::of(filter), 0, Vec::new());
        let mut mismatches_max = *MISMATCHES_BEFORE_SEEK.start();
        std::iter::from_fn(move || {
            let Walk { next, is_done } = walk.borrow_mut();
            let position = next.get_or_insert_with(|| {
                work.add(SEEK_WORK);
                self.position_of(prefix, names)
            });
            while work.left_in(step) > 0 && !*is_done {
                let leaf = self.leaves.get(position.leaf);
                let Some(&id) = leaf.and_then(|leaf| leaf.ids.get(position.at)) else {
                    (*position, *is_done) = (Position { leaf: position.leaf + 1, at: 0 }, leaf.is_none());
                    continue;
                };
                work.add(1);
                let name = names.name(id);
                let Some(rest) = name.strip_prefix(prefix) else {
                    *is_done = true;
                    break;
                };
                position.at += 1;
                if matches_rest || subject::matches(&filter[prefix.len()..], rest) {
                    mismatches = 0;
                    return Some(id);
                }
                mismatches += SIGNATURES_PER_UNIT;
                if mismatches >= mismatches_max && next_candidate(filter, name, &mut target) {
                    work.add(SEEK_WORK);
                    let found = self.position_of(&target, names);
                    mismatches_max = match found.leaf > position.leaf + 1 {
                        true => *MISMATCHES_BEFORE_SEEK.start(),
                        false => (mismatches_max * 2).min(*MISMATCHES_BEFORE_SEEK.end()),
                    };
                    (*position, mismatches) = (found, 0);
                } else if let Some((_, between)) = leaf.and_then(|leaf| leaf.ids[position.at..].split_last()) {
                    // The last name of a leaf is always read, which shows whether the prefix has ended.
                    let skipped =
                        between.iter().take(mismatches_max).take_while(|&&id| !names.may_match(id, pattern)).count();
                    work.add((skipped / SIGNATURES_PER_UNIT) as u64);
                    (position.at, mismatches) = (position.at + skipped, mismatches + skipped);
                }
            }
            None
        })
    }

    /// Estimates the memory for this many IDs.
    pub(super) fn footprint_bytes(&self, ids: usize) -> usize {
        ids * size_of::<SubjectId>() * 3 / 2 + self.leaves.capacity() * 2 * size_of::<Leaf>()
    }
}

/// Returns the tokens before the first wildcard of a filter subject, each with its dot.
pub(super) fn literal_prefix(filter: &[u8]) -> &[u8] {
    let literals = subject::tokens(filter).take_while(|token| !matches!(*token, b"*" | b">"));
    &filter[..literals.map(|token| token.len() + 1).sum::<usize>().min(filter.len())]
}

/// Sets `target` to a name after the mismatching `name`, so that none between the two can match. Returns false if the
/// very next name may match.
fn next_candidate(filter: &[u8], name: &[u8], target: &mut Vec<u8>) -> bool {
    let (mut wanted, mut start) = (subject::tokens(filter).peekable(), 0);
    for token in subject::tokens(name) {
        let want = wanted.next();
        if want == Some(b"*") || want == Some(token) {
            start += token.len() + 1;
            continue;
        }
        target.clear();
        target.extend_from_slice(&name[..start]);
        if let Some(literal) = want {
            target.extend_from_slice(literal);
            target.extend(wanted.peek().map(|_| b'.'));
            if name < target.as_slice() {
                return true;
            }
            target.truncate(start);
        }
        // No further name that starts with the tokens before this one matches.
        return target.last_mut().map(|dot| *dot += 1).is_some();
    }
    false
}

/// An ID with eight bytes of its name.
#[derive(Clone, Copy)]
struct Keyed {
    key: u64,
    id: SubjectId,
}

/// Sorts by eight bytes at a time, which reads each name a few times and not once per comparison.
fn sort_by_name(all: &mut [Keyed], names: &SubjectNames) {
    let mut parts = vec![(0..all.len(), 0)];
    while let Some((range, depth)) = parts.pop() {
        let part = &mut all[range.clone()];
        let rest = |id| names.name(id).get(depth..).unwrap_or_default();
        if part.len() < 8 || part.iter().all(|keyed| rest(keyed.id).is_empty()) {
            part.sort_unstable_by(|one, other| names.name(one.id).cmp(names.name(other.id)));
            continue;
        }
        for keyed in part.iter_mut() {
            let mut key = [0; 8];
            key.iter_mut().zip(rest(keyed.id)).for_each(|(to, from)| *to = *from);
            keyed.key = u64::from_be_bytes(key);
        }
        part.sort_unstable_by_key(|keyed| keyed.key);
        let mut start = range.start;
        for same in part.chunk_by(|one, other| one.key == other.key) {
            parts.extend((same.len() > 1).then_some((start..start + same.len(), depth + 8)));
            start += same.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn finds_what_a_test_of_every_name_finds(
            changes in prop::collection::vec(r"(a|a-|a/|a\x00|abcdefgh|b|\*|)(\.(a|a-|a/|abcdefghi|b|\*|>|)){0,3}", 0..300),
            filters in prop::collection::vec(r"((a|a-|abcdefgh|\*)\.){0,2}\*(\.(a|a-|b|\*)){0,2}(\.>)?|((a|b)\.){0,2}>", 8),
        ) {
            let (mut names, mut order, mut model) = (SubjectNames::default(), SubjectOrder::default(), BTreeMap::new());
            for name in changes {
                if let Some(id) = model.remove(&name) {
                    order.remove(id, &names);
                } else {
                    let id = names.push(name.as_bytes());
                    order.insert(id, &names);
                    model.insert(name, id);
                }
            }
            let mut by_id: Vec<SubjectId> = model.values().copied().collect();
            by_id.sort_unstable();
            for order in [order, SubjectOrder::new(by_id.into_iter(), &names)] {
                prop_assert!(order.iter().eq(model.values().copied()));
                for filter in filters.iter().map(String::as_bytes) {
                    let expected = model.iter().filter(|(name, _)| subject::matches(filter, name.as_bytes()));
                    let found: Vec<_> = order.matching(filter, &names, Walk::default(), (&Work::default(), Step::UNLIMITED)).collect();
                    prop_assert_eq!(found, expected.map(|(_, id)| *id).collect::<Vec<_>>());
                }
            }
        }
    }
}
