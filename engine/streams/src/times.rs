//! Formatting and parsing of RFC 3339 timestamps and Go-style durations.

const SECOND_NS: i64 = 1_000_000_000;
const DAY_S: i64 = 86_400;

/// Go's zero time, which means unset.
pub const UNSET: &str = "0001-01-01T00:00:00Z";

/// Converts a proleptic Gregorian date to days since 1970.
fn days_from_civil(year: i64, month: i64, day: i64) -> i64 {
    let year = if month <= 2 { year - 1 } else { year };
    let era = year.div_euclid(400);
    let of_era = year.rem_euclid(400);
    let of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    era * 146_097 + of_era * 365 + of_era / 4 - of_era / 100 + of_year - 719_468
}

fn civil_from_days(days: i64) -> (i64, i64, i64) {
    let days = days + 719_468;
    let era = days.div_euclid(146_097);
    let of_era = days.rem_euclid(146_097);
    let year = (of_era - of_era / 1460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    let shifted = (5 * of_year + 2) / 153;
    let month = if shifted < 10 { shifted + 3 } else { shifted - 9 };
    (year + era * 400 + i64::from(month <= 2), month, of_year - (153 * shifted + 2) / 5 + 1)
}

/// Writes a UTC timestamp without trailing fractional zeros, as Go does.
pub fn push_time(out: &mut Vec<u8>, time_ns: i64) {
    let seconds = time_ns.div_euclid(SECOND_NS);
    let (year, month, day) = civil_from_days(seconds.div_euclid(DAY_S));
    let of_day = seconds.rem_euclid(DAY_S);
    push_padded(out, year, 4);
    for (separator, number) in
        [(b'-', month), (b'-', day), (b'T', of_day / 3600), (b':', of_day / 60 % 60), (b':', of_day % 60)]
    {
        out.push(separator);
        push_padded(out, number, 2);
    }
    let fraction = time_ns.rem_euclid(SECOND_NS);
    if fraction > 0 {
        out.push(b'.');
        push_padded(out, fraction, 9);
        while out.last() == Some(&b'0') {
            out.pop();
        }
    }
    out.push(b'Z');
}

fn push_padded(out: &mut Vec<u8>, number: i64, width: usize) {
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(number).as_bytes();
    out.extend(std::iter::repeat_n(b'0', width.saturating_sub(digits.len())));
    out.extend_from_slice(digits);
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
    if text == UNSET {
        return Some(i64::MIN);
    }
    let bytes = text.as_bytes();
    let number = |from: usize, to: usize| -> Option<i64> {
        let digits = bytes.get(from..to)?;
        digits.iter().all(u8::is_ascii_digit).then_some(())?;
        Some(digits.iter().fold(0, |number, digit| number * 10 + i64::from(digit - b'0')))
    };
    let separators = [(4, b'-'), (7, b'-'), (13, b':'), (16, b':')];
    if separators.iter().any(|&(at, want)| bytes.get(at) != Some(&want)) || !matches!(bytes.get(10)?, b'T' | b't') {
        return None;
    }
    let (year, month, day) = (number(0, 4)?, number(5, 7)?, number(8, 10)?);
    let (hour, minute, second) = (number(11, 13)?, number(14, 16)?, number(17, 19)?);
    if !(1..=12).contains(&month) || !(1..=31).contains(&day) || hour > 23 || minute > 59 || second > 59 {
        return None;
    }
    let mut at = 19;
    let mut fraction = 0;
    if bytes.get(at) == Some(&b'.') {
        let digits = bytes.get(at + 1..)?.iter().take_while(|b| b.is_ascii_digit()).count();
        let kept = digits.min(9);
        fraction = number(at + 1, at + 1 + kept)? * 10_i64.pow(9 - kept as u32);
        at += 1 + digits;
        (digits > 0).then_some(())?;
    }
    let offset = match bytes.get(at)? {
        b'Z' | b'z' if bytes.len() == at + 1 => 0,
        sign @ (b'+' | b'-') if bytes.len() == at + 6 && bytes.get(at + 3) == Some(&b':') => {
            let minutes = number(at + 1, at + 3)? * 60 + number(at + 4, at + 6)?;
            if *sign == b'+' {
                minutes * 60
            } else {
                minutes * -60
            }
        }
        _ => return None,
    };
    let seconds = days_from_civil(year, month, day) * DAY_S + hour * 3600 + minute * 60 + second - offset;
    Some(seconds.saturating_mul(SECOND_NS).saturating_add(fraction))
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
