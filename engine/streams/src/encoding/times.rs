//! Formatting and parsing of RFC 3339 timestamps and Go-style durations.

use jiff::civil::{date, DateTime};
use jiff::fmt::temporal::DateTimePrinter;
use jiff::Timestamp;

pub(crate) const SECOND_NS: i64 = 1_000_000_000;
pub(crate) const DAY_S: i64 = 86_400;

/// Go's zero time, which means unset.
pub const UNSET: &str = "0001-01-01T00:00:00Z";

/// Writes a UTC timestamp without trailing fractional zeros, as Go does.
pub fn push_time(out: &mut Vec<u8>, time_ns: i64) {
    // Neither step can fail: an i64 covers only the years 1677 to 2262, and the output is a Vec.
    if let Ok(time) = Timestamp::from_nanosecond(time_ns.into()) {
        let _ = DateTimePrinter::new().print_timestamp(&time, out);
    }
}

/// Formats a timestamp; `i64::MIN` becomes [`UNSET`].
pub fn format_time(time_ns: i64) -> String {
    if time_ns == i64::MIN {
        return UNSET.to_string();
    }
    let mut out = Vec::with_capacity(30);
    push_time(&mut out, time_ns);
    String::from_utf8(out).unwrap_or_default()
}

/// Parses RFC 3339. Out-of-range times saturate, and [`UNSET`] becomes `i64::MIN`.
///
/// It also accepts a day past the end of its month and an offset above 23:59. Stored commands can contain both, and
/// every release must apply them alike.
pub fn parse_time(text: &str) -> Option<i64> {
    ParsedTime::parse(text).map(|time| time.ns)
}

/// Like [`parse_time`], but rejects lower-case letters, and dates and offsets that do not exist.
pub fn parse_strict_time(text: &str) -> Option<i64> {
    ParsedTime::parse(text).filter(|time| time.exists && !text.contains(['t', 'z'])).map(|time| time.ns)
}

struct ParsedTime {
    ns: i64,
    /// The day and the offset are within their ranges.
    exists: bool,
}

impl ParsedTime {
    /// Splits the fields here, because jiff's parser accepts forms of ISO 8601 that Go rejects, and rejects long fractions.
    fn parse(text: &str) -> Option<Self> {
        let (head, rest) = text.as_bytes().split_first_chunk::<19>()?;
        if !matches!(head, [_, _, _, _, b'-', _, _, b'-', _, _, b'T' | b't', _, _, b':', _, _, b':', _, _]) {
            return None;
        }
        let field = |start: usize| number(&head[start..start + 2]).map(|value| value as i8);
        let month_start =
            DateTime::new(number(&head[..4])? as i16, field(5)?, 1, field(11)?, field(14)?, field(17)?, 0).ok()?;
        let day = field(8).filter(|day| (1..=31).contains(day))?;
        let (fraction_ns, zone) = split_fraction(rest)?;
        let (sign, hours, minutes) = match zone {
            b"Z" | b"z" => (1, 0, 0),
            [sign @ (b'+' | b'-'), _, _, b':', _, _] => {
                (if *sign == b'+' { 1 } else { -1 }, number(&zone[1..3])?, number(&zone[4..])?)
            }
            _ => return None,
        };
        let local_s = month_start.duration_since(date(1970, 1, 1).into()).as_secs() + i64::from(day - 1) * DAY_S;
        let unix_s = local_s - sign * (hours * 60 + minutes) * 60;
        Some(Self {
            ns: unix_s.saturating_mul(SECOND_NS).saturating_add(fraction_ns),
            exists: day <= month_start.days_in_month() && hours < 24 && minutes < 60,
        })
    }
}

/// Returns the nanoseconds of an optional fraction, and what follows it. Digits after the ninth are ignored.
fn split_fraction(text: &[u8]) -> Option<(i64, &[u8])> {
    let Some(text) = text.strip_prefix(b".") else { return Some((0, text)) };
    let (digits, rest) = text.split_at(text.iter().take_while(|byte| byte.is_ascii_digit()).count());
    let digits = &digits[..digits.len().min(9)];
    (!digits.is_empty()).then_some((number(digits)? * 10_i64.pow(9 - digits.len() as u32), rest))
}

fn number(digits: &[u8]) -> Option<i64> {
    digits.iter().try_fold(0, |sum, byte| byte.is_ascii_digit().then(|| sum * 10 + i64::from(byte - b'0')))
}

/// A duration as Go prints it: `1m30s`, `1.5s`, `250ms`.
pub fn format_duration(duration_ns: i64) -> String {
    const MINUTE_NS: u64 = 60_000_000_000;
    const HOUR_NS: u64 = 60 * MINUTE_NS;
    let decimal = |ns: u64, unit_ns: u64| {
        let fraction = format!(".{:0width$}", ns % unit_ns, width = unit_ns.ilog10() as usize);
        format!("{}{}", ns / unit_ns, fraction.trim_end_matches('0').trim_end_matches('.'))
    };
    let (sign, ns) = (if duration_ns < 0 { "-" } else { "" }, duration_ns.unsigned_abs());
    let seconds = decimal(ns % MINUTE_NS, 1_000_000_000);
    match ns {
        0 => "0s".to_string(),
        1..1_000 => format!("{sign}{ns}ns"),
        1_000..1_000_000 => format!("{sign}{}\u{b5}s", decimal(ns, 1_000)),
        1_000_000..1_000_000_000 => format!("{sign}{}ms", decimal(ns, 1_000_000)),
        1_000_000_000..MINUTE_NS => format!("{sign}{seconds}s"),
        MINUTE_NS..HOUR_NS => format!("{sign}{}m{seconds}s", ns / MINUTE_NS),
        HOUR_NS.. => format!("{sign}{}h{}m{seconds}s", ns / HOUR_NS, ns % HOUR_NS / MINUTE_NS),
    }
}

