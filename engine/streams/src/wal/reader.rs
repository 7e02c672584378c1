//! Reads records back. Direct writes leave nothing in the page cache, so a reader that can wait uses another thread.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use super::files::WalFiles;
use super::payloads;
use super::record::{encoded_size, ChecksumSeed, HEADER_BYTES};
use super::writer::{LogPosition, Wal};

/// The header of such a record is read first, because the segment has only a small part of one with a payload file.
const LARGE_RECORD_BYTES: usize = 128 << 10;

/// The bytes of a read on another thread, once it has ended. There are none after an error.
pub(super) type BackgroundRead = Arc<OnceLock<Vec<u8>>>;

/// The bodies of records, or `None` for those that could not be read.
type Bodies = BTreeMap<LogPosition, Option<Arc<Vec<u8>>>>;

/// Records that another thread reads. The content at a position never changes, so the result stays valid.
#[derive(Debug, Clone, Default)]
pub struct RecordReads(Arc<OnceLock<Bodies>>);

impl RecordReads {
    /// Returns whether all records were read, or have failed.
    pub fn has_ended(&self) -> bool {
        self.0.get().is_some()
    }

    /// Returns whether the reads have ended, and one was for this record.
    pub fn covers(&self, position: LogPosition) -> bool {
        self.0.get().is_some_and(|bodies| bodies.contains_key(&position))
    }
}

impl<F: WalFiles> Wal<F> {
    /// Reads a record's body. Returns `None` if it is unreadable or corrupt.
    pub fn read(&mut self, position: LogPosition, body_bytes: u32) -> Option<Vec<u8>> {
        let id = self.id();
        read_body(self.files(), id, position, body_bytes)
    }

    /// Starts to read the records with these positions and body sizes.
    pub fn start_reads(&mut self, mut records: Vec<(LogPosition, u32)>) -> RecordReads {
        let (id, reads) = (self.id(), RecordReads::default());
        let result = Arc::clone(&reads.0);
        let has_records = !records.is_empty();
        let job = Box::new(move |files: &mut dyn WalFiles| {
            records.sort_unstable();
            let read = |(position, bytes)| (position, read_body(files, id, position, bytes).map(Arc::new));
            result.get_or_init(|| records.into_iter().map(read).collect());
        });
        if let Some(job) = if has_records { self.files().read_later(job) } else { Some(job as _) } {
            job(self.files());
        }
        reads
    }

    /// Starts to read part of a segment, which also leaves it in the page cache. Returns `None` if the caller should read
    /// it itself, because it is most likely there already.
    pub(super) fn start_raw_read(&mut self, start: LogPosition, length: usize) -> Option<BackgroundRead> {
        self.files().bypasses_page_cache(start.segment).then_some(())?;
        let read = BackgroundRead::default();
        let result = Arc::clone(&read);
        let refused = self.files().read_later(Box::new(move |files| {
            let mut bytes = vec![0; length];
            let is_read = files.read(start.segment, start.offset.into(), &mut bytes) == Ok(length);
            result.get_or_init(|| if is_read { bytes } else { Vec::new() });
        }));
        refused.is_none().then_some(read)
    }

    /// Like `read`, unless `reads` has the record. The other thread may have failed for a cause that has passed.
    pub fn read_from(&mut self, reads: &RecordReads, position: LogPosition, body_bytes: u32) -> Option<Arc<Vec<u8>>> {
        let body = reads.0.get().and_then(|bodies| bodies.get(&position)?.clone());
        body.or_else(|| self.read(position, body_bytes).map(Arc::new))
    }
}

fn read_body(files: &mut dyn WalFiles, wal_id: u64, position: LogPosition, body_bytes: u32) -> Option<Vec<u8>> {
    let seed = ChecksumSeed::new(wal_id, position.segment);
    let mut size = encoded_size(body_bytes as usize);
    if size >= LARGE_RECORD_BYTES {
        let mut header = [0; HEADER_BYTES];
        let read = files.read(position.segment, u64::from(position.offset), &mut header).ok()?;
        size = size.min(seed.verify_header(&header[..read], position.offset)?);
    }
    let mut bytes = vec![0; size];
    let read = files.read(position.segment, u64::from(position.offset), &mut bytes).ok()?;
    let record = seed.verify(&bytes[..read], position.offset)?.record;
    if payloads::is_external(&record) {
        return payloads::resolve(files, position.segment, record.body);
    }
    let length = record.body.len();
    bytes.drain(..HEADER_BYTES);
    bytes.truncate(length);
    Some(bytes)
}
