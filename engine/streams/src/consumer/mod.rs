//! JetStream consumers.
//!
//! The replicated state is the [`position`]. [`LeaderState`] exists only on the leader and is reset when leadership
//! changes. A consumer accesses its stream only through a [`ConsumerContext`].

mod ack;
mod ack_numbers;
mod ack_runs;
mod confirmation;
mod confirmed;
mod dead_letter;
mod deliver;
mod dispatch;
mod displaced_blocks;
mod early;
mod feed;
mod gap;
mod handlers;
mod holds;
mod info;
mod initial_seqs;
mod invariants;
mod key_order;
mod key_queues;
mod key_rule;
mod key_search;
mod listing;
mod noting;
mod number_list;
mod pacing;
mod passed_over;
mod pending;
mod position;
mod priority_groups;
mod progress;
mod pull;
mod push;
mod recent;
mod registry;
mod removal_scan;
mod stale_deliveries;
mod start;
mod state;
mod status;
mod survey;
mod table;
mod takeover;
mod timer_sweep;
mod timers;
mod trend;
mod unsent;
mod vanished;
mod watcher_failures;

use std::collections::VecDeque;
use std::sync::Arc;

use natsfleet_core::collections::hash::Rng;

pub use crate::api::{AckPolicy, ConsumerConfig, DeliverPolicy, PriorityPolicy, ReplayPolicy};
pub(crate) use ack_numbers::AckNumbers;
pub use ack_runs::expanded_bytes;
pub(crate) use ack_runs::AckRuns;
pub(crate) use confirmation::asks_for_confirmation;
pub(crate) use confirmed::{logs_confirmations, Confirmed};
pub(crate) use dead_letter::{DeadLetterGate, GiveUpRecord};
pub(crate) use feed::{FULL_HEADER, NEW_COPY};
pub(crate) use handlers::AckRecord;
pub(crate) use initial_seqs::InitialSeqs;
pub(crate) use pending::RemovedSeqs;
#[cfg(test)]
pub(crate) use pending::PENDING_VISITS;
pub(crate) use recent::RecentDeliveries;
pub(crate) use registry::Consumers;
pub(crate) use start::{skips_old_revisions, InitialSearch};
pub(crate) use state::StateDraft;
pub(crate) use status::Ending;
pub(crate) use vanished::{is_deletion, is_key};
pub(crate) use watcher_failures::Failure;

use crate::api::{Effects, StreamContext, StreamSetup, WallClock};
use crate::encoding::binary::{push_string, Reader};
use crate::encoding::pieces::Pieces;
use crate::entry::{push_record, RecordKind};
use crate::formats::{Format, Rule};
use crate::history::{Corrections, History};
use crate::store::{BlockStorage, Filter, Step, Store, Tally};
pub(crate) use early::EarlyStart;
use holds::Holds;
use key_rule::KeyRule;
use key_search::KeySearch;
use pending::Section;
use position::Position;
use priority_groups::Pin;
use pull::{WaitQueue, NEVER};
use push::PushState;

/// The stream's store, output and clock, borrowed for one call.
pub(crate) struct ConsumerContext<'a, B: BlockStorage> {
    pub(crate) store: &'a mut Store<B>,
    /// All consumers of the call share it.
    pub(crate) step: Step,
    pub(crate) out: &'a mut Effects,
    pub(crate) setup: &'a StreamSetup,
    pub(crate) recent_deliveries: &'a mut RecentDeliveries,
    pub(crate) ack_numbers: &'a mut AckNumbers,
    /// The last record of acks that this call has proposed.
    pub(crate) open_acks: Option<ack_runs::OpenAcks>,
    pub(crate) rng: &'a mut Rng,
    /// The monotonic time, which all of a consumer's timers and times are on.
    pub(crate) now_ns: i64,
    pub(crate) clock: WallClock,
    pub(crate) format: Format,
    /// The name of the stream's copy, and what it has stored.
    pub(crate) copy: Option<&'a str>,
    pub(crate) confirmed: &'a mut Confirmed,
    pub(crate) history: &'a History,
    /// The stream is a mirror that is being rebuilt, so nothing is delivered.
    pub(crate) is_withheld: bool,
    /// The stream is a mirror that may yet get a value for a key that has vanished, so markers wait.
    pub(crate) may_lack_keys: bool,
    /// The stream is a copy that may have stand-ins for values that were too large.
    pub(crate) has_uncopied: bool,
    pub(crate) corrections: &'a Corrections,
}

