//! Keeps a merged stream from storing a site's message twice. See `docs/design/copies.md#merged-streams`.
//!
//! A site's copy marks each message with its position at the site. The merged stream remembers the positions that it has
//! stored. They are replicated from format 13 on.

use std::collections::BTreeMap;

use crate::encoding::binary::{Reader, Writer};
use crate::encoding::headers::{find_header, push_line};

/// Its value is the name of the copy, an epoch in hexadecimal, and a sequence.
const HEADER: &str = "Natsfleet-Copy-Position";
/// As many as a lineage has. A source forgets the one that it has met first.
const EPOCHS_MAX: usize = 64;

/// Identifies a message of a site, even if the site has given its sequence to another one since.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SitePosition {
    pub(super) epoch: u64,
    pub(super) seq: u64,
}

impl SitePosition {
    /// Adds the position to a header block that is not empty.
    pub(super) fn add_to(self, headers: &mut Vec<u8>, copy: &str) {
        headers.truncate(headers.len().saturating_sub(b"\r\n".len()));
        push_line(headers, HEADER, format!("{copy} {:x} {}", self.epoch, self.seq).as_bytes());
        headers.extend_from_slice(b"\r\n");
    }

    /// Returns the position that `copy` has added. A message that was published again elsewhere has none.
    #[inline]
    pub(super) fn find(headers: &[u8], copy: &str) -> Option<Self> {
        let value = std::str::from_utf8(find_header(headers, HEADER)?).ok()?;
        let (epoch, seq) = value.strip_prefix(copy)?.strip_prefix(' ')?.split_once(' ')?;
        Some(Self { epoch: u64::from_str_radix(epoch, 16).ok()?, seq: seq.parse().ok()? })
    }
}

/// The sequences of one epoch that a source has passed.
#[derive(Debug, Clone, Copy)]
struct Run {
    epoch: u64,
    first: u64,
    last: u64,
}

/// By origin key, and then oldest first. They outlast the progress in a copy that is restored or recreated.
#[derive(Debug, Default)]
pub(super) struct SitePositions(BTreeMap<u64, Vec<Run>>);

impl SitePositions {
    pub(super) fn contains(&self, key: u64, position: SitePosition) -> bool {
        let run = self.0.get(&key).and_then(|runs| runs.iter().rfind(|run| run.epoch == position.epoch));
        run.is_some_and(|run| (run.first..=run.last).contains(&position.seq))
    }

    pub(super) fn insert(&mut self, key: u64, position: SitePosition) {
        let SitePosition { epoch, seq } = position;
        let runs = self.0.entry(key).or_default();
        match runs.iter_mut().rfind(|run| run.epoch == epoch) {
            // An earlier sequence does not extend the run, which would then include those in between.
            Some(run) => run.last = run.last.max(seq),
            None => runs.push(Run { epoch, first: seq, last: seq }),
        }
        if runs.len() > EPOCHS_MAX {
            runs.remove(0);
        }
    }

    /// Takes the positions of one source from those of a backup.
    pub(super) fn take_from(&mut self, restored: &mut Self, key: u64) {
        if let Some(runs) = restored.0.remove(&key) {
            self.0.insert(key, runs);
        }
    }

    pub(super) fn save(&self, out: &mut Vec<u8>) {
        Writer(out).u32(self.0.values().map(Vec::len).sum::<usize>() as u32);
        for (&key, runs) in &self.0 {
            for run in runs {
                for number in [key, run.epoch, run.first, run.last] {
                    Writer(out).u64(number);
                }
            }
        }
    }

    pub(super) fn restore(rest: &mut Reader<'_>) -> Option<Self> {
        let mut positions = Self::default();
        for _ in 0..rest.u32()? {
            let key = rest.u64()?;
            let run = Run { epoch: rest.u64()?, first: rest.u64()?, last: rest.u64()? };
            positions.0.entry(key).or_default().push(run);
        }
        Some(positions)
    }
}
