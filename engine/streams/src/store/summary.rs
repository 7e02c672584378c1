//! A short description of the subjects in a block, with which lookups skip the block without loading its index.
//!
//! Subjects get their IDs in order of appearance, so those of one block tend to be close together.

use super::subject_names::{SubjectId, NONE};
use crate::encoding::binary::{Reader, Writer};

/// A block with up to this many subjects has a range for each. In any other, the closest ones share a range.
const RANGES_MAX: usize = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct IdRange {
    first: SubjectId,
    last: SubjectId,
    /// The live messages with an ID in this range.
    messages: u32,
}

/// How many messages of a block have one subject.
#[derive(Debug, Clone, Copy)]
pub(super) struct SubjectCount {
    pub(super) id: SubjectId,
    pub(super) messages: u64,
}

impl IdRange {
    fn as_count(&self) -> Option<SubjectCount> {
        (self.first == self.last).then_some(SubjectCount { id: self.first, messages: self.messages.into() })
    }
}

/// Ascending ranges that cover the subject IDs of a block's messages.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SubjectSummary(Box<[IdRange]>);

impl SubjectSummary {
    pub(super) fn new(subjects: &[SubjectId]) -> Self {
        let mut ranges = count_each(subjects);
        if ranges.len() > RANGES_MAX {
            let mut starts: Vec<usize> = (1..ranges.len()).collect();
            let gap = |&at: &usize| std::cmp::Reverse(ranges[at].first - ranges[at - 1].last);
            starts.select_nth_unstable_by_key(RANGES_MAX - 1, gap);
            starts.truncate(RANGES_MAX - 1);
            starts.extend([0, ranges.len()]);
            starts.sort_unstable();
            let merge = |part: &[IdRange]| IdRange {
                first: part[0].first,
                last: part[part.len() - 1].last,
                messages: part.iter().map(|range| range.messages).sum(),
            };
            ranges = starts.windows(2).map(|ends| merge(&ranges[ends[0]..ends[1]])).collect();
        }
        Self(ranges.into())
    }

    #[inline]
    pub(super) fn remove(&mut self, id: SubjectId) {
        let at = self.0.partition_point(|range| range.last < id);
        if let Some(range) = self.0.get_mut(at) {
            range.messages = range.messages.saturating_sub(1);
        }
    }

    /// Counts the messages that have one of the ascending `ids`. Returns `None` if only the index can tell.
    pub(super) fn count(&self, ids: &[SubjectId]) -> Option<u32> {
        let (mut count, mut ids) = (0, ids);
        let from = ids.first().map_or(self.0.len(), |&id| self.0.partition_point(|range| range.last < id));
        for range in self.0[from..].iter().filter(|range| range.messages > 0) {
            ids = &ids[ids.partition_point(|&id| id < range.first)..];
            match ids.partition_point(|&id| id <= range.last) {
                _ if ids.is_empty() => break,
                0 => {}
                inside if inside - 1 == (range.last - range.first) as usize => count += range.messages,
                _ => return None,
            }
        }
        Some(count)
    }

    /// Returns whether `exact_counts` has a result.
    pub(super) fn is_exact(&self) -> bool {
        self.0.iter().all(|range| range.messages == 0 || range.first == range.last)
    }

    /// Returns the messages of each subject, unless some subjects share a range.
    pub(super) fn exact_counts(&self) -> Option<Vec<SubjectCount>> {
        self.0.iter().filter(|range| range.messages > 0).map(IdRange::as_count).collect()
    }

    /// Returns whether this describes exactly the messages in `subjects`.
    pub(super) fn describes(&self, subjects: &[SubjectId]) -> bool {
        let inside = |range: &IdRange| subjects.iter().filter(|id| (range.first..=range.last).contains(id)).count();
        let messages: usize = self.0.iter().map(|range| range.messages as usize).sum();
        self.0.iter().all(|range| inside(range) == range.messages as usize)
            && messages == subjects.iter().filter(|&&id| id != NONE).count()
    }

    pub(super) fn write(&self, out: &mut Writer<'_>) {
        out.u8(self.0.len() as u8);
        for range in &self.0 {
            [range.first, range.last, range.messages].into_iter().for_each(|number| out.u32(number));
        }
    }

    pub(super) fn read(rest: &mut Reader<'_>) -> Option<Self> {
        let count = rest.u8()?;
        let range = |_| {
            let range = IdRange { first: rest.u32()?, last: rest.u32()?, messages: rest.u32()? };
            (range.first <= range.last).then_some(range)
        };
        (0..count).map(range).collect::<Option<_>>().map(Self)
    }
}

/// Counts the messages of each subject in an index.
pub(super) fn count_by_subject(subjects: &[SubjectId]) -> Vec<SubjectCount> {
    count_each(subjects).iter().filter_map(IdRange::as_count).collect()
}

/// Returns a range for each ID that occurs, in ascending order.
fn count_each(subjects: &[SubjectId]) -> Vec<IdRange> {
    let mut ids: Vec<SubjectId> = subjects.iter().copied().filter(|&id| id != NONE).collect();
    let Some((&lowest, &highest)) = ids.iter().min().zip(ids.iter().max()) else { return Vec::new() };
    let single = |id, messages| IdRange { first: id, last: id, messages };
    // Counting is several times faster than sorting, unless the IDs are far apart.
    if (highest - lowest) as usize <= 2 * ids.len() {
        let mut counts = vec![0_u32; (highest - lowest) as usize + 1];
        ids.iter().for_each(|id| counts[(id - lowest) as usize] += 1);
        return (lowest..).zip(counts).filter(|(_, count)| *count > 0).map(|(id, count)| single(id, count)).collect();
    }
    ids.sort_unstable();
    ids.chunk_by(PartialEq::eq).map(|same| single(same[0], same.len() as u32)).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn count_is_exact_or_unknown(
            mut subjects in prop::collection::vec(0..400_u32, 0..900),
            spread in 1..9_u32,
            removed in prop::collection::vec(any::<usize>(), 0..200),
            wanted in prop::collection::btree_set(0..400_u32, 0..400),
        ) {
            subjects.iter_mut().for_each(|id| *id *= spread);
            let (mut summary, distinct) = (SubjectSummary::new(&subjects), count_each(&subjects).len());
            for slot in removed {
                if let Some(id) = subjects.get_mut(slot % 900).filter(|id| **id != NONE) {
                    summary.remove(std::mem::replace(id, NONE));
                }
            }
            prop_assert!(summary.0.len() <= RANGES_MAX && summary.describes(&subjects));
            let wanted: Vec<u32> = wanted.into_iter().map(|id| id * spread).collect();
            let expected = subjects.iter().filter(|id| wanted.contains(id)).count() as u32;
            prop_assert!(summary.count(&wanted).map_or(distinct > RANGES_MAX, |count| count == expected));
            let mut bytes = Vec::new();
            summary.write(&mut Writer(&mut bytes));
            prop_assert_eq!(SubjectSummary::read(&mut Reader(&bytes)), Some(summary));
        }
    }

    #[test]
    fn late_subject_stays_apart_from_many_others() {
        let summary = SubjectSummary::new(&(0..5000).chain([90_000]).collect::<Vec<_>>());
        assert_eq!([&[90_000][..], &[80_000], &[]].map(|ids| summary.count(ids)), [Some(1), Some(0), Some(0)]);
    }
}
