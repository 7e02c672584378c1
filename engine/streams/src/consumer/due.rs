//! What a consumer does because time passes: redelivery, heartbeats, ends of requests, inactivity.

use serde_json::json;

use super::config::AckPolicy;
use super::request::{ASK_NS, NEVER};
use super::{status, Consumer, Tools};
use crate::store::Blocks;
use crate::stream::Address;

/// Deliveries are in the log after this time at the latest.
const RECORD_NS: i64 = 250_000_000;
/// Messages and takers without a delivery for so long are a fault.
const STUCK_NS: i64 = 5_000_000_000;

impl Consumer {
    /// When the consumer is to be looked at, [`NEVER`] for not by itself.
    pub(crate) fn due_ns(&self) -> i64 {
        let record = if self.work.runs.is_empty() { NEVER } else { self.work.runs_since_ns + RECORD_NS };
        let paused = if self.paused_until_ns == i64::MIN { NEVER } else { self.paused_until_ns };
        let wake = if self.work.wake_ns > 0 { self.work.wake_ns } else { NEVER };
        let stuck = if self.work.stuck_since_ns > 0 { self.work.stuck_since_ns + STUCK_NS } else { NEVER };
        let beat = if self.work.push.bound { self.work.push.beat_due_ns } else { NEVER };
        [
            record,
            paused,
            wake,
            stuck,
            beat,
            self.work.ack_due_ns,
            self.work.waiting.due_ns(),
            self.pins_due_ns(),
            self.idle_due_ns(),
        ]
        .into_iter()
        .fold(NEVER, i64::min)
    }

    /// When it has been left alone for too long. A message within its `ack_wait` counts as activity.
    fn idle_due_ns(&self) -> i64 {
        let is_working = self.work.ack_due_ns != NEVER && self.position.pending.waiting() > 0;
        let in_use = is_working || self.work.push.bound || !self.work.waiting.list.is_empty();
        match self.config.inactive_threshold {
            threshold if threshold > 0 && !in_use => self.work.active_ns.saturating_add(threshold),
            _ => NEVER,
        }
    }

    pub(super) fn beat_after(&self, now_ns: i64) -> i64 {
        match self.config.idle_heartbeat {
            beat if beat > 0 && self.config.is_push() => now_ns + beat,
            _ => NEVER,
        }
    }

    /// Does what is due.
    pub(crate) fn tick<B: Blocks>(&mut self, tools: &mut Tools<'_, B>) {
        let now_ns = tools.now_ns;
        if self.work.ack_due_ns <= now_ns {
            self.redeliver(tools);
        }
        if self.work.waiting.due_ns() <= now_ns {
            self.tend_requests(tools);
        }
        if self.work.push.bound && self.work.push.beat_due_ns <= now_ns {
            let (to, stalled) = (self.config.deliver_subject.as_bytes(), self.work.push.asked());
            status::heartbeat(tools.out, tools.setup.account, to, self.position.delivered, stalled);
            self.work.push.beat_due_ns = self.beat_after(now_ns);
            if self.config.ack_policy == AckPolicy::FlowControl && self.position.pending.waiting() > 0 {
                self.ask_how_far(tools);
            }
        }
        if !self.work.runs.is_empty() && self.work.runs_since_ns + RECORD_NS <= now_ns {
            self.record_deliveries(tools.out);
        }
        if self.work.wake_ns <= now_ns {
            self.work.wake_ns = 0;
        }
        if self.paused_until_ns != i64::MIN && self.paused_until_ns <= now_ns {
            self.paused_until_ns = i64::MIN;
            let note = json!({"what": "resumed", "consumer": self.name, "pause_until": self.config.pause_until});
            tools.out.notes.push(note.to_string());
        }
        self.expire_pins(tools);
        if self.idle_due_ns() <= now_ns {
            tools.out.notes.push(json!({"what": "inactive", "consumer": self.name}).to_string());
            self.work.active_ns = now_ns; // it is told again if nobody removes the consumer
        }
        self.watch_over(tools);
    }

