//! The meta group. Committed entries go to the control plane as events, and the state that it persists serves as the
//! snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use natsfleet_streams::raft::{PeerId, SnapshotChunk};

use crate::clock::Clock;
use crate::exchange::events::{unavailable, EventQueue};
use crate::interface::StreamEvent;
use crate::interface::{Incident, IncidentKind};
use crate::replication::snapshot_transfer::CHUNK_BYTES;
use crate::storage::wal::{is_sole_copy, Raft, META};

/// Maximum size of a received meta snapshot.
const SNAPSHOT_BYTES_MAX: usize = 256 << 20;

/// The last included index and the serialized state.
type MetaSnapshot = (u64, Arc<Vec<u8>>);

/// The stream worker's bookkeeping for the meta group.
pub(crate) struct MetaGroup {
    /// The state last persisted by the control plane.
    stored: MetaSnapshot,
    /// The last index reported to the control plane.
    pub(crate) applied: u64,
    /// Snapshots being sent, by follower.
    outgoing: BTreeMap<PeerId, MetaSnapshot>,
    /// The partly received snapshot.
    incoming: Vec<u8>,
    /// Index and last chunk number of a received snapshot that the control plane has yet to persist.
    installing: Option<(u64, u32)>,
    /// Term and request ID of local proposals, by index.
    proposed: BTreeMap<u64, (u64, u64)>,
    /// The group was recovered from the WAL, and its replay waits for the stored state.
    pub(crate) awaits_state: bool,
    /// The WAL was found damaged at startup.
    is_wal_damaged: bool,
    clock: Clock,
    events: Arc<EventQueue>,
}

impl MetaGroup {
    /// Takes over the replica in a WAL that has just been opened.
    ///
    /// If the WAL has no membership, only the other nodes know it, and a node that stopped while joining must join
    /// again. The same goes for a sole voter with a new peer ID, which may have forgotten that it added members.
    pub(crate) fn recover(raft: &mut Raft, is_wal_damaged: bool, clock: Clock, events: Arc<EventQueue>) -> Self {
        let status = raft.status(META, 0);
        let is_in_doubt = status.as_ref().is_some_and(|view| is_sole_copy(view) && view.voters != [view.me]);
        if is_in_doubt && status.as_ref().is_some_and(|view| view.last == 0) {
            raft.remove(META);
        }
        let is_recovered = !is_in_doubt && status.is_some_and(|view| !view.voters.is_empty());
        Self { is_wal_damaged, ..Self::new(is_recovered, clock, events) }
    }

    fn new(is_recovered: bool, clock: Clock, events: Arc<EventQueue>) -> Self {
        Self {
            stored: MetaSnapshot::default(),
            applied: 0,
            outgoing: BTreeMap::new(),
            incoming: Vec::new(),
            installing: None,
            proposed: BTreeMap::new(),
            awaits_state: is_recovered,
            is_wal_damaged: false,
            clock,
            events,
        }
    }

    /// Records a commit. Returns the request IDs of proposals that another leader overwrote.
    pub(crate) fn on_committed(&mut self, index: u64, term: u64) -> BTreeSet<u64> {
        self.applied = index;
        let later = self.proposed.split_off(&(index + 1));
        let settled = std::mem::replace(&mut self.proposed, later);
        settled
            .into_iter()
            .filter(|(at, (proposed_term, _))| (*at, *proposed_term) != (index, term))
            .map(|(_, (_, request_id))| request_id)
            .collect()
    }

