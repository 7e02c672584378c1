//! Carries the progress of a stream's sources through a backup.
//!
//! A sequence alone does not say which history it belongs to, and the origin may have another one by the time of the restore.

use std::collections::BTreeMap;

use super::early_removals::EarlyRemovals;
use super::progress::{self, SourceProgress};
use super::record::RESTORED;
use super::site_positions::SitePositions;
use super::{known_history, Sourcing};
use crate::api::Effects;
use crate::encoding::binary::{Reader, Writer};
use crate::entry::{push_record, RecordKind};
use crate::history::{History, UNCOPIED_KEYS_MAX};
use crate::retention::Contents;
use crate::store::{BlockStorage, Step, Unfinished, SEQUENCE_MAX};

/// A restore sends the progress in one request. If it is larger, the backup has only the sequences.
const BYTES_MAX: usize = 256 << 10;
/// The control plane accepts no longer identity from an origin.
const IDENTITY_BYTES_MAX: usize = 64;

/// What a backup has of a stream's origins.
#[derive(Debug, Default)]
struct BackedUp {
    progress: BTreeMap<u64, SourceProgress>,
    positions: SitePositions,
    /// The stream was a mirror that had followed removals early.
    may_lack_keys: bool,
    /// The sequences of the messages that stand in for values that could not be copied.
    stand_ins: Vec<u64>,
}

fn decode(mut rest: Reader<'_>) -> Option<BackedUp> {
    let mut all = progress::restore(&mut rest)?;
    known_history::restore(&mut all, &mut rest)?;
    all.retain(|_, progress| progress.seq <= SEQUENCE_MAX && progress.identity.len() <= IDENTITY_BYTES_MAX);
    let positions = if rest.0.is_empty() { SitePositions::default() } else { SitePositions::restore(&mut rest)? };
    let may_lack_keys = rest.u8() == Some(1);
    let stand_ins = std::iter::from_fn(|| rest.u64()).take(UNCOPIED_KEYS_MAX).collect();
    Some(BackedUp { progress: all, positions, may_lack_keys, stand_ins })
}

impl Sourcing {
    /// Appends nothing for a stream that has copied nothing.
    pub(crate) fn back_up(&self, history: &History, out: &mut Vec<u8>) {
        if self.progress.is_empty() {
            return;
        }
        let start = out.len();
        self.save(out);
        known_history::save(&self.progress, out);
        let end_of_progress = out.len();
        self.site_positions.save(out);
        if self.mirror().is_some() {
            Writer(out).u8(self.early_removals.is_some().into());
            for seq in history.uncopied.seqs() {
                Writer(out).u64(seq);
            }
        }
        if out.len() - start > BYTES_MAX {
            out.truncate(end_of_progress);
        }
        if out.len() - start > BYTES_MAX {
            out.truncate(start);
        }
    }

    /// Proposes what `back_up` has written. Returns false if that is malformed.
    pub(crate) fn propose_restored(encoded: &[u8], out: &mut Effects) -> bool {
        if encoded.is_empty() {
            return true;
        }
        if encoded.len() > BYTES_MAX || decode(Reader(encoded)).is_none() {
            return false;
        }
        push_record(&mut out.propose, RecordKind::Origin, |body| {
            Writer(body).u64(RESTORED);
            body.extend_from_slice(encoded);
        });
        true
    }

    /// Replaces the progress of the sources that both the stream and the backup have, and notes what a mirror lacked.
    /// After an error, another call continues.
    pub(super) fn apply_restored(
        &mut self,
        body: Reader<'_>,
        contents: &mut Contents<impl BlockStorage>,
        step: Step,
    ) -> Result<(), Unfinished> {
        let BackedUp { progress: all, mut positions, may_lack_keys, stand_ins } = decode(body).unwrap_or_default();
        for seq in stand_ins {
            if contents.history.uncopied.seqs().any(|noted| noted == seq) {
                continue;
            }
            contents.store().await_index_of(seq, step)?;
            if let Some(subject) = contents.store().subject_name_of(seq).map(<[u8]>::to_vec) {
                contents.note_uncopied(&subject, seq);
            }
        }
        self.early_removals = may_lack_keys.then_some(EarlyRemovals::RESTORED);
        for (key, progress) in all {
            if self.sources.get(key).is_some() {
                self.progress.insert(key, progress);
                self.site_positions.take_from(&mut positions, key);
            }
        }
        Ok(())
    }
}
