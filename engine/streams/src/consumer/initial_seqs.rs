//! The messages with which a `last_per_subject` consumer starts.
//!
//! They are kept in pages, in the form that a checkpoint has, so that every checkpoint shares them.

use std::cell::Cell;
use std::sync::Arc;

use crate::encoding::pieces::Pieces;
use crate::store::{BlockStorage, Step, Store, Unfinished};

/// Unit tests have short pages, so that a few messages fill several.
const PAGE_SEQS: usize = if cfg!(test) { 4 } else { 4096 };

/// A sequence in little-endian order.
type EncodedSeq = [u8; size_of::<u64>()];

#[derive(Debug)]
struct Page {
    bytes: Arc<Vec<u8>>,
    last: u64,
    /// How many of its messages the stream still has, if that is known.
    stored: Cell<Option<u64>>,
}

impl Page {
    fn seqs_from(&self, from: u64) -> impl ExactSizeIterator<Item = u64> + '_ {
        let (seqs, _): (&[EncodedSeq], _) = self.bytes.as_chunks();
        seqs[seqs.partition_point(|seq| u64::from_le_bytes(*seq) < from)..].iter().map(|seq| u64::from_le_bytes(*seq))
    }

    fn count_from(&self, from: u64, store: &Store<impl BlockStorage>) -> u64 {
        let seqs = self.seqs_from(from);
        store.add_work(seqs.len() as u64);
        seqs.filter(|&seq| store.contains(seq)).count() as u64
    }

    fn count(&self, store: &Store<impl BlockStorage>) -> u64 {
        let stored = self.stored.get().unwrap_or_else(|| self.count_from(0, store));
        self.stored.set(Some(stored));
        stored
    }
}

/// Sequences in ascending order.
#[derive(Debug, Default)]
pub(crate) struct InitialSeqs {
    /// None is empty, and all but the last are full.
    pages: Vec<Page>,
}

impl InitialSeqs {
    /// Appends the sequence of a stored message.
    pub(super) fn push(&mut self, seq: u64) {
        match self.pages.last_mut().filter(|page| page.bytes.len() < PAGE_SEQS * size_of::<EncodedSeq>()) {
            Some(page) => {
                Arc::make_mut(&mut page.bytes).extend_from_slice(&seq.to_le_bytes());
                page.last = seq;
                page.stored.set(page.stored.get().map(|stored| stored + 1));
            }
            None => {
                self.pages.push(Page { bytes: Arc::new(seq.to_le_bytes().into()), last: seq, stored: Some(1).into() });
            }
        }
    }

    fn pages_from(&self, from: u64) -> &[Page] {
        &self.pages[self.pages.partition_point(|page| page.last < from)..]
    }

    pub(super) fn iter_from(&self, from: u64) -> impl Iterator<Item = u64> + '_ {
        self.pages_from(from).iter().flat_map(move |page| page.seqs_from(from))
    }

    pub(super) fn contains(&self, seq: u64) -> bool {
        self.iter_from(seq).next() == Some(seq)
    }

    /// Notes that the stream has removed a message.
    #[inline]
    pub(super) fn on_removed(&mut self, seq: u64) {
        if let Some(page) = self.pages_from(seq).first().filter(|page| page.seqs_from(seq).next() == Some(seq)) {
            page.stored.set(page.stored.get().map(|stored| stored.saturating_sub(1)));
        }
    }

    /// Call when removals may not have been reported.
    pub(super) fn forget_counts(&mut self) {
        self.pages.iter().for_each(|page| page.stored.set(None));
    }

    /// Counts the pages that `count_from` would have to, until the step ends.
    pub(super) fn prepare_count(
        &self,
        from: u64,
        store: &Store<impl BlockStorage>,
        step: Step,
    ) -> Result<(), Unfinished> {
        for page in self.pages_from(from).iter().skip(1).filter(|page| page.stored.get().is_none()) {
            page.count(store);
            store.check_step(step)?;
        }
        Ok(())
    }

    /// Counts the messages from `from` on that the stream still has.
    pub(super) fn count_from(&self, from: u64, store: &Store<impl BlockStorage>) -> u64 {
        let Some((first, later)) = self.pages_from(from).split_first() else { return 0 };
        first.count_from(from, store) + later.iter().map(|page| page.count(store)).sum::<u64>()
    }

    /// Writes the number of sequences, and then each.
    pub(super) fn save(&self, out: &mut Pieces) {
        let bytes: usize = self.pages.iter().map(|page| page.bytes.len()).sum();
        out.open().extend_from_slice(&((bytes / size_of::<EncodedSeq>()) as u64).to_le_bytes());
        match self.pages.as_slice() {
            [only] => out.open().extend_from_slice(&only.bytes),
            pages => pages.iter().for_each(|page| out.share(&page.bytes)),
        }
    }
}
