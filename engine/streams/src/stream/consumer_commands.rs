//! The commands that create, change and delete consumers.

use super::command_records::{CommandV1, CreateConsumer, DeleteConsumer, Pause, Reset, SetState};
use super::Stream;
use crate::api::{ApiError, CommandReply, ConsumerView, Effects, PauseResult, StreamContext};
use crate::consumer::{
    skips_old_revisions, Consumer, ConsumerConfig, ConsumerContext, DeliverPolicy, Ending, InitialSearch,
};
use crate::encoding::times::{format_time, parse_time};
use crate::formats::Rule;
use crate::retention::{Contents, Needed};
use crate::store::{BlockStorage, Halt, Step, Unfinished};
use natsfleet_core::protocol::error_codes::ErrorCode;

/// Pins the messages that a command reads to find where a consumer starts.
pub(super) fn pin_reads(
    command: &CommandV1,
    step: Step,
    contents: &mut Contents<impl BlockStorage>,
) -> Result<(), Halt> {
    let start_ns = |config: &ConsumerConfig| {
        let is_by_time = config.deliver_policy == DeliverPolicy::ByStartTime;
        is_by_time.then(|| parse_time(&config.opt_start_time).unwrap_or(i64::MIN))
    };
    let consumers = contents.consumers_mut();
    let time_ns = match command {
        CommandV1::CreateConsumer(create) if consumers.committed(&create.name).is_none() => start_ns(&create.config),
        CommandV1::Reset(reset) if reset.seq > 0 => {
            consumers.by_name(reset.name.as_bytes()).and_then(|consumer| start_ns(&consumer.config))
        }
        _ => None,
    };
    time_ns.map_or(Ok(()), |time_ns| contents.store_mut().pin_seq_at(time_ns, step))
}

/// Does one step of the search for the messages with which a command's consumer starts, or starts again.
pub(super) fn find_initial_seqs(
    command: &mut CommandV1,
    (search, step): (&mut InitialSearch, Step),
    contents: &mut Contents<impl BlockStorage>,
    ctx: &StreamContext<'_>,
) -> Result<(), Unfinished> {
    let (consumers, store) = (contents.consumers(), contents.store());
    match command {
        CommandV1::CreateConsumer(create) if create.start.is_none() && consumers.committed(&create.name).is_none() => {
            create.initial_seqs = search.advance(&create.config, store, step, ctx)?;
        }
        CommandV1::Reset(reset) if reset.seq == 0 && ctx.format.has(Rule::RESETS_SKIP_OLD_REVISIONS) => {
            let config = consumers.committed(&reset.name).map(|consumer| &consumer.config);
            if let Some(config) = config.filter(|config| skips_old_revisions(config, ctx)) {
                reset.last_seqs = Some(search.advance(config, store, step, ctx)?);
            }
        }
        _ => {}
    }
    Ok(())
}

impl CreateConsumer {
    /// Proposes the leader's state that must precede an update in the log.
    pub(super) fn prepare(&self, contents: &mut Contents<impl BlockStorage>, ctx: &mut StreamContext<'_>) {
        if let Some(consumer) = contents.consumers_mut().by_name(self.name.as_bytes()) {
            consumer.prepare_update(&self.config, ctx);
        }
    }

    /// Returns the consumer's state only if a response `is_awaited`.
    pub(super) fn apply(
        self,
        is_awaited: bool,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<CommandReply, ApiError> {
        let Self { name, config, created, initial_seqs, start } = self;
        let early = contents.consumers_mut().take_early();
        let existing = contents.consumers().find(&name).map(|consumer| (consumer.number, Needed::by(consumer, ctx)));
        let number = match existing {
            Some((number, needed)) => {
                let (last_seq, mut may_need_less) = (contents.store().totals().last_seq, false);
                contents
                    .consumers_mut()
                    .update(number, last_seq, |consumer| may_need_less = consumer.update(*config, ctx));
                if may_need_less || !ctx.format.has(Rule::RELEASES_BY_FILTER) {
                    contents.release_needed(needed, ctx);
                }
                number
            }
            None => {
                let number = contents.consumers_mut().next_number();
                let created = if created.is_empty() { format_time(ctx.time_ns) } else { created };
                let mut consumer =
                    Consumer::new((number, name, created), (*config, initial_seqs), contents.store_mut(), ctx);
                start.inspect(|start| consumer.start_at(start));
                match early {
                    Some(early) => consumer.continue_from(early),
                    None => consumer.set_leader(ctx.is_leader, ctx.setup, ctx.now_ns),
                }
                contents.consumers_mut().add(consumer);
                if ctx.is_leader {
                    contents.consumers_mut().wake(number);
                }
                number
            }
        };
        match is_awaited {
            true => view(number, contents, ctx).map(CommandReply::CreateConsumer),
            false => Ok(CommandReply::Done(())),
        }
    }
}

impl DeleteConsumer {
    pub(super) fn apply(
        &self,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<CommandReply, ApiError> {
        let listed = contents.consumers().visible_count();
        let mut consumer = contents.consumers_mut().remove(&self.name).ok_or_else(consumer_not_found)?;
        if contents.consumers().visible_count() < listed {
            contents.consumers_mut().last_deletion_ns = ctx.time_ns;
        }
        consumer.end_requests(Ending::ConsumerDeleted, ctx.setup.account, ctx.out);
        contents.on_consumer_deleted(&consumer, ctx);
        Ok(CommandReply::Done(()))
    }
}

impl Pause {
    pub(super) fn apply(
        &self,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) -> Result<CommandReply, ApiError> {
        let consumer = contents.consumers_mut().by_name(self.name.as_bytes()).ok_or_else(consumer_not_found)?;
        let until_ns = parse_time(&self.pause_until).unwrap_or(i64::MIN);
        consumer.pause(until_ns, ctx);
        let (number, paused) = (consumer.number, consumer.is_paused(ctx.entry_timer_ns()));
        contents.consumers_mut().wake(number);
        let pause_remaining = if paused { until_ns - ctx.time_ns } else { 0 };
        Ok(CommandReply::Pause(PauseResult { paused, pause_until: format_time(until_ns), pause_remaining }))
    }
}

impl Reset {
    /// Proposes the unrecorded deliveries, which move the ack floor of a consumer without acks.
    pub(super) fn prepare(&self, contents: &mut Contents<impl BlockStorage>, out: &mut Effects) {
        if let Some(consumer) = contents.consumers_mut().by_name(self.name.as_bytes()) {
            consumer.record_deliveries(out);
        }
    }

