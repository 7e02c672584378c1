//! Builds stream info responses.

use crate::api::{InfoRequest, LostMessages, StreamState, StreamView};
use crate::encoding::times::format_time;
use crate::store::{BlockStorage, Store};

/// Maximum subjects per page of stream info.
const SUBJECTS_MAX: usize = 100_000;
/// Maximum listed deleted sequences. A gap costs nothing to store, so a stream of two messages can have billions.
/// `natsfleet migrate` relies on a complete list up to this length.
const DELETED_MAX: usize = 1_000_000;
/// Maximum listed lost sequences. They are in every response, so the list is shorter.
const LOST_MAX: usize = 10_000;

/// Returns what the store knows of a stream's state.
pub(crate) fn stream_info(store: &mut Store<impl BlockStorage>, request: &InfoRequest) -> StreamView {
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
        if state.num_deleted > 0 && request.deleted_details {
            state.deleted = store.deleted().take(DELETED_MAX).collect();
        }
    }
    let lost = store.lost();
    if !lost.seqs.is_empty() {
        state.lost = Some(LostMessages { msgs: lost.seqs.iter().take(LOST_MAX).collect(), bytes: lost.bytes });
    }
    let mut view = StreamView { state, ..StreamView::default() };
    if !request.subjects_filter.is_empty() {
        let wanted = request.offset..request.offset.saturating_add(SUBJECTS_MAX);
        let (page, total) = store.page_of_subjects(request.subjects_filter.as_bytes(), wanted);
        view.total = total;
        view.offset = request.offset.min(view.total);
        view.limit = if view.total == 0 { 0 } else { SUBJECTS_MAX };
        view.state.subjects = page.iter().map(|one| (String::from_utf8_lossy(one.name()).into(), one.count)).collect();
    }
    view
}
