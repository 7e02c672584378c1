//! Messages from streams on their way to the client, and their packet identifiers.
//!
//! A QoS 2 message passes through the in-flight record twice: its identifier is durable before PUBLISH, and its receipt
//! before PUBREL. It leaves the record once the client has sent PUBCOMP and the consumer has committed the ack.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::mqtt::codec::encode::{publish_flags, DUPLICATE};
use crate::mqtt::codec::{reason, AckKind, PacketError, Reader, Version};
use crate::mqtt::session::host::Host;
use crate::mqtt::session::record::Record;
use crate::mqtt::session::store::Token;
use crate::mqtt::session::subscriptions::{Delivery, Subscriptions, Verdict};

/// How often a congested connection is checked for room.
const CONGESTION_POLL_NS: u64 = 10_000_000;
/// Wait for the confirmation of an ack before it is repeated.
const ACK_RETRY_NS: u64 = 1_000_000_000;
/// How long a completed delivery is remembered. A requeue or a deposed leader may repeat it while its ack is on the way.
const COMPLETED_NS: u64 = 5_000_000_000;

/// A subscription's number and a stream sequence.
type Key = (u32, u64);

/// An encoded PUBLISH that has not been sent.
pub(super) struct Prepared {
    /// `None` for a retained message.
    pub delivery: Option<Delivery>,
    pub qos: u8,
    pub packet: Vec<u8>,
    pub id_at: usize,
    pub payload_bytes: usize,
    pub expires_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Sent on an earlier connection, and waiting for the consumer to deliver it again.
    Restored,
    /// Has its identifier, and waits for the record or the socket.
    Assigned,
    Sent {
        at_ns: u64,
    },
    /// The client has sent PUBREC.
    Received,
    /// PUBREL was sent.
    Released {
        is_complete: bool,
        is_acked: bool,
    },
}

#[derive(Debug, Clone, Copy)]
struct InFlight {
    delivery: Option<Delivery>,
    qos: u8,
    stage: Stage,
}

/// The sending half of a session.
#[derive(Default)]
pub(super) struct Outbound {
    /// The most messages that may be in flight.
    window: usize,
    /// Messages without an identifier, and the keys of those from consumers.
    waiting: VecDeque<Prepared>,
    waiting_keys: BTreeSet<Key>,
    /// Messages with an identifier, and the version of the record that they wait for.
    assigned: VecDeque<(u64, Prepared)>,
    queued_bytes: usize,
    queued_retained: usize,
    in_flight: BTreeMap<u16, InFlight>,
    ids: BTreeMap<Key, u16>,
    /// Entries of `in_flight` that do not count towards the window.
    restored: usize,
    last_id: u16,
    /// PUBREL packets, with the version of the record that they wait for.
    releases: VecDeque<(u64, u16)>,
    ack_retry_ns: Option<u64>,
    /// Recently completed deliveries, with the time at which they are forgotten.
    completed: VecDeque<(u64, Delivery)>,
}

impl Outbound {
    pub fn set_window(&mut self, window: usize) {
        self.window = window.max(1);
    }

    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub fn has_retained(&self) -> bool {
        self.queued_retained > 0
    }

    /// Handles a delivery that may be a repeat. Returns false if nothing more is to be done with it.
    pub fn admits(
        &mut self,
        host: &mut impl Host,
        (delivery, is_repeated): (Delivery, bool),
        subscriptions: &Subscriptions,
    ) -> bool {
        if is_repeated && self.completed.iter().rev().any(|(_, done)| done.is_same_message(delivery)) {
            subscriptions.respond(host, delivery, Verdict::Ack, None);
            return false;
        }
        !self.waiting_keys.contains(&delivery.key())
            && self.entry_of(delivery).is_none_or(|(_, entry)| match entry.stage {
                Stage::Restored => true,
                Stage::Sent { at_ns } => {
                    is_overdue(host, at_ns) && entry.delivery.is_some_and(|sent| sent.is_same_message(delivery))
                }
                _ => false,
            })
    }

    /// Whether the client may already have this message.
    pub fn is_in_flight(&self, delivery: Delivery) -> bool {
        self.ids.contains_key(&delivery.key())
    }

    fn entry_of(&mut self, delivery: Delivery) -> Option<(u16, &mut InFlight)> {
        let id = *self.ids.get(&delivery.key())?;
        Some((id, self.in_flight.get_mut(&id)?))
    }

