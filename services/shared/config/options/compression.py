"""How connections between servers are compressed."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

DEFAULT_RTT_THRESHOLDS_NS: Final = (10_000_000, 50_000_000, 100_000_000)
"""Round trip times up to which `s2_auto` leaves bytes as they are, is fast, and is better."""


class CompressionOptions(Struct, frozen=True, kw_only=True):
    """How connections between servers are compressed: a mode as it stands in INFO. Thresholds are for `s2_auto`."""

    mode: str
    rtt_thresholds_ns: tuple[int, ...] = DEFAULT_RTT_THRESHOLDS_NS
