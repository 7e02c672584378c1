//! Handing out messages: which one is next, who gets it, what it says.

use super::ack::{push_subject, Delivery};
use super::config::{AckPolicy, PriorityPolicy, ReplayPolicy};
use super::pins::unique;
use super::sent::Delivered;
use super::{status, Consumer, Run, Tools, RUN_MAX};
use crate::store::{Blocks, Store};
use crate::stream::headers::{push_line, push_number, push_with};
use crate::stream::Address;

/// Bytes that one consumer may send before others have their turn.
const TURN_BYTES: usize = 512 << 10;

/// What there is to deliver.
enum Next {
    /// This message; `true` for one that was delivered before.
    Message(u64, bool),
    /// Too many are open.
    Full,
    /// Nothing.
    End,
}

/// How long a consumer waits after the system refused to read a message.
const READ_RETRY_NS: i64 = 250_000_000;

impl Consumer {
    /// Delivers what somebody waits for; true when there may be more.
    pub(crate) fn deliver<B: Blocks>(&mut self, tools: &mut Tools<'_, B>) -> bool {
        let end = tools.out.outgoing.len() + TURN_BYTES;
        while self.deliver_one(tools) {
            if tools.out.outgoing.len() >= end {
                return true;
            }
        }
        false
    }

    /// False when there is nothing to deliver, nobody to take it, or no hurry.
    #[inline]
    fn deliver_one<B: Blocks>(&mut self, tools: &mut Tools<'_, B>) -> bool {
        if self.is_paused(tools.now_ns) || !self.has_taker(tools.now_ns) {
            return false;
        }
        let (seq, again) = match self.next_message(tools.store) {
            Next::Message(seq, again) => (seq, again),
            Next::Full => return false,
            Next::End => {
                self.end_of_messages(tools);
                return false;
            }
        };
        if self.config.replay_policy == ReplayPolicy::Original && !again && !self.is_time_for(seq, tools) {
            return false;
        }
        match self.config.is_push() {
            true => self.push_message(seq, again, tools),
            false => self.hand_over(seq, again, tools),
        }
    }

    #[inline]
    fn has_taker(&mut self, now_ns: i64) -> bool {
        if self.work.wake_ns > now_ns {
            return false;
        }
        if !self.config.is_push() {
            return !self.work.waiting.list.is_empty();
        }
        if !self.work.push.bound || self.work.push.is_stalled() {
            return false;
        }
        let start_ns = self.work.push.rate_allows_ns(now_ns);
        self.can_start_at(start_ns, now_ns)
    }

    /// Remembers when the next message may go, if that is later.
    fn can_start_at(&mut self, start_ns: i64, now_ns: i64) -> bool {
        self.work.wake_ns = if start_ns > now_ns { start_ns } else { 0 };
        start_ns <= now_ns
    }

    #[inline]
    fn next_message<B: Blocks>(&mut self, store: &mut Store<B>) -> Next {
        while let Some(&seq) = self.work.again.front() {
            let waits = match self.position.policy {
                AckPolicy::None => store.subject_of(seq).is_some(),
                _ => self.position.pending.get(seq).is_some_and(|open| open.queued && !open.closed),
            };
            if waits {
                return Next::Message(seq, true);
            }
            self.work.again.pop_front();
        }
        if self.is_full() {
            return Next::Full;
        }
        if self.work.behind == Some(0) {
            return Next::End;
        }
        self.position.next(&mut self.filter, store).map_or(Next::End, |seq| Next::Message(seq, false))
    }

    pub(super) fn is_full(&self) -> bool {
        let most = self.config.max_ack_pending;
        most > 0 && self.position.policy != AckPolicy::None && self.position.pending.waiting() as i64 >= most
    }

    /// How many messages were never delivered.
    pub(super) fn behind<B: Blocks>(&mut self, store: &Store<B>) -> u64 {
        match self.work.behind {
            Some(behind) => behind,
            None => {
                let behind = self.position.behind(&mut self.filter, store);
                self.work.behind = Some(behind);
                behind
            }
        }
    }

