//! The router's end of the link: publishes the jetstream_node's output, reports interest, applies back-pressure.

use std::collections::{BTreeMap, BTreeSet};

use super::control::{group_of, Address, Control};
use super::watches::{Destination, Key, Watch, Watches};
use crate::conn::{ConnKind, Sub};
use crate::engine::Engine;
use crate::event::Event;
use crate::gateway_replies::GatewayReply;
use crate::message::Message;
use crate::reserved::{is_delivery, may_be_stream_output, THROTTLE_QUEUE};

/// With more than this pending on a role link, the publishers that feed it are throttled.
pub(crate) const LINK_BACKLOG_BYTES: usize = 4 << 20;
/// With more than this pending on a route, the streams that deliver over it are paused.
pub(crate) const ROUTE_BACKLOG_BYTES: usize = 16 << 20;
/// A throttled publisher is paused after this many bytes.
pub const THROTTLED_READ_BYTES: usize = 64 << 10;
/// How long a probe lasts. The jetstream_node renews it sooner.
const PROBE_NS: u64 = 8_000_000_000;
/// Control line space reserved for the verb, sizes, queue weight and gateway reply prefix.
const LINE_OVERHEAD_BYTES: usize = 64;
/// Minimum time between two reports of dropped frames.
const REPORT_INTERVAL_NS: u64 = 1_000_000_000;

/// Input from one connection that was sent to backlogged streams.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Throttled {
    /// Size in bytes.
    pub bytes: usize,
    /// The peer is a server, so pausing it also delays unrelated clients.
    pub is_shared: bool,
}

/// The router's role link state.
#[derive(Debug, Default)]
pub(crate) struct JetStreamLink {
    slot: Option<u32>,
    next_delivery: u64,
    watches: Watches,
    /// Backlogged routes that the current delivery was queued on.
    slow_routes: Vec<u32>,
    /// Paused streams, each with the routes that it waits for.
    paused: BTreeMap<u32, BTreeSet<u32>>,
    /// Role links with a backlog.
    backlogged: BTreeSet<u32>,
    throttled: Throttled,
    /// A throttle has been lifted since the last `take_released`.
    released: bool,
    dropped: u64,
    next_report_ns: u64,
}

impl JetStreamLink {
    #[inline]
    pub(crate) fn slot(&self) -> Option<u32> {
        self.slot
    }

    pub(crate) fn record_backlog(&mut self, link: u32) {
        self.backlogged.insert(link);
    }

    pub(crate) fn record_slow_route(&mut self, route: u32) {
        self.slow_routes.push(route);
    }

    /// Counts a dropped frame. Returns a line for the log, at most once a second.
    pub(crate) fn record_drop(&mut self, cid: u64, reason: &str, now_ns: u64) -> Option<Event> {
        self.dropped += 1;
        if now_ns < self.next_report_ns {
            return None;
        }
        self.next_report_ns = now_ns + REPORT_INTERVAL_NS;
        Some(Event::SlowConsumer { cid, text: format!("Dropped {reason} ({} dropped in total)", self.dropped).into() })
    }

    pub(crate) fn recheck_all_watches(&mut self) {
        self.watches.mark_all_dirty();
    }

    pub(crate) fn next_due_ns(&self) -> Option<u64> {
        self.watches.next_due_ns()
    }
}

impl Engine {
    pub(crate) fn attach_jetstream(&mut self, slot: u32) {
        self.reset_jetstream(Some(slot));
    }

    pub(crate) fn detach_jetstream(&mut self, slot: u32) {
        if self.jetstream.slot == Some(slot) {
            self.reset_jetstream(None);
        }
    }

    fn reset_jetstream(&mut self, slot: Option<u32>) {
        self.jetstream = JetStreamLink { slot, released: true, ..JetStreamLink::default() };
    }

    fn send_to_jetstream(&mut self, control: Control<'_>) {
        if let Some(slot) = self.jetstream.slot {
            self.send(slot, &control.encode());
        }
    }

