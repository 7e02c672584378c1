//! What a leader hears, and what it does because of it or because time passes.

use super::{Effects, Stream};
use crate::consumer::{Consumers, Token, Tools};
use crate::entry::{Heard, Reader};
use crate::store::Blocks;

/// Between two attempts to write blocks while the disk refuses.
const RETRY_NS: i64 = 500_000_000;

/// What a record that came by a subscription is: the lower four bits of its tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum What {
    /// A message for the stream: never heard, always applied.
    Publish = 0,
    /// `$JS.ACK.>` of the stream.
    Ack = 1,
    /// `$JS.API.CONSUMER.MSG.NEXT.>` of the stream.
    Pull = 2,
    /// `$JS.FC.>` of the stream.
    Flow = 3,
    /// `$JS.API.DIRECT.GET.>` of the stream.
    DirectGet = 4,
    /// Nobody got a message: its `watch` as payload, u64.
    Undelivered = 5,
    /// Interest in a deliver subject came or went: `watch` (u64) and 1 or 0 (u8) as payload.
    Interest = 6,
    /// A packet of another node: the log's, not the stream's.
    Packet = 7,
    /// A message of the hidden consumer at a stream that this one copies.
    Copy = 8,
    /// The inbox of a pull request has no interest: the inbox as subject, the consumer's `watch` (u64) as payload.
    InboxGone = 9,
    /// A route cannot keep up with the deliveries (payload 1), or has caught up (0).
    Pause = 10,
}

impl What {
    /// What the tag says.
    pub fn of(tag: u32) -> Option<Self> {
        let all = [
            Self::Publish,
            Self::Ack,
            Self::Pull,
            Self::Flow,
            Self::DirectGet,
            Self::Undelivered,
            Self::Interest,
            Self::Packet,
            Self::Copy,
            Self::InboxGone,
            Self::Pause,
        ];
        all.get((tag & 15) as usize).copied()
    }
}

