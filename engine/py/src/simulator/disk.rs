//! A simulated disk. The files are real, and the disk remembers what they held at their last fsync.
//!
//! A change of a directory, and a truncation, are durable at once.

use std::collections::btree_map::{BTreeMap, Entry};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use natsfleet_core::collections::hash::Rng;
use natsfleet_driver::host::{DiskSize, FileChange};

const TOTAL_BYTES: u64 = 256 << 20;
const BLOCK_BYTES: u64 = 4096;
/// A power cut keeps or loses each sector as a whole.
const SECTOR_BYTES: usize = 512;
const ENOSPC: i32 = 28;

/// A file that has changed since its last fsync.
struct Unsynced {
    inode: u64,
    file: File,
    durable_bytes: u64,
    /// The earlier content of the blocks that were written, by their offset.
    earlier: BTreeMap<u64, Vec<u8>>,
}

pub(super) struct Disk {
    directory: PathBuf,
    pub latency_ns: u64,
    /// The space that the directory may use while the disk is nearly full.
    quota_bytes: Option<u64>,
    unsynced: Vec<Unsynced>,
}

fn count_used_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| count_used_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |metadata| metadata.len().next_multiple_of(BLOCK_BYTES)),
    }
}

impl Disk {
    pub(super) fn new(directory: PathBuf, latency_ns: u64) -> Self {
        Self { directory, latency_ns, quota_bytes: None, unsynced: Vec::new() }
    }

    pub(super) fn fill(&mut self, free_bytes: Option<u64>) {
        self.quota_bytes = free_bytes.map(|free_bytes| count_used_bytes(&self.directory) + free_bytes);
    }

    pub(super) fn size(&self) -> DiskSize {
        let left = |quota: u64| quota.saturating_sub(count_used_bytes(&self.directory));
        DiskSize { total: TOTAL_BYTES, free: self.quota_bytes.map_or(TOTAL_BYTES / 4 * 3, left) }
    }

    pub(super) fn before_change(&mut self, file: &File, change: FileChange) -> io::Result<()> {
        let metadata = file.metadata()?;
        let known = self.unsynced.iter().position(|each| each.inode == metadata.ino());
        match change {
            FileChange::Sync => drop(known.map(|at| self.unsynced.remove(at))),
            FileChange::Allocate { end } => self.check_space(metadata.len(), end)?,
            FileChange::Resize { bytes } => known.into_iter().for_each(|at| self.unsynced[at].truncate(bytes)),
            FileChange::Write { start, end } => {
                self.check_space(metadata.len(), end)?;
                if known.is_none() {
                    // The caller's descriptor may be write-only, or need aligned memory.
                    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
                    let file = OpenOptions::new().read(true).write(true).open(path)?;
                    let (inode, durable_bytes) = (metadata.ino(), metadata.len());
                    self.unsynced.push(Unsynced { inode, file, durable_bytes, earlier: BTreeMap::new() });
                }
                let at = known.unwrap_or(self.unsynced.len() - 1);
                self.unsynced[at].remember(start, end)?;
            }
        }
        Ok(())
    }

    fn check_space(&self, file_bytes: u64, end: u64) -> io::Result<()> {
        let growth = end.next_multiple_of(BLOCK_BYTES).saturating_sub(file_bytes.next_multiple_of(BLOCK_BYTES));
        match growth > 0 && growth > self.size().free {
            true => Err(io::Error::from_raw_os_error(ENOSPC)),
            false => Ok(()),
        }
    }

    /// Returns the number of sectors that have lost a write.
    pub(super) fn cut_power(&mut self, rng: &mut Rng) -> io::Result<usize> {
        self.unsynced.drain(..).map(|file| file.cut_power(rng)).sum()
    }
}

impl Unsynced {
    fn remember(&mut self, start: u64, end: u64) -> io::Result<()> {
        for offset in (start - start % BLOCK_BYTES..end).step_by(BLOCK_BYTES as usize) {
            if let Entry::Vacant(entry) = self.earlier.entry(offset) {
                // Beyond the end of the file, the block stays zero.
                self.file.read_at(entry.insert(vec![0; BLOCK_BYTES as usize]), offset)?;
            }
        }
        Ok(())
    }

    fn truncate(&mut self, bytes: u64) {
        self.durable_bytes = self.durable_bytes.min(bytes);
        for (&offset, block) in &mut self.earlier {
            block[bytes.saturating_sub(offset).min(BLOCK_BYTES) as usize..].fill(0);
        }
    }

    fn cut_power(self, rng: &mut Rng) -> io::Result<usize> {
        let (lost_quarters, mut lost) = (rng.below(5), 0);
        let written_bytes = self.file.metadata()?.len();
        for (&block, earlier) in &self.earlier {
            for (offset, sector) in (block..).step_by(SECTOR_BYTES).zip(earlier.chunks(SECTOR_BYTES)) {
                if offset < written_bytes && rng.below(4) < lost_quarters {
                    self.file.write_all_at(sector, offset)?;
                    lost += 1;
                }
            }
        }
        let growth = written_bytes.saturating_sub(self.durable_bytes);
        let lost_growth = [0, growth, rng.next_u64() % (growth + 1)][rng.below(3) as usize];
        self.file.set_len(written_bytes - lost_growth)?;
        Ok(lost)
    }
}
