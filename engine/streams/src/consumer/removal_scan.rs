//! Finds, in steps, the sequences that a mirror must remove. Those of other subjects than its own make no difference.

use super::build_filter;
use crate::api::ConsumerConfig;
use crate::history::{History, Journal, REMOVED_RANGES_MAX};
use crate::store::{BlockStorage, Filter, SeqSet, Step, Store, Unfinished, UNKNOWN_SUBJECT};

/// Which removals a search is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    /// The secure deletes. Without their journal, every removal counts as one.
    Erasures,
}

impl Scope {
    fn journal_in(self, history: &History) -> Option<&Journal> {
        match self {
            Self::All => history.journal(),
            Self::Erasures => history.erasures(),
        }
    }
}

/// Where the search continues.
#[derive(Debug, Clone, Copy)]
enum Place {
    InJournal(u64),
    /// The journal does not reach back far enough, so the result has every gap between the messages from this sequence on.
    InStream(u64),
}

/// The search for the content of one report.
#[derive(Debug)]
pub(super) struct RemovalScan {
    scope: Scope,
    filter: Filter,
    place: Place,
    /// The history's count of removals, and its last sequence, at the start.
    until: u64,
    last_seq: u64,
    found: SeqSet,
    /// At least the number of ranges in `found`.
    ranges: usize,
}

impl RemovalScan {
    /// Begins the search for the removals after the count `after`.
    pub(super) fn begin(
        (scope, after): (Scope, u64),
        config: &ConsumerConfig,
        history: &History,
        store: &Store<impl BlockStorage>,
    ) -> Self {
        let (totals, mut found) = (store.totals(), SeqSet::default());
        if scope == Scope::All {
            found.insert_range(1..=totals.first_seq - 1);
        }
        let in_journal = scope.journal_in(history).and_then(|journal| journal.find_after(after));
        Self {
            scope,
            filter: build_filter(config),
            place: in_journal.map_or(Place::InStream(1), Place::InJournal),
            until: history.lineage().end.removals,
            last_seq: totals.last_seq,
            found,
            ranges: 1,
        }
    }

    pub(super) fn until(&self) -> u64 {
        self.until
    }

    /// Returns the sequences for the next notice, and whether that is the last one.
    pub(super) fn advance(
        &mut self,
        history: &History,
        store: &Store<impl BlockStorage>,
        step: Step,
    ) -> Result<(SeqSet, bool), Unfinished> {
        let mut is_last = false;
        while !is_last && self.ranges < REMOVED_RANGES_MAX {
            store.check_step(step)?;
            store.add_work(1);
            is_last = match self.place {
                Place::InJournal(place) => self.read_journal(place, history, store),
                Place::InStream(seq) => self.find_gap(seq, store, step)?,
            };
        }
        self.ranges = 0;
        Ok((std::mem::take(&mut self.found), is_last))
    }

    /// Looks at one removal. Returns true at the end.
    fn read_journal(&mut self, place: u64, history: &History, store: &Store<impl BlockStorage>) -> bool {
        let Some(mut removals) = self.scope.journal_in(history).and_then(|journal| journal.iter_from(place)) else {
            self.place = Place::InStream(1);
            return false;
        };
        let Some(removal) = removals.next().filter(|removal| removal.count <= self.until) else { return true };
        store.add_work(self.filter.subjects().len() as u64);
        if *removal.subject == *UNKNOWN_SUBJECT || self.filter.is_all() || self.filter.matches(&removal.subject) {
            self.add(removal.seq, removal.seq);
        }
        self.place = Place::InJournal(place + 1);
        false
    }

    /// Adds the sequences from `from` to the next message. Returns true at the end.
    fn find_gap(&mut self, from: u64, store: &Store<impl BlockStorage>, step: Step) -> Result<bool, Unfinished> {
        let next = store.next_in_steps(&mut self.filter, from, step)?;
        let end = next.unwrap_or(u64::MAX).min(self.last_seq + 1);
        if from < end {
            self.add(from, end - 1);
        }
        self.place = Place::InStream(end + 1);
        Ok(end >= self.last_seq)
    }

    fn add(&mut self, first: u64, last: u64) {
        self.found.insert_range(first..=last);
        self.ranges += 1;
    }
}
