//! The jetstream_node's end of the role link: subscriptions, output and reports from the router.
//!
//! Messages for a subscription with a 32-bit tag are queued for the stream worker. Larger tags belong to the control
//! plane, which receives events. Subscriptions and watches are resent when the link reconnects.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::control::{group_of, Address, Control};
use crate::conn::{Admission, Conn, ConnKind, ConnectOptions};
use crate::delivery::LINK_PENDING_MAX;
use crate::engine::{mark_dirty, Engine};
use crate::event::Event;
use crate::outbuf::BORROW_MIN;
use crate::reserved::{is_delivery, THROTTLE_QUEUE};
use crate::stream_input::{Capacity, Record, INBOX_GONE, INTEREST, KIND_BITS, PAUSE, PUBLISH, UNDELIVERED};
use crate::stream_output::{decode_messages, MessageWriter, OutgoingMessage};
use crate::subject;

/// Set in the id of a watch whose reports go to the control plane instead of a stream.
pub const CONTROL_PLANE_WATCH: u64 = 1 << 63;

const TOO_MANY_REQUESTS: &[u8] = b"NATS/1.0 429 Too Many Requests\r\n\r\n";
const TOO_MANY_REQUESTS_BODY: &[u8] =
    br#"{"error":{"code":429,"err_code":10167,"description":"too many requests"},"stream":"","seq":0}"#;

/// A subject that a stream stores.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct StreamSubject {
    account: u32,
    subject: Box<[u8]>,
}

/// The jetstream_node's role link state.
#[derive(Debug, Default)]
pub(crate) struct RouterLink {
    /// The pseudo-connection that owns the subscriptions; `None` in a router.
    subscriber: Option<u32>,
    slot: Option<u32>,
    /// The id that the router will give the next delivery.
    next_delivery: u64,
    /// The `WATCH` line of each watch.
    watches: BTreeMap<u64, Vec<u8>>,
    subjects: HashMap<u32, BTreeSet<StreamSubject>>,
    /// The subjects that are throttled, by group.
    throttled: BTreeMap<u32, BTreeSet<StreamSubject>>,
    paused: BTreeSet<u32>,
}

impl RouterLink {
    /// Whether this engine belongs to a jetstream_node.
    pub(crate) fn is_jetstream_node(&self) -> bool {
        self.subscriber.is_some()
    }
}

/// Returns true if `text` is safe as a single control line argument. Subjects come from untrusted JSON and backups.
#[inline]
fn is_one_argument(text: &[u8]) -> bool {
    memchr::memchr3(b' ', b'\t', b'\n', text).is_none()
}

/// Returns the Raft group of a `PUBLISH` tag, or `None` for other tags.
fn publish_group(tag: u64) -> Option<u32> {
    let tag = u32::try_from(tag).ok()?;
    (tag & ((1 << KIND_BITS) - 1) == PUBLISH).then_some(tag >> KIND_BITS)
}

