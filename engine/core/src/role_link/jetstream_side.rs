//! The jetstream_node's end of the role link: subscriptions, output and reports from the router.
//!
//! Messages for a subscription with a 32-bit tag are queued for the stream worker. Larger tags belong to the control
//! plane, which receives events. Subscriptions and watches are resent when the link reconnects.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::LazyLock;

use crate::accounts::Accounts;
use crate::connections::{Admission, Conn, Connections, Sub, LINK_PENDING_MAX};
use crate::monitoring::{Backlog, Event, EventQueue, RefusalCause};
use crate::protocol::claim::{GroupKey, Mark};
use crate::protocol::error_codes::ErrorCode;
use crate::protocol::line_text::is_argument;
use crate::protocol::scan::find_separator;
use crate::protocol::{ConnKind, ConnectOptions};
use crate::role_link::api_gate::{ApiGate, Rejection, ThrottleChange, OUTCOME_ACCOUNT};
use crate::role_link::control::{group_of, Address, ClaimControl, Control};
use crate::role_link::raft_connections::RaftConnections;
use crate::role_link::stream_input::{
    Capacity, Intake, Record, Rejected, RejectionCause, INBOX_GONE, INTEREST, KIND_BITS, PAUSE, PUBLISH, UNDELIVERED,
};
use crate::role_link::stream_output::{
    decode_messages, InboxProbe, MessageWriter, OutgoingMessage, DIRECT_ACCOUNT, FORWARD_ACCOUNT,
};
use crate::role_link::targets::Targets;
use crate::role_link::trace::{TraceControl, REPORT_ACCOUNT};
use crate::subjects::reserved::{is_delivery, THROTTLE_QUEUE};
use crate::subjects::subject;
use crate::transport::outbuf::BORROW_MIN;

