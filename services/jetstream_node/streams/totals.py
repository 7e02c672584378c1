"""Running totals over stream configurations, so that limits and account info need no scan."""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from services.jetstream_node.schema.stream_config import StreamConfig

_HASH_MULTIPLIER: Final = 0x9E37_79B9_7F4A_7C15
CHECKSUM_MASK: Final = (1 << 64) - 1


def group_hash(group: int) -> int:
    """Return a stream's term in a checksum. Must equal `group_hash` in `engine/jetstream/src/replicas/led_usage.rs`."""
    product = group * _HASH_MULTIPLIER & CHECKSUM_MASK
    return (product ^ product >> 32) * _HASH_MULTIPLIER & CHECKSUM_MASK


class TierTotals:
    """The streams with one replica count. `reserved` is the sum of their `max_bytes`, by storage type."""

    __slots__ = ("checksum", "reserved", "streams")

    def __init__(self) -> None:
        self.streams = 0
        self.reserved = {"memory": 0, "file": 0}
        self.checksum = 0


class StreamTotals:
    """Totals by replica count. `tiers` has no entry without streams."""

    __slots__ = ("tiers",)

    def __init__(self) -> None:
        self.tiers: defaultdict[int, TierTotals] = defaultdict(TierTotals)

    def record(self, config: StreamConfig, sign: int, *, checksum: int = 0) -> None:
        """Add a stream if `sign` is 1, and subtract it if `sign` is -1."""
        replicas = max(config.num_replicas, 1)
        tier = self.tiers[replicas]
        tier.streams += sign
        tier.reserved[config.storage] += sign * max(config.max_bytes, 0)
        tier.checksum = (tier.checksum + sign * checksum) & CHECKSUM_MASK
        if not tier.streams:
            del self.tiers[replicas]

    def count(self, tier: int | None) -> int:
        """Count the streams with `tier` replicas, or all if it is None."""
        return sum(totals.streams for replicas, totals in self.tiers.items() if tier in (None, replicas))

    def reserved(self, storage: str, tier: int | None, *, per_replica: bool) -> int:
        """Return the bytes that those streams reserve, on one replica each if `per_replica` is set."""
        return sum(
            totals.reserved[storage] * (1 if per_replica else replicas)
            for replicas, totals in self.tiers.items()
            if tier in (None, replicas)
        )