impl<B: Blocks> Stream<B> {
    pub(super) fn tools<'a>(&'a mut self, now_ns: i64, out: &'a mut Effects) -> (&'a mut Consumers, Tools<'a, B>) {
        let Self { store, setup, sent, rng, consumers, .. } = self;
        (consumers, Tools { store, out, setup, sent, rng, now_ns })
    }

    /// Begins or ends answering and delivering.
    pub fn lead(&mut self, leads: bool, now_ns: i64, out: &mut Effects) {
        if self.leads && !leads {
            self.consumers.dismiss("409 Leadership Change", self.setup.account, out);
        }
        (self.leads, self.rests) = (leads, false);
        (self.time_proposed_ns, self.tried_ns) = (0, 0);
        self.sent.clear();
        self.following.clear();
        self.consumers.lead(leads, &self.setup, now_ns);
    }

    /// Delivers nothing until it goes on, because another member is about to lead: that one has to know what was delivered.
    pub fn rest(&mut self, rests: bool, out: &mut Effects) {
        self.rests = rests;
        if rests && self.leads {
            self.consumers.record_deliveries(out);
        }
    }

    /// Ends all requests because the server stops or the stream goes; `why` is a status such as `409 Server Shutdown`.
    pub fn dismiss(&mut self, why: &str, out: &mut Effects) {
        self.consumers.dismiss(why, self.setup.account, out);
    }

    /// Takes what came by a subscription of the stream or of a consumer. Ignored unless it leads, but for direct gets
    /// and interest.
    pub fn heard(&mut self, what: What, heard: Heard<'_>, now_ns: i64, out: &mut Effects) {
        let leads = self.leads;
        match what {
            What::Ack if leads => self.acknowledged(&heard, now_ns, out),
            What::Pull if leads => {
                let name = pulled(heard.subject);
                let (consumers, mut tools) = self.tools(now_ns, out);
                if let Some(consumer) = consumers.named(name) {
                    consumer.pull(heard.payload, heard.reply, &mut tools);
                    let number = consumer.number;
                    consumers.wake(number);
                }
            }
            What::Flow if leads => {
                let name = heard.subject.rsplit(|&byte| byte == b'.').nth(1).unwrap_or(&[]);
                let (consumers, mut tools) = self.tools(now_ns, out);
                if let Some(consumer) = consumers.named(name) {
                    consumer.flow(&heard, &mut tools);
                    let number = consumer.number;
                    consumers.wake(number);
                }
            }
            What::Copy if leads => self.copy(&heard, now_ns, out),
            What::DirectGet => self.direct_get(&heard, out),
            What::Undelivered if leads => {
                let watch = Reader(heard.payload).u64().unwrap_or(0);
                let Some(delivered) = self.sent.find(watch as u32) else { return };
                if let Some(consumer) = self.consumers.get_mut(delivered.consumer) {
                    consumer.undelivered(delivered, now_ns);
                    self.consumers.wake(delivered.consumer);
                }
            }
            What::InboxGone if leads => {
                let number = Reader(heard.payload).u64().unwrap_or(0) as u32;
                if let Some(consumer) = self.consumers.get_mut(number) {
                    consumer.inbox_gone(heard.subject, now_ns);
                    self.consumers.wake(number);
                }
            }
            What::Pause => self.paused = heard.payload == [1],
            What::Interest => {
                let mut rest = Reader(heard.payload);
                let (Some(watch), Some(wanted)) = (rest.u64(), rest.u8()) else { return };
                if let Some(consumer) = self.consumers.get_mut(watch as u32) {
                    consumer.bound(wanted != 0, now_ns);
                    if leads {
                        self.consumers.wake(watch as u32);
                    }
                }
            }
            _ => {}
        }
    }

    fn acknowledged(&mut self, heard: &Heard<'_>, now_ns: i64, out: &mut Effects) {
        let Some(token) = Token::parse(heard.subject) else { return };
        let (consumers, mut tools) = self.tools(now_ns, out);
        let Some(consumer) = consumers.named(token.consumer) else { return };
        consumer.acknowledged(&token, heard, &mut tools);
        let number = consumer.number;
        consumers.wake(number);
    }

    /// Delivers what can be delivered: once per loop, after everything was heard and applied. Each consumer sends a bounded
    /// number of bytes; [`Stream::next_due_ns`] says when there is more. A caller whose receivers cannot keep up waits.
    pub fn deliver(&mut self, now_ns: i64, out: &mut Effects) {
        if self.leads && !self.rests && !self.paused {
            let (consumers, mut tools) = self.tools(now_ns, out);
            consumers.deliver(&mut tools);
        }
    }

    /// Does what is due; [`Stream::deliver`] comes after it.
    pub fn tick(&mut self, now_ns: i64, out: &mut Effects) {
        if !self.leads {
            return;
        }
        if self.store.trouble().is_some() && now_ns >= self.tried_ns + RETRY_NS {
            self.tried_ns = now_ns;
            if self.store.try_again() {
                // A file goes after the second one. Where that fails, too, there is another time.
                let _made_room = self.checkpoint().and_then(|_| self.checkpoint());
            }
        }
        self.propose_time(now_ns, out);
        let (consumers, mut tools) = self.tools(now_ns, out);
        consumers.tick(&mut tools);
    }

    /// When `tick` and `deliver` are to be called at the latest: in the past when there is more to deliver.
    pub fn next_due_ns(&mut self) -> Option<i64> {
        if !self.leads {
            return None;
        }
        if self.consumers.is_busy() && !self.rests && !self.paused {
            return Some(i64::MIN);
        }
        let expiry = self.expiry_due_ns().unwrap_or(i64::MAX);
        let retry = self.store.trouble().map_or(i64::MAX, |_| self.tried_ns + RETRY_NS);
        Some(expiry.min(retry).min(self.consumers.due_ns())).filter(|&due_ns| due_ns < i64::MAX)
    }
}

/// The consumer that a pull request names: the second token behind `MSG.NEXT`.
fn pulled(subject: &[u8]) -> &[u8] {
    subject.rsplit(|&byte| byte == b'.').next().unwrap_or(&[])
}
