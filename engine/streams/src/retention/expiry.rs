//! Finds the messages that have outlived their TTL or the stream's `max_age`.

use super::deadlines::{Deadline, Deadlines};
use crate::api::{StreamConfig, StreamContext, CLOCK_STEP_NS};
use crate::encoding::binary::Reader;
use crate::encoding::headers::{parse_ttl_as, PublishHeaders, Ttl};
use crate::encoding::pieces::Pieces;
use crate::formats::{Format, Rule};
use crate::history::Corrections;
use crate::store::{BlockStorage, Halt, Step, Store, Unfinished, Unreadable, MESSAGE_WORK};

/// TTL deadlines and the position of the `max_age` scan.
#[derive(Debug, Default)]
pub(crate) struct Expiry {
    deadlines: Deadlines,
    /// Messages up to this sequence never expire, so the `max_age` scan skips them.
    age_exempt_until: u64,
    /// Cached sequence and timestamp of the oldest message.
    oldest: (u64, i64),
    after_step: AfterStep,
    ahead: Option<Ahead>,
    pub(crate) corrections: Corrections,
}

/// What decides which message `max_age` removes next, apart from the messages.
#[derive(Clone, Copy)]
pub(super) struct AgeScan<'a> {
    pub(super) config: &'a StreamConfig,
    /// The stream's time.
    pub(super) time_ns: i64,
    pub(super) format: Format,
}

/// The progress of the search past the oldest messages, which a clock that ran ahead has stamped. No checkpoint has it, so
/// it is only used where a new search would pass the same messages.
#[derive(Clone, Copy, Debug)]
struct Ahead {
    /// The messages before this sequence have no timestamp before `earliest_ns`, or never expire.
    until: u64,
    earliest_ns: i64,
    /// The timestamp of the message `until`, once the search has stopped there.
    found_ns: Option<i64>,
}

/// The result of the last search for the first message after the clock was stepped back. No checkpoint has it, so it
/// is only used where a new search would find the same message.
#[derive(Clone, Copy, Debug, Default)]
struct AfterStep {
    seq: u64,
    time_ns: i64,
    /// The lowest timestamp after another step among the messages that the search passed.
    passed_ns: i64,
}

impl Expiry {
    pub(super) fn add_deadline(&mut self, deadline_ns: i64, seq: u64) {
        self.deadlines.insert(Deadline { time_ns: deadline_ns, seq });
    }

    #[inline]
    pub(super) fn on_removed(&mut self, seq: u64) {
        self.deadlines.remove(seq);
    }

    /// Drops the deadlines of the messages before `first`.
    pub(super) fn on_purged(
        &mut self,
        first: u64,
        store: &Store<impl BlockStorage>,
        step: Step,
    ) -> Result<(), Unfinished> {
        while let Some(seq) = self.deadlines.lowest_seq().filter(|&seq| seq < first) {
            store.check_step(step)?;
            store.add_work(MESSAGE_WORK);
            self.on_removed(seq);
        }
        Ok(())
    }

    pub(super) fn has_deadline_before(&self, seq: u64) -> bool {
        self.deadlines.lowest_seq().is_some_and(|lowest| lowest < seq)
    }

    pub(super) fn has_deadline(&self, deadline_ns: i64, seq: u64) -> bool {
        self.deadlines.time_of(seq) == Some(deadline_ns)
    }

    /// Returns the next sequence whose TTL has passed. It stays the next until `on_removed`.
    #[inline]
    pub(super) fn next_past_deadline(&self, now_ns: i64) -> Option<u64> {
        self.deadlines.earliest().filter(|deadline| deadline.time_ns <= now_ns).map(|deadline| deadline.seq)
    }

    /// Moves the deadline of a message that a clock stamped while it was behind. Returns whether it is in the future now.
    #[inline]
    pub(super) fn correct_deadline(
        &mut self,
        seq: u64,
        store: &mut Store<impl BlockStorage>,
        step: Step,
        ctx: &StreamContext<'_>,
    ) -> Result<bool, Halt> {
        if !self.corrections.may_concern(seq) {
            return Ok(false);
        }
        store.await_message(seq, step)?;
        store.add_work(MESSAGE_WORK);
        let Some(message) = store.message_for_entry(seq)? else { return Ok(false) };
        let ttl = PublishHeaders::parse(message.headers).ttl.and_then(|ttl| parse_ttl_as(ttl, ctx.format));
        let Some(Ttl::After(ttl_ns)) = ttl else { return Ok(false) };
        let deadline_ns = self.corrections.age_start_ns(message.time_ns).saturating_add(ttl_ns);
        if deadline_ns <= ctx.ageing_ns {
            return Ok(false);
        }
        self.add_deadline(deadline_ns, seq);
        Ok(true)
    }

