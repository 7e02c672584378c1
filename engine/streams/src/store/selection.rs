//! The subjects that a filter selects, taken from the ordered index.
//!
//! A lookup can either scan the messages or visit the matching subjects, and does not know beforehand which is shorter.
//! It therefore tries both with a growing [effort](Store::efforts), which costs a small multiple of the better one.

use std::cell::OnceCell;

use super::files::BlockStorage;
use super::filter::TooBroad;
use super::segment::Segment;
use super::subject_names::SubjectId;
use super::work::{Step, SIGNATURES_PER_UNIT, SLOTS_PER_UNIT, STEP_WORK};
use super::{Filter, Store};

/// The work of a lookup's first attempt.
pub(super) const EFFORT_MIN: u64 = 64;
/// Following one link between messages.
const LINK_WORK: u64 = 4;

/// The matching subjects that have a message from some sequence on.
#[derive(Debug)]
pub(super) struct Selection {
    /// In ascending order.
    ids: Vec<SubjectId>,
    /// One bit for each ID from the lowest on.
    bitmap: OnceCell<Vec<u64>>,
    /// They have no message outside these sequences.
    pub(super) first: u64,
    pub(super) last: u64,
    /// The number of all their messages.
    pub(super) messages: u64,
}

impl Selection {
    /// Returns about the work that it took to collect them.
    pub(super) fn work(&self) -> u64 {
        4 * (EFFORT_MIN + self.ids.len() as u64)
    }

    /// Counts their messages in a block, if that needs no index.
    pub(super) fn count(&self, segment: &Segment) -> Option<u32> {
        match segment.end_seq() <= self.first || segment.first > self.last {
            true => Some(0),
            false => segment.summary.as_ref()?.count(&self.ids),
        }
    }

    /// Returns a bit for each of up to 64 slots, which is set if the slot has one of the subjects.
    #[inline]
    fn mask(&self, slots: &[SubjectId]) -> u64 {
        let (Some(&lowest), Some(&highest)) = (self.ids.first(), self.ids.last()) else { return 0 };
        // Branch-free, so that the compiler can vectorize it.
        if !slots.iter().fold(false, |is_near, id| is_near | (id.wrapping_sub(lowest) <= highest - lowest)) {
            return 0;
        }
        let bitmap = self.bitmap.get_or_init(|| {
            let mut bitmap = vec![0_u64; (highest - lowest) as usize / 64 + 1];
            self.ids.iter().for_each(|id| bitmap[(id - lowest) as usize / 64] |= 1 << ((id - lowest) % 64));
            bitmap
        });
        let bit = |distance: u32| bitmap.get(distance as usize / 64).map_or(0, |word| word >> (distance % 64) & 1);
        slots.iter().rev().fold(0, |mask, id| mask << 1 | bit(id.wrapping_sub(lowest)))
    }
}

impl<B: BlockStorage> Store<B> {
    /// Returns true if it is quick to tell that every stored message matches, as with the filter of a whole bucket.
    pub(crate) fn matches_all(&self, filter: &Filter) -> bool {
        filter.is_all() || matches!(filter.subjects(), [only] if self.subjects.all_match(only))
    }

    /// Yields the work for each attempt of a lookup. Together they take at most half of a step, apart from the first.
    pub(super) fn efforts(&self, step: Step) -> impl Iterator<Item = u64> {
        let effort_max = self.work.left_in(step) / 4;
        std::iter::successors(Some(EFFORT_MIN), move |effort| effort.checked_mul(4).filter(|&next| next <= effort_max))
    }

    /// Collects the matching subjects that have a message at or after `seq`, unless that takes more than `effort`.
    pub(super) fn select(&self, filter: &mut Filter, seq: u64, effort: u64) -> Option<Selection> {
        let TooBroad { effort: failed_effort, subjects } = filter.too_broad;
        if effort <= failed_effort && self.subjects.len() >= subjects {
            return None;
        }
        let selection = self.collect_subjects(filter, seq, effort);
        if selection.is_none() {
            // The efforts of later steps differ a little.
            filter.too_broad = TooBroad { effort: effort + effort / 4, subjects: self.subjects.len() * 7 / 8 };
        }
        selection
    }

    /// Makes a lookup's last attempt to select, with half of what is left of the step.
    pub(super) fn select_finally(&self, filter: &mut Filter, seq: u64, step: Step) -> Option<Selection> {
        self.select(filter, seq, self.work.left_in(step) / 2)
    }

    fn collect_subjects(&self, filter: &Filter, seq: u64, effort: u64) -> Option<Selection> {
        let (attempt, mut ids) = (self.begin_step(effort), Vec::new());
        for one in filter.subjects() {
            let matching = self.subjects.matching(one, (&self.work, attempt));
            ids.extend(matching.filter(|subject| subject.last >= seq).map(|subject| subject.id));
            self.check_step(attempt).ok()?;
        }
        ids.sort_unstable();
        ids.dedup();
        let (mut first, mut last, mut messages) = (u64::MAX, 0, 0);
        for entry in ids.iter().filter_map(|&id| self.subjects.entry(id)) {
            (first, last, messages) = (first.min(entry.first.get()), last.max(entry.last), messages + entry.count);
        }
        Some(Selection { ids, bitmap: OnceCell::new(), first, last, messages })
    }

    /// Returns the selected messages from `seq` on, in any order, if their links find them faster than a scan would.
    pub(super) fn gather(&self, selection: &Selection, seq: u64) -> Option<Vec<u64>> {
        let scan_work = (selection.last + 1).saturating_sub(seq.max(selection.first)) / SLOTS_PER_UNIT as u64;
        let effort = scan_work.clamp(EFFORT_MIN, STEP_WORK / 4);
        // A subject's first and last message need no link.
        if selection.messages.saturating_sub(2 * selection.ids.len() as u64) * LINK_WORK > effort {
            return None;
        }
        let (attempt, mut found) = (self.begin_step(2 * effort), Vec::new());
        for entry in selection.ids.iter().filter_map(|&id| self.subjects.entry(id)) {
            let (mut at, mut left) = (entry.first.get(), entry.count);
            while left > 1 {
                if self.contains(at) {
                    found.extend((at >= seq).then_some(at));
                    left -= 1;
                }
                if left > 1 {
                    self.add_work(LINK_WORK);
                    self.check_step(attempt).ok()?;
                    let (segment, slot) = self.locate(at)?;
                    at = self.segments[segment].index()?.next_in_subject(slot)?;
                }
            }
            found.push(entry.last);
        }
        Some(found)
    }

    /// Returns a bit for each of up to 64 slots, which is set if the slot's message matches. A selection saves reading
    /// the names.
    #[inline]
    pub(super) fn match_slots(&self, slots: &[SubjectId], filter: &mut Filter, selection: Option<&Selection>) -> u64 {
        if let Some(selection) = selection {
            self.add_work(slots.len().div_ceil(SLOTS_PER_UNIT) as u64);
            return selection.mask(slots);
        }
        let mut names_read = 0;
        let mask = slots.iter().rev().fold(0, |mask, &id| {
            let name = || self.subjects.get(id).map(|subject| subject.name()).inspect(|_| names_read += 1);
            mask << 1
                | u64::from(
                    self.subjects.may_match(id, filter.pattern) && filter.matches_id(id, self.subjects.epoch, name),
                )
        });
        self.add_work(2 * names_read + slots.len().div_ceil(SIGNATURES_PER_UNIT) as u64);
        mask
    }
}
