//! Handlers for pull requests, acks, flow control responses and interest changes.

use natsfleet_core::protocol::confined_header::{is_confined, is_set_aside};
use natsfleet_core::subjects::permissions::ReadScope;

use super::ack::{AckKind, AckSubject};
use super::dead_letter::{Cause, DeadLetterGate};
use super::pending::{PendingEntry, RemovedSeqs};
use super::pull::{PullRequest, NEVER};
use super::recent::DeliveryRef;
use super::{status, Consumer, ConsumerContext, Ending, LeaderState};
use crate::api::AckPolicy;
use crate::api::{Address, Effects};
use crate::api::{Notification, NotificationKind};
use crate::encoding::binary::Reader;
use crate::encoding::headers::find_number;
use crate::entry::{push_record, InboundMessage, RecordKind};
use crate::formats::Rule;
use crate::store::{BlockStorage, Store};

/// How long a push consumer pauses after a delivery had no subscriber, so that the interest update can arrive.
const NO_INTEREST_BACKOFF_NS: i64 = 50_000_000;

/// Why a message is no longer pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum AckOutcome {
    /// Acknowledged or terminated.
    Acked = 0,
    /// Reached `max_deliver`.
    Exhausted = 1,
}

/// A replicated record that a message is no longer pending.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AckRecord<'a> {
    generation: u32,
    outcome: AckOutcome,
    seq: u64,
    consumer_seq: u64,
    /// Reply subject of the ack, if the client wants a confirmation.
    pub(crate) reply: &'a [u8],
}

impl<'a> AckRecord<'a> {
    /// Decodes the fields after the consumer number.
    pub(crate) fn read(rest: &mut Reader<'a>) -> Option<Self> {
        let generation = rest.u32()?;
        let outcome = if rest.u8()? == 0 { AckOutcome::Acked } else { AckOutcome::Exhausted };
        Some(Self { generation, outcome, seq: rest.u64()?, consumer_seq: rest.u64()?, reply: rest.0 })
    }
}

impl Consumer {
    /// Applies a committed ack record. Of many messages that it acknowledges, it returns the first ones. It calls
    /// `released` for each other one.
    pub(crate) fn apply_ack(&mut self, record: &AckRecord<'_>, time_ns: i64, released: impl FnMut(u64)) -> RemovedSeqs {
        let mut removed = RemovedSeqs::default();
        if record.generation != self.position.generation {
            return removed;
        }
        match record.outcome {
            AckOutcome::Acked => {
                self.leader.acked_ns = time_ns;
                removed = self.position.acknowledge(record.seq, record.consumer_seq, released);
            }
            AckOutcome::Exhausted => self.position.mark_exhausted(record.seq),
        }
        self.release_acked_key(record.seq, time_ns);
        removed
    }

    /// Frees the key of a message that is no longer pending, unless a worker may still process it.
    #[inline]
    pub(super) fn release_acked_key(&mut self, seq: u64, time_ns: i64) {
        if !self.leader.stale_deliveries.keeps_key(seq, time_ns) {
            self.release_key(seq);
        }
    }

    /// Proposes an ack record, after any unrecorded deliveries.
    pub(super) fn propose_ack(
        &mut self,
        outcome: AckOutcome,
        (seq, consumer_seq): (u64, u64),
        reply: &[u8],
        out: &mut Effects,
    ) {
        self.record_deliveries(out);
        push_record(&mut out.propose, RecordKind::Ack, |body| {
            body.extend_from_slice(&self.number.to_le_bytes());
            body.extend_from_slice(&self.position.generation.to_le_bytes());
            body.push(outcome as u8);
            body.extend_from_slice(&seq.to_le_bytes());
            body.extend_from_slice(&consumer_seq.to_le_bytes());
            body.extend_from_slice(reply);
        });
    }

