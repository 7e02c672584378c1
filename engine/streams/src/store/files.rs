//! Where the bytes of a stream are kept: a few named files, real ones, in memory, or faulty ones of a simulation.

use std::collections::BTreeMap;
use std::fmt;

/// A file of one stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Name {
    /// Messages, written from front to end. Never written again after a restart.
    Block(u64),
    /// The messages of a full block, compressed (`packed`).
    Packed(u64),
    /// Where the messages of a full block are.
    Index(u64),
    /// Everything else, as it was at a checkpoint. There are two, written in turn.
    State(u8),
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Block(number) => write!(f, "{number}.blk"),
            Self::Packed(number) => write!(f, "{number}.s2"),
            Self::Index(number) => write!(f, "{number}.idx"),
            Self::State(number) => write!(f, "state.{number}"),
        }
    }
}

impl Name {
    /// The file that is called so; None for any other, which is none of the stream's.
    pub fn parse(text: &str) -> Option<Self> {
        if let Some(number) = text.strip_suffix(".blk") {
            return number.parse().ok().map(Self::Block);
        }
        if let Some(number) = text.strip_suffix(".s2") {
            return number.parse().ok().map(Self::Packed);
        }
        if let Some(number) = text.strip_suffix(".idx") {
            return number.parse().ok().map(Self::Index);
        }
        text.strip_prefix("state.")?.parse().ok().map(Self::State)
    }
}

/// Why a file could not be written or read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StorageFault {
    /// No room left.
    Full,
    /// There is no such file, or it is shorter.
    Missing,
    /// The file may well be intact: the system lacks descriptors or memory, denies access, or the format is a later one.
    Unavailable(String),
    /// Anything else, in the system's words.
    Failed(String),
}

impl fmt::Display for StorageFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full => f.write_str("no space left"),
            Self::Missing => f.write_str("missing or too short"),
            Self::Failed(why) | Self::Unavailable(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for StorageFault {}

/// The files of one stream. Nothing may be lost but what was written since the last `sync` of the file.
pub trait Blocks {
    /// Writes at `offset`, which is where the file ends or, after a fault, before that. Makes the file. From 0 on it is a new one.
    fn write(&mut self, name: Name, offset: u64, bytes: &[u8]) -> Result<(), StorageFault>;
    /// The file will have about so many bytes: in memory it need not move then while it grows.
    fn foresee(&mut self, _name: Name, _bytes: usize) {}
    /// Fills `into` from `offset` on.
    fn read(&self, name: Name, offset: u64, into: &mut [u8]) -> Result<(), StorageFault>;
    /// Makes a part unreadable, on the disk, too.
    fn erase(&mut self, name: Name, offset: u64, bytes: usize) -> Result<(), StorageFault> {
        self.write(name, offset, &vec![0; bytes])
    }
    /// Returns when all that was written is on disk, and so is the file's name.
    fn sync(&mut self, name: Name) -> Result<(), StorageFault>;
    /// Puts `bytes` in the place of the whole file: afterwards, whatever happens, there is the old one or the new one.
    /// On disk when it returns.
    fn replace(&mut self, name: Name, bytes: &[u8]) -> Result<(), StorageFault>;
    /// Removes the file; no fault if there is none.
    fn remove(&mut self, name: Name) -> Result<(), StorageFault>;
    /// All files with their lengths.
    fn list(&self) -> Result<Vec<(Name, u64)>, StorageFault>;
    /// The bytes of a file that is in memory anyway: then nothing is copied to read it.
    fn resident(&self, _name: Name) -> Option<&[u8]> {
        None
    }
}

/// Files in memory: for memory streams, tests and simulations.
#[derive(Debug, Clone, Default)]
pub struct MemoryBlocks {
    files: BTreeMap<Name, Vec<u8>>,
}

impl Blocks for MemoryBlocks {
    fn foresee(&mut self, name: Name, bytes: usize) {
        self.files.entry(name).or_default().reserve_exact(bytes);
    }

    fn write(&mut self, name: Name, offset: u64, bytes: &[u8]) -> Result<(), StorageFault> {
        let file = self.files.entry(name).or_default();
        let offset = offset as usize;
        if offset == file.len() {
            file.extend_from_slice(bytes);
            return Ok(());
        }
        let end = offset + bytes.len();
        if file.len() < end {
            file.resize(end, 0);
        }
        file.get_mut(offset..end).ok_or(StorageFault::Missing)?.copy_from_slice(bytes);
        Ok(())
    }

    fn read(&self, name: Name, offset: u64, into: &mut [u8]) -> Result<(), StorageFault> {
        let file = self.files.get(&name).ok_or(StorageFault::Missing)?;
        let offset = offset as usize;
        into.copy_from_slice(file.get(offset..offset + into.len()).ok_or(StorageFault::Missing)?);
        Ok(())
    }

    fn sync(&mut self, _name: Name) -> Result<(), StorageFault> {
        Ok(())
    }

    fn replace(&mut self, name: Name, bytes: &[u8]) -> Result<(), StorageFault> {
        self.files.insert(name, bytes.to_vec());
        Ok(())
    }

    fn remove(&mut self, name: Name) -> Result<(), StorageFault> {
        self.files.remove(&name);
        Ok(())
    }

    fn list(&self) -> Result<Vec<(Name, u64)>, StorageFault> {
        Ok(self.files.iter().map(|(&name, file)| (name, file.len() as u64)).collect())
    }

    fn resident(&self, name: Name) -> Option<&[u8]> {
        self.files.get(&name).map(Vec::as_slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_they_are_written() {
        for name in [Name::Block(0), Name::Block(u64::MAX), Name::Packed(3), Name::Index(7), Name::State(1)] {
            assert_eq!(Name::parse(&name.to_string()), Some(name));
        }
        for other in ["", "x.blk", "1.bl", "state.300", "state"] {
            assert_eq!(Name::parse(other), None, "{other}");
        }
    }
}
