//! What clients send to a consumer: pull requests, acknowledgements, flow control; and whether they are there.

use serde_json::json;

use super::ack::{Said, Token};
use super::config::AckPolicy;
use super::pending::{Open, PARKED};
use super::request::{Request, NEVER};
use super::sent::Delivered;
use super::{status, Consumer, Tools, Work};
use crate::entry::{push_record, Heard, Kind, Reader};
use crate::store::Blocks;
use crate::stream::headers::fields;
use crate::stream::{Address, Effects};

/// How long a push consumer waits after nobody got a message: news of interest is on its way.
const UNHEARD_NS: i64 = 50_000_000;

/// How a message stopped being open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum End {
    /// Acknowledged, or never wanted again.
    Done = 0,
    /// Delivered as often as allowed.
    Spent = 1,
}

/// A message that is not open any more, as the log has it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ended<'a> {
    life: u32,
    end: End,
    seq: u64,
    consumer_seq: u64,
    /// Who wants to know.
    pub(crate) reply: &'a [u8],
}

impl<'a> Ended<'a> {
    /// Reads what follows the number of the consumer.
    pub(crate) fn read(rest: &mut Reader<'a>) -> Option<Self> {
        let life = rest.u32()?;
        let end = if rest.u8()? == 0 { End::Done } else { End::Spent };
        Some(Self { life, end, seq: rest.u64()?, consumer_seq: rest.u64()?, reply: rest.0 })
    }
}

impl Consumer {
    /// Carries out what the log says about a message. Calls `released` with every message that this concerns.
    pub(crate) fn ended(&mut self, ended: &Ended<'_>, released: impl FnMut(u64)) {
        if ended.life != self.position.life {
            return;
        }
        match ended.end {
            End::Done => self.position.acknowledge(ended.seq, ended.consumer_seq, released),
            End::Spent => self.position.spend(ended.seq),
        }
    }

    /// Puts it into the log that a message is not open any more.
    pub(super) fn propose_end(&mut self, end: End, (seq, consumer_seq): (u64, u64), reply: &[u8], out: &mut Effects) {
        self.record_deliveries(out);
        push_record(&mut out.propose, Kind::Ack, |body| {
            body.extend_from_slice(&self.number.to_le_bytes());
            body.extend_from_slice(&self.position.life.to_le_bytes());
            body.push(end as u8);
            body.extend_from_slice(&seq.to_le_bytes());
            body.extend_from_slice(&consumer_seq.to_le_bytes());
            body.extend_from_slice(reply);
        });
    }

    /// A pull request.
    pub(crate) fn pull<B: Blocks>(&mut self, body: &[u8], inbox: &[u8], tools: &mut Tools<'_, B>) {
        if inbox.is_empty() {
            return;
        }
        let account = tools.setup.account;
        if self.config.is_push() {
            status::send(tools.out, account, inbox, "409 Consumer is push based", None);
            return;
        }
        self.work.active_ns = tools.now_ns;
        let mut request = match Request::parse(body, inbox, &self.config, tools.now_ns) {
            Ok(request) => request,
            Err(why) => return status::send(tools.out, account, inbox, &why, None),
        };
        if !self.shows_right_pin(&request, tools.now_ns) {
            return status::send(tools.out, account, inbox, "423 Nats-Pin-Id mismatch", None);
        }
        if self.config.max_waiting > 0 && self.work.waiting.list.len() as i64 >= self.config.max_waiting {
            if request.heartbeat_ns == 0 {
                status::send(tools.out, account, inbox, "409 Exceeded MaxWaiting", None);
            }
            return;
        }
        if request.no_wait {
            let available = self.behind(tools.store) + self.work.again.len() as u64;
            if available == 0 && request.expires_ns == NEVER {
                return status::send(tools.out, account, inbox, "404 No Messages", None);
            }
            if available > 0 && available < self.work.waiting.wanted() {
                return status::send(tools.out, account, inbox, "408 Requests Pending", None);
            }
        }
        self.work.requests = self.work.requests.wrapping_add(1).max(1);
        request.number = self.work.requests;
        self.work.waiting.list.push_back(request);
    }

