//! Group membership, quorums and joint consensus.

use std::collections::BTreeSet;

use super::types::PeerId;
use crate::encoding::binary::{Reader, Writer};

/// A group configuration, as stored in a log entry. A replica uses the latest one in its log, committed or not.
///
/// A change takes up to three entries: add learners, enter the joint configuration, leave it. Any leader can continue
/// the change, because each entry records `target_nodes`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfState {
    /// The voters; in a joint configuration, the incoming ones.
    pub voters: Vec<PeerId>,
    /// The previous voters, whose quorum is also required in a joint configuration.
    pub voters_outgoing: Vec<PeerId>,
    /// Members that receive the log but do not vote.
    pub learners: Vec<PeerId>,
    /// The nodes that should host the group, as requested by change `change_id`.
    pub target_nodes: Vec<u32>,
    pub change_id: u64,
}

impl ConfState {
    /// Returns the configuration of a new group.
    pub fn initial(voters: &[PeerId]) -> Self {
        let target_nodes = voters.iter().map(|peer| peer.node).collect();
        Self { voters: voters.to_vec(), target_nodes, ..Self::default() }
    }

    /// Returns whether `peer` is an incoming or outgoing voter.
    pub fn is_voter(&self, peer: PeerId) -> bool {
        self.voters.contains(&peer) || self.voters_outgoing.contains(&peer)
    }

    /// Returns whether `peer` is a voter or learner.
    pub fn contains(&self, peer: PeerId) -> bool {
        self.is_voter(peer) || self.learners.contains(&peer)
    }

