//! WAL recovery: replays records at startup and distinguishes torn writes from corruption.
//!
//! An unreadable record is corrupt if there is evidence that it was once durable: a later segment, a sync marker, the
//! recorded extent, or a record from a later sync batch. Otherwise it is a torn write.

use std::collections::BTreeSet;

use super::files::{FileError, WalExtent, WalFiles};
use super::record::{read_u32, ChecksumSeed, Record, HEADER_BYTES, KIND_END};
use super::segment::{read_sync_marker, SegmentHeader, PREAMBLE_BYTES, SECTOR_BYTES};
use super::writer::{LogPosition, RecoveredTail, Wal};

/// How far past an unreadable record to search for valid ones. Larger than any single write.
const SEARCH_BYTES: usize = 24 << 20;
/// Reduces a random number to the gap left in segment numbers at startup.
const SEGMENT_SKIP_SHIFT: u32 = 44;
/// Read size during recovery.
const READ_BYTES: usize = 1 << 20;

/// The end of a corrupt range that stands for a missing segment.
pub const WHOLE_SEGMENT: u32 = u32::MAX;

/// A finding of WAL recovery, reported in write order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoveryEvent<'a> {
    /// An intact record and its position.
    Record(Record<'a>, LogPosition),
    /// Previously durable bytes are unreadable. No record is affected if the range ends at `PREAMBLE_BYTES`.
    Corrupt {
        /// Segment number.
        segment: u64,
        /// Start offset.
        from: u32,
        /// End offset, exclusive, or `WHOLE_SEGMENT`.
        to: u32,
    },
    /// The WAL starts after this segment. That is damage only if an entry in it is still needed.
    StartsAfter {
        /// Segment number.
        segment: u64,
    },
    /// A segment was moved to quarantine.
    Quarantined {
        /// Segment number.
        segment: u64,
    },
    /// A torn, unacknowledged write at the end of a segment.
    TornWrite {
        /// Segment number.
        segment: u64,
        /// Start offset.
        from: u32,
    },
}

/// Reads a segment lazily.
struct SegmentReader<'f, F> {
    files: &'f mut F,
    segment: u64,
    bytes: Vec<u8>,
    eof: bool,
}

impl<F: WalFiles> SegmentReader<'_, F> {
    /// Returns the bytes from `from`, loaded at least up to `to` or the end of the file.
    fn read_range(&mut self, from: usize, to: usize) -> Result<&[u8], FileError> {
        while self.bytes.len() < to && !self.eof {
            let loaded = self.bytes.len();
            let mut chunk = vec![0; (to - loaded).next_multiple_of(READ_BYTES)];
            let read = self.files.read(self.segment, loaded as u64, &mut chunk)?;
            self.bytes.extend_from_slice(&chunk[..read]);
            self.eof = read < chunk.len();
        }
        Ok(self.bytes.get(from..).unwrap_or_default())
    }
}

/// Evidence of where a segment's records end.
#[derive(Clone, Copy)]
struct SegmentBounds {
    /// End offset recorded in the next segment's header.
    end: Option<u32>,
    /// Durable offset recorded by the sync markers.
    marked: u32,
    /// The WAL was closed cleanly at `marked`.
    finished: bool,
}

