//! Counts the work that a store does, so that a long job can stop after one step and let other streams run.
//!
//! The unit is one look at a subject's name, which takes up to about 100 ns. The count depends on what is in
//! memory, so it differs between replicas. It decides only where a job pauses, and never its result.

use std::cell::Cell;

use super::files::BlockStorage;
use super::{Store, Unreadable};

/// The work of one step, which takes up to about 10 ms.
pub const STEP_WORK: u64 = 1 << 16;
/// Reading an index from the page cache.
pub(super) const LOAD_WORK: u64 = STEP_WORK / 4;
/// Reading, checking or removing one message.
pub(crate) const MESSAGE_WORK: u64 = 16;
/// Storing one message on a known subject.
pub(super) const APPEND_WORK: u64 = 3;
/// Adding a subject to the hash table and to the order.
pub(super) const NEW_SUBJECT_WORK: u64 = 20;
/// One search in the ordered subjects.
pub(super) const SEEK_WORK: u64 = 16;
/// This many signatures of subjects are tested for one unit.
pub(super) const SIGNATURES_PER_UNIT: usize = 4;
/// This many slots of an index are compared with subject IDs for one unit.
pub(super) const SLOTS_PER_UNIT: usize = 16;

/// The count of work at which a step ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Step(u64);

impl Step {
    /// For a caller that cannot pause.
    pub const UNLIMITED: Self = Self(u64::MAX);

    pub(crate) fn extend(&mut self, work: u64) {
        self.0 = self.0.saturating_add(work);
    }
}

/// The job has done one step. Another call continues where it has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unfinished;

/// Why an entry or a read has stopped before its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Halt {
    /// It has done one step.
    Unfinished,
    Unreadable(Unreadable),
}

impl From<Unfinished> for Halt {
    fn from(_: Unfinished) -> Self {
        Self::Unfinished
    }
}

impl From<Unreadable> for Halt {
    fn from(cause: Unreadable) -> Self {
        Self::Unreadable(cause)
    }
}

/// All work since the store was opened.
#[derive(Debug, Default)]
pub(super) struct Work(Cell<u64>);

impl Work {
    #[inline]
    pub(super) fn add(&self, work: u64) {
        self.0.set(self.0.get() + work);
    }

    #[inline]
    pub(super) fn left_in(&self, step: Step) -> u64 {
        step.0.saturating_sub(self.0.get())
    }
}

impl<B: BlockStorage> Store<B> {
    /// Returns all work since the store was opened.
    pub fn work(&self) -> u64 {
        self.work.0.get()
    }

    /// Continues the count of a store that this one replaces. Opening it was no work of a step.
    pub fn continue_work_of(&self, replaced: &Self) {
        self.work.0.set(replaced.work());
    }

    /// Counts work that a caller has done for the store's messages.
    #[inline]
    pub(crate) fn add_work(&self, work: u64) {
        self.work.add(work);
    }

    /// Begins a step that ends after so much work.
    #[inline]
    pub fn begin_step(&self, work: u64) -> Step {
        Step(self.work().saturating_add(work))
    }

    /// Returns whether the caller should let others run.
    #[inline]
    pub(crate) fn has_done(&self, step: Step) -> bool {
        self.work.left_in(step) == 0
    }

    /// Fails if the caller should let others run.
    #[inline]
    pub(crate) fn check_step(&self, step: Step) -> Result<(), Unfinished> {
        (!self.has_done(step)).then_some(()).ok_or(Unfinished)
    }
}