impl Engine {
    /// Puts the engine in jetstream_node mode. `capacity` limits the input queued for the stream worker.
    pub fn open_streams(&mut self, capacity: Capacity) {
        if self.router.subscriber.is_none() {
            let options =
                ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: false };
            let admission = Admission { options, system: true, kind: ConnKind::Streams, ..Admission::default() };
            self.router.subscriber = Some(self.conns.insert(Conn::new(admission, 0, 0)));
        }
        self.intake.set_capacity(capacity);
    }

    pub(crate) fn attach_router(&mut self, slot: u32) {
        (self.router.slot, self.router.next_delivery) = (Some(slot), 0);
        self.attach_peer(slot);
        let watches: Vec<u8> = self.router.watches.values().flatten().copied().collect();
        self.send(slot, &watches);
    }

    pub(crate) fn detach_router(&mut self, slot: u32) {
        if self.router.slot.take_if(|current| *current == slot).is_none() {
            return;
        }
        self.router.throttled.clear();
        for id in self.router.watches.keys().copied().collect::<Vec<_>>() {
            self.report_interest(id, false);
        }
        for group in std::mem::take(&mut self.router.paused) {
            self.notify_stream(group, PAUSE, b"", &[0]);
        }
    }

    fn send_to_router(&mut self, line: &[u8]) {
        if let Some(slot) = self.router.slot {
            self.send(slot, line);
        }
    }

    /// Returns the number of bytes pending on the link to the router.
    pub fn router_pending(&self) -> usize {
        self.router.slot.and_then(|slot| self.conns.get(slot)).map_or(0, Conn::pending)
    }

    fn address<'a>(&'a self, account: u32, subject: &'a [u8], queue: Option<&'a [u8]>) -> Option<Address<'a>> {
        let account = &self.accounts.get(account as usize)?.name;
        let is_valid = subject::is_valid(subject) && queue.is_none_or(is_one_argument);
        (is_valid && !account.is_empty()).then_some(Address { account, subject, queue })
    }

    // Subscriptions.

    /// Subscribes, or re-advertises a draining subscription. Returns false for an invalid subject.
    pub fn subscribe_streams(&mut self, account: u32, subject: &[u8], queue: Option<&[u8]>, tag: u64) -> bool {
        let sid = build_sid(account, subject, tag);
        let Some(slot) = self.router.subscriber.filter(|_| subject::is_valid(subject)) else { return false };
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        if !conn.subs.contains_key(sid.as_slice()) {
            conn.admission.account = account;
            self.add_sub(slot, subject, queue, &sid);
        } else if let Some(address) = self.address(account, subject, None).filter(|_| queue.is_none()) {
            self.send_to_router(&[b"RS+ ", address.account, b" ", subject, b"\r\n"].concat());
        }
        if let Some(group) = publish_group(tag) {
            self.router.subjects.entry(group).or_default().insert(StreamSubject { account, subject: subject.into() });
        }
        true
    }

    /// Withdraws a subscription's interest. In-flight messages are still delivered.
    pub fn drain_stream_subscription(&mut self, account: u32, subject: &[u8], _tag: u64) {
        if let Some(address) = self.address(account, subject, None) {
            self.send_to_router(&Control::Drain { address }.encode());
        }
    }

    /// Removes a subscription.
    pub fn unsubscribe_streams(&mut self, account: u32, subject: &[u8], tag: u64) {
        let sid = build_sid(account, subject, tag);
        let conn = self.router.subscriber.and_then(|slot| self.conns.get(slot));
        if let Some(sub) = conn.and_then(|conn| conn.subs.get(sid.as_slice()).copied()) {
            self.remove_sub(sub);
        }
        let Some(group) = publish_group(tag) else { return };
        let ended = StreamSubject { account, subject: subject.into() };
        if self.router.subjects.get_mut(&group).is_some_and(|subjects| subjects.remove(&ended) && subjects.is_empty()) {
            self.router.subjects.remove(&group);
        }
    }

    /// Asks the routers of the cluster to throttle the publishers of exactly these streams.
    pub fn throttle_streams(&mut self, groups: &BTreeSet<u32>) {
        if self.router.slot.is_none() || self.router.throttled.keys().eq(groups) {
            return;
        }
        let mut released = std::mem::take(&mut self.router.throttled);
        let mut lines = Vec::new();
        for group in groups {
            let subjects = released.remove(group).unwrap_or_else(|| {
                let subjects = self.router.subjects.get(group).cloned().unwrap_or_default();
                subjects.iter().for_each(|stored| lines.extend(self.throttle_line(b"RS+ ", stored, b" 1\r\n")));
                subjects
            });
            self.router.throttled.insert(*group, subjects);
        }
        released.values().flatten().for_each(|stored| lines.extend(self.throttle_line(b"RS- ", stored, b"\r\n")));
        self.send_to_router(&lines);
    }

    fn throttle_line(&self, verb: &[u8], stored: &StreamSubject, end: &[u8]) -> Vec<u8> {
        let line = |to: Address<'_>| [verb, to.account, b" ", to.subject, b" ", THROTTLE_QUEUE, end].concat();
        self.address(stored.account, &stored.subject, None).map(line).unwrap_or_default()
    }

    // Output.

    /// Sends the stream worker's output to the router. Large messages are borrowed, so pass `records` as the input
    /// buffer when flushing.
    pub fn publish_streams(&mut self, records: &[u8], now_ns: u64) {
        for record in decode_messages(records) {
            if record.is_probe {
                if let Some(address) = self.address(record.account, record.subject, None) {
                    self.send_to_router(&Control::Probe { id: record.watch, address }.encode());
                }
                continue;
            }
            let borrows = record.tail.len() >= BORROW_MIN;
            let borrow_at = borrows.then(|| record.tail.as_ptr() as usize - records.as_ptr() as usize);
            if !self.queue_for_router(&record, borrow_at, now_ns) && is_delivery(record.reply) {
                self.notify_stream(group_of(record.watch), UNDELIVERED, b"", &record.watch.to_le_bytes());
            }
        }
    }

    /// Sends a control plane message to the router. Returns false if it was not queued.
    pub(crate) fn publish_to_router(&mut self, account: u32, parts: [&[u8]; 4], now_ns: u64) -> bool {
        let [subject, reply, headers, payload] = parts;
        let mut buffer = Vec::new();
        let mut writer = MessageWriter::begin(&mut buffer, account, 0);
        writer.subject(|out| out.extend_from_slice(subject));
        writer.reply(|out| out.extend_from_slice(reply));
        writer.headers(|out| out.extend_from_slice(headers));
        writer.payload(|out| out.extend_from_slice(payload));
        drop(writer);
        let record = decode_messages(&buffer).next();
        record.is_some_and(|record| self.queue_for_router(&record, None, now_ns))
    }

    #[inline]
    fn queue_for_router(&mut self, record: &OutgoingMessage<'_>, borrow_at: Option<usize>, now_ns: u64) -> bool {
        let Some(slot) = self.router.slot else { return false };
        if record.subject.is_empty() || !is_one_argument(record.subject) || !is_one_argument(record.reply) {
            self.report_drop(slot, "a message whose subject is empty or contains whitespace", now_ns);
            return false;
        }
        let account = self.accounts.get(record.account as usize).filter(|account| !account.name.is_empty());
        let (Some(account), Some(conn)) = (account, self.conns.get_mut(slot)) else { return false };
        if conn.pending() > LINK_PENDING_MAX {
            self.report_drop(slot, "a message because the router is not reading", now_ns);
            return false;
        }
        self.buffer_pool.ensure_buffer(&mut conn.out);
        if is_delivery(record.reply) {
            if record.watch != self.router.next_delivery {
                conn.out.push(&Control::Sequence { id: record.watch }.encode());
            }
            self.router.next_delivery = record.watch.wrapping_add(1);
        }
        let verb: &[u8] = if record.headers.is_empty() { b"RMSG " } else { b"HMSG " };
        for part in [verb, &account.name, b" ", record.subject, b" "] {
            conn.out.push(part);
        }
        match borrow_at {
            Some(at) => conn.out.push_borrowed(at, record.tail.len()),
            None => conn.out.push(record.tail),
        }
        mark_dirty(&mut self.dirty, conn, slot);
        true
    }

    // The router's reports.

    /// Reports literal interest in a subject, as a member of `queue` if given, now and whenever it changes.
    pub fn watch_interest(&mut self, account: u32, subject: &[u8], queue: Option<&[u8]>, id: u64) {
        let Some(address) = self.address(account, subject, queue) else { return self.report_interest(id, false) };
        let line = Control::Watch { id, address }.encode();
        self.send_to_router(&line);
        self.router.watches.insert(id, line);
    }

    /// Cancels a watch.
    pub fn unwatch_interest(&mut self, id: u64) {
        if self.router.watches.remove(&id).is_some() {
            self.send_to_router(&Control::Unwatch { id }.encode());
        }
    }

    pub(crate) fn handle_router_control(&mut self, slot: u32, line: &[u8], now_ns: u64) {
        match Control::parse(line) {
            Some(Control::Undelivered { id }) => self.notify_stream(group_of(id), UNDELIVERED, b"", &id.to_le_bytes()),
            Some(Control::Gone { id, subject }) => {
                self.notify_stream(group_of(id), INBOX_GONE, subject, &id.to_le_bytes())
            }
            Some(Control::Interest { id, interested }) => {
                if self.router.watches.contains_key(&id) {
                    self.report_interest(id, interested);
                }
            }
            Some(Control::Pause { group, paused }) => {
                match paused {
                    true => self.router.paused.insert(group),
                    false => self.router.paused.remove(&group),
                };
                self.notify_stream(group, PAUSE, b"", &[paused.into()]);
            }
            _ => self.report_drop(slot, "an unknown control line", now_ns),
        }
    }

    fn report_interest(&mut self, id: u64, interested: bool) {
        if id & CONTROL_PLANE_WATCH != 0 {
            return self.events.push(Event::Interest { watch: id, interested });
        }
        self.notify_stream(group_of(id), INTEREST, b"", &[&id.to_le_bytes()[..], &[interested.into()]].concat());
    }

    fn notify_stream(&mut self, group: u32, kind: u32, subject: &[u8], payload: &[u8]) {
        self.intake.enqueue(0, &Record { tag: group << KIND_BITS | kind, subject, reply: &[], headers: &[], payload });
    }

    /// Swaps `spare` for the queued stream input and returns it with its publish count, or `None` if it is empty.
    /// `capacity` is the remaining queue capacity. Call after each batch of input.
    pub fn take_intake(&mut self, spare: &mut Vec<u8>, capacity: Capacity, now_ns: u64) -> Option<(Vec<u8>, usize)> {
        for (account, reply) in self.intake.take_rejected() {
            match (reply.is_empty(), self.router.slot) {
                (true, Some(slot)) => self.report_drop(slot, "a message over the max_buffered limits", now_ns),
                _ => drop(self.publish_to_router(
                    account,
                    [&reply, b"", TOO_MANY_REQUESTS, TOO_MANY_REQUESTS_BODY],
                    now_ns,
                )),
            }
        }
        let taken = (!self.intake.is_empty()).then(|| self.intake.swap_buffer(std::mem::take(spare)));
        let (bytes, publishes) = taken.as_ref().map_or((0, 0), |(records, publishes)| (records.len(), *publishes));
        self.intake.set_capacity(Capacity {
            bytes: capacity.bytes.saturating_sub(bytes),
            publishes: capacity.publishes.saturating_sub(publishes),
        });
        taken
    }
}

/// Builds the sid `tag:account:subject`, since one tag can have several subscriptions.
fn build_sid(account: u32, subject: &[u8], tag: u64) -> Vec<u8> {
    [format!("{tag}:{account}:").as_bytes(), subject].concat()
}
