//! Message lookup and counting by sequence, subject and time.
//!
//! Literal filters follow the per-subject links between messages. Wildcard filters scan the subject IDs in the index
//! and cache each match result.

use std::convert::Infallible;

use natsfleet_core::subjects::subject;

use super::files::BlockStorage;
use super::filter::{Filter, FEW_SUBJECTS};
use super::subjects::{SubjectId, NONE};
use super::{Store, Unreadable};

impl<B: BlockStorage> Store<B> {
    /// The first message at or after `seq`.
    pub fn next_from(&self, seq: u64) -> Option<u64> {
        let start = self.segments.partition_point(|segment| segment.end_seq() <= seq);
        self.segments.range(start..).find_map(|segment| {
            let slot = segment.next_live(segment.slot_from(seq));
            (slot < segment.slots()).then(|| segment.seq(slot))
        })
    }

    /// Returns the first message at or after `seq` that matches `filter`.
    #[inline]
    pub fn next(&mut self, filter: &mut Filter, seq: u64) -> Option<u64> {
        if seq > self.totals.last_seq {
            return None;
        }
        if filter.is_all() {
            return match self.locate(seq) {
                Some((at, slot)) if self.segments.get(at)?.subject(slot) != NONE => Some(seq),
                _ => self.next_from(seq),
            };
        }
        let seq = match filter.known_match(seq) {
            Some(known) if self.subject_of(known).is_some() => return Some(known),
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
            subject.is_some_and(|subject| filter.matches(subject.name()))
        })
    }

    fn search(&self, filter: &mut Filter, seq: u64) -> Option<u64> {
        let start = self.segments.partition_point(|segment| segment.end_seq() <= seq);
        for segment in self.segments.range(start..) {
            let from = segment.next_live(segment.slot_from(seq));
            for (at, &id) in segment.subjects.get(from..).unwrap_or(&[]).iter().enumerate() {
                if id != NONE && self.matches_id(filter, id) {
                    return Some(segment.seq(from + at));
                }
            }
        }
        None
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
        if self.subject_of(seq) == Some(id) {
            return Some(seq);
        }
        if self.subject_of(seq - 1) == Some(id) {
            return self.follow_links(id, seq - 1);
        }
        if subject.count > self.scan_length(id) {
            return self.find_from(id, seq);
        }
        let mut at = subject.first;
        while at < seq {
            at = self.follow_links(id, at)?;
        }
        Some(at)
    }

    /// Returns the average number of messages scanned to find one with this subject.
    fn scan_length(&self, id: SubjectId) -> u64 {
        self.totals.messages / self.subjects.get(id).map_or(1, |subject| subject.count.max(1))
    }

    /// Scans from `seq` for a message with this subject.
    fn find_from(&self, id: SubjectId, seq: u64) -> Option<u64> {
        let start = self.segments.partition_point(|segment| segment.end_seq() <= seq);
        let mut rest = self.segments.range(start..);
        rest.find_map(|segment| segment.find(segment.slot_from(seq), id).map(|slot| segment.seq(slot)))
    }

    /// Returns the subject's next message after `seq`, which may itself be deleted.
    pub(super) fn follow_links(&self, id: SubjectId, seq: u64) -> Option<u64> {
        let mut at = seq;
        loop {
            let Some((segment, slot)) = self.locate(at).and_then(|(at, slot)| Some((self.segments.get(at)?, slot)))
            else {
                return self.find_from(id, at);
            };
            if at != seq && segment.subject(slot) == id {
                return Some(at);
            }
            match segment.next_in_subject(slot) {
                Some(next) => at = next,
                None => return self.find_from(id, at + 1),
            }
        }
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
        if subject.count <= self.scan_length(id) {
            let mut at = subject.first;
            while let Some(next) = self.follow_links(id, at).filter(|&next| next < seq) {
                at = next;
            }
            return Some(at);
        }
        let end = self.segments.partition_point(|segment| segment.first < seq);
        let mut before = self.segments.range(..end).rev();
        before.find_map(|segment| segment.find_back(segment.slot_from(seq), id).map(|slot| segment.seq(slot)))
    }

    /// Counts the messages at or after `seq` that match `filter`.
    pub fn count(&self, filter: &mut Filter, seq: u64) -> u64 {
        if seq > self.totals.last_seq {
            return 0;
        }
        let from_start = seq <= self.totals.first_seq;
        if filter.is_all() {
            return if from_start { self.totals.messages } else { self.count_slots(seq, |_| true) };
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
        let count = self.count_slots(seq, |id| self.matches_id(filter, id));
        filter.clear_cache();
        count
    }

    fn count_of(&self, id: SubjectId, seq: u64) -> u64 {
        let Some(subject) = self.subjects.get(id) else { return 0 };
        if seq <= subject.first {
            return subject.count;
        }
        if seq > subject.last {
            return 0;
        }
        if subject.count > self.scan_length(id) {
            return self.count_slots(seq, |other| other == id);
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

    fn count_slots(&self, seq: u64, mut is_match: impl FnMut(SubjectId) -> bool) -> u64 {
        let start = self.segments.partition_point(|segment| segment.end_seq() <= seq);
        let mut count = 0;
        for segment in self.segments.range(start..) {
            let slots = segment.subjects.get(segment.slot_from(seq)..).unwrap_or(&[]);
            count += slots.iter().filter(|&&id| id != NONE && is_match(id)).count() as u64;
        }
        count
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

    /// The first message published at `time_ns` or later.
    pub fn seq_at(&mut self, time_ns: i64) -> Result<Option<u64>, Unreadable> {
        self.search_time(time_ns, Self::time_of)
    }

    /// Pins the messages that [`Store::pinned_seq_at`] reads.
    pub(crate) fn pin_seq_at(&mut self, time_ns: i64) -> Result<(), Unreadable> {
        let pin = |store: &mut Self, seq| store.pin(seq).map(|()| store.pinned(seq).map(|message| message.time_ns));
        self.search_time(time_ns, pin).map(drop)
    }

    /// Like `seq_at`, while an entry is applied.
    pub(crate) fn pinned_seq_at(&mut self, time_ns: i64) -> Option<u64> {
        let time_of = |store: &mut Self, seq| Ok::<_, Infallible>(store.pinned(seq).map(|message| message.time_ns));
        let Ok(found) = self.search_time(time_ns, time_of);
        found
    }

    fn search_time<E>(
        &mut self,
        time_ns: i64,
        mut time_of: impl FnMut(&mut Self, u64) -> Result<Option<i64>, E>,
    ) -> Result<Option<u64>, E> {
        let after = self.segments.partition_point(|segment| segment.first_time_ns < time_ns);
        if let Some(at) = after.checked_sub(1) {
            let (mut low, mut high) = (0, self.segments[at].slots());
            while low < high {
                let middle = (low + high) / 2;
                let slot = self.segments[at].next_live(middle);
                let seq = self.segments[at].seq(slot);
                // A lost message has no time. Counting it as later makes the result too early at worst.
                if slot < high && time_of(self, seq)?.is_some_and(|time| time < time_ns) {
                    low = slot + 1;
                } else {
                    high = middle;
                }
            }
            let segment = &self.segments[at];
            let slot = segment.next_live(low);
            if slot < segment.slots() {
                return Ok(Some(segment.seq(slot)));
            }
        }
        Ok(self.segments.get(after).and_then(|segment| self.next_from(segment.first)))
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

    /// Returns the inclusive ranges of deleted sequences between the first and last sequence.
    pub fn gaps(&self) -> Vec<(u64, u64)> {
        let mut gaps = Vec::new();
        let mut expected = self.totals.first_seq;
        for segment in &self.segments {
            let mut slot = segment.next_live(0);
            while slot < segment.slots() {
                let seq = segment.seq(slot);
                if seq > expected {
                    gaps.push((expected, seq - 1));
                }
                expected = seq + 1;
                slot = segment.next_live(slot + 1);
            }
        }
        if self.totals.messages > 0 && expected <= self.totals.last_seq {
            gaps.push((expected, self.totals.last_seq));
        }
        gaps
    }
}
