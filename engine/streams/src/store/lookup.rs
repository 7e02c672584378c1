//! Message lookup and counting by sequence, subject and time.
//!
//! Literal filters follow the per-subject links between messages. Wildcard filters scan the subject IDs in the index
//! and cache each match result. Both load an evicted index only if the block's summary does not answer.

use std::convert::Infallible;
use std::ops::Range;

use natsfleet_core::subjects::subject;

use super::files::BlockStorage;
use super::filter::{Filter, FEW_SUBJECTS};
use super::segment::Segment;
use super::stepwise::BlockCounts;
use super::subjects::{SubjectId, NONE};
use super::{Store, Totals, Unreadable};

impl<B: BlockStorage> Store<B> {
    /// The first message at or after `seq`.
    pub fn next_from(&self, seq: u64) -> Option<u64> {
        self.segments_from(seq).find_map(|segment| first_live(segment, seq))
    }

    /// Iterates over the segments that have a slot at or after `seq`.
    fn segments_from(&self, seq: u64) -> impl Iterator<Item = &Segment> {
        self.segments.range(self.segments.partition_point(|segment| segment.end_seq() <= seq)..)
    }

    /// Returns the first message at or after `seq` that matches `filter`.
    #[inline]
    pub fn next(&mut self, filter: &mut Filter, seq: u64) -> Option<u64> {
        if seq > self.totals.last_seq {
            return None;
        }
        if filter.is_all() {
            return if self.contains(seq) { Some(seq) } else { self.next_from(seq) };
        }
        let seq = match filter.known_match(seq) {
            Some(known) if self.contains(known) => return Some(known),
            Some(removed) => removed,
            None => seq,
        };
        if let Some(literals) = filter.literals() {
            // A scan of as many messages as there are literals costs no more than following each literal's links.
            let nearby =
                if literals.len() > FEW_SUBJECTS { self.search_nearby(filter, seq, literals.len()) } else { None };
            return nearby
                .or_else(|| literals.iter().filter_map(|name| self.seek(self.subjects.find(name)?, seq)).min());
        }
        let found = self.search(filter, seq);
        if found.is_none() {
            filter.clear_cache();
        }
        found
    }

    fn search_nearby(&self, filter: &Filter, seq: u64, messages_max: usize) -> Option<u64> {
        let mut seqs = std::iter::successors(self.next_from(seq), |&at| self.next_from(at + 1)).take(messages_max);
        seqs.find(|&at| {
            let subject = self.subject_of(at).and_then(|id| self.subjects.get(id));
            subject.is_none_or(|subject| filter.matches(subject.name()))
        })
    }

    fn search(&self, filter: &mut Filter, seq: u64) -> Option<u64> {
        let (mut wanted, mut loads) = (None, 0);
        for segment in self.segments_from(seq) {
            if segment.is_evicted() && wanted.get_or_insert_with(|| self.wanted(filter, seq)).count(segment) == Some(0)
            {
                continue;
            }
            let Some(start) = first_live(segment, seq) else { continue };
            if self.search_limit.stops(&mut loads, segment, start) {
                return Some(start);
            }
            let Some(index) = self.index(segment) else { return Some(start) };
            let from = segment.slot_from(start);
            if let Some(at) = index.subjects()[from..].iter().position(|&id| id != NONE && self.matches_id(filter, id))
            {
                return Some(segment.seq(from + at));
            }
        }
        None
    }

    /// Collects the matching subjects that have a message at or after `seq`.
    fn wanted(&self, filter: &mut Filter, seq: u64) -> Wanted {
        let is_ahead = |id: &SubjectId| self.subjects.get(*id).is_some_and(|subject| subject.last >= seq);
        let mut ids: Vec<SubjectId> = match filter.literals() {
            Some(names) => names.iter().filter_map(|name| self.subjects.find(name)).filter(is_ahead).collect(),
            None => {
                let ahead = self.subjects.iter().map(|(id, _)| id).filter(is_ahead);
                ahead.filter(|&id| self.matches_id(filter, id)).collect()
            }
        };
        ids.sort_unstable();
        ids.dedup();
        let (mut first, mut last, mut messages) = (u64::MAX, 0, 0);
        for subject in ids.iter().filter_map(|&id| self.subjects.get(id)) {
            (first, last, messages) = (first.min(subject.first), last.max(subject.last), messages + subject.count);
        }
        Wanted { ids, first, last, messages }
    }

