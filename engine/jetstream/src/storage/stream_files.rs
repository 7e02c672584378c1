//! The storage backends of a stream. They form one type, so that the code of a stream is compiled only once.

use std::ops::Range;

use natsfleet_streams::formats::PayloadFileName;
use natsfleet_streams::store::{
    BlockStorage, CheckpointWrites, FileName, IndexCache, LoadPriority, MemoryBlocks, Rewrite, StorageError,
};

use super::background::drop_later;
use super::block_files::BlockFiles;

/// The storage backend of a stream.
#[derive(Debug)]
pub(crate) enum StreamFiles {
    /// Lost when the process exits.
    Memory(MemoryBlocks),
    /// Stored in a per-stream directory.
    Disk(BlockFiles),
    /// Read from such a directory, which never changes.
    Overlay(Box<Overlay>),
}

impl StreamFiles {
    /// Returns files that read from `disk`, and keep their changes in memory.
    pub(crate) fn overlay(disk: BlockFiles) -> Self {
        Self::Overlay(Box::new(Overlay { disk, new: MemoryBlocks::default() }))
    }
}

/// Calls the method of whichever backend this is.
macro_rules! forward {
    ($backend:ident.$method:ident($($argument:ident),*)) => {
        match $backend {
            Self::Memory(files) => files.$method($($argument),*),
            Self::Disk(files) => files.$method($($argument),*),
            Self::Overlay(files) => files.$method($($argument),*),
        }
    };
}

impl BlockStorage for StreamFiles {
    fn prepare_writes(&mut self) -> bool {
        forward!(self.prepare_writes())
    }

    fn reserve(&mut self, name: FileName, bytes: usize) {
        forward!(self.reserve(name, bytes))
    }

    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        forward!(self.write(name, offset, bytes))
    }

    fn adopt(&mut self, name: FileName, payloads: PayloadFileName) -> bool {
        forward!(self.adopt(name, payloads))
    }

    fn read(&self, name: FileName, offset: u64, into: &mut [u8]) -> Result<(), StorageError> {
        forward!(self.read(name, offset, into))
    }

    fn index_cache(&self) -> IndexCache {
        forward!(self.index_cache())
    }

    fn page_file_bytes_min(&self) -> Option<usize> {
        forward!(self.page_file_bytes_min())
    }

    fn read_bytes_min(&self) -> usize {
        forward!(self.read_bytes_min())
    }

    fn salvage(&self, name: FileName, offset: u64, into: &mut [u8]) -> Result<(), StorageError> {
        forward!(self.salvage(name, offset, into))
    }

    fn erase(&mut self, name: FileName, offset: u64, bytes: usize) -> Result<(), StorageError> {
        forward!(self.erase(name, offset, bytes))
    }

    fn erases_slowly(&self, name: FileName) -> bool {
        forward!(self.erases_slowly(name))
    }

    fn sync(&mut self, name: FileName) -> Result<(), StorageError> {
        forward!(self.sync(name))
    }

    fn replace(&mut self, name: FileName, bytes: &[u8]) -> Result<(), StorageError> {
        forward!(self.replace(name, bytes))
    }

    fn remove(&mut self, name: FileName) -> Result<(), StorageError> {
        match self {
            Self::Memory(files) => drop_later(files.take(name)),
            Self::Disk(files) => files.remove(name)?,
            Self::Overlay(files) => files.remove(name)?,
        }
        Ok(())
    }

    fn dispose(&mut self, garbage: Box<dyn Send>) {
        drop_later(garbage);
    }

    fn quarantine(&mut self, name: FileName, first_seq: u64) -> Result<(), StorageError> {
        forward!(self.quarantine(name, first_seq))
    }

    fn list(&self) -> Result<Vec<(FileName, u64)>, StorageError> {
        forward!(self.list())
    }

    fn length(&self, name: FileName) -> Result<Option<u64>, StorageError> {
        forward!(self.length(name))
    }

    fn resident_bytes(&self) -> u64 {
        forward!(self.resident_bytes())
    }

    fn prefetch(&self, name: FileName, range: Range<u64>, priority: LoadPriority) -> bool {
        forward!(self.prefetch(name, range, priority))
    }

    fn read_if_cached(&self, name: FileName, offset: u64, into: &mut [u8]) -> bool {
        forward!(self.read_if_cached(name, offset, into))
    }

    fn perform_later(&mut self, writes: CheckpointWrites) -> Option<CheckpointWrites> {
        forward!(self.perform_later(writes))
    }

    fn take_performed(&mut self, wait: bool) -> Option<CheckpointWrites> {
        forward!(self.take_performed(wait))
    }

    fn rewrite_later(&mut self, rewrite: Rewrite) -> Option<Rewrite> {
        forward!(self.rewrite_later(rewrite))
    }

    fn take_rewritten(&mut self, wait: bool) -> Option<Rewrite> {
        forward!(self.take_rewritten(wait))
    }

    fn resident(&self, name: FileName) -> Option<&[u8]> {
        forward!(self.resident(name))
    }
}

/// A stream's files, with new ones kept in memory. Replay only appends to new blocks.
#[derive(Debug)]
pub(crate) struct Overlay {
    disk: BlockFiles,
    new: MemoryBlocks,
}

impl BlockStorage for Overlay {
    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.new.write(name, offset, bytes)
    }

    fn read(&self, name: FileName, offset: u64, into: &mut [u8]) -> Result<(), StorageError> {
        self.new.read(name, offset, into).or_else(|_| self.disk.read(name, offset, into))
    }

    fn salvage(&self, name: FileName, offset: u64, into: &mut [u8]) -> Result<(), StorageError> {
        self.new.read(name, offset, into).or_else(|_| self.disk.salvage(name, offset, into))
    }

    fn erase(&mut self, _: FileName, _: u64, _: usize) -> Result<(), StorageError> {
        Ok(())
    }

    fn sync(&mut self, _: FileName) -> Result<(), StorageError> {
        Ok(())
    }

    fn replace(&mut self, name: FileName, bytes: &[u8]) -> Result<(), StorageError> {
        self.new.replace(name, bytes)
    }

    fn remove(&mut self, name: FileName) -> Result<(), StorageError> {
        self.new.remove(name)
    }

    fn list(&self) -> Result<Vec<(FileName, u64)>, StorageError> {
        self.disk.list()
    }

    fn length(&self, name: FileName) -> Result<Option<u64>, StorageError> {
        self.disk.length(name)
    }

    fn index_cache(&self) -> IndexCache {
        self.disk.index_cache()
    }
}
