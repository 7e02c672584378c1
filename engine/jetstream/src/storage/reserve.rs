//! A reserve file that is shrunk when the disk is full, so that startup, acks and deletes can still write.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The reason that clients and the log get for a full disk.
pub(crate) const DISK_FULL: &str = "no space left on device";
/// Extra space to release, because files are allocated in whole blocks and directories grow.
const SLACK_BYTES: u64 = 32 << 10;

/// Total file system size and the space available to this user.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskSize {
    pub total: u64,
    pub free: u64,
}

impl DiskSize {
    /// Returns the target size of the reserve on this disk.
    pub(crate) fn reserve_bytes(self) -> u64 {
        (self.total / 16).min(8 << 20)
    }

    /// Returns true if a snapshot chunk may be written. Snapshots may fill more of the disk than publishes, since they
    /// replace older files.
    pub(crate) fn has_space_for_snapshot(self) -> bool {
        self.free > self.reserve_bytes() / 4
    }
}

/// Preallocates the file, so that later writes do not run out of space.
pub(crate) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    let length = libc::off_t::try_from(bytes).map_err(io::Error::other)?;
    // SAFETY: the descriptor is open for as long as `file` lives, and the call touches no memory of ours.
    match unsafe { libc::posix_fallocate(file.as_raw_fd(), 0, length) } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// A store's `reserve` file.
#[derive(Debug)]
pub(crate) struct Reserve {
    directory: File,
    path: PathBuf,
    bytes: u64,
}

impl Reserve {
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        let path = directory.join("reserve");
        Ok(Self { directory: File::open(directory)?, bytes: path.metadata().map_or(0, |stat| stat.len()), path })
    }

    /// Returns the file system's size, or `None` if it reports none.
    pub(crate) fn disk(&self) -> Option<DiskSize> {
        // SAFETY: `statvfs` is plain numbers, for which zeros are valid.
        let mut stat: libc::statvfs = unsafe { std::mem::zeroed() };
        // SAFETY: the descriptor is open, and the call writes one `statvfs`, which lives until it returns.
        let is_known = unsafe { libc::fstatvfs(self.directory.as_raw_fd(), &mut stat) } == 0 && stat.f_blocks > 0;
        is_known.then(|| DiskSize {
            total: stat.f_blocks.saturating_mul(stat.f_frsize),
            free: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn file(&self) -> io::Result<File> {
        OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&self.path)
    }

    /// Grows to `bytes`, if the disk allows.
    pub(crate) fn fill(&mut self, bytes: u64) {
        if self.bytes < bytes && self.file().and_then(|file| allocate(&file, bytes)).is_ok() {
            self.bytes = bytes;
        }
    }

    /// Shrinks the reserve until `bytes` are free on disk or the reserve is empty.
    pub(crate) fn release(&mut self, bytes: u64) {
        let missing = (bytes + SLACK_BYTES).saturating_sub(self.disk().map_or(0, |disk| disk.free));
        let left = self.bytes.saturating_sub(missing);
        if left < self.bytes && self.file().and_then(|file| file.set_len(left).and_then(|()| file.sync_all())).is_ok() {
            self.bytes = left;
        }
    }
}
