//! Predicts the blocks that a stream's new entries will produce, so that their payloads are written once.
//! See `docs/design/storage.md#payload-files`.
//!
//! The prediction is that every published or sourced message is stored unchanged under the next sequence, and every mirrored
//! or restored one under its own. The store verifies it. The blocks are drafted as the entries arrive, while the WAL's
//! previous write is in flight.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Stream;
use crate::api::next_timestamp;
use crate::entry::{self, InboundMessage, InboundMessages, RecordKind};
use crate::formats::Format;
use crate::history::is_bucket;
use crate::raft::{PayloadPlan, UnappliedEntry};
use crate::sourcing::{CopyPlace, SourcedMessage};
use crate::store::{BlockDraft, BlockStorage, Message};
use crate::wal::{ExternalParts, PayloadFile, PayloadRef, EXTERNAL_BYTES_MIN};

/// When new entries are worth payload files, each of which costs a file and an fsync.
#[derive(Debug, Clone, Copy)]
pub struct PlanLimits {
    /// The least size of a file.
    pub file_bytes_min: usize,
    /// The least average size of the messages.
    pub message_bytes_min: usize,
}

/// A message that an entry is expected to store.
enum Expected<'a> {
    /// It gets the next sequence and timestamp.
    Next(InboundMessage<'a>),
    /// It keeps its own.
    Numbered(Message<'a>),
}

impl Expected<'_> {
    fn payload_bytes(&self) -> usize {
        match self {
            Self::Next(message) => message.payload.len(),
            Self::Numbered(message) => message.payload.len(),
        }
    }
}

/// Returns the message of a `Sourced` record.
fn expected_copy(body: &[u8], place: CopyPlace) -> Option<Expected<'_>> {
    let message = SourcedMessage::message_in(body)?;
    let Message { subject, headers, payload, .. } = message;
    match place {
        _ if SourcedMessage::is_restored(body) => Some(Expected::Numbered(message)),
        CopyPlace::AsInOrigin => Some(Expected::Numbered(message)),
        CopyPlace::Next => {
            Some(Expected::Next(InboundMessage { subject, headers, payload, ..InboundMessage::default() }))
        }
        CopyPlace::Unknown => None,
    }
}

fn expected_in(data: &[u8], place: CopyPlace) -> impl Iterator<Item = Expected<'_>> {
    entry::records_of(data).flat_map(move |(kind, body)| {
        let published = if kind == RecordKind::Publishes { body } else { &[] };
        let copied = if kind == RecordKind::Sourced { expected_copy(body, place) } else { None };
        InboundMessages::new(published).map(Expected::Next).chain(copied)
    })
}

