//! Damages stored messages and makes reads fail, and knows which messages are then beyond repair.

use super::cluster::{Cluster, Host};
use super::scenario::{payload_of, Damage};
use crate::raft::blocks::FaultyBlocks;

impl Host {
    fn blocks(&self) -> &FaultyBlocks {
        match self {
            Self::Up(node) => &node.blocks,
            Self::Down(storage) => &storage.blocks,
        }
    }
}

impl Cluster {
    /// Injects one fault of the kind that the scenario has chosen, on a running or a stopped node.
    pub(super) fn inject_damage(&mut self) {
        let count = self.hosts.len();
        let at = self.rng.below(count);
        match self.scenario.damage {
            Damage::None => {}
            _ if self.rng.percent(15) => {
                self.trace(format_args!("reads fail, node {}", at + 1));
                self.hosts[at].blocks().fail_reads();
            }
            Damage::Messages => self.damage_message(at),
            // A majority stays intact, and one of its nodes has each message.
            Damage::Files if at < (count - 1) / 2 => {
                let description = self.hosts[at].blocks().damage_message_file(&mut self.rng);
                self.clients.outcome.damaged += usize::from(description.is_some());
                self.trace(format_args!("{description:?}, node {}", at + 1));
            }
            Damage::Files => {}
        }
    }

    /// Flips a bit in one message on some or all nodes, starting with the one at index `first`.
    fn damage_message(&mut self, first: usize) {
        let (count, history) = (self.hosts.len(), &self.clients.history);
        // Recent messages are the ones that consumers still need.
        let age_max = if self.rng.percent(70) { 10 } else { 1000 };
        let seq = history.last_published().saturating_sub(self.rng.below(age_max) as u64);
        let Some(payload) = history.published_number(seq).map(payload_of) else { return };
        for at in (first..first + self.rng.between(1, count)).map(|at| at % count) {
            if self.hosts[at].blocks().flip_bit_in(&payload, &mut self.rng) {
                self.clients.outcome.damaged += 1;
                self.trace(format_args!("sequence {seq} is damaged, node {}", at + 1));
            }
        }
        if !self.hosts.iter().any(|host| host.blocks().contains(&payload)) {
            self.trace(format_args!("sequence {seq} is in no block"));
            self.clients.history.allow_loss(seq);
        }
    }

    /// Rebuilds a follower that asks for it, on the scrubber's conditions: the others are current voters, and the
    /// leader can read all its messages.
    pub(super) fn grant_rebuild(&mut self) -> Result<(), String> {
        let now_ns = self.now_ns;
        let Some(at) = self.hosts.iter_mut().position(|host| host.node().is_some_and(|node| node.wants_rebuild()))
        else {
            return Ok(());
        };
        let Ok(leader) = self.leader() else { return Ok(()) };
        if !leader.may_grant_rebuild(now_ns) {
            return Ok(());
        }
        self.trace(format_args!("node {} is rebuilt", at + 1));
        self.clients.outcome.rebuilds += 1;
        self.hosts[at].node().map_or(Ok(()), |node| node.rebuild(now_ns))
    }
}
