//! Reads the WAL's files by their paths: on another thread, or while no node runs.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use natsfleet_streams::formats::PayloadFileName;
use natsfleet_streams::wal::{FileError, WalExtent, WalFiles};

use super::{list_segments, read_payloads, segment_path};
use crate::storage::encryption::{EncryptedFile, FileId, Keys};

/// WAL segments; every change is discarded.
pub(crate) struct ReadOnlyWal {
    directory: PathBuf,
    keys: Keys,
    extent: Option<WalExtent>,
    /// The segment that was read last.
    open: Option<(u64, EncryptedFile)>,
}

impl ReadOnlyWal {
    pub(crate) fn new(directory: PathBuf, keys: Keys, extent: Option<WalExtent>) -> Self {
        Self { directory, keys, extent, open: None }
    }

    fn with_segment<T>(
        &mut self,
        segment: u64,
        action: impl FnOnce(&EncryptedFile) -> io::Result<T>,
    ) -> Result<T, FileError> {
        let open = || {
            let file = File::open(segment_path(&self.directory, segment))?;
            Ok((segment, EncryptedFile::new(file, FileId::Segment(segment), &self.keys)?))
        };
        let opened: io::Result<_> = self.open.take().filter(|(number, _)| *number == segment).map_or_else(open, Ok);
        opened
            .and_then(|opened| action(&self.open.insert(opened).1))
            .map_err(|error| FileError::Other(error.to_string()))
    }
}

impl WalFiles for ReadOnlyWal {
    fn read(&mut self, segment: u64, offset: u64, into: &mut [u8]) -> Result<usize, FileError> {
        self.with_segment(segment, |content| content.salvage(offset, into))
    }

    fn read_payloads(&mut self, name: PayloadFileName, offset: u64, into: &mut [u8]) -> Result<(), FileError> {
        read_payloads(&self.directory, name, offset, into).map_err(|error| FileError::Other(error.to_string()))
    }

    fn unreadable_bytes(&mut self, segment: u64) -> Result<u64, FileError> {
        self.with_segment(segment, |content| content.unreadable_bytes())
    }

    fn recorded_extent(&mut self) -> Option<WalExtent> {
        self.extent
    }

    fn list(&mut self) -> Result<Vec<u64>, FileError> {
        if self.directory.exists() {
            list_segments(&self.directory)
        } else {
            Ok(Vec::new())
        }
    }

    fn create(&mut self, _: u64, _: u64) -> Result<(), FileError> {
        Ok(())
    }

    fn write(&mut self, _: u64, _: u64, _: &[u8]) -> Result<(), FileError> {
        Ok(())
    }

    fn sync(&mut self, _: u64) -> Result<(), FileError> {
        Ok(())
    }

    fn close(&mut self, _: u64, _: u64) {}

    fn remove(&mut self, _: u64) {}

    fn quarantine(&mut self, _: u64, _: &str) {}
}