    /// Messages whose acknowledgement is overdue are delivered again.
    fn redeliver<B: Blocks>(&mut self, tools: &mut Tools<'_, B>) {
        let overdue = |due_ns: i64| due_ns <= tools.now_ns;
        let late: Vec<u64> =
            self.position.pending.iter().filter(|open| overdue(open.due_ns)).map(|open| open.seq).collect();
        for seq in late {
            self.work.active_ns = tools.now_ns;
            self.requeue(seq, tools.out);
        }
        self.work.ack_due_ns = self.position.pending.iter().map(|open| open.due_ns).min().unwrap_or(NEVER);
    }

    /// Ends requests whose time is up, or that wanted only what was there and have got some of it. Tells the others that
    /// nothing happened.
    fn tend_requests<B: Blocks>(&mut self, tools: &mut Tools<'_, B>) {
        let (now_ns, account, last) = (tools.now_ns, tools.setup.account, self.position.delivered);
        let (consumer, group) = (self.number, u64::from(tools.setup.group) << 32);
        self.work.waiting.list.retain_mut(|request| {
            if request.expires_ns <= now_ns {
                status::send(tools.out, account, &request.inbox, "408 Request Timeout", Some(request.rest()));
                return false;
            }
            if request.has_enough() {
                status::send(tools.out, account, &request.inbox, "404 No Messages", None);
                return false;
            }
            if request.beat_due_ns <= now_ns {
                status::heartbeat(tools.out, account, &request.inbox, last, b"");
                request.beat_due_ns = now_ns + request.heartbeat_ns;
            }
            if request.ask_due_ns <= now_ns {
                tools.out.ask(Address { account, watch: group | u64::from(consumer) }, &request.inbox);
                request.ask_due_ns = now_ns + ASK_NS;
            }
            true
        });
        self.work.active_ns = now_ns;
    }

    /// Messages are there, somebody waits for them, and no rule holds them back: then something must be delivered.
    fn watch_over<B: Blocks>(&mut self, tools: &mut Tools<'_, B>) {
        let free = self.held_back(tools.now_ns).is_none();
        if !free || (self.work.again.is_empty() && self.behind(tools.store) == 0) {
            self.work.stuck_since_ns = 0;
        } else if self.work.stuck_since_ns == 0 {
            self.work.stuck_since_ns = tools.now_ns;
        } else if tools.now_ns - self.work.stuck_since_ns >= STUCK_NS {
            tools.out.notes.push(json!({"what": "stuck", "consumer": self.name}).to_string());
            self.work.stuck_since_ns = tools.now_ns;
            self.work.behind = None; // the one thing that may be wrong without a trace
        }
    }

    /// Which rule keeps it from delivering.
    pub(super) fn held_back(&self, now_ns: i64) -> Option<&'static str> {
        let push = &self.work.push;
        if self.is_paused(now_ns) {
            return Some("the consumer is paused");
        }
        if self.config.is_push() && !push.bound {
            return Some("no client subscribes to the deliver subject");
        }
        if !self.config.is_push() && self.work.waiting.list.is_empty() {
            return Some("no client is pulling");
        }
        if push.is_stalled() {
            return Some("a flow control request is not answered");
        }
        if self.work.wake_ns > now_ns {
            return Some("rate_limit_bps or the replay policy delays the next message");
        }
        if self.is_full() && self.work.again.is_empty() && self.config.ack_policy != AckPolicy::None {
            return Some("max_ack_pending is reached");
        }
        let turn = |request| self.is_its_turn(request, self.work.behind.unwrap_or(0));
        if !self.config.is_push() && !self.work.waiting.list.iter().any(|request| request.left > 0 && turn(request)) {
            return Some("no pull request meets the priority policy");
        }
        None
    }

    /// Since when it should deliver and does not.
    pub(super) fn stuck_since_ns(&self) -> Option<i64> {
        Some(self.work.stuck_since_ns).filter(|&since| since > 0)
    }
}
