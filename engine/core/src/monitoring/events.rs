//! Events from the engine to the control plane.

use std::collections::{BTreeMap, VecDeque};

use crate::imports::{LatencySample, Outcome};
use crate::monitoring::message_trace::{TraceOrigin, TraceStep};
use crate::monitoring::refusals::RefusalCounts;
use crate::monitoring::totals::Traffic;
use crate::monitoring::views::{AcceptInfo, SubscriptionView};
use crate::mqtt::MqttEvent;
use crate::protocol::errors::CloseReason;

/// The type of a permissions violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Violation {
    /// Publish to a denied subject.
    Publish,
    /// Publish with a reserved reply subject.
    Reply,
    /// Subscription to a denied subject.
    Subscribe,
}

/// Direction of a traced protocol line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From the peer.
    In,
    /// To the peer.
    Out,
    /// An internal operation, with nothing on the wire.
    Internal,
}

/// The client that responded to a latency-tracked request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Responder {
    /// Client ID.
    pub cid: u64,
    /// The connection's `Admission::metadata`.
    pub metadata: Box<[u8]>,
    /// Last measured RTT; 0 if unknown.
    pub rtt_ns: u64,
}

/// A connection's counters at the time it closed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FinalStats {
    // The remaining fields are optional in Python.
    /// Traffic in both directions.
    pub traffic: Traffic,
    /// Number of times the connection was stalled by a slow receiver.
    pub stalls: u64,
    /// Number of subscriptions.
    pub subscriptions: u32,
    /// Unwritten output in bytes.
    pub pending_bytes: usize,
    /// Time at which the connection was opened.
    pub opened_ns: u64,
    /// Time of the last input.
    pub last_in_ns: u64,
    /// Last measured RTT; 0 if unknown.
    pub rtt_ns: u64,
}

