//! Committed entries that wait, because they or a [read](super::reads) take more than one step (the stream is
//! *busy*), or because the first one needs a message that cannot be read (the stream is *stalled*).
//!
//! An entry cannot know beforehand which indexes it needs. If it lacks one, its output is discarded and the stream's state
//! is invalid, until the caller has opened the stream anew and replayed the log.

use std::collections::VecDeque;
use std::sync::Arc;

use super::apply::Cursor;
use super::loss::Loss;
use super::Stream;
use crate::api::Effects;
use crate::store::{BlockStorage, Halt, Step, StorageError, Store, Unreadable};

/// The entries that are committed but not applied. Empty unless the stream is busy or stalled.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    entries: VecDeque<(u64, Arc<Vec<u8>>)>,
    bytes: usize,
    /// How much of the first entry is applied, and the message that keeps it from going on, if any.
    cursor: Option<Box<Cursor>>,
    cause: Option<Unreadable>,
    /// The losses that these entries declare.
    losses: Vec<Loss>,
    /// The entries up to this index may have been applied before, with the messages that are given up.
    replayed_until: u64,
    /// Entries are applied without the messages that cannot be read.
    passes_unreadable: bool,
    /// The first entry went on without an index.
    must_reopen: bool,
}

impl Backlog {
    #[inline]
    pub(super) fn is_stalled(&self) -> bool {
        self.cause.is_some()
    }

    fn halt(&mut self, cursor: Cursor, halt: Halt) {
        self.cursor = Some(Box::new(cursor));
        self.cause = match halt {
            Halt::Unreadable(cause) => Some(cause),
            Halt::Unfinished => None,
        };
    }

    fn push(&mut self, index: u64, data: &Arc<Vec<u8>>) {
        if self.entries.back().is_none_or(|(last, _)| *last < index) {
            self.losses.extend(Loss::find(data));
            self.bytes += data.len();
            self.entries.push_back((index, Arc::clone(data)));
        }
    }

