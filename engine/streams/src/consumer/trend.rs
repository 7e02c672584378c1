//! Judges a consumer by the samples that the surveys of the last minute have taken.
//! See `docs/design/operations.md#problems`.

use std::collections::VecDeque;

use crate::api::{Concern, ConsumerTrend};
use crate::encoding::times::SECOND_NS;

/// A concern needs this much evidence. It is judged in three parts, so that a single burst does not look like growth.
pub(super) const WINDOW_NS: i64 = 60 * SECOND_NS;
const PART_NS: i64 = WINDOW_NS / 3;
/// A consumer whose oldest message is younger, or whose waiting messages have grown by fewer, is not behind.
const BEHIND_AGE_NS: i64 = 20 * SECOND_NS;
const GROWTH_MIN: u64 = 10;
/// A consumer with this delay is behind unless it is catching up.
const LAG_NS: i64 = 600 * SECOND_NS;
/// Retention is a concern once the oldest waiting message has used this share of it, and will be removed this soon.
const RETENTION_SHARE: f64 = 0.5;
const RETENTION_WARNING_S: f64 = 3600.0;
const RETRIES_MIN: u64 = 10;

/// A consumer's state at one survey. The counts of events are totals.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sample {
    pub(super) at_ns: i64,
    /// The messages that are undelivered or due for redelivery.
    pub(super) waiting: u64,
    /// The messages without an ack.
    pub(super) unfinished: u64,
    pub(super) stored: u64,
    pub(super) overtaken: u64,
    pub(super) retried: u64,
    /// How much of the stream's tightest limit lies between the oldest undelivered message and the newest, from 0 to 1.
    pub(super) retention_share: f64,
}

/// What the newest sample cannot tell. Times are 0 where they do not apply.
#[derive(Debug, Default)]
pub(super) struct Situation {
    /// Since when the oldest waiting message has waited.
    pub(super) oldest_ns: i64,
    pub(super) tolerated_ns: i64,
    pub(super) stalled_since_ns: i64,
    /// It delivers nothing because it is configured so.
    pub(super) is_resting: bool,
}

#[derive(Debug, Default)]
pub(super) struct Trend {
    samples: VecDeque<Sample>,
    rested_ns: i64,
    pub(super) summary: ConsumerTrend,
}

fn seconds(duration_ns: i64) -> f64 {
    duration_ns as f64 / SECOND_NS as f64
}

impl Trend {
    /// Returns whether the window shows neither an unfinished message nor a redelivery.
    pub(super) fn is_quiet(&self) -> bool {
        let ends = self.samples.front().zip(self.samples.back());
        ends.is_none_or(|(first, last)| last.unfinished == 0 && last.retried == first.retried)
    }

    /// Adds a sample, and renews the summary.
    pub(super) fn update(&mut self, last: Sample, situation: &Situation) {
        while self.samples.get(1).is_some_and(|second| second.at_ns <= last.at_ns - WINDOW_NS) {
            self.samples.pop_front();
        }
        self.samples.push_back(last);
        self.rested_ns = if situation.is_resting { last.at_ns } else { self.rested_ns };
        let first = self.samples[0];
        let rate =
            |count: u64| if last.at_ns > first.at_ns { count as f64 / seconds(last.at_ns - first.at_ns) } else { 0.0 };
        let stored = last.stored - first.stored;
        let done = (first.unfinished + stored).saturating_sub(last.unfinished + last.overtaken - first.overtaken);
        let age_ns = if situation.oldest_ns == 0 { 0 } else { (last.at_ns - situation.oldest_ns).max(0) };
        let overtaken_in_s = self.overtaken_in_s(&last);
        let is_near_retention = last.retention_share >= RETENTION_SHARE
            && overtaken_in_s.is_some_and(|left_s| left_s <= RETENTION_WARNING_S);
        let concerns = [
            (Concern::Stalled, situation.stalled_since_ns > 0),
            (Concern::NearRetention, is_near_retention),
            (Concern::Behind, !situation.is_resting && self.is_behind(&last, age_ns, situation.tolerated_ns)),
            (Concern::Redelivering, self.is_redelivering(&last, done)),
        ];
        let concern = concerns.into_iter().find_map(|(concern, holds)| holds.then_some(concern));
        self.summary = ConsumerTrend {
            concern,
            since_ns: match concern {
                Some(Concern::Stalled) => situation.stalled_since_ns,
                _ if concern == self.summary.concern => self.summary.since_ns,
                _ => last.at_ns,
            },
            oldest_age_s: seconds(age_ns),
            tolerated_s: seconds(situation.tolerated_ns),
            in_per_s: rate(stored),
            out_per_s: rate(done),
            retries_per_s: rate(last.retried - first.retried),
            caught_up_in_s: (done > stored && last.waiting > 0).then(|| last.waiting as f64 / rate(done - stored)),
            overtaken_in_s,
            ..ConsumerTrend::default()
        };
    }

