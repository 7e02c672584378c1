"""Tests for parsing the durations and timestamps in monitoring responses."""

from __future__ import annotations

import pytest

from natsfleet.monitor.metrics.times import parse_rtt_s, parse_timestamp_s, parse_uptime_s


@pytest.mark.parametrize(
    ("text", "seconds"), [("0s", 0), ("34s", 34), ("1m5s", 65), ("2h0m4s", 7_204), ("1y3d0h0m1s", 31_795_201)]
)
def test_parse_uptime_units(text: str, seconds: int) -> None:
    assert parse_uptime_s(text) == seconds


def test_invalid_uptime_is_rejected() -> None:
    with pytest.raises(ValueError, match="1d2h3m4s"):
        parse_uptime_s("soon")


def test_parse_rtt_units() -> None:
    assert [parse_rtt_s(text) for text in ("95µs", "5.5ms", "")] == [0.000095, 0.0055, 0.0]


def test_parse_timestamp_with_any_precision() -> None:
    assert parse_timestamp_s("2023-11-14T22:13:20Z") == 1_700_000_000
    assert parse_timestamp_s("2023-11-14T22:13:20.123456789Z") == 1_700_000_000.123456
    assert parse_timestamp_s("2023-11-14T22:13:20.5Z") == 1_700_000_000.5