/// Maximum length of a `DeliveryRun`.
const RUN_MAX: u32 = 1 << 20;

/// Consecutive deliveries, as the log records them and their acks.
#[derive(Debug, Clone, Copy)]
struct DeliveryRun {
    seq: u64,
    consumer_seq: u64,
    length: u32,
}

impl DeliveryRun {
    #[inline]
    fn read(rest: &mut Reader<'_>) -> Option<Self> {
        Some(Self { seq: rest.u64()?, consumer_seq: rest.u64()?, length: rest.u32()?.min(RUN_MAX) })
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.seq.to_le_bytes());
        out.extend_from_slice(&self.consumer_seq.to_le_bytes());
        out.extend_from_slice(&self.length.to_le_bytes());
    }

    /// Returns whether this delivery would be the next one of the run. A client's ack can name any numbers.
    #[inline]
    fn is_followed_by(&self, seq: u64, consumer_seq: u64) -> bool {
        let length = u64::from(self.length);
        self.seq.checked_add(length) == Some(seq) && self.consumer_seq.checked_add(length) == Some(consumer_seq)
    }
}

/// Consumer state that is not replicated.
#[derive(Debug, Default)]
struct LeaderState {
    stale_deliveries: stale_deliveries::StaleDeliveries,
    /// For a consumer that is ordered by key: the deliveries that wait for the log.
    unsent: unsent::Unsent,
    /// Why a watcher cannot go on. It outlasts a change of leader.
    failure: Option<Failure>,
    /// Followers and checkpoints have these too, so that a listing stays complete through a change of leader.
    replaced: listing::Replaced,
    /// For a watcher of a mirror: the subjects that the origin has removed. Followers note them too.
    markers: VecDeque<Arc<[u8]>>,
    /// The places in the mirror's list of vanished keys that a resumed watcher has yet to be told of.
    missed: Option<std::ops::Range<u64>>,
    /// For the consumer of a natsfleet mirror or source.
    feed: Option<Box<feed::Feed>>,
    /// Sequences to redeliver before any new message.
    redeliveries: VecDeque<u64>,
    /// Cached count of undelivered messages, computed on demand. A follower drops it when it applies a delivery.
    num_pending: Option<u64>,
    runs: Vec<DeliveryRun>,
    /// Delivery time of the oldest run.
    runs_since_ns: i64,
    waiting: WaitQueue,
    noted: Option<Box<noting::Noted>>,
    /// An earlier leader may have delivered the messages up to this sequence without logging that.
    inherited_until: u64,
    requests: u32,
    push: PushState,
    pacing: pacing::Pacing,
    holds: Holds,
    pin: Option<Pin>,
    /// Built when a consumer that is ordered by key first needs it.
    key_search: Option<Box<KeySearch>>,
    /// The last search for a receiver found no message to deliver up to this sequence.
    scanned_to: u64,
    /// A search has reached the end of the stream since the last delivery or new receiver.
    has_scanned: bool,
    /// The last delivery pass ended with one step of a long count or search.
    is_searching: bool,
    /// The stream removed a pending message since the last delivery pass.
    lost_pending: bool,
    /// No ack wait expires before this time.
    ack_due_ns: i64,
    sweep: Option<timer_sweep::TimerSweep>,
    /// The last step has not found all messages whose ack wait has expired. New messages wait for those.
    is_expiring: bool,
    /// Earliest time of the next delivery; 0 if it is not delayed.
    wake_ns: i64,
    /// The end of a load ends that delay.
    awaits_load: bool,
    /// Time of the last delivery or timer restart. Once that is logged, every replica has the time of its entry here.
    delivered_ns: i64,
    /// For `ReplayPolicy::Original`: when the previous message was sent, and its timestamp.
    replay_sent_ns: i64,
    replayed_ns: i64,
    /// Time of the last ack, or of the last removal of a pending message. It follows the log like `delivered_ns`.
    acked_ns: i64,
    /// Time of the last client activity.
    active_ns: i64,
    /// Since when delivery has been possible but has not happened.
    stuck_since_ns: i64,
    activity: survey::Activity,
    losses: survey::Losses,
    /// Whether the consumer is in the registry's ready list.
    queued: bool,
    /// The deadline registered in the registry's timer heap.
    scheduled_ns: i64,
}