    /// Returns the next message that has reached `max_age`. The caller must remove it.
    pub(super) fn next_too_old(
        &mut self,
        store: &mut Store<impl BlockStorage>,
        step: Step,
        ctx: &StreamContext<'_>,
    ) -> Result<Option<u64>, Halt> {
        let (config, now_ns) = (ctx.config, ctx.ageing_ns);
        let scan = AgeScan { config, time_ns: ctx.time_ns, format: ctx.format };
        while let Some((seq, time_ns)) = self.oldest(store, scan, step)? {
            store.check_step(step)?;
            if self.corrections.age_start_ns(time_ns).saturating_add(config.max_age) > now_ns {
                break;
            }
            store.add_work(MESSAGE_WORK / 2);
            if !(config.allow_msg_ttl && never_expires(store, seq, ctx.format)?) {
                return Ok(Some(seq));
            }
            self.age_exempt_until = seq;
        }
        Ok(None)
    }

    pub(super) fn restart_age_scan(&mut self) {
        (self.oldest, self.age_exempt_until, self.after_step) = ((0, 0), 0, AfterStep::default());
        self.ahead = None;
    }

    /// `max_age` does not apply to the messages after `until_seq`.
    pub(super) fn due_ns(
        &mut self,
        store: &mut Store<impl BlockStorage>,
        scan: AgeScan<'_>,
        until_seq: u64,
    ) -> Result<Option<i64>, Unfinished> {
        let by_age = match store.run_aside(|store, step| self.oldest(store, scan, step)) {
            Ok(oldest) => oldest.filter(|&(seq, _)| seq <= until_seq).map(|(_, time_ns)| {
                let time_ns = self.corrections.age_start_ns(time_ns);
                time_ns.min(self.ahead.map_or(i64::MAX, |ahead| ahead.earliest_ns)).saturating_add(scan.config.max_age)
            }),
            Err(Halt::Unfinished) => return Err(Unfinished),
            // The stream is asked again when the message has been repaired or removed.
            Err(Halt::Unreadable(_)) => None,
        };
        let by_ttl = self.deadlines.earliest().map(|deadline| deadline.time_ns);
        Ok(by_age.into_iter().chain(by_ttl).min())
    }

    /// Returns the oldest message subject to `max_age`, and the time from which it ages unless that is corrected.
    fn oldest(
        &mut self,
        store: &mut Store<impl BlockStorage>,
        scan: AgeScan<'_>,
        step: Step,
    ) -> Result<Option<(u64, i64)>, Halt> {
        if scan.config.max_age <= 0 {
            return Ok(None);
        }
        let first = store.totals().first_seq.max(self.age_exempt_until + 1);
        let Some(seq) = store.next_from(first) else { return Ok(None) };
        if self.oldest.0 != seq {
            store.await_message(seq, step)?;
            // A lost message ages with the next one until it is removed.
            let found = find_time(store, seq, |_| true)?;
            self.oldest = (seq, found.map_or(store.totals().last_time_ns, |(_, time_ns)| time_ns));
        }
        if !scan.format.has(Rule::OWN_AGES) {
            return Ok(Some((seq, self.age_start_ns(store, seq, self.oldest.1)?)));
        }
        let present_ns = scan.time_ns.saturating_add(CLOCK_STEP_NS);
        if self.oldest.1 <= present_ns || store.totals().last_time_ns > present_ns {
            self.ahead = None;
            return Ok(Some(self.oldest));
        }
        Ok(self.find_present(store, scan, step)?.or(Some(self.oldest)))
    }

