//! Lookups whose work can grow with the stream.
//!
//! Each type holds the progress of one lookup. Its `advance` does one step, and must get the same arguments again until it
//! returns the result, which further calls return too. No message may be stored or removed meanwhile.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};

use natsfleet_core::subjects::subject;

use super::files::BlockStorage;
use super::filter_walk::FilterWalk;
use super::selection::EFFORT_MIN;
use super::subject_order::Walk;
use super::work::{Step, Unfinished, MESSAGE_WORK, SLOTS_PER_UNIT};
use super::{Filter, Halt, Store, Tally};
use crate::encoding::json::{EncodedJson, Fields};

/// Finds the newest message that matches a filter.
///
/// It visits the matching subjects and scans the newest messages in turns, until either has the answer.
#[derive(Debug, Default)]
pub(crate) struct LastMatch {
    walk: FilterWalk,
    is_done: bool,
    /// The newest message of the visited subjects.
    newest: Option<u64>,
    /// The scan has found no match from this sequence on.
    scanned_from: Option<u64>,
}

impl LastMatch {
    /// Like [`LastMatch::advance_any`], for one filter subject.
    pub(crate) fn advance(
        &mut self,
        store: &Store<impl BlockStorage>,
        filter: &[u8],
        step: Step,
    ) -> Result<Option<u64>, Unfinished> {
        match subject::has_wildcard(filter) {
            true => self.advance_any(store, &Filter::new([filter]), step),
            false => Ok(store.subject_by_name(filter).map(|subject| subject.last)),
        }
    }

    pub(crate) fn advance_any(
        &mut self,
        store: &Store<impl BlockStorage>,
        filter: &Filter,
        step: Step,
    ) -> Result<Option<u64>, Unfinished> {
        while !self.is_done {
            let visited = self.walk.advance(store, filter, store.begin_step(4 * EFFORT_MIN), |subject| {
                self.newest = self.newest.max(Some(subject.last));
                ControlFlow::Continue(())
            });
            if visited.is_ok() {
                self.is_done = true;
            } else if let Some(seq) = self.scan(store, filter) {
                (self.newest, self.is_done) = (Some(seq), true);
            } else {
                store.check_step(step)?;
            }
        }
        Ok(self.newest)
    }

    /// Examines the next few messages, unless their index is evicted.
    fn scan(&mut self, store: &Store<impl BlockStorage>, filter: &Filter) -> Option<u64> {
        let end = self.scanned_from.unwrap_or(store.totals.last_seq + 1);
        let segment = &store.segments[store.segments.partition_point(|segment| segment.first < end).checked_sub(1)?];
        let index = segment.index()?;
        let work = filter.match_work().max(1);
        self.scanned_from = Some(segment.first);
        for (examined, slot) in (0..segment.slot_from(end)).rev().enumerate() {
            if examined as u64 * work >= 4 * EFFORT_MIN {
                self.scanned_from = Some(segment.seq(slot) + 1);
                break;
            }
            store.add_work(work);
            if store.subjects.get(index.subject(slot)).is_some_and(|subject| filter.matches(subject.name())) {
                return Some(segment.seq(slot));
            }
        }
        None
    }
}

/// Finds the first message that was published at some time or later. It reads only the block in which that time falls.
#[derive(Debug, Default)]
pub(crate) struct TimeSearch {
    /// The sequences that are left to search.
    seqs: Option<Range<u64>>,
}

impl TimeSearch {
    pub(crate) fn advance(
        &mut self,
        store: &mut Store<impl BlockStorage>,
        time_ns: i64,
        step: Step,
    ) -> Result<Option<u64>, Halt> {
        let seqs = self.seqs.get_or_insert_with(|| {
            let after = store.segments.partition_point(|segment| segment.first_time_ns < time_ns);
            after.checked_sub(1).map_or(0..0, |at| store.segments[at].first..store.segments[at].end_seq())
        });
        store.search_time(time_ns, seqs, |store, seq| {
            store.await_message(seq, step)?;
            Ok(store.time_of(seq)?)
        })
    }
}

/// Finds the last message of each matching subject.
#[derive(Debug, Default)]
pub(crate) struct LastPerSubject {
    walk: FilterWalk,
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
        self.walk.advance(store, filter, step, |subject| {
            self.found.extend(store.last_of(subject, up_to));
            match self.found.len() > count_max {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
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
    /// The number of messages of each collected subject, as members of a JSON object that each follow a comma.
    members: Vec<u8>,
    pub(crate) total: usize,
}

impl SubjectPage {
    /// Returns the number of messages by subject, unless no subject was collected.
    pub(crate) fn into_json(self) -> Option<EncodedJson> {
        EncodedJson::enclose(self.members, *b"{}")
    }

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
                store.add_work(MESSAGE_WORK / 8);
                Fields(&mut self.members).string(",", subject.name()).number(":", subject.count);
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
    count: usize,
    /// The items of a JSON array, each after a comma.
    items: Vec<u8>,
}

impl DeletedList {
    /// Returns the list, unless it is empty.
    pub(crate) fn into_json(self) -> Option<EncodedJson> {
        EncodedJson::enclose(self.items, *b"[]")
    }

    /// Lists the first `count_max` of them.
    pub(crate) fn advance(
        &mut self,
        store: &Store<impl BlockStorage>,
        count_max: usize,
        step: Step,
    ) -> Result<(), Unfinished> {
        self.from = self.from.max(store.totals.first_seq);
        for segment in store.segments_from(self.from) {
            self.list(store, segment.first, (count_max, step))?;
            if u64::from(segment.live) < segment.end_seq() - segment.first {
                let mut slot = segment.next_live(segment.slot_from(self.from));
                while slot < segment.slots() {
                    self.list(store, segment.seq(slot), (count_max, step))?;
                    let end = segment.run_end(slot);
                    self.from = segment.seq(end - 1) + 1;
                    store.add_work((end - slot).div_ceil(SLOTS_PER_UNIT) as u64);
                    store.check_step(step)?;
                    slot = segment.next_live(end);
                }
                self.list(store, segment.end_seq(), (count_max, step))?;
            }
            self.from = segment.end_seq();
            if self.count == count_max {
                return Ok(());
            }
            store.check_step(step)?;
        }
        self.list(store, store.totals.last_seq + 1, (count_max, step))
    }

    /// Lists the sequences before `end` that were not examined yet.
    #[inline]
    fn list(
        &mut self,
        store: &Store<impl BlockStorage>,
        end: u64,
        (count_max, step): (usize, Step),
    ) -> Result<(), Unfinished> {
        while self.from < end && self.count < count_max {
            Fields(&mut self.items).number(",", self.from);
            (self.from, self.count) = (self.from + 1, self.count + 1);
            store.add_work(1);
            store.check_step(step)?;
        }
        Ok(())
    }
}
