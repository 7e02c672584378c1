//! Takes a consumer's sample for its trend, and collects the messages that it has lost.
//! See `docs/design/operations.md#problems`.

use super::trend::{Sample, Situation, Trend, WINDOW_NS};
use super::{Consumer, ConsumerContext, ReplayPolicy};
use crate::api::{ConsumerLosses, ConsumerTrend, Discard, StreamConfig, WallClock};
use crate::encoding::times::parse_duration;
use crate::store::BlockStorage;

const DELAY_KEY: &str = "natsfleet.max_delay";
/// A client that has pulled within this time is still there.
const PULL_GAP_NS: i64 = 10_000_000_000;
/// A consumer without a durable name, and with at most this `inactive_threshold`, belongs to one client.
const TEMPORARY_NS: i64 = 600_000_000_000;
/// The oldest message fails if it needs this many deliveries.
const FAILING_DELIVERIES: u32 = 3;
/// With a delay or a back-off, and without `max_deliver`, it fails if it needs this many.
const FAILING_DELAYED_DELIVERIES: u32 = 10;
/// So many entries of the redelivery queue are searched for one that is still due.
const QUEUE_SEARCH_MAX: usize = 64;

/// The events since this node has led the consumer. They cost an increment each.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// A new leader cannot know how long nothing has happened, and clients need time to find it.
    pub(super) led_since_ns: i64,
    pub(super) pulled_ns: i64,
    refused_pull: Option<Box<RefusedPull>>,
    /// When a client last asked for more time, or for a delay, for the oldest unacknowledged message.
    pub(super) postponed_ns: i64,
    pub(super) stored: u64,
    pub(super) retried: u64,
    /// `retried` at the last survey.
    surveyed_retries: u64,
    /// Exists while the consumer has unfinished messages.
    watch: Option<Box<Watch>>,
}

impl Activity {
    pub(super) fn since(led_since_ns: i64) -> Self {
        Self { led_since_ns, ..Self::default() }
    }

    #[cold]
    pub(super) fn on_pull_refused(&mut self, status: &str, at_ns: i64) {
        self.refused_pull = Some(Box::new(RefusedPull { status: status.into(), at_ns }));
    }
}

#[derive(Debug)]
struct RefusedPull {
    status: String,
    at_ns: i64,
}

/// The messages that were lost since the last survey.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Losses {
    pub(super) overtaken: u64,
    pub(super) given_up: u64,
    pub(super) dead_lettered: u64,
}

#[derive(Debug, Default)]
struct Watch {
    trend: Trend,
    overtaken: u64,
    undelivered: Dated,
    unacknowledged: Dated,
    /// The last survey at which the consumer had a good reason not to deliver.
    excused_ns: i64,
    is_failing: bool,
}

/// A message, and its timestamp or else the time of the first survey that saw it.
#[derive(Debug, Default, Clone, Copy)]
struct Dated {
    seq: u64,
    time_ns: i64,
    is_timestamp: bool,
}

impl Dated {
    fn advance(&mut self, seq: u64, now_ns: i64) {
        if self.seq != seq {
            *self = Self { seq, time_ns: now_ns, is_timestamp: false };
        }
    }
}

impl Consumer {
    /// Notes, before `on_removed`, that a limit of the stream removes `count` messages that are in the same state as
    /// `seq`. Old messages that go before a new consumer could read them are no loss.
    #[inline]
    pub(crate) fn on_displaced(&mut self, seq: u64, count: u64, now_ns: i64) {
        let is_expected = seq > self.replay_to || now_ns - self.leader.activity.led_since_ns > PULL_GAP_NS;
        let is_unfinished = || {
            self.position.is_undelivered(seq) || self.position.pending.get(seq).is_some_and(|entry| !entry.ack_proposed)
        };
        self.leader.losses.overtaken += if is_expected && is_unfinished() { count } else { 0 };
    }

    /// Returns the losses since the last call, unless there were none or the consumer is abandoned.
    pub(crate) fn take_losses(&mut self, now_ns: i64) -> Option<ConsumerLosses> {
        let losses @ Losses { overtaken, given_up, dead_lettered } = std::mem::take(&mut self.leader.losses);
        self.leader.activity.watch.iter_mut().for_each(|watch| watch.overtaken += overtaken);
        (losses != Losses::default() && !self.is_abandoned(now_ns)).then(|| ConsumerLosses {
            name: self.name.clone(),
            overtaken,
            given_up,
            dead_lettered,
        })
    }

