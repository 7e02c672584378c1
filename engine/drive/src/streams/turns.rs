//! The log's side of the loop: what goes into a turn, and what follows from it.

use std::collections::BTreeSet;
use std::sync::Arc;

use natsfleet_streams::error_codes::ErrorCode;
use natsfleet_streams::entry;
use natsfleet_streams::groups::{Committed, Notice, Refused, Role, Turn};
use natsfleet_streams::stream::{Address, Refusal};
use serde_json::json;

use super::keeper::Keeper;
use super::meta::META;
use super::Event;

/// With more than this uncommitted, a stream's further entries are queued and its publishers throttled.
const UNCOMMITTED_BYTES_MAX: usize = 24 << 20;
/// A packet up to this size says no more than that a node is there, or what it has: it is sent however much waits.
const SMALL_PACKET_BYTES: usize = 4 << 10;

/// The text of a notice about damage.
pub(super) fn finding(notice: &Notice) -> Option<String> {
    Some(match notice {
        Notice::Damaged { segment, from, to } => format!("segment {segment} of the log is damaged from {from} to {to}"),
        Notice::Cut { segment, from } => {
            format!("segment {segment} of the log ends with an unacknowledged partial write at {from}")
        }
        Notice::Lost { group, first, last } => format!("entries {first} to {last} of group {group} are lost"),
        Notice::Fenced { group } => format!("group {group} is damaged here and comes again from other nodes"),
        Notice::Quarantined { segment } => format!("segment {segment} of the log cannot be read"),
        _ => return None,
    })
}

/// What clients hear while a group has no leader, or another one.
pub(super) fn unavailable() -> Refusal {
    Refusal::from(ErrorCode::Unavailable)
}

impl Keeper {
    /// Gives the log what a stream has for it.
    pub(super) fn propose(&mut self, group: u32) {
        let Some(hosted) = self.streams.get_mut(&group) else { return };
        let Some(entry) = hosted.entry.take().filter(|entry| !entry.is_empty()) else { return };
        if let Some(index) = &mut hosted.unlogged {
            *index += 1;
            return self.unlogged.push((group, *index, entry.into_bytes()));
        }
        hosted.queued.push_back(entry.into_bytes());
        self.propose_queued(group);
    }

    pub(super) fn has_room(&self, group: u32) -> bool {
        self.groups.buffered_bytes(group) <= UNCOMMITTED_BYTES_MAX || self.groups.role(group) != Some(Role::Leader)
    }

    /// Proposes a stream's queued entries in order, as far as its group has room.
    fn propose_queued(&mut self, group: u32) {
        while self.streams.get(&group).is_some_and(|hosted| !hosted.queued.is_empty()) {
            if !self.has_room(group) {
                self.backlogged.insert(group);
                return;
            }
            if let Some(entry) = self.streams.get_mut(&group).and_then(|hosted| hosted.queued.pop_front()) {
                self.append(group, entry);
            }
        }
    }

    /// Retries the streams with queued entries, and tells the forwarding thread which are left.
    fn drain_backlog(&mut self) {
        if self.backlogged.is_empty() {
            return;
        }
        for group in std::mem::take(&mut self.backlogged) {
            self.propose_queued(group);
        }
        let streams = self.backlogged.iter().filter_map(|group| self.streams.get(group));
        let bytes = streams.flat_map(|hosted| &hosted.queued).map(Vec::len).sum();
        if self.exchange.set_queued(&self.backlogged, bytes) {
            self.forwarding.wake_thread.raise();
        }
    }

    fn append(&mut self, group: u32, entry: Vec<u8>) {
        let (data, now_ns) = (Arc::new(entry), self.elapsed_ns());
        let refused = match self.groups.propose(group, Arc::clone(&data), now_ns) {
            Ok(_) => return,
            Err(refused) => refused,
        };
        let Some(hosted) = self.streams.get_mut(&group) else { return };
        match refused {
            // Whoever leads answers publishers.
            Refused::NotLeader(_) | Refused::Unknown => {
                let orders = std::mem::take(&mut hosted.orders);
                self.refuse_orders(orders);
            }
            Refused::Busy => hosted.stream.refuse_entry(&data, &unavailable(), &mut self.effects),
            Refused::Log(fault) => {
                let refusal = Refusal::new(ErrorCode::StoreFailed, fault.to_string());
                hosted.stream.refuse_entry(&data, &refusal, &mut self.effects);
            }
        }
        self.settle(group);
    }

    /// Says to those who wait that this node cannot do it any more. It may be done all the same: the next leader decides.
    pub(super) fn refuse_orders(&self, tickets: BTreeSet<u64>) {
        self.outbox.put(tickets.into_iter().map(|ticket| Event::Answer { ticket, result: Err(unavailable()) }));
    }

