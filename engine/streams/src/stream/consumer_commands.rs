//! The commands that create, change and delete consumers.

use serde::Deserialize;
use serde_json::{json, Value};

use super::Stream;
use crate::api::{ApiError, Effects, StreamContext};
use crate::consumer::{Consumer, ConsumerConfig, ConsumerContext, ConsumerState, DeliverPolicy};
use crate::encoding::times::{format_time, parse_time};
use crate::error_codes::ErrorCode;
use crate::formats::Format;
use crate::retention::Contents;
use crate::store::{BlockStorage, Unreadable};

/// The commands that read stored messages, to find where a consumer starts.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum ReadingCommand {
    CreateConsumer(Box<CreateConsumer>),
    Reset(Reset),
}

/// Pins the messages that the command in `text` reads.
pub(super) fn pin_reads(text: &[u8], contents: &mut Contents<impl BlockStorage>) -> Result<(), Unreadable> {
    let start_ns = |config: &ConsumerConfig| {
        let is_by_time = config.deliver_policy == DeliverPolicy::ByStartTime;
        is_by_time.then(|| parse_time(&config.opt_start_time).unwrap_or(i64::MIN))
    };
    let consumers = contents.consumers_mut();
    let time_ns = match serde_json::from_slice(text) {
        Ok(ReadingCommand::CreateConsumer(create)) if consumers.by_name(create.name.as_bytes()).is_none() => {
            start_ns(&create.config)
        }
        Ok(ReadingCommand::Reset(reset)) if reset.seq > 0 => {
            consumers.by_name(reset.name.as_bytes()).and_then(|consumer| start_ns(&consumer.config))
        }
        _ => None,
    };
    time_ns.map_or(Ok(()), |time_ns| contents.store_mut().pin_seq_at(time_ns))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CreateConsumer {
    name: String,
    config: ConsumerConfig,
    #[serde(default)]
    created: String,
}

impl CreateConsumer {
    /// Proposes the leader's state that must precede an update in the log.
    pub(super) fn prepare(&self, contents: &mut Contents<impl BlockStorage>, ctx: &mut StreamContext<'_>) {
        if let Some(consumer) = contents.consumers_mut().by_name(self.name.as_bytes()) {
            consumer.prepare_update(&self.config, ctx);
        }
    }

    /// Returns the consumer's info if a response `is_awaited`, and otherwise only its name.
    pub(super) fn apply(
        self,
        is_awaited: bool,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<Value, ApiError> {
        let Self { name, config, created } = self;
        let unawaited = (!is_awaited).then(|| json!({"name": name}));
        let existing = contents
            .consumers_mut()
            .by_name(name.as_bytes())
            .map(|consumer| (consumer.number, consumer.first_needed()));
        let number = match existing {
            Some((number, first)) => {
                contents.consumers_mut().update(number, |consumer| consumer.update(config, ctx));
                contents.release_from(first, ctx);
                number
            }
            None => {
                let number = contents.consumers_mut().next_number();
                let created = if created.is_empty() { format_time(ctx.time_ns) } else { created };
                let consumer = Consumer::new((number, name, created), config, contents.store_mut(), ctx);
                contents.consumers_mut().add(consumer);
                contents.consumers_mut().set_consumer_leader(number, ctx.is_leader, ctx.setup, ctx.time_ns);
                number
            }
        };
        unawaited.map_or_else(|| consumer_info(number, contents, ctx), Ok)
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DeleteConsumer {
    name: String,
}

impl DeleteConsumer {
    pub(super) fn apply(
        &self,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<Value, ApiError> {
        let mut consumer = contents.consumers_mut().remove(&self.name).ok_or_else(consumer_not_found)?;
        consumer.cancel_requests("409 Consumer Deleted", ctx.setup.account, ctx.out);
        contents.on_consumer_deleted(consumer.first_needed(), ctx);
        Ok(json!({"success": true}))
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Pause {
    name: String,
    #[serde(default)]
    pause_until: String,
}

impl Pause {
    pub(super) fn apply(
        &self,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) -> Result<Value, ApiError> {
        let consumer = contents.consumers_mut().by_name(self.name.as_bytes()).ok_or_else(consumer_not_found)?;
        let until_ns = parse_time(&self.pause_until).unwrap_or(i64::MIN);
        consumer.pause(until_ns, ctx.time_ns);
        if ctx.format >= Format::V2 {
            consumer.config.refresh_api_level();
        }
        let (number, paused) = (consumer.number, consumer.is_paused(ctx.time_ns));
        contents.consumers_mut().wake(number);
        let until = format_time(until_ns);
        Ok(match paused {
            true => json!({"paused": true, "pause_until": until, "pause_remaining": until_ns - ctx.time_ns}),
            false => json!({"paused": false, "pause_until": until}),
        })
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Reset {
    name: String,
    #[serde(default)]
    seq: u64,
}

impl Reset {
    /// Proposes the unrecorded deliveries, which move the ack floor of a consumer without acks.
    pub(super) fn prepare(&self, contents: &mut Contents<impl BlockStorage>, out: &mut Effects) {
        if let Some(consumer) = contents.consumers_mut().by_name(self.name.as_bytes()) {
            consumer.record_deliveries(out);
        }
    }

    pub(super) fn apply(
        &self,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<Value, ApiError> {
        let consumer = contents.consumers_mut().by_name(self.name.as_bytes()).ok_or_else(consumer_not_found)?;
        let (number, floor, first) = (consumer.number, consumer.ack_floor(), consumer.first_needed());
        if self.seq > 0 {
            let reject = |reason: &str| Err(ApiError::new(ErrorCode::ResetInvalid, format!("invalid reset: {reason}")));
            use crate::consumer::DeliverPolicy::{All, ByStartSequence, ByStartTime};
            match consumer.config.deliver_policy {
                All => {}
                ByStartSequence if self.seq < consumer.config.opt_start_seq => return reject("below start seq"),
                ByStartSequence => {}
                ByStartTime => {
                    let start = parse_time(&consumer.config.opt_start_time).unwrap_or(i64::MIN);
                    let end = (ctx.format >= Format::V2).then_some(contents.store().totals().last_seq + 1);
                    if contents.store_mut().pinned_seq_at(start).or(end).is_some_and(|first| self.seq < first) {
                        return reject("below start time");
                    }
                }
                _ => return reject("not allowed"),
            }
        }
        let before = if self.seq > 0 { self.seq - 1 } else { floor };
        contents.consumers_mut().update(number, |consumer| consumer.reset(before));
        contents.release_from(first, ctx);
        let mut info = consumer_info(number, contents, ctx)?;
        if let Some(object) = info.as_object_mut() {
            object.insert("reset_seq".to_string(), (before + 1).into());
        }
        Ok(info)
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SetState {
    name: String,
    state: ConsumerState,
}

impl SetState {
    pub(super) fn apply(
        &self,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<Value, ApiError> {
        let (consumers, consumer_ctx) = contents.consumer_context(ctx.time_ns, ctx);
        let ConsumerContext { store, now_ns, format, .. } = consumer_ctx;
        let consumer = consumers.by_name(self.name.as_bytes()).ok_or_else(consumer_not_found)?;
        let (number, first) = (consumer.number, consumer.first_needed());
        consumers.update(number, |consumer| consumer.set_state(&self.state, store, now_ns, format));
        consumers.check_refiltered(number, store);
        contents.release_from(first, ctx);
        Ok(json!({}))
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Unpin {
    name: String,
    group: String,
}

impl Unpin {
    pub(super) fn apply(
        &self,
        now_ns: i64,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<Value, ApiError> {
        let (consumers, mut ctx) = contents.consumer_context(now_ns, ctx);
        let consumer = consumers.by_name(self.name.as_bytes()).ok_or_else(consumer_not_found)?;
        if !consumer.config.priority_groups.contains(&self.group) {
            let text = "Provided priority group does not exist for this consumer";
            return Err(ApiError::new(ErrorCode::PriorityGroupUnknown, text));
        }
        consumer.unpin(&self.group, "admin", &mut ctx);
        let number = consumer.number;
        consumers.wake(number);
        Ok(json!({}))
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Keeps the time left until each redelivery after the wall clock was stepped. Call before `set_leader(true)`.
    pub fn shift_consumer_timers(&mut self, step_ns: i64) {
        self.contents.consumers_mut().iter_mut().for_each(|consumer| consumer.shift_timers(step_ns));
    }
}

fn consumer_info(
    number: u32,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &mut StreamContext<'_>,
) -> Result<Value, ApiError> {
    let (consumers, mut ctx) = contents.consumer_context(ctx.time_ns, ctx);
    let consumer = consumers.get_mut(number).ok_or_else(consumer_not_found)?;
    Ok(consumer.info(&mut ctx))
}

fn consumer_not_found() -> ApiError {
    ApiError::from(ErrorCode::ConsumerNotFound)
}
