//! In-memory WAL storage that tests can inspect and corrupt.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::task::Poll;

use crate::formats::PayloadFileName;
use crate::wal::{FileError, PayloadFile, ReadJob, SegmentChange, WalExtent, WalFiles};

/// Clones share the same files.
#[derive(Debug, Clone, Default)]
pub(crate) struct MemoryFiles {
    pub files: Arc<Mutex<BTreeMap<u64, Vec<u8>>>>,
    pub payloads: Arc<Mutex<BTreeMap<PayloadFileName, Vec<u8>>>>,
    /// Makes all writes fail with `FileError::Full`.
    pub full: Arc<Mutex<bool>>,
    /// Makes only the creation of segments fail, as on a disk that has allocated the existing ones.
    pub no_space_for_segments: Arc<Mutex<bool>>,
    pub syncs: Arc<Mutex<usize>>,
    /// The recorded extent, if one is kept.
    pub extent: Option<Arc<Mutex<Option<WalExtent>>>>,
    pub changes: Arc<Mutex<Vec<(u64, SegmentChange)>>>,
    /// Writes run in the background, and none completes.
    pub is_stalled: bool,
    /// Writes run in the background, and complete when polled.
    pub is_deferred: bool,
    /// The background reads that wait for `finish_reads`, if there are such reads at all.
    pub started_reads: Option<Arc<Mutex<Vec<StartedRead>>>>,
    /// The number of calls to `read`.
    pub reads: usize,
}

pub(crate) struct StartedRead(ReadJob);

impl fmt::Debug for StartedRead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StartedRead")
    }
}

impl MemoryFiles {
    /// Changes the content of a segment.
    pub fn modify(&self, segment: u64, change: impl FnOnce(&mut Vec<u8>)) {
        change(self.files.lock().unwrap().get_mut(&segment).unwrap());
    }

    pub fn finish_reads(&self) {
        self.started_reads.as_ref().unwrap().lock().unwrap().drain(..).for_each(|read| read.0(&mut self.clone()));
    }

    pub fn set_full(&self, full: bool) {
        *self.full.lock().unwrap() = full;
    }

    pub fn set_no_space_for_segments(&self, no_space: bool) {
        *self.no_space_for_segments.lock().unwrap() = no_space;
    }

    pub fn syncs(&self) -> usize {
        *self.syncs.lock().unwrap()
    }

    fn check(&self) -> Result<(), FileError> {
        if *self.full.lock().unwrap() {
            Err(FileError::Full)
        } else {
            Ok(())
        }
    }
}

impl WalFiles for MemoryFiles {
    fn create(&mut self, segment: u64, bytes: u64) -> Result<(), FileError> {
        if *self.no_space_for_segments.lock().unwrap() {
            return Err(FileError::Full);
        }
        self.check()?;
        self.files.lock().unwrap().insert(segment, vec![0; bytes as usize]);
        Ok(())
    }

    fn write(&mut self, segment: u64, offset: u64, bytes: &[u8]) -> Result<(), FileError> {
        self.check()?;
        self.modify(segment, |content| content[offset as usize..][..bytes.len()].copy_from_slice(bytes));
        Ok(())
    }

    fn sync(&mut self, _segment: u64) -> Result<(), FileError> {
        *self.syncs.lock().unwrap() += 1;
        self.check()
    }

    fn accepts_payloads(&self) -> bool {
        true
    }

    fn write_payloads(&mut self, files: &[PayloadFile]) -> Result<(), FileError> {
        self.check()?;
        self.payloads.lock().unwrap().extend(files.iter().map(|file| (file.name, file.content.to_vec())));
        Ok(())
    }

    fn read_payloads(&mut self, name: PayloadFileName, offset: u64, buffer: &mut [u8]) -> Result<(), FileError> {
        let payloads = self.payloads.lock().unwrap();
        let found = payloads.get(&name).and_then(|content| content.get(offset as usize..)?.get(..buffer.len()));
        found.map(|found| buffer.copy_from_slice(found)).ok_or(FileError::Other("missing or too short".into()))
    }

    fn defer(&mut self, _bytes: usize) -> bool {
        self.is_stalled || self.is_deferred
    }

    fn overlap_spacing_ns(&self) -> Option<u64> {
        Some(0)
    }

    fn poll_deferred(&mut self) -> Poll<Result<(), FileError>> {
        match self.is_stalled {
            true => Poll::Pending,
            false => Poll::Ready(self.check()),
        }
    }

    fn bypasses_page_cache(&self, _segment: u64) -> bool {
        true
    }

    fn read_later(&mut self, job: ReadJob) -> Option<ReadJob> {
        let Some(started) = &self.started_reads else { return Some(job) };
        started.lock().unwrap().push(StartedRead(job));
        None
    }

    fn read(&mut self, segment: u64, offset: u64, buffer: &mut [u8]) -> Result<usize, FileError> {
        self.reads += 1;
        let files = self.files.lock().unwrap();
        let from = files.get(&segment).and_then(|content| content.get(offset as usize..)).unwrap_or_default();
        let read = from.len().min(buffer.len());
        buffer[..read].copy_from_slice(&from[..read]);
        Ok(read)
    }

    fn close(&mut self, _segment: u64, _bytes: u64) {}

    fn remove(&mut self, segment: u64) {
        self.files.lock().unwrap().remove(&segment);
        self.payloads.lock().unwrap().retain(|name, _| name.segment != segment);
    }

    fn quarantine(&mut self, segment: u64, _reason: &str) {
        self.remove(segment);
    }

    fn recorded_extent(&mut self) -> Option<WalExtent> {
        *self.extent.as_ref()?.lock().unwrap()
    }

    fn record_extent(&mut self, extent: WalExtent) {
        self.extent.iter().for_each(|recorded| *recorded.lock().unwrap() = Some(extent));
    }

    fn take_changes(&mut self) -> Vec<(u64, SegmentChange)> {
        std::mem::take(&mut self.changes.lock().unwrap())
    }

    fn list(&mut self) -> Result<Vec<u64>, FileError> {
        Ok(self.files.lock().unwrap().keys().copied().collect())
    }
}
