//! Brings the messages of freed blocks back after tiering was turned off.
//!
//! Each replica does that on its own, one block after the other. The records form a new block, which takes the place of the
//! freed one as the result of a [compaction](crate::store::compact) does.

use crate::store::compact::Compaction;
use crate::store::files::BlockStorage;
use crate::store::lookup::first_live;
use crate::store::record::{self, Message};
use crate::store::rewrite::{Source, Task};
use crate::store::work::Step;
use crate::store::Store;

/// Encoding so many bytes is one unit of work.
const BYTES_PER_UNIT: u64 = 64;

/// The new block, as far as its records have been fetched.
#[derive(Debug)]
pub(super) struct Recall {
    block: u64,
    content: Vec<u8>,
    chain: u32,
    first_time_ns: Option<i64>,
    source: Source,
    next_seq: u64,
    is_complete: bool,
}

impl Recall {
    fn new(block: u64, source_block: u64) -> Self {
        let (header, chain) = record::block_header(block);
        let source = Source { block: source_block, is_compressed: false, end: 0, records: Vec::new() };
        Self { block, content: header.to_vec(), chain, first_time_ns: None, source, next_seq: 0, is_complete: false }
    }

    pub(super) fn source_block(&self) -> u64 {
        self.source.block
    }

    /// Returns whether the content may have a message.
    pub(super) fn has_passed(&self, seq: u64) -> bool {
        self.source.records.first().is_some_and(|&(first, _)| (first..self.next_seq).contains(&seq))
    }

    /// Returns the length of the record.
    fn push(&mut self, message: Message<'_>) -> u64 {
        let offset = self.content.len();
        record::push(&mut self.content, self.block, &mut self.chain, message);
        let length = self.content.len() - offset;
        self.source.records.push((message.seq, (offset as u32, length as u32)));
        self.first_time_ns.get_or_insert(message.time_ns);
        self.next_seq = message.seq + 1;
        length as u64
    }
}

/// What a recall needs next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecallNeed {
    Nothing,
    Step,
    /// It waits for a fetch, for the end of a capture or for a rewrite in progress.
    Time,
    Rewrite,
    Checkpoints,
}

impl<B: BlockStorage> Store<B> {
    /// Does one step towards having all messages locally, if tiering is off.
    pub(crate) fn continue_recall(&mut self, step: Step) -> RecallNeed {
        let Some(tier) = self.tier.as_deref_mut().filter(|tier| !tier.is_enabled) else { return RecallNeed::Nothing };
        if tier.freed_blocks == 0 {
            return if self.recall_awaits_checkpoints() { RecallNeed::Checkpoints } else { RecallNeed::Nothing };
        }
        let Some(mut recall) = tier.recall.take().or_else(|| self.begin_recall()) else { return RecallNeed::Time };
        let need = self.read_in_bulk(|store| store.fill_recall(&mut recall, step));
        if let Some(tier) = &mut self.tier {
            tier.recall = Some(recall);
        }
        need
    }

    /// The newest block goes first, because limits may yet remove the oldest.
    fn begin_recall(&mut self) -> Option<Recall> {
        let mut freed = self.segments.iter().rev().filter(|segment| segment.is_freed());
        let source_block = freed.find(|segment| !self.rewrites.reads(segment.block))?.block;
        // An earlier result was of no use, and an idle stream writes no checkpoint after which it would be tried again.
        self.rewrites.skipped.remove(&source_block);
        self.next_block += 1;
        Some(Recall::new(self.next_block - 1, source_block))
    }

    fn fill_recall(&mut self, recall: &mut Recall, step: Step) -> RecallNeed {
        let Some(at) = self.position_of(recall.source.block) else { return RecallNeed::Time };
        while let Some(seq) = first_live(&self.segments[at], recall.next_seq) {
            if self.has_done(step) {
                return RecallNeed::Step;
            }
            let Ok(message) = self.tiered_message(seq) else { return RecallNeed::Time };
            let length = recall.push(message);
            self.add_work(2 + length / BYTES_PER_UNIT);
        }
        recall.is_complete = true;
        RecallNeed::Rewrite
    }

    pub(in crate::store) fn plan_recall(&mut self) -> Option<Task> {
        let recall = self.tier()?.recall.as_ref().filter(|recall| recall.is_complete)?;
        self.position_of(recall.source.block).filter(|&at| self.can_replace(&self.segments[at]))?;
        let tier = self.tier.as_deref_mut()?;
        let Recall { block, content, first_time_ns, source, .. } = tier.recall.take()?;
        tier.has_news = true;
        Some(Task::Compact(Compaction { block, sources: vec![source], first_time_ns, recalled: Some(content) }))
    }

    /// A replay from an earlier checkpoint would need the objects, or would free blocks again.
    pub(in crate::store) fn recall_awaits_checkpoints(&self) -> bool {
        let Some(tier) = self.tier().filter(|tier| !tier.is_enabled && tier.freed_blocks == 0) else { return false };
        let durable = self.checkpoints - u64::from(self.is_checkpointing);
        !tier.catalog.added().is_empty() && durable < tier.settled_since + 2
    }

    /// Returns how often tiering has been turned off, if it is off and this replica will never need an object again.
    pub(crate) fn completed_recalls(&self) -> Option<u64> {
        let tier = self.tier().filter(|tier| !tier.is_enabled && tier.freed_blocks == 0)?;
        let is_needed = self.recall_awaits_checkpoints() || self.captures_need_objects(0..=u64::MAX);
        (!is_needed).then(|| tier.catalog.recalls())
    }
}
