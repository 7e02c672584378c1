"""The limits that natsfleet adds to those of nats-server: rates, and connections per user. -1 means unlimited."""

from __future__ import annotations

from typing import Final

from msgspec import Struct


class Rates(Struct, frozen=True, kw_only=True):
    """How much an account or a user may publish, on all nodes together."""

    msgs_per_s: int = -1
    bytes_per_s: int = -1
    refuses: bool = False
    """Messages above any of a connection's rates are refused instead of delayed."""


class UserUsage(Struct, frozen=True, kw_only=True):
    """The limits on all connections of one user."""

    rates: Rates = Rates()
    max_connections: int = -1


NO_RATES: Final = Rates()
NO_USER_USAGE: Final = UserUsage()
