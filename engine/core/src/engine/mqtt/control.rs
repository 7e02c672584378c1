//! The control plane's commands for MQTT.

use std::sync::Arc;

use super::{Entry, Store};
use crate::connections::Admission;
use crate::engine::Engine;
use crate::monitoring::Event;
use crate::mqtt::endpoint::Sid;
use crate::mqtt::session::{Parts, MESSAGES_STREAM, RETAINED_STREAM, SESSIONS_STREAM};
use crate::mqtt::{Grant, MqttSettings, StoreSettings};
use crate::protocol::{ConnKind, ConnectOptions, NO_RESPONDERS};
use crate::subjects::subject;

impl Engine {
    /// Replaces the MQTT options.
    pub fn configure_mqtt(&mut self, settings: MqttSettings) {
        self.mqtt.settings = Arc::new(settings);
    }

    /// Tells the engine the wall-clock time, which message expiry needs, and what it would be without each recent step.
    /// Messages from before `held_before_ms` do not age.
    pub fn set_wall_clock(&mut self, readings_ms: &[u64], held_before_ms: u64, now_ns: u64) {
        self.mqtt.clock.set(readings_ms, held_before_ms, now_ns);
    }

    /// Connects an account to its MQTT streams, or changes where they are. Its sessions need this first.
    pub fn open_mqtt_store(&mut self, account: u32, settings: StoreSettings) {
        let inbox = format!("$MQTT.inbox.{}.", self.mqtt.settings.router_id).into_bytes();
        let slot = self.open_store_connection(account);
        if !self.mqtt.stores.contains_key(&account) {
            self.add_sub(slot, &[&inbox, &b"*.*"[..]].concat(), None, &Sid::Store.encode());
        }
        self.mqtt.stores.insert(account, Arc::new(Store { slot, inbox: inbox.into(), settings }));
    }

    /// Undoes `open_mqtt_store`, and ends the control plane's subscriptions with these `tags`. Others stay.
    pub fn close_mqtt_store(&mut self, account: u32, tags: &[u64]) {
        self.mqtt.stores.remove(&account);
        for sid in tags.iter().copied().map(Sid::Control).chain([Sid::Store]) {
            self.unsubscribe_store(account, sid);
        }
    }

    pub(super) fn unsubscribe_store(&mut self, account: u32, sid: Sid) {
        let Some(&slot) = self.mqtt.store_slots.get(&account) else { return };
        if let Some(sub) = self.conns.get(slot).and_then(|conn| conn.subs.get(&sid.encode()).copied()) {
            self.remove_sub(sub);
        }
    }

    /// Returns the slot of the connection over which the router is a client of an account's streams.
    pub(super) fn open_store_connection(&mut self, account: u32) -> u32 {
        *self.mqtt.store_slots.entry(account).or_insert_with(|| {
            let options =
                ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: false };
            let admission = Admission { account, options, kind: ConnKind::Link, mqtt: true, ..Admission::default() };
            self.conns.insert_pseudo(admission)
        })
    }

    /// Subscribes for the control plane, also in an account without MQTT. Messages arrive as events that carry `tag`.
    pub fn subscribe_mqtt_store(&mut self, account: u32, subject: &[u8], tag: u64) {
        if self.accounts.get(account).is_none() || !subject::is_valid(subject) {
            return;
        }
        let (slot, sid) = (self.open_store_connection(account), Sid::Control(tag).encode());
        if self.conns.get(slot).is_some_and(|conn| !conn.subs.contains_key(&sid)) {
            self.add_sub(slot, subject, None, &sid);
        }
    }

    /// Publishes `[subject, reply, headers, payload]` for the control plane, once it has subscribed in the account. A
    /// request without a receiver gets a 503 status with `tag`.
    pub fn publish_mqtt_store(
        &mut self,
        account: u32,
        [subject, reply, headers, payload]: [&[u8]; 4],
        tag: u64,
        now_ns: u64,
    ) {
        let Some(&slot) = self.mqtt.store_slots.get(&account) else { return };
        let is_received = subject::has_no_empty_token(subject)
            && self.publish_from_store(slot, Parts { subject, headers, payload }, reply, now_ns) > 0;
        if !is_received && !reply.is_empty() {
            self.conns.emit(Event::Delivery {
                tag,
                account,
                sender: 0,
                subject: reply.into(),
                reply: Box::default(),
                headers: NO_RESPONDERS.into(),
                payload: Box::default(),
            });
        }
        self.run_deferred();
    }

    /// Completes a `Subscribe` event with an entry for each of its filters, or an `Unsubscribe` event with none.
    pub fn apply_mqtt_change(&mut self, cid: u64, grants: &[Option<Grant>], now_ns: u64) {
        self.with_session(cid, now_ns, |session, host| session.apply_change(host, grants));
    }

    /// Completes a `MembersRequested` event. `members` has, for each member, the filters that it may not read.
    pub fn set_mqtt_members(&mut self, account: u32, consumer: &str, seq: u64, members: Vec<Vec<String>>, now_ns: u64) {
        self.mqtt.groups.set_members(account, consumer.as_bytes(), (seq, members), now_ns);
    }

    /// Returns the accounts all of whose MQTT streams have been announced to this router.
    pub fn list_mqtt_accounts(&self) -> Vec<u32> {
        let list = |stream: &str| self.stream_subjects.list_accounts(&self.subs, stream.as_bytes());
        let (messages, retained) = (list(MESSAGES_STREAM), list(RETAINED_STREAM));
        list(SESSIONS_STREAM)
            .into_iter()
            .filter(|account| messages.contains(account) && retained.contains(account))
            .collect()
    }

    /// Has an account's sessions repeat what a change of stream leader may have lost.
    pub fn resynchronize_mqtt(&mut self, account: u32, now_ns: u64) {
        let is_affected = |entry: &Entry| entry.account == account && entry.handshake.is_none();
        let cids: Vec<u64> =
            self.mqtt.sessions.iter().filter(|(_, entry)| is_affected(entry)).map(|(&cid, _)| cid).collect();
        for cid in cids {
            self.with_session(cid, now_ns, |session, host| session.resynchronize(host));
        }
    }

    /// Applies a connection's new permissions to its subscriptions.
    pub(in crate::engine) fn apply_mqtt_permissions(&mut self, cid: u64, now_ns: u64) {
        if self.mqtt.sessions.get(&cid).is_some_and(|entry| entry.handshake.is_none()) {
            self.with_session(cid, now_ns, |session, host| session.apply_permissions(host));
        }
    }
}
