//! Builds stream info responses.

use serde::Deserialize;
use serde_json::{json, Map, Value};

use crate::api::StreamConfig;
use crate::encoding::times::format_time;
use crate::store::{BlockStorage, Filter, Lost, Store};

/// Maximum subjects per page of stream info.
const SUBJECTS_MAX: usize = 100_000;
/// Maximum listed deleted sequences. A gap costs nothing to store, so a stream of two messages can have billions.
/// `natsfleet migrate` relies on a complete list up to this length.
const DELETED_MAX: usize = 1_000_000;
/// Maximum listed lost sequences. They are in every response, so the list is shorter.
const LOST_MAX: usize = 10_000;

/// Options of a stream info request.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct InfoRequest {
    deleted_details: bool,
    subjects_filter: String,
    offset: usize,
}

/// Returns the `lost` object of a stream's state, if it has one.
pub(crate) fn lost_info(lost: &Lost) -> Option<Value> {
    (!lost.seqs.is_empty())
        .then(|| json!({"msgs": lost.seqs.iter().take(LOST_MAX).collect::<Vec<_>>(), "bytes": lost.bytes}))
}

pub(crate) fn stream_info(
    store: &mut Store<impl BlockStorage>,
    config: &StreamConfig,
    consumer_count: usize,
    request: &InfoRequest,
) -> Value {
    let totals = store.totals();
    let is_new = totals.last_seq == 0;
    let first_time_ns = store.first_time_ns();
    let mut state = Map::new();
    let mut add = |name: &str, value: Value| state.insert(name.to_string(), value);
    add("messages", totals.messages.into());
    add("bytes", totals.bytes.into());
    add("first_seq", if is_new { 0 } else { totals.first_seq }.into());
    add("first_ts", format_time(first_time_ns).into());
    add("last_seq", totals.last_seq.into());
    add("last_ts", format_time(totals.last_time_ns).into());
    if totals.messages > 0 {
        add("num_subjects", store.subjects_len().into());
        let missing = totals.last_seq + 1 - totals.first_seq - totals.messages;
        if missing > 0 {
            add("num_deleted", missing.into());
        }
        if missing > 0 && request.deleted_details {
            let gaps = store.gaps().into_iter().flat_map(|(from, to)| from..=to);
            add("deleted", gaps.take(DELETED_MAX).collect());
        }
    }
    if let Some(lost) = lost_info(store.lost()) {
        add("lost", lost);
    }
    let (mut total, mut offset, mut limit) = (0, 0, 0);
    if !request.subjects_filter.is_empty() {
        let filter = Filter::new([request.subjects_filter.as_bytes()]);
        let matching = store.subjects().filter(|subject| filter.matches(subject.name()));
        let mut found: Vec<_> = matching.map(|subject| (subject.name(), subject.count)).collect();
        found.sort_unstable();
        let page_limit = if found.is_empty() { 0 } else { SUBJECTS_MAX };
        (total, offset, limit) = (found.len(), request.offset.min(found.len()), page_limit);
        let page = found.into_iter().skip(offset).take(SUBJECTS_MAX);
        let page: Map<String, Value> =
            page.map(|(name, count)| (String::from_utf8_lossy(name).into_owned(), count.into())).collect();
        if !page.is_empty() {
            state.insert("subjects".to_string(), page.into());
        }
    }
    state.insert("consumer_count".to_string(), consumer_count.into());
    json!({"total": total, "offset": offset, "limit": limit, "state": state, "config": config})
}
