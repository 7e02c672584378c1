"""The `natsfleet_*` metrics for streams and consumers.

Only a stream's leader reports it, so nothing is counted twice. Each durable consumer has its own series. Ephemeral
consumers are summed per stream and have no counters, because the sum would decrease when one is deleted.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from math import nan
from operator import attrgetter
from typing import Final, TypeAlias

from prometheus_client.metrics_core import Metric

from natsfleet.monitor.metrics.exposition import counter, gauge
from natsfleet.monitor.metrics.object_limit import ObjectLimit
from natsfleet.monitor.metrics.views import NativeViews
from natsfleet.monitor.system.jsz import AccountUsage, HostedConsumer, HostedStream, Jsz
from natsfleet.shared.system.jetstream_status import Source

Labels: TypeAlias = dict[str, str]
LabelledStream: TypeAlias = tuple[Labels, HostedStream]
LabelledConsumers: TypeAlias = tuple[Labels, list[HostedConsumer]]
"""The consumers whose sum is one series."""

EPHEMERAL_LABEL: Final = ""
"""The `consumer` label for the sum of a stream's ephemeral consumers."""
UNLIMITED: Final = 1 << 63
"""An account reservation of at least this size means unlimited."""

_STREAM_METRICS: Final = (
    ("messages", "Messages in a stream.", "messages"),
    ("bytes", "Bytes stored in a stream.", "bytes"),
    ("first_sequence", "Sequence of the first message in a stream.", "first_seq"),
    ("last_sequence", "Sequence of the last message stored in a stream.", "last_seq"),
    ("subjects", "Distinct subjects in a stream.", "num_subjects"),
    ("consumers", "Consumers of a stream.", "consumer_count"),
)
_CONSUMER_METRICS: Final = (
    ("pending_messages", "Messages that a consumer has not delivered yet.", "num_pending"),
    ("unacknowledged_messages", "Delivered messages awaiting acknowledgement.", "num_ack_pending"),
    ("redelivered_messages", "Unacknowledged messages that have been redelivered.", "num_redelivered"),
    ("waiting_requests", "Pull requests waiting for messages.", "num_waiting"),
)


def collect_stream_metrics(views: NativeViews, limit: ObjectLimit) -> Iterator[Metric]:
    """Yield all JetStream metrics, or none if JetStream is disabled or not responding."""
    jsz = views.jsz
    if jsz is None or jsz.disabled:
        return
    yield gauge("natsfleet_jetstream_streams", "Streams on this node.", jsz.streams)
    yield gauge("natsfleet_jetstream_consumers", "Consumers on this node.", jsz.consumers)
    yield gauge("natsfleet_jetstream_memory_bytes", "Memory used by streams.", jsz.memory)
    yield gauge("natsfleet_jetstream_storage_bytes", "Disk space used by streams.", jsz.storage)
    yield gauge("natsfleet_jetstream_memory_max_bytes", "Memory limit for streams.", jsz.config.max_memory)
    yield gauge("natsfleet_jetstream_storage_max_bytes", "Disk space limit for streams.", jsz.config.max_storage)
    for name, help_text, key in (
        ("requests", "JetStream API requests.", "total"),
        ("request_errors", "JetStream API requests that returned an error.", "errors"),
    ):
        yield counter(f"natsfleet_jetstream_{name}_total", help_text, getattr(jsz.api, key))
    for name, help_text, key in (
        ("damaged_replicas", "Replicas with unrepaired damage or read errors.", "damaged_replicas"),
        ("quarantined_replicas", "Replicas, and blocks of lost messages, in the quarantine directory.", "quarantined"),
        ("groups_without_quorum", "Raft groups on this node that have no quorum.", "groups_without_quorum"),
    ):
        yield gauge(f"natsfleet_jetstream_{name}", help_text, getattr(jsz.incidents, key))
    for key, help_text in (
        ("recoveries", "Groups recovered after a lost quorum; each may have lost its newest messages."),
        ("repaired_messages", "Damaged messages that were replaced with a copy."),
        ("lost_messages", "Messages that no replica could read, counted on each replica; state.lost lists them."),
    ):
        yield counter(f"natsfleet_jetstream_{key}_total", help_text, getattr(jsz.incidents, key))
    yield from _collect_accounts(jsz.account_details or (), limit)
    streams = _list_led_streams(jsz, views.varz.server_name)
    sites = set(views.nodez.expected_leafnodes if views.nodez else ())
    kept, left_out = limit.select(
        streams, lambda row: limit.has_problem(row[0]) or _is_failing(row[1], sites), kind="stream"
    )
    yield from _collect_streams(kept, sites)
    yield from _sum_streams([stream for _, stream in left_out])
    yield from _collect_consumers(kept, left_out, limit)


def _should_be_up(source: Source, sites: Container[str]) -> bool:
    """`sites` lacks the enrolled sites that have not joined yet, or have been revoked."""
    return not source.site or source.site in sites


def _is_failing(stream: HostedStream, sites: Container[str]) -> bool:
    has_stuck_letters = any(item.error for item in stream.dead_letters)
    return has_stuck_letters or any(each.problem and _should_be_up(each, sites) for each in stream.list_origins())


def _sum_streams(streams: Sequence[HostedStream]) -> Iterator[Metric]:
    totals = {
        "messages": sum(stream.state.messages for stream in streams),
        "bytes": sum(stream.state.bytes for stream in streams),
        "lag_messages": sum(source.lag for stream in streams for source in stream.list_origins()),
        "dead_letters_pending": sum(item.pending for stream in streams for item in stream.dead_letters),
    }
    for name, total in totals.items():
        yield _left_out_gauge(f"stream_{name}", total)


