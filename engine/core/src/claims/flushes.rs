//! The suspensions that this router has passed on, and that it confirms once every receiver has.
//!
//! A confirmation follows the messages that were sent before it. When the last one reaches a jetstream_node, no message
//! for the group is on its way there any more.

use std::collections::BTreeMap;

/// A request that is confirmed with its `id` to the connection `cid`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FlushRequest {
    pub cid: u64,
    pub id: u64,
    /// The routes must be flushed before that. A copy that is still on its way to a subscriber has no mark, and would be
    /// stored again if the subscriber's node became the leader first.
    pub flushes_routes: bool,
}

#[derive(Debug)]
struct Flush {
    request: FlushRequest,
    /// The slots of the connections that are yet to confirm.
    pending: Vec<u32>,
}

#[derive(Debug, Default)]
pub(crate) struct Flushes {
    by_id: BTreeMap<u64, Flush>,
    last_id: u64,
}

impl Flushes {
    /// Returns the ID that the connections in `pending` must confirm.
    pub(crate) fn start(&mut self, request: FlushRequest, pending: Vec<u32>) -> u64 {
        self.last_id += 1;
        self.by_id.insert(self.last_id, Flush { request, pending });
        self.last_id
    }

    /// Returns the request if this confirmation was the last that it needed.
    pub(crate) fn confirm(&mut self, id: u64, slot: u32) -> Option<FlushRequest> {
        let flush = self.by_id.get_mut(&id)?;
        flush.pending.retain(|&other| other != slot);
        flush.pending.is_empty().then(|| self.by_id.remove(&id))?.map(|flush| flush.request)
    }

    /// Returns the requests that needed only the confirmation of a connection that has closed.
    pub(crate) fn on_closed(&mut self, slot: u32) -> Vec<FlushRequest> {
        let ids: Vec<u64> = self.by_id.keys().copied().collect();
        ids.into_iter().filter_map(|id| self.confirm(id, slot)).collect()
    }
}
