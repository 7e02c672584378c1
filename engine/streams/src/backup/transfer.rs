//! Reads messages for a backup, and loads the messages and consumers of a restore or an import.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::{next_message, push_entry};
use crate::api::{ConsumerState, Effects};
use crate::sourcing::SourcedMessage;
use crate::store::{BlockStorage, Moment, Step, Store, Unreadable, MESSAGE_WORK};

/// A part of so many pending messages takes about 120 KiB.
const PART_MESSAGES: usize = 2048;

/// Appends messages `from..=to` until `out` holds about `bytes` or the step ends. Returns the next sequence, or 0 when
/// done. After an error, `out` holds the messages before the unreadable one.
pub(crate) fn push_entries(
    store: &mut Store<impl BlockStorage>,
    moment: Moment,
    (from, to): (u64, u64),
    bytes: usize,
    step: Step,
    out: &mut Vec<u8>,
) -> Result<u64, Unreadable> {
    let mut next = store.next_at(moment, from);
    while let Some(seq) = next.filter(|&seq| seq <= to) {
        if out.len() >= bytes || store.has_done(step) || store.await_message_at(moment, seq, step).is_err() {
            return Ok(seq);
        }
        push_entry(out, &store.message_at(moment, seq)?);
        store.add_work(MESSAGE_WORK / 2);
        next = store.next_at(moment, seq + 1);
    }
    Ok(0)
}

/// Proposes the complete messages at the start of `entries` and returns the bytes consumed.
pub(crate) fn propose_entries(entries: &[u8], out: &mut Effects) -> usize {
    let mut rest = entries;
    while let Some((message, after)) = next_message(rest) {
        SourcedMessage::restored(message).propose(out);
        rest = after;
    }
    entries.len() - rest.len()
}

#[derive(Deserialize)]
struct SavedConsumer<'a> {
    #[serde(borrow)]
    config: &'a RawValue,
    state: ConsumerState,
}

/// Splits a consumer of a backup, so that neither one log entry nor one step has all of its pending messages.
/// Takes its JSON. Returns that of its configuration, and then of each part of its position.
pub fn split_consumer(json: &[u8]) -> serde_json::Result<Vec<Vec<u8>>> {
    let SavedConsumer { config, state } = serde_json::from_slice(json)?;
    let parts = state.split(PART_MESSAGES).into_iter().map(|part| serde_json::to_vec(&part));
    std::iter::once(Ok(config.get().into())).chain(parts).collect()
}
