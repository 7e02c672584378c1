//! The meta group. Committed entries go to the control plane as events, and the state that it persists serves as the
//! snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use natsfleet_streams::raft::{PeerId, SnapshotChunk};

use super::commit::unavailable;
use super::snapshot_transfer::CHUNK_BYTES;
use super::worker::StreamWorker;
use super::Event;

/// Group ID of the meta group.
pub(super) const META: u32 = 0;
/// Maximum size of a received meta snapshot.
const SNAPSHOT_BYTES_MAX: usize = 256 << 20;

/// The last included index and the serialized state.
type MetaSnapshot = (u64, Arc<Vec<u8>>);

/// The stream worker's bookkeeping for the meta group.
#[derive(Default)]
pub(super) struct MetaGroup {
    /// The state last persisted by the control plane.
    stored: MetaSnapshot,
    applied: u64,
    /// Snapshots being sent, by follower.
    outgoing: BTreeMap<PeerId, MetaSnapshot>,
    /// The partly received snapshot.
    incoming: Vec<u8>,
    /// Index and last chunk number of a received snapshot that the control plane has yet to persist.
    installing: Option<(u64, u32)>,
    /// Term and request ID of local proposals, by index.
    proposed: BTreeMap<u64, (u64, u64)>,
}

impl MetaGroup {
    /// Records a commit. Returns the request IDs of proposals that another leader overwrote.
    pub(super) fn on_committed(&mut self, index: u64, term: u64) -> BTreeSet<u64> {
        self.applied = index;
        let later = self.proposed.split_off(&(index + 1));
        let settled = std::mem::replace(&mut self.proposed, later);
        settled
            .into_iter()
            .filter(|(at, (proposed_term, _))| (*at, *proposed_term) != (index, term))
            .map(|(_, (_, request_id))| request_id)
            .collect()
    }

    /// Returns the last index reported to the control plane.
    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    /// Takes the request IDs of all uncommitted proposals.
    pub(super) fn take_pending_requests(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.proposed).into_values().map(|(_, request_id)| request_id).collect()
    }

    /// Ends the snapshot transfer to a follower.
    pub(super) fn drop_snapshot(&mut self, to: PeerId) {
        self.outgoing.remove(&to);
    }
}

impl StreamWorker {
    /// Bootstraps the meta group with this node as its only voter.
    pub(super) fn create_meta(&mut self) {
        let (me, now_ns) = (self.raft.peer_id(), self.elapsed_ns());
        self.raft.create(META, &[me], now_ns);
        if self.meta.stored.0 > 0 {
            // The WAL was lost, but the meta state survived.
            self.raft.start(META, self.meta.stored.0, now_ns);
        }
    }

    /// Asks to join the meta group, which is hosted by some of `nodes`, and to receive its state.
    pub(super) fn join_meta(&mut self, nodes: &[u32]) {
        let now_ns = self.elapsed_ns();
        self.raft.join(META, nodes, now_ns);
        if self.raft.status(META, now_ns).is_some_and(|view| view.compacted > self.meta.stored.0) {
            // The snapshot that covered the compacted entries is lost too.
            self.raft.reset_replica(META, now_ns);
        }
    }

    /// Proposes an entry. It is reported as an event once committed.
    pub(super) fn propose_meta(&mut self, data: Vec<u8>, request_id: u64) {
        match self.raft.propose(META, data, self.elapsed_ns()) {
            Ok(index) => drop(self.meta.proposed.insert(index, (self.raft.term(META), request_id))),
            Err(_) => self.respond(request_id, Err(unavailable())),
        }
    }

    /// Records that the control plane has persisted `state`, which covers entries up to `index`.
    pub(super) fn on_meta_stored(&mut self, index: u64, state: Vec<u8>) {
        self.meta.stored = (index, Arc::new(state));
        self.meta.applied = self.meta.applied.max(index);
        let now_ns = self.elapsed_ns();
        if let Some((_, number)) = self.meta.installing.take_if(|(at, _)| *at <= index) {
            self.raft.ack_snapshot_chunk(META, number, now_ns);
        } else if self.recovered.remove(&META) {
            self.raft.start(META, index, now_ns);
        } else {
            self.raft.set_checkpoint(META, index, now_ns);
        }
    }

    /// Sends a snapshot chunk to a lagging follower.
    pub(super) fn send_meta_chunk(&mut self, to: PeerId, number: u32) {
        if number == 0 {
            self.meta.outgoing.insert(to, self.meta.stored.clone());
        }
        let Some((index, state)) = self.meta.outgoing.get(&to) else { return };
        let at = (number as usize * CHUNK_BYTES).min(state.len());
        let end = (at + CHUNK_BYTES).min(state.len());
        let data = state.get(at..end).unwrap_or(&[]).to_vec();
        let chunk = SnapshotChunk { number, index: *index, last: end == state.len(), data };
        let last = chunk.last;
        self.raft.send_snapshot_chunk(META, to, chunk, self.elapsed_ns());
        if last {
            self.meta.drop_snapshot(to);
        }
    }

    /// Receives a snapshot chunk from the leader. The complete snapshot goes to the control plane.
    pub(super) fn receive_meta_chunk(&mut self, (index, number): (u64, u32), last: bool, data: &[u8]) {
        let now_ns = self.elapsed_ns();
        let meta = &mut self.meta;
        if number == 0 {
            meta.incoming.clear();
            meta.installing = None;
        }
        if meta.incoming.len() + data.len() > SNAPSHOT_BYTES_MAX {
            meta.incoming = Vec::new();
            return self.raft.reject_snapshot(META, now_ns);
        }
        meta.incoming.extend_from_slice(data);
        if last {
            meta.installing = Some((index, number));
            self.outbox.push([Event::MetaSnapshot { index, state: std::mem::take(&mut meta.incoming) }]);
        } else {
            self.raft.ack_snapshot_chunk(META, number, now_ns);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overwritten_proposals_are_reported() {
        let proposed = BTreeMap::from([(4, (7, 40)), (5, (7, 50)), (6, (7, 60)), (9, (7, 90))]);
        let mut meta = MetaGroup { proposed, ..MetaGroup::default() };
        assert_eq!(meta.on_committed(4, 7), BTreeSet::new());
        assert_eq!(meta.on_committed(6, 8), BTreeSet::from([50, 60]));
        assert_eq!(meta.take_pending_requests(), BTreeSet::from([90]));
    }
}
