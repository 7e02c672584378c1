"""Time and duration formatting for monitoring and events, and the exact parsing of a time."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

SECOND_NS: Final = 1_000_000_000
ZERO_TIME: Final = "0001-01-01T00:00:00Z"
"""Go's zero time, used for unset timestamps."""

CACHE_SIZE: Final = 1024
"""Number of formatted values to cache. Large listings repeat the same second many times."""

_MINUTE, _HOUR, _DAY = 60, 3_600, 86_400
_YEAR = 365 * _DAY


def rfc3339(at_ns: int) -> str:
    """Format Unix nanoseconds as RFC 3339 in UTC, without trailing zeros in the fraction."""
    seconds, nanoseconds = divmod(at_ns, SECOND_NS)
    if not nanoseconds:
        return _date_and_time(seconds) + "Z"
    return f"{_date_and_time(seconds)}.{nanoseconds:09}".rstrip("0") + "Z"


def parse_rfc3339_ns(text: str) -> int:
    """Return the Unix time in nanoseconds. Raise ValueError if the text is not a time with a zone."""
    fraction = found[1] if (found := re.search(r"\.([0-9]+)", text)) else ""
    return int(datetime.fromisoformat(text).replace(microsecond=0).timestamp()) * SECOND_NS + int(f"{fraction:0<9.9}")


@lru_cache(CACHE_SIZE)
def _date_and_time(seconds: int) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S")


def format_uptime(duration_ns: int) -> str:
    """Format a duration from its largest non-zero unit down to seconds: `34s`, `1m5s`, `1y3d0h0m1s`."""
    return _units(max(duration_ns, 0) // SECOND_NS)


@lru_cache(CACHE_SIZE)
def _units(seconds: int) -> str:
    years, seconds = divmod(seconds, _YEAR)
    days, seconds = divmod(seconds, _DAY)
    hours, seconds = divmod(seconds, _HOUR)
    minutes, seconds = divmod(seconds, _MINUTE)
    parts = ((years, "y"), (days, "d"), (hours, "h"), (minutes, "m"), (seconds, "s"))
    first = next((index for index, (count, _) in enumerate(parts) if count), len(parts) - 1)
    return "".join(f"{count}{unit}" for count, unit in parts[first:])


def format_go_duration(duration_ns: int) -> str:
    """Format a duration like Go: `0s`, `331µs`, `5.701811ms`, `1m0.5s`."""
    if duration_ns == 0:
        return "0s"
    sign, rest = ("-", -duration_ns) if duration_ns < 0 else ("", duration_ns)
    if rest < 1_000:
        return f"{sign}{rest}ns"
    if rest < 1_000_000:
        return f"{sign}{_decimal(rest, 1_000, 3)}µs"
    if rest < SECOND_NS:
        return f"{sign}{_decimal(rest, 1_000_000, 6)}ms"
    minutes, rest = divmod(rest, _MINUTE * SECOND_NS)
    hours, minutes = divmod(minutes, 60)
    text = f"{_decimal(rest, SECOND_NS, 9)}s"
    if hours or minutes:
        text = f"{minutes}m{text}"
    return f"{sign}{hours}h{text}" if hours else sign + text


def json_seconds(duration_ns: int) -> int | float:
    """Convert a duration to seconds, as an int if it is whole."""
    whole, rest = divmod(duration_ns, SECOND_NS)
    return whole if not rest else duration_ns / SECOND_NS


def _decimal(value: int, scale: int, digits: int) -> str:
    whole, rest = divmod(value, scale)
    return f"{whole}.{rest:0{digits}}".rstrip("0") if rest else str(whole)
