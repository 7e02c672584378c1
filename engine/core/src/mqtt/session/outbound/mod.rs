//! Messages from streams on their way to the client, and their packet identifiers.
//!
//! A QoS 2 message passes through the in-flight record twice: its identifier is durable before PUBLISH, and its receipt
//! before PUBREL. It leaves the record once the client has sent PUBCOMP and the consumer has committed the ack.

mod resume;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::mqtt::codec::{reason, AckKind, PacketError, Version};
use crate::mqtt::session::host::{Host, Token};
use crate::mqtt::session::prepared::{Prepared, Source};
use crate::mqtt::session::record::Record;
use crate::mqtt::session::sharing::Sharing;
use crate::mqtt::session::subscriptions::{Delivery, Subscriptions, Verdict};

/// How often a congested connection is checked for room.
const CONGESTION_POLL_NS: u64 = 10_000_000;
/// Wait for the confirmation of an ack before it is repeated.
const ACK_RETRY_NS: u64 = 1_000_000_000;
/// How long a completed delivery is remembered. A requeue or a deposed leader may repeat it while its ack is on the way.
const COMPLETED_NS: u64 = 5_000_000_000;

/// A subscription's number and a stream sequence.
type Key = (u32, u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Sent on an earlier connection, and waiting to be delivered or read again.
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
        at_ns: u64,
        is_complete: bool,
        is_acked: bool,
    },
}

#[derive(Debug, Clone, Copy)]
struct InFlight {
    source: Source,
    qos: u8,
    stage: Stage,
    /// Increases in the order in which the messages were first sent.
    order: u64,
    /// It is restored, and the session no longer waits for it.
    is_missing: bool,
}

/// The sending half of a session.
#[derive(Default)]
pub(super) struct Outbound {
    /// The most messages in flight that the client and the record allow.
    window: usize,
    /// Messages without an identifier, and the keys of those from consumers.
    waiting: VecDeque<Prepared>,
    waiting_keys: BTreeSet<Key>,
    sharing: Sharing,
    took_shared: bool,
    /// The restored messages that must be sent before any other, in order, and until when they are waited for.
    resends: VecDeque<u16>,
    resends_until_ns: u64,
    /// Retained messages are being read.
    is_reading: bool,
    /// Messages with an identifier, and the version of the record that they wait for.
    assigned: VecDeque<(u64, Prepared)>,
    queued_bytes: usize,
    queued_retained: usize,
    in_flight: BTreeMap<u16, InFlight>,
    ids: BTreeMap<Key, u16>,
    /// Entries of `in_flight` that do not count towards the window.
    restored: usize,
    last_id: u16,
    last_order: u64,
    /// PUBREL packets, with the version of the record that they wait for.
    releases: VecDeque<(u64, u16)>,
    ack_retry_ns: Option<u64>,
    release_retry_ns: Option<u64>,
    /// Recently completed deliveries, with the time at which they are forgotten.
    completed: VecDeque<(u64, Delivery)>,
}