/// A push or pull consumer.
#[derive(Debug)]
pub(crate) struct Consumer {
    pub(crate) number: u32,
    pub(crate) name: String,
    created: String,
    pub(crate) config: ConsumerConfig,
    /// `config` as checkpoints hold it. Encoding it anew would take most of the time to save a consumer, so only this
    /// module changes `config`, and renews this copy.
    stored_config: Box<[u8]>,
    filter: Filter,
    /// Every replica keeps it up to date, so that a new leader need not count the pending messages.
    tally: Tally,
    position: Position,
    /// `i64::MIN` when it is not paused. It moves when the wall clock is stepped.
    paused_until_ns: i64,
    /// The stream's last sequence at creation. Only messages up to it are replayed at their original rate.
    replay_to: u64,
    ack_prefixes: ack::Prefixes,
    pub(crate) dead_letter_gate: DeadLetterGate,
    leader: LeaderState,
    /// The registry's last subject lookup that matched this consumer.
    last_lookup: u64,
    /// The log may still bring deliveries of messages up to this sequence that an earlier filter selected.
    earlier_filter_until: u64,
    /// Set while the stream is busy with a record of deliveries that pass over many messages.
    gap: Option<Box<gap::Gap>>,
    /// Only the leader has it so far.
    is_early: bool,
}

fn build_filter(config: &ConsumerConfig) -> Filter {
    Filter::new(config.filters().into_iter().map(str::as_bytes))
}

fn encode_config(config: &ConsumerConfig) -> Box<[u8]> {
    serde_json::to_vec(config).unwrap_or_default().as_slice().into()
}

impl Consumer {
    /// `initial_seqs` is the result of an [`InitialSearch`].
    pub(crate) fn new<B: BlockStorage>(
        (number, name, created): (u32, String, String),
        (config, initial_seqs): (ConsumerConfig, InitialSeqs),
        store: &mut Store<B>,
        ctx: &StreamContext<'_>,
    ) -> Self {
        let mut filter = build_filter(&config);
        let position = Position::start(&config, initial_seqs, store, ctx);
        let replay_to = store.totals().last_seq;
        filter.track_from(replay_to + 1);
        let mut consumer = Self::from_parts((number, name, created), config, (filter, position, replay_to), ctx.setup);
        consumer.tally = Tally::none_from(replay_to + 1);
        consumer.configure_order(ctx.format);
        consumer.shift_pause(-ctx.clock.offset_ns);
        consumer
    }

    fn from_parts(
        (number, name, created): (u32, String, String),
        config: ConsumerConfig,
        (filter, position, replay_to): (Filter, Position, u64),
        setup: &StreamSetup,
    ) -> Self {
        let paused_until_ns = crate::encoding::times::parse_time(&config.pause_until).unwrap_or(i64::MIN);
        let ack_prefixes = ack::Prefixes::new(setup, &name);
        let leader = LeaderState::default();
        Self {
            number,
            name,
            created,
            stored_config: encode_config(&config),
            config,
            filter,
            tally: Tally::default(),
            position,
            paused_until_ns,
            replay_to,
            ack_prefixes,
            dead_letter_gate: DeadLetterGate::Off,
            leader,
            last_lookup: 0,
            earlier_filter_until: 0,
            gap: None,
            is_early: false,
        }
    }

