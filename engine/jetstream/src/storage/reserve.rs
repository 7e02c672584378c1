//! A reserve file that is shrunk when the disk is full, so that startup, acks and deletes can still write.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use natsfleet_driver::host::{self, DiskSize, FileChange, HostFile};
use natsfleet_driver::sys::files::{self, overwrite_in_place};

use super::failures::Failures;
use super::file_system::has_holes;

/// The reason that clients and the log get for a full disk.
pub(crate) const DISK_FULL: &str = "no space left on device";
/// Extra space to release. Files are allocated in whole blocks, and XFS creates one only if its worst case would fit.
const SLACK_BYTES: u64 = 384 << 10;
/// The reserve is allocated and released in pieces of this size, because btrfs frees an allocation only as a whole.
const PIECE_BYTES: u64 = 128 << 10;

/// Returns the target size of the reserve on a disk.
pub(crate) fn reserve_bytes(disk: DiskSize) -> u64 {
    (disk.total / 16).min(8 << 20)
}

/// Returns true if a snapshot chunk may be written. Snapshots may fill more of the disk than publishes, since they
/// replace older files.
pub(crate) fn has_space_for_snapshot(disk: DiskSize) -> bool {
    disk.free > reserve_bytes(disk) / 4
}

/// Preallocates a range of the file, so that later writes do not run out of space.
pub(crate) fn allocate(file: &File, range: Range<u64>) -> io::Result<()> {
    host::before_change(file, FileChange::Allocate { end: range.end })?;
    files::allocate(file, range)
}

/// A store's `reserve` file.
#[derive(Debug)]
pub(crate) struct Reserve {
    directory: File,
    path: PathBuf,
    bytes: u64,
    failures: Failures,
}

impl Reserve {
    pub(crate) fn open(directory: &Path, failures: Failures) -> io::Result<Self> {
        let path = directory.join("reserve");
        let bytes = path.metadata().map_or(0, |stat| stat.len());
        let mut reserve = Self { directory: File::open(directory)?, bytes, path, failures };
        if bytes > 0 {
            let renewed = reserve.renew_if_useless();
            reserve.failures.note(&reserve.path, "allocated", renewed);
        }
        Ok(reserve)
    }

    /// Returns the file system's size, or `None` if it reports none.
    pub(crate) fn disk(&self) -> Option<DiskSize> {
        host::disk_size(&self.directory)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn file(&self) -> io::Result<File> {
        OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(&self.path)
    }

    /// Allocates the file anew if shrinking it would free nothing. That is so if a copy has left holes in it, and on
    /// btrfs if release 1.0.0 made it in one piece. The no-copy flag tells the two kinds apart.
    fn renew_if_useless(&mut self) -> io::Result<()> {
        let file = self.file()?;
        if has_holes(&file)? || !overwrite_in_place(&file) {
            let bytes = self.bytes;
            self.shrink(&file, 0)?;
            self.grow(&file, bytes);
        }
        Ok(())
    }

    /// Grows to `bytes`, or as far as the disk allows.
    pub(crate) fn fill(&mut self, bytes: u64) {
        // The next measurement of the disk tries again.
        if let Some(Ok(file)) = (self.bytes < bytes).then(|| self.file()) {
            self.grow(&file, bytes);
        }
    }

    fn grow(&mut self, file: &File, bytes: u64) {
        if self.bytes == 0 {
            overwrite_in_place(file);
        }
        while self.bytes < bytes {
            let end = (self.bytes + 1).next_multiple_of(PIECE_BYTES).min(bytes);
            if allocate(file, self.bytes..end).is_err() {
                return;
            }
            self.bytes = end;
        }
    }

    fn shrink(&mut self, file: &File, bytes: u64) -> io::Result<()> {
        file.ftruncate(bytes)?;
        self.bytes = bytes;
        file.fsync()
    }

    /// Shrinks the reserve until `bytes` are free on disk or the reserve is empty.
    pub(crate) fn release(&mut self, bytes: u64) {
        if self.bytes == 0 {
            return;
        }
        let wanted = (bytes + SLACK_BYTES).next_multiple_of(PIECE_BYTES);
        let released = self.file().and_then(|file| {
            // The free space that btrfs and XFS report includes some that no file can get, so it is measured by taking it.
            self.grow(&file, self.bytes + wanted);
            self.shrink(&file, self.bytes.saturating_sub(wanted) / PIECE_BYTES * PIECE_BYTES)
        });
        self.failures.note(&self.path, "shrunk", released);
    }
}
