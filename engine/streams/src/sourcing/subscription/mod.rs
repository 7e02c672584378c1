//! The leader's end of a consumer on an origin: gap detection, heartbeats and flow control.

mod notices;

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_core::protocol::oversized::Oversized;

use super::admission::Rejection;
use super::backlog::Backlog;
use super::delivery::{copy_headers, exceeds_hop_limit, parse_delivery_metadata, DeliveryMetadata};
use super::known_history::Change;
use super::origin::Origin;
use super::progress::{Mark, Novelty, Overlap};
use super::site_positions::SitePosition;
use super::untrusted::{check_delivery, is_flow_control_subject};
use super::{oversized, sites, Outcome, SourcedMessage};
use crate::api::{ApiError, Discard, Effects, StreamContext};
use crate::api::{AttachSource, Notification, NotificationKind};
use crate::consumer::asks_for_confirmation;
use crate::encoding::headers::{find_header, push_number, push_with};
use crate::entry::{InboundMessage, SUBJECT_BYTES_MAX};
use crate::store::{BlockStorage, Store};
use notices::Notices;

/// The sequences of a delivery in the consumer and in the origin.
#[derive(Debug, Default, Clone, Copy)]
struct Position {
    consumer_seq: u64,
    seq: u64,
}

/// The leader's state for a source's consumer.
#[derive(Debug, Default)]
pub(super) struct SourceSubscription {
    consumer: AttachSource,
    overlap: Overlap,
    notices: Box<Notices>,
    /// A gap was reported, so further deliveries are ignored.
    has_gap: bool,
    /// A message at the hop limit was reported.
    has_looped: bool,
    /// How many messages had a subject that their site may not use.
    refused: u64,
    /// The size of the messages that were received and are not stored yet.
    pub(super) unstored_bytes: u64,
    received: Position,
    /// Origin sequence of the last message that was stored or skipped as a duplicate.
    stored_seq: u64,
    /// Origin sequence in the last flow control response.
    acked_seq: u64,
    /// Reply subject of the open flow control request, and the last delivery before it.
    flow_control: Option<(Vec<u8>, Position)>,
    /// The origin relies on the responses, and keeps its messages until then.
    confirms: bool,
    backlog: Backlog,
    /// Messages that the origin has yet to deliver.
    pending: u64,
    /// Time of the last message or heartbeat, or else of the first consumer.
    pub(super) active_ns: Option<i64>,
    /// Why the next message cannot be stored.
    pub(super) error: Option<ApiError>,
    /// Reusable buffers.
    headers: Vec<u8>,
    source_header: String,
}

impl SourceSubscription {
    /// Starts over with a new consumer. The lag, the idle time and the error stay until it delivers.
    pub(super) fn attach(&mut self, consumer: AttachSource, overlap: Overlap, now_ns: i64) {
        let (pending, active_ns) = (self.lag(), self.active_ns.or(Some(now_ns)));
        *self = Self { consumer, overlap, pending, active_ns, error: self.error.take(), ..Self::default() };
    }

    pub(super) fn deliver_subject(&self) -> &[u8] {
        self.consumer.deliver.as_bytes()
    }

    /// Returns whether the origin takes a flow control response for an ack or a confirmation.
    pub(super) fn takes_acks(&self) -> bool {
        self.consumer.takes_acks || self.confirms
    }

    pub(super) fn lag(&self) -> u64 {
        self.pending.saturating_add(self.backlog.len())
    }

    /// Returns whether the next message waits for space in the stream.
    pub(super) fn is_blocked(&self) -> bool {
        self.backlog.is_blocked()
    }

