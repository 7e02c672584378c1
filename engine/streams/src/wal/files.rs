//! What the log wants of files. The drive has real ones, simulations have faulty ones.

use std::fmt;

/// Why a file did not do what it was asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileFault {
    /// No room: more may come. The log goes on by itself when it does.
    Full,
    /// Anything else, in the system's words.
    Broken(String),
}

impl fmt::Display for FileFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full => write!(f, "no space left on device"),
            Self::Broken(text) => write!(f, "{text}"),
        }
    }
}

/// Numbered files of one size, the segments of the log. Numbers rise and are never used twice.
///
/// What a segment holds where nothing was written since `create` is open: zeros, or what a removed segment left there. The log
/// knows its own records from such remains, so a file may be used again without being cleared: that makes syncing cheapest.
pub trait LogFiles {
    /// Makes a segment of `bytes`. When this returns, the file is found again after a power failure, and writes within `bytes`
    /// do not fail for want of space.
    fn create(&mut self, segment: u64, bytes: u64) -> Result<(), FileFault>;

    /// The disk is full: gives up reserved space, so that a segment of `bytes` fits. Returns false if no space is reserved.
    fn release_reserve(&mut self, _bytes: u64) -> bool {
        false
    }

    /// Writes at a place; on disk only after `sync`. After an error nothing is known of the range.
    fn write(&mut self, segment: u64, offset: u64, bytes: &[u8]) -> Result<(), FileFault>;

    /// Everything written to the segment is on disk when this returns. After an error the log never relies on the segment's
    /// unsynced part again, whatever a later sync says.
    fn sync(&mut self, segment: u64) -> Result<(), FileFault>;

    /// Fills `into` from a place; says how much there was.
    fn read(&mut self, segment: u64, offset: u64, into: &mut [u8]) -> Result<usize, FileFault>;

    /// Nothing more is written to this segment: what lies behind `bytes` may be given back.
    fn close(&mut self, segment: u64, bytes: u64);

    /// The segment is no longer needed. It may come back after a power failure.
    fn remove(&mut self, segment: u64);

    /// The log does not understand this segment. It is kept, out of the way, for people to look at.
    fn quarantine(&mut self, segment: u64, reason: &str);

    /// The segments that are there, in any order.
    fn list(&mut self) -> Result<Vec<u64>, FileFault>;
}
