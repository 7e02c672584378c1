//! Consecutive pending messages with a summary, so that a question or a change that concerns all of them visits none.
//!
//! Entries are added at the back and mostly removed near the front. Removal from the middle leaves a temporary
//! tombstone.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::sync::Arc;

use super::entry::{PendingEntry, PARKED};
use super::{count_visits, Section};

/// Unit tests have short chunks, so that a few messages fill several.
pub(super) const CHUNK_ENTRIES_MAX: usize = if cfg!(test) { 8 } else { 1024 };

/// How many entries of a chunk are in each state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) live: u16,
    pub(super) ack_proposed: u16,
    /// Queued for redelivery and not acknowledged since.
    pub(super) queued: u16,
    pub(super) redelivered: u16,
    /// At least one delivery is not committed.
    pub(super) unrecorded: u16,
    /// No delivery is committed.
    pub(super) uncommitted: u16,
}

impl Counts {
    #[inline]
    fn combine(&mut self, entry: &PendingEntry, combine: impl Fn(u16, u16) -> u16) {
        self.live = combine(self.live, 1);
        self.ack_proposed = combine(self.ack_proposed, entry.ack_proposed.into());
        self.queued = combine(self.queued, (entry.queued & !entry.ack_proposed).into());
        self.redelivered = combine(self.redelivered, (entry.attempts > 1).into());
        self.unrecorded = combine(self.unrecorded, (entry.unrecorded > 0).into());
        self.uncommitted = combine(self.uncommitted, (!entry.is_committed()).into());
    }

    #[inline]
    fn add(&mut self, entry: &PendingEntry) {
        self.combine(entry, |count, one| count + one);
    }

    #[inline]
    fn subtract(&mut self, entry: &PendingEntry) {
        self.combine(entry, |count, one| count - one);
    }
}

/// Changes to all entries of a chunk. Reading an entry applies them to a copy, and the next write to the entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Deferred {
    stops_timers: bool,
    proposes_acks: bool,
}

impl Deferred {
    #[inline]
    fn apply(self, mut entry: PendingEntry) -> PendingEntry {
        if self.stops_timers {
            (entry.undelivered, entry.due_ns, entry.ack_proposed, entry.queued) = (0, PARKED, false, false);
        }
        if self.proposes_acks {
            (entry.ack_proposed, entry.due_ns) = (true, PARKED);
        }
        entry
    }
}

/// What is computed from the entries when it is first needed, and kept until one of their saved fields changes.
#[derive(Debug, Default)]
struct Derived {
    encoded: [OnceCell<Arc<Vec<u8>>>; Section::ALL.len()],
    lowest_consumer_seq: OnceCell<u64>,
}

#[derive(Debug)]
pub(super) struct Chunk {
    /// No sequence in this chunk is lower, and all in the earlier ones are. That of the first chunk is ignored.
    pub(super) start: u64,
    /// Neither end is a tombstone.
    list: VecDeque<PendingEntry>,
    counts: Counts,
    /// No timer expires before this time.
    due_ns: i64,
    deferred: Deferred,
    derived: OnceCell<Box<Derived>>,
}

impl Chunk {
    pub(super) fn new(start: u64, list: VecDeque<PendingEntry>) -> Self {
        let (counts, deferred, derived) = Default::default();
        let mut chunk = Self { start, list, counts, due_ns: PARKED, deferred, derived };
        chunk.retain(|_| true);
        chunk
    }

    #[inline]
    pub(super) fn counts(&self) -> Counts {
        self.counts
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.counts.live.into()
    }

    pub(super) fn due_ns(&self) -> i64 {
        self.due_ns
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.list.len() >= CHUNK_ENTRIES_MAX
    }

    /// Returns whether all entries are before `seq`.
    #[inline]
    pub(super) fn ends_before(&self, seq: u64) -> bool {
        self.list.back().is_none_or(|last| last.seq < seq)
    }

    #[inline]
    fn index_of(&self, seq: u64) -> Result<usize, usize> {
        // Fast path: with consecutive sequences, the index is the offset from the first.
        let guess = self.list.front().and_then(|first| usize::try_from(seq.checked_sub(first.seq)?).ok());
        if let Some(at) = guess.filter(|&at| self.list.get(at).is_some_and(|entry| entry.seq == seq)) {
            return Ok(at);
        }
        self.list.binary_search_by_key(&seq, |entry| entry.seq)
    }

