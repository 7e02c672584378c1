//! Finds the last message of every subject that a filter selects, in steps (ADR-0062).

use std::collections::BTreeMap;

use super::files::BlockStorage;
use super::subjects::SubjectId;
use super::work::{Step, Unfinished, STEP_WORK};
use super::{Filter, Store, Totals};

/// The sequences are sorted in ranges of this length.
const RANGE_SEQS: u64 = if cfg!(test) { 64 } else { 1 << 14 };
/// A filter that takes more work in the ordered subjects is tested against all subjects, because that can pause.
const ORDERED_WORK_MAX: u64 = if cfg!(test) { 256 } else { STEP_WORK };

/// The progress of a search for the last messages. The store must not change while it runs.
#[derive(Debug)]
pub(crate) struct LastMessages {
    totals: Totals,
    epoch: u64,
    /// The next subject to test, unless all are found.
    next_id: Option<SubjectId>,
    /// The sequences that were found, by their range.
    ranges: BTreeMap<u64, Vec<u64>>,
}

impl LastMessages {
    fn add(&mut self, seq: u64) {
        self.ranges.entry(seq / RANGE_SEQS).or_default().push(seq);
    }
}

impl<B: BlockStorage> Store<B> {
    /// Begins a search. With a narrow filter, this finds all messages already.
    pub(crate) fn begin_last_messages(&self, filter: &Filter) -> LastMessages {
        let (totals, epoch) = (self.totals, self.subjects.epoch);
        let mut search = LastMessages { totals, epoch, next_id: Some(0), ranges: BTreeMap::new() };
        if self.matches_all(filter) {
            return search;
        }
        let attempt = self.begin_step(ORDERED_WORK_MAX);
        for one in filter.subjects() {
            self.subjects.matching(one, (&self.work, attempt)).for_each(|subject| search.add(subject.last));
            if self.has_done(attempt) {
                return LastMessages { ranges: BTreeMap::new(), ..search };
            }
        }
        LastMessages { next_id: None, ..search }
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
        if let Some(first_id) = search.next_id {
            let matches_all = self.matches_all(filter);
            for subject in self.subjects_from(first_id) {
                if subject.count > 0 && (matches_all || filter.matches(subject.name())) {
                    search.add(subject.last);
                }
                search.next_id = Some(subject.id + 1);
                self.check_step(step)?;
            }
            search.next_id = None;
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
