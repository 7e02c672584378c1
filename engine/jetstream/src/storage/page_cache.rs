//! Finds out whether part of a file is in the kernel's page cache, and loads it on another thread if not.
//!
//! Loading returns no data and no errors. The read that follows verifies, decrypts and reports as any other.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

use natsfleet_driver::sys::files::{read_ahead, read_cached};
use natsfleet_streams::store::{FileName, LoadPriority};

use super::background::Background;

const PAGE_BYTES: u64 = 4 << 10;
/// The largest request to the disk. An fsync of the WAL may have to wait for it.
const STEP_BYTES: u64 = 256 << 10;
/// Loads that one stream may have in progress at each priority, which keeps it from filling the queue that all streams share.
const RUNNING_MAX: usize = 4;
/// Loads that a stream remembers until their reader returns.
const REMEMBERED_MAX: usize = 64;

#[derive(Debug)]
struct Load {
    name: FileName,
    range: Range<u64>,
    priority: LoadPriority,
    is_done: Arc<AtomicBool>,
}

impl Load {
    fn is_done(&self) -> bool {
        self.is_done.load(Ordering::Acquire)
    }
}

/// The loads of one stream.
#[derive(Debug, Default)]
pub(super) struct Loads(Vec<Load>);

impl Loads {
    /// Returns whether the load of this range has ended, or `None` if there is none. An end is reported once.
    pub(super) fn poll(&mut self, name: FileName, range: &Range<u64>, priority: LoadPriority) -> Option<bool> {
        let covers = |load: &Load| load.name == name && load.range.start <= range.start && range.end <= load.range.end;
        let at = self.0.iter().position(|load| load.priority == priority && covers(load))?;
        let is_done = self.0[at].is_done();
        if is_done {
            self.0.remove(at);
        }
        Some(is_done)
    }

    /// Starts loading a range, unless too many loads are in progress. `has_header` adds the file's first page.
    pub(super) fn start(
        &mut self,
        (background, group): (&Background, u32),
        (name, path): (FileName, PathBuf),
        (range, priority): (Range<u64>, LoadPriority),
        has_header: bool,
    ) {
        if self.0.iter().filter(|load| load.priority == priority && !load.is_done()).count() >= RUNNING_MAX {
            return;
        }
        if let Some(at) = self.0.iter().position(Load::is_done).filter(|_| self.0.len() >= REMEMBERED_MAX) {
            self.0.remove(at);
        }
        let is_done = Arc::<AtomicBool>::default();
        self.0.push(Load { name, range: range.clone(), priority, is_done: Arc::clone(&is_done) });
        background.load(group, priority, move || {
            let _loaded = load(&path, range, has_header);
            is_done.store(true, Ordering::Release);
        });
    }
}

fn load(path: &Path, range: Range<u64>, has_header: bool) -> io::Result<()> {
    let file = File::open(path)?;
    if has_header {
        file.read_at(&mut [0], 0)?;
    }
    let end = range.end.min(file.metadata()?.len());
    for start in (range.start..end).step_by(STEP_BYTES as usize) {
        let bytes = STEP_BYTES.min(end - start);
        read_ahead(&file, start, bytes);
        // The advice does not wait, and the kernel may follow only part of it.
        for page in (start..start + bytes).step_by(16 * PAGE_BYTES as usize).chain([start + bytes - 1]) {
            file.read_at(&mut [0], page)?;
        }
    }
    Ok(())
}

/// Returns whether both ends of a range are in the page cache. A file system that cannot tell counts as cached.
pub(super) fn is_cached(file: &File, range: &Range<u64>) -> io::Result<bool> {
    let end = range.end.min(file.metadata()?.len());
    Ok(range.start >= end || (is_byte_cached(file, range.start) && is_byte_cached(file, end - 1)))
}

fn is_byte_cached(file: &File, position: u64) -> bool {
    !read_cached(file, position, &mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}
