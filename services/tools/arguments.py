"""The types of the commands' durations and lists. Standard library only."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from contextlib import contextmanager

from natsfleet.shared.wire.times import SECOND_NS
from natsfleet.shared.wire.typed_values import InvalidValueError, parse_duration, parse_list


@contextmanager
def _as_usage_error() -> Iterator[None]:
    try:
        yield
    except InvalidValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def parse_whole_seconds(text: str) -> int:
    """Parse a duration, which needs a unit, and round it down."""
    with _as_usage_error():
        return parse_duration(text) // SECOND_NS


def parse_wait(text: str) -> float:
    """Return the seconds of a duration, or of a bare number."""
    with _as_usage_error():
        return parse_duration(text, allows_bare_seconds=True) / SECOND_NS


def parse_items(text: str) -> list[str]:
    """Parse a list that may be empty."""
    with _as_usage_error():
        return parse_list(text)


def parse_required_items(text: str) -> list[str]:
    """Parse a list, and refuse the gap that an unset variable of a script leaves in it."""
    with _as_usage_error():
        return parse_list(text, allows_empty_items=False)
