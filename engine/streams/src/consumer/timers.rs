//! Consumer timers: redelivery, heartbeats, pull expiry and inactivity.

use natsfleet_core::role_link::stream_output::{begin_forward, InboxProbe};

use super::position::SequencePair;
use super::pull::{PullRequest, NEVER, WATCH_RENEW_NS};
use super::{status, Consumer, ConsumerContext};
use crate::api::AckPolicy;
use crate::api::{Address, Effects, StreamSetup, WallClock};
use crate::api::{Notification, NotificationKind};
use crate::store::BlockStorage;

/// Maximum delay before deliveries are proposed to the Raft log.
const RECORD_DELAY_NS: i64 = 250_000_000;
/// A consumer that could deliver but has not for this long is reported as stuck.
const STUCK_NS: i64 = 5_000_000_000;
/// An inactive consumer that has not been deleted is reported again, but no sooner than this. Each report starts a
/// deletion, so a tiny `inactive_threshold` would otherwise keep the JetStream role busy.
const INACTIVE_REPEAT_MIN_NS: i64 = 1_000_000_000;

impl Consumer {
    /// Returns the next timer deadline, or [`NEVER`].
    pub(crate) fn due_ns(&self) -> i64 {
        let record = if self.leader.runs.is_empty() { NEVER } else { self.leader.runs_since_ns + RECORD_DELAY_NS };
        let paused = if self.paused_until_ns == i64::MIN { NEVER } else { self.paused_until_ns };
        let wake = if self.leader.wake_ns > 0 { self.leader.wake_ns } else { NEVER };
        let stuck = if self.leader.stuck_since_ns > 0 { self.leader.stuck_since_ns + STUCK_NS } else { NEVER };
        let heartbeat = if self.leader.push.bound { self.leader.push.heartbeat_due_ns } else { NEVER };
        [
            record,
            paused,
            wake,
            stuck,
            heartbeat,
            self.leader.push.acks_due_ns.unwrap_or(NEVER),
            self.leader.push.confirmation.as_ref().map_or(NEVER, |confirmation| confirmation.due_ns()),
            self.report_due_ns(),
            self.leader.ack_due_ns,
            self.leader.waiting.due_ns(),
            self.leader.waiting.absent_due_ns(),
            self.leader.stale_deliveries.due_ns(),
            self.leader.holds.due_ns(),
            self.pin_due_ns(),
            self.list_due_ns(),
            self.idle_due_ns(),
        ]
        .into_iter()
        .fold(NEVER, i64::min)
    }

    /// Returns when `inactive_threshold` expires. A pulled message within its `ack_wait` counts as activity.
    fn idle_due_ns(&self) -> i64 {
        let is_working = self.leader.ack_due_ns != NEVER && self.position.pending.num_ack_pending() > 0;
        let in_use =
            (is_working && !self.config.is_push()) || self.leader.push.bound || !self.leader.waiting.list.is_empty();
        match self.config.inactive_threshold {
            threshold if threshold > 0 && !in_use => self.leader.active_ns.saturating_add(threshold),
            _ => NEVER,
        }
    }

    /// Lets `inactive_threshold` count from `now_ns`.
    pub(crate) fn restart_inactivity(&mut self, now_ns: i64) {
        self.leader.active_ns = now_ns;
    }

    pub(super) fn next_heartbeat_ns(&self, now_ns: i64) -> i64 {
        match self.config.idle_heartbeat {
            heartbeat if heartbeat > 0 && self.config.is_push() => now_ns.saturating_add(heartbeat),
            _ => NEVER,
        }
    }

    /// Returns the sequences that a heartbeat reports. They include messages that the filter has passed over, unless
    /// the receiver echoes them as an ack.
    pub(super) fn heartbeat_position(&self) -> SequencePair {
        let delivered = self.position.delivered;
        match self.config.ack_policy {
            AckPolicy::FlowControl => delivered,
            _ => SequencePair { stream: delivered.stream.max(self.leader.scanned_to), ..delivered },
        }
    }

