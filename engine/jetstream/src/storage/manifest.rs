//! The `manifest` file: how far the WAL reaches, and which checkpoints each stream has.
//! See `docs/design/storage.md#required-files`.
//!
//! Every record is a lower bound, written after the fact is durable. An outdated manifest therefore proves less, but
//! nothing false, and the file is updated in place without waiting for an fsync. It holds no user data.
//!
//! ```text
//! header, 64 bytes:  magic, u64 WAL ID, u64 oldest segment, u64 newest segment, u32 end, zeros, u32 checksum
//! stream, 32 bytes:  u64 group, u64 number + 1 of state.0, the same of state.1, zeros, u32 checksum
//! ```
//!
//! A newest segment or a checkpoint of 0 means none. A stream record of zeros is free.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use natsfleet_driver::host::HostFile;
use natsfleet_driver::sys::lock;
use natsfleet_streams::formats::MANIFEST;
use natsfleet_streams::store::{has_valid_checksum, PageFile};
use natsfleet_streams::wal::{read_u32, read_u64, WalExtent};
use rustix::io::Errno;

use super::background::Pending;
use super::failures::Failures;
use super::file_system::{sync_directory, FILE_MODE};
use super::fingerprint::{is_linked, Fingerprint, Identity};
use super::task_pool::TaskPool;

pub(crate) const FILE: &str = "manifest";
const HEADER_BYTES: usize = 64;
const STREAM_BYTES: usize = 32;

/// The manifest, which the WAL's storage and the stream directories share.
pub(crate) type SharedManifest = Arc<Mutex<Manifest>>;

/// The numbers of the checkpoints in `state.0` and `state.1`.
pub(super) type CheckpointNumbers = [Option<u64>; 2];

/// A stream's files as they were last seen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SeenFiles {
    pub(super) directory: Identity,
    pub(super) states: [Option<Fingerprint>; 2],
    /// The page files that each state file lists, in the order of their names.
    pub(super) page_files: [Vec<(PageFile, Fingerprint)>; 2],
}

impl SeenFiles {
    /// Some file systems renumber a directory, so that alone does not count.
    pub(super) fn replaces(&self, earlier: &Self) -> bool {
        let keeps_state = (0..2).any(|slot| self.states[slot].is_some() && self.states[slot] == earlier.states[slot]);
        self.directory != earlier.directory && !keeps_state
    }
}

/// What is known of a stream's files.
#[derive(Debug)]
struct StreamRecord {
    position: usize,
    numbers: CheckpointNumbers,
    /// The files as this process last saw them.
    seen: Option<SeenFiles>,
}

/// A store's manifest.
#[derive(Debug)]
pub(crate) struct Manifest {
    path: PathBuf,
    /// `None` until `maintain` has opened or written it, and after a write error.
    file: Option<Arc<File>>,
    /// What the file should hold.
    image: Vec<u8>,
    streams: BTreeMap<u32, StreamRecord>,
    free: Vec<usize>,
    is_damaged: bool,
    is_unsynced: bool,
    sync_thread: TaskPool,
    syncing: Pending<()>,
    failures: Failures,
}

fn seal<const BYTES: usize>(fields: &[&[u8]]) -> [u8; BYTES] {
    let (mut record, mut at) = ([0; BYTES], 0);
    for field in fields {
        record[at..at + field.len()].copy_from_slice(field);
        at += field.len();
    }
    let checksum = natsfleet_checksum::crc32c(&record[..BYTES - 4]);
    record[BYTES - 4..].copy_from_slice(&checksum.to_le_bytes());
    record
}

