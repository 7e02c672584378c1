//! Blocks that are mostly empty, or small, become one.

use super::files::{Blocks, Name};
use super::record::Message;
use super::segment::{Segment, SLOTS_MAX};
use super::tail::Tail;
use super::Store;

/// New blocks written per checkpoint.
pub(super) const RUNS_MAX: usize = 4;
/// Blocks that become one, at most.
const BLOCKS_MAX: usize = 64;

impl<B: Blocks> Store<B> {
    /// Writes the messages of some blocks into a new one; false when nothing is worth it.
    pub(super) fn compact_some(&mut self) -> bool {
        let Some(run) = self.worth_compacting() else { return false };
        let block = self.next_block;
        let Some(first) = self.segments.get(run.start).map(|segment| (segment.first, segment.first_time_ns)) else {
            return false;
        };
        let mut new = Segment::new(block, first.0, first.1);
        let mut tail = Tail::open(block);
        let (mut subject, mut headers, mut payload) = (Vec::new(), Vec::new(), Vec::new());
        for at in run.clone() {
            let slots = self.segments.get(at).map_or(0, Segment::slots);
            for slot in 0..slots {
                let Some(segment) = self.segments.get(at) else { return false };
                let (seq, id, length) = (segment.seq(slot), segment.subject(slot), segment.place(slot).1);
                let link = segment.linked(slot);
                if self.subject_of(seq).is_none() {
                    continue;
                }
                let Some(message) = self.message(seq) else {
                    return false; // a damaged message stays where it is, and so do its neighbours
                };
                for (copy, part) in
                    [(&mut subject, message.subject), (&mut headers, message.headers), (&mut payload, message.payload)]
                {
                    copy.clear();
                    copy.extend_from_slice(part);
                }
                let time_ns = message.time_ns;
                tail.push(Message { seq, time_ns, subject: &subject, headers: &headers, payload: &payload });
                new.push_apart(seq, id, new.end, length);
                if let Some(next) = link {
                    new.link(new.slots() - 1, next);
                }
            }
        }
        if tail.write(&mut self.blocks).is_err() {
            // The checkpoint goes on without compaction: on a full disk it is what makes room.
            let _removed = self.blocks.remove(Name::Block(block));
            self.next_block += 1;
            return false;
        }
        self.next_block += 1;
        self.dirty.push(block);
        new.close_up();
        new.shrink();
        let old: Vec<Segment> = self.segments.drain(run.clone()).collect();
        old.iter().for_each(|segment| self.depart(segment));
        self.segments.insert(run.start, new);
        true
    }

    /// Neighbouring blocks whose messages fit into half a block, if that gives back a block or half of the bytes.
    fn worth_compacting(&self) -> Option<std::ops::Range<usize>> {
        let sealed = self.segments.len() - usize::from(self.writes && !self.segments.is_empty());
        let mut start = 0;
        while start < sealed {
            let first = self.segments.get(start)?.first;
            let (mut end, mut slots, mut live, mut all) = (start, 0, 0, 0);
            for segment in self.segments.range(start..sealed).take(BLOCKS_MAX) {
                let fits = live + segment.live_bytes <= u64::from(self.layout.block_bytes) / 2
                    && slots + segment.live as usize <= SLOTS_MAX / 2
                    && segment.after() - first < u64::from(u32::MAX);
                if !fits {
                    break;
                }
                live += segment.live_bytes;
                all += u64::from(segment.end);
                slots += segment.live as usize;
                end += 1;
            }
            if end - start > 1 || (end > start && live * 2 < all && all > u64::from(self.layout.block_bytes) / 8) {
                return Some(start..end);
            }
            start = end.max(start + 1);
        }
        None
    }
}