    /// Requests that wanted only what is there have got it.
    fn end_of_messages<B: Blocks>(&mut self, tools: &mut Tools<'_, B>) {
        let account = tools.setup.account;
        self.work.waiting.list.retain(|request| {
            let over = request.has_enough();
            if over {
                status::send(tools.out, account, &request.inbox, "404 No Messages", None);
            }
            !over
        });
    }

    /// Delivers to the request whose turn it is.
    fn hand_over<B: Blocks>(&mut self, seq: u64, again: bool, tools: &mut Tools<'_, B>) -> bool {
        let policy = self.config.priority_policy;
        let at = match policy {
            PriorityPolicy::None => self.work.waiting.choose(policy, |_| true),
            _ => {
                let behind = self.behind(tools.store);
                self.work.waiting.choose(policy, |request| self.is_its_turn(request, behind))
            }
        };
        let Some(at) = at else { return false };
        if policy == PriorityPolicy::PinnedClient {
            self.pin(at, tools);
        }
        let Some(mut request) = self.work.waiting.list.remove(at) else { return false };
        let account = tools.setup.account;
        if let Some(left) = request.bytes_left {
            if self.size_of(seq, tools.store).is_some_and(|size| size as i64 > left) {
                let status = "409 Message Size Exceeds MaxBytes";
                status::send(tools.out, account, &request.inbox, status, Some(request.rest()));
                return true;
            }
        }
        let Some(size) = self.send(seq, again, (request.number, &request.inbox, &request.pin), tools) else {
            self.work.waiting.list.insert(at, request);
            return true;
        };
        request.left -= 1;
        request.got += 1;
        if request.heartbeat_ns > 0 {
            request.beat_due_ns = tools.now_ns + request.heartbeat_ns;
        }
        if let Some(left) = &mut request.bytes_left {
            *left -= size as i64;
        }
        if request.left > 0 {
            self.work.waiting.list.push_back(request);
        } else if request.bytes_left.is_some_and(|left| left > 0) {
            status::send(tools.out, account, &request.inbox, "409 Batch Completed", Some(request.rest()));
        }
        true
    }

    /// Delivers to the consumer's own subject.
    fn push_message<B: Blocks>(&mut self, seq: u64, again: bool, tools: &mut Tools<'_, B>) -> bool {
        let subject = std::mem::take(&mut self.config.deliver_subject);
        let sent = self.send(seq, again, (0, subject.as_bytes(), ""), tools);
        self.config.deliver_subject = subject;
        let Some(size) = sent else { return true };
        self.work.push.beat_due_ns = self.beat_after(tools.now_ns);
        let is_time = self.work.push.sent(size as u64);
        if is_time || (self.config.ack_policy == AckPolicy::FlowControl && self.is_full()) {
            self.ask_how_far(tools);
        }
        true
    }

    /// Sends a flow control request, unless one waits for its answer.
    pub(super) fn ask_how_far<B: Blocks>(&mut self, tools: &mut Tools<'_, B>) {
        if !self.work.push.asked().is_empty() {
            return;
        }
        let id = unique(tools.rng, 4);
        let front = self.ack_front.strip_prefix(b"$JS.ACK.").unwrap_or(&[]);
        let answer = [b"$JS.FC.", front, id.as_bytes()].concat();
        status::flow_control(tools.out, tools.setup.account, self.config.deliver_subject.as_bytes(), &answer);
        self.work.push.ask(&answer);
    }

    /// Have as many nanoseconds passed since the last message as when both were published?
    fn is_time_for<B: Blocks>(&mut self, seq: u64, tools: &mut Tools<'_, B>) -> bool {
        if seq > self.replay_to {
            return true;
        }
        let Some(time_ns) = tools.store.time_of(seq) else { return true };
        if self.work.replayed_ns != 0 {
            let start_ns = self.work.delivered_ns + (time_ns - self.work.replayed_ns).max(0);
            if !self.can_start_at(start_ns, tools.now_ns) {
                return false;
            }
        }
        self.work.replayed_ns = time_ns;
        true
    }

