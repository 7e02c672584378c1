//! Priority groups: the pinned client and overflow policies.

use natsfleet_core::collections::hash::Rng;
use serde::{Deserialize, Serialize};

use super::pull::{PullRequest, NEVER};
use super::{status, Consumer, ConsumerContext};
use crate::api::PriorityPolicy;
use crate::api::{Notification, NotificationKind, WallClock};
use crate::store::BlockStorage;

const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Returns a random alphanumeric string.
pub(super) fn random_id(rng: &mut Rng, length: usize) -> String {
    (0..length).filter_map(|_| DIGITS.get(rng.below(62) as usize)).map(|&digit| char::from(digit)).collect()
}

/// The pinned client, which receives all messages. A consumer's groups share one pin.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub(super) struct Pin {
    pub(super) group: Box<str>,
    /// The pin ID that its pull requests must carry.
    pub(super) id: Box<str>,
    /// When the client was pinned.
    pub(super) since_ns: i64,
    /// When the pin expires unless the client pulls again.
    until_ns: i64,
    /// The numbers of the pull request and of the message that have told the client the ID. Only that leader knows them.
    #[serde(skip)]
    announced_by: Option<(u32, u64)>,
}

impl Pin {
    /// Returns the pin as the next leader receives it.
    pub(super) fn encode(&self, clock: WallClock) -> Vec<u8> {
        let (since_ns, until_ns) = (clock.to_wall(self.since_ns), clock.to_wall(self.until_ns));
        serde_json::to_vec(&Self { since_ns, until_ns, ..self.clone() }).unwrap_or_default()
    }
}

impl Consumer {
    /// Returns whether the priority policy allows delivery to this request.
    pub(super) fn is_eligible(&self, request: &PullRequest, num_pending: u64) -> bool {
        match self.config.priority_policy {
            PriorityPolicy::PinnedClient => match &self.leader.pin {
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

    /// Returns the index of the request that gets the next message. Requests that are passed over lose their turn, and
    /// those with an outdated pin ID end.
    #[inline]
    pub(super) fn select_request<B: BlockStorage>(
        &mut self,
        is_redelivery: bool,
        ctx: &mut ConsumerContext<'_, B>,
    ) -> Option<usize> {
        let policy = self.config.priority_policy;
        match policy {
            PriorityPolicy::None => return self.leader.waiting.list.iter().position(|request| !request.is_held),
            PriorityPolicy::Prioritized => return self.leader.waiting.highest_priority(),
            PriorityPolicy::Overflow | PriorityPolicy::PinnedClient => {}
        }
        let num_pending = self.num_pending(ctx.store) + u64::from(is_redelivery);
        for _ in 0..self.leader.waiting.list.len() {
            let first = self.leader.waiting.list.front()?;
            let is_eligible = self.is_eligible(first, num_pending);
            if is_eligible && !first.is_held {
                return Some(0);
            }
            let request = self.leader.waiting.list.pop_front()?;
            if is_eligible || request.pin.is_empty() {
                self.leader.waiting.list.push_back(request);
            } else {
                let remaining = Some(request.remaining());
                status::send(ctx.out, ctx.setup.account, &request.inbox, "423 Nats-Wrong-Pin-Id", remaining);
            }
        }
        None
    }

    /// Extends the pin that a request carries. Returns false if it carries an ID and another client is pinned.
    pub(super) fn refresh_pin(&mut self, request: &PullRequest, now_ns: i64) -> bool {
        let Some(pin) = self.leader.pin.as_mut().filter(|_| !request.pin.is_empty()) else { return true };
        if pin.id == request.pin {
            pin.until_ns = now_ns.saturating_add(self.config.priority_timeout);
        }
        pin.id == request.pin
    }

    /// Pins the client about to receive `seq`, if none is pinned and it named a group. Returns whether it did.
    pub(super) fn pin<B: BlockStorage>(
        &mut self,
        request: &mut PullRequest,
        seq: u64,
        ctx: &mut ConsumerContext<'_, B>,
    ) -> bool {
        if self.leader.pin.is_some() || request.group.is_empty() {
            return false;
        }
        request.pin = random_id(ctx.rng, 22).into();
        let until_ns = ctx.now_ns.saturating_add(self.config.priority_timeout);
        let pin = Pin {
            group: request.group.clone(),
            id: request.pin.clone(),
            since_ns: ctx.now_ns,
            until_ns,
            announced_by: Some((request.number, seq)),
        };
        let (group, pinned_id) = (pin.group.to_string(), pin.id.to_string());
        ctx.out.events.push(Notification { group, pinned_id, ..NotificationKind::Pinned.of(&self.name) });
        self.leader.pin = Some(pin);
        true
    }

    /// Removes a pin whose first delivery has reached nobody. It would keep the other clients waiting until it expires.
    pub(super) fn drop_unannounced_pin(&mut self, request: u32, seq: u64) {
        self.leader.pin.take_if(|pin| pin.announced_by == Some((request, seq)));
    }

    /// Continues the previous leader's pin, which comes in a note or as a pull request without a reply subject.
    pub(super) fn adopt_pin(&mut self, body: &[u8], clock: WallClock, now_ns: i64) {
        if self.config.priority_policy == PriorityPolicy::PinnedClient && self.leader.pin.is_none() {
            let until_ns = now_ns.saturating_add(self.config.priority_timeout);
            let pin = serde_json::from_slice::<Pin>(body).ok();
            let pin = pin.filter(|pin| self.config.priority_groups.iter().any(|group| **group == *pin.group));
            self.leader.pin = pin.map(|pin| Pin { since_ns: clock.to_timer(pin.since_ns), until_ns, ..pin });
        }
    }

    /// Removes the pin. Its waiting requests end when there is a message for them.
    pub(crate) fn unpin<B: BlockStorage>(&mut self, group: &str, reason: &str, ctx: &mut ConsumerContext<'_, B>) {
        self.leader.pin = None;
        let (group, reason) = (group.into(), reason.into());
        ctx.out.events.push(Notification { group, reason, ..NotificationKind::Unpinned.of(&self.name) });
    }

    /// Unpins a client that has not pulled within `priority_timeout`.
    pub(super) fn expire_pin<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) {
        if let Some(pin) = self.leader.pin.take_if(|pin| pin.until_ns <= ctx.now_ns) {
            self.unpin(&pin.group, "timeout", ctx);
        }
    }

    pub(super) fn pin_due_ns(&self) -> i64 {
        self.leader.pin.as_ref().map_or(NEVER, |pin| pin.until_ns)
    }
}
