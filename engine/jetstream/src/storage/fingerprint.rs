//! Tells from metadata alone whether a file was replaced or changed.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

use super::file_system::if_found;

/// Identifies a file or directory. The creation time tells a reused inode number apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Identity {
    inode: u64,
    created: Option<SystemTime>,
}

impl Identity {
    pub(super) fn has_creation_time_of(self, other: Self) -> bool {
        self.created.is_some() && self.created == other.created
    }
}

/// Identifies a file's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fingerprint {
    pub identity: Identity,
    bytes: u64,
    changed: (i64, i64),
}

impl Fingerprint {
    pub(super) fn new(metadata: &Metadata) -> Self {
        let identity = Identity { inode: metadata.ino(), created: metadata.created().ok() };
        Self { identity, bytes: metadata.len(), changed: (metadata.ctime(), metadata.ctime_nsec()) }
    }

    /// Returns `None` if nothing is at `path`.
    pub(super) fn of(path: &Path) -> io::Result<Option<Self>> {
        Ok(if_found(fs::metadata(path))?.as_ref().map(Self::new))
    }
}

/// Returns whether `path` still leads to the open `file`.
pub(super) fn is_linked(file: &fs::File, path: &Path) -> io::Result<bool> {
    let identity = Fingerprint::new(&file.metadata()?).identity;
    Ok(Fingerprint::of(path)?.is_some_and(|found| found.identity == identity))
}