    #[inline]
    fn read(&self, entry: &PendingEntry) -> Option<PendingEntry> {
        count_visits(1);
        (!entry.removed).then(|| self.deferred.apply(*entry))
    }

    #[inline]
    pub(super) fn get(&self, seq: u64) -> Option<PendingEntry> {
        self.read(self.list.get(self.index_of(seq).ok()?)?)
    }

    #[inline]
    pub(super) fn first(&self) -> Option<PendingEntry> {
        self.read(self.list.front()?)
    }

    pub(super) fn last_before(&self, seq: u64) -> Option<PendingEntry> {
        let (Ok(end) | Err(end)) = self.index_of(seq);
        self.list.range(..end).rev().find_map(|entry| self.read(entry))
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = PendingEntry> + '_ {
        self.list.iter().filter_map(|entry| self.read(entry))
    }

    pub(super) fn into_seqs(self) -> Vec<u64> {
        self.iter().map(|entry| entry.seq).collect()
    }

    #[inline]
    fn apply_deferred(&mut self) {
        if self.deferred != Deferred::default() {
            self.retain(|_| true);
        }
    }

    /// Inserts a message that is not pending yet.
    #[inline]
    pub(super) fn insert(&mut self, entry: PendingEntry) {
        self.apply_deferred();
        if self.ends_before(entry.seq) {
            self.list.push_back(entry);
        } else {
            match self.index_of(entry.seq) {
                Ok(at) => {
                    let replaced = std::mem::replace(&mut self.list[at], entry);
                    if !replaced.removed {
                        self.counts.subtract(&replaced);
                    }
                }
                Err(at) => self.list.insert(at, entry),
            }
        }
        self.counts.add(&entry);
        self.due_ns = self.due_ns.min(entry.due_ns);
        self.derived.take();
    }

    #[inline]
    pub(super) fn update<R>(&mut self, seq: u64, change: impl FnOnce(&mut PendingEntry) -> R) -> Option<R> {
        self.apply_deferred();
        let at = self.index_of(seq).ok()?;
        let entry = self.list.get_mut(at).filter(|entry| !entry.removed)?;
        count_visits(1);
        let before = *entry;
        let result = change(entry);
        self.counts.subtract(&before);
        self.counts.add(entry);
        self.due_ns = self.due_ns.min(entry.due_ns);
        if self.derived.get().is_some() && !entry.is_saved_like(&before) {
            self.derived.take();
        }
        Some(result)
    }

    #[inline]
    pub(super) fn remove(&mut self, seq: u64) -> Option<PendingEntry> {
        let at = self.index_of(seq).ok()?;
        let found = self.read(self.list.get(at)?)?;
        self.list[at].removed = true;
        self.counts.subtract(&found);
        self.derived.take();
        while self.list.front().is_some_and(|entry| entry.removed) {
            self.list.pop_front();
        }
        while self.list.back().is_some_and(|entry| entry.removed) {
            self.list.pop_back();
        }
        if self.list.is_empty() {
            (self.due_ns, self.deferred) = (PARKED, Deferred::default());
        } else if self.list.len() > CHUNK_ENTRIES_MAX / 16 && self.list.len() > self.len() * 2 {
            self.list.retain(|entry| !entry.removed);
        }
        Some(found)
    }

    /// Removes all but the last of the first entries that are committed, consecutive in both sequences and before `end`.
    /// Returns how many it has removed.
    #[inline]
    pub(super) fn shorten_first_run(&mut self, end: u64) -> usize {
        let Some(&first) = self.list.front() else { return 0 };
        let mut length: usize = 0;
        for entry in &self.list {
            let is_next = entry.seq - first.seq == length as u64
                && entry.consumer_seq.checked_sub(first.consumer_seq) == Some(length as u64);
            if !is_next || entry.seq >= end || entry.removed || !entry.is_committed() {
                break;
            }
            length += 1;
        }
        count_visits(length);
        let count = length.saturating_sub(1);
        for entry in self.list.drain(..count) {
            self.counts.subtract(&self.deferred.apply(entry));
        }
        if count > 0 {
            self.derived.take();
        }
        count
    }

