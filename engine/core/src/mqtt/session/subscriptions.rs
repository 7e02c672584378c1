//! The subscriptions of a session.
//!
//! Each is a NATS subscription for live messages. With QoS 1 or 2 it also has a push consumer, which delivers only
//! while the session subscribes to its deliver subject. That is the session's flow control.
//!
//! A subscription that the client ends is draining: it keeps its consumer until no message of it is in flight.

use std::collections::{BTreeMap, BTreeSet};

use crate::mqtt::endpoint::{Receiver, Sid};
use crate::mqtt::headers::{parse_number, push_number};
use crate::mqtt::session::host::{Host, Parts, Token};
use crate::mqtt::session::store::{Attempt, Failure, DELIVER_PREFIX, MESSAGES_STREAM};
use crate::mqtt::topic::Filter;
use crate::mqtt::{Grant, MqttEvent};
use crate::subjects::reserved::REQUEUE;

/// After this many deliveries, a shared subscription's message is dropped if no member may read it. Such messages would
/// otherwise fill `max_ack_pending` and stop the group.
const QUICK_OFFERS_MAX: u64 = 30;
/// Has the consumer offer a message again after 100 ms.
const PASS_ON: &[u8] = br#"-NAK {"delay":100000000}"#;
/// Has it do so after a second.
const POSTPONE: &[u8] = br#"-NAK {"delay":1000000000}"#;

/// One delivery of a consumer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Delivery {
    /// The subscription's number.
    pub number: u32,
    pub seq: u64,
    pub consumer_seq: u64,
    /// The message's timestamp, or 0 if it is unknown.
    pub time_ns: u64,
}

impl Delivery {
    pub fn key(self) -> (u32, u64) {
        (self.number, self.seq)
    }

    /// Whether both may deliver the same message. A stream that has lost its tail uses sequences again.
    pub fn is_same_message(self, other: Self) -> bool {
        self.key() == other.key() && (self.time_ns == other.time_ns || self.time_ns == 0 || other.time_ns == 0)
    }
}

/// A response to a delivery.
#[derive(Debug, Clone, Copy)]
pub(super) enum Verdict {
    Ack,
    Nak,
    /// The message is for another member of a shared subscription.
    PassOn,
    /// That member has not taken it for a while.
    Postpone,
    InProgress,
    Requeue,
}

#[derive(Debug, Clone, Copy)]
enum Flow {
    /// Not subscribed to the deliver subject.
    Stopped,
    /// The consumer was asked to deliver its pending messages again. Deliveries are ignored until it confirms.
    Requeuing(Attempt),
    /// The next consumer sequence, if the consumer can requeue after a gap.
    Open(Option<u64>),
}

#[derive(Debug)]
pub(super) struct Subscription {
    pub filter: Filter,
    pub receiver: Receiver,
    /// Empty for QoS 0.
    consumer: Box<[u8]>,
    flow: Flow,
    /// A subscription that the current user may not have stays in the session, but receives nothing.
    is_permitted: bool,
    /// What the control plane has last been told that this member of a group may not read.
    denied: Option<Vec<String>>,
    is_draining: bool,
}

impl Subscription {
    fn new(filter: Filter, receiver: Receiver, grant: &Grant) -> Self {
        let consumer = grant.consumer.as_bytes().into();
        Self { filter, receiver, consumer, flow: Flow::Stopped, is_permitted: true, denied: None, is_draining: false }
    }

    /// Whether the client may receive a message on this subject through the subscription.
    pub fn accepts(&self, host: &impl Host, subject: &[u8]) -> bool {
        // A draining subscription has lost its filter, and delivers only what the client was already sent.
        let matches = self.is_draining || self.filter.matches(subject);
        self.is_permitted && matches && host.may_subscribe(subject, self.filter.group())
    }

    pub fn is_draining(&self) -> bool {
        self.is_draining
    }

    fn is_shared(&self) -> bool {
        self.filter.group().is_some()
    }

    fn respond(&self, host: &mut impl Host, delivery: Delivery, verdict: Verdict, token: Option<Token>) -> bool {
        let mut subject = Vec::with_capacity(96);
        for part in [b"$JS.ACK.", MESSAGES_STREAM.as_bytes(), b".", &self.consumer, b".1"] {
            subject.extend_from_slice(part);
        }
        for number in [delivery.seq, delivery.consumer_seq, delivery.time_ns, 0] {
            subject.push(b'.');
            push_number(&mut subject, number);
        }
        let payload = match verdict {
            Verdict::Ack => &[],
            Verdict::Nak => &b"-NAK"[..],
            Verdict::PassOn => PASS_ON,
            Verdict::Postpone => POSTPONE,
            Verdict::InProgress => &b"+WPI"[..],
            Verdict::Requeue => REQUEUE,
        };
        host.request(Parts { subject: &subject, headers: &[], payload }, token)
    }

