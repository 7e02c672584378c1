"""Schema of rate limits, and of the `limits` of users."""

from __future__ import annotations

from typing import Final

from natsfleet.shared.config.nested_fields import apply_fields
from natsfleet.shared.config.options.authorization import UserUsage
from natsfleet.shared.config.schema.rules import Entry, derive_table, format_value, read_block
from natsfleet.shared.identity.permissions import UNLIMITED


def parse_user_usage(entry: Entry) -> UserUsage:
    """Parse a user's `limits`, or an account's `per_user` limits."""
    if not isinstance(entry.value.data, dict):
        raise entry.error(f"Expected {entry.key} to be a map/struct, got {format_value(entry.value.data)}")
    return apply_fields(UserUsage(), read_block(entry.value.data, _USER_RULES, entry.context))


def _limit(entry: Entry, *, lowest: int) -> int:
    value = entry.value.data
    if not isinstance(value, int) or isinstance(value, bool) or (value < lowest and value != UNLIMITED):
        expected = f"a whole number of at least {lowest}, or -1 for no limit"
        raise entry.error(f"Expected {entry.key} to be {expected}, got {format_value(value)}")
    return value


def parse_rate(entry: Entry) -> int:
    return _limit(entry, lowest=1)


def parse_connections(entry: Entry) -> int:
    return _limit(entry, lowest=0)


def parse_refuses(entry: Entry) -> bool:
    if entry.value.data not in ("wait", "refuse"):
        raise entry.error(f"Expected {entry.key} to be wait or refuse, got {format_value(entry.value.data)}")
    return entry.value.data == "refuse"


_USER_RULES: Final = derive_table(UserUsage)
