//! A reserve file that is shrunk when the disk is full, so that startup, acks and deletes can still write.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::wal_files::allocate;

/// Extra space to release, because files are allocated in whole blocks and directories grow.
const SLACK_BYTES: u64 = 32 << 10;

/// Total file system size and the space available to this user.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiskSize {
    pub total: u64,
    pub free: u64,
}

/// A store's `reserve` file.
#[derive(Debug)]
pub(super) struct Reserve {
    directory: File,
    path: PathBuf,
    bytes: u64,
}

impl Reserve {
    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        let path = directory.join("reserve");
        Ok(Self { directory: File::open(directory)?, bytes: path.metadata().map_or(0, |stat| stat.len()), path })
    }

    /// Returns the file system's size, or `None` if it reports none.
    pub(super) fn disk(&self) -> Option<DiskSize> {
        // SAFETY: `statvfs` is plain numbers, for which zeros are valid.
        let mut stat: libc::statvfs = unsafe { std::mem::zeroed() };
        // SAFETY: the descriptor is open, and the call writes one `statvfs`, which lives until it returns.
        let is_known = unsafe { libc::fstatvfs(self.directory.as_raw_fd(), &mut stat) } == 0 && stat.f_blocks > 0;
        is_known.then(|| DiskSize {
            total: stat.f_blocks.saturating_mul(stat.f_frsize),
            free: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn file(&self) -> io::Result<File> {
        OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&self.path)
    }

    /// Grows to `bytes`, if the disk allows.
    pub(super) fn fill(&mut self, bytes: u64) {
        if self.bytes < bytes && self.file().and_then(|file| allocate(&file, bytes)).is_ok() {
            self.bytes = bytes;
        }
    }

    /// Shrinks the reserve until `bytes` are free on disk or the reserve is empty.
    pub(super) fn release(&mut self, bytes: u64) {
        let missing = (bytes + SLACK_BYTES).saturating_sub(self.disk().map_or(0, |disk| disk.free));
        let left = self.bytes.saturating_sub(missing);
        if left < self.bytes && self.file().and_then(|file| file.set_len(left).and_then(|()| file.sync_all())).is_ok() {
            self.bytes = left;
        }
    }
}
