//! Formatting and parsing of RFC 3339 timestamps and Go-style durations.

use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

const SECOND_NS: i64 = 1_000_000_000;
const DAY_S: i64 = 86_400;

/// Go's zero time, which means unset.
pub const UNSET: &str = "0001-01-01T00:00:00Z";

/// Writes a UTC timestamp without trailing fractional zeros, as Go does.
pub fn push_time(out: &mut Vec<u8>, time_ns: i64) {
    // Neither step can fail: an i64 covers only the years 1677 to 2262, and the output is a Vec.
    if let Ok(time) = OffsetDateTime::from_unix_timestamp_nanos(time_ns.into()) {
        let _ = time.format_into(out, &Rfc3339);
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
pub fn parse_time(text: &str) -> Option<i64> {
    // Unlike Go, the `time` crate accepts any separator and leap seconds.
    if !matches!(text.get(10..11)?, "T" | "t") || text.get(17..19)? == "60" {
        return None;
    }
    let (time, carry_s) = match OffsetDateTime::parse(text, &Rfc3339) {
        Ok(time) => (time, 0),
        Err(_) => parse_with_carry(text)?,
    };
    let time_ns = (time.unix_timestamp() + carry_s).saturating_mul(SECOND_NS);
    Some(time_ns.saturating_add(time.nanosecond().into()))
}

/// Like [`parse_time`], but rejects lower-case letters and dates that do not exist.
pub fn parse_strict_time(text: &str) -> Option<i64> {
    parse_time(text).filter(|_| !text.contains(['t', 'z']) && OffsetDateTime::parse(text, &Rfc3339).is_ok())
}

/// Accepts a day past the end of its month or an offset above 23:59. Stored commands can contain both, and every
/// release must apply them alike. Returns the time on the first of the month in UTC, and the seconds to add.
#[cold]
fn parse_with_carry(text: &str) -> Option<(OffsetDateTime, i64)> {
    let number = |digits: &str| digits.parse::<i64>().ok().filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()));
    let day = number(text.get(8..10)?).filter(|day| (1..=31).contains(day))?;
    let (local, zone) = text.split_at_checked(text.rfind(['Z', 'z', '+', '-'])?)?;
    let offset_s = match zone.as_bytes() {
        b"Z" | b"z" => 0,
        [sign @ (b'+' | b'-'), _, _, b':', _, _] => {
            (number(zone.get(1..3)?)? * 60 + number(zone.get(4..)?)?) * if *sign == b'+' { 60 } else { -60 }
        }
        _ => return None,
    };
    let first = OffsetDateTime::parse(&format!("{}01{}Z", local.get(..8)?, local.get(10..)?), &Rfc3339).ok()?;
    Some((first, (day - 1) * DAY_S - offset_s))
}

/// A duration as Go prints it: `1m30s`, `1.5s`, `250ms`.
pub fn format_duration(duration_ns: i64) -> String {
    let (sign, ns) = (if duration_ns < 0 { "-" } else { "" }, duration_ns.unsigned_abs());
    if ns == 0 {
        return "0s".to_string();
    }
    let fraction = |unit: u64, name: &str| {
        let (whole, rest) = (ns / unit, ns % unit);
        if rest == 0 {
            return format!("{sign}{whole}{name}");
        }
        let width = unit.ilog10() as usize;
        format!("{sign}{whole}.{}{name}", format!("{rest:0width$}").trim_end_matches('0'))
    };
    match ns {
        0..1_000 => return format!("{sign}{ns}ns"),
        1_000..1_000_000 => return fraction(1_000, "\u{b5}s"),
        1_000_000..1_000_000_000 => return fraction(1_000_000, "ms"),
        _ => {}
    }
    let (hours, minutes) = (ns / 3_600_000_000_000, ns / 60_000_000_000 % 60);
    let rest = ns % 60_000_000_000;
    let (seconds, part) = (rest / 1_000_000_000, rest % 1_000_000_000);
    let mut text = sign.to_string();
    if hours > 0 {
        text.push_str(&format!("{hours}h"));
    }
    if hours > 0 || minutes > 0 {
        text.push_str(&format!("{minutes}m"));
    }
    text.push_str(&seconds.to_string());
    if part > 0 {
        text.push('.');
        text.push_str(format!("{part:09}").trim_end_matches('0'));
    }
    text.push('s');
    text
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
