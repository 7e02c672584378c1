//! Asks a stream's copy what it has stored. See `docs/design/storage.md#store-and-forward`.
//!
//! A source responds to a flow control request once it has stored the messages before it, so each response is a
//! confirmation. The copy's consumer asks more often than others, and keeps its window as small as its link allows.

use super::position::SequencePair;
use super::pull::NEVER;
use super::{Consumer, ConsumerContext};
use crate::api::AckPolicy;
use crate::encoding::headers::find_number;
use crate::entry::InboundMessage;
use crate::store::BlockStorage;

/// Starts the last token of a request's reply subject, and thereby tells the source that the response is relied on.
const MARK: &str = "stored-";
/// How long a delivery waits for a request, if the window causes none.
const DELAY_NS: i64 = 2_000_000_000;
/// A link of 4 kB/s carries this in a second.
const WINDOW_MIN: u64 = 4 << 10;
/// The window grows while a response takes less than this longer than the fastest one, and shrinks above twice that.
/// Whatever else the link carries, such as the site's status, thus waits about a second behind the deliveries.
const QUEUE_NS: i64 = 400_000_000;

/// Returns whether the origin takes the response to this flow control request for a confirmation.
pub(crate) fn asks_for_confirmation(reply: &[u8]) -> bool {
    reply.rsplit(|&byte| byte == b'.').next().is_some_and(|token| token.starts_with(MARK.as_bytes()))
}

#[derive(Debug, Clone, Copy)]
struct Request {
    position: SequencePair,
    sent_ns: i64,
    /// The window has caused it, so a larger one might carry more.
    is_window_used: bool,
}

/// The leader's state for the consumer of the stream's copy.
#[derive(Debug)]
pub(super) struct Confirmation {
    open: Option<Request>,
    due_ns: i64,
    window: u64,
    fastest_ns: i64,
}

impl Confirmation {
    pub(super) fn due_ns(&self) -> i64 {
        self.due_ns
    }

    pub(super) fn window(&self) -> u64 {
        self.window
    }

    /// Adapts the window to the time that a response has taken.
    fn adapt_window(&mut self, request: Request, now_ns: i64) {
        let elapsed_ns = now_ns - request.sent_ns;
        self.fastest_ns = self.fastest_ns.min(elapsed_ns);
        let queued_ns = elapsed_ns - self.fastest_ns;
        if !request.is_window_used || queued_ns > 2 * QUEUE_NS {
            self.window = (self.window / 2).max(WINDOW_MIN);
        } else if queued_ns < QUEUE_NS {
            self.window = (self.window * 2).min(super::push::WINDOW_MAX);
        }
    }
}

impl Consumer {
    pub(super) fn feeds_copy<B: BlockStorage>(&self, ctx: &ConsumerContext<'_, B>) -> bool {
        let text = |key: &str| self.config.metadata[key].as_str().unwrap_or_default();
        self.config.flow_control
            && self.config.sourcing
            && ctx.copy == Some(text("_nats.src.stream"))
            && text("_nats.src.domain") != ctx.setup.domain
    }

    /// Returns the position that a response would confirm. The copy has chosen the start, so it has what is before it.
    fn confirmable<B: BlockStorage>(&self, ctx: &ConsumerContext<'_, B>) -> SequencePair {
        let position = self.heartbeat_position();
        SequencePair { stream: position.stream.min(ctx.store.totals().last_seq), ..position }
    }

    /// Sends a request if one is due. Call before and after each pass of deliveries.
    #[inline]
    pub(super) fn seek_confirmation<B: BlockStorage>(&mut self, ctx: &mut ConsumerContext<'_, B>) {
        if ctx.copy.is_none() || !self.leader.push.bound || !self.feeds_copy(ctx) {
            self.leader.push.confirmation = None;
            return;
        }
        let is_behind = ctx.confirmed.seq(ctx.format) != Some(self.confirmable(ctx).stream);
        let push = &mut self.leader.push;
        // A new consumer asks at once, because the copy may have stored more than it could confirm, or have gone back.
        let is_new = push.confirmation.is_none();
        if is_new {
            push.set_window(WINDOW_MIN);
        }
        let (is_open, is_stalled) = (!push.outstanding_reply().is_empty(), push.is_stalled());
        let confirmation = push.confirmation.get_or_insert_with(|| {
            Box::new(Confirmation { open: None, due_ns: NEVER, window: WINDOW_MIN, fastest_ns: i64::MAX })
        });
        if is_open || !(is_new || is_behind || is_stalled) {
            confirmation.due_ns = NEVER;
        } else if is_new || is_stalled || confirmation.due_ns <= ctx.now_ns {
            self.request_flow_control(ctx);
        } else {
            confirmation.due_ns = confirmation.due_ns.min(ctx.now_ns + DELAY_NS);
        }
    }

    /// Notes a flow control request that is about to be sent, and returns the start of its last token.
    pub(super) fn begin_confirmation<B: BlockStorage>(&mut self, ctx: &ConsumerContext<'_, B>) -> &'static str {
        let is_window_used = self.leader.push.has_used_half_window() || self.is_at_max_ack_pending();
        let request = Request { position: self.confirmable(ctx), sent_ns: ctx.now_ns, is_window_used };
        let Some(confirmation) = &mut self.leader.push.confirmation else { return "" };
        (confirmation.open, confirmation.due_ns) = (Some(request), NEVER);
        MARK
    }

    /// Takes what a flow control response confirms. Returns false if the request stays open: a full copy reports how far
    /// it has got, and responds again once it has stored the rest.
    pub(super) fn take_confirmation<B: BlockStorage>(
        &mut self,
        response: &InboundMessage<'_>,
        ctx: &mut ConsumerContext<'_, B>,
    ) -> bool {
        let (push, delivered) = (&mut self.leader.push, self.position.delivered);
        let is_awaited = push.outstanding_reply() == response.subject;
        let Some(confirmation) = push.confirmation.as_mut().filter(|_| is_awaited) else { return true };
        // nats-server responds in order too, but may name no position.
        let last_consumer_seq = find_number(response.headers, "Nats-Last-Consumer").unwrap_or(u64::MAX);
        let stored_seq = find_number(response.headers, "Nats-Last-Stream").unwrap_or(0).min(delivered.stream);
        let Some(request) = confirmation.open.take_if(|request| request.position.consumer <= last_consumer_seq) else {
            if stored_seq > 0 {
                ctx.confirmed.propose(stored_seq, ctx.format, ctx.out);
            }
            return confirmation.open.is_none() || self.config.ack_policy == AckPolicy::FlowControl;
        };
        confirmation.adapt_window(request, ctx.now_ns);
        ctx.confirmed.propose(stored_seq.max(request.position.stream), ctx.format, ctx.out);
        true
    }
}
