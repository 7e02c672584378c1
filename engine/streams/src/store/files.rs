//! The storage interface for a stream's files: on disk, in memory or simulated.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use super::{CheckpointWrites, IndexCache, Rewrite};
use crate::formats::PayloadFileName;

/// Identifies one of a stream's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FileName {
    /// An append-only message block. Never appended to after a restart.
    Block(u64),
    /// A full block, compressed with S2.
    Compressed(u64),
    /// The message index of a full block.
    Index(u64),
    /// What stays of a block whose messages are in a tier.
    Outline(u64),
    /// A checkpoint. Two state files are written alternately.
    State(u8),
    /// Pages that the checkpoints in one state file have in common. Never changed once it is written.
    Pages {
        /// The number of that state file.
        slot: u8,
        /// Distinguishes the page files of one slot.
        number: u64,
    },
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Block(number) => write!(f, "{number}.blk"),
            Self::Compressed(number) => write!(f, "{number}.s2"),
            Self::Index(number) => write!(f, "{number}.idx"),
            Self::Outline(number) => write!(f, "{number}.out"),
            Self::State(number) => write!(f, "state.{number}"),
            Self::Pages { slot, number } => write!(f, "{slot}-{number}.pages"),
        }
    }
}

impl FileName {
    /// Parses a file name. Returns `None` if it is not a stream file.
    pub fn parse(text: &str) -> Option<Self> {
        if let Some(number) = text.strip_suffix(".blk") {
            return number.parse().ok().map(Self::Block);
        }
        if let Some(number) = text.strip_suffix(".s2") {
            return number.parse().ok().map(Self::Compressed);
        }
        if let Some(number) = text.strip_suffix(".idx") {
            return number.parse().ok().map(Self::Index);
        }
        if let Some(number) = text.strip_suffix(".out") {
            return number.parse().ok().map(Self::Outline);
        }
        if let Some((slot, number)) = text.strip_suffix(".pages").and_then(|stem| stem.split_once('-')) {
            return Some(Self::Pages { slot: slot.parse().ok()?, number: number.parse().ok()? });
        }
        text.strip_prefix("state.")?.parse().ok().map(Self::State)
    }
}

/// Why a file could not be written or read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StorageError {
    /// The disk is full.
    Full,
    /// The file does not exist or is too short.
    Missing,
    /// The file may be intact: the operating system reports an error, or the format is newer.
    Unavailable(String),
    /// The content is damaged, or a write failed for a reason that is given here.
    Failed(String),
}

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full => f.write_str("no space left"),
            Self::Missing => f.write_str("missing or too short"),
            Self::Failed(reason) | Self::Unavailable(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for StorageError {}

/// A message exists but cannot be read now. The store has noted it for repair, or to be fetched from its tier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unreadable {
    /// The message's sequence.
    pub seq: u64,
    /// The error of the operating system or of the tier, after which the message may be intact. `None` if the record is damaged.
    pub system_error: Option<String>,
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.system_error {
            Some(error) => write!(f, "message {} cannot be read: {error}", self.seq),
            None => write!(f, "message {} is damaged and awaits repair", self.seq),
        }
    }
}

impl std::error::Error for Unreadable {}

/// How urgently a range is loaded from the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadPriority {
    /// It is for a backlog or a snapshot, which yields to live traffic.
    Low,
    /// A request or an entry waits for it.
    High,
}