    /// Queues a retained message or an admitted delivery.
    pub fn push(&mut self, host: &mut impl Host, mut message: Prepared) {
        let known = message.delivery.and_then(|delivery| self.entry_of(delivery));
        if let Some((id, entry)) = known.filter(|(_, entry)| entry.stage != Stage::Restored) {
            if !host.is_congested() {
                entry.stage = Stage::Sent { at_ns: host.now_ns() };
                message.set_id(id, Some(entry.qos));
                host.send_message(&message.packet, message.payload_bytes);
            }
            return;
        }
        self.waiting_keys.extend(message.delivery.map(Delivery::key));
        self.queued_retained += usize::from(message.delivery.is_none());
        self.queued_bytes += message.packet.len();
        self.waiting.push_back(message);
    }

    pub fn advance(&mut self, host: &mut impl Host, record: &mut Record, subscriptions: &Subscriptions) {
        while let Some(&(_, id)) = self.releases.front().filter(|(version, _)| record.is_durable(*version)) {
            self.releases.pop_front();
            host.send_ack(AckKind::Release, id, reason::SUCCESS);
            if let Some(entry) = self.in_flight.get_mut(&id) {
                entry.stage = Stage::Released { is_complete: false, is_acked: false };
            }
            self.send_confirmed_ack(host, id, record, subscriptions);
        }
        if self.ack_retry_ns.take_if(|due_ns| *due_ns <= host.now_ns()).is_some() {
            for id in self.in_flight.keys().copied().collect::<Vec<_>>() {
                self.send_confirmed_ack(host, id, record, subscriptions);
            }
        }
        self.ack_retry_ns.into_iter().for_each(|due_ns| host.wake_at(due_ns));
        self.forget_completed(host);
        self.assign(host, record, subscriptions);
        while self.assigned.front().is_some_and(|(version, _)| record.is_durable(*version)) {
            if host.is_congested() {
                return host.wake_at(host.now_ns() + CONGESTION_POLL_NS);
            }
            let Some((_, message)) = self.assigned.pop_front() else { break };
            if let Some(entry) = self.in_flight.get_mut(&message.id()).filter(|entry| entry.stage == Stage::Assigned) {
                entry.stage = Stage::Sent { at_ns: host.now_ns() };
            }
            host.send_message(&message.packet, message.payload_bytes);
            self.dequeued(&message);
        }
        if self.queued_bytes == 0 {
            self.waiting.shrink_to(8);
            self.assigned.shrink_to(8);
        }
    }

    fn dequeued(&mut self, message: &Prepared) {
        self.queued_bytes -= message.packet.len();
        self.queued_retained -= usize::from(message.delivery.is_none());
    }

    /// Gives identifiers to as many waiting messages as the window allows.
    fn assign(&mut self, host: &mut impl Host, record: &mut Record, subscriptions: &Subscriptions) {
        while let Some(mut message) = self.waiting.pop_front() {
            let restored = message.delivery.and_then(|delivery| self.ids.get(&delivery.key()).copied());
            let has_room = self.in_flight.len() - self.restored < self.window
                && (restored.is_some() || self.in_flight.len() < u16::MAX.into());
            if message.qos > 0 && !has_room {
                return self.waiting.push_front(message);
            }
            if let Some(delivery) = message.delivery {
                self.waiting_keys.remove(&delivery.key());
            }
            let mut version = 0;
            if let Some((id, entry)) = restored.and_then(|id| Some((id, self.in_flight.get_mut(&id)?))) {
                (entry.stage, entry.delivery) = (Stage::Assigned, message.delivery);
                self.restored -= 1;
                message.set_id(id, Some(entry.qos));
            } else if message.expires_ms.is_some_and(|expires_ms| expires_ms <= host.wall_ms()) {
                message.delivery.map(|delivery| subscriptions.respond(host, delivery, Verdict::Ack, None));
                self.dequeued(&message);
                continue;
            } else if message.qos > 0 {
                let id = self.free_id();
                self.insert(id, InFlight { delivery: message.delivery, qos: message.qos, stage: Stage::Assigned });
                message.set_id(id, None);
                version = if message.qos == 2 { record.change() } else { 0 };
            }
            self.assigned.push_back((version, message));
        }
    }

    fn free_id(&mut self) -> u16 {
        loop {
            self.last_id = self.last_id.checked_add(1).unwrap_or(1);
            if !self.in_flight.contains_key(&self.last_id) {
                return self.last_id;
            }
        }
    }

    fn insert(&mut self, id: u16, entry: InFlight) {
        self.ids.extend(entry.delivery.map(|delivery| (delivery.key(), id)));
        self.restored += usize::from(entry.stage == Stage::Restored);
        self.in_flight.insert(id, entry);
    }