def _left_out_gauge(name: str, total: int) -> Metric:
    return gauge(f"natsfleet_left_out_{name}", f"Sum of natsfleet_{name} over the objects without series.", total)


def _list_led_streams(jsz: Jsz, server_name: str) -> list[LabelledStream]:
    """Return the streams that this node leads, oldest first."""
    streams = [
        ({"account": account.name, "stream": stream.name}, stream)
        for account in jsz.account_details or ()
        for stream in account.stream_detail or ()
        if stream.cluster.is_led_by(server_name)
    ]
    return sorted(streams, key=lambda row: row[1].created)


def _collect_accounts(accounts: Sequence[AccountUsage], limit: ObjectLimit) -> Iterator[Metric]:
    labelled = [({"account": account.name}, account) for account in accounts]
    rows = limit.select(labelled, lambda row: limit.has_problem(row[0])).kept
    for name, help_text in (
        ("memory", "Memory used by an account's streams."),
        ("storage", "Disk space used by an account's streams."),
    ):
        used = [(labels, getattr(account, name)) for labels, account in rows]
        yield gauge(f"natsfleet_account_{name}_bytes", help_text, used)
        limits = [(labels, getattr(account, f"reserved_{name}")) for labels, account in rows]
        limited = [(labels, most) for labels, most in limits if most < UNLIMITED]
        yield gauge(f"natsfleet_account_{name}_max_bytes", f"An account's {name} limit, if one is set.", limited)


def _collect_streams(streams: Sequence[LabelledStream], sites: Container[str]) -> Iterator[Metric]:
    for name, help_text, key in _STREAM_METRICS:
        rows = [(labels, getattr(stream.state, key)) for labels, stream in streams]
        yield gauge(f"natsfleet_stream_{name}", help_text, rows)
    backlogs = [(labels, stream.dead_letters) for labels, stream in streams]
    pending = [(labels, sum(item.pending for item in items)) for labels, items in backlogs]
    yield gauge("natsfleet_stream_dead_letters_pending", "Dead letters not yet stored in their target.", pending)
    stuck = [(labels, sum(item.pending for item in items if item.error)) for labels, items in backlogs]
    yield gauge("natsfleet_stream_dead_letters_stuck", "Dead letters whose target fails to store them.", stuck)
    sources = [
        ({**labels, "origin": source.name, **({"api": source.external.api} if source.external.api else {})}, source)
        for labels, stream in streams
        for source in stream.list_origins()
    ]
    connected = [(labels, not source.problem) for labels, source in sources if _should_be_up(source, sites)]
    yield gauge(
        "natsfleet_stream_source_up",
        "1 while a mirror or source receives messages or heartbeats from its origin.",
        connected,
    )
    lags = [(labels, nan if source.problem else source.lag) for labels, source in sources]
    yield gauge("natsfleet_stream_lag_messages", "Lag of a mirror or source, in messages; NaN while it is down.", lags)


def _collect_consumers(
    streams: Sequence[LabelledStream], left_out_streams: Sequence[LabelledStream], limit: ObjectLimit
) -> Iterator[Metric]:
    all_durables = [
        ({**labels, "consumer": consumer.name}, consumer)
        for labels, stream in (*streams, *left_out_streams)
        for consumer in _list_durables(stream)
    ]
    all_durables.sort(key=lambda row: row[1].created)
    durables, left_out = limit.select(all_durables, lambda row: limit.has_problem(row[0]), kind="consumer")
    shown: list[LabelledConsumers] = [(labels, [consumer]) for labels, consumer in durables]
    shown += _label_ephemerals(streams)
    hidden = [consumer for _, consumer in left_out]
    for _, consumers in _label_ephemerals(left_out_streams):
        hidden += consumers
    for name, help_text, key in _CONSUMER_METRICS:
        read = attrgetter(key)
        rows = [(labels, sum(map(read, consumers))) for labels, consumers in shown]
        yield gauge(f"natsfleet_consumer_{name}", help_text, rows)
        yield _left_out_gauge(f"consumer_{name}", sum(map(read, hidden)))
    floors = [(labels, consumer.ack_floor.stream_seq) for labels, consumer in durables]
    yield gauge(
        "natsfleet_consumer_ack_floor_sequence", "Stream sequence up to which everything is acknowledged.", floors
    )
    paused = [(labels, consumer.paused) for labels, consumer in durables]
    yield gauge("natsfleet_consumer_paused", "1 while a consumer is paused.", paused)
    sent = [(labels, consumer.delivered.consumer_seq) for labels, consumer in durables]
    yield counter("natsfleet_consumer_deliveries_total", "Messages delivered by a consumer.", sent)


def _list_durables(stream: HostedStream) -> list[HostedConsumer]:
    return [consumer for consumer in stream.consumer_detail or () if consumer.config.durable_name]


def _label_ephemerals(streams: Sequence[LabelledStream]) -> list[LabelledConsumers]:
    """Return the ephemeral consumers of each stream that has any."""
    found = []
    for labels, stream in streams:
        if ephemerals := [consumer for consumer in stream.consumer_detail or () if not consumer.config.durable_name]:
            found.append(({**labels, "consumer": EPHEMERAL_LABEL}, ephemerals))
    return found
