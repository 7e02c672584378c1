//! Loads indexes when lookups need them, evicts unused ones, and deals with those that cannot be loaded.
//! See `docs/design/storage.md#indexes`.
//!
//! A corrupt index file is replaced from its block. If that fails too, the index is unavailable until
//! [`Store::retry_indexes`] succeeds. A lookup that needs it meanwhile is a *miss*: it answers as if every message of the
//! block matched, and those messages cannot be read, so no reader passes over one.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use super::damage::UNKNOWN_SUBJECT;
use super::files::{BlockStorage, FileName, StorageError};
use super::index_file::{self, Rebuilt};
use super::segment::{Columns, Index, Segment, SLOT_BYTES};
use super::work::LOAD_WORK;
use super::{Store, Unreadable};

/// What lookups change, although they only borrow the store.
#[derive(Debug, Default)]
pub(super) struct Loading {
    /// The segment at which the search for an unused index continues.
    hand: Cell<usize>,
    /// Some index has been evicted or was never loaded, so the links between messages have gaps.
    pub(super) has_evicted: Cell<bool>,
    /// Why an index cannot be loaded, by block.
    pub(super) unavailable: RefCell<BTreeMap<u64, String>>,
    findings: RefCell<Vec<String>>,
    /// The first miss since `take_miss`.
    miss: RefCell<Option<Unreadable>>,
    /// Why the totals of the subjects are wrong and could not be counted again.
    pub(super) miscounted: Option<Unreadable>,
}

impl Loading {
    #[inline]
    pub(super) fn needs_repair(&self) -> bool {
        !self.unavailable.borrow().is_empty() || !self.findings.borrow().is_empty() || self.miscounted.is_some()
    }
}

impl<B: BlockStorage> Store<B> {
    /// Returns a segment's index, or records a miss.
    #[inline]
    pub(super) fn index<'a>(&'a self, segment: &'a Segment) -> Option<Index<'a>> {
        self.try_index(segment).map_err(|cause| _ = self.loading.miss.borrow_mut().get_or_insert(cause)).ok()
    }

    /// Like `index`, for a caller that can stop with an error.
    #[inline]
    pub(super) fn try_index<'a>(&'a self, segment: &'a Segment) -> Result<Index<'a>, Unreadable> {
        match segment.index() {
            Some(index) => {
                segment.mark_used();
                Ok(index)
            }
            None => self.load_index(segment),
        }
    }

    #[cold]
    fn load_index<'a>(&'a self, segment: &'a Segment) -> Result<Index<'a>, Unreadable> {
        let is_known = self.loading.unavailable.borrow().contains_key(&segment.block);
        if !is_known && !self.load_file(segment) {
            match self.rebuild_index(segment) {
                Ok(rebuilt) if rebuilt.unknown.is_empty() && rebuilt.before_gaps.is_empty() => {
                    self.adopt_rebuilt(segment, rebuilt.columns)
                }
                Ok(_) => self.mark_unavailable(segment, "its index is being rebuilt".into()),
                Err(error) => self.mark_unavailable(segment, error.to_string()),
            }
        }
        segment.index().ok_or_else(|| self.unavailability(segment))
    }

    /// The block has the same information as the file, so it does not matter why this fails.
    fn load_file(&self, segment: &Segment) -> bool {
        self.evict_until(|| self.cache.has_room(segment.slots() * SLOT_BYTES), 2);
        self.cache.count_load();
        self.add_work(LOAD_WORK);
        let columns = index_file::read(&self.blocks, segment.block, index_file::file_bytes(segment));
        let Some(mut columns) = columns else { return false };
        // A file that was written again lacks the messages that were removed after the older checkpoint.
        if !segment.mask_removed(&mut columns.subjects).is_empty() {
            return false;
        }
        segment.set_columns(columns);
        self.allow_eviction(segment);
        true
    }

    /// The next checkpoint writes the file again.
    fn adopt_rebuilt(&self, segment: &Segment, columns: Columns) {
        segment.set_columns(columns);
        segment.set_has_file(false);
        let finding = format!("{} is corrupt; rebuilt from its block", FileName::Index(segment.block));
        self.loading.findings.borrow_mut().push(finding);
    }

    fn mark_unavailable(&self, segment: &Segment, reason: String) {
        self.loading.unavailable.borrow_mut().insert(segment.block, reason);
    }

    fn unavailability(&self, segment: &Segment) -> Unreadable {
        let reason = self.loading.unavailable.borrow().get(&segment.block).cloned().unwrap_or_default();
        Unreadable { seq: segment.seq(segment.head as usize), system_error: Some(reason) }
    }

    /// Returns the first miss since the last call. What was decided from the lookups since then may be wrong.
    #[inline]
    pub(crate) fn take_miss(&mut self) -> Option<Unreadable> {
        self.loading.miss.get_mut().take()
    }

    /// Fails if there was a miss since `take_miss`.
    #[inline]
    pub(crate) fn check_no_miss(&self) -> Result<(), Unreadable> {
        self.loading.miss.borrow().clone().map_or(Ok(()), Err)
    }

    /// Loads the index that removing a message needs.
    #[inline]
    pub(crate) fn prepare_removal(&mut self, seq: u64) -> Result<(), Unreadable> {
        let Some((at, _)) = self.locate_live(seq) else { return Ok(()) };
        self.try_index(&self.segments[at]).map(drop)
    }

    pub(crate) fn take_index_findings(&mut self) -> Vec<String> {
        self.loading.findings.take()
    }

    /// Returns whether an index is unavailable.
    pub(crate) fn lacks_index(&self) -> bool {
        !self.loading.unavailable.borrow().is_empty() || self.loading.miscounted.is_some()
    }

