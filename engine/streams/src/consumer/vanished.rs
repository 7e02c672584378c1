//! Tells the watchers of a mirrored bucket about the keys and objects that its origin has removed without a marker.
//!
//! The mirror cannot store a marker, because all sequences are the origin's. Each watcher is sent one that is not stored.

use std::sync::Arc;

use data_encoding::BASE64URL_NOPAD;
use natsfleet_core::subjects::permissions::ReadScope;
use serde_json::{json, Value};

use super::ack::{push_subject, Delivery};
use super::{build_filter, Consumer, ConsumerContext, Consumers, DeliverPolicy, PriorityPolicy};
use crate::api::Address;
use crate::encoding::headers::find_header;
use crate::history::{History, Journal};
use crate::store::{BlockStorage, Message, Tally, MESSAGE_WORK, UNKNOWN_SUBJECT};

/// With so many markers waiting for a watcher, a further one displaces the oldest.
const MARKERS_MAX: usize = 1 << 20;
const KEY_HEADERS: &[u8] = b"NATS/1.0\r\nKV-Operation: DEL\r\n\r\n";
const OBJECT_PREFIX: &[u8] = b"$O.";

/// Returns the store and the encoded name in the subject of an object's description.
fn split_object(subject: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut tokens = subject.strip_prefix(OBJECT_PREFIX)?.splitn(3, |&byte| byte == b'.');
    let (store, kind, name) = (tokens.next()?, tokens.next()?, tokens.next()?);
    (kind == b"M").then_some((store, name))
}

/// Returns whether a subject is that of a key or of an object's description, and not that of its chunks.
pub(crate) fn is_key(subject: &[u8]) -> bool {
    subject != UNKNOWN_SUBJECT && (!subject.starts_with(OBJECT_PREFIX) || split_object(subject).is_some())
}

/// Returns whether a stored message says that its key or object is deleted.
pub(crate) fn is_deletion(message: &Message<'_>) -> bool {
    if split_object(message.subject).is_some() {
        let info = serde_json::from_slice::<Value>(message.payload);
        return info.is_ok_and(|info| info.get("deleted") == Some(&Value::Bool(true)));
    }
    ["KV-Operation", "Nats-Marker-Reason"].iter().any(|&name| find_header(message.headers, name).is_some())
}

/// Returns the description of a deleted object. It has only what the subject says, since the rest may have been erased.
fn describe_deleted(store: &[u8], encoded_name: &[u8]) -> Vec<u8> {
    let unpadded = encoded_name.split(|&byte| byte == b'=').next().unwrap_or_default();
    let name = BASE64URL_NOPAD.decode(unpadded).unwrap_or_else(|_| encoded_name.to_vec());
    let (name, bucket) = (String::from_utf8_lossy(&name), String::from_utf8_lossy(store));
    let info = json!({"name": name, "bucket": bucket, "nuid": "", "size": 0, "chunks": 0, "deleted": true});
    info.to_string().into_bytes()
}

/// A delivery that says that its subject has been deleted.
struct Marker {
    reply: Vec<u8>,
    headers: &'static [u8],
    payload: Vec<u8>,
}

impl Marker {
    fn bytes(&self) -> usize {
        // The `@` separator in the reply subject is not counted.
        self.reply.len() - 1 + self.headers.len() + self.payload.len()
    }
}

impl Consumer {
    fn takes_markers(&self) -> bool {
        self.config.is_watcher() && self.config.priority_policy == PriorityPolicy::None
    }

    /// Returns whether a client may have created this consumer in place of a watcher that it has lost.
    ///
    /// A client that pulls can do that for each request, and would then never get past the first marker.
    fn is_resumed_watcher(&self) -> bool {
        self.takes_markers() && self.config.is_push() && self.config.deliver_policy == DeliverPolicy::ByStartSequence
    }

    #[inline]
    fn has_markers(&mut self, history: &History) -> bool {
        if self.leader.missed.is_none() {
            let vanished = history.vanished().filter(|_| self.is_resumed_watcher());
            self.leader.missed = Some(vanished.map(Journal::places).unwrap_or_default());
        }
        !self.leader.markers.is_empty() || self.leader.missed.as_ref().is_some_and(|places| !places.is_empty())
    }

