//! Writes a checkpoint in three steps, so that the slow one can run on another thread.
//!
//! The store encodes the checkpoint into [`CheckpointWrites`], the storage performs them, and the store takes the
//! outcome. The store stays in use meanwhile, but has only one checkpoint in progress.

use super::files::{BlockStorage, FileName, StorageError};
use super::page_files::{PageFiles, Reuse};
use super::segment::Segment;
use super::{index_file, Store};
use crate::encoding::pieces::{Piece, Pieces};

/// The file operations of one checkpoint. Indexes and blocks leave their lists as they become durable.
#[derive(Debug)]
pub struct CheckpointWrites {
    indexes: Vec<(u64, Vec<u8>)>,
    /// The blocks to fsync.
    blocks: Vec<u64>,
    number: u64,
    image: Vec<Piece>,
    page_files: PageFiles,
    reuse: Reuse,
    /// `None` if no page file may be written.
    page_file_bytes_min: Option<usize>,
    /// The page file that has failed its verification.
    unreadable: Option<FileName>,
    /// Files that neither checkpoint refers to once the state file is written, as in `Store::obsolete`.
    obsolete: Vec<(FileName, u64)>,
    removed: Vec<FileName>,
    /// Why a file could not be deleted.
    removal_error: Option<String>,
    result: Result<(), StorageError>,
}

impl CheckpointWrites {
    /// Returns the files that may be replaced or removed.
    pub fn superseded_files(&self) -> impl Iterator<Item = FileName> + '_ {
        let indexes = self.indexes.iter().map(|(block, _)| FileName::Index(*block));
        let obsolete = self.obsolete.iter().map(|(name, _)| *name);
        indexes.chain([self.state()]).chain(obsolete).chain(self.page_files.names())
    }

    fn state(&self) -> FileName {
        FileName::State(self.page_files.slot())
    }

    /// Performs the operations and records how far they got.
    pub fn perform(&mut self, files: &mut impl BlockStorage) {
        self.result = self.write(files);
        if self.result.is_ok() {
            self.remove_retired_page_files(files);
            self.obsolete.retain(|&(name, _)| {
                let is_removed = remove(files, name, &mut self.removal_error);
                self.removed.extend(is_removed.then_some(name));
                !is_removed
            });
        }
    }

    /// The state file comes last, because it refers to the others.
    fn write(&mut self, files: &mut impl BlockStorage) -> Result<(), StorageError> {
        while let Some((block, index)) = self.indexes.last() {
            files.replace(FileName::Index(*block), index)?;
            self.indexes.pop();
        }
        while let Some(&block) = self.blocks.last() {
            files.sync(FileName::Block(block))?;
            self.blocks.pop();
        }
        let image = std::mem::take(&mut self.image);
        self.page_files.retire_unused(&image, self.reuse);
        self.verify_page_file(files);
        match self.write_page_files(files, &image).and_then(|()| self.write_state(files, &image)) {
            // As when a state file is overwritten in place, the other checkpoint stays valid meanwhile.
            Err(StorageError::Full) if self.page_files.has_retired() => {
                self.remove_retired_page_files(files);
                self.write_state(files, &image)
            }
            written => written,
        }
    }

    /// A page file can stay for long and is otherwise read only at a restart, when its pages are no longer in memory.
    fn verify_page_file(&mut self, files: &impl BlockStorage) {
        let due = self.page_file_bytes_min.and_then(|bytes| self.page_files.next_to_verify(bytes));
        if let Some(file) = due.filter(|file| file.read(files).is_err()) {
            self.page_files.retire(|written| written.file == file);
            self.unreadable = Some(file.name());
        }
    }

    fn write_page_files(&mut self, files: &mut impl BlockStorage, image: &[Piece]) -> Result<(), StorageError> {
        let Some(bytes_min) = self.page_file_bytes_min else { return Ok(()) };
        for pages in self.page_files.plan(image, bytes_min) {
            let (written, bytes) = self.page_files.encode_file(&pages);
            files.replace(written.file.name(), &bytes)?;
            self.page_files.add(written);
        }
        Ok(())
    }

    fn write_state(&self, files: &mut impl BlockStorage, image: &[Piece]) -> Result<(), StorageError> {
        files.replace(self.state(), &self.page_files.encode_state(self.number, image))
    }

    fn remove_retired_page_files(&mut self, files: &mut impl BlockStorage) {
        self.page_files.forget_retired(|name| remove(files, name, &mut self.removal_error));
    }

    /// Returns the block whose fsync failed.
    fn failed_block(&self) -> Option<u64> {
        self.blocks.last().copied().filter(|_| self.indexes.is_empty())
    }
}