    fn open(&mut self, host: &mut impl Host, number: u32, next: Option<u64>) {
        let queue = self.filter.group().map(|_| &*self.consumer);
        host.subscribe(Sid::Consumer(number), &[DELIVER_PREFIX, &self.consumer].concat(), queue);
        self.flow = Flow::Open(next);
    }

    fn stop(&mut self, host: &mut impl Host, number: u32) {
        host.unsubscribe(Sid::Consumer(number));
        self.flow = Flow::Stopped;
    }

    /// Matches the live subscriptions to the user's permissions.
    fn apply_permissions(&mut self, host: &mut impl Host, number: u32) {
        if self.is_draining {
            return;
        }
        let (filter, group) = (&self.filter, self.filter.group());
        self.is_permitted = host.may_subscribe(filter.subject(), group);
        for (subject, sid) in filter.subjects().zip([Sid::Live(number), Sid::Parent(number)]) {
            match self.is_permitted && host.may_subscribe(subject, group) {
                true => host.subscribe(sid, subject, group),
                false => host.unsubscribe(sid),
            }
        }
        if !self.is_permitted {
            host.report_violation(filter.subject(), group);
            self.stop(host, number);
        }
        if self.is_shared() && !self.consumer.is_empty() {
            self.report_rights(host);
        }
    }

    /// Has the control plane record what this member may not read, so that no message waits for it in vain.
    fn report_rights(&mut self, host: &mut impl Host) {
        let mut denied = Vec::new();
        for subject in self.filter.subjects() {
            match self.is_permitted {
                true => denied.extend(host.list_denied(subject, self.filter.group())),
                false => denied.push(String::from_utf8_lossy(subject).into_owned()),
            }
        }
        if self.denied.as_ref() != Some(&denied) {
            self.denied = Some(denied.clone());
            let consumer = String::from_utf8_lossy(&self.consumer).into_owned();
            host.emit(MqttEvent::MemberRightsChanged { consumer, denied });
        }
    }

    /// Decides on a message of the group that this member may not read, at its delivery with the number `count`.
    fn judge_denied(&self, host: &mut impl Host, seq: u64, subject: &[u8], count: u64) -> Verdict {
        host.note_declined(&self.consumer, seq);
        if count < QUICK_OFFERS_MAX {
            Verdict::PassOn
        } else if host.is_denied_to_all(&self.consumer, seq, subject) {
            Verdict::Ack
        } else {
            Verdict::Postpone
        }
    }
}

/// The number of NATS subscriptions behind an MQTT subscription.
pub(super) fn weight(filter: &Filter, receiver: Receiver) -> usize {
    filter.subjects().count() + usize::from(receiver.options.qos() > 0)
}

#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    by_number: BTreeMap<u32, Subscription>,
    numbers: BTreeMap<Box<[u8]>, u32>,
    /// Subscriptions whose consumer may not be delivering.
    unsettled: BTreeSet<u32>,
    draining: BTreeSet<u32>,
    /// The session takes no new messages of shared subscriptions.
    is_sharing_paused: bool,
    weight: usize,
}

impl Subscriptions {
    pub fn get(&self, number: u32) -> Option<&Subscription> {
        self.by_number.get(&number)
    }

    /// The number of NATS subscriptions behind one filter, or 0 if the session does not have it.
    pub fn weight_of(&self, text: &[u8]) -> usize {
        let found = self.numbers.get(text).and_then(|&number| self.get(number));
        found.map_or(0, |found| weight(&found.filter, found.receiver))
    }

    pub fn total_weight(&self) -> usize {
        self.weight
    }

    pub fn has_consumer(&self, number: u32) -> bool {
        self.get(number).is_some_and(|subscription| !subscription.consumer.is_empty())
    }

    pub fn is_shared(&self, number: u32) -> bool {
        self.get(number).is_some_and(Subscription::is_shared)
    }

    pub fn draining(&self) -> Vec<u32> {
        self.draining.iter().copied().collect()
    }

    /// Whether a consumer has yet to confirm that it delivers its pending messages again.
    pub fn is_requeuing(&self) -> bool {
        self.unsettled
            .iter()
            .filter_map(|&number| self.get(number))
            .any(|found| matches!(found.flow, Flow::Requeuing(_)))
    }

