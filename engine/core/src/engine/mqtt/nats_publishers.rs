//! Makes a NATS client's message with `Nmqtt-Qos` wait for the user's streams before it is stored for subscribers.
//!
//! The streams answer to an inbox of the router. Once all have accepted the message, `$MQTT_msgs` gets its copy and answers
//! the client. Otherwise the first refusal is the answer. This needs no MQTT listener on the client's server.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::user_streams::RESPONSE_NS_MIN;
use crate::engine::Engine;
use crate::mqtt::endpoint::{Arrival, Sid};
use crate::mqtt::session::{Branch, Destination, Parts, PubAck, Sent, StreamCopies, Token, WAITING_MAX};
use crate::protocol::{NO_RESPONDERS, NO_STREAM};
use crate::role_link::UNAVAILABLE_BODY;

/// A client is paused at this many waiting bytes, or at [`WAITING_MAX`] messages.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// How often the router looks for streams that have not answered, and for clients that have left.
const SWEEP_NS: u64 = 1_000_000_000;

/// The copies of a message with `Nmqtt-Qos`.
#[derive(Clone, Copy)]
pub(super) struct QosMessage<'a> {
    pub live: Parts<'a>,
    /// The copy for `$MQTT_msgs`.
    pub stored: Parts<'a>,
    pub reply: &'a [u8],
}

/// The copy for `$MQTT_msgs`, while it waits for the user's streams or behind its client's earlier messages.
struct Waiting {
    subject: Box<[u8]>,
    headers: Box<[u8]>,
    payload: Box<[u8]>,
    reply: Box<[u8]>,
    copies: StreamCopies,
    deadline_ns: u64,
    /// The client has got an error.
    is_refused: bool,
}

impl Waiting {
    fn parts(&self) -> Parts<'_> {
        Parts { subject: &self.subject, headers: &self.headers, payload: &self.payload }
    }

    fn bytes(&self) -> usize {
        self.subject.len() + self.headers.len() + self.payload.len()
    }

    fn is_awaited(&self) -> bool {
        !self.is_refused && self.copies.is_awaited()
    }
}

/// One client in one account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PublisherKey {
    account: u32,
    cid: u64,
}

#[derive(Default)]
struct Publisher {
    queue: VecDeque<Waiting>,
    /// The number of the first queued message.
    first: u64,
    bytes: usize,
    is_paused: bool,
}

impl Publisher {
    fn is_full(&self) -> bool {
        self.queue.len() >= WAITING_MAX.into() || self.bytes >= WAITING_BYTES_MAX
    }

    fn find(&mut self, number: u64) -> Option<&mut Waiting> {
        let at = usize::try_from(number.checked_sub(self.first)?).ok()?;
        self.queue.get_mut(at)
    }

    /// Removes the first message, unless a stream is yet to answer it.
    fn pop_answered(&mut self) -> Option<Waiting> {
        if self.queue.front()?.is_awaited() {
            return None;
        }
        let answered = self.queue.pop_front()?;
        self.first += 1;
        self.bytes -= answered.bytes();
        Some(answered)
    }
}

/// The clients whose messages have had to wait, until they disconnect.
#[derive(Default)]
pub(super) struct NatsPublishers {
    by_key: BTreeMap<PublisherKey, Publisher>,
    /// By account, the start of the reply subjects on which the streams answer.
    inboxes: BTreeMap<u32, String>,
    sweep_ns: u64,
}

impl NatsPublishers {
    pub fn next_due_ns(&self) -> Option<u64> {
        (!self.inboxes.is_empty()).then_some(self.sweep_ns)
    }
}

impl Engine {
    /// Publishes the copies of a message from the client `slot`.
    pub(super) fn publish_qos_copies(&mut self, slot: u32, message: QosMessage<'_>, now_ns: u64) {
        let Some(conn) = self.conns.get(slot) else { return };
        let key = PublisherKey { account: conn.admission.account, cid: conn.admission.cid };
        let mut destinations = Vec::new();
        if !message.reply.is_empty() {
            destinations = self.list_stream_destinations((slot, key.account), message.live, false);
        }
        let publisher = self.mqtt.nats_publishers.by_key.get(&key);
        let is_behind_others = publisher.is_some_and(|publisher| !publisher.queue.is_empty());
        if destinations.is_empty() {
            if is_behind_others {
                self.wait_for_streams(slot, key, message, destinations, now_ns);
            } else {
                self.publish_parts(slot, message.stored, message.reply, now_ns);
            }
            self.publish_parts(slot, message.live, b"", now_ns);
            return;
        }
        let skips_hub = destinations.iter().any(|destination| destination.is_at_hub);
        self.wait_for_streams(slot, key, message, destinations, now_ns);
        self.without_acking_streams(skips_hub, |engine| {
            engine.publish_parts(slot, message.live, b"", now_ns);
        });
    }