impl Outbound {
    pub fn set_window(&mut self, window: usize) {
        self.window = window;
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
        self.forget_if_replaced(delivery);
        !self.waiting_keys.contains(&delivery.key())
            && self.entry_of(delivery).is_none_or(|(_, entry)| match entry.stage {
                Stage::Restored => true,
                Stage::Sent { at_ns } => {
                    let is_same = entry.source.delivery().is_some_and(|sent| sent.is_same_message(delivery));
                    is_same && is_overdue(host, at_ns) && !subscriptions.is_shared(delivery.number)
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
    pub fn push(&mut self, host: &mut impl Host, mut message: Prepared, is_shared: bool) {
        let is_awaited = self.restored_id(message.source).is_some();
        if is_awaited {
            self.postpone_resends(host);
        } else if matches!(message.source, Source::Retained(retained) if retained.resent_id.is_some()) {
            return; // the client has acknowledged it
        }
        let known = message.source.delivery().and_then(|delivery| self.entry_of(delivery));
        if let Some((id, entry)) = known.filter(|_| !is_awaited) {
            if !host.is_congested() {
                entry.stage = Stage::Sent { at_ns: host.now_ns() };
                message.set_id(id, Some(entry.qos));
                host.send_message(&message.packet, message.payload_bytes);
            }
            return;
        }
        self.waiting_keys.extend(message.source.delivery().map(Delivery::key));
        self.queued_retained += usize::from(message.is_newly_retained());
        self.queued_bytes += message.packet.len();
        if is_shared { &mut self.sharing.waiting } else { &mut self.waiting }.push_back(message);
    }

    /// `is_reading` says that retained messages are being read.
    pub fn advance(
        &mut self,
        host: &mut impl Host,
        record: &mut Record,
        subscriptions: &mut Subscriptions,
        is_reading: bool,
    ) {
        self.is_reading = is_reading;
        self.assign(host, record, subscriptions);
        while let Some(&(_, id)) = self.releases.front().filter(|(version, _)| record.is_durable(*version)) {
            self.releases.pop_front();
            host.send_ack(AckKind::Release, id, reason::SUCCESS);
            if let Some(entry) = self.in_flight.get_mut(&id) {
                entry.stage = Stage::Released { at_ns: host.now_ns(), is_complete: false, is_acked: false };
            }
            if host.format().version != Version::V5 {
                self.release_retry_ns.get_or_insert(host.now_ns().saturating_add(host.settings().ack_wait_ns));
            }
            self.send_confirmed_ack(host, id, record, subscriptions);
        }
        if self.ack_retry_ns.take_if(|due_ns| *due_ns <= host.now_ns()).is_some() {
            for id in self.in_flight.keys().copied().collect::<Vec<_>>() {
                self.send_confirmed_ack(host, id, record, subscriptions);
            }
        }
        self.ack_retry_ns.into_iter().for_each(|due_ns| host.wake_at(due_ns));
        self.repeat_releases(host);
        self.forget_completed(host);
        // Releases may have completed messages, and made room for others.
        self.assign(host, record, subscriptions);
        self.review_shared(host, subscriptions);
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
            self.sharing.waiting.shrink_to(8);
            self.assigned.shrink_to(8);
        }
    }

    /// Sends PUBREL again where a client before MQTT 5 has not responded within `ack_wait`.
    fn repeat_releases(&mut self, host: &mut impl Host) {
        let (now_ns, wait_ns) = (host.now_ns(), host.settings().ack_wait_ns);
        if self.release_retry_ns.take_if(|due_ns| *due_ns <= now_ns).is_some() {
            for id in self.ids_in_order() {
                let stage = self.in_flight.get_mut(&id).map(|entry| &mut entry.stage);
                let Some(Stage::Released { at_ns, is_complete: false, .. }) = stage else { continue };
                if now_ns - *at_ns >= wait_ns {
                    *at_ns = now_ns;
                    host.send_ack(AckKind::Release, id, reason::SUCCESS);
                }
                self.release_retry_ns = self.release_retry_ns.into_iter().chain([at_ns.saturating_add(wait_ns)]).min();
            }
        }
        self.release_retry_ns.into_iter().for_each(|due_ns| host.wake_at(due_ns));
    }

    fn ids_in_order(&self) -> Vec<u16> {
        let mut ids: Vec<_> = self.in_flight.iter().map(|(&id, entry)| (entry.order, id)).collect();
        ids.sort_unstable();
        ids.into_iter().map(|(_, id)| id).collect()
    }

    fn dequeued(&mut self, message: &Prepared) {
        self.queued_bytes -= message.packet.len();
        self.queued_retained -= usize::from(message.is_newly_retained());
    }

    fn has_room(&self, host: &impl Host) -> bool {
        self.in_flight.len() - self.restored < self.window.min(host.settings().max_ack_pending.into()).max(1)
    }

    /// Returns the identifier that a message has from an earlier connection.
    fn restored_id(&self, source: Source) -> Option<u16> {
        let id = match source {
            Source::Retained(retained) => retained.resent_id?,
            _ => *self.ids.get(&source.delivery()?.key())?,
        };
        self.in_flight.get(&id).filter(|entry| entry.stage == Stage::Restored).map(|_| id)
    }

    /// Gives identifiers to as many waiting messages as the window allows. Shared and other messages take turns.
    fn assign(&mut self, host: &mut impl Host, record: &mut Record, subscriptions: &Subscriptions) {
        if !self.assign_resends(host, record, subscriptions) {
            return;
        }
        loop {
            let has_room = self.has_room(host) && self.in_flight.len() < u16::MAX.into();
            let is_ready = self.waiting.front().is_some_and(|message| message.qos == 0 || has_room);
            let is_shared_ready = has_room && !self.sharing.waiting.is_empty() && self.sharing.has_room(host);
            self.took_shared = is_shared_ready && !(is_ready && self.took_shared);
            let queue = if self.took_shared { &mut self.sharing.waiting } else { &mut self.waiting };
            let Some(message) = (is_ready || is_shared_ready).then(|| queue.pop_front()).flatten() else { return };
            self.assign_one(host, message, record, subscriptions);
        }
    }

    fn assign_one(
        &mut self,
        host: &mut impl Host,
        mut message: Prepared,
        record: &mut Record,
        subscriptions: &Subscriptions,
    ) {
        let (source, mut version) = (message.source, 0);
        if let Some(delivery) = source.delivery() {
            self.waiting_keys.remove(&delivery.key());
        }
        if let Some((id, entry)) = self.restored_id(source).and_then(|id| Some((id, self.in_flight.get_mut(&id)?))) {
            (entry.stage, entry.source, entry.is_missing) = (Stage::Assigned, source, false);
            self.restored -= 1;
            message.set_id(id, Some(entry.qos));
        } else if message.expires_ns.is_some_and(|expires_ns| expires_ns <= host.now_ns()) {
            source.delivery().map(|delivery| subscriptions.respond(host, delivery, Verdict::Ack, None));
            return self.dequeued(&message);
        } else if message.qos > 0 {
            let id = self.free_id();
            self.insert(id, source, message.qos, Stage::Assigned);
            message.set_id(id, None);
            version = if message.qos == 2 { record.change() } else { 0 };
        }
        if subscriptions.is_shared(source.number()) {
            self.sharing.on_sent(message.id());
        }
        self.assigned.push_back((version, message));
    }

    /// Returns excess messages to their groups, and keeps the consumers from delivering the others again.
    fn review_shared(&mut self, host: &mut impl Host, subscriptions: &mut Subscriptions) {
        let excess = self.sharing.review(host);
        let is_paused = self.sharing.is_paused(self.has_room(host) && self.sharing.has_room(host));
        subscriptions.pause_sharing(host, is_paused);
        let Some(excess) = excess else { return };
        excess.iter().for_each(|message| self.discard(host, message, subscriptions));
        let in_flight = self.sharing.in_flight().filter_map(|id| self.in_flight.get(&id)).map(|entry| entry.source);
        for source in in_flight.chain(self.sharing.waiting.iter().map(|message| message.source)) {
            source.delivery().map(|delivery| subscriptions.respond(host, delivery, Verdict::InProgress, None));
        }
    }

    /// Forgets a message that was taken from a waiting queue and will not be sent.
    fn discard(&mut self, host: &mut impl Host, message: &Prepared, subscriptions: &Subscriptions) {
        self.dequeued(message);
        if let Some(delivery) = message.source.delivery() {
            self.waiting_keys.remove(&delivery.key());
            subscriptions.return_if_shared(host, delivery);
        }
    }

    /// Discards the messages of a draining subscription that the client has not seen. Returns whether none is left.
    pub fn drain(&mut self, host: &mut impl Host, number: u32, subscriptions: &Subscriptions) -> bool {
        let is_shared = subscriptions.is_shared(number);
        let queue = std::mem::take(if is_shared { &mut self.sharing.waiting } else { &mut self.waiting });
        let is_unseen = |message: &Prepared| {
            message.source.number() == number && (is_shared || self.restored_id(message.source).is_none())
        };
        let (unseen, kept): (VecDeque<_>, VecDeque<_>) = queue.into_iter().partition(is_unseen);
        *(if is_shared { &mut self.sharing.waiting } else { &mut self.waiting }) = kept;
        unseen.iter().for_each(|message| self.discard(host, message, subscriptions));
        self.in_flight.values().all(|entry| entry.source.number() != number || entry.is_missing)
    }

    fn free_id(&mut self) -> u16 {
        loop {
            self.last_id = self.last_id.checked_add(1).unwrap_or(1);
            if !self.in_flight.contains_key(&self.last_id) {
                return self.last_id;
            }
        }
    }

    fn insert(&mut self, id: u16, source: Source, qos: u8, stage: Stage) {
        self.ids.extend(source.delivery().map(|delivery| (delivery.key(), id)));
        self.restored += usize::from(stage == Stage::Restored);
        self.last_order += 1;
        self.in_flight.insert(id, InFlight { source, qos, stage, order: self.last_order, is_missing: false });
    }

    fn remove(&mut self, host: &impl Host, id: u16, record: &mut Record) {
        let Some(entry) = self.in_flight.remove(&id) else { return };
        self.restored -= usize::from(entry.stage == Stage::Restored);
        if entry.qos == 2 {
            record.change();
        }
        self.sharing.on_completed(id);
        self.unqueue(id, entry.source);
        let Some(delivery) = entry.source.delivery() else { return };
        self.ids.remove(&delivery.key());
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
    fn unqueue(&mut self, id: u16, source: Source) {
        let is_same = |message: &Prepared| match (message.source, source) {
            (Source::Consumer(queued), Source::Consumer(delivery)) => queued.key() == delivery.key(),
            (Source::Retained(queued), _) => queued.resent_id == Some(id),
            _ => false,
        };
        let may_be_queued = match source.delivery() {
            Some(delivery) => self.waiting_keys.remove(&delivery.key()),
            None => !self.resends.is_empty(),
        };
        let take = |queue: &mut VecDeque<Prepared>| queue.iter().position(is_same).and_then(|at| queue.remove(at));
        if let Some(message) =
            may_be_queued.then(|| take(&mut self.waiting).or_else(|| take(&mut self.sharing.waiting))).flatten()
        {
            self.dequeued(&message);
        }
    }

    /// Handles PUBACK, PUBREC or PUBCOMP.
    pub fn on_ack(
        &mut self,
        host: &mut impl Host,
        (kind, id, code): (AckKind, u16, u8),
        record: &mut Record,
        subscriptions: &Subscriptions,
    ) -> Result<(), PacketError> {
        let is_refused = kind == AckKind::Received && code >= reason::UNSPECIFIED_ERROR;
        let Some(entry) = self.in_flight.get_mut(&id) else {
            if kind == AckKind::Received && !is_refused {
                host.send_ack(AckKind::Release, id, reason::PACKET_IDENTIFIER_NOT_FOUND);
            }
            return Ok(());
        };
        let (is_sent, source) = (matches!(entry.stage, Stage::Sent { .. } | Stage::Restored), entry.source);
        if (kind == AckKind::Ack) != (entry.qos == 1) || (kind == AckKind::Complete && is_sent) {
            return Err(PacketError::protocol("the acknowledgement does not fit the QoS or the stage of its message"));
        }
        match (kind, &mut entry.stage) {
            _ if is_sent && (is_refused || kind == AckKind::Ack) => {
                source.delivery().map(|delivery| subscriptions.respond(host, delivery, Verdict::Ack, None));
                self.remove(host, id, record);
            }
            (AckKind::Received, stage) if is_sent => {
                self.restored -= usize::from(*stage == Stage::Restored);
                (entry.stage, entry.is_missing) = (Stage::Received, false);
                self.releases.push_back((record.change(), id));
                self.unqueue(id, source);
            }
            (AckKind::Received, Stage::Released { .. }) => host.send_ack(AckKind::Release, id, reason::SUCCESS),
            (AckKind::Complete, Stage::Released { is_acked: true, .. }) => self.remove(host, id, record),
            (AckKind::Complete, Stage::Released { is_complete, .. }) => *is_complete = true,
            _ => {}
        }
        Ok(())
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
        let Some(delivery) = entry.map(|entry| entry.source.delivery()) else { return };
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
        let is_same =
            |entry: &&mut InFlight| seq.is_none() || entry.source.delivery().map(|delivery| delivery.seq) == seq;
        let Some(entry) = self.in_flight.get_mut(&id).filter(is_same) else { return };
        match &mut entry.stage {
            Stage::Released { is_complete: true, .. } => self.remove(host, id, record),
            Stage::Released { is_acked, .. } => *is_acked = true,
            _ => {}
        }
    }

    pub fn retry_now(&mut self) {
        self.ack_retry_ns = self.ack_retry_ns.map(|_| 0);
    }

    /// Returns the messages of shared subscriptions to their groups, and records the identifiers of the others.
    pub fn close(&mut self, host: &mut impl Host, record: &mut Record, subscriptions: &Subscriptions) {
        let sharing = std::mem::take(&mut self.sharing);
        let in_flight = sharing.in_flight().filter_map(|id| self.in_flight.get(&id)).map(|entry| entry.source);
        for delivery in
            in_flight.chain(sharing.waiting.iter().map(|message| message.source)).filter_map(Source::delivery)
        {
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
}

/// MQTT 5 forbids resending on the same connection. For 3.1.1, nats-server resends whenever the consumer does. The
/// margin covers the time between the consumer's delivery and the PUBLISH.
fn is_overdue(host: &impl Host, sent_ns: u64) -> bool {
    host.format().version != Version::V5 && host.now_ns() - sent_ns >= host.settings().ack_wait_ns / 4 * 3
}
