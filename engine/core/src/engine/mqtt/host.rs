//! The engine as seen by one session.

use std::sync::Arc;

use super::groups::Readers;
use super::{Entry, Store};
use crate::connections::Conn;
use crate::engine::Engine;
use crate::monitoring::Event;
use crate::mqtt::endpoint::{Endpoint, Format, Receiver, Sid};
use crate::mqtt::headers::push_number;
use crate::mqtt::session::{Destination, Host, Parts, Sent, Token};
use crate::mqtt::topic::push_subject;
use crate::mqtt::{MqttEvent, MqttSettings, StoreSettings};
use crate::subjects::reserved::MQTT_LAST_COPY_SUFFIX;

/// Upper limit of [`Host::backlog_bytes_max`].
const BACKLOG_BYTES_MAX: usize = 4 << 20;

pub(super) struct SessionHost<'a> {
    engine: &'a mut Engine,
    store: Arc<Store>,
    cid: u64,
    account: u32,
    slot: Option<u32>,
    format: Format,
    now_ns: u64,
    due_ns: Option<u64>,
}

impl<'a> SessionHost<'a> {
    /// `None` if the control plane has not opened the account's store.
    pub fn new(engine: &'a mut Engine, cid: u64, entry: &Entry, now_ns: u64) -> Option<Self> {
        let store = Arc::clone(engine.mqtt.stores.get(&entry.account)?);
        let (account, slot, format) = (entry.account, entry.slot, entry.format);
        Some(Self { engine, store, cid, account, slot, format, now_ns, due_ns: None })
    }

    /// The earliest time that the session asked to be advanced at.
    pub fn due_ns(&self) -> Option<u64> {
        self.due_ns
    }

    fn conn(&self) -> Option<&Conn> {
        self.engine.conns.get(self.slot?)
    }

    fn endpoint(&mut self) -> Option<&mut Endpoint> {
        self.engine.conns.get_mut(self.slot?)?.mqtt.as_deref_mut()
    }
}

