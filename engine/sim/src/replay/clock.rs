//! The units and the text form of simulated time.

pub const MS: i64 = 1_000_000;
pub const SECOND: i64 = 1000 * MS;
pub const HOUR: i64 = 3600 * SECOND;
/// Midnight before 2023-11-01. A run stays within that month.
const MONTH_START_NS: i64 = 1_698_796_800 * SECOND;
/// The wall clock at the start of a run.
pub const START_NS: i64 = MONTH_START_NS + 15 * 24 * HOUR;

/// Formats a time as RFC 3339.
pub fn format_time(time_ns: i64) -> String {
    let seconds = (time_ns - MONTH_START_NS) / SECOND;
    let (day, hour, minute) = (seconds / 86_400 + 1, seconds / 3600 % 24, seconds / 60 % 60);
    format!("2023-11-{day:02}T{hour:02}:{minute:02}:{:02}.{:03}Z", seconds % 60, time_ns / MS % 1000)
}
