"""Time-of-day restrictions in user JWTs."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from natsfleet.router.auth.jwt_validation import SECOND_NS, window_end_ns
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.user_limits import TimeRange, UserLimits, parse_user_limits

HOUR_S = 3600


def at(hour: int, day: int = 10) -> int:
    """Return the timestamp of a UTC hour in January."""
    return int(datetime(2026, 1, day, hour, tzinfo=UTC).timestamp()) * SECOND_NS


@pytest.mark.parametrize(
    ("location", "hour", "end"),
    [
        ("UTC", 9, at(12)),
        ("UTC", 7, None),
        ("UTC", 12, None),
        ("Europe/Berlin", 8, at(11)),
        ("UTC", 23, at(2, day=11)),
        ("UTC", 0, at(2)),
        ("UTC", 1, at(2)),
        ("UTC", 2, None),
    ],
)
def test_window_end(location: str, hour: int, end: int | None) -> None:
    windows = (TimeRange(start_s=8 * HOUR_S, end_s=12 * HOUR_S), TimeRange(start_s=22 * HOUR_S, end_s=2 * HOUR_S))
    grants = UserLimits(times=windows, times_location=location)
    assert window_end_ns(grants, now_ns=at(hour)) == end


def test_overlapping_windows_end_with_the_latest() -> None:
    windows = (TimeRange(start_s=8 * HOUR_S, end_s=12 * HOUR_S), TimeRange(start_s=9 * HOUR_S, end_s=17 * HOUR_S))
    assert window_end_ns(UserLimits(times=windows, times_location="UTC"), now_ns=at(10)) == at(17)


def test_unknown_time_zone_is_rejected() -> None:
    with pytest.raises(ClaimsError, match="unknown time zone"):
        parse_user_limits({"times_location": "Nowhere/At all"}, version=2)