    #[inline]
    fn matches_id(&self, filter: &mut Filter, id: SubjectId) -> bool {
        filter.matches_id(id, self.subjects.epoch, || self.subjects.get(id).map(|subject| subject.name()))
    }

    /// The first message of a subject at or after `seq`.
    fn seek(&self, id: SubjectId, seq: u64) -> Option<u64> {
        let subject = self.subjects.get(id)?;
        if seq <= subject.first {
            return Some(subject.first);
        }
        if seq > subject.last {
            return None;
        }
        if self.loaded_subject_of(seq) == Some(id) {
            return Some(seq);
        }
        if self.loaded_subject_of(seq - 1) == Some(id) {
            return self.follow_links(id, seq - 1);
        }
        if self.is_scan_shorter(id) {
            return self.find_from(id, seq);
        }
        let mut at = subject.first;
        while at < seq {
            at = self.follow_links(id, at)?;
        }
        Some(at)
    }

    /// Like `subject_of`, but `None` if the index is evicted.
    #[inline]
    fn loaded_subject_of(&self, seq: u64) -> Option<SubjectId> {
        let (at, slot) = self.locate(seq)?;
        self.segments[at].index().map(|index| index.subject(slot))
    }

    /// Returns whether scanning for one message of a subject costs less than following all of its links.
    fn is_scan_shorter(&self, id: SubjectId) -> bool {
        let count = self.subjects.get(id).map_or(1, |subject| subject.count.max(1));
        self.loading.has_evicted.get() || count > self.totals.messages / count
    }

    /// Scans from `seq` for a message with this subject.
    fn find_from(&self, id: SubjectId, seq: u64) -> Option<u64> {
        let last = self.subjects.get(id)?.last;
        let segments = self.segments_from(seq).take_while(|segment| segment.first <= last);
        let mut loads = 0;
        segments.filter(|segment| may_have(segment, id)).find_map(|segment| {
            let start = first_live(segment, seq)?;
            let index = (!self.search_limit.stops(&mut loads, segment, start)).then(|| self.index(segment));
            let Some(index) = index.flatten() else { return Some(start) };
            index.find(segment.slot_from(start), id).map(|slot| segment.seq(slot))
        })
    }

    /// Returns the subject's next message after `seq`, which may itself be deleted.
    pub(super) fn follow_links(&self, id: SubjectId, seq: u64) -> Option<u64> {
        let mut at = seq;
        while let Some((index, slot)) = self.locate(at).and_then(|(at, slot)| Some((self.segments[at].index()?, slot)))
        {
            if at != seq && index.subject(slot) == id {
                return Some(at);
            }
            let Some(next) = index.next_in_subject(slot) else { break };
            at = next;
        }
        self.find_from(id, at.max(seq + 1))
    }

    /// Like `follow_links`, but stores the result as a direct link.
    pub(super) fn next_of(&mut self, id: SubjectId, seq: u64) -> Option<u64> {
        let next = self.follow_links(id, seq)?;
        if let Some((at, slot)) = self.locate(seq) {
            if let Some(segment) = self.segments.get_mut(at) {
                segment.link(slot, next);
            }
        }
        Some(next)
    }

