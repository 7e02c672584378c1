//! Visits the subjects that a filter selects, in steps.
//!
//! Each filter subject normally has a walk of its own over the ordered subjects. A walk can visit all of them, so many
//! walks could cost the product of both numbers. Once they have cost as much as one pass over all subjects, that pass
//! replaces the remaining ones.

use std::ops::ControlFlow;

use super::files::BlockStorage;
use super::subject_order::Walk;
use super::work::{Step, Unfinished};
use super::{Filter, Store, Subject};

/// How far the visits have come. The store must not change meanwhile.
#[derive(Debug, Default)]
pub(super) struct FilterWalk {
    /// The number of filter subjects whose walk is done, and the work of all walks so far.
    walked: usize,
    spent: u64,
    /// The next walk, or the pass over all subjects.
    walk: Walk,
    is_pass: bool,
}

impl FilterWalk {
    /// Continues until all subjects are visited, `visit` breaks or the step ends. A subject may be visited repeatedly.
    pub(super) fn advance(
        &mut self,
        store: &Store<impl BlockStorage>,
        filter: &Filter,
        step: Step,
        mut visit: impl FnMut(Subject<'_>) -> ControlFlow<()>,
    ) -> Result<(), Unfinished> {
        let limit = (&store.work, step);
        self.is_pass |= filter.is_all();
        while !self.is_pass {
            let Some(one) = filter.subjects().get(self.walked) else { return Ok(()) };
            let before = store.work();
            if store.subjects.continue_walk(one, &mut self.walk, limit).try_for_each(&mut visit).is_break() {
                return Ok(());
            }
            self.spent += store.work() - before;
            self.walk.is_done.then_some(()).ok_or(Unfinished)?;
            (self.walked, self.walk) = (self.walked + 1, Walk::default());
            if self.walked < filter.subjects().len() {
                self.is_pass = self.spent > store.subjects.len() as u64 * filter.match_work();
                store.check_step(step)?;
            }
        }
        let all = store.subjects.continue_walk(b">", &mut self.walk, limit);
        let tested = all.inspect(|_| store.add_work(filter.match_work()));
        let is_broken = tested.filter(|subject| filter.matches(subject.name())).try_for_each(visit).is_break();
        (is_broken || self.walk.is_done).then_some(()).ok_or(Unfinished)
    }
}