    /// Takes the request IDs of all uncommitted proposals.
    pub(crate) fn take_pending_requests(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.proposed).into_values().map(|(_, request_id)| request_id).collect()
    }

    /// Ends the snapshot transfer to a follower.
    pub(crate) fn drop_snapshot(&mut self, to: PeerId) {
        self.outgoing.remove(&to);
    }

    /// Bootstraps the meta group with this node as its only voter.
    pub(crate) fn create(&mut self, raft: &mut Raft) {
        let (me, now_ns) = (raft.peer_id(), self.clock.elapsed_ns());
        let has_voters = raft.status(META, now_ns).is_some_and(|view| !view.voters.is_empty());
        raft.create(META, &[me], now_ns);
        if self.stored.0 > 0 || self.is_wal_damaged || has_voters {
            // The WAL has lost records. With voters, the group's recovery reports that.
            if !has_voters {
                self.events.report_incident(META, Incident { last: self.stored.0, ..IncidentKind::Recovered.bare() });
            }
            self.start(raft, self.stored.0);
        }
    }

    /// Starts the replay after the stored state, which ends at index `applied`.
    fn start(&self, raft: &mut Raft, mut applied: u64) {
        let now_ns = self.clock.elapsed_ns();
        let sole_copy = raft.status(META, now_ns).filter(is_sole_copy);
        if let Some((view, first)) = sole_copy.zip(raft.first_missing_entry(META, applied)) {
            // Streams are numbered in the order of their creation, so the control plane must know of the gap.
            self.events
                .report_incident(META, Incident { index: first, last: view.last, ..IncidentKind::Recovered.bare() });
            raft.renew_peer_id(META, now_ns);
            applied = applied.max(view.compacted);
        }
        raft.start(META, applied, now_ns);
    }

    /// Asks to join the meta group, which is hosted by some of `nodes`, and to receive its state.
    pub(crate) fn join(&mut self, raft: &mut Raft, nodes: &[u32]) {
        let now_ns = self.clock.elapsed_ns();
        raft.join(META, nodes, now_ns);
        if raft.status(META, now_ns).is_some_and(|view| view.compacted > self.stored.0) {
            // The snapshot that covered the compacted entries is lost too.
            raft.reset_replica(META, now_ns);
        }
    }

    /// Call when this node follows a leader. If it has stopped while joining, that leader may have reached it before `join`.
    pub(crate) fn on_following(&self, raft: &mut Raft) {
        if !self.awaits_state && !raft.is_started(META) {
            self.start(raft, self.stored.0);
        }
    }

    /// Proposes an entry. It is reported as an event once committed.
    pub(crate) fn propose(&mut self, raft: &mut Raft, data: Vec<u8>, request_id: u64) {
        match raft.propose(META, data, self.clock.elapsed_ns()) {
            Ok(index) => drop(self.proposed.insert(index, (raft.term(META), request_id))),
            Err(_) => self.events.respond(request_id, Err(unavailable())),
        }
    }

    /// Records that the control plane has persisted `state`, which covers entries up to `index`.
    pub(crate) fn on_stored(&mut self, raft: &mut Raft, index: u64, state: Vec<u8>) {
        self.stored = (index, Arc::new(state));
        self.applied = self.applied.max(index);
        let now_ns = self.clock.elapsed_ns();
        if let Some((_, number)) = self.installing.take_if(|(at, _)| *at <= index) {
            raft.ack_snapshot_chunk(META, number, now_ns);
        } else if std::mem::take(&mut self.awaits_state) {
            self.start(raft, index);
        } else {
            raft.set_checkpoint(META, index, now_ns);
        }
    }

    /// Sends a snapshot chunk to a lagging follower.
    pub(crate) fn send_chunk(&mut self, raft: &mut Raft, to: PeerId, number: u32) {
        if number == 0 {
            self.outgoing.insert(to, self.stored.clone());
        }
        let Some((index, state)) = self.outgoing.get(&to) else { return };
        let at = (number as usize * CHUNK_BYTES).min(state.len());
        let end = (at + CHUNK_BYTES).min(state.len());
        let data = state.get(at..end).unwrap_or(&[]).to_vec();
        raft.set_snapshot_bytes(META, to, state.len() as u64);
        let chunk = SnapshotChunk { number, index: *index, last: end == state.len(), data };
        let last = chunk.last;
        raft.send_snapshot_chunk(META, to, chunk, self.clock.elapsed_ns());
        if last {
            self.drop_snapshot(to);
        }
    }

    /// Receives a snapshot chunk from the leader. The complete snapshot goes to the control plane.
    pub(crate) fn receive_chunk(&mut self, raft: &mut Raft, (index, number): (u64, u32), last: bool, data: &[u8]) {
        let now_ns = self.clock.elapsed_ns();
        if number == 0 {
            self.incoming.clear();
            self.installing = None;
        }
        if self.incoming.len() + data.len() > SNAPSHOT_BYTES_MAX {
            self.incoming = Vec::new();
            return raft.reject_snapshot(META, now_ns);
        }
        self.incoming.extend_from_slice(data);
        if last {
            self.installing = Some((index, number));
            self.events.push([StreamEvent::MetaSnapshotReceived { index, state: std::mem::take(&mut self.incoming) }]);
        } else {
            raft.ack_snapshot_chunk(META, number, now_ns);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overwritten_proposals_are_reported() {
        let proposed = BTreeMap::from([(4, (7, 40)), (5, (7, 50)), (6, (7, 60)), (9, (7, 90))]);
        let mut meta =
            MetaGroup { proposed, ..MetaGroup::new(false, Clock::system(), Arc::new(EventQueue::new().unwrap())) };
        assert_eq!(meta.on_committed(4, 7), BTreeSet::new());
        assert_eq!(meta.on_committed(6, 8), BTreeSet::from([50, 60]));
        assert_eq!(meta.take_pending_requests(), BTreeSet::from([90]));
    }
}