    /// The last message of the subject before `seq`.
    pub(super) fn previous_of(&self, id: SubjectId, seq: u64) -> Option<u64> {
        let subject = self.subjects.get(id)?;
        if !self.is_scan_shorter(id) {
            let mut at = subject.first;
            while let Some(next) = self.follow_links(id, at).filter(|&next| next < seq) {
                at = next;
            }
            return Some(at);
        }
        let end = self.segments.partition_point(|segment| segment.first < seq);
        let mut before = self.segments.range(..end).rev().filter(|segment| may_have(segment, id));
        before.find_map(|segment| match self.index(segment) {
            Some(index) => index.find_back(segment.slot_from(seq), id).map(|slot| segment.seq(slot)),
            None => first_live(segment, 0).filter(|&first| first < seq),
        })
    }

    /// Counts the messages at or after `seq` that match `filter`.
    pub fn count(&self, filter: &mut Filter, seq: u64) -> u64 {
        let prepared = filter.block_counts.take().unwrap_or_default();
        if seq > self.totals.last_seq {
            return 0;
        }
        let from_start = seq <= self.totals.first_seq;
        if filter.is_all() {
            let counts = self.segments_from(seq).map(|segment| segment.count_live(segment.slot_from(seq)) as u64);
            return if from_start { self.totals.messages } else { counts.sum() };
        }
        if self.has_evicted_after(seq) {
            return self.count_with_summaries(filter, seq, &prepared);
        }
        // Each literal that has messages on both sides of `seq` may need a scan of its own.
        if let Some(literals) = filter.literals() {
            let ids = || literals.iter().filter_map(|name| self.subjects.find(name));
            let is_split =
                |id: &SubjectId| self.subjects.get(*id).is_some_and(|one| one.first < seq && seq <= one.last);
            if literals.len() <= FEW_SUBJECTS || ids().filter(is_split).nth(FEW_SUBJECTS).is_none() {
                return ids().map(|id| self.count_of(id, seq)).sum();
            }
        }
        if from_start {
            let matching = self.subjects.iter().filter(|(_, subject)| filter.matches(subject.name()));
            return matching.map(|(_, subject)| subject.count).sum();
        }
        let count = self.count_slots(seq, |_| None, |ids| self.count_matches(filter, ids));
        filter.clear_cache();
        count
    }

    /// Returns whether a count from `seq` may need an evicted index. One from the start uses the totals of the subjects.
    fn has_evicted_after(&self, seq: u64) -> bool {
        self.loading.has_evicted.get()
            && seq > self.totals.first_seq
            && self.segments_from(seq).any(Segment::is_evicted)
    }

    fn count_with_summaries(&self, filter: &mut Filter, seq: u64, prepared: &BlockCounts) -> u64 {
        let wanted = self.wanted(filter, seq);
        let known = |segment: &Segment| prepared.get(segment).or_else(|| wanted.count(segment));
        let count = match wanted.first >= seq {
            true => wanted.messages,
            false => self.count_slots(seq, known, |ids| self.count_matches(filter, ids)),
        };
        filter.clear_cache();
        count
    }

    /// Returns the first sequences of the blocks with an index file that only their index can count.
    pub(super) fn blocks_to_count(&self, filter: &mut Filter, seq: u64) -> Vec<u64> {
        if filter.is_all() || !self.has_evicted_after(seq) {
            return Vec::new();
        }
        let wanted = self.wanted(filter, seq);
        let segments = self.segments_from(seq).take_while(|_| wanted.first < seq);
        let unknown = segments.filter(|segment| segment.has_file() && wanted.count(segment).is_none());
        unknown.map(|segment| segment.first).collect()
    }

    /// Counts the slots of an index whose subject matches.
    pub(super) fn count_matches(&self, filter: &mut Filter, ids: &[SubjectId]) -> u32 {
        match filter.literals() {
            Some([only]) => self.subjects.find(only).map_or(0, |id| count_equal(ids, id)),
            _ => ids.iter().filter(|&&id| id != NONE && self.matches_id(filter, id)).count() as u32,
        }
    }