    /// An acknowledgement.
    pub(crate) fn acknowledged<B: Blocks>(&mut self, token: &Token<'_>, heard: &Heard<'_>, tools: &mut Tools<'_, B>) {
        let policy = self.config.ack_policy;
        if matches!(policy, AckPolicy::None | AckPolicy::FlowControl) || token.seq > self.position.delivered.stream {
            return;
        }
        self.work.active_ns = tools.now_ns;
        match Said::of(heard.payload) {
            Said::Done => {
                self.sample(token.seq, tools);
                self.done(token, heard.reply, tools);
            }
            Said::Next(body) => {
                self.sample(token.seq, tools);
                self.done(token, b"", tools);
                self.pull(body, heard.reply, tools);
            }
            Said::Never(reason) => {
                if let Some(open) = self.position.pending.get(token.seq).copied() {
                    self.note_about("terminated", &open, Some(reason), tools.out);
                }
                self.done(token, heard.reply, tools);
            }
            Said::Again(delay_ns) => {
                if let Some(open) = self.position.pending.get(token.seq).copied().filter(|open| !open.closed) {
                    self.note_about("nak", &open, None, tools.out);
                    match delay_ns {
                        0 => self.requeue(token.seq, tools.out),
                        _ => self.postpone(token.seq, tools.now_ns.saturating_add(delay_ns)),
                    }
                }
                confirm(heard.reply, tools);
            }
            Said::Working => {
                let wait = self.position.pending.get(token.seq).map(|open| self.config.ack_wait_of(open.deliveries()));
                if let Some(wait) = wait {
                    self.postpone(token.seq, tools.now_ns.saturating_add(wait));
                }
                confirm(heard.reply, tools);
            }
            Said::Else => confirm(heard.reply, tools),
        }
    }

    /// Nobody has to see the message again. It goes through the log, and the answer comes when it has.
    fn done<B: Blocks>(&mut self, token: &Token<'_>, reply: &[u8], tools: &mut Tools<'_, B>) {
        let explicit = self.config.ack_policy == AckPolicy::Explicit;
        let open = self.position.pending.close(token.seq);
        let is_open = open.is_some() || self.position.pending.get(token.seq).is_some();
        let news = is_open
            || self.position.spent.contains(&token.seq)
            || (!explicit && token.seq > self.position.floor.stream);
        if !news {
            return confirm(reply, tools);
        }
        if !explicit {
            let before: Vec<u64> =
                self.position.pending.iter().take_while(|open| open.seq < token.seq).map(|open| open.seq).collect();
            for seq in before {
                self.position.pending.close(seq);
            }
        }
        self.work.acked_ns = tools.now_ns;
        self.propose_end(End::Done, (token.seq, token.consumer_seq), reply, tools.out);
    }

    /// Measures some acknowledgements.
    fn sample<B: Blocks>(&mut self, seq: u64, tools: &mut Tools<'_, B>) {
        let percent: u32 = self.config.sample_freq.trim_end_matches('%').parse().unwrap_or(0);
        if percent == 0 {
            return;
        }
        let Some(open) = self.position.pending.get(seq).filter(|open| !open.closed) else { return };
        if tools.rng.below(100) >= percent {
            return;
        }
        let note = json!({
            "what": "acknowledged", "consumer": self.name, "consumer_seq": open.consumer_seq, "stream_seq": open.seq,
            "ack_time": tools.now_ns - open.sent_ns, "deliveries": open.deliveries(),
        });
        tools.out.notes.push(note.to_string());
    }

    /// Tells the control plane about a message.
    pub(super) fn note_about(&self, what: &str, open: &Open, reason: Option<&[u8]>, out: &mut Effects) {
        let mut note = json!({
            "what": what, "consumer": self.name, "consumer_seq": open.consumer_seq, "stream_seq": open.seq,
            "deliveries": open.deliveries(),
        });
        if let (Some(members), Some(reason)) = (note.as_object_mut(), reason.filter(|reason| !reason.is_empty())) {
            members.insert("reason".to_string(), String::from_utf8_lossy(reason).into());
        }
        out.notes.push(note.to_string());
    }

    fn postpone(&mut self, seq: u64, due_ns: i64) {
        if let Some(open) = self.position.pending.get_mut(seq).filter(|open| !open.closed) {
            (open.due_ns, open.queued) = (due_ns, false);
            self.work.ack_due_ns = self.work.ack_due_ns.min(due_ns);
        }
    }

    /// Delivers a message once more, unless that has been done often enough.
    pub(super) fn requeue(&mut self, seq: u64, out: &mut Effects) {
        let Some(open) = self.position.pending.get_mut(seq).filter(|open| !open.closed && !open.queued) else {
            return;
        };
        if self.config.max_deliver > 0 && i64::from(open.deliveries()) >= self.config.max_deliver {
            let open = *open;
            self.position.pending.close(seq);
            self.note_about("max_deliver", &open, None, out);
            self.propose_end(End::Spent, (seq, open.consumer_seq), b"", out);
            return;
        }
        (open.queued, open.due_ns) = (true, PARKED);
        self.work.again.push_back(seq);
    }

