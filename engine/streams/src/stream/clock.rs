//! Follows the node's wall clock, and tells the replicas what they need to know about it.

use super::Stream;
use crate::api::{ClockCorrection, ClockStep, Effects, WallClock, CLOCK_STEP_NS};
use crate::encoding::binary::Reader;
use crate::entry::{self, EntryBuilder, RecordKind};
use crate::formats::Rule;
use crate::store::BlockStorage;

/// A smaller step forward only shortens the duplicate window and the time-outs of batches by that much.
const RECORDED_STEP_NS_MIN: i64 = 500_000_000;

/// The body of a [`RecordKind::Clock`] record. An entry without one has zeros.
#[derive(Debug, Default, PartialEq, Eq)]
struct ClockRecord {
    /// See [`WallClock::lag_ns`].
    lag_ns: i64,
    /// How far the leader's clock was stepped forward since its previous entry.
    stepped_ns: i64,
    correction: Option<ClockCorrection>,
}

impl ClockRecord {
    fn find(data: &[u8]) -> Option<Self> {
        let mut body = Reader(entry::records_of(data).find(|(kind, _)| *kind == RecordKind::Clock)?.1);
        let (lag_ns, stepped_ns) = (body.i64()?, body.i64()?);
        let correction = body.i64().zip(body.i64()).map(|(from_ns, to_ns)| ClockCorrection { from_ns, to_ns });
        Some(Self { lag_ns, stepped_ns, correction })
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Returns the time of the last entry, or `i64::MIN` if there is none.
    pub fn time_ns(&self) -> i64 {
        self.env.time_ns()
    }

    /// Sets how the wall clock relates to `now_ns`. Call before entries are applied, and when `clock` changes.
    /// Returns whether it has changed.
    #[inline]
    pub fn set_clock(&mut self, clock: WallClock, now_ns: i64, out: &mut Effects) -> bool {
        let previous = self.env.replace_clock(clock, now_ns);
        if previous.unwrap_or_default().offset_ns != clock.offset_ns {
            self.follow_step(previous, now_ns, out);
        }
        previous != Some(clock)
    }

    #[cold]
    fn follow_step(&mut self, previous: Option<WallClock>, now_ns: i64, out: &mut Effects) {
        let (clock, is_leader) = (self.env.clock(), self.env.is_leader());
        let step_ns = clock.offset_ns - previous.unwrap_or_default().offset_ns;
        self.contents.consumers_mut().shift_pauses(-step_ns, is_leader);
        if previous.is_none() && clock.is_stepped() {
            // The checkpoint had them on the wall clock.
            self.shift_consumer_timers(-step_ns);
        }
        if is_leader {
            self.leader.add_clock_step(step_ns);
            self.announce_backward_step(now_ns, out);
        }
    }

    /// Schedules and batches learn of a backward step from the next entry, which an idle stream would not write.
    pub(super) fn announce_backward_step(&mut self, now_ns: i64, out: &mut Effects) {
        let has_timers = self.schedules_due_ns().is_some() || self.env.is_leader() && self.publisher.due_ns().is_some();
        if has_timers && self.env.clock().to_wall(now_ns) < self.env.time_ns().saturating_sub(CLOCK_STEP_NS) {
            self.leader.propose_time(now_ns, out);
        }
    }

    /// Completes an entry that the leader is about to propose. It usually adds nothing.
    #[inline]
    pub fn record_clock(&mut self, entry: &mut EntryBuilder) {
        let (clock, stepped_ns) = (self.env.clock(), self.leader.take_clock_steps());
        let stepped_ns = if stepped_ns >= RECORDED_STEP_NS_MIN { stepped_ns } else { 0 };
        let correction = self.unrecorded_correction();
        if clock.lag_ns != 0 || stepped_ns != 0 || correction.is_some() {
            let corrected = correction.into_iter().flat_map(|correction| [correction.from_ns, correction.to_ns]);
            let fields = [clock.lag_ns, stepped_ns].into_iter().chain(corrected);
            entry.push_record(RecordKind::Clock, |body| body.extend(fields.flat_map(i64::to_le_bytes)));
        }
    }

    #[inline]
    fn unrecorded_correction(&self) -> Option<ClockCorrection> {
        let correction = self.env.clock().correction?;
        let is_recorded = self.contents.expiry().corrections.includes(correction);
        (self.env.format().has(Rule::CORRECTED_AGES) && !is_recorded).then_some(correction)
    }

    /// Returns whether an idle stream must write an entry, because only this node knows that its messages are younger than
    /// their timestamps.
    #[inline]
    pub(super) fn must_record_correction(&self) -> bool {
        self.unrecorded_correction().is_some_and(|correction| {
            let totals = self.store().totals();
            totals.messages > 0 && totals.last_time_ns >= correction.from_ns
        })
    }

    /// Follows the time of an entry that begins to be applied.
    #[inline]
    pub(super) fn advance_clock(&mut self, data: &[u8], time_ns: i64) {
        let record = self.env.format().has(Rule::POSTPONED_AGEING).then(|| ClockRecord::find(data));
        let ClockRecord { lag_ns, stepped_ns, correction } = record.flatten().unwrap_or_default();
        if let Some(correction) = correction.filter(|_| self.env.format().has(Rule::CORRECTED_AGES)) {
            let totals = self.store().totals();
            self.contents.expiry_mut().corrections.add(correction, totals.first_seq, totals.last_seq);
            // The consumers of mirrors pass it on.
            self.contents.consumers_mut().wake_all();
        }
        let stepped_ns = stepped_ns.min(time_ns.saturating_sub(self.env.time_ns()));
        let forward = (stepped_ns > 0).then(|| ClockStep { by_ns: -stepped_ns, to_ns: time_ns });
        if let Some(step) = self.env.advance_clock(time_ns).or(forward) {
            self.ingest.on_clock_step(step);
            self.publisher.on_clock_step(step);
            self.contents.schedules_mut().0.on_clock_step(step);
        }
        if lag_ns != 0 {
            self.env.limit_ageing(time_ns.saturating_sub(lag_ns));
        }
    }
}
