//! Lookups whose work can grow with the stream (ADR-0062).
//!
//! Each type holds the progress of one lookup. Its `advance` does one step, and must get the same arguments again until it
//! returns the result. No message may be stored or removed meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use natsfleet_core::subjects::subject;

use super::files::BlockStorage;
use super::selection::EFFORT_MIN;
use super::subject_order::Walk;
use super::work::{Step, Unfinished, MESSAGE_WORK, SLOTS_PER_UNIT};
use super::{Filter, Store, Tally};

/// Finds the newest message that matches a filter subject.
///
/// It visits the matching subjects and scans the newest messages in turns, until either has the answer.
#[derive(Debug, Default)]
pub(crate) struct LastMatch {
    walk: Walk,
    /// The newest message of the visited subjects.
    newest: Option<u64>,
    /// The scan has found no match from this sequence on.
    scanned_from: Option<u64>,
}

impl LastMatch {
    pub(crate) fn advance(
        &mut self,
        store: &Store<impl BlockStorage>,
        filter: &[u8],
        step: Step,
    ) -> Result<Option<u64>, Unfinished> {
        if !subject::has_wildcard(filter) {
            return Ok(store.subject_by_name(filter).map(|subject| subject.last));
        }
        loop {
            let turn = (&store.work, store.begin_step(4 * EFFORT_MIN));
            let visited = store.subjects.continue_walk(filter, &mut self.walk, turn);
            self.newest = self.newest.max(visited.map(|subject| subject.last).max());
            if self.walk.is_done {
                return Ok(self.newest);
            }
            if let Some(seq) = self.scan(store, filter) {
                return Ok(Some(seq));
            }
            store.check_step(step)?;
        }
    }

    /// Examines the next few messages, unless their index is evicted.
    fn scan(&mut self, store: &Store<impl BlockStorage>, filter: &[u8]) -> Option<u64> {
        let end = self.scanned_from.unwrap_or(store.totals.last_seq + 1);
        let segment = &store.segments[store.segments.partition_point(|segment| segment.first < end).checked_sub(1)?];
        let index = segment.index()?;
        self.scanned_from = Some(segment.first);
        for (examined, slot) in (0..segment.slot_from(end)).rev().enumerate() {
            if examined as u64 == 4 * EFFORT_MIN {
                self.scanned_from = Some(segment.seq(slot) + 1);
                break;
            }
            store.add_work(1);
            if store.subjects.get(index.subject(slot)).is_some_and(|subject| subject::matches(filter, subject.name())) {
                return Some(segment.seq(slot));
            }
        }
        None
    }
}

/// Finds the last message of each matching subject.
#[derive(Debug, Default)]
pub(crate) struct LastPerSubject {
    /// The number of filter subjects whose walk is done.
    walked: usize,
    walk: Walk,
    found: BTreeSet<u64>,
}

impl LastPerSubject {
    /// Returns the sequences up to `up_to`. If there are more than `count_max`, it returns any that exceed this number.
    pub(crate) fn advance(
        &mut self,
        store: &Store<impl BlockStorage>,
        filter: &Filter,
        (up_to, count_max): (u64, usize),
        step: Step,
    ) -> Result<&BTreeSet<u64>, Unfinished> {
        let all = filter.is_all().then_some(b">".as_slice());
        for one in filter.subjects().iter().map(AsRef::as_ref).chain(all).skip(self.walked) {
            for subject in store.subjects.continue_walk(one, &mut self.walk, (&store.work, step)) {
                self.found.extend(store.last_of(subject, up_to));
                if self.found.len() > count_max {
                    return Ok(&self.found);
                }
            }
            self.walk.is_done.then_some(()).ok_or(Unfinished)?;
            (self.walked, self.walk) = (self.walked + 1, Walk::default());
        }
        Ok(&self.found)
    }
}

/// Counts the messages that match a filter.
#[derive(Debug, Default)]
pub(crate) struct MatchCount {
    tally: Tally,
    walk: Walk,
    /// The messages of the visited subjects.
    visited: u64,
}

