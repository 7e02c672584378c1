//! The WAL writer: buffers records and makes them durable with one fsync (group commit).

mod flight;

use std::collections::VecDeque;
use std::sync::Arc;

use self::flight::Flight;
use super::aligned::AlignedBytes;
use super::files::{FileError, PayloadFile, WalExtent, WalFiles};
use super::payloads::{self, ExternalParts};
use super::pending::PendingRecords;
use super::record::{encode_record, ChecksumSeed, Record};
use super::scrub::Scrub;
use super::segment::{encode_sync_marker, SegmentHeader, PREAMBLE_BYTES, SECTOR_BYTES};
use crate::formats::PayloadFileName;

/// Maximum delay before a sync marker records how much of the segment is durable.
const SYNC_MARKER_NS: u64 = 50_000_000;
/// Delay before retrying after a disk error.
const RETRY_NS: u64 = 500_000_000;
/// The most segments to remove at once. A log that was retained for a follower can release thousands.
const REMOVED_MAX: usize = 16;
const SEGMENT_BYTES_MIN: u64 = 32 << 10;
const SEGMENT_BYTES_MAX: u64 = 1 << 31;
/// Space for further records in a segment created on a full disk.
const RESERVE_HEADROOM_BYTES: u64 = 128 << 10;

/// Position of a record in the WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LogPosition {
    /// Segment number.
    pub segment: u64,
    /// Byte offset in the segment.
    pub offset: u32,
}

/// A segment and the number of entries that still reference it.
#[derive(Debug, Clone, Copy)]
struct Segment {
    number: u64,
    refs: u32,
    /// End of its durable records.
    end: u32,
    /// The size of the records and payload files of all earlier segments, also of those that were removed.
    bytes_before: u64,
}

/// A write of records, which takes effect once the storage reports success.
#[derive(Debug, Clone, Copy)]
struct Written {
    position: LogPosition,
    bytes: u32,
    payload_bytes: usize,
    chain: u32,
    is_synced: bool,
}

/// The write-ahead log shared by all Raft groups of a process.
#[derive(Debug)]
pub struct Wal<F> {
    files: F,
    id: u64,
    segment_bytes: u64,
    /// Segments with records, oldest first. The last one is active.
    segments: VecDeque<Segment>,
    /// Highest segment number used so far.
    highest: u64,
    /// Number and size of the preallocated next segment.
    preallocated: Option<(u64, u64)>,
    /// The same while that segment is being created.
    creating: Option<(u64, u64)>,
    /// Header of the active segment, which `capacity`, `end` and `chain` also describe.
    header: Option<SegmentHeader>,
    capacity: u64,
    end: u32,
    /// End of the fsynced data. Equals `end` unless a sync interval is set.
    durable_end: u32,
    chain: u32,
    /// Maximum fsync delay.
    sync_interval_ns: u64,
    /// The last segment accepts no more records: it is from an earlier run, or a write failed.
    closed: bool,
    flight: Flight,
    /// The next sync starts a new segment, even without records.
    rotate_pending: bool,
    /// Encoded records not yet written.
    pending: PendingRecords,
    /// The payload files that those records refer to. Their segment is not known yet.
    pending_payloads: Vec<PayloadFile>,
    next_payload_number: u32,
    /// The size of the active segment's payload files. They count against its capacity, so that they are removed as
    /// soon as records of that size would be.
    payload_bytes: u64,
    /// Size of the last failed write.
    failed_bytes: usize,
    markers_written: u32,
    /// The WAL has been closed cleanly.
    finished: bool,
    /// So was that of the previous run.
    was_finished: bool,
    marked: u32,
    marked_ns: u64,
    synced_ns: u64,
    /// The last write error; retried at `retry_ns`.
    fault: Option<FileError>,
    /// Why the next segment could not be preallocated.
    space_error: Option<FileError>,
    retry_ns: u64,
    pub(super) scrub: Scrub,
}

/// The end of the WAL as found by recovery.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RecoveredTail {
    pub highest_segment: u64,
    pub end: u32,
    pub chain: u32,
    pub is_finished: bool,
}

