//! Finds damage to the segments of an open WAL, while the state that they hold can still be written again.

use std::collections::{BTreeMap, BTreeSet};

use super::files::{SegmentChange, WalFiles};
use super::reader::BackgroundRead;
use super::record::{ChecksumSeed, HEADER_BYTES};
use super::segment::{SegmentHeader, PREAMBLE_BYTES, SECTOR_BYTES};
use super::writer::{LogPosition, Wal};

/// Bytes read back per call, or one record if that is larger.
const STEP_BYTES: usize = 1 << 20;

/// Which thread reads for `find_damage`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMode {
    /// Another one, because direct writes leave nothing in the page cache. A later call uses the result.
    Background,
    /// The caller's, for the last check before a shutdown.
    Blocking,
}

/// A read on another thread.
#[derive(Debug)]
struct Load {
    start: LogPosition,
    length: usize,
    bytes: BackgroundRead,
}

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
    /// The record header of the probe before that one.
    probe_load: Option<Load>,
    /// The next step of a pass.
    pass_load: Option<Load>,
}

impl Scrub {
    pub(super) fn on_written(&mut self, position: LogPosition) {
        self.written = Some(position);
    }
}

fn step_length(start: LogPosition, end: u32) -> usize {
    STEP_BYTES.min(end.saturating_sub(start.offset) as usize)
}

impl<F: WalFiles> Wal<F> {
    /// Returns the segments that were found damaged since the last call. Call periodically. A busy WAL reads back
    /// one record header, and an idle one also a part of what it has written.
    pub fn find_damage(&mut self, mode: ReadMode) -> BTreeSet<u64> {
        let mut damaged = BTreeSet::new();
        for (segment, change) in self.files().take_changes() {
            match change {
                SegmentChange::Written => _ = self.scrub.passes.entry(segment).or_default(),
                SegmentChange::Touched => _ = self.scrub.passes.insert(segment, Pass { offset: 0, is_urgent: true }),
                SegmentChange::Lost => _ = damaged.insert(segment),
            }
        }
        if !self.is_writing() && self.fault().is_none() {
            let is_idle = self.scrub.written.is_none();
            let probes = self.advance_probes(mode).into_iter().flatten();
            damaged.extend(probes.filter(|probe| !self.has_record_at(*probe)).map(|probe| probe.segment));
            damaged.extend(self.read_back(is_idle, mode));
        }
        self.scrub.passes.retain(|segment, _| !damaged.contains(segment));
        damaged
    }

    fn start_load(&mut self, start: LogPosition, length: usize, mode: ReadMode) -> Option<Load> {
        (mode == ReadMode::Background).then_some(())?;
        Some(Load { start, length, bytes: self.start_raw_read(start, length)? })
    }

    /// Starts to read the next probe. Returns those that the caller has to read, because another thread has not found them.
    fn advance_probes(&mut self, mode: ReadMode) -> [Option<LogPosition>; 2] {
        let is_loading = self.scrub.probe_load.as_ref().is_some_and(|load| load.bytes.get().is_none());
        if is_loading && mode == ReadMode::Background {
            return [None; 2];
        }
        let unconfirmed = self.scrub.probe_load.take().filter(|Load { start, bytes, .. }| {
            let seed = ChecksumSeed::new(self.id(), start.segment);
            bytes.get().is_none_or(|header| seed.verify_header(header, start.offset).is_none())
        });
        let probe = std::mem::replace(&mut self.scrub.probe, self.scrub.written.take());
        self.scrub.probe_load = probe.and_then(|probe| self.start_load(probe, HEADER_BYTES, mode));
        [unconfirmed.map(|load| load.start), probe.filter(|_| self.scrub.probe_load.is_none())]
    }

    /// Returns whether the step of a pass from `start` can be read without waiting for the disk. If not, has it loaded.
    fn is_step_loaded(&mut self, start: LogPosition, end: u32, mode: ReadMode) -> bool {
        let length = step_length(start, end);
        let is_wanted = |load: &Load| (load.start, load.length, mode) == (start, length, ReadMode::Background);
        let load = self.scrub.pass_load.take().filter(is_wanted);
        self.scrub.pass_load = match load {
            Some(load) if load.bytes.get().is_some() => None,
            load => load.or_else(|| self.start_load(start, length, mode)),
        };
        self.scrub.pass_load.is_none()
    }

    fn has_record_at(&mut self, LogPosition { segment, offset }: LogPosition) -> bool {
        let seed = ChecksumSeed::new(self.id(), segment);
        self.end_of(segment).is_none()
            || seed.verify_header(&self.read_bytes(segment, offset, HEADER_BYTES), offset).is_some()
    }

    /// Advances the passes by one step. Returns the segment in which that found damage.
    fn read_back(&mut self, is_idle: bool, mode: ReadMode) -> Option<u64> {
        let (mut budget, mut only_urgent) = (STEP_BYTES, !is_idle);
        for (segment, pass) in self.scrub.passes.clone() {
            let Some(end) = self.end_of(segment) else {
                self.scrub.passes.remove(&segment);
                continue;
            };
            // The program that has touched a file has most likely left its changes in the page cache.
            if !pass.is_urgent {
                only_urgent =
                    only_urgent || !self.is_step_loaded(LogPosition { segment, offset: pass.offset }, end, mode);
                if only_urgent {
                    continue;
                }
            }
            let Some(offset) = self.verify(segment, pass.offset, end, budget) else { return Some(segment) };
            if offset < end {
                self.scrub.passes.insert(segment, Pass { offset, ..pass });
                if !pass.is_urgent {
                    let next = LogPosition { segment, offset };
                    self.scrub.pass_load = self.start_load(next, step_length(next, end), mode);
                }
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
