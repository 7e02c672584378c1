//! Message delivery: selects the next message and its receiver, and encodes it.

use super::ack::{push_subject, Delivery};
use super::key_search::NoMessage;
use super::priority_groups::random_id;
use super::pull::PullRequest;
use super::recent::DeliveryRef;
use super::watcher_failures::Verdict;
use super::{status, Consumer, ConsumerContext, DeliveryRun, RUN_MAX};
use crate::api::Address;
use crate::api::{AckPolicy, PriorityPolicy, ReplayPolicy};
use crate::encoding::headers::{push_line, push_number, push_with};
use crate::store::{BlockStorage, Step, Store, Tally, Unfinished, Unreadable, LOAD_TIMEOUT_NS, MESSAGE_WORK};

/// After this pause, a consumer whose acks are flow control responses asks for one without waiting for its heartbeat.
const BURST_END_NS: i64 = 1_000_000_000;

/// Result of looking for the next message.
enum Next {
    /// A stream sequence, and whether it is a redelivery.
    Message(u64, bool),
    /// A message queued for redelivery has reached `max_deliver`.
    Exhausted(u64),
    /// Blocked by `max_ack_pending`, or by waiting dead letters.
    MaxAckPending,
    /// A long count, or a search for a message or for expired timers, has done one step.
    Unfinished,
    /// The consumer is ordered by key, and has found no message with a free one.
    NoFreeKey(NoMessage),
    /// No messages are available.
    End,
}

/// Delay before an unreadable message is tried again.
const READ_RETRY_NS: i64 = 50_000_000;
/// The work of sending a message, and the bytes of it that count as one more unit.
const DELIVERY_WORK: u64 = 1;
const BYTES_PER_WORK: usize = 512;

