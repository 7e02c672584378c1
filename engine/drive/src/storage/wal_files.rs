//! WAL segments as files in a directory.
//!
//! `fdatasync` is cheap when no metadata changes. Growing a file or writing to unwritten extents costs a file system
//! transaction each time. Segments are therefore preallocated, zero-filled ahead of the write position, and recycled.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use natsfleet_streams::wal::{FileError, WalFiles};

use super::encryption::{EncryptedFile, FileId, Keys};
use super::latency::Histogram;
use super::reserve::{allocate, DiskSize, Reserve};

const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
/// Maximum number of old segments kept for reuse.
const SPARES_MAX: usize = 2;
/// How far ahead of the write position a new file is zero-filled.
const PREFILL_BYTES: u64 = 1 << 20;
/// Writes of this size skip zero-filling, because their fsync costs more than the file system transaction.
const LARGE_BYTES: usize = 128 << 10;
/// A closed segment is truncated if it uses less than its size divided by this.
const TRUNCATE_DIVISOR: u64 = 2;

/// An open segment.
#[derive(Debug)]
struct Segment {
    content: EncryptedFile,
    /// The size of the file.
    bytes: u64,
    /// End of the region of the file that has been written or zero-filled.
    filled: u64,
}

/// The directory that holds a WAL's segments.
#[derive(Debug)]
pub struct WalDir {
    directory: PathBuf,
    directory_handle: File,
    keys: Keys,
    open: BTreeMap<u64, Segment>,
    spares: Vec<(PathBuf, u64)>,
    /// Whether removed segments become spares. Disabled while their content must be erased.
    recycles: bool,
    /// Space for when the disk is full.
    pub(crate) reserve: Option<Reserve>,
    pub(crate) fsync_latency: Histogram,
}

fn to_file_error(error: &io::Error) -> FileError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => FileError::Full,
        _ => FileError::Other(error.to_string()),
    }
}

