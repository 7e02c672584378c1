//! Finds the last message of every subject that a filter selects, in steps (ADR-0062).

use std::collections::BTreeMap;

use super::files::BlockStorage;
use super::subject_names::SubjectId;
use super::subject_order::Walk;
use super::work::{Step, Unfinished};
use super::{Filter, Store, Totals};

/// The sequences are sorted in ranges of this length.
const RANGE_SEQS: u64 = if cfg!(test) { 64 } else { 1 << 14 };

/// The progress of a search for the last messages. The store must not change while it runs.
#[derive(Debug)]
pub(crate) struct LastMessages {
    totals: Totals,
    epoch: u64,
    /// The next subject, if all match. They are then visited by ID, which is their order in memory.
    next_id: SubjectId,
    /// Otherwise, the number of filter subjects whose walk is done, and the walk of the next one.
    walked: usize,
    walk: Walk,
    /// The sequences that were found, by their range.
    ranges: BTreeMap<u64, Vec<u64>>,
}

impl<B: BlockStorage> Store<B> {
    /// Begins a search.
    pub(crate) fn begin_last_messages(&self) -> LastMessages {
        let (totals, epoch) = (self.totals, self.subjects.epoch);
        LastMessages { totals, epoch, next_id: 0, walked: 0, walk: Walk::default(), ranges: BTreeMap::new() }
    }

    /// Returns false if a repair has changed the messages or the IDs of the subjects since the search began.
    pub(crate) fn can_continue(&self, search: &LastMessages) -> bool {
        (search.totals, search.epoch) == (self.totals, self.subjects.epoch)
    }

    /// Continues a search until the step ends. Passes the sequences to `found` in ascending order.
    pub(crate) fn continue_last_messages(
        &self,
        search: &mut LastMessages,
        filter: &Filter,
        step: Step,
        mut found: impl FnMut(u64),
    ) -> Result<(), Unfinished> {
        let mut add = |seq: u64| search.ranges.entry(seq / RANGE_SEQS).or_default().push(seq);
        if self.matches_all(filter) {
            for subject in self.subjects_from(search.next_id) {
                if subject.count > 0 {
                    add(subject.last);
                }
                search.next_id = subject.id + 1;
                self.check_step(step)?;
            }
        } else {
            for one in filter.subjects().iter().skip(search.walked) {
                self.subjects.continue_walk(one, &mut search.walk, (&self.work, step)).for_each(|each| add(each.last));
                search.walk.is_done.then_some(()).ok_or(Unfinished)?;
                (search.walked, search.walk) = (search.walked + 1, Walk::default());
            }
        }
        while let Some((_, mut seqs)) = search.ranges.pop_first() {
            self.add_work(seqs.len() as u64);
            seqs.sort_unstable();
            seqs.dedup();
            seqs.into_iter().for_each(&mut found);
            if !search.ranges.is_empty() {
                self.check_step(step)?;
            }
        }
        Ok(())
    }
}