    /// Tries again to load the unavailable indexes. Returns true if one was loaded.
    pub(crate) fn retry_indexes(&mut self) -> bool {
        let (mut must_recount, mut has_loaded) = (self.loading.miscounted.is_some(), false);
        for block in std::mem::take(self.loading.unavailable.get_mut()).into_keys() {
            let Some(at) = self.position_of(block) else { continue };
            match self.recover_index(at) {
                Ok(has_unknown) => (must_recount, has_loaded) = (must_recount | has_unknown, true),
                // The failed read has the error logged, and the other replicas asked whether they can take over.
                Err(cause) => _ = self.message(cause.seq),
            }
        }
        has_loaded | (must_recount && self.recount().is_ok())
    }

    /// Loads an index, even if its file and some records are damaged. Returns true if the subjects of those messages
    /// became unknown, which calls for a `recount`.
    fn recover_index(&mut self, at: usize) -> Result<bool, Unreadable> {
        let segment = &self.segments[at];
        self.loading.unavailable.get_mut().remove(&segment.block);
        if !segment.is_evicted() || self.load_file(segment) {
            return Ok(false);
        }
        // Without its outline, a freed block is rebuilt like one that is missing. Any other error recurs below.
        let _verified = self.verify_outline(at);
        let segment = &self.segments[at];
        let Rebuilt { mut columns, unknown, before_gaps } = self.rebuild_index(segment).map_err(|error| {
            self.mark_unavailable(segment, error.to_string());
            self.unavailability(segment)
        })?;
        // Messages with neither an index entry nor a record stay, under a stand-in subject and without size.
        let mut lengths = before_gaps;
        for &slot in &unknown {
            columns.subjects[slot] = self.subjects.intern(UNKNOWN_SUBJECT);
            let seq = segment.seq(slot);
            lengths.insert(seq, 0);
            self.damage.forget(seq);
            if !self.copies.contains_key(&seq) {
                self.damage.corrupt.insert(seq);
            }
            self.damage.suspects.insert(segment.block);
        }
        self.adopt_rebuilt(segment, columns);
        if !lengths.is_empty() {
            let segment = &mut self.segments[at];
            self.obsolete.push((FileName::Index(segment.block), self.checkpoints));
            segment.keep_live();
            set_lengths(segment, &lengths);
            segment.count_totals();
        }
        Ok(!unknown.is_empty())
    }

    /// Reads every index, and computes the totals of the blocks and subjects and the links between messages from them.
    pub(crate) fn recount(&mut self) -> Result<(), StorageError> {
        /// The first and last sequence of a subject, and its number of messages.
        type Counted = (u64, u64, u64);
        let mut counted: Vec<Counted> = Vec::new();
        for at in (0..self.segments.len()).rev() {
            if let Err(cause) = self.recover_index(at) {
                self.loading.miscounted = Some(cause.clone());
                // The caller has changed the sizes of some messages.
                self.sum_bytes();
                return Err(cause.into());
            }
            counted.resize(self.subjects.id_count(), Counted::default());
            let segment = &mut self.segments[at];
            segment.count_totals();
            segment.relink(|id, seq| {
                let (first, last, count) = counted.get_mut(id as usize)?;
                (*last, *count) = (seq.max(*last), *count + 1);
                Some(std::mem::replace(first, seq)).filter(|_| *count > 1)
            });
            if segment.has_file() && !self.options.keeps_indexes && !self.is_checkpointing {
                segment.summarize();
                segment.allow_eviction(&self.cache);
            }
        }
        counted.resize(self.subjects.id_count(), Counted::default());
        for (id, (first, last, count)) in (0..).zip(counted) {
            self.subjects.set_totals(id, first, last, count);
        }
        (self.loading.miscounted, self.prepared_matches) = (None, None);
        self.sum_bytes();
        Ok(())
    }

    /// A checkpoint may come from a memory store, which counts sizes differently.
    pub(super) fn sum_bytes(&mut self) {
        if !self.options.in_memory {
            self.totals.bytes = self.segments.iter().map(|segment| segment.live_bytes).sum();
        }
        self.count_freed();
    }

    pub(super) fn allow_eviction(&self, segment: &Segment) {
        if !self.options.keeps_indexes {
            segment.allow_eviction(&self.cache);
        }
    }

    /// Changes [`super::StoreOptions::keeps_indexes`]. Eviction begins after the next checkpoint.
    pub(crate) fn keep_indexes(&mut self, keeps_indexes: bool) {
        if !std::mem::replace(&mut self.options.keeps_indexes, keeps_indexes) && keeps_indexes {
            self.segments.iter().for_each(Segment::forbid_eviction);
        }
    }

    /// Evicts indexes that were not used since the last call, until the cache is trimmed.
    pub fn evict_indexes(&self) {
        self.evict_until(|| self.cache.is_trimmed(), 1);
    }

    /// The clock algorithm: an index that was used survives one round.
    fn evict_until(&self, is_done: impl Fn() -> bool, rounds: usize) {
        let hand = &self.loading.hand;
        for _ in (0..rounds * self.segments.len()).take_while(|_| !self.options.keeps_indexes && !is_done()) {
            hand.set((hand.get() + 1) % self.segments.len());
            let segment = &self.segments[hand.get()];
            segment.evict_if_unused();
            self.loading.has_evicted.set(self.loading.has_evicted.get() || segment.is_evicted());
        }
    }
}

/// Sets the lengths of a sparse segment's records, by sequence.
fn set_lengths(segment: &mut Segment, lengths: &BTreeMap<u64, u32>) {
    let Some(sparse) = segment.sparse.as_deref_mut() else { return };
    for (delta, stored) in sparse.seq_deltas.iter().zip(&mut sparse.lengths) {
        *stored = lengths.get(&(segment.first + u64::from(*delta))).copied().unwrap_or(*stored);
    }
}
