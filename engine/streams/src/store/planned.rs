//! Blocks that are encoded before their entries are applied, and that the WAL writes as payload files.
//! See `docs/design/storage.md#payload-files`.
//!
//! A planned block is a prediction. The store compares each appended message with the next planned record. If all agree,
//! it takes the WAL's file as the block, and otherwise it writes the block as usual.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::files::BlockStorage;
use super::record::{self, Message, BLOCK_HEADER_BYTES};
use super::segment::{Segment, SLOTS_MAX};
use super::tail::Tail;
use super::{Store, GAP_MAX};
use crate::formats::PayloadFileName;
use crate::wal::AlignedBytes;

/// Where the payloads of a block's remaining records were copied from. A payload that is appended from the same place needs
/// no comparison.
#[derive(Debug, Default)]
pub(super) struct PayloadSources {
    /// These keep the bytes at the addresses unchanged.
    entries: Vec<Arc<Vec<u8>>>,
    addresses: VecDeque<usize>,
}

impl PayloadSources {
    /// Returns whether the first remaining record, which is at `offset` of `bytes`, holds `message`.
    pub(super) fn is_next(&self, bytes: &[u8], offset: usize, message: Message<'_>) -> bool {
        let Some(planned) = record::read_at(bytes, offset) else { return false };
        let is_source = self.addresses.front() == Some(&message.payload.as_ptr().addr())
            && planned.payload.len() == message.payload.len();
        Message { payload: &[], ..planned } == Message { payload: &[], ..message }
            && (is_source || planned.payload == message.payload)
    }

    pub(super) fn on_appended(&mut self) {
        self.addresses.pop_front();
    }
}

/// A block that is being encoded.
#[derive(Debug)]
pub(crate) struct BlockDraft {
    block: u64,
    chain: u32,
    bytes: AlignedBytes,
    sources: PayloadSources,
    /// `None` until it has a message.
    seqs: Option<Range<u64>>,
}

impl BlockDraft {
    /// Names the entry that has the payloads of the next messages.
    pub(crate) fn begin_entry(&mut self, entry: &Arc<Vec<u8>>) {
        self.sources.entries.push(Arc::clone(entry));
    }

    /// Appends a message of that entry, whose sequence must be above that of the previous one. Returns the offset of its
    /// payload, or `None` if the sequence needs another block.
    pub(crate) fn push(&mut self, message: Message<'_>) -> Option<usize> {
        let Message { seq, subject, headers, payload, .. } = message;
        let seqs = self.seqs.get_or_insert(seq..seq);
        if seq - seqs.end > GAP_MAX || seq - seqs.start >= SLOTS_MAX as u64 {
            return None;
        }
        seqs.end = seq + 1;
        let length = record::encoded_length(subject.len(), headers.len(), payload.len());
        self.bytes.push_with(length, |bytes| record::push(bytes, self.block, &mut self.chain, message));
        self.sources.addresses.push_back(payload.as_ptr().addr());
        Some(self.bytes.len() - record::TRAILER_BYTES - payload.len())
    }
}

/// A block whose messages have not been appended yet.
#[derive(Debug)]
pub(super) struct PlannedBlock {
    block: u64,
    /// The entry that holds its last message.
    last_index: u64,
    content: Arc<AlignedBytes>,
    sources: PayloadSources,
    /// Set once the WAL has written it.
    file: Option<PayloadFileName>,
}

impl<B: BlockStorage> Store<B> {
    /// Returns the size at which blocks are closed.
    pub(crate) fn block_bytes(&self) -> usize {
        self.options.block_bytes as usize
    }

    /// Starts encoding a block of about `capacity` bytes.
    pub(crate) fn begin_draft(&mut self, capacity: usize) -> BlockDraft {
        let block = self.next_block;
        self.next_block += 1;
        let (header, chain) = record::block_header(block);
        let mut bytes = AlignedBytes::with_capacity(capacity);
        bytes.push_with(header.len(), |bytes| bytes.extend_from_slice(&header));
        BlockDraft { block, chain, bytes, sources: PayloadSources::default(), seqs: None }
    }

    /// Expects the messages of `draft` from the entries up to `last_index`, and returns the bytes for the WAL to write.
    pub(crate) fn plan_block(&mut self, draft: BlockDraft, last_index: u64) -> Arc<AlignedBytes> {
        let content = Arc::new(draft.bytes);
        // The write of an earlier plan has failed, or a new leader has replaced its entries.
        self.planned.retain(|plan| plan.last_index < last_index);
        self.planned.push_back(PlannedBlock {
            block: draft.block,
            last_index,
            content: Arc::clone(&content),
            sources: draft.sources,
            file: None,
        });
        content
    }

    /// Records that the WAL has made the result of `plan_block` durable. It may come from a store that this one replaced.
    pub(crate) fn confirm_block(&mut self, name: PayloadFileName, content: &Arc<AlignedBytes>) {
        if let Some(plan) = self.planned.iter_mut().find(|plan| Arc::ptr_eq(&plan.content, content)) {
            plan.file = Some(name);
        }
    }

    /// Gives up the plans that the entries up to `index` have not fulfilled.
    #[inline]
    pub(crate) fn end_plans(&mut self, index: u64) {
        while self.planned.front().is_some_and(|plan| plan.last_index <= index) {
            self.planned.pop_front();
        }
        if self.tail.planned_until().is_some_and(|last_index| last_index <= index) {
            self.tail.abandon_plan();
        }
    }

    /// Returns true if `message` is the next record of a planned block, which is then the active one.
    #[inline]
    pub(super) fn follows_plan(&mut self, message: &Message<'_>) -> bool {
        self.tail.expects(message) || !self.planned.is_empty() && self.enter_plan(*message)
    }

    #[cold]
    fn enter_plan(&mut self, message: Message<'_>) -> bool {
        let starts = |plan: &PlannedBlock| {
            plan.file.is_some() && plan.sources.is_next(&plan.content, BLOCK_HEADER_BYTES, message)
        };
        let plan = self.planned.iter().position(starts).and_then(|at| self.planned.remove(at));
        let Some(PlannedBlock { block, last_index, content, sources, file: Some(file) }) = plan else { return false };
        self.seal();
        self.push_segment(Segment::new(block, message.seq, message.time_ns));
        self.tail = Tail::planned(block, content, sources, file, last_index);
        self.has_active_block = true;
        true
    }
}