/// An event for the control plane. Connections are identified by client ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A peer sent CONNECT. Its input is paused until the control plane calls `readmit`.
    ConnectReceived {
        /// Client ID.
        cid: u64,
        /// The CONNECT JSON.
        json: Box<[u8]>,
        /// Set for the first CONNECT on a connection that the engine accepted.
        accept_info: Option<Box<AcceptInfo>>,
    },
    /// The engine accepted a connection. Requires `Settings::debug_events`.
    ConnectionAccepted {
        /// Client ID.
        cid: u64,
        /// Listener and peer address.
        accept_info: Box<AcceptInfo>,
    },
    /// The engine accepted an anonymous CONNECT under a `NoAuthRule`.
    ClientAdmitted {
        /// Client ID.
        cid: u64,
        /// Account ID.
        account: u32,
    },
    /// Another server sent INFO. Except on role links, input is paused until `resume_peer`.
    PeerInfoReceived {
        /// Client ID of the connection.
        cid: u64,
        /// The INFO JSON.
        json: Box<[u8]>,
    },
    /// A leafnode or hub sent `-ERR`. Its input is paused until the control plane calls `resume_peer`.
    PeerErrorReceived {
        /// Client ID of the connection.
        cid: u64,
        /// The error message.
        text: Box<[u8]>,
    },
    /// A client sent INFO, which is ignored unless the JSON is invalid.
    ClientInfoReceived {
        /// Client ID.
        cid: u64,
        /// The INFO JSON.
        json: Box<[u8]>,
    },
    /// A connection was closed.
    ConnectionClosed {
        /// Client ID.
        cid: u64,
        /// Account ID.
        account: u32,
        /// Close reason.
        reason: CloseReason,
        /// Details for the log.
        detail: Box<str>,
        /// The connection's counters.
        stats: FinalStats,
        /// The subscriptions, possibly truncated.
        subscriptions: Vec<SubscriptionView>,
        /// The connection's `Admission::metadata`.
        metadata: Box<[u8]>,
        /// Set if the engine accepted the connection and it never authenticated.
        accept_info: Option<Box<AcceptInfo>>,
    },
    /// A message for the control plane.
    Delivery {
        /// Tag of the matching subscription.
        tag: u64,
        /// Account ID.
        account: u32,
        /// Client ID of the publisher; 0 for the control plane.
        sender: u64,
        /// Subject.
        subject: Box<[u8]>,
        /// Reply subject, or empty.
        reply: Box<[u8]>,
        /// The header block, or empty.
        headers: Box<[u8]>,
        /// The message without its header block.
        payload: Box<[u8]>,
    },
    /// Another process of this node has reported its part of a message trace.
    TraceReported {
        /// ID of an earlier `MessageTraced`.
        id: u64,
        /// The steps, as a JSON array.
        steps: Box<[u8]>,
    },
    /// This process has routed a traced message.
    MessageTraced {
        /// Trace ID.
        id: u64,
        /// The source of the message.
        origin: TraceOrigin,
        /// Number of `TraceReported` events to expect.
        awaited: u32,
        /// The message's path, in order.
        steps: Vec<TraceStep>,
        /// Number of steps dropped over the limit.
        omitted: usize,
    },
    /// A local client has answered a latency-tracked request from another server.
    RemoteRequestAnswered {
        /// ID of the exporting account.
        account: u32,
        /// The request's reply subject.
        reply: Box<[u8]>,
        /// Time since the request arrived.
        elapsed_ns: u64,
        /// The client that answered.
        responder: Box<Responder>,
    },
    /// A latency-tracked request has completed or failed.
    LatencySampled {
        /// ID of the exporting account.
        account: u32,
        /// Outcome of the request.
        outcome: Outcome,
        /// Data recorded when the request was published.
        sample: Box<LatencySample>,
        /// Time since the request was published.
        elapsed_ns: u64,
        /// The responder, if it is a local client.
        responder: Option<Box<Responder>>,
    },
    /// An MQTT session needs the control plane.
    MqttStep {
        /// Client ID of the connection.
        cid: u64,
        /// The step.
        event: Box<MqttEvent>,
    },
    /// A permissions violation.
    PermissionViolation {
        /// Client ID.
        cid: u64,
        /// The denied operation.
        kind: Violation,
        /// Subject, or reply subject.
        subject: Box<[u8]>,
        /// Queue group, or empty.
        queue: Box<[u8]>,
        /// Subscription ID, or empty.
        sid: Box<[u8]>,
        /// If this is not 0, the event stands for so many violations that got none, and describes the first of them.
        unreported: u64,
    },
    /// A subscription reached its auto-unsubscribe limit. Requires `Settings::debug_events`.
    AutoUnsubscribed {
        /// Client ID.
        cid: u64,
        /// Subscription ID.
        sid: Box<[u8]>,
        /// The auto-unsubscribe limit.
        max: u64,
    },
    /// Another server uses an account that is not registered. Requires `Settings::resolves_accounts`.
    UnknownAccountUsed {
        /// The account's public key.
        name: Box<[u8]>,
        /// The gateway whose input is paused until `resume_peer`, because its next message is in this account.
        paused_cid: Option<u64>,
    },
    /// Interest changed in a subject that the control plane watches.
    InterestChanged {
        /// Watch ID.
        watch: u64,
        /// Whether the subject has a literal subscription.
        interested: bool,
    },
    /// A slow consumer was kept open or has recovered, or a role link dropped a frame.
    SlowConsumer {
        /// Client ID.
        cid: u64,
        /// The log message.
        text: Box<str>,
    },
    /// A protocol trace line. Requires `Settings::trace`.
    ProtocolTrace {
        /// Client ID.
        cid: u64,
        /// Direction of the line.
        direction: Direction,
        /// The line without CRLF.
        line: Box<[u8]>,
        /// Header and payload of a message.
        body: Option<Box<[u8]>>,
    },
}

