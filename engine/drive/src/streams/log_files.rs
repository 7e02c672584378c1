//! The segments of the log as files of a folder.
//!
//! What makes `fdatasync` cheap is that nothing but content has to reach the disk: a file that grows, or whose blocks were
//! never written, costs a transaction of the file system each time. So a segment gets its whole length at once, is
//! filled with zeros a step ahead of the log, and is used again when the log no longer needs it.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use natsfleet_streams::wal::{FileFault, LogFiles};

use super::encryption::{Content, Keys};
use super::latency::Histogram;
use super::reserve::Reserve;

const FOLDER_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
/// Old segments that wait to be used again.
const SPARES_MAX: usize = 2;
/// How far ahead of the log a new file is filled with zeros.
const AHEAD_BYTES: u64 = 1 << 20;
/// To sync so much costs more than the transaction that comes with it: zeros would only take the disk's time.
const LARGE_BYTES: usize = 128 << 10;
/// A segment that ends before this part of it is not worth keeping whole.
const SHORT: u64 = 2;

/// An open segment.
#[derive(Debug)]
struct Segment {
    content: Content,
    bytes: u64,
    /// Up to here its blocks have been written before, if only with zeros.
    filled: u64,
}

/// A folder with the segments of one log.
#[derive(Debug)]
pub struct LogFolder {
    folder: PathBuf,
    names: File,
    keys: Keys,
    open: BTreeMap<u64, Segment>,
    spares: Vec<(PathBuf, u64)>,
    /// Whether removed segments become spares. Not while their content has to disappear.
    recycles: bool,
    /// Space for when the disk is full.
    pub(super) reserve: Option<Reserve>,
    pub(super) fsync_latency: Histogram,
}

fn fault(error: &io::Error) -> FileFault {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => FileFault::Full,
        _ => FileFault::Broken(error.to_string()),
    }
}

/// Gives the file blocks for its whole length, so that later writes do not fail for want of space.
pub(super) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    let length = libc::off_t::try_from(bytes).map_err(io::Error::other)?;
    // SAFETY: the descriptor is open for as long as `file` lives, and the call touches no memory of ours.
    match unsafe { libc::posix_fallocate(file.as_raw_fd(), 0, length) } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

impl LogFolder {
    /// The log in a folder, which is made if there is none. With keys nobody reads it without them.
    pub fn open(folder: &Path, keys: Keys) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(folder)?;
        if let Some(above) = folder.parent().filter(|above| !above.as_os_str().is_empty()) {
            File::open(above)?.sync_all()?;
        }
        let names = File::open(folder)?;
        let mut spares = Vec::new();
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            if !entry.file_name().to_string_lossy().ends_with(".spare") {
                continue;
            }
            if keys.are_there() && !Content::of(File::open(entry.path())?, &keys).is_ok_and(|old| old.is_encrypted()) {
                // It has messages from before there were keys.
                fs::remove_file(entry.path())?;
                continue;
            }
            spares.push((entry.path(), entry.metadata()?.len()));
        }
        Ok(Self {
            folder: folder.to_owned(),
            names,
            keys,
            open: BTreeMap::new(),
            spares,
            recycles: true,
            reserve: None,
            fsync_latency: Histogram::default(),
        })
    }

    /// Starts or stops using segments again. Stopping removes the spares.
    pub(super) fn recycle(&mut self, recycles: bool) {
        self.recycles = recycles;
        if !recycles {
            self.remove_spares();
        }
    }

    fn remove_spares(&mut self) {
        self.spares.drain(..).for_each(|(spare, _)| drop(fs::remove_file(spare)));
    }

    /// The space that segments and spares take.
    pub(super) fn bytes(&self) -> u64 {
        self.open.values().map(|segment| segment.bytes).chain(self.spares.iter().map(|(_, bytes)| *bytes)).sum()
    }

    fn path(&self, segment: u64) -> PathBuf {
        segment_path(&self.folder, segment)
    }

    fn make(&mut self, segment: u64, bytes: u64) -> io::Result<()> {
        let path = self.path(segment);
        let options = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(FILE_MODE).clone();
        let reserved = bytes + self.keys.head_bytes();
        let used = self.spares.iter().position(|(_, length)| *length == reserved).map(|at| self.spares.swap_remove(at));
        let filled = if used.is_some() { bytes } else { 0 };
        match used {
            Some((spare, _)) => fs::rename(spare, &path)?,
            // They have a size that is no longer in use.
            None => self.remove_spares(),
        }
        let file = options.open(&path)?;
        if filled == 0 {
            if let Err(error) = allocate(&file, reserved).and_then(|()| file.sync_all()) {
                // What has no room for all of it is of no use later either.
                let _gone = fs::remove_file(&path);
                return Err(error);
            }
        }
        self.names.sync_all()?;
        self.open.insert(segment, Segment { content: Content::of(file, &self.keys)?, bytes, filled });
        Ok(())
    }

    fn segment(&mut self, segment: u64) -> io::Result<&mut Segment> {
        let path = self.path(segment);
        match self.open.entry(segment) {
            std::collections::btree_map::Entry::Occupied(known) => Ok(known.into_mut()),
            std::collections::btree_map::Entry::Vacant(place) => {
                let file = OpenOptions::new().read(true).write(true).open(path)?;
                let content = Content::of(file, &self.keys)?;
                let bytes = content.length()?;
                Ok(place.insert(Segment { content, bytes, filled: bytes }))
            }
        }
    }

    fn put_away(&mut self, segment: u64) -> io::Result<()> {
        let known = self.segment(segment)?;
        let (bytes, is_readable) = (known.bytes, !known.content.is_encrypted());
        self.open.remove(&segment);
        let path = self.path(segment);
        if !self.recycles || self.spares.len() >= SPARES_MAX || self.keys.are_there() && is_readable {
            return fs::remove_file(path);
        }
        let spare = path.with_extension("spare");
        fs::rename(path, &spare)?;
        self.spares.push((spare, bytes + self.keys.head_bytes()));
        Ok(())
    }

    fn set_aside(&mut self, segment: u64, reason: &str) -> io::Result<()> {
        self.open.remove(&segment);
        let aside = self.folder.join("quarantine");
        fs::DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(&aside)?;
        let name = format!("{segment:016}");
        fs::write(aside.join(format!("{name}.txt")), format!("{reason}\n"))?;
        fs::rename(self.path(segment), aside.join(format!("{name}.log")))?;
        self.names.sync_all()
    }
}

