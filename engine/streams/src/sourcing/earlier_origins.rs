//! Where each source has left the origins that another stream of the same name has replaced. Replicated from format 13 on.
//!
//! Two sites may take turns under one name. The control plane continues a returning one from here.

use std::collections::BTreeMap;

use super::progress::SourceProgress;
use crate::api::EarlierOrigin;
use crate::encoding::binary::{Reader, Writer};
use crate::history::Lineage;

/// A source forgets the one that it has left first.
const ORIGINS_MAX: usize = 16;

#[derive(Debug, Clone)]
struct Left {
    identity: Box<[u8]>,
    seq: u64,
    /// It shows whether the origin has lost its tail by the time that it returns.
    lineage: Option<Lineage>,
}

/// By origin key, and then oldest first.
#[derive(Debug, Default)]
pub(super) struct EarlierOrigins(BTreeMap<u64, Vec<Left>>);

impl EarlierOrigins {
    /// Notes the position of a source that is about to leave its origin.
    pub(super) fn leave(&mut self, key: u64, progress: &SourceProgress) {
        if progress.identity.is_empty() {
            return;
        }
        self.forget(key, &progress.identity);
        let all = self.0.entry(key).or_default();
        if all.len() >= ORIGINS_MAX {
            all.remove(0);
        }
        let mut lineage = progress.history.lineage.clone();
        if let Some(lineage) = &mut lineage {
            lineage.end.seq = lineage.end.seq.max(progress.seq);
        }
        all.push(Left { identity: progress.identity.as_slice().into(), seq: progress.seq, lineage });
    }

    /// Returns the history of the origin that was left at this sequence, unless several were.
    pub(super) fn find_lineage(&self, key: u64, seq: u64) -> Option<Lineage> {
        let mut found = self.0.get(&key)?.iter().filter(|left| left.seq == seq);
        let first = found.next()?;
        first.lineage.clone().filter(|_| found.next().is_none())
    }

    /// Drops the position in an origin that the source copies again.
    pub(super) fn forget(&mut self, key: u64, identity: &[u8]) {
        if let Some(all) = self.0.get_mut(&key) {
            all.retain(|left| *left.identity != *identity);
        }
    }

    /// Call before the progress moves on with the origin that has this identity.
    #[inline]
    pub(super) fn follow(&mut self, key: u64, progress: &SourceProgress, identity: &[u8]) {
        if progress.identity != identity {
            self.leave(key, progress);
            self.forget(key, identity);
        }
    }

    pub(super) fn carry(&mut self, old_key: u64, key: u64) {
        if let Some(all) = self.0.get(&old_key).cloned() {
            self.0.insert(key, all);
        }
    }

    pub(super) fn view(&self, key: u64) -> Vec<EarlierOrigin> {
        let view =
            |left: &Left| EarlierOrigin { identity: String::from_utf8_lossy(&left.identity).into(), seq: left.seq };
        self.0.get(&key).into_iter().flatten().map(view).collect()
    }

    pub(super) fn save(&self, out: &mut Vec<u8>) {
        Writer(out).u32(self.0.values().map(Vec::len).sum::<usize>() as u32);
        for (&key, all) in &self.0 {
            for Left { identity, seq, lineage } in all {
                Writer(out).u64(key);
                Writer(out).u64(*seq);
                Writer(out).string(identity);
                Writer(out).u8(lineage.is_some().into());
                if let Some(lineage) = lineage {
                    lineage.write(out);
                }
            }
        }
    }

    pub(super) fn restore(rest: &mut Reader<'_>) -> Option<Self> {
        let mut origins = Self::default();
        for _ in 0..rest.u32()? {
            let (key, seq, identity) = (rest.u64()?, rest.u64()?, rest.string()?);
            let lineage = if rest.u8()? == 1 { Some(Lineage::read_stored(rest)?) } else { None };
            origins.0.entry(key).or_default().push(Left { identity: identity.into(), seq, lineage });
        }
        Some(origins)
    }
}
