//! The active schedules of a stream, derived from the headers of the messages that it stores.
//!
//! Which schedules exist, and their revisions, is replicated state. Due times are not: they depend on the release's time
//! zone database, so only the leader acts on them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};
use std::sync::{Arc, LazyLock};

use memchr::memmem::Finder;

use super::{ScheduleHeaders, HEADER_PREFIX};
use crate::api::ClockStep;
use crate::encoding::binary::{Reader, Writer};
use crate::encoding::pieces::Pieces;
use crate::encoding::times::parse_time;
use crate::entry::InboundMessage;
use crate::formats::{Format, Rule};
use crate::store::{BlockStorage, Halt, Step, Store, Unfinished, MESSAGE_WORK};

/// After a backward clock step of up to this size, schedules wait for the clock so that no occurrence fires twice.
const STEP_WAIT_NS_MAX: i64 = 3 * 3600 * 1_000_000_000;
/// A page has the schedules of so many consecutive sequences.
const PAGE_SEQS: u64 = if cfg!(test) { 4 } else { 64 };
/// A checkpoint encodes so many pages in about a millisecond. With more, each change encodes one.
const CHANGED_MAX: usize = if cfg!(test) { 2 } else { 256 };

static PREFIX_FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(HEADER_PREFIX));

#[derive(Debug)]
struct Schedule {
    subject: Arc<[u8]>,
    /// The sequence of the last message that it produced. Without one it is 0, or the schedule's own sequence if a
    /// backup had its due time.
    revision: u64,
    due_ns: i64,
}

/// Identifies one occurrence of a schedule.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Firing {
    pub(crate) seq: u64,
    pub(crate) revision: u64,
}

/// At most one schedule per subject.
#[derive(Debug, Default)]
pub(crate) struct ScheduleIndex {
    by_seq: BTreeMap<u64, Schedule>,
    by_subject: BTreeMap<Arc<[u8]>, u64>,
    by_due: BTreeSet<(i64, u64)>,
    /// The schedules whose due time `restart` has yet to compute, with the time of the restart. They do not fire.
    restarts: BTreeMap<u64, i64>,
    pages: Pages,
}

impl ScheduleIndex {
    /// A message replaces the schedule on its subject.
    #[inline]
    pub(crate) fn on_stored(&mut self, seq: u64, time_ns: i64, message: &InboundMessage<'_>, format: Format) {
        if !message.headers.is_empty() && PREFIX_FINDER.find(message.headers).is_some() {
            self.read_headers(seq, time_ns, message, format);
        } else if !self.by_seq.is_empty() {
            self.take_subject(message.subject);
        }
    }

    fn read_headers(&mut self, seq: u64, time_ns: i64, message: &InboundMessage<'_>, format: Format) {
        let headers = ScheduleHeaders::parse(message.headers);
        let pattern = headers.parse_pattern().filter(|_| headers.target.is_some());
        if pattern.is_some() || headers.scheduler.is_none() || format.has(Rule::FIRINGS_REPLACE_SCHEDULES) {
            self.take_subject(message.subject);
        }
        if let Some(pattern) = pattern {
            let due_ns = pattern.next_ns(time_ns, time_ns);
            self.insert(seq, Schedule { subject: message.subject.into(), revision: 0, due_ns });
        }
        self.advance(seq, &headers);
    }

    /// Moves on or ends the schedule that produced message `produced_seq`. Idempotent.
    pub(crate) fn advance(&mut self, produced_seq: u64, headers: &ScheduleHeaders<'_>) {
        let (Some(scheduler), Some(next)) = (headers.scheduler, headers.next) else { return };
        let Some((seq, schedule)) = self.take_subject(scheduler) else { return };
        if let Some(due_ns) = std::str::from_utf8(next).ok().and_then(parse_time) {
            self.insert(seq, Schedule { revision: produced_seq, due_ns, ..schedule });
        }
    }

    #[inline]
    pub(crate) fn on_removed(&mut self, seq: u64) {
        if !self.by_seq.is_empty() {
            self.take(seq);
        }
    }

    /// Returns whether a message before `seq` defines a schedule.
    pub(crate) fn has_any_before(&self, seq: u64) -> bool {
        self.by_seq.range(..seq).next().is_some()
    }

    pub(crate) fn on_purged(
        &mut self,
        first: u64,
        store: &Store<impl BlockStorage>,
        step: Step,
    ) -> Result<(), Unfinished> {
        while let Some((&seq, _)) = self.by_seq.range(..first).next() {
            store.check_step(step)?;
            store.add_work(MESSAGE_WORK);
            self.take(seq);
        }
        Ok(())
    }

    /// Skips the past occurrences of repeating schedules that have produced no stored message. After a restore
    /// without due times, those messages may have been consumed.
    pub(crate) fn skip_missed(&mut self, now_ns: i64) {
        let missed = self.due(now_ns).filter(|(_, firing)| firing.revision == 0);
        let missed: Vec<_> = missed.map(|(_, firing)| (firing.seq, now_ns)).collect();
        self.restarts.extend(missed);
    }

    /// Iterates in ascending order over the due times and sequences that follow `previous`.
    pub(crate) fn due_times_after(&self, previous: Option<(i64, u64)>) -> impl Iterator<Item = (i64, u64)> + '_ {
        self.by_due.range((previous.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).copied()
    }

    /// Gives a schedule the due time that a backup has recorded, which `skip_missed` then leaves alone.
    pub(crate) fn restore_due_time(&mut self, seq: u64, due_ns: i64) {
        if let Some(schedule) = self.take(seq) {
            self.insert(seq, Schedule { revision: schedule.revision.max(seq), due_ns, ..schedule });
        }
    }