    /// Proposes the next message, handles a status message, or reports a gap.
    pub(super) fn receive(
        &mut self,
        message: &InboundMessage<'_>,
        origin: &Origin,
        now_ns: i64,
        ctx: &mut StreamContext<'_>,
    ) {
        self.active_ns = Some(now_ns);
        if self.has_gap {
            return;
        }
        let notice = Oversized::parse(message.reply, message.headers);
        let reply = notice.map_or(message.reply, |notice| notice.reply);
        let metadata = parse_delivery_metadata(reply);
        if self.lacks_notice(message, metadata.as_ref(), ctx) {
            return;
        }
        let Some(metadata) = metadata else { return self.receive_status(message, ctx) };
        if let Err(error) = check_delivery(&metadata) {
            return self.fail(&error, ctx.out);
        }
        let DeliveryMetadata { seq, consumer_seq, time_ns, pending, subject } = metadata;
        let previous = self.received.seq;
        // A step back is a gap too: the consumer was reset, or its stream was recreated.
        let is_next = consumer_seq == self.received.consumer_seq + 1 && seq > previous.max(self.consumer.after_seq);
        if !is_next || self.backlog.is_overflowing() {
            return self.report_gap(ctx.out);
        }
        (self.received, self.pending) = (Position { consumer_seq, seq }, pending);
        match self.overlap.classify(Mark { seq, time_ns }) {
            Novelty::New => self.on_overlap_ended(ctx.out),
            Novelty::Copied => {
                self.stored_seq = seq;
                return;
            }
            Novelty::Reused => return self.report_history(NotificationKind::OriginLostTail, seq - 1, ctx.out),
            Novelty::Restored(last_seq) => {
                return self.report_history(NotificationKind::OriginRestored, last_seq, ctx.out)
            }
        }
        if origin.site.as_ref().is_some_and(|rules| !rules.allows(subject)) {
            self.refused += 1;
            // A site could otherwise fill the log.
            if self.refused.is_power_of_two() {
                ctx.out.events.push(sites::describe_refusal(&metadata, &self.consumer, self.refused));
            }
            self.received.seq = previous; // the next record must name one that is stored
            return;
        }
        let substitute = notice.and_then(|notice| oversized::build_substitute(&notice, ctx.config));
        if let Some(notice) = notice {
            ctx.out.events.push(oversized::describe(&notice, &metadata, &self.consumer));
            self.note_oversized(notice.bytes, ctx.out);
            if substitute.is_none() {
                self.received.seq = previous; // the next record must name one that is stored
                return;
            }
        }
        let AttachSource { key, identity, .. } = &self.consumer;
        copy_headers(
            &mut self.headers,
            substitute.as_ref().map_or(message.headers, String::as_bytes),
            origin.source_header(&self.consumer, seq, subject, &mut self.source_header),
            origin.is_external_source || self.consumer.is_behind_mirror,
        );
        if ctx.config.metadata.is_merged && !origin.is_mirror {
            if let Some(epoch) = self.epoch_of(seq) {
                // A source with another filter passes over other messages of the same epoch.
                SitePosition { epoch: epoch ^ origin.fingerprint, seq }.add_to(&mut self.headers, &ctx.config.name);
            }
        }
        // Only the leader knows what its origin is. Every replica checks the hops of an external source.
        if self.consumer.is_behind_mirror && !origin.is_mirror && exceeds_hop_limit(&self.headers) {
            self.received.seq = previous; // the next record must name one that is stored
            return self.report_loop(ctx.out);
        }
        let subject = origin.map_subject(subject, ctx.rng);
        if subject.len() > SUBJECT_BYTES_MAX {
            return self.fail(&ErrorCode::MessageTooLarge.into(), ctx.out);
        }
        let message =
            InboundMessage { tag: 0, subject: &subject, reply: b"", headers: &self.headers, payload: message.payload };
        let sourced = SourcedMessage { key: *key, seq, time_ns, identity: identity.as_bytes(), message, previous };
        self.unstored_bytes += sites::estimate_size(&message);
        match ctx.config.discard == Discard::New || !self.backlog.is_empty() {
            true => self.backlog.push(&sourced, ctx.out),
            false => sourced.propose(ctx.out),
        }
    }

    /// Handles a heartbeat or a flow control request.
    fn receive_status(&mut self, message: &InboundMessage<'_>, ctx: &mut StreamContext<'_>) {
        if !message.headers.starts_with(b"NATS/1.0 100") {
            return;
        }
        // A heartbeat repeats a flow control request whose response was lost.
        let reply = find_header(message.headers, "Nats-Consumer-Stalled").unwrap_or(message.reply);
        if let Some(last) = find_header(message.headers, "Nats-Last-Consumer") {
            if std::str::from_utf8(last).ok().and_then(|last| last.parse().ok()) != Some(self.received.consumer_seq) {
                return self.report_gap(ctx.out);
            }
            if self.received.seq == 0 {
                (self.error, self.pending) = (None, 0); // the origin no longer has the rejected message
            }
            self.on_heartbeat(ctx.out);
        }
        if is_flow_control_subject(reply) && self.flow_control.as_ref().is_none_or(|(open, _)| open != reply) {
            self.flow_control = Some((reply.to_vec(), self.received));
            self.confirms = asks_for_confirmation(reply);
        }
        if self.consumer.takes_acks && self.backlog.is_blocked() && self.stored_seq > self.acked_seq {
            // The origin can remove the stored messages while the rest wait. Its `max_ack_pending` bounds the backlog.
            if let Some((_, covered)) = &mut self.flow_control {
                *covered =
                    Position { consumer_seq: self.received.consumer_seq - self.backlog.len(), seq: self.stored_seq };
            }
        }
        self.respond_to_flow_control(ctx);
        self.confirm_part(ctx);
        self.ask_for_room(ctx);
    }

    /// Tells an origin that asks for confirmations how far a full stream has got. The request stays open.
    fn confirm_part(&mut self, ctx: &mut StreamContext<'_>) {
        let has_news = self.confirms && self.backlog.is_blocked() && self.stored_seq > self.acked_seq;
        let Some((reply, _)) = self.flow_control.as_ref().filter(|_| has_news && !self.consumer.takes_acks) else {
            return;
        };
        self.acked_seq = self.stored_seq;
        let headers = format!("NATS/1.0\r\nNats-Last-Consumer: 0\r\nNats-Last-Stream: {}\r\n\r\n", self.stored_seq);
        ctx.out.send(ctx.address(), reply, b"", headers.as_bytes(), b"");
    }

