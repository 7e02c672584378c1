//! Builds stream info responses.

use crate::api::{InfoRequest, LostMessages, StreamState, StreamView};
use crate::encoding::times::format_time;
use crate::store::{BlockStorage, DeletedList, Step, Store, SubjectPage, Unfinished};

/// Maximum subjects per page of stream info.
const SUBJECTS_MAX: usize = 100_000;
/// Maximum listed deleted sequences. A gap costs nothing to store, so a stream of two messages can have billions.
/// `natsfleet migrate` relies on a complete list up to this length.
const DELETED_MAX: usize = 1_000_000;
/// Maximum listed lost sequences. They are in every response, so the list is shorter.
const LOST_MAX: usize = 10_000;

/// Returns what the store knows of a stream's state.
pub(crate) fn stream_state(store: &mut Store<impl BlockStorage>) -> StreamState {
    let totals = store.totals();
    let mut state = StreamState {
        messages: totals.messages,
        bytes: totals.bytes,
        first_seq: if totals.last_seq == 0 { 0 } else { totals.first_seq },
        first_ts: format_time(store.first_time_ns()),
        last_seq: totals.last_seq,
        last_ts: format_time(totals.last_time_ns),
        ..StreamState::default()
    };
    if totals.messages > 0 {
        state.num_subjects = store.subjects_len();
        state.num_deleted = totals.last_seq + 1 - totals.first_seq - totals.messages;
    }
    let lost = store.lost();
    if !lost.seqs.is_empty() {
        state.lost = Some(LostMessages { msgs: lost.seqs.iter().take(LOST_MAX).collect(), bytes: lost.bytes });
    }
    state
}

/// The lists that a request for stream info asks for, as far as they are collected.
#[derive(Debug, Default)]
pub(crate) struct InfoDetails {
    deleted: DeletedList,
    subjects: SubjectPage,
}

impl InfoDetails {
    pub(crate) fn advance(
        &mut self,
        store: &Store<impl BlockStorage>,
        request: &InfoRequest,
        step: Step,
    ) -> Result<(), Unfinished> {
        if request.deleted_details {
            self.deleted.advance(store, DELETED_MAX, step)?;
        }
        if !request.subjects_filter.is_empty() {
            let wanted = request.offset..request.offset.saturating_add(SUBJECTS_MAX);
            self.subjects.advance(store, request.subjects_filter.as_bytes(), wanted, step)?;
        }
        Ok(())
    }

    /// Adds the complete lists to a stream's state.
    pub(crate) fn into_view(self, request: &InfoRequest, state: StreamState) -> StreamView {
        let total = self.subjects.total;
        StreamView {
            state: StreamState { deleted: self.deleted.into_json(), subjects: self.subjects.into_json(), ..state },
            total,
            offset: request.offset.min(total),
            limit: if total == 0 { 0 } else { SUBJECTS_MAX },
            ..StreamView::default()
        }
    }
}