/// Returns whether the file is gone. If it is not, `error` says why.
fn remove(files: &mut impl BlockStorage, name: FileName, error: &mut Option<String>) -> bool {
    files.remove(name).map_err(|cause| *error = Some(format!("{name} cannot be deleted: {cause}"))).is_ok()
}

impl<B: BlockStorage> Store<B> {
    /// Writes a checkpoint that includes the caller's `extra`, replacing the older of the two.
    pub fn checkpoint(&mut self, extra: impl Into<Pieces>) -> Result<(), StorageError> {
        if self.options.in_memory {
            return Ok(());
        }
        // A rewrite holds up secure deletes. If it has failed, the next one repeats it.
        self.finish_rewrite(true);
        let mut writes = self.prepare_checkpoint(extra.into(), false)?;
        writes.perform(&mut self.blocks);
        self.complete_checkpoint(writes)
    }

    /// Makes the next two checkpoints write all pages again, because a page file may be damaged.
    pub fn suspect_page_files(&mut self) {
        self.suspects_page_files = [true; 2];
    }

    /// Returns how many bytes of new pages are worth a page file, or `None` if the store writes no page files.
    pub(crate) fn page_file_bytes_min(&self) -> Option<usize> {
        self.blocks.page_file_bytes_min().filter(|_| !self.options.in_memory)
    }

    /// Returns whether a checkpoint can start without waiting for the disk. See [`BlockStorage::prepare_writes`].
    pub fn prepare_writes(&mut self) -> bool {
        self.blocks.prepare_writes()
    }

    /// Like [`Store::checkpoint`], but returns `None` if the storage continues in the background. The result then comes
    /// from [`Store::finish_checkpoint`].
    pub fn start_checkpoint(&mut self, extra: impl Into<Pieces>) -> Option<Result<(), StorageError>> {
        if self.options.in_memory {
            return Some(Ok(()));
        }
        let writes = match self.prepare_checkpoint(extra.into(), true) {
            Ok(writes) => writes,
            Err(error) => return Some(Err(error)),
        };
        let Some(mut writes) = self.blocks.perform_later(writes) else {
            self.is_checkpointing = true;
            return None;
        };
        writes.perform(&mut self.blocks);
        Some(self.complete_checkpoint(writes))
    }

    /// Returns whether a checkpoint was started and not finished.
    pub fn is_checkpointing(&self) -> bool {
        self.is_checkpointing
    }

    /// Returns the result of the started checkpoint. Returns `None` if there is none, or if it is still being written
    /// and `wait` is not set.
    pub fn finish_checkpoint(&mut self, wait: bool) -> Option<Result<(), StorageError>> {
        let writes = self.blocks.take_performed(wait)?;
        self.is_checkpointing = false;
        Some(self.complete_checkpoint(writes))
    }

