//! A set of sequences, stored as ranges, so that a missing block costs no more memory than one damaged message.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::encoding::binary::{Reader, Writer};

/// A set of stream sequences.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeqSet {
    /// First and last sequence of each range. Ranges neither overlap nor touch.
    ranges: BTreeMap<u64, u64>,
}

impl SeqSet {
    /// Returns whether the set has no sequence.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Counts the sequences.
    pub fn len(&self) -> u64 {
        self.ranges.iter().fold(0, |count, (first, last)| count.saturating_add(last - first).saturating_add(1))
    }

    pub(crate) fn range_count(&self) -> usize {
        self.ranges.len()
    }

    /// Returns whether `seq` is in the set.
    pub fn contains(&self, seq: u64) -> bool {
        self.next_from(seq) == Some(seq)
    }

    /// Returns the first sequence at or after `seq`.
    pub fn next_from(&self, seq: u64) -> Option<u64> {
        match self.ranges.range(..=seq).next_back() {
            Some((_, &last)) if last >= seq => Some(seq),
            _ => self.ranges.range(seq..).next().map(|(&first, _)| first),
        }
    }

    /// Iterates over the ranges in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u64>> + '_ {
        self.ranges.iter().map(|(&first, &last)| first..=last)
    }

    /// Iterates over the sequences in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.ranges().flatten()
    }

    /// Adds a sequence.
    pub fn insert(&mut self, seq: u64) {
        self.insert_range(seq..=seq);
    }

    pub(crate) fn insert_range(&mut self, range: RangeInclusive<u64>) {
        let (mut first, mut last) = range.into_inner();
        if first > last {
            return;
        }
        while let Some((&start, &end)) = self.ranges.range(..=last.saturating_add(1)).next_back() {
            if end.saturating_add(1) < first {
                break;
            }
            self.ranges.remove(&start);
            (first, last) = (first.min(start), last.max(end));
        }
        self.ranges.insert(first, last);
    }

    pub(crate) fn remove(&mut self, seq: u64) {
        self.remove_range(seq..=seq);
    }

    fn remove_range(&mut self, range: RangeInclusive<u64>) {
        let (first, last) = range.into_inner();
        while let Some((&start, &end)) = self.ranges.range(..=last).next_back().filter(|(_, &end)| end >= first) {
            self.ranges.remove(&start);
            self.ranges.extend((start < first).then(|| (start, first - 1)));
            self.ranges.extend((last < end).then(|| (last + 1, end)));
        }
    }

    pub(crate) fn add_all(&mut self, other: &Self) {
        other.ranges().for_each(|range| self.insert_range(range));
    }

    pub(crate) fn without(mut self, other: &Self) -> Self {
        other.ranges().for_each(|range| self.remove_range(range));
        self
    }

    pub(crate) fn intersection(&self, other: &Self) -> Self {
        self.clone().without(&self.clone().without(other))
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let mut out = Writer(out);
        out.u32(self.ranges.len() as u32);
        for (&first, &last) in &self.ranges {
            out.u64(first);
            out.u64(last);
        }
    }

    pub(crate) fn read(rest: &mut Reader<'_>) -> Option<Self> {
        let mut set = Self::default();
        for _ in 0..rest.u32()? {
            set.insert_range(rest.u64()?..=rest.u64()?);
        }
        Some(set)
    }
}

impl FromIterator<u64> for SeqSet {
    fn from_iter<I: IntoIterator<Item = u64>>(seqs: I) -> Self {
        let mut set = Self::default();
        seqs.into_iter().for_each(|seq| set.insert(seq));
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn matches_a_set_of_numbers(steps in prop::collection::vec((any::<bool>(), 0..60_u64, 0..6_u64), 0..40)) {
            let (mut set, mut model) = (SeqSet::default(), BTreeSet::new());
            for (is_added, first, more) in steps {
                if is_added {
                    set.insert_range(first..=first + more);
                    model.extend(first..=first + more);
                } else {
                    set.remove_range(first..=first + more);
                    model.retain(|seq| !(first..=first + more).contains(seq));
                }
                prop_assert_eq!(set.next_from(30), model.range(30..).next().copied());
            }
            prop_assert_eq!(set.len(), model.len() as u64);
            prop_assert_eq!(&set, &model.into_iter().collect::<SeqSet>());
            let mut bytes = Vec::new();
            set.write(&mut bytes);
            prop_assert_eq!(SeqSet::read(&mut Reader(&bytes)), Some(set));
        }
    }
}