/// Storage for one stream's files. Only data written since a file's last `sync` may be lost.
pub trait BlockStorage {
    /// Returns whether a write can begin without waiting for the disk. If not, starts what it needs on another thread. A
    /// caller that keeps asking gets true in the end, also if the write is going to fail.
    fn prepare_writes(&mut self) -> bool {
        true
    }
    /// Writes at `offset`: the end of the file, or earlier when retrying after an error. Creates the file if needed;
    /// offset 0 starts it anew.
    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Result<(), StorageError>;
    /// Creates `name` with the content of a payload file, without copying it. It still needs a `sync`, and later changes
    /// to it must not reach the payload file. Returns false if that is not possible.
    fn adopt(&mut self, _name: FileName, _payloads: PayloadFileName) -> bool {
        false
    }
    /// Hints at the file's final size, so that in-memory storage can avoid reallocation.
    fn reserve(&mut self, _name: FileName, _bytes: usize) {}
    /// Returns a limit on the size of blocks, with which a simulation fills many of them in a short run.
    fn block_bytes_max(&self) -> u32 {
        u32::MAX
    }
    /// Returns how many bytes of new pages are worth a page file, or `None` if the stored format has no page files.
    /// Unit tests write them for very few bytes.
    fn page_file_bytes_min(&self) -> Option<usize> {
        cfg!(test).then_some(16)
    }
    /// Fills `buffer` from `offset`.
    fn read(&self, name: FileName, offset: u64, buffer: &mut [u8]) -> Result<(), StorageError>;
    /// Returns how many bytes are worth reading when a smaller range is needed.
    fn read_bytes_min(&self) -> usize {
        4 << 10
    }
    /// Returns whether `read` can serve a range without waiting for the disk. If not, starts loading it. A caller that
    /// keeps asking gets true in the end, also for a range that cannot be read.
    fn prefetch(&self, _name: FileName, _range: Range<u64>, _priority: LoadPriority) -> bool {
        true
    }
    /// Does a `read` if the storage can tell in the same call that it needs no disk. Returns whether it has filled `buffer`.
    fn read_if_cached(&self, _name: FileName, _offset: u64, _buffer: &mut [u8]) -> bool {
        false
    }
    /// Like `read`, for a range that may contain damage. Storage that detects the damage returns unspecified bytes for
    /// it instead of an error, so the records must be verified before they are used.
    fn salvage(&self, name: FileName, offset: u64, buffer: &mut [u8]) -> Result<(), StorageError> {
        self.read(name, offset, buffer)
    }
    /// Overwrites a range so that it cannot be recovered from disk once the file is synced.
    fn erase(&mut self, name: FileName, offset: u64, bytes: usize) -> Result<(), StorageError> {
        self.write(name, offset, &vec![0; bytes])
    }
    /// Returns whether, after an `erase` in this file, the next checkpoint cannot run in the background.
    fn erases_slowly(&self, _name: FileName) -> bool {
        false
    }
    /// Makes the file's data and directory entry durable.
    fn sync(&mut self, name: FileName) -> Result<(), StorageError>;
    /// Atomically and durably replaces the whole file.
    fn replace(&mut self, name: FileName, bytes: &[u8]) -> Result<(), StorageError>;
    /// Has `writes` performed on another thread, or returns them for the caller to perform.
    fn perform_later(&mut self, writes: CheckpointWrites) -> Option<CheckpointWrites> {
        Some(writes)
    }
    /// Returns the writes that `perform_later` accepted once they are performed, and waits for that if `wait` is set.
    fn take_performed(&mut self, _wait: bool) -> Option<CheckpointWrites> {
        None
    }
    /// Like `perform_later`, for a rewrite. It may run at the same time as a checkpoint.
    fn rewrite_later(&mut self, rewrite: Rewrite) -> Option<Rewrite> {
        Some(rewrite)
    }
    /// Like `take_performed`, for `rewrite_later`.
    fn take_rewritten(&mut self, _wait: bool) -> Option<Rewrite> {
        None
    }
    /// Removes the file. A missing file is not an error.
    fn remove(&mut self, name: FileName) -> Result<(), StorageError>;
    /// Drops a large part of the store's memory, on another thread if there is one.
    fn dispose(&mut self, _garbage: Box<dyn Send>) {}
    /// Keeps a file for the operator before its damaged messages, from `first_seq` on, are removed.
    fn quarantine(&mut self, _name: FileName, _first_seq: u64) -> Result<(), StorageError> {
        Ok(())
    }
    /// All files with their lengths.
    fn list(&self) -> Result<Vec<(FileName, u64)>, StorageError>;
    /// Returns the length that `list` would give for one file, or `None` if it does not exist.
    fn length(&self, name: FileName) -> Result<Option<u64>, StorageError> {
        Ok(self.list()?.into_iter().find(|(other, _)| *other == name).map(|(_, length)| length))
    }
    /// Returns the limit that the store's loaded indexes share with those of other stores.
    fn index_cache(&self) -> IndexCache {
        IndexCache::default()
    }
    /// Returns the file's bytes if they are in memory, for zero-copy reads.
    fn resident(&self, _name: FileName) -> Option<&[u8]> {
        None
    }
    /// Returns the total length of the files that are in memory.
    fn resident_bytes(&self) -> u64 {
        0
    }
}

