"""Parses the durations and timestamps in monitoring responses."""

from __future__ import annotations

import re
from datetime import datetime
from typing import Final

from natsfleet.shared.config.units import DurationError, parse_duration_ns

_UPTIME_TEXT: Final = re.compile(r"(?:(\d{1,9})y)?(?:(\d{1,9})d)?(?:(\d{1,9})h)?(?:(\d{1,9})m)?(\d{1,9})s")
_UNITS_S: Final = (365 * 86_400, 86_400, 3_600, 60, 1)


class InvalidTimeError(ValueError):
    """A server has sent a text that is no duration or no timestamp."""

    def __init__(self, example: str) -> None:
        super().__init__(f"expected a value such as {example}")


def parse_rtt_s(text: str) -> float:
    """Parse a round-trip time. An empty string (not measured yet) gives 0."""
    try:
        return parse_duration_ns(text) / 1e9 if text else 0.0
    except DurationError:
        raise InvalidTimeError("95µs") from None


def parse_uptime_s(text: str) -> int:
    parsed = _UPTIME_TEXT.fullmatch(text)
    if parsed is None:
        raise InvalidTimeError("1d2h3m4s")
    return sum(int(count or 0) * unit for count, unit in zip(parsed.groups(), _UNITS_S, strict=True))


def parse_timestamp_s(text: str) -> float:
    """Convert an RFC 3339 timestamp to Unix seconds, with microsecond precision."""
    try:
        return datetime.fromisoformat(text).timestamp()
    except (ValueError, OverflowError):
        raise InvalidTimeError("2026-01-02T03:04:05Z") from None