    /// Returns the loss without whose messages entry `index` may go on, if it includes the one at `seq`.
    ///
    /// The declaration of a loss follows the entry that waits for the message, so it takes effect early. That is safe
    /// only if no replica had applied that entry, with the message.
    fn dispensable(&self, index: u64, seq: u64, store: &Store<impl BlockStorage>) -> Option<Loss> {
        if self.must_reopen || store.is_given_up(seq) {
            return None;
        }
        if self.passes_unreadable {
            let mut seqs = store.unreadable();
            seqs.insert(seq);
            return Some(Loss { seqs, applied_max: 0, replayed_until: u64::MAX });
        }
        self.losses.iter().find(|loss| loss.applied_max < index && loss.seqs.contains(seq)).cloned()
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Applies a committed entry. If it needs a message that cannot be read, it and all later entries are kept until
    /// [`crate::repair::Repair`] has dealt with that message.
    pub fn apply(&mut self, index: u64, data: &[u8], out: &mut Effects) {
        self.apply_within(Step::UNLIMITED, index, &Arc::new(data.to_vec()), out);
        self.continue_applying(Step::UNLIMITED, out);
    }

    /// Like [`Stream::apply`], but leaves the stream [busy](Stream::is_busy) if the step ends first. The caller should then
    /// keep further entries until the stream has finished, or it would never get to deliver or write a checkpoint.
    pub fn apply_within(&mut self, step: Step, index: u64, data: &Arc<Vec<u8>>, out: &mut Effects) {
        self.leader.set_record_backlog(false);
        if self.backlog.entries.is_empty() && !self.is_reading() {
            let mut cursor = Cursor::default();
            let Err(halt) = self.apply_or_discard(index, data, (&mut cursor, step), out) else { return };
            self.backlog.halt(cursor, halt);
        }
        let losses = self.backlog.losses.len();
        self.backlog.push(index, data);
        if self.backlog.is_stalled() && (self.backlog.losses.len() > losses || self.backlog.passes_unreadable) {
            self.resume_within(step, out);
        }
    }

    /// Returns whether committed entries wait for [`Stream::continue_applying`]. A busy stream may be in the middle of an
    /// entry: it delivers nothing, writes no checkpoint and must not start to lead, and reads should wait.
    #[inline]
    pub fn is_busy(&self) -> bool {
        !self.backlog.entries.is_empty() && !self.backlog.is_stalled()
    }

    /// Returns whether no entry is partly applied.
    pub(super) fn is_between_entries(&self) -> bool {
        self.backlog.cursor.is_none() && self.stall().is_none()
    }

    /// Continues the long reads, and then applies the entries of a busy stream, until the step ends.
    #[inline]
    pub fn continue_applying(&mut self, step: Step, out: &mut Effects) {
        self.store().end_disk_wait();
        if self.is_reading() && self.continue_reads(step, out).is_err() {
            return;
        }
        if self.is_busy() && !self.store().has_done(step) {
            self.resume_within(step, out);
        }
    }

    /// Sets the work of one step of the consumers. Simulations make it small.
    pub fn set_step_work(&mut self, work: u64) {
        self.contents.set_step_work(work);
    }

    #[inline]
    fn apply_or_discard(
        &mut self,
        index: u64,
        data: &[u8],
        progress: (&mut Cursor, Step),
        out: &mut Effects,
    ) -> Result<(), Halt> {
        if let Some(cause) = self.backlog.cause.as_ref().filter(|_| self.backlog.must_reopen) {
            return Err(cause.clone().into());
        }
        // A reader's miss has changed nothing.
        self.store_mut().take_miss();
        let mark = out.mark();
        let applied = self.apply_from(index, data, progress, out);
        let Some(cause) = self.store_mut().take_miss() else { return applied };
        out.discard_after(mark);
        self.backlog.must_reopen = true;
        Err(cause.into())
    }

    /// Returns whether an entry went on without an index, so that the stream must be opened anew.
    #[inline]
    pub fn must_reopen(&self) -> bool {
        self.backlog.must_reopen
    }

    /// Returns the last entry that was passed to [`Stream::apply`], even if it still waits.
    pub fn last_committed(&self) -> u64 {
        self.backlog.entries.back().map_or(self.applied(), |(index, _)| *index)
    }

    /// Reads all indexes and rebuilds the damaged ones, so that no later entry lacks one because of damage.
    pub fn examine_indexes(&mut self) -> Result<(), StorageError> {
        self.store_mut().recount()
    }

    /// Takes the descriptions of the indexes that were rebuilt since the last call.
    pub fn take_index_findings(&mut self) -> Vec<String> {
        self.store_mut().take_index_findings()
    }

    /// Applies as many of a stalled stream's entries as it can.
    pub(crate) fn resume(&mut self, out: &mut Effects) {
        if !self.is_busy() {
            self.resume_within(Step::UNLIMITED, out);
        }
    }

    fn resume_within(&mut self, step: Step, out: &mut Effects) {
        // Only a stalled stream gets here with reads left, and nothing would resume it after them.
        let _finished = self.continue_reads(Step::UNLIMITED, out);
        while let Some((index, data)) = self.backlog.entries.pop_front() {
            let mut cursor = self.backlog.cursor.take().map_or_else(Cursor::default, |cursor| *cursor);
            loop {
                self.contents.store_mut().set_repeats_entry(index <= self.backlog.replayed_until);
                let Err(halt) = self.apply_or_discard(index, &data, (&mut cursor, step), out) else { break };
                if self.backlog.passes_unreadable && self.store().has_damaged_next_copy() {
                    self.store_mut().give_up_next_copy();
                    continue;
                }
                let dispensable = match &halt {
                    Halt::Unreadable(cause) => {
                        self.backlog.dispensable(index, cause.seq, self.contents.store()).map(|loss| (cause.seq, loss))
                    }
                    Halt::Unfinished => None,
                };
                let Some((seq, loss)) = dispensable else {
                    self.backlog.halt(cursor, halt);
                    return self.backlog.entries.push_front((index, data));
                };
                self.backlog.replayed_until = self.backlog.replayed_until.max(loss.replayed_until);
                self.contents.store_mut().give_up(&loss.seqs);
                if index <= loss.replayed_until {
                    self.replay.lacked.insert(seq);
                    self.contents.store_mut().report(format!(
                        "entry {index} is replayed without the lost message {seq}; counter totals, expiry and the start of \
                         consumers that depend on it may differ from before"
                    ));
                }
            }
            self.backlog.bytes -= data.len();
        }
        if !self.backlog.passes_unreadable {
            self.contents.store_mut().end_giving_up();
        }
        let Backlog { passes_unreadable, replayed_until, .. } = self.backlog;
        let replayed_until = if passes_unreadable { replayed_until } else { 0 };
        self.backlog = Backlog { passes_unreadable, replayed_until, ..Backlog::default() };
    }

    /// From now on, applies entries without the messages that cannot be read. Only for a copy that has left its group,
    /// since it may then differ from the other replicas.
    pub fn pass_unreadable(&mut self) {
        (self.backlog.passes_unreadable, self.backlog.replayed_until) = (true, u64::MAX);
        self.contents.store_mut().set_repeats_entry(true);
        self.replay.go_on();
        // After an error of the operating system the stream is stalled, and reports that.
        let _examined = self.examine_indexes();
        let unreadable = self.contents.store().corrupt().clone();
        self.contents.store_mut().give_up(&unreadable);
        self.resume_within(Step::UNLIMITED, &mut Effects::default());
    }

    /// Returns the message that keeps the stream from applying entries, if any. A stalled stream is out of date: it
    /// must not start to lead, and it answers no get and writes no checkpoint.
    #[inline]
    pub fn stall(&self) -> Option<Unreadable> {
        self.backlog.cause.clone().or_else(|| self.contents.store().check_index().err())
    }

    /// Returns the size of the entries that wait.
    pub fn backlog_bytes(&self) -> usize {
        self.backlog.bytes
    }
}
