//! Replaces the messages of a mirror with the next copy of its bucket. See `docs/design/copies.md#rebuilding`.
//!
//! The swap follows the record that makes it due, within the same entry. No reader and no checkpoint sees a part of it.
//! A damaged block stalls the entry, until a [`crate::repair::Repair`] has the replica rebuilt or gives the copy up.

use super::origin::Origin;
use super::table::Source;
use super::{admission, SourcedMessage, Sourcing};
use crate::api::StreamContext;
use crate::publish::Ingest;
use crate::retention::Contents;
use crate::store::{BlockStorage, Collected, CollectedRecords, Halt, NextCopy, SeqSet, Step, MESSAGE_WORK};

/// The next copy also has the messages that its origin has replaced meanwhile, so it may take this multiple of `max_bytes`.
const MAX_BYTES_MULTIPLE: u64 = 2;
/// An origin's journal has fewer removals than this, and a list of its gaps has one range for each message.
const EXTRA_RANGES_MAX: u64 = 1 << 20;

/// How the messages of the next copy have fared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Stored,
    /// The mirror's own limits have refused one, as on every replica.
    Refused,
    /// No replica can read them all.
    GivenUp,
}

/// The progress of a swap. It exists only within an entry.
#[derive(Debug, Default)]
pub(super) struct Swap {
    /// The messages that the origin has securely deleted.
    erased: SeqSet,
    has_dropped_old: bool,
    records: Option<CollectedRecords>,
    /// The origin has removed the message that was stored last. That takes effect once its rollup has.
    to_remove: Option<u64>,
}

impl Swap {
    pub(super) fn erasing(erased: SeqSet) -> Self {
        Self { erased, ..Self::default() }
    }

    /// After an error, another call continues.
    fn advance(
        &mut self,
        origin: &Origin,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        step: Step,
        ctx: &mut StreamContext<'_>,
    ) -> Result<Ending, Halt> {
        if !self.has_dropped_old {
            contents.start_over(step, ctx)?;
            self.has_dropped_old = true;
        }
        loop {
            ingest.continue_pending(step, contents, ctx)?;
            match self.to_remove.take() {
                Some(seq) if self.erased.contains(seq) => _ = contents.erase(seq, ctx),
                Some(seq) => _ = contents.delete(seq, ctx),
                None => {}
            }
            contents.store().check_step(step)?;
            let Some(records) = &mut self.records else {
                match contents.store_mut().open_collected(step)? {
                    Collected::Records(records) => self.records = Some(records),
                    Collected::GivenUp => return Ok(Ending::GivenUp),
                    Collected::End => return Ok(Ending::Stored),
                }
                continue;
            };
            let Some(message) = records.take_message() else {
                contents.store_mut().close_collected(records);
                self.records = None;
                continue;
            };
            let seq = message.seq;
            let is_removed = contents.store().next_copy().is_some_and(|copy| copy.removed.contains(seq));
            let result = admission::store(&SourcedMessage::restored(message), origin, ingest, contents, ctx);
            contents.store().add_work(MESSAGE_WORK);
            if is_removed || self.erased.contains(seq) {
                self.to_remove = Some(seq);
            } else if result.is_err() {
                contents.store_mut().close_collected(records);
                return Ok(Ending::Refused);
            }
        }
    }
}

fn is_oversized(copy: &NextCopy, max_bytes: i64) -> bool {
    let exceeds_bytes = max_bytes > 0 && copy.bytes / MAX_BYTES_MULTIPLE > max_bytes as u64;
    exceeds_bytes || copy.removed.range_count() as u64 > copy.messages + EXTRA_RANGES_MAX
}

impl Sourcing {
    /// Swaps in the next copy if that is due. Call after each record. After an error, another call continues.
    #[inline]
    pub(crate) fn swap_if_due(
        &mut self,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        step: Step,
        ctx: &mut StreamContext<'_>,
    ) -> Result<(), Halt> {
        let Some(copy) = contents.store().next_copy() else { return Ok(()) };
        if self.swap.is_none() && self.is_rebuilding() && !is_oversized(copy, ctx.config.max_bytes) {
            return Ok(());
        }
        let swapped = self.continue_swap(ingest, contents, step, ctx);
        if matches!(swapped, Err(Halt::Unreadable(_))) {
            // Readers do not wait for a stalled stream as they do for a busy one.
            contents.set_withheld(true);
        }
        swapped?;
        self.swap = None;
        contents.store_mut().drop_next_copy();
        self.update_withholding(contents);
        Ok(())
    }

    /// Leaves the messages as they are if the stream is no longer that mirror.
    fn continue_swap(
        &mut self,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        step: Step,
        ctx: &mut StreamContext<'_>,
    ) -> Result<(), Halt> {
        let Some(key) = self.mirror().map(|mirror| mirror.origin.key) else { return Ok(()) };
        let Some(Source { origin, subscription }) = self.sources.get_mut(key) else { return Ok(()) };
        let Some(progress) = self.progress.get_mut(&key) else { return Ok(()) };
        let ending = self.swap.get_or_insert_default().advance(origin, ingest, contents, step, ctx)?;
        if ending == Ending::Stored {
            contents.store_mut().skip_to(progress.seq);
        } else {
            progress.require_rebuild();
            if let Some(subscription) = subscription {
                subscription.report_gap(ctx.out);
            }
        }
        Ok(())
    }
}
