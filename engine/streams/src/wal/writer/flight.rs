//! The writes that the storage performs in the background (`docs/design/storage.md#wal-writes`).
//!
//! They may reach the disk in any order, but take effect in the order of their submission. Recovery ends the WAL at the
//! first one that is missing, so one that fails takes all later ones with it.

use std::collections::VecDeque;
use std::task::Poll;

use super::{LogPosition, Wal, Written};
use crate::wal::{FileError, WalFiles, PREAMBLE_BYTES};

const WRITES_MAX: usize = 6;
/// A larger write waits for those in flight. It is limited by the disk's throughput, and not by its latency.
const OVERLAPPING_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Clone, Copy)]
struct Submitted {
    /// `None` for a sync marker.
    records: Option<Written>,
    at_ns: u64,
}

#[derive(Debug, Default)]
pub(super) struct Flight {
    writes: VecDeque<Submitted>,
    /// It is reported when the remaining writes have ended.
    fault: Option<FileError>,
    allows_overlap: bool,
}

impl Flight {
    fn records(&self) -> impl DoubleEndedIterator<Item = Written> + '_ {
        self.writes.iter().filter_map(|write| write.records)
    }

    pub(super) fn newest(&self) -> Option<Written> {
        self.records().next_back()
    }

    /// Lets all writes in flight fail.
    pub(super) fn fail(&mut self, fault: FileError) -> FileError {
        self.fault.get_or_insert(fault).clone()
    }
}

impl<F: WalFiles> Wal<F> {
    /// Permits several writes in flight. They leave gaps between records, which needs stored format 8.
    pub fn allow_overlap(&mut self, is_allowed: bool) {
        self.flight.allows_overlap = is_allowed;
    }

    /// Returns whether the storage is writing in the background.
    pub fn is_writing(&self) -> bool {
        !self.flight.writes.is_empty()
    }

    /// Returns when the oldest write in flight began.
    pub fn writing_since_ns(&self) -> Option<u64> {
        self.flight.writes.front().map(|write| write.at_ns)
    }

    /// Returns the size of the records that are being written in the background.
    pub fn writing_bytes(&self) -> usize {
        self.flight.records().map(|written| written.bytes as usize + written.payload_bytes).sum()
    }

    /// Returns from when records of this size can be synced beside the writes in flight, or `None` if one must end first.
    pub fn overlap_due_ns(&mut self, bytes: usize) -> Option<u64> {
        let Flight { writes, fault, allows_overlap } = &self.flight;
        let is_possible = *allows_overlap
            && fault.is_none()
            && writes.len() < WRITES_MAX
            && bytes <= OVERLAPPING_BYTES_MAX
            && !(self.closed || self.rotate_pending)
            // The segment's header is durable.
            && self.end > PREAMBLE_BYTES as u32
            && self.flight.records().all(|written| written.payload_bytes == 0);
        let newest = *writes.back().filter(|_| is_possible)?;
        let spacing_ns = self.files.overlap_spacing_ns()?;
        self.has_room(bytes).then_some(newest.at_ns + if newest.records.is_some() { spacing_ns } else { 0 })
    }

    /// Completes the oldest write in flight if it has ended. A position is the result of the oldest `sync` that has none
    /// yet, and an error is the result of all of them.
    pub fn poll(&mut self, now_ns: u64) -> Poll<Option<Result<LogPosition, FileError>>> {
        let result = std::task::ready!(self.files.poll_deferred());
        if let Err(fault) = result {
            self.closed = true;
            if self.flight.newest().is_some() {
                self.flight.fail(fault);
            }
        }
        let records = self.flight.writes.pop_front().and_then(|write| write.records);
        if self.flight.fault.is_none() {
            return Poll::Ready(records.map(|written| Ok(self.on_written(written, now_ns))));
        }
        self.closed = true;
        self.failed_bytes += records.map_or(0, |written| written.bytes as usize);
        let fault = self.flight.fault.take_if(|_| self.flight.writes.is_empty());
        Poll::Ready(fault.map(|fault| Err(self.on_failed(fault, self.failed_bytes, now_ns))))
    }

    pub(super) fn defer(&mut self, bytes: usize) -> bool {
        self.sync_interval_ns == 0 && self.fault.is_none() && self.files.defer(bytes)
    }

    pub(super) fn submit(&mut self, records: Option<Written>, now_ns: u64) {
        self.files.submit_deferred();
        self.flight.writes.push_back(Submitted { records, at_ns: now_ns });
    }
}
