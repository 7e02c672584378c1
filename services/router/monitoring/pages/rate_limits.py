"""The `rate_limit` object of a connection in CONNZ and LEAFZ."""

from __future__ import annotations

from msgspec import Struct

from services.shared.engine.views import RateView


class RateLimitInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The lower of the user's and the account's limits, and how the connection has waited for them."""

    max_msgs_per_sec: int = 0
    max_bytes_per_sec: int = 0
    waiting: bool
    waited_ns: int
    refused: int = 0


def waited_ns(rate: RateView | None, *, engine_ns: int) -> int:
    """Return the total length of a connection's waits, including the current one."""
    if rate is None:
        return 0
    return rate.waited_ns + (0 if rate.waiting_since_ns is None else max(engine_ns - rate.waiting_since_ns, 0))


def describe_rate_limit(rate: RateView | None, *, engine_ns: int) -> RateLimitInfo | None:
    if rate is None:
        return None
    return RateLimitInfo(
        max_msgs_per_sec=rate.messages_per_s,
        max_bytes_per_sec=rate.bytes_per_s,
        waiting=rate.waiting_since_ns is not None,
        waited_ns=waited_ns(rate, engine_ns=engine_ns),
        refused=rate.refused,
    )
