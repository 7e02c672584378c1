//! Subject interning: each subject with messages is stored once and has an ID.
//!
//! A hash table finds a subject by name, and an [ordered index](super::subject_order) finds those that match a wildcard.
//! IDs of subjects without messages are recycled in batches. [`Subjects::epoch`] then changes, which invalidates caches
//! keyed by ID.

use natsfleet_core::collections::hash::{seeded_state, SeededState};
use natsfleet_core::subjects::subject;
use std::borrow::BorrowMut;
use std::hash::BuildHasher;

use super::signature::{Pattern, TokenCounts};
use super::subject_names::{Entry, SubjectId, SubjectNames};
use super::subject_order::{literal_prefix, SubjectOrder, Walk};
use super::subject_table::SubjectTable;
use super::work::{Step, Work};
use crate::encoding::binary::Reader;
use crate::encoding::pieces::Pieces;

/// A subject and its messages.
#[derive(Debug, Clone, Copy)]
pub struct Subject<'a> {
    name: &'a [u8],
    /// Its ID.
    pub id: SubjectId,
    /// It has no message before this sequence. [`super::Store::first_of`] finds the oldest one.
    pub from: u64,
    /// Sequence of its newest message.
    pub last: u64,
    /// Message count.
    pub count: u64,
}

impl<'a> Subject<'a> {
    /// Returns the subject string.
    pub fn name(&self) -> &'a [u8] {
        self.name
    }
}

/// All subjects of a stream.
#[derive(Debug)]
pub(super) struct Subjects {
    ids: SubjectTable,
    order: SubjectOrder,
    names: SubjectNames,
    token_counts: TokenCounts,
    /// Reusable IDs, refilled from `released` in batches.
    free: Vec<SubjectId>,
    released: Vec<SubjectId>,
    hash: SeededState,
    /// The subject of the last message, while it is in use. A run of publishes often has one subject.
    last_interned: Option<SubjectId>,
    /// Incremented when IDs are recycled.
    pub(super) epoch: u64,
}

const RECYCLE_MIN: usize = 1024;