    fn remove(&mut self, host: &impl Host, id: u16, record: &mut Record) {
        let Some(entry) = self.in_flight.remove(&id) else { return };
        self.restored -= usize::from(entry.stage == Stage::Restored);
        if entry.qos == 2 {
            record.change();
        }
        let Some(delivery) = entry.delivery else { return };
        self.ids.remove(&delivery.key());
        self.unqueue(delivery.key());
        if self.completed.len() >= 2 * usize::from(host.settings().max_ack_pending) {
            self.completed.pop_front();
        }
        self.completed.push_back((host.now_ns() + COMPLETED_NS, delivery));
    }

    fn forget_completed(&mut self, host: &mut impl Host) {
        match self.completed.back() {
            Some(&(until_ns, _)) if until_ns > host.now_ns() => host.wake_at(until_ns),
            _ => self.completed = VecDeque::new(),
        }
    }

    /// Drops the redelivery of a message that the client has acknowledged from an earlier connection.
    fn unqueue(&mut self, key: Key) {
        if self.waiting_keys.remove(&key) {
            let at = self.waiting.iter().position(|message| message.delivery.map(Delivery::key) == Some(key));
            if let Some(message) = at.and_then(|at| self.waiting.remove(at)) {
                self.dequeued(&message);
            }
        }
    }

    /// Handles PUBACK, PUBREC or PUBCOMP.
    pub fn on_ack(
        &mut self,
        host: &mut impl Host,
        (kind, id, code): (AckKind, u16, u8),
        record: &mut Record,
        subscriptions: &Subscriptions,
    ) {
        let is_refused = kind == AckKind::Received && code >= reason::UNSPECIFIED_ERROR;
        let Some(entry) = self.in_flight.get_mut(&id) else {
            if kind == AckKind::Received && !is_refused {
                host.send_ack(AckKind::Release, id, reason::PACKET_IDENTIFIER_NOT_FOUND);
            }
            return;
        };
        let is_sent = matches!(entry.stage, Stage::Sent { .. } | Stage::Restored);
        match (kind, entry.stage) {
            _ if is_sent && (is_refused || (kind == AckKind::Ack && entry.qos == 1)) => {
                entry.delivery.map(|delivery| subscriptions.respond(host, delivery, Verdict::Ack, None));
                self.remove(host, id, record);
            }
            (AckKind::Received, stage) if is_sent && entry.qos == 2 => {
                self.restored -= usize::from(stage == Stage::Restored);
                entry.stage = Stage::Received;
                self.releases.push_back((record.change(), id));
                entry.delivery.into_iter().for_each(|delivery| self.unqueue(delivery.key()));
            }
            (AckKind::Received, Stage::Released { .. }) => host.send_ack(AckKind::Release, id, reason::SUCCESS),
            (AckKind::Complete, Stage::Released { is_acked: true, .. }) => self.remove(host, id, record),
            (AckKind::Complete, Stage::Released { .. }) => {
                entry.stage = Stage::Released { is_complete: true, is_acked: false };
            }
            _ => {}
        }
    }

    fn send_confirmed_ack(
        &mut self,
        host: &mut impl Host,
        id: u16,
        record: &mut Record,
        subscriptions: &Subscriptions,
    ) {
        let entry =
            self.in_flight.get(&id).filter(|entry| matches!(entry.stage, Stage::Released { is_acked: false, .. }));
        let Some(&InFlight { delivery, .. }) = entry else { return };
        let send = |delivery: &Delivery| {
            subscriptions.respond(host, *delivery, Verdict::Ack, Some(Token::Ack(id, delivery.seq)))
        };
        match delivery.filter(send) {
            Some(_) => drop(self.ack_retry_ns.get_or_insert(host.now_ns() + ACK_RETRY_NS)),
            None => self.on_acked(host, id, None, record),
        }
    }

    /// Notes that no consumer will deliver a released message again.
    pub fn on_acked(&mut self, host: &impl Host, id: u16, seq: Option<u64>, record: &mut Record) {
        let is_same = |entry: &&mut InFlight| seq.is_none() || entry.delivery.map(|delivery| delivery.seq) == seq;
        let Some(entry) = self.in_flight.get_mut(&id).filter(is_same) else { return };
        match entry.stage {
            Stage::Released { is_complete: true, .. } => self.remove(host, id, record),
            Stage::Released { .. } => entry.stage = Stage::Released { is_complete: false, is_acked: true },
            _ => {}
        }
    }

