//! The router's end of the link: reports deliveries and interest, and applies back-pressure.

use std::collections::{BTreeMap, BTreeSet};

use crate::accounts::Accounts;
use crate::connections::{Connections, BLOCKED_BYTES, LINK_PENDING_MAX};
use crate::protocol::{ConnKind, GatewayReply, Message};
use crate::role_link::control::{group_of, Address, Control};
use crate::role_link::watches::{may_be_remote_api, Destination, Key, Watch, Watches};
use crate::settings::Settings;
use crate::subjects::reserved::{is_delivery, THROTTLE_QUEUE};

/// With more than this pending on a role link, the publishers that feed it are throttled.
pub(crate) const LINK_BACKLOG_BYTES: usize = 4 << 20;
/// A throttled publisher is paused after this many bytes.
pub const THROTTLED_READ_BYTES: usize = 64 << 10;
/// How long a probe lasts. The jetstream_node renews it sooner.
const PROBE_NS: u64 = 8_000_000_000;

/// Returns the backlog from which a route is halfway to being closed. Each held destination has added a little, so
/// many of them can get it there. A stream that then still delivers over it is paused as a whole.
pub(crate) fn overflow_bytes(settings: &Settings) -> usize {
    (LINK_PENDING_MAX.min(settings.pending_total_max) / 2).max(BLOCKED_BYTES)
}

/// Input from one connection that was sent to backlogged streams.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Throttled {
    /// Size in bytes.
    pub bytes: usize,
    /// The peer is a server, so pausing it also delays unrelated clients.
    pub is_shared: bool,
    /// The client has too many API requests in flight.
    pub awaits_responses: bool,
}

impl Throttled {
    /// Combines the results of two `feed` calls.
    pub fn and(self, more: Self) -> Self {
        Self {
            bytes: self.bytes + more.bytes,
            is_shared: self.is_shared || more.is_shared,
            awaits_responses: self.awaits_responses || more.awaits_responses,
        }
    }

    /// Whether the rest of the input must wait.
    pub fn stops_input(self) -> bool {
        self.bytes >= THROTTLED_READ_BYTES || self.awaits_responses
    }
}

/// The router's role link state.
#[derive(Debug, Default)]
pub(crate) struct JetStreamLink {
    slot: Option<u32>,
    next_delivery: u64,
    pub watches: Watches,
    /// For each group, the inboxes that were probed when a link ended. Their clients still wait for that process.
    orphans: BTreeMap<u32, BTreeSet<Box<[u8]>>>,
    /// Routes above `overflow_bytes` that the current delivery was queued on.
    overflowing: Vec<u32>,
    /// Paused streams, each with the routes that it waits for.
    paused: BTreeMap<u32, BTreeSet<u32>>,
    /// Role links with a backlog.
    backlogged: BTreeSet<u32>,
    throttled: Throttled,
    /// A throttle has been lifted since the last `take_released`.
    released: bool,
}

impl JetStreamLink {
    #[inline]
    pub(crate) fn slot(&self) -> Option<u32> {
        self.slot
    }

    /// Lets throttled publishers resume, because messages have stopped waiting for a leader.
    pub(crate) fn release_publishers_if(&mut self, has_room: bool) {
        self.released |= has_room;
    }

    pub(crate) fn record_backlog(&mut self, link: u32) {
        self.backlogged.insert(link);
    }

    pub(crate) fn record_overflow(&mut self, route: u32) {
        self.overflowing.push(route);
    }

    pub(crate) fn attach(&mut self, conns: &mut Connections, slot: u32) {
        self.reset(conns, Some(slot));
    }

    pub(crate) fn detach(&mut self, conns: &mut Connections, slot: u32) {
        if self.slot == Some(slot) {
            self.reset(conns, None);
        }
    }

    fn reset(&mut self, conns: &mut Connections, slot: Option<u32>) {
        conns.reset_drop_count();
        let mut orphans = BTreeMap::<u32, BTreeSet<_>>::new();
        for (id, inbox) in self.watches.inboxes() {
            orphans.entry(group_of(id)).or_default().insert(inbox.into());
        }
        let mut earlier = std::mem::take(&mut self.orphans);
        earlier.extend(orphans);
        *self = Self { slot, orphans: earlier, released: true, ..Self::default() };
    }

    fn send_to_jetstream(&self, conns: &mut Connections, control: Control<'_>) {
        if let Some(slot) = self.slot {
            conns.send(slot, &control.encode());
        }
    }

