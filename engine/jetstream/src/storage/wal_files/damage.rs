//! Notices when another program deletes, replaces or changes the files of an open WAL.

use std::fs::{File, Metadata};
use std::io;
use std::sync::Arc;

use natsfleet_driver::host::HostFile;
use natsfleet_streams::wal::SegmentChange;

use super::{list_segments, WalDir};
use crate::storage::file_system::{create_directory, sync_directory};
use crate::storage::fingerprint::{is_linked, Fingerprint};

/// What is known of a segment's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Watch {
    Unseen,
    Written,
    Seen(Fingerprint),
    /// Its loss has been reported.
    Lost,
}

impl Watch {
    pub(super) fn seen(metadata: &Metadata) -> Self {
        Self::Seen(Fingerprint::new(metadata))
    }

    pub(super) fn on_written(&mut self) {
        if *self != Self::Lost {
            *self = Self::Written;
        }
    }

    pub(super) fn on_resized(&mut self) {
        if matches!(self, Self::Seen(_)) {
            *self = Self::Unseen;
        }
    }
}

impl WalDir {
    /// Returns whether a segment's name no longer leads to the whole open file.
    pub(super) fn is_lost(&mut self, number: u64) -> io::Result<bool> {
        let path = self.path(number);
        let segment = self.segment(number)?;
        let file = segment.content.file();
        Ok(segment.watch == Watch::Lost || !is_linked(file, &path)? || file.metadata()?.len() < segment.bytes)
    }

    pub(super) fn find_changes(&mut self) -> Vec<(u64, SegmentChange)> {
        // After an error, the next call tries again.
        let restored = self.restore_directory();
        let was_failing = std::mem::replace(&mut self.is_restore_failing, restored.is_err());
        if !was_failing {
            self.failures.note(&self.directory, "restored", restored);
        }
        let numbers: Vec<u64> = self.open.keys().copied().collect();
        numbers.into_iter().filter_map(|number| Some((number, self.find_change(number).ok()??))).collect()
    }

    fn find_change(&mut self, number: u64) -> io::Result<Option<SegmentChange>> {
        let is_lost = self.is_lost(number)? || self.payloads.lacks_file(&self.directory, number);
        let is_writing = self.writing_for().is_some();
        let segment = self.segment(number)?;
        let current = Watch::seen(&segment.content.file().metadata()?);
        let (watch, change) = match segment.watch {
            Watch::Lost => return Ok(None),
            _ if is_lost => (Watch::Lost, Some(SegmentChange::Lost)),
            // A write in flight changes the file after this call.
            Watch::Written if is_writing => return Ok(None),
            Watch::Written => (current, Some(SegmentChange::Written)),
            // Nothing in an unused file can be verified, yet its encryption header must be intact.
            Watch::Seen(_) if segment.watch != current && segment.is_unused => (Watch::Lost, Some(SegmentChange::Lost)),
            Watch::Seen(_) if segment.watch != current => (current, Some(SegmentChange::Touched)),
            Watch::Seen(_) | Watch::Unseen => (current, None),
        };
        segment.watch = watch;
        Ok(change)
    }

    /// Continues in a directory that was deleted or replaced, unless the whole store is gone.
    fn restore_directory(&mut self) -> io::Result<()> {
        if is_linked(&self.directory_handle, &self.directory)? {
            return Ok(());
        }
        self.join_creation(true);
        let store = self.directory.parent().unwrap_or(&self.directory).to_owned();
        File::open(&store)?;
        create_directory(&self.directory)?;
        sync_directory(&store)?;
        let handle = Arc::new(File::open(&self.directory)?);
        self.remove_spares();
        for number in list_segments(&self.directory).map_err(|fault| io::Error::other(fault.to_string()))? {
            if !self.open.contains_key(&number) {
                self.quarantine_segment(number, "the segment appeared when the directory of the WAL was replaced")?;
            }
        }
        handle.fsync()?;
        self.directory_handle = handle;
        Ok(())
    }
}
