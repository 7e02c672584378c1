//! What a consumer has delivered and what it waits for.
//!
//! What replicas agree on is its [`position`]; everything in [`Work`] is the leader's alone and starts empty with it.
//! A consumer only looks at its stream through a [`Tools`]: the messages, where effects go, what time it is.

mod ack;
mod config;
mod deliver;
mod due;
mod hear;
mod pending;
mod pins;
mod position;
mod push;
mod registry;
mod request;
mod sent;
mod state;
mod status;
#[cfg(test)]
mod tests;
mod view;

use std::collections::VecDeque;

use natsfleet_core::hash::Rng;

pub(crate) use ack::Token;
pub use config::{AckPolicy, ConsumerConfig, DeliverPolicy, PriorityPolicy, ReplayPolicy};
pub(crate) use hear::Ended;
pub(crate) use registry::Consumers;
pub(crate) use sent::Sent;
pub(crate) use state::ConsumerState;

use crate::entry::{push_record, push_string, Kind, Reader};
use crate::store::{Blocks, Filter, Store};
use crate::stream::{Effects, Setup};
use pins::Pin;
use position::Position;
use push::Push;
use request::{Waiting, NEVER};

/// What a consumer works with.
pub(crate) struct Tools<'a, B: Blocks> {
    pub(crate) store: &'a mut Store<B>,
    pub(crate) out: &'a mut Effects,
    pub(crate) setup: &'a Setup,
    pub(crate) sent: &'a mut Sent,
    pub(crate) rng: &'a mut Rng,
    pub(crate) now_ns: i64,
}

/// Deliveries in one run, at most.
const RUN_MAX: u32 = 1 << 20;

/// Deliveries one after another that the log does not know yet.
#[derive(Debug, Clone, Copy)]
struct Run {
    seq: u64,
    consumer_seq: u64,
    length: u32,
}

/// What only a leader knows and does.
#[derive(Debug, Default)]
struct Work {
    /// Messages to be delivered once more, before new ones.
    again: VecDeque<u64>,
    /// How many messages were never delivered, once somebody asked.
    behind: Option<u64>,
    runs: Vec<Run>,
    /// When the oldest of the runs was delivered.
    runs_since_ns: i64,
    waiting: Waiting,
    requests: u32,
    push: Push,
    pins: Vec<Pin>,
    /// When the first acknowledgement is overdue, at the earliest.
    ack_due_ns: i64,
    /// When the next message may be delivered, if that is a matter of time.
    wake_ns: i64,
    /// The last delivery, and the time of its message: for replay as it was.
    delivered_ns: i64,
    replayed_ns: i64,
    /// The last acknowledgement that settled something.
    acked_ns: i64,
    /// The last sign of a client.
    active_ns: i64,
    /// Since when messages and takers are there, but nothing is delivered.
    stuck_since_ns: i64,
    /// It is in the list of those that may have something to deliver.
    queued: bool,
    /// When it is to be looked at, as the registry has it.
    scheduled_ns: i64,
}

/// A consumer.
#[derive(Debug)]
pub(crate) struct Consumer {
    pub(crate) number: u32,
    pub(crate) name: String,
    created: String,
    pub(crate) config: ConsumerConfig,
    filter: Filter,
    position: Position,
    /// `i64::MIN` when it is not paused.
    paused_until_ns: i64,
    /// The last message that was there at the start: up to it, replay takes its time.
    replay_to: u64,
    ack_front: Vec<u8>,
    work: Work,
}

fn filter_of(config: &ConsumerConfig) -> Filter {
    Filter::new(config.filters().into_iter().map(str::as_bytes))
}

impl Consumer {
    pub(crate) fn new<B: Blocks>(
        (number, name, created): (u32, String, String),
        config: ConsumerConfig,
        store: &mut Store<B>,
        setup: &Setup,
    ) -> Self {
        let mut filter = filter_of(&config);
        let position = Position::start(&config, &mut filter, store);
        let replay_to = store.totals().last_seq;
        Self::assemble((number, name, created), config, (filter, position, replay_to), setup)
    }

    fn assemble(
        (number, name, created): (u32, String, String),
        config: ConsumerConfig,
        (filter, position, replay_to): (Filter, Position, u64),
        setup: &Setup,
    ) -> Self {
        let paused_until_ns = crate::times::parse_time(&config.pause_until).unwrap_or(i64::MIN);
        let ack_front = ack::front(&setup.name, &name, &setup.domain, &setup.ack_account);
        let work = Work::default();
        Self { number, name, created, config, filter, position, paused_until_ns, replay_to, ack_front, work }
    }

    /// Starts or stops delivering.
    pub(crate) fn lead(&mut self, leads: bool, setup: &Setup, now_ns: i64) {
        let bound = self.work.push.bound;
        self.work = Work {
            push: Push::new(&self.config, setup.payload_bytes_max, now_ns),
            ack_due_ns: NEVER,
            active_ns: now_ns,
            scheduled_ns: NEVER,
            ..Work::default()
        };
        self.work.push.bound = bound;
        self.work.push.beat_due_ns = self.beat_after(now_ns);
        if !self.is_paused(now_ns) {
            self.paused_until_ns = i64::MIN; // no news any more
        }
        if !leads {
            self.position.fall_back();
            return;
        }
        let config = &self.config;
        let wait = |deliveries| now_ns.saturating_add(config.ack_wait_of(deliveries));
        for open in self.position.pending.iter_mut() {
            (open.sent_ns, open.due_ns) = (now_ns, wait(open.attempts));
            self.work.ack_due_ns = self.work.ack_due_ns.min(open.due_ns);
        }
    }

