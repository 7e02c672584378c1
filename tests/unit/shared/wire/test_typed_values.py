"""Durations, sizes and lists as people type them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.client.settings import ConnectionSettings
from natsfleet.shared.wire.buckets import classify_config
from natsfleet.shared.wire.typed_values import (
    InvalidValueError,
    format_exact_duration,
    format_exact_size,
    parse_count,
    parse_duration,
    parse_list,
    parse_size,
    spell_duration,
)
from natsfleet.tools.backup import app as backup
from natsfleet.tools.upgrade import app as upgrade

DAY_S = 86_400


@given(st.integers(1, 2**63 - 1) | st.integers(1, 999).map(lambda count: count * 3600 * 10**9))
def test_shown_value_is_parsed_to_the_same_number(number):
    assert parse_size(format_exact_size(number)) == number
    assert parse_duration(format_exact_duration(number)) == number


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("6M", 180 * DAY_S),
        ("6m", 360),
        ("1y", 365 * DAY_S),
        ("1 month", 30 * DAY_S),
        ("0.1 days", 8640),
        ("1 Min 2 SECS ", 62),
        ("1h 30min", 5400),
        ("0", 0),
    ],
)
def test_duration(text, seconds):
    assert parse_duration(text) == seconds * 10**9


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("60", "has no unit"),
        ("1h30M", "months after hours"),
        ("1H30M", "unknown unit 'H'"),
        ("1h 30 m", "a space before every unit"),
        ("0.7M", "may round"),
        ("0.5ns", "whole number of nanoseconds"),
        ("1s5µs", "is not a duration"),
        ("1,5h", "is not a duration"),
        ("-5m", "is not a duration"),
        ("300y", "out of range"),
    ],
)
def test_duration_that_could_be_misread_is_refused(text, reason):
    with pytest.raises(InvalidValueError, match=reason):
        parse_duration(text)


@pytest.mark.parametrize("text", ["", "-1", "1,5", "1e9", "ten", "5 x", "9" * 20, "9" * 5000, "1h30", "1.5", "1G 5M"])
def test_invalid_number_is_refused(text):
    for parse in (parse_size, parse_duration, parse_count):
        with pytest.raises(InvalidValueError):
            parse(text)


def test_values_are_shown_as_they_were_typed():
    sizes = [format_exact_size(parse_size(text)) for text in ("1.1 GB", "3k", "1536mb", "7", "1000000001")]
    assert sizes == ["1.1 GiB", "3 KiB", "1.5 GiB", "7 B", "1000000001 B"]
    assert spell_duration(parse_duration("1M36h")) == "31 days 12 hours"
    assert parse_count("1,000,000") == 10**6


def test_list():
    assert parse_list(" a,b c,\n,d ") == ["a", "b", "c", "d"]
    for text in ("a\u00a0b", "a,,b"):
        with pytest.raises(InvalidValueError):
            parse_list(text, allows_empty_items=False)


def test_commands_take_the_same_durations_and_keep_their_bare_seconds():
    for text, seconds in (("90", 90), ("0.5", 0.5), ("1m30s", 90), ("2 minutes", 120)):
        assert ConnectionSettings(timeout=text).timeout_s == seconds
        assert upgrade.build_parser().parse_args(["compose", "--apply", "--timeout", text]).timeout == seconds
    for text, days in (("8w", 56), ("6M", 180), ("1 year", 365)):
        assert backup.build_action_parsers()["prune"].parse_args(["x", "--keep-within", text]).keep_within.days == days


@pytest.mark.parametrize(
    ("config", "kind"),
    [
        ({"name": "KV_events", "subjects": ["events.>"]}, "stream"),
        ({"name": "OBJ_events", "mirror": {"name": "EVENTS"}}, "stream"),
        ({"name": "ALL", "subjects": ["$KV.b.>"]}, "stream"),
        ({"name": "KV_b", "subjects": ["$KV.b.>"]}, "keys"),
        ({"name": "KV_copy", "mirror": {"name": "KV_b"}}, "keys"),
        ({"name": "OBJ_all", "sources": [{"name": "OBJ_b"}]}, "objects"),
    ],
)
def test_name_alone_makes_no_bucket(config, kind):
    assert classify_config(config) == kind
