"""The metrics of tiers. Each node reports its own requests and cache, and the streams that it leads."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from prometheus_client.metrics_core import Metric

from natsfleet.monitor.metrics.exposition import counter, gauge
from natsfleet.monitor.metrics.object_limit import ObjectLimit
from natsfleet.shared.system.reports import TieredStream, TierReport, TierStatus

_GAUGES: Final = (
    ("stored_bytes", "Size of the objects of the streams that this node leads.", "stored_bytes"),
    ("cache_bytes", "Size of a tier's cache on this node's disk.", "cache_bytes"),
    ("cache_max_bytes", "The limit of that cache.", "cache_bytes_max"),
)
_COUNTERS: Final = (
    ("uploaded_bytes", "Bytes of the objects that this node has uploaded."),
    ("downloaded_bytes", "Bytes of objects that this node has downloaded."),
    ("cache_hits", "Reads that the cache on this node's disk has answered."),
    ("cache_misses", "Reads that the cache has left to the object store."),
)
_REQUESTS: Final = (
    ("requests", "Requests to the object store, by kind: get, put, delete or list.", "total"),
    ("request_failures", "Requests to the object store that have failed.", "failures"),
    ("request_seconds", "Time that the requests to the object store have taken.", "duration_s"),
)
_STREAMS: Final = (
    ("local_bytes", "Bytes of a tiered stream's messages on its leader's disk.", "local_bytes"),
    ("tiered_bytes", "Bytes of a stream's messages that are only in its tier.", "tiered_bytes"),
    ("objects", "Objects of a stream, with those that await their deletion.", "objects"),
    ("object_bytes", "Size of those objects, which counts against `max_tiered`.", "object_bytes"),
    ("foreign_objects", "Objects that a stream has yet to copy from another tier or cluster.", "foreign_objects"),
    ("uploaded_sequence", "Sequence up to which a stream's messages are in objects.", "uploaded_seq"),
    ("lag_bytes", "Bytes of a stream that are past `keep_local` and not uploaded.", "lag_bytes"),
    ("lag_seconds", "Time for which an upload has been due without one succeeding.", "lag_s"),
)
_STREAM_COUNTERS: Final = (
    ("chunk_hits", "Chunks of objects that had been read ahead when a reader first needed them."),
    ("chunk_misses", "Chunks of objects that a reader has waited for."),
)


def collect_tier_metrics(report: TierReport, limit: ObjectLimit) -> Iterator[Metric]:
    yield from _collect_tiers(report.tiers)
    yield from _collect_streams(report.streams, limit)


def _collect_tiers(tiers: Sequence[TierStatus]) -> Iterator[Metric]:
    up = [({"tier": each.name}, each.trouble != "down") for each in tiers]
    yield gauge("natsfleet_tier_up", "0 while this node's requests to a tier keep failing, otherwise 1.", up)
    for name, help_text, key in _GAUGES:
        yield gauge(f"natsfleet_tier_{name}", help_text, [({"tier": each.name}, getattr(each, key)) for each in tiers])
    for name, help_text in _COUNTERS:
        rows = [({"tier": each.name}, getattr(each, name)) for each in tiers]
        yield counter(f"natsfleet_tier_{name}_total", help_text, rows)
    requests = [({"tier": tier.name, "kind": each.kind}, each) for tier in tiers for each in tier.requests]
    for name, help_text, key in _REQUESTS:
        rows = [(labels, getattr(each, key)) for labels, each in requests]
        yield counter(f"natsfleet_tier_{name}_total", help_text, rows)


def _collect_streams(streams: Sequence[TieredStream], limit: ObjectLimit) -> Iterator[Metric]:
    led = [
        ({"account": each.stream.account, "stream": each.stream.stream, "tier": each.tier}, each)
        for each in sorted(streams, key=lambda each: each.stream)
        if each.is_leader
    ]
    kept = limit.select(led, lambda row: limit.has_problem(row[0])).kept
    for name, help_text, key in _STREAMS:
        yield gauge(f"natsfleet_tier_stream_{name}", help_text, [(labels, getattr(each, key)) for labels, each in kept])
    for name, help_text in _STREAM_COUNTERS:
        rows = [(labels, getattr(each, name)) for labels, each in kept]
        yield counter(f"natsfleet_tier_stream_{name}_total", help_text, rows)
