//! Carries the progress of a stream's sources through a backup.
//!
//! A sequence alone does not say which history it belongs to, and the origin may have another one by the time of the restore.

use std::collections::BTreeMap;

use super::progress::{self, SourceProgress};
use super::record::RESTORED;
use super::site_positions::SitePositions;
use super::{known_history, Sourcing};
use crate::api::Effects;
use crate::encoding::binary::{Reader, Writer};
use crate::entry::{push_record, RecordKind};
use crate::store::SEQUENCE_MAX;

/// A restore sends the progress in one request. If it is larger, the backup has only the sequences.
const BYTES_MAX: usize = 256 << 10;
/// The control plane accepts no longer identity from an origin.
const IDENTITY_BYTES_MAX: usize = 64;

fn decode(mut rest: Reader<'_>) -> Option<(BTreeMap<u64, SourceProgress>, SitePositions)> {
    let mut all = progress::restore(&mut rest)?;
    known_history::restore(&mut all, &mut rest)?;
    all.retain(|_, progress| progress.seq <= SEQUENCE_MAX && progress.identity.len() <= IDENTITY_BYTES_MAX);
    let positions = if rest.0.is_empty() { SitePositions::default() } else { SitePositions::restore(&mut rest)? };
    Some((all, positions))
}

impl Sourcing {
    /// Appends nothing for a stream that has copied nothing.
    pub(crate) fn back_up(&self, out: &mut Vec<u8>) {
        if self.progress.is_empty() {
            return;
        }
        let start = out.len();
        self.save(out);
        known_history::save(&self.progress, out);
        let end_of_progress = out.len();
        self.site_positions.save(out);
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

    /// Replaces the progress of the sources that both the stream and the backup have.
    pub(super) fn apply_restored(&mut self, body: Reader<'_>) {
        let (all, mut positions) = decode(body).unwrap_or_default();
        for (key, progress) in all {
            if self.sources.get(key).is_some() {
                self.progress.insert(key, progress);
                self.site_positions.take_from(&mut positions, key);
            }
        }
    }
}
