//! Makes a node that is down a voter, under a peer ID that the node derives when it returns.
//! See `docs/design/raft.md#placement`.
//!
//! A group that grew from one node to three without the third would have two voters, and would need both. With a seat
//! for the third, the returning node can elect whichever of the two is left.
//!
//! A peer ID must never start with an empty log twice. A seat's ID therefore depends on the change that reserved it,
//! and a node takes it only while its WAL is the one that the seat names.

#[cfg(test)]
mod tests;

use super::membership::ConfState;
use super::quorum_recovery::epoch;
use super::replica::{RaftState, Replica};
use super::types::{GroupId, PeerId};
use super::MultiRaft;
use crate::wal::WalFiles;

/// A place among a group's voters that is reserved for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seat {
    /// The node, as `MultiRaft::peer_id` returned it there.
    pub holder: PeerId,
    /// The membership change that reserved the seat, or 0 for an initial voter.
    pub change_id: u64,
}

impl Seat {
    fn peer(self) -> PeerId {
        // An even step keeps the epoch odd, and so never 0.
        let storage_epoch = self.holder.storage_epoch.wrapping_add((self.change_id as u32).wrapping_mul(2));
        PeerId { storage_epoch, ..self.holder }
    }
}

/// The seats whose nodes one membership change does not wait for. Not persisted.
#[derive(Debug, Clone, Default)]
pub struct AbsentVoters {
    change_id: u64,
    peers: Vec<PeerId>,
}

impl AbsentVoters {
    /// Returns the joint configuration that includes the absent voters, once all other new voters are `caught_up`.
    pub(super) fn next_step(&self, members: &ConfState, caught_up: impl Fn(PeerId) -> bool) -> Option<ConfState> {
        if self.peers.is_empty() || self.change_id != members.change_id {
            return None;
        }
        let has_no_voter = |peer: &&PeerId| members.voters.iter().all(|voter| voter.node != peer.node);
        let absent: Vec<PeerId> = self.peers.iter().filter(has_no_voter).copied().collect();
        let seated = absent.iter().fold(members.clone(), |seated, peer| seated.with_learner(*peer).unwrap_or(seated));
        seated.next_step_without(&absent, caught_up)
    }
}

impl<F: WalFiles> MultiRaft<F> {
    /// Lets the change `change_id` of a group that this node leads complete without the holders of `seats`.
    pub fn excuse(&mut self, group: GroupId, change_id: u64, seats: &[Seat], now_ns: u64) {
        let peers = seats.iter().map(|seat| seat.peer()).collect();
        self.with_replica(group, now_ns, |replica, _| {
            if let Some(leader_state) = replica.leader_state_mut() {
                leader_state.absent = AbsentVoters { change_id, peers };
            }
        });
    }

    /// Like `join`, but takes this node's seat if `seats` has one. `is_blank` says that the stream has no data here.
    pub fn join_seated(&mut self, group: GroupId, nodes: &[u32], seats: &[Seat], is_blank: bool, now_ns: u64) {
        let is_new = is_blank && !self.replicas.contains_key(&group);
        let seat = seats.iter().find(|seat| seat.holder == self.peer_id()).copied();
        if let Some(seat) = seat.filter(|_| is_new) {
            let members = ConfState { target_nodes: nodes.to_vec(), ..ConfState::default() };
            return self.add(group, seat.peer(), members, now_ns);
        }
        if let Some(seat) = seat {
            self.with_replica(group, now_ns, |replica, _| replica.take_seat_if_older(seat));
        }
        self.join(group, nodes, now_ns);
    }
}

impl Replica {
    /// Gives a replica from before the seat's change the seat's ID. It keeps its log, its term and its vote.
    ///
    /// One that had the seat and was fenced is a member only in the configurations from that change on.
    fn take_seat_if_older(&mut self, seat: Seat) {
        let members = self.members();
        // A recovery starts the change IDs anew.
        let is_dated = members.change_id > 0 || epoch(self.log.last_term()) == 0;
        let is_older = is_dated && members.change_id < seat.change_id && members.contains(self.me);
        if is_older && self.me != seat.peer() && !matches!(self.state, RaftState::Leader(_)) {
            (self.me, self.hard_state_dirty) = (seat.peer(), true);
            (self.state, self.quiesced) = (RaftState::Follower(None), false);
            self.recovery.cancel();
        }
    }
}