    /// Runs the timers that are due.
    pub(crate) fn tick<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) {
        let now_ns = ctx.now_ns;
        if self.leader.ack_due_ns <= now_ns {
            self.redeliver(ctx);
        }
        if self.leader.waiting.due_ns() <= now_ns {
            self.tick_requests(ctx);
        }
        let watch = u64::from(ctx.setup.group) << 32 | u64::from(self.number);
        let address = Address { account: ctx.setup.account, watch };
        self.leader.waiting.tick_absent(now_ns, |request| {
            let probe = InboxProbe { was_gone: true, is_confined: request.is_confined };
            ctx.out.probe_interest(address, &request.inbox, probe);
        });
        self.leader.stale_deliveries.expire(now_ns).into_iter().for_each(|seq| self.release_key(seq));
        if self.leader.push.bound && self.leader.push.heartbeat_due_ns <= now_ns {
            self.announce_history(ctx);
            let (to, stalled) = (self.config.deliver_subject.as_bytes(), self.leader.push.outstanding_reply());
            status::send_heartbeat(ctx.out, ctx.setup.account, to, self.heartbeat_position(), stalled);
            self.leader.push.heartbeat_due_ns = self.next_heartbeat_ns(now_ns);
            if self.config.ack_policy == AckPolicy::FlowControl && self.position.pending.num_ack_pending() > 0 {
                self.request_flow_control(ctx);
            }
        }
        let has_burst_ended = self.leader.push.acks_due_ns.take_if(|due_ns| *due_ns <= now_ns).is_some();
        if has_burst_ended && self.leader.push.bound && self.position.pending.num_ack_pending() > 0 {
            self.request_flow_control(ctx);
        }
        if !self.leader.runs.is_empty() && self.leader.runs_since_ns + RECORD_DELAY_NS <= now_ns {
            self.record_deliveries(ctx.out);
        }
        if self.leader.wake_ns <= now_ns {
            (self.leader.wake_ns, self.leader.awaits_load) = (0, false);
        }
        if self.paused_until_ns != i64::MIN && self.paused_until_ns <= now_ns {
            self.paused_until_ns = i64::MIN;
            let event = Notification {
                pause_until: self.config.pause_until.clone(),
                ..NotificationKind::Resumed.of(&self.name)
            };
            ctx.out.events.push(event);
        }
        self.expire_holds(now_ns);
        self.expire_pin(ctx);
        if self.idle_due_ns() <= now_ns {
            ctx.out.events.push(NotificationKind::Inactive.of(&self.name));
            self.leader.active_ns = now_ns + (INACTIVE_REPEAT_MIN_NS - self.config.inactive_threshold).max(0);
        }
        self.detect_stall(ctx);
    }

    /// Ends expired and satisfied `no_wait` pull requests. Sends heartbeats and renews inbox watches for the rest.
    fn tick_requests<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) {
        let (now_ns, account, last) = (ctx.now_ns, ctx.setup.account, self.heartbeat_position());
        let (consumer, group) = (self.number, u64::from(ctx.setup.group) << 32);
        // A `no_wait` request that is held by `max_ack_pending` stays until a timer that a client set has fired.
        let ends_no_wait =
            self.leader.waiting.list.iter().any(|request| request.expires_ns.min(request.heartbeat_due_ns) <= now_ns);
        self.leader.waiting.list.retain_mut(|request| {
            if request.expires_ns <= now_ns {
                status::send(ctx.out, account, &request.inbox, "408 Request Timeout", Some(request.remaining()));
                return false;
            }
            if ends_no_wait && request.is_no_wait_done() {
                status::send(ctx.out, account, &request.inbox, "404 No Messages", None);
                return false;
            }
            if request.heartbeat_due_ns <= now_ns {
                status::send_heartbeat(ctx.out, account, &request.inbox, last, b"");
                request.heartbeat_due_ns = now_ns + request.heartbeat_ns;
            }
            if request.watch_due_ns <= now_ns {
                let probe = InboxProbe { was_gone: false, is_confined: request.is_confined };
                ctx.out.probe_interest(Address { account, watch: group | u64::from(consumer) }, &request.inbox, probe);
                request.watch_due_ns = now_ns + WATCH_RENEW_NS;
            }
            true
        });
        self.leader.active_ns = now_ns;
    }

    /// Sends the pin and what is left of each pull request to the next leader, as if its client had pulled again.
    pub(crate) fn forward_requests(&mut self, setup: &StreamSetup, clock: WallClock, now_ns: i64, out: &mut Effects) {
        let (account, last) = (setup.account, self.heartbeat_position());
        let name = &self.name;
        let push_subject =
            |out: &mut Vec<u8>| out.extend(format!("$JS.API.CONSUMER.MSG.NEXT.{}.{name}", setup.name).bytes());
        if let Some(pin) = &self.leader.pin {
            let mut message = begin_forward(&mut out.outgoing, account, setup.group);
            message.subject(push_subject);
            message.payload(|out| out.extend(pin.encode(clock)));
        }
        let confined_absent = self.leader.waiting.list_confined_absent();
        for request in self.leader.waiting.take_all() {
            let stays_aside = confined_absent.contains(&request.number);
            if request.no_wait && request.delivered > 0 {
                if !stays_aside {
                    status::send(out, account, &request.inbox, "404 No Messages", None);
                }
                continue;
            }
            // The next leader starts the interval anew.
            if request.heartbeat_ns > 0 && !stays_aside {
                status::send_heartbeat(out, account, &request.inbox, last, b"");
            }
            let mut message = begin_forward(&mut out.outgoing, account, setup.group);
            message.subject(push_subject);
            message.reply(|out| out.extend_from_slice(&request.inbox));
            message.headers(|out| out.extend(request.headers(stays_aside)));
            message.payload(|out| out.extend(request.remainder(now_ns).bytes()));
        }
    }

    /// Reports a consumer that has messages and an eligible receiver but is not delivering.
    fn detect_stall<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) {
        let is_unblocked =
            !ctx.is_withheld && self.blocked_reason(ctx.now_ns).is_none() && !self.is_counting(ctx.store, ctx.step);
        if !is_unblocked || (self.leader.redeliveries.is_empty() && self.num_pending(ctx.store) == 0) {
            self.leader.stuck_since_ns = 0;
        } else if self.leader.stuck_since_ns == 0 {
            self.leader.stuck_since_ns = ctx.now_ns;
        } else if ctx.now_ns - self.leader.stuck_since_ns >= STUCK_NS {
            ctx.out.events.push(NotificationKind::Stuck.of(&self.name));
            self.leader.stuck_since_ns = ctx.now_ns;
            self.leader.num_pending = None; // the cached count may be wrong
        }
    }

    /// Returns why delivery is blocked, if it is.
    pub(super) fn blocked_reason(&self, now_ns: i64) -> Option<&'static str> {
        let push = &self.leader.push;
        if self.is_paused(now_ns) {
            return Some("the consumer is paused");
        }
        if self.has_dead_letter_backlog() {
            return Some("too many dead letters wait for their stream");
        }
        if self.config.is_push() && !push.bound {
            return Some("no client subscribes to the deliver subject");
        }
        // A pull would get nothing, so this comes first.
        if self.is_at_max_ack_pending()
            && self.leader.redeliveries.is_empty()
            && self.config.ack_policy != AckPolicy::None
        {
            return Some("max_ack_pending is reached");
        }
        if !self.config.is_push() && self.leader.waiting.list.is_empty() {
            return Some(match self.leader.redeliveries.is_empty() && self.may_be_working(now_ns) {
                true => "its clients are still working on earlier messages",
                false if self.has_client(now_ns) => "its clients are between two pulls",
                false => "no client is pulling",
            });
        }
        if self.is_held() {
            return Some(
                "the client reads slowly, or a route, gateway or leafnode on the way to the client is blocked",
            );
        }
        if self.leader.unsent.is_full() {
            return Some("earlier deliveries wait for the log");
        }
        if push.is_stalled() {
            return Some("a flow control request is not answered");
        }
        if self.leader.is_searching {
            return Some("the stream is being searched for matching messages");
        }
        if let Some(reason) = self.key_order_reason() {
            return Some(reason);
        }
        if self.leader.wake_ns > now_ns && self.is_ordered() && self.leader.key_search.is_none() {
            return Some("a new leader lets the workers finish the messages of the previous one");
        }
        if self.leader.wake_ns > now_ns {
            return Some(match (self.leader.awaits_load, self.leader.pacing.awaits_queue()) {
                (true, _) => "the next message is being read from the disk",
                (_, true) => "earlier deliveries are still being sent",
                _ => "rate_limit_bps or the replay policy delays the next message",
            });
        }
        let is_eligible =
            |request: &PullRequest| !request.is_held && self.is_eligible(request, self.leader.num_pending.unwrap_or(0));
        if !self.config.is_push() && !self.leader.waiting.list.iter().map(Box::as_ref).any(is_eligible) {
            return Some("no pull request meets the priority policy");
        }
        None
    }

    /// Returns when the consumer became stuck, if it is.
    pub(super) fn stuck_since_ns(&self) -> Option<i64> {
        Some(self.leader.stuck_since_ns).filter(|&since| since > 0)
    }
}
