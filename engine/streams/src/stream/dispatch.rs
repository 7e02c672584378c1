//! Dispatches inbound messages, leadership changes and timers to a stream and its consumers.

use natsfleet_core::role_link::stream_input;

use super::Stream;
use crate::api::{Effects, Note};
use crate::consumer::Ending;
use crate::entry::{InboundMessage, InboundMessages};
use crate::query::Freshness;
use crate::retention::Loading;
use crate::store::{BlockStorage, Unfinished};

/// The kind of an inbound message, stored in the low four bits of its tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum InboundKind {
    /// A publish. It goes through the Raft log instead of `handle_inbound`.
    Publish = stream_input::PUBLISH,
    /// `$JS.ACK.>` of the stream.
    Ack = stream_input::ACK,
    /// `$JS.API.CONSUMER.MSG.NEXT.>` of the stream.
    Pull = stream_input::PULL,
    /// `$JS.FC.>` of the stream.
    FlowControl = stream_input::FLOW,
    /// `$JS.API.DIRECT.GET.>` of the stream.
    DirectGet = stream_input::DIRECT_GET,
    /// A delivery had no subscriber. The payload is its `watch` (u64).
    Undelivered = stream_input::UNDELIVERED,
    /// Interest in a deliver subject changed. The payload is `watch` (u64), then 1 or 0 (u8).
    Interest = stream_input::INTEREST,
    /// A Raft packet from another node; not handled by the stream.
    Packet = stream_input::PACKET,
    /// A message from the hidden consumer of a mirror or source.
    Sourced = stream_input::SOURCED,
    /// The inbox of a pull request has no interest: the inbox as subject, the consumer's `watch` (u64) as payload.
    /// A 1 (u8) follows if the interest has returned.
    InboxGone = stream_input::INBOX_GONE,
    /// The deliveries are about to overflow a route (payload 1), or no longer are (0).
    Pause = stream_input::PAUSE,
    /// Dead letters from another stream, or its receipt for them.
    DeadLetter = stream_input::DEAD_LETTER,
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
            Self::DeadLetter,
        ];
        all.into_iter().find(|&kind| kind as u32 == tag & 15)
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Starts or stops serving as leader.
    pub fn set_leader(&mut self, is_leader: bool, now_ns: i64, out: &mut Effects) {
        if self.env.is_leader() && !is_leader {
            let (consumers, setup) = (self.contents.consumers_mut(), self.env.setup());
            if self.leader.forwards_pulls {
                consumers.forward_requests(setup, self.env.clock(), now_ns, out);
            }
            consumers.step_down(setup.account, self.env.clock(), out);
        }
        self.env.set_leader(is_leader);
        self.leader.reset();
        self.tiering.on_role_changed();
        self.resume_publishing(now_ns, out);
        self.dead_letters.outbox_mut().reset_attempts();
        self.sourcing.detach_all();
        self.contents.set_leader(is_leader, self.env.setup(), now_ns);
        self.update_noting(out);
        if is_leader {
            let ctx = &mut self.env.context(out);
            let (consumers, mut ctx) = self.contents.consumer_context(now_ns, ctx);
            consumers.take_over(&mut ctx);
        }
    }

    pub(super) fn end_inherited_pulls(&mut self, now_ns: i64, out: &mut Effects) {
        let has_followers = self.env.config().num_replicas > 1;
        let ctx = &mut self.env.context(out);
        let (consumers, mut ctx) = self.contents.consumer_context(now_ns, ctx);
        consumers.end_inherited_pulls(has_followers, &mut ctx);
    }

    /// Reports the term of the group's leader. A replica that is that leader calls this before `set_leader`, and one that
    /// has led before calls it afterwards.
    pub fn enter_term(&mut self, term: u64, is_own: bool, out: &mut Effects) {
        self.contents.consumers_mut().enter_term(term, is_own, self.env.setup(), out);
    }

    /// Handles the [`Effects::notes`] of another replica.
    pub fn handle_notes(&mut self, notes: &[Note<'_>], now_ns: i64, out: &mut Effects) {
        let ctx = &mut self.env.context(out);
        let (consumers, mut ctx) = self.contents.consumer_context(now_ns, ctx);
        consumers.handle_notes(notes, &mut ctx);
    }

    /// A leader that hands over ends or forwards its requests itself, so its followers must not.
    #[inline]
    fn update_noting(&mut self, out: &mut Effects) {
        let is_noting = self.env.is_leader() && !self.leader.transferring && self.env.config().num_replicas > 1;
        self.contents.consumers_mut().set_noting(is_noting, self.env.setup(), out);
    }

    /// Suspends or resumes delivery for a leadership transfer. Suspending proposes the unrecorded deliveries, so that
    /// the next leader has them.
    pub fn set_transferring(&mut self, transferring: bool, out: &mut Effects) {
        self.leader.set_transferring(transferring);
        self.update_noting(out);
        if transferring {
            self.record_deliveries(out);
        }
    }

    /// Decides whether the end of a transfer sends the open pull requests to the next leader, or ends them.
    pub fn set_forwarding_pulls(&mut self, forwards_pulls: bool) {
        self.leader.forwards_pulls = forwards_pulls;
    }

    /// Proposes the deliveries that only the leader knows of, which a leadership change would forget.
    pub fn record_deliveries(&mut self, out: &mut Effects) {
        if self.env.is_leader() {
            self.contents.consumers_mut().record_deliveries(out);
        }
    }

    /// Suspends delivery while the leader has not heard from a quorum. Another leader may have accepted acks meanwhile.
    pub fn set_isolated(&mut self, isolated: bool) {
        self.leader.isolated = isolated;
    }

    /// Ends all pull requests with `409 Server Shutdown`.
    pub fn announce_shutdown(&mut self, out: &mut Effects) {
        self.end_pulls(Ending::ServerShutdown, out);
    }

    pub(super) fn end_pulls(&mut self, why: Ending, out: &mut Effects) {
        self.contents.consumers_mut().end_requests(why, self.env.setup().account, out);
    }

    /// Like [`Stream::handle_inbound`], for consecutive intake records of one kind.
    pub fn handle_run(&mut self, kind: InboundKind, run: &[u8], now_ns: i64, out: &mut Effects) {
        let messages = InboundMessages::new(run);
        if kind == InboundKind::Ack {
            return self.handle_acks(messages, now_ns, out);
        }
        for message in messages {
            self.handle_inbound(kind, message, now_ns, out);
        }
    }

    fn handle_acks<'a>(&mut self, acks: impl Iterator<Item = InboundMessage<'a>>, now_ns: i64, out: &mut Effects) {
        // With a backlog, the client gets no confirmation, and the message is redelivered.
        if self.env.is_leader() && !self.leader.has_record_backlog() {
            let ctx = &mut self.env.context(out);
            let (consumers, mut ctx) = self.contents.consumer_context(now_ns, ctx);
            consumers.handle_acks(acks, &mut ctx);
        }
    }

    /// Handles a message on a stream or consumer subscription. Followers handle only direct gets, interest and pauses.
    pub fn handle_inbound(&mut self, kind: InboundKind, message: InboundMessage<'_>, now_ns: i64, out: &mut Effects) {
        let is_leader = self.env.is_leader();
        if kind == InboundKind::Sourced && self.env.config().metadata.site_bytes_max.is_some() {
            if let Some(error) = self.sourcing.check_site_limit(&message, self.contents.store().totals().bytes) {
                return self.reject_sourced(&message, &error, now_ns, out);
            }
        }
        let ctx = &mut self.env.context(out);
        let (consumers, mut consumer_ctx) = self.contents.consumer_context(now_ns, ctx);
        match kind {
            InboundKind::DirectGet => _ = self.direct_get(&message, Freshness::Current, out),
            InboundKind::Interest => consumers.handle_interest(&message, is_leader, &mut consumer_ctx),
            InboundKind::Pause => self.leader.paused = message.payload == [1],
            _ if !is_leader => {}
            InboundKind::DeadLetter => self.dead_letters.receive(message.payload, ctx.out),
            InboundKind::Ack => self.handle_acks(std::iter::once(message), now_ns, out),
            InboundKind::Pull => consumers.handle_pull(&message, &mut consumer_ctx),
            InboundKind::FlowControl => consumers.handle_flow_control(&message, &mut consumer_ctx),
            InboundKind::Undelivered => consumers.handle_undelivered(&message, &mut consumer_ctx),
            InboundKind::InboxGone => consumers.handle_inbox_gone(&message, &mut consumer_ctx),
            // The next leader asks for it again. So does this one after a failed transfer, because it finds a gap.
            InboundKind::Sourced if self.leader.has_ended_output(ctx.config) => {}
            InboundKind::Sourced => self.sourcing.receive(&message, now_ns, ctx),
            InboundKind::Publish | InboundKind::Packet => {}
        }
    }

    /// Handles an [`InboundKind::Sourced`] message while the node or the account has no space.
    pub fn reject_sourced(
        &mut self,
        message: &InboundMessage<'_>,
        error: &crate::api::ApiError,
        now_ns: i64,
        out: &mut Effects,
    ) {
        self.sourcing.reject(message, error, now_ns, &mut self.env.context(out));
    }

    /// A filter would pass over a message whose subject is unknown, so nothing is delivered until that is repaired.
    #[inline]
    pub(super) fn may_deliver(&self) -> bool {
        self.leader.may_deliver()
            && !self.is_busy()
            && !self.must_reopen()
            && self.contents.store().check_index().is_ok()
    }

    /// Delivers available messages. Call once per iteration, after input is handled and entries are applied, unless the
    /// receivers are backed up. Each consumer has a byte budget; [`Stream::next_due_ns`] reports remaining work.
    pub fn deliver(&mut self, now_ns: i64, out: &mut Effects) {
        self.deliver_within(u64::MAX, now_ns, out);
    }

    /// Like [`Stream::deliver`], for a step of at most so much work.
    pub fn deliver_within(&mut self, work: u64, now_ns: i64, out: &mut Effects) {
        if self.env.is_leader() && self.may_deliver() {
            self.update_noting(out);
            let ctx = &mut self.env.context(out);
            let (consumers, mut ctx) = self.contents.consumer_context(now_ns, ctx);
            ctx.step = ctx.step.min(ctx.store.begin_step(work));
            consumers.deliver(&mut ctx);
        }
    }

    /// Call when a load that [`BlockStorage::prefetch`] has started ends. Returns whether a consumer or a timer was waiting.
    pub fn on_loaded(&mut self) -> bool {
        let (consumers, letters) =
            (self.contents.consumers_mut().on_loaded(), self.dead_letters.outbox_mut().on_loaded());
        consumers | letters | self.leader.expiry_load.end() | self.leader.firing_load.end()
    }

    /// Returns whether `deliver` has consumers to serve.
    pub fn has_ready_consumers(&self) -> bool {
        self.env.is_leader() && self.contents.consumers().is_busy() && self.may_deliver()
    }

    /// A staged stream must stay as it was loaded, and its consumers cannot have clients yet.
    fn runs_timers(&self) -> bool {
        self.env.is_leader() && !self.env.config().is_staged()
    }

    /// Restored letters wait for the end of their restore, which may still fail.
    #[inline]
    fn dead_letters_due_ns(&self) -> i64 {
        match self.contents.loading() {
            Loading::Idle => self.dead_letters.outbox().due_ns(),
            Loading::InBatch | Loading::BetweenBatches => i64::MAX,
        }
    }

    /// Runs the timers that are due. Call [`Stream::deliver`] afterwards.
    pub fn tick(&mut self, now_ns: i64, out: &mut Effects) {
        if self.contents.store().write_error().is_some()
            && self.leader.begin_retry(now_ns)
            && self.contents.store_mut().retry_writes()
        {
            // Obsolete files are deleted after two checkpoints. A failure is retried later.
            let _result = self.checkpoint().and_then(|_| self.checkpoint());
        }
        if !self.runs_timers() {
            return;
        }
        let expiry = self.expiry_due_ns();
        self.leader.expiry_load.record(expiry.is_ok(), now_ns);
        if expiry.ok().flatten().is_some_and(|due_ns| due_ns <= now_ns) {
            self.leader.propose_time(now_ns, out);
        }
        self.propose_notes(now_ns, out);
        self.late_ttls.tick(now_ns, self.env.clock(), &mut self.contents, out);
        let is_letter_due = self.dead_letters_due_ns() <= now_ns;
        let ctx = &mut self.env.context(out);
        if is_letter_due {
            self.dead_letters.outbox_mut().tick(now_ns, self.contents.store_mut(), ctx);
        }
        let (consumers, mut ctx) = self.contents.consumer_context(now_ns, ctx);
        consumers.tick(&mut ctx);
    }

    /// Returns the deadline for the next `tick` and `deliver`. It is in the past if more can be delivered now.
    pub fn next_due_ns(&mut self) -> Option<i64> {
        let retry = self.contents.store().write_error().map(|_| self.leader.retry_due_ns());
        if self.has_ready_consumers() {
            return Some(i64::MIN);
        }
        if !self.runs_timers() {
            return retry;
        }
        let expiry = self.expiry_due_ns().unwrap_or(Some(self.leader.expiry_load.due_ns()));
        let expiry = expiry.into_iter().chain(self.schedules_due_ns()).min().unwrap_or(i64::MAX);
        let retry = retry.unwrap_or(i64::MAX).min(self.dead_letters_due_ns());
        let retry = retry.min(self.late_ttls.due_ns(self.env.clock())).min(self.notes_due_ns());
        Some(expiry.min(retry).min(self.contents.consumers().due_ns())).filter(|&due_ns| due_ns < i64::MAX)
    }

    /// Returns the first rule that a consumer's state breaks.
    pub fn check_consumer_invariants(&self) -> Result<(), String> {
        // A purge tells the consumers only at its end.
        if self.is_busy() {
            return Ok(());
        }
        self.contents.consumers().check_invariants(self.contents.store(), self.env.is_leader())
    }

    /// Returns when the next expiry needs a time record. Fails while the oldest message is being loaded.
    fn expiry_due_ns(&mut self) -> Result<Option<i64>, Unfinished> {
        if self.is_busy() {
            return Ok(None);
        }
        if self.must_record_correction() {
            return Ok(Some(self.leader.time_record_due_ns(i64::MIN)));
        }
        let (config, clock) = (self.env.config(), self.env.clock());
        let others = [self.publisher.due_ns(), self.ingest.expiry_due_ns(config.duplicate_window)];
        let others = others.into_iter().flatten().map(|time_ns| clock.to_timer(time_ns));
        let by_age = self.contents.expiry_due_ns(config, self.env.time_ns(), self.env.format())?;
        let expiry_ns = by_age.map(|time_ns| clock.ageing_due_ns(time_ns)).into_iter().chain(others).min();
        Ok(expiry_ns.map(|expiry_ns| self.leader.time_record_due_ns(expiry_ns)))
    }
}
