//! Rewrites sealed blocks in three steps, so that the slow one can run on another thread.
//!
//! The store describes one [compaction](super::compact), [compression](super::compression), [erasure](super::erasure) or
//! [outline](super::tier) in a [`Rewrite`], the storage performs it, and the store takes the new file into use. Meanwhile the
//! store appends, removes and writes checkpoints, but overwrites nothing in the blocks that are read.

use std::collections::BTreeSet;

use super::compact::Compaction;
use super::erasure::CompressedErasure;
use super::files::{BlockStorage, FileName, StorageError};
use super::segment::Segment;
use super::tier::Outlining;
use super::{compression, SeqSet, Store};

/// A block that a rewrite reads.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) block: u64,
    pub(super) is_compressed: bool,
    pub(super) end: u32,
    /// The sequence, offset and length of each message that it had at the start.
    pub(super) records: Vec<(u64, (u32, u32))>,
}

#[derive(Debug)]
pub(super) enum Task {
    Compact(Compaction),
    Compress(Source),
    /// Replaces a file that is in use. Readers find the same messages in the old and in the new one.
    Erase(CompressedErasure),
    Free(Outlining),
}

impl Task {
    fn sources(&self) -> Vec<u64> {
        match self {
            Self::Compact(compaction) => compaction.sources.iter().map(|source| source.block).collect(),
            Self::Compress(Source { block, .. }) | Self::Erase(CompressedErasure { block, .. }) => vec![*block],
            Self::Free(outlining) => vec![outlining.source.block],
        }
    }

    fn output(&self) -> FileName {
        match self {
            Self::Compact(compaction) => FileName::Block(compaction.block),
            Self::Free(outlining) => FileName::Outline(outlining.source.block),
            Self::Compress(Source { block, .. }) | Self::Erase(CompressedErasure { block, .. }) => {
                FileName::Compressed(*block)
            }
        }
    }
}

#[derive(Debug)]
enum Failure {
    /// This block is damaged or cannot be read.
    Read(u64),
    Write(StorageError),
}

/// The file operations of one rewrite.
#[derive(Debug)]
pub struct Rewrite {
    /// The files that earlier rewrites have superseded. They leave the list as they are deleted.
    superseded: Vec<FileName>,
    task: Option<Task>,
    result: Result<(), Failure>,
}

impl Rewrite {
    /// Returns the files that are removed.
    pub fn superseded_files(&self) -> impl Iterator<Item = FileName> + '_ {
        self.superseded.iter().copied()
    }

    /// Returns the file that is replaced while the store may have it open.
    pub fn replaced_file(&self) -> Option<FileName> {
        self.task.as_ref().filter(|task| matches!(task, Task::Erase(_))).map(Task::output)
    }

    /// Performs the operations and records how far they got.
    pub fn perform(&mut self, files: &mut impl BlockStorage) {
        self.superseded.retain(|&name| files.remove(name).is_err());
        let is_output_new = self.replaced_file().is_none();
        let Some(task) = &mut self.task else { return };
        let content = match task {
            Task::Compact(compaction) => compaction.merge(files),
            Task::Compress(source) => compression::compress_source(files, source),
            Task::Erase(erasure) => compression::erase(files, erasure).map_err(|_| erasure.block),
            Task::Free(outlining) => outlining.encode(files),
        };
        self.result = content.map_err(Failure::Read).and_then(|content| {
            files.replace(task.output(), &content).map_err(|error| {
                // The file exists if only its directory could not be synced. The first error is the one to report.
                let _removed = is_output_new.then(|| files.remove(task.output()));
                Failure::Write(error)
            })
        });
    }
}

/// What a store knows about its rewrites.
#[derive(Debug, Default)]
pub(super) struct Rewrites {
    /// The blocks that the started rewrite reads, if there is one.
    sources: Option<Vec<u64>>,
    replaced: Option<FileName>,
    /// The started rewrite, if the storage has no thread for it.
    performed: Option<Box<Rewrite>>,
    /// Files that no checkpoint needs: plain copies of compressed blocks, and results that came too late.
    pub(super) superseded: Vec<FileName>,
    /// Blocks that could not be read, or whose result was of no use. They are tried again after the next checkpoint.
    pub(super) skipped: BTreeSet<u64>,
    /// The blocks that the checkpoint in progress fsyncs.
    pub(super) syncing: Vec<u64>,
    /// The last rewrite could not write its file.
    has_failed: bool,
}

impl Rewrites {
    pub(super) fn reads(&self, block: u64) -> bool {
        self.sources.as_ref().is_some_and(|sources| sources.contains(&block))
    }

    /// Returns whether the started rewrite may replace a file, which must then be neither deleted nor repaired.
    pub(super) fn holds(&self, name: FileName) -> bool {
        self.replaced == Some(name)
    }
}

