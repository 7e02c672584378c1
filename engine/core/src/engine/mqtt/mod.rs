//! Connects MQTT sessions to their connections and accounts.
//!
//! Deliveries, responses and closes are queued, and reach the sessions in `tick`. A session is therefore never called
//! while it is publishing.

mod clock;
mod connect;
mod control;
mod groups;
mod host;
mod input;
mod nats_publishers;
mod publish;
mod site_copies;
mod user_streams;
mod wills;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::sync::Arc;

use foldhash::fast::FixedState;

use self::connect::Handshake;
use self::groups::Groups;
use self::host::SessionHost;
use self::nats_publishers::NatsPublishers;
pub(super) use self::site_copies::with_copy_headers;
use crate::engine::Engine;
use crate::monitoring::Event;
use crate::mqtt::endpoint::{Arrival, Format, Phase, Sid};
use crate::mqtt::headers::parse_number;
use crate::mqtt::session::{Failure, Session, Token};
use crate::mqtt::{MqttEvent, MqttSettings, MqttTotals, StoreSettings};
use crate::protocol::errors::CloseReason;
use crate::subjects::reserved::MQTT_LAST_COPY_SUFFIX;

/// An account's connection to its MQTT streams.
#[derive(Debug)]
struct Store {
    /// A connection without a socket. It has no permissions, so users need none for `$MQTT` subjects.
    slot: u32,
    /// The start of the reply subjects of sessions.
    inbox: Box<[u8]>,
    settings: StoreSettings,
}

/// A session with what the engine tracks about it.
#[derive(Default)]
struct Entry {
    session: Session,
    /// `None` once the connection is closed.
    slot: Option<u32>,
    account: u32,
    format: Format,
    /// Set until CONNACK.
    handshake: Option<Box<Handshake>>,
    /// The mapped subject of the will, unless there is none or it was cancelled.
    will_subject: Option<Box<[u8]>>,
    expiry_s: u32,
    is_expiry_changed: bool,
    failure: String,
    timer_ns: Option<u64>,
    is_runnable: bool,
}

/// The MQTT state of an engine.
#[derive(Default)]
pub(super) struct Mqtt {
    settings: Arc<MqttSettings>,
    clock: clock::WallClock,
    stores: HashMap<u32, Arc<Store>, FixedState>,
    /// By account, the connections that stores and the control plane use.
    store_slots: HashMap<u32, u32>,
    /// By client ID of the connection.
    sessions: HashMap<u64, Box<Entry>, FixedState>,
    /// Sessions that have had input since they were last advanced.
    runnable: Vec<u64>,
    /// An entry is stale unless it matches the session's `timer_ns`.
    timers: BinaryHeap<Reverse<(u64, u64)>>,
    groups: Groups,
    nats_publishers: NatsPublishers,
    totals: MqttTotals,
    /// Reused for the subject of a publish.
    subject: Vec<u8>,
}

impl std::fmt::Debug for Mqtt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mqtt").field("sessions", &self.sessions.len()).finish_non_exhaustive()
    }
}

impl Mqtt {
    pub(super) fn totals(&self) -> MqttTotals {
        self.totals
    }

    fn schedule(&mut self, cid: u64) {
        if let Some(entry) = self.sessions.get_mut(&cid).filter(|entry| !entry.is_runnable) {
            entry.is_runnable = true;
            self.runnable.push(cid);
        }
    }
}

impl Engine {
    pub(super) fn next_mqtt_due_ns(&self) -> Option<u64> {
        if !self.mqtt.runnable.is_empty() || !self.resumed.is_empty() || self.conns.has_mqtt_arrivals() {
            return Some(0);
        }
        let session_ns = self.mqtt.timers.peek().map(|Reverse((due_ns, _))| *due_ns);
        session_ns.into_iter().chain(self.mqtt.nats_publishers.next_due_ns()).min()
    }

    /// Passes the queued messages to their sessions, and advances the sessions that had input or whose timer is due.
    pub(super) fn run_mqtt(&mut self, now_ns: u64) {
        if self.next_mqtt_due_ns().is_none_or(|due_ns| due_ns > now_ns) {
            return;
        }
        for arrival in self.conns.take_mqtt_arrivals() {
            self.pass_to_session(&arrival, now_ns);
        }
        self.sweep_nats_publishers(now_ns);
        self.run_deferred();
        while let Some(&Reverse((due_ns, cid))) =
            self.mqtt.timers.peek().filter(|Reverse((due_ns, _))| *due_ns <= now_ns)
        {
            self.mqtt.timers.pop();
            if self.mqtt.sessions.get_mut(&cid).and_then(|entry| entry.timer_ns.take_if(|at| *at == due_ns)).is_some() {
                self.mqtt.schedule(cid);
            }
        }
        for cid in std::mem::take(&mut self.mqtt.runnable) {
            self.advance_session(cid, now_ns);
            self.run_deferred();
        }
        // A session limits its own requests, and the connection that is read next did not send them.
        self.jetstream.take_throttled();
    }