impl<F: WalFiles> Wal<F> {
    /// Replays the existing segments through `on_event` and continues in a new segment. `random` becomes the WAL's ID
    /// if there is no WAL yet.
    pub fn open(
        mut files: F,
        segment_bytes: u64,
        random: u64,
        mut on_event: impl FnMut(RecoveryEvent<'_>),
    ) -> Result<Self, FileError> {
        let mut numbers = files.list()?;
        numbers.sort_unstable();
        let recorded = files.recorded_extent();
        // An abandoned segment's number is forgotten, but its data may survive in a recycled file. Skip a random
        // distance so that this run does not reuse the number.
        let highest = numbers.last().copied().max(recorded.map(|extent| extent.newest));
        let highest = highest.unwrap_or(0) + (random >> SEGMENT_SKIP_SHIFT);
        let mut found = Vec::new();
        for &number in &numbers {
            let mut preamble = vec![0; PREAMBLE_BYTES];
            let read = files.read(number, 0, &mut preamble)?;
            preamble.truncate(read);
            SegmentHeader::check_version(&preamble)
                .map_err(|reason| FileError::Other(format!("WAL segment {number} {reason}")))?;
            found.push((number, SegmentHeader::decode(&preamble, number), preamble));
        }
        let id = found.iter().rev().find_map(|(_, header, _)| header.as_ref().map(|header| header.wal_id));
        // The records of a segment whose header is damaged can still be read.
        let recorded_id = recorded.filter(|extent| numbers.contains(&extent.newest)).map(|extent| extent.wal_id);
        let Some(id) = id.or(recorded_id) else {
            for (number, _, preamble) in found {
                if preamble.iter().all(|&byte| byte == 0) && files.unreadable_bytes(number)? == 0 {
                    files.remove(number);
                } else {
                    files.quarantine(number, "the segment header is unreadable");
                    on_event(RecoveryEvent::Quarantined { segment: number });
                }
            }
            recorded.into_iter().for_each(|extent| on_event(missing(extent.newest)));
            return Ok(Self::resume(
                files,
                random,
                segment_bytes,
                &[],
                RecoveredTail { highest_segment: highest, ..RecoveredTail::default() },
            ));
        };
        let extent = recorded.filter(|extent| extent.wal_id == id);
        // The recorded segment, until it or a later one is found. An earlier release writes those without a record.
        let mut awaited = recorded.map(|extent| extent.newest);
        let mut segments: Vec<(u64, u32)> = Vec::new();
        let mut end = RecoveredTail { highest_segment: highest, ..RecoveredTail::default() };
        for at in 0..found.len() {
            let (number, header, preamble) = &found[at];
            if header.is_some_and(|header| header.wal_id != id) {
                files.quarantine(*number, "the segment belongs to a different WAL");
                on_event(RecoveryEvent::Quarantined { segment: *number });
                continue;
            }
            let previous = header.map_or(0, |header| header.prev_segment);
            match (segments.last(), extent) {
                (Some(&(last, _)), Some(extent)) => {
                    let skipped = missing_between(last, *number, previous, extent, &numbers);
                    awaited = awaited.filter(|segment| !skipped.contains(segment));
                    skipped.into_iter().for_each(|segment| on_event(missing(segment)));
                }
                (None, _) if previous != 0 => on_event(RecoveryEvent::StartsAfter { segment: previous }),
                _ => {}
            }
            let next = found[at + 1..]
                .iter()
                .find_map(|(_, header, _)| header.filter(|header| header.prev_segment == *number));
            let (marked, finished) = read_sync_marker(ChecksumSeed::new(id, *number), preamble);
            let recorded_end = extent.filter(|extent| extent.newest == *number).map_or(0, |extent| extent.end);
            let (marked, finished) = (marked.max(recorded_end), finished && marked >= recorded_end);
            // A segment that cannot be decrypted may have held durable records anywhere.
            let marked = marked.max(u32::try_from(files.unreadable_bytes(*number)?).unwrap_or(u32::MAX));
            let bounds = SegmentBounds { end: next.map(|header| header.prev_end), marked, finished };
            let mut reader = SegmentReader { files: &mut files, segment: *number, bytes: Vec::new(), eof: false };
            let (read_end, chain, records) = read_segment(&mut reader, id, bounds, &mut on_event)?;
            if header.is_none() && records == 0 && bounds.end.is_none() && bounds.marked == PREAMBLE_BYTES as u32 {
                // Preallocated, or left by a crash before its first record.
                files.remove(*number);
                continue;
            }
            if header.is_none() {
                on_event(RecoveryEvent::Corrupt { segment: *number, from: 0, to: PREAMBLE_BYTES as u32 });
            }
            if extent.is_some_and(|extent| *number == extent.newest || *number > extent.newest && records > 0) {
                awaited = None;
            }
            segments.push((*number, read_end));
            (end.end, end.chain, end.is_finished) = (read_end, chain, finished);
        }
        awaited.into_iter().for_each(|segment| on_event(missing(segment)));
        if let Some((last, _)) = segments.last() {
            // A killed process may have left unsynced writes in the page cache. Sync them before peers rely on them.
            files.sync(*last)?;
        }
        Ok(Self::resume(files, id, segment_bytes, &segments, end))
    }
}

fn missing(segment: u64) -> RecoveryEvent<'static> {
    RecoveryEvent::Corrupt { segment, from: 0, to: WHOLE_SEGMENT }
}