    /// Responds once the messages before the request are stored, because the origin may then remove them.
    #[inline]
    fn respond_to_flow_control(&mut self, ctx: &mut StreamContext<'_>) {
        let Some((reply, covered)) = self.flow_control.take_if(|(_, covered)| covered.seq <= self.stored_seq) else {
            return;
        };
        self.acked_seq = covered.seq;
        self.headers.clear();
        push_with(&mut self.headers, b"", |out| {
            push_number(out, "Nats-Last-Consumer", covered.consumer_seq);
            push_number(out, "Nats-Last-Stream", covered.seq);
        });
        ctx.out.send(ctx.address(), &reply, b"", &self.headers, b"");
    }

    /// Reacts to the outcome of a proposed message.
    #[inline]
    pub(super) fn on_applied(&mut self, sourced: &SourcedMessage<'_>, outcome: Outcome, ctx: &mut StreamContext<'_>) {
        if sourced.identity != self.consumer.identity.as_bytes() || sourced.seq > self.received.seq {
            return; // from the previous consumer
        }
        if matches!(outcome, Outcome::Looped) {
            self.report_loop(ctx.out);
        }
        match outcome {
            Outcome::Stored | Outcome::Looped => {
                self.stored_seq = self.stored_seq.max(sourced.seq);
                self.unstored_bytes = self.unstored_bytes.saturating_sub(sites::estimate_size(&sourced.message));
                if !self.has_gap {
                    self.error = None;
                }
                self.backlog.on_stored(sourced.seq, ctx.out);
                self.respond_to_flow_control(ctx);
            }
            Outcome::OutOfOrder if !self.backlog.is_empty() => {}
            Outcome::OutOfOrder => self.on_dropped(ctx.out),
            Outcome::Rejected(Rejection::Full(demand)) => {
                self.error = None;
                if !self.backlog.block(sourced.seq, demand) {
                    self.on_dropped(ctx.out);
                }
                self.confirm_part(ctx);
            }
            Outcome::Rejected(Rejection::Invalid(error)) => {
                self.error = Some(error);
                self.on_dropped(ctx.out);
            }
        }
    }

    fn report_loop(&mut self, out: &mut Effects) {
        if !std::mem::replace(&mut self.has_looped, true) {
            out.events.push(Notification { source: self.consumer.link, ..NotificationKind::SourceLooped.bare() });
        }
    }

    #[inline]
    pub(super) fn unblock(&mut self, store: &mut Store<impl BlockStorage>, ctx: &mut StreamContext<'_>) {
        self.backlog.unblock(store, ctx);
    }

    /// Reports that a message did not reach the Raft log.
    pub(super) fn fail(&mut self, error: &ApiError, out: &mut Effects) {
        self.error = Some(error.clone());
        self.on_dropped(out);
    }

    /// Counts a message that the origin must deliver again.
    fn on_dropped(&mut self, out: &mut Effects) {
        self.pending = self.pending.saturating_add(u64::from(self.backlog.is_empty()));
        self.report_gap(out);
    }

    /// Returns whether `receive` would store this delivery.
    pub(super) fn needs_space_for(&self, delivery: &DeliveryMetadata<'_>) -> bool {
        let mut overlap = self.overlap;
        overlap.classify(Mark { seq: delivery.seq, time_ns: delivery.time_ns }) == Novelty::New
    }

    /// Drops a delivery for which the node or the account has no space. A mirror that `is_rebuilding` gives up its old copy.
    pub(super) fn reject(
        &mut self,
        delivery: &DeliveryMetadata<'_>,
        error: &ApiError,
        is_rebuilding: bool,
        out: &mut Effects,
    ) {
        if !self.has_gap {
            if is_rebuilding {
                Change::SwapEarly.propose(self.consumer.key, out);
            }
            self.pending = check_delivery(delivery).map_or(0, |()| delivery.pending);
            self.fail(error, out);
        }
    }

    /// Drops the current delivery and reports that the origin's history continues after `seq`. Like a gap, this ends
    /// the consumer's use.
    fn report_history(&mut self, kind: NotificationKind, seq: u64, out: &mut Effects) {
        (self.has_gap, self.pending) = (true, self.pending.saturating_add(1));
        out.events.push(Notification { source: self.consumer.link, stream_seq: seq, ..kind.bare() });
    }

    /// Reports a gap, so that the control plane recreates the consumer after the last stored message.
    pub(super) fn report_gap(&mut self, out: &mut Effects) {
        if !std::mem::replace(&mut self.has_gap, true) {
            out.events.push(Notification { source: self.consumer.link, ..NotificationKind::Gap.bare() });
        }
    }
}
