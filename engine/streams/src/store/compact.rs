//! Compaction: merges small or mostly empty blocks.

use super::files::{BlockStorage, FileName};
use super::record::Message;
use super::segment::{Segment, SLOTS_MAX};
use super::tail::Tail;
use super::Store;

/// Maximum compactions per checkpoint.
pub(super) const RUNS_MAX: usize = 4;
/// Maximum blocks merged into one.
const BLOCKS_MAX: usize = 64;

impl<B: BlockStorage> Store<B> {
    /// Rewrites the live messages of adjacent blocks into a new one. Returns false if nothing was compacted.
    pub(super) fn compact_once(&mut self) -> bool {
        let Some(run) = self.find_compaction_range() else { return false };
        let block = self.next_block;
        let (oldest, end) = (&self.segments[run.start], self.segments[run.end - 1].end_seq());
        let (first, begun_ns) = (oldest.first_live_seq(), oldest.first_time_ns);
        let Ok(time_ns) = self.time_of(first) else { return false };
        let live = self.segments.range(run.clone()).map(|segment| u64::from(segment.live)).sum();
        let is_dense = end - first <= SLOTS_MAX as u64 && self.options.prefers_dense(live, end - first);
        let mut new = Segment::new(block, first, time_ns.unwrap_or(begun_ns));
        let mut tail = Tail::open(block);
        let (mut subject, mut headers, mut payload) = (Vec::new(), Vec::new(), Vec::new());
        for at in run.clone() {
            let slots = self.segments.get(at).map_or(0, Segment::slots);
            for slot in 0..slots {
                let Some(segment) = self.segments.get(at).filter(|segment| segment.is_live(slot)) else { continue };
                let Ok(index) = self.try_index(segment) else { return false };
                let (seq, id, length) = (segment.seq(slot), index.subject(slot), index.extent(slot).1);
                let link = index.next_in_subject(slot);
                drop(index);
                let Ok(Some(message)) = self.message(seq) else {
                    return false; // the blocks stay until the message is repaired or declared lost
                };
                for (copy, part) in
                    [(&mut subject, message.subject), (&mut headers, message.headers), (&mut payload, message.payload)]
                {
                    copy.clear();
                    copy.extend_from_slice(part);
                }
                let time_ns = message.time_ns;
                tail.push(Message { seq, time_ns, subject: &subject, headers: &headers, payload: &payload });
                if is_dense {
                    new.pad_to(seq);
                    new.push(id, length);
                } else {
                    new.push_sparse(seq, id, new.end, length);
                }
                if let Some(next) = link {
                    new.link(new.slots() - 1, next);
                }
            }
        }
        if tail.write(&mut self.blocks).is_err() {
            // Checkpoint without compacting: on a full disk, the checkpoint is what frees space.
            if self.blocks.remove(FileName::Block(block)).is_err() {
                self.obsolete.push((FileName::Block(block), self.checkpoints));
            }
            self.next_block += 1;
            return false;
        }
        self.next_block += 1;
        self.dirty.push(block);
        new.make_dense();
        new.shrink();
        let old: Vec<Segment> = self.segments.drain(run.clone()).collect();
        old.iter().for_each(|segment| self.retire_segment(segment));
        self.segments.insert(run.start, new);
        true
    }

    /// Finds adjacent blocks whose live messages fit in half a block, if merging frees a block or half of the bytes.
    /// A block of a quarter of the full size is not worth rewriting while most of it is live.
    fn find_compaction_range(&self) -> Option<std::ops::Range<usize>> {
        let sealed = self.segments.len() - usize::from(self.has_active_block && !self.segments.is_empty());
        let mut start = 0;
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
                    && span < u64::from(u32::MAX);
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
