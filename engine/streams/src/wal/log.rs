//! The log while it is written: records gather, one sync puts them all on disk.

use std::collections::VecDeque;

use super::files::{FileFault, LogFiles};
use super::record::{put, size, Record, Seal, HEAD};
use super::segment::{mark, Title, FRONT};

/// Bytes on disk are marked as such no later than this, in a second place.
const MARK_NS: u64 = 50_000_000;
/// How long to wait before a disk that refused is tried again.
const RETRY_NS: u64 = 500_000_000;
const SEGMENT_BYTES_MIN: u64 = 32 << 10;
const SEGMENT_BYTES_MAX: u64 = 1 << 31;
/// Room for further records in a segment that is made on a full disk.
const RESERVED_ROOM_BYTES: u64 = 128 << 10;
/// A buffer that was larger than this is given back.
const BUFFER_BYTES: usize = 8 << 20;

/// Where a record lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Place {
    /// Which file.
    pub segment: u64,
    /// Where in it.
    pub offset: u32,
}

/// A segment, and how many entries in it are still wanted.
#[derive(Debug, Clone, Copy)]
struct Segment {
    number: u64,
    wanted: u32,
}

/// One log for all groups of a process.
#[derive(Debug)]
pub struct Log<F> {
    files: F,
    id: u64,
    segment_bytes: u64,
    /// All that have records, oldest first; the last is written.
    segments: VecDeque<Segment>,
    /// The highest number that was ever used.
    highest: u64,
    /// A segment that was made ahead, and its size.
    ready: Option<(u64, u64)>,
    /// Of the last segment: what it says of the one before, its size, what is on disk, and the last link of the chain.
    title: Option<Title>,
    capacity: u64,
    end: u32,
    /// Up to here it is certainly on disk: `end`, unless syncs may be late.
    safe: u32,
    chain: u32,
    /// How late a sync may be.
    late_ns: u64,
    /// The last segment takes no more records: it is of an earlier run, or a write failed.
    closed: bool,
    /// The next sync begins a segment, even without records.
    rotates: bool,
    /// Records that are not on disk.
    pending: Vec<u8>,
    /// How much could not be written last.
    failed_bytes: usize,
    marks: u32,
    /// Nothing more is to be written.
    finished: bool,
    marked: u32,
    marked_ns: u64,
    synced_ns: u64,
    /// Why the log refuses, and when it tries again.
    fault: Option<FileFault>,
    /// Why there will be no next segment.
    scarce: Option<FileFault>,
    retry_ns: u64,
}

/// What recovery found of the last segment.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct End {
    pub segments_highest: u64,
    pub end: u32,
    pub chain: u32,
}

