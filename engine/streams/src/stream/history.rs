//! Connects a stream to its own history and to that of its origins. See `docs/design/copies.md`.

use natsfleet_core::protocol::error_codes::ErrorCode;

use super::Stream;
use crate::api::{ApiError, Command, DeliverPolicy, Effects};
use crate::consumer::Failure;
use crate::encoding::binary::Reader;
use crate::entry::{EntryBuilder, InboundMessage};
use crate::formats::{Format, Rule};
use crate::history::{History, Lineage};
use crate::query::Freshness;
use crate::retention::Loading;
use crate::sourcing::Sourcing;
use crate::store::{BlockStorage, Filter};

const REBUILDING_STATUS: &[u8] = b"NATS/1.0 503 Mirror Is Being Rebuilt\r\n\r\n";
const DIFFERS_STATUS: &[u8] = b"NATS/1.0 503 Mirror Differs From Its Origin\r\n\r\n";

impl<B: BlockStorage> Stream<B> {
    /// Adds to a complete entry of this format that a new leader has written it, if the stream does not know that yet.
    #[inline]
    pub fn record_epoch(&self, entry: &mut EntryBuilder, format: Format) {
        if format.has(Rule::HISTORIES) {
            self.contents.history.record_epoch(entry);
        }
    }

    /// Returns the lineage and the progress of the sources for a backup. It is empty before format 13.
    pub(super) fn back_up_history(&self) -> Vec<u8> {
        let (lineage, mut encoded) = (self.contents.history.lineage(), Vec::new());
        if lineage.newest_id().is_some() {
            lineage.write(&mut encoded);
            self.sourcing.back_up(&self.contents.history, &mut encoded);
        }
        encoded
    }

    /// Proposes the result of `back_up_history` for a stream that has loaded the messages of that backup.
    pub(super) fn propose_history(&self, encoded: &[u8], out: &mut Effects) -> Result<(), ApiError> {
        if encoded.is_empty() || !self.format().has(Rule::HISTORIES) {
            return Ok(());
        }
        let mut rest = Reader(encoded);
        let lineage = Lineage::read(&mut rest).filter(|_| Sourcing::propose_restored(rest.0, out));
        let lineage =
            lineage.ok_or_else(|| ApiError::new(ErrorCode::BadRequest, "the backup has an invalid history"))?;
        History::propose_restored(&lineage, &mut out.propose);
        Ok(())
    }

    /// Fails while the stream is a mirror that has only a part of its bucket.
    #[inline]
    pub(super) fn check_complete(&self) -> Result<(), ApiError> {
        if self.contents.is_withheld() {
            return self.check_not_rebuilding();
        }
        Ok(())
    }

    /// Fails if a list of the subjects that match the filter could omit a key that has not been copied.
    pub(super) fn check_subject_listing(&mut self, filter: &str) -> Result<(), ApiError> {
        self.check_complete()?;
        let (store, gaps) = self.sourcing.store_with_gaps(&mut self.contents);
        Ok(gaps.check_subjects(&Filter::new([filter.as_bytes()]), store)?)
    }

    /// Fails if the command creates a watcher that begins with the present keys, and one of them has not been copied.
    /// Also fails if it resumes a watcher that has failed.
    pub(super) fn check_new_watcher(&mut self, command: &Command, now_ns: i64) -> Result<(), ApiError> {
        let Command::CreateConsumer { name, config, .. } = command else { return Ok(()) };
        let lists_keys = matches!(config.deliver_policy, DeliverPolicy::All | DeliverPolicy::LastPerSubject);
        let is_new = self.contents.consumers().find(name).is_none() && self.contents.loading() == Loading::Idle;
        if !(is_new && config.is_watcher()) {
            return Ok(());
        }
        let failure = self.contents.consumers().failed_watchers.find(config, now_ns);
        let (store, gaps) = self.sourcing.store_with_gaps(&mut self.contents);
        let check_values = || gaps.check_values(&Filter::new(config.filters().into_iter().map(str::as_bytes)), store);
        match failure {
            // The watcher has missed nothing if the key has changed since.
            Some(Failure::TooLarge) if check_values().is_ok() => Ok(()),
            Some(failure) => Err(failure.into()),
            None if lists_keys && gaps.is_copy => Ok(check_values()?),
            None => Ok(()),
        }
    }

    /// Fails while the stream is a mirror whose messages are not those up to its position in the origin.
    pub(super) fn check_not_rebuilding(&self) -> Result<(), ApiError> {
        if self.sourcing.is_rebuilding() {
            return Err(ApiError::new(ErrorCode::Unavailable, "the mirror is being rebuilt from its origin"));
        }
        Ok(())
    }

    /// Returns the header block that refuses a direct get, if the answer could contradict the stream's origin.
    #[inline]
    pub(super) fn refuse_get(&self, request: &InboundMessage<'_>) -> Option<&'static [u8]> {
        if self.contents.is_withheld() {
            return Some(REBUILDING_STATUS);
        }
        let is_for_origin = || Freshness::Current.of_answer(request, &self.config().name) == Freshness::Mirror;
        let differs = self.sourcing.differs() || self.store().next_copy().is_some();
        (differs && is_for_origin()).then_some(DIFFERS_STATUS)
    }

    /// Returns whether a mirror has swapped in a new copy, or has started over, after the entry at `index`.
    pub(crate) fn has_started_over_since(&self, index: u64) -> bool {
        self.contents.history.has_started_over_since(index)
    }

    #[inline]
    pub(super) fn end_history_entry(&mut self) {
        let index = self.applied();
        self.contents.history.end_entry(index);
        let last_seq = self.store().totals().last_seq;
        self.contents.history.advance_to(last_seq);
        self.sourcing.settle_early_removals();
        self.sourcing.update_withholding(&mut self.contents);
    }

    pub(super) fn save_histories(&self, out: &mut Vec<u8>) {
        if self.format().has(Rule::HISTORIES) {
            self.contents.history.save(out);
            self.sourcing.save_histories(&self.contents.history, out);
        }
    }

    pub(super) fn restore_histories(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        if self.format().has(Rule::HISTORIES) {
            self.contents.history.restore(rest)?;
            return self.sourcing.restore_histories(&self.contents.history, rest);
        }
        // The first epoch of a new stream includes the sequences below its `first_seq`.
        if self.env.time_ns() > i64::MIN {
            let last_seq = self.store().totals().last_seq;
            self.contents.history.advance_to(last_seq);
        }
        Some(())
    }
}
