//! Message lookup by sequence and time, and of the last messages of subjects.

use std::convert::Infallible;
use std::ops::Range;

use natsfleet_core::subjects::subject;

use super::files::BlockStorage;
use super::filter::Filter;
use super::segment::Segment;
use super::subjects::Subject;
use super::work::Step;
use super::{Store, Totals, Unreadable};

impl<B: BlockStorage> Store<B> {
    /// The first message at or after `seq`.
    pub fn next_from(&self, seq: u64) -> Option<u64> {
        self.segments_from(seq).find_map(|segment| first_live(segment, seq))
    }

    /// Iterates over the segments that have a slot at or after `seq`.
    pub(super) fn segments_from(&self, seq: u64) -> impl Iterator<Item = &Segment> {
        self.segments.range(self.segments.partition_point(|segment| segment.end_seq() <= seq)..)
    }

    /// Returns the message that has `before` others before it, or the next sequence if there are no more.
    pub(crate) fn nth_message(&self, mut before: u64) -> u64 {
        for segment in &self.segments {
            if before < u64::from(segment.live) {
                let mut slots =
                    std::iter::successors(Some(segment.next_live(0)), |slot| Some(segment.next_live(slot + 1)));
                return slots.nth(before as usize).map_or(segment.first, |slot| segment.seq(slot));
            }
            before -= u64::from(segment.live);
        }
        self.totals.last_seq + 1
    }

    /// When a message was published.
    pub fn time_of(&mut self, seq: u64) -> Result<Option<i64>, Unreadable> {
        Ok(self.message(seq)?.map(|message| message.time_ns))
    }

    /// When the first message was published, or `i64::MIN` without one. While that message is unreadable, this is when
    /// its block was begun.
    pub fn first_time_ns(&mut self) -> i64 {
        match self.time_of(self.totals.first_seq) {
            Ok(time_ns) => time_ns,
            Err(unreadable) => self.locate(unreadable.seq).map(|(at, _)| self.segments[at].first_time_ns),
        }
        .unwrap_or(i64::MIN)
    }

    /// The first message published at `time_ns` or later. It reads only the block in which that time falls.
    pub fn seq_at(&mut self, time_ns: i64) -> Result<Option<u64>, Unreadable> {
        let after = self.segments.partition_point(|segment| segment.first_time_ns < time_ns);
        let block = after.checked_sub(1).map_or(0..0, |at| self.segments[at].first..self.segments[at].end_seq());
        self.search_time(time_ns, block, Self::time_of)
    }

    /// Pins the messages that [`Store::pinned_seq_at`] reads.
    pub(crate) fn pin_seq_at(&mut self, time_ns: i64) -> Result<(), Unreadable> {
        let pin = |store: &mut Self, seq| store.pin(seq).map(|()| store.pinned(seq).map(|message| message.time_ns));
        self.search_time(time_ns, self.totals.first_seq..self.totals.last_seq + 1, pin).map(drop)
    }

    /// Like `seq_at`, while an entry is applied. Timestamps are out of order after a clock step, and the result then
    /// depends on which messages are read. This search therefore ignores the blocks, which differ between replicas.
    pub(crate) fn pinned_seq_at(&mut self, time_ns: i64) -> Option<u64> {
        let time_of = |store: &mut Self, seq| Ok::<_, Infallible>(store.pinned(seq).map(|message| message.time_ns));
        let Ok(found) = self.search_time(time_ns, self.totals.first_seq..self.totals.last_seq + 1, time_of);
        found
    }

    /// Returns the first message of `seqs` that is not older than `time_ns`, or else the first one after them.
    fn search_time<E>(
        &mut self,
        time_ns: i64,
        mut seqs: Range<u64>,
        mut time_of: impl FnMut(&mut Self, u64) -> Result<Option<i64>, E>,
    ) -> Result<Option<u64>, E> {
        while !seqs.is_empty() {
            let middle = seqs.start.midpoint(seqs.end);
            match self.next_from(middle).filter(|&seq| seq < seqs.end) {
                // A lost message has no time. Counting it as later makes the result too early at worst.
                Some(seq) if time_of(self, seq)?.is_some_and(|time| time < time_ns) => seqs.start = seq + 1,
                _ => seqs.end = middle,
            }
        }
        Ok(self.next_from(seqs.start))
    }

    /// Returns the last sequence up to `up_to` of each matching subject, sorted. If there are more than `count_max`, it
    /// returns any that exceed this number.
    pub fn last_per_subject(&self, filter: &Filter, up_to: u64, count_max: usize) -> Vec<u64> {
        let last_of = |subject: Subject<'_>| match subject.last <= up_to {
            true => Some(subject.last),
            false => (subject.from <= up_to).then(|| self.previous_of(subject.id, up_to + 1)).flatten(),
        };
        let (mut found, taken) = (Vec::new(), count_max.saturating_add(1));
        if self.matches_all(filter) {
            // The order of the IDs is that of memory, and close to that of the sequences.
            found.extend(self.subjects_from(0).filter(|subject| subject.count > 0).filter_map(last_of).take(taken));
        } else {
            for one in filter.subjects() {
                found.extend(self.subjects_matching(one).filter_map(last_of).take(taken));
            }
        }
        found.sort_unstable();
        found.dedup();
        found
    }

    /// The newest message whose subject matches, wildcards included.
    pub fn last_matching(&self, filter: &[u8]) -> Option<u64> {
        if !subject::has_wildcard(filter) {
            return self.subject_by_name(filter).map(|subject| subject.last);
        }
        let loaded = self.segments.iter().rev().map_while(|segment| segment.index().map(|index| (segment, index)));
        let mut newest = loaded.flat_map(|(segment, index)| {
            (0..segment.slots()).rev().map(move |slot| (segment.seq(slot), index.subject(slot)))
        });
        for effort in self.efforts(Step::UNLIMITED) {
            let attempt = self.begin_step(effort);
            let last = self.subjects.matching(filter, (&self.work, attempt)).map(|subject| subject.last).max();
            if !self.has_done(attempt) {
                return last;
            }
            for (seq, id) in newest.by_ref().take(effort as usize) {
                self.add_work(1);
                if self.subjects.get(id).is_some_and(|subject| subject::matches(filter, subject.name())) {
                    return Some(seq);
                }
            }
        }
        None
    }

    /// Iterates over the deleted sequences between the first and last sequence.
    pub fn deleted(&self) -> impl Iterator<Item = u64> + '_ {
        let Totals { first_seq, last_seq, .. } = self.totals;
        let ends = self.segments.iter().map(Segment::end_seq);
        let starts = self.segments.iter().map(|segment| segment.first).chain([last_seq + 1]);
        let between = std::iter::once(first_seq).chain(ends).zip(starts).map(|(end, start)| end..start);
        let inside = self.segments.iter().map(Some).chain([None]).map(|segment| {
            let with_gaps = segment.filter(|segment| u64::from(segment.live) < segment.end_seq() - segment.first);
            with_gaps.into_iter().flat_map(|segment| {
                let is_deleted = |&seq: &u64| segment.slot(seq).is_none_or(|slot| !segment.is_live(slot));
                (segment.first.max(self.totals.first_seq)..segment.end_seq()).filter(is_deleted)
            })
        });
        between.zip(inside).flat_map(move |(gap, inside)| (gap.start.max(first_seq)..gap.end).chain(inside))
    }
}

/// The first message of a block at or after `seq`.
#[inline]
pub(super) fn first_live(segment: &Segment, seq: u64) -> Option<u64> {
    let slot = segment.next_live(segment.slot_from(seq));
    (slot < segment.slots()).then(|| segment.seq(slot))
}
