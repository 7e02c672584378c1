//! Captures a stream at one position of its log, for a snapshot or a backup. See `docs/design/operations.md#captures`.

use std::collections::{BTreeMap, VecDeque};

use natsfleet_core::protocol::error_codes::ErrorCode;

use super::reads::ConsumerBackups;
use super::Stream;
use crate::api::{ApiError, CapturedStream, ConsumerBackup, InfoRequest, LetterBackup};
use crate::publish::SupplementsDraft;
use crate::query::InfoDetails;
use crate::store::{BlockStorage, CaptureEnd, Step, Unfinished, MESSAGE_WORK};

/// Copying so many bytes of a dead letter is one unit of work.
const LETTER_BYTES_PER_WORK: usize = 256;

/// The consumers that the control plane has yet to take, by capture.
pub(super) type CapturedConsumers = BTreeMap<u64, VecDeque<ConsumerBackup>>;

/// A capture, as far as it is collected. No entry is applied meanwhile.
#[derive(Debug)]
pub(super) struct CaptureDraft {
    id: u64,
    request: InfoRequest,
    details: InfoDetails,
    has_details: bool,
    with_consumers: bool,
    letters: Vec<LetterBackup>,
    supplements: SupplementsDraft,
    consumers: ConsumerBackups,
}

impl From<CaptureEnd> for ApiError {
    fn from(cause: CaptureEnd) -> Self {
        let cause = match cause {
            CaptureEnd::Gone => {
                "the stream's leader has changed, the reader has paused for too long, or there are too many"
            }
            CaptureEnd::Passed => "messages must be read in ascending order",
            CaptureEnd::SecureDelete => "a message was securely deleted before it was read",
            CaptureEnd::NoSpace => "the node needs the space of the messages that were removed meanwhile",
        };
        Self::new(ErrorCode::SnapshotFailed, format!("snapshot failed: {cause}"))
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Fails while the stream is stalled, because that may be in the middle of an entry.
    pub(super) fn begin_capture(
        &self,
        id: u64,
        subjects_filter: String,
        with_consumers: bool,
    ) -> Result<CaptureDraft, ApiError> {
        self.stall().map_or(Ok(()), Err)?;
        self.check_not_rebuilding()?;
        Ok(CaptureDraft {
            id,
            request: InfoRequest { subjects_filter, ..InfoRequest::default() },
            details: InfoDetails::default(),
            has_details: false,
            with_consumers,
            letters: Vec::new(),
            supplements: SupplementsDraft::default(),
            consumers: ConsumerBackups::new(String::new(), None),
        })
    }

    /// Does one step of a capture, and returns it after the last one.
    pub(super) fn advance_capture(
        &mut self,
        draft: &mut CaptureDraft,
        step: Step,
    ) -> Result<CapturedStream, Unfinished> {
        if !draft.has_details {
            self.await_first_message(step)?;
            draft.details.advance(self.store(), &draft.request, step)?;
            draft.has_details = true;
        }
        draft.supplements.advance(&self.ingest, &self.contents, step)?;
        let mut consumers = Vec::new();
        if draft.with_consumers {
            for letter in self.dead_letters.outbox().back_up_from(draft.letters.len()) {
                self.store().add_work(MESSAGE_WORK + (letter.payload.len() / LETTER_BYTES_PER_WORK) as u64);
                draft.letters.push(letter);
                self.store().check_step(step)?;
            }
            consumers = draft.consumers.advance(self, step)?;
        }
        self.store_mut().capture(draft.id);
        self.captured_consumers.insert(draft.id, consumers.into());
        Ok(CapturedStream {
            config: Box::new(self.config().clone()),
            view: std::mem::take(&mut draft.details).into_view(&draft.request, self.state()),
            source_seqs: self.sourcing.views(None, 0).iter().map(|source| source.seq).collect(),
            dead_letters: std::mem::take(&mut draft.letters),
            history: self.back_up_history(),
            supplements: std::mem::take(&mut draft.supplements.encoded),
        })
    }

    /// Takes the next consumers of a capture.
    pub(super) fn take_captured_consumers(&mut self, id: u64, limit: usize) -> Result<Vec<ConsumerBackup>, ApiError> {
        self.store_mut().moment(Some(id), 0)?;
        let consumers = self.captured_consumers.get_mut(&id).ok_or(CaptureEnd::Gone)?;
        Ok(consumers.drain(..limit.min(consumers.len())).collect())
    }

    /// Frees the messages of a capture before its reader is done. Every further read fails with the cause.
    pub fn end_capture(&mut self, id: u64, cause: CaptureEnd) {
        self.store_mut().end_capture(id, cause);
    }

    /// Forgets a capture, if the stream has it.
    pub fn release_capture(&mut self, id: u64) {
        self.store_mut().release_capture(id);
        self.captured_consumers.remove(&id);
    }
}