    /// Starts or stops delivering.
    pub(crate) fn set_leader(&mut self, is_leader: bool, setup: &StreamSetup, now_ns: i64) {
        let bound = self.leader.push.bound;
        self.leader = LeaderState {
            push: PushState::new(&self.config, setup.payload_bytes_max, now_ns),
            ack_due_ns: NEVER,
            active_ns: now_ns,
            activity: survey::Activity::since(now_ns),
            losses: self.leader.losses,
            failure: self.leader.failure,
            scheduled_ns: NEVER,
            delivered_ns: self.leader.delivered_ns,
            acked_ns: self.leader.acked_ns,
            replaced: std::mem::take(&mut self.leader.replaced),
            markers: std::mem::take(&mut self.leader.markers),
            ..LeaderState::default()
        };
        self.leader.push.bound = bound;
        self.leader.push.heartbeat_due_ns = self.next_heartbeat_ns(now_ns);
        if !self.is_paused(now_ns) {
            self.paused_until_ns = i64::MIN; // avoids a second resume advisory
        }
        if !is_leader {
            self.position.discard_uncommitted();
            return;
        }
        self.position.pending.stop_timers();
        self.resume_timers(now_ns);
    }

    /// Applies a new configuration. Its effect on the position is the same on every replica.
    /// Returns whether the consumer may no longer need some messages, because its filter has changed or it has restarted.
    pub(crate) fn update(&mut self, config: ConsumerConfig, ctx: &StreamContext<'_>) -> bool {
        let config = ConsumerConfig { pause_until: self.config.pause_until.clone(), ..config };
        let has_new_filter = config.filters() != self.config.filters();
        if has_new_filter {
            self.filter = build_filter(&config);
            self.position.initial_seqs.forget_counts();
            self.leader.num_pending = None;
        }
        self.leader.push.set_rate(config.rate_limit_bps);
        self.stored_config = encode_config(&config);
        let previous = std::mem::replace(&mut self.config, config);
        if ctx.is_leader {
            self.adapt_delivery(&previous, ctx.now_ns);
        }
        // The API refuses such a change, after which the position would not say what is left to deliver.
        let (rule, previous_rule) = (KeyRule::of(&self.config), KeyRule::of(&previous));
        let is_reordered =
            ctx.format.has(Rule::KEY_ORDER) && (rule != previous_rule || (rule.is_some() && has_new_filter));
        if is_reordered {
            self.configure_order(ctx.format);
        }
        let restarts = is_reordered || self.config.is_durable_sourcing();
        if restarts {
            self.reset(self.position.ack_floor.stream);
        }
        has_new_filter || restarts
    }

    /// Brings timers, the pin and pending messages in line with an updated configuration.
    fn adapt_delivery(&mut self, previous: &ConsumerConfig, now_ns: i64) {
        let Self { config, leader, position, .. } = self;
        if config.inactive_threshold != previous.inactive_threshold {
            leader.active_ns = now_ns;
        }
        if config.priority_policy != PriorityPolicy::PinnedClient {
            leader.pin = None;
        }
        let has_new_wait = (config.ack_wait, &config.backoff) != (previous.ack_wait, &previous.backoff);
        if config.deliver_subject != previous.deliver_subject {
            leader.push.reset_window();
            leader.holds = Holds::default();
            let pending: Vec<u64> = position.pending.iter().map(|entry| entry.seq).collect();
            pending.into_iter().for_each(|seq| self.queue_redelivery(seq));
        }
        if has_new_wait {
            self.adapt_timers(now_ns);
        }
    }

    /// Pauses until `until_ns`. A past time resumes the consumer, and `i64::MIN` also clears `pause_until`.
    pub(crate) fn pause(&mut self, until_ns: i64, ctx: &StreamContext<'_>) {
        self.paused_until_ns = if until_ns > ctx.time_ns { ctx.clock.to_timer(until_ns) } else { i64::MIN };
        self.config.pause_until =
            if until_ns == i64::MIN { String::new() } else { crate::encoding::times::format_time(until_ns) };
        if ctx.format.has(Rule::PAUSE_SETS_API_LEVEL) {
            self.config.refresh_api_level();
        }
        self.stored_config = encode_config(&self.config);
    }

    /// Moves the end of a pause. Returns false if there is none.
    fn shift_pause(&mut self, by_ns: i64) -> bool {
        let has_pause = self.paused_until_ns != i64::MIN;
        self.paused_until_ns = self.paused_until_ns.saturating_add(if has_pause { by_ns } else { 0 });
        has_pause
    }

    pub(crate) fn is_paused(&self, now_ns: i64) -> bool {
        self.paused_until_ns > now_ns
    }