    /// Encodes a checkpoint. The store counts it as written until `complete_checkpoint` finds otherwise, so a file that
    /// becomes obsolete meanwhile outlives two further checkpoints.
    fn prepare_checkpoint(&mut self, extra: Pieces, is_background: bool) -> Result<CheckpointWrites, StorageError> {
        self.finish_checkpoint(true).transpose()?;
        self.flush();
        if let Some(error) = &self.write_error {
            return Err(error.clone());
        }
        self.dirty.dedup();
        let mut dirty = std::mem::take(&mut self.dirty);
        dirty.retain(|&block| self.is_collected(block) || self.local_position_of(block).is_some());
        self.dirty = dirty;
        self.overwrite_erased(is_background);
        self.dirty.sort_unstable();
        self.dirty.dedup();
        // After a failed fsync, data may never reach the disk even if a later one succeeds.
        for block in self.sync_failed.clone() {
            self.rewrite_block(block)?;
        }
        let sealed = self.segments.len() - usize::from(self.has_active_block);
        let (mut indexes, mut encoded) = (Vec::new(), std::mem::take(&mut self.encoded_indexes));
        for segment in self.segments.iter_mut().take(sealed).filter(|segment| segment.sparse.is_none()) {
            if !self.options.keeps_indexes {
                segment.summarize();
            }
            let Some(index) = segment.index().filter(|_| !segment.has_file()) else { continue };
            let file =
                encoded.remove(&segment.block).unwrap_or_else(|| index_file::encode(segment.block, &index.columns));
            indexes.push((segment.block, file));
            segment.set_has_file(true);
            // Cancel the pending deletion of a same-named index left by a crash.
            self.obsolete.retain(|(name, _)| *name != FileName::Index(segment.block));
        }
        let (number, image) = (self.checkpoints, self.encode_image(extra).into_list());
        let (slot, page_file_bytes_min) = ((number % 2) as usize, self.page_file_bytes_min());
        if std::mem::take(&mut self.suspects_page_files[slot]) || page_file_bytes_min.is_none() {
            self.page_files[slot].retire(|_| true);
        }
        let reuse = if self.is_erasing() { Reuse::FullyLive } else { Reuse::HalfLive };
        self.checkpoints += 1;
        self.obsolete.extend(self.rewrites.superseded.drain(..).map(|name| (name, 0)));
        let files = std::mem::take(&mut self.obsolete).into_iter();
        let (obsolete, kept): (Vec<_>, _) = files.partition(|&(name, since)| {
            self.is_unreferenced(name, since) && !self.erasures.holds(name) && !self.rewrites.holds(name)
        });
        self.obsolete = kept;
        self.deleting =
            obsolete.iter().map(|&(name, _)| name).filter(|name| matches!(name, FileName::Outline(_))).collect();
        let blocks = std::mem::take(&mut self.dirty);
        self.rewrites.syncing.clone_from(&blocks);
        self.checkpointing_seq = self.totals.last_seq;
        let (removed, removal_error) = Default::default();
        Ok(CheckpointWrites {
            indexes,
            blocks,
            number,
            image,
            page_files: std::mem::take(&mut self.page_files[slot]),
            reuse,
            page_file_bytes_min,
            unreadable: None,
            obsolete,
            removed,
            removal_error,
            result: Ok(()),
        })
    }

    /// Leaves what was not performed to the next checkpoint.
    fn complete_checkpoint(&mut self, writes: CheckpointWrites) -> Result<(), StorageError> {
        let failed = writes.failed_block();
        self.sync_failed.retain(|block| writes.blocks.contains(block) && Some(*block) != failed);
        self.sync_failed.extend(failed);
        if let Some(block) = failed.filter(|_| writes.result == Err(StorageError::Missing)) {
            self.mark_broken(block, "missing");
        }
        self.dirty.extend(writes.blocks);
        let slot = usize::from(writes.page_files.slot());
        self.page_files[slot] = writes.page_files;
        writes
            .unreadable
            .into_iter()
            .for_each(|name| self.report(format!("{name} cannot be read, and is written again")));
        self.rewrites.syncing.clear();
        self.deleting.clear();
        self.obsolete.extend(writes.obsolete);
        for (block, _) in writes.indexes {
            self.position_of(block).into_iter().for_each(|at| self.segments[at].set_has_file(false));
        }
        self.segments.iter().for_each(|segment| self.allow_eviction(segment));
        if self.loading.has_evicted.get() {
            // The stream does not fit, so indexes that it only writes would crowd out those that are read.
            self.segments.iter().for_each(Segment::evict_if_unused);
        }
        for name in writes.removed {
            if let FileName::Compressed(block) = name {
                self.compressed.remove(&block);
            }
        }
        writes.result.inspect_err(|_| self.checkpoints -= 1)?;
        self.checkpointed_seq = self.checkpointing_seq;
        if !std::mem::replace(&mut self.has_removal_error, writes.removal_error.is_some()) {
            writes.removal_error.into_iter().for_each(|error| self.report(format!("{error}; this is retried")));
        }
        self.rewrites.skipped.clear();
        self.review_sweep();
        Ok(())
    }
}