impl Manifest {
    /// Reads the manifest of a store, and changes nothing. Whatever is missing or damaged is unknown.
    pub(crate) fn read(directory: &Path) -> io::Result<Self> {
        let path = directory.join(FILE);
        let stored = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => Some(Vec::new()),
            stored => Some(stored?),
        };
        let mut manifest = Self {
            path,
            file: None,
            image: seal::<HEADER_BYTES>(&[MANIFEST.bytes]).to_vec(),
            streams: BTreeMap::new(),
            free: Vec::new(),
            is_damaged: false,
            is_unsynced: false,
            sync_thread: TaskPool::new("nf-manifest", 1),
            syncing: Pending::default(),
            failures: Failures::default(),
        };
        let Some(stored) = stored else { return Ok(manifest) };
        let header = stored.get(..HEADER_BYTES).filter(|header| has_valid_checksum(header));
        MANIFEST.check(&stored, || header.is_some()).map_err(|reason| io::Error::other(format!("{FILE} {reason}")))?;
        match header {
            Some(header) => manifest.restore(header, &stored[HEADER_BYTES..]),
            None => manifest.is_damaged = true,
        }
        Ok(manifest)
    }

    fn restore(&mut self, header: &[u8], records: &[u8]) {
        self.image = header.to_vec();
        for record in records.chunks(STREAM_BYTES).filter(|record| record.iter().any(|&byte| byte != 0)) {
            if record.len() == STREAM_BYTES && has_valid_checksum(record) {
                let numbers = [8, 16].map(|at| read_u64(record, at).checked_sub(1));
                self.record_stream(read_u32(record, 0), numbers, None);
            } else {
                self.is_damaged = true;
            }
        }
    }

    /// Returns where all parts of the store note their failed removals.
    pub(crate) fn failures(&self) -> Failures {
        self.failures.clone()
    }

    /// Returns a message if the file was found damaged since the last call.
    pub(crate) fn take_damage(&mut self) -> Option<String> {
        std::mem::take(&mut self.is_damaged).then(|| format!("{} is missing or damaged", self.path.display()))
    }

    pub(crate) fn extent(&self) -> Option<WalExtent> {
        let [wal_id, oldest, newest] = [8, 16, 24].map(|at| read_u64(&self.image, at));
        (newest != 0).then(|| WalExtent { wal_id, oldest, newest, end: read_u32(&self.image, 32) })
    }

    pub(super) fn record_extent(&mut self, WalExtent { wal_id, oldest, newest, end }: WalExtent) {
        let [wal_id, oldest, newest] = [wal_id, oldest, newest].map(u64::to_le_bytes);
        self.put(0, &seal::<HEADER_BYTES>(&[MANIFEST.bytes, &wal_id, &oldest, &newest, &end.to_le_bytes()]));
    }

    pub(super) fn stream(&self, group: u32) -> (CheckpointNumbers, Option<&SeenFiles>) {
        self.streams.get(&group).map_or(([None; 2], None), |record| (record.numbers, record.seen.as_ref()))
    }

    pub(super) fn record_stream(&mut self, group: u32, numbers: CheckpointNumbers, seen: Option<SeenFiles>) {
        let known = self.streams.get(&group).map(|record| record.position);
        let position = known.or_else(|| self.free.pop()).unwrap_or(self.image.len());
        self.streams.insert(group, StreamRecord { position, numbers, seen });
        let [first, second] = numbers.map(|number| number.map_or(0, |number| number.wrapping_add(1)).to_le_bytes());
        self.put(position, &seal::<STREAM_BYTES>(&[&u64::from(group).to_le_bytes(), &first, &second]));
    }

    /// Drops a stream's record, and returns whether it had one. A `sync` must come before its files go back in time.
    pub(super) fn forget_stream(&mut self, group: u32) -> bool {
        let Some(record) = self.streams.remove(&group) else { return false };
        self.free.push(record.position);
        self.put(record.position, &[0; STREAM_BYTES]);
        true
    }

    /// Drops the stream records unless the WAL ends where this manifest says. An earlier release may have run since
    /// then, and replaced their files with snapshots. It would have added a segment.
    pub(crate) fn forget_streams_if_behind(&mut self, newest_segment: Option<u64>) {
        let is_behind = self.extent().is_none_or(|extent| newest_segment > Some(extent.newest));
        for group in self.groups().into_iter().filter(|_| is_behind) {
            self.forget_stream(group);
        }
    }

    pub(super) fn groups(&self) -> Vec<u32> {
        self.streams.keys().copied().collect()
    }

    fn put(&mut self, position: usize, record: &[u8]) {
        let range = position..position + record.len();
        self.image.resize(self.image.len().max(range.end), 0);
        if self.image[range.clone()] != *record {
            self.image[range].copy_from_slice(record);
            self.file.take_if(|file| file.pwrite_all(record, position as u64).is_err());
            self.is_unsynced = true;
        }
    }

    /// Writes the file if it is not open or not intact, and starts an fsync in the background. Call periodically.
    pub(crate) fn maintain(&mut self) -> io::Result<()> {
        if self.file.as_ref().is_some_and(|file| self.is_intact(file).is_ok_and(|is_intact| !is_intact)) {
            (self.file, self.is_damaged) = (None, true);
        }
        let Some(file) = &self.file else { return self.write() };
        self.syncing.take(false);
        if self.is_unsynced && !self.syncing.is_started() {
            let file = Arc::clone(file);
            // If the fsync fails, the file only lags further.
            self.sync_thread.spawn(self.syncing.start(move || drop(file.fdatasync())));
            self.is_unsynced = false;
        }
        Ok(())
    }

    fn is_intact(&self, file: &File) -> io::Result<bool> {
        let mut stored = vec![0; self.image.len()];
        let is_whole = is_linked(file, &self.path)? && file.metadata()?.len() == stored.len() as u64;
        Ok(is_whole && file.read_exact_at(&mut stored, 0).map(|()| stored == self.image)?)
    }

    /// Like `sync`, for a background thread: the stream worker can lock the manifest during the fsync.
    pub(super) fn sync_shared(manifest: &Mutex<Self>) -> io::Result<()> {
        let file = lock(manifest).file.clone();
        match file.map(|file| file.fdatasync()) {
            Some(Ok(())) => Ok(()),
            _ => lock(manifest).write(),
        }
    }

    /// Makes all records durable.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.file.take_if(|file| file.fdatasync().is_err());
        self.is_unsynced = false;
        match self.file {
            Some(_) => Ok(()),
            None => self.write(),
        }
    }

    /// Replaces the file. On a full disk it is overwritten in place.
    fn write(&mut self) -> io::Result<()> {
        let put = |path: &Path, create: bool| {
            let mut options = OpenOptions::new();
            let file = options.read(true).write(true).create(create).truncate(false).mode(FILE_MODE).open(path)?;
            file.pwrite_all(&self.image, 0)?;
            file.ftruncate(self.image.len() as u64)?;
            file.fdatasync().map(|()| file)
        };
        let temp_path = self.path.with_extension("new");
        let replaced = put(&temp_path, true).and_then(|file| fs::rename(&temp_path, &self.path).map(|()| file));
        let file = replaced.or_else(|error: io::Error| {
            self.failures.remove_file(&temp_path);
            put(&self.path, false).map_err(|_| error)
        })?;
        self.path.parent().map_or(Ok(()), sync_directory)?;
        (self.file, self.is_unsynced) = (Some(Arc::new(file)), false);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXTENT: WalExtent = WalExtent { wal_id: 9, oldest: 3, newest: 5, end: 20_000 };

    /// Returns a directory with a manifest that records `EXTENT` and the streams 2 and 3.
    fn store(name: &str) -> (PathBuf, Manifest) {
        let directory = std::env::temp_dir().join(format!("manifest-{name}-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let mut manifest = Manifest::read(&directory).unwrap();
        manifest.maintain().unwrap();
        manifest.record_extent(EXTENT);
        manifest.record_stream(1, [Some(0), None], None);
        manifest.record_stream(2, [Some(4), Some(3)], None);
        manifest.forget_stream(1);
        manifest.record_stream(3, [None, Some(1)], None);
        (directory, manifest)
    }

    #[test]
    fn records_are_read_back_and_dropped_after_an_earlier_release_has_run() {
        let (directory, _written) = store("read");
        let mut manifest = Manifest::read(&directory).unwrap();
        assert_eq!((manifest.extent(), manifest.take_damage()), (Some(EXTENT), None));
        manifest.forget_streams_if_behind(Some(5));
        assert_eq!([1, 2, 3].map(|group| manifest.stream(group).0), [[None; 2], [Some(4), Some(3)], [None, Some(1)]]);
        manifest.forget_streams_if_behind(Some(6));
        assert_eq!((manifest.groups(), manifest.extent()), (vec![], Some(EXTENT)));
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn every_bit_flip_is_reported_and_claims_nothing() {
        let (directory, _written) = store("flip");
        let intact = fs::read(directory.join(FILE)).unwrap();
        for bit in 0..intact.len() * 8 {
            let mut changed = intact.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            fs::write(directory.join(FILE), changed).unwrap();
            let mut manifest = Manifest::read(&directory).unwrap();
            assert!(manifest.take_damage().is_some() && manifest.groups().len() < 2, "bit {bit}");
            assert_eq!(manifest.extent(), (bit / 8 >= HEADER_BYTES).then_some(EXTENT));
        }
        fs::write(directory.join(FILE), seal::<HEADER_BYTES>(&[b"nfmanif2"])).unwrap();
        assert!(Manifest::read(&directory).unwrap_err().to_string().contains("has format version 2"));
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn deleted_file_is_written_again() {
        let (directory, mut manifest) = store("deleted");
        fs::remove_file(directory.join(FILE)).unwrap();
        manifest.maintain().unwrap();
        assert!(manifest.take_damage().is_some());
        assert_eq!(Manifest::read(&directory).unwrap().groups(), [2, 3]);
        fs::remove_dir_all(directory).unwrap();
    }
}