impl Event {
    /// Returns the size of the peer-supplied data that counts towards the droppable byte limit.
    fn payload_bytes(&self) -> usize {
        match self {
            Self::ClientInfoReceived { json, .. } => json.len(),
            Self::Delivery { subject, reply, headers, payload, .. } => {
                subject.len() + reply.len() + headers.len() + payload.len()
            }
            Self::MessageTraced { origin, steps, .. } => {
                origin.bytes() + steps.iter().map(TraceStep::bytes).sum::<usize>()
            }
            Self::TraceReported { steps, .. } => steps.len(),
            Self::PermissionViolation { subject, queue, sid, .. } => subject.len() + queue.len() + sid.len(),
            Self::AutoUnsubscribed { sid, .. } => sid.len(),
            Self::SlowConsumer { text, .. } => text.len(),
            Self::RemoteRequestAnswered { reply, responder, .. } => reply.len() + responder.metadata.len(),
            Self::LatencySampled { sample, responder, .. } => {
                sample.bytes() + responder.as_ref().map_or(0, |responder| responder.metadata.len())
            }
            Self::ProtocolTrace { line, body, .. } => line.len() + body.as_ref().map_or(0, |body| body.len()),
            Self::ConnectReceived { .. }
            | Self::PeerInfoReceived { .. }
            | Self::PeerErrorReceived { .. }
            | Self::ClientAdmitted { .. }
            | Self::ConnectionAccepted { .. }
            | Self::InterestChanged { .. }
            | Self::UnknownAccountUsed { .. }
            | Self::MqttStep { .. }
            | Self::ConnectionClosed { .. } => 0,
        }
    }
}

/// A two-priority queue: reliable events, and events that are dropped if the control plane falls behind.
///
/// Reliable events are bounded by their source: at most one pending CONNECT, one admission and one close per
/// connection. Close events omit their subscription list once the queued lists exceed a byte limit.
#[derive(Debug, Default)]
pub struct EventQueue {
    reliable: VecDeque<Event>,
    droppable: VecDeque<Event>,
    deliveries: BTreeMap<u32, AccountDeliveries>,
    /// Total length of the accounts' backlogs.
    backlogged: usize,
    droppable_max: usize,
    droppable_bytes: usize,
    droppable_bytes_max: usize,
    closed_subs_bytes: usize,
    dropped: u64,
    punts: u64,
    urgent: bool,
    /// Too many for an event each, so the control plane asks for them.
    pub(crate) refusals: RefusalCounts,
}

/// The number and size of queued messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Number of messages.
    pub count: usize,
    /// Their total size.
    pub bytes: usize,
}

impl Backlog {
    pub(crate) fn reaches(self, limit: Self) -> bool {
        self.count >= limit.count || self.bytes >= limit.bytes
    }
}

impl std::ops::Add for Backlog {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { count: self.count + other.count, bytes: self.bytes + other.bytes }
    }
}

impl std::ops::Sub for Backlog {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { count: self.count.saturating_sub(other.count), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

/// Deliveries of one account that can be ahead of a new event of another.
const DELIVERIES_AHEAD_MAX: usize = 64;

/// One account's queued deliveries. Those beyond [`DELIVERIES_AHEAD_MAX`] wait in `backlog` for a place in the queue.
#[derive(Debug, Default)]
struct AccountDeliveries {
    count: usize,
    bytes: usize,
    backlog: VecDeque<Event>,
}

impl EventQueue {
    /// Creates a queue that holds up to `droppable_max` droppable events with up to `droppable_bytes_max` bytes of peer
    /// data.
    pub fn new(droppable_max: usize, droppable_bytes_max: usize) -> Self {
        Self { droppable_max, droppable_bytes_max, ..Self::default() }
    }