    fn pass_to_session(&mut self, arrival: &Arrival, now_ns: u64) {
        match arrival.sid {
            Sid::Consumer(number) => {
                self.with_session(arrival.cid, now_ns, |session, host| session.on_delivery(host, number, arrival))
            }
            Sid::Responses => {
                self.with_session(arrival.cid, now_ns, |session, host| session.on_nats_response(host, arrival))
            }
            _ => {
                let reply = arrival.subject.strip_suffix(MQTT_LAST_COPY_SUFFIX).unwrap_or(&arrival.subject);
                let mut tokens = reply.rsplit(|&byte| byte == b'.');
                let Some((token, cid)) = tokens.next().and_then(Token::parse).zip(tokens.next().and_then(parse_number))
                else {
                    return;
                };
                if arrival.sid == Sid::Publishers {
                    return self.on_publisher_response(cid, token, arrival, now_ns);
                }
                // A client may publish to any subject of its own account, including this one.
                if self.mqtt.sessions.get(&cid).is_some_and(|entry| entry.account == arrival.account) {
                    self.try_with_session(cid, now_ns, |session, host| session.on_response(host, token, arrival));
                }
            }
        }
    }

    fn advance_session(&mut self, cid: u64, now_ns: u64) {
        let Some(entry) = self.mqtt.sessions.get(&cid) else { return };
        let (is_closed, is_started) = (entry.slot.is_none(), entry.handshake.is_none());
        if is_started {
            self.try_with_session(cid, now_ns, |session, host| {
                if is_closed {
                    session.close(host);
                }
                session.advance(host)
            });
        }
        let Some(entry) = self.mqtt.sessions.get_mut(&cid) else { return };
        entry.is_runnable = false;
        if entry.slot.is_none() && !is_closed {
            return self.mqtt.schedule(cid);
        }
        if is_closed && (!is_started || entry.session.has_ended()) {
            let event = MqttEvent::SessionEnded {
                publishes_will: is_started && entry.will_subject.is_some(),
                expiry_s: Some(entry.expiry_s).filter(|_| entry.is_expiry_changed),
                failure: std::mem::take(&mut entry.failure),
                will: entry.session.take_will_progress(),
            };
            let was_requested = entry.handshake.as_ref().is_none_or(|handshake| handshake.is_requested);
            self.mqtt.sessions.remove(&cid);
            if was_requested {
                self.conns.emit(Event::MqttStep { cid, event: Box::new(event) });
            }
        }
    }

    /// Calls a session and schedules it to be advanced.
    fn with_session(&mut self, cid: u64, now_ns: u64, call: impl FnOnce(&mut Session, &mut SessionHost<'_>)) {
        self.try_with_session(cid, now_ns, |session, host| {
            call(session, host);
            Ok(())
        });
    }

    /// Like `with_session`, for a call that can fail. A failure closes the session's connection.
    fn try_with_session(
        &mut self,
        cid: u64,
        now_ns: u64,
        call: impl FnOnce(&mut Session, &mut SessionHost<'_>) -> Result<(), Failure>,
    ) {
        let Some(mut entry) = self.mqtt.sessions.remove(&cid) else { return };
        let outcome = match SessionHost::new(self, cid, &entry, now_ns) {
            Some(mut host) => {
                let outcome = call(&mut entry.session, &mut host);
                if outcome.is_err() {
                    entry.session.abandon(&mut host);
                }
                if let Some(due_ns) = host.due_ns().filter(|&due_ns| entry.timer_ns.is_none_or(|at| due_ns < at)) {
                    entry.timer_ns = Some(due_ns);
                    self.mqtt.timers.push(Reverse((due_ns, cid)));
                }
                outcome
            }
            None => {
                entry.session = Session::for_will(0);
                Err(Failure("the account has no MQTT streams".into()))
            }
        };
        let slot = entry.slot;
        if let Some(conn) = slot.and_then(|slot| self.conns.get_mut(slot)) {
            if let Some(endpoint) = conn.mqtt.as_mut().filter(|endpoint| endpoint.phase == Phase::Connected) {
                endpoint.has_unpublished = entry.session.has_unpublished();
                if std::mem::replace(&mut conn.paused, !entry.session.accepts_input()) && !conn.paused {
                    // The pause does not count as silence.
                    conn.last_in_ns = now_ns;
                    self.resumed.push(cid);
                }
            }
        }
        if let Err(Failure(text)) = &outcome {
            self.mqtt.totals.store_failures += 1;
            entry.failure.clone_from(text);
        }
        if !std::mem::replace(&mut entry.is_runnable, true) {
            self.mqtt.runnable.push(cid);
        }
        self.mqtt.sessions.insert(cid, entry);
        if let Some((slot, Failure(text))) = slot.zip(outcome.err()) {
            self.close_now(slot, CloseReason::MqttStorageFailure, None, &text);
        }
    }
}