    pub(super) fn apply(
        self,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<CommandReply, ApiError> {
        let consumer = contents.consumers_mut().by_name(self.name.as_bytes()).ok_or_else(consumer_not_found)?;
        let (number, floor, needed) = (consumer.number, consumer.ack_floor(), Needed::by(consumer, ctx));
        if self.seq > 0 {
            let reject = |reason: &str| Err(ApiError::new(ErrorCode::ResetInvalid, format!("invalid reset: {reason}")));
            use crate::consumer::DeliverPolicy::{All, ByStartSequence, ByStartTime};
            match consumer.config.deliver_policy {
                All => {}
                ByStartSequence if self.seq < consumer.config.opt_start_seq => return reject("below start seq"),
                ByStartSequence => {}
                ByStartTime => {
                    let start = parse_time(&consumer.config.opt_start_time).unwrap_or(i64::MIN);
                    let end =
                        ctx.format.has(Rule::EXACT_START_POSITIONS).then_some(contents.store().totals().last_seq + 1);
                    if contents.store_mut().pinned_seq_at(start).or(end).is_some_and(|first| self.seq < first) {
                        return reject("below start time");
                    }
                }
                _ => return reject("not allowed"),
            }
        }
        let before = if self.seq > 0 { self.seq - 1 } else { floor };
        let last_seq = contents.store().totals().last_seq;
        contents.consumers_mut().update(number, last_seq, |consumer| {
            consumer.reset(before);
            if let Some(last_seqs) = self.last_seqs {
                consumer.limit_to(last_seqs, last_seq);
            }
        });
        contents.release_needed(needed, ctx);
        let mut view = view(number, contents, ctx)?;
        view.reset_seq = before + 1;
        Ok(CommandReply::Reset(view))
    }
}

impl SetState {
    pub(super) fn apply(
        &self,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<CommandReply, ApiError> {
        let consumer = contents.consumers_mut().by_name(self.name.as_bytes()).ok_or_else(consumer_not_found)?;
        // The earlier parts have released nothing.
        let from = if self.state.part.is_some() { 0 } else { consumer.first_needed() };
        let needed = if self.state.part.is_some() { Needed::all(0) } else { Needed::by(consumer, ctx) };
        let number = consumer.number;
        let (consumers, consumer_ctx) = contents.consumer_context(ctx.now_ns, ctx);
        let ConsumerContext { store, now_ns, clock, format, .. } = consumer_ctx;
        let mut is_outside_filter = false;
        consumers.update(number, store.totals().last_seq, |consumer| {
            is_outside_filter = consumer.set_state(&self.state, store, (now_ns, clock), format);
        });
        if is_outside_filter {
            consumers.mark_refiltered(number);
        }
        match self.state.is_complete() {
            true => contents.release_after_positioning(from, needed, ctx),
            false => contents.forget_checked(),
        }
        Ok(CommandReply::Done(()))
    }
}

/// Unpins the client of a consumer's priority group.
pub(super) fn unpin(
    name: &str,
    group: &str,
    now_ns: i64,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &mut StreamContext<'_>,
) -> Result<(), ApiError> {
    let (consumers, mut ctx) = contents.consumer_context(now_ns, ctx);
    let consumer = consumers.by_name(name.as_bytes()).ok_or_else(consumer_not_found)?;
    if !consumer.config.priority_groups.iter().any(|known| known == group) {
        let text = "Provided priority group does not exist for this consumer";
        return Err(ApiError::new(ErrorCode::PriorityGroupUnknown, text));
    }
    consumer.unpin(group, "admin", &mut ctx);
    let number = consumer.number;
    consumers.wake(number);
    Ok(())
}

impl<B: BlockStorage> Stream<B> {
    /// Moves the redelivery timers to a clock that is `step_ns` ahead of theirs. Call before `set_leader(true)`.
    pub fn shift_consumer_timers(&mut self, step_ns: i64) {
        self.contents.consumers_mut().iter_mut().for_each(|consumer| consumer.shift_timers(step_ns));
    }
}

pub(super) fn view(
    number: u32,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &mut StreamContext<'_>,
) -> Result<Box<ConsumerView>, ApiError> {
    let (consumers, ctx) = contents.consumer_context(ctx.now_ns, ctx);
    let consumer = consumers.get_mut(number).ok_or_else(consumer_not_found)?;
    Ok(Box::new(consumer.view(&ctx)))
}

fn consumer_not_found() -> ApiError {
    ApiError::from(ErrorCode::ConsumerNotFound)
}
