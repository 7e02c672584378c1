//! Blocks that are encoded before their entries are applied, and that the WAL writes as payload files.
//! See `docs/design/storage.md#payload-files`.
//!
//! A planned block is a prediction. The store compares each appended message with the next planned record. If all agree,
//! it takes the WAL's file as the block, and otherwise it writes the block as usual.

use std::sync::Arc;

use super::files::BlockStorage;
use super::record::{self, Message, BLOCK_HEADER_BYTES};
use super::segment::{Segment, SLOTS_MAX};
use super::tail::Tail;
use super::Store;
use crate::formats::PayloadFileName;

/// A block that is being encoded.
#[derive(Debug)]
pub(crate) struct BlockDraft {
    block: u64,
    chain: u32,
    bytes: Vec<u8>,
}

impl BlockDraft {
    /// The most messages that a block may have.
    pub(crate) const MESSAGES_MAX: usize = SLOTS_MAX;

    /// Appends a message, whose sequence must follow that of the previous one. Returns the offset of its payload.
    pub(crate) fn push(&mut self, message: Message<'_>) -> usize {
        record::push(&mut self.bytes, self.block, &mut self.chain, message);
        self.bytes.len() - record::TRAILER_BYTES - message.payload.len()
    }
}

/// A block whose messages have not been appended yet.
#[derive(Debug)]
pub(super) struct PlannedBlock {
    block: u64,
    /// The entry that holds its last message.
    last_index: u64,
    content: Arc<Vec<u8>>,
    /// Set once the WAL has written it.
    file: Option<PayloadFileName>,
}

impl<B: BlockStorage> Store<B> {
    /// Returns the size at which blocks are closed.
    pub(crate) fn block_bytes(&self) -> usize {
        self.options.block_bytes as usize
    }

    /// Starts encoding a block of about `bytes`.
    pub(crate) fn begin_draft(&mut self, bytes: usize) -> BlockDraft {
        let (block, mut bytes) = (self.next_block, Vec::with_capacity(bytes));
        self.next_block += 1;
        let (header, chain) = record::block_header(block);
        bytes.extend_from_slice(&header);
        BlockDraft { block, chain, bytes }
    }

    /// Expects the messages of `draft` from the entries up to `last_index`, and returns the bytes for the WAL to write.
    pub(crate) fn plan_block(&mut self, draft: BlockDraft, last_index: u64) -> Arc<Vec<u8>> {
        let content = Arc::new(draft.bytes);
        // The write of an earlier plan has failed, or a new leader has replaced its entries.
        self.planned.retain(|plan| plan.last_index < last_index);
        self.planned.push_back(PlannedBlock {
            block: draft.block,
            last_index,
            content: Arc::clone(&content),
            file: None,
        });
        content
    }

    /// Records that the WAL has made the result of `plan_block` durable. It may come from a store that this one replaced.
    pub(crate) fn confirm_block(&mut self, name: PayloadFileName, content: &Arc<Vec<u8>>) {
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
    pub(super) fn follows_plan(&mut self, message: Message<'_>) -> bool {
        self.tail.expects(message) || !self.planned.is_empty() && self.enter_plan(message)
    }

    #[cold]
    fn enter_plan(&mut self, message: Message<'_>) -> bool {
        let starts =
            |plan: &PlannedBlock| plan.file.is_some() && record::is_at(&plan.content, BLOCK_HEADER_BYTES, message);
        let plan = self.planned.iter().position(starts).and_then(|at| self.planned.remove(at));
        let Some(PlannedBlock { block, last_index, content, file: Some(file) }) = plan else { return false };
        self.seal();
        self.push_segment(Segment::new(block, message.seq, message.time_ns));
        self.tail = Tail::planned(block, Arc::unwrap_or_clone(content), file, last_index);
        self.has_active_block = true;
        true
    }
}
