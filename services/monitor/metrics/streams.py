"""The metrics of streams and their consumers under their own names (`docs/metrics.md`). Pure.

A stream is told of by the node that leads it, so that none counts twice. Consumers that last have rows of their own; those
that come and go are one row of their stream, without counters, since a sum of these would fall when one of them ends.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from operator import itemgetter
from typing import Any, Final

from prometheus_client.metrics_core import Metric

from services.monitor.cluster.sources import sources_of
from services.monitor.metrics.exposition import ALONE, ROWS_MAX, metric

View = Mapping[str, Any]
Labelled = tuple[dict[str, str], View]
"""A row: its labels, and where its values are."""

PASSING: Final = ""
"""The label `consumer` of those that come and go."""
UNLIMITED: Final = 1 << 63
"""What is reserved for an account beyond this is no limit."""

_OF_NODE: Final = (
    ("streams", "Streams that are kept here.", "streams"),
    ("consumers", "Their consumers.", "consumers"),
    ("memory_bytes", "Memory that streams take.", "memory"),
    ("storage_bytes", "Disk space that streams take.", "storage"),
)
_INCIDENTS: Final = (
    ("quarantined_replicas", "Replicas in the quarantine directory.", "quarantined"),
    ("groups_without_quorum", "Raft groups on this node that have no quorum.", "groups_without_quorum"),
)
_OF_STREAM: Final = (
    ("messages", "Messages in a stream.", "messages"),
    ("bytes", "Their bytes.", "bytes"),
    ("first_sequence", "Number of the first message.", "first_seq"),
    ("last_sequence", "Number of the last message that was stored.", "last_seq"),
    ("subjects", "Subjects that a stream has messages of.", "num_subjects"),
    ("consumers", "Consumers of a stream.", "consumer_count"),
)
_OF_CONSUMER: Final = (
    ("pending_messages", "Messages that a consumer has yet to send.", "num_pending"),
    ("unacknowledged_messages", "Messages that were sent and wait for an acknowledgement.", "num_ack_pending"),
    ("redelivered_messages", "Those of them that were sent more than once.", "num_redelivered"),
    ("waiting_requests", "Requests for messages that wait for some.", "num_waiting"),
)


def stream_metrics(views: Mapping[str, View]) -> Iterator[Metric]:
    """All of them; none where JetStream is off, or the role that keeps streams does not answer."""
    jsz = views["jsz"]
    if not jsz or jsz.get("disabled"):
        return
    for name, text, of in _OF_NODE:
        yield metric("gauge", f"natsfleet_jetstream_{name}", text, [(ALONE, jsz[of])])
    for name, text, of in (
        ("memory", "Memory that streams may take.", "max_memory"),
        ("storage", "Disk space that streams may take.", "max_storage"),
    ):
        yield metric("gauge", f"natsfleet_jetstream_{name}_max_bytes", text, [(ALONE, jsz["config"][of])])
    for name, text, of in (
        ("requests", "Requests about streams and consumers.", "total"),
        ("request_errors", "Those of them that were refused.", "errors"),
    ):
        yield metric("counter", f"natsfleet_jetstream_{name}_total", text, [(ALONE, jsz["api"][of])])
    incidents = jsz.get("incidents", {})
    for name, text, of in _INCIDENTS:
        yield metric("gauge", f"natsfleet_jetstream_{name}", text, [(ALONE, incidents.get(of, 0))])
    recoveries = [(ALONE, incidents.get("recoveries", 0))]
    yield metric("counter", "natsfleet_jetstream_recoveries_total", "Groups recovered after a lost quorum.", recoveries)
    yield from _accounts(jsz.get("account_details", ()))
    streams = led_streams(views)
    yield from _streams(streams[:ROWS_MAX])
    yield from _consumers(streams)


def left_out(views: Mapping[str, View]) -> dict[str, int]:
    """How many streams and consumers have no rows, by kind."""
    streams = led_streams(views)
    lasting = sum(len(_lasting(stream)) for _, stream in streams)
    return {"stream": max(0, len(streams) - ROWS_MAX), "consumer": max(0, lasting - ROWS_MAX)}


def led_streams(views: Mapping[str, View]) -> list[Labelled]:
    """The streams that this node leads, the oldest first."""
    leader = views["varz"]["server_name"]
    found = [
        ({"account": account["name"], "stream": stream["name"]}, stream)
        for account in views["jsz"].get("account_details", ())
        for stream in account.get("stream_detail", ())
        if stream.get("cluster", {}).get("leader", leader) == leader
    ]
    return sorted(found, key=lambda row: str(row[1]["created"]))


def _accounts(accounts: Sequence[View]) -> Iterator[Metric]:
    rows = [({"account": account["name"]}, account) for account in accounts[:ROWS_MAX]]
    for name, text in (
        ("memory", "Memory that the streams of an account take."),
        ("storage", "Disk space that the streams of an account take."),
    ):
        taken = [(labels, account[name]) for labels, account in rows]
        yield metric("gauge", f"natsfleet_account_{name}_bytes", text, taken)
        limits = [(labels, account[f"reserved_{name}"]) for labels, account in rows]
        limited = [(labels, limit) for labels, limit in limits if limit < UNLIMITED]
        yield metric("gauge", f"natsfleet_account_{name}_max_bytes", "What they may take, if that is limited.", limited)


def _streams(streams: Sequence[Labelled]) -> Iterator[Metric]:
    for name, text, of in _OF_STREAM:
        rows = [(labels, stream["state"].get(of, 0)) for labels, stream in streams]
        yield metric("gauge", f"natsfleet_stream_{name}", text, rows)
    sources = [
        ({**labels, "origin": source.name, **({"api": source.external.api} if source.external.api else {})}, source)
        for labels, stream in streams
        for source in sources_of(stream)
    ]
    connected = [(labels, not source.problem) for labels, source in sources]
    yield metric("gauge", "natsfleet_stream_source_up", "1 while a mirror or source hears its origin.", connected)
    behind = [(labels, source.lag) for labels, source in sources]
    yield metric("gauge", "natsfleet_stream_lag_messages", "Messages that a copy is behind its origin.", behind)


def _consumers(streams: Sequence[Labelled]) -> Iterator[Metric]:
    lasting = [
        ({**labels, "consumer": consumer["name"]}, consumer)
        for labels, stream in streams
        for consumer in _lasting(stream)
    ]
    lasting = sorted(lasting, key=lambda row: str(row[1]["created"]))[:ROWS_MAX]
    passing = [
        ({**labels, "consumer": PASSING}, sums)
        for labels, stream in streams[:ROWS_MAX]
        if (sums := _passing(stream)) is not None
    ]
    for name, text, of in _OF_CONSUMER:
        rows = [(labels, consumer[of]) for labels, consumer in lasting + passing]
        yield metric("gauge", f"natsfleet_consumer_{name}", text, rows)
    floors = [(labels, consumer["ack_floor"]["stream_seq"]) for labels, consumer in lasting]
    yield metric("gauge", "natsfleet_consumer_ack_floor_sequence", "Stream sequence of a consumer's ack floor.", floors)
    paused = [(labels, consumer.get("paused", False)) for labels, consumer in lasting]
    yield metric("gauge", "natsfleet_consumer_paused", "1 while a consumer is paused.", paused)
    sent = [(labels, consumer["delivered"]["consumer_seq"]) for labels, consumer in lasting]
    yield metric("counter", "natsfleet_consumer_deliveries_total", "Messages that a consumer has sent.", sent)


def _lasting(stream: View) -> list[View]:
    return [consumer for consumer in stream.get("consumer_detail", ()) if consumer["config"].get("durable_name")]


def _passing(stream: View) -> View | None:
    """The sums over consumers that come and go; None where there are none."""
    found = [consumer for consumer in stream.get("consumer_detail", ()) if not consumer["config"].get("durable_name")]
    return {of: sum(map(itemgetter(of), found)) for _, _, of in _OF_CONSUMER} if found else None
