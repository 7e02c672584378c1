//! Finds damage to the segments of an open WAL, while the state that they hold can still be written again.

use std::collections::{BTreeMap, BTreeSet};

use super::files::{SegmentChange, WalFiles};
use super::record::{ChecksumSeed, HEADER_BYTES};
use super::segment::{SegmentHeader, PREAMBLE_BYTES, SECTOR_BYTES};
use super::writer::{LogPosition, Wal};

/// Bytes read back per call, or one record if that is larger.
const STEP_BYTES: usize = 1 << 20;

/// The reading back of one segment.
#[derive(Debug, Default, Clone, Copy)]
struct Pass {
    offset: u32,
    /// Another program touched the file, so the pass does not wait for the WAL to be idle.
    is_urgent: bool,
}

/// What remains to be read back.
#[derive(Debug, Default)]
pub(super) struct Scrub {
    passes: BTreeMap<u64, Pass>,
    /// The latest write since the last call.
    written: Option<LogPosition>,
    /// An earlier write. It is gone if an older copy has overwritten the file since.
    probe: Option<LogPosition>,
}

impl Scrub {
    pub(super) fn on_written(&mut self, position: LogPosition) {
        self.written = Some(position);
    }
}

impl<F: WalFiles> Wal<F> {
    /// Returns the segments that were found damaged since the last call. Call periodically. A busy WAL reads back
    /// one record header, and an idle one also a part of what it has written.
    pub fn find_damage(&mut self) -> BTreeSet<u64> {
        let mut damaged = BTreeSet::new();
        for (segment, change) in self.files().take_changes() {
            match change {
                SegmentChange::Written => _ = self.scrub.passes.entry(segment).or_default(),
                SegmentChange::Touched => _ = self.scrub.passes.insert(segment, Pass { offset: 0, is_urgent: true }),
                SegmentChange::Lost => _ = damaged.insert(segment),
            }
        }
        if !self.is_writing() && self.fault().is_none() {
            let written = self.scrub.written.take();
            let probe = std::mem::replace(&mut self.scrub.probe, written);
            damaged.extend(probe.filter(|probe| !self.has_record_at(*probe)).map(|probe| probe.segment));
            damaged.extend(self.read_back(written.is_none()));
        }
        self.scrub.passes.retain(|segment, _| !damaged.contains(segment));
        damaged
    }

    fn has_record_at(&mut self, LogPosition { segment, offset }: LogPosition) -> bool {
        let seed = ChecksumSeed::new(self.id(), segment);
        self.end_of(segment).is_none()
            || seed.verify_header(&self.read_bytes(segment, offset, HEADER_BYTES), offset).is_some()
    }

    /// Advances the passes by one step. Returns the segment in which that found damage.
    fn read_back(&mut self, is_idle: bool) -> Option<u64> {
        let mut budget = STEP_BYTES;
        for (segment, pass) in self.scrub.passes.clone().into_iter().filter(|(_, pass)| is_idle || pass.is_urgent) {
            let Some(end) = self.end_of(segment) else {
                self.scrub.passes.remove(&segment);
                continue;
            };
            let Some(offset) = self.verify(segment, pass.offset, end, budget) else { return Some(segment) };
            if offset < end {
                self.scrub.passes.insert(segment, Pass { offset, ..pass });
                break;
            }
            self.scrub.passes.remove(&segment);
            budget = budget.saturating_sub((offset - pass.offset) as usize);
        }
        None
    }

    /// Verifies about `budget` bytes from `offset`. Returns where to continue, or `None` if they are damaged.
    fn verify(&mut self, segment: u64, mut offset: u32, end: u32, budget: usize) -> Option<u32> {
        if offset == 0 {
            SegmentHeader::decode(&self.read_bytes(segment, 0, HEADER_BYTES), segment)?;
            offset = PREAMBLE_BYTES as u32;
        }
        if offset >= end {
            return Some(offset);
        }
        let seed = ChecksumSeed::new(self.id(), segment);
        let first = seed.verify_header(&self.read_bytes(segment, offset, HEADER_BYTES), offset)?;
        let bytes = self.read_bytes(segment, offset, budget.min((end - offset) as usize).max(first));
        // A record that is damaged or was read only in part is the first one of the next step.
        let (mut at, mut found) = (offset, seed.verify(&bytes, offset)?);
        loop {
            at += found.size as u32;
            let from = |at: u32| bytes.get((at - offset) as usize..).unwrap_or_default();
            // Overlapping writes leave the rest of a sector unused.
            let aligned = at.next_multiple_of(SECTOR_BYTES as u32);
            if aligned < end && seed.verify_header(from(at), at).is_none() {
                let header = from(aligned).get(..HEADER_BYTES).map(<[u8]>::to_vec);
                let header = header.unwrap_or_else(|| self.read_bytes(segment, aligned, HEADER_BYTES));
                at = if seed.continues_chain(&header, aligned, found.checksum) { aligned } else { at };
            }
            let Some(next) = seed.verify(from(at), at) else { return Some(at) };
            found = next;
        }
    }

    fn read_bytes(&mut self, segment: u64, offset: u32, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        let read = self.files().read(segment, offset.into(), &mut bytes).unwrap_or(0);
        bytes.truncate(read);
        bytes
    }
}