/// Returns the segments that must lie between two neighbours among the `existing` ones. `previous` is the one that
/// the header of `next` names.
fn missing_between(last: u64, next: u64, previous: u64, extent: WalExtent, existing: &[u64]) -> BTreeSet<u64> {
    let is_required = |segment: &u64| (last + 1).max(extent.oldest) <= *segment && *segment < next;
    [previous, extent.newest].into_iter().filter(is_required).filter(|segment| !existing.contains(segment)).collect()
}

/// Replays one segment. Returns the end offset, the last checksum of the chain and the record count.
fn read_segment<F: WalFiles>(
    reader: &mut SegmentReader<'_, F>,
    id: u64,
    bounds: SegmentBounds,
    on_event: &mut impl FnMut(RecoveryEvent<'_>),
) -> Result<(u32, u32, usize), FileError> {
    let segment = reader.segment;
    let seed = ChecksumSeed::new(id, segment);
    let (mut at, mut chain, mut records) = (PREAMBLE_BYTES, None, 0);
    loop {
        if bounds.end.is_some_and(|end| at >= end as usize) || bounds.finished && at == bounds.marked as usize {
            return Ok((at as u32, chain.unwrap_or(0), records));
        }
        let record_size = seed.verify_header(reader.read_range(at, at + HEADER_BYTES)?, at as u32).unwrap_or(0);
        if let Some(found) = seed.verify(reader.read_range(at, at + record_size)?, at as u32) {
            if chain.is_some_and(|chain| chain != found.prev_checksum) {
                // The checksum chain is broken: records are missing although the bytes are contiguous.
                on_event(RecoveryEvent::Corrupt { segment, from: at as u32, to: at as u32 });
            }
            on_event(RecoveryEvent::Record(found.record, LogPosition { segment, offset: at as u32 }));
            chain = Some(found.checksum);
            records += 1;
            at += found.size;
            continue;
        }
        // A write that began beside the previous one starts in the next sector, and continues the chain.
        let aligned = at.next_multiple_of(SECTOR_BYTES);
        let header = reader.read_range(aligned, aligned + HEADER_BYTES)?;
        if aligned > at && chain.is_some_and(|chain| seed.continues_chain(header, aligned as u32, chain)) {
            let size = seed.verify_header(header, aligned as u32).unwrap_or(0);
            if seed.verify(reader.read_range(aligned, aligned + size)?, aligned as u32).is_some() {
                at = aligned;
                continue;
            }
        }
        let (next, was_durable) = find_next_record(reader, seed, at, bounds)?;
        if !was_durable {
            if reader.read_range(at, at + 1)?.first().is_some_and(|_| next.is_some()) || record_size > 0 {
                on_event(RecoveryEvent::TornWrite { segment, from: at as u32 });
            }
            return Ok((at as u32, chain.unwrap_or(0), records));
        }
        let to = next.unwrap_or(bounds.end.unwrap_or(bounds.marked).max(at as u32) as usize);
        on_event(RecoveryEvent::Corrupt { segment, from: at as u32, to: to as u32 });
        if next.is_none() {
            return Ok((to as u32, chain.unwrap_or(0), records));
        }
        (at, chain) = (to, None);
    }
}

/// Finds the next intact record after an unreadable one, and whether the bytes in between were once durable.
fn find_next_record<F: WalFiles>(
    reader: &mut SegmentReader<'_, F>,
    seed: ChecksumSeed,
    from: usize,
    bounds: SegmentBounds,
) -> Result<(Option<usize>, bool), FileError> {
    let mut was_durable = bounds.end.is_some() || bounds.marked as usize > from;
    let limit = bounds.end.map_or(from + SEARCH_BYTES, |end| end as usize);
    reader.read_range(from, limit)?;
    let bytes = &reader.bytes[..reader.bytes.len().min(limit)];
    let (mut next, mut at) = (None, from);
    while at + HEADER_BYTES <= bytes.len() {
        let candidate = &bytes[at..];
        // Cheap pre-check: unwritten space is mostly zeros or has an invalid kind.
        if candidate[..4] != [0; 4] && (1..KIND_END).contains(&read_u32(candidate, 28)) {
            if let Some(found) = seed.verify(candidate, at as u32) {
                next = next.or(Some(at));
                was_durable |= found.batch as usize > from;
                if was_durable {
                    break;
                }
                at += found.size;
                continue;
            }
        }
        at += 8;
    }
    Ok((next, was_durable))
}