    /// Adds an event.
    pub fn push(&mut self, mut event: Event) {
        self.urgent |= !matches!(event, Event::ClientAdmitted { .. } | Event::ConnectionClosed { .. });
        match &mut event {
            Event::ConnectionClosed { subscriptions, .. } => {
                if self.closed_subs_bytes >= self.droppable_bytes_max {
                    subscriptions.clear();
                }
                self.closed_subs_bytes += subs_bytes(subscriptions);
                self.reliable.push_back(event);
            }
            Event::ConnectReceived { .. } | Event::PeerInfoReceived { .. } | Event::PeerErrorReceived { .. } => {
                self.punts += 1;
                self.reliable.push_back(event);
            }
            Event::ClientAdmitted { .. }
            | Event::InterestChanged { .. }
            | Event::UnknownAccountUsed { .. }
            | Event::MqttStep { .. } => self.reliable.push_back(event),
            _ if self.droppable.len() + self.backlogged >= self.droppable_max
                || self.droppable_bytes >= self.droppable_bytes_max =>
            {
                self.dropped += 1;
            }
            &mut Event::Delivery { account, .. } => self.push_delivery(account, event),
            _ => {
                self.droppable_bytes += event.payload_bytes();
                self.droppable.push_back(event);
            }
        }
    }

    fn push_delivery(&mut self, account: u32, event: Event) {
        let queued = self.deliveries.entry(account).or_default();
        // An account cannot fill the last eighth, which keeps the other accounts served during its burst.
        if queued.count > self.droppable_max - self.droppable_max / 8
            || queued.bytes > self.droppable_bytes_max - self.droppable_bytes_max / 8
        {
            self.dropped += 1;
            return;
        }
        queued.count += 1;
        queued.bytes += event.payload_bytes();
        self.droppable_bytes += event.payload_bytes();
        if queued.count > DELIVERIES_AHEAD_MAX {
            self.backlogged += 1;
            queued.backlog.push_back(event);
        } else {
            self.droppable.push_back(event);
        }
    }

    /// Removes the next event, reliable events first.
    pub fn pop(&mut self) -> Option<Event> {
        if let Some(event) = self.reliable.pop_front() {
            if let Event::ConnectionClosed { subscriptions, .. } = &event {
                self.closed_subs_bytes -= subs_bytes(subscriptions);
            }
            return Some(event);
        }
        let event = self.droppable.pop_front()?;
        self.droppable_bytes -= event.payload_bytes();
        if let Event::Delivery { account, .. } = event {
            let queued = self.deliveries.entry(account).or_default();
            queued.count -= 1;
            queued.bytes -= event.payload_bytes();
            match queued.backlog.pop_front() {
                Some(next) => {
                    self.backlogged -= 1;
                    self.droppable.push_back(next);
                }
                None => queued.backlog.shrink_to_fit(),
            }
        }
        Some(event)
    }

    /// Returns true if the control plane should be woken now. Admission and close events can be delayed and batched.
    pub fn is_urgent(&self) -> bool {
        self.urgent && !self.is_empty()
    }

    /// Returns the total number of frames passed to the control plane for a decision.
    pub fn punts(&self) -> u64 {
        self.punts
    }

    /// Returns the number of queued events.
    pub fn len(&self) -> usize {
        self.reliable.len() + self.droppable.len() + self.backlogged
    }

    /// Returns an account's queued deliveries.
    pub fn deliveries_of(&self, account: u32) -> Backlog {
        let queued = self.deliveries.get(&account);
        queued.map_or_else(Backlog::default, |queued| Backlog { count: queued.count, bytes: queued.bytes })
    }

    /// Returns true if no events are queued.
    pub fn is_empty(&self) -> bool {
        self.reliable.is_empty() && self.droppable.is_empty()
    }

    /// Moves all events from `other` into this queue, subject to its limits.
    pub fn append(&mut self, other: &mut EventQueue) {
        while let Some(event) = other.pop() {
            self.push(event);
        }
        other.urgent = false;
        self.dropped += std::mem::take(&mut other.dropped);
    }

