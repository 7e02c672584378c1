//! Counts the messages that match a filter.

use super::files::BlockStorage;
use super::selection::Selection;
use super::work::{Step, Unfinished, LOAD_WORK};
use super::{Filter, Store};

/// The number of matching messages from some sequence to the end of the stream.
///
/// A count extends it backwards, step by step. Its owner reports each matching message that is stored or removed, so that
/// it stays true between the steps and afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tally {
    from: u64,
    matches: u64,
}

/// Nothing is counted yet.
impl Default for Tally {
    fn default() -> Self {
        Self::none_from(u64::MAX)
    }
}

impl Tally {
    /// Says that no message from `seq` on matches.
    pub(crate) fn none_from(seq: u64) -> Self {
        Self { from: seq, matches: 0 }
    }

    /// Counts a new matching message.
    #[inline]
    pub fn on_stored(&mut self, seq: u64) {
        *self = Self { from: self.from.min(seq), matches: self.matches + 1 };
    }

    /// Returns the first sequence that is counted.
    pub(crate) fn from(&self) -> u64 {
        self.from
    }

    /// Stops counting a matching message.
    #[inline]
    pub fn on_removed(&mut self, seq: u64) {
        self.on_removed_from(seq, 1);
    }

    /// Stops counting `count` matching messages from `seq` on. Either all of them are counted, or none.
    #[inline]
    pub(crate) fn on_removed_from(&mut self, seq: u64, count: u64) {
        self.matches = self.matches.saturating_sub(if seq >= self.from { count } else { 0 });
    }

    /// Takes into account that any message before `seq` may have been removed, even before the last count.
    pub(crate) fn on_removed_before(&mut self, seq: u64) {
        if self.from <= seq && self.matches > 0 {
            *self = Self::default();
        }
    }

    /// Follows a reader for which `seq` was the first match from `from` on. The message may have been removed since.
    #[inline]
    pub(crate) fn on_read(&mut self, from: u64, seq: u64, is_stored: impl FnOnce() -> bool) {
        if (from..=seq).contains(&self.from) {
            *self = Self { from: seq + 1, matches: self.matches.saturating_sub(is_stored().into()) };
        }
    }
}

impl<B: BlockStorage> Store<B> {
    /// Does one step of counting the messages from `seq` on that match `filter`. If the step is over already, it only
    /// makes one short attempt.
    pub fn count_in_steps(
        &self,
        filter: &mut Filter,
        tally: &mut Tally,
        seq: u64,
        step: Step,
    ) -> Result<u64, Unfinished> {
        let (seq, end) = (seq.max(self.totals.first_seq), self.totals.last_seq + 1);
        if seq >= end || (tally.from <= seq && tally.matches == 0) {
            return Ok(0);
        }
        tally.from = tally.from.max(self.totals.first_seq);
        if tally.from != seq && self.matches_all(filter) {
            *tally = Tally { from: seq, matches: self.count_all(seq) };
        }
        if !(seq..end).contains(&tally.from) {
            *tally = Tally::none_from(end);
        }
        if tally.from > seq {
            self.extend_tally(filter, tally, seq, step);
            filter.clear_cache();
        }
        (tally.from == seq).then_some(tally.matches).ok_or(Unfinished)
    }

    fn count_all(&self, seq: u64) -> u64 {
        if seq <= self.totals.first_seq {
            return self.totals.messages;
        }
        self.segments_from(seq).map(|segment| segment.count_live(segment.slot_from(seq)) as u64).sum()
    }

    fn extend_tally(&self, filter: &mut Filter, tally: &mut Tally, seq: u64, step: Step) {
        let (mut selection, may_scan) = (None, !self.has_done(step));
        for effort in self.efforts(step) {
            selection = self.select(filter, seq, effort);
            if selection.is_some() {
                break;
            }
            self.scan_back(filter, None, (tally, seq), self.begin_step(effort), effort >= LOAD_WORK);
            if tally.from == seq {
                return;
            }
        }
        let selection = selection.or_else(|| self.select_finally(filter, seq, step));
        let counted =
            selection.as_ref().and_then(|selection| match seq <= selection.first.max(self.totals.first_seq) {
                true => Some(selection.messages),
                false => may_scan.then(|| self.gather(selection, seq))?.map(|matches| matches.len() as u64),
            });
        match counted {
            Some(matches) => *tally = Tally { from: seq, matches },
            None if may_scan => self.scan_back(filter, selection.as_ref(), (tally, seq), step, true),
            None => {}
        }
    }

    /// Extends a tally towards `seq` by reading the indexes, until the step has ended.
    fn scan_back(
        &self,
        filter: &mut Filter,
        selection: Option<&Selection>,
        (tally, seq): (&mut Tally, u64),
        step: Step,
        may_load: bool,
    ) {
        let before = self.segments.partition_point(|segment| segment.first < tally.from);
        for segment in self.segments.range(..before).rev().take_while(|segment| segment.end_seq() > seq) {
            let (start, mut end) = (segment.slot_from(seq), segment.slot_from(tally.from));
            self.add_work(1);
            match selection.and_then(|selection| selection.count(segment)) {
                Some(count) if count == 0 || (start, end) == (0, segment.slots()) => tally.matches += u64::from(count),
                _ if segment.is_evicted() && !(may_load && self.await_index(segment, step).is_ok()) => return,
                _ => match self.index(segment) {
                    None => tally.matches += (segment.count_live(start) - segment.count_live(end)) as u64,
                    Some(index) => {
                        for slots in index.subjects()[start..end].rchunks(64) {
                            tally.matches += u64::from(self.match_slots(slots, filter, selection).count_ones());
                            end -= slots.len();
                            if self.has_done(step) {
                                return tally.from = segment.seq(end);
                            }
                        }
                    }
                },
            }
            tally.from = segment.first.max(seq);
        }
        tally.from = seq;
    }

    /// Returns whether a tally is true. It checks nothing while an index is evicted or the subjects are miscounted.
    pub(crate) fn confirms(&self, filter: &Filter, tally: Tally) -> bool {
        let mut matches = 0;
        for segment in self.segments_from(tally.from) {
            let Some(index) = segment.index() else { return true };
            let subjects = index.subjects()[segment.slot_from(tally.from)..].iter().filter_map(|&id| self.subject(id));
            matches += subjects.filter(|subject| filter.matches(subject.name())).count() as u64;
        }
        matches == tally.matches || self.needs_repair()
    }
}