    /// Keeps the entries for which `keep` is true. It may change them.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&mut PendingEntry) -> bool) {
        count_visits(self.list.len());
        let deferred = std::mem::take(&mut self.deferred);
        let (mut counts, mut due_ns, mut is_saved_alike) = (Counts::default(), PARKED, true);
        self.list.retain_mut(|entry| {
            let before = *entry;
            *entry = deferred.apply(before);
            if entry.removed {
                return false;
            }
            let is_kept = keep(entry);
            is_saved_alike &= is_kept && entry.is_saved_like(&before);
            if is_kept {
                counts.add(entry);
                due_ns = due_ns.min(entry.due_ns);
            }
            is_kept
        });
        (self.counts, self.due_ns) = (counts, due_ns);
        if !is_saved_alike {
            self.derived.take();
        }
    }

    /// Moves the later half into a new chunk.
    pub(super) fn split(&mut self) -> Self {
        self.apply_deferred();
        let later = self.list.split_off(self.list.len() / 2);
        let start = later.front().map_or(u64::MAX, |entry| entry.seq);
        *self = Self::new(self.start, std::mem::take(&mut self.list));
        Self::new(start, later)
    }

    pub(super) fn append(&mut self, later: &Self) {
        self.retain(|_| true);
        later.iter().for_each(|entry| self.insert(entry));
    }

    /// Forgets all that only a leader knows of the entries, apart from their uncommitted deliveries.
    pub(super) fn stop_timers(&mut self) {
        self.deferred = Deferred { stops_timers: true, proposes_acks: false };
        (self.counts.ack_proposed, self.counts.queued, self.due_ns) = (0, 0, PARKED);
    }

    /// Marks the acks of the entries before `seq` as proposed.
    pub(super) fn propose_acks_before(&mut self, seq: u64) {
        if self.ends_before(seq) {
            self.deferred.proposes_acks = true;
            (self.counts.ack_proposed, self.counts.queued, self.due_ns) = (self.counts.live, 0, PARKED);
            return;
        }
        self.apply_deferred();
        let before = self.list.iter_mut().take_while(|entry| entry.seq < seq);
        for entry in before.filter(|entry| !entry.removed) {
            count_visits(1);
            self.counts.subtract(entry);
            (entry.ack_proposed, entry.due_ns) = (true, PARKED);
            self.counts.add(entry);
        }
    }

    /// Returns the messages whose timers have expired. The caller must stop those timers.
    pub(super) fn take_expired(&mut self, now_ns: i64) -> Vec<u64> {
        let (mut expired, mut due_ns) = (Vec::new(), PARKED);
        for entry in self.iter() {
            match entry.due_ns <= now_ns {
                true => expired.push(entry.seq),
                false => due_ns = due_ns.min(entry.due_ns),
            }
        }
        self.due_ns = due_ns;
        expired
    }

    pub(super) fn lowest_consumer_seq(&self) -> u64 {
        *self.derived.get_or_init(Box::default).lowest_consumer_seq.get_or_init(|| self.find_lowest_consumer_seq())
    }

    fn find_lowest_consumer_seq(&self) -> u64 {
        self.iter().map(|entry| entry.consumer_seq).min().unwrap_or(u64::MAX)
    }

    pub(super) fn encode(&self, section: Section, out: &mut Vec<u8>) {
        self.iter().filter(PendingEntry::is_committed).for_each(|entry| entry.encode(section, out));
    }

    /// Like `encode`, but keeps the bytes.
    pub(super) fn encoded(&self, section: Section) -> &Arc<Vec<u8>> {
        self.derived.get_or_init(Box::default).encoded[section as usize].get_or_init(|| {
            let mut bytes = Vec::with_capacity(self.len() * section.entry_bytes());
            self.encode(section, &mut bytes);
            Arc::new(bytes)
        })
    }

    /// Returns whether the summary and all that is derived match the entries.
    pub(super) fn is_consistent(&self) -> bool {
        let mut counts = Counts::default();
        self.iter().for_each(|entry| counts.add(&entry));
        let is_current = |derived: &Derived| {
            derived.lowest_consumer_seq.get().is_none_or(|&lowest| lowest == self.find_lowest_consumer_seq())
                && Section::ALL.into_iter().all(|section| {
                    let mut bytes = Vec::new();
                    self.encode(section, &mut bytes);
                    derived.encoded[section as usize].get().is_none_or(|encoded| **encoded == bytes)
                })
        };
        counts == self.counts
            && self.list.len() <= CHUNK_ENTRIES_MAX
            && self.iter().all(|entry| self.due_ns <= entry.due_ns)
            && self.derived.get().is_none_or(|derived| is_current(derived))
    }
}