impl WalDir {
    /// Opens or creates the WAL directory. Segments are encrypted if there are keys.
    pub fn open(directory: &Path, keys: Keys) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(directory)?;
        if let Some(parent) = directory.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            File::open(parent)?.sync_all()?;
        }
        let directory_handle = File::open(directory)?;
        let mut spares = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if !entry.file_name().to_string_lossy().ends_with(".spare") {
                continue;
            }
            let number = entry.path().file_stem().and_then(|stem| stem.to_str()?.parse().ok()).unwrap_or(0);
            let spare = EncryptedFile::new(File::open(entry.path())?, FileId::Segment(number), &keys);
            if !spare.is_ok_and(|spare| spare.is_current()) {
                // The spare holds plaintext, or data under an earlier key.
                fs::remove_file(entry.path())?;
                continue;
            }
            spares.push((entry.path(), entry.metadata()?.len()));
        }
        Ok(Self {
            directory: directory.to_owned(),
            directory_handle,
            keys,
            open: BTreeMap::new(),
            spares,
            recycles: true,
            reserve: None,
            fsync_latency: Histogram::default(),
        })
    }

    /// Enables or disables segment reuse. Disabling it removes the spares.
    pub(crate) fn set_recycling(&mut self, recycles: bool) {
        self.recycles = recycles;
        if !recycles {
            self.remove_spares();
        }
    }

    /// Returns the size of the file system, if known.
    pub(crate) fn disk(&self) -> Option<DiskSize> {
        self.reserve.as_ref()?.disk()
    }

    /// Returns true if a segment is plaintext or under an earlier key. If none is, a power failure brings none back.
    pub(crate) fn needs_rewrite(&mut self) -> io::Result<bool> {
        for number in list_segments(&self.directory).map_err(|fault| io::Error::other(fault.to_string()))? {
            if self.segment(number)?.content.needs_rewrite() {
                return Ok(true);
            }
        }
        self.directory_handle.sync_all().map(|()| false)
    }

    pub(crate) fn remove_spares(&mut self) {
        self.spares.drain(..).for_each(|(spare, _)| drop(fs::remove_file(spare)));
    }

    /// Returns the disk usage of segments and spares.
    pub(crate) fn bytes(&self) -> u64 {
        self.open.values().map(|segment| segment.bytes).chain(self.spares.iter().map(|(_, bytes)| *bytes)).sum()
    }

    fn path(&self, segment: u64) -> PathBuf {
        segment_path(&self.directory, segment)
    }

    fn create_segment(&mut self, segment: u64, bytes: u64) -> io::Result<()> {
        let path = self.path(segment);
        let options = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(FILE_MODE).clone();
        let bytes = self.keys.file_bytes(bytes);
        let spare = self.spares.iter().position(|(_, length)| *length == bytes).map(|at| self.spares.swap_remove(at).0);
        if spare.is_none() {
            // The spares have an obsolete size.
            self.remove_spares();
        }
        let source = spare.as_ref().unwrap_or(&path);
        let prepare = |file: File| {
            let mut content = EncryptedFile::new(file, FileId::Segment(segment), &self.keys)?;
            if spare.is_none() {
                allocate(content.file(), bytes)?;
            }
            // The header is durable before a spare is renamed, so no crash leaves a segment with another one's header.
            content.start_anew()?;
            if spare.is_none() || self.keys.is_enabled() {
                content.file().sync_all()?;
            }
            Ok(content)
        };
        // A partly allocated segment is unusable.
        let content = options.open(source).and_then(prepare).inspect_err(|_| drop(fs::remove_file(source)))?;
        if let Some(spare) = &spare {
            fs::rename(spare, &path)?;
        }
        self.directory_handle.sync_all()?;
        self.open.insert(segment, Segment { content, bytes, filled: if spare.is_some() { bytes } else { 0 } });
        Ok(())
    }

    fn segment(&mut self, segment: u64) -> io::Result<&mut Segment> {
        let path = self.path(segment);
        match self.open.entry(segment) {
            std::collections::btree_map::Entry::Occupied(opened) => Ok(opened.into_mut()),
            std::collections::btree_map::Entry::Vacant(vacant) => {
                let file = OpenOptions::new().read(true).write(true).open(path)?;
                let bytes = file.metadata()?.len();
                let content = EncryptedFile::new(file, FileId::Segment(segment), &self.keys)?;
                Ok(vacant.insert(Segment { content, bytes, filled: bytes }))
            }
        }
    }

    fn recycle_or_remove(&mut self, segment: u64) -> io::Result<()> {
        let opened = self.segment(segment)?;
        let (bytes, is_current) = (opened.bytes, opened.content.is_current());
        self.open.remove(&segment);
        let path = self.path(segment);
        if !self.recycles || self.spares.len() >= SPARES_MAX || !is_current {
            return fs::remove_file(path);
        }
        let spare = path.with_extension("spare");
        fs::rename(path, &spare)?;
        self.spares.push((spare, bytes));
        Ok(())
    }

    fn quarantine_segment(&mut self, segment: u64, reason: &str) -> io::Result<()> {
        self.open.remove(&segment);
        let target = self.directory.join("quarantine");
        fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(&target)?;
        let name = format!("{segment:016}");
        fs::write(target.join(format!("{name}.txt")), format!("{reason}\n"))?;
        fs::rename(self.path(segment), target.join(format!("{name}.log")))?;
        self.directory_handle.sync_all()
    }
}

impl Segment {
    /// Writes and zero-fills ahead, so that the next fsyncs need no metadata update.
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = self.content.extent(offset, bytes.len())?.end;
        if end > self.filled && bytes.len() >= LARGE_BYTES {
            self.filled = end;
        } else if end > self.filled {
            let to = (end + PREFILL_BYTES).min(self.bytes);
            let from = self.filled.max(end).min(to);
            self.content.file().write_all_at(&vec![0; (to - from) as usize], from)?;
            self.filled = to;
        }
        self.content.write(offset, bytes).map(drop)
    }
}

impl WalFiles for WalDir {
    fn create(&mut self, segment: u64, bytes: u64) -> Result<(), FileError> {
        self.create_segment(segment, bytes).map_err(|error| to_file_error(&error))
    }

    fn release_reserve(&mut self, bytes: u64) -> bool {
        self.reserve.as_mut().map(|reserve| reserve.release(bytes)).is_some()
    }

    fn has_room(&mut self, segment: u64, offset: u64, bytes: usize) -> bool {
        let fits = |opened: &mut Segment| Ok(opened.content.extent(offset, bytes)?.end <= opened.bytes);
        self.segment(segment).and_then(fits).unwrap_or(false)
    }

    fn unreadable_bytes(&mut self, segment: u64) -> Result<u64, FileError> {
        self.segment(segment)
            .and_then(|opened| opened.content.unreadable_bytes())
            .map_err(|error| to_file_error(&error))
    }

