//! File modes and directory operations, and what copy-on-write and layered file systems need to behave like the others
//! (docs/howto/file-systems.md).

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;

use natsfleet_driver::host::HostFile;
use natsfleet_driver::sys::files::is_layered;

use rustix::fs::{AtFlags, Timespec, Timestamps, CWD, UTIME_NOW};

const STAT_BLOCK_BYTES: u64 = 512;
const DIRECTORY_MODE: u32 = 0o700;
pub(super) const FILE_MODE: u32 = 0o600;

#[cfg(test)]
thread_local! {
    /// How often this thread has called `sync_directory`.
    pub(crate) static DIRECTORY_SYNCS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Fsyncs a directory to make its entries durable.
pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
    #[cfg(test)]
    DIRECTORY_SYNCS.set(DIRECTORY_SYNCS.get() + 1);
    File::open(directory)?.fsync()
}

/// Creates a directory and its parents with mode 0700.
pub(crate) fn create_directory(directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(directory)
}

/// Returns whether a file takes less space than its size.
pub(super) fn has_holes(file: &File) -> io::Result<bool> {
    file.metadata().map(|metadata| metadata.blocks() * STAT_BLOCK_BYTES < metadata.len())
}

/// Gives a directory on an overlay its final identity. The first change to a directory of a lower layer creates it
/// anew in the upper one, which would otherwise look like a replacement. Its files stay where they are.
pub(super) fn copy_up(directory: &Path) -> io::Result<()> {
    if is_layered(directory)? {
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        rustix::fs::utimensat(
            CWD,
            directory,
            &Timestamps { last_access: now, last_modification: now },
            AtFlags::empty(),
        )?;
    }
    Ok(())
}

/// Turns the error for a missing file or directory into `None`.
pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
