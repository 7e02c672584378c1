//! Notes when a mirror of a bucket has followed removals ahead of the messages that came before them at the origin.
//!
//! It may then have removed a key's old value without having the new one. Only gets use this, and no checkpoint has it.

use super::known_history::Change;
use super::Sourcing;
use crate::history::History;
use crate::query::{Gaps, MissingKeys};
use crate::retention::Contents;
use crate::store::{BlockStorage, Store};

#[derive(Debug, Clone, Copy)]
pub(super) struct EarlyRemovals {
    /// The mirror lacks no key once it has this sequence. It is unknown until the origin has delivered everything.
    complete_seq: Option<u64>,
    /// If secure deletes are the only cause, where their keys begin in the journal of vanished keys.
    first_place: Option<u64>,
}

impl EarlyRemovals {
    /// Returns what holds after a change, for a mirror that has its origin's messages up to `stored_seq`. Call before the
    /// change is applied. A second call with the same change has no further effect.
    pub(super) fn after(known: Option<Self>, change: &Change<'_>, stored_seq: u64, history: &History) -> Option<Self> {
        match change {
            Change::Remove(_, notice) if notice.erases => {
                let next_place = history.vanished().map_or(0, |journal| journal.places().end);
                let first_place = known.map_or(Some(next_place), |known| known.first_place);
                Some(Self { complete_seq: None, first_place })
            }
            // Only a mirror that cannot store its next message gets a report before it has caught up.
            Change::Remove(_, notice) if !notice.is_current => Some(Self { complete_seq: None, first_place: None }),
            Change::Remove(seq, _) if stored_seq < *seq => Some(Self { complete_seq: Some(*seq), first_place: None }),
            Change::Remove(..) | Change::Forget => None,
            Change::Adopt(_, notice) if notice.reports_after.is_none() => None,
            // The sequences begin anew, and the old copy is served until the next report.
            Change::Rebuild(_) => known.map(|known| Self { complete_seq: None, ..known }),
            Change::Adopt(..) | Change::SwapEarly | Change::Skip(_) => known,
        }
    }
}

impl Sourcing {
    /// Forgets the early removals once the mirror has caught up, or the stream is no longer a mirror. Call after each entry.
    #[inline]
    pub(crate) fn settle_early_removals(&mut self) {
        let Some(EarlyRemovals { complete_seq, .. }) = self.early_removals else { return };
        let progress = self.mirror().and_then(|mirror| self.progress.get(&mirror.origin.key));
        if progress.is_none_or(|progress| complete_seq.is_some_and(|seq| seq <= progress.seq)) {
            self.early_removals = None;
        }
    }

    /// Returns the store for a get, with what it may lack of the stream's origins.
    #[inline]
    pub(crate) fn store_with_gaps<'a, B: BlockStorage>(
        &self,
        contents: &'a mut Contents<B>,
    ) -> (&'a mut Store<B>, Gaps<'a>) {
        let (store, history) = contents.store_and_history();
        let missing_keys = match (self.early_removals, history.vanished()) {
            (Some(EarlyRemovals { first_place: None, .. }), _) => MissingKeys::Any,
            (Some(EarlyRemovals { first_place: Some(place), .. }), Some(journal)) => {
                MissingKeys::Vanished(journal, place)
            }
            _ => MissingKeys::None,
        };
        let object_mirror = self.mirror().filter(|mirror| mirror.origin.has_objects);
        let progress = object_mirror.and_then(|mirror| self.progress.get(&mirror.origin.key));
        let lacks_chunks = progress.is_some_and(|progress| progress.can_fetch_skipped(u64::MAX));
        (store, Gaps { is_copy: !self.sources.as_slice().is_empty(), lacks_chunks, missing_keys })
    }
}
