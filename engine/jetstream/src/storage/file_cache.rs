//! A stream worker's cache of open files, so that the descriptor limit does not bound the number of streams.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use natsfleet_streams::store::{FileName, IndexCache};
use rustix::io::Errno;
use rustix::process::{getrlimit, Resource};

use super::background::Background;
use super::encryption::EncryptedFile;
use super::failures::Failures;

/// The limit on loaded indexes until the control plane sets one, and in the offline tools.
const INDEX_CACHE_BYTES: usize = 64 << 20;
const CAPACITY_MAX: u64 = 4096;
/// All caches together take at most this fraction of the descriptor limit.
const LIMIT_DIVISOR: u64 = 4;

/// A directory ID and a file name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileKey(pub u64, pub FileName);

#[derive(Debug)]
struct Cached {
    content: EncryptedFile,
    last_used: u64,
}

/// An LRU cache of open files, the threads that work on them, and the limit on the indexes loaded from them.
#[derive(Debug)]
pub(crate) struct FileCache {
    files: BTreeMap<FileKey, Cached>,
    capacity: usize,
    clock: u64,
    background: Arc<Background>,
    indexes: IndexCache,
    failures: Failures,
}

impl Default for FileCache {
    fn default() -> Self {
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        Self {
            files: BTreeMap::new(),
            capacity: (limit / LIMIT_DIVISOR).clamp(2, CAPACITY_MAX) as usize,
            clock: 0,
            background: Arc::default(),
            indexes: IndexCache::new(INDEX_CACHE_BYTES),
            failures: Failures::default(),
        }
    }
}

impl FileCache {
    /// Returns one of `count` caches that divide this one's capacity, and share its threads and its limit on indexes.
    pub(super) fn part(&self, count: usize, failures: Failures) -> Self {
        let (capacity, background, indexes) = ((self.capacity / count).max(2), self.background(), self.index_cache());
        Self { files: BTreeMap::new(), capacity, clock: 0, background, indexes, failures }
    }

    /// Returns a unique, increasing ID.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    pub(super) fn background(&self) -> Arc<Background> {
        Arc::clone(&self.background)
    }

    pub(super) fn failures(&self) -> Failures {
        self.failures.clone()
    }

    pub(super) fn index_cache(&self) -> IndexCache {
        self.indexes.clone()
    }

    pub(super) fn contains(&self, key: FileKey) -> bool {
        self.files.contains_key(&key)
    }

    /// Returns the cached file, calling `open` on a miss.
    pub(crate) fn get(
        &mut self,
        key: FileKey,
        open: impl Fn() -> io::Result<EncryptedFile>,
    ) -> io::Result<&mut EncryptedFile> {
        let last_used = self.next_id();
        if !self.files.contains_key(&key) {
            if self.files.len() >= self.capacity {
                self.close_older_half();
            }
            let content = open().or_else(|error| match Errno::from_io_error(&error) {
                Some(Errno::MFILE | Errno::NFILE) => {
                    self.files.clear();
                    open()
                }
                _ => Err(error),
            })?;
            self.files.insert(key, Cached { content, last_used });
        }
        let cached = self.files.get_mut(&key).ok_or(io::ErrorKind::NotFound)?;
        cached.last_used = last_used;
        Ok(&mut cached.content)
    }

    fn close_older_half(&mut self) {
        let mut times: Vec<u64> = self.files.values().map(|cached| cached.last_used).collect();
        let (_, &mut median, _) = times.select_nth_unstable(self.files.len() / 2);
        self.files.retain(|_, cached| cached.last_used >= median);
    }

    pub(crate) fn close(&mut self, key: FileKey) {
        self.files.remove(&key);
    }

    /// Closes the files with this name in all directories.
    pub(crate) fn close_named(&mut self, name: FileName) {
        self.files.retain(|key, _| key.1 != name);
    }

    /// Takes the open files of a directory. Closing a deleted file frees its blocks, so the caller does that unlocked.
    pub(crate) fn take_directory(&mut self, number: u64) -> Vec<EncryptedFile> {
        let all = FileKey(number, FileName::Block(0))..FileKey(number + 1, FileName::Block(0));
        let keys: Vec<FileKey> = self.files.range(all).map(|(key, _)| *key).collect();
        keys.iter().filter_map(|key| self.files.remove(key)).map(|cached| cached.content).collect()
    }
}
