//! The WAL's storage interface. The I/O driver implements it with real files, the simulator with fault injection.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::task::Poll;

use super::aligned::AlignedBytes;
use crate::formats::PayloadFileName;

/// Reads from files that show what has been written to the WAL so far.
pub type ReadJob = Box<dyn FnOnce(&mut dyn WalFiles) + Send>;

/// A failed file operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileError {
    /// The disk is full. The WAL resumes automatically when space is freed.
    Full,
    /// Any other error, with its message.
    Other(String),
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full => write!(f, "no space left on device"),
            Self::Other(message) => write!(f, "{message}"),
        }
    }
}

/// How far the WAL is known to reach. It is kept outside the segments, so that their loss can be noticed.
/// See `docs/design/storage.md#required-files`.
///
/// A stored extent may lag behind the WAL, but is never ahead of what is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WalExtent {
    /// The WAL's ID.
    pub wal_id: u64,
    /// Earlier segments have been removed.
    pub oldest: u64,
    /// The newest segment with durable records.
    pub newest: u64,
    /// The end of those records.
    pub end: u32,
}

/// What happened to the file of a segment while the WAL was open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SegmentChange {
    /// The WAL wrote to it, which hides any change by another program.
    Written,
    /// Another program touched it. The content may be intact.
    Touched,
    /// It was deleted, replaced or truncated.
    Lost,
}

/// Consecutive bytes of a write.
#[derive(Debug, Clone, Copy)]
pub enum Part<'a> {
    /// Valid only during the call.
    Borrowed(&'a [u8]),
    /// A deferred write can keep these instead of copying them.
    Shared(&'a Arc<Vec<u8>>),
}

impl Borrow<[u8]> for Part<'_> {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl Deref for Part<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Borrowed(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }
}

/// A payload file and its content.
#[derive(Debug, Clone)]
pub struct PayloadFile {
    /// The file's name.
    pub name: PayloadFileName,
    /// The file's bytes, which are opaque to the WAL.
    pub content: Arc<AlignedBytes>,
    /// The file is worth a copy in the page cache.
    pub is_read_soon: bool,
}

/// Storage for WAL segments: preallocated files whose numbers increase and are never reused.
///
/// Unwritten parts of a segment may hold zeros or data from a removed segment. The WAL recognizes stale records, so
/// files can be recycled without clearing them, which makes fsync cheapest.
pub trait WalFiles {
    /// Creates a segment of `bytes`. The file survives a power failure before anything is written to it, and writes
    /// within `bytes` cannot run out of space.
    fn create(&mut self, segment: u64, bytes: u64) -> Result<(), FileError>;

    /// May start `create` on another thread. The next call of `create` has the same arguments, and returns the result.
    fn start_create(&mut self, _segment: u64, _bytes: u64) {}

    /// Returns whether that call would have to wait.
    fn is_creating(&mut self) -> bool {
        false
    }

    /// Releases reserved space on a full disk so that a segment of `bytes` fits. Returns false if none is reserved.
    fn release_reserve(&mut self, _bytes: u64) -> bool {
        false
    }

    /// Returns false if the segment has no room for `bytes` at `offset` although they lie within its size, because
    /// storage adds overhead to each write.
    fn has_room(&mut self, _segment: u64, _offset: u64, _bytes: usize) -> bool {
        true
    }

    /// Returns the size of a segment that holds data but cannot be decrypted at all, and otherwise 0.
    fn unreadable_bytes(&mut self, _segment: u64) -> Result<u64, FileError> {
        Ok(0)
    }

    /// Writes at `offset`, which is the start of a sector or the end of the segment's records. The rest of the last
    /// sector may be zeroed. The data is durable only after `sync`. After an error the range is undefined.
    fn write(&mut self, segment: u64, offset: u64, bytes: &[u8]) -> Result<(), FileError>;

    /// Like `write`, for the concatenation of `parts`.
    fn write_parts(&mut self, segment: u64, offset: u64, parts: &[Part<'_>]) -> Result<(), FileError> {
        self.write(segment, offset, &parts.concat())
    }

    /// Makes all writes to the segment durable. After an error the WAL never trusts the unsynced part again, even if a
    /// later sync succeeds.
    fn sync(&mut self, segment: u64) -> Result<(), FileError>;

    /// Returns whether `write_payloads` may be called now.
    fn accepts_payloads(&self) -> bool {
        false
    }

    /// Creates payload files. They are durable before any later write to a segment is, and are removed with their segment.
    fn write_payloads(&mut self, _files: &[PayloadFile]) -> Result<(), FileError> {
        Err(FileError::Other("this storage takes no payload files".into()))
    }

    /// Fills `buffer` from `offset` of a payload file.
    fn read_payloads(&mut self, name: PayloadFileName, offset: u64, buffer: &mut [u8]) -> Result<(), FileError>;

    /// Offers to run a write of about `bytes` in the background. If this returns true, the following writes and syncs
    /// may only be queued, until `submit_deferred` or `discard_deferred`. It must return true while a submission is running.
    fn defer(&mut self, _bytes: usize) -> bool {
        false
    }

    /// Starts the queued operations. They run in order, up to the first that fails.
    fn submit_deferred(&mut self) {}

    /// Returns how long after the last submission another one may begin beside it, or `None` if none may. It writes
    /// other sectors, and its sync need not cover the running ones.
    fn overlap_spacing_ns(&self) -> Option<u64> {
        None
    }

    /// Drops the queued operations.
    fn discard_deferred(&mut self) {}

    /// Returns the result of the oldest submission once it has ended.
    fn poll_deferred(&mut self) -> Poll<Result<(), FileError>> {
        Poll::Ready(Ok(()))
    }

    /// Reads into `buffer` from `offset` and returns the number of bytes read.
    fn read(&mut self, segment: u64, offset: u64, buffer: &mut [u8]) -> Result<usize, FileError>;

    /// Returns whether a segment's writes bypass the page cache, so that reading even the latest one waits for the disk.
    fn bypasses_page_cache(&self, _segment: u64) -> bool {
        false
    }

    /// Runs a job on another thread, after the earlier ones. Returns it if the caller has to run it.
    fn read_later(&mut self, job: ReadJob) -> Option<ReadJob> {
        Some(job)
    }

    /// Ends writing to a segment. Space after `bytes` may be released.
    fn close(&mut self, segment: u64, bytes: u64);

    /// Removes a segment. It may reappear after a power failure.
    fn remove(&mut self, segment: u64);

    /// Moves an unreadable segment aside for the operator to inspect.
    fn quarantine(&mut self, segment: u64, reason: &str);

    /// Returns the extent that was last recorded, if it is known.
    fn recorded_extent(&mut self) -> Option<WalExtent> {
        None
    }

    /// Records the extent after each sync. It must survive the process, but need not survive a power failure.
    fn record_extent(&mut self, _extent: WalExtent) {}

    /// Returns the segments whose files changed since the last call.
    fn take_changes(&mut self) -> Vec<(u64, SegmentChange)> {
        Vec::new()
    }

    /// Lists the existing segments, in any order.
    fn list(&mut self) -> Result<Vec<u64>, FileError>;
}
