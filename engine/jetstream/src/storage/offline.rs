//! Reads the store of a stopped node without changing it: checkpoints from disk, later WAL entries replayed in memory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use natsfleet_streams::api::{Query, QueryReply, StoredObject};
use natsfleet_streams::entry;
use natsfleet_streams::raft::{MultiRaft, Notice, RaftConfig};
use natsfleet_streams::store::{Fetch, Unreadable};
use natsfleet_streams::stream::{Effects, Stream, StreamConfig, StreamSetup};

use super::block_files::BlockFiles;
use super::checkpoint_files;
use super::encryption::{Keys, ObjectCipher};
use super::manifest::Manifest;
use super::stream_files::StreamFiles;
use super::wal::{describe_corruption, META};
use super::wal_files::{ReadOnlyWal, WAL_DIRECTORY};

/// A store, with one stream open at a time.
pub struct OfflineStore {
    raft: MultiRaft<ReadOnlyWal>,
    keys: Keys,
    stream: Option<Stream<StreamFiles>>,
    /// The chunk at which `archive` has stopped.
    wanted: Option<Fetch>,
    findings: Vec<String>,
}

impl OfflineStore {
    /// Reads the WAL of the node with ID `node`.
    pub fn open(directory: &Path, node: u32, keys: Keys) -> io::Result<Self> {
        let mut manifest = Manifest::read(directory)?;
        let log = ReadOnlyWal::new(directory.join(WAL_DIRECTORY), keys.clone(), manifest.extent());
        let settings = RaftConfig { fence_on_corruption: false, ..RaftConfig::new(node, 1) };
        let (mut raft, _) = MultiRaft::open(log, settings, 0).map_err(|fault| io::Error::other(fault.to_string()))?;
        let notices = raft.take_notices();
        let findings = notices
            .iter()
            .filter(|notice| !matches!(notice, Notice::TornWrite { .. }))
            .filter_map(describe_corruption)
            .chain(checkpoint_files::list_damage(directory, &keys, &mut manifest, raft.newest_segment())?)
            .collect();
        Ok(Self { raft, keys, stream: None, wanted: None, findings })
    }

    /// Returns the corruption found since the last call.
    pub fn take_findings(&mut self) -> Vec<String> {
        self.findings.extend(self.keys.take_failures());
        std::mem::take(&mut self.findings)
    }

    /// Returns the meta entries that follow index `after`, by index.
    pub fn meta_entries(&mut self, after: u64) -> BTreeMap<u64, Vec<u8>> {
        let mut entries = BTreeMap::new();
        if let Err(index) = self.raft.replay(META, after, |index, data| drop(entries.insert(index, data.to_vec()))) {
            self.findings.push(format!("entry {index} of the meta group cannot be read"));
        }
        entries
    }

    /// Opens the stream in a directory, and replays the WAL entries of `group` if one is given.
    pub fn open_stream(&mut self, directory: PathBuf, group: Option<u32>) -> io::Result<()> {
        self.stream = None;
        self.wanted = None;
        let has_whole_log = group.and_then(|group| self.raft.status(group, 0)).is_some_and(|view| view.compacted == 0);
        let disk = match has_whole_log && !directory.try_exists()? {
            true => BlockFiles::open_missing(directory, self.keys.clone(), &Arc::default()),
            false => BlockFiles::read_only(directory, self.keys.clone()),
        };
        let files = StreamFiles::overlay(disk);
        let (mut stream, report) =
            Stream::open(StreamSetup::default(), StreamConfig::default(), files).map_err(io::Error::other)?;
        self.findings.extend(report.warnings);
        stream.begin_replay(u64::MAX);
        stream.pass_unreadable();
        self.findings.extend(stream.take_index_findings());
        let mut is_known = true;
        let apply = |index, data: &[u8]| {
            is_known &= entry::is_supported(data);
            stream.apply(index, data, &mut Effects::default());
        };
        if let Some(Err(index)) = group.map(|group| self.raft.replay(group, report.applied, apply)) {
            self.findings.push(format!("WAL entry {index} cannot be read; later messages are missing"));
        }
        if let Some(cause) = stream.stall().filter(|cause| cause.system_error.is_some()) {
            return Err(io::Error::other(cause));
        }
        self.findings.extend(stream.examine_outlines().map_err(io::Error::other)?);
        self.stream = is_known.then_some(stream);
        is_known.then_some(()).ok_or_else(|| io::Error::other("the WAL has an entry of an unknown format version"))
    }

    fn stream(&mut self) -> io::Result<&mut Stream<StreamFiles>> {
        self.stream.as_mut().ok_or_else(|| io::Error::other("no stream is open"))
    }

    /// Runs a query on the open stream.
    pub fn query(&mut self, query: Query) -> io::Result<QueryReply> {
        self.stream()?.query(query, 0).map_err(|error| io::Error::other(error.description))
    }

    /// Lists the objects that the open stream reads from.
    pub fn objects(&mut self) -> io::Result<Vec<StoredObject>> {
        Ok(self.stream()?.objects())
    }

    /// Returns the chunk that `archive` needs from a tier, if it has stopped for one.
    pub fn wanted_chunk(&self) -> Option<&Fetch> {
        self.wanted.as_ref()
    }

    /// Takes the stored bytes of the wanted chunk. If they are damaged, it fails and still wants the chunk.
    pub fn supply_chunk(&mut self, stored: Vec<u8>) -> io::Result<()> {
        let fetch = self.wanted.clone().ok_or_else(|| io::Error::other("no chunk is wanted"))?;
        let damaged = || io::Error::other(format!("object {} is damaged", fetch.place.object.name()));
        let chunk = fetch.place.decode(stored, &ObjectCipher).ok_or_else(damaged)?;
        self.stream()?.on_fetched(&fetch, Ok(chunk), 0);
        self.wanted = None;
        Ok(())
    }

    /// Returns the sequence to continue from (0 at the end) and about `bytes` of messages in backup format. Damaged
    /// messages are left out, and are among the findings at the end. It stops early if it wants a chunk from a tier.
    pub fn archive(&mut self, mut from: u64, bytes: usize) -> io::Result<(u64, Vec<u8>)> {
        let unsupplied = self.wanted.take();
        let (stream, mut data) = (self.stream()?, Vec::new());
        if let Some(fetch) = unsupplied {
            stream.cancel_fetch(&fetch);
        }
        let next = loop {
            let mut unreadable = match stream.archive(from, u64::MAX, bytes, &mut data) {
                Ok(next) => break next,
                Err(unreadable) => unreadable,
            };
            if let Unreadable { seq, system_error: None } = unreadable {
                match stream.copy_from_tier(seq) {
                    Ok(is_copied) => {
                        from = if is_copied { seq } else { seq + 1 };
                        continue;
                    }
                    Err(unfetched) => unreadable = unfetched,
                }
            }
            let seq = unreadable.seq;
            self.wanted = Some(stream.start_fetches().pop().ok_or_else(|| io::Error::other(unreadable))?);
            return Ok((seq, data));
        };
        let has_copies = stream.store().copied_bytes() > 0;
        let damaged = stream.store().corrupt();
        if let Some(first) = damaged.next_from(0).filter(|_| next == 0) {
            let finding = match damaged.len() {
                1 => format!("the message with sequence {first} is damaged"),
                count => format!("{count} messages are damaged, from sequence {first}"),
            };
            self.findings.push(finding);
        }
        if has_copies && next == 0 {
            self.findings.push("some messages are damaged on the disk, and were read from the tier".into());
        }
        Ok((next, data))
    }
}
