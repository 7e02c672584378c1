"""How pages show a figure that is unknown, and a total that contains one."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from natsfleet.shared.problems.formatting import format_count

UNKNOWN: Final = "unknown"


def format_exact(count: float) -> str:
    return f"{count:,.0f}"


def format_total(known: float, *, is_complete: bool, formatter: Callable[[float], str] = format_count) -> str:
    """`known` is the sum of the parts that are known."""
    if is_complete:
        return formatter(known)
    if not known:
        return UNKNOWN
    return f"{UNKNOWN} (at least {formatter(known)})"
