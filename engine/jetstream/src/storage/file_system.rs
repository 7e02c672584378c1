//! File modes and directory operations, and what copy-on-write and layered file systems need to behave like the others
//! (docs/howto/file-systems.md).

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;

use natsfleet_driver::host::HostFile;

use rustix::fs::{ioctl_getflags, ioctl_setflags, AtFlags, FsWord, IFlags, Timespec, Timestamps, CWD, UTIME_NOW};

const STAT_BLOCK_BYTES: u64 = 512;
const OVERLAY_MAGIC: FsWord = 0x794c_7630;
/// Rootless containers use fuse-overlayfs.
const FUSE_MAGIC: FsWord = 0x6573_5546;
/// `FS_COMPR_FL` and `FS_NOCOMP_FL`. A file inherits them from its directory, and btrfs refuses `NOCOW` beside them.
const COMPRESSION_FLAGS: IFlags = IFlags::from_bits_retain(0x4 | 0x400);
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

/// Asks the file system to overwrite a file in place, so that writing to its allocated space needs no more. On btrfs that
/// works only while the file is empty. Returns false if it came too late for this file, but would work for a new one.
pub(super) fn overwrite_in_place(file: &File) -> bool {
    let Ok(flags) = ioctl_getflags(file) else { return true };
    if flags.contains(IFlags::NOCOW) {
        return true;
    }
    let plain = flags.difference(COMPRESSION_FLAGS);
    let cleared = if plain == flags { Ok(()) } else { ioctl_setflags(file, plain) };
    // Most file systems have no such flag, and need none.
    let is_supported = cleared.and_then(|()| ioctl_setflags(file, plain | IFlags::NOCOW)).is_ok();
    !is_supported || ioctl_getflags(file).is_ok_and(|flags| flags.contains(IFlags::NOCOW))
}

/// Returns whether a file takes less space than its size.
pub(super) fn has_holes(file: &File) -> io::Result<bool> {
    file.metadata().map(|metadata| metadata.blocks() * STAT_BLOCK_BYTES < metadata.len())
}

/// Returns whether `path` may be on an overlay of several file systems.
pub(super) fn is_layered(path: &Path) -> io::Result<bool> {
    Ok(matches!(rustix::fs::statfs(path)?.f_type, OVERLAY_MAGIC | FUSE_MAGIC))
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
