//! Delivered messages that await an ack, ordered by stream sequence.
//!
//! They are kept in chunks. An operation on all messages visits the chunks, and the entries of only a few.

mod chunk;
mod entry;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use chunk::{Chunk, Counts, CHUNK_ENTRIES_MAX};
pub(super) use entry::{PendingEntry, Section, PARKED};

use crate::encoding::pieces::Pieces;

/// A checkpoint encodes so many chunks in about a millisecond. With more, they are encoded as they fill.
const UNENCODED_CHUNKS_MAX: usize = if cfg!(test) { 2 } else { 64 };

#[cfg(test)]
thread_local! {
    /// How many entries this thread has read or changed.
    pub(crate) static PENDING_VISITS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

#[inline]
fn count_visits(_entries: usize) {
    #[cfg(test)]
    PENDING_VISITS.set(PENDING_VISITS.get() + _entries);
}

/// A consumer's pending messages.
#[derive(Debug, Default)]
pub(super) struct Pending {
    /// Only a sole chunk may be empty, which keeps its memory for the next delivery.
    chunks: VecDeque<Chunk>,
    /// The messages whose ack is not being replicated.
    num_ack_pending: usize,
}

/// The sequences of whole chunks that are no longer pending, in ascending order.
#[derive(Debug, Default)]
pub(crate) struct RemovedSeqs {
    chunks: VecDeque<Chunk>,
    current: std::vec::IntoIter<u64>,
}

impl RemovedSeqs {
    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.current.as_slice().is_empty()
    }
}

impl Iterator for RemovedSeqs {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        while self.current.as_slice().is_empty() {
            self.current = self.chunks.pop_front()?.into_seqs().into_iter();
        }
        self.current.next()
    }
}

/// The result of visiting one chunk in a job that goes through all of them.
#[derive(Debug)]
pub(super) struct Visit {
    pub(super) entries: u64,
    /// Where the job continues, unless this was the last chunk.
    pub(super) next_seq: Option<u64>,
}

#[inline]
fn num_ack_pending(chunk: &Chunk) -> usize {
    usize::from(chunk.counts().live - chunk.counts().ack_proposed)
}

impl Pending {
    /// Returns the number of pending messages, excluding those whose ack is being replicated.
    pub(super) fn num_ack_pending(&self) -> usize {
        self.num_ack_pending
    }

    fn sum(&self, count: impl Fn(Counts) -> u16) -> usize {
        self.chunks.iter().map(|chunk| usize::from(count(chunk.counts()))).sum()
    }

    /// Counts the messages that were delivered more than once.
    pub(super) fn count_redelivered(&self) -> usize {
        self.sum(|counts| counts.redelivered)
    }

    /// Counts the messages that wait for redelivery.
    pub(super) fn count_queued(&self) -> usize {
        self.sum(|counts| counts.queued)
    }

    pub(super) fn count_committed(&self) -> usize {
        self.sum(|counts| counts.live - counts.uncommitted)
    }

    pub(super) fn count_uncommitted(&self) -> usize {
        self.sum(|counts| counts.uncommitted)
    }

    pub(super) fn lowest_consumer_seq(&self) -> u64 {
        self.chunks.iter().map(Chunk::lowest_consumer_seq).min().unwrap_or(u64::MAX)
    }

    /// Returns a time before which no timer expires.
    pub(super) fn due_ns(&self) -> i64 {
        self.chunks.iter().map(Chunk::due_ns).min().unwrap_or(PARKED)
    }

    /// Returns whether the entries are in order and the summaries match them.
    pub(super) fn is_consistent(&self) -> bool {
        self.iter().is_sorted_by(|entry, next| entry.seq < next.seq)
            && self.chunks.iter().all(|chunk| chunk.is_consistent() && (chunk.len() > 0 || self.chunks.len() == 1))
            && self.iter().all(|entry| self.get(entry.seq) == Some(entry))
            && self.num_ack_pending == self.iter().filter(|entry| !entry.ack_proposed).count()
    }

    /// Returns the index of the chunk in which `seq` is or belongs.
    #[inline]
    fn chunk_of(&self, seq: u64) -> usize {
        match (self.chunks.get(1), self.chunks.back()) {
            (Some(second), Some(last)) if second.start <= seq => match last.start <= seq {
                true => self.chunks.len() - 1,
                false => self.chunks.partition_point(|chunk| chunk.start <= seq) - 1,
            },
            _ => 0,
        }
    }