    /// Handles a `CTL` line. For `DRAIN`, returns the subscription that the caller must stop advertising.
    pub(crate) fn handle_control<'a>(
        &mut self,
        conns: &mut Connections,
        slot: u32,
        line: &'a [u8],
        now_ns: u64,
    ) -> Option<Address<'a>> {
        let watch = |address: Address<'_>, interested, expires_ns| Watch {
            account: address.account.into(),
            subject: address.subject.into(),
            queue: address.queue.map(Into::into),
            is_confined: false,
            destination: None,
            interested,
            expires_ns,
        };
        let watches = &mut self.watches;
        match Control::parse(line) {
            Some(Control::Sequence { id }) => self.next_delivery = id,
            Some(Control::Watch { id, address, is_confined }) => {
                watches.insert(Key::of_watch(id), Watch { is_confined, ..watch(address, None, None) })
            }
            Some(Control::Unwatch { id }) => drop(watches.remove(&Key::of_watch(id))),
            Some(Control::Probe { id, address, probe }) => {
                let key = Key::Inbox(id, address.subject.into());
                let before = if probe.was_gone {
                    Some(false)
                } else {
                    watches.get(&key).and_then(|watch| watch.interested.map(|_| true))
                };
                let renewed = watch(address, before, Some(now_ns + PROBE_NS));
                watches.insert(key, Watch { is_confined: probe.is_confined, ..renewed });
            }
            Some(Control::Orphans { id }) => {
                for subject in &self.orphans.remove(&group_of(id)).unwrap_or_default() {
                    self.send_to_jetstream(conns, Control::Present { id, subject });
                }
            }
            Some(Control::Drain { address }) => return Some(address),
            _ => conns.report_drop(slot, "an unknown control line", now_ns),
        }
        None
    }

    /// Reports the outcome of a consumer delivery. Must be called for every delivery, because IDs are implicit and
    /// sequential.
    #[inline]
    pub(crate) fn record_delivery(&mut self, conns: &mut Connections, reply: &[u8], receivers: u64) {
        if !is_delivery(reply) {
            return;
        }
        let id = self.next_delivery;
        self.next_delivery = id.wrapping_add(1);
        if receivers == 0 {
            self.send_to_jetstream(conns, Control::Undelivered { id });
        }
        while let Some(route) = self.overflowing.pop() {
            let routes = self.paused.entry(group_of(id)).or_default();
            if routes.insert(route) && routes.len() == 1 {
                self.send_to_jetstream(conns, Control::Pause { group: group_of(id), paused: true });
            }
        }
    }

    /// Updates watches and throttles after a local or remote subscription to `filter` is added or removed.
    pub(crate) fn notify_watches(
        &mut self,
        accounts: &Accounts,
        account: u32,
        filter: &[u8],
        queue: Option<&[u8]>,
        added: bool,
    ) {
        if queue == Some(THROTTLE_QUEUE) {
            self.released |= !added;
        } else if !self.watches.is_empty() {
            self.watches.interest_changed(account, filter, added && may_be_remote_api(filter, queue));
            for (exporter, remote) in accounts.exporter_subjects(account, filter) {
                self.watches.interest_changed(exporter, &remote, false);
            }
        }
    }

    /// Charges a message for a backlogged stream to the connection that sent it.
    #[cold]
    pub(crate) fn throttle(&mut self, conns: &mut Connections, message: &Message<'_>) {
        let Some((conn, output)) = conns.writable(message.from) else { return };
        // Never throttle role links or natsfleet routes and gateways, which carry Raft traffic. The remote router
        // throttles the publisher.
        if conn.kind.is_in_node() || conn.admission.natsfleet {
            return;
        }
        let throttled = &mut self.throttled;
        throttled.bytes += message.subject.len() + message.tail.len();
        throttled.is_shared = conn.kind != ConnKind::Client;
        output.flush_if(throttled.bytes >= THROTTLED_READ_BYTES);
    }

    /// Stops the input of a client that has too many API requests in flight.
    #[cold]
    pub(crate) fn await_responses(&mut self, conns: &mut Connections, slot: u32) {
        if let Some((_, output)) = conns.writable(slot) {
            self.throttled.awaits_responses = true;
            output.flush_if(true);
        }
    }

    /// Returns and resets the amount of input that the last `feed` sent to backlogged streams.
    pub(crate) fn take_throttled(&mut self) -> Throttled {
        std::mem::take(&mut self.throttled)
    }

    /// Returns true, once, if throttled publishers may resume.
    pub(crate) fn take_released(&mut self) -> bool {
        std::mem::take(&mut self.released)
    }

    /// Lifts back-pressure where a backlog has halved.
    pub(crate) fn release_backlogs(&mut self, conns: &mut Connections) {
        if self.backlogged.is_empty() && self.paused.is_empty() {
            return;
        }
        let exceeds = |slot: u32, bytes: usize| conns.has_backlog_above(slot, bytes / 2);
        let before = self.backlogged.len();
        self.backlogged.retain(|&slot| exceeds(slot, LINK_BACKLOG_BYTES));
        self.released |= self.backlogged.len() < before;
        let mut resumed = Vec::new();
        self.paused.retain(|&group, routes| {
            routes.retain(|&slot| exceeds(slot, overflow_bytes(conns.settings())));
            resumed.extend(routes.is_empty().then_some(group));
            !routes.is_empty()
        });
        for group in resumed {
            self.send_to_jetstream(conns, Control::Pause { group, paused: false });
        }
    }

    /// Records the result of checking `watch` and reports any change to the jetstream_node.
    pub(crate) fn report_watch(
        &mut self,
        conns: &mut Connections,
        key: &Key,
        watch: &Watch,
        destination: Option<Destination>,
        interested: bool,
    ) {
        self.watches.record_check(key, destination, interested);
        // A request can cross a gateway before the interest in its inbox does: wait for the next probe.
        let is_early = watch.interested.is_none() && GatewayReply::parse(&watch.subject).is_some();
        let was_gone = watch.interested == Some(false);
        match *key {
            Key::Deliver(id) | Key::Responder(id) if watch.interested != Some(interested) => {
                self.send_to_jetstream(conns, Control::Interest { id, interested });
            }
            Key::Inbox(id, _) if !interested && !is_early && !was_gone => {
                self.send_to_jetstream(conns, Control::Gone { id, subject: &watch.subject });
            }
            Key::Inbox(id, _) if interested && was_gone => {
                self.send_to_jetstream(conns, Control::Present { id, subject: &watch.subject });
            }
            _ => {}
        }
    }
}
