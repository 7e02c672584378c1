//! Reads messages for a backup, and loads those of a restore or an import.

use serde::Deserialize;
use serde_json::{json, Value};

use super::{next_message, push_entry};
use crate::api::{Effects, StreamContext};
use crate::retention::Contents;
use crate::sourcing::{SourcedMessage, Sourcing};
use crate::store::{BlockStorage, Store, Unreadable};

/// Ends a batch of loaded messages.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct EndBatch {
    /// Inclusive ranges of sequences to remove.
    remove: Vec<[u64; 2]>,
    sources: Vec<SourcePosition>,
}

/// The last loaded sequence of a source, which is identified by its index in the configuration.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SourcePosition {
    source: usize,
    seq: u64,
}

impl EndBatch {
    pub(crate) fn apply(
        &self,
        sourcing: &mut Sourcing,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Value {
        for &[mut from, last] in &self.remove {
            while let Some(seq) = contents.store().next_from(from).filter(|&seq| seq <= last) {
                contents.delete(seq, ctx);
                from = seq + 1;
            }
        }
        self.sources.iter().for_each(|position| sourcing.resume(position.source, position.seq));
        let totals = contents.store().totals();
        json!({"last_seq": totals.last_seq, "messages": totals.messages})
    }
}

/// Appends messages `from..=to` until `out` holds about `bytes`. Returns the next sequence, or 0 when done. After an
/// error, `out` holds the messages before the unreadable one.
pub(crate) fn push_entries(
    store: &mut Store<impl BlockStorage>,
    from: u64,
    to: u64,
    bytes: usize,
    out: &mut Vec<u8>,
) -> Result<u64, Unreadable> {
    let mut next = store.next_from(from);
    while let Some(seq) = next.filter(|&seq| seq <= to) {
        if out.len() >= bytes {
            return Ok(seq);
        }
        if let Some(message) = store.message(seq)? {
            push_entry(out, &message);
        }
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
