//! Stores messages without admission checks: those of a backup, and the mirrored and sourced ones of format 1.

use super::record::{RESTORED, WITH_MESSAGE_ID};
use super::SourcedMessage;
use crate::api::StreamContext;
use crate::formats::{Format, Rule};
use crate::history::is_substitute;
use crate::publish::Ingest;
use crate::retention::Contents;
use crate::store::BlockStorage;

pub(super) fn store(
    sourced: &SourcedMessage<'_>,
    keeps_seq: bool,
    ingest: &mut Ingest,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &mut StreamContext<'_>,
) {
    if sourced.message.subject.is_empty() {
        skip_deleted(sourced, ingest, contents, ctx.format);
    } else if keeps_seq {
        store_at_origin_seq(sourced, ingest, contents, ctx);
    } else {
        store_at_next_seq(sourced, ingest, contents, ctx);
    }
}

/// Advances the last sequence. A restore may also know the time of the deleted message that had it.
fn skip_deleted(
    sourced: &SourcedMessage<'_>,
    ingest: &mut Ingest,
    contents: &mut Contents<impl BlockStorage>,
    format: Format,
) {
    let store = contents.store_mut();
    if format.has(Rule::COMPLETE_RESTORES)
        && sourced.key == RESTORED
        && sourced.time_ns > 0
        && sourced.seq > store.totals().last_seq
    {
        store.skip_to(sourced.seq - 1);
        store.skip_message(sourced.time_ns);
        ingest.set_last_id(None);
    }
    store.skip_to(sourced.seq);
}

/// Stores a message under its origin sequence, unless the stream is already past it.
fn store_at_origin_seq(
    sourced: &SourcedMessage<'_>,
    ingest: &mut Ingest,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &mut StreamContext<'_>,
) {
    let SourcedMessage { key, seq, time_ns, identity, ref message, .. } = *sourced;
    if seq <= contents.store().totals().last_seq {
        return;
    }
    let (id, ttl) = sourced.id_and_ttl(ctx.config);
    contents.store_mut().skip_to(seq - 1);
    contents.append(message, time_ns, ttl, ctx);
    if is_substitute(message.headers, message.payload) && ctx.format.has(Rule::HISTORIES) {
        contents.note_uncopied(message.subject, seq);
    }
    if ctx.format.has(Rule::COMPLETE_RESTORES) && key == RESTORED {
        ingest.set_last_id(id);
    }
    if let Some(id) = id.filter(|_| key == RESTORED && identity == WITH_MESSAGE_ID) {
        ingest.restore_id(id, seq, time_ns, ctx);
    }
    contents.enforce_limits(message.subject, ctx);
}

/// Stores a message under the stream's next sequence, unless its ID is a duplicate.
fn store_at_next_seq(
    sourced: &SourcedMessage<'_>,
    ingest: &mut Ingest,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &mut StreamContext<'_>,
) {
    let (id, ttl) = sourced.id_and_ttl(ctx.config);
    let id = id.filter(|_| ctx.config.duplicate_window > 0);
    if id.is_some_and(|id| ingest.dedupe.find(id).is_some()) {
        return;
    }
    let seq = ingest.store_message(&sourced.message, ttl, contents, ctx);
    if let Some(id) = id {
        ingest.dedupe.add(id, seq, ctx.time_ns);
    }
}
