"""Parse the durations and timestamps in monitoring responses into seconds."""

from __future__ import annotations

import re
from datetime import datetime
from typing import Final

from services.shared.config.units import parse_duration_ns

_UPTIME: Final = re.compile(r"(?:(\d+)y)?(?:(\d+)d)?(?:(\d+)h)?(?:(\d+)m)?(\d+)s")
_UNITS_S: Final = (365 * 86_400, 86_400, 3_600, 60, 1)


def parse_rtt_s(text: str) -> float:
    """Parse a round-trip time such as `95µs`. An empty string (not measured yet) gives 0."""
    return parse_duration_ns(text) / 1e9 if text else 0.0


def parse_uptime_s(text: str) -> int:
    """Parse a duration such as `1d2h3m4s`. Raises ValueError for any other format."""
    parsed = _UPTIME.fullmatch(text)
    if parsed is None:
        raise ValueError(f"expected a duration such as 1d2h3m4s, got {text!r}")
    return sum(int(count or 0) * unit for count, unit in zip(parsed.groups(), _UNITS_S, strict=True))


def parse_timestamp_s(text: str) -> float:
    """Convert an RFC 3339 timestamp to Unix seconds, with microsecond precision."""
    return datetime.fromisoformat(text).timestamp()