impl Subjects {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            ids: SubjectTable::with_capacity(0),
            order: SubjectOrder::default(),
            names: SubjectNames::default(),
            token_counts: TokenCounts::default(),
            free: Vec::new(),
            released: Vec::new(),
            hash: seeded_state(seed),
            last_interned: None,
            epoch: 0,
        }
    }

    /// Writes the names for a checkpoint.
    pub(super) fn save(&mut self, out: &mut Pieces) {
        self.names.save(out);
    }

    /// Returns about the bytes that `save` writes.
    pub(super) fn saved_bytes(&self) -> usize {
        self.names.saved_bytes()
    }

    /// Restores the table from a checkpoint's names. The totals are not among them.
    pub(super) fn restore(seed: u64, rest: &mut Reader<'_>) -> Option<Self> {
        let mut subjects = Self { names: SubjectNames::restore(rest)?, ..Self::new(seed) };
        let Self { ids, names, token_counts, free, hash, .. } = &mut subjects;
        *ids = SubjectTable::with_capacity(names.len());
        let all = 0..names.len() as SubjectId;
        for id in all.clone() {
            if names.name(id).is_empty() {
                free.push(id);
                continue;
            }
            *token_counts.of(names.name(id)) += 1;
            ids.insert(hash.hash_one(names.name(id)) as u32, id);
        }
        subjects.order = SubjectOrder::new(all.filter(|&id| !names.name(id).is_empty()), names);
        Some(subjects)
    }

    #[inline]
    pub(super) fn find(&self, name: &[u8]) -> Option<SubjectId> {
        self.find_last_interned(name).or_else(|| self.find_hashed(self.hash.hash_one(name) as u32, name))
    }

    #[inline]
    fn find_last_interned(&self, name: &[u8]) -> Option<SubjectId> {
        self.last_interned.filter(|&id| self.names.name(id) == name)
    }

    #[inline]
    fn find_hashed(&self, short_hash: u32, name: &[u8]) -> Option<SubjectId> {
        self.ids.find(short_hash, |id| self.names.name(id) == name)
    }

    /// Returns a subject's ID, assigning one if needed.
    #[inline]
    pub(super) fn intern(&mut self, name: &[u8]) -> SubjectId {
        if let Some(id) = self.find_last_interned(name) {
            return id;
        }
        let short_hash = self.hash.hash_one(name) as u32;
        let id = match self.find_hashed(short_hash, name) {
            Some(id) => id,
            None => self.add(short_hash, name),
        };
        self.last_interned = Some(id);
        id
    }

    fn add(&mut self, short_hash: u32, name: &[u8]) -> SubjectId {
        if self.free.is_empty() && self.released.len() >= RECYCLE_MIN.max(self.names.len() / 4) {
            std::mem::swap(&mut self.free, &mut self.released);
            self.epoch += 1;
        }
        let reused = self.free.pop().inspect(|&id| self.names.replace(id, name));
        let id = reused.unwrap_or_else(|| self.names.push(name));
        self.ids.insert(short_hash, id);
        *self.token_counts.of(name) += 1;
        self.order.insert(id, &self.names);
        id
    }

    #[inline]
    pub(super) fn get(&self, id: SubjectId) -> Option<Subject<'_>> {
        let Entry { first, last, count, .. } = self.entry(id)?;
        Some(Subject { name: self.names.name(id), id, from: first.get(), last: *last, count: *count })
    }

    /// See [`SubjectNames::may_match`].
    #[inline]
    pub(super) fn may_match(&self, id: SubjectId, pattern: Pattern) -> bool {
        self.names.may_match(id, pattern)
    }

    #[inline]
    pub(super) fn entry(&self, id: SubjectId) -> Option<&Entry> {
        self.names.entry(id)
    }

    #[inline]
    pub(super) fn entry_mut(&mut self, id: SubjectId) -> Option<&mut Entry> {
        self.names.entry_mut(id)
    }

    /// Replaces what is known about a subject's messages, and releases it if it has none.
    pub(super) fn set_totals(&mut self, id: SubjectId, first: u64, last: u64, count: u64) {
        if let Some(entry) = self.entry_mut(id) {
            (entry.first, entry.last, entry.count) = (first.into(), last, count);
        }
        if count == 0 {
            self.release(id);
        }
    }

    /// Removes a subject that has no messages left. Its ID still resolves until the next change or checkpoint.
    pub(super) fn release(&mut self, id: SubjectId) {
        let short_hash = self.hash.hash_one(self.names.name(id)) as u32;
        if self.ids.remove(short_hash, id) {
            self.last_interned.take_if(|last| *last == id);
            *self.token_counts.of(self.names.name(id)) -= 1;
            self.order.remove(id, &self.names);
            self.names.release(id);
            self.released.push(id);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    /// Returns the number of IDs, including the unused ones.
    pub(super) fn id_count(&self) -> usize {
        self.names.len()
    }

    /// Iterates over the totals of all IDs. Unused ones have a count of 0.
    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.names.entries()
    }

    /// Iterates over the IDs in use, in the order of their names.
    pub(super) fn in_order(&self) -> impl DoubleEndedIterator<Item = SubjectId> + '_ {
        self.order.iter()
    }

    /// Returns a walk that begins after the first `count` subjects.
    pub(super) fn walk_after(&self, count: usize) -> Walk {
        self.order.walk_after(count)
    }

    /// Iterates in the order of their names over the subjects that match a filter subject. It ends early if the step does.
    pub(super) fn matching<'a>(
        &'a self,
        filter: &'a [u8],
        limit: (&'a Work, Step),
    ) -> impl Iterator<Item = Subject<'a>> + 'a {
        self.continue_walk(filter, Walk::default(), limit)
    }

    /// Like `matching`, from where `walk` has stopped.
    pub(super) fn continue_walk<'a>(
        &'a self,
        filter: &'a [u8],
        mut walk: impl BorrowMut<Walk> + 'a,
        (work, step): (&'a Work, Step),
    ) -> impl Iterator<Item = Subject<'a>> + 'a {
        let is_literal = !subject::has_wildcard(filter) && !std::mem::replace(&mut walk.borrow_mut().is_done, true);
        work.add(is_literal.into());
        let by_order = (!is_literal).then(|| self.order.matching(filter, &self.names, walk, (work, step)));
        let ids = is_literal.then(|| self.find(filter)).flatten().into_iter().chain(by_order.into_iter().flatten());
        ids.filter_map(|id| self.get(id)).filter(|subject| subject.count > 0)
    }

    /// Returns true if a filter subject has a literal prefix that all subjects have, and then only wildcards that they fit.
    pub(super) fn all_match(&self, filter: &[u8]) -> bool {
        let prefix = literal_prefix(filter);
        let mut ends = self.in_order().next().into_iter().chain(self.in_order().next_back());
        (&filter[prefix.len()..] == b">" || self.token_counts.all_fit(filter, prefix))
            && ends.all(|id| self.names.name(id).starts_with(prefix))
    }

    /// Returns the memory that the table takes.
    pub(super) fn footprint_bytes(&self) -> usize {
        let spare_ids = self.free.capacity() + self.released.capacity();
        self.names.footprint_bytes()
            + self.order.footprint_bytes(self.len())
            + spare_ids * size_of::<SubjectId>()
            + self.ids.footprint_bytes()
    }

    /// Removes all subjects and frees their memory.
    pub(super) fn clear(&mut self) {
        (self.order, self.names, self.token_counts, self.free, self.released) = Default::default();
        self.ids = SubjectTable::with_capacity(0);
        self.last_interned = None;
        self.epoch += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_shrinks_with_the_subjects_and_their_ids_can_be_reused() {
        let mut subjects = Subjects::new(1);
        let name = |number| format!("a.subject.of.an.ordinary.length.{number}").into_bytes();
        (0..10_000).for_each(|number| _ = subjects.intern(&name(number)));
        let full = subjects.footprint_bytes();
        (10..10_000).for_each(|id| subjects.release(id));
        assert!(subjects.footprint_bytes() + 10_000 * 70 < full, "{} of {full}", subjects.footprint_bytes());
        let ids: Vec<SubjectId> = (0..10_000).map(|number| subjects.intern(&name(number))).collect();
        assert!((0..).zip(ids).all(|(number, id)| subjects.get(id).unwrap().name() == name(number) && id < 10_000));
    }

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