impl Consumer {
    /// Delivers messages up to the consumer's allowance. Returns true if more may be ready.
    pub(crate) fn deliver<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) -> bool {
        self.announce_history(ctx);
        self.seek_confirmation(ctx);
        self.send_committed(ctx.now_ns, ctx.out);
        if let Some(failure) = self.leader.failure {
            self.report_failure(failure, ctx);
            return false;
        }
        if ctx.is_withheld || self.leader.unsent.is_full() {
            return false;
        }
        let start = ctx.out.outgoing.len();
        let has_more = self.report_erasures(ctx)
            || self.make_room_in_copy(ctx)
            || self.deliver_pass(ctx)
            || self.report_removals(ctx)
            || self.deliver_markers(ctx);
        self.seek_confirmation(ctx);
        if !self.is_ordered() {
            return has_more;
        }
        self.record_deliveries(ctx.out); // a new leader must know which keys are with a worker
        self.hold_output(start, ctx.out);
        self.leader.key_search.as_mut().is_some_and(|search| search.end_pass()) || has_more
    }

    #[inline]
    fn deliver_pass<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) -> bool {
        if std::mem::take(&mut self.leader.lost_pending) {
            self.record_deliveries(ctx.out); // the ack floor moves only past recorded deliveries
        }
        self.leader.is_searching = false;
        let mut allowance = self.leader.pacing.begin(ctx.store.totals().last_seq, ctx.out.queued_bytes, ctx.now_ns);
        while self.leader.pacing.allows(&allowance) && !ctx.store.has_done(ctx.step) {
            let start = ctx.out.outgoing.len();
            if !self.deliver_one(ctx) {
                return self.leader.is_searching;
            }
            let bytes = ctx.out.outgoing.len() - start;
            self.leader.pacing.spend(&mut allowance, bytes);
            ctx.store.add_work(DELIVERY_WORK + (bytes / BYTES_PER_WORK) as u64);
        }
        let Some(retry_ns) = self.leader.pacing.interrupt(ctx.now_ns) else { return true };
        self.leader.wake_ns = self.leader.wake_ns.max(retry_ns);
        ctx.out.awaits_queue = true;
        false
    }

    /// Returns false if there is no message or no receiver, or delivery is delayed.
    #[inline]
    fn deliver_one<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) -> bool {
        if self.is_paused(ctx.now_ns) {
            self.finish_no_wait_requests(ctx);
            return false;
        }
        if !self.has_receiver(ctx.now_ns) {
            return false;
        }
        let (seq, is_redelivery) = match self.next_message(ctx) {
            Next::Message(seq, is_redelivery) => (seq, is_redelivery),
            Next::MaxAckPending => return false,
            Next::Unfinished => {
                self.leader.is_searching = true;
                return false;
            }
            Next::NoFreeKey(cause) => {
                match cause {
                    NoMessage::KeysBusy | NoMessage::LookAheadFull => self.finish_no_wait_requests(ctx),
                    NoMessage::Loading => self.await_load(ctx.now_ns),
                    NoMessage::Unreadable => self.await_repair(ctx.now_ns),
                    NoMessage::Unfinished => {}
                }
                return false;
            }
            Next::Exhausted(seq) => {
                self.position.pending.update(seq, |entry| entry.queued = false);
                ctx.store.add_work(MESSAGE_WORK);
                self.requeue(seq, ctx.out);
                return true;
            }
            Next::End => {
                if !std::mem::replace(&mut self.leader.has_scanned, true) {
                    self.leader.scanned_to = ctx.store.totals().last_seq;
                }
                if self.leader.markers.is_empty() || ctx.may_lack_keys {
                    self.finish_no_wait_requests(ctx);
                }
                return false;
            }
        };
        let seq = if is_redelivery { seq } else { self.replaced_before(seq).unwrap_or(seq) };
        if !self.leader.pacing.prefetch(seq, ctx.store) {
            self.await_load(ctx.now_ns);
            return false;
        }
        match if is_redelivery { Verdict::Deliver } else { self.judge_next(seq, ctx) } {
            Verdict::Deliver => {}
            Verdict::Skip => {
                self.skip_message(seq, false);
                return true;
            }
            Verdict::Fail(failure) => {
                self.report_failure(failure, ctx);
                return false;
            }
        }
        if self.config.replay_policy == ReplayPolicy::Original && !is_redelivery && !self.is_replay_due(seq, ctx) {
            return false;
        }
        match self.config.is_push() {
            true => self.deliver_push(seq, is_redelivery, ctx),
            false => self.deliver_pull(seq, is_redelivery, ctx),
        }
    }

    #[inline]
    pub(super) fn has_receiver(&mut self, now_ns: i64) -> bool {
        if self.leader.wake_ns > now_ns || self.is_held() {
            return false;
        }
        if !self.config.is_push() {
            return !self.leader.waiting.list.is_empty();
        }
        if !self.leader.push.bound || self.leader.push.is_stalled() {
            return false;
        }
        let start_ns = self.leader.push.next_send_ns(now_ns);
        self.can_start_at(start_ns, now_ns)
    }

    /// Returns whether `start_ns` has been reached; otherwise schedules a wake-up for it.
    fn can_start_at(&mut self, start_ns: i64, now_ns: i64) -> bool {
        self.leader.wake_ns = if start_ns > now_ns { start_ns } else { 0 };
        start_ns <= now_ns
    }

    #[inline]
    fn next_message<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) -> Next {
        if self.is_counting(ctx.store, ctx.step) {
            return Next::Unfinished;
        }
        while let Some(&seq) = self.leader.redeliveries.front() {
            if self.awaits_redelivery(seq, ctx.store) {
                let deliveries = self.position.pending.get(seq).map_or(0, |entry| entry.deliveries());
                return match self.config.is_at_max_deliver(deliveries) {
                    true => Next::Exhausted(seq),
                    false => Next::Message(seq, true),
                };
            }
            self.leader.redeliveries.pop_front();
            ctx.store.add_work(1);
            if ctx.store.has_done(ctx.step) {
                return Next::Unfinished;
            }
        }
        if self.leader.is_expiring {
            return Next::Unfinished;
        }
        if self.is_at_max_ack_pending() || self.has_dead_letter_backlog() {
            return Next::MaxAckPending;
        }
        if self.leader.num_pending == Some(0) {
            return Next::End;
        }
        if self.is_ordered() {
            return self.next_by_key(ctx).map_or_else(Next::NoFreeKey, |seq| Next::Message(seq, false));
        }
        match self.position.next(&mut self.filter, ctx.store, ctx.step) {
            Ok(found) => found.map_or(Next::End, |seq| Next::Message(seq, false)),
            Err(Unfinished) => Next::Unfinished,
        }
    }

    /// Returns false for an entry of the redelivery queue that was since acknowledged, delayed or removed.
    fn awaits_redelivery<B: BlockStorage>(&self, seq: u64, store: &Store<B>) -> bool {
        match self.position.policy {
            AckPolicy::None => store.contains(seq),
            _ => self.position.pending.get(seq).is_some_and(|entry| entry.queued && !entry.ack_proposed),
        }
    }

    pub(super) fn is_at_max_ack_pending(&self) -> bool {
        let limit = self.config.max_ack_pending;
        limit > 0 && self.position.policy != AckPolicy::None && self.position.pending.num_ack_pending() as i64 >= limit
    }

    /// Does one step towards `num_pending`. Returns true if more steps are needed.
    #[inline]
    pub(crate) fn is_counting<B: BlockStorage>(&mut self, store: &Store<B>, step: Step) -> bool {
        self.leader.num_pending.is_none() && self.prepare_count(store, step).is_err()
    }

    fn prepare_count<B: BlockStorage>(&mut self, store: &Store<B>, step: Step) -> Result<(), Unfinished> {
        self.count_matches(store, step)?;
        self.position.initial_seqs.prepare_count(self.position.initial_counted_from(), store, step)
    }

    fn count_matches<B: BlockStorage>(&mut self, store: &Store<B>, step: Step) -> Result<u64, Unfinished> {
        store.count_in_steps(&mut self.filter, &mut self.tally, self.position.counted_from(), step)
    }

    /// Returns the number of messages not yet delivered, and caches it.
    pub(super) fn num_pending<B: BlockStorage>(&mut self, store: &Store<B>) -> u64 {
        match self.leader.num_pending {
            Some(num_pending) => num_pending,
            // Not cached, because the next messages to be stored are still before the start.
            None if self.position.delivered.stream > store.totals().last_seq => 0,
            None => {
                let matches = self.count_matches(store, Step::UNLIMITED).unwrap_or_default();
                let num_pending = self.position.num_pending(matches, store);
                self.leader.num_pending = Some(num_pending);
                num_pending
            }
        }
    }

    /// Drops the cached `num_pending`, which is wrong if an index was unavailable or a subject unknown.
    pub(crate) fn recount_pending(&mut self) {
        self.filter.forget_progress();
        self.position.initial_seqs.forget_counts();
        (self.tally, self.leader.num_pending) = (Tally::default(), None);
    }

    /// Ends the `no_wait` requests, except those with an expiry that have received nothing.
    fn finish_no_wait_requests<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) {
        let account = ctx.setup.account;
        self.leader.waiting.list.retain(|request| {
            let finished = request.is_no_wait_done();
            if finished {
                status::send(ctx.out, account, &request.inbox, "404 No Messages", None);
            }
            !finished
        });
    }

    /// Delivers to the next eligible pull request.
    fn deliver_pull<B: BlockStorage>(
        &mut self,
        seq: u64,
        is_redelivery: bool,
        ctx: &mut ConsumerContext<'_, B>,
    ) -> bool {
        if !is_redelivery {
            self.leader.scanned_to = seq - 1;
        }
        let Some(at) = self.select_request(is_redelivery, ctx) else {
            self.finish_no_wait_requests(ctx);
            return false;
        };
        let Some(mut request) = self.leader.waiting.list.remove(at) else { return false };
        if let Err(status) = request.check_readable(seq, ctx.store) {
            // The message stays for the next request.
            status::send(ctx.out, ctx.setup.account, &request.inbox, status, Some(request.remaining()));
            return true;
        }
        let uses_pin = self.config.priority_policy == PriorityPolicy::PinnedClient;
        let is_new_pin = uses_pin && self.pin(&mut request, seq, ctx);
        let has_max_bytes = request.bytes_left > 0;
        let prefix_bytes = self.ack_prefixes.select(&request.inbox, ctx.setup).len();
        let size = if has_max_bytes { self.delivery_size(seq, is_redelivery, prefix_bytes, ctx.store) } else { Ok(0) };
        let Ok(size) = size.map(|size| size as i64) else {
            self.leader.waiting.list.insert(at, request);
            self.await_repair(ctx.now_ns);
            return false;
        };
        if has_max_bytes && size > request.bytes_left {
            self.refuse_size(&request, ctx);
            if is_new_pin {
                self.leader.pin = None; // the client never learned the ID
            }
            return true;
        }
        let pin = uses_pin.then_some(&*request.pin);
        if self.send(seq, is_redelivery, (request.number, &request.inbox, pin), ctx).is_none() {
            self.leader.waiting.list.insert(at, request);
            return true;
        }
        self.count_pulled(request, size, ctx);
        true
    }

    /// Ends a request whose `max_bytes` has no room for the next message.
    pub(super) fn refuse_size<B: BlockStorage>(&mut self, request: &PullRequest, ctx: &mut ConsumerContext<'_, B>) {
        let status = "409 Message Size Exceeds MaxBytes";
        self.leader.activity.on_pull_refused(status, ctx.now_ns);
        status::send(ctx.out, ctx.setup.account, &request.inbox, status, Some(request.remaining()));
    }

    /// Counts a delivery against its request, and queues the rest of that. `size` is 0 without `max_bytes`.
    #[inline]
    pub(super) fn count_pulled<B: BlockStorage>(
        &mut self,
        mut request: Box<PullRequest>,
        size: i64,
        ctx: &mut ConsumerContext<'_, B>,
    ) {
        let (account, has_max_bytes) = (ctx.setup.account, request.bytes_left > 0);
        self.leader.active_ns = ctx.now_ns;
        request.messages_left = request.messages_left.saturating_sub(1);
        request.bytes_left -= size;
        request.delivered += 1;
        if request.heartbeat_ns > 0 {
            request.heartbeat_due_ns = ctx.now_ns.saturating_add(request.heartbeat_ns);
        }
        if request.messages_left > 0 && (!has_max_bytes || request.bytes_left > 0) {
            self.leader.waiting.list.push_back(request);
        } else if request.bytes_left > 0 {
            status::send(ctx.out, account, &request.inbox, "409 Batch Completed", Some(request.remaining()));
        }
    }

    /// Delivers to the consumer's deliver subject.
    fn deliver_push<B: BlockStorage>(
        &mut self,
        seq: u64,
        is_redelivery: bool,
        ctx: &mut ConsumerContext<'_, B>,
    ) -> bool {
        let subject = std::mem::take(&mut self.config.deliver_subject);
        let sent = self.send(seq, is_redelivery, (0, subject.as_bytes(), None), ctx);
        self.config.deliver_subject = subject;
        let Some(size) = sent else { return true };
        self.leader.push.heartbeat_due_ns = self.next_heartbeat_ns(ctx.now_ns);
        if self.config.ack_policy == AckPolicy::FlowControl && self.config.idle_heartbeat > BURST_END_NS {
            self.leader.push.acks_due_ns = Some(ctx.now_ns.saturating_add(BURST_END_NS));
        }
        let needs_flow_control = self.leader.push.record_sent(size as u64);
        if needs_flow_control || (self.config.ack_policy == AckPolicy::FlowControl && self.is_at_max_ack_pending()) {
            self.request_flow_control(ctx);
        }
        true
    }

    /// Sends a flow control request unless one is outstanding.
    pub(super) fn request_flow_control<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) {
        if !self.leader.push.outstanding_reply().is_empty() {
            return;
        }
        let (mark, id) = (self.begin_confirmation(ctx), random_id(ctx.rng, 4));
        let ack_prefix = self.ack_prefixes.select(self.config.deliver_subject.as_bytes(), ctx.setup);
        let prefix = ack_prefix.strip_prefix(b"$JS.ACK.").unwrap_or(&[]);
        let reply = [b"$JS.FC.", prefix, mark.as_bytes(), id.as_bytes()].concat();
        status::send_flow_control(ctx.out, ctx.setup.account, self.config.deliver_subject.as_bytes(), &reply);
        self.leader.push.record_request(&reply);
    }

    /// Returns whether the original interval since the previous message has elapsed.
    fn is_replay_due<B: BlockStorage>(&mut self, seq: u64, ctx: &mut ConsumerContext<'_, B>) -> bool {
        if seq > self.replay_to {
            return true;
        }
        let time_ns = match ctx.store.time_of(seq) {
            Ok(Some(time_ns)) => time_ns,
            Ok(None) => return true,
            Err(_) => {
                self.await_repair(ctx.now_ns);
                return false;
            }
        };
        if self.leader.replayed_ns != 0 {
            let start_ns = self.leader.replay_sent_ns + (time_ns - self.leader.replayed_ns).max(0);
            if !self.can_start_at(start_ns, ctx.now_ns) {
                return false;
            }
        }
        (self.leader.replayed_ns, self.leader.replay_sent_ns) = (time_ns, ctx.now_ns);
        true
    }

    /// Returns the size of a delivery as counted against a pull request's `max_bytes`.
    fn delivery_size<B: BlockStorage>(
        &mut self,
        seq: u64,
        is_redelivery: bool,
        ack_prefix_bytes: usize,
        store: &mut Store<B>,
    ) -> Result<usize, Unreadable> {
        let deliveries = self.position.pending.get(seq).map_or(1, |entry| u64::from(entry.deliveries()) + 1);
        let num_pending = self.num_pending(store).saturating_sub(u64::from(!is_redelivery));
        let numbers = [deliveries, seq, self.position.delivered.consumer + 1, num_pending];
        let Some(message) = store.message(seq)? else { return Ok(0) };
        let digits = |number: u64| number.checked_ilog10().map_or(1, |digits| digits as usize + 1);
        let reply = ack_prefix_bytes + 4 + numbers.into_iter().map(digits).sum::<usize>();
        let content = match self.config.headers_only {
            true => {
                message.headers.len().max("NATS/1.0\r\n\r\n".len())
                    + "Nats-Msg-Size: \r\n".len()
                    + digits(message.payload.len() as u64)
            }
            false => message.headers.len() + message.payload.len(),
        };
        Ok(reply + digits(message.time_ns.unsigned_abs()) + message.subject.len() + content)
    }

    /// Sends a message and returns its size, or `None` if it is gone or cannot be read.
    #[inline]
    fn send<B: BlockStorage>(
        &mut self,
        seq: u64,
        is_redelivery: bool,
        (request, to, pin): (u32, &[u8], Option<&str>),
        ctx: &mut ConsumerContext<'_, B>,
    ) -> Option<usize> {
        let replaced = if self.leader.replaced.is_empty() { None } else { self.leader.replaced.remove(&seq) };
        let is_replaced = replaced.is_some();
        let num_pending = self.num_pending(ctx.store).saturating_sub(u64::from(!is_redelivery && !is_replaced));
        let found = match replaced {
            Some(subject) => self.read_replaced(seq, subject, ctx.store),
            None => ctx.store.message(seq),
        };
        let message = match found {
            Ok(Some(message)) => message,
            Ok(None) if is_replaced => return None,
            Ok(None) => {
                self.skip_message(seq, is_redelivery);
                return None;
            }
            Err(_) => {
                self.leader.replaced.extend(replaced.map(|subject| (seq, subject)));
                self.await_repair(ctx.now_ns);
                return None;
            }
        };
        if is_redelivery {
            self.leader.redeliveries.pop_front();
        } else {
            self.leader.num_pending = Some(num_pending);
        }
        let (config, now_ns) = (&self.config, ctx.now_ns);
        let due_ns = |deliveries| now_ns.saturating_add(config.ack_wait_for(deliveries));
        let (consumer_seq, attempts) = self.position.deliver((seq, message.time_ns), now_ns, due_ns);
        if is_redelivery {
            self.leader.stale_deliveries.on_redelivery(seq, attempts.into());
        }
        if self.position.policy != AckPolicy::None {
            self.leader.ack_due_ns = self.leader.ack_due_ns.min(due_ns(attempts));
        }
        let watch = ctx.recent_deliveries.push(DeliveryRef { consumer: self.number, request, seq });
        let address =
            Address { account: ctx.setup.account, watch: u64::from(ctx.setup.group) << 32 | u64::from(watch) };
        let delivery = Delivery {
            attempts,
            seq,
            consumer_seq,
            time_ns: message.time_ns,
            pending: num_pending,
            subject: message.subject,
        };
        let ack_prefix = self.ack_prefixes.select(to, ctx.setup);
        let mut builder = ctx.out.begin_message(address);
        builder.subject(|out| out.extend_from_slice(to));
        builder.reply(|out| push_subject(out, ack_prefix, &delivery, ctx.ack_numbers));
        if config.headers_only || pin.is_some() {
            builder.headers(|out| {
                push_with(out, message.headers, |out| {
                    if config.headers_only {
                        push_number(out, "Nats-Msg-Size", message.payload.len() as u64);
                    }
                    if let Some(pin) = pin {
                        push_line(out, "Nats-Pin-Id", pin.as_bytes());
                    }
                });
            });
        } else if !message.headers.is_empty() {
            builder.headers(|out| out.extend_from_slice(message.headers));
        }
        if !config.headers_only {
            builder.payload(|out| out.extend_from_slice(message.payload));
        }
        // The `@` separator in the reply subject is not counted.
        let size = builder.bytes() - 1;
        drop(builder);
        self.leader.delivered_ns = now_ns;
        self.leader.stuck_since_ns = 0;
        self.leader.has_scanned = false;
        if self.is_ordered() {
            self.leader.unsent.on_delivery(seq, consumer_seq);
        }
        self.track_delivery(seq, consumer_seq, now_ns);
        Some(size)
    }

    #[inline]
    pub(super) fn track_delivery(&mut self, seq: u64, consumer_seq: u64, now_ns: i64) {
        match self.leader.runs.last_mut() {
            Some(run) if run.is_followed_by(seq, consumer_seq) && run.length < RUN_MAX => run.length += 1,
            last => {
                if last.is_none() {
                    self.leader.runs_since_ns = now_ns;
                }
                self.leader.runs.push(DeliveryRun { seq, consumer_seq, length: 1 });
            }
        }
    }

    /// Pauses delivery until another thread has loaded a message.
    #[cold]
    fn await_load(&mut self, now_ns: i64) {
        (self.leader.wake_ns, self.leader.awaits_load) = (now_ns + LOAD_TIMEOUT_NS, true);
    }

    /// Pauses delivery at an unreadable message, which is either repaired or declared lost and removed.
    #[cold]
    fn await_repair(&mut self, now_ns: i64) {
        self.leader.wake_ns = now_ns + READ_RETRY_NS;
    }

    /// Moves past a message that the stream no longer has.
    #[cold]
    fn skip_message(&mut self, seq: u64, is_redelivery: bool) {
        if is_redelivery {
            self.leader.redeliveries.pop_front();
            // A removal misses an uncommitted delivery that an earlier filter selected.
            if self.position.pending.get(seq).is_some_and(|entry| !entry.is_committed()) {
                self.position.pending.remove(seq);
            }
            return;
        }
        self.position.delivered.stream = seq;
        self.leader.num_pending = None;
    }
}
