//! The keys and objects that a copy has stored as deleted ones, because it could not copy their value.

use std::collections::BTreeMap;

use crate::encoding::binary::{Reader, Writer};
use crate::encoding::headers::find_header;
use crate::store::{BlockStorage, Store};

/// While a copy lacks so many keys, it notes no further one.
pub(crate) const UNCOPIED_KEYS_MAX: usize = 1024;

/// Marks the delete marker that a bucket stores in place of a value that was too large for a link.
pub(crate) const NOT_COPIED_HEADER: &str = "Natsfleet-Not-Copied";

/// Returns whether a message is such a marker.
#[inline]
pub(crate) fn is_substitute(headers: &[u8], payload: &[u8]) -> bool {
    payload.is_empty() && find_header(headers, NOT_COPIED_HEADER).is_some()
}

/// Each subject has the sequence of the message that stands in for its value. A later message outdates the entry.
#[derive(Debug, Default)]
pub(crate) struct UncopiedKeys(BTreeMap<Box<[u8]>, u64>);

fn is_last(subject: &[u8], seq: u64, store: &Store<impl BlockStorage>) -> bool {
    store.subject_by_name(subject).is_some_and(|stored| stored.count > 0 && stored.last == seq)
}

impl UncopiedKeys {
    pub(crate) fn add(&mut self, subject: &[u8], seq: u64, store: &Store<impl BlockStorage>) {
        if self.0.len() >= UNCOPIED_KEYS_MAX {
            store.add_work(UNCOPIED_KEYS_MAX as u64);
            self.0.retain(|subject, seq| is_last(subject, *seq, store));
        }
        if self.0.len() < UNCOPIED_KEYS_MAX {
            self.0.insert(subject.into(), seq);
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the message at `seq` is the latest stand-in for a value of this subject.
    pub(crate) fn has_stand_in(&self, subject: &[u8], seq: u64) -> bool {
        self.0.get(subject) == Some(&seq)
    }

    /// Iterates over the sequences of the stand-ins.
    pub(crate) fn seqs(&self) -> impl Iterator<Item = u64> + '_ {
        self.0.values().copied()
    }

    /// Returns whether the store still lacks the value of a key for which `is_selected` is true.
    pub(crate) fn has_any(&self, store: &Store<impl BlockStorage>, is_selected: impl Fn(&[u8]) -> bool) -> bool {
        self.0.iter().any(|(subject, seq)| is_selected(subject) && is_last(subject, *seq, store))
    }

    pub(super) fn save(&self, out: &mut Vec<u8>) {
        let mut out = Writer(out);
        out.u32(self.0.len() as u32);
        for (subject, seq) in &self.0 {
            out.string(subject);
            out.u64(*seq);
        }
    }

    pub(super) fn restore(rest: &mut Reader<'_>) -> Option<Self> {
        let mut keys = BTreeMap::new();
        for _ in 0..rest.u32()? {
            keys.insert(rest.string()?.into(), rest.u64()?);
        }
        Some(Self(keys))
    }
}
