"""Time and duration formatting."""

from __future__ import annotations

import pytest

from natsfleet.shared.wire.times import SECOND_NS, format_go_duration, format_uptime, json_seconds, rfc3339

DAY = 86_400


@pytest.mark.parametrize(
    ("at_ns", "text"),
    [
        (0, "1970-01-01T00:00:00Z"),
        (1_700_000_000 * SECOND_NS, "2023-11-14T22:13:20Z"),
        (1_700_000_000 * SECOND_NS + 961_039_037, "2023-11-14T22:13:20.961039037Z"),
        (1_700_000_000 * SECOND_NS + 774_684_000, "2023-11-14T22:13:20.774684Z"),
        (1_700_000_000 * SECOND_NS + 1, "2023-11-14T22:13:20.000000001Z"),
    ],
)
def test_rfc3339_trims_trailing_zeros(at_ns: int, text: str) -> None:
    assert rfc3339(at_ns) == text


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "0s"),
        (34, "34s"),
        (65, "1m5s"),
        (7_204, "2h0m4s"),
        (DAY + 2 * 3_600 + 3 * 60 + 4, "1d2h3m4s"),
        (368 * DAY + 1, "1y3d0h0m1s"),
        (-5, "0s"),
    ],
)
def test_uptime_starts_at_largest_unit(seconds: int, text: str) -> None:
    assert format_uptime(seconds * SECOND_NS) == text


@pytest.mark.parametrize(
    ("duration_ns", "text"),
    [
        (0, "0s"),
        (1, "1ns"),
        (999, "999ns"),
        (95_000, "95µs"),
        (331_500, "331.5µs"),
        (5_701_811, "5.701811ms"),
        (1_212_940, "1.21294ms"),
        (SECOND_NS, "1s"),
        (1_500_000_000, "1.5s"),
        (60 * SECOND_NS, "1m0s"),
        (3_661 * SECOND_NS + 10_000_000, "1h1m1.01s"),
        (-1_500, "-1.5µs"),
    ],
)
def test_duration_format_matches_go(duration_ns: int, text: str) -> None:
    assert format_go_duration(duration_ns) == text


def test_whole_seconds_have_no_fraction() -> None:
    assert repr(json_seconds(2 * SECOND_NS)) == "2"
    assert json_seconds(500_000_000) == 0.5


def test_times_within_one_second_share_the_formatting_of_their_date(monkeypatch):
    """Without that, a node creates and deletes consumers a sixth more slowly."""
    rfc3339(1_234_567_890 * SECOND_NS)
    monkeypatch.delattr("natsfleet.shared.wire.times.datetime")
    assert rfc3339(1_234_567_890 * SECOND_NS + 5) == "2009-02-13T23:31:30.000000005Z"