    /// Returns an ordinary subscription that receives this subject.
    pub fn find_receiver(&self, host: &impl Host, subject: &[u8]) -> Option<Receiver> {
        let accepts = |found: &&Subscription| !found.is_shared() && !found.is_draining && found.accepts(host, subject);
        self.by_number.values().find(accepts).map(|found| found.receiver)
    }

    /// Adds a subscription, or replaces the one with the same filter.
    pub fn insert(&mut self, host: &mut impl Host, text: &[u8], filter: Filter, receiver: Receiver, grant: &Grant) {
        let number = grant.number;
        let same =
            self.numbers.get(text).filter(|&&known| known == number).and_then(|_| self.by_number.get_mut(&number));
        match same.filter(|known| *known.consumer == *grant.consumer.as_bytes()) {
            Some(known) => known.receiver = receiver,
            None => {
                self.remove(host, text);
                self.weight += weight(&filter, receiver);
                let mut added = Subscription::new(filter, receiver, grant);
                added.apply_permissions(host, number);
                self.by_number.insert(number, added);
                self.numbers.insert(text.into(), number);
                self.unsettled.insert(number);
            }
        }
        host.set_receiver(number, Some(receiver));
    }

    /// Adds a subscription that was draining on an earlier connection.
    pub fn insert_draining(&mut self, filter: Filter, receiver: Receiver, grant: &Grant) {
        self.by_number
            .insert(grant.number, Subscription { is_draining: true, ..Subscription::new(filter, receiver, grant) });
        self.draining.insert(grant.number);
        self.unsettled.insert(grant.number);
    }

    /// Ends a subscription, which drains if it has a consumer. Returns false if the session has no such filter.
    pub fn remove(&mut self, host: &mut impl Host, text: &[u8]) -> bool {
        let Some(number) = self.numbers.remove(text) else { return false };
        let Some(mut removed) = self.by_number.remove(&number) else { return false };
        self.weight -= weight(&removed.filter, removed.receiver);
        [Sid::Live(number), Sid::Parent(number)].into_iter().for_each(|sid| host.unsubscribe(sid));
        host.set_receiver(number, None);
        if removed.is_shared() {
            removed.stop(host, number);
        }
        if !removed.consumer.is_empty() {
            self.by_number.insert(number, Subscription { is_draining: true, ..removed });
            self.draining.insert(number);
        }
        true
    }

    pub fn forget_drained(&mut self, host: &mut impl Host, number: u32) {
        host.unsubscribe(Sid::Consumer(number));
        self.draining.remove(&number);
        self.by_number.remove(&number);
    }

    /// Leaves the new messages of shared subscriptions to the other members, or takes them again.
    pub fn pause_sharing(&mut self, host: &mut impl Host, is_paused: bool) {
        if !std::mem::replace(&mut self.is_sharing_paused, is_paused) && is_paused {
            for (&number, subscription) in self.by_number.iter_mut().filter(|(_, found)| found.is_shared()) {
                subscription.stop(host, number);
                self.unsettled.insert(number);
            }
        }
    }

    pub fn apply_permissions(&mut self, host: &mut impl Host) {
        for (&number, subscription) in &mut self.by_number {
            subscription.apply_permissions(host, number);
            self.unsettled.insert(number);
        }
    }

    /// Starts stopped consumers if `has_room`, and repeats unconfirmed requeues.
    pub fn advance(&mut self, host: &mut impl Host, has_room: bool) -> Result<(), Failure> {
        if self.unsettled.is_empty() {
            return Ok(());
        }
        for number in std::mem::take(&mut self.unsettled) {
            let has_consumer = |found: &&mut Subscription| found.is_permitted && !found.consumer.is_empty();
            let Some(subscription) = self.by_number.get_mut(&number).filter(has_consumer) else { continue };
            match subscription.flow {
                // The pending messages of a shared consumer belong to other sessions.
                Flow::Stopped if subscription.is_shared() && (self.is_sharing_paused || subscription.is_draining) => {}
                Flow::Stopped if has_room && subscription.is_shared() => subscription.open(host, number, None),
                Flow::Stopped if has_room => subscription.flow = Flow::Requeuing(Attempt::new(host)),
                _ => {}
            }
            if let Flow::Requeuing(mut attempt) = subscription.flow {
                if attempt.is_due(host, "starting the consumer of a subscription")? {
                    let token = Some(Token::Requeue(number));
                    // nats-server confirms an ack that it does not know, unless its sequence is 0.
                    let any = Delivery { number, seq: 1, consumer_seq: 1, time_ns: 0 };
                    let has_receiver = subscription.respond(host, any, Verdict::Requeue, token);
                    attempt.sent(host, has_receiver);
                    subscription.flow = Flow::Requeuing(attempt);
                }
            }
            if !matches!(subscription.flow, Flow::Open(_)) {
                self.unsettled.insert(number);
            }
        }
        Ok(())
    }

