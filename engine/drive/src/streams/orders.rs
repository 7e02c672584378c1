//! What the control plane asks of a stream that is open, or of its group.

use natsfleet_streams::error_codes::ErrorCode;
use natsfleet_streams::groups::Refused;
use natsfleet_streams::stream::Refusal;
use serde_json::{json, Value};

use super::keeper::Keeper;
use super::turns::unavailable;
use super::{Allowance, Event};

/// How often is tried what had to wait.
const RETRY_NS: u64 = 500_000_000;

impl Keeper {
    /// Answers an order or a question.
    pub(super) fn answer(&self, ticket: u64, result: Result<String, Refusal>) {
        self.outbox.put([Event::Answer { ticket, result }]);
    }

    fn answer_unknown(&self, ticket: u64) {
        self.answer(ticket, Err(ErrorCode::StreamNotFound.into()));
    }

    /// Limits what streams take.
    pub(super) fn allow(&mut self, account: Option<u32>, allowance: Allowance) {
        self.allowances.set(account, allowance);
    }

    /// Has a stream that this node leads do something; the answer comes when it is committed.
    pub(super) fn order(&mut self, group: u32, text: &str, ticket: u64) {
        let Some(hosted) = self.streams.get_mut(&group) else { return self.answer_unknown(ticket) };
        if !hosted.leads {
            return self.answer(ticket, Err(unavailable()));
        }
        hosted.stream.order(text, ticket, self.now_ns, &mut self.effects);
        hosted.orders.insert(ticket);
        self.settle(group);
    }

    /// Gives messages in the form of a backup.
    pub(super) fn archive(&mut self, group: u32, (from, to): (u64, u64), bytes: usize, ticket: u64) {
        let Some(hosted) = self.streams.get_mut(&group) else { return self.answer_unknown(ticket) };
        let mut data = Vec::with_capacity(bytes);
        match hosted.stream.archive(from, to, bytes, &mut data) {
            Ok(next) => self.outbox.put([Event::Piece { ticket, next, data }]),
            Err(refusal) => self.answer(ticket, Err(refusal)),
        }
    }

    /// Takes messages of a backup; the answer says how many bytes of it.
    pub(super) fn restore(&mut self, group: u32, entries: &[u8], ticket: u64) {
        if let Some(refusal) = self.refusal(group, entries.len() as u64) {
            return self.answer(ticket, Err(refusal));
        }
        let Some(hosted) = self.streams.get_mut(&group) else { return self.answer_unknown(ticket) };
        if !hosted.leads {
            return self.answer(ticket, Err(unavailable()));
        }
        let taken = hosted.stream.restore_messages(entries, &mut self.effects);
        self.settle(group);
        self.answer(ticket, Ok(format!("{{\"taken\": {taken}}}")));
    }

    /// Asks a stream something.
    pub(super) fn view(&mut self, group: u32, question: &str, ticket: u64) {
        let Some(hosted) = self.streams.get_mut(&group) else { return self.answer_unknown(ticket) };
        let result = hosted.stream.view(question, self.now_ns);
        if hosted.stream.is_damaged() {
            self.settle(group);
        }
        self.answer(ticket, result);
    }

    /// A group that this node leads is to live on these nodes: an event tells when it does.
    pub(super) fn change_members(&mut self, group: u32, order: u64, nodes: Vec<u32>) {
        if let Err(text) = self.put_into_log(group) {
            self.outbox.put([Event::Found(format!("group {group} cannot be replicated: {text}"))]);
            return;
        }
        self.moving.insert(group, (order, nodes));
        self.change_all();
    }

    /// Tries again what the log could not take.
    fn change_all(&mut self) {
        let now_ns = self.elapsed_ns();
        let groups = &mut self.groups;
        self.moving.retain(|&group, (order, nodes)| {
            let refused = groups.change_members(group, *order, nodes, now_ns).err();
            refused.is_some_and(|why| matches!(why, Refused::Busy | Refused::Log(_) | Refused::NotLeader(None)))
        });
    }

    /// When `keep_up` has something to do.
    pub(super) fn upkeep_due_ns(&self) -> Option<u64> {
        let waits = !self.moving.is_empty() || !self.damaged.is_empty() || !self.diverged.is_empty();
        let due = waits.then_some(self.upkeep_ns).into_iter().chain(self.states_due_ns());
        due.chain(self.comparing.due_ns())
            .chain(self.transfer_due_ns())
            .chain(self.space.due_ns())
            .chain(self.checkpoints.due_ns())
            .min()
    }

    /// Goes on with what had to wait.
    pub(super) fn keep_up(&mut self) {
        let now_ns = self.elapsed_ns();
        if now_ns >= self.upkeep_ns {
            self.upkeep_ns = now_ns + RETRY_NS;
            self.change_all();
            self.ask_for_rebuilding();
            self.rebuild_diverged();
        }
        self.hand_over(now_ns);
        self.give_states();
        self.ask_for_hashes();
        self.run_checkpoints();
    }

    /// Has a majority say that this node still leads a group; the answer comes with a later turn.
    pub(super) fn confirm(&mut self, group: u32, ticket: u64) {
        if self.groups.read(group, ticket, self.elapsed_ns()).is_err() {
            self.answer(ticket, Err(unavailable()));
        }
    }

    /// A stream in memory looks like a group of one.
    fn view_of_one(&self, applied: u64) -> Value {
        let me = self.me().node;
        let none: [u32; 0] = [];
        json!({"leader": me, "term": 1, "commit": applied, "applied": applied, "voters": [me], "others": none})
    }

    /// How a group looks from here.
    pub(super) fn group_view(&self, group: u32, ticket: u64) {
        match self.raft_status(group) {
            Some(status) => self.answer(ticket, Ok(status.to_string())),
            None => self.answer_unknown(ticket),
        }
    }

    /// The state of this node's replica, and on a leader that of the followers.
    pub(super) fn raft_status(&self, group: u32) -> Option<Value> {
        let Some(view) = self.groups.view(group, self.elapsed_ns()) else {
            return self.streams.get(&group).map(|hosted| self.view_of_one(hosted.stream.applied()));
        };
        let applied = self.streams.get(&group).map_or_else(|| self.meta.applied(), |hosted| hosted.stream.applied());
        let others = view.others.iter().map(|other| {
            json!({
                "node": other.peer.node, "lag": other.lag, "silent_ns": other.silent_ns, "alive": other.alive,
                "current": other.current,
            })
        });
        Some(json!({
                    "leader": self.leader(self.groups.role(group)),
                    "term": view.term,
                    "commit": view.commit,
                    "applied": applied,
                    "floor": view.floor,
                    "last": view.last,
                    "last_term": view.last_term,
                    "vote": view.vote,
                    "is_wanted": view.is_wanted,
                    "is_changing": view.is_changing,
                    "voters": view.voters.iter().map(|peer| peer.node).collect::<Vec<_>>(),
                    "others": others.collect::<Vec<_>>(),
        }))
    }
}
