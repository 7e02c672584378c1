//! Sources: messages get new sequences and timestamps, and are deduplicated like publishes.

use super::SourcedMessage;
use crate::api::StreamContext;
use crate::publish::Ingest;
use crate::retention::Contents;
use crate::store::BlockStorage;

/// Stores a message under the stream's next sequence, unless its ID is a duplicate.
pub(super) fn store(
    sourced: &SourcedMessage<'_>,
    ingest: &mut Ingest,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &mut StreamContext<'_>,
) {
    let (id, ttl) = sourced.id_and_ttl(ctx.config);
    let id = id.filter(|_| ctx.config.duplicate_window > 0);
    if id.is_some_and(|id| ingest.is_duplicate(id)) {
        return;
    }
    let seq = ingest.store_message(&sourced.message, ttl, contents, ctx);
    if let Some(id) = id {
        ingest.add_id(id, seq, ctx.time_ns);
    }
}