fn expected_in_all<'a>(entries: &'a [UnappliedEntry<'a>], place: CopyPlace) -> impl Iterator<Item = Expected<'a>> {
    entries.iter().flat_map(move |entry| expected_in(entry.data, place))
}

fn size_of(entries: &[UnappliedEntry<'_>]) -> usize {
    entries.iter().map(|entry| entry.data.len()).sum()
}

/// The sequence and the timestamp of the last predicted message, and the stream's time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Prediction {
    seq: u64,
    stamp_ns: i64,
    time_ns: i64,
    copy_place: CopyPlace,
}

impl Prediction {
    /// Passes the messages that the next entry is expected to store to `on_message`.
    fn advance<'a>(&mut self, data: &'a [u8], mut on_message: impl FnMut(Message<'a>)) {
        self.time_ns = entry::decode(data).map_or(self.time_ns, |(time_ns, _)| time_ns.max(self.time_ns));
        let format = entry::format_of(data).unwrap_or(Format::V1);
        for expected in expected_in(data, self.copy_place) {
            let message = match expected {
                Expected::Next(InboundMessage { subject, headers, payload, .. }) => {
                    let time_ns = next_timestamp(self.time_ns, self.stamp_ns, format);
                    Message { seq: self.seq + 1, time_ns, subject, headers, payload }
                }
                Expected::Numbered(message) if message.seq > self.seq => message,
                Expected::Numbered(_) => continue,
            };
            self.seq = message.seq;
            self.stamp_ns = message.time_ns;
            on_message(message);
        }
    }
}

/// A block, and where it has the payloads of its entries.
#[derive(Debug)]
struct DraftedBlock {
    draft: BlockDraft,
    parts: BTreeMap<u64, ExternalParts>,
    entry_bytes: usize,
    last_index: u64,
}

/// The blocks for the first entries of the next WAL write.
#[derive(Debug)]
pub(super) struct Drafts {
    first_index: u64,
    /// The predictions before the first entry, and after the last.
    start: Prediction,
    end: Prediction,
    entries: Vec<(u64, Arc<Vec<u8>>)>,
    messages: usize,
    blocks: Vec<DraftedBlock>,
    /// A block could not take a sequence, so this write gets no payload files.
    has_failed: bool,
}

impl Drafts {
    fn new(first_index: u64, start: Prediction) -> Self {
        Self { first_index, start, end: start, entries: Vec::new(), messages: 0, blocks: Vec::new(), has_failed: false }
    }

    /// Returns whether `new` starts with the drafted entries. A new leader may have replaced them.
    fn matches(&self, new: &[UnappliedEntry<'_>]) -> bool {
        let mut pairs = self.entries.iter().zip(new);
        self.entries.len() <= new.len()
            && pairs.all(|((index, data), entry)| *index == entry.index && Arc::ptr_eq(data, entry.data))
    }

    /// Appends the messages of an entry to the last block.
    fn push(&mut self, &UnappliedEntry { index, data, .. }: &UnappliedEntry<'_>) {
        let Some(block) = self.blocks.last_mut() else { return };
        let mut refs = Vec::new();
        block.draft.begin_entry(data);
        self.end.advance(data, |message| {
            self.messages += 1;
            match block.draft.push(message) {
                None => self.has_failed = true,
                Some(file_offset) if message.payload.len() >= EXTERNAL_BYTES_MIN => refs.push(PayloadRef {
                    at: (message.payload.as_ptr().addr() - data.as_ptr().addr()) as u32,
                    file_offset: file_offset as u32,
                    bytes: message.payload.len() as u32,
                }),
                Some(_) => {}
            }
        });
        if !refs.is_empty() {
            block.parts.insert(index, ExternalParts::new(data, refs));
        }
        block.entry_bytes += data.len();
        block.last_index = index;
        self.entries.push((index, Arc::clone(data)));
    }
}

/// Whether further entries can join the write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Write {
    Open,
    Complete,
}

impl<B: BlockStorage> Stream<B> {
    /// Does the work of `plan_blocks` for the entries that have arrived so far. It takes the same arguments.
    pub fn draft_blocks(&mut self, entries: &[UnappliedEntry<'_>], limits: PlanLimits) {
        let Some(newest) = entries.last() else { return };
        // This spares a stream of small messages a look at all of them in each call.
        let mut messages = expected_in(newest.data, self.sourcing.copy_place());
        let is_small = messages.nth(newest.data.len() / limits.message_bytes_min).is_some();
        if !is_small && self.can_predict(limits) {
            let earlier = self.drafts.take();
            self.drafts = self.extend_drafts(earlier, entries, limits, Write::Open);
        }
    }

    /// Returns the payload files for those of `entries` that are new. `entries` must follow the last applied one.
    pub fn plan_blocks(&mut self, entries: &[UnappliedEntry<'_>], limits: PlanLimits) -> Vec<PayloadPlan> {
        let mut plans = Vec::new();
        let earlier = self.drafts.take();
        if !self.can_predict(limits) {
            return plans;
        }
        // The entries that were applied meanwhile may have had another result than was predicted.
        let earlier = earlier.filter(|drafts| drafts.start == self.predict_start(entries));
        let drafts = self.extend_drafts(earlier, entries, limits, Write::Complete);
        let Some(drafts) = drafts.filter(|drafts| !drafts.has_failed) else { return plans };
        let is_read_soon = self.reads_blocks_soon();
        for DraftedBlock { draft, parts, last_index, .. } in drafts.blocks {
            if !parts.is_empty() {
                let content = self.store_mut().plan_block(draft, last_index);
                plans.push(PayloadPlan { content, parts, is_read_soon });
            }
        }
        plans
    }

    /// Records that the WAL has written a planned file. Call before its entries are applied.
    pub fn confirm_block(&mut self, file: PayloadFile) {
        self.store_mut().confirm_block(file.name, &file.content);
    }

    /// Gives up the drafts and plans that the entries up to `index` have not used.
    #[inline]
    pub(super) fn end_plans(&mut self, index: u64) {
        self.drafts.take_if(|drafts| drafts.first_index <= index);
        self.store_mut().end_plans(index);
    }

    fn can_predict(&self, limits: PlanLimits) -> bool {
        self.store().block_bytes() >= limits.file_bytes_min && !self.is_busy() && self.stall().is_none()
    }

    /// Returns whether a new block is likely to be read: by gets, compression, the verification of a restore, consumers or
    /// followers that lag.
    fn reads_blocks_soon(&self) -> bool {
        let config = self.config();
        let serves_others = self.total_consumers() > 0 || config.num_replicas > 1;
        is_bucket(&self.setup().name)
            || config.compression == "s2"
            || config.is_staged()
            || self.env.is_leader() && serves_others
    }

    /// Returns the prediction before the first new entry.
    fn predict_start(&self, entries: &[UnappliedEntry<'_>]) -> Prediction {
        let totals = self.store().totals();
        let mut prediction = Prediction {
            seq: totals.last_seq,
            stamp_ns: totals.last_time_ns,
            time_ns: self.env.time_ns(),
            copy_place: self.sourcing.copy_place(),
        };
        for entry in entries.iter().take_while(|entry| !entry.is_new) {
            prediction.advance(entry.data, |_| {});
        }
        prediction
    }

    /// Drafts the new entries that `earlier` lacks. Returns `None` if they are not worth payload files.
    fn extend_drafts(
        &mut self,
        earlier: Option<Box<Drafts>>,
        entries: &[UnappliedEntry<'_>],
        limits: PlanLimits,
        write: Write,
    ) -> Option<Box<Drafts>> {
        let new = &entries[entries.partition_point(|entry| !entry.is_new)..];
        let earlier = earlier.filter(|drafts| drafts.matches(new));
        let rest = &new[earlier.as_ref().map_or(0, |drafts| drafts.entries.len())..];
        let drafted_messages = earlier.as_ref().map_or(0, |drafts| drafts.messages);
        let count_max = (size_of(new) / limits.message_bytes_min).checked_sub(drafted_messages)?;
        let place = self.sourcing.copy_place();
        if expected_in_all(rest, place).nth(count_max).is_some() {
            return None;
        }
        let mut drafts = match earlier {
            Some(drafts) => drafts,
            None => {
                let payload_bytes: usize = expected_in_all(new, place).map(|message| message.payload_bytes()).sum();
                let first = new.first().filter(|_| payload_bytes >= limits.file_bytes_min)?;
                Box::new(Drafts::new(first.index, self.predict_start(entries)))
            }
        };
        self.draft_entries(&mut drafts, rest, limits, write);
        Some(drafts)
    }

    /// Distributes entries over blocks. An entry is never split, and a small remainder joins the block before it.
    fn draft_entries(&mut self, drafts: &mut Drafts, entries: &[UnappliedEntry<'_>], limits: PlanLimits, write: Write) {
        let block_bytes = self.store().block_bytes();
        let bytes_max = block_bytes + limits.file_bytes_min;
        let mut remaining_bytes = size_of(entries);
        for entry in entries {
            let is_full = drafts.blocks.last().is_some_and(|block| block.entry_bytes >= block_bytes);
            let is_remainder = remaining_bytes < limits.file_bytes_min;
            if drafts.has_failed || is_full && is_remainder && write == Write::Open {
                return;
            }
            if drafts.blocks.is_empty() || is_full && !is_remainder {
                let bytes = if write == Write::Open { bytes_max } else { remaining_bytes.min(bytes_max) };
                // A record can be a little larger than the message is in its entry.
                let draft = self.store_mut().begin_draft(bytes + bytes / 64);
                drafts.blocks.push(DraftedBlock { draft, parts: BTreeMap::new(), entry_bytes: 0, last_index: 0 });
            }
            drafts.push(entry);
            remaining_bytes -= entry.data.len();
        }
    }
}
