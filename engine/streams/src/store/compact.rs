//! Compaction: merges small or mostly empty blocks.

use std::ops::Range;

use super::cache::ReadCache;
use super::files::{BlockStorage, FileName};
use super::record;
use super::rewrite::{Source, Task};
use super::segment::{Segment, SLOTS_MAX};
use super::subject_names::NONE;
use super::Store;

/// Maximum blocks merged into one.
const BLOCKS_MAX: usize = 64;

/// Copies the messages of adjacent blocks into a block with a new number.
#[derive(Debug)]
pub(super) struct Compaction {
    pub(super) block: u64,
    pub(super) sources: Vec<Source>,
    /// The time of the first message, once it has been read.
    pub(super) first_time_ns: Option<i64>,
    /// The content of the new block, if its source is freed and the records have come from the [tier](super::tier).
    pub(super) recalled: Option<Vec<u8>>,
}

impl Compaction {
    /// Returns the content of the new block, or the number of a block that does not yield its messages.
    pub(super) fn merge(&mut self, files: &impl BlockStorage) -> Result<Vec<u8>, u64> {
        if let Some(content) = self.recalled.take() {
            return Ok(content);
        }
        let (header, mut chain) = record::block_header(self.block);
        let (mut content, mut pages) = (header.to_vec(), ReadCache::default());
        for &Source { block, is_compressed, end, ref records } in &self.sources {
            for &(seq, (offset, length)) in records {
                // The chain value before a record is needed to verify it.
                let (start, length) = (offset.saturating_sub(4) as usize, length as usize + 4);
                let bytes = match files.resident(FileName::Block(block)) {
                    Some(file) => file.get(start..start + length),
                    None => pages.get(files, (block, end.into(), is_compressed), start as u64, length).ok(),
                };
                let message = bytes.and_then(|bytes| record::verify(bytes, block));
                let message = message.filter(|message| message.seq == seq).ok_or(block)?;
                self.first_time_ns.get_or_insert(message.time_ns);
                record::push(&mut content, self.block, &mut chain, message);
            }
        }
        Ok(content)
    }
}

impl<B: BlockStorage> Store<B> {
    pub(super) fn plan_compaction(&mut self, spares_oldest: bool) -> Option<Task> {
        self.seal_for_sweep();
        // The block that was active before a restart may have no messages.
        while let Some(at) = self.segments.range(..self.sealed_count()).position(|segment| segment.live == 0) {
            self.trim_segment(at);
        }
        let run = match self.find_swept_block() {
            Some(at) => at..at + 1,
            None => self.find_compaction_range(usize::from(spares_oldest))?,
        };
        let sources = self.segments.range(run).map(|segment| self.source(segment)).collect::<Option<_>>()?;
        self.next_block += 1;
        Some(Task::Compact(Compaction { block: self.next_block - 1, sources, first_time_ns: None, recalled: None }))
    }

    /// Puts the new block in the place of those sources that still have messages. Returns false if it is of no use.
    pub(super) fn adopt_compacted(&mut self, compaction: &Compaction) -> bool {
        let is_source = |segment: &Segment| compaction.sources.iter().any(|source| source.block == segment.block);
        // The new block has a copy of a message that was securely deleted meanwhile.
        if compaction.sources.iter().any(|source| self.erasures.holds(FileName::Block(source.block))) {
            return false;
        }
        let Some(start) = self.segments.iter().position(is_source) else { return false };
        let run = start..start + self.segments.range(start..).take_while(|segment| is_source(segment)).count();
        if !self.segments.range(run.clone()).all(|segment| self.can_replace(segment)) {
            return false;
        }
        let Some(new) = self.index_compacted(compaction, run.clone()) else { return false };
        let old: Vec<Segment> = self.segments.drain(run).collect();
        old.iter().for_each(|segment| self.retire_segment(segment));
        self.segments.insert(start, new);
        true
    }

    pub(super) fn can_compact(&self, segment: &Segment) -> bool {
        !segment.is_freed() && self.can_replace(segment)
    }

    pub(super) fn can_replace(&self, segment: &Segment) -> bool {
        self.can_rewrite(segment) && !self.captures.iter().any(|capture| capture.needs(segment))
    }

    /// Builds the index of the new block from those of `run`. A message that was removed meanwhile gets an empty slot.
    fn index_compacted(&self, compaction: &Compaction, run: Range<usize>) -> Option<Segment> {
        let records = compaction.sources.iter().flat_map(|source| &source.records);
        let (first, end) = (records.clone().next()?.0, records.clone().next_back()?.0 + 1);
        let is_dense =
            end - first <= SLOTS_MAX as u64 && self.options.prefers_dense(records.count() as u64, end - first);
        let mut new = Segment::new(compaction.block, first, compaction.first_time_ns?);
        for source in &compaction.sources {
            let old = self.segments.range(run.clone()).find(|segment| segment.block == source.block);
            let old = old.map(|old| self.try_index(old).map(|index| (old, index))).transpose().ok()?;
            for &(seq, (_, length)) in &source.records {
                let slot = old.as_ref().and_then(|(old, index)| Some((index, old.slot(seq)?)));
                let id = slot.map_or(NONE, |(index, slot)| index.subject(slot));
                if is_dense {
                    new.pad_to(seq);
                    new.push(id, length);
                } else {
                    new.push_sparse(seq, id, new.end, length);
                }
                if let Some(next) = slot.and_then(|(index, slot)| index.next_in_subject(slot)) {
                    new.link(new.slots() - 1, next);
                }
            }
        }
        new.count_totals();
        new.make_dense();
        new.shrink();
        Some(new)
    }

    /// Finds adjacent blocks whose live messages fit in half a block, if merging frees a block or half of the bytes.
    /// A block of a quarter of the full size is not worth rewriting while most of it is live.
    fn find_compaction_range(&self, mut start: usize) -> Option<Range<usize>> {
        let sealed = self.sealed_count();
        while start < sealed {
            let first = self.segments.get(start)?.first_live_seq();
            let (mut end, mut slots, mut live, mut total) = (start, 0, 0, 0);
            for segment in self.segments.range(start..sealed).take(BLOCKS_MAX) {
                let is_settled = segment.live_bytes * 2 > u64::from(segment.end.max(self.options.block_bytes / 2));
                let span = segment.end_seq() - first;
                let outgrows_dense = end > start
                    && span > SLOTS_MAX as u64
                    && self.options.prefers_dense(slots as u64 + u64::from(segment.live), span);
                let fits = !is_settled
                    && !outgrows_dense
                    && live + segment.live_bytes <= u64::from(self.options.block_bytes) / 2
                    && slots + segment.live as usize <= SLOTS_MAX / 2
                    && span < u64::from(u32::MAX)
                    && self.can_compact(segment);
                if !fits {
                    break;
                }
                live += segment.live_bytes;
                total += u64::from(segment.end);
                slots += segment.live as usize;
                end += 1;
            }
            if end - start > 1 || (end > start && live * 2 < total && total > u64::from(self.options.block_bytes) / 8) {
                return Some(start..end);
            }
            start = end.max(start + 1);
        }
        None
    }
}
