//! Reads messages for a backup, and loads those of a restore or an import.

use super::{next_message, push_entry};
use crate::api::Effects;
use crate::sourcing::SourcedMessage;
use crate::store::{BlockStorage, Step, Store, Unreadable, MESSAGE_WORK};

/// Appends messages `from..=to` until `out` holds about `bytes` or the step ends. Returns the next sequence, or 0 when
/// done. After an error, `out` holds the messages before the unreadable one.
pub(crate) fn push_entries(
    store: &mut Store<impl BlockStorage>,
    (from, to): (u64, u64),
    bytes: usize,
    step: Step,
    out: &mut Vec<u8>,
) -> Result<u64, Unreadable> {
    let mut next = store.next_from(from);
    while let Some(seq) = next.filter(|&seq| seq <= to) {
        if out.len() >= bytes || store.has_done(step) || store.await_message(seq, step).is_err() {
            return Ok(seq);
        }
        if let Some(message) = store.message(seq)? {
            push_entry(out, &message);
        }
        store.add_work(MESSAGE_WORK / 2);
        next = store.next_from(seq + 1);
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