    pub(crate) fn handle_jetstream_control(&mut self, slot: u32, line: &[u8], now_ns: u64) {
        let watch = |address: Address<'_>, interested, expires_ns| Watch {
            account: address.account.into(),
            subject: address.subject.into(),
            queue: address.queue.map(Into::into),
            destination: None,
            interested,
            expires_ns,
        };
        let watches = &mut self.jetstream.watches;
        match Control::parse(line) {
            Some(Control::Sequence { id }) => self.jetstream.next_delivery = id,
            Some(Control::Watch { id, address }) => watches.insert(Key::Deliver(id), watch(address, None, None)),
            Some(Control::Unwatch { id }) => drop(watches.remove(&Key::Deliver(id))),
            Some(Control::Probe { id, address }) => {
                let key = Key::Inbox(id, address.subject.into());
                let before = watches.get(&key).and_then(|watch| watch.interested);
                watches.insert(key, watch(address, before, Some(now_ns + PROBE_NS)));
            }
            Some(Control::Drain { address }) => self.drain_interest(slot, address.account, address.subject),
            _ => self.report_drop(slot, "an unknown control line", now_ns),
        }
    }

    pub(crate) fn report_drop(&mut self, slot: u32, reason: &str, now_ns: u64) {
        let cid = self.conns.get(slot).map_or(0, |conn| conn.admission.cid);
        if let Some(event) = self.jetstream.record_drop(cid, reason, now_ns) {
            self.events.push(event);
        }
    }

    /// Whether other servers would accept a control line with these arguments. The link itself has no such limit, but a
    /// longer line would close the route or leafnode connection that it was passed on to.
    pub(crate) fn fits_route_control_line(&self, arguments: [&[u8]; 3]) -> bool {
        let bytes: usize = arguments.iter().map(|argument| argument.len()).sum();
        bytes + LINE_OVERHEAD_BYTES <= self.peer_control_line_max()
    }

    /// Publishes a jetstream_node message as if it originated on this server. Returns the number of receivers.
    pub(crate) fn publish_from_jetstream(&mut self, message: &Message<'_>, cached: Option<u32>) -> u64 {
        let message = Message { queue_filter: None, is_stream_output: may_be_stream_output(message.reply), ..*message };
        if let Some(matched) = cached {
            return self.deliver_with_imports(&message, matched);
        }
        let mappings = self.accounts.get(message.account as usize).and_then(|account| {
            let is_internal = account.subject_scope(message.subject).is_internal();
            account.mappings.as_ref().filter(|_| !is_internal)
        });
        if mappings.is_some_and(|mappings| mappings.matches(message.subject)) {
            let Some(subject) = self.map_subject(message.account, message.subject.to_vec()) else { return 0 };
            let matched = self.match_subject(message.account, &subject);
            return self.deliver_with_imports(&Message { subject: &subject, ..message }, matched);
        }
        let matched = self.match_subject(message.account, message.subject);
        self.cache_routed_match(message.from, message.account, message.subject, matched);
        self.deliver_with_imports(&message, matched)
    }

    /// Reports the outcome of a consumer delivery. Must be called for every delivery, because IDs are implicit and
    /// sequential.
    #[inline]
    pub(crate) fn record_delivery(&mut self, reply: &[u8], receivers: u64) {
        if !is_delivery(reply) {
            return;
        }
        let id = self.jetstream.next_delivery;
        self.jetstream.next_delivery = id.wrapping_add(1);
        if receivers == 0 {
            self.send_to_jetstream(Control::Undelivered { id });
        }
        while let Some(route) = self.jetstream.slow_routes.pop() {
            let routes = self.jetstream.paused.entry(group_of(id)).or_default();
            if routes.insert(route) && routes.len() == 1 {
                self.send_to_jetstream(Control::Pause { group: group_of(id), paused: true });
            }
        }
    }

    // Interest.

    /// Updates watches and throttles after a local or remote subscription to `filter` is added or removed.
    pub(crate) fn notify_watches(&mut self, account: u32, filter: &[u8], queue: Option<&[u8]>, added: bool) {
        if queue == Some(THROTTLE_QUEUE) {
            self.jetstream.released |= !added;
        } else if !self.jetstream.watches.is_empty() {
            self.jetstream.watches.interest_changed(account, filter);
            for (exporter, remote) in self.exporter_subjects(account, filter) {
                self.jetstream.watches.interest_changed(exporter, &remote);
            }
        }
    }

    /// Reports interest changes for dirty watches. Runs after each frame, so that a report precedes the client's next
    /// request.
    #[inline]
    pub(crate) fn check_watches(&mut self) {
        if self.jetstream.watches.has_dirty() {
            while let Some(key) = self.jetstream.watches.pop_dirty() {
                self.check_watch(&key);
            }
        }
    }

    fn check_watch(&mut self, key: &Key) {
        let Some(watch) = self.jetstream.watches.get(key).cloned() else { return };
        let destination = self.destination_of(&watch);
        let interested = destination.as_ref().is_some_and(|to| match key {
            Key::Deliver(_) => self.has_literal_interest(to, watch.queue.as_deref()),
            Key::Inbox(..) => self.has_interest(to),
        });
        self.jetstream.watches.record_check(key, destination, interested);
        // A request can cross a gateway before the interest in its inbox does: wait for the next probe.
        let is_early = watch.interested.is_none() && GatewayReply::parse(&watch.subject).is_some();
        match *key {
            Key::Deliver(id) if watch.interested != Some(interested) => {
                self.send_to_jetstream(Control::Interest { id, interested });
            }
            Key::Inbox(id, _) if !interested && !is_early => {
                self.jetstream.watches.remove(key);
                self.send_to_jetstream(Control::Gone { id, subject: &watch.subject });
            }
            _ => {}
        }
    }

    fn destination_of(&mut self, watch: &Watch) -> Option<Destination> {
        let mut account = *self.account_names.get(&watch.account)?;
        let mapped = self.map_subject(account, watch.subject.to_vec())?;
        let mut subject = mapped.as_slice();
        // Each step leads to an older request, so the chain ends.
        while self.imports.responses.is_reply(account, subject) {
            let response = self.imports.responses.find(account, subject)?;
            (account, subject) = (response.account, &response.reply);
        }
        let subject = GatewayReply::parse(subject).map_or(subject, |routed| routed.reply);
        Some(Destination { account, subject: subject.into() })
    }

    fn has_interest(&mut self, to: &Destination) -> bool {
        let matched = self.match_subject(to.account, &to.subject);
        let matched = self.accounts.get(to.account as usize).and_then(|account| account.match_cache.get(matched));
        matched.is_some_and(|matched| !matched.is_empty())
    }

    /// As in nats-server, a wildcard subscription binds a push consumer only from behind a gateway.
    fn has_literal_interest(&self, to: &Destination, queue: Option<&[u8]>) -> bool {
        let subscribed = |account: u32, subject: &[u8]| {
            let binds = |sub: &Sub| {
                let is_gateway = self.conns.get(sub.conn).is_some_and(|conn| conn.kind.is_gateway());
                sub.queue.as_deref() == queue && (*sub.subject == *subject || is_gateway)
            };
            let mut found = false;
            if let Some(account) = self.accounts.get(account as usize) {
                account.sublist.for_each_match(subject, |subs| {
                    found |= subs.iter().filter_map(|&sub| self.subs.get(sub)).any(binds);
                });
            }
            found
        };
        let imported = self.accounts.get(to.account as usize).and_then(|account| account.imported.as_ref());
        let mut services = imported.iter().flat_map(|imported| &imported.imports.services);
        let mut found = subscribed(to.account, &to.subject) || services.any(|service| service.local == to.subject);
        self.for_each_importer(to.account, &to.subject, |importer, local| found |= subscribed(importer, local));
        found
    }

    // Back-pressure.

    /// Charges a message for a backlogged stream to the connection that sent it.
    #[cold]
    pub(crate) fn throttle(&mut self, message: &Message<'_>) {
        let Some(conn) = self.conns.get(message.from) else { return };
        // Never throttle role links or natsfleet routes, which carry Raft traffic. The remote router throttles the
        // publisher.
        if conn.kind.is_in_node() || conn.admission.natsfleet {
            return;
        }
        let throttled = &mut self.jetstream.throttled;
        throttled.bytes += message.subject.len() + message.tail.len();
        throttled.is_shared = conn.kind != ConnKind::Client;
        self.needs_flush |= throttled.bytes >= THROTTLED_READ_BYTES;
    }

    /// Returns and resets the amount of input that the last `feed` sent to backlogged streams.
    pub fn take_throttled(&mut self) -> Throttled {
        std::mem::take(&mut self.jetstream.throttled)
    }

    /// Returns true, once, if throttled publishers may resume.
    pub fn take_released(&mut self) -> bool {
        std::mem::take(&mut self.jetstream.released)
    }

    /// Expires probes, and lifts back-pressure where a backlog has halved.
    pub(crate) fn tick_role_links(&mut self, now_ns: u64) {
        self.jetstream.watches.expire(now_ns);
        self.check_watches();
        let Self { jetstream: link, conns, .. } = self;
        if link.backlogged.is_empty() && link.paused.is_empty() {
            return;
        }
        let exceeds = |slot: u32, bytes: usize| {
            conns.get(slot).is_some_and(|conn| conn.closing.is_none() && conn.pending() > bytes / 2)
        };
        let before = link.backlogged.len();
        link.backlogged.retain(|&slot| exceeds(slot, LINK_BACKLOG_BYTES));
        link.released |= link.backlogged.len() < before;
        let mut resumed = Vec::new();
        link.paused.retain(|&group, routes| {
            routes.retain(|&slot| exceeds(slot, ROUTE_BACKLOG_BYTES));
            resumed.extend(routes.is_empty().then_some(group));
            !routes.is_empty()
        });
        for group in resumed {
            self.send_to_jetstream(Control::Pause { group, paused: false });
        }
    }
}