    /// Validates a pull request and queues it.
    pub(crate) fn handle_pull<B: BlockStorage>(
        &mut self,
        body: &[u8],
        message: &InboundMessage<'_>,
        ctx: &mut ConsumerContext<'_, B>,
    ) {
        let inbox = message.reply;
        if inbox.is_empty() {
            return self.adopt_pin(body, ctx.clock, ctx.now_ns);
        }
        let account = ctx.setup.account;
        if self.config.is_push() {
            status::send(ctx.out, account, inbox, "409 Consumer is push based", None);
            return;
        }
        let scope = ReadScope::find(message.headers).filter(|&scope| scope != ReadScope::ALL);
        if let Some(scope) = scope.filter(|&scope| !self.may_be_readable(scope)) {
            return status::send(ctx.out, account, inbox, scope.rejection(), None);
        }
        (self.leader.active_ns, self.leader.activity.pulled_ns) = (ctx.now_ns, ctx.now_ns);
        let mut request = match PullRequest::parse(body, inbox, &self.config, ctx.now_ns) {
            Ok(request) => request,
            Err(reason) => {
                self.leader.activity.on_pull_refused(&reason, ctx.now_ns);
                return status::send(ctx.out, account, inbox, &reason, None);
            }
        };
        request.read_scope = scope.map(|scope| scope.0.into());
        request.is_confined = is_confined(message.headers);
        if !self.refresh_pin(&request, ctx.now_ns) {
            return status::send(ctx.out, account, inbox, "423 Nats-Pin-Id mismatch", None);
        }
        if request.no_wait && !self.leader.is_expiring && !self.is_counting(ctx.store, ctx.step) {
            let requested = self.leader.waiting.messages_requested();
            let stored = self.count_redeliveries(requested.max(1), ctx.store) + self.num_pending(ctx.store);
            let available = stored + self.leader.markers.len() as u64;
            if available == 0 && request.expires_ns == NEVER {
                return status::send(ctx.out, account, inbox, "404 No Messages", None);
            }
            if available > 0 && available < requested {
                return status::send(ctx.out, account, inbox, "408 Requests Pending", None);
            }
        }
        if self.config.max_waiting > 0 && self.leader.waiting.list.len() as i64 >= self.config.max_waiting {
            if request.heartbeat_ns == 0 {
                status::send(ctx.out, account, inbox, "409 Exceeded MaxWaiting", None);
            }
            return;
        }
        self.leader.has_scanned = false;
        if request.expires_ns <= ctx.now_ns {
            return status::send(ctx.out, account, inbox, "408 Request Timeout", Some(request.remaining()));
        }
        self.leader.requests = self.leader.requests.wrapping_add(1).max(1);
        request.is_held = self.leader.holds.covers(inbox);
        request.number = self.leader.requests;
        self.leader.waiting.list.push_back(Box::new(request));
        if is_set_aside(message.headers) {
            self.leader.waiting.set_aside(inbox, ctx.now_ns);
        }
    }

    /// Counts the messages that wait for redelivery. It may stop at `enough`.
    fn count_redeliveries<B: BlockStorage>(&self, enough: u64, store: &Store<B>) -> u64 {
        let queue = &self.leader.redeliveries;
        match self.position.policy {
            _ if queue.is_empty() => 0,
            AckPolicy::None => queue.iter().filter(|&&seq| store.contains(seq)).take(enough as usize).count() as u64,
            _ => self.position.pending.count_queued() as u64,
        }
    }

    /// Returns false if the scope allows none of the subjects that the consumer selects.
    fn may_be_readable(&self, scope: ReadScope<'_>) -> bool {
        match self.filter.subjects() {
            [] => scope.may_allow(b">"),
            filters => filters.iter().any(|filter| scope.may_allow(filter)),
        }
    }

    /// Handles a message on an ack subject.
    pub(crate) fn handle_ack<B: BlockStorage>(
        &mut self,
        ack: &AckSubject<'_>,
        message: &InboundMessage<'_>,
        ctx: &mut ConsumerContext<'_, B>,
    ) {
        let policy = self.config.ack_policy;
        if matches!(policy, AckPolicy::None | AckPolicy::FlowControl) {
            return;
        }
        self.leader.active_ns = ctx.now_ns;
        let kind = AckKind::parse(message.payload);
        if (self.position.delivered.stream + 1..=self.leader.inherited_until).contains(&ack.seq) {
            self.adopt_delivery(ack, ctx);
        }
        let ack_wait_ns = self.config.ack_wait_for(1);
        if kind != AckKind::InProgress
            && self.leader.stale_deliveries.on_answer(ack.seq, ack.deliveries, ack_wait_ns, ctx.now_ns)
        {
            self.release_key(ack.seq);
        }
        let is_for_lost_message = self.is_for_lost_message(ack, ctx.store);
        match kind {
            AckKind::Next(body) if is_for_lost_message => self.handle_pull(body, message, ctx),
            kind if kind != AckKind::Requeue && is_for_lost_message => confirm_ack(message.reply, ctx),
            AckKind::Ack => {
                self.sample(ack, ctx);
                self.accept_ack(ack, message.reply, ctx);
            }
            AckKind::Next(body) => {
                self.sample(ack, ctx);
                self.accept_ack(ack, b"", ctx);
                self.handle_pull(body, message, ctx);
            }
            AckKind::Term(reason) => {
                self.emit_advisory(NotificationKind::Terminated, &reported_delivery(ack), reason, ctx.out);
                self.propose_dead_letter(ack.seq, Cause::Terminated(reason), ctx.out);
                self.accept_ack(ack, message.reply, ctx);
            }
            AckKind::Nak(delay_ns) => self.handle_nak(ack, delay_ns, message.reply, ctx),
            AckKind::InProgress => self.restart_timer(ack.seq, 0, message.reply, ctx),
            AckKind::Requeue => self.handle_requeue(message.reply, ctx),
            AckKind::Unknown => confirm_ack(message.reply, ctx),
        }
    }

