//! Finds the last message of every subject that a filter selects, in steps.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::files::BlockStorage;
use super::filter_walk::FilterWalk;
use super::subject_names::SubjectId;
use super::work::{Step, Unfinished};
use super::{Filter, Store, Totals};

/// The sequences are sorted in ranges of this length.
const RANGE_SEQS: u64 = if cfg!(test) { 64 } else { 1 << 14 };

/// Differs after a repair has changed the messages or the IDs of the subjects, which ends a running search.
#[derive(Debug, PartialEq)]
pub(crate) struct Revision {
    totals: Totals,
    epoch: u64,
}

/// The progress of a search for the last messages. The store must not change while it runs.
#[derive(Debug, Default)]
pub(crate) struct LastMessages {
    /// The next subject, if all match. They are then visited by ID, which is their order in memory.
    next_id: SubjectId,
    /// The progress otherwise.
    walk: FilterWalk,
    /// The sequences that were found, by their range.
    ranges: BTreeMap<u64, Vec<u64>>,
}

impl<B: BlockStorage> Store<B> {
    pub(crate) fn revision(&self) -> Revision {
        Revision { totals: self.totals, epoch: self.subjects.epoch }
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
            search.walk.advance(self, filter, step, |subject| {
                add(subject.last);
                ControlFlow::Continue(())
            })?;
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