impl MatchCount {
    /// Returns the number from `seq` on.
    pub(crate) fn advance(
        &mut self,
        store: &Store<impl BlockStorage>,
        filter: &mut Filter,
        seq: u64,
        step: Step,
    ) -> Result<u64, Unfinished> {
        match filter.subjects() {
            // There are no more subjects than messages, and each knows how many it has.
            [only] if seq <= store.totals.first_seq && !store.matches_all(filter) => {
                let visited = store.subjects.continue_walk(only, &mut self.walk, (&store.work, step));
                self.visited += visited.map(|subject| subject.count).sum::<u64>();
                self.walk.is_done.then_some(self.visited).ok_or(Unfinished)
            }
            _ => store.count_in_steps(filter, &mut self.tally, seq, step),
        }
    }
}

/// Collects some of the subjects that match a filter subject, and counts all of them.
#[derive(Debug, Default)]
pub(crate) struct SubjectPage {
    walk: Option<Walk>,
    /// The number of messages of each collected subject.
    pub(crate) counts: BTreeMap<String, u64>,
    pub(crate) total: usize,
}

impl SubjectPage {
    /// Collects the subjects at the `wanted` positions in the order of their names.
    pub(crate) fn advance(
        &mut self,
        store: &Store<impl BlockStorage>,
        filter: &[u8],
        wanted: Range<usize>,
        step: Step,
    ) -> Result<(), Unfinished> {
        let all_match = store.subjects.all_match(filter);
        let walk = self.walk.get_or_insert_with(|| match all_match {
            true => {
                self.total = wanted.start.min(store.subjects.len());
                store.subjects.walk_after(self.total)
            }
            false => Walk::default(),
        });
        for subject in store.subjects.continue_walk(filter, &mut *walk, (&store.work, step)) {
            if wanted.contains(&self.total) {
                store.add_work(MESSAGE_WORK / 2);
                self.counts.insert(String::from_utf8_lossy(subject.name()).into(), subject.count);
            } else if all_match {
                self.total = store.subjects.len();
                return Ok(());
            }
            self.total += 1;
        }
        walk.is_done.then_some(()).ok_or(Unfinished)
    }
}

/// Lists the deleted sequences between the first message and the last sequence.
#[derive(Debug, Default)]
pub(crate) struct DeletedList {
    /// All deleted sequences before this one are listed.
    from: u64,
    pub(crate) seqs: Vec<u64>,
}

impl DeletedList {
    /// Lists the first `count_max` of them.
    pub(crate) fn advance(
        &mut self,
        store: &Store<impl BlockStorage>,
        count_max: usize,
        step: Step,
    ) -> Result<(), Unfinished> {
        self.from = self.from.max(store.totals.first_seq);
        for segment in store.segments_from(self.from) {
            self.list(store, segment.first, count_max);
            if u64::from(segment.live) < segment.end_seq() - segment.first {
                for slot in (segment.slot_from(self.from)..segment.slots()).filter(|&slot| segment.is_live(slot)) {
                    self.list(store, segment.seq(slot), count_max);
                    self.from += 1;
                }
                store.add_work(segment.slots() as u64 / 4);
                self.list(store, segment.end_seq(), count_max);
            }
            self.from = segment.end_seq();
            if self.seqs.len() == count_max {
                return Ok(());
            }
            store.check_step(step)?;
        }
        self.list(store, store.totals.last_seq + 1, count_max);
        Ok(())
    }

    /// Lists the sequences before `end` that were not examined yet.
    fn list(&mut self, store: &Store<impl BlockStorage>, end: u64, count_max: usize) {
        let before = self.seqs.len();
        self.seqs.extend((self.from..end).take(count_max - before));
        store.add_work(((self.seqs.len() - before) / SLOTS_PER_UNIT) as u64);
        self.from = self.from.max(end);
    }
}