    fn count_of(&self, id: SubjectId, seq: u64) -> u64 {
        let Some(subject) = self.subjects.get(id) else { return 0 };
        if seq <= subject.first {
            return subject.count;
        }
        if seq > subject.last {
            return 0;
        }
        if self.is_scan_shorter(id) {
            let wanted = Wanted { ids: vec![id], first: subject.first, last: subject.last, messages: subject.count };
            return self.count_slots(seq, |segment| wanted.count(segment), |ids| count_equal(ids, id));
        }
        let mut before = 0;
        let mut at = subject.first;
        while at < seq {
            before += 1;
            match self.follow_links(id, at) {
                Some(next) => at = next,
                None => break,
            }
        }
        subject.count - before
    }

    /// Adds up the matches from `seq` on. `count_index` is called for the blocks whose count is not `known`.
    fn count_slots(
        &self,
        seq: u64,
        known: impl Fn(&Segment) -> Option<u32>,
        mut count_index: impl FnMut(&[SubjectId]) -> u32,
    ) -> u64 {
        let count = |segment: &Segment| {
            let from = segment.slot_from(seq);
            match known(segment) {
                Some(count) if count == 0 || from == 0 => count as usize,
                _ => match self.index(segment) {
                    Some(index) => count_index(&index.subjects()[from..]) as usize,
                    None => segment.count_live(from),
                },
            }
        };
        self.segments_from(seq).map(count).sum::<usize>() as u64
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

    /// Returns the last sequence up to `up_to` of each matching subject, sorted.
    pub fn last_per_subject(&self, filter: &Filter, up_to: u64) -> Vec<u64> {
        let mut found: Vec<u64> = match filter.literals().filter(|literals| !literals.is_empty()) {
            Some(names) => names.iter().filter_map(|name| self.last_of(self.subjects.find(name)?, up_to)).collect(),
            None => {
                let matching = self.subjects.iter().filter(|(_, subject)| filter.matches(subject.name()));
                matching.filter_map(|(id, _)| self.last_of(id, up_to)).collect()
            }
        };
        found.sort_unstable();
        found.dedup();
        found
    }

    fn last_of(&self, id: SubjectId, up_to: u64) -> Option<u64> {
        let subject = self.subjects.get(id)?;
        if subject.last <= up_to {
            return Some(subject.last);
        }
        (subject.first <= up_to).then(|| self.previous_of(id, up_to + 1)).flatten()
    }

    /// The newest message whose subject matches, wildcards included.
    pub fn last_matching(&self, filter: &[u8]) -> Option<u64> {
        if !subject::has_wildcard(filter) {
            return self.subject_by_name(filter).map(|subject| subject.last);
        }
        let matching = self.subjects.iter().filter(|(_, subject)| subject::matches(filter, subject.name()));
        matching.map(|(_, subject)| subject.last).max()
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

/// The subjects that a lookup is for.
struct Wanted {
    /// In ascending order.
    ids: Vec<SubjectId>,
    /// The first and last sequence that any of them has.
    first: u64,
    last: u64,
    /// The number of all their messages.
    messages: u64,
}

impl Wanted {
    /// Counts their messages in a block, if that needs no index.
    fn count(&self, segment: &Segment) -> Option<u32> {
        match segment.end_seq() <= self.first || segment.first > self.last {
            true => Some(0),
            false => segment.summary.as_ref()?.count(&self.ids),
        }
    }
}

fn count_equal(ids: &[SubjectId], id: SubjectId) -> u32 {
    ids.iter().map(|&other| u32::from(other == id)).sum()
}

fn may_have(segment: &Segment, id: SubjectId) -> bool {
    segment.summary.as_ref().is_none_or(|summary| summary.count(&[id]) != Some(0))
}

/// The first message of a block at or after `seq`.
#[inline]
fn first_live(segment: &Segment, seq: u64) -> Option<u64> {
    let slot = segment.next_live(segment.slot_from(seq));
    (slot < segment.slots()).then(|| segment.seq(slot))
}