    /// Takes another configuration. What it changes about the position is the same on every replica.
    pub(crate) fn update(&mut self, config: ConsumerConfig) {
        let config = ConsumerConfig { pause_until: self.config.pause_until.clone(), ..config };
        if config.filters() != self.config.filters() {
            self.filter = filter_of(&config);
            self.work.behind = None;
        }
        self.work.push.set_rate(config.rate_limit_bps);
        self.config = config;
        if self.config.goes_on() {
            self.reset(self.position.floor.stream);
        }
    }

    /// Pauses until then, or goes on with a time that is over; `i64::MIN` leaves none behind.
    pub(crate) fn pause(&mut self, until_ns: i64, now_ns: i64) {
        self.paused_until_ns = if until_ns > now_ns { until_ns } else { i64::MIN };
        self.config.pause_until = if until_ns == i64::MIN { String::new() } else { crate::times::time_text(until_ns) };
    }

    pub(crate) fn is_paused(&self, now_ns: i64) -> bool {
        self.paused_until_ns > now_ns
    }

    pub(crate) fn filter(&self) -> &Filter {
        &self.filter
    }

    /// The first message that it may still need.
    pub(crate) fn first_needed(&self) -> u64 {
        self.position.spent.first().map_or(u64::MAX, |seq| *seq).min(self.floor() + 1)
    }

    /// Its acknowledgement floor in the stream.
    pub(crate) fn floor(&self) -> u64 {
        self.position.floor.stream
    }

    /// A message that the filter wants was stored.
    #[inline]
    pub(crate) fn stored(&mut self) {
        if let Some(behind) = &mut self.work.behind {
            *behind += 1;
        }
    }

    /// A message that the filter wants is gone from the stream; true when it was open, with its numbers.
    pub(crate) fn gone(&mut self, seq: u64) -> Option<(u64, u32)> {
        if self.position.is_ahead(seq) {
            if let Some(behind) = &mut self.work.behind {
                *behind = behind.saturating_sub(1);
            }
        }
        self.position.gone(seq).map(|open| (open.consumer_seq, open.deliveries()))
    }

    /// Everything before `first` is gone from the stream.
    pub(crate) fn purged(&mut self, first: u64) {
        self.position.purged(first);
        self.work.behind = None;
    }

    /// Starts over behind `stream`.
    pub(crate) fn reset(&mut self, stream: u64) {
        self.position.reset(stream);
        self.work.runs.clear();
        self.work.again.clear();
        self.work.push.begin_again();
        (self.work.behind, self.work.delivered_ns, self.work.acked_ns) = (None, 0, 0);
    }

    /// Carries out what the log says about deliveries. Calls `released` with messages that need no acknowledgement.
    pub(crate) fn recorded(
        &mut self,
        rest: &mut Reader<'_>,
        exists: impl Fn(u64) -> bool,
        mut released: impl FnMut(u64),
    ) {
        if rest.u32() != Some(self.position.life) {
            return;
        }
        while let (Some(seq), Some(consumer_seq), Some(length)) = (rest.u64(), rest.u64(), rest.u32()) {
            for further in 0..u64::from(length.min(RUN_MAX)) {
                let (seq, consumer_seq) = (seq.wrapping_add(further), consumer_seq.wrapping_add(further));
                self.position.recorded(seq, consumer_seq, || exists(seq));
                if self.config.ack_policy == AckPolicy::None {
                    released(seq);
                }
            }
        }
    }

    /// Puts into the log what was delivered since it last was.
    pub(crate) fn record_deliveries(&mut self, out: &mut Effects) {
        if self.work.runs.is_empty() {
            return;
        }
        push_record(&mut out.propose, Kind::Deliveries, |body| {
            body.extend_from_slice(&self.number.to_le_bytes());
            body.extend_from_slice(&self.position.life.to_le_bytes());
            for run in self.work.runs.drain(..) {
                body.extend_from_slice(&run.seq.to_le_bytes());
                body.extend_from_slice(&run.consumer_seq.to_le_bytes());
                body.extend_from_slice(&run.length.to_le_bytes());
            }
        });
    }

    pub(crate) fn save(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.number.to_le_bytes());
        push_string(out, self.name.as_bytes());
        push_string(out, self.created.as_bytes());
        push_string(out, &serde_json::to_vec(&self.config).unwrap_or_default());
        out.extend_from_slice(&self.replay_to.to_le_bytes());
        self.position.save(out);
    }

    pub(crate) fn restore(rest: &mut Reader<'_>, setup: &Setup) -> Option<Self> {
        let number = rest.u32()?;
        let mut text = || String::from_utf8(rest.string()?.to_vec()).ok();
        let (name, created, config) = (text()?, text()?, text()?);
        let config: ConsumerConfig = serde_json::from_str(&config).ok()?;
        let replay_to = rest.u64()?;
        let position = Position::restore(config.ack_policy, rest)?;
        Some(Self::assemble((number, name, created), config.clone(), (filter_of(&config), position, replay_to), setup))
    }
}