    #[inline]
    fn change_chunk<R>(&mut self, at: usize, change: impl FnOnce(&mut Chunk) -> R) -> Option<R> {
        let chunk = self.chunks.get_mut(at)?;
        self.num_ack_pending -= num_ack_pending(chunk);
        let result = change(chunk);
        self.num_ack_pending += num_ack_pending(chunk);
        Some(result)
    }

    #[inline]
    pub(super) fn get(&self, seq: u64) -> Option<PendingEntry> {
        self.chunks.get(self.chunk_of(seq))?.get(seq)
    }

    /// Changes a message's entry. Returns `None` if it is not pending.
    #[inline]
    pub(super) fn update<R>(&mut self, seq: u64, change: impl FnOnce(&mut PendingEntry) -> R) -> Option<R> {
        self.change_chunk(self.chunk_of(seq), |chunk| chunk.update(seq, change))?
    }

    /// Inserts a message that is not pending yet.
    #[inline]
    pub(super) fn insert(&mut self, entry: PendingEntry) {
        let mut at = self.chunk_of(entry.seq);
        if self.chunks.get(at).is_none_or(Chunk::is_full) {
            at = self.make_room(at, entry.seq);
        }
        self.change_chunk(at, |chunk| chunk.insert(entry));
    }

    /// Adds a chunk because the one at `at` is full or missing, and returns the index of the one for `seq`.
    #[cold]
    fn make_room(&mut self, at: usize, seq: u64) -> usize {
        let is_last = at + 1 == self.chunks.len();
        match self.chunks.get_mut(at) {
            None => self.chunks = [Chunk::new(0, VecDeque::new())].into(),
            Some(full) if is_last && full.ends_before(seq) => {
                self.chunks.push_back(Chunk::new(seq, VecDeque::with_capacity(CHUNK_ENTRIES_MAX)));
            }
            Some(full) => {
                let later = full.split();
                self.chunks.insert(at + 1, later);
            }
        }
        // The binary search needs ascending starts.
        self.chunks[0].start = 0;
        self.chunk_of(seq)
    }

    #[inline]
    pub(super) fn remove(&mut self, seq: u64) -> Option<PendingEntry> {
        let at = self.chunk_of(seq);
        let found = self.change_chunk(at, |chunk| chunk.remove(seq))??;
        if self.chunks.len() > 1 {
            self.merge(at);
        }
        Some(found)
    }

    /// Like [`Chunk::shorten_first_run`]. The caller removes the run's last message, which also merges its chunk.
    #[inline]
    pub(super) fn shorten_first_run(&mut self, end: u64) -> usize {
        self.change_chunk(0, |chunk| chunk.shorten_first_run(end)).unwrap_or(0)
    }

    /// Drops an empty chunk or joins a small one with a neighbour, so that the chunks stay a quarter full on average.
    fn merge(&mut self, at: usize) {
        let len = self.chunks[at].len();
        let fits = |other: &usize| self.chunks.get(*other).is_some_and(|one| len + one.len() <= CHUNK_ENTRIES_MAX / 2);
        if len == 0 {
            self.chunks.remove(at);
        } else if let Some(other) = [at.wrapping_sub(1), at + 1].into_iter().find(fits) {
            if let Some(later) = self.chunks.remove(at.max(other)) {
                self.chunks[at.min(other)].append(&later);
            }
        }
    }

    /// Removes most messages before `seq` without visiting them. The caller removes the others one by one.
    #[inline]
    pub(super) fn remove_chunks_before(&mut self, seq: u64) -> RemovedSeqs {
        let chunks: VecDeque<Chunk> = self.chunks.drain(..self.chunk_of(seq)).collect();
        self.num_ack_pending -= chunks.iter().map(num_ack_pending).sum::<usize>();
        RemovedSeqs { chunks, ..RemovedSeqs::default() }
    }

    /// Removes the first message if it is before `seq`, and returns its sequence.
    #[inline]
    pub(super) fn pop_before(&mut self, seq: u64) -> Option<u64> {
        let first = self.first().filter(|entry| entry.seq < seq)?;
        self.remove(first.seq).map(|entry| entry.seq)
    }

    /// Marks a message's ack as proposed. Returns false if it is not pending.
    #[inline]
    pub(super) fn mark_ack_proposed(&mut self, seq: u64) -> bool {
        self.update(seq, |entry| (entry.ack_proposed, entry.due_ns) = (true, PARKED)).is_some()
    }