/// Parses a Go duration such as `1m30s`. Returns `None` on invalid input or overflow.
pub fn parse_duration(text: &str) -> Option<i64> {
    let (negative, mut rest) = match text.as_bytes().first()? {
        b'-' => (true, text.get(1..)?),
        b'+' => (false, text.get(1..)?),
        _ => (false, text),
    };
    if rest == "0" {
        return Some(0);
    }
    let mut total = 0_f64;
    let mut exact = 0_i64;
    if rest.is_empty() {
        return None;
    }
    while !rest.is_empty() {
        let length = rest.find(|c: char| !c.is_ascii_digit() && c != '.').filter(|&length| length > 0)?;
        let (number, after) = rest.split_at_checked(length)?;
        let unit_end = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let (unit, after) = after.split_at_checked(unit_end)?;
        let unit_ns: i64 = match unit {
            "ns" => 1,
            "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
            "ms" => 1_000_000,
            "s" => SECOND_NS,
            "m" => 60 * SECOND_NS,
            "h" => 3600 * SECOND_NS,
            _ => return None,
        };
        match number.parse::<i64>() {
            Ok(whole) => exact = exact.checked_add(whole.checked_mul(unit_ns)?)?,
            Err(_) => total += number.parse::<f64>().ok()? * unit_ns as f64,
        }
        rest = after;
    }
    let ns = exact.checked_add(total.round() as i64)?;
    Some(if negative { -ns } else { ns })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_round_trip() {
        for (ns, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (1_709_210_096_000_000_000, "2024-02-29T12:34:56Z"),
            (1_795_446_687_610_269_521, "2026-11-23T15:11:27.610269521Z"),
            (1_500_000_000, "1970-01-01T00:00:01.5Z"),
            (-1, "1969-12-31T23:59:59.999999999Z"),
            (i64::MIN, UNSET),
            (i64::MAX, "2262-04-11T23:47:16.854775807Z"),
            (30, "1970-01-01T00:00:00.00000003Z"),
        ] {
            assert_eq!(format_time(ns), text);
            assert_eq!(parse_time(text), Some(ns), "{text}");
        }
        assert_eq!(parse_time("2024-02-29T14:34:56+02:00"), Some(1_709_210_096_000_000_000));
        for bad in ["", "2024-02-29", "2024-02-29T12:34:56", "2024-13-29T12:34:56Z", "2024-02-29T12:34:56.Z", "x"] {
            assert_eq!(parse_time(bad), None, "{bad}");
        }
    }

    #[test]
    fn unusual_timestamps_keep_their_meaning() {
        for (text, want) in [
            ("2024-02-29t12:34:56z", Some("2024-02-29T12:34:56Z")),
            ("2024-02-29T12:34:56.1234567899Z", Some("2024-02-29T12:34:56.123456789Z")),
            ("2023-02-30T00:00:00.5Z", Some("2023-03-02T00:00:00.5Z")),
            ("2024-01-02T00:00:00+24:00", Some("2024-01-01T00:00:00Z")),
            ("2024-01-02T00:00:00-00:60", Some("2024-01-02T01:00:00Z")),
            ("9999-12-31T23:59:59-23:00", Some("2262-04-11T23:47:16.854775807Z")),
            ("0001-01-01T00:00:00+00:00", Some(UNSET)),
            ("2024-02-29 12:34:56Z", None),
            ("2016-12-31T23:59:60Z", None),
            ("2024-01-32T00:00:00Z", None),
        ] {
            assert_eq!(parse_time(text).map(format_time).as_deref(), want, "{text}");
        }
    }

    #[test]
    fn durations_match_go_format() {
        for (ns, text) in [
            (0, "0s"),
            (1_000_000_000, "1s"),
            (60_000_000_000, "1m0s"),
            (5_400_000_000_000, "1h30m0s"),
            (1_500_000_000, "1.5s"),
            (250_000_000, "250ms"),
            (1_500_000, "1.5ms"),
            (999, "999ns"),
            (-2_000_000_000, "-2s"),
        ] {
            assert_eq!(format_duration(ns), text);
            assert_eq!(parse_duration(text), Some(ns), "{text}");
        }
        assert_eq!(parse_duration("1m30s"), Some(90_000_000_000));
        assert_eq!(parse_duration(".5s"), Some(500_000_000));
        for bad in ["", "-", "5", "s", "5x", "1s2"] {
            assert_eq!(parse_duration(bad), None, "{bad}");
        }
    }
}
