//! The jetstream_node's end of the link: its subscriptions, its output, and the router's reports.
//!
//! Messages for a subscription with a 32-bit tag go into the intake of the stream thread. A larger tag belongs to the control
//! plane, which gets events. Subscriptions and watches outlive the link and are sent again on the next one.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::control::{group_of, Address, Control};
use crate::conn::{Admission, Conn, Kind, Wishes};
use crate::engine::{touch, Engine};
use crate::event::Event;
use crate::intake::{Record, Room, INBOX_GONE, INTEREST, PAUSE, PUBLISH, UNDELIVERED, WHAT_BITS};
use crate::outbuf::BORROW_MIN;
use crate::outgoing::{outgoing, Outgoing, Sending};
use crate::outlet::LINK_PENDING_MAX;
use crate::reserved::{is_delivery, THROTTLE_QUEUE};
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

/// The jetstream_node's state about its link.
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

/// Whether text can be one argument of a control line. Subjects come from users' JSON and from backups.
#[inline]
fn is_one_argument(text: &[u8]) -> bool {
    memchr::memchr3(b' ', b'\t', b'\n', text).is_none()
}

/// The group of a tag that stores messages.
fn storing_group(tag: u64) -> Option<u32> {
    let tag = u32::try_from(tag).ok()?;
    (tag & ((1 << WHAT_BITS) - 1) == PUBLISH).then_some(tag >> WHAT_BITS)
}

impl Engine {
    /// Makes this the engine of a jetstream_node. `room` bounds what may wait for the stream thread.
    pub fn open_streams(&mut self, room: Room) {
        if self.router.subscriber.is_none() {
            let wishes = Wishes { verbose: false, pedantic: false, echo: true, headers: true, no_responders: false };
            let admission = Admission { wishes, system: true, kind: Kind::Streams, ..Admission::default() };
            self.router.subscriber = Some(self.conns.insert(Conn::new(admission, 0, 0)));
        }
        self.intake.set_room(room);
    }

