//! Creates segments. The next one is created ahead of time on another thread, because that takes fsyncs and an allocation.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use natsfleet_driver::host::HostFile;
use natsfleet_driver::sys::files::overwrite_in_place;

use super::damage::Watch;
use super::output::{Operation, BLOCK_BYTES};
use super::{Segment, WalDir};
use crate::storage::background::Pending;
use crate::storage::encryption::{EncryptedFile, FileId, Keys};
use crate::storage::failures::Failures;
use crate::storage::file_system::{has_holes, FILE_MODE};
use crate::storage::reserve::allocate;
use crate::storage::task_pool::TaskPool;

/// The creation that `start_creation` has started, until `create_segment` has taken its result.
#[derive(Debug)]
pub(super) struct Creation {
    thread: TaskPool,
    running: Pending<io::Result<(u64, Segment)>>,
    result: Option<io::Result<()>>,
}

impl Default for Creation {
    fn default() -> Self {
        Self { thread: TaskPool::new("nf-wal-create", 1), running: Pending::default(), result: None }
    }
}

impl Drop for Creation {
    /// The next owner of the directory must not see a file appear.
    fn drop(&mut self) {
        self.running.take(true);
    }
}

/// All that it takes to create one segment.
struct NewSegment {
    number: u64,
    path: PathBuf,
    bytes: u64,
    is_direct: bool,
    spare: Option<PathBuf>,
    /// See `WalDir::sync_spares`.
    must_sync_spares: bool,
    /// The caller fsyncs the new file.
    is_sync_deferred: bool,
    directory: Arc<File>,
    keys: Keys,
    failures: Failures,
}

impl NewSegment {
    fn create(self) -> io::Result<(u64, Segment)> {
        if self.must_sync_spares {
            self.directory.fsync()?;
        }
        let source = self.spare.as_ref().unwrap_or(&self.path);
        let opened =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(FILE_MODE).open(source);
        // A partly allocated segment is unusable.
        let content = opened.and_then(|file| self.prepare(file)).inspect_err(|_| self.failures.remove_file(source))?;
        if let Some(spare) = &self.spare {
            fs::rename(spare, &self.path)?;
        }
        let Self { number, bytes, is_direct, .. } = self;
        if !is_direct {
            self.directory.fsync()?;
        }
        let filled = if self.spare.is_some() { bytes } else { 0 };
        Ok((number, Segment { content, bytes, filled, is_unused: true, is_direct, watch: Watch::Unseen }))
    }

    fn prepare(&self, file: File) -> io::Result<EncryptedFile> {
        let mut content = EncryptedFile::new(file, FileId::Segment(self.number), &self.keys)?;
        if self.spare.is_none() {
            overwrite_in_place(content.file());
        }
        // A spare from a copied store or from an image may have holes.
        if self.spare.is_none() || has_holes(content.file())? {
            allocate(content.file(), 0..self.bytes)?;
        }
        // The header is durable before a spare is renamed, so no crash leaves a segment with another one's header.
        content.start_anew()?;
        if !self.is_sync_deferred && (self.spare.is_none() || self.keys.is_enabled()) {
            content.file().fsync()?;
        }
        Ok(content)
    }
}

impl WalDir {
    fn plan_segment(&mut self, number: u64, bytes: u64) -> NewSegment {
        let is_direct = self.writes_through && !self.keys.is_enabled();
        let bytes = if is_direct { bytes.next_multiple_of(BLOCK_BYTES as u64) } else { self.keys.file_bytes(bytes) };
        let spare = self.spares.iter().position(|(_, length)| *length == bytes).map(|at| self.spares.swap_remove(at).0);
        if spare.is_none() {
            // The spares have an obsolete size.
            self.remove_spares();
        }
        NewSegment {
            number,
            path: self.path(number),
            bytes,
            is_direct,
            spare,
            must_sync_spares: self.keys.is_enabled() && self.has_unsynced_spare,
            is_sync_deferred: false,
            directory: Arc::clone(&self.directory_handle),
            keys: self.keys.clone(),
            failures: self.failures.clone(),
        }
    }

    /// Does nothing on a full disk, where the next write may depend on the outcome.
    pub(super) fn start_creation(&mut self, number: u64, bytes: u64) {
        if self.thread.is_some() && !self.needs_space {
            let planned = self.plan_segment(number, bytes);
            self.creation.thread.spawn(self.creation.running.start(move || planned.create()));
        }
    }

    /// Opens the segment that the other thread has created. Returns false if that is still running, unless `wait` is set.
    pub(super) fn join_creation(&mut self, wait: bool) -> bool {
        if let Some(created) = self.creation.running.take(wait) {
            self.creation.result = Some(created.map(|(number, segment)| drop(self.open.insert(number, segment))));
        }
        !self.creation.running.is_started()
    }

    pub(super) fn create_segment(&mut self, number: u64, bytes: u64) -> io::Result<()> {
        self.join_creation(true);
        if let Some(result) = self.creation.result.take() {
            return result;
        }
        let planned = self.plan_segment(number, bytes);
        // A new plaintext file holds nothing yet, so its fsync goes with the next write, which under load runs on the WAL thread.
        let is_sync_deferred = planned.spare.is_none() && planned.is_direct && self.output.is_some();
        let (_, segment) = NewSegment { is_sync_deferred, ..planned }.create()?;
        if is_sync_deferred {
            match segment.content.file().try_clone() {
                Ok(file) => self.queued.push(Operation::SyncAll(Arc::new(file))),
                Err(_) => segment.content.file().fsync()?,
            }
        }
        self.open.insert(number, segment);
        Ok(())
    }
}