    /// Returns the first message that can expire and whose timestamp is not in the future. The oldest one's is, and it would
    /// otherwise keep all later messages from expiring.
    #[cold]
    fn find_present(
        &mut self,
        store: &mut Store<impl BlockStorage>,
        scan: AgeScan<'_>,
        step: Step,
    ) -> Result<Option<(u64, i64)>, Halt> {
        let (present_ns, (first, first_ns)) = (scan.time_ns.saturating_add(CLOCK_STEP_NS), self.oldest);
        self.ahead.take_if(|ahead| ahead.earliest_ns <= present_ns || ahead.until <= first);
        let ahead = self.ahead.get_or_insert(Ahead { until: first + 1, earliest_ns: first_ns, found_ns: None });
        while let Some(seq) = store.next_from(ahead.until) {
            if let Some(time_ns) = ahead.found_ns.filter(|&time_ns| seq == ahead.until && time_ns <= present_ns) {
                return Ok(Some((seq, time_ns)));
            }
            store.check_step(step)?;
            store.await_message(seq, step)?;
            store.add_work(MESSAGE_WORK / 2);
            let is_exempt = scan.config.allow_msg_ttl && never_expires(store, seq, scan.format)?;
            // A lost message is left to the entry that reports it.
            let time_ns = store.message_for_entry(seq)?.filter(|_| !is_exempt).map_or(i64::MAX, |found| found.time_ns);
            *ahead = match time_ns <= present_ns {
                true => Ahead { until: seq, found_ns: Some(time_ns), ..*ahead },
                false => Ahead { until: seq + 1, earliest_ns: ahead.earliest_ns.min(time_ns), found_ns: None },
            };
        }
        Ok(None)
    }

    /// Returns the time from which a message ages before format 12. A message stamped by a clock that ran ahead ages from
    /// the first message after the correction.
    fn age_start_ns(
        &mut self,
        store: &mut Store<impl BlockStorage>,
        seq: u64,
        time_ns: i64,
    ) -> Result<i64, Unreadable> {
        let earlier_ns = time_ns.saturating_sub(CLOCK_STEP_NS);
        if store.totals().last_time_ns >= earlier_ns {
            return Ok(time_ns);
        }
        let known = self.after_step;
        if known.seq > seq && known.time_ns < earlier_ns && known.passed_ns >= earlier_ns && store.contains(known.seq) {
            return Ok(known.time_ns);
        }
        let (mut highest_ns, mut passed_ns) = (time_ns, i64::MAX);
        let found = find_time(store, seq + 1, |later_ns| {
            if (earlier_ns..highest_ns.saturating_sub(CLOCK_STEP_NS)).contains(&later_ns) {
                passed_ns = passed_ns.min(later_ns);
            }
            highest_ns = highest_ns.max(later_ns);
            later_ns < earlier_ns
        })?;
        let Some((seq, time_ns)) = found else { return Ok(store.totals().last_time_ns) };
        self.after_step = AfterStep { seq, time_ns, passed_ns };
        Ok(time_ns)
    }

    pub(crate) fn save_age_scan(&self, format: Format, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.age_exempt_until.to_le_bytes());
        if format.has(Rule::CORRECTED_AGES) {
            self.corrections.save(out);
        }
    }

    pub(crate) fn restore_age_scan(&mut self, format: Format, rest: &mut Reader<'_>) -> Option<()> {
        self.age_exempt_until = rest.u64()?;
        if format.has(Rule::CORRECTED_AGES) {
            self.corrections.restore(rest)?;
        }
        Some(())
    }

    pub(crate) fn save_deadlines(&self, out: &mut Pieces) {
        self.deadlines.save(out);
    }

    /// Releases up to 1.0 kept the deadlines of removed messages.
    pub(super) fn restore_deadlines(&mut self, rest: &mut Reader<'_>, store: &Store<impl BlockStorage>) -> Option<()> {
        for _ in 0..rest.u64()? {
            let (deadline_ns, seq) = (rest.i64()?, rest.u64()?);
            if store.contains(seq) {
                self.add_deadline(deadline_ns, seq);
            }
        }
        Some(())
    }
}

/// Returns the sequence and timestamp of the first message from `from` on whose timestamp is wanted.
fn find_time(
    store: &mut Store<impl BlockStorage>,
    mut from: u64,
    mut is_wanted: impl FnMut(i64) -> bool,
) -> Result<Option<(u64, i64)>, Unreadable> {
    while let Some(seq) = store.next_from(from) {
        if let Some(message) = store.message_for_entry(seq)?.filter(|message| is_wanted(message.time_ns)) {
            return Ok(Some((seq, message.time_ns)));
        }
        from = seq + 1;
    }
    Ok(None)
}

fn never_expires(store: &mut Store<impl BlockStorage>, seq: u64, format: Format) -> Result<bool, Unreadable> {
    // A lost message is left to the entry that reports it.
    Ok(store.message_for_entry(seq)?.is_none_or(|m| {
        PublishHeaders::parse(m.headers).ttl.is_some_and(|ttl| parse_ttl_as(ttl, format) == Some(Ttl::Never))
    }))
}