    /// Handles the confirmation of a requeue. It has the last consumer sequence, unless the server does not know requeues.
    pub fn on_requeued(&mut self, host: &mut impl Host, number: u32, payload: &[u8]) {
        if let Some(found) = self.by_number.get_mut(&number).filter(|found| matches!(found.flow, Flow::Requeuing(_))) {
            found.open(host, number, parse_number::<u64>(payload).map(|last| last.wrapping_add(1)));
        }
    }

    /// Requeues all consumers, because deliveries or acks may have been lost.
    pub fn requeue_all(&mut self, host: &impl Host) {
        for (&number, subscription) in &mut self.by_number {
            if matches!(subscription.flow, Flow::Open(Some(_)) | Flow::Requeuing(_)) {
                subscription.flow = Flow::Requeuing(Attempt::new(host));
                self.unsettled.insert(number);
            }
        }
    }

    /// Returns the delivery that an ack subject names, if it is the next one, and the message's delivery count.
    /// Without `has_room`, stops the consumer.
    pub fn receive(
        &mut self,
        host: &mut impl Host,
        number: u32,
        ack_subject: &[u8],
        has_room: bool,
    ) -> Option<(Delivery, u64)> {
        let subscription = self.by_number.get_mut(&number)?;
        let tokens: Vec<&[u8]> = ack_subject.split(|&byte| byte == b'.').collect();
        let [stream, consumer, count, seq, consumer_seq, time_ns, ..] =
            *tokens.get(if tokens.len() > 9 { 4 } else { 2 }..)?
        else {
            return None;
        };
        if stream != MESSAGES_STREAM.as_bytes() || *consumer != *subscription.consumer {
            return None;
        }
        let (seq, consumer_seq) = (parse_number(seq)?, parse_number(consumer_seq)?);
        let delivery = Delivery { number, seq, consumer_seq, time_ns: parse_number(time_ns).unwrap_or(0) };
        let count: u64 = parse_number(count)?;
        let is_member = subscription.is_shared() && subscription.is_permitted && !subscription.is_draining;
        match &mut subscription.flow {
            Flow::Open(_) if !has_room => subscription.stop(host, number),
            Flow::Open(None) => return Some((delivery, count)),
            Flow::Open(Some(next)) if *next == delivery.consumer_seq => {
                *next = next.wrapping_add(1);
                return Some((delivery, count));
            }
            Flow::Open(_) => subscription.flow = Flow::Requeuing(Attempt::new(host)),
            // A pause does not stop the deliveries that are already on their way.
            Flow::Stopped if has_room && is_member => return Some((delivery, count)),
            Flow::Stopped | Flow::Requeuing(_) => {}
        }
        self.unsettled.insert(number);
        self.return_if_shared(host, delivery);
        None
    }

    /// Responds to a delivery. Returns false if its consumer is gone.
    pub fn respond(&self, host: &mut impl Host, delivery: Delivery, verdict: Verdict, token: Option<Token>) -> bool {
        let subscription = self.get(delivery.number).filter(|found| !found.consumer.is_empty());
        subscription.map(|found| found.respond(host, delivery, verdict, token)).is_some()
    }

    /// Responds to a delivery that the client does not get. Another member of a shared subscription may be allowed to.
    pub fn decline(&self, host: &mut impl Host, delivery: Delivery, subject: &[u8], count: u64) {
        let Some(subscription) = self.get(delivery.number) else { return };
        let is_for_others = subscription.is_shared() && !host.may_subscribe(subject, subscription.filter.group());
        let verdict =
            if is_for_others { subscription.judge_denied(host, delivery.seq, subject, count) } else { Verdict::Ack };
        self.respond(host, delivery, verdict, None);
    }

    /// Has another member of a shared subscription receive a message.
    pub fn return_if_shared(&self, host: &mut impl Host, delivery: Delivery) {
        if self.is_shared(delivery.number) {
            self.respond(host, delivery, Verdict::Nak, None);
        }
    }
}