    /// Sends the waiting markers until the step ends, and returns whether there may be more to do.
    ///
    /// They follow all stored messages, because a client counts those to find the end of its first listing.
    #[inline]
    pub(super) fn deliver_markers<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) -> bool {
        let mut has_worked = false;
        while self.has_markers(ctx.history) && !ctx.may_lack_keys && self.is_caught_up(ctx) {
            if ctx.store.has_done(ctx.step) {
                return true;
            }
            ctx.store.add_work(MESSAGE_WORK);
            if self.config.is_push() {
                self.push_marker(ctx);
            } else if let Some(at) = self.select_request(false, ctx) {
                self.answer_with_marker(at, ctx);
            } else {
                break;
            }
            if self.leader.markers.is_empty() {
                self.leader.markers.shrink_to_fit();
            }
            has_worked = true;
        }
        has_worked
    }

    /// Takes the next vanished key, and sends its marker unless it has come back.
    fn push_marker<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) {
        let next = match self.leader.missed.as_mut().and_then(Iterator::next) {
            Some(place) => self.find_missed(place, ctx.history),
            None => self.leader.markers.pop_front(),
        };
        let Some(subject) = next.filter(|subject| ctx.store.subject_by_name(subject).is_none()) else { return };
        let to = self.config.deliver_subject.clone();
        let marker = self.build_marker(&subject, to.as_bytes(), ctx);
        self.send_marker(&marker, to.as_bytes(), ctx);
        if self.leader.push.record_sent(marker.bytes() as u64) {
            self.request_flow_control(ctx);
        }
    }

    fn find_missed(&self, place: u64, history: &History) -> Option<Arc<[u8]>> {
        let removal = history.vanished()?.iter_from(place)?.next()?;
        self.filter.matches(&removal.subject).then(|| Arc::from(&*removal.subject))
    }

    /// Like `push_marker`, for the pull request at this index.
    fn answer_with_marker<B: BlockStorage>(&mut self, at: usize, ctx: &mut ConsumerContext<'_, B>) {
        let Some(subject) = self.leader.markers.pop_front() else { return };
        let scope = self.leader.waiting.list.get(at).and_then(|request| request.read_scope.as_deref());
        let is_readable = scope.is_none_or(|scope| ReadScope(scope).allows(&subject));
        if !is_readable || ctx.store.subject_by_name(&subject).is_some() {
            return;
        }
        let Some(request) = self.leader.waiting.list.remove(at) else { return };
        let marker = self.build_marker(&subject, &request.inbox, ctx);
        let size = if request.bytes_left > 0 { marker.bytes() as i64 } else { 0 };
        if size > request.bytes_left.max(0) {
            self.leader.markers.push_front(subject);
            return self.refuse_size(&request, ctx);
        }
        self.send_marker(&marker, &request.inbox, ctx);
        self.count_pulled(request, size, ctx);
    }

    /// A client resumes after the stream sequence of its last delivery, so a marker repeats that.
    fn build_marker<B: BlockStorage>(&self, subject: &[u8], to: &[u8], ctx: &mut ConsumerContext<'_, B>) -> Marker {
        let delivery = Delivery {
            attempts: 1,
            seq: self.position.delivered.stream,
            consumer_seq: self.position.delivered.consumer + 1,
            time_ns: ctx.clock.to_wall(ctx.now_ns),
            pending: 0,
            subject,
        };
        let mut reply = Vec::new();
        push_subject(&mut reply, self.ack_prefixes.select(to, ctx.setup), &delivery, ctx.ack_numbers);
        match split_object(subject) {
            None => Marker { reply, headers: KEY_HEADERS, payload: Vec::new() },
            Some(_) if self.config.headers_only => Marker { reply, headers: b"", payload: Vec::new() },
            Some((store, name)) => Marker { reply, headers: b"", payload: describe_deleted(store, name) },
        }
    }

    fn send_marker<B: BlockStorage>(&mut self, marker: &Marker, to: &[u8], ctx: &mut ConsumerContext<'_, B>) {
        self.take_consumer_seq(ctx.now_ns);
        let address = Address { account: ctx.setup.account, watch: 0 };
        ctx.out.send(address, to, &marker.reply, marker.headers, &marker.payload);
    }

    /// Starts again at sequence 1 of an empty stream. The consumer sequences go on, so that its client sees no gap.
    fn start_over(&mut self) {
        let (delivered, committed) = (self.position.delivered.consumer, self.position.committed.consumer);
        self.reset(0);
        self.leader.failure = None;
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

    /// Queues a marker for the watchers of a subject that loses its last message, `seq`. If that `is_deletion` itself,
    /// only those that have yet to get it need one. Followers queue it too, in case they lead before it is sent.
    ///
    /// If the removal `is_early`, the key may only have changed, and a watcher that has yet to list it fails.
    pub(crate) fn queue_marker(&mut self, subject: &Arc<[u8]>, seq: u64, is_deletion: bool, is_early: bool) {
        let mut numbers = Vec::new();
        self.for_each_matching(subject, |consumer| {
            if consumer.takes_markers() && (!is_deletion || consumer.position.is_undelivered(seq)) {
                if is_early && !is_deletion {
                    consumer.fail_if_unlisted(seq);
                }
                let markers = &mut consumer.leader.markers;
                if markers.len() == MARKERS_MAX {
                    markers.pop_front();
                }
                markers.push_back(Arc::clone(subject));
                numbers.push(consumer.number);
            }
        });
        for number in numbers {
            self.wake(number);
        }
    }

    /// Has all consumers, or the one with this name, deliver a stream that begins anew.
    pub(crate) fn start_over(&mut self, name: Option<&str>) {
        for consumer in self.iter_mut() {
            if name.is_none_or(|name| consumer.name == name) {
                consumer.start_over();
            }
        }
        self.wake_all();
    }

    pub(crate) fn wake_all(&mut self) {
        let numbers: Vec<u32> = self.list.names().values().copied().collect();
        for number in numbers {
            self.wake(number);
        }
    }
}
