//! Writes a checkpoint in three steps, so that the slow one can run on another thread (ADR-0041).
//!
//! The store encodes the checkpoint into [`CheckpointWrites`], the storage performs them, and the store takes the
//! outcome. The store stays in use meanwhile, but has only one checkpoint in progress.

use super::files::{BlockStorage, FileName, StorageError};
use super::segment::Segment;
use super::{index_file, Store};
use crate::encoding::pieces::Pieces;

/// The file operations of one checkpoint. Indexes and blocks leave their lists as they become durable.
#[derive(Debug)]
pub struct CheckpointWrites {
    indexes: Vec<(u64, Vec<u8>)>,
    /// The blocks to fsync.
    blocks: Vec<u64>,
    state: FileName,
    /// The state file without its checksum.
    image: Pieces,
    last_seq: u64,
    /// Files that neither checkpoint refers to once the state file is written, as in `Store::obsolete`.
    obsolete: Vec<(FileName, u64)>,
    removed: Vec<FileName>,
    /// Why a file is still in `obsolete`.
    removal_error: Option<String>,
    result: Result<(), StorageError>,
}

impl CheckpointWrites {
    /// Returns the files that are replaced or removed.
    pub fn superseded_files(&self) -> impl Iterator<Item = FileName> + '_ {
        let indexes = self.indexes.iter().map(|(block, _)| FileName::Index(*block));
        indexes.chain([self.state]).chain(self.obsolete.iter().map(|(name, _)| *name))
    }

    /// Performs the operations and records how far they got.
    pub fn perform(&mut self, files: &mut impl BlockStorage) {
        self.result = self.write(files);
        if self.result.is_ok() {
            self.obsolete.retain(|&(name, _)| {
                let removed = files.remove(name).map(|()| self.removed.push(name));
                removed
                    .map_err(|error| self.removal_error = Some(format!("{name} cannot be deleted: {error}")))
                    .is_err()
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
        let mut image = std::mem::take(&mut self.image).join(size_of::<u32>());
        image.extend_from_slice(&crc32c::crc32c(&image).to_le_bytes());
        files.replace(self.state, &image)
    }

    /// Returns the block whose fsync failed.
    fn failed_block(&self) -> Option<u64> {
        self.blocks.last().copied().filter(|_| self.indexes.is_empty())
    }
}

impl<B: BlockStorage> Store<B> {
    /// Writes a checkpoint that includes the caller's `extra`, replacing the older of the two.
    pub fn checkpoint(&mut self, extra: impl Into<Pieces>) -> Result<(), StorageError> {
        match self.options.in_memory {
            true => Ok(()),
            false => self.write_checkpoint(extra.into()),
        }
    }

    pub(super) fn write_checkpoint(&mut self, extra: Pieces) -> Result<(), StorageError> {
        // A rewrite holds up secure deletes. If it has failed, the next one repeats it.
        self.finish_rewrite(true);
        let mut writes = self.prepare_checkpoint(extra)?;
        writes.perform(&mut self.blocks);
        self.complete_checkpoint(writes)
    }

    /// Like [`Store::checkpoint`], but returns `None` if the storage continues in the background. The result then comes
    /// from [`Store::finish_checkpoint`].
    pub fn start_checkpoint(&mut self, extra: impl Into<Pieces>) -> Option<Result<(), StorageError>> {
        if self.options.in_memory {
            return Some(Ok(()));
        }
        let writes = match self.prepare_checkpoint(extra.into()) {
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
    fn prepare_checkpoint(&mut self, extra: Pieces) -> Result<CheckpointWrites, StorageError> {
        self.finish_checkpoint(true).transpose()?;
        self.flush();
        if let Some(error) = &self.write_error {
            return Err(error.clone());
        }
        self.dirty.dedup();
        self.dirty.retain(|&block| self.segments.iter().rev().any(|segment| segment.block == block));
        self.overwrite_erased();
        self.dirty.sort_unstable();
        self.dirty.dedup();
        // After a failed fsync, data may never reach the disk even if a later one succeeds.
        for block in self.sync_failed.clone() {
            self.rewrite_block(block)?;
        }
        let sealed = self.segments.len() - usize::from(self.has_active_block);
        let mut indexes = Vec::new();
        for segment in self.segments.iter_mut().take(sealed).filter(|segment| segment.sparse.is_none()) {
            if !self.options.keeps_indexes {
                segment.summarize();
            }
            let Some(index) = segment.index().filter(|_| !segment.has_file()) else { continue };
            indexes.push((segment.block, index_file::encode(segment.block, &index.columns)));
            segment.set_has_file(true);
            // Cancel the pending deletion of a same-named index left by a crash.
            self.obsolete.retain(|(name, _)| *name != FileName::Index(segment.block));
        }
        let (state, image) = (FileName::State((self.checkpoints % 2) as u8), self.encode_state(extra));
        self.checkpoints += 1;
        self.obsolete.extend(self.rewrites.superseded.drain(..).map(|name| (name, 0)));
        let files = std::mem::take(&mut self.obsolete).into_iter();
        let (obsolete, kept) =
            files.partition(|&(name, since)| self.is_unreferenced(since) && !self.erasures.holds(name));
        self.obsolete = kept;
        let blocks = std::mem::take(&mut self.dirty);
        self.rewrites.syncing.clone_from(&blocks);
        let last_seq = self.totals.last_seq;
        let (removed, removal_error) = Default::default();
        Ok(CheckpointWrites {
            indexes,
            blocks,
            state,
            image,
            last_seq,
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
        self.rewrites.syncing.clear();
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
        self.checkpointed_seq = writes.last_seq;
        if !std::mem::replace(&mut self.has_removal_error, writes.removal_error.is_some()) {
            writes.removal_error.into_iter().for_each(|error| self.report(format!("{error}; this is retried")));
        }
        self.rewrites.skipped.clear();
        Ok(())
    }
}