impl<B: BlockStorage> Store<B> {
    /// Starts the next rewrite, whose result comes from [`Store::finish_rewrite`]. Returns false if there is nothing to
    /// do or one is in progress. With `spares_oldest`, the first block is not compacted: a stream that removes its oldest
    /// messages frees that without copying.
    pub fn start_rewrite(&mut self, spares_oldest: bool) -> bool {
        if self.is_rewriting() {
            return false;
        }
        let task = match self.write_error.is_none() && self.loading.miscounted.is_none() {
            true => self
                .plan_erasure()
                .or_else(|| self.plan_freeing())
                .or_else(|| self.plan_recall())
                .or_else(|| self.plan_compaction(spares_oldest))
                .or_else(|| self.plan_compression()),
            false => None,
        };
        if task.is_none() && self.rewrites.superseded.is_empty() {
            return false;
        }
        self.rewrites.sources = Some(task.iter().flat_map(Task::sources).collect());
        let rewrite = Rewrite { superseded: std::mem::take(&mut self.rewrites.superseded), task, result: Ok(()) };
        self.rewrites.replaced = rewrite.replaced_file();
        self.rewrites.performed = self.blocks.rewrite_later(rewrite).map(Box::new);
        self.rewrites.performed.iter_mut().for_each(|rewrite| rewrite.perform(&mut self.blocks));
        true
    }

    /// Returns whether a rewrite was started and not finished.
    pub fn is_rewriting(&self) -> bool {
        self.rewrites.sources.is_some()
    }

    /// Takes the result of the started rewrite into use, or returns why its file could not be written. Returns `None` if
    /// there is none, or if it is still in progress and `wait` is not set.
    pub fn finish_rewrite(&mut self, wait: bool) -> Option<Result<(), StorageError>> {
        let Rewrite { superseded, task, result } =
            self.rewrites.performed.take().map(|rewrite| *rewrite).or_else(|| self.blocks.take_rewritten(wait))?;
        (self.rewrites.sources, self.rewrites.replaced) = (None, None);
        // Checkpoints try again to delete these, and report the error.
        self.obsolete.extend(superseded.into_iter().map(|name| (name, 0)));
        let Some(task) = task else { return Some(Ok(())) };
        let had_failed = std::mem::replace(&mut self.rewrites.has_failed, matches!(result, Err(Failure::Write(_))));
        match result {
            Ok(()) => {
                let is_used = match &task {
                    Task::Compact(compaction) => self.adopt_compacted(compaction),
                    Task::Compress(source) => self.adopt_compressed(source.block),
                    Task::Free(outlining) => self.adopt_outline(outlining),
                    Task::Erase(erasure) => {
                        self.adopt_erased(erasure);
                        true
                    }
                };
                if !is_used {
                    self.rewrites.superseded.push(task.output());
                }
                // What keeps a block from being freed also keeps that from being planned again.
                if !is_used && !matches!(task, Task::Free(_)) {
                    self.rewrites.skipped.extend(task.sources());
                }
            }
            // The file of a block that was emptied meanwhile may be gone.
            Err(Failure::Read(block)) if self.position_of(block).is_none() => {}
            Err(Failure::Read(block)) => {
                self.rewrites.skipped.insert(block);
                self.damage.suspects.insert(block);
            }
            Err(Failure::Write(error)) => {
                // A full disk is reported for the whole node.
                if !had_failed && error != StorageError::Full {
                    self.report(format!("{} cannot be written, which is retried: {error}", task.output()));
                }
                return Some(Err(error));
            }
        }
        Some(Ok(()))
    }

    /// Performs rewrites and waits for them, until none is left or one fails.
    pub fn rewrite_all(&mut self) {
        self.finish_rewrite(true);
        while self.start_rewrite(false) && self.finish_rewrite(true) == Some(Ok(())) {}
    }

    pub(super) fn sealed_count(&self) -> usize {
        self.segments.len() - usize::from(self.has_active_block && !self.segments.is_empty())
    }

    /// Returns whether a sealed block is completely in its file, and awaits neither a repair nor a secure delete.
    pub(super) fn can_rewrite(&self, segment: &Segment) -> bool {
        self.is_intact(segment) && !self.erasures.holds(FileName::Block(segment.block))
    }

    /// Like `can_rewrite`, regardless of secure deletes.
    pub(super) fn is_intact(&self, segment: &Segment) -> bool {
        let (block, seqs) = (segment.block, segment.first..segment.end_seq());
        let is_among = |set: &SeqSet| set.next_from(seqs.start).is_some_and(|seq| seqs.contains(&seq));
        ![&self.damage.suspects, &self.damage.broken, &self.rewrites.skipped].iter().any(|set| set.contains(&block))
            && !is_among(&self.damage.corrupt)
            && !is_among(&self.damage.faulted)
            && self.copies.range(seqs.clone()).next().is_none()
            && !self.loading.unavailable.borrow().contains_key(&block)
            && self.unwritten_tails.iter().all(|tail| tail.block != block)
    }

    /// Returns `None` if the block's index cannot be loaded.
    pub(super) fn source(&self, segment: &Segment) -> Option<Source> {
        let (block, index) = (segment.block, self.try_index(segment).ok()?);
        let records = index.live_slots().map(|slot| (segment.seq(slot), index.extent(slot))).collect();
        Some(Source { block, is_compressed: self.compressed.contains(&block), end: segment.end, records })
    }
}
