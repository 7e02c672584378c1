//! Cron expressions of six fields: second, minute, hour, day of month, month and day of week.

use std::ops::RangeInclusive;

use jiff::tz::{Offset, TimeZone};
use jiff::Timestamp;

use crate::encoding::times::DAY_S;

/// How far ahead a match is searched. Leap days can be eight years apart.
const HORIZON_S: i64 = 9 * 365 * DAY_S;
const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const MONTH_DAYS_MAX: [i64; 12] = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// The set of values that a field matches. Never empty.
#[derive(Debug, Clone, Copy, Default)]
struct Field {
    bits: u64,
    is_wildcard: bool,
    /// It has `*` or `?`, with or without a step.
    has_star: bool,
}

impl Field {
    /// Reads a list of `*`, `?`, `a` or `a-b`, each with an optional `/step`. `names` stand for the values in order.
    fn parse(text: &str, valid: RangeInclusive<usize>, names: &[&str]) -> Option<Self> {
        let value = |text: &str| match names.iter().position(|name| name.eq_ignore_ascii_case(text)) {
            Some(at) => Some(valid.start() + at),
            None => text.parse().ok().filter(|value| valid.contains(value)),
        };
        let mut field = Self::default();
        for item in text.split(',').filter(|item| !item.is_empty()) {
            let (span, step) = item.split_once('/').unwrap_or((item, "1"));
            let step = step.parse().ok().filter(|&step| step > 0)?;
            let values = match span.split_once('-').unwrap_or((span, span)) {
                ("*" | "?", _) => {
                    field.is_wildcard |= step == 1;
                    field.has_star = true;
                    valid.clone()
                }
                (first, _) if first == span && span != item => value(first)?..=*valid.end(),
                (first, last) => value(first)?..=value(last)?,
            };
            field.bits |= values.step_by(step).map(|value| 1_u64 << value).reduce(|all, bit| all | bit)?;
        }
        (field.bits != 0).then_some(field)
    }

    fn has(self, value: impl Into<i64>) -> bool {
        (self.bits >> value.into()) & 1 == 1
    }
}

/// A transition of a time zone.
struct ClockChange {
    time_s: i64,
    /// What the clock would have shown at that moment without the transition.
    old_local_s: i64,
}

/// Returns the last transition at or before a Unix time.
fn find_last_change(zone: &TimeZone, until_s: i64) -> Option<ClockChange> {
    let time_s = zone.preceding(Timestamp::from_second(until_s + 1).ok()?).next()?.timestamp().as_second();
    let old_offset = zone.to_offset(Timestamp::from_second(time_s - 1).ok()?);
    Some(ClockChange { time_s, old_local_s: time_s + i64::from(old_offset.seconds()) })
}

/// A cron expression that matches at least one date.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cron {
    second: Field,
    minute: Field,
    hour: Field,
    day: Field,
    month: Field,
    weekday: Field,
}

impl Cron {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split_whitespace();
        let cron = Self {
            second: Field::parse(fields.next()?, 0..=59, &[])?,
            minute: Field::parse(fields.next()?, 0..=59, &[])?,
            hour: Field::parse(fields.next()?, 0..=23, &[])?,
            day: Field::parse(fields.next()?, 1..=31, &[])?,
            month: Field::parse(fields.next()?, 1..=12, &MONTHS)?,
            weekday: Field::parse(fields.next()?, 0..=6, &WEEKDAYS)?,
        };
        let first_day = i64::from(cron.day.bits.trailing_zeros());
        let day_exists = (1..).zip(MONTH_DAYS_MAX).any(|(month, days)| cron.month.has(month) && first_day <= days);
        (fields.next().is_none() && (day_exists || !cron.weekday.is_wildcard)).then_some(cron)
    }

    /// Returns the first Unix time after `time_s` at which a clock in `zone` matches.
    ///
    /// A fixed time of day matches once on the day of a transition: at the transition if that skips it, and the first time
    /// if that repeats it. An expression with `*` in its minute or hour is an interval, and follows the clock.
    pub(super) fn after(&self, time_s: i64, zone: &TimeZone) -> Option<i64> {
        let (mut from_s, horizon_s) = (time_s + 1, time_s + HORIZON_S);
        let is_fixed_time = !self.minute.has_star && !self.hour.has_star;
        while from_s < horizon_s {
            let from = Timestamp::from_second(from_s).ok()?;
            let offset_s = i64::from(zone.to_offset(from).seconds());
            let until_s = zone.following(from).next().map_or(horizon_s, |change| change.timestamp().as_second());
            let mut local_from_s = from_s + offset_s;
            if let Some(change) = is_fixed_time.then(|| find_last_change(zone, from_s)).flatten() {
                if change.time_s == from_s && self.first_match(change.old_local_s, local_from_s).is_some() {
                    return Some(from_s);
                }
                local_from_s = local_from_s.max(change.old_local_s);
            }
            if let Some(local_s) = self.first_match(local_from_s, until_s + offset_s) {
                return Some(local_s - offset_s);
            }
            from_s = until_s;
        }
        None
    }

    /// Searches a span of local time without transitions, by skipping the largest unit that does not match.
    fn first_match(&self, mut local_s: i64, until_s: i64) -> Option<i64> {
        while local_s < until_s {
            let time = Offset::UTC.to_datetime(Timestamp::from_second(local_s).ok()?);
            let (day, weekday) = (self.day.has(time.day()), self.weekday.has(time.weekday().to_sunday_zero_offset()));
            // As in POSIX crontab, two restricted day fields are alternatives.
            let day = if self.day.is_wildcard || self.weekday.is_wildcard { day && weekday } else { day || weekday };
            let units = [
                (DAY_S, day && self.month.has(time.month())),
                (3600, self.hour.has(time.hour())),
                (60, self.minute.has(time.minute())),
                (1, self.second.has(time.second())),
            ];
            let Some((unit_s, _)) = units.into_iter().find(|(_, matches)| !matches) else { return Some(local_s) };
            local_s += unit_s - local_s.rem_euclid(unit_s);
        }
        None
    }
}
