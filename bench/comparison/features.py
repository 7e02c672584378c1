"""The JetStream features that `bench/compare` times through the official clients. This module does no I/O."""

from __future__ import annotations

from dataclasses import dataclass

SMALL = 128
LARGE = 16384


@dataclass(frozen=True, slots=True, kw_only=True)
class Feature:
    """A load with one payload size. A round has `per_second` operations for each of its seconds."""

    load: str
    size: int
    per_second: int

    @property
    def workload(self) -> str:
        """The end of the names of its cases."""
        return f"{self.load}-{self.size}" if self.size else self.load


def _both_sizes(load: str, *, small: int = 60_000, large: int = 4_000) -> tuple[Feature, Feature]:
    return Feature(load=load, size=SMALL, per_second=small), Feature(load=load, size=LARGE, per_second=large)


BASIC = (*_both_sizes("publish"), *_both_sizes("consume"))
"""The loads of `bench/go_client` that also run with TLS, with WebSocket and with encryption at rest."""

GO_CLIENT = (
    *BASIC,
    *_both_sizes("headers"),
    *_both_sizes("message-ids"),
    *_both_sizes("ttl"),
    Feature(load="counters", size=0, per_second=40_000),
    *_both_sizes("compression"),
    *_both_sizes("filters", small=30_000, large=1_500),
    *_both_sizes("consumers", small=40_000),
    *_both_sizes("work-queue", small=30_000),
    *_both_sizes("dead-letters", small=20_000, large=2_000),
    *_both_sizes("mirror"),
    *_both_sizes("sources"),
    *_both_sizes("objects", small=500, large=500),
    *_both_sizes("watches", small=20_000, large=2_000),
)

REPLICATED = tuple(
    feature
    for feature in GO_CLIENT
    if feature.size == SMALL and feature.load in ("message-ids", "work-queue", "mirror", "watches")
)
"""The loads of `bench/go_client` that also run with three replicas."""

NATS_BENCH = (
    *_both_sizes("pub-subjects"),
    *_both_sizes("pub-ids"),
    *_both_sizes("pub-atomic"),
    *_both_sizes("pub-fast"),
    *_both_sizes("pull"),
)
"""The loads of `nats bench`."""