    /// Returns whether the ack is for a message that the stream has lost, and whose sequence a later one has taken.
    #[inline]
    fn is_for_lost_message(&self, ack: &AckSubject<'_>, store: &mut Store<impl BlockStorage>) -> bool {
        let pending = &self.position.pending;
        let covered = pending.get(ack.seq).or_else(|| match self.config.ack_policy {
            AckPolicy::All => pending.last_before(ack.seq),
            _ => None,
        });
        let seq = match covered {
            Some(entry) if entry.time_ns != 0 => return (1..entry.time_ns).contains(&ack.time_ns),
            Some(entry) => entry.seq,
            None if self.position.exhausted.contains(&ack.seq) => ack.seq,
            None => return false,
        };
        // Only the leader that has made a delivery notes its message's timestamp.
        ack.time_ns > 0 && store.time_of(seq).ok().flatten().is_some_and(|time_ns| ack.time_ns < time_ns)
    }

    /// Queues all pending messages for redelivery in stream order, for an MQTT session that may have missed some.
    fn handle_requeue<B: BlockStorage>(&mut self, reply: &[u8], ctx: &mut ConsumerContext<'_, B>) {
        let pending: Vec<u64> = self.position.pending.iter().map(|entry| entry.seq).collect();
        pending.into_iter().for_each(|seq| self.queue_redelivery(seq));
        self.leader.redeliveries.make_contiguous().sort_unstable();
        if !reply.is_empty() {
            let last = self.position.delivered.consumer.to_string();
            ctx.out.send(Address { account: ctx.setup.account, watch: 0 }, reply, b"", b"", last.as_bytes());
        }
    }

    fn handle_nak<B: BlockStorage>(
        &mut self,
        ack: &AckSubject<'_>,
        delay_ns: i64,
        reply: &[u8],
        ctx: &mut ConsumerContext<'_, B>,
    ) {
        let is_pending = self.position.pending.get(ack.seq).is_some_and(|entry| !entry.ack_proposed);
        if is_pending && ack.consumer_seq <= self.position.delivered.consumer + 1 {
            self.emit_advisory(NotificationKind::Nak, &reported_delivery(ack), b"", ctx.out);
            self.leader.activity.retried += u64::from(delay_ns == 0);
            match delay_ns {
                0 if self.dead_letter_gate == DeadLetterGate::Off => self.queue_redelivery(ack.seq),
                // A dead letter does not wait for the next pull request.
                0 => self.requeue(ack.seq, ctx.out),
                _ => return self.restart_timer(ack.seq, delay_ns, reply, ctx),
            }
        }
        confirm_ack(reply, ctx);
    }

    /// Proposes an ack or termination. The client is sent its confirmation after the commit.
    fn accept_ack<B: BlockStorage>(&mut self, ack: &AckSubject<'_>, reply: &[u8], ctx: &mut ConsumerContext<'_, B>) {
        if self.is_ordered() && self.position.is_undelivered(ack.seq) {
            return; // an earlier leader's delivery is not in the log, so the message will be delivered again
        }
        if ack.seq > self.position.delivered.stream {
            if ack.seq <= self.leader.scanned_to {
                confirm_ack(reply, ctx);
            }
            return;
        }
        let explicit = self.config.ack_policy == AckPolicy::Explicit;
        let is_pending = self.position.pending.mark_ack_proposed(ack.seq);
        let changes_state = is_pending
            || self.position.exhausted.contains(&ack.seq)
            || (!explicit && ack.seq > self.position.ack_floor.stream);
        // The other replicas do not learn of a repeated ack.
        if changes_state || explicit && self.leader.acked_ns == 0 {
            self.leader.acked_ns = ctx.now_ns;
        }
        if !changes_state {
            return confirm_ack(reply, ctx);
        }
        if !explicit {
            self.position.pending.mark_acks_proposed_before(ack.seq);
        }
        if explicit && reply.is_empty() && ctx.format.has(Rule::ACK_RUNS) {
            self.propose_in_run(ack.seq, ack.consumer_seq, &mut ctx.open_acks, ctx.out);
        } else {
            self.propose_ack(AckOutcome::Acked, (ack.seq, ack.consumer_seq), reply, ctx.out);
        }
    }