impl Segment {
    /// Fills the file with zeros a step ahead of a write, so that the syncs of the next writes have content to bring
    /// to the disk and nothing else.
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        if end > self.filled && bytes.len() >= LARGE_BYTES {
            self.filled = end;
        } else if end > self.filled {
            let to = (end + AHEAD_BYTES).min(self.bytes);
            let from = self.filled.max(end).min(to);
            self.content.clear(from, (to - from) as usize)?;
            self.filled = to;
        }
        self.content.write(offset, bytes)
    }
}

impl LogFiles for LogFolder {
    fn create(&mut self, segment: u64, bytes: u64) -> Result<(), FileFault> {
        self.make(segment, bytes).map_err(|error| fault(&error))
    }

    fn release_reserve(&mut self, bytes: u64) -> bool {
        self.reserve.as_mut().map(|reserve| reserve.release(bytes)).is_some()
    }

    fn write(&mut self, segment: u64, offset: u64, bytes: &[u8]) -> Result<(), FileFault> {
        self.segment(segment).and_then(|known| known.write(offset, bytes)).map_err(|error| fault(&error))
    }

    fn sync(&mut self, segment: u64) -> Result<(), FileFault> {
        let start = Instant::now();
        let result = self.segment(segment).and_then(|known| known.content.file().sync_data());
        self.fsync_latency.observe(start.elapsed());
        result.map_err(|error| fault(&error))
    }

    fn read(&mut self, segment: u64, offset: u64, into: &mut [u8]) -> Result<usize, FileFault> {
        self.segment(segment).and_then(|known| known.content.read(offset, into)).map_err(|error| fault(&error))
    }

    fn close(&mut self, segment: u64, bytes: u64) {
        if let Ok(known) = self.segment(segment) {
            // Space that is not given back now comes back with the segment.
            if bytes < known.bytes / SHORT && known.content.set_length(bytes).is_ok() {
                known.bytes = bytes;
            }
        }
    }

    fn remove(&mut self, segment: u64) {
        // A segment that stays is found at the next start, and removed then.
        let _stays = self.put_away(segment);
    }

    fn quarantine(&mut self, segment: u64, reason: &str) {
        let _stays = self.set_aside(segment, reason);
    }

    fn list(&mut self) -> Result<Vec<u64>, FileFault> {
        segments_in(&self.folder)
    }
}

pub(super) fn segment_path(folder: &Path, segment: u64) -> PathBuf {
    folder.join(format!("{segment:016}.log"))
}

pub(super) fn segments_in(folder: &Path) -> Result<Vec<u64>, FileFault> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(folder).map_err(|error| fault(&error))? {
        let name = entry.map_err(|error| fault(&error))?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_suffix(".log")?.parse::<u64>().ok()));
    }
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use natsfleet_streams::groups::{Groups, Settings, Turn};

    use super::*;

    fn folder(name: &str) -> PathBuf {
        let folder = std::env::temp_dir().join(format!("log-folder-{name}-{}", std::process::id()));
        let _none = fs::remove_dir_all(&folder);
        folder
    }

    #[test]
    fn a_group_is_there_again_after_a_restart() {
        let folder = folder("again");
        let mut indexes = Vec::new();
        for round in 0u8..3 {
            let files = LogFolder::open(&folder, Keys::default()).unwrap();
            let mut settings = Settings::new(1, 7 + u64::from(round));
            settings.segment_bytes = 1 << 16;
            let (mut groups, found) = Groups::open(files, settings, 1).unwrap();
            assert_eq!(found.len(), usize::from(round > 0));
            match found.first() {
                Some(found) => groups.start(found.group, 0, 1),
                None => groups.create(5, &[groups.me()], 1),
            }
            let mut turn = Turn::default();
            groups.turn(2, &mut turn);
            assert_eq!(turn.committed.len(), usize::from(round) * 100);
            for at in 0..100 {
                indexes.push(groups.propose(5, vec![round; 1000 + at], 3).unwrap());
                groups.turn(4, &mut turn);
            }
            assert_eq!(turn.committed.iter().map(|entry| entry.index).collect::<Vec<_>>(), indexes);
            assert!(turn.notices.is_empty(), "{:?}", turn.notices);
        }
        fs::remove_dir_all(folder).unwrap();
    }

    #[test]
    fn files_are_used_again() {
        let folder = folder("spares");
        let mut files = LogFolder::open(&folder, Keys::default()).unwrap();
        files.create(1, 8192).unwrap();
        files.write(1, 100, b"old").unwrap();
        files.remove(1);
        files.create(2, 8192).unwrap();
        let mut into = [0; 3];
        assert_eq!((files.read(2, 100, &mut into), &into), (Ok(3), b"old"));
        assert_eq!(files.list(), Ok(vec![2]));
        files.quarantine(2, "for a test");
        assert_eq!(files.list(), Ok(Vec::new()));
        assert!(folder.join("quarantine").join(format!("{:016}.log", 2)).exists());
        fs::remove_dir_all(folder).unwrap();
    }
}
