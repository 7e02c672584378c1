//! One cache of open files for all streams of a node, so that their number is not bound by the descriptor limit.

use std::collections::BTreeMap;
use std::io;

use natsfleet_streams::store::Name;

use super::encryption::Content;

const CAPACITY_MAX: u64 = 4096;
/// The cache takes at most this fraction of the descriptor limit.
const LIMIT_PART: u64 = 4;

/// A file of the directory with this number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileKey(pub u64, pub Name);

#[derive(Debug)]
struct Cached {
    content: Content,
    used: u64,
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct OpenFiles {
    files: BTreeMap<FileKey, Cached>,
    capacity: usize,
    clock: u64,
}

impl Default for OpenFiles {
    fn default() -> Self {
        let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        // SAFETY: the call writes one `rlimit`, which lives until it returns.
        unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) };
        Self {
            files: BTreeMap::new(),
            capacity: (limit.rlim_cur / LIMIT_PART).clamp(2, CAPACITY_MAX) as usize,
            clock: 0,
        }
    }
}

impl OpenFiles {
    /// A number that no other directory has.
    pub(super) fn next_number(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// The file, which `open` opens if it is not cached.
    pub(super) fn get(&mut self, key: FileKey, open: impl Fn() -> io::Result<Content>) -> io::Result<&mut Content> {
        let used = self.next_number();
        if !self.files.contains_key(&key) {
            if self.files.len() >= self.capacity {
                self.close_older_half();
            }
            let content = open().or_else(|error| match error.raw_os_error() {
                Some(libc::EMFILE | libc::ENFILE) => {
                    self.files.clear();
                    open()
                }
                _ => Err(error),
            })?;
            self.files.insert(key, Cached { content, used });
        }
        let cached = self.files.get_mut(&key).ok_or(io::ErrorKind::NotFound)?;
        cached.used = used;
        Ok(&mut cached.content)
    }

    fn close_older_half(&mut self) {
        let mut times: Vec<u64> = self.files.values().map(|cached| cached.used).collect();
        let (_, &mut median, _) = times.select_nth_unstable(self.files.len() / 2);
        self.files.retain(|_, cached| cached.used >= median);
    }

    pub(super) fn close(&mut self, key: FileKey) {
        self.files.remove(&key);
    }

    pub(super) fn close_directory(&mut self, number: u64) {
        let all = FileKey(number, Name::Block(0))..FileKey(number + 1, Name::Block(0));
        let keys: Vec<FileKey> = self.files.range(all).map(|(key, _)| *key).collect();
        keys.into_iter().for_each(|key| self.close(key));
    }
}