    /// An answer to a flow control request. It may say up to where messages are acknowledged with it.
    pub(crate) fn flow<B: Blocks>(&mut self, heard: &Heard<'_>, tools: &mut Tools<'_, B>) {
        if !self.work.push.answered(heard.subject) || self.config.ack_policy != AckPolicy::FlowControl {
            return;
        }
        let (consumer_seq, seq) = last_taken(heard.headers);
        if seq <= self.position.delivered.stream {
            self.done(&Token { consumer: b"", seq, consumer_seq }, b"", tools);
        }
    }

    /// Somebody listens to the deliver subject now, or nobody does.
    pub(crate) fn bound(&mut self, bound: bool, now_ns: i64) {
        self.work.push.bound = bound;
        self.work.active_ns = now_ns;
        self.work.push.beat_due_ns = self.beat_after(now_ns);
    }

    /// Drops the pull requests whose client has unsubscribed from this inbox.
    pub(crate) fn inbox_gone(&mut self, inbox: &[u8], now_ns: i64) {
        let before = self.work.waiting.list.len();
        self.work.waiting.list.retain(|request| *request.inbox != *inbox);
        if self.work.waiting.list.len() < before {
            self.work.active_ns = now_ns;
        }
    }

    /// A delivery had no receiver: its pull request is dropped, and the message goes to the next one.
    pub(crate) fn undelivered(&mut self, delivered: Delivered, now_ns: i64) {
        self.work.waiting.list.retain(|request| request.number != delivered.request);
        if self.config.is_push() {
            self.work.wake_ns = now_ns + UNHEARD_NS;
        }
        if self.config.ack_policy == AckPolicy::None {
            self.work.again.push_back(delivered.seq);
            return;
        }
        let open = self.position.pending.get_mut(delivered.seq).filter(|open| !open.closed && !open.queued);
        if let Some(open) = open {
            open.void += 1;
            (open.queued, open.due_ns) = (true, PARKED);
            self.work.again.push_back(delivered.seq);
            self.take_back();
        }
    }

    /// What reached nobody is shown as if it was never delivered, as far as the log does not say otherwise.
    fn take_back(&mut self) {
        let last = |work: &Work| work.runs.last().map(|run| (run.seq, run.consumer_seq, u64::from(run.length) - 1));
        let mut taken_back = 0;
        while let Some((seq, consumer_seq, further)) = last(&self.work) {
            let at = (seq + further, consumer_seq + further);
            let void = |open: &&Open| !open.is_known() && !open.closed && open.deliveries() == 0;
            let open = self.position.pending.last().filter(void);
            if open.is_none_or(|open| (open.seq, open.consumer_seq) != at) || at.1 != self.position.delivered.consumer {
                break;
            }
            self.position.take_back(at.0);
            match self.work.runs.last_mut() {
                Some(run) if run.length > 1 => run.length -= 1,
                _ => drop(self.work.runs.pop()),
            }
            taken_back += 1;
        }
        if taken_back > 0 {
            self.work.behind = self.work.behind.map(|behind| behind + taken_back);
            let pending = &self.position.pending;
            self.work.again.retain(|&seq| pending.get(seq).is_some());
        }
    }

    /// Ends all requests with a status.
    pub(crate) fn dismiss(&mut self, status: &str, account: u32, out: &mut Effects) {
        for request in self.work.waiting.list.drain(..) {
            status::send(out, account, &request.inbox, status, None);
        }
    }
}

/// The last message that an answer to a flow control request acknowledges: its sequences in the consumer and in the stream.
fn last_taken(headers: &[u8]) -> (u64, u64) {
    let number = |wanted: &[u8]| {
        let value = fields(headers).find(|(name, _)| *name == wanted).map(|(_, value)| value);
        value.and_then(|value| std::str::from_utf8(value).ok()?.parse().ok()).unwrap_or(0)
    };
    (number(b"Nats-Last-Consumer"), number(b"Nats-Last-Stream"))
}

/// Tells a client that its acknowledgement has been taken.
pub(crate) fn confirm<B: Blocks>(reply: &[u8], tools: &mut Tools<'_, B>) {
    if !reply.is_empty() {
        tools.out.send(Address { account: tools.setup.account, watch: 0 }, reply, b"", b"", b"");
    }
}