/// Set in the id of a watch whose reports go to the control plane instead of a stream.
pub const CONTROL_PLANE_WATCH: u64 = 1 << 63;
/// Set, with `CONTROL_PLANE_WATCH`, in the id of a watch that asks whether anybody may answer a request on its subject. It
/// reports interest again for each new responder.
pub const RESPONDER_WATCH: u64 = 1 << 62;
const TOO_MANY_REQUESTS: &[u8] = b"NATS/1.0 429 Too Many Requests\r\n\r\n";
static TOO_MANY_REQUESTS_BODY: LazyLock<String> =
    LazyLock::new(|| format!(r#"{{"error":{},"stream":"","seq":0}}"#, ErrorCode::TooManyRequests.to_json()));
/// Clients repeat a publish that has no responders, and would thereby store it after later ones.
pub(crate) static UNAVAILABLE_BODY: LazyLock<String> =
    LazyLock::new(|| format!(r#"{{"error":{},"stream":"","seq":0}}"#, ErrorCode::Unavailable.to_json()));
static LONG_SUBJECT_BODY: LazyLock<String> = LazyLock::new(|| {
    let error = ErrorCode::MessageTooLarge.to_json().replace("message size", "subject size");
    format!(r#"{{"error":{error},"stream":"","seq":0}}"#)
});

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
    /// Input queued for the stream worker.
    intake: Intake,
    api: ApiGate,
    pub(crate) targets: Targets,
    pub(crate) raft_connections: RaftConnections,
    /// Set once this node claims its groups. The keys of all groups start alike.
    pub(crate) meta_key: Option<GroupKey>,
}

impl RouterLink {
    /// Whether this engine belongs to a jetstream_node.
    pub(crate) fn is_jetstream_node(&self) -> bool {
        self.subscriber.is_some()
    }

    pub(crate) fn subscriber(&self) -> Option<u32> {
        self.subscriber
    }

    /// Queues a record for the stream worker.
    #[inline]
    pub(crate) fn enqueue(&mut self, account: u32, record: &Record<'_>) {
        self.intake.enqueue(account, record);
    }

    /// Rejects a publish that is older than its stream.
    pub(crate) fn reject_late(&mut self, account: u32, reply: &[u8]) {
        self.intake.reject_late(account, reply);
    }

    /// Queues or rejects an API request.
    pub(crate) fn admit_api_request(&mut self, account: u32, request: &Record<'_>, events: &mut EventQueue) {
        self.api.admit(account, request, (&mut self.intake, events));
    }

    /// Tells the router the target that a subscription has now.
    pub(crate) fn announce_target(&self, conns: &mut Connections, accounts: &Accounts, sub: &Sub) {
        if let Some(address) = address_of(accounts, sub.account, &sub.subject, sub.queue.as_deref()) {
            self.send_to_router(conns, &Control::Target { id: sub.target, address }.encode());
        }
    }

    pub(crate) fn control_claims(&mut self, conns: &mut Connections, control: ClaimControl) {
        self.send_to_router(conns, &control.encode());
    }

    /// Reports the router's confirmation of a `ClaimControl` line.
    pub(crate) fn report_done(&self, conns: &mut Connections, id: u64) {
        conns.emit(Event::InterestChanged { watch: id, interested: true });
    }

    /// Has the router take a request to the leader in `mark`.
    pub(crate) fn forward(
        &self,
        conns: &mut Connections,
        accounts: &Accounts,
        account: u32,
        request: &Record<'_>,
        mark: Mark,
    ) {
        let Some(to) = address_of(accounts, account, request.subject, None) else { return };
        let Record { reply, headers, payload, .. } = *request;
        let (verb, sizes) = match headers.len() {
            0 => ("RMSG ", format!(" {mark} {}\r\n", payload.len())),
            bytes => ("HMSG ", format!(" {mark} {bytes} {}\r\n", bytes + payload.len())),
        };
        let separator: &[u8] = if reply.is_empty() { b" |" } else { b" + " };
        let line = [verb.as_bytes(), to.account, b" ", to.subject, separator, reply, sizes.as_bytes()];
        self.send_to_router(conns, &[&line.concat(), headers, payload, b"\r\n"].concat());
    }

    /// Responds to rejected API requests, and throttles the accounts whose requests accumulate.
    pub(crate) fn review_api_load(
        &mut self,
        conns: &mut Connections,
        accounts: &Accounts,
        queued: impl Fn(u32) -> Backlog,
        now_ns: u64,
    ) {
        for Rejection { account, reply, body } in self.api.take_rejections() {
            self.publish(conns, accounts, account, [&reply, b"", b"", body.as_bytes()], now_ns);
        }
        for ThrottleChange { account, filter, is_throttled } in self.api.review(conns.events(), queued, now_ns) {
            let (verb, end): (&[u8], &[u8]) = if is_throttled { (b"RS+ ", b" 1\r\n") } else { (b"RS- ", b"\r\n") };
            self.send_to_router(
                conns,
                &throttle_line(accounts, verb, &StreamSubject { account, subject: filter }, end),
            );
        }
    }

    pub(crate) fn next_due_ns(&self) -> Option<u64> {
        self.api.review_due_ns()
    }

    /// Puts the engine in jetstream_node mode. `capacity` limits the input queued for the stream worker.
    pub(crate) fn open_streams(&mut self, conns: &mut Connections, capacity: Capacity) {
        if self.subscriber.is_none() {
            let options =
                ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: false };
            let admission = Admission { options, system: true, kind: ConnKind::Streams, ..Admission::default() };
            self.subscriber = Some(conns.insert_pseudo(admission));
        }
        self.intake.set_capacity(capacity);
    }

    pub(crate) fn attach(&mut self, conns: &mut Connections, slot: u32) {
        (self.slot, self.next_delivery) = (Some(slot), 0);

        let watches: Vec<u8> = self.watches.values().flatten().copied().collect();
        conns.send(slot, &watches);
    }

    pub(crate) fn detach(&mut self, conns: &mut Connections, slot: u32) {
        self.raft_connections.remove(slot);
        if self.slot.take_if(|current| *current == slot).is_none() {
            return;
        }
        self.throttled.clear();
        self.api.on_link_closed();
        for id in self.watches.keys().copied().collect::<Vec<_>>() {
            self.report_interest(conns, id, false);
        }
        for group in std::mem::take(&mut self.paused) {
            self.notify_stream(group, PAUSE, b"", &[0]);
        }
    }

    fn send_to_router(&self, conns: &mut Connections, line: &[u8]) {
        if let Some(slot) = self.slot {
            conns.send(slot, line);
        }
    }

    /// Returns the number of bytes pending on the link to the router.
    pub(crate) fn router_pending(&self, conns: &Connections) -> usize {
        self.slot.and_then(|slot| conns.get(slot)).map_or(0, Conn::pending)
    }

    /// Asks the routers of the cluster to throttle the publishers of exactly these streams.
    pub(crate) fn throttle_streams(&mut self, conns: &mut Connections, accounts: &Accounts, groups: &BTreeSet<u32>) {
        if self.slot.is_none() || self.throttled.keys().eq(groups) {
            return;
        }
        let mut released = std::mem::take(&mut self.throttled);
        let mut lines = Vec::new();
        for group in groups {
            let subjects = released.remove(group).unwrap_or_else(|| {
                let subjects = self.subjects.get(group).cloned().unwrap_or_default();
                subjects.iter().for_each(|stored| lines.extend(throttle_line(accounts, b"RS+ ", stored, b" 1\r\n")));
                subjects
            });
            self.throttled.insert(*group, subjects);
        }
        released.values().flatten().for_each(|stored| lines.extend(throttle_line(accounts, b"RS- ", stored, b"\r\n")));
        self.send_to_router(conns, &lines);
    }

    /// Sends the stream worker's output to the router. Large messages are borrowed, so pass `records` as the input
    /// buffer when flushing.
    pub(crate) fn publish_streams(
        &mut self,
        conns: &mut Connections,
        accounts: &Accounts,
        records: &[u8],
        now_ns: u64,
    ) {
        for record in decode_messages(records) {
            if record.is_probe {
                if record.subject.is_empty() {
                    self.send_to_router(conns, &Control::Orphans { id: record.watch }.encode());
                } else if let Some(address) = address_of(accounts, record.account, record.subject, None) {
                    let probe = InboxProbe::decode(record.payload);
                    self.send_to_router(conns, &Control::Probe { id: record.watch, address, probe }.encode());
                }
                continue;
            }
            if record.account == OUTCOME_ACCOUNT {
                self.api.on_outcome(&record, conns.events());
                continue;
            }
            if record.account == FORWARD_ACCOUNT {
                let OutgoingMessage { subject, reply, headers, payload, watch, .. } = record;
                if let Some(group) = self.meta_key.map(|key| key.with_number(group_of(watch))) {
                    let request = Record { tag: 0, subject, reply, headers, payload };
                    self.forward(conns, accounts, watch as u32, &request, Mark::For(group));
                }
                continue;
            }
            if record.account == REPORT_ACCOUNT {
                self.send_to_router(conns, &TraceControl::Report { id: record.watch, steps: record.payload }.encode());
                continue;
            }
            let borrows = record.tail.len() >= BORROW_MIN;
            let borrow_at = borrows.then(|| record.tail.as_ptr() as usize - records.as_ptr() as usize);
            if record.account == DIRECT_ACCOUNT {
                let direct = self.raft_connections.find(record.subject);
                direct.inspect(|&slot| conns.resume_pings(slot, now_ns));
                let record = OutgoingMessage { account: record.watch as u32, watch: 0, ..record };
                self.queue_message(conns, accounts, direct.or(self.slot), &record, borrow_at, now_ns);
                continue;
            }
            if !self.queue_message(conns, accounts, self.slot, &record, borrow_at, now_ns) && is_delivery(record.reply)
            {
                self.notify_stream(group_of(record.watch), UNDELIVERED, b"", &record.watch.to_le_bytes());
            }
        }
    }

    /// Sends a control plane message to the router. Returns false if it was not queued.
    pub(crate) fn publish(
        &mut self,
        conns: &mut Connections,
        accounts: &Accounts,
        account: u32,
        parts: [&[u8]; 4],
        now_ns: u64,
    ) -> bool {
        let [subject, reply, headers, payload] = parts;
        let mut buffer = Vec::new();
        let mut writer = MessageWriter::begin(&mut buffer, account, 0);
        writer.subject(|out| out.extend_from_slice(subject));
        writer.reply(|out| out.extend_from_slice(reply));
        writer.headers(|out| out.extend_from_slice(headers));
        writer.payload(|out| out.extend_from_slice(payload));
        drop(writer);
        let record = decode_messages(&buffer).next();
        record.is_some_and(|record| self.queue_message(conns, accounts, self.slot, &record, None, now_ns))
    }

    #[inline(always)]
    fn queue_message(
        &mut self,
        conns: &mut Connections,
        accounts: &Accounts,
        slot: Option<u32>,
        record: &OutgoingMessage<'_>,
        borrow_at: Option<usize>,
        now_ns: u64,
    ) -> bool {
        let Some(slot) = slot else { return false };
        if record.subject.is_empty() || !is_argument(record.subject) || !is_reply_argument(record.reply) {
            conns.report_drop(slot, "a message whose subject is empty or contains whitespace or a zero byte", now_ns);
            return false;
        }
        let account = accounts.get(record.account).filter(|account| !account.name.is_empty());
        let (Some(account), Some((conn, output))) = (account, conns.writable(slot)) else { return false };
        if conn.pending() > LINK_PENDING_MAX {
            conns.report_drop(slot, "a message because the router is not reading", now_ns);
            return false;
        }
        output.ensure_buffer(&mut conn.out);
        if is_delivery(record.reply) {
            if record.watch != self.next_delivery {
                conn.out.push(&Control::Sequence { id: record.watch }.encode());
            }
            self.next_delivery = record.watch.wrapping_add(1);
        }
        let verb = if record.headers.is_empty() { b"RMSG " } else { b"HMSG " };
        conn.out.push(verb);
        conn.out.push(&account.name);
        conn.out.push(b" ");
        conn.out.push(record.subject);
        conn.out.push(b" ");
        match borrow_at {
            Some(at) => conn.out.push_borrowed(at, record.tail.len()),
            None => conn.out.push(record.tail),
        }
        conn.traffic.out_msgs += 1;
        conn.traffic.out_bytes += (record.headers.len() + record.payload.len()) as u64;
        output.mark_dirty(conn, slot);
        true
    }

    /// Reports literal interest in a subject, as a member of `queue` if given, now and whenever it changes.
    pub(crate) fn watch_interest(
        &mut self,
        conns: &mut Connections,
        accounts: &Accounts,
        account: u32,
        (subject, queue): (&[u8], Option<&[u8]>),
        id: u64,
        is_confined: bool,
    ) {
        let Some(address) = address_of(accounts, account, subject, queue) else {
            return self.report_interest(conns, id, false);
        };
        let line = Control::Watch { id, address, is_confined }.encode();
        self.send_to_router(conns, &line);
        self.watches.insert(id, line);
    }

    /// Cancels a watch.
    pub(crate) fn unwatch_interest(&mut self, conns: &mut Connections, id: u64) {
        if self.watches.remove(&id).is_some() {
            self.send_to_router(conns, &Control::Unwatch { id }.encode());
        }
    }

    pub(crate) fn handle_control(&mut self, conns: &mut Connections, slot: u32, line: &[u8], now_ns: u64) {
        match Control::parse(line) {
            Some(Control::Undelivered { id }) => self.notify_stream(group_of(id), UNDELIVERED, b"", &id.to_le_bytes()),
            Some(Control::Gone { id, subject }) => {
                self.notify_stream(group_of(id), INBOX_GONE, subject, &id.to_le_bytes())
            }
            Some(Control::Present { id, subject }) => {
                self.notify_stream(group_of(id), INBOX_GONE, subject, &[&id.to_le_bytes()[..], &[1]].concat())
            }
            Some(Control::Interest { id, interested }) => {
                if self.watches.contains_key(&id) {
                    self.report_interest(conns, id, interested);
                }
            }
            Some(Control::Pause { group, paused }) => {
                match paused {
                    true => self.paused.insert(group),
                    false => self.paused.remove(&group),
                };
                self.notify_stream(group, PAUSE, b"", &[paused.into()]);
            }
            _ => conns.report_drop(slot, "an unknown control line", now_ns),
        }
    }

    fn report_interest(&mut self, conns: &mut Connections, id: u64, interested: bool) {
        if id & CONTROL_PLANE_WATCH != 0 {
            return conns.emit(Event::InterestChanged { watch: id, interested });
        }
        self.notify_stream(group_of(id), INTEREST, b"", &[&id.to_le_bytes()[..], &[interested.into()]].concat());
    }

    fn notify_stream(&mut self, group: u32, kind: u32, subject: &[u8], payload: &[u8]) {
        self.intake.enqueue(0, &Record { tag: group << KIND_BITS | kind, subject, reply: &[], headers: &[], payload });
    }

    /// Swaps `spare` for the queued stream input and returns it with its publish count, or `None` if it is empty.
    /// `capacity` is the remaining queue capacity. Call after each batch of input.
    pub(crate) fn take_intake(
        &mut self,
        conns: &mut Connections,
        accounts: &Accounts,
        spare: &mut Vec<u8>,
        capacity: Capacity,
        now_ns: u64,
    ) -> Option<(Vec<u8>, usize)> {
        for Rejected { account, reply, cause } in self.intake.take_rejected() {
            let (dropped, status, body) = match cause {
                RejectionCause::Full => {
                    ("a message over the max_buffered limits", TOO_MANY_REQUESTS, &*TOO_MANY_REQUESTS_BODY)
                }
                RejectionCause::LongSubject => {
                    ("a message with a subject of over 65,535 bytes", &b""[..], &*LONG_SUBJECT_BODY)
                }
                RejectionCause::Late => {
                    ("a message that was delayed until after its stream was created", &b""[..], &*UNAVAILABLE_BODY)
                }
            };
            let is_full = matches!(cause, RejectionCause::Full);
            conns.count_refusal_in(
                account,
                if is_full { RefusalCause::Overload } else { RefusalCause::Dropped },
                dropped.as_bytes(),
            );
            match (reply.is_empty(), self.slot) {
                (true, Some(slot)) => conns.log_drop(slot, dropped, now_ns),
                _ => drop(self.publish(conns, accounts, account, [&reply, b"", status, body.as_bytes()], now_ns)),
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

    /// Asks the router to stop advertising a subscription.
    pub(crate) fn drain(&self, conns: &mut Connections, accounts: &Accounts, account: u32, subject: &[u8]) {
        if let Some(address) = address_of(accounts, account, subject, None) {
            self.send_to_router(conns, &Control::Drain { address }.encode());
        }
    }

    /// Reverses `drain`.
    pub(crate) fn readvertise(&self, conns: &mut Connections, accounts: &Accounts, account: u32, subject: &[u8]) {
        if let Some(address) = address_of(accounts, account, subject, None) {
            self.send_to_router(conns, &[b"RS+ ", address.account, b" ", subject, b"\r\n"].concat());
        }
    }

    /// Records a subject to throttle when its stream is backlogged. Ignores tags other than `PUBLISH`.
    pub(crate) fn add_stream_subject(&mut self, account: u32, subject: &[u8], tag: u64) {
        if let Some(group) = publish_group(tag) {
            self.subjects.entry(group).or_default().insert(StreamSubject { account, subject: subject.into() });
        }
    }

    /// Sets whether a stream answers the publishes that its intake rejects. It lasts while the stream has a subject.
    pub(crate) fn set_stream_acks(&mut self, group: u32, sends_acks: bool) {
        self.intake.set_silent(group, !sends_acks && self.subjects.contains_key(&group));
    }

    pub(crate) fn remove_stream_subject(&mut self, account: u32, subject: &[u8], tag: u64) {
        let Some(group) = publish_group(tag) else { return };
        let ended = StreamSubject { account, subject: subject.into() };
        if self.subjects.get_mut(&group).is_some_and(|subjects| subjects.remove(&ended) && subjects.is_empty()) {
            self.subjects.remove(&group);
            self.intake.set_silent(group, false);
        }
    }
}

/// Like `is_argument`, but admits every byte that a stored subject can have, which the reply subject of a delivery carries.
#[inline]
fn is_reply_argument(text: &[u8]) -> bool {
    find_separator(text, 0).is_none() || memchr::memchr3(b' ', b'\t', b'\n', text).is_none()
}

/// Returns the Raft group of a `PUBLISH` tag, or `None` for other tags.
pub(crate) fn publish_group(tag: u64) -> Option<u32> {
    let tag = u32::try_from(tag).ok()?;
    (tag & ((1 << KIND_BITS) - 1) == PUBLISH).then_some(tag >> KIND_BITS)
}

fn address_of<'a>(
    accounts: &'a Accounts,
    account: u32,
    subject: &'a [u8],
    queue: Option<&'a [u8]>,
) -> Option<Address<'a>> {
    let account = &accounts.get(account)?.name;
    let is_valid = subject::is_valid(subject) && queue.is_none_or(is_argument);
    (is_valid && !account.is_empty()).then_some(Address { account, subject, queue })
}

fn throttle_line(accounts: &Accounts, verb: &[u8], stored: &StreamSubject, end: &[u8]) -> Vec<u8> {
    let line = |to: Address<'_>| [verb, to.account, b" ", to.subject, b" ", THROTTLE_QUEUE, end].concat();
    address_of(accounts, stored.account, &stored.subject, None).map(line).unwrap_or_default()
}
