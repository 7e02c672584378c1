"""Parsing and formatting of integer suffixes and Go durations.

Integers are int64. Overflow is an error here, whereas nats-server wraps around. Durations are in nanoseconds.
"""

from __future__ import annotations

import re
from typing import Final

from natsfleet.shared.config.errors import ParseError
from natsfleet.shared.wire.integers import parse_int64
from natsfleet.shared.wire.quote import quote

INT32_MAX: Final = 2**31 - 1
INT64_MAX: Final = 2**63 - 1
INT64_MIN: Final = -(2**63)

_THOUSANDS: Final[dict[str, int]] = {letter: 1000**power for power, letter in enumerate("kmgtpe", start=1)}
_KIBI: Final[dict[str, int]] = {letter: 1024**power for power, letter in enumerate("kmgtpe", start=1)}

NANOSECOND: Final = 1
MICROSECOND: Final = 1_000
MILLISECOND: Final = 1_000_000
SECOND: Final = 1_000_000_000
MINUTE: Final = 60 * SECOND
HOUR: Final = 60 * MINUTE

_DURATION_UNITS: Final = {
    "ns": NANOSECOND,
    "us": MICROSECOND,
    "µs": MICROSECOND,
    "μs": MICROSECOND,
    "ms": MILLISECOND,
    "s": SECOND,
    "m": MINUTE,
    "h": HOUR,
}
_DURATION_PART = re.compile(r"([0-9]*)(\.[0-9]*)?([^0-9.]*)")


def parse_integer(text: str) -> int:
    """Parse an integer such as `-12`, `64k` or `64MiB`. Raise ParseError if it is invalid."""
    end = 1 if text.startswith("-") else 0
    while end < len(text) and text[end].isdecimal():
        end += 1
    digits, suffix = text[:end], text[end:].lower()
    if not digits.isascii():
        raise ParseError(f"expected integer, but got '{text}'")
    if (number := parse_int64(digits)) is None:
        raise ParseError(f"integer '{text}' is out of the range")
    value = number * _multiplier(suffix, text)
    if not INT64_MIN <= value <= INT64_MAX:
        raise ParseError(f"integer '{text}' is out of the range")
    return value


def _multiplier(suffix: str, text: str) -> int:
    if not suffix:
        return 1
    letter, rest = suffix[0], suffix[1:]
    if not rest:
        return _THOUSANDS[letter]
    if rest in ("b", "i", "ib"):
        return _KIBI[letter]
    # nats-server silently drops the option in this case.
    raise ParseError(f"integer '{text}' has an unknown suffix, expected one such as k, kb, ki or kib")


class DurationError(ValueError):
    """An invalid duration. The message matches Go's."""


def parse_duration_ns(text: str) -> int:
    """Parse a Go duration such as `1h30m`, `1.5s`, `-10ms` or `0`. Raise DurationError if it is invalid."""
    negative = text.startswith("-")
    rest = text[1:] if text[:1] in ("-", "+") else text
    if rest == "0":
        return 0
    total = 0
    at = 0
    while at < len(rest) or not rest:
        match = _DURATION_PART.match(rest, at)
        whole, fraction, unit = match.groups() if match is not None else ("", "", "")
        if not whole and (fraction is None or fraction == "."):
            raise DurationError(f"time: invalid duration {quote(text)}")
        if not unit:
            raise DurationError(f"time: missing unit in duration {quote(text)}")
        scale = _DURATION_UNITS.get(unit)
        if scale is None:
            raise DurationError(f"time: unknown unit {quote(unit)} in duration {quote(text)}")
        if len(whole.lstrip("0")) > 19:
            raise DurationError(f"time: invalid duration {quote(text)}")
        total += int(whole.lstrip("0") or "0") * scale + _fraction_ns(fraction, scale)
        if total > INT64_MAX + negative:
            raise DurationError(f"time: invalid duration {quote(text)}")
        at = match.end() if match is not None else len(rest)
    return -total if negative else total


def _fraction_ns(fraction: str | None, scale: int) -> int:
    digits = fraction[1:19] if fraction else ""
    return int(digits) * scale // 10 ** len(digits) if digits else 0


def seconds_to_ns(seconds: float) -> int:
    """Convert a number of seconds. One beyond the range of a duration, 292 years, becomes the nearest duration."""
    return round(max(INT64_MIN, min(seconds * SECOND, INT64_MAX)))


def format_float(value: float) -> str:
    """Format a float like Go's %v: `3`, `1.5`, `1e+21`."""
    if value == int(value) and abs(value) < 1e21:
        return str(int(value))
    return repr(value)


def format_bool(value: bool) -> str:
    return "true" if value else "false"
