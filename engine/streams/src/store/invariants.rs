//! The rules that a store keeps between any two calls. Tests, simulators and fuzzers check them.

use std::collections::{BTreeMap, BTreeSet};

use natsfleet_core::invariants::{require, Checked};

use super::files::{BlockStorage, FileName};
use super::record::BLOCK_HEADER_BYTES;
use super::segment::{Segment, SLOTS_MAX};
use super::subject_names::SubjectId;
use super::Store;

fn check_segment(segment: &Segment) -> Checked {
    let Some(index) = segment.index() else {
        require(segment.has_file() && segment.summary.is_some(), "an evicted index has a file and a summary")?;
        let live = (0..segment.slots()).filter(|&slot| segment.is_live(slot)).count();
        return require(live == segment.live as usize, "an evicted index keeps its live slots");
    };
    let is_described = segment.summary.as_ref().is_none_or(|summary| summary.describes(index.subjects()));
    require(is_described, "a summary counts the messages of its block")?;
    let slots = segment.slots();
    let sparse = segment.sparse.iter().flat_map(|sparse| [&sparse.seq_deltas, &sparse.lengths]);
    let mut columns = [&index.columns.subjects, &index.columns.offsets, &index.columns.links].into_iter().chain(sparse);
    require(slots <= SLOTS_MAX && columns.all(|column| column.len() == slots), "an index has one value per slot")?;
    require((1..slots).all(|slot| segment.seq(slot - 1) < segment.seq(slot)), "the sequences of a block ascend")?;
    require(!segment.has_file() || segment.sparse.is_none(), "only a dense index has a file")?;
    let (mut count, mut bytes, mut end) = (0, 0, BLOCK_HEADER_BYTES as u32);
    for slot in index.live_slots() {
        let (offset, length) = index.extent(slot);
        require(slot >= segment.head as usize, "no live slot precedes the head")?;
        require(length == 0 || offset >= end, "records do not overlap")?;
        (count, bytes, end) = (count + 1, bytes + u64::from(length), end.max(offset + length));
    }
    require(end <= segment.end, "records lie inside their block")?;
    require((count, bytes) == (segment.live, segment.live_bytes), "a block's totals are those of its live slots")
}

impl<B: BlockStorage> Store<B> {
    /// Returns the first broken rule, if any. It reads no file, and takes time proportional to the number of messages.
    pub fn check_invariants(&self) -> Checked {
        self.segments.iter().try_for_each(check_segment)?;
        self.check_totals()?;
        self.check_subjects()?;
        self.check_blocks()?;
        self.check_damage()
    }

    fn check_totals(&self) -> Checked {
        let (totals, segments) = (self.totals, &self.segments);
        let mut pairs = segments.iter().zip(segments.iter().skip(1));
        require(pairs.all(|(one, next)| one.end_seq() <= next.first), "blocks are in sequence order")?;
        require(segments.back().is_none_or(|last| last.end_seq() <= totals.last_seq + 1), "no slot follows last_seq")?;
        let messages: u64 = segments.iter().map(|segment| u64::from(segment.live)).sum();
        require(messages == totals.messages, "the message count is that of the live slots")?;
        let bytes: u64 = segments.iter().map(|segment| segment.live_bytes).sum();
        require(self.options.in_memory || bytes == totals.bytes, "the byte count is that of the live records")?;
        let first_seq = self.next_from(0).unwrap_or(totals.last_seq + 1);
        require(totals.first_seq == first_seq, "first_seq is the first message, or follows last_seq")
    }

    /// Needs all indexes, so it checks nothing while one is evicted.
    fn check_subjects(&self) -> Checked {
        if self.segments.iter().any(Segment::is_evicted) || self.loading.miscounted.is_some() {
            return Ok(());
        }
        let mut found: BTreeMap<SubjectId, [u64; 3]> = BTreeMap::new();
        for segment in &self.segments {
            let Some(index) = segment.index() else { return Ok(()) };
            for slot in index.live_slots() {
                let (id, seq) = (index.subject(slot), segment.seq(slot));
                let [_, last, count] = found.entry(id).or_insert([seq, seq, 0]);
                require(*count == 0 || self.follow_links(id, *last) == Some(seq), "links skip no message")?;
                (*last, *count) = (seq, *count + 1);
            }
        }
        let listed = || (0..).zip(self.subjects.entries()).filter(|(_, entry)| entry.count > 0);
        let totals = listed().map(|(id, entry)| {
            let from = entry.first.get();
            let first = if entry.count == 1 || self.contains(from) { Some(from) } else { self.follow_links(id, from) };
            (id, [first.unwrap_or(0), entry.last, entry.count])
        });
        require(totals.eq(found.iter().map(|(id, values)| (*id, *values))), "a subject's totals match its slots")?;
        let name = |id| self.subjects.get(id).map(|subject| subject.name());
        let is_ordered = self.subjects.in_order().is_sorted_by(|&one, &other| name(one) < name(other));
        require(is_ordered && self.subjects.in_order().count() == self.subjects.len(), "all subjects are in order")?;
        let is_interned = listed().all(|(id, _)| name(id).and_then(|name| self.subjects.find(name)) == Some(id));
        require(is_interned && self.subjects.len() == found.len(), "exactly the subjects with messages are interned")
    }

    fn check_blocks(&self) -> Checked {
        let blocks: BTreeSet<u64> = self.segments.iter().map(|segment| segment.block).collect();
        require(blocks.len() == self.segments.len(), "each block has one index")?;
        require(blocks.last().is_none_or(|&last| last < self.next_block), "block numbers are not reused")?;
        let freed = self.segments.iter().filter(|segment| segment.is_freed());
        let freed_bytes: u64 = freed.clone().map(|segment| segment.live_bytes).sum();
        require(freed_bytes == self.tiered_bytes(), "the tiered bytes are those of the freed blocks")?;
        let freed: BTreeSet<u64> = freed.map(|segment| segment.block).collect();
        let is_needed = |name: FileName| match name {
            FileName::Block(block) | FileName::Compressed(block) => {
                blocks.contains(&block) && !freed.contains(&block) && name == self.file_of(block)
            }
            FileName::Outline(block) => freed.contains(&block),
            FileName::Index(block) => self.segments.iter().any(|segment| segment.block == block && segment.has_file()),
            FileName::State(_) | FileName::Pages { .. } => true,
        };
        require(!self.obsolete.iter().any(|&(name, _)| is_needed(name)), "no file in use awaits deletion")?;
        let is_last = self.segments.back().is_some_and(|last| last.block == self.tail.block && !last.has_file());
        require(!self.has_active_block || is_last, "the write buffer belongs to the last block")
    }

    fn check_damage(&self) -> Checked {
        let (unreadable, exists) = (self.unreadable(), |seq: u64| self.contains(seq));
        require(unreadable.iter().all(exists), "an unreadable message stays in the index")?;
        require(self.damage.corrupt.intersection(&self.damage.faulted).is_empty(), "a read error is not damage")?;
        let is_replacement = |&seq: &u64| exists(seq) && !unreadable.contains(seq);
        require(self.copies.keys().all(is_replacement), "a copy makes an existing message readable")?;
        let mut lost = self.lost.seqs.ranges();
        let is_removed = lost.all(|range| self.next_from(*range.start()).is_none_or(|seq| seq > *range.end()));
        require(is_removed, "a lost message is not in the index")
    }
}