    /// Emits an ack metric for `sample_freq` percent of acks.
    fn sample<B: BlockStorage>(&mut self, ack: &AckSubject<'_>, ctx: &mut ConsumerContext<'_, B>) {
        if self.config.sample_freq.is_empty() {
            return;
        }
        let percent: u32 = self.config.sample_freq.trim_end_matches('%').parse().unwrap_or(0);
        if percent == 0 || self.config.ack_policy != AckPolicy::Explicit {
            return;
        }
        let Some(entry) = self.position.pending.get(ack.seq).filter(|entry| !entry.ack_proposed) else { return };
        if ctx.rng.below(100) >= percent {
            return;
        }
        ctx.out.events.push(Notification {
            consumer_seq: ack.consumer_seq,
            stream_seq: entry.seq,
            ack_time: ctx.now_ns - entry.sent_ns,
            deliveries: ack.deliveries,
            ..NotificationKind::Acknowledged.of(&self.name)
        });
    }

    /// Sends an advisory about a pending message. `reason` is empty if there is none.
    pub(super) fn emit_advisory(&self, kind: NotificationKind, entry: &PendingEntry, reason: &[u8], out: &mut Effects) {
        out.events.push(Notification {
            consumer_seq: entry.consumer_seq,
            stream_seq: entry.seq,
            deliveries: entry.deliveries().into(),
            reason: String::from_utf8_lossy(reason).into(),
            ..kind.of(&self.name)
        });
    }

    /// Queues a message for redelivery. `max_deliver` is checked when there is a receiver.
    pub(super) fn queue_redelivery(&mut self, seq: u64) {
        if self.position.pending.update(seq, PendingEntry::mark_queued) == Some(true) {
            self.leader.redeliveries.push_back(seq);
        }
    }

    /// Queues a message for redelivery, unless it has reached `max_deliver`.
    pub(super) fn requeue(&mut self, seq: u64, out: &mut Effects) {
        let Some(entry) = self.position.pending.get(seq).filter(|entry| !entry.ack_proposed && !entry.queued) else {
            return;
        };
        if self.config.is_at_max_deliver(entry.deliveries()) {
            self.position.pending.mark_ack_proposed(seq);
            self.emit_advisory(NotificationKind::MaxDeliver, &entry, b"", out);
            let is_dead_letter = self.propose_dead_letter(seq, Cause::MaxDeliver, out);
            let losses = &mut self.leader.losses;
            *if is_dead_letter { &mut losses.dead_lettered } else { &mut losses.given_up } += 1;
            let outcome = if is_dead_letter { AckOutcome::Acked } else { AckOutcome::Exhausted };
            self.propose_ack(outcome, (seq, entry.consumer_seq), b"", out);
            return;
        }
        self.queue_redelivery(seq);
    }

    /// Handles a flow control response. With `AckPolicy::FlowControl`, its headers also acknowledge messages.
    pub(crate) fn handle_flow_control<B: BlockStorage>(
        &mut self,
        message: &InboundMessage<'_>,
        ctx: &mut ConsumerContext<'_, B>,
    ) {
        if self.take_full_response(message) || !self.take_confirmation(message, ctx) {
            return;
        }
        if !self.leader.push.handle_response(message.subject) || self.config.ack_policy != AckPolicy::FlowControl {
            return;
        }
        let consumer_seq = find_number(message.headers, "Nats-Last-Consumer").unwrap_or(0);
        let seq = find_number(message.headers, "Nats-Last-Stream").unwrap_or(0);
        if seq <= self.position.delivered.stream {
            self.accept_ack(&AckSubject { names: b"", seq, consumer_seq, deliveries: 1, time_ns: 0 }, b"", ctx);
        }
    }