    pub(crate) fn filter(&self) -> &Filter {
        &self.filter
    }

    /// Returns the first stream sequence that the consumer may still need.
    pub(crate) fn first_needed(&self) -> u64 {
        self.position.exhausted.first().map_or(u64::MAX, |seq| *seq).min(self.ack_floor() + 1)
    }

    /// Iterates over the messages of which the log has a delivery and no ack.
    pub(crate) fn unacknowledged(&self) -> impl Iterator<Item = u64> + '_ {
        self.position.unacknowledged()
    }

    /// Returns the stream sequence of the ack floor.
    pub(crate) fn ack_floor(&self) -> u64 {
        self.position.ack_floor.stream
    }

    /// Counts a newly stored message that matches the filter.
    #[inline]
    pub(crate) fn on_stored(&mut self, seq: u64) {
        self.filter.on_match_stored(seq, self.position.delivered.stream + 1);
        self.tally.on_stored(seq);
        self.leader.activity.stored += 1;
        if let Some(num_pending) = &mut self.leader.num_pending {
            *num_pending += 1;
        }
    }

    /// Handles removal of a matching message. Returns its consumer sequence and delivery count if it was pending.
    pub(crate) fn on_removed(&mut self, seq: u64) -> Option<(u64, u32)> {
        self.uncount(seq, 1);
        self.leader.lost_pending |= self.position.exhausted.contains(&seq);
        let entry = self.position.on_removed(seq)?;
        self.leader.lost_pending = true;
        self.release_key(seq);
        Some((entry.consumer_seq, entry.deliveries()))
    }

    /// Stops counting `count` removed messages that are in the same state as `seq`.
    #[inline]
    fn uncount(&mut self, seq: u64, count: u64) {
        self.tally.on_removed_from(seq, count);
        if self.position.is_undelivered(seq) {
            if let Some(num_pending) = &mut self.leader.num_pending {
                *num_pending = num_pending.saturating_sub(count);
            }
        }
    }

    /// Handles a purge of all messages before `first`.
    pub(crate) fn on_purged(&mut self, first: u64) {
        self.leader.lost_pending |= self.position.pending.first().is_some_and(|entry| entry.seq < first);
        self.release_keys_before(first);
        self.position.on_purged(first);
        self.leader.num_pending = None;
    }

    /// Restarts delivery after stream sequence `stream`.
    pub(crate) fn reset(&mut self, stream: u64) {
        self.position.reset(stream);
        self.leader.runs.clear();
        self.leader.holds.forget_withheld();
        (self.leader.key_search, self.leader.inherited_until) = (None, 0);
        (self.leader.stale_deliveries, self.leader.replaced) = Default::default();
        (self.leader.scanned_to, self.leader.has_scanned) = (0, false);
        self.leader.redeliveries.clear();
        (self.leader.sweep, self.leader.is_expiring, self.leader.feed) = (None, false, None);
        self.leader.push.reset_window();
        (self.leader.num_pending, self.leader.delivered_ns, self.leader.acked_ns) = (None, 0, 0);
    }

    /// Applies a committed delivery record. Calls `released` for messages that need no ack. Returns true if a message
    /// outside the filter awaits its ack now.
    pub(crate) fn apply_deliveries(
        &mut self,
        rest: &mut Reader<'_>,
        ctx: &StreamContext<'_>,
        store: &mut Store<impl BlockStorage>,
        mut released: impl FnMut(u64),
    ) -> bool {
        if rest.u32() != Some(self.position.generation) {
            return false;
        }
        let mut is_outside_filter = false;
        let has_timers = ctx.format.has(Rule::LOGGED_TIMERS);
        self.position.has_timers = has_timers;
        let sent_ns = if has_timers { ctx.entry_timer_ns() } else { 0 };
        self.leader.delivered_ns = ctx.entry_timer_ns();
        let (mut removed, delivered) = (Vec::new(), self.position.delivered);
        let (committed, gap_end) = (self.position.committed.stream, self.pass_over_gap());
        while let Some(DeliveryRun { seq, consumer_seq, length }) = DeliveryRun::read(rest) {
            if !ctx.is_leader && seq <= committed {
                self.leader.markers.pop_front(); // the leader has sent it, or has skipped it for a later one
            }
            for offset in 0..u64::from(length) {
                let (seq, consumer_seq) = (seq.wrapping_add(offset), consumer_seq.wrapping_add(offset));
                if self.is_ordered() {
                    self.apply_ordered_delivery((seq, consumer_seq), gap_end, store, ctx);
                    continue;
                }
                if seq > self.earlier_filter_until {
                    self.tally.on_read(self.position.unread_from(), seq, || store.contains(seq));
                }
                if !self.position.apply_delivery(seq, consumer_seq, sent_ns, || store.contains(seq)) && has_timers {
                    removed.push((consumer_seq, seq));
                }
                if self.config.ack_policy == AckPolicy::None {
                    released(seq);
                } else if seq <= self.earlier_filter_until && !self.filter.is_all() {
                    is_outside_filter |= store.subject_name_of(seq).is_some_and(|name| !self.filter.matches(name));
                }
            }
        }
        self.position.settle_ordered_floor();
        self.position.free_passed_initial_seqs();
        if !removed.is_empty() {
            self.leader.acked_ns = ctx.entry_timer_ns();
        }
        // Only now is it known which later messages are pending.
        removed.into_iter().for_each(|(consumer_seq, seq)| self.position.advance_ack_floor(consumer_seq, seq));
        self.position.pending.encode_completed(committed..=self.position.committed.stream);
        let has_added_pending = std::mem::take(&mut self.position.has_added_pending);
        if !ctx.is_leader {
            self.leader.num_pending = None;
        } else if has_added_pending || self.position.delivered != delivered {
            // The leader restarted its consumers while this record was being committed.
            self.leader.num_pending = None;
            self.resume_timers(ctx.now_ns);
        }
        is_outside_filter
    }

    /// Runs `remove`, which removes messages at `time_ns`. The loss of a pending one counts as its ack.
    fn track_removals(&mut self, time_ns: i64, remove: impl FnOnce(&mut Self)) {
        let had_lost = std::mem::take(&mut self.leader.lost_pending);
        remove(self);
        if self.leader.lost_pending {
            self.leader.acked_ns = time_ns;
        }
        self.leader.lost_pending |= had_lost;
    }

    /// Proposes the deliveries made since the last call.
    pub(crate) fn record_deliveries(&mut self, out: &mut Effects) {
        if self.leader.runs.is_empty() {
            return;
        }
        push_record(&mut out.propose, RecordKind::Deliveries, |body| {
            body.extend_from_slice(&self.number.to_le_bytes());
            body.extend_from_slice(&self.position.generation.to_le_bytes());
            for run in self.leader.runs.drain(..) {
                run.write(body);
            }
        });
    }

    fn save(&self, pieces: &mut Pieces) {
        let out = pieces.open();
        out.extend_from_slice(&self.number.to_le_bytes());
        push_string(out, self.name.as_bytes());
        push_string(out, self.created.as_bytes());
        debug_assert_eq!(self.stored_config, encode_config(&self.config));
        push_string(out, &self.stored_config);
        out.extend_from_slice(&self.replay_to.to_le_bytes());
        self.position.save(pieces);
    }

    /// Appends what replicas must agree on.
    fn write_digest(&self, out: &mut Pieces) {
        let position = &self.position;
        push_string(out.open(), self.name.as_bytes());
        let numbers = [position.generation.into(), position.committed.consumer, position.committed.stream];
        out.open().extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        position.pending.save(Section::Digest, out);
        out.open().extend(position.exhausted.iter().flat_map(|seq| seq.to_le_bytes()));
        self.save_passed_over(out.open());
    }

    pub(crate) fn restore(rest: &mut Reader<'_>, setup: &StreamSetup) -> Option<Self> {
        let number = rest.u32()?;
        let mut text = || String::from_utf8(rest.string()?.to_vec()).ok();
        let (name, created, config) = (text()?, text()?, text()?);
        let config: ConsumerConfig = serde_json::from_str(&config).ok()?;
        let replay_to = rest.u64()?;
        let position = Position::restore(config.ack_policy, rest)?;
        let filter = build_filter(&config);
        Some(Self::from_parts((number, name, created), config, (filter, position, replay_to), setup))
    }
}
