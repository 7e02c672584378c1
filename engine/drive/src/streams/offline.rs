//! Reads the store of a stopped node without changing it: checkpoints from disk, later WAL entries replayed in memory.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use natsfleet_streams::entry;
use natsfleet_streams::groups::{Groups, Notice, Settings};
use natsfleet_streams::store::{Blocks, MemoryBlocks, Name, StorageFault};
use natsfleet_streams::stream::{Effects, Setup, Stream, StreamConfig};
use natsfleet_streams::wal::{FileFault, LogFiles};

use super::block_files::BlockFiles;
use super::encryption::{Content, Keys};
use super::log_files::{segment_path, segments_in};
use super::meta::META;
use super::turns::finding;

/// WAL segments; every change is discarded.
struct ReadOnlyLog {
    folder: PathBuf,
    keys: Keys,
}

impl LogFiles for ReadOnlyLog {
    fn read(&mut self, segment: u64, offset: u64, into: &mut [u8]) -> Result<usize, FileFault> {
        let file = File::open(segment_path(&self.folder, segment));
        let read = file.and_then(|file| Content::of(file, &self.keys)?.read(offset, into));
        read.map_err(|error| FileFault::Broken(error.to_string()))
    }

    fn list(&mut self) -> Result<Vec<u64>, FileFault> {
        if self.folder.exists() {
            segments_in(&self.folder)
        } else {
            Ok(Vec::new())
        }
    }

    fn create(&mut self, _: u64, _: u64) -> Result<(), FileFault> {
        Ok(())
    }

    fn write(&mut self, _: u64, _: u64, _: &[u8]) -> Result<(), FileFault> {
        Ok(())
    }

    fn sync(&mut self, _: u64) -> Result<(), FileFault> {
        Ok(())
    }

    fn close(&mut self, _: u64, _: u64) {}

    fn remove(&mut self, _: u64) {}

    fn quarantine(&mut self, _: u64, _: &str) {}
}

/// A stream's files, with new ones kept in memory. Replay only appends to new blocks.
struct Overlay {
    disk: BlockFiles,
    new: MemoryBlocks,
}

impl Blocks for Overlay {
    fn write(&mut self, name: Name, offset: u64, bytes: &[u8]) -> Result<(), StorageFault> {
        self.new.write(name, offset, bytes)
    }

    fn read(&self, name: Name, offset: u64, into: &mut [u8]) -> Result<(), StorageFault> {
        self.new.read(name, offset, into).or_else(|_| self.disk.read(name, offset, into))
    }

    fn erase(&mut self, _: Name, _: u64, _: usize) -> Result<(), StorageFault> {
        Ok(())
    }

    fn sync(&mut self, _: Name) -> Result<(), StorageFault> {
        Ok(())
    }

    fn replace(&mut self, name: Name, bytes: &[u8]) -> Result<(), StorageFault> {
        self.new.replace(name, bytes)
    }

    fn remove(&mut self, name: Name) -> Result<(), StorageFault> {
        self.new.remove(name)
    }

    fn list(&self) -> Result<Vec<(Name, u64)>, StorageFault> {
        self.disk.list()
    }
}

/// A store, with one stream open at a time.
pub struct OfflineStore {
    groups: Groups<ReadOnlyLog>,
    keys: Keys,
    stream: Option<Stream<Overlay>>,
    findings: Vec<String>,
}

impl OfflineStore {
    /// Reads the WAL of the node with this number.
    pub fn open(directory: &Path, node: u32, keys: Keys) -> io::Result<Self> {
        let log = ReadOnlyLog { folder: directory.join("log"), keys: keys.clone() };
        let settings = Settings { fences: false, ..Settings::new(node, 1) };
        let (mut groups, _) = Groups::open(log, settings, 0).map_err(|fault| io::Error::other(fault.to_string()))?;
        let notices = groups.take_notices();
        let findings =
            notices.iter().filter(|notice| !matches!(notice, Notice::Cut { .. })).filter_map(finding).collect();
        Ok(Self { groups, keys, stream: None, findings })
    }

    /// The damage that was found since the last call.
    pub fn take_findings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.findings)
    }

    /// The meta group's entries after an index, each with its own index.
    pub fn meta_entries(&mut self, after: u64) -> Vec<(u64, Vec<u8>)> {
        let mut entries = Vec::new();
        if let Err(index) = self.groups.replay(META, after, |index, data| entries.push((index, data.to_vec()))) {
            self.findings.push(format!("entry {index} of the meta group cannot be read"));
        }
        entries
    }

    /// Opens the stream in a directory, and replays the WAL entries of `group` if one is given.
    pub fn open_stream(&mut self, directory: PathBuf, group: Option<u32>) -> io::Result<()> {
        self.stream = None;
        let files = Overlay { disk: BlockFiles::read_only(directory, self.keys.clone()), new: MemoryBlocks::default() };
        let (mut stream, report) =
            Stream::open(Setup::default(), StreamConfig::default(), files).map_err(io::Error::other)?;
        self.findings.extend(report.findings);
        let mut is_known = true;
        let apply = |index, data: &[u8]| {
            is_known &= entry::is_known(data);
            stream.apply(index, data, &mut Effects::default());
        };
        if let Some(Err(index)) = group.map(|group| self.groups.replay(group, report.applied, apply)) {
            self.findings.push(format!("WAL entry {index} cannot be read; later messages are missing"));
        }
        self.stream = is_known.then_some(stream);
        is_known.then_some(()).ok_or_else(|| io::Error::other("the WAL has an entry of an unknown format version"))
    }

    fn stream(&mut self) -> io::Result<&mut Stream<Overlay>> {
        self.stream.as_mut().ok_or_else(|| io::Error::other("no stream is open"))
    }

    /// See `Stream::view`.
    pub fn view(&mut self, question: &str) -> io::Result<String> {
        self.stream()?.view(question, 0).map_err(|refusal| io::Error::other(refusal.description))
    }

    /// The sequence to go on from (0 at the end), and about `bytes` of messages in the form of a backup.
    pub fn archive(&mut self, from: u64, bytes: usize) -> io::Result<(u64, Vec<u8>)> {
        let mut data = Vec::new();
        let next = self.stream()?.archive(from, u64::MAX, bytes, &mut data);
        Ok((next.map_err(|refusal| io::Error::other(refusal.description))?, data))
    }
}
