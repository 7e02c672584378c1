//! The values of `Nats-Schedule`, and when they fire.

use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::Timestamp;

use super::cron::Cron;
use crate::encoding::times::{format_time, parse_duration, parse_strict_time, SECOND_NS};

/// A parsed schedule. Parsing does not consult the time zone database, so every release accepts the same patterns.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Pattern<'a> {
    At(i64),
    Every(i64),
    Cron { cron: Cron, zone: &'a [u8] },
}

/// Looks up an IANA name in the database that is compiled in. The result can differ between releases.
pub(crate) fn find_zone(name: &[u8]) -> Option<TimeZone> {
    let name = std::str::from_utf8(name).ok()?;
    TimeZoneDatabase::bundled().get(name).ok().filter(|zone| zone.iana_name() == Some(name))
}

impl<'a> Pattern<'a> {
    /// Returns `None` if the pattern is malformed, can never fire, or takes no time zone and has one.
    pub(crate) fn parse(text: &[u8], zone: Option<&'a [u8]>) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let fields = match text.split_once(' ').unwrap_or((text, "")) {
            ("@at" | "@every", _) if zone.is_some() => return None,
            ("@at", time) => return parse_strict_time(time).map(Self::At),
            ("@every", interval) => return parse_duration(interval).filter(|&ns| ns >= SECOND_NS).map(Self::Every),
            ("@yearly" | "@annually", "") => "0 0 0 1 1 *",
            ("@monthly", "") => "0 0 0 1 * *",
            ("@weekly", "") => "0 0 0 * * 0",
            ("@daily" | "@midnight", "") => "0 0 0 * * *",
            ("@hourly", "") => "0 0 * * * *",
            _ => text,
        };
        Some(Self::Cron { cron: Cron::parse(fields)?, zone: zone.unwrap_or(b"UTC") })
    }

    pub(crate) fn repeats(&self) -> bool {
        !matches!(self, Self::At(_))
    }

    /// Returns when the schedule fires after it was stored or due at `previous_ns`. A repeating schedule skips the times
    /// that have passed. `i64::MAX` means never.
    pub(crate) fn next_ns(&self, previous_ns: i64, now_ns: i64) -> i64 {
        let after = |time_ns: i64| match self {
            Self::At(at_ns) => Some(*at_ns),
            Self::Every(interval_ns) => {
                (time_ns.saturating_add(SECOND_NS / 2) / SECOND_NS * SECOND_NS).checked_add(*interval_ns)
            }
            Self::Cron { cron, zone } => cron.after(time_ns / SECOND_NS, &find_zone(zone)?)?.checked_mul(SECOND_NS),
        };
        after(previous_ns).filter(|&next_ns| next_ns > now_ns).or_else(|| after(now_ns)).unwrap_or(i64::MAX)
    }

    /// Formats a time as RFC 3339, with the offset of the schedule's time zone.
    pub(crate) fn format(&self, time_ns: i64) -> String {
        let local = || {
            let Self::Cron { zone, .. } = self else { return None };
            let time = Timestamp::from_second(time_ns / SECOND_NS).ok()?;
            let offset = find_zone(zone)?.to_offset(time);
            (offset.seconds() != 0).then(|| time.display_with_offset(offset).to_string())
        };
        local().unwrap_or_else(|| format_time(time_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::times::parse_time;

    fn next(pattern: &str, zone: Option<&str>, after: &str) -> String {
        let pattern = Pattern::parse(pattern.as_bytes(), zone.map(str::as_bytes)).unwrap();
        let after_ns = parse_time(after).unwrap();
        pattern.format(pattern.next_ns(after_ns, after_ns))
    }

    #[test]
    fn patterns_give_their_next_time() {
        for (pattern, want) in [
            ("@at 2020-01-01T01:00:00+01:00", "2020-01-01T00:00:00Z"),
            ("@every 1m", "2025-01-15T10:21:31Z"),
            ("@hourly", "2025-01-15T11:00:00Z"),
            ("@midnight", "2025-01-16T00:00:00Z"),
            ("@weekly", "2025-01-19T00:00:00Z"),
            ("@monthly", "2025-02-01T00:00:00Z"),
            ("@annually", "2026-01-01T00:00:00Z"),
            ("* * * * * ?", "2025-01-15T10:20:31Z"),
            ("5/20 * * * * *", "2025-01-15T10:20:45Z"),
            ("0 1,10-19/4 9 * MAR-may Mon", "2025-03-03T09:01:00Z"),
            ("0 0 0 20 * fri", "2025-01-17T00:00:00Z"),
            ("0 0 0 */1 * sat", "2025-01-18T00:00:00Z"),
            ("0 0 0 */2 * sat", "2025-01-17T00:00:00Z"),
            ("0 0 0 29 2 *", "2028-02-29T00:00:00Z"),
        ] {
            assert_eq!(next(pattern, None, "2025-01-15T10:20:30.6Z"), want, "{pattern}");
        }
    }

    #[test]
    fn cron_follows_the_local_clock() {
        for (after, want) in [
            ("2025-03-29T02:30:00+01:00", "2025-03-30T03:00:00+02:00"),
            ("2025-03-30T01:59:59+01:00", "2025-03-30T03:00:00+02:00"),
            ("2025-03-30T03:00:00+02:00", "2025-03-31T02:30:00+02:00"),
            ("2025-10-25T02:30:00+02:00", "2025-10-26T02:30:00+02:00"),
            ("2025-10-26T02:30:00+02:00", "2025-10-27T02:30:00+01:00"),
            ("2025-10-26T02:10:00+01:00", "2025-10-27T02:30:00+01:00"),
            ("2025-10-26T02:30:00+01:00", "2025-10-27T02:30:00+01:00"),
        ] {
            assert_eq!(next("0 30 2 * * *", Some("Europe/Berlin"), after), want);
        }
        assert_eq!(next("@hourly", Some("Asia/Kathmandu"), "2025-01-01T00:00:00Z"), "2025-01-01T06:00:00+05:45");
        assert!(find_zone(b"US/Pacific").is_some());
        assert!(["", "Local", "europe/berlin", "Etc/Unknown"].iter().all(|name| find_zone(name.as_bytes()).is_none()));
    }

    #[test]
    fn intervals_and_other_times_ignore_a_transition() {
        for (pattern, after, want) in [
            ("@hourly", "2025-10-26T02:00:00+02:00", "2025-10-26T02:00:00+01:00"),
            ("0 */30 2 * * *", "2025-10-26T02:30:00+02:00", "2025-10-26T02:00:00+01:00"),
            ("0 30 * * * *", "2025-03-30T01:30:00+01:00", "2025-03-30T03:30:00+02:00"),
            ("0 0 3 * * *", "2025-10-25T03:00:00+02:00", "2025-10-26T03:00:00+01:00"),
            ("0 30 3 * * *", "2025-03-29T03:30:00+01:00", "2025-03-30T03:30:00+02:00"),
        ] {
            assert_eq!(next(pattern, Some("Europe/Berlin"), after), want, "{pattern}");
        }
    }

    #[test]
    fn invalid_patterns_are_rejected() {
        let patterns = "@at|@at 2025-02-30T00:00:00Z|@every 999ms|@daily x|* * * * *|60 * * * * *|* * * 0 * *|\
            * * * * * 7|2-1 * * * * *|*/0 * * * * *|1-2-3 * * * * *|, * * * * *|0 0 0 30 2 *";
        for pattern in patterns.split('|') {
            assert!(Pattern::parse(pattern.as_bytes(), None).is_none(), "{pattern}");
        }
        assert!(Pattern::parse(b"@every 1s", Some(b"UTC")).is_none());
    }
}