    /// How many bytes a delivery of this message has, as requests count them.
    fn size_of<B: Blocks>(&mut self, seq: u64, store: &mut Store<B>) -> Option<usize> {
        let deliveries = self.position.pending.get(seq).map_or(1, |open| u64::from(open.deliveries()) + 1);
        let behind = self.behind(store);
        let numbers = [deliveries, seq, self.position.delivered.consumer + 1, behind.saturating_sub(1)];
        let message = store.message(seq)?;
        let digits = |number: u64| number.checked_ilog10().map_or(1, |digits| digits as usize + 1);
        let reply = self.ack_front.len() + 4 + numbers.into_iter().map(digits).sum::<usize>();
        let payload = if self.config.headers_only { 0 } else { message.payload.len() };
        Some(reply + digits(message.time_ns.unsigned_abs()) + message.subject.len() + message.headers.len() + payload)
    }

    /// Sends a message to `to`, which is request, subject and pin; gives its size, or None when it cannot be read: a damaged
    /// one is passed over.
    #[inline]
    fn send<B: Blocks>(
        &mut self,
        seq: u64,
        again: bool,
        (request, to, pin): (u32, &[u8], &str),
        tools: &mut Tools<'_, B>,
    ) -> Option<usize> {
        let behind = self.behind(tools.store).saturating_sub(u64::from(!again));
        let Some(message) = tools.store.message(seq) else {
            match tools.store.take_unavailable() {
                Some(_) => self.work.wake_ns = tools.now_ns + READ_RETRY_NS,
                None => self.pass_over(seq, again),
            }
            return None;
        };
        if again {
            self.work.again.pop_front();
        } else {
            self.work.behind = Some(behind);
        }
        let (config, now_ns) = (&self.config, tools.now_ns);
        let due_ns = |deliveries| now_ns.saturating_add(config.ack_wait_of(deliveries));
        let (consumer_seq, attempts) = self.position.deliver(seq, now_ns, due_ns);
        if self.position.policy != AckPolicy::None {
            self.work.ack_due_ns = self.work.ack_due_ns.min(due_ns(attempts));
        }
        let watch = tools.sent.push(Delivered { consumer: self.number, request, seq });
        let address =
            Address { account: tools.setup.account, watch: u64::from(tools.setup.group) << 32 | u64::from(watch) };
        let delivery = Delivery {
            attempts,
            seq,
            consumer_seq,
            time_ns: message.time_ns,
            pending: behind,
            subject: message.subject,
        };
        let mut sending = tools.out.sending(address);
        sending.subject(|out| out.extend_from_slice(to));
        sending.reply(|out| push_subject(out, &self.ack_front, &delivery));
        if config.headers_only || !pin.is_empty() {
            sending.headers(|out| {
                push_with(out, message.headers, |out| {
                    if config.headers_only {
                        push_number(out, "Nats-Msg-Size", message.payload.len() as u64);
                    }
                    if !pin.is_empty() {
                        push_line(out, "Nats-Pin-Id", pin.as_bytes());
                    }
                });
            });
        } else {
            sending.headers(|out| out.extend_from_slice(message.headers));
        }
        if !config.headers_only {
            sending.payload(|out| out.extend_from_slice(message.payload));
        }
        // What marks the subject behind the reply subject is not counted.
        let size = sending.bytes() - 1;
        drop(sending);
        self.work.delivered_ns = now_ns;
        self.work.stuck_since_ns = 0;
        self.note_run(seq, consumer_seq, now_ns);
        Some(size)
    }

    #[inline]
    fn note_run(&mut self, seq: u64, consumer_seq: u64, now_ns: i64) {
        match self.work.runs.last_mut() {
            Some(run)
                if run.seq + u64::from(run.length) == seq
                    && run.consumer_seq + u64::from(run.length) == consumer_seq
                    && run.length < RUN_MAX =>
            {
                run.length += 1;
            }
            last => {
                if last.is_none() {
                    self.work.runs_since_ns = now_ns;
                }
                self.work.runs.push(Run { seq, consumer_seq, length: 1 });
            }
        }
    }

    /// Goes on behind a message that is damaged.
    #[cold]
    fn pass_over(&mut self, seq: u64, again: bool) {
        if again {
            self.work.again.pop_front();
            return;
        }
        self.position.delivered.stream = seq;
        self.work.behind = None;
    }
}
