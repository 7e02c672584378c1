//! Predicts the blocks that a stream's new entries will produce, so that their payloads are written once.
//! See `docs/design/storage.md#payload-files`.
//!
//! The prediction is that every publish is stored unchanged under the next sequence. The store verifies it.

use std::collections::BTreeMap;

use super::Stream;
use crate::api::next_timestamp;
use crate::entry::{self, InboundMessage, InboundMessages, RecordKind};
use crate::formats::Format;
use crate::raft::{PayloadPlan, UnappliedEntry};
use crate::store::{BlockDraft, BlockStorage, Message};
use crate::wal::{PayloadFile, PayloadRef, EXTERNAL_BYTES_MIN};

/// When new entries are worth payload files, each of which costs a file and an fsync.
#[derive(Debug, Clone, Copy)]
pub struct PlanLimits {
    /// The least size of a file.
    pub file_bytes_min: usize,
    /// The least average size of the messages.
    pub message_bytes_min: usize,
}

fn publishes(data: &[u8]) -> impl Iterator<Item = InboundMessage<'_>> {
    entry::records_of(data)
        .filter(|(kind, _)| *kind == RecordKind::Publishes)
        .flat_map(|(_, body)| InboundMessages::new(body))
}

/// The sequence and the timestamp of the last predicted message, and the stream's time.
struct Prediction {
    seq: u64,
    stamp_ns: i64,
    time_ns: i64,
}

impl Prediction {
    /// Returns the messages that the next entry is expected to store.
    fn advance<'a>(&'a mut self, data: &'a [u8]) -> impl Iterator<Item = Message<'a>> {
        self.time_ns = entry::decode(data).map_or(self.time_ns, |(time_ns, _)| time_ns.max(self.time_ns));
        let format = entry::format_of(data).unwrap_or(Format::V1);
        publishes(data).map(move |InboundMessage { subject, headers, payload, .. }| {
            self.seq += 1;
            self.stamp_ns = next_timestamp(self.time_ns, self.stamp_ns, format);
            Message { seq: self.seq, time_ns: self.stamp_ns, subject, headers, payload }
        })
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Returns the payload files for those of `entries` that are new. `entries` must follow the last applied one.
    pub fn plan_blocks(&mut self, entries: &[UnappliedEntry<'_>], limits: PlanLimits) -> Vec<PayloadPlan> {
        let (logged, mut new) = entries.split_at(entries.partition_point(|entry| !entry.is_new));
        let mut bytes: usize = new.iter().map(|entry| entry.data.len()).sum();
        let block_bytes = self.store().block_bytes();
        let count_max = (bytes / limits.message_bytes_min).min(BlockDraft::MESSAGES_MAX);
        let messages = || new.iter().flat_map(|entry| publishes(entry.data));
        if block_bytes < limits.file_bytes_min
            || self.is_busy()
            || self.stall().is_some()
            || messages().nth(count_max).is_some()
            || messages().map(|message| message.payload.len()).sum::<usize>() < limits.file_bytes_min
        {
            return Vec::new();
        }
        let totals = self.store().totals();
        let mut prediction =
            Prediction { seq: totals.last_seq, stamp_ns: totals.last_time_ns, time_ns: self.env.time_ns() };
        logged.iter().for_each(|entry| prediction.advance(entry.data).for_each(drop));
        let mut plans = Vec::new();
        while !new.is_empty() {
            // An entry is never split, and a small remainder joins the block before it.
            let (mut count, mut taken) = (0, 0);
            while count < new.len() && (taken < block_bytes || bytes - taken < limits.file_bytes_min) {
                (count, taken) = (count + 1, taken + new[count].data.len());
            }
            plans.extend(self.plan_block(&new[..count], taken, &mut prediction));
            (new, bytes) = (&new[count..], bytes - taken);
        }
        plans
    }

    fn plan_block(
        &mut self,
        entries: &[UnappliedEntry<'_>],
        bytes: usize,
        prediction: &mut Prediction,
    ) -> Option<PayloadPlan> {
        // A record can be a little larger than the message is in its entry.
        let (mut draft, mut parts) = (self.store_mut().begin_draft(bytes + bytes / 64), BTreeMap::<_, Vec<_>>::new());
        for &UnappliedEntry { index, data, .. } in entries {
            for message in prediction.advance(data) {
                let (file_offset, payload) = (draft.push(message) as u32, message.payload);
                if payload.len() >= EXTERNAL_BYTES_MIN {
                    let at = (payload.as_ptr().addr() - data.as_ptr().addr()) as u32;
                    parts.entry(index).or_default().push(PayloadRef { at, file_offset, bytes: payload.len() as u32 });
                }
            }
        }
        let last_index = entries.last().filter(|_| !parts.is_empty())?.index;
        Some(PayloadPlan { content: self.store_mut().plan_block(draft, last_index), parts })
    }

    /// Records that the WAL has written a planned file. Call before its entries are applied.
    pub fn confirm_block(&mut self, file: PayloadFile) {
        self.store_mut().confirm_block(file.name, &file.content);
    }
}
