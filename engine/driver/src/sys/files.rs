//! Control over the page cache, writeback and the allocation of files.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::{fadvise, fcntl_getfl, fcntl_setfl, ioctl_getflags, ioctl_setflags, Advice, FsWord, IFlags, OFlags};
use rustix::io::{preadv2, ReadWriteFlags};

const OVERLAY_MAGIC: FsWord = 0x794c_7630;
/// Rootless containers use fuse-overlayfs.
const FUSE_MAGIC: FsWord = 0x6573_5546;
/// `FS_COMPR_FL` and `FS_NOCOMP_FL`. A file inherits them from its directory, and btrfs refuses `NOCOW` beside them.
const COMPRESSION_FLAGS: IFlags = IFlags::from_bits_retain(0x4 | 0x400);

/// Opens a file for writes that bypass the page cache, or for ordinary ones if the file system refuses that.
pub fn open_direct(path: &Path) -> io::Result<File> {
    let open = |flags| OpenOptions::new().write(true).custom_flags(flags).open(path);
    open(OFlags::DIRECT.bits() as i32).or_else(|_| open(0))
}

/// Returns whether writes bypass the page cache.
pub fn is_direct(file: &File) -> bool {
    fcntl_getfl(file).is_ok_and(|flags| flags.contains(OFlags::DIRECT))
}

/// Makes later writes bypass the page cache. Returns false if the file system refuses that.
pub fn begin_direct(file: &File) -> bool {
    fcntl_setfl(file, OFlags::DIRECT).is_ok()
}

/// Makes later writes go through the page cache. If this fails, they report the error.
pub fn end_direct(file: &File) {
    _ = fcntl_setfl(file, OFlags::empty());
}

/// Reads as much as the page cache has from `position` on, and returns the number of bytes.
pub fn read_cached(file: &File, position: u64, into: &mut [u8]) -> io::Result<usize> {
    Ok(preadv2(file, &mut [IoSliceMut::new(into)], position, ReadWriteFlags::NOWAIT)?)
}

/// Advises the kernel to read a range into the page cache.
pub fn read_ahead(file: &File, start: u64, bytes: u64) {
    _ = fadvise(file, start, NonZeroU64::new(bytes), Advice::WillNeed);
}

fn sync_file_range(file: &File, range: Range<u64>, flags: libc::c_uint) -> io::Result<()> {
    let [offset, bytes] = [range.start, range.end - range.start].map(libc::off64_t::try_from);
    let (offset, bytes) = (offset.map_err(io::Error::other)?, bytes.map_err(io::Error::other)?);
    // rustix lacks this call.
    // SAFETY: the descriptor is open while `file` lives, and the call takes no pointers.
    match unsafe { libc::sync_file_range(file.as_raw_fd(), offset, bytes, flags) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Starts writing a range to the disk without waiting for it. Errors are left to the later fsync.
pub fn start_writeback(file: &File, range: Range<u64>) {
    let _started = sync_file_range(file, range, libc::SYNC_FILE_RANGE_WRITE);
}

/// Writes a range to the disk and waits for that. Returns false if a sandbox or the file system refuses the call itself.
pub fn write_back(file: &File, range: Range<u64>) -> io::Result<bool> {
    match sync_file_range(file, range, libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM | libc::EINVAL)) => Ok(false),
        written => written.map(|()| true),
    }
}

/// Reserves the disk space for a range of a file.
pub fn allocate(file: &File, range: Range<u64>) -> io::Result<()> {
    let start = libc::off_t::try_from(range.start).map_err(io::Error::other)?;
    let length = libc::off_t::try_from(range.end - range.start).map_err(io::Error::other)?;
    // The C library emulates this call on file systems without `fallocate`, which rustix does not. The fault tests also
    // intercept it with `LD_PRELOAD`, like `open`, `pwrite`, `fsync` and `sendmsg`.
    // SAFETY: the descriptor is open for as long as `file` lives, and the call touches no memory of ours.
    match unsafe { libc::posix_fallocate(file.as_raw_fd(), start, length) } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// Asks the file system to overwrite a file in place, so that writing to its allocated space needs no more. On btrfs that
/// works only while the file is empty. Returns false if it came too late for this file, but would work for a new one.
pub fn overwrite_in_place(file: &File) -> bool {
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

/// Returns whether `path` may be on an overlay of several file systems.
pub fn is_layered(path: &Path) -> io::Result<bool> {
    Ok(matches!(rustix::fs::statfs(path)?.f_type, OVERLAY_MAGIC | FUSE_MAGIC))
}