    /// Sends the user's streams their copies, and queues the one for `$MQTT_msgs`.
    fn wait_for_streams(
        &mut self,
        slot: u32,
        key: PublisherKey,
        message: QosMessage<'_>,
        destinations: Vec<Destination>,
        now_ns: u64,
    ) {
        let store = self.open_store_connection(key.account);
        let inbox = format!("{}{}.", self.open_publishers_inbox(store, key.account, now_ns), key.cid);
        let mut publisher = self.mqtt.nats_publishers.by_key.remove(&key).unwrap_or_default();
        let number = publisher.first + publisher.queue.len() as u64;
        let mut waiting = Waiting {
            subject: message.stored.subject.into(),
            headers: message.stored.headers.into(),
            payload: message.stored.payload.into(),
            reply: message.reply.into(),
            copies: StreamCopies::default(),
            deadline_ns: now_ns.saturating_add(self.mqtt.settings.timeout_ns.max(RESPONSE_NS_MIN)),
            is_refused: false,
        };
        let mut lacks_receiver = false;
        waiting.copies.add(destinations);
        waiting.copies.send(self, true, |engine, index, to| {
            let mut reply = inbox.clone().into_bytes();
            Token::Stream(number, index, Branch::ONLY).push(&mut reply);
            let sent = engine.send_stream_copy((store, key.account), to, message.live, &reply, now_ns);
            lacks_receiver |= sent == Sent::NoReceiver;
            sent
        });
        if lacks_receiver {
            self.refuse_qos_message(key.account, &mut waiting, NO_RESPONDERS, b"", now_ns);
        }
        publisher.bytes += waiting.bytes();
        publisher.queue.push_back(waiting);
        if let Some(conn) = self.conns.get_mut(slot).filter(|_| publisher.is_full()) {
            conn.paused = true;
            publisher.is_paused = true;
        }
        self.advance_publisher(key, publisher, now_ns);
    }

    /// Returns the start of the reply subjects of an account, and subscribes to them the first time.
    fn open_publishers_inbox(&mut self, store: u32, account: u32, now_ns: u64) -> String {
        if let Some(inbox) = self.mqtt.nats_publishers.inboxes.get(&account) {
            return inbox.clone();
        }
        let inbox = format!("$MQTT.inbox.{:016x}.", self.rng.next_u64());
        // The subscription counts as new, so that an answer through a gateway need not wait for its interest.
        if let Some(conn) = self.conns.get_mut(store) {
            conn.last_in_ns = now_ns;
        }
        self.add_sub(store, format!("{inbox}*.*").as_bytes(), None, &Sid::Publishers.encode());
        self.mqtt.nats_publishers.inboxes.insert(account, inbox.clone());
        inbox
    }

    /// Handles a stream's answer to a message of the client `cid`.
    pub(super) fn on_publisher_response(&mut self, cid: u64, token: Token, arrival: &Arrival, now_ns: u64) {
        let Token::Stream(number, index, branch) = token else { return };
        let key = PublisherKey { account: arrival.account, cid };
        let Some(mut publisher) = self.mqtt.nats_publishers.by_key.remove(&key) else { return };
        if let Some(waiting) = publisher.find(number).filter(|waiting| waiting.is_awaited()) {
            let (headers, payload) = arrival.parts();
            let is_stored = matches!(PubAck::parse_sole(headers, payload), PubAck::Stored { .. });
            if headers == NO_STREAM {
                waiting.copies.on_absent(index);
            } else if waiting.copies.on_answer(index, branch) && !is_stored {
                self.refuse_qos_message(key.account, waiting, headers, payload, now_ns);
            }
        }
        self.advance_publisher(key, publisher, now_ns);
    }

    fn refuse_qos_message(&mut self, account: u32, waiting: &mut Waiting, headers: &[u8], payload: &[u8], now_ns: u64) {
        waiting.is_refused = true;
        let store = self.open_store_connection(account);
        self.relay_stream_response((store, account), Parts { subject: &waiting.reply, headers, payload }, now_ns);
    }

    /// Returns the slot of a publisher that is still connected.
    fn find_publisher(&self, key: PublisherKey) -> Option<u32> {
        let slot = self.conns.slot_of(key.cid)?;
        let conn = self.conns.get(slot)?;
        (conn.closing.is_none() && conn.admission.account == key.account).then_some(slot)
    }

    /// Stores the accepted messages for subscribers, in their client's order, and puts the publisher back.
    fn advance_publisher(&mut self, key: PublisherKey, mut publisher: Publisher, now_ns: u64) {
        while let Some(answered) = publisher.pop_answered() {
            if !answered.is_refused {
                let slot = self.find_publisher(key).unwrap_or_else(|| self.open_store_connection(key.account));
                self.publish_parts(slot, answered.parts(), &answered.reply, now_ns);
            }
        }
        if publisher.is_paused && !publisher.is_full() {
            publisher.is_paused = false;
            self.resume_peer(key.cid);
            self.resumed.push(key.cid);
        }
        self.mqtt.nats_publishers.by_key.insert(key, publisher);
    }

    /// Refuses the messages whose streams have not answered in time, and forgets the clients that have left.
    pub(super) fn sweep_nats_publishers(&mut self, now_ns: u64) {
        if self.mqtt.nats_publishers.next_due_ns().is_none_or(|due_ns| now_ns < due_ns) {
            return;
        }
        self.mqtt.nats_publishers.sweep_ns = now_ns + SWEEP_NS;
        let mut accounts = BTreeSet::new();
        for (key, mut publisher) in std::mem::take(&mut self.mqtt.nats_publishers.by_key) {
            if publisher.queue.is_empty() && self.find_publisher(key).is_none() {
                continue;
            }
            for waiting in publisher.queue.iter_mut().take_while(|waiting| waiting.deadline_ns <= now_ns) {
                if waiting.is_awaited() {
                    self.refuse_qos_message(key.account, waiting, b"", UNAVAILABLE_BODY.as_bytes(), now_ns);
                }
            }
            accounts.insert(key.account);
            self.advance_publisher(key, publisher, now_ns);
        }
        let open: Vec<u32> = self.mqtt.nats_publishers.inboxes.keys().copied().collect();
        for account in open.into_iter().filter(|account| !accounts.contains(account)) {
            self.mqtt.nats_publishers.inboxes.remove(&account);
            self.unsubscribe_store(account, Sid::Publishers);
        }
    }
}