    pub fn retry_now(&mut self) {
        self.ack_retry_ns = self.ack_retry_ns.map(|_| 0);
    }

    /// Returns the messages of shared subscriptions to their groups, and records the identifiers of the others.
    pub fn close(&mut self, host: &mut impl Host, record: &mut Record, subscriptions: &Subscriptions) {
        let waiting = self.waiting.iter().map(|message| message.delivery);
        for delivery in self.in_flight.values().map(|entry| entry.delivery).chain(waiting).flatten() {
            subscriptions.return_if_shared(host, delivery);
        }
        // The client gets these as new messages on its next connection.
        for (_, message) in std::mem::take(&mut self.assigned) {
            let is_new = message.qos == 1 && !message.is_duplicate();
            is_new.then(|| self.remove(host, message.id(), record));
        }
        (self.waiting, self.waiting_keys) = Default::default();
        if self.in_flight.values().any(|entry| entry.qos == 1) {
            record.change();
        }
    }

    pub fn push_state(&self, out: &mut Vec<u8>) {
        // The consumer never repeats a QoS 1 message whose ack was on its way when the record was written.
        let entries = || self.in_flight.iter().filter(|(_, entry)| entry.qos == 2 || entry.stage != Stage::Restored);
        out.extend_from_slice(&(entries().count() as u16).to_be_bytes());
        for (id, entry) in entries() {
            let delivery = entry.delivery.unwrap_or_default();
            out.extend_from_slice(&id.to_be_bytes());
            out.push(if matches!(entry.stage, Stage::Received | Stage::Released { .. }) { 3 } else { entry.qos });
            out.extend_from_slice(&delivery.number.to_be_bytes());
            out.extend_from_slice(&delivery.seq.to_be_bytes());
            out.extend_from_slice(&delivery.consumer_seq.to_be_bytes());
        }
    }

    pub fn read_state(&mut self, state: &mut Reader<'_>, subscriptions: &Subscriptions) -> Result<(), PacketError> {
        for _ in 0..state.u16()? {
            let (id, kind) = (state.packet_id()?, state.u8()?);
            let delivery = Delivery { number: state.u32()?, seq: state.u64()?, consumer_seq: state.u64()?, time_ns: 0 };
            let delivery = Some(delivery).filter(|delivery| subscriptions.has_consumer(delivery.number));
            if self.in_flight.contains_key(&id) || delivery.is_some_and(|delivery| self.is_in_flight(delivery)) {
                return Err(PacketError::malformed("it lists a message twice"));
            }
            match (kind, delivery) {
                (1, None) => {}
                (1 | 2, Some(_)) => self.insert(id, InFlight { delivery, qos: kind, stage: Stage::Restored }),
                // Without a consumer to repeat the message, PUBREL at least frees the client's identifier.
                _ => {
                    self.insert(id, InFlight { delivery, qos: 2, stage: Stage::Received });
                    self.releases.push_back((0, id));
                }
            }
            self.last_id = id;
        }
        // Identifiers wrap around, and PUBREL packets go out in the order of their messages.
        let order =
            |(_, id): &(u64, u16)| self.in_flight.get(id).and_then(|entry| entry.delivery).map(|delivery| delivery.seq);
        self.releases.make_contiguous().sort_by_key(order);
        Ok(())
    }
}

/// MQTT 5 forbids resending on the same connection. For 3.1.1, nats-server resends whenever the consumer does. The
/// margin covers the time between the consumer's delivery and the PUBLISH.
fn is_overdue(host: &impl Host, sent_ns: u64) -> bool {
    host.format().version == Version::V3 && host.now_ns() - sent_ns >= host.settings().ack_wait_ns / 4 * 3
}

impl Prepared {
    /// Sets the identifier. A message that is sent again keeps its first QoS.
    fn set_id(&mut self, id: u16, resent_qos: Option<u8>) {
        if let Some(field) = self.packet.get_mut(self.id_at..self.id_at + 2) {
            field.copy_from_slice(&id.to_be_bytes());
        }
        if let Some((first, qos)) = self.packet.first_mut().zip(resent_qos) {
            *first = *first & !0x06 | DUPLICATE | publish_flags(qos, false);
            self.qos = qos;
        }
    }

    /// 0 with QoS 0.
    fn id(&self) -> u16 {
        Reader(self.packet.get(self.id_at..).filter(|_| self.qos > 0).unwrap_or(&[])).u16().unwrap_or(0)
    }

    fn is_duplicate(&self) -> bool {
        self.packet.first().is_some_and(|first| first & DUPLICATE != 0)
    }
}
