//! Notes when a mirror of a bucket has followed removals ahead of the messages that came before them at the origin.
//!
//! It may then have removed a key's old value without having the new one. Readers are then refused, or wait.

use super::known_history::Change;
use super::Sourcing;
use crate::encoding::binary::{Reader, Writer};
use crate::history::{History, Journal};
use crate::query::{Gaps, MissingKeys};
use crate::retention::Contents;
use crate::store::{BlockStorage, Store};

/// In a checkpoint, stands for a sequence or a count that is not known.
const UNKNOWN: u64 = u64::MAX;

#[derive(Debug, Clone, Copy)]
pub(super) struct EarlyRemovals {
    /// The mirror lacks no key once it has this sequence. It is unknown until the origin has delivered everything.
    complete_seq: Option<u64>,
    /// If secure deletes are the only cause, where their keys begin in the journal of vanished keys.
    first_place: Option<u64>,
}

impl EarlyRemovals {
    /// A backup does not say which keys have vanished, or where the origin's end was. The next report does.
    pub(super) const RESTORED: Self = Self { complete_seq: None, first_place: None };

    /// Returns what holds after a change, for a mirror that has its origin's messages up to `stored_seq`. Call before the
    /// change is applied. A second call with the same change has no further effect.
    pub(super) fn after(known: Option<Self>, change: &Change<'_>, stored_seq: u64, history: &History) -> Option<Self> {
        match change {
            Change::Remove(_, notice) if notice.erases => {
                let next_place = vanished_places(history).end;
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
            Change::Adopt(..) | Change::SwapEarly | Change::Skip(_) | Change::Anchor(_) => known,
        }
    }
}

fn vanished_places(history: &History) -> std::ops::Range<u64> {
    history.vanished().map(Journal::places).unwrap_or_default()
}

impl Sourcing {
    /// Places differ between replicas, so it writes how many keys have vanished since the first place.
    pub(super) fn save_early_removals(&self, history: &History, out: &mut Vec<u8>) {
        let mut out = Writer(out);
        out.u8(self.early_removals.is_some().into());
        if let Some(EarlyRemovals { complete_seq, first_place }) = self.early_removals {
            let places = vanished_places(history);
            let first_place = first_place.filter(|&place| place >= places.start);
            out.u64(complete_seq.unwrap_or(UNKNOWN));
            out.u64(first_place.map_or(UNKNOWN, |place| places.end.saturating_sub(place)));
        }
    }

    pub(super) fn restore_early_removals(&mut self, history: &History, rest: &mut Reader<'_>) -> Option<()> {
        if rest.u8()? == 1 {
            let complete_seq = Some(rest.u64()?).filter(|&seq| seq != UNKNOWN);
            let first_place = vanished_places(history).end.checked_sub(rest.u64()?);
            self.early_removals = Some(EarlyRemovals { complete_seq, first_place });
        }
        Some(())
    }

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
        let is_copy = !self.sources.as_slice().is_empty();
        let too_large = self.may_lack_values().then_some(&history.uncopied);
        (store, Gaps { is_copy, lacks_chunks: self.lacks_chunks(), missing_keys, too_large })
    }

    #[inline]
    fn lacks_chunks(&self) -> bool {
        let object_mirror = self.mirror().filter(|mirror| mirror.origin.has_objects);
        let progress = object_mirror.and_then(|mirror| self.progress.get(&mirror.origin.key));
        progress.is_some_and(|progress| progress.can_fetch_skipped(u64::MAX))
    }

    /// Returns whether a stand-in is for a value that was too large. Unless a mirror has skipped a chunk, an object looks
    /// deleted only because of the mirror's own limits.
    #[inline]
    pub(super) fn may_lack_values(&self) -> bool {
        let has_objects = self.mirror().is_some_and(|mirror| mirror.origin.has_objects);
        !self.sources.as_slice().is_empty() && (!has_objects || self.lacks_chunks())
    }
}