    /// Marks the acks of all messages before `seq` as proposed.
    pub(super) fn mark_acks_proposed_before(&mut self, seq: u64) {
        for at in 0..=self.chunk_of(seq) {
            self.change_chunk(at, |chunk| chunk.propose_acks_before(seq));
        }
    }

    /// Forgets the timers, the queued redeliveries and the proposed acks.
    pub(super) fn stop_timers(&mut self) {
        self.chunks.iter_mut().for_each(Chunk::stop_timers);
        self.num_ack_pending = self.sum(|counts| counts.live);
    }

    /// Takes back the deliveries that are not committed.
    pub(super) fn discard_unrecorded(&mut self) {
        for chunk in self.chunks.iter_mut().filter(|chunk| chunk.counts().unrecorded > 0) {
            chunk.retain(|entry| {
                entry.attempts = entry.attempts.saturating_sub(std::mem::take(&mut entry.unrecorded));
                entry.attempts > 0
            });
        }
        self.chunks.retain(|chunk| chunk.len() > 0);
        self.num_ack_pending = self.chunks.iter().map(num_ack_pending).sum();
    }

    fn describe_visit(&self, at: usize) -> Visit {
        let entries = self.chunks.get(at).map_or(0, |chunk| chunk.len() as u64);
        Visit { entries, next_seq: self.chunks.get(at + 1).map(|next| next.start) }
    }

    /// Changes all entries of the chunk in which `seq` belongs.
    pub(super) fn update_chunk(&mut self, seq: u64, mut change: impl FnMut(&mut PendingEntry)) -> Visit {
        let at = self.chunk_of(seq);
        self.change_chunk(at, |chunk| {
            chunk.retain(|entry| {
                change(entry);
                true
            });
        });
        self.describe_visit(at)
    }

    /// Changes all entries, in ascending order.
    pub(super) fn update_all(&mut self, mut change: impl FnMut(&mut PendingEntry)) {
        let mut next_seq = Some(0);
        while let Some(seq) = next_seq {
            next_seq = self.update_chunk(seq, &mut change).next_seq;
        }
    }

    /// Returns the expired messages of the first chunk from `seq` on that may have any. The caller stops their timers.
    pub(super) fn take_expired(&mut self, seq: u64, now_ns: i64) -> Option<(Vec<u64>, Visit)> {
        let at = (self.chunk_of(seq)..self.chunks.len()).find(|&at| self.chunks[at].due_ns() <= now_ns)?;
        Some((self.chunks[at].take_expired(now_ns), self.describe_visit(at)))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = PendingEntry> + '_ {
        self.chunks.iter().flat_map(Chunk::iter)
    }

    pub(super) fn iter_from(&self, seq: u64) -> impl Iterator<Item = PendingEntry> + '_ {
        self.chunks.range(self.chunk_of(seq)..).flat_map(Chunk::iter).skip_while(move |entry| entry.seq < seq)
    }

    #[inline]
    pub(super) fn first(&self) -> Option<PendingEntry> {
        self.chunks.front()?.first()
    }

    /// Returns the first message that has a delivery in the log.
    #[inline]
    pub(super) fn first_committed(&self) -> Option<PendingEntry> {
        let chunk = self.chunks.iter().find(|chunk| chunk.counts().live > chunk.counts().uncommitted)?;
        chunk.iter().find(PendingEntry::is_committed)
    }

    pub(super) fn last(&self) -> Option<PendingEntry> {
        self.chunks.back()?.iter().next_back()
    }

    pub(super) fn last_before(&self, seq: u64) -> Option<PendingEntry> {
        (0..=self.chunk_of(seq)).rev().find_map(|at| self.chunks.get(at)?.last_before(seq))
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Writes one section for the committed entries. The bytes of a chunk are shared until it changes.
    pub(super) fn save(&self, section: Section, out: &mut Pieces) {
        match self.chunks.len() {
            1 => self.chunks[0].encode(section, out.open()),
            _ => self.chunks.iter().for_each(|chunk| out.share(chunk.encoded(section))),
        }
    }

    /// Encodes the chunks that the log has completed with the deliveries of `seqs`, so that a checkpoint need not.
    pub(super) fn encode_completed(&self, seqs: RangeInclusive<u64>) {
        if self.chunks.len() > UNENCODED_CHUNKS_MAX {
            for chunk in (self.chunk_of(*seqs.start())..self.chunk_of(*seqs.end())).map(|at| &self.chunks[at]) {
                Section::ALL.into_iter().for_each(|section| _ = chunk.encoded(section));
            }
        }
    }
}
