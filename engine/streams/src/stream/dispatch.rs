//! Dispatches inbound messages, leadership changes and timers to a stream and its consumers.

use super::{Effects, Stream};
use crate::consumer::{AckSubject, ConsumerContext, Consumers};
use crate::entry::{InboundMessage, Reader};
use crate::store::BlockStorage;

/// Delay between retries of failed block writes.
const RETRY_NS: i64 = 500_000_000;

/// The kind of an inbound message, stored in the low four bits of its tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum InboundKind {
    /// A publish. It goes through the Raft log instead of `handle_inbound`.
    Publish = 0,
    /// `$JS.ACK.>` of the stream.
    Ack = 1,
    /// `$JS.API.CONSUMER.MSG.NEXT.>` of the stream.
    Pull = 2,
    /// `$JS.FC.>` of the stream.
    FlowControl = 3,
    /// `$JS.API.DIRECT.GET.>` of the stream.
    DirectGet = 4,
    /// A delivery had no subscriber. The payload is its `watch` (u64).
    Undelivered = 5,
    /// Interest in a deliver subject changed. The payload is `watch` (u64), then 1 or 0 (u8).
    Interest = 6,
    /// A Raft packet from another node; not handled by the stream.
    Packet = 7,
    /// A message from the hidden consumer of a mirror or source.
    Sourced = 8,
    /// The inbox of a pull request has no interest: the inbox as subject, the consumer's `watch` (u64) as payload.
    InboxGone = 9,
    /// A route cannot keep up with the deliveries (payload 1), or has caught up (0).
    Pause = 10,
}

impl InboundKind {
    /// Decodes the kind from a subscription tag.
    pub fn from_tag(tag: u32) -> Option<Self> {
        let all = [
            Self::Publish,
            Self::Ack,
            Self::Pull,
            Self::FlowControl,
            Self::DirectGet,
            Self::Undelivered,
            Self::Interest,
            Self::Packet,
            Self::Sourced,
            Self::InboxGone,
            Self::Pause,
        ];
        all.get((tag & 15) as usize).copied()
    }
}

