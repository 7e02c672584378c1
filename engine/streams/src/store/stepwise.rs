//! Filtered counts and searches that load only a few indexes per call (ADR-0052).
//!
//! If the summaries exclude few blocks, a lookup reads thousands of indexes. A consumer therefore does it in steps, and the
//! other streams of the worker run in between. The progress is kept in the [`Filter`].

use std::cell::Cell;
use std::collections::BTreeMap;

use super::files::BlockStorage;
use super::segment::Segment;
use super::{Filter, Store};

/// The indexes that one step loads, which takes about a millisecond from the page cache.
const LOADS_PER_STEP: u32 = 4;

/// The matches in one block. A full block only loses messages, so this holds while `live` is the same.
#[derive(Debug, Clone, Copy)]
struct BlockCount {
    live: u32,
    matches: u32,
}

/// The progress of a count.
#[derive(Debug, Clone, Default)]
pub(super) struct BlockCounts {
    /// The first sequences of the blocks that are still to be counted.
    remaining: Vec<u64>,
    by_block: BTreeMap<u64, BlockCount>,
}

impl BlockCounts {
    pub(super) fn get(&self, segment: &Segment) -> Option<u32> {
        self.by_block.get(&segment.block).filter(|count| count.live == segment.live).map(|count| count.matches)
    }
}

/// Makes the scans of a search stop early.
#[derive(Debug, Default)]
pub(super) struct SearchLimit {
    is_active: Cell<bool>,
    /// The lowest sequence at which a scan has stopped.
    stopped_at: Cell<Option<u64>>,
}

impl SearchLimit {
    /// Returns whether a scan that has loaded `loads` indexes must return `seq` instead of reading this segment's.
    #[inline]
    pub(super) fn stops(&self, loads: &mut u32, segment: &Segment, seq: u64) -> bool {
        if !self.is_active.get() || !segment.is_evicted() {
            return false;
        }
        *loads += 1;
        if *loads > LOADS_PER_STEP {
            self.stopped_at.set(Some(self.stopped_at.get().map_or(seq, |other| other.min(seq))));
        }
        *loads > LOADS_PER_STEP
    }
}

/// The search must be repeated, and then continues where it has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unfinished;

impl<B: BlockStorage> Store<B> {
    /// Returns a mark for [`Store::has_done_step`].
    #[inline]
    pub(crate) fn begin_step(&self) -> u64 {
        self.loading.loads.get()
    }

    /// Returns whether a reader has loaded so many indexes since `begin_step` that it should let others run.
    #[inline]
    pub(crate) fn has_done_step(&self, mark: u64) -> bool {
        self.loading.loads.get() - mark >= LOADS_PER_STEP.into()
    }

    /// Like [`Store::next`], but does one step of a long search.
    #[inline]
    pub fn next_in_steps(&mut self, filter: &mut Filter, seq: u64) -> Result<Option<u64>, Unfinished> {
        if !self.loading.has_evicted.get() || filter.is_all() {
            return Ok(self.next(filter, seq));
        }
        let from = if filter.searched.contains(&seq) { filter.searched.end } else { seq };
        self.search_limit.is_active.set(true);
        let found = self.next(filter, from);
        self.search_limit.is_active.set(false);
        let stopped_at = self.search_limit.stopped_at.take();
        let Some(found) = found else { return Ok(None) };
        filter.searched = seq..found;
        if stopped_at == Some(found) {
            return Err(Unfinished);
        }
        Ok(Some(found))
    }

    /// Does one step of a long count. Returns true once [`Store::count`] with the same arguments loads few indexes.
    pub fn prepare_count(&self, filter: &mut Filter, seq: u64) -> bool {
        let mut counts = match filter.block_counts.take() {
            Some(counts) => counts,
            None => match self.blocks_to_count(filter, seq) {
                few if few.len() <= LOADS_PER_STEP as usize => return true,
                remaining => Box::new(BlockCounts { remaining, by_block: BTreeMap::new() }),
            },
        };
        for first in (0..LOADS_PER_STEP).map_while(|_| counts.remaining.pop()) {
            let Some(segment) = self.locate(first).map(|(at, _)| &self.segments[at]) else { continue };
            // An index that is unavailable is left to `count`.
            if let Ok(index) = self.try_index(segment) {
                let matches = self.count_matches(filter, index.subjects());
                counts.by_block.insert(segment.block, BlockCount { live: segment.live, matches });
            }
        }
        filter.block_counts.insert(counts).remaining.is_empty()
    }
}