impl<F: WalFiles> Wal<F> {
    /// Continues a recovered WAL in a new segment.
    pub(super) fn resume(files: F, id: u64, segment_bytes: u64, segments: &[(u64, u32)], end: RecoveredTail) -> Self {
        let segments = segments.iter().scan(0, |bytes, &(number, end)| {
            let bytes_before = std::mem::replace(bytes, *bytes + u64::from(end));
            Some(Segment { number, refs: 0, end, bytes_before })
        });
        Self {
            files,
            id,
            segment_bytes: segment_bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX),
            segments: segments.collect(),
            highest: end.highest_segment,
            preallocated: None,
            creating: None,
            header: None,
            capacity: 0,
            end: end.end,
            durable_end: end.end,
            sync_interval_ns: 0,
            chain: end.chain,
            closed: true,
            flight: Flight::default(),
            rotate_pending: false,
            pending: PendingRecords::default(),
            pending_payloads: Vec::new(),
            next_payload_number: 0,
            payload_bytes: 0,
            failed_bytes: 0,
            markers_written: 0,
            finished: false,
            was_finished: end.is_finished,
            marked: end.end,
            marked_ns: 0,
            synced_ns: 0,
            fault: None,
            space_error: None,
            retry_ns: 0,
            scrub: Scrub::default(),
        }
    }

    /// Allows fsync to be delayed this long. A power failure can then lose acknowledged writes.
    pub fn set_sync_interval(&mut self, sync_interval_ns: u64) {
        self.sync_interval_ns = sync_interval_ns;
    }

    /// Returns whether the previous run closed the WAL cleanly, so that all of its records are durable.
    pub fn was_finished(&self) -> bool {
        self.was_finished
    }

    /// Returns the random ID chosen when the WAL was created.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Buffers a record for the next sync. Returns its offset from the position that `sync` will return.
    pub fn append(&mut self, record: &Record<'_>) -> u32 {
        let at = self.pending.len() as u32;
        self.pending.push_with(|to| encode_record(record, to));
        at
    }

    /// Like `append`, with `body` in place of the record's. A large body is not copied.
    pub fn append_shared(&mut self, record: &Record<'_>, body: &Arc<Vec<u8>>) -> u32 {
        let at = self.pending.len() as u32;
        self.pending.push_shared(record, body);
        at
    }

    /// Returns whether a sync that overlaps no other can write payload files. After a failure it must need no more than reserved space.
    pub fn accepts_payloads(&self) -> bool {
        self.space_error().is_none() && self.files.accepts_payloads()
    }

    /// Adds a payload file to the next sync, and returns its number within the segment that `sync` will return.
    pub fn add_payload_file(&mut self, content: Arc<AlignedBytes>, is_read_soon: bool) -> u32 {
        let number = self.next_payload_number;
        self.next_payload_number = number.wrapping_add(1);
        self.pending_payloads.push(PayloadFile { name: PayloadFileName { segment: 0, number }, content, is_read_soon });
        number
    }

    /// Like `append`, for a record whose `parts` are in the payload file with this `number`.
    pub fn append_external(&mut self, record: &Record<'_>, number: u32, parts: &ExternalParts) -> u32 {
        let (kind, body) = payloads::externalize(record, number, parts);
        self.append(&Record { kind, body: &body, ..*record })
    }

    /// Buffers the complete records that `encode` writes.
    pub fn append_with(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        self.pending.push_with(encode);
    }

    /// Whether there is something to sync.
    pub fn is_pending(&self) -> bool {
        !self.pending.is_empty() || self.rotate_pending
    }

    /// Returns whether all written records are durable. Only a sync interval leaves some that are not.
    pub fn is_durable(&self) -> bool {
        self.durable_end == self.end
    }

    /// Returns the size of the buffered records.
    pub fn pending_bytes(&self) -> usize {
        self.pending.len()
    }

    /// Returns whether a write failed and the retry is not yet due.
    pub fn is_backing_off(&self, now_ns: u64) -> bool {
        self.fault.is_some() && now_ns < self.retry_ns
    }

    /// Returns the error that currently prevents writing, if any.
    pub fn fault(&self) -> Option<&FileError> {
        self.fault.as_ref()
    }

    /// Returns an error if the WAL is full or nearly full. Only operations that free space should proceed then.
    pub fn space_error(&self) -> Option<&FileError> {
        self.fault.as_ref().or(self.space_error.as_ref())
    }

    /// Returns when to retry after a write or preallocation error.
    pub fn retry_ns(&self) -> Option<u64> {
        self.space_error().map(|_| self.retry_ns)
    }

    /// Writes all buffered records with one fsync and returns their start position. A new segment begins with the
    /// records from `table`: the group state needed for older segments to be deleted.
    ///
    /// On error the buffered records are discarded; append them again once `is_backing_off` is false. `must_sync`
    /// forces an fsync regardless of the sync interval.
    ///
    /// If `is_writing` is true afterwards, the records are durable only once `poll` says so. Until then, append only
    /// what `overlap_due_ns` permits.
    pub fn sync(
        &mut self,
        now_ns: u64,
        must_sync: bool,
        table: impl FnOnce(&mut Vec<u8>),
    ) -> Result<LogPosition, FileError> {
        let bytes = self.pending.len();
        let is_deferred = bytes > 0 && self.defer(bytes + self.pending_payload_bytes());
        let written = self.write(now_ns, must_sync, table);
        self.pending.clear();
        self.pending_payloads.clear();
        match written {
            Ok(written) if is_deferred => {
                self.submit(Some(written), now_ns);
                if written.payload_bytes > 0 {
                    // One such write can fill a segment, and the next would then wait for a new one.
                    self.prepare_next_segment(now_ns);
                }
                Ok(written.position)
            }
            Ok(written) => Ok(self.on_written(written, now_ns)),
            Err(fault) => {
                self.files.discard_deferred();
                match self.is_writing() {
                    true => Err(self.flight.fail(fault)),
                    false => Err(self.on_failed(fault, bytes, now_ns)),
                }
            }
        }
    }

    fn pending_payload_bytes(&self) -> usize {
        self.pending_payloads.iter().map(|file| file.content.len()).sum()
    }

    fn on_written(&mut self, written: Written, now_ns: u64) -> LogPosition {
        (self.fault, self.failed_bytes) = (None, 0);
        (self.chain, self.end) = (written.chain, written.position.offset + written.bytes);
        self.payload_bytes += written.payload_bytes as u64;
        if written.is_synced {
            self.synced_ns = now_ns;
            self.on_synced();
        }
        if written.bytes > 0 {
            self.scrub.on_written(written.position);
        }
        written.position
    }

    /// Notes that the active segment is durable up to its end.
    fn on_synced(&mut self) {
        self.durable_end = self.end;
        self.segments.back_mut().into_iter().for_each(|segment| segment.end = self.end);
        self.record_extent();
    }

    fn record_extent(&mut self) {
        // A segment without records may be replaced by another one.
        let newest =
            self.segments.back().filter(|segment| self.header.is_some() && segment.end > PREAMBLE_BYTES as u32);
        if let Some((oldest, newest)) = self.oldest().zip(newest) {
            self.files.record_extent(WalExtent { wal_id: self.id, oldest, newest: newest.number, end: newest.end });
        }
    }

    /// Returns the end of a segment's durable records, unless it has been removed.
    pub(super) fn end_of(&self, number: u64) -> Option<u32> {
        self.segments.iter().find(|segment| segment.number == number).map(|segment| segment.end)
    }

    fn on_failed(&mut self, fault: FileError, bytes: usize, now_ns: u64) -> FileError {
        (self.fault, self.failed_bytes, self.retry_ns) = (Some(fault.clone()), bytes, now_ns + RETRY_NS);
        fault
    }

    fn write(&mut self, now_ns: u64, must_sync: bool, table: impl FnOnce(&mut Vec<u8>)) -> Result<Written, FileError> {
        let mut table_bytes = Vec::new();
        let needed = self.pending.len().max(self.failed_bytes);
        if self.closed || self.rotate_pending || !self.has_room(needed) {
            table(&mut table_bytes);
            self.begin_segment(table_bytes.len() + needed)?;
        }
        let number = self.segments.back().map_or(0, |segment| segment.number);
        let (seed, start) = (ChecksumSeed::new(self.id, number), self.next_offset());
        let chain = self.flight.newest().map_or(self.chain, |written| written.chain);
        let after_table = start + table_bytes.len() as u32;
        let chain = seed.write_checksums(&mut table_bytes, start, self.durable_end, chain);
        let chain = self.pending.write_checksums(seed, after_table, self.durable_end, chain);
        // A failure from here on leaves the segment in an unknown state.
        self.closed = true;
        if !self.pending_payloads.is_empty() {
            self.pending_payloads.iter_mut().for_each(|file| file.name.segment = number);
            self.files.write_payloads(&self.pending_payloads)?;
        }
        if !table_bytes.is_empty() {
            self.files.write(number, u64::from(start), &table_bytes)?;
        }
        self.files.write_parts(number, u64::from(after_table), &self.pending.parts())?;
        if self.durable_end > self.marked && now_ns >= self.marked_ns + SYNC_MARKER_NS {
            self.write_sync_marker(now_ns)?;
        }
        let sync_now = must_sync || now_ns >= self.synced_ns + self.sync_interval_ns;
        if sync_now {
            self.files.sync(number)?;
        }
        self.closed = false;
        let position = LogPosition { segment: number, offset: after_table };
        let (bytes, payload_bytes) = (self.pending.len() as u32, self.pending_payload_bytes());
        Ok(Written { position, bytes, payload_bytes, chain, is_synced: sync_now })
    }

    /// Returns where the next write starts. It shares no sector with one in flight, because they may land in any order.
    fn next_offset(&self) -> u32 {
        let end_of = |written: Written| (written.position.offset + written.bytes).next_multiple_of(SECTOR_BYTES as u32);
        self.flight.newest().map_or(self.end, end_of)
    }

    fn has_room(&mut self, bytes: usize) -> bool {
        let (number, end) = (self.before_newest(0).unwrap_or(0), u64::from(self.next_offset()));
        end + self.payload_bytes + bytes as u64 <= self.capacity && self.files.has_room(number, end, bytes)
    }

    /// Closes the active segment and starts one that can hold `bytes`.
    fn begin_segment(&mut self, bytes: usize) -> Result<(), FileError> {
        let needed = (PREAMBLE_BYTES + bytes) as u64;
        if u32::try_from(needed).is_err() {
            return Err(FileError::Other("write batch exceeds the maximum WAL segment size".into()));
        }
        // After a failure, `preallocate` tries again.
        let _created = self.finish_creation();
        if self.preallocated.is_some_and(|(_, capacity)| capacity < needed) {
            self.preallocated.take().into_iter().for_each(|(number, _)| self.files.remove(number));
        }
        self.preallocate_for(needed)?;
        let Some((number, capacity)) = self.preallocated else { return Err(FileError::Full) };
        if self.durable_end < self.end {
            let last = self.segments.back().map_or(0, |segment| segment.number);
            self.files.sync(last)?;
            self.on_synced();
        }
        // From here on the preallocated file is either used or removed.
        self.preallocated = None;
        let last = self.segments.back().map(|segment| segment.number);
        let header = match self.header {
            // The previous segment has no durable records, so this one replaces it.
            Some(header) if self.end == PREAMBLE_BYTES as u32 => SegmentHeader { segment: number, ..header },
            _ => SegmentHeader {
                wal_id: self.id,
                segment: number,
                prev_segment: last.unwrap_or(0),
                prev_end: self.end,
                chain: self.chain,
            },
        };
        let written = self.files.write(number, 0, &header.encode()).and_then(|()| self.files.sync(number));
        if let Err(fault) = written {
            self.files.remove(number);
            return Err(fault);
        }
        match last {
            Some(last) if last != header.prev_segment => {
                self.segments.pop_back();
                self.files.remove(last);
            }
            Some(last) => self.files.close(last, u64::from(self.end)),
            None => {}
        }
        let bytes_before =
            self.segments.back().map_or(0, |last| last.bytes_before + u64::from(last.end) + self.payload_bytes);
        self.segments.push_back(Segment { number, refs: 0, end: PREAMBLE_BYTES as u32, bytes_before });
        self.header = Some(header);
        (self.capacity, self.payload_bytes) = (capacity, 0);
        (self.end, self.durable_end) = (PREAMBLE_BYTES as u32, PREAMBLE_BYTES as u32);
        (self.markers_written, self.marked) = (0, PREAMBLE_BYTES as u32);
        (self.closed, self.rotate_pending) = (false, false);
        Ok(())
    }

    /// Creates the next segment. On a full disk it comes from the reserve, and is little larger than `needed`.
    fn preallocate_for(&mut self, needed: u64) -> Result<(), FileError> {
        let Err(fault) = self.preallocate(needed.max(self.segment_bytes)) else { return Ok(()) };
        let small = needed + RESERVE_HEADROOM_BYTES;
        if fault != FileError::Full || !self.files.release_reserve(small) {
            return Err(fault);
        }
        self.preallocate(small)
    }

    fn preallocate(&mut self, capacity: u64) -> Result<(), FileError> {
        if self.preallocated.is_none() {
            self.highest += 1;
            self.creating = Some((self.highest, capacity));
            self.finish_creation()?;
        }
        self.space_error = None;
        Ok(())
    }

    /// Waits for the segment that is being created, if there is one.
    fn finish_creation(&mut self) -> Result<(), FileError> {
        if let Some((number, capacity)) = self.creating.take() {
            self.files.create(number, capacity).inspect_err(|_| self.files.remove(number))?;
            (self.preallocated, self.space_error) = (Some((number, capacity)), None);
        }
        Ok(())
    }

    /// Preallocates the next segment and writes a sync marker when idle. Call periodically.
    pub fn maintain(&mut self, now_ns: u64) {
        self.prepare_next_segment(now_ns);
        if self.marker_due_ns().is_some_and(|due_ns| now_ns >= due_ns) {
            let is_deferred = self.defer(0);
            self.sync_and_mark(now_ns);
            match is_deferred && !self.closed {
                true => self.submit(None, now_ns),
                false => self.files.discard_deferred(),
            }
        }
    }

    /// Preallocates the next segment once the active one is half full.
    pub fn prepare_next_segment(&mut self, now_ns: u64) {
        let writing_bytes = self.flight.newest().map_or(0, |written| written.payload_bytes as u64);
        let half_full = u64::from(self.end) + self.payload_bytes + writing_bytes > self.capacity / 2;
        let is_due = match self.space_error {
            None => !self.closed && half_full,
            // Publishes are rejected until this succeeds, so no write would reopen a closed segment.
            Some(_) => self.fault.is_none() && now_ns >= self.retry_ns,
        };
        if is_due && self.preallocated.is_none() && self.creating.is_none() {
            self.highest += 1;
            self.creating = Some((self.highest, self.segment_bytes));
            // No timer would wait for the result of a retry.
            if self.space_error.is_none() {
                self.files.start_create(self.highest, self.segment_bytes);
            }
        }
        if self.creating.is_some() && !self.files.is_creating() {
            if let Err(fault) = self.finish_creation() {
                self.space_error = Some(fault);
                self.retry_ns = now_ns + RETRY_NS;
            }
        }
    }

    /// Marks the WAL as cleanly closed, so that recovery need not scan past its end.
    pub fn finish(&mut self, now_ns: u64) {
        self.finished = true;
        self.marked = PREAMBLE_BYTES as u32 - 1;
        self.sync_and_mark(now_ns);
        self.closed = true;
    }

    /// Fsyncs all written data and writes a sync marker.
    pub fn sync_and_mark(&mut self, now_ns: u64) {
        if self.closed || self.is_writing() {
            return;
        }
        let number = self.segments.back().map_or(0, |segment| segment.number);
        if self.durable_end < self.end {
            match self.files.sync(number) {
                Ok(()) => {
                    self.synced_ns = now_ns;
                    self.on_synced();
                }
                Err(_) => self.closed = true,
            }
        }
        if self.durable_end > self.marked {
            self.closed = self.write_sync_marker(now_ns).and_then(|()| self.files.sync(number)).is_err();
        }
    }

    /// Returns when `maintain` must write a sync marker.
    pub fn marker_due_ns(&self) -> Option<u64> {
        (!self.closed && !self.is_writing() && self.end > self.marked)
            .then_some(self.synced_ns + SYNC_MARKER_NS.max(self.sync_interval_ns))
    }

    fn write_sync_marker(&mut self, now_ns: u64) -> Result<(), FileError> {
        let number = self.segments.back().map_or(0, |segment| segment.number);
        let (at, bytes) = encode_sync_marker(
            ChecksumSeed::new(self.id, number),
            self.markers_written,
            self.durable_end,
            self.finished,
        );
        self.files.write(number, at, &bytes)?;
        (self.markers_written, self.marked, self.marked_ns) = (self.markers_written + 1, self.durable_end, now_ns);
        Ok(())
    }

    /// Adds a reference to a segment, which prevents its removal.
    pub fn retain(&mut self, segment: u64) {
        if let Some(found) = self.segment_mut(segment) {
            found.refs += 1;
        }
    }

    /// Drops a reference added by `retain`.
    pub fn release(&mut self, segment: u64) {
        if let Some(found) = self.segment_mut(segment) {
            found.refs = found.refs.saturating_sub(1);
        }
    }

    fn segment_mut(&mut self, number: u64) -> Option<&mut Segment> {
        let at = self.segments.binary_search_by_key(&number, |segment| segment.number).ok()?;
        self.segments.get_mut(at)
    }

    /// Returns the number of segments.
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Returns the number of the oldest segment.
    pub fn oldest(&self) -> Option<u64> {
        self.segments.front().map(|segment| segment.number)
    }

    /// Returns the segment before the newest `count`.
    pub fn before_newest(&self, count: usize) -> Option<u64> {
        self.segments.iter().rev().nth(count).map(|segment| segment.number)
    }

    /// Returns the size of the records and payload files before the newest `count` segments.
    pub fn bytes_before_newest(&self, count: usize) -> u64 {
        let first_kept = self.segments.get(self.segments.len().saturating_sub(count));
        first_kept.zip(self.segments.front()).map_or(0, |(kept, oldest)| kept.bytes_before - oldest.bytes_before)
    }

    /// Sets the size of future segments.
    pub fn resize(&mut self, segment_bytes: u64) {
        self.segment_bytes = segment_bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX);
    }

    /// Makes the next sync start a newly created segment. Returns the current segment's number.
    pub fn rotate(&mut self, now_ns: u64) -> u64 {
        self.sync_and_mark(now_ns);
        let _created = self.finish_creation();
        self.preallocated.take().into_iter().for_each(|(number, _)| self.files.remove(number));
        self.rotate_pending = true;
        self.before_newest(0).unwrap_or(0)
    }

    /// Like `rotate`, but returns `None` if the disk has no space for another segment. Writes then go on in the current
    /// one, whose space is allocated, instead of failing.
    pub fn rotate_if_possible(&mut self, now_ns: u64) -> Option<u64> {
        let was_pending = self.rotate_pending;
        let current = self.rotate(now_ns);
        if self.preallocate_for(PREAMBLE_BYTES as u64) == Err(FileError::Full) {
            self.rotate_pending = was_pending;
            return None;
        }
        Some(current)
    }

    /// Returns the last segment in the unreferenced prefix of the WAL, as far as one step may remove it.
    pub fn last_unreferenced(&self) -> Option<u64> {
        let older = self.segments.len().saturating_sub(1).min(REMOVED_MAX);
        self.segments.iter().take(older).take_while(|segment| segment.refs == 0).last().map(|segment| segment.number)
    }

    /// Removes the oldest segments up to this one.
    pub fn remove_to(&mut self, number: u64) {
        while self.segments.len() > 1 && self.segments.front().is_some_and(|segment| segment.number <= number) {
            self.segments.pop_front().into_iter().for_each(|segment| self.files.remove(segment.number));
        }
        self.record_extent();
    }

    /// Returns the underlying segment storage.
    pub fn files(&mut self) -> &mut F {
        &mut self.files
    }
}