impl Host for SessionHost<'_> {
    fn now_ns(&self) -> u64 {
        self.now_ns
    }

    fn wall_ms(&self, stamp_ms: u64) -> u64 {
        self.engine.mqtt.clock.now_for(stamp_ms, self.now_ns)
    }

    fn settings(&self) -> &MqttSettings {
        &self.engine.mqtt.settings
    }

    fn store(&self) -> &StoreSettings {
        &self.store.settings
    }

    fn format(&self) -> Format {
        self.format
    }

    fn wake_at(&mut self, due_ns: u64) {
        self.due_ns = Some(self.due_ns.map_or(due_ns, |earlier| earlier.min(due_ns)));
    }

    fn emit(&mut self, event: MqttEvent) {
        self.engine.conns.emit(Event::MqttStep { cid: self.cid, event: Box::new(event) });
    }

    fn report_drop(&mut self, what: &str) {
        self.engine.conns.report_drop(self.slot.unwrap_or(self.store.slot), what, self.now_ns);
    }

    fn count_store_failure(&mut self) {
        self.engine.mqtt.totals.store_failures += 1;
    }

    fn send(&mut self, packet: &[u8]) {
        self.slot.into_iter().for_each(|slot| self.engine.conns.send_packet(slot, packet));
    }

    fn send_message(&mut self, packet: &[u8], payload_bytes: usize) {
        let Some(conn) = self.slot.and_then(|slot| self.engine.conns.get_mut(slot)) else { return };
        let account = self.engine.accounts.get_mut(conn.admission.account);
        for traffic in std::iter::once(&mut conn.traffic).chain(account.map(|account| &mut account.traffic)) {
            traffic.out_msgs += 1;
            traffic.out_bytes += payload_bytes as u64;
        }
        self.engine.conns.count_sent(1, payload_bytes as u64);
        self.send(packet);
    }

    fn backlog_bytes_max(&self) -> usize {
        BACKLOG_BYTES_MAX.min(self.engine.conns.settings().pending_max / 4).max(2)
    }

    fn is_congested(&self) -> bool {
        self.conn().is_some_and(|conn| conn.pending() >= self.backlog_bytes_max())
    }

    fn hold_live(&mut self, hold: bool) {
        let Some(endpoint) = self.endpoint() else { return };
        if hold {
            endpoint.held.get_or_insert_default();
        } else if let Some((held, slot)) = endpoint.held.take().filter(|held| !held.is_empty()).zip(self.slot) {
            self.engine.conns.queue_output(slot, &held);
        }
    }

    fn inbox(&self, token: Token) -> Vec<u8> {
        let mut reply = Vec::with_capacity(self.store.inbox.len() + 32);
        reply.extend_from_slice(&self.store.inbox);
        push_number(&mut reply, self.cid);
        reply.push(b'.');
        token.push(&mut reply);
        if self.slot.is_none() && matches!(token, Token::Store(_) | Token::Retain(_)) {
            reply.extend_from_slice(MQTT_LAST_COPY_SUFFIX);
        }
        reply
    }

    fn request(&mut self, message: Parts<'_>, token: Option<Token>) -> bool {
        let reply = token.map(|token| self.inbox(token)).unwrap_or_default();
        self.engine.publish_from_store(self.store.slot, message, &reply, self.now_ns) > 0
    }

    fn publish(&mut self, message: Parts<'_>, reply: &[u8]) {
        self.engine.publish_parts(self.slot.unwrap_or(self.store.slot), message, reply, self.now_ns);
    }

    fn publish_to_subscribers(&mut self, message: Parts<'_>, reply: &[u8], skips_hub: bool) {
        if reply.is_empty() && self.engine.reaches_only_acking_stream(self.account, message.subject) {
            return;
        }
        let (slot, now_ns) = (self.slot.unwrap_or(self.store.slot), self.now_ns);
        self.engine.without_acking_streams(skips_hub, |engine| {
            engine.publish_parts(slot, message, reply, now_ns);
        });
    }

    fn is_stored_elsewhere(&self, subject: &[u8]) -> bool {
        self.engine.is_stored_elsewhere(self.account, subject)
    }

    fn announced_streams(&self) -> u64 {
        self.engine.stream_subjects.additions()
    }

    fn list_destinations(&mut self, message: Parts<'_>, has_reply: bool) -> Vec<Destination> {
        let slot = self.slot.unwrap_or(self.store.slot);
        self.engine.list_stream_destinations((slot, self.account), message, has_reply)
    }

    fn send_to_stream(&mut self, to: &Destination, message: Parts<'_>, reply: &[u8]) -> Sent {
        self.engine.send_stream_copy((self.store.slot, self.account), to, message, reply, self.now_ns)
    }

    fn relay_response(&mut self, response: Parts<'_>) {
        self.engine.relay_stream_response((self.store.slot, self.account), response, self.now_ns);
    }

    fn subscribe(&mut self, sid: Sid, subject: &[u8], queue: Option<&[u8]>) {
        let sid = sid.encode();
        let Some((slot, conn)) = self.slot.zip(self.conn()) else { return };
        match conn.subs.get(&sid).copied() {
            None => self.engine.add_sub(slot, subject, queue, &sid),
            Some(known) => {
                let filtered = conn.admission.permissions.as_ref().is_some_and(|p| p.delivery_filter_needed(subject));
                self.engine.subs.get_mut(known).into_iter().for_each(|sub| sub.filtered = filtered);
            }
        }
    }

    fn unsubscribe(&mut self, sid: Sid) {
        if let Some(sub) = self.conn().and_then(|conn| conn.subs.get(&sid.encode()).copied()) {
            self.engine.remove_sub(sub);
        }
    }

    fn set_receiver(&mut self, number: u32, receiver: Option<Receiver>) {
        let Some(endpoint) = self.endpoint() else { return };
        match receiver {
            Some(receiver) => endpoint.receivers.insert(number, receiver),
            None => endpoint.receivers.remove(&number),
        };
    }

    fn may_subscribe(&self, subject: &[u8], queue: Option<&[u8]>) -> bool {
        let permissions = self.conn().and_then(|conn| conn.admission.permissions.as_ref());
        permissions.is_none_or(|permissions| permissions.can_subscribe(subject, queue))
    }

    fn list_denied(&self, filter: &[u8], queue: Option<&[u8]>) -> Vec<String> {
        let permissions = self.conn().and_then(|conn| conn.admission.permissions.as_ref());
        let denied = permissions.map(|permissions| permissions.list_withheld(filter, queue)).unwrap_or_default();
        denied.into_iter().map(|filter| String::from_utf8_lossy(filter).into_owned()).collect()
    }

    fn note_declined(&mut self, consumer: &[u8], seq: u64) {
        self.engine.mqtt.groups.note_declined(self.account, consumer, seq, self.now_ns);
    }

    fn is_denied_to_all(&mut self, consumer: &[u8], seq: u64, subject: &[u8]) -> bool {
        let readers = self.engine.mqtt.groups.find_readers(self.account, consumer, (seq, subject), self.now_ns);
        if let Readers::Unknown { request: Some(seq) } = readers {
            self.emit(MqttEvent::MembersRequested { consumer: String::from_utf8_lossy(consumer).into_owned(), seq });
        }
        matches!(readers, Readers::None)
    }

    fn report_violation(&mut self, subject: &[u8], queue: Option<&[u8]>) {
        if let Some(slot) = self.slot {
            self.engine.conns.reject_subscription(slot, (subject, queue, subject), b"");
        }
    }

    fn grant_response(&mut self, topic: &[u8]) {
        let mut subject = Vec::new();
        let conn = self.slot.and_then(|slot| self.engine.conns.get_mut(slot));
        if let Some(conn) = conn.filter(|_| push_subject(topic, &mut subject).is_ok()) {
            conn.grant_reply(&subject, self.now_ns);
        }
    }
}
