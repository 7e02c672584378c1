//! The entry that declares messages lost.
//!
//! It is an `end_batch` command from a reserved process ID, so a release that does not know of losses removes the
//! messages too, whatever the stream's `deny_delete` or `sealed`.

use serde::{Deserialize, Serialize};

use super::Stream;
use crate::api::Effects;
use crate::encoding::binary::Reader;
use crate::entry::{self, push_record, RecordKind};
use crate::formats::Rule;
use crate::retention::Loading;
use crate::store::{BlockStorage, SeqSet};

const PROCESS_ID: u64 = u64::MAX - 1;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Command {
    EndBatch { remove: Vec<[u64; 2]> },
}

/// Messages that no replica could supply.
#[derive(Debug, Clone)]
pub(super) struct Loss {
    pub(super) seqs: SeqSet,
    /// The last entry that any replica had applied when it was asked. Stored in place of the request ID.
    pub(super) applied_max: u64,
    /// The entries up to this index may have been applied before a restart. Stored in a record of its own.
    pub(super) replayed_until: u64,
}

impl Loss {
    /// Decodes the body of a command record, if it is a loss.
    pub(super) fn read(mut rest: Reader<'_>) -> Option<Self> {
        rest.u64().filter(|&process_id| process_id == PROCESS_ID)?;
        let (applied_max, mut seqs) = (rest.u64()?, SeqSet::default());
        let Command::EndBatch { remove } = serde_json::from_slice(rest.0).ok()?;
        remove.into_iter().for_each(|[first, last]| seqs.insert_range(first..=last));
        Some(Self { seqs, applied_max, replayed_until: 0 })
    }

    /// Iterates over the losses in an entry.
    pub(super) fn find(data: &[u8]) -> impl Iterator<Item = Self> + '_ {
        let commands = entry::records_of(data).filter(|(kind, _)| *kind == RecordKind::Command);
        let losses = commands.filter_map(|(_, body)| Self::read(Reader(body)));
        losses.map(|loss| Self { replayed_until: super::replay::replayed_until(data), ..loss })
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Proposes to declare messages lost. It waits for the end of a restore, which an earlier release would take the
    /// command for, unless the restore itself is stalled.
    pub(crate) fn propose_loss(&self, seqs: &SeqSet, applied_max: u64, out: &mut Effects) {
        if self.contents.loading() != Loading::Idle && self.stall().is_none() {
            return;
        }
        if self.format().has(Rule::RECORDED_OUTCOMES) && self.replay.includes(self.applied() + 1) {
            self.replay.propose_extent(out);
        }
        let command = Command::EndBatch { remove: seqs.ranges().map(|range| range.into_inner().into()).collect() };
        push_record(&mut out.propose, RecordKind::Command, |body| {
            body.extend_from_slice(&PROCESS_ID.to_le_bytes());
            body.extend_from_slice(&applied_max.to_le_bytes());
            body.extend(serde_json::to_vec(&command).unwrap_or_default());
        });
    }

    pub(super) fn apply_loss(&mut self, loss: &Loss, out: &mut Effects) {
        // The declaration was on its way while a mirror swapped in other messages under the same sequences.
        if self.has_started_over_since(loss.applied_max) {
            return;
        }
        let (found, ctx) = (self.contents.store_mut().record_loss(&loss.seqs), &mut self.env.context(out));
        found.iter().for_each(|seq| _ = self.contents.delete(seq, ctx));
        self.unreported_losses.add_all(&found);
        // A message that a replay needed is a loss even if a later entry has removed it.
        let lacked = self.replay.lacked.intersection(&loss.seqs);
        self.replay.lacked = std::mem::take(&mut self.replay.lacked).without(&lacked);
        self.contents.store_mut().list_as_lost(&lacked);
        self.unreported_losses.add_all(&lacked);
    }

    /// Takes the messages that were declared lost since the last call.
    pub(crate) fn take_losses(&mut self) -> SeqSet {
        std::mem::take(&mut self.unreported_losses)
    }
}
