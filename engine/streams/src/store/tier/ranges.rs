//! Measures ranges of sequences without loading an index. The messages of one block count as equally large.

use std::ops::{Range, RangeInclusive};

use crate::store::files::BlockStorage;
use crate::store::segment::Segment;
use crate::store::work::SLOTS_PER_UNIT;
use crate::store::Store;

/// The slots of a block that belong to a range.
struct Portion<'a> {
    segment: &'a Segment,
    slots: Range<usize>,
}

impl Portion<'_> {
    /// The slots from the block's first message on.
    fn used_slots(&self) -> u64 {
        (self.segment.slots().saturating_sub(self.segment.head as usize)).max(1) as u64
    }

    fn bytes(&self) -> u64 {
        self.segment.live_bytes * self.slots.len() as u64 / self.used_slots()
    }

    /// Returns how many of the slots have `bytes`.
    fn slots_for(&self, bytes: u64) -> usize {
        let slots = bytes.saturating_mul(self.used_slots()) / self.segment.live_bytes.max(1);
        self.slots.len().min(slots as usize)
    }
}

/// The messages for one object.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cut {
    pub(crate) last_seq: u64,
    /// Further messages would not fit.
    pub(crate) is_full: bool,
}

impl<B: BlockStorage> Store<B> {
    fn portions(&self, seqs: RangeInclusive<u64>) -> impl DoubleEndedIterator<Item = Portion<'_>> {
        let (first, end) = (*seqs.start(), seqs.end().saturating_add(1));
        let from = self.segments.partition_point(|segment| segment.end_seq() <= first);
        let to = self.segments.partition_point(|segment| segment.first < end).max(from);
        let portions = self.segments.range(from..to).map(move |segment| {
            self.add_work(1);
            Portion { segment, slots: segment.slot_from(first).max(segment.head as usize)..segment.slot_from(end) }
        });
        portions.filter(|portion| !portion.slots.is_empty())
    }

    pub(crate) fn estimate_bytes(&self, seqs: RangeInclusive<u64>) -> u64 {
        self.portions(seqs).map(|portion| portion.bytes()).sum()
    }

    /// Counts the messages of a range exactly.
    pub(crate) fn count_messages(&self, seqs: RangeInclusive<u64>) -> u64 {
        let mut count = 0;
        for Portion { segment, slots } in self.portions(seqs) {
            if segment.live as usize == segment.slots() {
                count += slots.len();
            } else {
                self.add_work((segment.slots() / SLOTS_PER_UNIT / 4) as u64);
                count += segment.count_live(slots.start) - segment.count_live(slots.end);
            }
        }
        count as u64
    }

    /// Returns the sequence after which the messages have about `bytes`. It is not below the uploaded ones.
    pub(crate) fn seq_before_newest(&self, mut bytes: u64) -> u64 {
        for portion in self.portions(self.uploaded_seq() + 1..=u64::MAX).rev() {
            let kept = portion.slots_for(bytes);
            if kept < portion.slots.len() {
                return portion.segment.seq(portion.slots.end - kept - 1);
            }
            bytes = bytes.saturating_sub(portion.bytes());
        }
        self.uploaded_seq()
    }

    /// Returns the first sequence and the time of the first block after the message `seq` that was begun by `time_ns`.
    pub(crate) fn find_block_begun_by(&self, seq: u64, time_ns: i64) -> Option<(u64, i64)> {
        let from = self.segments.partition_point(|segment| segment.first <= seq);
        for segment in self.segments.range(from..) {
            self.add_work(1);
            if segment.first_time_ns <= time_ns {
                return Some((segment.first, segment.first_time_ns));
            }
        }
        None
    }

    /// Selects the first messages of a range for an object of up to about `bytes_max`. It ends with a block if it can, so
    /// that this can be freed.
    pub(crate) fn cut_object(&self, seqs: RangeInclusive<u64>, bytes_max: u64) -> Cut {
        let mut bytes = 0;
        let mut last_seq = *seqs.start();
        for portion in self.portions(seqs.clone()) {
            if bytes + portion.bytes() > bytes_max {
                if bytes < bytes_max / 2 {
                    let taken = portion.slots_for(bytes_max - bytes).max(1);
                    last_seq = portion.segment.seq(portion.slots.start + taken - 1);
                }
                return Cut { last_seq, is_full: true };
            }
            bytes += portion.bytes();
            last_seq = portion.segment.seq(portion.slots.end - 1);
        }
        Cut { last_seq: *seqs.end(), is_full: false }
    }
}
