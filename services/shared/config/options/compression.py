"""Compression options for server-to-server connections."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

DEFAULT_RTT_THRESHOLDS_NS: Final = (10_000_000, 50_000_000, 100_000_000)
"""RTT limits up to which `s2_auto` selects `s2_uncompressed`, `s2_fast` and `s2_better`."""


class CompressionOptions(Struct, frozen=True, kw_only=True):
    """A compression mode as sent in INFO. The thresholds apply to `s2_auto`."""

    mode: str
    rtt_thresholds_ns: tuple[int, ...] = DEFAULT_RTT_THRESHOLDS_NS
