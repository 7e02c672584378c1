//! Groups that other nodes are to lead. A stream comes to rest before: what it delivered is in the log then, and what clients say to
//! that has arrived. So the next leader delivers nothing again that is being worked on.

use natsfleet_streams::groups::{PeerId, Role, View};

use super::keeper::Keeper;

/// How long a stream rests at most before its lead passes on: answers of clients take no longer, as a rule.
const REST_NS: u64 = 100_000_000;
/// The log offers the lead for so long.
const PATIENCE_NS: u64 = 1_000_000_000;

/// A transfer that is under way.
#[derive(Debug, Clone, Copy)]
pub(super) struct Transfer {
    node: u32,
    /// When the lead is offered, and then when it is kept after all.
    due_ns: u64,
    is_offered: bool,
}

impl Keeper {
    /// Another node is to lead a group; 0 for the one that is most up to date. Who asks again finds that it has rested enough.
    pub(super) fn transfer(&mut self, group: u32, node: u32) {
        let now_ns = self.elapsed_ns();
        if self.groups.role(group) != Some(Role::Leader) || self.heir(group, node, now_ns).is_none() {
            return;
        }
        let mut due_ns = now_ns;
        if let Some(hosted) = self.streams.get_mut(&group) {
            hosted.stream.rest(true, &mut self.effects);
            self.settle(group);
            if !self.transfers.contains_key(&group) {
                due_ns += REST_NS;
            }
        }
        self.transfers.insert(group, Transfer { node, due_ns, is_offered: false });
    }

    fn heir(&self, group: u32, node: u32, now_ns: u64) -> Option<PeerId> {
        let View { voters, others, .. } = self.groups.view(group, now_ns)?;
        let able = others.iter().filter(|other| other.alive && voters.contains(&other.peer));
        let wanted = able.filter(|other| node == 0 || other.peer.node == node);
        wanted.min_by_key(|other| (other.is_full, other.lag)).map(|other| other.peer)
    }

    /// When `hand_over` has something to do.
    pub(super) fn transfer_due_ns(&self) -> Option<u64> {
        self.transfers.values().map(|transfer| transfer.due_ns).min()
    }

    /// Offers the lead of groups that have rested, and goes on with those that nobody took.
    pub(super) fn hand_over(&mut self, now_ns: u64) {
        let due: Vec<(u32, Transfer)> = self.transfers.iter().map(|(group, transfer)| (*group, *transfer)).collect();
        for (group, transfer) in due.into_iter().filter(|(_, transfer)| transfer.due_ns <= now_ns) {
            let heir = self.heir(group, transfer.node, now_ns).filter(|_| !transfer.is_offered);
            // Who does not lead any more has nothing to hand over.
            if heir.is_some_and(|heir| self.groups.transfer(group, heir, now_ns).is_ok()) {
                let offered = Transfer { due_ns: now_ns + PATIENCE_NS, is_offered: true, ..transfer };
                self.transfers.insert(group, offered);
                continue;
            }
            self.transfers.remove(&group);
            if let Some(hosted) = self.streams.get_mut(&group) {
                hosted.stream.rest(false, &mut self.effects);
                self.settle(group);
            }
        }
    }
}
