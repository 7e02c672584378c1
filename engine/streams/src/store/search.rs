//! Finds the next message that matches a filter.
//!
//! A literal subject follows the [links](super::links) between its messages. A wildcard scans the indexes or uses a
//! [selection](super::selection) of subjects, and keeps some further matches in the [`Filter`] for the next calls.

use super::files::BlockStorage;
use super::filter::{Filter, FEW_SUBJECTS};
use super::lookup::first_live;
use super::selection::Selection;
use super::work::{Step, Unfinished, LOAD_WORK};
use super::Store;

/// How far a search has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Searched {
    /// This is the first match. After a [miss](super::loading) it only may match.
    Match(u64),
    /// The filter has been given all matches before this sequence.
    Until(u64),
}

impl Searched {
    pub(super) const TO_END: Self = Self::Until(u64::MAX);

    fn seq(self) -> u64 {
        let (Self::Match(seq) | Self::Until(seq)) = self;
        seq
    }

    pub(super) fn found(self) -> Option<u64> {
        matches!(self, Self::Match(_)).then(|| self.seq())
    }
}

impl<B: BlockStorage> Store<B> {
    /// Returns the first message at or after `seq` that matches `filter`.
    #[inline]
    pub fn next(&self, filter: &mut Filter, seq: u64) -> Option<u64> {
        self.next_in_steps(filter, seq, Step::UNLIMITED).unwrap_or_default()
    }

    /// Like [`Store::next`], but does one step of a long search.
    #[inline]
    pub fn next_in_steps(&self, filter: &mut Filter, seq: u64, step: Step) -> Result<Option<u64>, Unfinished> {
        if seq > self.totals.last_seq {
            return Ok(None);
        }
        if filter.is_all() {
            return Ok(if self.contains(seq) { Some(seq) } else { self.next_from(seq) });
        }
        let from = match filter.known_match(seq) {
            Some(known) if self.contains(known) => return Ok(Some(known)),
            Some(removed) => removed,
            None => seq,
        };
        if let Some(found) = filter.found.from(from).iter().copied().find(|&found| self.contains(found)) {
            return Ok(Some(found));
        }
        let (from, end) = (filter.found.unsearched_from(from), self.totals.last_seq + 1);
        filter.found.forget_matches();
        let searched = match filter.literals().is_some() {
            _ if from >= end => Searched::TO_END,
            true => self.search_literals(filter, from, step),
            false => self.search(filter, from, step),
        };
        filter.found.searched = seq..searched.seq().min(end);
        match filter.found.from(seq).first().copied().or(searched.found()) {
            None if searched.seq() < end => Err(Unfinished),
            None => {
                filter.free_caches();
                Ok(None)
            }
            found => Ok(found),
        }
    }

    fn search_literals(&self, filter: &mut Filter, seq: u64, step: Step) -> Searched {
        if filter.subjects().len() > FEW_SUBJECTS {
            return self.search(filter, seq, step);
        }
        let ids = filter.subjects().iter().filter_map(|name| self.subjects.find(name));
        ids.map(|id| self.seek(id, seq, step)).min_by_key(|searched| searched.seq()).unwrap_or(Searched::TO_END)
    }

    fn search(&self, filter: &mut Filter, mut seq: u64, step: Step) -> Searched {
        let mut selection = None;
        for effort in self.efforts(step) {
            match self.scan_for_matches(filter, None, seq, self.begin_step(effort), effort >= LOAD_WORK) {
                Searched::Until(end) if filter.found.is_empty() && end <= self.totals.last_seq => seq = end,
                searched => return searched,
            }
            selection = self.select(filter, seq, effort);
            if selection.is_some() {
                break;
            }
        }
        let selection = selection.or_else(|| self.select_finally(filter, seq, step));
        match selection.as_ref().and_then(|selection| self.gather(selection, seq)) {
            Some(matches) => filter.found.keep_first(matches).map_or(Searched::TO_END, Searched::Until),
            None => self.scan_for_matches(filter, selection.as_ref(), seq, step, true),
        }
    }

    /// Scans the indexes from `seq` on until it has found a match or the step has ended. With a selection it goes on for
    /// further matches in loaded indexes, so that the next calls need none.
    fn scan_for_matches(
        &self,
        filter: &mut Filter,
        selection: Option<&Selection>,
        seq: u64,
        step: Step,
        may_load: bool,
    ) -> Searched {
        let mut step = step;
        for segment in self.segments_from(seq.max(selection.map_or(0, |selection| selection.first))) {
            if selection.is_some_and(|selection| selection.count(segment) == Some(0)) {
                self.add_work(1);
                continue;
            }
            let Some(start) = first_live(segment, seq) else { continue };
            if segment.is_evicted() && !(may_load && filter.found.is_empty() && self.await_index(segment, step).is_ok())
            {
                return Searched::Until(start);
            }
            let Some(index) = self.index(segment) else { return Searched::Match(start) };
            let mut slot = segment.slot_from(start);
            for slots in index.subjects()[slot..].chunks(64) {
                let mut mask = self.match_slots(slots, filter, selection);
                if mask != 0 && filter.found.is_empty() {
                    step = step.min(self.begin_step(selection.map_or(0, Selection::work)));
                }
                while mask != 0 {
                    filter.found.push(segment.seq(slot + mask.trailing_zeros() as usize));
                    mask &= mask - 1;
                }
                slot += slots.len();
                if self.has_done(step) || filter.found.is_full() {
                    return Searched::Until(segment.seq(slot - 1) + 1);
                }
            }
        }
        Searched::TO_END
    }
}