impl<B: BlockStorage> Stream<B> {
    pub(super) fn consumer_context<'a>(
        &'a mut self,
        now_ns: i64,
        out: &'a mut Effects,
    ) -> (&'a mut Consumers, ConsumerContext<'a, B>) {
        let Self { store, setup, recent_deliveries: sent, rng, consumers, .. } = self;
        (consumers, ConsumerContext { store, out, setup, sent, rng, now_ns })
    }

    /// Starts or stops serving as leader.
    pub fn set_leader(&mut self, is_leader: bool, now_ns: i64, out: &mut Effects) {
        if self.is_leader && !is_leader {
            self.consumers.cancel_requests("409 Leadership Change", self.setup.account, out);
        }
        (self.is_leader, self.transferring) = (is_leader, false);
        (self.time_proposed_ns, self.last_retry_ns) = (0, 0);
        self.recent_deliveries.clear();
        self.source_subscriptions.clear();
        self.consumers.set_leader(is_leader, &self.setup, now_ns);
    }

    /// Suspends or resumes delivery for a leadership transfer. Suspending proposes the unrecorded deliveries, so that
    /// the next leader has them.
    pub fn set_transferring(&mut self, transferring: bool, out: &mut Effects) {
        self.transferring = transferring;
        if transferring && self.is_leader {
            self.consumers.record_deliveries(out);
        }
    }

    /// Ends all pull requests on shutdown or stream removal, with a status such as `409 Server Shutdown`.
    pub fn cancel_pull_requests(&mut self, status: &str, out: &mut Effects) {
        self.consumers.cancel_requests(status, self.setup.account, out);
    }

    /// Handles a message on a stream or consumer subscription. Followers handle only direct gets, interest and pauses.
    pub fn handle_inbound(&mut self, kind: InboundKind, message: InboundMessage<'_>, now_ns: i64, out: &mut Effects) {
        let is_leader = self.is_leader;
        match kind {
            InboundKind::Ack if is_leader => self.handle_ack(&message, now_ns, out),
            InboundKind::Pull if is_leader => {
                let name = pull_consumer_name(message.subject);
                let (consumers, mut ctx) = self.consumer_context(now_ns, out);
                if let Some(consumer) = consumers.by_name(name) {
                    consumer.handle_pull(message.payload, message.reply, &mut ctx);
                    let number = consumer.number;
                    consumers.wake(number);
                }
            }
            InboundKind::FlowControl if is_leader => {
                let name = message.subject.rsplit(|&byte| byte == b'.').nth(1).unwrap_or(&[]);
                let (consumers, mut ctx) = self.consumer_context(now_ns, out);
                if let Some(consumer) = consumers.by_name(name) {
                    consumer.handle_flow_control(&message, &mut ctx);
                    let number = consumer.number;
                    consumers.wake(number);
                }
            }
            InboundKind::Sourced if is_leader => self.handle_sourced(&message, now_ns, out),
            InboundKind::DirectGet => self.direct_get(&message, out),
            InboundKind::Undelivered if is_leader => {
                let watch = Reader(message.payload).u64().unwrap_or(0);
                let Some(delivered) = self.recent_deliveries.find(watch as u32) else { return };
                if let Some(consumer) = self.consumers.get_mut(delivered.consumer) {
                    consumer.handle_undelivered(delivered, now_ns);
                    self.consumers.wake(delivered.consumer);
                }
            }
            InboundKind::InboxGone if is_leader => {
                let number = Reader(message.payload).u64().unwrap_or(0) as u32;
                if let Some(consumer) = self.consumers.get_mut(number) {
                    consumer.handle_inbox_gone(message.subject, now_ns);
                    self.consumers.wake(number);
                }
            }
            InboundKind::Pause => self.paused = message.payload == [1],
            InboundKind::Interest => {
                let mut rest = Reader(message.payload);
                let (Some(watch), Some(has_interest)) = (rest.u64(), rest.u8()) else { return };
                if let Some(consumer) = self.consumers.get_mut(watch as u32) {
                    consumer.set_push_bound(has_interest != 0, now_ns);
                    if is_leader {
                        self.consumers.wake(watch as u32);
                    }
                }
            }
            _ => {}
        }
    }

    fn handle_ack(&mut self, message: &InboundMessage<'_>, now_ns: i64, out: &mut Effects) {
        let Some(ack) = AckSubject::parse(message.subject) else { return };
        let (consumers, mut ctx) = self.consumer_context(now_ns, out);
        let Some(consumer) = consumers.by_name(ack.consumer) else { return };
        consumer.handle_ack(&ack, message, &mut ctx);
        let number = consumer.number;
        consumers.wake(number);
    }

    /// Delivers available messages. Call once per iteration, after input is handled and entries are applied, unless the
    /// receivers are backed up. Each consumer has a byte budget; [`Stream::next_due_ns`] reports remaining work.
    pub fn deliver(&mut self, now_ns: i64, out: &mut Effects) {
        if self.is_leader && !self.transferring && !self.paused {
            let (consumers, mut ctx) = self.consumer_context(now_ns, out);
            consumers.deliver(&mut ctx);
        }
    }

    /// Runs the timers that are due. Call [`Stream::deliver`] afterwards.
    pub fn tick(&mut self, now_ns: i64, out: &mut Effects) {
        if !self.is_leader {
            return;
        }
        if self.store.write_error().is_some() && now_ns >= self.last_retry_ns + RETRY_NS {
            self.last_retry_ns = now_ns;
            if self.store.retry_writes() {
                // Obsolete files are deleted after two checkpoints. A failure is retried later.
                let _result = self.checkpoint().and_then(|_| self.checkpoint());
            }
        }
        self.propose_time(now_ns, out);
        let (consumers, mut ctx) = self.consumer_context(now_ns, out);
        consumers.tick(&mut ctx);
    }

    /// Returns the deadline for the next `tick` and `deliver`. It is in the past if more can be delivered now.
    pub fn next_due_ns(&mut self) -> Option<i64> {
        if !self.is_leader {
            return None;
        }
        if self.consumers.is_busy() && !self.transferring && !self.paused {
            return Some(i64::MIN);
        }
        let expiry = self.expiry_due_ns().unwrap_or(i64::MAX);
        let retry = self.store.write_error().map_or(i64::MAX, |_| self.last_retry_ns + RETRY_NS);
        Some(expiry.min(retry).min(self.consumers.due_ns())).filter(|&due_ns| due_ns < i64::MAX)
    }
}

/// Returns the consumer name, the last token of a pull subject.
fn pull_consumer_name(subject: &[u8]) -> &[u8] {
    subject.rsplit(|&byte| byte == b'.').next().unwrap_or(&[])
}