    /// Returns the total number of dropped events.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }
}

/// Returns the memory used by `views`.
fn subs_bytes(views: &[SubscriptionView]) -> usize {
    views
        .iter()
        .map(|view| std::mem::size_of::<SubscriptionView>() + view.subject.len() + view.queue.len() + view.sid.len())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(bytes: usize) -> Event {
        let payload = vec![0; bytes].into();
        Event::Delivery {
            tag: 1,
            account: 0,
            sender: 1,
            subject: Box::default(),
            reply: Box::default(),
            headers: Box::default(),
            payload,
        }
    }

    fn numbered(account: u32, sender: u64) -> Event {
        Event::Delivery {
            tag: 0,
            account,
            sender,
            subject: [].into(),
            reply: [].into(),
            headers: [].into(),
            payload: [].into(),
        }
    }

    #[test]
    fn burst_of_one_account_does_not_delay_another() {
        let mut queue = EventQueue::new(2000, 1 << 20);
        let burst: Vec<Event> = (0..1000).map(|number| numbered(1, number)).collect();
        burst.iter().for_each(|event| queue.push(event.clone()));
        queue.push(numbered(2, 0));
        assert_eq!(queue.len(), 1001);
        let mut popped: Vec<Event> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(popped.remove(DELIVERIES_AHEAD_MAX), numbered(2, 0));
        assert_eq!((popped, queue.len()), (burst, 0));
    }

    #[test]
    fn one_account_cannot_fill_the_queue() {
        let delivery = |account| numbered(account, 0);
        let mut queue = EventQueue::new(16, 1 << 20);
        (0..100).for_each(|_| queue.push(delivery(1)));
        queue.push(delivery(2));
        assert_eq!(std::iter::from_fn(|| queue.pop()).last(), Some(delivery(2)));
        queue.push(delivery(1));
        assert_eq!(queue.pop(), Some(delivery(1)));
    }

    #[test]
    fn droppable_events_respect_byte_limit() {
        let mut events = EventQueue::new(100, 1000);
        for _ in 0..10 {
            events.push(message(400));
        }
        assert_eq!(events.dropped(), 7);
        while events.pop().is_some() {}
        events.push(message(2000));
        events.push(message(1));
        assert_eq!((events.dropped(), events.droppable_bytes), (8, 2000));
        assert!(events.pop().is_some() && events.pop().is_none());
        assert_eq!(events.droppable_bytes, 0);
    }

    #[test]
    fn close_events_omit_subscriptions_over_byte_limit() {
        let mut events = EventQueue::new(1, 1000);
        let view = SubscriptionView {
            cid: 1,
            account: 0,
            subject: vec![b'a'; 400].into(),
            queue: Box::default(),
            sid: Box::default(),
            delivered: 0,
            max: 0,
        };
        let closed = || Event::ConnectionClosed {
            cid: 1,
            account: 0,
            reason: CloseReason::ClientClosed,
            detail: Box::default(),
            stats: FinalStats::default(),
            subscriptions: vec![view.clone()],
            metadata: Box::default(),
            accept_info: None,
        };
        for _ in 0..10 {
            events.push(closed());
        }
        let has_subs =
            |event| matches!(event, Event::ConnectionClosed { subscriptions, .. } if !subscriptions.is_empty());
        assert_eq!(std::iter::from_fn(|| events.pop()).filter(|event| has_subs(event.clone())).count(), 3);
        assert_eq!(events.closed_subs_bytes, 0);
        events.push(closed());
        assert!(events.pop().is_some_and(has_subs));
    }

    #[test]
    fn reliable_events_are_never_dropped() {
        let mut events = EventQueue::new(1, 1);
        let mut other = EventQueue::new(1, 1);
        for cid in 0..100 {
            let json = Box::default();
            other.push(Event::ConnectReceived { cid, json, accept_info: None });
            other.push(message(1));
        }
        events.append(&mut other);
        assert_eq!(events.dropped(), 99);
        assert_eq!(std::iter::from_fn(|| events.pop()).count(), 101);
    }
}