    fn write(&mut self, segment: u64, offset: u64, bytes: &[u8]) -> Result<(), FileError> {
        self.segment(segment).and_then(|opened| opened.write(offset, bytes)).map_err(|error| to_file_error(&error))
    }

    fn sync(&mut self, segment: u64) -> Result<(), FileError> {
        let start = Instant::now();
        let result = self.segment(segment).and_then(|opened| opened.content.file().sync_data());
        self.fsync_latency.observe(start.elapsed());
        result.map_err(|error| to_file_error(&error))
    }

    fn read(&mut self, segment: u64, offset: u64, into: &mut [u8]) -> Result<usize, FileError> {
        self.segment(segment)
            .and_then(|opened| opened.content.salvage(offset, into))
            .map_err(|error| to_file_error(&error))
    }

    fn close(&mut self, segment: u64, bytes: u64) {
        let Ok(opened) = self.segment(segment) else { return };
        let Ok(Some(size)) = opened.content.size_for(bytes) else { return };
        // If truncation fails, the space is freed when the segment is removed.
        if size < opened.bytes / TRUNCATE_DIVISOR && opened.content.file().set_len(size).is_ok() {
            opened.bytes = size;
        }
    }

    fn remove(&mut self, segment: u64) {
        // On failure, the segment is removed at the next start.
        let _result = self.recycle_or_remove(segment);
    }

    fn quarantine(&mut self, segment: u64, reason: &str) {
        let _result = self.quarantine_segment(segment, reason);
    }

    fn list(&mut self) -> Result<Vec<u64>, FileError> {
        list_segments(&self.directory)
    }
}

pub(crate) fn segment_path(directory: &Path, segment: u64) -> PathBuf {
    directory.join(format!("{segment:016}.log"))
}

pub(crate) fn list_segments(directory: &Path) -> Result<Vec<u64>, FileError> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(directory).map_err(|error| to_file_error(&error))? {
        let name = entry.map_err(|error| to_file_error(&error))?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_suffix(".log")?.parse::<u64>().ok()));
    }
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use natsfleet_streams::raft::{MultiRaft, RaftConfig, Ready};

    use super::*;

    fn temp_dir(name: &str) -> PathBuf {
        let directory = std::env::temp_dir().join(format!("wal-dir-{name}-{}", std::process::id()));
        let _removed = fs::remove_dir_all(&directory);
        directory
    }

    #[test]
    fn group_survives_restart() {
        let directory = temp_dir("again");
        let mut indexes = Vec::new();
        for round in 0u8..3 {
            let files = WalDir::open(&directory, Keys::default()).unwrap();
            let mut settings = RaftConfig::new(1, 7 + u64::from(round));
            settings.segment_bytes = 1 << 16;
            let (mut raft, recovered) = MultiRaft::open(files, settings, 1).unwrap();
            assert_eq!(recovered.len(), usize::from(round > 0));
            match recovered.first() {
                Some(recovered) => raft.start(recovered.group, 0, 1),
                None => raft.create(5, &[raft.peer_id()], 1),
            }
            let mut ready = Ready::default();
            raft.ready(2, &mut ready);
            assert_eq!(ready.committed.len(), usize::from(round) * 100);
            for at in 0..100 {
                indexes.push(raft.propose(5, vec![round; 1000 + at], 3).unwrap());
                raft.ready(4, &mut ready);
            }
            assert_eq!(ready.committed.iter().map(|entry| entry.index).collect::<Vec<_>>(), indexes);
            assert!(ready.notices.is_empty(), "{:?}", ready.notices);
        }
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn segment_files_are_reused() {
        let directory = temp_dir("spares");
        let mut files = WalDir::open(&directory, Keys::default()).unwrap();
        files.create(1, 8192).unwrap();
        files.write(1, 100, b"old").unwrap();
        files.remove(1);
        files.create(2, 8192).unwrap();
        let mut into = [0; 3];
        assert_eq!((files.read(2, 100, &mut into), &into), (Ok(3), b"old"));
        assert_eq!(files.list(), Ok(vec![2]));
        files.quarantine(2, "for a test");
        assert_eq!(files.list(), Ok(Vec::new()));
        assert!(directory.join("quarantine").join(format!("{:016}.log", 2)).exists());
        fs::remove_dir_all(directory).unwrap();
    }
}