    /// Writes all entries, syncs once, and does what follows.
    pub(super) fn commit(&mut self) {
        for group in std::mem::take(&mut self.waiting) {
            self.propose(group);
        }
        self.drain_backlog();
        self.apply_unlogged();
        self.keep_up();
        let (now_ns, mut turn) = (self.elapsed_ns(), std::mem::take(&mut self.turn));
        self.groups.tick(now_ns);
        self.groups.ahead(now_ns, &mut turn.packets);
        self.send(&mut turn);
        // What waits for no disk goes out before it.
        self.hand_out();
        self.groups.turn(now_ns, &mut turn);
        // Others wait for what this node has on disk now.
        self.send(&mut turn);
        self.hand_out();
        self.discard();
        if let Some(stamp) = self.stamp.take_if(|_| self.groups.fault().is_none()) {
            // If this fails the old stamp stays, which at worst costs another rejoin.
            let _renewed = stamp.renew();
        }
        let applied: usize = turn.committed.iter().map(|entry| entry.data.len()).sum();
        self.follow(&mut turn);
        self.watch_space(applied as u64);
        self.turn = turn;
    }

    /// Applies entries of streams in memory.
    pub(super) fn apply_unlogged(&mut self) {
        for (group, index, data) in std::mem::take(&mut self.unlogged) {
            self.apply(group, index, &data);
            self.leave_room(data);
        }
    }

    fn follow(&mut self, turn: &mut Turn) {
        for snapshot in turn.snapshots.drain(..) {
            self.follow_state(snapshot);
        }
        for Committed { group, index, term, data } in turn.committed.drain(..) {
            if group == META {
                let replaced = self.meta.committed(index, term);
                self.refuse_orders(replaced);
                self.outbox.put([Event::Meta { index, data: data.to_vec() }]);
                continue;
            }
            if !entry::is_known(&data) {
                self.is_halted = true;
                return self.report(group, &json!({"what": "unknown_format", "index": index}));
            }
            self.apply(group, index, &data);
            self.note_applied(group, data.len());
            self.write_down_if_due(group, data.len());
            if let Some(data) = Arc::into_inner(data) {
                self.leave_room(data);
            }
        }
        for (group, role) in turn.roles.drain(..) {
            self.take_role(group, role);
        }
        for (_, ticket, index) in turn.reads.drain(..) {
            self.answer(ticket, index.map(|_| "{}".into()).ok_or_else(unavailable));
        }
        self.checkpoints.queued.extend(turn.behind.drain(..));
        self.outbox.put(turn.members.drain(..).map(|through| {
            let nodes = through.voters.iter().map(|peer| peer.node).collect();
            Event::Members { group: through.group, order: through.order, nodes }
        }));
        turn.notices.drain(..).for_each(|notice| self.take_notice(&notice));
    }

    fn take_notice(&mut self, notice: &Notice) {
        match *notice {
            Notice::Refusing(_) | Notice::Resumed => self.report_failure(),
            Notice::Recovered { group, last } => self.report(group, &json!({"what": "recovered", "last": last})),
            Notice::Diverged { group: META } => self.report(META, &json!({"what": "diverged"})),
            Notice::Diverged { group } => {
                self.diverged.insert(group);
                self.rebuild_diverged();
            }
            Notice::Restarted { .. } => self.compare_all(),
            Notice::Quarantined { .. } => {
                self.report(META, &json!({"what": "quarantined", "reason": finding(notice), "path": "log/quarantine"}));
            }
            _ => self.outbox.put(finding(notice).map(Event::Found)),
        }
    }

    /// Sends packets to their nodes, as messages. What is lost comes again.
    fn send(&mut self, turn: &mut Turn) {
        let address = Address { account: self.system_account, watch: 0 };
        for (node, packet) in turn.packets.drain(..) {
            if packet.len() <= SMALL_PACKET_BYTES || self.exchange.takes_packets() {
                self.effects.send(address, format!("{}{node}", self.raft_prefix).as_bytes(), b"", b"", &packet);
            }
        }
    }

    /// This node leads a group, or does not any more.
    pub(super) fn take_role(&mut self, group: u32, role: Role) {
        let leads = role == Role::Leader;
        if group == META {
            if !leads {
                let tickets = self.meta.take_tickets();
                self.refuse_orders(tickets);
            }
        } else {
            // Nobody has opened it yet.
            let Some(hosted) = self.streams.get_mut(&group) else { return };
            if hosted.leads != leads {
                hosted.leads = leads;
                hosted.stream.lead(leads, self.now_ns, &mut self.effects);
            }
            if !leads {
                hosted.queued.clear();
                let orders = std::mem::take(&mut hosted.orders);
                self.refuse_orders(orders);
            }
            self.settle(group);
            self.compare_from_start(group);
        }
        let leader = self.leader(Some(role));
        self.outbox.put([Event::Role { group, role, leader, term: self.groups.term(group) }]);
    }

    /// The number of the node that leads, as somebody with this role knows it; 0 for nobody.
    pub(super) fn leader(&self, role: Option<Role>) -> u32 {
        match role {
            Some(Role::Leader) => self.me().node,
            Some(Role::Follower(Some(leader))) => leader.node,
            _ => 0,
        }
    }

    fn apply(&mut self, group: u32, index: u64, data: &[u8]) {
        if let Some(hosted) = self.streams.get_mut(&group).filter(|hosted| hosted.stream.applied() < index) {
            hosted.stream.apply(index, data, &mut self.effects);
            self.settle(group);
        }
    }
}
