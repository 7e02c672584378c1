//! A sweep rids a store's files of the records of all messages that have been removed so far.
//!
//! The blocks that have such records are [compacted](super::compact), and the sweep ends once checkpoints have deleted
//! their files. It counts as an [erasure](super::erasure) until then. No checkpoint records it.

use std::collections::BTreeSet;

use super::files::{BlockStorage, FileName};
use super::record::BLOCK_HEADER_BYTES;
use super::Store;

/// The blocks whose files have to go.
#[derive(Debug)]
pub(super) struct Sweep {
    /// Blocks from this number on were begun after the sweep.
    next_block: u64,
    /// The earlier blocks that had no removed record.
    spared: BTreeSet<u64>,
}

impl Sweep {
    fn covers(&self, block: u64) -> bool {
        block < self.next_block && !self.spared.contains(&block)
    }

    fn covers_file(&self, name: FileName) -> bool {
        matches!(name, FileName::Block(block) | FileName::Compressed(block) if self.covers(block))
    }
}

impl<B: BlockStorage> Store<B> {
    /// Starts a sweep, which takes over from an unfinished one. A memory stream has no files to sweep.
    pub(crate) fn start_sweep(&mut self) {
        if self.options.in_memory {
            return;
        }
        let mut spared = BTreeSet::new();
        for segment in &self.segments {
            let is_all_live = segment.live_bytes + BLOCK_HEADER_BYTES as u64 == u64::from(segment.end);
            // The plain file of a compressed block may have had stale records.
            let may_have_stale_records =
                self.stale_records.contains_key(&segment.block) || self.compressed.contains(&segment.block);
            if is_all_live && !may_have_stale_records {
                spared.insert(segment.block);
            }
        }
        self.sweep = Some(Box::new(Sweep { next_block: self.next_block, spared }));
    }

    /// Closes the active block if the sweep has to compact it.
    pub(super) fn seal_for_sweep(&mut self) {
        let is_covered = self.sweep.as_ref().is_some_and(|sweep| sweep.covers(self.tail.block));
        if is_covered && self.has_active_block && self.tail.planned_until().is_none() {
            self.seal();
        }
    }

    /// Returns the position of the next block that the sweep can compact.
    pub(super) fn find_swept_block(&self) -> Option<usize> {
        let sweep = self.sweep.as_ref()?;
        let mut sealed = self.segments.range(..self.sealed_count());
        sealed.position(|segment| sweep.covers(segment.block) && self.can_compact(segment))
    }

    /// Ends the sweep if its files are gone. Call after a checkpoint.
    pub(super) fn review_sweep(&mut self) {
        let Some(sweep) = &self.sweep else { return };
        let has_block = self.segments.iter().any(|segment| sweep.covers(segment.block));
        let mut unused = self.obsolete.iter().map(|(name, _)| name).chain(&self.rewrites.superseded);
        if !has_block && !unused.any(|name| sweep.covers_file(*name)) && !self.is_rewriting() {
            self.sweep = None;
        }
    }
}