    pub(crate) fn attach_router(&mut self, slot: u32) {
        (self.router.slot, self.router.next_delivery) = (Some(slot), 0);
        self.join_peer(slot);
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
            self.tell_stream(group, PAUSE, b"", &[0]);
        }
    }

    fn tell_router(&mut self, line: &[u8]) {
        if let Some(slot) = self.router.slot {
            self.send(slot, line);
        }
    }

    /// Bytes that wait to be written to the router.
    pub fn router_pending(&self) -> usize {
        self.router.slot.and_then(|slot| self.conns.get(slot)).map_or(0, Conn::pending)
    }

    fn address<'a>(&'a self, account: u32, subject: &'a [u8], queue: Option<&'a [u8]>) -> Option<Address<'a>> {
        let account = &self.accounts.get(account as usize)?.name;
        let is_valid = subject::is_valid(subject) && queue.is_none_or(is_one_argument);
        (is_valid && !account.is_empty()).then_some(Address { account, subject, queue })
    }

    // Subscriptions.

    /// Subscribes, or advertises a subscription again that was being drained. Returns false for an invalid subject.
    pub fn subscribe_streams(&mut self, account: u32, subject: &[u8], queue: Option<&[u8]>, tag: u64) -> bool {
        let sid = sid(account, subject, tag);
        let Some(slot) = self.router.subscriber.filter(|_| subject::is_valid(subject)) else { return false };
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        if !conn.subs.contains_key(sid.as_slice()) {
            conn.admission.account = account;
            self.add_sub(slot, subject, queue, &sid);
        } else if let Some(address) = self.address(account, subject, None).filter(|_| queue.is_none()) {
            self.tell_router(&[b"RS+ ", address.account, b" ", subject, b"\r\n"].concat());
        }
        if let Some(group) = storing_group(tag) {
            self.router.subjects.entry(group).or_default().insert(StreamSubject { account, subject: subject.into() });
        }
        true
    }

    /// Withdraws the interest of a subscription. Messages that are already on their way still arrive.
    pub fn take_back_streams(&mut self, account: u32, subject: &[u8], _tag: u64) {
        if let Some(address) = self.address(account, subject, None) {
            self.tell_router(&Control::Drain { address }.line());
        }
    }

    /// Ends a subscription.
    pub fn unsubscribe_streams(&mut self, account: u32, subject: &[u8], tag: u64) {
        let sid = sid(account, subject, tag);
        let conn = self.router.subscriber.and_then(|slot| self.conns.get(slot));
        if let Some(sub) = conn.and_then(|conn| conn.subs.get(sid.as_slice()).copied()) {
            self.remove_sub(sub);
        }
        let Some(group) = storing_group(tag) else { return };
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
        self.tell_router(&lines);
    }

    fn throttle_line(&self, verb: &[u8], stored: &StreamSubject, end: &[u8]) -> Vec<u8> {
        let line = |to: Address<'_>| [verb, to.account, b" ", to.subject, b" ", THROTTLE_QUEUE, end].concat();
        self.address(stored.account, &stored.subject, None).map(line).unwrap_or_default()
    }

    // Output.

    /// Sends the stream thread's output to the router. Large messages are borrowed from `records`: flush with them, as with
    /// input that was fed.
    pub fn publish_streams(&mut self, records: &[u8], now_ns: u64) {
        for record in outgoing(records) {
            if record.is_question {
                if let Some(address) = self.address(record.account, record.subject, None) {
                    self.tell_router(&Control::Probe { id: record.watch, address }.line());
                }
                continue;
            }
            let borrows = record.tail.len() >= BORROW_MIN;
            let borrow_at = borrows.then(|| record.tail.as_ptr() as usize - records.as_ptr() as usize);
            if !self.queue_for_router(&record, borrow_at, now_ns) && is_delivery(record.reply) {
                self.tell_stream(group_of(record.watch), UNDELIVERED, b"", &record.watch.to_le_bytes());
            }
        }
    }

    /// Sends a message of the control plane to the router. Returns false if it was not queued.
    pub(crate) fn publish_to_router(&mut self, account: u32, parts: [&[u8]; 4], now_ns: u64) -> bool {
        let [subject, reply, headers, payload] = parts;
        let mut buffer = Vec::new();
        let mut sending = Sending::begin(&mut buffer, account, 0);
        sending.subject(|out| out.extend_from_slice(subject));
        sending.reply(|out| out.extend_from_slice(reply));
        sending.headers(|out| out.extend_from_slice(headers));
        sending.payload(|out| out.extend_from_slice(payload));
        drop(sending);
        let record = outgoing(&buffer).next();
        record.is_some_and(|record| self.queue_for_router(&record, None, now_ns))
    }

    #[inline]
    fn queue_for_router(&mut self, record: &Outgoing<'_>, borrow_at: Option<usize>, now_ns: u64) -> bool {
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
        self.spares.equip(&mut conn.out);
        if is_delivery(record.reply) {
            if record.watch != self.router.next_delivery {
                conn.out.push(&Control::Sequence { id: record.watch }.line());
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
        touch(&mut self.touched, conn, slot);
        true
    }

    // The router's reports.

    /// Reports literal interest in a subject, as a member of `queue` if given, now and whenever it changes.
    pub fn watch_interest(&mut self, account: u32, subject: &[u8], queue: Option<&[u8]>, id: u64) {
        let Some(address) = self.address(account, subject, queue) else { return self.report_interest(id, false) };
        let line = Control::Watch { id, address }.line();
        self.tell_router(&line);
        self.router.watches.insert(id, line);
    }

    /// Ends a watch.
    pub fn forget_watch(&mut self, id: u64) {
        if self.router.watches.remove(&id).is_some() {
            self.tell_router(&Control::Unwatch { id }.line());
        }
    }

    pub(crate) fn control_from_router(&mut self, slot: u32, line: &[u8], now_ns: u64) {
        match Control::parse(line) {
            Some(Control::Undelivered { id }) => self.tell_stream(group_of(id), UNDELIVERED, b"", &id.to_le_bytes()),
            Some(Control::Gone { id, subject }) => {
                self.tell_stream(group_of(id), INBOX_GONE, subject, &id.to_le_bytes())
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
                self.tell_stream(group, PAUSE, b"", &[paused.into()]);
            }
            _ => self.report_drop(slot, "an unknown control line", now_ns),
        }
    }

    fn report_interest(&mut self, id: u64, interested: bool) {
        if id & CONTROL_PLANE_WATCH != 0 {
            return self.events.push(Event::Interest { watch: id, interested });
        }
        self.tell_stream(group_of(id), INTEREST, b"", &[&id.to_le_bytes()[..], &[interested.into()]].concat());
    }

    fn tell_stream(&mut self, group: u32, what: u32, subject: &[u8], payload: &[u8]) {
        self.intake.take(0, &Record { tag: group << WHAT_BITS | what, subject, reply: &[], headers: &[], payload });
    }

    /// Swaps `spare` for what has arrived for the stream thread, with the number of publishes in it; `None` if nothing has.
    /// `room` is how much more may wait. To be called after each batch of input.
    pub fn take_intake(&mut self, spare: &mut Vec<u8>, room: Room, now_ns: u64) -> Option<(Vec<u8>, usize)> {
        for (account, reply) in self.intake.take_refused() {
            match (reply.is_empty(), self.router.slot) {
                (true, Some(slot)) => self.report_drop(slot, "a message over the max_buffered limits", now_ns),
                _ => drop(self.publish_to_router(
                    account,
                    [&reply, b"", TOO_MANY_REQUESTS, TOO_MANY_REQUESTS_BODY],
                    now_ns,
                )),
            }
        }
        let taken = (!self.intake.is_empty()).then(|| self.intake.exchange(std::mem::take(spare)));
        let (bytes, publishes) = taken.as_ref().map_or((0, 0), |(records, publishes)| (records.len(), *publishes));
        self.intake.set_room(Room {
            bytes: room.bytes.saturating_sub(bytes),
            publishes: room.publishes.saturating_sub(publishes),
        });
        taken
    }
}

/// One tag may have many subscriptions, so the sid has the tag first and then account and subject.
fn sid(account: u32, subject: &[u8], tag: u64) -> Vec<u8> {
    [format!("{tag}:{account}:").as_bytes(), subject].concat()
}