impl<F: LogFiles> Log<F> {
    /// Goes on after what is there, in a new segment.
    pub(super) fn after(files: F, id: u64, segment_bytes: u64, segments: &[u64], end: End) -> Self {
        Self {
            files,
            id,
            segment_bytes: segment_bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX),
            segments: segments.iter().map(|&number| Segment { number, wanted: 0 }).collect(),
            highest: end.segments_highest,
            ready: None,
            title: None,
            capacity: 0,
            end: end.end,
            safe: end.end,
            late_ns: 0,
            chain: end.chain,
            closed: true,
            rotates: false,
            pending: Vec::new(),
            failed_bytes: 0,
            marks: 0,
            finished: false,
            marked: end.end,
            marked_ns: 0,
            synced_ns: 0,
            fault: None,
            scarce: None,
            retry_ns: 0,
        }
    }

    /// Syncs may be so late: what was said to be written can be lost with the power.
    pub fn be_late(&mut self, late_ns: u64) {
        self.late_ns = late_ns;
    }

    /// Drawn when the log was made.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Adds a record to the next sync. Gives its distance from the place that `sync` will tell.
    pub fn append(&mut self, record: &Record<'_>) -> u32 {
        let at = self.pending.len() as u32;
        put(record, &mut self.pending);
        at
    }

    /// The same, of whole records that `put` writes.
    pub fn append_with(&mut self, put: impl FnOnce(&mut Vec<u8>)) {
        put(&mut self.pending);
    }

    /// Whether there is something to sync.
    pub fn is_pending(&self) -> bool {
        !self.pending.is_empty() || self.rotates
    }

    /// The log could not be written, and is not to be tried before its time.
    pub fn is_resting(&self, now_ns: u64) -> bool {
        self.fault.is_some() && now_ns < self.retry_ns
    }

    /// Why the log cannot be written at the moment.
    pub fn fault(&self) -> Option<&FileFault> {
        self.fault.as_ref()
    }

    /// Why the log will soon be full: what takes room should be refused, what makes room may go on.
    pub fn scarce(&self) -> Option<&FileFault> {
        self.fault.as_ref().or(self.scarce.as_ref())
    }

    /// When a refusing log wants to be tried again.
    pub fn retry_ns(&self) -> Option<u64> {
        self.scarce().map(|_| self.retry_ns)
    }

    /// Puts everything that was appended on disk, with one sync, and says where it starts. A new segment begins with the
    /// records that `table` gives: all that has to be known of groups whose older segments may go.
    ///
    /// After an error nothing of it counts, and nothing is pending any more: append it again when `is_resting` says that the log is
    /// to be tried. With `must` there is a sync even if it could be late.
    pub fn sync(&mut self, now_ns: u64, must: bool, table: impl FnOnce(&mut Vec<u8>)) -> Result<Place, FileFault> {
        let written = self.write(now_ns, must, table);
        (self.fault, self.failed_bytes) = (None, 0);
        if let Err(fault) = &written {
            (self.fault, self.failed_bytes) = (Some(fault.clone()), self.pending.len());
            self.retry_ns = now_ns + RETRY_NS;
        }
        self.pending.clear();
        self.pending.shrink_to(BUFFER_BYTES);
        written
    }

    fn write(&mut self, now_ns: u64, must: bool, table: impl FnOnce(&mut Vec<u8>)) -> Result<Place, FileFault> {
        let mut first = Vec::new();
        let wanted = self.pending.len().max(self.failed_bytes);
        if self.closed || self.rotates || u64::from(self.end) + wanted as u64 > self.capacity {
            table(&mut first);
            self.begin_segment(first.len() + wanted)?;
        }
        let number = self.segments.back().map_or(0, |segment| segment.number);
        let (seal, start) = (Seal::new(self.id, number), self.end);
        let after_table = start + first.len() as u32;
        let chain = seal.close(&mut first, start, self.safe, self.chain);
        let chain = seal.close(&mut self.pending, after_table, self.safe, chain);
        // What fails from here on leaves the segment in an unknown state.
        self.closed = true;
        if !first.is_empty() {
            self.files.write(number, u64::from(start), &first)?;
        }
        self.files.write(number, u64::from(after_table), &self.pending)?;
        if self.safe > self.marked && now_ns >= self.marked_ns + MARK_NS {
            self.write_mark(now_ns)?;
        }
        let now = must || now_ns >= self.synced_ns + self.late_ns;
        if now {
            self.files.sync(number)?;
        }
        self.closed = false;
        self.chain = chain;
        self.end = after_table + self.pending.len() as u32;
        if now {
            (self.safe, self.synced_ns) = (self.end, now_ns);
        }
        Ok(Place { segment: number, offset: after_table })
    }

    /// Closes the last segment and begins another with room for `bytes`.
    fn begin_segment(&mut self, bytes: usize) -> Result<(), FileFault> {
        let wanted = (FRONT + bytes) as u64;
        if u32::try_from(wanted).is_err() {
            return Err(FileFault::Broken("more to write at once than a segment can hold".into()));
        }
        if self.ready.is_some_and(|(_, capacity)| capacity < wanted) {
            self.ready.take().into_iter().for_each(|(number, _)| self.files.remove(number));
        }
        if let Err(fault) = self.make_ready(wanted.max(self.segment_bytes)) {
            let small = wanted + RESERVED_ROOM_BYTES;
            if fault != FileFault::Full || !self.files.release_reserve(small) {
                return Err(fault);
            }
            self.make_ready(small)?;
        }
        let Some((number, capacity)) = self.ready else { return Err(FileFault::Full) };
        if self.safe < self.end {
            let last = self.segments.back().map_or(0, |segment| segment.number);
            self.files.sync(last)?;
            self.safe = self.end;
        }
        // From here on the file is ours, or gone.
        self.ready = None;
        let last = self.segments.back().map(|segment| segment.number);
        let title = match self.title {
            // Nothing ever came to disk there: this one takes its place.
            Some(title) if self.end == FRONT as u32 => Title { segment: number, ..title },
            _ => Title {
                log: self.id,
                segment: number,
                before: last.unwrap_or(0),
                before_end: self.end,
                chain: self.chain,
            },
        };
        let titled = self.files.write(number, 0, &title.bytes()).and_then(|()| self.files.sync(number));
        if let Err(fault) = titled {
            self.files.remove(number);
            return Err(fault);
        }
        match last {
            Some(last) if last != title.before => {
                self.segments.pop_back();
                self.files.remove(last);
            }
            Some(last) => self.files.close(last, u64::from(self.end)),
            None => {}
        }
        self.segments.push_back(Segment { number, wanted: 0 });
        self.title = Some(title);
        self.capacity = capacity;
        (self.end, self.safe) = (FRONT as u32, FRONT as u32);
        (self.marks, self.marked) = (0, FRONT as u32);
        (self.closed, self.rotates) = (false, false);
        Ok(())
    }

    fn make_ready(&mut self, capacity: u64) -> Result<(), FileFault> {
        if self.ready.is_none() {
            self.highest += 1;
            self.files.create(self.highest, capacity).inspect_err(|_| self.files.remove(self.highest))?;
            self.ready = Some((self.highest, capacity));
        }
        self.scarce = None;
        Ok(())
    }

    /// To be called now and then: makes the next segment before it is needed, and marks what is on disk when nothing else
    /// is written.
    pub fn rest(&mut self, now_ns: u64) {
        let half_full = u64::from(self.end) > self.capacity / 2;
        if !self.closed && half_full && self.ready.is_none() && (self.scarce.is_none() || now_ns >= self.retry_ns) {
            if let Err(fault) = self.make_ready(self.segment_bytes) {
                self.scarce = Some(fault);
                self.retry_ns = now_ns + RETRY_NS;
            }
        }
        if self.mark_due_ns().is_some_and(|due_ns| now_ns >= due_ns) {
            self.settle(now_ns);
        }
    }

    /// The process ends: the next one need not look for more than there is.
    pub fn finish(&mut self, now_ns: u64) {
        self.finished = true;
        self.marked = FRONT as u32 - 1;
        self.settle(now_ns);
        self.closed = true;
    }

    /// Puts everything that was written on disk, and marks it.
    pub fn settle(&mut self, now_ns: u64) {
        if self.closed {
            return;
        }
        let number = self.segments.back().map_or(0, |segment| segment.number);
        if self.safe < self.end {
            match self.files.sync(number) {
                Ok(()) => (self.safe, self.synced_ns) = (self.end, now_ns),
                Err(_) => self.closed = true,
            }
        }
        if self.safe > self.marked {
            self.closed = self.write_mark(now_ns).and_then(|()| self.files.sync(number)).is_err();
        }
    }

    /// When `rest` has a mark to write.
    pub fn mark_due_ns(&self) -> Option<u64> {
        (!self.closed && self.end > self.marked).then_some(self.synced_ns + MARK_NS.max(self.late_ns))
    }

    fn write_mark(&mut self, now_ns: u64) -> Result<(), FileFault> {
        let number = self.segments.back().map_or(0, |segment| segment.number);
        let (at, bytes) = mark(Seal::new(self.id, number), self.marks, self.safe, self.finished);
        self.files.write(number, at, &bytes)?;
        (self.marks, self.marked, self.marked_ns) = (self.marks + 1, self.safe, now_ns);
        Ok(())
    }

    /// Reads the body of a record again. `None`: it is not what was written.
    pub fn read(&mut self, place: Place, body_bytes: u32) -> Option<Vec<u8>> {
        let mut bytes = vec![0; size(body_bytes as usize)];
        let read = self.files.read(place.segment, u64::from(place.offset), &mut bytes).ok()?;
        let seal = Seal::new(self.id, place.segment);
        let length = seal.open(&bytes[..read], place.offset)?.record.body.len();
        bytes.drain(..HEAD);
        bytes.truncate(length);
        Some(bytes)
    }

    /// An entry in this segment is wanted, so it stays.
    pub fn hold(&mut self, segment: u64) {
        if let Some(found) = self.segments.iter_mut().rev().find(|known| known.number == segment) {
            found.wanted += 1;
        }
    }

    /// One entry less is wanted.
    pub fn release(&mut self, segment: u64) {
        if let Some(found) = self.segments.iter_mut().find(|known| known.number == segment) {
            found.wanted = found.wanted.saturating_sub(1);
        }
    }

    /// How many segments there are.
    pub fn segments(&self) -> usize {
        self.segments.len()
    }

    /// The oldest segment.
    pub fn oldest(&self) -> Option<u64> {
        self.segments.front().map(|segment| segment.number)
    }

    /// The segment before the newest `count`.
    pub fn before_newest(&self, count: usize) -> Option<u64> {
        self.segments.iter().rev().nth(count).map(|segment| segment.number)
    }

    /// Sets the size of future segments.
    pub fn resize(&mut self, segment_bytes: u64) {
        self.segment_bytes = segment_bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX);
    }

    /// Has the next sync begin a segment that is created then. Returns the present one.
    pub fn rotate(&mut self, now_ns: u64) -> u64 {
        self.settle(now_ns);
        self.ready.take().into_iter().for_each(|(number, _)| self.files.remove(number));
        self.rotates = true;
        self.before_newest(0).unwrap_or(0)
    }

    /// The last of the oldest segments that nobody wants any more.
    pub fn unwanted(&self) -> Option<u64> {
        let older = self.segments.len().saturating_sub(1);
        self.segments.iter().take(older).take_while(|segment| segment.wanted == 0).last().map(|segment| segment.number)
    }

    /// Removes the oldest segments up to this one.
    pub fn remove_to(&mut self, number: u64) {
        while self.segments.len() > 1 && self.segments.front().is_some_and(|segment| segment.number <= number) {
            self.segments.pop_front().into_iter().for_each(|segment| self.files.remove(segment.number));
        }
    }

    /// The files, for those who made them.
    pub fn files(&mut self) -> &mut F {
        &mut self.files
    }
}
