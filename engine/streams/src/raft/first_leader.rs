//! Starts a new group without an election, so that it serves after one write on each node.
//! See `docs/design/raft.md#replication`.
//!
//! All initial voters derive the same leader of term 1, and each begins with its vote for it and with its first entry.

use std::sync::Arc;

use super::log::{Entry, EntryType};
use super::message::Message;
use super::replica::{Context, Replica};
use super::types::{GroupId, PeerId};
use super::MultiRaft;
use crate::wal::WalFiles;

const FIRST_TERM: u64 = 1;

impl<F: WalFiles> MultiRaft<F> {
    /// Like `create`, without an election. Either all initial voters of a group use this, or none does.
    pub fn create_with_leader(&mut self, group: GroupId, initial_voters: &[PeerId], now_ns: u64) {
        let is_new = !self.replicas.contains_key(&group) && initial_voters.contains(&self.peer_id());
        self.create(group, initial_voters, now_ns);
        if is_new && initial_voters.len() > 1 {
            self.with_replica(group, now_ns, Replica::begin_first_term);
        }
    }
}

impl Replica {
    fn begin_first_term(&mut self, ctx: &mut Context<'_>) {
        let Some(&leader) = self.members().voters.iter().find(|&&peer| self.election_rank(peer) == 1) else { return };
        (self.term, self.vote) = (FIRST_TERM, leader);
        if leader == self.me {
            return self.become_leader(ctx);
        }
        let matched = self.append_entry(Entry { term: FIRST_TERM, entry_type: EntryType::Noop, data: Arc::default() });
        // The leader's first message may have arrived before the group existed here.
        self.send(leader, Message::AppendAccepted { matched, round: 0 }, ctx);
    }

    /// Returns whether a message begins the first term, although this log is beyond that point. Either it is a delayed
    /// one, or its sender has forgotten the group and would give other entries the same indexes and term.
    pub(super) fn is_repeated_start(&self, term: u64, message: &Message) -> bool {
        let is_start = matches!(message, Message::Append(append) if append.commit == 0);
        is_start && (term, self.term) == (FIRST_TERM, FIRST_TERM) && self.log.last_index() > 1
    }
}