    /// Iterates over all members, without duplicates.
    pub fn all(&self) -> impl Iterator<Item = PeerId> + '_ {
        let voters_outgoing = self.voters_outgoing.iter().filter(|peer| !self.voters.contains(peer));
        let learners = self.learners.iter().filter(|peer| !self.is_voter(**peer));
        self.voters.iter().chain(voters_outgoing).chain(learners).copied()
    }

    /// The nodes that have a member, or should have one.
    pub fn nodes(&self) -> Vec<u32> {
        self.all()
            .map(|peer| peer.node)
            .chain(self.target_nodes.iter().copied())
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    /// Returns whether no membership change is in progress.
    pub fn is_final(&self) -> bool {
        let has_voter = |node: &u32| self.voters.iter().any(|peer| peer.node == *node);
        let settled = self.voters_outgoing.is_empty() && self.learners.is_empty();
        settled && self.target_nodes.len() == self.voters.len() && self.target_nodes.iter().all(has_voter)
    }

    /// Nodes that should have a member and have none.
    pub fn missing_nodes(&self) -> impl Iterator<Item = u32> + '_ {
        self.target_nodes.iter().copied().filter(|node| self.all().all(|peer| peer.node != *node))
    }

    /// Returns whether the peers that `agree` form a quorum.
    pub fn has_quorum(&self, agree: impl Fn(PeerId) -> bool) -> bool {
        let majority = |peers: &[PeerId]| peers.iter().filter(|peer| agree(**peer)).count() > peers.len() / 2;
        majority(&self.voters) && (self.voters_outgoing.is_empty() || majority(&self.voters_outgoing))
    }

    /// Returns the highest value that a quorum has reached.
    pub fn quorum_value(&self, value: impl Fn(PeerId) -> u64) -> u64 {
        let median = |peers: &[PeerId]| {
            let mut values: Vec<u64> = peers.iter().map(|peer| value(*peer)).collect();
            values.sort_unstable_by(|a, b| b.cmp(a));
            values.get(peers.len() / 2).copied().unwrap_or(0)
        };
        match (self.voters.as_slice(), self.voters_outgoing.is_empty()) {
            ([only], true) => value(*only),
            (voters, true) => median(voters),
            (voters, false) => median(voters).min(median(&self.voters_outgoing)),
        }
    }

    /// Returns the next configuration of the change, if it can proceed. All new voters and a quorum of the target
    /// voters must be `caught_up`; even a current voter may have an empty log.
    pub fn next_step(&self, caught_up: impl Fn(PeerId) -> bool) -> Option<Self> {
        self.next_step_without(&[], caught_up)
    }

    /// Like `next_step`, but does not wait for the `absent` learners, and does not count them towards the quorum.
    pub fn next_step_without(&self, absent: &[PeerId], caught_up: impl Fn(PeerId) -> bool) -> Option<Self> {
        if !self.voters_outgoing.is_empty() {
            return Some(Self { voters_outgoing: Vec::new(), learners: Vec::new(), ..self.clone() });
        }
        let peer_on = |node: &u32| {
            let learner = self.learners.iter().find(|peer| peer.node == *node);
            learner.or_else(|| self.voters.iter().find(|peer| peer.node == *node)).copied()
        };
        let voters: Vec<PeerId> = self.target_nodes.iter().map(peer_on).collect::<Option<_>>()?;
        let learners_ready =
            voters.iter().all(|peer| self.voters.contains(peer) || absent.contains(peer) || caught_up(*peer));
        let same = voters.len() == self.voters.len() && voters.iter().all(|peer| self.voters.contains(peer));
        if voters.is_empty() || !learners_ready {
            return None;
        }
        if same {
            let settled = self.learners.is_empty();
            return (!settled).then(|| Self { learners: Vec::new(), ..self.clone() });
        }
        if voters.iter().filter(|peer| !absent.contains(peer) && caught_up(**peer)).count() <= voters.len() / 2 {
            return None;
        }
        Some(Self { voters, voters_outgoing: self.voters.clone(), learners: Vec::new(), ..self.clone() })
    }

    /// Adds `peer` as a learner if its node is a target and it is not a member yet. It replaces an earlier learner on
    /// that node.
    pub fn with_learner(&self, peer: PeerId) -> Option<Self> {
        if !self.voters_outgoing.is_empty() || self.contains(peer) || !self.target_nodes.contains(&peer.node) {
            return None;
        }
        let mut next = self.clone();
        next.learners.retain(|learner| learner.node != peer.node);
        next.learners.push(peer);
        Some(next)
    }

    /// Removes the learners that are stale, if there are any.
    pub fn without_learners(&self, is_stale: impl Fn(PeerId) -> bool) -> Option<Self> {
        let learners: Vec<PeerId> = self.learners.iter().copied().filter(|learner| !is_stale(*learner)).collect();
        (learners.len() < self.learners.len()).then(|| Self { learners, ..self.clone() })
    }

    /// Encodes the configuration for the wire and the WAL.
    pub fn encode(&self, writer: &mut Writer<'_>) {
        for peers in [&self.voters, &self.voters_outgoing, &self.learners] {
            writer.u32(peers.len() as u32);
            peers.iter().for_each(|peer| writer.u64((*peer).into()));
        }
        writer.u32(self.target_nodes.len() as u32);
        self.target_nodes.iter().for_each(|node| writer.u32(*node));
        writer.u64(self.change_id);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let mut members = Self::default();
        for peers in [&mut members.voters, &mut members.voters_outgoing, &mut members.learners] {
            for _ in 0..reader.u32()? {
                peers.push(reader.u64()?.into());
            }
        }
        for _ in 0..reader.u32()? {
            members.target_nodes.push(reader.u32()?);
        }
        members.change_id = reader.u64()?;
        Some(members)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers(nodes: &[u32]) -> Vec<PeerId> {
        nodes.iter().map(|&node| PeerId { node, storage_epoch: 1 }).collect()
    }

    #[test]
    fn joint_config_needs_both_quorums() {
        let mut members = ConfState::initial(&peers(&[1, 2, 3]));
        let agree = |nodes: &'static [u32]| move |peer: PeerId| nodes.contains(&peer.node);
        assert!(members.has_quorum(agree(&[1, 3])) && !members.has_quorum(agree(&[1])));
        members.voters_outgoing = peers(&[3, 4, 5]);
        assert!(!members.has_quorum(agree(&[1, 2])) && !members.has_quorum(agree(&[3, 4])));
        assert!(members.has_quorum(agree(&[1, 3, 4])));
        assert_eq!(members.quorum_value(|peer| u64::from(peer.node)), 2);
    }

    #[test]
    fn change_passes_through_learner_and_joint_config() {
        let mut members = ConfState { target_nodes: vec![1, 2, 4], ..ConfState::initial(&peers(&[1, 2, 3])) };
        assert_eq!(members.next_step(|_| true), None);
        let learner = PeerId { node: 4, storage_epoch: 9 };
        members = members.with_learner(learner).unwrap();
        assert!(members.contains(learner) && !members.is_voter(learner));
        assert_eq!(members.next_step(|_| false), None);
        members = members.next_step(|_| true).unwrap();
        assert_eq!((members.voters_outgoing.len(), members.is_voter(learner)), (3, true));
        members = members.next_step(|_| true).unwrap();
        assert!(members.voters_outgoing.is_empty() && !members.is_voter(PeerId { node: 3, storage_epoch: 1 }));
        assert_eq!(members.next_step(|_| true), None);
    }

    #[test]
    fn change_waits_for_caught_up_quorum() {
        let members = ConfState { target_nodes: vec![2], ..ConfState::initial(&peers(&[1, 2, 3])) };
        assert_eq!(members.next_step(|peer| peer.node != 2), None);
        assert_eq!(members.next_step(|peer| peer.node == 2).map(|next| next.voters), Some(peers(&[2])));
    }

    #[test]
    fn new_storage_epoch_replaces_old_peer() {
        let members = ConfState::initial(&peers(&[1, 2, 3]));
        let rejoined = PeerId { node: 3, storage_epoch: 2 };
        let joint = members.with_learner(rejoined).unwrap().next_step(|_| true).unwrap();
        assert_eq!(joint.voters.iter().map(|peer| peer.storage_epoch).sum::<u32>(), 4);
        assert!(joint.voters_outgoing.contains(&PeerId { node: 3, storage_epoch: 1 }));
    }

    #[test]
    fn conf_state_round_trips() {
        let members =
            ConfState { voters_outgoing: peers(&[7]), learners: peers(&[8, 9]), ..ConfState::initial(&peers(&[1, 2])) };
        let mut bytes = Vec::new();
        members.encode(&mut Writer(&mut bytes));
        assert_eq!(ConfState::decode(&mut Reader(&bytes)), Some(members));
        assert_eq!(ConfState::decode(&mut Reader(&bytes[..20])), None);
    }
}
