//! Mirrors: messages keep the origin's sequences and timestamps. Restored messages are stored the same way.

use super::record::{RESTORED, WITH_MESSAGE_ID};
use super::SourcedMessage;
use crate::api::StreamContext;
use crate::publish::Ingest;
use crate::retention::Contents;
use crate::store::BlockStorage;

/// Stores a message under its origin sequence, unless the stream is already past it.
pub(super) fn store(
    sourced: &SourcedMessage<'_>,
    ingest: &mut Ingest,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &mut StreamContext<'_>,
) {
    let SourcedMessage { key, seq, time_ns, identity, ref message } = *sourced;
    if seq <= contents.store().totals().last_seq {
        return;
    }
    let (id, ttl) = sourced.id_and_ttl(ctx.config);
    contents.store_mut().skip_to(seq - 1);
    contents.append(message, time_ns, ttl, ctx.is_leader);
    let is_recent = ctx.time_ns.saturating_sub(time_ns) < ctx.config.duplicate_window;
    let id = id.filter(|_| key == RESTORED && identity == WITH_MESSAGE_ID && is_recent);
    if let Some(id) = id.filter(|id| !ingest.is_duplicate(id)) {
        ingest.add_id(id, seq, time_ns.min(ctx.time_ns));
    }
    contents.enforce_limits(message.subject, ctx);
}