    /// Returns the summary of the last survey.
    pub(crate) fn trend(&self, now_ns: i64, clock: WallClock) -> Option<ConsumerTrend> {
        let Activity { watch, pulled_ns, refused_pull, .. } = &self.leader.activity;
        let watch = watch.as_ref()?;
        let refused = refused_pull.as_ref().filter(|refused| now_ns - refused.at_ns < PULL_GAP_NS);
        let last_pull_s = (*pulled_ns > 0).then(|| (now_ns - pulled_ns) as f64 / 1e9);
        Some(ConsumerTrend {
            last_pull_s,
            pull_error: refused.map(|refused| refused.status.clone()).unwrap_or_default(),
            failing_seq: if watch.is_failing { watch.unacknowledged.seq } else { 0 },
            since_ns: clock.to_wall_if_set(watch.trend.summary.since_ns),
            ..watch.trend.summary.clone()
        })
    }

    /// Takes a sample on the leader. A consumer without unfinished messages takes no memory for that.
    pub(crate) fn take_sample<B: BlockStorage>(&mut self, stream: &StreamConfig, ctx: &mut ConsumerContext<'_, B>) {
        let now_ns = ctx.now_ns;
        if self.is_abandoned(now_ns) {
            self.leader.activity.watch = None;
            return;
        }
        if self.is_counting(ctx.store, ctx.step) {
            return;
        }
        let (undelivered, unacknowledged) = (self.num_pending(ctx.store), self.position.pending.num_ack_pending());
        let Activity { retried, surveyed_retries, watch, .. } = &mut self.leader.activity;
        let has_retried = std::mem::replace(surveyed_retries, *retried) != *retried;
        if undelivered + unacknowledged as u64 == 0 && !has_retried && watch.is_none() {
            return;
        }
        let mut watch = self.leader.activity.watch.take().unwrap_or_default();
        self.date_oldest(&mut watch, undelivered > 0, ctx);
        let queued = if self.leader.redeliveries.is_empty() { 0 } else { self.position.pending.count_queued() };
        let sample = Sample {
            at_ns: now_ns,
            waiting: undelivered + queued as u64,
            unfinished: undelivered + unacknowledged as u64,
            stored: self.leader.activity.stored,
            overtaken: watch.overtaken,
            retried: self.leader.activity.retried,
            retention_share: retention_share(watch.undelivered, stream, ctx),
        };
        let situation = self.assess(&mut watch, unacknowledged.saturating_sub(queued), now_ns);
        watch.trend.update(sample, &situation);
        self.leader.activity.watch = Some(watch).filter(|watch| has_retried || !watch.trend.is_quiet());
    }

    /// Finds the oldest undelivered message and its timestamp. If that needs the disk, a later survey has it.
    fn date_oldest<B: BlockStorage>(&mut self, watch: &mut Watch, has_any: bool, ctx: &mut ConsumerContext<'_, B>) {
        let found = match has_any {
            false => Ok(None),
            true if self.is_ordered() => Ok(self.position.next_undelivered(0, &mut self.filter, ctx.store)),
            true => self.position.next(&mut self.filter, ctx.store, ctx.step),
        };
        let oldest = &mut watch.undelivered;
        found.into_iter().for_each(|seq| oldest.advance(seq.unwrap_or(0), ctx.now_ns));
        if oldest.seq > 0 && !oldest.is_timestamp && ctx.store.await_message(oldest.seq, ctx.step).is_ok() {
            if let Ok(Some(time_ns)) = ctx.store.time_of(oldest.seq) {
                (oldest.time_ns, oldest.is_timestamp) = (ctx.clock.to_timer(time_ns), true);
            }
        }
        ctx.store.end_disk_wait();
    }