    /// Returns the lowest `value` in each part of the window, oldest first, once the samples cover it.
    fn lowest_by_part(&self, now_ns: i64, value: impl Fn(&Sample) -> u64) -> Option<[u64; 3]> {
        self.samples.front().filter(|first| first.at_ns <= now_ns - WINDOW_NS)?;
        let lowest = |part: i64| {
            let members = self.samples.iter().filter(|each| ((now_ns - each.at_ns) / PART_NS).min(2) == part);
            members.map(&value).min()
        };
        Some([lowest(2)?, lowest(1)?, lowest(0)?])
    }

    fn is_behind(&self, last: &Sample, age_ns: i64, tolerated_ns: i64) -> bool {
        if tolerated_ns > 0 {
            return age_ns > tolerated_ns;
        }
        let Some([early, middle, late]) = self.lowest_by_part(last.at_ns, |each| each.waiting) else { return false };
        let is_growing = early < middle && middle < late && late - early >= GROWTH_MIN && age_ns >= BEHIND_AGE_NS;
        let is_lagging =
            age_ns >= LAG_NS && early <= late && late >= GROWTH_MIN && last.stored > self.samples[0].stored;
        // After a burst or a pause, the window still shows growth while the consumer is catching up.
        let is_shrinking = self.samples.iter().nth_back(1).is_some_and(|previous| last.waiting <= previous.waiting);
        let has_turned = self.summary.concern != Some(Concern::Behind) && is_shrinking && !is_lagging;
        (is_growing || is_lagging) && !has_turned && self.rested_ns <= last.at_ns - WINDOW_NS
    }

    fn is_redelivering(&self, last: &Sample, done: u64) -> bool {
        let Some([early, middle, late]) = self.lowest_by_part(last.at_ns, |each| each.retried) else { return false };
        let retries = last.retried - early;
        early < middle && middle < late && late < last.retried && retries >= RETRIES_MIN && 2 * retries >= done
    }

    /// Extrapolates the share of retention from the time since messages began to wait, if that is half a window.
    fn overtaken_in_s(&self, last: &Sample) -> Option<f64> {
        let first = self.samples.iter().rev().take_while(|each| each.retention_share > 0.0).last()?;
        let (growth, elapsed_ns) = (last.retention_share - first.retention_share, last.at_ns - first.at_ns);
        (elapsed_ns >= WINDOW_NS / 2 && growth > 0.0)
            .then(|| (1.0 - last.retention_share).max(0.0) / growth * seconds(elapsed_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the concerns of five minutes, in which `flow` gives the messages in and the capacity for each second.
    fn concerns(flow: impl Fn(i64) -> (u64, u64)) -> Vec<(i64, Concern)> {
        let (mut trend, mut queue, mut stored, mut found) = (Trend::default(), VecDeque::new(), 0, Vec::new());
        for second in 1..=300 {
            let ((arrived, capacity), at_ns) = (flow(second), second * SECOND_NS);
            queue.extend((0..arrived).map(|_| at_ns));
            queue.drain(..queue.len().min(capacity as usize));
            stored += arrived;
            if second % 5 == 0 {
                let waiting = queue.len() as u64;
                let sample = Sample { at_ns, waiting, unfinished: waiting, stored, ..Sample::default() };
                trend.update(
                    sample,
                    &Situation { oldest_ns: queue.front().copied().unwrap_or(0), ..Situation::default() },
                );
                found.extend(trend.summary.concern.map(|concern| (second, concern)));
            }
        }
        found
    }

    #[test]
    fn slow_consumer_is_behind_after_one_window_and_stays_so() {
        let found = concerns(|_| (100, 10));
        assert_eq!((found[0], found.len()), ((65, Concern::Behind), 48));
    }

    #[test]
    fn bursts_and_batches_are_no_concern() {
        assert_eq!(concerns(|second| (if second % 200 == 70 { 15_000 } else { 10 }, 100)), []);
        assert_eq!(concerns(|second| (if second % 25 == 0 { 2_000 } else { 10 }, 100)), []);
        assert_eq!(concerns(|second| (if (70..100).contains(&second) { 400 } else { 10 }, 100)), []);
        assert_eq!(concerns(|second| (50, if second % 30 == 0 { 10_000 } else { 0 })), []);
    }
}