/// Files in memory: for memory streams, tests and simulations.
#[derive(Debug, Clone, Default)]
pub struct MemoryBlocks {
    files: BTreeMap<FileName, Vec<u8>>,
    bytes: usize,
    #[cfg(test)]
    block_bytes_max: Option<u32>,
}

impl MemoryBlocks {
    #[cfg(test)]
    pub(crate) fn with_blocks_of(bytes: u32) -> Self {
        Self { block_bytes_max: Some(bytes), ..Self::default() }
    }

    /// Removes a file and returns its content.
    pub fn take(&mut self, name: FileName) -> Option<Vec<u8>> {
        self.files.remove(&name).inspect(|file| self.bytes -= file.len())
    }
}

impl BlockStorage for MemoryBlocks {
    #[cfg(test)]
    fn block_bytes_max(&self) -> u32 {
        self.block_bytes_max.unwrap_or(u32::MAX)
    }

    fn reserve(&mut self, name: FileName, bytes: usize) {
        self.files.entry(name).or_default().reserve_exact(bytes);
    }

    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        let file = self.files.entry(name).or_default();
        let offset = offset as usize;
        self.bytes += (offset + bytes.len()).saturating_sub(file.len());
        if offset == file.len() {
            file.extend_from_slice(bytes);
            return Ok(());
        }
        let end = offset + bytes.len();
        if file.len() < end {
            file.resize(end, 0);
        }
        file.get_mut(offset..end).ok_or(StorageError::Missing)?.copy_from_slice(bytes);
        Ok(())
    }

    fn read(&self, name: FileName, offset: u64, buffer: &mut [u8]) -> Result<(), StorageError> {
        let file = self.files.get(&name).ok_or(StorageError::Missing)?;
        let offset = offset as usize;
        buffer.copy_from_slice(file.get(offset..offset + buffer.len()).ok_or(StorageError::Missing)?);
        Ok(())
    }

    fn sync(&mut self, _name: FileName) -> Result<(), StorageError> {
        Ok(())
    }

    fn replace(&mut self, name: FileName, bytes: &[u8]) -> Result<(), StorageError> {
        self.bytes += bytes.len();
        self.bytes -= self.files.insert(name, bytes.to_vec()).map_or(0, |old| old.len());
        Ok(())
    }

    fn remove(&mut self, name: FileName) -> Result<(), StorageError> {
        self.take(name);
        Ok(())
    }

    fn list(&self) -> Result<Vec<(FileName, u64)>, StorageError> {
        Ok(self.files.iter().map(|(&name, file)| (name, file.len() as u64)).collect())
    }

    fn resident(&self, name: FileName) -> Option<&[u8]> {
        self.files.get(&name).map(Vec::as_slice)
    }

    fn resident_bytes(&self) -> u64 {
        self.bytes as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_round_trip() {
        for name in [
            FileName::Block(0),
            FileName::Block(u64::MAX),
            FileName::Compressed(3),
            FileName::Index(7),
            FileName::Outline(8),
            FileName::State(1),
            FileName::Pages { slot: 1, number: 12 },
        ] {
            assert_eq!(FileName::parse(&name.to_string()), Some(name));
        }
        for other in ["", "x.blk", "1.bl", "state.300", "state", "1.pages", "0-x.pages"] {
            assert_eq!(FileName::parse(other), None, "{other}");
        }
    }
}
