//! Finds in steps the messages that a record of ordered deliveries passes over, if they may be many.

use super::passed_over::PassedOver;
use super::{Consumer, DeliveryRun};
use crate::encoding::binary::Reader;
use crate::store::{BlockStorage, Step, Store, Unfinished};

/// A record that skips up to so many sequences is applied without a search beforehand.
const SKIPPED_AT_ONCE_MAX: u64 = if cfg!(test) { 4 } else { 4096 };
/// Finding a message and noting it.
const PASS_WORK: u64 = 2;

/// The selected messages between the last delivery in the log and the highest one of the next record.
#[derive(Debug)]
pub(super) struct Gap {
    next: u64,
    end: u64,
    seqs: PassedOver,
}

impl Consumer {
    /// Does one step of the search that must end before a delivery record is applied.
    #[inline]
    pub(crate) fn search_gap(
        &mut self,
        record: Reader<'_>,
        store: &Store<impl BlockStorage>,
        step: Step,
    ) -> Result<(), Unfinished> {
        if self.is_ordered() && self.gap.is_none() {
            self.gap = self.gap_before(record);
        }
        let Some(gap) = &mut self.gap else { return Ok(()) };
        while let Some(seq) = self.position.next_from(gap.next, &mut self.filter, store, step)? {
            if seq >= gap.end {
                break;
            }
            gap.seqs.insert(seq);
            gap.next = seq + 1;
            store.add_work(PASS_WORK);
            store.check_step(step)?;
        }
        Ok(())
    }

    fn gap_before(&self, mut record: Reader<'_>) -> Option<Box<Gap>> {
        record.u32().filter(|&generation| generation == self.position.generation)?;
        let (mut end, mut deliveries) = (0, 0);
        for run in std::iter::from_fn(|| DeliveryRun::read(&mut record)).filter(|run| run.length > 0) {
            end = run.seq.saturating_add(u64::from(run.length) - 1).max(end);
            deliveries += u64::from(run.length);
        }
        let committed = self.position.committed.stream;
        let is_long = end.saturating_sub(committed) > deliveries + SKIPPED_AT_ONCE_MAX;
        is_long.then(|| Box::new(Gap { next: committed + 1, end, seqs: PassedOver::default() }))
    }

    /// Marks all messages of a searched gap as passed over, including those that the record is about to deliver.
    /// Returns the end of the gap, or 0 without one.
    #[inline]
    pub(super) fn pass_over_gap(&mut self) -> u64 {
        let (Some(gap), Some(passed_over)) = (self.gap.take(), &mut self.position.passed_over) else { return 0 };
        passed_over.insert_all(&gap.seqs);
        gap.end
    }
}
