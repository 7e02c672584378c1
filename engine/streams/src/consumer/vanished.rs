//! Tells the watchers of a mirrored bucket about the keys and objects that its origin has removed without a marker.
//!
//! The mirror cannot store a marker, because all sequences are the origin's. Each watcher is sent one that is not stored.

use std::sync::Arc;

use serde_json::Value;

use super::ack::{push_subject, Delivery};
use super::{build_filter, Consumer, ConsumerContext, Consumers};
use crate::api::Address;
use crate::encoding::headers::find_header;
use crate::store::{BlockStorage, Message, Tally, MESSAGE_WORK};

/// A watcher with so many markers waiting is not told of further keys.
const MARKERS_MAX: usize = 1 << 20;
const KEY_HEADERS: &[u8] = b"NATS/1.0\r\nKV-Operation: DEL\r\n\r\n";

/// A message that says that its subject has been deleted.
#[derive(Debug)]
pub(crate) struct Marker {
    subject: Box<[u8]>,
    headers: &'static [u8],
    payload: Box<[u8]>,
}

impl Marker {
    /// Returns the marker for a subject's last message, unless that is one itself or is a chunk of an object.
    pub(crate) fn replacing(message: &Message<'_>) -> Option<Self> {
        let subject = message.subject.into();
        let Some(in_store) = message.subject.strip_prefix(b"$O.") else {
            let is_marker =
                ["KV-Operation", "Nats-Marker-Reason"].iter().any(|&name| find_header(message.headers, name).is_some());
            return (!is_marker).then(|| Self { subject, headers: KEY_HEADERS, payload: Box::default() });
        };
        in_store.split(|&byte| byte == b'.').nth(1).filter(|kind| *kind == b"M")?;
        let mut info: serde_json::Map<String, Value> = serde_json::from_slice(message.payload).ok()?;
        if info.insert("deleted".into(), true.into()) == Some(Value::Bool(true)) {
            return None;
        }
        info.extend(["size", "chunks"].map(|field| (field.to_string(), Value::from(0))));
        info.remove("digest");
        Some(Self { subject, headers: b"", payload: serde_json::to_vec(&info).ok()?.into() })
    }
}

impl Consumer {
    fn takes_markers(&self) -> bool {
        self.config.is_watcher() && self.config.is_push()
    }

    /// Sends the waiting markers until the step ends, and returns whether there is more to do.
    ///
    /// They follow all stored messages, because a client counts those to find the end of its first listing.
    #[inline]
    pub(super) fn deliver_markers<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) -> bool {
        while !self.leader.markers.is_empty() && self.is_caught_up(ctx) {
            if ctx.store.has_done(ctx.step) {
                return true;
            }
            ctx.store.add_work(MESSAGE_WORK);
            let next = self.leader.markers.pop_front();
            if let Some(marker) = next.filter(|marker| ctx.store.subject_by_name(&marker.subject).is_none()) {
                self.send_marker(&marker, ctx);
            }
            if self.leader.markers.is_empty() {
                self.leader.markers.shrink_to_fit();
            }
        }
        false
    }

    /// A client resumes after the stream sequence of its last delivery, so a marker repeats that.
    fn send_marker<B: BlockStorage>(&mut self, marker: &Marker, ctx: &mut ConsumerContext<'_, B>) {
        let delivery = Delivery {
            attempts: 1,
            seq: self.position.delivered.stream,
            consumer_seq: self.take_consumer_seq(ctx.now_ns),
            time_ns: ctx.clock.to_wall(ctx.now_ns),
            pending: 0,
            subject: &marker.subject,
        };
        let mut reply = Vec::new();
        let ack_prefix = self.ack_prefixes.select(self.config.deliver_subject.as_bytes(), ctx.setup);
        push_subject(&mut reply, ack_prefix, &delivery);
        let address = Address { account: ctx.setup.account, watch: 0 };
        let payload = if self.config.headers_only { &[][..] } else { &marker.payload };
        ctx.out.send(address, self.config.deliver_subject.as_bytes(), &reply, marker.headers, payload);
        if self.leader.push.record_sent((reply.len() + marker.headers.len() + payload.len()) as u64) {
            self.request_flow_control(ctx);
        }
    }

    /// Starts again at sequence 1 of an empty stream. The consumer sequences go on, so that its client sees no gap.
    fn start_over(&mut self) {
        let (delivered, committed) = (self.position.delivered.consumer, self.position.committed.consumer);
        self.reset(0);
        self.position.delivered.consumer = delivered;
        (self.position.committed.consumer, self.position.ack_floor.consumer) = (committed, committed);
        (self.filter, self.tally) = (build_filter(&self.config), Tally::default());
        (self.replay_to, self.earlier_filter_until) = (0, 0);
    }
}

impl Consumers {
    pub(crate) fn is_watched(&mut self, subject: &[u8]) -> bool {
        let mut is_watched = false;
        self.for_each_matching(subject, |consumer| is_watched |= consumer.takes_markers());
        is_watched
    }

    /// Queues a marker for the watchers of its subject. Followers do so too, in case they lead before it is sent.
    pub(crate) fn queue_marker(&mut self, marker: Marker) {
        let (marker, mut numbers) = (Arc::new(marker), Vec::new());
        self.for_each_matching(&marker.subject, |consumer| {
            if consumer.takes_markers() && consumer.leader.markers.len() < MARKERS_MAX {
                consumer.leader.markers.push_back(Arc::clone(&marker));
                numbers.push(consumer.number);
            }
        });
        numbers.into_iter().for_each(|number| self.wake(number));
    }

    /// Has all consumers, or the one with this name, deliver a stream that begins anew.
    pub(crate) fn start_over(&mut self, name: Option<&str>) {
        self.iter_mut().filter(|consumer| name.is_none_or(|name| consumer.name == name)).for_each(Consumer::start_over);
        self.wake_all();
    }

    pub(crate) fn wake_all(&mut self) {
        let numbers: Vec<u32> = self.list.names().values().copied().collect();
        numbers.into_iter().for_each(|number| self.wake(number));
    }
}
