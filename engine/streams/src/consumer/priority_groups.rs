//! Priority groups: the pinned client and overflow policies.

use natsfleet_core::collections::hash::Rng;
use serde_json::json;

use super::config::PriorityPolicy;
use super::pull::{PullRequest, NEVER};
use super::{status, Consumer, ConsumerContext};
use crate::store::BlockStorage;

const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Returns a random alphanumeric string.
pub(super) fn random_id(rng: &mut Rng, length: usize) -> String {
    (0..length).filter_map(|_| DIGITS.get(rng.below(62) as usize)).map(|&digit| char::from(digit)).collect()
}

/// The pinned client of a priority group, which receives all messages.
#[derive(Debug, Clone)]
pub(super) struct Pin {
    pub(super) group: Box<str>,
    /// The pin ID that its pull requests must carry.
    pub(super) id: Box<str>,
    /// When the client was pinned.
    pub(super) since_ns: i64,
    /// When the pin expires unless the client pulls again.
    until_ns: i64,
}

impl Consumer {
    fn pin_of(&self, group: &str) -> Option<&Pin> {
        self.leader.pins.iter().find(|pin| *pin.group == *group)
    }

    /// Returns whether the priority policy allows delivery to this request.
    pub(super) fn is_eligible(&self, request: &PullRequest, num_pending: u64) -> bool {
        match self.config.priority_policy {
            PriorityPolicy::PinnedClient => match self.pin_of(&request.group) {
                Some(pin) => pin.id == request.pin,
                None => request.pin.is_empty(),
            },
            PriorityPolicy::Overflow => {
                let has_threshold = request.min_pending > 0 || request.min_ack_pending > 0;
                let num_ack_pending = self.position.pending.num_ack_pending() as u64;
                !has_threshold
                    || (request.min_pending > 0 && num_pending >= request.min_pending)
                    || (request.min_ack_pending > 0 && num_ack_pending >= request.min_ack_pending)
            }
            PriorityPolicy::None | PriorityPolicy::Prioritized => true,
        }
    }

    /// Extends the pin that a request carries. Returns false if its pin ID is not the current one.
    pub(super) fn refresh_pin(&mut self, request: &PullRequest, now_ns: i64) -> bool {
        if self.config.priority_policy != PriorityPolicy::PinnedClient || request.pin.is_empty() {
            return true;
        }
        let until_ns = now_ns.saturating_add(self.config.priority_timeout);
        let pin = self.leader.pins.iter_mut().find(|pin| pin.group == request.group);
        pin.filter(|pin| pin.id == request.pin).map(|pin| pin.until_ns = until_ns).is_some()
    }

    /// Pins the client about to receive a message, if its group has no pinned client.
    pub(super) fn pin<B: BlockStorage>(&mut self, at: usize, ctx: &mut ConsumerContext<'_, B>) {
        let Some(request) = self.leader.waiting.list.get_mut(at).filter(|request| request.pin.is_empty()) else {
            return;
        };
        request.pin = random_id(ctx.rng, 22).into();
        let until_ns = ctx.now_ns.saturating_add(self.config.priority_timeout);
        let pin = Pin { group: request.group.clone(), id: request.pin.clone(), since_ns: ctx.now_ns, until_ns };
        let event = json!({"what": "pinned", "consumer": self.name, "group": pin.group, "pinned_id": pin.id});
        ctx.out.events.push(event.to_string());
        self.leader.pins.push(pin);
    }

    /// Removes a group's pin. Returns false if there is none.
    pub(crate) fn unpin<B: BlockStorage>(
        &mut self,
        group: &str,
        reason: &str,
        ctx: &mut ConsumerContext<'_, B>,
    ) -> bool {
        let Some(at) = self.leader.pins.iter().position(|pin| *pin.group == *group) else { return false };
        let pin = self.leader.pins.swap_remove(at);
        let event = json!({"what": "unpinned", "consumer": self.name, "group": group, "reason": reason});
        ctx.out.events.push(event.to_string());
        let account = ctx.setup.account;
        self.leader.waiting.list.retain(|request| {
            let stale = request.pin == pin.id && request.group == pin.group;
            if stale {
                status::send(ctx.out, account, &request.inbox, "423 Nats-Wrong-Pin-Id", Some(request.remaining()));
            }
            !stale
        });
        true
    }

    /// Unpins clients that have not pulled within `priority_timeout`.
    pub(super) fn expire_pins<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) {
        while let Some(pin) = self.leader.pins.iter().find(|pin| pin.until_ns <= ctx.now_ns) {
            let group = pin.group.clone();
            self.unpin(&group, "timeout", ctx);
        }
    }

    pub(super) fn pins_due_ns(&self) -> i64 {
        self.leader.pins.iter().map(|pin| pin.until_ns).min().unwrap_or(NEVER)
    }
}