    /// `timed` counts the unacknowledged messages whose timer is running.
    fn assess(&self, watch: &mut Watch, timed: usize, now_ns: i64) -> Situation {
        let (config, leader) = (&self.config, &self.leader);
        let is_resting =
            self.is_paused(now_ns) || (config.replay_policy == ReplayPolicy::Original && leader.wake_ns > now_ns);
        let waits_for_timers = timed > 0
            && leader.redeliveries.is_empty()
            && (self.is_at_max_ack_pending() || (self.is_ordered() && self.has_client(now_ns)));
        // A mirror or a source reports its own stall.
        if is_resting || waits_for_timers || config.direct || config.is_durable_sourcing() {
            watch.excused_ns = now_ns;
        }
        let queue = leader.redeliveries.iter().take(QUEUE_SEARCH_MAX);
        let due = queue.filter_map(|&seq| self.position.pending.get(seq)).find(|entry| entry.queued);
        let due_ns = due.map(|entry| entry.sent_ns.saturating_add(entry.wait_ns(config)).min(now_ns));
        let undelivered_ns = (watch.undelivered.seq > 0).then_some(watch.undelivered.time_ns);
        let oldest_ns = due_ns.into_iter().chain(undelivered_ns).min();
        let tolerated_ns = config.metadata.get(DELAY_KEY).and_then(|text| parse_duration(text.as_str()?)).unwrap_or(0);
        let idle_ns = oldest_ns.filter(|_| timed == 0 || !self.may_be_working(now_ns)).map(|oldest_ns| {
            oldest_ns.max(leader.delivered_ns).max(leader.activity.led_since_ns).max(watch.excused_ns)
        });
        let limit_ns = now_ns.saturating_sub(WINDOW_NS.max(tolerated_ns));
        let failing_ns = self.failing_since_ns(watch, now_ns).filter(|_| !is_resting);
        watch.is_failing = failing_ns.is_some_and(|since_ns| since_ns <= limit_ns);
        let stalled_since_ns =
            [idle_ns, failing_ns].into_iter().flatten().filter(|&since_ns| since_ns <= limit_ns).min();
        Situation {
            oldest_ns: oldest_ns.unwrap_or(0),
            tolerated_ns,
            stalled_since_ns: stalled_since_ns.unwrap_or(0),
            is_resting,
        }
    }

    /// Returns since when the oldest unacknowledged message has been redelivered without an end.
    fn failing_since_ns(&self, watch: &mut Watch, now_ns: i64) -> Option<i64> {
        let entry = self.position.pending.first()?;
        watch.unacknowledged.advance(entry.seq, now_ns);
        if self.config.max_deliver <= 0 && entry.deliveries() >= FAILING_DELAYED_DELIVERIES {
            return Some(watch.unacknowledged.time_ns);
        }
        let is_planned = entry.delay_ns > 0 || !self.config.backoff.is_empty() || self.config.max_deliver > 0;
        let since_ns = watch.unacknowledged.time_ns.max(self.leader.activity.postponed_ns);
        (!is_planned && entry.deliveries() >= FAILING_DELIVERIES).then_some(since_ns)
    }

    /// Returns whether a client may still be within its time for the last delivery, or for its last report of progress.
    pub(super) fn may_be_working(&self, now_ns: i64) -> bool {
        let wait_ns = self.config.backoff.iter().copied().fold(self.config.ack_wait, i64::max);
        self.position.pending.num_ack_pending() > 0 && now_ns - self.leader.delivered_ns < wait_ns
    }

    pub(super) fn has_client(&self, now_ns: i64) -> bool {
        let leader = &self.leader;
        leader.push.bound || !leader.waiting.list.is_empty() || now_ns - leader.activity.pulled_ns < PULL_GAP_NS
    }

    /// Returns whether the consumer's only client has left it to expire.
    fn is_abandoned(&self, now_ns: i64) -> bool {
        let is_temporary = (1..=TEMPORARY_NS).contains(&self.config.inactive_threshold);
        self.config.durable_name.is_empty() && is_temporary && !self.has_client(now_ns)
    }
}

/// Returns how close a message is to its removal by the stream's limits, or 0 if there is no message or no limit.
fn retention_share<B: BlockStorage>(oldest: Dated, stream: &StreamConfig, ctx: &ConsumerContext<'_, B>) -> f64 {
    let totals = ctx.store.totals();
    if oldest.seq == 0 {
        return 0.0;
    }
    let share = |used: f64, limit: i64| if limit > 0 { used / limit as f64 } else { 0.0 };
    let by_age = share(ctx.now_ns.saturating_sub(oldest.time_ns) as f64, stream.max_age);
    let span = |first: u64| totals.last_seq.saturating_sub(first) as f64 + 1.0;
    let newer = if stream.discard == Discard::Old { span(oldest.seq) / span(totals.first_seq) } else { 0.0 };
    let by_size = share(totals.messages as f64, stream.max_msgs).max(share(totals.bytes as f64, stream.max_bytes));
    by_age.max(newer * by_size).min(1.0)
}
