//! Drives the repair of a node's unreadable messages, as the stream worker does.

use natsfleet_streams::raft::{PeerId, Role};
use natsfleet_streams::repair::{self, Action, GroupView, Peer, Repair};

use super::clients::Clients;
use super::node::{Node, GROUP};

/// The first byte of a message between nodes.
const REQUEST: u8 = 0;
const RESPONSE: u8 = 1;

impl Node {
    /// Returns the group as the repair sees it. A follower lists its leader first.
    fn group_view(&self, now_ns: u64) -> GroupView {
        let Some(status) = self.raft.status(GROUP, now_ns) else { return GroupView::default() };
        let role = self.raft.role(GROUP);
        let leader = if let Some(Role::Follower(Some(leader))) = role { Some(leader.node) } else { None };
        let members = status.voters.iter().chain(status.followers.iter().map(|follower| &follower.peer));
        let mut peers: Vec<Peer> = Vec::new();
        for node in leader.into_iter().chain(members.map(|peer| peer.node)) {
            if node != status.me.node && peers.iter().all(|peer| peer.node != node) {
                let is_voter = leader == Some(node) || status.voters.iter().any(|voter| voter.node == node);
                let is_alive = status.followers.iter().any(|follower| follower.peer.node == node && follower.alive);
                peers.push(Peer { node, is_voter, is_reachable: leader == Some(node) || is_alive });
            }
        }
        GroupView { term: status.term, is_leader: status.is_leader && role == Some(Role::Leader), peers }
    }

    /// Handles a request or a response from another node.
    pub fn receive_repair_message(&mut self, from: u32, message: &[u8]) {
        match (message.split_first(), &mut self.repair) {
            (Some((&REQUEST, request)), _) => {
                let response = repair::answer(Some(&mut self.stream), self.raft.term(GROUP), request);
                self.repair_messages.extend(response.map(|response| (from, [&[RESPONSE], &response[..]].concat())));
            }
            (Some((&RESPONSE, response)), Some(repair)) => repair.on_response(&mut self.stream, from, response),
            _ => {}
        }
    }

    /// Starts, advances or ends the repair.
    pub(super) fn run_repair(&mut self, now_ns: u64, clients: &mut Clients) -> Result<(), String> {
        if self.repair.is_none() && self.stream.needs_repair() {
            self.repair = Some(Repair::new(self.rng.bits(), now_ns));
        }
        let Some(mut repair) = self.repair.take_if(|repair| repair.due_ns() <= now_ns) else { return Ok(()) };
        let view = self.group_view(now_ns);
        for action in self.update(now_ns, |stream, effects| repair.poll(stream, &view, now_ns, effects)) {
            if !matches!(action, Action::Send { .. }) {
                self.log.push(format!("{action:?}"));
            }
            match action {
                Action::Send { node, request } => {
                    self.repair_messages.push((node, [&[REQUEST], &request[..]].concat()))
                }
                Action::HandOver(node) => self.transfer_leadership(node, now_ns),
                Action::Found(_) => {}
                Action::Reopen => self.reopen(now_ns),
                Action::Repaired(block) => clients.outcome.repaired += block.messages as usize,
                Action::Lost(seqs) => seqs.iter().try_for_each(|seq| clients.history.on_lost(seq))?,
            }
        }
        self.repair = self.stream.needs_repair().then_some(repair);
        if !self.is_leader() && self.raft.role(GROUP) == Some(Role::Leader) {
            self.set_role(Role::Leader, now_ns);
        }
        clients.history.on_applied(&self.stream)
    }

    /// Returns whether a snapshot may replace the files of a follower, which may hold what this node cannot read.
    pub(super) fn permits_snapshot(&self, to: PeerId, now_ns: u64) -> bool {
        if !self.stream.is_corrupt() {
            return true;
        }
        let peer = self.group_view(now_ns).peers.into_iter().find(|peer| peer.node == to.node);
        self.repair
            .as_ref()
            .zip(peer)
            .is_some_and(|(repair, peer)| repair.permits_snapshot(&self.stream, &peer, now_ns))
    }

    pub fn wants_rebuild(&self) -> bool {
        self.repair.as_ref().is_some_and(Repair::wants_rebuild)
    }

    /// On the leader, verifies all messages and returns whether one follower may give up its files.
    pub fn may_grant_rebuild(&mut self, now_ns: u64) -> bool {
        let status = self.raft.status(GROUP, now_ns);
        if !status.is_some_and(|status| !status.is_changing && status.followers.iter().all(|one| one.current)) {
            return false;
        }
        let mut next = Some(0);
        while let Some(from) = next {
            next = self.stream.verify(from);
        }
        !self.stream.needs_repair()
    }
}
