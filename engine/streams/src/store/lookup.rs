//! Message lookup by sequence and time, and of the last messages of subjects.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::Range;

use super::files::BlockStorage;
use super::long_lookups::LastMatch;
use super::segment::Segment;
use super::subjects::Subject;
use super::work::{Halt, Step, Unfinished};
use super::{Store, Totals, Unreadable};

/// The newest message that matched each of some filter subjects when the store had these totals.
#[derive(Debug)]
pub(super) struct PreparedMatches {
    totals: Totals,
    by_filter: BTreeMap<Vec<u8>, Option<u64>>,
}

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
        if let Some(time_ns) = self.known_time_of(seq) {
            return Ok(Some(time_ns));
        }
        Ok(self.outline(seq)?.map(|message| message.time_ns))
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

    /// Pins the messages that [`Store::pinned_seq_at`] reads.
    pub(crate) fn pin_seq_at(&mut self, time_ns: i64, step: Step) -> Result<(), Halt> {
        let pin =
            |store: &mut Self, seq| store.pin(seq, step).map(|()| store.pinned(seq).map(|message| message.time_ns));
        self.search_time(time_ns, &mut (self.totals.first_seq..self.totals.last_seq + 1), pin).map(drop)
    }

    /// Like a [`super::TimeSearch`], while an entry is applied. Timestamps are out of order after a clock step, and the result then
    /// depends on which messages are read. This search therefore ignores the blocks, which differ between replicas.
    pub(crate) fn pinned_seq_at(&mut self, time_ns: i64) -> Option<u64> {
        let time_of = |store: &mut Self, seq| Ok::<_, Infallible>(store.pinned(seq).map(|message| message.time_ns));
        let Ok(found) = self.search_time(time_ns, &mut (self.totals.first_seq..self.totals.last_seq + 1), time_of);
        found
    }

    /// Returns the first message of `seqs` that is not older than `time_ns`, or else the first one after them.
    pub(super) fn search_time<E>(
        &mut self,
        time_ns: i64,
        seqs: &mut Range<u64>,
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

    /// Returns the last message of a subject up to a sequence.
    pub(super) fn last_of(&self, subject: Subject<'_>, up_to: u64) -> Option<u64> {
        match subject.last <= up_to {
            true => Some(subject.last),
            false => (subject.from <= up_to).then(|| self.previous_of(subject.id, up_to + 1)).flatten(),
        }
    }

    /// The newest message whose subject matches, wildcards included.
    pub fn last_matching(&self, filter: &[u8]) -> Option<u64> {
        let search = || LastMatch::default().advance(self, filter, Step::UNLIMITED).unwrap_or_default();
        self.prepared_match(filter).copied().unwrap_or_else(search)
    }

    fn prepared_match(&self, filter: &[u8]) -> Option<&Option<u64>> {
        self.prepared_matches.as_ref().filter(|prepared| prepared.totals == self.totals)?.by_filter.get(filter)
    }

    /// Drops the results of [`Store::prepare_last_matching`].
    #[inline]
    pub(crate) fn forget_prepared_matches(&mut self) {
        self.prepared_matches = None;
    }

    /// Does one step of a search, whose result [`Store::last_matching`] then has until a message is stored or removed.
    pub(crate) fn prepare_last_matching(
        &mut self,
        filter: &[u8],
        search: &mut LastMatch,
        step: Step,
    ) -> Result<(), Unfinished> {
        if self.prepared_match(filter).is_some() {
            return Ok(());
        }
        self.check_step(step)?;
        let (seq, totals) = (search.advance(self, filter, step)?, self.totals);
        *search = LastMatch::default();
        self.prepared_matches.take_if(|prepared| prepared.totals != totals);
        let empty = || Box::new(PreparedMatches { totals, by_filter: BTreeMap::new() });
        self.prepared_matches.get_or_insert_with(empty).by_filter.insert(filter.to_vec(), seq);
        Ok(())
    }
}

/// The first message of a block at or after `seq`.
#[inline]
pub(super) fn first_live(segment: &Segment, seq: u64) -> Option<u64> {
    let slot = segment.next_live(segment.slot_from(seq));
    (slot < segment.slots()).then(|| segment.seq(slot))
}