    /// Records whether the deliver subject has a subscriber.
    pub(crate) fn set_push_bound(&mut self, bound: bool, now_ns: i64) {
        self.leader.push.bound = bound;
        if !bound {
            self.interrupt_feed();
        }
        self.leader.has_scanned = false;
        self.leader.active_ns = now_ns;
        self.leader.push.heartbeat_due_ns = self.next_heartbeat_ns(now_ns);
    }

    /// Sets aside the pull requests whose client has unsubscribed from this inbox, or has lost its connection.
    pub(crate) fn handle_inbox_gone(&mut self, inbox: &[u8], now_ns: i64) {
        if self.leader.waiting.set_aside(inbox, now_ns) {
            self.leader.active_ns = now_ns;
        }
    }

    /// A delivery had no receiver: its pull request is dropped, and the message goes to the next one.
    pub(crate) fn handle_undelivered(&mut self, delivered: DeliveryRef, now_ns: i64) {
        self.leader.waiting.list.retain(|request| request.number != delivered.request);
        self.drop_unannounced_pin(delivered.request, delivered.seq);
        if self.config.is_push() {
            self.leader.wake_ns = now_ns + NO_INTEREST_BACKOFF_NS;
        }
        if self.config.ack_policy == AckPolicy::None {
            // After a reset the message is still to come, and sending it now would pass over those before it.
            self.leader.redeliveries.extend((delivered.seq <= self.position.delivered.stream).then_some(delivered.seq));
            return;
        }
        if self.queue_undelivered(delivered.seq) && !self.is_ordered() {
            self.roll_back_undelivered();
        }
    }

    /// Queues a message for a delivery that replaces its last one in the count. Returns false if it needs none.
    pub(super) fn queue_undelivered(&mut self, seq: u64) -> bool {
        let is_queued = self.position.pending.update(seq, |entry| {
            let is_queued = entry.mark_queued();
            entry.undelivered += u32::from(is_queued);
            is_queued
        }) == Some(true);
        self.leader.redeliveries.extend(is_queued.then_some(seq));
        is_queued
    }

    /// Rolls back the latest deliveries that reached no subscriber, unless they were already proposed.
    fn roll_back_undelivered(&mut self) {
        let last =
            |state: &LeaderState| state.runs.last().map(|run| (run.seq, run.consumer_seq, u64::from(run.length) - 1));
        let mut rolled_back = 0;
        while let Some((seq, consumer_seq, offset)) = last(&self.leader) {
            let at = (seq + offset, consumer_seq + offset);
            let never_received =
                |entry: &PendingEntry| !entry.is_committed() && !entry.ack_proposed && entry.deliveries() == 0;
            let entry = self.position.pending.last().filter(never_received);
            if entry.is_none_or(|entry| (entry.seq, entry.consumer_seq) != at)
                || at.1 != self.position.delivered.consumer
            {
                break;
            }
            self.position.roll_back_delivery(at.0);
            match self.leader.runs.last_mut() {
                Some(run) if run.length > 1 => run.length -= 1,
                _ => drop(self.leader.runs.pop()),
            }
            rolled_back += 1;
        }
        if rolled_back > 0 {
            self.leader.scanned_to = 0;
            self.leader.num_pending = self.leader.num_pending.map(|num_pending| num_pending + rolled_back);
            let pending = &self.position.pending;
            self.leader.redeliveries.retain(|&seq| pending.get(seq).is_some());
        }
    }

    /// Ends all requests with a status, except those whose inbox a stream may be storing.
    pub(crate) fn end_requests(&mut self, why: Ending, account: u32, out: &mut Effects) {
        if why == Ending::ConsumerDeleted {
            self.leader.unsent.send_all(out);
        }
        let start = out.outgoing.len();
        let confined_absent = self.leader.waiting.list_confined_absent();
        let requests = self.leader.waiting.take_all().filter(|request| !confined_absent.contains(&request.number));
        status::send_ending(out, account, requests, why);
        self.hold_output(start, out);
    }
}

/// Returns the delivery as the client reports it, for an advisory.
fn reported_delivery(ack: &AckSubject<'_>) -> PendingEntry {
    PendingEntry {
        attempts: u32::try_from(ack.deliveries).unwrap_or(u32::MAX),
        ..PendingEntry::new(ack.seq, ack.consumer_seq)
    }
}

/// Confirms an ack if it has a reply subject.
pub(crate) fn confirm_ack<B: BlockStorage>(reply: &[u8], ctx: &mut ConsumerContext<'_, B>) {
    if !reply.is_empty() {
        ctx.out.send(Address { account: ctx.setup.account, watch: 0 }, reply, b"", b"", b"");
    }
}