    /// Restarts all schedules after a clock that ran far ahead was corrected.
    pub(crate) fn on_clock_step(&mut self, step: ClockStep) {
        if step.by_ns > STEP_WAIT_NS_MAX {
            self.restarts.extend(self.by_seq.keys().map(|&seq| (seq, step.to_ns)));
        }
    }

    /// Computes the due times of the schedules that are to restart. After an error, another call continues.
    #[inline]
    pub(crate) fn restart(&mut self, store: &mut Store<impl BlockStorage>, step: Step) -> Result<(), Halt> {
        while let Some((&seq, &now_ns)) = self.restarts.first_key_value() {
            store.check_step(step)?;
            store.await_message(seq, step)?;
            store.add_work(2 * MESSAGE_WORK);
            let message = store.message_for_entry(seq)?;
            let pattern = message.and_then(|message| ScheduleHeaders::parse(message.headers).parse_pattern());
            if let Some(schedule) = self.take(seq) {
                let due_ns = pattern.map_or(schedule.due_ns, |pattern| pattern.next_ns(now_ns, now_ns));
                self.insert(seq, Schedule { due_ns, ..schedule });
            }
        }
        Ok(())
    }

    /// Returns whether a message defines an active schedule.
    pub(crate) fn contains(&self, seq: u64) -> bool {
        self.by_seq.contains_key(&seq)
    }

    pub(crate) fn due_ns(&self) -> Option<i64> {
        self.by_due.first().map(|&(due_ns, _)| due_ns)
    }

    /// Iterates over the occurrences that are due, with their times, oldest first.
    pub(crate) fn due(&self, now_ns: i64) -> impl Iterator<Item = (i64, Firing)> + '_ {
        let due = self.by_due.range(..=(now_ns, u64::MAX)).filter(|(_, seq)| !self.restarts.contains_key(seq));
        due.filter_map(|&(due_ns, seq)| Some((due_ns, Firing { seq, revision: self.by_seq.get(&seq)?.revision })))
    }

    /// Returns false if the occurrence has fired, or its schedule was replaced or removed.
    pub(crate) fn is_pending(&self, firing: Firing) -> bool {
        self.by_seq.get(&firing.seq).is_some_and(|schedule| schedule.revision == firing.revision)
    }

    fn insert(&mut self, seq: u64, schedule: Schedule) {
        self.by_subject.insert(Arc::clone(&schedule.subject), seq);
        self.by_due.insert((schedule.due_ns, seq));
        self.by_seq.insert(seq, schedule);
        self.pages.on_changed(seq, &self.by_seq);
    }

    fn take(&mut self, seq: u64) -> Option<Schedule> {
        let schedule = self.by_seq.remove(&seq)?;
        self.pages.on_changed(seq, &self.by_seq);
        self.restarts.remove(&seq);
        self.by_subject.remove(&schedule.subject);
        self.by_due.remove(&(schedule.due_ns, seq));
        Some(schedule)
    }

    fn take_subject(&mut self, subject: &[u8]) -> Option<(u64, Schedule)> {
        let seq = *self.by_subject.get(subject)?;
        Some((seq, self.take(seq)?))
    }

    pub(crate) fn save(&mut self, out: &mut Pieces) {
        Writer(out.open()).u64(self.by_seq.len() as u64);
        self.pages.save(out, &self.by_seq);
    }

    pub(crate) fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        for _ in 0..rest.u64()? {
            let seq = rest.u64()?;
            self.insert(seq, Schedule { subject: rest.string()?.into(), revision: rest.u64()?, due_ns: rest.i64()? });
        }
        Some(())
    }
}

fn encode(schedules: &BTreeMap<u64, Schedule>, seqs: RangeInclusive<u64>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut out = Writer(&mut bytes);
    for (&seq, schedule) in schedules.range(seqs) {
        out.u64(seq);
        out.string(&schedule.subject);
        out.u64(schedule.revision);
        out.u64(schedule.due_ns as u64);
    }
    bytes
}

/// Keeps the schedules encoded for checkpoints, so that one neither encodes nor writes those that have not changed.
///
/// `encode` in its methods returns the encoding of the schedules with these sequences.
#[derive(Debug, Default)]
struct Pages {
    encoded: BTreeMap<u64, Arc<Vec<u8>>>,
    changed: BTreeSet<u64>,
}

impl Pages {
    /// Call after the schedule at `seq` was added or removed.
    fn on_changed(&mut self, seq: u64, schedules: &BTreeMap<u64, Schedule>) {
        // The page that has just changed is likely to change again.
        if !self.changed.contains(&(seq / PAGE_SEQS)) {
            self.encode_down_to(CHANGED_MAX, schedules);
            self.changed.insert(seq / PAGE_SEQS);
        }
    }

    fn save(&mut self, out: &mut Pieces, schedules: &BTreeMap<u64, Schedule>) {
        self.encode_down_to(0, schedules);
        self.encoded.values().for_each(|page| out.share(page));
    }

    fn encode_down_to(&mut self, changed_max: usize, schedules: &BTreeMap<u64, Schedule>) {
        while let Some(page) = (self.changed.len() > changed_max).then(|| self.changed.pop_first()).flatten() {
            let mut bytes = encode(schedules, page * PAGE_SEQS..=page * PAGE_SEQS + (PAGE_SEQS - 1));
            bytes.shrink_to_fit();
            self.encoded.remove(&page);
            self.encoded.extend((!bytes.is_empty()).then(|| (page, Arc::new(bytes))));
        }
    }
}
